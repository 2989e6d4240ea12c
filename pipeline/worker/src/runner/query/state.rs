//! A query as a pure state machine: records go in; tables for the SQL, failures and a checkpoint come out.
//!
//! Invariant: a step's output is a function of the checkpoint before it, the last record that it takes from each shard, and
//! the time up to which it closes windows. [`State::pending`] stores just these, so a successor repeats the step exactly.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use braid_client::SequenceNumber;
use braid_pipeline::limits::{EARLY_MS_MAX, LATE_MS_DEFAULT};
use braid_pipeline::{Counts, PendingStep, Query, QueryProgress, QueryShard, RecordMark, Window};
use braid_stream::Offset;
use braid_stream::limits::HOUR_MS;
use jiff::tz::TimeZone;

use super::columns::Columns;
use super::history::{History, Purpose};
use super::lookback::EMIT_COLUMN;
use super::record::{self, Input, Object, PRODUCER_TIME, Refusal, is_second};
use super::store::{NewRow, Store};
use super::watermark::Watermark;
use super::windows::{Table, Windows};

/// A step closes no more windows once it has this many, or this many rows. The next one goes on.
const STEP_WINDOWS_MAX: usize = 64;
const STEP_ROWS_MAX: usize = 100_000;

/// The newest value of [`QueryProgress::rules`]. Since 2, a date is a day of the query's zone, each row of an outer join
/// has its window's bounds, a name in a join means the stream that has it, and no row is due after the query's end.
const RULES: u32 = 2;

pub struct State {
    pub columns: Columns,
    rules: u32,
    /// The source's, and the joined stream's.
    time_fields: Vec<String>,
    sees_metadata: bool,
    /// `None` for UTC.
    zone: Option<TimeZone>,
    /// The index that the current record's next part gets.
    next_part: u32,
    /// `None` without sessions.
    key_field: Option<String>,
    windows: Option<(Box<dyn Store>, Watermark)>,
    /// The frontier at which a query with an end has read all its records.
    last_frontier_ms: u64,
    /// Whether the watermark waits for that.
    is_unordered: bool,
    /// Each shard's last record that was processed.
    read: BTreeMap<u32, SequenceNumber>,
    finished: BTreeSet<u32>,
    /// Each shard's last record that is JSON only if its `NaN` or `Infinity` is null.
    non_finite: BTreeMap<u32, Offset>,
    counts: Counts,
    replayed: Option<Counts>,
    results: u64,
    step: u64,
    frontier_ms: u64,
    version: u64,
    /// An update may have made misfits of records in open windows. The first step reports them.
    misfits: Option<Vec<(Input, Refusal)>>,
}

/// How a step decides which windows to close.
#[derive(Copy, Clone)]
pub enum Closing {
    /// By the watermark. All records that arrived before this time are in this step or an earlier one.
    Frontier(u64),
    /// As an earlier attempt at the step has stored it.
    Repeat(PendingStep),
}

#[derive(PartialEq, Eq, Debug)]
pub struct Step {
    pub id: u64,
    pub tables: Vec<Table>,
    pub failures: Vec<(Input, Refusal)>,
}

impl State {
    /// Its windows are empty until [`restore`](State::restore) has got their records.
    pub fn new(spec: &Query, version: u64, mut columns: Columns, stored: &QueryProgress) -> State {
        let rules = if has_older_step(stored) { stored.rules } else { RULES };
        if rules == 0 {
            columns.check_all_fields();
        }
        if rules < 2 {
            columns.use_older_joins();
        }
        // A trial ends at 0, which is no time: it shows all rows.
        let due_until_ms = if rules < 2 || spec.end_ms() == 0 { i64::MAX } else { spec.end_ms() as i64 };
        if stored.version == version {
            columns.warnings.inherit(&stored.warnings);
        } else if stored.pending.is_none() {
            // A pending step repeats exactly only with the types that it had.
            columns.forget_compared_json();
        }
        let windows = spec.window.as_ref().map(|window| {
            let watermark = Watermark::new(window, stored.watermark_ms, stored.frontier_ms as i64);
            (open_store(window, &spec.sql, due_until_ms, stored.closed_ms), watermark)
        });
        State {
            columns,
            rules,
            time_fields: spec.inputs().into_iter().map(|input| input.time_field).collect(),
            sees_metadata: spec.sees_metadata,
            zone: spec.window.as_ref().and_then(|window| window.zone().expect("the spec is checked")),
            next_part: 0,
            replayed: stored.replayed,
            key_field: spec.window.as_ref().and_then(|window| Some(window.session.as_ref()?.key_field.clone())),
            windows,
            last_frontier_ms: last_frontier_ms(spec.end_ms.unwrap_or(u64::MAX)),
            is_unordered: spec.backfill && spec.window.as_ref().is_some_and(|window| !window.time_field.is_empty()),
            read: stored.shards.iter().filter_map(|shard| Some((shard.index, number(shard, shard.read?)))).collect(),
            finished: stored.finished.iter().copied().collect(),
            non_finite: BTreeMap::new(),
            counts: stored.counts.unwrap_or_default(),
            results: stored.results,
            step: stored.step,
            frontier_ms: stored.frontier_ms,
            version,
            misfits: (stored.version != version).then(Vec::new),
        }
    }

    pub fn last_read(&self, shard: u32) -> Option<SequenceNumber> {
        self.read.get(&shard).copied()
    }

    pub fn is_finished(&self, shard: u32) -> bool {
        self.finished.contains(&shard)
    }

    pub fn window_bytes(&self) -> u64 {
        self.windows.as_ref().map_or(0, |(windows, _)| windows.bytes())
    }

    /// Whether the last step has left windows that are due. Then the next should take no records.
    pub fn has_due_windows(&self) -> bool {
        let is_due = |(windows, watermark): &(Box<dyn Store>, Watermark)| {
            windows.next_end_ms().is_some_and(|end_ms| Some(end_ms) <= watermark.value_ms())
        };
        self.windows.as_ref().is_some_and(is_due)
    }

    /// What a declared schema splits the record into. An aggregate's records must come one after the other.
    pub fn parts(&mut self, input: Input) -> Vec<Input> {
        let decoder = self.columns.for_shard(input.number.shard_index).decoder.as_ref();
        let Some(decoder) = decoder.filter(|decoder| decoder.splits()) else { return vec![input] };
        let (parts, first) = (decoder.parts(&input.data), if input.sub_sequence == 0 { 0 } else { self.next_part });
        self.next_part = first + parts.len() as u32;
        let numbered = parts.into_iter().zip(first..);
        numbered
            .map(|(part, sub_sequence)| Input { sub_sequence, data: part.into_owned().into(), ..input.clone() })
            .collect()
    }

    /// Takes a part that an earlier step has counted and, if need be, reported. A history must not get the late ones.
    pub fn restore(&mut self, input: Input) {
        if let Err(refusal @ Refusal { code: record::MISFIT, .. }) = self.admit(&input, &mut Table::default(), true)
            && let Some(misfits) = &mut self.misfits
        {
            misfits.push((input, refusal));
        }
    }

    /// Retention has removed records that open windows may have had.
    pub fn count_expired(&mut self, records: u64) {
        self.counts.expired += records;
    }

    /// Counts lost records that no record will follow. After the query's end, a restart may meet them again.
    pub fn count_lost(&mut self, records: u64) {
        if !self.is_end(self.frontier_ms) {
            self.counts.expired += records;
        }
    }

    /// Whether the query takes no records after this frontier.
    pub fn is_end(&self, frontier_ms: u64) -> bool {
        frontier_ms >= self.last_frontier_ms
    }

    /// `inputs` continue each shard where it was, and are ordered by shard. The id of a new step is at least `now_ms`, so that
    /// ids also grow if the checkpoint comes from a backup.
    pub fn step(&mut self, inputs: Vec<Input>, closing: Closing, now_ms: u64) -> Step {
        let (mut batch, mut failures) = (Table::default(), Vec::new());
        for input in inputs {
            let last = self.read.insert(input.number.shard_index, input.number);
            if self.windows.is_none() && is_second(input.number.shard_index) {
                failures.extend(self.replay(&input, &mut batch));
                continue;
            }
            self.counts.expired += match last {
                Some(last) => input.number.offset.0.saturating_sub(last.offset.0 + 1),
                None => input.lost_before,
            };
            for part in self.parts(input) {
                let verdict = self.admit(&part, &mut batch, false);
                failures.extend(count(&mut self.counts, part, verdict));
            }
        }
        let misfits = self.misfits.take().unwrap_or_default();
        self.counts.failed += misfits.len() as u64;
        failures.extend(misfits);
        let mut tables = Vec::from_iter((!batch.lines.is_empty()).then_some(batch));
        match closing {
            Closing::Frontier(frontier_ms) => {
                self.frontier_ms = self.frontier_ms.max(frontier_ms);
                tables.extend(self.close_due());
                self.step = now_ms.max(self.step + 1);
            }
            Closing::Repeat(PendingStep { id, closed_ms }) => {
                if let Some(((windows, watermark), closed_ms)) = self.windows.as_mut().zip(closed_ms) {
                    watermark.raise(closed_ms);
                    tables.extend(std::iter::from_fn(|| windows.close_next(closed_ms)));
                }
                self.step = id;
            }
        }
        Step { id: self.step, tables, failures }
    }

    pub fn count_results(&mut self, rows: u64) {
        self.results += rows;
    }

    /// The shard is processed to its end.
    pub fn finish(&mut self, shard: u32, children: &[u32]) {
        self.finished.insert(shard);
        if let Some((_, watermark)) = &mut self.windows {
            watermark.hand_down(shard, children);
        }
    }

    /// Forgets the shards that the stream has forgotten.
    pub fn forget(&mut self, is_forgotten: impl Fn(u32) -> bool) {
        let oldest = self.oldest_open();
        self.read.retain(|shard, _| !is_forgotten(*shard) || oldest.contains_key(shard));
        self.non_finite.retain(|shard, _| self.read.contains_key(shard));
        self.finished.retain(|shard| !is_forgotten(*shard) || oldest.contains_key(shard));
    }

    pub fn checkpoint(&self) -> QueryProgress {
        let oldest = self.oldest_open();
        let needed = self.read.iter().filter(|(shard, _)| !self.is_finished(**shard) || oldest.contains_key(shard));
        let shards = needed.map(|(shard, read)| QueryShard {
            read: Some(mark(read)),
            oldest_open: oldest.get(shard).map(mark),
            ..unread(read)
        });
        QueryProgress {
            counts: Some(self.counts),
            results: self.results,
            version: self.version,
            shards: shards.collect(),
            finished: self.finished.iter().copied().collect(),
            frontier_ms: self.frontier_ms,
            watermark_ms: self.windows.as_ref().and_then(|(_, watermark)| watermark.value_ms()),
            closed_ms: self.closed_ms(),
            step: self.step,
            pending: None,
            replayed: self.replayed,
            references: Vec::new(),
            warnings: self.columns.warnings(),
            rules: self.rules,
            is_complete: self.is_end(self.frontier_ms) && self.window_bytes() == 0,
        }
    }

    /// The checkpoint from `before` the last step, with that step's bounds.
    pub fn pending(&self, before: QueryProgress) -> QueryProgress {
        let mut shards = BTreeMap::from_iter(before.shards.iter().map(|shard| (shard.index, *shard)));
        for (index, read) in self.read.iter().filter(|(shard, _)| !self.is_finished(**shard)) {
            let shard = shards.entry(*index).or_insert_with(|| unread(read));
            shard.pending = Some(mark(read)).filter(|last| shard.read != Some(*last));
        }
        let pending = Some(PendingStep { id: self.step, closed_ms: self.closed_ms() });
        QueryProgress { shards: shards.into_values().collect(), pending, rules: self.rules, ..before }
    }

    /// Whether a worker that knows only the first rules would lose or repeat results if it continued from `checkpoint`.
    pub fn needs_fence(&self, checkpoint: &QueryProgress) -> bool {
        let rereads_non_finite = |shard: &QueryShard| {
            self.non_finite.get(&shard.index).is_some_and(|last| {
                let is_pending = shard.pending.is_some() && shard.read.is_none_or(|read| read.offset < last.0);
                is_pending || shard.oldest_open.is_some_and(|oldest| oldest.offset <= last.0)
            })
        };
        checkpoint.shards.iter().any(rereads_non_finite)
            || checkpoint.pending.is_some() && self.columns.changes_older_results(self.windows.is_some())
    }

    /// Runs the record that a failure holds. Returns it if it fails again.
    fn replay(&mut self, failure: &Input, batch: &mut Table) -> Option<(Input, Refusal)> {
        let (input, refusal) = failure.failed_record()?;
        let verdict = refusal.map_or_else(|| self.admit(&input, batch, false), Err);
        count(self.replayed.get_or_insert_default(), input, verdict)
    }

    fn parse(&mut self, input: &Input) -> Result<Option<(Object, Option<Refusal>)>, Refusal> {
        let columns = self.columns.for_shard(input.number.shard_index);
        if let Some(decoder) = &columns.decoder {
            return columns.decode(decoder, &input.data);
        }
        let object = match record::parse_strictly(&input.data) {
            Err(_) if self.rules > 0 => {
                let object = record::parse(&input.data)?;
                self.non_finite.insert(input.number.shard_index, input.number.offset);
                object
            }
            parsed => parsed?,
        };
        Ok(Some((object, None)))
    }

    /// Puts the record into the store, or without one into `batch`. False for a header line.
    fn admit(&mut self, input: &Input, batch: &mut Table, is_restored: bool) -> Result<bool, Refusal> {
        let Some((object, misfit)) = self.parse(input)? else { return Ok(false) };
        let (arrival_ms, shard) = (input.arrival_ms as i64, input.number.shard_index);
        let line =
            |object, time_ms| misfit.map_or_else(|| self.columns.for_shard(shard).line(input, object, time_ms), Err);
        let Some((windows, watermark)) = &mut self.windows else {
            batch.push(input.number, line(object, arrival_ms)?);
            return Ok(true);
        };
        let time_field = &self.time_fields[usize::from(is_second(shard))];
        // A field of that name comes first. Otherwise an update could give an older query's records other times.
        let is_by_producer_time = self.sees_metadata && time_field == PRODUCER_TIME && !object.contains_key(time_field);
        let time_ms = match &self.zone {
            _ if time_field.is_empty() => arrival_ms,
            _ if self.rules < 2 => record::older_time_ms(&object, time_field)?,
            _ if is_by_producer_time && let Some(time_ms) = input.producer_time_ms() => time_ms,
            Some(zone) => record::local_time_ms(&object, time_field, zone)?,
            None => record::time_ms(&object, time_field)?,
        };
        if time_ms > arrival_ms + EARLY_MS_MAX as i64 {
            return Err(Refusal::early(time_ms, arrival_ms));
        }
        let (is_kept, verdict) = windows.judge(time_ms, is_restored);
        if is_kept {
            let session_key = self.key_field.as_ref().map(|field| record::session_key(input, &object, field));
            let session_key = session_key.transpose()?.unwrap_or_default();
            windows.insert(NewRow { input, time_ms, session_key, line: line(object, time_ms)? });
            watermark.observe(input.number.shard_index, &input.key, time_ms, arrival_ms);
        }
        verdict.map(|()| true)
    }

    fn close_due(&mut self) -> Vec<Table> {
        let has_ended = self.is_end(self.frontier_ms);
        let Some((windows, watermark)) = &mut self.windows else { return Vec::new() };
        let until_ms = if has_ended {
            windows.last_end_ms().inspect(|end_ms| watermark.raise(*end_ms))
        } else {
            if !self.is_unordered {
                watermark.advance(self.frontier_ms as i64, windows.bytes() > 0);
            }
            watermark.value_ms().map(|value_ms| windows.pace(value_ms, self.frontier_ms))
        };
        let (mut tables, mut rows) = (Vec::new(), 0);
        while tables.len() < STEP_WINDOWS_MAX
            && rows < STEP_ROWS_MAX
            && let Some(table) = until_ms.and_then(|until_ms| windows.close_next(until_ms))
        {
            rows += table.lines.len();
            tables.push(table);
        }
        tables
    }

    fn closed_ms(&self) -> Option<i64> {
        self.windows.as_ref()?.0.closed_ms()
    }

    fn oldest_open(&self) -> BTreeMap<u32, SequenceNumber> {
        self.windows.as_ref().map(|(windows, _)| windows.oldest()).unwrap_or_default()
    }
}

fn count(counts: &mut Counts, input: Input, verdict: Result<bool, Refusal>) -> Option<(Input, Refusal)> {
    match verdict {
        Ok(true) => counts.delivered += 1,
        Ok(false) => counts.filtered += 1,
        Err(_) => counts.failed += 1,
    }
    verdict.err().map(|refusal| (input, refusal))
}

fn open_store(window: &Window, sql: &str, due_until_ms: i64, closed_ms: Option<i64>) -> Box<dyn Store> {
    let purpose = match &window.session {
        Some(session) => Purpose::Sessions { gap_ms: session.gap_ms as i64 },
        None if window.lookback && sql.to_ascii_lowercase().contains(EMIT_COLUMN) => Purpose::Delays { due_until_ms },
        None if window.lookback => Purpose::Lookback,
        None => return Box::new(Windows::new(window, closed_ms)),
    };
    // In a time zone, `INTERVAL 1 DAY` may be 25 hours.
    let has_local_days = window.lookback && !window.time_zone.is_empty() && window.size_ms >= 24 * HOUR_MS;
    let clock_change_ms = if has_local_days { HOUR_MS } else { 0 };
    Box::new(History::new(purpose, (window.size_ms + clock_change_ms) as i64, closed_ms))
}

/// A record is committed some time after its arrival, so a query waits beyond its end.
pub fn last_frontier_ms(end_ms: u64) -> u64 {
    end_ms.saturating_add(LATE_MS_DEFAULT)
}

/// Whether an older worker has begun the pending step. Its numbered output repeats only by that worker's rules.
pub fn has_older_step(stored: &QueryProgress) -> bool {
    stored.pending.is_some() && stored.rules < RULES
}

/// The records to [`restore`](State::restore), for each shard that has some.
pub fn open_ranges(stored: &QueryProgress) -> impl Iterator<Item = RangeInclusive<SequenceNumber>> {
    stored.shards.iter().filter_map(|shard| Some(number(shard, shard.oldest_open?)..=number(shard, shard.read?)))
}

/// The last record that the pending step takes from each shard.
pub fn pending_ends(stored: &QueryProgress) -> impl Iterator<Item = SequenceNumber> {
    stored.shards.iter().filter_map(|shard| Some(number(shard, shard.pending?)))
}

pub fn number(shard: &QueryShard, RecordMark { offset, arrival_s }: RecordMark) -> SequenceNumber {
    SequenceNumber { created_s: shard.created_s, shard_index: shard.index, offset: Offset(offset), arrival_s }
}

fn mark(number: &SequenceNumber) -> RecordMark {
    RecordMark { offset: number.offset.0, arrival_s: number.arrival_s }
}

fn unread(any: &SequenceNumber) -> QueryShard {
    QueryShard { index: any.shard_index, created_s: any.created_s, ..QueryShard::default() }
}
