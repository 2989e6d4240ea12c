//! SQL that a lookback or a window could answer wrongly: it gets the right answer, a refusal or a warning.

use braid_pipeline::{JoinedStream, PendingStep, Query, QueryProgress, QueryShard, Session, Window};
use braid_schema::Schema;

use super::super::engine::Engine;
use super::super::record::Input;
use super::super::state::{Closing, State};
use super::{START_MS, input, spec};
use crate::config::QueryLimits;

const MINUTE_MS: u64 = 60_000;

fn lookback(minutes: u64, sql: &str) -> Query {
    let window = Window { size_ms: minutes * MINUTE_MS, lookback: true, time_field: "t".into(), ..Window::default() };
    spec(sql, Some(window))
}

fn hourly(time_field: &str, sql: &str) -> Query {
    spec(sql, Some(Window { size_ms: 60 * MINUTE_MS, time_field: time_field.into(), ..Window::default() }))
}

fn with_payments(sql: &str) -> Query {
    Query { joined: Some(JoinedStream { stream: "pay".into(), ..JoinedStream::default() }), ..hourly("", sql) }
}

/// They arrive at the start. Those that have the field `paid` are of the joined stream.
fn inputs(records: &[&str]) -> Vec<Input> {
    let shard = |data: &str| if data.contains("paid") { QueryShard::SECOND_STREAM } else { 0 };
    (0..).zip(records).map(|(offset, data)| input(shard(data), offset, START_MS, "k", data)).collect()
}

/// The rows of one step, without their quotes, and then the warnings.
async fn step(spec: &Query, records: &[&str], stored: &QueryProgress, closing: Closing) -> Result<Vec<String>, String> {
    let mut engine = Engine::start(spec, &QueryLimits::default()).await.map_err(|stall| stall.0)?;
    let mut state = State::new(spec, 0, engine.columns(Schema::default()).unwrap(), stored);
    let mut output = Vec::new();
    for table in state.step(inputs(records), closing, 0).tables {
        let rows = engine.evaluate(&state.columns, &table).await.map_err(|stall| stall.0)?;
        output.extend(rows.into_iter().map(|result| result.row.replace('"', "")));
    }
    output.extend(state.columns.warnings());
    Ok(output)
}

async fn run(spec: &Query, records: &[&str]) -> Result<Vec<String>, String> {
    step(spec, records, &QueryProgress::default(), Closing::Frontier(u64::MAX)).await
}

/// The same for a step that a worker of the last release has begun.
async fn repeat_older_step(spec: &Query, records: &[&str]) -> Vec<String> {
    let pending = PendingStep { id: 1, closed_ms: Some(2 * START_MS) };
    let stored = QueryProgress { pending: Some(pending), rules: 1, ..QueryProgress::default() };
    step(spec, records, &stored, Closing::Repeat(pending)).await.unwrap()
}

fn frame(bound: &str) -> String {
    format!("SELECT avg(v) OVER (ORDER BY _time RANGE {bound} PRECEDING) AS m FROM s")
}

fn join(condition: &str) -> String {
    format!("SELECT a.v FROM s a JOIN s b ON b._time >= a._time AND {condition}")
}

fn silence(due: &str) -> String {
    format!("SELECT v, {due} AS _emit_at FROM s QUALIFY lead(_time, 1, 'infinity') OVER (ORDER BY _time) > _emit_at")
}

#[tokio::test]
async fn reaching_beyond_the_lookback_is_refused_in_any_spelling() {
    let gap = "_time - lag(_time) OVER (ORDER BY _time)";
    for (sql, cause) in [
        (frame("INTERVAL 1 WEEK"), "a frame spans 7days, but --lookback is 5m: shorten it, or create a new query"),
        (frame("INTERVAL 1 MONTH"), "a frame spans 1month"),
        (frame("to_seconds(301)"), "a frame spans 5m1s"),
        (frame("to_minutes(v)"), "can't tell whether this frame fits"),
        (silence("_time + INTERVAL '15 min'"), "delays a row by 15m"),
        (silence("date_trunc('hour', _time) + '1h'"), "delays a row by 1h"),
        (silence("CASE WHEN v > 1 THEN _time + '6m' ELSE _time END"), "delays a row by 6m"),
        (silence("date_trunc('minute', _time)"), "may be before its row's records"),
        (join("b._time < a._time + INTERVAL 3 MINUTES + INTERVAL 3 MINUTES"), "spans 6m"),
        (join("date_diff('second', a._time, b._time) < 900"), "spans 15m"),
        (join("b._time = date_add(a._time, INTERVAL '01:00')"), "spans 1h"),
        (join("a._time::DATE = b._time::DATE"), "spans 1day"),
        (join("b._time - a._time < 600000"), "can't tell whether this comparison fits"),
        (format!("SELECT v FROM (SELECT *, {gap} AS gap FROM s) WHERE gap > '15 min'"), "spans 15m"),
    ] {
        let outcome = run(&lookback(5, &sql), &[]).await;
        assert!(outcome.as_ref().is_err_and(|refusal| refusal.contains(cause)), "{sql}: {outcome:?}");
    }
}

#[tokio::test]
async fn a_reach_that_depends_on_the_records_is_a_warning() {
    let asof = "SELECT a.v FROM s a ASOF JOIN s b ON a._time >= b._time";
    let inner = "SELECT _time, avg(v) OVER (ORDER BY _time RANGE INTERVAL 3 MINUTES PRECEDING) AS v FROM s";
    let lagging = |condition: &str| format!("SELECT v FROM s WINDOW w AS (ORDER BY _time) QUALIFY {condition}");
    let rate = "(v - lag(v) OVER w) / epoch(_time - lag(_time) OVER w)";
    for (sql, warning) in [
        (asof.to_owned(), Some("joins records at any distance")),
        (format!("{asof} WHERE b._time BETWEEN a._time - INTERVAL '300 seconds' AND a._time"), None),
        (join("b._time < a._time + to_minutes(a.v)"), Some("joins records at any distance")),
        (join("epoch(b._time - a._time) <= 300 AND a._time::DATE = b._time::DATE"), None),
        ("SELECT a.v FROM s a JOIN s b USING (_time)".to_owned(), None),
        (silence("_time + to_minutes(v)"), Some("is not _time plus a constant")),
        (silence("_time + '5 min'"), None),
        (frame("INTERVAL 3 MINUTES").replace("FROM s", &format!("FROM ({inner})")), Some("add up to 6m")),
        (format!("WITH c AS ({inner}) {}", frame("INTERVAL 2 MINUTES").replace("FROM s", "FROM c")), None),
        (lagging(&format!("{rate} > 3600")), None),
        ("SELECT v FROM s WHERE _arrival - _time < INTERVAL 1 DAY".to_owned(), None),
        (frame("60").replace("_time", "t"), Some("computes with its time field in a frame")),
        (lagging("t - lag(t) OVER w < 60"), Some("computes with its time field in a comparison")),
        (lagging("_time - lag(_time) OVER w > INTERVAL 5 MINUTES"), Some("may be null after a gap")),
        (lagging("_time - lag(_time) OVER w < INTERVAL 5 MINUTES"), None),
        (lagging("_time - INTERVAL 5 MINUTES > lag(_time, 1, '-infinity') OVER w"), None),
        (lagging("_time::DATE <> (lag(_time) OVER w)::DATE"), Some("may be null after a gap")),
    ] {
        let warnings = run(&Query { schema: "v int, t bigint".into(), ..lookback(5, &sql) }, &[]).await.expect(&sql);
        assert_eq!(warnings.len(), usize::from(warning.is_some()), "{sql}: {warnings:?}");
        assert!(warning.is_none_or(|warning| warnings[0].contains(warning)), "{sql}: {warnings:?}");
    }
}

#[tokio::test]
async fn only_each_streams_own_time_field_bounds_a_join() {
    let open = Some("joins records at any distance");
    let within = |length: &str| format!("p.paid BETWEEN o.t AND o.t + INTERVAL {length}");
    for (from, warning) in [
        ("s o JOIN pay p USING (id, t)".to_owned(), open),
        ("s o JOIN pay p ON o.t = p.t".to_owned(), open),
        ("s o JOIN (SELECT _time, t AS u FROM pay) p ON o.t = p.u".to_owned(), open),
        (format!("s o JOIN pay p ON {}", within("5 MINUTES")), None),
        (format!("s o JOIN pay p USING (id, t) WHERE {}", within("5 MINUTES")), None),
        (format!("s o JOIN pay p USING (id, t) WHERE {}", within("1 HOUR")), Some("add up to 1h")),
        ("s o JOIN pay p USING (_time)".to_owned(), None),
        ("s o JOIN (SELECT _time, paid AS u FROM pay) p ON o.t = p.u".to_owned(), None),
        ("(SELECT id, _time, t AS paid FROM s) o JOIN pay p USING (paid)".to_owned(), None),
    ] {
        let sql = format!("SELECT o.id FROM {from}");
        let payments = JoinedStream {
            stream: "pay".into(),
            schema: "id int, t timestamp, paid timestamp".into(),
            time_field: "paid".into(),
            ..JoinedStream::default()
        };
        let query = Query { schema: "id int, t timestamp".into(), joined: Some(payments), ..lookback(5, &sql) };
        let warnings = run(&query, &[]).await.expect(&sql);
        assert_eq!(warnings.len(), usize::from(warning.is_some()), "{sql}: {warnings:?}");
        assert!(warning.is_none_or(|warning| warnings[0].contains(warning)), "{sql}: {warnings:?}");
    }
}

#[tokio::test]
async fn a_row_number_only_filters() {
    let numbered = "(SELECT *, row_number() OVER (PARTITION BY k ORDER BY _time) AS n FROM s)";
    for (sql, is_allowed) in [
        (format!("SELECT n FROM {numbered}"), false),
        (format!("FROM {numbered} WHERE n <= 3"), false),
        (format!("WITH c AS {numbered} SELECT m + 1 FROM (SELECT _time, n AS m FROM c)"), false),
        (format!("SELECT k FROM {numbered} WHERE n % 10 = 0"), false),
        (format!("SELECT * EXCLUDE (n) FROM {numbered} WHERE n <= 3"), true),
        (format!("FROM {numbered} WHERE n = 1"), true),
    ] {
        let refusal = run(&lookback(5, &sql), &[]).await.err();
        assert_eq!(refusal.is_none(), is_allowed, "{sql}: {refusal:?}");
        assert!(refusal.is_none_or(|refusal| refusal.contains("row_number counts only")), "{sql}");
    }
}

#[tokio::test]
async fn a_first_column_orders_the_results_of_one_millisecond() {
    let records = [9, 25, 100, 35].map(|value| format!(r#"{{"t":{START_MS},"v":{value}}}"#));
    let spec = lookback(5, "SELECT _sequence_number, v FROM s");
    let rows = run(&spec, &records.each_ref().map(String::as_str)).await.unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.split_once(",v:").unwrap().1)), ["9}", "25}", "100}", "35}"]);
}

#[tokio::test]
async fn no_row_is_due_after_the_end() {
    let records = [(1, START_MS - 600_000), (2, START_MS)].map(|(v, t)| format!(r#"{{"t":{t},"v":{v}}}"#));
    let records = records.each_ref().map(String::as_str);
    let end_ms = Some(START_MS as u64 + MINUTE_MS);
    let spec = Query { end_ms, backfill: true, ..lookback(5, &silence("_time + INTERVAL 5 MINUTES")) };
    assert_eq!(run(&spec, &records).await.unwrap(), ["{v:1}"]);
    assert_eq!(repeat_older_step(&spec, &records).await, ["{v:1}", "{v:2}"]);

    let from_a_fast_clock = format!(r#"{{"t":{},"v":3}}"#, START_MS + 120_000);
    let undelayed = Query { sql: "SELECT v, _time AS _emit_at FROM s".into(), ..spec };
    assert_eq!(run(&undelayed, &[&from_a_fast_clock]).await.unwrap(), ["{v:3}"]);
}

#[tokio::test]
async fn a_date_is_on_its_own_day() {
    let window = Window {
        size_ms: 1_440 * MINUTE_MS,
        time_field: "day".into(),
        time_zone: "America/Los_Angeles".into(),
        ..Window::default()
    };
    let spec = spec("SELECT window_start::DATE AS d, count(*) AS n FROM s GROUP BY ALL", Some(window));
    let records = [r#"{"day":"2012-01-02"}"#, r#"{"day":20120102}"#, r#"{"day":"2012-01-02T00:00:00Z"}"#];
    assert_eq!(run(&spec, &records).await.unwrap(), ["{d:2012-01-01,n:1}", "{d:2012-01-02,n:2}"]);
    assert_eq!(repeat_older_step(&spec, &records).await, ["{d:1970-08-21,n:1}", "{d:2012-01-01,n:2}"]);
}

#[tokio::test]
async fn a_field_named_window_start_is_read_or_warned_of() {
    let records =
        [r#"{"window_start":"2026-02-25 13:01:00+00","n":1}"#, r#"{"window_start":"2026-02-25 13:02:00+00","n":9}"#];
    let busy = "SELECT window_start, n FROM s WHERE n > 5";
    let looking_back = Window { size_ms: MINUTE_MS, lookback: true, ..Window::default() };
    for window in [None, Some(looking_back)] {
        assert_eq!(run(&spec(busy, window), &records).await.unwrap(), ["{window_start:2026-02-25 13:02:00+00,n:9}"]);
    }
    for (sql, minute, warns) in [
        ("SELECT arg_max(s.window_start, n) AS at FROM s", "13:00", true),
        ("SELECT window_start FROM s ORDER BY n DESC LIMIT 1", "13:00", true),
        ("SELECT window_end, count(*) FILTER (minute(window_start) > 1) AS n FROM s GROUP BY ALL", "n:0", true),
        ("SELECT window_start, sum(n) AS n FROM s GROUP BY ALL", "13:00", false),
        ("SELECT arg_max(_time, n) AS at FROM s", "13:02", false),
        ("SELECT arg_max(_data->>'window_start', n) AS at FROM s", "13:02", false),
    ] {
        let output = run(&hourly("window_start", sql), &records).await.unwrap();
        assert!(output[0].contains(minute), "{sql}: {output:?}");
        assert_eq!(output[1..].concat().contains("hides the records' field"), warns, "{sql}: {output:?}");
    }
}

#[tokio::test]
async fn every_row_of_an_outer_join_has_its_window() {
    let records = [r#"{"id":1}"#, r#"{"id":1,"paid":3}"#, r#"{"id":9,"paid":4}"#];
    let row = "{window_start:2026-02-25 13:00:00+00,n:2}";
    let full = "SELECT window_start, count(p.id) AS n FROM s FULL JOIN pay p ON s.id = p.id GROUP BY ALL";
    for sql in [
        full,
        "SELECT s.window_start, count(*) AS n FROM pay LEFT JOIN s USING (id) GROUP BY window_start ORDER BY window_start",
        "WITH j AS (FROM s RIGHT JOIN pay USING (id)) SELECT window_start, count(paid) AS n FROM j GROUP BY 1",
    ] {
        assert_eq!(run(&with_payments(sql), &records).await.unwrap(), [row], "{sql}");
    }
    for column in ["s.window_start", "window_start"] {
        let unmatched = format!("SELECT paid FROM s FULL JOIN pay USING (id) WHERE {column} IS NULL");
        assert_eq!(run(&with_payments(&unmatched), &records).await.unwrap(), ["{paid:4}"]);
    }
    for (item, key) in [
        ("window_start::DATE", "{CAST(window_start AS DATE):"),
        ("strftime(window_start, '%H') AS window_start", "{window_start:"),
        ("struct_pack(window_start) AS w", "{w:{window_start:"),
    ] {
        let sql = format!("SELECT {item} FROM s FULL JOIN pay USING (id)");
        let output = run(&with_payments(&sql), &records).await.unwrap();
        assert!(output[0].starts_with(key) && output.concat().contains("are null in a row"), "{sql}: {output:?}");
    }
    assert_eq!(repeat_older_step(&with_payments(full), &records).await[1], "{window_start:null,n:1}");

    let session = Some(Session { gap_ms: 1_000, ..Session::default() });
    let sessions = Window { size_ms: MINUTE_MS, session, ..Window::default() };
    let sql = "SELECT window_start FROM (VALUES (1)) ids(id) LEFT JOIN s USING (id)";
    assert!(run(&spec(sql, Some(sessions)), &[]).await.unwrap().concat().contains("are null in a row"));
}

#[tokio::test]
async fn a_name_without_a_table_means_the_stream_that_has_the_field() {
    let records = [r#"{"id":1,"item":"tea","both":1}"#, r#"{"id":1,"paid":3,"both":2}"#];
    for sql in [
        "SELECT item, paid FROM s JOIN pay USING (id)",
        "WITH j AS (FROM s JOIN pay USING (id)) SELECT item, j.paid FROM j",
        "SELECT item, paid FROM s JOIN (FROM pay WHERE id > 0) p USING (id)",
    ] {
        assert_eq!(run(&with_payments(sql), &records).await.unwrap(), ["{item:tea,paid:3}"], "{sql}");
    }
    for sql in
        ["SELECT paid FROM s SEMI JOIN pay USING (id)", "SELECT paid FROM s JOIN (SELECT id FROM pay) USING (id)"]
    {
        assert_eq!(run(&with_payments(sql), &records).await.unwrap()[0], "{paid:null}", "{sql}");
    }
    for name in ["\"both\"", "_time"] {
        let outcome = run(&with_payments(&format!("SELECT {name} FROM s JOIN pay USING (id)")), &records).await;
        assert!(outcome.as_ref().is_err_and(|error| error.contains("Ambiguous")), "{outcome:?}");
    }
}
