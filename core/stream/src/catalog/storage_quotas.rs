//! Quotas on the bytes that an account stores: a section of the catalog, and the command that changes it.
//!
//! Invariant: an account counts as full only by a measurement against its present quota, or a higher one.
//!
//! Not here: measuring, and refusing writes. The nodes do both.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AttributeError, Catalog, CatalogError, CatalogReply};
use crate::level::{Level, LevelError};
use crate::limits::{ACCOUNTS_MAX, NAMESPACE_CHARS_MAX};

/// The section's state, by the account's twelve digits.
pub(super) type StorageQuotas = BTreeMap<String, StorageQuota>;

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorageQuota {
    pub bytes_max: u64,
    /// The account's streams held that much when they were last measured.
    pub is_full: bool,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StorageQuotaChange {
    /// `None` removes the quota.
    Set { account: String, bytes_max: Option<u64> },
    /// The account's streams hold this much.
    Measured { account: String, bytes: u64 },
}

impl Catalog {
    pub fn storage_quotas(&self) -> &BTreeMap<String, StorageQuota> {
        &self.storage_quotas
    }

    pub(super) fn change_storage_quota(&mut self, change: &StorageQuotaChange) -> Result<CatalogReply, CatalogError> {
        if self.level() < Level::TENANTS {
            return Err(LevelError::NotInForce { needs: Level::TENANTS, in_force: self.level() }.into());
        }
        let quotas = &mut self.storage_quotas;
        match change {
            StorageQuotaChange::Set { account, bytes_max: None } => {
                quotas.remove(account);
            }
            StorageQuotaChange::Set { account, bytes_max: Some(bytes_max) } => {
                if account.len() > NAMESPACE_CHARS_MAX {
                    return Err(AttributeError::TooLong { what: "account", most: NAMESPACE_CHARS_MAX }.into());
                }
                let known = quotas.get(account);
                if known.is_none() && quotas.len() >= ACCOUNTS_MAX {
                    return Err(AttributeError::TooMany { what: "accounts with quotas", most: ACCOUNTS_MAX }.into());
                }
                let is_full = known.is_some_and(|known| known.is_full && *bytes_max <= known.bytes_max);
                quotas.insert(account.clone(), StorageQuota { bytes_max: *bytes_max, is_full });
            }
            StorageQuotaChange::Measured { account, bytes } => {
                if let Some(quota) = quotas.get_mut(account) {
                    quota.is_full = *bytes >= quota.bytes_max;
                }
            }
        }
        Ok(CatalogReply::AccountSet)
    }
}
