//! `braid sql` against real nodes and the real DuckDB.

mod quoting;
mod spellings;

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use braid_client::{Client, PutRecord};
use braid_jepsen::cluster::{BOUND, Cluster, command, signal};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

const BRAID: &str = env!("CARGO_BIN_EXE_braid");

/// A cluster, and a directory in which the command runs.
struct Scene {
    cluster: Cluster,
    client: Client,
    directory: TempDir,
}

impl Scene {
    async fn start() -> Scene {
        let cluster = Cluster::start(
            Path::new(BRAID),
            "disk_reserve_bytes = 0\ndata_groups = 3\nshards_per_group = 1\nthrottle = false",
        )
        .await;
        Scene { client: cluster.client().await, cluster, directory: tempfile::tempdir().unwrap() }
    }

    async fn create(&self, stream: &str, shards: u32, records: &[impl AsRef<[u8]>]) {
        self.client.stream(stream).create(shards, Default::default()).await.unwrap();
        self.put(stream, records).await;
    }

    /// A record's key is `k` and its index.
    async fn put(&self, stream: &str, records: &[impl AsRef<[u8]>]) {
        let producer = self.client.stream(stream).producer(Default::default()).await.unwrap();
        let mut acks = Vec::new();
        for (index, data) in records.iter().enumerate() {
            let record = PutRecord::new(format!("k{index}"), data.as_ref().to_vec());
            acks.push(producer.reserve(&record).await.unwrap().put(record));
        }
        for ack in acks {
            ack.await.unwrap();
        }
    }

    fn sql(&self, query: &str, flags: &[&str]) -> Output {
        self.cluster.braid(&["sql", query]).args(flags).current_dir(self.directory.path()).output().unwrap()
    }

    /// The rows and the warnings.
    fn json(&self, query: &str, flags: &[&str]) -> (Vec<Value>, Vec<Value>) {
        let output = self.sql(query, &[flags, &["-o", "json"]].concat());
        let parse = |text: &str| text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        (parse(&stdout(&output)), parse(&String::from_utf8_lossy(&output.stderr)))
    }

    /// The rows of a query without warnings.
    fn rows(&self, query: &str, flags: &[&str]) -> Value {
        let (rows, warnings) = self.json(query, flags);
        assert_eq!(warnings, [] as [Value; 0], "{query}");
        rows.into()
    }
}

#[track_caller]
fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(message), "{}: {stderr}", output.status);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "");
}

/// A query that needs no cluster.
fn offline(query: &str) -> Command {
    let mut braid = command(BRAID);
    braid.args(["sql", query]);
    braid
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_record_of_the_time_range_is_one_row_across_pages_and_splits() {
    let scene = Scene::start().await;
    let records = |ids: std::ops::Range<u64>| -> Vec<String> {
        ids.map(|id| json!({"id": id, "text": "x".repeat(2_000)}).to_string()).collect()
    };
    scene.create("page-views", 2, &records(0..2_000)).await;
    let stream = scene.client.stream("page-views");
    stream.split(stream.shards().await.unwrap()[0].id, None).await.unwrap();
    scene.put("page-views", &records(2_000..3_000)).await;

    let summary = r#"SELECT count(*) AS n, count(DISTINCT id) AS ids, count(DISTINCT _sequence_number) AS numbers,
        count(DISTINCT _shard) AS shards, max(len(text)) AS text FROM "page-views""#;
    assert_eq!(scene.rows(summary, &[]), json!([{"n": 3000, "ids": 3000, "numbers": 3000, "shards": 4, "text": 2000}]));

    let times = scene.rows(r#"SELECT epoch_ms(_arrival) AS ms FROM "page-views" ORDER BY 1"#, &[]);
    let times: Vec<u64> = times.as_array().unwrap().iter().map(|row| row["ms"].as_u64().unwrap()).collect();
    for (since, until) in [(times[1_000], times[2_500]), (times[2_000], times[2_999] + 1), (times[0] - 9, times[0])] {
        let flags = ["--since", &since.to_string(), "--until", &until.to_string()];
        let (rows, warnings) = scene.json(r#"SELECT count(id) AS n FROM "page-views""#, &flags);
        let expected = times.iter().filter(|ms| (since..until).contains(ms)).count();
        assert_eq!((rows, warnings), (vec![json!({"n": expected})], vec![]), "{since}..{until}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_join_with_each_other_and_with_files_in_every_format() {
    let scene = Scene::start().await;
    let readings = [r#"{"device":"a","temp":10}"#, r#"{"device":"a","temp":20.5}"#, r#"{"device":"b","temp":-3}"#];
    scene.create("sensors", 2, &readings).await;
    scene.create("owners", 1, &[r#"{"device":"a","owner":{"name":"Ann"}}"#, r#"{"device":"b"}"#]).await;
    let file = |name: &str| scene.directory.path().join(name);
    std::fs::write(file("rooms.csv"), "\u{feff}device,room\r\na,\"attic, left\"\r\nb,cellar\r\n").unwrap();

    let query = "SELECT room, owner.name, avg(temp) AS temp FROM sensors JOIN owners USING (device)
        JOIN 'rooms.csv' USING (device) GROUP BY ALL ORDER BY 1; -- by room";
    let rows =
        json!([{"room": "attic, left", "name": "Ann", "temp": 15.25}, {"room": "cellar", "name": null, "temp": -3.0}]);
    assert_eq!(scene.rows(query, &[]), rows);
    let table = "room         name   temp\nattic, left  Ann   15.25\ncellar       NULL   -3.0\n";
    assert_eq!(stdout(&scene.sql(query, &[])), table);
    assert_eq!(
        stdout(&scene.sql(query, &["--format", "csv"])),
        "room,name,temp\n\"attic, left\",Ann,15.25\ncellar,,-3.0\n"
    );
    for name in ["out.parquet", "out.csv", "out.jsonl"] {
        assert_eq!(scene.rows(query, &["--out", name])[0]["rows"], 2);
        assert_fails(&scene.sql("SELECT room::INT FROM 'rooms.csv'", &["--out", name]), 2, "attic");
        assert_eq!(scene.rows(&format!("FROM '{name}'"), &[]), rows, "{name}");
    }
    assert_eq!(std::fs::read_dir(file("")).unwrap().count(), 4);

    // Each of these reaches `temp` without naming it.
    for query in [
        "SELECT to_json(s) FROM sensors s",
        "SELECT sensors.to_json() FROM sensors",
        "SELECT #2 FROM sensors",
        "SELECT b FROM sensors t(a, b)",
        "SELECT COLUMNS('te.*') FROM sensors",
        "SELECT TEMP FROM sensors",
    ] {
        assert!(stdout(&scene.sql(query, &[])).contains("20.5"), "{query}");
    }
    assert_eq!(scene.rows("SELECT count(*) AS n FROM sensors a NATURAL JOIN sensors b", &[]), json!([{"n": 3}]));

    let unknown = scene.sql("SELECT 1,\n  tmep FROM sensors", &[]);
    assert_fails(&unknown, 2, "(line 2, column 3)\n  sensors has the fields \"device\", \"temp\"");
    assert_fails(&scene.sql("FROM 'missing.csv'", &[]), 3, "No file has that name either");
    scene.create("empty", 1, &[""; 0]).await;
    assert_eq!(scene.rows("SELECT count(*) AS n FROM empty", &[]), json!([{"n": 0}]));
    assert_fails(&scene.sql("SELECT temp FROM empty", &[]), 2, "empty has no JSON fields");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_does_not_fit_is_counted_and_what_is_unusual_is_kept() {
    let scene = Scene::start().await;
    let records: [&[u8]; 10] = [
        b"{\"n\":1,\"o\":{\"a\":1},\"l\":[1],\"s\":\"x\"}",
        b"\xef\xbb\xbf{\r\n \"n\": 9, \"n\": 2,\r\n \"o\": {\r\n \"b\": \"2026-01-31T13:00:00+01:00\"}, \"l\": [], \"s\": \"y\"}\n",
        b"{\"n\":\"7\",\"o\":3,\"l\":{},\"s\":[1]}",
        b"{\"n\":1e999,\"s\":\"\\ud800\"}",
        b"{\"n\":5,\"cut\":",
        b"[1]",
        b"",
        b"\xff\x00",
        b"{} {}",
        b"{}",
    ];
    scene.create("mixed", 1, &records).await;
    let (rows, warnings) = scene.json("SELECT * EXCLUDE (_shard, _sequence_number, _arrival) FROM mixed", &[]);
    let row = |key: &str, n, o, l, s| json!({"_key": key, "n": n, "o": o, "l": l, "s": s});
    let null = || Value::Null;
    let expected = [
        row("k0", json!(1), json!({"a": 1, "b": null}), json!([1]), json!("x")),
        row("k1", json!(2), json!({"a": null, "b": "2026-01-31 12:00:00+00"}), json!([]), json!("y")),
        row("k2", null(), null(), null(), json!("[1]")),
        row("k3", null(), null(), null(), null()),
        row("k9", null(), null(), null(), null()),
    ];
    assert_eq!(rows, expected);
    let counts = warnings.iter().map(|line| json!([line["warning"]["column"], line["warning"]["records"]]));
    assert_eq!(Value::from_iter(counts), json!([[null, 5], ["n", 2], ["o", 1], ["l", 1], ["s", 1]]));
    assert!(warnings[4].to_string().contains("does not fit VARCHAR (1 with a lone surrogate"), "{warnings:?}");

    let counted = scene.sql("SELECT count(*) FROM mixed", &[]);
    let warning = String::from_utf8(counted.stderr).unwrap();
    assert!(warning.starts_with("warning: mixed: left out 5 of 10 records"), "{warning}");
    let advice: Vec<&str> = warning.split_once("braid ").unwrap().1.split_whitespace().collect();
    assert_eq!(stdout(&scene.cluster.braid(&advice).arg("--raw").output().unwrap()), "{\"n\":5,\"cut\":");
    assert_fails(&scene.sql("SELECT count(*) FROM mixed", &["--strict"]), 1, "left out 5");
    let (kept, _) = scene.json("SELECT _data FROM mixed WHERE _key IN ('k5', 'k7')", &["--keep-non-json"]);
    assert_eq!(kept, [json!({"_data": "[1]"}), json!({"_data": "\u{fffd}\0"})]);

    let names = r#"{"t":1,"T":2,"_key":3,"":4,"a'\"\n.b":18446744073709551615,"none":null,"e":"\u001b[2J"}"#;
    scene.create("names", 1, &[names]).await;
    let expected = json!({"t": 1, "T_1": 2, "_key_1": 3, "_1": 4, "a'\"\n.b": u64::MAX, "none": null, "e": "\u{1b}[2J", "_key": "k0"});
    let (rows, warnings) = scene.json("SELECT * EXCLUDE (_shard, _sequence_number, _arrival) FROM names", &[]);
    assert_eq!(rows, [expected]);
    let warned = warnings.iter().map(|line| json!([line["warning"]["kind"], line["warning"]["column"]]));
    assert_eq!(Vec::from_iter(warned), [json!(["renamed", "T_1"])]);
    assert_fails(&scene.sql("SELECT t FROM names", &["--strict"]), 1, r#""T" of 1 of 1 records is the column "T_1""#);
    assert_eq!(stdout(&scene.sql("SELECT T_1, e FROM names", &[])), "T_1  e\n  2  \\u{1b}[2J\n");

    let put = ["put", "names", "{}", "--header=a=1", "--header=A=é", "--header=a=2", "--producer-time=2026-01-31"];
    stdout(&scene.cluster.braid(&put).output().unwrap());
    let query = "SELECT _headers, _headers['a'] AS a, _producer_time AS time FROM names ORDER BY _sequence_number";
    let traced = json!({"_headers": {"a": "2", "A": "é"}, "a": "2", "time": "2026-01-31 00:00:00+00"});
    assert_eq!(scene.rows(query, &[]), json!([{"_headers": {}, "a": null, "time": null}, traced]));
    scene.put("names", &[r#"{"_headers":7}"#]).await;
    assert_eq!(scene.rows("SELECT max(_headers) AS field FROM names", &[]), json!([{"field": 7}]));

    let wide = Value::from_iter((0..1_001).map(|index| (format!("f{index}"), index))).to_string();
    scene.create("truncated", 1, &[&wide[..wide.len() - 1], r#"{"T":0,"#, r#"{"t":1}"#, r#"{"T":2}"#]).await;
    let (rows, _) = scene.json("SELECT * EXCLUDE (_key, _shard, _sequence_number, _arrival) FROM truncated", &[]);
    assert_eq!(rows, [json!({"t": 1, "T_1": null}), json!({"t": null, "T_1": 2})]);
    scene.create("wide", 1, &[wide]).await;
    assert_fails(&scene.sql("FROM wide", &[]), 2, "more than 1000 different fields");
    assert_eq!(scene.rows("SELECT f999 FROM wide", &[]), json!([{"f999": 999}]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_is_right_or_comes_with_a_warning() {
    let scene = Scene::start().await;
    let warned = |query: &str| {
        let (rows, warnings) = scene.json(query, &[]);
        let warnings = warnings.iter().map(|line| json!([line["warning"]["kind"], line["warning"]["column"]]));
        (Value::from(rows), Value::from_iter(warnings))
    };
    let times = ["2026-10-25 00:20:00+00", "2026-10-25T02:10:00+0100", "2026-10-25T02:30:00+0200", "2026-10-25T00:40Z"];
    scene.create("times", 1, &[0, 1, 2, 3].map(|id| json!({"id": id, "t": times[id]}).to_string())).await;
    let since = "SELECT STREAM list(id ORDER BY t) AS ids FROM times WHERE t >= '2026-10-25T00:30:00Z'";
    assert_eq!(scene.rows(since, &["--strict"]), json!([{"ids": [2, 3, 1]}]));

    let weather = [
        r#"{"id":0,"wind":"9.2","zip":"007","o":{"n":9,"m":9}}"#,
        r#"{"id":1,"wind":"37.9","zip":"010","o":{"n":10,"m":10}}"#,
        r#"{"id":2,"wind":"NA","zip":"100","o":{"m":"n/a"}}"#,
    ];
    scene.create("weather", 2, &weather).await;
    for (expression, column) in [("wind", "wind"), ("o.m", "o.m"), ("o->>'n'", "o.n"), ("_data->>'id'", "id")] {
        let (_, warnings) = warned(&format!("SELECT max({expression}) FROM weather"));
        assert_eq!(warnings, json!([["text_order", column]]), "{expression}");
    }
    assert_fails(&scene.sql("SELECT id FROM weather ORDER BY wind", &["--strict"]), 1, r#"TRY_CAST("wind" AS DOUBLE)"#);
    let right =
        "SELECT max(TRY_CAST(wind AS DOUBLE)) AS wind, min(zip) AS zip, max(o.n) AS n FROM weather ORDER BY wind";
    assert_eq!(scene.rows(right, &["--strict"]), json!([{"wind": 37.9, "zip": "007", "n": 10}]));
    assert_fails(&scene.sql("SELECT avg(wind) FROM weather", &[]), 2, "avg(wind): No function matches");

    scene
        .create(
            "odd",
            1,
            &[r#"{"a":{"k":1,"k":2},"b":{"":1},"c":{"k":1,"K":2}}"#, r#"{"a":{"x":9},"b":{"x":9},"c":{"x":9}}"#],
        )
        .await;
    let (_, warnings) = warned("SELECT max(a.x), max(b.x), max(c.x) FROM odd");
    assert_eq!(warnings, json!([["text_order", "a.x"], ["text_order", "b.x"], ["text_order", "c.x"]]));

    scene.create("python", 1, &[r#"{"t":NaN,"l":[1,-Infinity],"h":5,"unread":NaN}"#]).await;
    let warnings = json!([["non_finite", "t"], ["non_finite", "l"]]);
    assert_eq!(warned("SELECT t, l, h FROM python"), (json!([{"t": null, "l": [1, null], "h": 5}]), warnings));

    let cards = [
        r#"{"iccid":89014103211118510721,"low":-9007199254740993,"exact":9007199254740992,"n":18446744073709551615}"#,
        r#"{"iccid":1,"low":0.5,"exact":0.5,"n":1}"#,
    ];
    scene.create("cards", 1, &cards).await;
    let (_, warnings) = warned("SELECT iccid, low, exact, n FROM cards");
    assert_eq!(warnings, json!([["rounded", "iccid"], ["rounded", "low"]]));
    for value in ["n", "[n]", r#"{'HUGEINT': 1, 'a "HUGEINT,': [{'id': n}]}"#] {
        let exported = scene.sql(&format!("SELECT {value} AS v FROM cards"), &["--out", "n.parquet"]);
        assert_fails(&exported, 2, "Parquet would round");
    }
    assert_eq!(scene.rows("SELECT sum(n) FROM cards WHERE n = 1", &["--out", "n.parquet"])[0]["rows"], 1);

    scene.create("sites", 1, &[r#"{"id":1,"site":"Oslo"}"#]).await;
    assert_eq!(
        scene.rows("SELECT site, wind FROM sites NATURAL JOIN weather", &[]),
        json!([{"site": "Oslo", "wind": "37.9"}])
    );
    let (_, warnings) = warned("SELECT sites._key FROM sites NATURAL JOIN weather");
    assert_eq!(warnings, json!([["natural_join", "_key"], ["natural_join", "_key"]]));
}

#[test]
fn mistakes_are_refused_before_the_cluster_is_asked() {
    for (query, flags, message) in [
        ("SELECT 1 FROM a WHERE WHERE", &[][..], "line 1, column 23"),
        ("FROM page-views", &[], "in double quotes"),
        ("DELETE FROM a", &[], "only a SELECT"),
        ("SHOW TABLES", &[], "braid stream list"),
        ("FROM a, \"A\"", &[], "the same name in SQL"),
        ("FROM a", &["--since", "1h", "--until", "2h"], "is not before"),
        ("SELECT 1", &["--since", "1h"], "the query reads none"),
        ("FROM a", &["--out", "a.txt"], "--out needs"),
        ("FROM a", &["-o", "json", "--format", "csv"], "only JSON"),
        ("FROM a", &["--memory", "1MiB"], "minimum"),
    ] {
        assert_fails(&offline(query).args(flags).output().unwrap(), 2, message);
    }
    let home = tempfile::tempdir().unwrap();
    let missing = offline("SELECT 1").env_clear().env("HOME", home.path()).output().unwrap();
    assert_fails(&missing, 1, "pipx install duckdb-cli==");
}

#[test]
fn a_query_spills_within_its_memory_limit_or_fails_with_it() {
    let sort =
        "SELECT count(*) AS n FROM (SELECT DISTINCT range, range::VARCHAR || repeat('x', 100) FROM range(1000000))";
    assert_eq!(stdout(&offline(sort).args(["--memory", "64MiB", "-ojson"]).output().unwrap()), "{\"n\":1000000}\n");
    let list = offline("SELECT len(list(range)) FROM range(100000000)").args(["--memory", "64MiB"]).output().unwrap();
    assert_fails(&list, 1, "memory limit of 64");
}

#[test]
fn a_saved_query_works_and_the_output_is_valid_json() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}-- a report\r\nSELECT 1/0 AS a,\r\n 1.50 AS b;\r\n").unwrap();
    let output = offline("-").arg("-ojson").stdin(file.reopen().unwrap()).output().unwrap();
    assert_eq!(stdout(&output), "{\"a\":\"Infinity\",\"b\":1.5}\n");
}

#[test]
fn a_stopped_query_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let entries = || std::fs::read_dir(&directory).unwrap().count();
    let mut braid = offline("SELECT sum(hash(range)) FROM range(1000000000000000)");
    let mut child = braid.env("TMPDIR", directory.path()).stderr(Stdio::null()).spawn().unwrap();
    let started = Instant::now();
    while entries() == 0 && started.elapsed() < BOUND {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(entries(), 1);
    signal(child.id(), Signal::TERM);
    assert_eq!((child.wait().unwrap().code(), entries()), (Some(130), 0));
}
