//! However steps are cut and wherever a worker dies, each record is in each of its windows once, or is reported once.

use std::collections::{BTreeMap, BTreeSet};

use braid_pipeline::limits::{JOIN_SHARDS_MAX, QUERY_SHARDS_MAX, REFERENCES_MAX};
use braid_pipeline::{Counts, Message, PendingStep, Progress, Query, QueryProgress, QueryShard, RecordMark};
use braid_schema::Schema;
use braid_stream::limits::COMMIT_METADATA_BYTES_MAX;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::Value;

use super::super::columns::Columns;
use super::super::record::{Input, LATE, MISFIT};
use super::super::shared::Shared;
use super::super::state::{self, Closing, State, Step};
use super::super::statement::Reads;
use super::{START_MS, input, seeded, spec, state, window};

const SHARDS: u32 = 3;
const HOP_MS: i64 = 2_000;

#[derive(Copy, Clone, Debug)]
pub enum Fate {
    Lives,
    DiesBeforeStoring,
    DiesWithPendingStep,
    DiesAfterAdvancing,
}

/// The source, and what a successor finds.
pub struct Cluster {
    spec: Query,
    pub records: Vec<Input>,
    checkpoint: QueryProgress,
    schema: Schema,
    pub output: Vec<Step>,
}

/// Shard, key, time since the last arrival, how far the event time is off, and the field `v`.
pub fn records() -> impl Strategy<Value = Vec<Input>> {
    let gap_ms = prop_oneof![20 => 0..900i64, 1 => 0..100_000i64];
    let error_ms = prop_oneof![20 => -3_000..0i64, 3 => -30_000..30_000i64, 1 => -999_000..999_000i64];
    let value = prop_oneof![20 => Just("1"), 2 => Just("1.5"), 1 => Just("\"a\""), 1 => Just("[1,\"a\"]"), 1 => Just("[]"), 1 => Just("?")];
    vec((0..SHARDS, "[a-d]", gap_ms, error_ms, value), 1..150).prop_map(|drawn| {
        let (mut arrival_ms, mut offsets) = (START_MS, [0; SHARDS as usize]);
        let record = |(id, (shard, key, gap_ms, error_ms, value)): (usize, (u32, String, i64, i64, &str))| {
            arrival_ms += gap_ms;
            offsets[shard as usize] += 1;
            let data = format!(r#"{{"id":{id},"t":{},"v":{value}}}"#, arrival_ms + error_ms);
            input(shard, offsets[shard as usize] - 1, arrival_ms, &key, &data)
        };
        drawn.into_iter().enumerate().map(record).collect()
    })
}

/// The time that each takes, and how it ends.
pub fn steps() -> impl Strategy<Value = Vec<(u64, Fate)>> {
    vec((0..4_000u64, fate()), 0..60)
}

fn fate() -> impl Strategy<Value = Fate> {
    use Fate::*;
    prop_oneof![5 => Just(Lives), 1 => Just(DiesBeforeStoring), 1 => Just(DiesWithPendingStep), 1 => Just(DiesAfterAdvancing)]
}

impl Cluster {
    /// Takes these steps, and then enough for all windows to close.
    pub fn play(spec: Query, records: Vec<Input>, steps: Vec<(u64, Fate)>) -> (Cluster, State) {
        let checkpoint = QueryProgress { version: 1, ..QueryProgress::default() };
        let mut cluster = Cluster { spec, records, checkpoint, schema: Schema::default(), output: Vec::new() };
        let (mut state, mut frontier_ms) = (cluster.recover(), START_MS as u64);
        for (elapsed_ms, fate) in
            steps.into_iter().chain([(10_000_000, Fate::DiesWithPendingStep), (10_000_000, Fate::Lives)].repeat(10))
        {
            frontier_ms += elapsed_ms;
            state = cluster.step(state, frontier_ms, fate);
        }
        assert_eq!(state.window_bytes(), 0, "silence closes the last window");
        (cluster, state)
    }

    /// The record's code in the error stream.
    pub fn failure(&self, input: &Input) -> Option<&str> {
        let mut failures = self.output.iter().flat_map(|step| &step.failures);
        failures.find(|(failed, _)| failed.number == input.number).map(|(_, refusal)| refusal.code)
    }

    fn is_left_out(&self, input: &Input) -> bool {
        self.spec.window.as_ref().is_some_and(|window| window.keeps_history()) && self.failure(input) == Some(LATE)
    }

    /// The records that the state has not read and that `wanted` selects, by shard.
    fn unread(&self, state: &State, wanted: impl Fn(&Input) -> bool) -> Vec<Input> {
        let is_unread = |input: &&Input| Some(input.number) > state.last_read(input.number.shard_index);
        let mut inputs = Vec::from_iter(self.records.iter().filter(is_unread).filter(|input| wanted(input)).cloned());
        inputs.sort_by_key(|input| input.number.shard_index);
        inputs
    }

    fn store(&mut self, state: &State, checkpoint: QueryProgress) {
        let text = state.columns.inferred().to_string();
        self.schema = if text.is_empty() { Schema::default() } else { Schema::parse(&text).unwrap() };
        self.checkpoint = checkpoint;
    }

    fn recover(&mut self) -> State {
        let mut state = state(&self.spec, self.schema.clone(), &self.checkpoint);
        // In the opposite order of shards, because real reads interleave in any way.
        for range in Vec::from_iter(state::open_ranges(&self.checkpoint)).into_iter().rev() {
            let is_open =
                |input: &&Input| input.number.shard_index == range.start().shard_index && range.contains(&input.number);
            self.records
                .iter()
                .filter(is_open)
                .filter(|input| !self.is_left_out(input))
                .for_each(|input| state.restore(input.clone()));
        }
        if let Some(pending) = self.checkpoint.pending {
            let ends = BTreeMap::from_iter(state::pending_ends(&self.checkpoint).map(|end| (end.shard_index, end)));
            let inputs = self.unread(&state, |input| Some(&input.number) <= ends.get(&input.number.shard_index));
            let repeated = state.step(inputs, Closing::Repeat(pending), 0);
            assert_eq!(Some(&repeated), self.output.last(), "a repeated step has the same output");
            self.store(&state, state.checkpoint());
        }
        state
    }

    fn step(&mut self, mut state: State, frontier_ms: u64, fate: Fate) -> State {
        let before = state.checkpoint();
        let inputs = self.unread(&state, |input| input.arrival_ms <= frontier_ms);
        let step = state.step(inputs, Closing::Frontier(frontier_ms), frontier_ms);
        assert!(state.checkpoint().watermark_ms >= before.watermark_ms, "the watermark never goes back");
        let has_output = !step.tables.is_empty() || !step.failures.is_empty();
        match fate {
            Fate::Lives if !has_output => return state,
            Fate::DiesBeforeStoring => return self.recover(),
            Fate::DiesWithPendingStep => self.store(&state, state.pending(before)),
            Fate::Lives | Fate::DiesAfterAdvancing => self.store(&state, state.checkpoint()),
        }
        self.output.push(step);
        if matches!(fate, Fate::Lives) { state } else { self.recover() }
    }
}

pub fn field(json: &[u8], name: &str) -> Option<i64> {
    serde_json::from_slice::<Value>(json).ok()?[name].as_i64()
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn every_record_is_in_all_its_windows_or_reported(
        records in records(),
        overlap in 1..4i64,
        steps in steps(),
    ) {
        let spec = spec("FROM s", Some(window((overlap * HOP_MS) as u64, HOP_MS as u64, 2_000)));
        let (cluster, state) = Cluster::play(spec, records, steps);

        let (mut ends, mut windows_by_id, mut reported) = (Vec::new(), BTreeMap::<i64, Vec<i64>>::new(), BTreeMap::new());
        for step in &cluster.output {
            for table in &step.tables {
                let window_ms = table.window_ms.clone().unwrap();
                for (line, number) in table.lines.iter().zip(&table.numbers) {
                    prop_assert_eq!(*number, cluster.records[field(line.as_bytes(), "id").unwrap() as usize].number);
                    prop_assert!(window_ms.contains(&field(line.as_bytes(), "t").unwrap()));
                    windows_by_id.entry(field(line.as_bytes(), "id").unwrap()).or_default().push(window_ms.end);
                }
                ends.push(window_ms.end);
            }
            for (input, refusal) in &step.failures {
                prop_assert!(reported.insert(input.number, refusal.clone()).is_none(), "reported twice");
            }
        }
        prop_assert!(ends.is_sorted_by(|a, b| a < b), "each window comes once, in order");
        for (id, record) in (0..).zip(&cluster.records) {
            let windows = windows_by_id.remove(&id).unwrap_or_default();
            prop_assert_eq!(BTreeSet::from_iter(&windows).len(), windows.len());
            match (overlap - windows.len() as i64, reported.get(&record.number)) {
                (0, None) => {}
                (missed, Some(refusal)) if missed == overlap => prop_assert!(!refusal.message.contains("of its")),
                (missed, Some(refusal)) => assert!(refusal.message.contains(&format!("late for {missed} of its"))),
                (missed, None) => panic!("record {id} is missing from {missed} windows"),
            }
        }
        let (all, failed) = (cluster.records.len() as u64, reported.len() as u64);
        prop_assert_eq!(state.checkpoint().counts, Some(Counts { delivered: all - failed, failed, ..Counts::default() }));
    }
}

#[test]
fn a_backlog_of_windows_is_closed_in_several_steps() {
    let mut state = state(&spec("FROM s", Some(window(1_000, 1_000, 0))), Schema::default(), &QueryProgress::default());
    let record = |index: u64| input(0, index, START_MS, "k", &format!(r#"{{"t":{index}}}"#));
    let (closing, mut closed) = (Closing::Frontier(START_MS as u64 + 10_000), Vec::new());
    closed.push(state.step((0..=150).map(record).collect(), closing, 0).tables.len());
    while state.has_due_windows() {
        closed.push(state.step(Vec::new(), closing, 0).tables.len());
    }
    assert_eq!(closed, [64, 64, 22]);
}

#[test]
fn gaps_count_as_expired_and_an_update_reports_new_misfits() {
    let old = spec("FROM s", Some(window(60_000, 60_000, 0)));
    let records = [3, 9].map(|offset| input(0, offset, START_MS, "k", &format!(r#"{{"t":{START_MS},"v":"n/a"}}"#)));
    let mut before = state(&old, Schema::default(), &QueryProgress::default());
    assert_eq!(before.step(records.to_vec(), Closing::Frontier(0), 0).failures, []);
    assert_eq!(before.checkpoint().counts.unwrap().expired, 5);

    let stored = QueryProgress { version: 0, ..before.checkpoint() };
    let mut after = state(&Query { schema: "v double".into(), ..old }, before.columns.inferred().clone(), &stored);
    records.into_iter().for_each(|record| after.restore(record));
    let failures = after.step(Vec::new(), Closing::Frontier(0), 0).failures;
    assert_eq!(Vec::from_iter(failures.iter().map(|(_, refusal)| refusal.code)), [MISFIT, MISFIT]);
}

#[test]
fn a_pending_step_is_repeated_by_the_rules_of_the_worker_that_began_it() {
    let records = [r#"{"fw":1}"#, r#"{"fw":"1.2"}"#, r#"{"t":NaN}"#];
    let inputs = Vec::from_iter((0..).zip(records).map(|(offset, data)| input(0, offset, START_MS, "k", data)));
    let pending = PendingStep { id: 7, closed_ms: None };
    for (rules, rows, codes) in [(0, 1, &[MISFIT, "NotJson"][..]), (1, 3, &[])] {
        let stored = QueryProgress { version: 1, pending: Some(pending), rules, ..QueryProgress::default() };
        let reads = Reads { all: true, passes_on: true, ..Reads::default() };
        let columns = Columns::new(reads, false, Schema::default(), Schema::parse("fw bigint").unwrap());
        let mut state = State::new(&spec("FROM s", None), 1, columns, &stored);
        let step = state.step(inputs.clone(), Closing::Repeat(pending), 0);
        assert_eq!(step.tables[0].lines.len(), rows);
        assert_eq!(Vec::from_iter(step.failures.iter().map(|(_, refusal)| refusal.code)), codes);
        assert_eq!(state.pending(stored).rules, rules);
    }
}

#[test]
fn older_workers_are_fenced_while_they_would_read_a_nan_again() {
    let record = |offset: u64, data: &str| input(0, offset, START_MS + offset as i64, "k", data);
    let stored = QueryProgress { version: 1, ..QueryProgress::default() };
    let mut filter = state(&spec("FROM s", None), Schema::default(), &stored);
    for (offset, (data, is_fenced)) in (0..).zip([(r#"{"v":1}"#, false), (r#"{"v":NaN}"#, true), ("NaN", false)]) {
        let before = filter.checkpoint();
        filter.step(vec![record(offset, data)], Closing::Frontier(0), 0);
        assert_eq!(filter.needs_fence(&filter.pending(before)), is_fenced, "{data}");
        assert!(!filter.needs_fence(&filter.checkpoint()));
    }

    let mut windowed = state(&spec("FROM s", Some(window(1_000, 1_000, 0))), Schema::default(), &stored);
    for (offset, (value, is_fenced)) in (0..).zip([("1", false), ("NaN", true), ("2", true)]) {
        windowed.step(vec![record(offset, &format!(r#"{{"t":{START_MS},"v":{value}}}"#))], Closing::Frontier(0), 0);
        assert_eq!(windowed.needs_fence(&windowed.checkpoint()), is_fenced, "{value}");
    }
    let before = windowed.checkpoint();
    let step = windowed.step(Vec::new(), Closing::Repeat(PendingStep { id: 9, closed_ms: Some(START_MS + 1_000) }), 0);
    assert_eq!(step.tables[0].lines.len(), 3);
    assert!(windowed.needs_fence(&windowed.pending(before)));
    assert!(!windowed.needs_fence(&windowed.checkpoint()));
}

#[tokio::test]
async fn a_fenced_schema_is_no_schema_to_an_older_worker() {
    let state = crate::testing::context(crate::testing::config()).state;
    for schema in [Schema::default(), Schema::parse("v bigint").unwrap()] {
        for is_fenced in [true, false] {
            Shared::load(state.clone()).await.unwrap().store(vec![schema.clone()], is_fenced).await.unwrap();
            let loaded = Shared::load(state.clone()).await.unwrap();
            assert_eq!((loaded.schemas, loaded.is_fenced), (vec![schema.clone()], is_fenced));
            let text = String::from_utf8(state.load().await.unwrap().1.into()).unwrap();
            if is_fenced {
                assert!(Schema::parse(&text).unwrap_err().to_string().contains("upgrade this worker"));
            } else {
                assert_eq!(text, schema.to_string());
            }
        }
    }
}

#[test]
fn a_successor_keeps_the_warnings_of_the_same_version() {
    for (version, kept) in [(1, 1), (0, 0)] {
        let stored = QueryProgress { version, warnings: vec!["a holds numbers".into()], ..QueryProgress::default() };
        assert_eq!(state(&spec("FROM s", None), Schema::default(), &stored).checkpoint().warnings.len(), kept);
    }
}

#[test]
fn the_largest_checkpoint_fits_into_a_commit() {
    let mark = Some(RecordMark { offset: 1 << 41, arrival_s: 1 << 32 });
    let shard = QueryShard { index: 16_000, created_s: 1 << 32, read: mark, oldest_open: mark, pending: mark };
    let query = QueryProgress {
        counts: Some(Counts { delivered: u64::MAX, failed: u64::MAX, filtered: 0, expired: u64::MAX }),
        results: u64::MAX,
        version: u64::MAX,
        shards: vec![shard; QUERY_SHARDS_MAX],
        finished: vec![16_000; 400],
        frontier_ms: u64::MAX,
        watermark_ms: Some(-1),
        closed_ms: Some(-1),
        step: u64::MAX,
        pending: Some(PendingStep { id: u64::MAX, closed_ms: Some(-1) }),
        warnings: Vec::new(),
        rules: 1,
        is_complete: true,
        replayed: Some(Counts { delivered: u64::MAX, failed: u64::MAX, filtered: 0, expired: u64::MAX }),
        references: Vec::new(),
    };
    let reference = braid_pipeline::ReferenceMark { name: "r".repeat(128), version: u64::MAX, revision: u64::MAX };
    let join = QueryProgress {
        shards: vec![QueryShard { index: u32::MAX, ..shard }; JOIN_SHARDS_MAX],
        finished: vec![u32::MAX; 400],
        references: vec![reference; REFERENCES_MAX],
        ..query.clone()
    };
    for query in [query, join] {
        let bytes = Progress { query: Some(query), ..Progress::default() }.encoded_len();
        assert!(bytes <= COMMIT_METADATA_BYTES_MAX, "{bytes}");
    }
}
