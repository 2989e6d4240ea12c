//! The recent rows of a query with a lookback or with sessions (ADR 32). Pure.
//!
//! Time is divided into *blocks* of the window's size. No table spans two of them, and each sees the whole block before its own.
//!
//! Invariant: so the rows that a result sees don't depend on where steps end.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use braid_client::SequenceNumber;

use super::record::Refusal;
use super::store::{NewRow, Store};
use super::windows::Table;

/// A column with the session's number in its table, its start and its end.
pub const SESSION_COLUMN: &str = "braid:session";

/// A row's entry in a half-full B-tree, its entry in `peaks`, and the allocator's share.
const ROW_OVERHEAD_BYTES: u64 = 240;

/// Each table goes through all rows again. So after one, the next waits a millisecond for this many rows.
const ROWS_PER_MS: u64 = 50;

#[derive(Copy, Clone)]
pub enum Purpose {
    Lookback,
    /// A lookback whose results may be due at a time without records. None is due from the query's end on, because the
    /// records that could prevent it are not read.
    Delays {
        due_until_ms: i64,
    },
    Sessions {
        gap_ms: i64,
    },
}

pub struct History {
    purpose: Purpose,
    block_ms: i64,
    closed_ms: Option<i64>,
    /// By time, shard, offset and index in an aggregate.
    rows: BTreeMap<(i64, u32, u64, u32), Row>,
    /// Each shard's rows with a later time than all before them. The first is its oldest record here.
    peaks: BTreeMap<u32, VecDeque<(i64, SequenceNumber)>>,
    bytes: u64,
    /// The frontier that the next table within a block waits for.
    paused_until_ms: u64,
}

struct Row {
    number: SequenceNumber,
    session_key: Box<str>,
    line: Arc<str>,
}

struct Session<'a> {
    window_ms: Range<i64>,
    /// Before the window's start, if the session continues one that was cut.
    active_since_ms: i64,
    rows: Vec<&'a Row>,
}

impl Row {
    fn bytes(&self) -> u64 {
        (self.line.len() + self.session_key.len()) as u64 + ROW_OVERHEAD_BYTES
    }
}

impl History {
    pub fn new(purpose: Purpose, block_ms: i64, closed_ms: Option<i64>) -> History {
        History {
            purpose,
            block_ms,
            closed_ms,
            rows: BTreeMap::new(),
            peaks: BTreeMap::new(),
            bytes: 0,
            paused_until_ms: 0,
        }
    }

    fn floor(&self, time_ms: i64) -> i64 {
        time_ms - time_ms.rem_euclid(self.block_ms)
    }

    fn gap_ms(&self) -> i64 {
        if let Purpose::Sessions { gap_ms } = self.purpose { gap_ms } else { 0 }
    }

    /// No further table needs earlier rows.
    fn horizon_ms(&self) -> i64 {
        self.closed_ms
            .map_or(i64::MIN, |closed_ms| self.floor(closed_ms - self.gap_ms()) - self.block_ms - self.gap_ms())
    }

    fn next_start_ms(&self) -> Option<i64> {
        self.closed_ms.max(Some(self.floor(self.rows.first_key_value()?.0.0)))
    }

    fn between(&self, start_ms: i64, end_ms: i64) -> impl Iterator<Item = (i64, &Row)> {
        self.rows.range((start_ms, 0, 0, 0)..(end_ms, 0, 0, 0)).map(|(key, row)| (key.0, row))
    }

    /// Empty if no result can be due in this span.
    fn table(&self, Range { start, end }: Range<i64>) -> Table {
        let mut table = Table { window_ms: Some(start..end), ..Table::default() };
        match self.purpose {
            Purpose::Lookback if self.between(start, end).next().is_some() => {
                self.between(i64::MIN, end).for_each(|(_, row)| table.push(row.number, row.line.clone()));
            }
            Purpose::Delays { due_until_ms } => {
                // A fast clock gives a record a time after the query's end. Its own row is due all the same.
                let newest_ms = self.between(start, end).last().map_or(i64::MIN, |(time_ms, _)| time_ms);
                let until_ms = end.min(due_until_ms.max(newest_ms + 1));
                if start < until_ms {
                    table.window_ms = Some(start..until_ms);
                    self.between(i64::MIN, end).for_each(|(_, row)| table.push(row.number, row.line.clone()));
                }
            }
            Purpose::Sessions { gap_ms } if self.between(start - gap_ms + 1, end - gap_ms + 1).next().is_some() => {
                let mut sessions = self.sessions(end);
                sessions.retain(|session| start < session.window_ms.end && session.window_ms.end <= end);
                sessions.sort_by_key(|session| session.window_ms.end);
                for (nth, Session { window_ms: Range { start, end }, rows, .. }) in sessions.into_iter().enumerate() {
                    for Row { number, line, .. } in rows {
                        let comma = if &**line == "{}" { "" } else { "," };
                        table.push(
                            *number,
                            format!("{{\"{SESSION_COLUMN}\":[{nth},{start},{end}]{comma}{}", &line[1..]).into(),
                        );
                    }
                }
            }
            Purpose::Lookback | Purpose::Sessions { .. } => {}
        }
        table
    }

    /// A session ends at a gap, or with a block throughout which its key was active.
    fn sessions(&self, until_ms: i64) -> Vec<Session<'_>> {
        let (mut sessions, mut newest) = (Vec::<Session<'_>>::new(), BTreeMap::<&str, usize>::new());
        for (time_ms, row) in self.between(i64::MIN, until_ms) {
            let (block_start_ms, end_ms) = (self.floor(time_ms), time_ms + self.gap_ms());
            let open = newest.get(&*row.session_key).map(|nth| &mut sessions[*nth]);
            let open = open.filter(|session| time_ms < session.window_ms.end);
            let active_since_ms = open.as_ref().map_or(time_ms, |session| session.active_since_ms);
            let is_long = active_since_ms <= block_start_ms - self.block_ms;
            if let Some(session) = open.filter(|session| !is_long || session.window_ms.start >= block_start_ms) {
                session.window_ms.end = end_ms;
                session.rows.push(row);
            } else {
                newest.insert(&row.session_key, sessions.len());
                sessions.push(Session { window_ms: time_ms..end_ms, active_since_ms, rows: vec![row] });
            }
        }
        sessions
    }

    fn close(&mut self, until_ms: i64) {
        self.closed_ms = self.closed_ms.max(Some(until_ms));
        let horizon_ms = self.horizon_ms();
        while let Some(first) = self.rows.first_entry().filter(|first| first.key().0 < horizon_ms) {
            self.bytes -= first.remove().bytes();
        }
        self.peaks.retain(|_, peaks| {
            peaks.drain(..peaks.partition_point(|(time_ms, _)| *time_ms < horizon_ms));
            !peaks.is_empty()
        });
    }
}

impl Store for History {
    fn closed_ms(&self) -> Option<i64> {
        self.closed_ms
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn judge(&self, time_ms: i64, is_restored: bool) -> (bool, Result<(), Refusal>) {
        match self.closed_ms.filter(|closed_ms| time_ms < *closed_ms && !is_restored) {
            Some(closed_ms) => (false, Err(Refusal::late(time_ms, closed_ms, 1, 1))),
            None => (time_ms >= self.horizon_ms(), Ok(())),
        }
    }

    fn insert(&mut self, NewRow { input, time_ms, session_key, line }: NewRow<'_>) {
        let (number, peaks) = (input.number, self.peaks.entry(input.number.shard_index).or_default());
        if peaks.back().is_none_or(|(peak_ms, _)| *peak_ms < time_ms) {
            peaks.push_back((time_ms, number));
        }
        let row = Row { number, session_key: session_key.into(), line };
        self.bytes += row.bytes();
        self.rows.insert((time_ms, number.shard_index, number.offset.0, input.sub_sequence), row);
    }

    fn next_end_ms(&self) -> Option<i64> {
        Some(self.floor(self.next_start_ms()?) + self.block_ms)
    }

    fn last_end_ms(&self) -> Option<i64> {
        Some(self.floor(self.rows.last_key_value()?.0.0 + self.gap_ms()) + 2 * self.block_ms + self.gap_ms())
    }

    fn pace(&mut self, watermark_ms: i64, frontier_ms: u64) -> i64 {
        if frontier_ms < self.paused_until_ms {
            return self.floor(watermark_ms);
        }
        self.paused_until_ms = frontier_ms + self.rows.len() as u64 / ROWS_PER_MS;
        watermark_ms
    }

    fn close_next(&mut self, until_ms: i64) -> Option<Table> {
        while let Some(start_ms) = self.next_start_ms().filter(|start_ms| *start_ms < until_ms) {
            let end_ms = until_ms.min(self.floor(start_ms) + self.block_ms);
            let table = self.table(start_ms..end_ms);
            self.close(end_ms);
            if !table.lines.is_empty() {
                return Some(table);
            }
        }
        self.close(until_ms);
        None
    }

    fn oldest(&self) -> BTreeMap<u32, SequenceNumber> {
        self.peaks.iter().map(|(shard, peaks)| (*shard, peaks[0].1)).collect()
    }
}
