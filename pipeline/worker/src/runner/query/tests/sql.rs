//! What SQL may say, what it sees, and what it can't reach.

use std::time::Duration;

use braid_pipeline::{PendingStep, Query, QueryProgress};
use braid_schema::Schema;
use braid_stream::limits::MIB;

use super::super::engine::Engine;
use super::super::state::{Closing, State};
use super::super::windows::Table;
use super::{START_MS, input, spec, window};
use crate::config::QueryLimits;
use crate::runner::query::record;

fn windowed(sql: &str) -> Query {
    spec(sql, Some(window(60_000, 60_000, 0)))
}

/// The results of one table, then the reasons for the records that were refused, and then the warnings.
async fn run_within(spec: Query, limits: QueryLimits, records: &[&str]) -> Result<Vec<String>, String> {
    let mut engine = Engine::start(&spec, &limits).await.map_err(|stall| stall.0)?;
    let mut columns = engine.columns(Schema::default()).unwrap();
    let mut table = Table { window_ms: spec.window.map(|_| START_MS..START_MS + 60_000), ..Table::default() };
    let mut refusals = Vec::new();
    for (offset, data) in (0..).zip(records) {
        let object = record::parse(data.as_bytes()).unwrap();
        let input = input(7, offset, START_MS + 1, "key", data);
        match columns.line(&input, object, START_MS + 2) {
            Ok(line) => table.push(input.number, line),
            Err(refusal) => refusals.push(refusal.message),
        }
    }
    let results = engine.evaluate(&columns, &table).await.map_err(|stall| stall.0)?;
    let rows = results.into_iter().map(|result| result.key.unwrap_or_default() + &result.row);
    Ok(rows.chain(refusals).chain(columns.warnings()).collect())
}

pub(super) async fn run(spec: Query, records: &[&str]) -> Vec<String> {
    run_within(spec, QueryLimits::default(), records).await.unwrap()
}

#[tokio::test]
async fn a_window_has_its_bounds_and_its_fields_widen() {
    let sql = "SELECT window_start, window_end, device, avg(s.at.temp) AS temp, sum(n) AS n, max(unseen.x) AS x \
               FROM s GROUP BY ALL; -- per device";
    let records = [
        r#"{"device":"b","at":{"temp":20},"n":9007199254740993,"other":1}"#,
        r#"{"device":"b","at":{"temp":21.5},"other":"is not read"}"#,
        r#"{"device":"a","window_start":"is hidden"}"#,
        r#"{"device":"a","at":{"temp":"hot"}}"#,
    ];
    let bounds = r#"{"window_start":"2026-02-25 13:20:00+00","window_end":"2026-02-25 13:21:00+00""#;
    assert_eq!(
        run(Query { key_column: "device".into(), ..windowed(sql) }, &records).await,
        [
            format!(r#"a{bounds},"device":"a","temp":null,"n":null,"x":null}}"#),
            format!(r#"b{bounds},"device":"b","temp":20.75,"n":9007199254740993,"x":null}}"#),
            r#"field "at": field "temp": "hot" is not a number"#.to_owned(),
            r#"no record has had a value for "unseen.x", so it is null: check its spelling"#.to_owned(),
        ]
    );
}

#[tokio::test]
async fn an_integer_beyond_bigint_rounds_no_other() {
    let records = [r#"{"id":9007199254740993}"#, r#"{"id":18446744073709551615}"#];
    let refusal = r#"field "id": 18446744073709551615 is too large for a bigint"#;
    assert_eq!(run(spec("SELECT id FROM s", None), &records).await, [records[0], refusal]);
}

#[tokio::test]
async fn a_filter_passes_on_the_fields_that_it_does_not_name() {
    let records = [
        r#"{"fw":1,"id":9007199254740993,"o":{"a":1},"temp":31}"#,
        r#"{"fw":"1.2","id":0.5,"o":{"":[1,"x"],"A":2},"temp":35}"#,
        r#"{"fw":[],"id":18446744073709551615,"o":true,"temp":36}"#,
    ];
    assert_eq!(run(spec("SELECT * FROM s WHERE temp > 30", None), &records).await, records);
    let joined = "SELECT s.* FROM s JOIN (VALUES (30)) limits(high) ON temp > high";
    let mut rows = run(spec(joined, None), &records).await;
    rows.sort_by_key(|row| records.iter().position(|record| record == row));
    assert_eq!(rows, records);
    let keyed = Query { key_column: "device".into(), ..spec("FROM s", None) };
    assert_eq!(run(keyed, &[r#"{"device":"a"}"#]).await, [r#"a{"device":"a"}"#]);

    let records = [r#"{"n":10}"#, r#"{"n":9}"#, r#"{"n":"8"}"#];
    for sql in ["FROM s ORDER BY 1", "FROM s ORDER BY ALL", "SELECT * FROM (FROM s) ORDER BY 1"] {
        assert_eq!(run(windowed(sql), &records).await, [records[1], records[0], r#"field "n": "8" is not a number"#]);
    }
}

#[tokio::test]
async fn sql_that_works_in_a_batch_works_as_a_query() {
    let records = [r#"{"device":"a","email":"x","price":2,"temp":NaN,"total":5}"#];
    let row = r#"{"j":{"device":"a","email":"x","price":2,"total":5}}"#;
    let sites = "(VALUES ('a', 'Oslo')) d(device, site)";
    for (sql, expected) in [
        ("SELECT STREAM device, price FROM s WHERE price > 1", r#"{"device":"a","price":2}"#),
        ("SELECT to_json(s) AS j FROM s", row),
        ("SELECT to_json(t) AS j FROM (FROM s) t", row),
        ("SELECT count(DISTINCT s) AS n FROM s", r#"{"n":1}"#),
        ("SELECT * EXCLUDE (email, total) FROM s", r#"{"device":"a","price":2}"#),
        (&format!("SELECT price, site FROM s JOIN {sites} USING (device)"), r#"{"price":2,"site":"Oslo"}"#),
        ("SELECT sum(price) AS total, sum(total) AS gross FROM s", r#"{"total":2,"gross":5}"#),
        ("SELECT max(COLUMNS('to.*')) FROM s", r#"{"total":5}"#),
    ] {
        assert_eq!(run(windowed(sql), &records).await, [expected], "{sql}");
    }
}

#[tokio::test]
async fn a_field_with_the_name_of_the_stream_is_that_field() {
    let records = [r#"{"s":1,"fw":1}"#, r#"{"s":2,"fw":"a"}"#];
    assert_eq!(run(windowed("SELECT max(s) AS n FROM s"), &records).await, [r#"{"n":2}"#]);
    assert_eq!(run(windowed("SELECT avg(s) AS n FROM s"), &records).await, [r#"{"n":1.5}"#]);
    assert_eq!(run(spec("FROM s WHERE s > 1", None), &records).await, [r#"{"fw":"a","s":2}"#]);
}

#[tokio::test]
async fn ordering_numbers_or_times_as_text_is_a_warning() {
    let records = [r#"{"o":{"wind":"9.2"},"t":"2026-02-25 13:20:00+00"}"#, r#"{"o":{"wind":"37.9"}}"#];
    let since = "SELECT count(*) AS n FROM s WHERE t >= '2026-02-25T13:20:00Z'";
    for (spec, row, warning) in [
        (windowed("SELECT max(o.wind) AS n FROM s"), r#"{"n":"9.2"}"#, Some(r#"TRY_CAST("o"."wind" AS DOUBLE)"#)),
        (windowed("SELECT max(o.wind::DOUBLE) AS n FROM s"), r#"{"n":37.9}"#, None),
        (windowed(since), r#"{"n":0}"#, Some(r#"TRY_CAST("t" AS TIMESTAMPTZ)"#)),
        (Query { schema: "t timestamp".into(), ..windowed(since) }, r#"{"n":1}"#, None),
        (windowed("SELECT max(ROWTIME) AS n FROM s"), r#"{"n":null}"#, Some("use _time")),
        (spec("SELECT window_end AS n FROM s WHERE t IS NULL", None), r#"{"n":null}"#, Some("with --tumble")),
    ] {
        let output = run(spec, &records).await;
        assert_eq!((output[0].as_str(), output.len()), (row, 1 + usize::from(warning.is_some())), "{output:?}");
        assert!(warning.is_none_or(|warning| output[1].contains(warning)), "{output:?}");
    }
}

#[tokio::test]
async fn reading_a_field_whose_first_value_was_empty_is_a_warning() {
    let records = [r#"{"m":{"temp":null},"r":[]}"#, r#"{"m":{"temp":30.4},"r":[30.4]}"#];
    for (sql, field, schema) in [
        ("SELECT m.temp AS n FROM s WHERE m.temp > 30", "m.temp", "m struct<temp: double>"),
        ("SELECT x AS n FROM s, unnest(r) AS u(x) WHERE x > 30", "r", "r array<double>"),
    ] {
        let output = run(spec(sql, None), &records).await;
        assert!(output.concat().contains(&format!("{field:?} is read as json")), "{output:?}");
        assert_eq!(run(Query { schema: schema.into(), ..spec(sql, None) }, &records).await, [r#"{"n":30.4}"#]);
    }
    let declared = Query { schema: "m json".into(), ..spec("SELECT m FROM s", None) };
    for spec in [declared, spec("FROM s", None)] {
        assert_eq!(run(spec, &records).await.len(), records.len());
    }
}

#[tokio::test]
async fn an_update_infers_a_json_field_again_if_the_sql_compares_it() {
    let older = QueryProgress { version: 1, ..QueryProgress::default() };
    let current = QueryProgress { version: 2, ..QueryProgress::default() };
    let in_mid_step = QueryProgress { pending: Some(PendingStep { id: 1, closed_ms: None }), ..older.clone() };
    for (sql, stored, expected) in [
        ("FROM s WHERE temp > 30", &older, "temp double"),
        ("FROM s WHERE temp > 30", &current, "temp json"),
        ("FROM s WHERE temp > 30", &in_mid_step, "temp json"),
        ("FROM s WHERE temp::DOUBLE > 30", &older, "temp json"),
        ("FROM s WHERE (temp->>'unit') > 'C'", &older, "temp json"),
    ] {
        let spec = spec(sql, None);
        let engine = Engine::start(&spec, &QueryLimits::default()).await.unwrap();
        let columns = engine.columns(Schema::parse("temp json").unwrap()).unwrap();
        let mut state = State::new(&spec, current.version, columns, stored);
        state.step(vec![input(0, 0, START_MS, "k", r#"{"temp":30.4}"#)], Closing::Frontier(0), 0);
        assert_eq!(state.columns.inferred().to_string(), expected, "{sql}");
    }
}

#[tokio::test]
async fn a_failed_cast_names_its_record() {
    for failing in [0, 3, 4] {
        let mut records = [r#"{"a":"1"}"#; 5];
        records[failing] = r#"{"a":"x"}"#;
        let failure = run_within(spec("SELECT a::INT FROM s", None), QueryLimits::default(), &records).await;
        let number = input(7, failing as u64, START_MS + 1, "", "").number;
        assert!(failure.as_ref().unwrap_err().ends_with(&format!("braid get s -n 1 --from {number}")), "{failure:?}");
    }
}

#[tokio::test]
async fn aliases_stars_and_attributes_mean_what_they_do_in_a_batch() {
    let records = [r#"{"a":1,"l":[1,2],"it's \"odd\"":{"x y":true}}"#, r#"{"a":2,"l":[]}"#, r#"{"a":2}"#];
    for (spec, expected) in [
        (spec("FROM s WHERE a = 1", None), &[r#"{"a":1,"it's \"odd\"":{"x y":true},"l":[1,2]}"#][..]),
        (spec("SELECT A + 1 AS b FROM S WHERE b < 3", None), &[r#"{"b":2}"#]),
        (spec("SELECT x FROM s, unnest(l) AS u(x)", None), &[r#"{"x":1}"#, r#"{"x":2}"#]),
        (spec("SELECT list_transform(l, lambda x: x + a) AS l FROM s WHERE a = 1", None), &[r#"{"l":[2,3]}"#]),
        (
            spec("SELECT 0 / 0 AS n, -a / 0 AS i, '\"NaN' AS t FROM s WHERE a = 1", None),
            &[r#"{"n":null,"i":null,"t":"\"NaN"}"#],
        ),
        (
            spec("SELECT _key, _shard, _arrival, epoch_ms(_time) % 10 AS t, _data FROM s WHERE l IS NULL", None),
            &[r#"{"_key":"key","_shard":7,"_arrival":"2026-02-25 13:20:00.001+00","t":2,"_data":"{\"a\":2}"}"#],
        ),
        (windowed("SELECT count(*) AS n FROM s"), &[r#"{"n":3}"#]),
        (
            windowed("SELECT a, count(*) AS n FROM s GROUP BY a ORDER BY n DESC"),
            &[r#"{"a":2,"n":2}"#, r#"{"a":1,"n":1}"#],
        ),
    ] {
        assert_eq!(run(spec.clone(), &records).await, expected, "{}", spec.sql);
    }
}

#[tokio::test]
async fn given_types_are_checked_and_never_widen() {
    let schema = "n int, at timestamp, day date".into();
    let spec = Query { schema, ..spec(r#"SELECT n, hour("at") AS hour, year(day) AS year FROM s"#, None) };
    let records = [r#"{"n":1,"at":1772025600,"day":"2026-02-25"}"#, r#"{"n":1.5}"#, r#"{"day":"today"}"#, r#"{"N":1}"#];
    assert_eq!(
        run(spec, &records).await,
        [
            r#"{"n":1,"hour":13,"year":2026}"#,
            r#"field "n": 1.5 is not of type int"#,
            r#"field "day": "today" is not of type date"#,
            r#"the fields "N" and "n" differ only in case; choose one with --schema"#,
        ]
    );
}

#[tokio::test]
async fn bad_sql_is_refused_with_its_position() {
    for (spec, cause, position) in [
        (windowed("SELECT a\nFORM s"), "syntax error", "line 2, column 6"),
        (windowed("SELECT 'é', nope(a) FROM s"), "nope does not exist", "line 1, column 13"),
        (windowed("SELECT a, count(*) FROM s"), "GROUP BY", "line 1, column 8"),
        (windowed("SELECT year(a) FROM s"), "give it with --schema", "line 1, column 8"),
        (windowed("FROM s JOIN other USING (a)"), "no table \"other\"", "line 1, column 13"),
        (windowed("FROM s, 'rows.json'"), "no table \"rows.json\"", "line 1, column 9"),
        (windowed("FROM s, read_text('rows.json')"), "read_text() is not allowed", "line 1, column 9"),
        (windowed("SELECT random() FROM s"), "random would give other results", "line 1, column 8"),
        (windowed("FROM s WHERE t < current_timestamp"), "current_timestamp would give", "line 1, column 18"),
        (windowed("FROM s USING SAMPLE 3"), "a sample would give", ""),
        (windowed("SELECT 1"), "add FROM \"s\"", ""),
        (windowed("COPY s TO 'out.csv'"), "only a SELECT", ""),
        (windowed("FROM s; FROM s"), "one statement", ""),
        (Query { key_column: "b".into(), ..windowed("SELECT a FROM s") }, "no column \"b\" for --key; it has a", ""),
        (spec("SELECT count(*) FROM s", None), "count needs a window", "line 1, column 8"),
        (spec("SELECT lag(a) OVER () FROM s", None), "OVER needs a window", "line 1, column 8"),
        (spec("FROM s LIMIT 3", None), "LIMIT needs a window", "line 1, column 14"),
        (spec("FROM s a, s b", None), "reading a table twice needs a window", "line 1, column 11"),
    ] {
        let refusal = Engine::start(&spec, &QueryLimits::default()).await.map(drop).unwrap_err().0;
        assert!(refusal.contains(cause) && refusal.contains(position), "{}: {refusal}", spec.sql);
    }
}

#[tokio::test]
async fn a_failure_names_its_limit_and_quotes_no_record() {
    let limits = QueryLimits { sql_bytes: 64 * MIB, ..QueryLimits::default() };
    let brief = QueryLimits { sql_timeout: Duration::from_secs(2), ..limits.clone() };
    for (sql, limits, cause) in [
        ("SELECT a::INT FROM s", limits.clone(), "13:20:00Z: conversion error at line 1, column 9"),
        ("SELECT len(list(range)) FROM s, range(1_000_000_000)", limits, "queries.sql_bytes"),
        ("SELECT sum(range % 7) FROM s, range(1_000_000_000_000)", brief, "time limit of 2s"),
    ] {
        let failure = run_within(windowed(sql), limits, &[r#"{"a":"sesame"}"#]).await.unwrap_err();
        assert!(failure.contains(cause) && !failure.contains("sesame"), "{sql}: {failure}");
    }
}
