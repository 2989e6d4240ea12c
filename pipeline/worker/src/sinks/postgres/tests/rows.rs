//! What becomes of a record.

use serde_json::json;

use super::Database;
use crate::batch::Rejection;
use crate::sinks::conformance::{Fixture, batch, deliver, expect_stall};
use crate::testing;

/// A column's type, a JSON value, and the stored text or a part of the rejection's message.
const VALUES: &[(&str, &str, Result<&str, &str>)] = &[
    ("text", r#""a\tb\r\n\\.\n\\N é😀""#, Ok("a\tb\r\n\\.\n\\N é😀")),
    ("text", r#""""#, Ok("")),
    ("text", "null", Ok("NULL")),
    ("text", r#"{"a": 1.50}"#, Ok(r#"{"a": 1.50}"#)),
    ("text", r#""a\u0000""#, Err("NUL")),
    ("text", r#""\ud800""#, Err("surrogate")),
    ("varchar(2)", r#""éé""#, Ok("éé")),
    ("varchar(2)", r#""ab ""#, Err("too short")),
    (r#""char""#, r#""ab""#, Err("too short")),
    ("bigint", "9223372036854775807", Ok("9223372036854775807")),
    ("bigint", "9223372036854775808", Err("out of range")),
    ("int", "-1.20e2", Ok("-120")),
    ("int", "0.0", Ok("0")),
    ("int", r#""7""#, Ok("7")),
    ("int", "1.5", Err("takes an integer")),
    ("int", "1e2000000000", Err("takes an integer")),
    ("numeric", "123456789012345678901234567890.123456789", Ok("123456789012345678901234567890.123456789")),
    ("numeric(5,2)", "1.2300", Ok("1.23")),
    ("numeric(5,2)", "1e-3", Err("would round")),
    ("price", "1.234", Err("would round")),
    ("price[]", "[1.234]", Err("would round")),
    ("float8", "0.10000000000000001", Ok("0.1")),
    ("float8", "9007199254740993", Err("would round")),
    ("float8", r#""NaN""#, Ok("NaN")),
    ("real", "21.7", Ok("21.7")),
    ("real", "16777217", Err("would round")),
    ("boolean", "true", Ok("true")),
    ("uuid", "7", Err("invalid input syntax")),
    ("tsvector", r#""'""#, Err("syntax error")),
    ("json", "{\n\"a\":\"\\n\"}", Ok("{\n\"a\":\"\\n\"}")),
    ("jsonb", r#""text""#, Ok(r#""text""#)),
    ("jsonb", "[12345678901234567890123]", Ok("[12345678901234567890123]")),
    ("jsonb", r#""\u0000""#, Err("Unicode escape")),
    ("jsonb[]", "[[1],2]", Ok("{[1],2}")),
    ("text[]", r#"["a,\"}\\",null,"NULL"]"#, Ok(r#"{"a,\"}\\",NULL,"NULL"}"#)),
    ("int[]", "[]", Ok("{}")),
    ("int[]", "[[1,2], [3,4]]", Ok("{{1,2},{3,4}}")),
    ("int[]", "[[1],[[2]]]", Err("same length")),
    ("int[]", "[[[[[[[1]]]]]]]", Err("dimensions")),
    ("int[]", "1", Err("takes a JSON array")),
    ("timestamptz", r#""2026-02-25T13:20:00.123456000+01:00""#, Ok("2026-02-25 12:20:00.123456+00")),
    ("timestamptz", r#""2026-02-25 13:20:00""#, Ok("2026-02-25 13:20:00+00")),
    ("timestamptz", r#""2026-02-25""#, Ok("2026-02-25 00:00:00+00")),
    ("timestamptz", r#""2026-02-25T13:20:00.123456789Z""#, Err("would round")),
    ("timestamptz(0)", r#""2026-02-25T13:20:00.5Z""#, Err("would round")),
    ("timestamptz", "1772025600", Err("ISO 8601")),
    ("timestamptz", r#""now""#, Err("ISO 8601")),
    ("timestamp", r#""2026-02-25T13:20:00Z""#, Ok("2026-02-25 13:20:00")),
    ("timestamp", r#""2026-02-25T13:20:00+01:00""#, Err("UTC offset")),
    ("date", r#""2026-02-25""#, Ok("2026-02-25")),
    ("date", r#""2026-02-25T13:20:00Z""#, Err("time of day")),
    ("timetz", r#""13:20:00+01""#, Ok("13:20:00+01")),
    ("time", r#""13:20:00+01""#, Err("time of day")),
];

fn codes(rejected: &[Rejection]) -> Vec<(u64, &str)> {
    rejected.iter().map(|rejection| (rejection.row.offset, rejection.code.trim_start_matches("Postgres."))).collect()
}

#[tokio::test]
async fn a_value_is_stored_exactly_or_rejected_and_alter_table_is_noticed() {
    let database = Database::new("v int").await;
    database.execute("CREATE DOMAIN price numeric(5,2); ALTER USER CURRENT_USER SET timezone = -5").await;
    let sink = database.sink();
    for (offset, (kind, json, expected)) in (0..).zip(VALUES) {
        database.execute(&format!("DELETE FROM events; ALTER TABLE events DROP v, ADD v {kind}")).await;
        let rejected = deliver(&*sink, &testing::batch(offset, [format!(r#"{{"v": {json} }}"#)])).await;
        match (expected, &database.select("SELECT v FROM events").await[..], &rejected[..]) {
            (Ok(text), [stored], []) if stored == text => {}
            (Err(reason), [], [rejection]) if rejection.message.contains(reason) => {}
            outcome => panic!("{json} as {kind}: {outcome:?}"),
        }
    }
}

#[tokio::test]
async fn absent_fields_get_defaults_and_no_field_is_dropped() {
    let columns = "id int DEFAULT 9, userName text DEFAULT 'none', twice int GENERATED ALWAYS AS (id * 2) STORED";
    let database = Database::new(columns).await;
    let records = [
        r#"{"id":1}"#,
        r#"{"userName":"a","id":2}"#,
        r#"{"id":3,"username":null}"#,
        "{}",
        r#"{"id":4,"color":"red"}"#,
        r#"{"id":5,"id":6}"#,
        r#"{"twice":1}"#,
        "[7]",
        "{}{}",
    ];
    let rejected = deliver(&*database.sink(), &testing::batch(0, records)).await;
    let expected = ["UnknownField", "InvalidValue", "InvalidValue", "MalformedRecord", "MalformedRecord"];
    assert_eq!(codes(&rejected), Vec::from_iter((4..).zip(expected)));
    let stored = database.select("SELECT events FROM events ORDER BY id").await;
    assert_eq!(stored, ["(1,none,2)", "(2,a,4)", "(3,,6)", "(9,none,18)"]);
}

#[tokio::test]
async fn one_column_takes_the_whole_record() {
    for (kind, expected) in [
        ("jsonb", &["[1]"][..]),
        ("text", &["[1]\n", r"\.", ""]),
        ("bytea", &[r"\x5b315d0a", r"\x5c2e", r"\x", r"\xff00"]),
    ] {
        let mut database = Database::new(&format!("id serial, record {kind}")).await;
        database.spec.column = "record".into();
        let rejected = deliver(&*database.sink(), &testing::batch(0, [&b"[1]\n"[..], br"\.", b"", b"\xff\0"])).await;
        assert_eq!(database.select("SELECT record FROM events ORDER BY id").await, expected);
        assert_eq!(rejected.len(), 4 - expected.len());
    }
}

#[tokio::test]
async fn identifiers_stay_text() {
    let mut database = Database::new("id int").await;
    let (name, quoted) = (r#"É.$1'\"; DROP TABLE events; --"#, r#""É.$1'\""; DROP TABLE events; --""#);
    let user = &database.user;
    let schema = format!("RESET ROLE; CREATE SCHEMA {quoted} AUTHORIZATION {user}; SET ROLE {user}");
    database.execute(&format!("{schema}; CREATE TABLE {quoted}.{quoted} ({quoted} text)")).await;
    (database.spec.schema, database.spec.table) = (name.into(), name.into());
    deliver(&*database.sink(), &testing::batch(0, [json!({ name: name }).to_string()])).await;
    assert_eq!(database.select(&format!("TABLE {quoted}.{quoted}")).await, [name]);
    assert!(database.ids().await.is_empty());
}

#[tokio::test]
async fn constraints_reject_single_rows_even_if_deferred() {
    let database = Database::new(
        "id int PRIMARY KEY CHECK (id > 0), tag int UNIQUE INITIALLY DEFERRED,
         parent int DEFAULT 1 REFERENCES events INITIALLY DEFERRED, nested jsonb",
    )
    .await;
    let deep = format!(r#"{{"id":5,"nested":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    let records = [
        r#"{"id":1,"tag":1}"#,
        r#"{"id":2,"parent":1}"#,
        r#"{"id":1}"#,
        r#"{"id":0}"#,
        r#"{"id":3,"tag":1}"#,
        r#"{"id":4,"parent":9}"#,
        "{}",
        &deep,
        r#"{"id":6}"#,
    ];
    let rejected = deliver(&*database.sink(), &testing::batch(0, records.map(String::from))).await;
    assert_eq!(codes(&rejected), Vec::from_iter((2..).zip(["23505", "23514", "23505", "23503", "23502", "54001"])));
    assert_eq!(database.ids().await, [1, 2, 6]);
}

async fn add_trigger(database: &Database, each: &str, body: &str) {
    let statements = format!(
        "CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$;
         CREATE TRIGGER run BEFORE INSERT ON events FOR EACH {each} EXECUTE FUNCTION run()"
    );
    database.execute(&statements).await;
}

#[tokio::test]
async fn a_trigger_can_reject_a_row_but_a_broken_one_stalls() {
    let database = Database::new("id int").await;
    add_trigger(&database, "ROW", "IF NEW.id IN (TABLE banned) THEN RAISE 'banned'; END IF").await;
    expect_stall(&*database.sink(), r#""banned" does not exist"#).await;
    database.execute("CREATE TABLE banned AS SELECT 1").await;
    assert_eq!(codes(&deliver(&*database.sink(), &batch(0..3, 2)).await), [(1, "P0001")]);
}

#[tokio::test]
async fn a_trigger_that_refuses_the_statement_stalls() {
    let database = Database::new("id int").await;
    add_trigger(&database, "STATEMENT", "RAISE 'closed for maintenance'").await;
    expect_stall(&*database.sink(), "closed for maintenance").await;
}

#[tokio::test]
async fn isolating_bad_rows_takes_few_statements() {
    for (check, rows, bad, statements_max) in [("id <> 3333", 6_000, 1, 50), ("id < 0", 500, 500, 510)] {
        let database = Database::new(&format!("id int CHECK ({check})")).await;
        database.execute("CREATE SEQUENCE statements").await;
        add_trigger(&database, "STATEMENT", "PERFORM nextval('statements')").await;
        assert_eq!(deliver(&*database.sink(), &batch(0..rows, 1)).await.len(), bad);
        assert_eq!(database.ids().await.len(), rows as usize - bad);
        let statements: u32 = database.select("SELECT last_value FROM statements").await[0].parse().unwrap();
        assert!(statements <= statements_max, "{statements}");
    }
}
