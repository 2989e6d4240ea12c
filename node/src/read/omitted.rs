//! Reads given records from any replica's log, for reads that stay in their zone.
//!
//! Invariant: a failure has no consequences for the replica. A follower may lack records only because it is behind: its leader may
//! have sent it a slice that was compacted already. The scrub finds a follower's corruption.

use std::ops::Range;

use braid_env::time::{self, Instant};
use braid_probe::{Mark, reachable};
use braid_stream::ids::{Offset, ShardId};
use braid_stream::iterator::Position;

use super::{Budget, Extent, GroupReader, Lookahead, ReadError, StoredRecords};
use crate::memory::Part;

impl GroupReader {
    /// Whether the shard's records from `first` on are in this group's log, and not in a former home or only in objects.
    pub fn is_in_log(&self, shard: ShardId, first: Offset) -> bool {
        self.extent(shard).is_ok_and(|extent| extent.is_in_log(first))
    }

    /// Waits until this replica has applied the shard's records before `end`. Returns false if it has not by `until`.
    pub async fn wait_for_records(&self, shard: ShardId, end: Offset, until: Instant) -> bool {
        let mut waiter = self.group.waiter(shard);
        loop {
            waiter.mark_seen();
            if self.group.state(|group| group.stored_shard(shard).is_some_and(|shard| shard.next >= end)) {
                return true;
            }
            reachable!(Mark::ReplicaAwaited);
            if !matches!(time::timeout_at(until, waiter.changed()).await, Ok(Ok(()))) {
                reachable!(Mark::ReplicaBehind);
                return false;
            }
        }
    }

    /// Reads the records at `offsets` from the log. `cost` is the memory that they take. Returns fewer if there is no room or no time.
    pub async fn read_from_log(
        &self,
        shard: ShardId,
        offsets: Range<Offset>,
        cost: u64,
        memory: &Part,
        deadline: Instant,
    ) -> Result<StoredRecords, ReadError> {
        let extent = self.group.state(|group| Some(Extent::new(group, group.stored_shard(shard)?)));
        let extent = extent.filter(|extent| extent.is_in_log(offsets.start)).ok_or(ReadError::NoSuchShard(shard))?;
        let count = (offsets.end.0 - offsets.start.0) as usize;
        let budget = Budget { time: deadline - Instant::now(), ..Budget::of(count, cost, memory) };
        Ok(self.read_extent(&extent, offsets.start, budget, &mut Lookahead::default()).await?.records)
    }
}

impl Extent {
    fn is_in_log(&self, first: Offset) -> bool {
        first >= self.shard.trimmed.max(self.evicted) && self.sealed_at(Position::Offset(first)).is_none()
    }
}
