//! The rows of open windows. Pure.
//!
//! A row is kept once, in its *pane*: the span between the starts of two windows. A window is a run of panes.
//!
//! Invariant: a closed window never opens again. So a row that belongs to an open window was in time for it, whenever it
//! came, and reading the source again restores exactly the rows that were here.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use braid_client::SequenceNumber;
use braid_pipeline::Window;
use braid_stream::Offset;

/// The structs that hold a row, and the allocator's share.
const ROW_OVERHEAD_BYTES: u64 = 80;
const PANE_OVERHEAD_BYTES: u64 = 1_000;

pub struct Windows {
    size_ms: i64,
    hop_ms: i64,
    /// The windows that end by this time are closed.
    closed_ms: Option<i64>,
    /// By their start.
    panes: BTreeMap<i64, Pane>,
    bytes: u64,
}

#[derive(Default)]
struct Pane {
    rows: Vec<Row>,
    /// Each shard's first record here.
    firsts: BTreeMap<u32, SequenceNumber>,
    bytes: u64,
}

struct Row {
    time_ms: i64,
    shard: u32,
    offset: Offset,
    /// Since the arrival of its shard's first record in the pane. This keeps a row smaller than a sequence number would.
    later_s: u32,
    line: Arc<str>,
}

/// What the SQL sees in one run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Table {
    pub window_ms: Option<Range<i64>>,
    /// JSON objects.
    pub lines: Vec<Arc<str>>,
    /// The record of each line.
    pub numbers: Vec<SequenceNumber>,
}

impl Table {
    pub fn push(&mut self, number: SequenceNumber, line: Arc<str>) {
        self.numbers.push(number);
        self.lines.push(line);
    }
}

impl Windows {
    pub fn new(window: &Window, closed_ms: Option<i64>) -> Windows {
        let (size_ms, hop_ms) = (window.size_ms as i64, window.hop_ms() as i64);
        Windows { size_ms, hop_ms, closed_ms, panes: BTreeMap::new(), bytes: 0 }
    }

    pub fn closed_ms(&self) -> Option<i64> {
        self.closed_ms
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.panes.is_empty()
    }

    /// The number of windows that each time is in.
    pub fn overlap(&self) -> i64 {
        self.size_ms / self.hop_ms
    }

    /// How many of this time's windows are closed.
    pub fn missed(&self, time_ms: i64) -> i64 {
        let passed = |closed_ms: i64| ((closed_ms - self.floor(time_ms)) / self.hop_ms).clamp(0, self.overlap());
        self.closed_ms.map_or(0, passed)
    }

    /// A shard's records must come in order.
    pub fn insert(&mut self, time_ms: i64, number: SequenceNumber, line: Arc<str>) {
        assert!(self.missed(time_ms) < self.overlap(), "the row has an open window");
        let pane = self.panes.entry(self.floor(time_ms)).or_default();
        let bytes = line.len() as u64 + ROW_OVERHEAD_BYTES + if pane.rows.is_empty() { PANE_OVERHEAD_BYTES } else { 0 };
        let first = pane.firsts.entry(number.shard_index).or_insert(number);
        let later_s = number.arrival_s.saturating_sub(first.arrival_s) as u32;
        pane.rows.push(Row { time_ms, shard: number.shard_index, offset: number.offset, later_s, line });
        pane.bytes += bytes;
        self.bytes += bytes;
    }

    /// The end of the first open window that has rows.
    pub fn next_end_ms(&self) -> Option<i64> {
        let first_ms = *self.panes.first_key_value()?.0;
        Some(self.closed_ms.map_or(first_ms, |closed_ms| first_ms.max(self.floor(closed_ms))) + self.hop_ms)
    }

    /// Closes the next window with rows that ends by `until_ms`. If there is none, closes all that end by then.
    pub fn close_next(&mut self, until_ms: i64) -> Option<Table> {
        let Some(end_ms) = self.next_end_ms().filter(|end_ms| *end_ms <= until_ms) else {
            self.closed_ms = self.closed_ms.max(Some(until_ms));
            return None;
        };
        let start_ms = end_ms - self.size_ms;
        let panes = self.panes.range(start_ms..end_ms).map(|(_, pane)| pane);
        let mut rows = Vec::from_iter(panes.flat_map(|pane| pane.rows.iter().map(move |row| (pane, row))));
        // An order that does not depend on how the shards' reads were interleaved.
        rows.sort_by_key(|(_, row)| (row.time_ms, row.shard, row.offset.0));
        let mut table = Table { window_ms: Some(start_ms..end_ms), ..Table::default() };
        for (pane, row) in rows {
            let first = pane.firsts[&row.shard];
            let arrival_s = first.arrival_s + u64::from(row.later_s);
            table.push(SequenceNumber { offset: row.offset, arrival_s, ..first }, row.line.clone());
        }
        self.bytes -= self.panes.remove(&start_ms).map_or(0, |pane| pane.bytes);
        self.closed_ms = Some(end_ms);
        Some(table)
    }

    /// Where to read each shard again to restore the rows.
    pub fn oldest(&self) -> BTreeMap<u32, SequenceNumber> {
        let mut oldest = BTreeMap::new();
        for (shard, number) in self.panes.values().flat_map(|pane| &pane.firsts) {
            let known: &mut SequenceNumber = oldest.entry(*shard).or_insert(*number);
            *known = (*known).min(*number);
        }
        oldest
    }

    fn floor(&self, time_ms: i64) -> i64 {
        time_ms - time_ms.rem_euclid(self.hop_ms)
    }
}
