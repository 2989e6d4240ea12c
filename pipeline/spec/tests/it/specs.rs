//! The checks of specs, and the bytes of what the cluster stores for resources.

use braid_pipeline::*;

pub fn files(url: &str) -> Files {
    Files { url: url.into(), ..Files::default() }
}

pub fn delivery(destination: Destination) -> Delivery {
    Delivery { stream: "s".into(), destination: Some(destination), ..Delivery::default() }
}

fn lake() -> Delivery {
    delivery(Destination::Files(files("s3://b")))
}

pub fn check<S: Spec>(spec: &S, old: Option<&[u8]>) -> Result<Checked, SpecError> {
    (Kind::named(S::KIND).unwrap().check)(&spec.encode_to_vec(), old, 7)
}

#[test]
fn an_option_that_cannot_be_applied_is_refused_by_name() {
    let to = |files| delivery(Destination::Files(files));
    let postgres = |url: &str, table: String| {
        delivery(Destination::Postgres(Postgres { url: url.into(), table, ..Postgres::default() }))
    };
    for (field, spec) in [
        ("url", to(files("file://relative/path"))),
        ("url", to(files("s3://id:sesame@bucket"))),
        ("endpoint", to(Files { endpoint: "http://s3.example".into(), ..files("file:///lake") })),
        ("schema", to(Files { schema: "id bigint".into(), ..files("s3://b") })),
        ("omit_partition_columns", to(Files { omit_partition_columns: true, ..files("s3://b") })),
        ("keep_slashes", to(Files { keep_slashes: true, ..files("s3://b") })),
        ("key_renaming", to(Files { key_renaming: Some(KeyRenaming::default()), ..files("s3://b") })),
        ("format", to(Files { format: 99, ..files("s3://b") })),
        ("compression", to(Files { compression: Some(Compression::Snappy.into()), ..files("s3://b") })),
        ("extension", to(Files { extension: Some("./../x".into()), ..files("s3://b") })),
        ("prefix", to(Files { prefix: Some("!{partitionKeyFromLambda:k}/".into()), ..files("s3://b") })),
        ("partition_query", Delivery { partition_query: "{k}".into(), ..lake() }),
        ("backup", Delivery { backup: Some(Files { format: Format::Parquet.into(), ..files("s3://b") }), ..lake() }),
        ("interval_ms", Delivery { interval_ms: Some(limits::INTERVAL_MS_MAX + 1), ..lake() }),
        ("url", postgres("postgres://u@db.example/d?password=sesame", "t".into())),
        ("table", postgres("postgres://u@db.example/d", "t".repeat(64))),
    ] {
        let error = check(&spec, None).unwrap_err();
        assert!(error.field == field && !error.message.contains("sesame"), "{field}: {error}");
    }
}

#[test]
fn a_field_of_a_newer_version_is_refused() {
    let field_99 = b"\x98\x06\x01";
    assert_eq!(Delivery::from_bytes(&[&lake().encode_to_vec()[..], field_99].concat()).unwrap_err().field, "spec");
}

#[test]
fn an_update_keeps_the_source_and_the_destinations_type() {
    let old = check(&lake(), None).unwrap().spec;
    let refused = |spec: Delivery| check(&spec, Some(&old)).err().map(|error| error.field);
    assert_eq!(refused(delivery(Destination::Files(files("file:///lake")))), None);
    assert_eq!(refused(Delivery { stream: "other".into(), ..lake() }), Some("stream"));
    let http = Http { url: "https://hook.example".into(), ..Http::default() };
    assert_eq!(refused(delivery(Destination::Http(http))), Some("destination"));
}

#[test]
fn stored_specs_keep_their_bytes() {
    let golden = b"\n\x01s\x10\x07\"\x25\n\x06s3://b\"\x1b!{timestamp:yyyy/MM/dd/HH}/\x40\x90\x4e\x48\x80\x80\x80\x20";
    assert_eq!(check(&lake(), None).unwrap().spec, golden);
    assert_eq!(check(&Delivery::from_bytes(golden).unwrap(), None).unwrap().spec, golden);
    let trigger = Trigger { stream: "s".into(), handler: Some(Handler::Function("f".into())), ..Trigger::default() };
    assert_eq!(check(&trigger, None).unwrap().spec, b"\n\x01s\x10\x07\x1a\x01f\x28\x64\x40\x01\x68\xe0\xd4\x03");
}

#[test]
fn the_settings_of_columns_and_slashes_keep_their_bytes() {
    let mappings = [("c".to_owned(), "k".to_owned())].into();
    let key_renaming = Some(KeyRenaming { lowercase: true, dots_to_underscores: true, mappings });
    let files = Files { omit_partition_columns: true, keep_slashes: true, key_renaming, ..Files::default() };
    assert_eq!(files.encode_to_vec(), b"\xf0\x01\x01\xf8\x01\x01\x82\x02\x0c\x08\x01\x10\x01\x1a\x06\n\x01c\x12\x01k");
}

#[test]
fn stored_progress_keeps_its_bytes() {
    let counts = Counts { delivered: 1, failed: 2, filtered: 3, expired: 4 };
    let receipts = [("data".into(), vec![9])].into();
    let decision = Decision { receipts, counts: Some(Counts::default()), ..Decision::default() };
    let (first, last) = ("1".into(), "2".into());
    let pending = PendingBatch { first, last, bytes: 5, begun_ms: 6, has_failures: true, decision: Some(decision) };
    let golden = b"\n\x08\x08\x01\x10\x02\x18\x03\x20\x04\x12\x1b\n\x011\x12\x012\x18\x05\x20\x06\x28\x01\
                   \x32\x0d\n\x09\n\x04data\x12\x01\x09\x12\x00";
    assert_eq!(
        Progress::decode(&golden[..]).unwrap(),
        Progress { counts: Some(counts), pending: Some(pending), ..Progress::default() }
    );
}

#[test]
fn loaded_offsets_and_resolutions_keep_their_bytes() {
    let loaded = Some(Loaded { database: 1, table: 2, first_offset: 3, last_offset: 4 });
    let bytes = b"\x16\x09\x01\0\0\0\0\0\0\0\x11\x02\0\0\0\0\0\0\0\x18\x03\x20\x04";
    assert_eq!(Progress { loaded, ..Progress::default() }.encode_to_vec(), [b"\x22", &bytes[..]].concat());
    let decision = Decision { loaded, version: 5, ..Decision::default() };
    assert_eq!(decision.encode_to_vec(), [b"\x1a", &bytes[..], b"\x20\x05"].concat());
    let resolutions = Some(Resolutions { accept_loss_version: 1, reload_version: 2, abandon_batch_version: 3 });
    assert_eq!(
        Delivery { resolutions, ..Delivery::default() }.encode_to_vec(),
        b"\xc2\x02\x06\x08\x01\x10\x02\x18\x03"
    );
}

fn per_minute(change: fn(&mut Window)) -> Query {
    let mut window = Window { size_ms: 60_000, time_field: "t".into(), ..Window::default() };
    change(&mut window);
    Query {
        stream: "s".into(),
        sql: "FROM s".into(),
        output_stream: "o".into(),
        window: Some(window),
        ..Query::default()
    }
}

#[test]
fn a_query_is_checked_and_keeps_its_streams_and_windows() {
    let old = check(&per_minute(|_| ()), None).unwrap().spec;
    for (spec, refused) in [
        (Query { sql: "SELECT a FROM s".into(), ..per_minute(|window| window.late_ms = Some(0)) }, None),
        (Query { sql: " ".into(), ..per_minute(|_| ()) }, Some("sql")),
        (Query { schema: "a b".into(), ..per_minute(|_| ()) }, Some("schema")),
        (Query { output_stream: "s".into(), ..per_minute(|_| ()) }, Some("output_stream")),
        (Query { output_stream: "other".into(), ..per_minute(|_| ()) }, Some("output_stream")),
        (per_minute(|window| window.size_ms = 0), Some("size_ms")),
        (per_minute(|window| window.hop_ms = Some(0)), Some("hop_ms")),
        (per_minute(|window| window.hop_ms = Some(7_000)), Some("hop_ms")),
        (per_minute(|window| window.hop_ms = Some(30_000)), Some("window")),
        (per_minute(|window| (window.time_field, window.idle_ms) = (String::new(), Some(1_000))), Some("idle_ms")),
    ] {
        assert_eq!(check(&spec, Some(&old)).err().map(|error| error.field), refused, "{spec:?}");
    }
}

#[test]
fn a_stored_query_and_its_checkpoint_keep_their_bytes() {
    let spec = Query { schema: "a int".into(), key_column: "k".into(), ..per_minute(|_| ()) };
    let golden = b"\n\x01s\x10\x07\x1a\x06FROM s\"\x01o\x2a\x12\x08\xe0\xd4\x03\x10\xe0\xd4\x03\x1a\x01t\x20\x88\x27\
                   \x28\xe0\xd4\x03\x32\x05a int\x3a\x01k";
    assert_eq!(check(&spec, None).unwrap().spec, golden);

    let mark = |offset| Some(RecordMark { offset, arrival_s: 1 });
    let query = QueryProgress {
        counts: Some(Counts::default()),
        results: 2,
        version: 3,
        shards: vec![QueryShard { index: 1, created_s: 2, read: mark(3), oldest_open: mark(4), pending: mark(5) }],
        finished: vec![5],
        frontier_ms: 6,
        watermark_ms: Some(7),
        closed_ms: Some(8),
        step: 9,
        pending: Some(PendingStep { id: 1, closed_ms: Some(2) }),
        ..QueryProgress::default()
    };
    let golden = b"\x1a\x2f\n\x00\x10\x02\x18\x03\"\x16\x08\x01\x10\x02\x1a\x04\x08\x03\x10\x01\"\x04\x08\x04\x10\x01\
                   \x2a\x04\x08\x05\x10\x01\x2a\x01\x05\x30\x06\x38\x07\x40\x08\x48\x09\x52\x04\x08\x01\x10\x02";
    assert_eq!(Progress::decode(&golden[..]).unwrap(), Progress { query: Some(query), ..Progress::default() });

    let warned = QueryProgress { warnings: vec!["w".into()], rules: 1, ..QueryProgress::default() };
    assert_eq!(QueryProgress::decode(&b"\x5a\x01w\x60\x01"[..]).unwrap(), warned);
}

#[test]
fn schemas_joins_replays_and_dashboards_keep_their_bytes() {
    let declared = Some(DeclaredSchema { version: 1, declaration: "d".into() });
    let delivery = Delivery { declared: declared.clone(), ..Delivery::default() };
    assert_eq!(delivery.encode_to_vec(), b"\x9a\x03\x05\x08\x01\x12\x01d");
    let joined =
        JoinedStream { stream: "j".into(), time_field: "t".into(), declared: declared.clone(), schema: "s".into() };
    let query =
        Query { declared, joined: Some(joined), references: vec!["r".into()], replay_until_ms: 2, ..Query::default() };
    let golden = b"\x52\x05\x08\x01\x12\x01d\x5a\x10\n\x01j\x12\x01t\x1a\x05\x08\x01\x12\x01d\"\x01s\x62\x01r\x68\x02";
    assert_eq!(query.encode_to_vec(), golden);

    let references = vec![ReferenceMark { name: "r".into(), version: 1, revision: 2 }];
    let progress = QueryProgress { replayed: Some(Counts::default()), references, ..QueryProgress::default() };
    assert_eq!(progress.encode_to_vec(), b"\x72\x00\x7a\x07\n\x01r\x10\x01\x18\x02");

    let golden = r#"{"braid_dashboard":1,"range_s":60,"charts":[{"title":"t","kind":"line","sql":"FROM s"}]}"#;
    assert_eq!(serde_json::to_string(&Dashboard::parse(golden.as_bytes()).unwrap()).unwrap(), golden);
}

#[test]
fn lookbacks_sessions_zones_and_ends_keep_their_bytes_and_need_their_level() {
    let session = Some(braid_pipeline::Session { gap_ms: 1, key_field: "k".into() });
    let window = Window { time_zone: "z".into(), lookback: true, session, ..Window::default() };
    let spec = Query { window: Some(window), end_ms: Some(8), backfill: true, ..Query::default() };
    assert_eq!(spec.encode_to_vec(), b"\x2a\x0c\x32\x01z\x38\x01\x42\x05\x08\x01\x12\x01k\x40\x08\x48\x01");
    assert!(QueryProgress::decode(&b"\x68\x01"[..]).unwrap().is_complete);

    let level = |spec: Query| check(&spec, None).map(|checked| Kind::named("query").unwrap().level(&checked.spec).0);
    for (spec, expected) in [
        (per_minute(|_| ()), Ok(7)),
        (per_minute(|window| window.lookback = true), Ok(12)),
        (per_minute(|window| window.time_zone = "Asia/Kolkata".into()), Ok(12)),
        (Query { backfill: true, start_ms: Some(0), ..per_minute(|_| ()) }, Ok(12)),
        (Query { sees_metadata: true, ..per_minute(|_| ()) }, Ok(22)),
        (Query { backfill: true, ..per_minute(|_| ()) }, Err("end_ms")),
        (Query { end_ms: Some(7), ..per_minute(|_| ()) }, Err("end_ms")),
        (per_minute(|window| window.time_zone = "Mars".into()), Err("time_zone")),
        (per_minute(|window| (window.time_zone, window.size_ms) = ("Asia/Kolkata".into(), 7_000)), Err("time_zone")),
        (per_minute(|window| (window.lookback, window.hop_ms) = (true, Some(1_000))), Err("hop_ms")),
        (per_minute(|window| window.session = Some(Default::default())), Err("gap_ms")),
    ] {
        assert_eq!(level(spec.clone()).map_err(|error| error.field), expected, "{spec:?}");
    }
}

#[test]
fn a_stored_failure_keeps_its_bytes() {
    let golden = concat!(
        r#"{"resource":"u","batch":"s0-1-2-3","errorOutputType":"processing-failed","errorCode":"C","errorMessage":"m","#,
        r#""attemptsMade":1,"arrivalTimestamp":2,"attemptEndingTimestamp":3,"shardId":"shardId-000000000000","#,
        r#""sequenceNumber":"4","subSequenceNumber":5,"output":6,"partitionKey":"k","rawData":"aGk=","lambdaArn":"a"}"#
    );
    let failure: Failure = serde_json::from_str(golden).unwrap();
    assert_eq!((failure.data().unwrap(), failure.details.len()), (b"hi".to_vec(), 1));
    assert_eq!(failure.to_json(), golden.as_bytes());
}
