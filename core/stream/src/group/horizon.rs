//! The proof that compaction needs: which records were dead at one applied index.
//!
//! Invariant: unknown means keep. A shard that the state lacks may be deleted, or may be opened by a later entry. So a horizon
//! says nothing about entries beyond its own index.

use std::collections::BTreeMap;

use braid_probe::{Bug, planted};

use super::Group;
use crate::ids::{Offset, ShardId};

/// Only [`Group::horizon`] makes one. A record that is dead by it stays dead, on every replica.
#[derive(Clone, Debug)]
pub struct Horizon {
    applied: Option<u64>,
    /// For each stored shard, the first offset that readers need the log for.
    first_local: BTreeMap<ShardId, Offset>,
}

impl Group {
    /// Which records are deleted, evicted or past their retention in this state.
    pub fn horizon(&self) -> Horizon {
        let first_local = self.stored_shards().map(|shard| (shard.id, self.first_local(shard))).collect();
        Horizon { applied: self.applied(), first_local }
    }
}

impl Horizon {
    /// Whether the state had applied this log entry.
    pub fn covers(&self, log_index: u64) -> bool {
        Some(log_index) <= self.applied || planted(Bug::HollowBeyondApplied)
    }

    /// Whether no reader needs the shard's records below `end`, which the entries up to `log_index` have appended.
    pub fn is_dead(&self, log_index: u64, shard: ShardId, end: Offset) -> bool {
        self.covers(log_index) && self.first_local.get(&shard).is_none_or(|first| end <= *first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{GroupId, StreamId};

    #[test]
    fn an_unknown_shard_is_dead_only_in_entries_that_were_applied() {
        let shard = ShardId { stream: StreamId(1), index: 0 };
        let mut group = Group::new(GroupId(1));
        assert!(!group.horizon().is_dead(0, shard, Offset(1)));
        group.pass(7);
        assert!(group.horizon().is_dead(7, shard, Offset(1)));
        assert!(!group.horizon().is_dead(8, shard, Offset(1)));
    }
}
