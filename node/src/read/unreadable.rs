//! Remembers where reads have failed, so that the node can try there again, and tell operators meanwhile.
//!
//! Invariant: lost records stay listed until a read at the same position succeeds, or their shard is gone. Time alone clears nothing.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use braid_env::time::Instant;
use braid_stream::{GroupId, Position, ShardId, StreamId};

use super::ReadError;
use crate::tier::ObjectError;

/// The streams of a group that are listed with lost records. Each costs a read in every round.
const LOST_MAX: usize = 100;

/// The same for other failures. An outage hits all streams, and a few show when it is over.
const OTHERS_MAX: usize = 8;

/// One failed read for each stream in each group.
#[derive(Default)]
pub struct Unreadable(Mutex<BTreeMap<GroupId, BTreeMap<StreamId, FailedRead>>>);

/// A position at which reads fail.
#[derive(Clone, Debug)]
pub struct FailedRead {
    pub shard: ShardId,
    pub position: Position,
    pub cause: String,
    /// Whether the read would fail on every replica, and at any later time.
    pub is_lost: bool,
    pub first_failure: Instant,
    pub last_failure: Instant,
}

impl Unreadable {
    /// Lists the position, unless the error says nothing about its records.
    pub fn note(&self, group: GroupId, shard: ShardId, position: Position, error: &ReadError) {
        let is_lost = match error {
            ReadError::Lost { .. } | ReadError::Object(ObjectError::Lost { .. }) => true,
            ReadError::Former { is_corrupt, .. } => *is_corrupt,
            ReadError::Object(_) | ReadError::Sealed { .. } | ReadError::Stopped { .. } => false,
            // A damaged replica reports that itself, and is repaired.
            ReadError::Damaged { .. } => return,
            ReadError::NoSuchShard(_)
            | ReadError::WrongSequence(_)
            | ReadError::NoRoom
            | ReadError::NotLeader { .. } => {
                return;
            }
        };
        let now = Instant::now();
        let mut groups = self.lock();
        let streams = groups.entry(group).or_default();
        if let Some(known) = streams.get_mut(&shard.stream).filter(|known| known.is_lost || !is_lost) {
            if (known.shard, known.position) == (shard, position) {
                known.last_failure = now;
            }
            return;
        }
        let listed = streams.values().filter(|known| known.is_lost == is_lost).count();
        if listed < if is_lost { LOST_MAX } else { OTHERS_MAX } {
            let cause = error.to_string();
            let failed = FailedRead { shard, position, cause, is_lost, first_failure: now, last_failure: now };
            streams.insert(shard.stream, failed);
        }
    }

    /// Removes the stream's position in this group.
    pub fn clear(&self, group: GroupId, stream: StreamId) {
        if let Some(streams) = self.lock().get_mut(&group) {
            streams.remove(&stream);
        }
    }

    /// Keeps only the positions for which `keep` is true.
    pub fn retain(&self, keep: impl Fn(GroupId, &FailedRead) -> bool) {
        self.lock().retain(|group, streams| {
            streams.retain(|_, failed| keep(*group, failed));
            !streams.is_empty()
        });
    }

    /// All positions, by group.
    pub fn all(&self) -> Vec<(GroupId, FailedRead)> {
        let groups = self.lock();
        groups.iter().flat_map(|(group, streams)| streams.values().map(|failed| (*group, failed.clone()))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, BTreeMap<StreamId, FailedRead>>> {
        self.0.lock().expect("no panic while locked")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_outage_neither_hides_lost_records_nor_lists_every_stream() {
        let unreadable = Unreadable::default();
        let note = |stream, ms, error: &ReadError| {
            unreadable.note(GroupId(1), ShardId { stream: StreamId(stream), index: 0 }, Position::Time(ms), error);
        };
        let outage = ReadError::Object(ObjectError::not_configured());
        note(0, 1, &outage);
        note(0, 7, &ReadError::Lost { why: "erased".into() });
        (0..50).for_each(|stream| note(stream, 9, &outage));
        note(60, 3, &ReadError::Lost { why: "erased".into() });
        note(61, 3, &ReadError::NoRoom);

        let (lost, others): (Vec<_>, Vec<_>) = unreadable.all().into_iter().partition(|(_, failed)| failed.is_lost);
        let lost = Vec::from_iter(lost.iter().map(|(_, failed)| (failed.shard.stream.0, failed.position)));
        assert_eq!(lost, [(0, Position::Time(7)), (60, Position::Time(3))]);
        assert_eq!(others.len(), OTHERS_MAX);
    }
}
