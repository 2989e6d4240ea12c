//! Where records are stored, and for how long: a section of the catalog, and the command that changes it.
//!
//! Invariant: tiering is never turned off, and the retention ceiling never goes down.
//!
//! Not here: the objects, which belong to the data groups (`crate::tier`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, StreamError};
use crate::catalog_command::{CreateTaggedStream, PatchStream, UpdateStream};
use crate::ids::StreamId;
use crate::limits::RETENTION_MS_CEILING;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Storage {
    pub(super) is_tiered: bool,
    pub(super) local_retention_ms: BTreeMap<StreamId, u64>,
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
}

impl Catalog {
    /// Whether leaders may upload records.
    pub fn is_tiered(&self) -> bool {
        self.storage.is_tiered
    }

    /// `None`: the nodes' default.
    pub fn local_retention_ms(&self, stream: StreamId) -> Option<u64> {
        self.storage.local_retention_ms.get(&stream).copied()
    }

    pub(super) fn change_storage(&mut self, change: &StorageChange) -> Result<CatalogReply, CatalogError> {
        match *change {
            StorageChange::EnableTiering => self.storage.is_tiered = true,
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
