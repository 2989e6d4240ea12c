//! Checks that records can be read: those of a random shard in each round, those at which a read has failed, and those whose object
//! a sweep has missed.
//!
//! Invariant: evicted records come from the object store, not from this node's cache.

use std::time::Duration;

use braid_env::random;
use braid_env::time::{self, Instant};
use braid_stream::limits::GET_BYTES_MAX;
use braid_stream::{Group, GroupId, Offset, Position, ShardId};

use super::Prober;
use crate::memory::Part;
use crate::read::{Budget, GroupReader, ReadError};
use crate::replication::Groups;
use crate::tier::ObjectError;

/// A group reads from the object store or a former home at most this often, because that downloads a whole block.
const DISTANT_EVERY: Duration = Duration::from_secs(30);

/// How long one read may take.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A read waits only some seconds for its downloads. The next attempt continues them.
const ATTEMPTS: usize = 3;

/// A round tries no further known positions after this many have failed again.
const FAILURES_PER_ROUND: usize = 4;

impl Prober {
    /// Runs on every replica: lost records stay a finding after their group's leader has changed.
    pub async fn read_records(&self, group: GroupId) {
        let Ok(mut reader) = self.readers.reader(group) else { return };
        reader.tiering = reader.tiering.map(|tiering| tiering.with_empty_cache());
        self.read_failed_positions(&reader).await;
        if reader.group.is_leader() {
            self.read_missing_objects(&reader).await;
            self.read_random_shard(&reader).await;
        }
    }

    async fn read_failed_positions(&self, reader: &GroupReader) {
        let group = reader.group.id();
        let mut known = self.checks.unreadable.all();
        known.retain(|(of, _)| *of == group);
        known.sort_by_key(|(_, read)| read.last_failure);
        let mut failures = 0;
        for (_, read) in known {
            let result = match read.position {
                Position::Offset(offset) => read_one(reader, read.shard, offset).await,
                Position::Time(ms) => reader.try_time(read.shard, ms).await,
            };
            match result {
                Ok(()) | Err(ReadError::NoSuchShard(_)) => self.checks.unreadable.clear(group, read.shard.stream),
                Err(_) => failures += 1,
            }
            if failures == FAILURES_PER_ROUND {
                return;
            }
        }
    }

    async fn read_missing_objects(&self, reader: &GroupReader) {
        let Some(leader) = self.tiering.tier_leader(reader.group.id()) else { return };
        for (stream, ms) in leader.take_missing() {
            let shard = reader.group.state(|group| {
                let mut shards = group.stored_shards_of(stream).map(|shard| shard.id);
                shards.find(|shard| group.may_have_evicted(*shard, Position::Time(ms)))
            });
            if let Some(shard) = shard {
                // The reader notes a failure.
                let _ = reader.try_time(shard, ms).await;
            }
        }
    }

    /// Reads the shard's oldest record, its newest, and one in between.
    async fn read_random_shard(&self, reader: &GroupReader) {
        let Some(extent) = reader.group.state(random_shard).and_then(|shard| reader.extent(shard).ok()) else { return };
        let oldest = extent.shard.trimmed.0;
        let count = extent.shard.next.0 - oldest;
        if count == 0 {
            return;
        }
        let offsets = [oldest, oldest + random::below(count), oldest + count - 1].map(Offset);
        let is_distant =
            |offset: &Offset| *offset < extent.evicted || extent.sealed_at(Position::Offset(*offset)).is_some();
        let (distant, mut chosen): (Vec<Offset>, Vec<Offset>) = offsets.into_iter().partition(is_distant);
        if !distant.is_empty() && self.take_distant_turn(reader.group.id()) {
            chosen.push(distant[random::below(distant.len() as u64) as usize]);
        }
        for offset in chosen {
            if read_one(reader, extent.shard.id, offset).await.is_err() {
                return;
            }
        }
    }

    fn take_distant_turn(&self, group: GroupId) -> bool {
        let mut reads = self.distant_reads.lock().expect("no panic while locked");
        reads.retain(|_, at| at.elapsed() < DISTANT_EVERY);
        let is_due = !reads.contains_key(&group);
        reads.entry(group).or_insert_with(Instant::now);
        is_due
    }

    /// Drops what this node can't try again, and what only matters on a leader.
    pub(super) fn forget_failed_reads(&self, groups: &Groups) {
        let matters = |group, is_lost: bool| groups.get(group).is_some_and(|group| is_lost || group.is_leader());
        self.checks.unreadable.retain(|group, read| matters(group, read.is_lost));
    }
}

/// One of the group's shards that have readable records.
fn random_shard(group: &Group) -> Option<ShardId> {
    let readable = || group.shards().filter(|shard| shard.trimmed < shard.next);
    let count = readable().count().max(1) as u64;
    readable().nth(random::below(count) as usize).map(|shard| shard.id)
}

/// Reads one record, in memory of its own. The reader notes a failure.
async fn read_one(reader: &GroupReader, shard: ShardId, offset: Offset) -> Result<(), ReadError> {
    let memory = Part::new(4 * GET_BYTES_MAX);
    let mut attempts = 0;
    loop {
        attempts += 1;
        let read = Box::pin(reader.read(shard, offset, Budget::of(1, 1, &memory)));
        match time::timeout(READ_TIMEOUT, read).await {
            Ok(Err(ReadError::Object(ObjectError::Unavailable(_)))) if attempts < ATTEMPTS => {}
            Ok(result) => return result.map(drop),
            Err(_) => {
                let error = ReadError::Stopped { why: format!("a read took over {} s", READ_TIMEOUT.as_secs()) };
                reader.unreadable.note(reader.group.id(), shard, Position::Offset(offset), &error);
                return Err(error);
            }
        }
    }
}
