//! The state that all commands of a data group use: a section.
//!
//! Invariant: log entries come in order. Group time, the trimmed-through index and the feature level never go back.

use braid_probe::{Bug, Mark, always, planted, reachable};
use serde::{Deserialize, Serialize};

use super::Violation;
use crate::ids::GroupId;
use crate::level::Level;
use crate::limits::TIME_MS_MAX;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) id: GroupId,
    /// The index of the last log entry applied or passed.
    pub(super) applied: Option<u64>,
    /// Group time, milliseconds since the Unix epoch.
    pub(super) last_time_ms: u64,
    /// No readable record is at or below this log index.
    pub(super) trimmed_through: Option<u64>,
    /// The last feature level that the catalog's leader told the group.
    pub(super) level: Level,
}

/// No data group has this value, so the section is never omitted from a checkpoint.
impl Default for Head {
    fn default() -> Head {
        Head::new(GroupId::CATALOG)
    }
}

impl Head {
    pub(super) fn new(id: GroupId) -> Head {
        Head { id, applied: None, last_time_ms: 0, trimmed_through: None, level: Level::FIRST }
    }

    pub(super) fn pass(&mut self, log_index: u64) {
        assert!(self.applied < Some(log_index), "entry {log_index} came after {:?} in group {}", self.applied, self.id);
        self.applied = Some(log_index);
    }

    pub(super) fn advance_time(&mut self, stamped_ms: u64) -> u64 {
        let before = self.last_time_ms;
        if planted(Bug::TimeGoesBack) {
            self.last_time_ms = stamped_ms;
        }
        self.last_time_ms = self.last_time_ms.max(stamped_ms.min(TIME_MS_MAX));
        let now = self.last_time_ms;
        always!(now >= before, Mark::GroupTimeNeverBack, "group {}: {now} after {before}", self.id);
        self.last_time_ms
    }

    /// A command may arrive late, from a leader with a stale catalog.
    pub(super) fn raise_level(&mut self, level: Level) {
        reachable!(Mark::GroupLevelSet);
        self.level = self.level.max(level);
    }

    pub(super) fn check(&self, found: &mut Vec<Violation>) {
        let Head { applied, last_time_ms, trimmed_through, .. } = *self;
        if let Some(through) = trimmed_through
            && trimmed_through >= applied
        {
            found.push(Violation::TrimmedBeyondApplied { through, applied });
        }
        if last_time_ms > TIME_MS_MAX {
            found.push(Violation::TimeAhead { shard: None, time_ms: last_time_ms, most_ms: TIME_MS_MAX });
        }
    }
}
