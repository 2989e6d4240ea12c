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

use super::grid::Grid;
use super::record::Refusal;
use super::store::{NewRow, Store};

/// The structs that hold a row, and the allocator's share.
const ROW_OVERHEAD_BYTES: u64 = 80;
const PANE_OVERHEAD_BYTES: u64 = 1_000;

pub struct Windows {
    grid: Grid,
    /// The number of windows that each time is in.
    overlap: i64,
    /// The windows that end by this time are closed.
    closed_ms: Option<i64>,
    /// By their number in the grid.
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
    /// With a history: the span whose results are due.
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
        Windows {
            grid: Grid::new(window),
            overlap: (window.size_ms / window.hop_ms()) as i64,
            closed_ms,
            panes: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// The pane after the first open window that has rows.
    fn next_end(&self) -> Option<i64> {
        let first = *self.panes.first_key_value()?.0;
        Some(self.closed_ms.map_or(first, |closed_ms| first.max(self.grid.pane(closed_ms))) + 1)
    }
}

impl Store for Windows {
    fn closed_ms(&self) -> Option<i64> {
        self.closed_ms
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A row that has missed only some of its windows is kept for the others, and is late too.
    fn judge(&self, time_ms: i64, _is_restored: bool) -> (bool, Result<(), Refusal>) {
        let Some(closed_ms) = self.closed_ms.filter(|closed_ms| time_ms < *closed_ms) else { return (true, Ok(())) };
        match (self.grid.pane(closed_ms) - self.grid.pane(time_ms)).min(self.overlap) {
            0 => (true, Ok(())),
            missed => (missed < self.overlap, Err(Refusal::late(time_ms, closed_ms, missed, self.overlap))),
        }
    }

    fn insert(&mut self, NewRow { input, time_ms, line, .. }: NewRow<'_>) {
        let (number, pane) = (input.number, self.panes.entry(self.grid.pane(time_ms)).or_default());
        let bytes = line.len() as u64 + ROW_OVERHEAD_BYTES + if pane.rows.is_empty() { PANE_OVERHEAD_BYTES } else { 0 };
        let first = pane.firsts.entry(number.shard_index).or_insert(number);
        let later_s = number.arrival_s.saturating_sub(first.arrival_s) as u32;
        pane.rows.push(Row { time_ms, shard: number.shard_index, offset: number.offset, later_s, line });
        pane.bytes += bytes;
        self.bytes += bytes;
    }

    fn next_end_ms(&self) -> Option<i64> {
        Some(self.grid.start_ms(self.next_end()?))
    }

    fn last_end_ms(&self) -> Option<i64> {
        Some(self.grid.start_ms(self.panes.last_key_value()?.0 + self.overlap))
    }

    fn close_next(&mut self, until_ms: i64) -> Option<Table> {
        let Some(end) = self.next_end().filter(|end| self.grid.start_ms(*end) <= until_ms) else {
            self.closed_ms = self.closed_ms.max(Some(until_ms));
            return None;
        };
        let [start_ms, end_ms] = [end - self.overlap, end].map(|pane| self.grid.start_ms(pane));
        let panes = self.panes.range(end - self.overlap..end).map(|(_, pane)| pane);
        let mut rows = Vec::from_iter(panes.flat_map(|pane| pane.rows.iter().map(move |row| (pane, row))));
        // An order that does not depend on how the shards' reads were interleaved.
        rows.sort_by_key(|(_, row)| (row.time_ms, row.shard, row.offset.0));
        let mut table = Table { window_ms: Some(start_ms..end_ms), ..Table::default() };
        for (pane, row) in rows {
            let first = pane.firsts[&row.shard];
            let arrival_s = first.arrival_s + u64::from(row.later_s);
            table.push(SequenceNumber { offset: row.offset, arrival_s, ..first }, row.line.clone());
        }
        // More than one if the clock skips a whole pane.
        let last_closed = self.grid.pane(end_ms) - self.overlap;
        while let Some(first) = self.panes.first_entry().filter(|first| *first.key() <= last_closed) {
            self.bytes -= first.remove().bytes;
        }
        self.closed_ms = Some(end_ms);
        Some(table)
    }

    fn oldest(&self) -> BTreeMap<u32, SequenceNumber> {
        let mut oldest = BTreeMap::new();
        for (shard, number) in self.panes.values().flat_map(|pane| &pane.firsts) {
            let known: &mut SequenceNumber = oldest.entry(*shard).or_insert(*number);
            *known = (*known).min(*number);
        }
        oldest
    }
}
