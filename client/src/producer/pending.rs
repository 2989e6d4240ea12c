//! Unresolved records: one alone, or a *run* of consecutive records of a shard.
//!
//! A small record joins the one before it in the log's encoding, while its bytes are still in the cache of the CPU that put it. So
//! the producer's task queues, sends and acknowledges a run at the cost of one record.
//!
//! Invariant: only an acknowledgement applies to a whole run. Before anything else happens to it, it is split into single records.

use std::iter;
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use braid_stream::HashRange;
use braid_stream::slice::EncodedRecords;
use bytes::{Bytes, BytesMut};

use super::RECORD_OVERHEAD_BYTES;
use super::record::PutRecord;
use super::verdict::Rules;

/// The largest record that joins a run. For a larger one, the extra copy costs as much as the run saves.
pub(super) const FOLLOWER_BYTES_MAX: usize = 256;

/// Unused buffer per follower. It needs little of the bookkeeping that the memory limit counts for it.
const SPARE_BYTES_MAX: usize = RECORD_OVERHEAD_BYTES * 3 / 4;

/// A batch takes only whole runs, so a run has at most one part in this many of a slice's records or a batch's bytes.
const BATCH_PART: usize = 4;

/// All records of a run expire with the first one: at most one part in this many of the delivery timeout early.
const TIMEOUT_PART: u32 = 1_000;

/// What the caller wants back with an outcome.
pub(super) trait Token: Sized {
    /// Divides a run's token: keeps the first record's part, and returns those of its `followers`.
    fn split_off(&mut self, followers: &[PutRecord]) -> Vec<Self>;
}

/// A record, and the rest of its run.
#[derive(Debug)]
pub(super) struct Pending<T> {
    pub record: PutRecord,
    /// Boxed, because a large record has none, and is moved several times.
    followers: Option<Box<Followers>>,
    pub put_at: Instant,
    /// An earlier attempt may have appended it, so its outcome can no longer be `Refused`.
    pub in_doubt: bool,
    /// Send it in a batch of its own: its last batch was refused as a whole, and this record may be the reason.
    pub alone: bool,
    pub token: T,
}

#[derive(Debug)]
struct Followers {
    range: HashRange,
    count: u32,
    /// Data plus partition keys.
    size: u64,
    encoded: Vec<u8>,
}

#[derive(Copy, Clone)]
pub(super) struct RunLimits {
    records_max: usize,
    bytes_max: u64,
    age_max: Duration,
}

impl RunLimits {
    pub fn new(rules: &Rules) -> RunLimits {
        RunLimits {
            records_max: if rules.encoded { rules.slice_records_max() / BATCH_PART } else { 1 },
            bytes_max: rules.full_batch().1 / BATCH_PART as u64,
            age_max: rules.delivery_timeout / TIMEOUT_PART,
        }
    }
}

impl<T> Pending<T> {
    pub fn new(record: PutRecord, put_at: Instant, token: T) -> Pending<T> {
        Pending { record, followers: None, put_at, in_doubt: false, alone: false, token }
    }

    /// Adds the next record of the same shard, whose hash range is `range`. Returns false if that has to begin a new run.
    pub fn try_extend(&mut self, range: HashRange, record: &PutRecord, put_at: Instant, limits: &RunLimits) -> bool {
        let fits = record.size() <= FOLLOWER_BYTES_MAX
            && self.count() < limits.records_max
            && self.size() + record.size() as u64 <= limits.bytes_max
            && put_at <= self.put_at + limits.age_max;
        if fits {
            let empty = || Box::new(Followers { range, count: 0, size: 0, encoded: Vec::new() });
            let followers = self.followers.get_or_insert_with(empty);
            followers.count += 1;
            let bytes = record.view().encoded_len();
            if followers.encoded.spare_capacity_mut().len() < bytes {
                let spare = (limits.records_max - 1 - followers.count as usize) * bytes;
                followers.encoded.reserve_exact(bytes + spare.min(followers.count as usize * SPARE_BYTES_MAX));
            }
            record.view().encode(&mut followers.encoded);
            followers.size += record.size() as u64;
        }
        fits
    }

    /// Makes room for `more` followers like the present ones, if it has any.
    pub fn reserve(&mut self, more: usize, limits: &RunLimits) {
        let more = more.min(limits.records_max.saturating_sub(self.count()));
        if let Some(Followers { encoded, count, .. }) = self.followers.as_deref_mut() {
            encoded.reserve_exact(more * (encoded.len() / *count as usize).min(SPARE_BYTES_MAX));
        }
    }

    /// The hash keys for which the run was made; `None` for a single record.
    pub fn run_range(&self) -> Option<HashRange> {
        self.followers.as_ref().map(|followers| followers.range)
    }

    /// The number of its records.
    pub fn count(&self) -> usize {
        1 + self.followers.as_ref().map_or(0, |followers| followers.count as usize)
    }

    /// Their data plus partition keys, in bytes.
    pub fn size(&self) -> u64 {
        self.record.size() as u64 + self.followers.as_ref().map_or(0, |followers| followers.size)
    }

    pub fn encoded_len(&self) -> usize {
        self.record.view().encoded_len() + self.followers.as_ref().map_or(0, |followers| followers.encoded.len())
    }

    pub fn encode(&self, out: &mut BytesMut) {
        self.record.view().encode(out);
        self.followers.iter().for_each(|followers| out.extend_from_slice(&followers.encoded));
    }

    pub fn map_token<U>(self, map: impl FnOnce(T) -> U) -> Pending<U> {
        let Pending { record, followers, put_at, in_doubt, alone, token } = self;
        Pending { record, followers, put_at, in_doubt, alone, token: map(token) }
    }
}

impl<T: Token> Pending<T> {
    /// Its records one by one, in order.
    pub fn split(mut self) -> impl Iterator<Item = Pending<T>> {
        let records = self.followers.take().map_or_else(Vec::new, |followers| followers.decode());
        let tokens = if records.is_empty() { Vec::new() } else { self.token.split_off(&records) };
        assert_eq!(records.len(), tokens.len(), "a token per record");
        let put_at = self.put_at;
        iter::once(self)
            .chain(iter::zip(records, tokens).map(move |(record, token)| Pending::new(record, put_at, token)))
    }
}

impl Followers {
    /// Copies the data, so that no record keeps the memory of resolved ones.
    fn decode(self) -> Vec<PutRecord> {
        reachable!(Mark::ProducerSplitsRun);
        let records = EncodedRecords::parse(self.encoded.into()).expect("checked when they were put");
        let records = records.iter().map(|view| {
            PutRecord::new(view.partition_key, Bytes::copy_from_slice(view.data))
                .explicit_hash_key(view.explicit_hash)
                .with_metadata(view.metadata.to_metadata())
        });
        records.collect()
    }
}
