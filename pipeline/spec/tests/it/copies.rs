//! Sources that track their tables, and database copies.

use braid_pipeline::change::Definition;
use braid_pipeline::*;
use braid_stream::level::Level;

use crate::specs::{check, delivery, files};

fn source(tables: &[&str]) -> Source {
    let tables = tables.iter().map(ToString::to_string).collect();
    Source { stream: "s".into(), url: "postgres://u@h/d".into(), tables, ..Source::default() }
}

fn copy() -> Delivery {
    let database = Postgres { url: "postgres://u@h/copy".into(), ..Postgres::default() };
    let copy = Some(DatabaseCopy { source: "shop".into(), drops: true });
    Delivery { copy, ..delivery(Destination::Postgres(database)) }
}

fn table(name: u64, needs_snapshot: bool) -> SourceTable {
    SourceTable { name, needs_snapshot, ..SourceTable::default() }
}

#[test]
fn only_a_star_outside_of_quotes_matches_any_characters() {
    for (pattern, name, is_match) in [
        ("*", "orders", true),
        ("*", "shop.orders", false),
        ("*.order*s", "shop.order_lines", true),
        ("a*a", "a", false),
        (r#""*""#, "orders", false),
        (r#""Order"*"#, r#""Order Lines""#, true),
    ] {
        let parsed = TablePattern::parse(pattern).unwrap();
        assert_eq!(parsed.matches(&TableName::parse(name).unwrap()), is_match, "{pattern} and {name}");
        assert_eq!(TablePattern::parse(&parsed.to_string()).unwrap(), parsed);
    }
    assert_eq!(TablePattern::parse("a_%*").unwrap().to_like(), ["public", r"a\_\%%"]);
}

#[test]
fn a_pattern_turns_tracking_on_for_good() {
    let kind = Kind::named("source").unwrap();
    let mut tracking = source(&["public.*"]);
    tracking.complete(0).unwrap();
    assert_eq!(kind.level(&tracking.encode_to_vec()), Level::COPIES);
    assert_eq!(kind.level(&source(&["orders"]).encode_to_vec()), Level::SOURCES);
    assert_eq!(source(&["orders"]).check_update(&tracking).unwrap_err().field, "tracking");
}

#[test]
fn a_copy_refuses_what_would_change_or_skip_its_records() {
    check(&copy(), None).unwrap();
    for (field, spec) in [
        ("jq", Delivery { jq: ".".into(), ..copy() }),
        ("retry_ms", Delivery { retry_ms: Some(60_000), ..copy() }),
        ("copy", Delivery { destination: Some(Destination::Files(files("s3://b"))), ..copy() }),
    ] {
        assert_eq!(check(&spec, None).unwrap_err().field, field);
    }
}

#[test]
fn a_lease_has_only_the_tables_that_differ_from_its_base() {
    let base = SourceProgress { base: 3, tables: vec![table(1, true), table(2, true)], ..SourceProgress::default() };
    let later = SourceProgress { lsn: 9, tables: vec![table(1, true), table(2, false)], ..base.clone() };
    let leased = later.changes_since(&base).unwrap();
    let mut state = SourceState::default();
    state.base = Some(base.clone());
    assert_eq!(leased.tables, [table(2, false)]);
    assert_eq!(state.checkpoint(leased.clone()), later);
    // A worker has died between storing a base and committing its lease.
    assert_eq!(state.checkpoint(SourceProgress { base: 2, ..leased }), base);
}

#[test]
fn only_the_base_has_the_aliases_of_excluded_columns() {
    let base = SourceProgress { excluded_aliases: vec!["a".into()], ..SourceProgress::default() };
    assert_eq!(base.encode_to_vec(), b"\xca\x01\x01a");
    assert_eq!(base.changes_since(&SourceProgress::default()), None);
    let leased = base.changes_since(&base).unwrap();
    assert!(leased.excluded_aliases.is_empty());
    let mut state = SourceState::default();
    state.base = Some(base.clone());
    assert_eq!(state.checkpoint(leased), base);
}

#[test]
fn specs_keep_their_bytes() {
    let source = Source {
        tracking: Some(Tracking { whole_rows: true }),
        excluded_tables: vec!["t".into()],
        excluded_columns: vec!["c".into()],
        reloaded_tables: [("r".into(), 2)].into(),
        verify: Some(VerifyRequest { version: 3, delivery: "d".into() }),
        ..Source::default()
    };
    assert_eq!(source.encode_to_vec(), b"J\x02\x08\x01R\x01tZ\x01cb\x05\n\x01r\x10\x02j\x05\x08\x03\x12\x01d");
    let delivery =
        Delivery { copy: copy().copy, source_table: "t".into(), accepted_failures_ms: 4, ..Delivery::default() };
    assert_eq!(delivery.encode_to_vec(), b"\xb2\x03\x08\n\x04shop\x10\x01\xba\x03\x01t\xc0\x03\x04");
    let catalog = Iceberg { oauth_url: "u".into(), oauth_scope: "s".into(), ..Iceberg::default() };
    assert_eq!(catalog.encode_to_vec(), b"2\x01u:\x01s");
}

#[test]
fn a_sources_state_keeps_its_bytes() {
    let shape = TableShape {
        columns: vec![7],
        names: 1,
        attributes: 2,
        newest_part: 3,
        parts: 4,
        files: 5,
        primary_key_oid: None,
        key: Vec::new(),
    };
    let tracked = TrackedTable {
        name: "t".into(),
        generation: 2,
        is_truncated: true,
        reload_version: 4,
        shape: Some(shape),
        excluded: vec![6],
        exclusions_hash: 7,
        lacks_changes: true,
    };
    let verification = Verification {
        version: 1,
        delivery: "d".into(),
        error: "e".into(),
        lsn: 4,
        tables: 5,
        rows: 6,
        differing_tables: 7,
        differences: vec![Difference { table: "t".into(), key: "k".into(), reason: "r".into() }],
        has_more: true,
    };
    let mut state = SourceState::default();
    state.base = Some(SourceProgress {
        tables: vec![SourceTable { tracked: Some(tracked), ..SourceTable::default() }],
        resolved_failures: 1,
        base: 2,
        applied_version: 3,
        announced_ms: 4,
        verification: Some(verification.into()),
        ..SourceProgress::default()
    });
    let golden =
        b"{}\0b0B.\n\x01t\x10\x02\x18\x01 \x04*\x19\n\x01\x07\x15\x01\0\0\0\x1d\x02\0\0\0 \x03-\x04\0\0\x005\x05\0\0\0\
        2\x01\x06=\x07\0\0\0@\x01\xa0\x01\x01\xa8\x01\x02\xb0\x01\x03\xb8\x01\x04\
        \xc2\x01\x1d\x08\x01\x12\x01d\x1a\x01e \x04(\x050\x068\x07B\x09\n\x01t\x12\x01k\x1a\x01rH\x01";
    assert_eq!(state.encode(1_000).unwrap(), golden);
    assert_eq!(SourceState::decode(golden).unwrap(), state);
    let without_key = TableShape { primary_key_oid: Some(0), ..TableShape::default() };
    assert_eq!(without_key.encode_to_vec(), b"8\0");
    let with_key = TableShape { key: vec![2, 1], ..TableShape::default() };
    assert_eq!(with_key.encode_to_vec(), b"B\x02\x02\x01");
}

#[test]
fn a_definition_keeps_its_text_and_must_be_consistent() {
    let golden = concat!(
        r#"{"columns":["id","note"],"types":["integer","text"],"tracked":{"source":"u","oid":7,"ids":[1,3],"key":[1],"#,
        r#""defaults":[null,"x"],"generation":5,"reload":2,"phase":"loading"}}"#
    );
    assert_eq!(serde_json::to_string(&Definition::parse(golden).unwrap()).unwrap(), golden);
    for (right, wrong) in [("[1,3]", "[1]"), ("[1,3]", "[3,1]"), (":[1],", ":[2],"), ("integer", "int; DROP TABLE t")] {
        assert!(Definition::parse(&golden.replace(right, wrong)).is_err(), "{wrong}");
    }
}
