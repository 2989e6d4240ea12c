//! Seeded queries give the rows that DuckDB computes from all records at once. Otherwise they are refused or warned of.

use braid_duckdb::subquery;
use braid_pipeline::{JoinedStream, Query, QueryProgress, QueryShard, Window};
use braid_schema::Schema;
use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::{Value, json};

use super::super::engine::{Engine, launch};
use super::super::record::Input;
use super::super::state::{Closing, State};
use super::{input, spec};
use crate::config::QueryLimits;

const SEEDS: u64 = 24;
const RECORDS: u64 = 40;
const MINUTE_MS: i64 = 60_000;
const DAY_MINUTES: i64 = 1_440;
/// 2026-03-08T05:00:00Z, two hours before New York's clocks skip an hour.
const FIRST_MS: i64 = 1_772_946_000_000;
const ZONES: [&str; 4] = ["", "America/New_York", "Asia/Kathmandu", "Australia/Sydney"];

/// A record of the stream `s` or `pay`.
struct Record {
    is_payment: bool,
    time_ms: i64,
    data: Value,
}

struct Case {
    spec: Query,
    /// A query that reads the results.
    next: Option<Query>,
    /// The SQL for all records at once. They are in the tables `s` and `pay`.
    batch: String,
    /// The SQL needs more than its lookback.
    reaches_too_far: bool,
    /// The time over which the records are spread.
    span_minutes: i64,
}

fn pick<T: Clone>(rng: &mut TestRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

fn interval(rng: &mut TestRng, minutes: i64) -> String {
    let spellings = [
        format!("INTERVAL {minutes} MINUTES"),
        format!("INTERVAL '{minutes}' MINUTE"),
        format!("INTERVAL '{minutes} min'"),
        format!("'{minutes}m'::INTERVAL"),
        format!("INTERVAL '{}:{:02}:00'", minutes / 60, minutes % 60),
        format!("to_seconds({minutes} * 60)"),
        format!("(INTERVAL 1 MINUTE * {minutes})"),
        format!("(INTERVAL ({minutes} - 1) MINUTE + INTERVAL '60000 ms')"),
    ];
    pick(rng, &spellings)
}

/// A condition under which `b` follows `a` by at most this long.
fn within(rng: &mut TestRng, minutes: i64) -> String {
    let interval = interval(rng, minutes);
    let spellings = [
        format!("b._time BETWEEN a._time AND a._time + {interval}"),
        format!("b._time >= a._time AND b._time - a._time <= {interval}"),
        format!("NOT b._time < a._time AND a._time <= b._time AND a._time >= b._time - {interval}"),
        format!("date_diff('millisecond', a._time, b._time) BETWEEN 0 AND {minutes} * 60000"),
        format!("epoch(b._time) - epoch(a._time) BETWEEN 0 AND {minutes} * 60"),
    ];
    pick(rng, &spellings)
}

fn query(sql: &str, window: Window) -> Query {
    let joined = JoinedStream { stream: "pay".into(), ..JoinedStream::default() };
    Query { joined: sql.contains("pay").then_some(joined), ..spec(sql, Some(window)) }
}

fn lookback_case(seed: u64, rng: &mut TestRng, window: Window) -> Case {
    let lookback = pick(rng, &[10, 90]);
    let mut minutes = pick(rng, &[lookback / 2, lookback - 1, lookback, lookback, lookback + 1, 3 * lookback]);
    let interval = interval(rng, minutes);
    let within = within(rng, minutes);
    let frame = format!("OVER (PARTITION BY k ORDER BY _time RANGE {interval} PRECEDING)");
    let by_key = "OVER (PARTITION BY k ORDER BY _time, id)";
    let sql = match seed % 8 {
        0 => format!("SELECT id, sum(v) {frame} AS total, count(v) {frame} AS n FROM s"),
        1 => format!("SELECT a.id, b.id AS other, a.v - b.v AS d FROM s a JOIN s b ON a.k = b.k AND {within}"),
        2 => format!("SELECT a.id, v, w FROM s a JOIN pay b USING (k) WHERE {within}"),
        3 => {
            format!("SELECT b.id, a._time FROM s b ASOF JOIN pay a ON a.k = b.k AND b._time >= a._time WHERE {within}")
        }
        4 => format!("SELECT id FROM s QUALIFY _time - lag(_time) {by_key} <= {interval}"),
        5 => format!(
            "SELECT id, _time + {interval} AS _emit_at FROM s QUALIFY lead(_time, 1, 'infinity') {by_key} > _emit_at"
        ),
        6 => {
            format!("SELECT a.id, a._time + {interval} AS _emit_at FROM s a ANTI JOIN pay b ON a.k = b.k AND {within}")
        }
        _ => {
            minutes *= 2;
            format!("SELECT id, max(n) {frame} AS n FROM (SELECT id, k, _time, count(*) {frame} AS n FROM s)")
        }
    };
    let span_minutes = 5 * lookback;
    let batch = if sql.contains("_emit_at") {
        format!("SELECT * EXCLUDE (_emit_at) FROM ({sql}) WHERE epoch_ms(_emit_at) < {}", end_ms(span_minutes))
    } else {
        sql.clone()
    };
    let spec = query(&sql, Window { size_ms: (lookback * MINUTE_MS) as u64, lookback: true, ..window });
    Case { spec, next: None, batch, reaches_too_far: minutes > lookback, span_minutes }
}

fn window_case(seed: u64, rng: &mut TestRng, mut window: Window) -> Case {
    let units = [("hour", 60), ("day", DAY_MINUTES), ("week", 7 * DAY_MINUTES), ("month", 31 * DAY_MINUTES)];
    let (unit, minutes) = units[(seed / 4 % 4) as usize];
    let overlap = if minutes <= DAY_MINUTES { rng.random_range(1..=3) } else { 1 };
    if minutes <= DAY_MINUTES {
        window.hop_ms = Some((minutes * MINUTE_MS) as u64);
        window.size_ms = (overlap * minutes * MINUTE_MS) as u64;
    } else {
        window.calendar = unit.into();
    }
    let start = format!("date_trunc('{unit}', _time) - INTERVAL (back) {unit}");
    let windows = |table: &str| format!("(SELECT *, {start} AS window_start FROM {table}, range({overlap}) r(back))");
    let orders = windows("s");
    let payments = windows("pay");
    let counts = "SELECT window_start, count(*) AS n, sum(v) AS total FROM s GROUP BY ALL";
    let all_counts = counts.replace("FROM s", &format!("FROM {orders}"));
    let join = pick(rng, &["FULL JOIN", "RIGHT JOIN", "LEFT JOIN", "JOIN"]);
    let joined = "SELECT window_start, k, count(v) AS n, sum(w) AS paid FROM";
    let (sql, next, batch) = match seed % 4 {
        0 => (
            "SELECT window_end, k, avg(v) AS mean FROM s GROUP BY ALL".to_owned(),
            None,
            format!(
                "SELECT window_start + INTERVAL {overlap} {unit} AS window_end, k, avg(v) AS mean FROM {orders} GROUP BY ALL"
            ),
        ),
        1 => (
            format!("{joined} s {join} pay USING (k) GROUP BY ALL"),
            None,
            format!("{joined} {orders} a {join} {payments} b USING (k, window_start) GROUP BY ALL"),
        ),
        2 => (
            counts.to_owned(),
            Some(spec("SELECT window_start, total FROM s WHERE n > 2", None)),
            format!("SELECT window_start, total FROM ({all_counts}) WHERE n > 2"),
        ),
        _ => {
            let months = Window {
                calendar: Window::MONTH.into(),
                time_field: "window_start".into(),
                time_zone: window.time_zone.clone(),
                ..Window::default()
            };
            let peaks = "max(n) AS peak, count(total) AS n";
            let month = "date_trunc('month', window_start) AS window_start";
            (
                counts.to_owned(),
                Some(spec(
                    &format!("SELECT window_start, {peaks}, max(_time) AS last FROM s GROUP BY 1"),
                    Some(months),
                )),
                format!("SELECT {month}, {peaks}, max(c.window_start) AS last FROM ({all_counts}) c GROUP BY 1"),
            )
        }
    };
    Case { spec: query(&sql, window), next, batch, reaches_too_far: false, span_minutes: 5 * minutes }
}

fn end_ms(span_minutes: i64) -> i64 {
    FIRST_MS + (span_minutes + 1) * MINUTE_MS
}

/// In the order of their times. Those are whole minutes, so that some are equal, or exactly a bound apart.
fn records(rng: &mut TestRng, span_minutes: i64) -> Vec<Record> {
    let mut records = Vec::new();
    for id in 0..RECORDS {
        let time_ms = FIRST_MS + rng.random_range(0..=span_minutes) * MINUTE_MS;
        let is_payment = id % 3 == 0;
        let mut data = json!({ "id": id, "k": pick(rng, &["a", "b", "c"]), "t": time_ms });
        let value = if id > 2 && rng.random_bool(0.2) { None } else { Some(rng.random_range(0..100)) };
        data[if is_payment { "w" } else { "v" }] = json!(value);
        records.push(Record { is_payment, time_ms, data });
    }
    records.sort_by_key(|record| record.time_ms);
    records
}

/// By arrival time, the records come in several steps. By event time, they come at once and backwards, as a backfill.
fn steps(rng: &mut TestRng, spec: &Query, records: &[Record]) -> Vec<Vec<Input>> {
    let mut records = Vec::from_iter(records);
    if spec.backfill {
        records.reverse();
    }
    let mut steps = vec![Vec::new()];
    for (offset, record) in (0..).zip(records) {
        if record.is_payment && spec.joined.is_none() {
            continue;
        }
        let shard = if record.is_payment { QueryShard::SECOND_STREAM } else { rng.random_range(0..2) };
        let arrival_ms = if spec.backfill { spec.end_ms() as i64 - 1 } else { record.time_ms };
        steps.last_mut().unwrap().push(input(shard, offset, arrival_ms, "k", &record.data.to_string()));
        if !spec.backfill && rng.random_bool(0.1) {
            steps.push(Vec::new());
        }
    }
    steps
}

/// The results. An error is a refusal, or the warnings that the SQL has before any record.
async fn run(spec: &Query, steps: Vec<Vec<Input>>) -> Result<Vec<String>, String> {
    let mut engine = Engine::start(spec, &QueryLimits::default()).await.map_err(|stall| stall.0)?;
    let mut state = State::new(spec, 0, engine.columns(Schema::default()).unwrap(), &QueryProgress::default());
    if let Some(warning) = state.columns.warnings().pop() {
        return Err(warning);
    }
    let mut rows = Vec::new();
    for inputs in steps.into_iter().chain([Vec::new()]) {
        let frontier_ms = inputs.last().map_or(u64::MAX, |last| last.arrival_ms);
        let step = state.step(inputs, Closing::Frontier(frontier_ms), 0);
        assert_eq!(step.failures, []);
        for table in step.tables {
            rows.extend(engine.evaluate(&state.columns, &table).await.unwrap().into_iter().map(|result| result.row));
        }
    }
    assert_eq!(state.window_bytes(), 0);
    Ok(rows)
}

async fn run_batch(case: &Case, records: &[Record]) -> Vec<String> {
    let table = |is_payment: bool, value: &str| {
        let own = records.iter().filter(|record| record.is_payment == is_payment);
        let rows = own.map(|Record { time_ms, data, .. }| {
            let key = data["k"].as_str().unwrap();
            format!("({}, '{key}', {}, make_timestamptz({time_ms}000))", data["id"], data[value])
        });
        format!("FROM (VALUES {}) records(id, k, {value}, _time)", Vec::from_iter(rows).join(", "))
    };
    let tables = format!("CREATE TABLE s AS {}; CREATE TABLE pay AS {};", table(false, "v"), table(true, "w"));
    let script = format!("{tables} SELECT to_json(result)::VARCHAR AS row FROM {} result", subquery(&case.batch));
    let mut session = launch(&case.spec, &QueryLimits::default()).await.unwrap();
    let rows = session.rows(&script).await.expect(&case.batch);
    rows.iter().map(|row| row["row"].as_str().unwrap().to_owned()).collect()
}

/// Returns whether it has compared any rows.
async fn compare(seed: u64, new_case: fn(u64, &mut TestRng, Window) -> Case) -> bool {
    let mut rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let backfill = rng.random_bool(0.5);
    let time_field = if backfill { "t" } else { "" }.into();
    let window = Window { time_field, time_zone: pick(&mut rng, &ZONES).into(), ..Window::default() };
    let mut case = new_case(seed, &mut rng, window);
    case.spec.backfill = backfill;
    case.spec.end_ms = Some(end_ms(case.span_minutes) as u64);
    let records = records(&mut rng, case.span_minutes);
    let context = format!("seed {seed}: {} with {:?}", case.spec.sql, case.spec.window);

    let mut steps = steps(&mut rng, &case.spec, &records);
    steps.retain(|inputs| !inputs.is_empty());
    let outcome = run(&case.spec, steps).await;
    if case.reaches_too_far {
        assert!(outcome.as_ref().is_err_and(|text| text.contains("but --lookback is")), "{context}: {outcome:?}");
        return false;
    }
    let mut rows = outcome.expect(&context);
    if let Some(next) = &case.next {
        let arrival_ms = end_ms(case.span_minutes);
        let inputs = (0..).zip(&rows).map(|(offset, row)| input(0, offset, arrival_ms, "k", row)).collect();
        rows = run(&Query { backfill: true, ..next.clone() }, vec![inputs]).await.expect(&context);
    }
    let mut expected = run_batch(&case, &records).await;
    expected.sort();
    rows.sort();
    assert_eq!(rows, expected, "{context}");
    !rows.is_empty()
}

#[tokio::test]
async fn a_lookback_equals_a_batch_or_is_refused() {
    let mut compared = 0;
    for seed in 0..SEEDS {
        compared += u64::from(compare(seed, lookback_case).await);
    }
    assert!((SEEDS / 3..SEEDS).contains(&compared), "{compared}");
}

#[tokio::test]
async fn windows_equal_a_batch() {
    for seed in 0..SEEDS {
        assert!(compare(seed, window_case).await, "seed {seed} has no results");
    }
}
