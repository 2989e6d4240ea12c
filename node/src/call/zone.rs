//! Reads whose records stay in the reader's zone: the leader says which records to return, and a replica in that zone has them.

use braid_stream::ids::{GroupId, NodeId, Offset, ShardId};
use serde::{Deserialize, Serialize};

use crate::read::{Accepted, Piece, StoredRecords};

/// Asks the leader to omit the records from its responses to a forwarded read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Omission {
    /// The replica from which the asking node will read them.
    pub replica: NodeId,
    /// Names a subscription in the node's [`Delivered`] reports.
    pub window: u64,
}

/// Consecutive records that the leader has read from its log, and left out of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omitted {
    pub group: GroupId,
    pub shard: ShardId,
    pub first: Offset,
    pub count: usize,
    /// What they take of the memory for answers.
    pub cost: u64,
    /// The length and the CRC-32 of their encoding.
    len: u64,
    crc: u32,
}

/// How much of a subscription's omitted records a node has passed on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Delivered {
    pub window: u64,
    /// The sum of their costs, since the subscription began.
    pub cost: u64,
}

impl Omitted {
    /// Describes `records`; `None` if there are none.
    pub fn new(group: GroupId, shard: ShardId, records: &StoredRecords) -> Option<Omitted> {
        let first = records.runs().first()?.first.offset;
        let mut hasher = crc32fast::Hasher::new();
        let mut len = 0;
        // Plain bytes, so that the checksum does not depend on where events end.
        for Piece { bytes, .. } in records.encode(Accepted { metadata: true, compressed: false }) {
            hasher.update(&bytes);
            len += bytes.len() as u64;
        }
        Some(Omitted { group, shard, first, count: records.len(), cost: records.cost(), len, crc: hasher.finalize() })
    }

    /// The offset after the last record.
    pub fn end(&self) -> Offset {
        self.first.advance(self.count as u64)
    }

    /// Whether these are the records that the leader has read.
    pub fn matches(&self, records: &StoredRecords) -> bool {
        Omitted::new(self.group, self.shard, records) == Some(*self)
    }

    /// These records and those of `next`, if they follow without a gap.
    pub fn join(&self, next: &Omitted) -> Option<Omitted> {
        if next.first != self.end() {
            return None;
        }
        let mut hasher = crc32fast::Hasher::new_with_initial_len(self.crc, self.len);
        hasher.combine(&crc32fast::Hasher::new_with_initial_len(next.crc, next.len));
        Some(Omitted {
            count: self.count + next.count,
            cost: self.cost + next.cost,
            len: self.len + next.len,
            crc: hasher.finalize(),
            ..*self
        })
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::ids::StreamId;
    use braid_stream::name::PartitionKey;
    use braid_stream::record::Record;
    use braid_stream::sequence::SequenceNumber;

    use super::*;
    use crate::read::StoredRecord;

    fn records(first: u64, data: &[&'static str]) -> StoredRecords {
        let stored = |(offset, data): (u64, &&'static str)| StoredRecord {
            sequence_number: SequenceNumber { created_s: 1, shard_index: 0, offset: Offset(offset), arrival_s: 2 },
            arrival_ms: 2_000,
            record: Record {
                partition_key: PartitionKey::new("key".into()).unwrap(),
                explicit_hash: None,
                metadata: Default::default(),
                data: (*data).into(),
            },
        };
        (first..).zip(data).map(stored).collect()
    }

    fn omitted(first: u64, data: &[&'static str]) -> Omitted {
        Omitted::new(GroupId(1), ShardId { stream: StreamId(1), index: 0 }, &records(first, data)).unwrap()
    }

    #[test]
    fn only_the_same_records_match() {
        let omitted = omitted(7, &["a", "b"]);
        assert!(omitted.matches(&records(7, &["a", "b"])));
        for other in [records(7, &[]), records(7, &["a"]), records(7, &["a", "c"]), records(8, &["a", "b"])] {
            assert!(!omitted.matches(&other), "{other:?}");
        }
    }

    #[test]
    fn only_consecutive_records_join() {
        assert_eq!(omitted(7, &["a", "b"]).join(&omitted(9, &["c"])), Some(omitted(7, &["a", "b", "c"])));
        assert_eq!(omitted(7, &["a", "b"]).join(&omitted(10, &["c"])), None);
    }
}
