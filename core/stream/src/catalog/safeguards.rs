//! Safeguards against accidents: the streams that can't be deleted, and the time of the last backup. A section of the
//! catalog, and the command that changes it.
//!
//! Invariant: a protected stream exists, and its deletion has not begun.
//!
//! Not here: the backups themselves. The cluster only knows what `braid backup create` has told it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, StreamError, StreamStatus, Violation};
use crate::ids::StreamId;
use crate::level::{Level, LevelError};
use crate::name::StreamName;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Safeguards {
    pub(super) protected: BTreeSet<StreamId>,
    last_backup: LastBackup,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum LastBackup {
    /// No backup was recorded, so the operator may not want any.
    #[default]
    Never,
    /// The last complete backup began at this time.
    Taken { at_ms: u64 },
    /// The cluster was restored at this time, and has had no backup since.
    Restored { at_ms: u64 },
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SafeguardChange {
    SetDeletionProtection {
        stream: StreamId,
        is_on: bool,
    },
    /// A backup that began `age_ms` before `at_ms` is complete.
    RecordBackup {
        at_ms: u64,
        age_ms: u64,
    },
}

impl Catalog {
    /// Whether the stream is protected from deletion.
    pub fn is_protected(&self, stream: StreamId) -> bool {
        self.safeguards.protected.contains(&stream)
    }

    pub fn last_backup(&self) -> LastBackup {
        self.safeguards.last_backup
    }

    pub(super) fn change_safeguards(&mut self, change: SafeguardChange) -> Result<CatalogReply, CatalogError> {
        if self.level() < Level::OPERATIONS {
            return Err(LevelError::NotInForce { needs: Level::OPERATIONS, in_force: self.level() }.into());
        }
        match change {
            SafeguardChange::SetDeletionProtection { stream, is_on } => {
                let status = self.stream_mut(stream)?.status;
                if status == StreamStatus::Deleting {
                    return Err(StreamError::Status { stream, status }.into());
                }
                if is_on {
                    self.safeguards.protected.insert(stream);
                } else {
                    self.safeguards.protected.remove(&stream);
                }
            }
            // The last record wins, not the latest time: a clock that was once far ahead would hide every overdue backup.
            SafeguardChange::RecordBackup { at_ms, age_ms } => {
                self.safeguards.last_backup = LastBackup::Taken { at_ms: at_ms.saturating_sub(age_ms) };
            }
        }
        Ok(CatalogReply::SafeguardsChanged)
    }

    /// Fails if a stream has this name, and is protected from deletion.
    pub(super) fn check_unprotected(&self, name: &StreamName) -> Result<(), StreamError> {
        if self.stream(name).is_some_and(|stream| self.is_protected(stream.id)) {
            return Err(StreamError::Protected { name: name.clone() });
        }
        Ok(())
    }

    pub(super) fn check_safeguards(&self, found: &mut Vec<Violation>) {
        for &stream in &self.safeguards.protected {
            if self.stream_by_id(stream).is_none_or(|stream| stream.status == StreamStatus::Deleting) {
                found.push(Violation::WrongAttributes { stream });
            }
        }
    }
}

impl Safeguards {
    /// For a cluster that is restored at `at_ms`. The old cluster's backups have none of the new one's records.
    pub(super) fn restored(self, level: Level, at_ms: u64) -> Safeguards {
        let last_backup = if level < Level::OPERATIONS { LastBackup::Never } else { LastBackup::Restored { at_ms } };
        Safeguards { last_backup, ..self }
    }
}
