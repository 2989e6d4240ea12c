//! The SQL of lookbacks, of sessions and of Kinesis Analytics, from records to results.

use braid_duckdb::Analytics;
use braid_pipeline::{Query, QueryProgress, Session, Window};
use braid_schema::Schema;

use super::super::engine::Engine;
use super::super::record;
use super::super::state::{Closing, State};
use super::{START_MS, input, spec};
use crate::config::QueryLimits;

/// Each arrives at its second, in a step of its own.
const RECORDS: [(i64, &str); 5] = [
    (0, r#"{"k":"a","v":1}"#),
    (8, r#"{"k":"b","v":2,"_emit_at":1,"braid:session":1}"#),
    (9, r#"{"k":"a","v":4}"#),
    (12, r#"{"k":"a","v":8}"#),
    (45, r#"{"k":"a","v":16}"#),
];

fn ten_seconds() -> Window {
    Window { size_ms: 10_000, late_ms: Some(0), ..Window::default() }
}

fn lookback(sql: &str) -> Query {
    spec(sql, Some(Window { lookback: true, ..ten_seconds() }))
}

fn sessions(sql: &str) -> Query {
    spec(sql, Some(Window { session: Some(Session { gap_ms: 5_000, key_field: "k".into() }), ..ten_seconds() }))
}

fn tumbling(sql: &str) -> Query {
    spec(sql, Some(ten_seconds()))
}

/// The results, without their quotes.
async fn run(spec: &Query) -> Result<String, String> {
    let mut engine = Engine::start(spec, &QueryLimits::default()).await.map_err(|stall| stall.0)?;
    let mut state = State::new(spec, 1, engine.columns(Schema::default()).unwrap(), &QueryProgress::default());
    let (mut results, end) = (String::new(), (99, "no record"));
    for (offset, (second, data)) in (0..).zip(RECORDS.into_iter().chain([end])) {
        let record = input(0, offset, START_MS + second * 1_000, "key", data);
        let closing = Closing::Frontier(record.arrival_ms);
        for table in state.step(vec![record], closing, 0).tables {
            let rows = engine.evaluate(&state.columns, &table).await.map_err(|stall| stall.0)?;
            results.extend(rows.into_iter().map(|result| result.row.replace('"', "")));
        }
    }
    Ok(results)
}

async fn assert_results(cases: &[(Query, &str)]) {
    for (spec, expected) in cases {
        assert_eq!(run(spec).await.as_deref(), Ok(*expected), "{}", spec.sql);
    }
}

#[tokio::test]
async fn a_row_sees_earlier_records_and_comes_once() {
    let within = "a.k = b.k AND b._time > a._time AND b._time <= a._time + INTERVAL 5 SECONDS";
    let sum = "sum(v) OVER (PARTITION BY k ORDER BY _time RANGE INTERVAL 10 SECONDS PRECEDING)";
    let silent = format!("SELECT v, _time + INTERVAL 5 SECONDS AS _emit_at FROM s a ANTI JOIN s b ON {within}");
    assert_results(&[
        (lookback(&format!("SELECT {sum} AS n FROM s; -- sliding")), "{n:1}{n:2}{n:5}{n:12}{n:16}"),
        (
            lookback(&format!("WITH t AS (SELECT _time, {sum} AS n FROM s) FROM t SELECT(n) WHERE n > 9")),
            "{n:12}{n:16}",
        ),
        (lookback("SELECT lag(v, 1) OVER (ORDER BY _time) AS n FROM s"), "{n:null}{n:1}{n:2}{n:4}{n:null}"),
        (lookback("SELECT v FROM s QUALIFY row_number() OVER (PARTITION BY k ORDER BY _time) = 1"), "{v:1}{v:2}{v:16}"),
        (lookback("FROM s WHERE v = 2"), "{k:b,v:2,braid:session:1,_time:2026-02-25 13:20:08+00}"),
        (lookback(&format!("SELECT a.v, b.v AS w FROM s a JOIN s b ON {within}")), "{v:4,w:8}"),
        (
            lookback("SELECT a.v, b.v AS w FROM s a ASOF JOIN (FROM s WHERE k = 'b') b ON a._time > b._time"),
            "{v:4,w:2}{v:8,w:2}",
        ),
        (lookback(&silent), "{v:1}{v:2}{v:8}{v:16}"),
    ])
    .await;
}

#[tokio::test]
async fn the_sql_sees_each_session_alone() {
    let bounds = "SELECT k, second(window_start) AS a, second(window_end) AS z FROM s GROUP BY ALL";
    assert_results(&[
        (sessions("SELECT count(*) AS n FROM s"), "{n:1}{n:1}{n:2}{n:1}"),
        (sessions("SELECT count(*) AS n FROM s WHERE v > 2"), "{n:0}{n:0}{n:2}{n:1}"),
        (sessions(bounds), "{k:a,a:0,z:5}{k:b,a:8,z:13}{k:a,a:9,z:17}{k:a,a:45,z:50}"),
        (
            sessions("SELECT * EXCLUDE (_emit_at) FROM s ORDER BY v DESC LIMIT 1"),
            "{k:a,v:1}{k:b,v:2}{k:a,v:8}{k:a,v:16}",
        ),
    ])
    .await;
}

#[tokio::test]
async fn kinesis_analytics_runs_as_written() {
    let step = "STEP(\"s\".ROWTIME BY INTERVAL '10' SECOND)";
    let floor = "FLOOR((s.ROWTIME - TIMESTAMP '1970-01-01 00:00:00') SECOND / 10 TO SECOND)";
    let windows = "WINDOW w AS (PARTITION BY k RANGE INTERVAL '10' SECOND PRECEDING), r AS (ROWS 1 PRECEDING)";
    let local = Window { size_ms: 60_000, time_zone: "Asia/Kolkata".into(), ..ten_seconds() };
    assert_results(&[
        (
            spec("SELECT STREAM ROWTIME, v FROM s WHERE k SIMILAR TO '%b%'", None),
            "{ROWTIME:2026-02-25 13:20:08+00,v:2}",
        ),
        (
            tumbling(&format!("SELECT STREAM k, SUM(v) AS n FROM s GROUP BY k, {step}")),
            "{k:a,n:5}{k:b,n:2}{k:a,n:8}{k:a,n:16}",
        ),
        (
            tumbling(&format!("SELECT STREAM COUNT(*) AS n, {step} FROM s HAVING n > 1")),
            "{n:3,window_start:2026-02-25 13:20:00+00}",
        ),
        (tumbling(&format!("SELECT STREAM COUNT(*) AS n FROM s GROUP BY {floor}")), "{n:3}{n:1}{n:1}"),
        (
            spec("SELECT STREAM FLOOR(ROWTIME TO MINUTE) AS t, COUNT(*) AS n FROM s", Some(local)),
            "{t:2026-02-25 18:50:00+05:30,n:5}",
        ),
        (
            lookback(&format!("SELECT STREAM SUM(v) OVER w AS n, SUM(v) OVER r AS m FROM s {windows}")),
            "{n:1,m:1}{n:2,m:3}{n:5,m:6}{n:12,m:12}{n:16,m:16}",
        ),
    ])
    .await;
}

#[test]
fn only_frames_by_time_imply_a_lookback_and_a_step_may_name_the_time_field() {
    let frame = "SELECT STREAM count(*) OVER (RANGE INTERVAL '1' MINUTE PRECEDING)";
    let lookback_ms = |rest: &str| Analytics::new(&format!("{frame} {rest}"), "").unwrap().lookback_ms;
    let rests = ["FROM s", ", sum(v) OVER (ROWS 2 PRECEDING) FROM s", &format!("FROM ({frame} FROM s)")];
    assert_eq!(rests.map(lookback_ms), [Some(60_000), None, None]);
    assert_eq!(Analytics::new("SELECT FLOOR(s.TS TO HOUR) FROM s", "ts").unwrap().step_ms, Some(3_600_000));
}

#[test]
fn equal_numbers_share_a_session_and_null_has_none() {
    let key = |value| {
        let input = input(0, 0, 0, "", &format!(r#"{{"k":{value}}}"#));
        record::session_key(&input, &record::parse(&input.data).unwrap(), "k").map_err(|refusal| refusal.code)
    };
    assert_eq!(["2", "2.0", "null"].map(key), [Ok("2".into()), Ok("2".into()), Err("NoKey")]);
}

#[test]
fn a_lookback_of_a_local_day_reaches_25_hours() {
    const HOUR_MS: i64 = 3_600_000;
    let window =
        Window { lookback: true, size_ms: 24 * HOUR_MS as u64, time_zone: "America/New_York".into(), ..ten_seconds() };
    let spec = spec("SELECT _time + INTERVAL 1 DAY AS _emit_at FROM s", Some(window));
    for time_ms in (0..25).map(|hour| START_MS + hour * HOUR_MS) {
        let mut state = super::state(&spec, Schema::default(), &QueryProgress::default());
        let step = state.step(vec![input(0, 0, time_ms, "k", "{}")], Closing::Frontier(2 * START_MS as u64), 0);
        assert!(step.tables.into_iter().any(|table| table.window_ms.unwrap().contains(&(time_ms + 25 * HOUR_MS))));
    }
}

#[tokio::test]
async fn what_cannot_be_right_is_refused_with_advice() {
    for (spec, cause) in [
        (lookback("SELECT count(*) FROM s"), "final with … AS _emit_at (line 1, column 8)"),
        (lookback("SELECT DISTINCT k FROM s"), "with DISTINCT"),
        (lookback("FROM s a LEFT JOIN s b USING (k)"), "with an outer"),
        (lookback("FROM (SELECT a._time FROM s a, s b)"), "a self-join in a subquery"),
        (lookback("WITH t AS (FROM s) FROM s WHERE v NOT IN (SELECT v + 1 FROM t)"), "a subquery of the stream"),
        (lookback("SELECT lead(v) OVER (ORDER BY _time) FROM s"), "with lead"),
        (lookback("SELECT lag(v, -1) OVER (ORDER BY _time) FROM s"), "may be negative"),
        (lookback("SELECT lag(v ORDER BY v) OVER (ORDER BY _time) FROM s"), "its own ORDER BY"),
        (lookback("SELECT row_number() OVER (ORDER BY _time) FROM s"), "use it in QUALIFY"),
        (lookback("FROM s a, s b QUALIFY row_number() OVER (ORDER BY a._time) = 1"), "OVER on a self-join"),
        (lookback("FROM s a ASOF JOIN s b ON a.v > b.v"), "an ASOF join"),
        (lookback("FROM s a JOIN s b ON b._time < a._time + INTERVAL 1 MINUTE"), "1m, but --lookback is 10s"),
        (lookback("SELECT v, _time + INTERVAL 11 SECONDS AS _emit_at FROM s"), "11s, but --lookback is 10s"),
        (lookback("FROM (SELECT v, _arrival AS _time FROM s)"), "can't redefine"),
        (lookback("SELECT STREAM * FROM s JOIN s OVER (ROWS 1 PRECEDING) b ON true"), "a table has no OVER"),
        (tumbling("SELECT STREAM count(*) OVER (RANGE INTERVAL '5' MINUTE PRECEDING) FROM s"), "with --lookback"),
        (tumbling("SELECT STREAM FLOOR(ROWTIME TO SECOND), lag(v) OVER () FROM s"), "date_trunc"),
        (tumbling("SELECT STREAM v FROM s WHERE k SIMILAR TO '(a|b)%'"), "regexp_full_match"),
        (lookback("SELECT lag(v) OVER (ORDER BY _time DESC) FROM s"), "ascending"),
        (lookback("SELECT sum(v) OVER (ORDER BY _time) FROM s"), "add a frame"),
        (lookback("SELECT sum(v) OVER (ORDER BY _time ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) FROM s"), "FOLLOWING"),
        (
            lookback("SELECT sum(v) OVER (ORDER BY _time RANGE INTERVAL '1 hour' PRECEDING) FROM s"),
            "1h, but --lookback is 10s",
        ),
        (lookback("FROM (SELECT v FROM s)"), "must pass on _time"),
        (lookback("SELECT 1 AS _emit_at, v FROM s"), "needs a timestamp"),
        (lookback("SELECT STREAM sum(v) OVER (ROWS 1 PRECEDING), nope(v) FROM s"), "(line 1, column 47)"),
        (lookback("SELECT k::INT FROM s"), "conversion error at line 1, column 9"),
        (sessions("SELECT k::INT FROM s"), "braid get s -n 1"),
        (tumbling("SELECT STREAM STEP(ROWTIME BY INTERVAL '1' MINUTE) FROM s"), "--tumble 1m"),
        (tumbling("SELECT STREAM STEP(ts BY INTERVAL '10' SECOND) FROM s"), "add --time-field (line 1, column 15)"),
        (
            tumbling("SELECT STREAM * FROM TABLE(TOP_K_ITEMS_TUMBLING(CURSOR(SELECT STREAM * FROM s), 'k', 3, 10))"),
            "LIMIT",
        ),
        (
            tumbling("SELECT STREAM k FROM s WINDOWED BY STAGGER (PARTITION BY k RANGE INTERVAL '1' MINUTE)"),
            "--session",
        ),
        (
            tumbling("SELECT STREAM 1 FROM s GROUP BY FLOOR((ROWTIME - TIMESTAMP '2020-01-01') SECOND / 10 TO SECOND)"),
            "write STEP(ROWTIME BY",
        ),
        (tumbling("CREATE OR REPLACE PUMP p AS INSERT INTO o SELECT STREAM k FROM s"), "--into"),
    ] {
        let outcome = run(&spec).await;
        assert!(outcome.as_ref().is_err_and(|refusal| refusal.contains(cause)), "{}: {outcome:?}", spec.sql);
    }
}
