//! Whatever fails, each row is filtered, handled or rejected, and each key's rows are handled in order.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Copy, Clone, Debug)]
enum Fault {
    None,
    Outage,
    Error,
    /// At this index of the event.
    Item(usize),
}

/// One call of `prepare`.
#[derive(Copy, Clone, Debug)]
struct Call {
    records: u64,
    dropped_after_ms: Option<u64>,
    committed: bool,
}

#[derive(Clone, Debug)]
struct Case {
    spec: Trigger,
    /// The key of each row in each record. Key 0 is filtered.
    records: Vec<Vec<u8>>,
    /// The ids of rows that always fail.
    poison: BTreeSet<u64>,
    faults: Vec<Fault>,
    calls: Vec<Call>,
}

/// What the handler did.
#[derive(Default)]
struct History {
    handled: Vec<u64>,
    failures: BTreeMap<u64, u32>,
}

fn fault() -> impl Strategy<Value = Fault> {
    prop_oneof![Just(Fault::None), Just(Fault::Outage), Just(Fault::Error), (0..4_usize).prop_map(Fault::Item)]
}

prop_compose! {
    fn call()(records in 1..20_u64, dropped_after_ms in prop::option::of(0..150_u64), committed: bool) -> Call {
        Call { records, dropped_after_ms, committed }
    }
}

prop_compose! {
    fn case()(
        (batch_size, parallelism) in (1..9_u32, 1..4_u32),
        bisect in any::<bool>(),
        retries in prop::option::weighted(0.8, 0..6_u32),
        records in (1..=3_usize).prop_flat_map(|rows| vec(vec(0..6_u8, 1..=rows), 1..25)),
        poison in prop::collection::btree_set(0..30_u64, 0..4),
        faults in vec(fault(), 0..25),
        calls in vec(call(), 0..12),
    ) -> Case {
        let filters = vec![r#"{"partitionKey":[{"anything-but":"0"}]}"#.into()];
        let (batch_size, parallelism) = (Some(batch_size), Some(parallelism));
        let spec = Trigger { batch_size, parallelism, bisect, retries, filters, deaggregate: true, ..spec() };
        Case { spec, records, poison: retries.map(|_| poison).unwrap_or_default(), faults, calls }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn every_row_is_handled_or_rejected_in_key_order(case in case()) {
        check(case);
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check(case: Case) {
    let history = Arc::new(Mutex::new(History::default()));
    let (sink, _) = scripted(case.spec.clone(), script(case.clone(), history.clone()));
    let total = run(&sink, &case).await;
    let History { handled, failures } = &*history.lock().unwrap();

    let keys = case.records.concat();
    assert_eq!(total.filtered, keys.iter().filter(|key| **key == 0).count() as u64);
    let mut rejected = BTreeSet::new();
    for rejection in &total.rejected {
        let id = id(&rejection.row.data);
        assert!(rejected.insert(id), "{id} was rejected twice");
        assert_eq!(Some(rejection.attempts - 1), case.spec.retries);
        assert!(failures.get(&id) >= Some(&rejection.attempts), "{id} did not get its own attempts");
    }
    for key in BTreeSet::from_iter(&keys) {
        let has_key = |id: &u64| keys[*id as usize] == *key;
        let expected = (0..keys.len() as u64).filter(has_key).filter(|id| *key != 0 && !rejected.contains(id));
        assert_eq!(Vec::from_iter(handled.iter().copied().filter(has_key)), Vec::from_iter(expected), "key {key}");
    }
}

/// Stops at the first failure, and lists the rest of the event.
fn script(mut case: Case, history: Arc<Mutex<History>>) -> impl FnMut(&[Record]) -> Reply {
    move |records| {
        assert!((1..=case.spec.batch_size() as usize).contains(&records.len()));
        let mut history = history.lock().unwrap();
        let poisoned = records.iter().take_while(|record| !case.poison.contains(&record.id)).count();
        let stop = match case.faults.pop().unwrap_or(Fault::None) {
            Fault::None => poisoned,
            Fault::Item(index) => poisoned.min(index),
            Fault::Outage => return Err(Stall("unreachable".into())),
            Fault::Error => {
                records.iter().for_each(|record| *history.failures.entry(record.id).or_default() += 1);
                return raise();
            }
        };
        let failed = records.get(stop).inspect(|record| *history.failures.entry(record.id).or_default() += 1);
        let confirmed = records.iter().take_while(|record| failed.is_none_or(|failed| failed.number != record.number));
        history.handled.extend(confirmed.map(|record| record.id));
        list(records[stop..].iter().rev())
    }
}

/// Acts as the runner, and returns the sum of what it committed.
async fn run(sink: &TriggerSink, case: &Case) -> Prepared {
    let (rows, end) = (rows(&case.records), case.records.len() as u64);
    let (mut next, mut total) = (0, Prepared::default());
    let calm = Call { records: 7, dropped_after_ms: None, committed: true };
    for call in case.calls.iter().chain(&[calm; 100]) {
        let offsets = next..end.min(next + call.records);
        let rows = rows.iter().filter(|row| offsets.contains(&row.offset)).cloned().collect();
        let batch = Batch { rows, ..batch(offsets.clone()) };
        let timeout = call.dropped_after_ms.map_or(Duration::from_secs(600), Duration::from_millis);
        if let Ok(Ok(prepared)) = tokio::time::timeout(timeout, sink.prepare(&batch)).await
            && call.committed
        {
            total.rejected.extend(prepared.rejected);
            total.filtered += prepared.filtered;
            next = offsets.end;
        }
        if next == end {
            return total;
        }
    }
    panic!("the shard is stuck at offset {next}");
}

fn rows(records: &[Vec<u8>]) -> Vec<Row> {
    let mut rows = Vec::new();
    for (offset, keys) in (0..).zip(records) {
        for (sub_sequence, key) in (0..).zip(keys) {
            let mut row = testing::batch(offset, [rows.len().to_string()]).rows.remove(0);
            (row.id.sub_sequence, row.partition_key) = (sub_sequence, key.to_string());
            rows.push(row);
        }
    }
    rows
}
