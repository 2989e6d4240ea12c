//! Where records are stored, and for how long: a section of the catalog, and the command that changes it.
//!
//! Invariant: the retention ceiling and the number of the claim never go down.
//!
//! Not here: the objects, which belong to the data groups (`crate::tier`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, StreamError};
use crate::catalog_command::{CreateTaggedStream, PatchStream, UpdateStream};
use crate::ids::StreamId;
use crate::level::Level;
use crate::limits::RETENTION_MS_CEILING;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Storage {
    pub(super) is_tiered: bool,
    pub(super) local_retention_ms: BTreeMap<StreamId, u64>,
    /// Stored in a section of its own.
    #[serde(skip)]
    pub(super) tenancy: Tenancy,
}

/// The cluster's hold on its objects.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tenancy {
    claim: Claim,
    /// An operator has turned tiering off. The cluster stays tiered until its last object is gone.
    is_disabled: bool,
}

/// The cluster renews its claim regularly, and then writes it to the object store. A copy of the cluster finds a claim there that it
/// has not made.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Claim {
    /// It is 0 before the first claim.
    pub number: u64,
    /// Tells apart two copies that have reached the same number.
    pub nonce: u64,
}

impl Claim {
    /// Whether a cluster with this claim may have written `stored`. A delayed request can bring back an older one.
    pub fn explains(self, stored: Claim) -> bool {
        stored.number < self.number || stored == self
    }
}

impl Tenancy {
    /// A change makes a new claim. Once that is in the object store, a node that has not heard of the change uploads nothing.
    fn set_disabled(&mut self, is_disabled: bool) {
        if is_disabled != self.is_disabled {
            self.is_disabled = is_disabled;
            self.claim.number += 1;
        }
    }
}

impl Storage {
    /// For a new cluster, whose nodes have yet to show that they share an object store.
    pub(super) fn restored(self) -> Storage {
        Storage { is_tiered: false, tenancy: Tenancy { claim: Claim::default(), ..self.tenancy }, ..self }
    }
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StorageChange {
    /// All nodes have shown that they reach the same object store.
    EnableTiering,
    RaiseRetentionCeiling {
        retention_ms: u64,
    },
    CreateStream {
        create: CreateTaggedStream,
        local_retention_ms: u64,
    },
    /// `resets_limits`: whether a limit that `patch` lacks returns to its default.
    UpdateStream {
        patch: PatchStream,
        resets_limits: bool,
        local_retention_ms: u64,
    },
    /// It has no effect unless its number is the next one.
    Claim(Claim),
    /// Ends or resumes uploads and evictions.
    SetDisabled(bool),
    /// No group has objects any more. It has no effect unless tiering has been disabled since the claim with this number.
    EndTiering {
        claim: u64,
    },
}

impl StorageChange {
    pub(crate) fn level(&self) -> Level {
        match self {
            StorageChange::EnableTiering
            | StorageChange::RaiseRetentionCeiling { .. }
            | StorageChange::CreateStream { .. }
            | StorageChange::UpdateStream { .. } => Level::TIERS,
            StorageChange::Claim(_) | StorageChange::SetDisabled(_) | StorageChange::EndTiering { .. } => {
                Level::OPERATIONS
            }
        }
    }
}

impl Catalog {
    /// Whether the cluster uses an object store.
    pub fn is_tiered(&self) -> bool {
        self.storage.is_tiered
    }

    /// Whether an operator has turned uploads and evictions off.
    pub fn is_tiering_disabled(&self) -> bool {
        self.storage.tenancy.is_disabled
    }

    /// Whether tiering is off and its last object is gone, so that no node needs the object store.
    pub fn has_tiering_ended(&self) -> bool {
        self.is_tiering_disabled() && !self.is_tiered()
    }

    /// The cluster's latest claim to its objects.
    pub fn claim(&self) -> Claim {
        self.storage.tenancy.claim
    }

    /// `None`: the nodes' default.
    pub fn local_retention_ms(&self, stream: StreamId) -> Option<u64> {
        self.storage.local_retention_ms.get(&stream).copied()
    }

    pub(super) fn change_storage(&mut self, change: &StorageChange) -> Result<CatalogReply, CatalogError> {
        match *change {
            StorageChange::EnableTiering => self.storage.is_tiered = true,
            StorageChange::Claim(claim) => {
                if claim.number == self.claim().number + 1 {
                    self.storage.tenancy.claim = claim;
                }
            }
            StorageChange::SetDisabled(is_disabled) => self.storage.tenancy.set_disabled(is_disabled),
            StorageChange::EndTiering { claim } => {
                if self.is_tiering_disabled() && claim == self.claim().number {
                    self.storage.is_tiered = false;
                }
            }
            StorageChange::RaiseRetentionCeiling { retention_ms } => {
                let settings = &mut self.members.cluster.as_mut().expect("apply asks first").settings;
                settings.retention_ms_max = settings.retention_ms_max.max(retention_ms.min(RETENTION_MS_CEILING));
            }
            StorageChange::CreateStream { ref create, local_retention_ms } => {
                check_local_retention(local_retention_ms, create.create.retention_ms)?;
                let created = self.create_tagged_stream(create)?;
                self.storage.local_retention_ms.insert(self.streams.by_name[&create.create.name], local_retention_ms);
                return Ok(created);
            }
            StorageChange::UpdateStream { ref patch, resets_limits, local_retention_ms } => {
                let PatchStream { settings, autoscale } = patch.clone();
                let (stream, retention_ms) = (settings.stream, self.stream_mut(settings.stream)?.retention_ms);
                check_local_retention(local_retention_ms, settings.retention_ms.unwrap_or(retention_ms))?;
                let updated = match autoscale {
                    _ if !resets_limits => self.patch_stream(patch),
                    Some(autoscale) => self.update_stream(&UpdateStream { settings, autoscale }),
                    None => self.set_settings(&settings),
                }?;
                self.storage.local_retention_ms.insert(stream, local_retention_ms);
                return Ok(updated);
            }
        }
        Ok(CatalogReply::StorageChanged)
    }
}

fn check_local_retention(local_ms: u64, retention_ms: u64) -> Result<(), StreamError> {
    if local_ms > retention_ms { Err(StreamError::LocalRetention { local_ms, retention_ms }) } else { Ok(()) }
}
