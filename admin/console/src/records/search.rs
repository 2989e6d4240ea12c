//! Pages of records from a position on: a merge of the shards by arrival time.
//!
//! Invariant: consecutive pages hold every matching record once, oldest first. So the merge takes a record only while
//! every shard that has more shows its next one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use braid_client::{Position, Record, Shard};
use braid_env::time::unix_ms;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use ts_rs::TS;

use super::{Coverage, Cursor, Mark, ROWS_MAX, Row, Source};
use crate::api::CALLS_AT_ONCE;
use crate::error::{ApiError, Cause};

/// A search for something rare returns after this time with what it has. The page then shows how far it got.
const TIME_MAX: Duration = Duration::from_secs(1);

/// The bytes of one round of fetches from all shards. Without a filter, a page needs only its own records.
const LISTING_BYTES: u64 = 256 << 10;
const FILTERING_BYTES: u64 = 2 << 20;

#[derive(Serialize, TS)]
#[ts(rename = "SearchPage")]
pub struct Page {
    records: Vec<Row>,
    #[ts(as = "Vec<String>")]
    cursor: Cursor,
    has_more: bool,
    /// The number of records that were compared with the filter.
    examined: u64,
    /// The arrival of the last of them.
    reached_ms: Option<u64>,
    /// Whether the search has met records whose loss is accepted.
    has_gap: bool,
    shards: Coverage,
}

/// One shard's input to the merge.
struct Lane<'a> {
    shard: &'a Shard,
    /// The last record that the merge has taken.
    mark: Option<Mark>,
    ahead: VecDeque<Examined>,
    has_more: bool,
    has_gap: bool,
}

/// A match or the last record of a fetch, with the mismatches before it.
struct Examined {
    mark: Mark,
    arrival_ms: u64,
    records: u64,
    row: Option<Row>,
}

pub async fn search(source: &Source, from: Position, cursor: Cursor) -> Result<Page, ApiError> {
    let mut lanes: Vec<Lane<'_>> = source.shards.iter().map(|shard| Lane::new(shard, cursor.get(shard.id))).collect();
    let (mut records, mut examined, mut reached_ms) = (Vec::new(), 0, None);
    let started = Instant::now();
    while records.len() < ROWS_MAX {
        let fetches: Vec<_> =
            lanes.iter_mut().filter(|lane| lane.is_dry()).map(|lane| lane.fill(source, from)).collect();
        if !fetches.is_empty() && examined > 0 && started.elapsed() >= TIME_MAX {
            break;
        }
        stream::iter(fetches).buffer_unordered(CALLS_AT_ONCE).try_collect::<()>().await?;
        let Some(next) = take_oldest(&mut lanes) else { break };
        examined += next.records;
        reached_ms = Some(next.arrival_ms);
        records.extend(next.row);
    }
    Ok(Page {
        records,
        cursor: lanes.iter().filter_map(|lane| lane.mark).collect(),
        has_more: lanes.iter().any(|lane| lane.has_more || !lane.ahead.is_empty()),
        examined,
        reached_ms,
        has_gap: lanes.iter().any(|lane| lane.has_gap),
        shards: source.coverage,
    })
}

/// Within a millisecond, parents come before their children: they have lower ids.
fn take_oldest(lanes: &mut [Lane<'_>]) -> Option<Examined> {
    let heads = lanes.iter_mut().filter_map(|lane| Some(((lane.ahead.front()?.arrival_ms, lane.shard.id), lane)));
    let (_, lane) = heads.min_by_key(|(order, _)| *order)?;
    let next = lane.ahead.pop_front()?;
    lane.mark = Some(next.mark);
    Some(next)
}

impl<'a> Lane<'a> {
    fn new(shard: &'a Shard, mark: Option<Mark>) -> Lane<'a> {
        Lane { shard, mark, ahead: VecDeque::new(), has_more: true, has_gap: false }
    }

    fn is_dry(&self) -> bool {
        self.has_more && self.ahead.is_empty()
    }

    /// Fetches once. It keeps at most a page of previews, however large the records are.
    async fn fill(&mut self, source: &Source, from: Position) -> Result<(), ApiError> {
        let bytes = source.share(if source.filter.is_empty() { LISTING_BYTES } else { FILTERING_BYTES });
        let fetched =
            source.fetch(self.shard, self.mark.map_or(source.start(self.shard, from), Mark::resume), bytes).await?;
        self.has_more = fetched.has_more;
        self.has_gap |= fetched.gap.is_some();
        let Some(last) = fetched.records.last() else {
            if fetched.gap.is_some() {
                self.mark = fetched.continuation.map(Mark::from).or(self.mark);
            } else if self.has_more {
                return Err(ApiError::new(Cause::Unavailable, format!("{} is too busy to be read", self.shard.id)));
            }
            return Ok(());
        };
        let mut rest =
            Examined { mark: last.sequence_number.into(), arrival_ms: unix_ms(last.arrival), records: 0, row: None };
        let unpacked = fetched.records.into_iter().flat_map(Record::unpack);
        for record in unpacked.skip_while(|record| self.mark.is_some_and(|mark| mark.covers(record))) {
            if self.ahead.len() == ROWS_MAX {
                self.has_more = true;
                return Ok(());
            }
            rest.records += 1;
            if source.matches(&record) {
                let row = source.row(&record);
                let records = std::mem::take(&mut rest.records);
                self.ahead.push_back(Examined { mark: row.id, arrival_ms: row.arrival_ms, records, row: Some(row) });
            }
        }
        // Moves the mark past the last aggregate, so that the next fetch does not repeat it.
        match self.ahead.back_mut() {
            Some(matched) if rest.records == 0 => matched.mark = rest.mark,
            _ => self.ahead.push_back(rest),
        }
        Ok(())
    }
}
