//! One poll of the live tail.
//!
//! Invariant: a poll costs a bounded amount, however fast the stream is, and always ends at the shards' tips. It counts
//! what it leaves out. Offsets have no gaps, so that count is exact, except that an unread aggregate counts as one.

use braid_client::{Offset, Position, Record, SequenceNumber, Shard};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use ts_rs::TS;

use super::{Coverage, Cursor, Mark, ROWS_MAX, Row, Source};
use crate::api::CALLS_AT_ONCE;
use crate::error::ApiError;

/// The bytes that a poll fetches from all shards. With a filter it needs more, so that it misses fewer matches.
const LISTING_BYTES: u64 = 512 << 10;
const FILTERING_BYTES: u64 = 2 << 20;

#[derive(Serialize, TS)]
pub struct Tail {
    /// Oldest first.
    records: Vec<Row>,
    #[ts(as = "Vec<String>")]
    cursor: Cursor,
    /// The records since the last poll that were not examined, or that match and did not fit.
    skipped: u64,
    shards: Coverage,
}

/// What a poll found in one shard.
#[derive(Default)]
struct Sample {
    rows: Vec<Row>,
    tip: Option<SequenceNumber>,
    skipped: u64,
}

/// Without a cursor, it returns the newest records that are there already.
pub async fn tail(source: &Source, cursor: Option<Cursor>) -> Result<Tail, ApiError> {
    let polls: Vec<_> = source.shards.iter().map(|shard| poll(source, shard, cursor.as_ref())).collect();
    let samples: Vec<Sample> = stream::iter(polls).buffered(CALLS_AT_ONCE).try_collect().await?;
    let next = samples.iter().filter_map(|sample| sample.tip).map(Mark::from).collect();
    let unexamined: u64 = samples.iter().map(|sample| sample.skipped).sum();
    let mut records: Vec<Row> = samples.into_iter().flat_map(|sample| sample.rows).collect();
    records.sort_by_key(|row| (row.arrival_ms, row.id));
    let surplus = records.drain(..records.len().saturating_sub(ROWS_MAX)).count() as u64;
    // What was there before the tail began is history, not a gap.
    let skipped = if cursor.is_some() { unexamined + surplus } else { 0 };
    Ok(Tail { records, cursor: next, skipped, shards: source.coverage })
}

/// The newest match among the shards' last records.
pub async fn newest(source: &Source) -> Result<Option<Record>, ApiError> {
    match tail(source, None).await?.records.last() {
        Some(row) => source.record(row.id).await,
        None => Ok(None),
    }
}

async fn poll(source: &Source, shard: &Shard, cursor: Option<&Cursor>) -> Result<Sample, ApiError> {
    // A shard without a mark was empty, or is the child of a split or merge since the last poll.
    let seen = cursor.and_then(|cursor| cursor.get(shard.id)).map(|mark| mark.number);
    if seen.is_some_and(|seen| seen.is_ending()) {
        return Ok(Sample { tip: seen, ..Sample::default() });
    }
    let from = match seen {
        Some(seen) => Position::AfterSequence(seen),
        None if cursor.is_some() => Position::TrimHorizon,
        None => match tip(source, shard).await? {
            Some(tip) => Position::AtSequence(rewind(tip, ROWS_MAX as u64 - 1)),
            None => return Ok(Sample::default()),
        },
    };
    let bytes = source.share(if source.filter.is_empty() { LISTING_BYTES } else { FILTERING_BYTES });
    let mut fetched = source.fetch(shard, from, bytes).await?;
    let mut skipped = 0;
    // The newest records matter most. So jump to as many of them as one fetch has just held.
    if fetched.has_more
        && let Some(read) = fetched.continuation
        && let Some(tip) = tip(source, shard).await?
    {
        let unread = tip.offset.0.saturating_sub(read.offset.0);
        let wanted = unread.min(fetched.records.len() as u64);
        let newest = source.fetch(shard, Position::AfterSequence(rewind(tip, wanted)), bytes).await?;
        let reached = newest.continuation.map_or(tip, |reached| reached.max(tip));
        skipped = (reached.offset.0 - read.offset.0).saturating_sub(newest.records.len() as u64);
        fetched.records.extend(newest.records);
        fetched.continuation = Some(reached);
    }
    let unpacked = fetched.records.into_iter().flat_map(Record::unpack);
    let matches: Vec<Record> = unpacked.filter(|record| source.matches(record)).collect();
    let surplus = matches.len().saturating_sub(ROWS_MAX);
    Ok(Sample {
        rows: matches[surplus..].iter().map(|record| source.row(record)).collect(),
        tip: shard.ending_number.filter(|_| fetched.end_of_shard).or(fetched.continuation).or(seen),
        skipped: skipped + surplus as u64,
    })
}

/// The number of the shard's newest record. `None` if it never had one.
async fn tip(source: &Source, shard: &Shard) -> Result<Option<SequenceNumber>, ApiError> {
    Ok(source.fetch(shard, Position::Latest, 0).await?.continuation)
}

/// The cluster finds a record by the offset in its number, so the arrival time needn't be right.
fn rewind(number: SequenceNumber, records: u64) -> SequenceNumber {
    SequenceNumber { offset: Offset(number.offset.0.saturating_sub(records)), ..number }
}
