//! Sources, Iceberg tables, upserts and resets.

use braid_pipeline::*;
use braid_stream::level::Level;

use crate::specs::{check, delivery, files};

fn iceberg(url: &str, table: Iceberg) -> Delivery {
    delivery(Destination::Files(Files { format: Format::Parquet.into(), iceberg: Some(table.into()), ..files(url) }))
}

#[test]
fn options_that_cannot_be_applied_are_refused_by_name() {
    let (plain, to) = (iceberg("s3://b", Iceberg::default()), |table| iceberg("s3://b", table));
    let stored = check(&plain, None).unwrap().spec;
    assert_eq!(Kind::named("delivery").unwrap().level(&stored), Level::SOURCES);
    for (field, spec) in [
        ("partition_by", to(Iceberg { partition_by: vec!["bucket(0, id)".into()], ..Iceberg::default() })),
        ("partition_by", to(Iceberg { partition_by: vec!["day(ts".into()], ..Iceberg::default() })),
        ("partition_by", to(Iceberg { partition_by: vec!["day(ts)".into(), "hour(ts)".into()], ..Iceberg::default() })),
        ("table", to(Iceberg { table: "a.b".into(), ..Iceberg::default() })),
        ("catalog", to(Iceberg { catalog: "https://catalog.example".into(), ..Iceberg::default() })),
        ("upsert", Delivery { upsert: Some(Upsert::default()), ..plain.clone() }),
        ("reset", Delivery { reset: Some(Reset { pass: 2, to_ms: 0 }), ..plain.clone() }),
        ("destination", iceberg("s3://other", Iceberg::default())),
    ] {
        assert_eq!(check(&Delivery { start_ms: Some(7), ..spec }, Some(&stored)).unwrap_err().field, field);
    }
}

#[test]
fn table_names_are_read_as_in_sql() {
    let read = |text| TableName::parse(text).ok().map(|name| name.to_string());
    assert_eq!(read("Orders").unwrap(), "public.orders");
    assert_eq!(read(r#""shop"."A.""b""#).unwrap(), r#"shop."A.""b""#);
    assert_eq!(["", "a.", "a.b.c", "\"a"].map(read), [const { None }; 4]);
}

#[test]
fn specs_keep_their_bytes() {
    let source = Source {
        stream: "s".into(),
        url: "u".into(),
        tables: vec!["t".into()],
        publication: "p".into(),
        no_snapshot: true,
        warn_wal_bytes: Some(2),
        resolutions: Some(Resolutions::default()),
        drop_slot: true,
        ..Source::default()
    };
    assert_eq!(source.encode_to_vec(), b"\n\x01s\x12\x01u\x1a\x01t\"\x01p(\x010\x02:\0@\x01");
    let [catalog, table, warehouse] = ["c", "t", "w"].map(String::from);
    let table = Iceberg {
        partition_by: vec!["p".into()],
        keep_snapshots_ms: Some(1),
        catalog,
        table,
        warehouse,
        ..Iceberg::default()
    };
    let golden = b"\x8a\x02\x0e\n\x01p\x10\x01\x1a\x01c\"\x01t*\x01w";
    assert_eq!(Files { iceberg: Some(table.into()), ..Files::default() }.encode_to_vec(), golden);
    let upsert = Some(Upsert { key: vec!["k".into()], source_table: "t".into(), ..Upsert::default() });
    let keyed = Delivery { upsert, reset: Some(Reset { pass: 1, to_ms: 2 }), ..Delivery::default() };
    assert_eq!(keyed.encode_to_vec(), b"\xa2\x03\x06\n\x01k\x12\x01t\xaa\x03\x04\x08\x01\x10\x02");
    assert_eq!(Trigger { starts_at_timestamp: true, ..Trigger::default() }.encode_to_vec(), b"\x88\x01\x01");
    let definition = r#"{"columns":[{"name":"n","data_type":"t"}],"key":["n"]}"#;
    let create_table = serde_json::from_str::<TableDefinition>(definition).unwrap().columns;
    assert_eq!(Postgres { create_table, ..Postgres::default() }.encode_to_vec(), b"*\x06\n\x01n\x12\x01t");
}

#[test]
fn a_sources_checkpoint_keeps_its_bytes() {
    let table = SourceTable {
        name: 1,
        oid: 2,
        membership_oid: 3,
        needs_snapshot: true,
        needs_truncation: true,
        snapshot_key: vec!["k".into()],
        key_definition: 7,
        tracked: None,
    };
    assert_eq!(table.encode_to_vec(), b"\t\x01\0\0\0\0\0\0\0\x10\x02\x18\x03 \x01(\x012\x01k9\x07\0\0\0\0\0\0\0");
    let source = Some(SourceProgress {
        counts: Some(Counts::default()),
        lsn: 2,
        number: 3,
        acknowledged_number: 4,
        reserved_number: 5,
        reserved_lsn: 6,
        commit_lsn: 7,
        commit_time_us: 8,
        system_id: "s".into(),
        timeline: 10,
        publication_oid: 11,
        tables: vec![SourceTable::default()],
        resolved_version: 13,
        retained_wal_bytes: 14,
        safe_wal_bytes: Some(15),
        is_slot_dropped: true,
        snapshot_ms: 17,
        snapshot_number: 18,
        publication_xmin: 19,
        ..SourceProgress::default()
    });
    let golden = b"*\x2b\n\0\x10\x02\x18\x03 \x04(\x050\x068\x07@\x08J\x01sP\x0aX\x0bb\0h\x0dp\x0ex\x0f\
        \x80\x01\x01\x88\x01\x11\x90\x01\x12\x98\x01\x13";
    assert_eq!(Progress { source, ..Progress::default() }.encode_to_vec(), golden);
}
