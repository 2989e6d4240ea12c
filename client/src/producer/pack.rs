//! Which records of a batch share an aggregated record, and what the node's verdict on it means for each of them.
//!
//! Invariant: an aggregate contains consecutive records of one shard, in order, so it takes their place in the shard's
//! order. The node routes an aggregate by its first record's hash key, and refuses it if that shard was split or merged meanwhile.
//! A node before version 0.2.0 appends it to a child instead. The outcome of its other keys is then unknown, since readers that
//! filter by hash range may skip them.
//!
//! Pure. Not here: the format (`aggregate.rs`).

use std::iter;

use braid_proto::v1;

use super::pending::Pending;
use super::queue::Batch;
use super::verdict::Verdict;
use crate::admin::shards::ShardId;
use crate::aggregate::{OVERHEAD_BYTES, Part, pack, unpack};

/// Records that are sent as one, and the shard that they should go to.
pub(super) struct Pack<'a, T> {
    shard: ShardId,
    records: &'a [Pending<T>],
    /// Whether to put them into an aggregate.
    aggregate: bool,
}

/// Divides a batch into packs of up to `bytes_max` bytes. `None`: every record is sent separately and unchanged.
pub(super) fn packs<T>(batch: &Batch<T>, bytes_max: Option<usize>) -> Vec<Pack<'_, T>> {
    let mut packs = Vec::new();
    for (shard, mut rest) in batch.by_shard() {
        while !rest.is_empty() {
            let count = bytes_max.map_or(1, |most| together(rest, most));
            let (records, others) = rest.split_at(count);
            // If a single record looks like an aggregate, wrap it: readers would otherwise unpack it.
            let aggregate = bytes_max.is_some() && (count > 1 || unpack(&records[0].record.data).is_some());
            packs.push(Pack { shard, records, aggregate });
            rest = others;
        }
    }
    packs
}

/// How many of the first records fit into one aggregate; at least one. The format has no room for a record's metadata.
fn together<T>(records: &[Pending<T>], bytes_max: usize) -> usize {
    let mut bytes = OVERHEAD_BYTES;
    let fits = |record: &&Pending<T>| {
        bytes += record.size() as usize + OVERHEAD_BYTES;
        bytes <= bytes_max && !record.alone && record.record.metadata().is_empty()
    };
    records.iter().take_while(fits).count().max(1)
}

impl<T> Pack<'_, T> {
    /// The entry to send. A node routes an aggregate by its first record's hash key.
    pub(super) fn entry(&self) -> v1::PutRecordsRequestEntry {
        let first = &self.records[0].record;
        if !self.aggregate {
            return first.entry();
        }
        let parts: Vec<Part> = self.records.iter().map(part).collect();
        v1::PutRecordsRequestEntry { data: pack(&parts), explicit_hash_key: first.hash().to_string(), ..first.entry() }
    }

    /// The verdict on each of its records.
    pub fn each(&self, verdict: Verdict) -> impl Iterator<Item = Verdict> {
        let verdicts = iter::repeat_n(verdict, self.records.len());
        self.records.iter().zip(verdicts).map(|(record, verdict)| match &verdict {
            Verdict::Acked(ack)
                if ack.sequence_number.shard_index != self.shard.0
                    && record.record.hash() != self.records[0].record.hash() =>
            {
                let (went, wanted) = (ack.shard, self.shard);
                let why = format!("it was appended in an aggregate that went to {went} instead of {wanted}");
                Verdict::unknown(why)
            }
            _ => verdict,
        })
    }
}

fn part<T>(pending: &Pending<T>) -> Part {
    let record = &pending.record;
    Part {
        partition_key: record.key.clone(),
        explicit_hash_key: record.explicit.map(|it| it.to_string()),
        data: record.data.clone(),
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time::Instant;
    use braid_stream::SequenceNumber;

    use super::*;
    use crate::producer::record::{Ack, PutRecord};

    fn pending(key: &str) -> Pending<()> {
        Pending::new(PutRecord::new(key, "data"), Instant::now(), ())
    }

    #[test]
    fn an_aggregate_that_went_elsewhere_is_certain_only_of_the_keys_it_went_by() {
        let (believed, other) = (ShardId(0), ShardId(1));
        let records = [pending("a"), pending("b"), pending("a")];
        let pack = Pack { shard: believed, records: &records, aggregate: true };
        let acked = |shard: ShardId| {
            let sequence_number =
                SequenceNumber { created_s: 1, shard_index: shard.0, offset: braid_stream::Offset(0), arrival_s: 2 };
            let verdicts = pack.each(Verdict::Acked(Ack { shard, sequence_number }));
            verdicts.map(|it| matches!(it, Verdict::Acked(_))).collect::<Vec<_>>()
        };
        assert_eq!(acked(believed), [true, true, true]);
        assert_eq!(acked(other), [true, false, true]);
    }

    #[test]
    fn as_many_go_together_as_fit_and_one_always_does() {
        let each = pending("a").size() as usize + OVERHEAD_BYTES;
        let mut records = [pending("a"), pending("b"), pending("c")];
        assert_eq!(together(&records, 0), 1);
        assert_eq!(together(&records, OVERHEAD_BYTES + 2 * each), 2);
        assert_eq!(together(&records, usize::MAX), 3);
        records[1].alone = true;
        assert_eq!(together(&records, usize::MAX), 1);
    }
}
