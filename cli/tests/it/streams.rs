//! The commands for streams, shards, consumers and records, with real nodes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use braid_client::SequenceNumber;
use braid_jepsen::cluster::{BOUND, Cluster, signal};
use rustix::process::Signal;
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");

/// However full the disk of the machine is that runs the test, the nodes don't mind.
const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 3";

fn braid(cluster: &Cluster, arguments: &[&str]) -> Output {
    cluster.braid(arguments).output().expect("the braid binary runs")
}

/// Runs a command that must succeed. Returns its only JSON document.
fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = braid(cluster, &[&["-o", "json"], arguments].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{arguments:?}: {e}: {output:?}"))
}

/// The exit code and what the command said.
fn refused(cluster: &Cluster, arguments: &[&str]) -> (Option<i32>, String) {
    let output = braid(cluster, arguments);
    (output.status.code(), String::from_utf8(output.stderr).expect("text"))
}

/// Checks that a document has the fields and types of the documented one. `null` stands for any type.
fn compare(documented: &Value, found: &Value, path: &str) {
    match (documented, found) {
        (Value::Null, _) | (_, Value::Null) => {}
        (Value::Object(expected), Value::Object(fields)) => {
            // The fields of some objects are data.
            if ["tags", "acked_by_shard"].iter().any(|it| path.ends_with(it)) {
                return;
            }
            let names = |it: &serde_json::Map<String, Value>| it.keys().cloned().collect::<BTreeSet<_>>();
            assert_eq!(names(expected), names(fields), "{path}");
            expected.iter().for_each(|(name, value)| compare(value, &fields[name], &format!("{path}.{name}")));
        }
        (Value::Array(expected), Value::Array(items)) => {
            let first = expected.first().zip(items.first());
            first.into_iter().for_each(|(expected, item)| compare(expected, item, &format!("{path}[0]")));
        }
        (expected, found) => {
            let kind = |it: &Value| (it.is_string(), it.is_number(), it.is_boolean());
            assert_eq!(kind(expected), kind(found), "{path}: documented {expected}, found {found}");
        }
    }
}

/// docs/reference/cli.md has an example of each command's JSON, with the command. Runs them in their order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_is_as_documented() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    let page = include_str!("../../../docs/reference/cli.md");
    let mut blocks = page.split("```json braid ").skip(1);
    let mut seen = 0;
    for block in &mut blocks {
        let (line, rest) = block.split_once('\n').expect("a line with the command");
        let documented = rest.split("```").next().expect("the document");
        let documented: Value = serde_json::from_str(documented).unwrap_or_else(|e| panic!("{line}: {e}"));
        let found = json(&cluster, &line.split_whitespace().collect::<Vec<_>>());
        compare(&documented, &found, line);
        if line == "get clicks --key traced" {
            let tailed = json(&cluster, &["tail", "clicks", "--key", "traced", "--since", "1h", "--limit", "1"]);
            assert_eq!(tailed, found, "tail prints a record as get does");
        }
        seen += 1;
    }
    assert!(seen >= 12, "only {seen} documents found");
    let error = braid(&cluster, &["-o", "json", "stream", "describe", "clikcs"]);
    let documented = page.split("```json error").nth(1).and_then(|it| it.split("```").next()).expect("an error");
    let error: Value = serde_json::from_slice(&error.stderr).expect("one JSON document");
    assert_eq!(error, serde_json::from_str::<Value>(documented).expect("JSON"), "the documented error, word by word");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_have_their_code_and_units_as_people_type_them() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    json(&cluster, &["stream", "create", "s"]);
    json(&cluster, &["stream", "create", "demand", "--on-demand"]);
    let rows: &[(&[&str], i32, &[&str])] = &[
        (
            &["stream", "update", "s", "--retention", "400d"],
            2,
            &["400d is not allowed: 1h to 7d", "retention_ceiling_hours"],
        ),
        (&["stream", "update", "s", "--autoscale", "3..5", "--retention", "400d"], 2, &["400d is not allowed"]),
        (&["stream", "create", "t", "--write-rate", "1B"], 2, &["1B per second is not allowed: 1KiB to 256MiB"]),
        (
            &["stream", "create", "t", "--write-rate", "900MiB"],
            2,
            &["900MiB per second is not allowed: 1KiB to 256MiB"],
        ),
        (&["stream", "create", "s"], 4, &["exists"]),
        (&["stream", "describe", "nobody"], 3, &["no stream nobody"]),
        (&["consumer", "lag", "s", "nobody"], 3, &["no consumer nobody"]),
        (&["group", "describe", "s", "nobody"], 3, &["no consumer group nobody", "braid group list s"]),
        (&["get", "s", "--shard", "88"], 3, &["no shard shardId-000000000088", "braid shard list s"]),
        (&["tail", "s", "--shard", "88"], 3, &["no shard shardId-000000000088", "braid shard list s"]),
        (&["safe-to-stop", "d"], 3, &["no node is in zone d", "a, b, c"]),
        (&["scale", "demand", "--shards", "6"], 4, &["on-demand mode", "--autoscale MIN..MAX"]),
        (&["shard", "split", "demand", "0"], 4, &["on-demand mode"]),
        (&["shard", "merge", "demand", "0", "1"], 4, &["on-demand mode"]),
        (&["put", "s", "data", "--header", &format!("{}=1", "n".repeat(256))], 2, &["at most 255"]),
        // Sound arguments, but not possible now.
        (&["node", "remove", "1"], 4, &["node 1"]),
        (&["node", "drain", "1"], 4, &["node 1"]),
    ];
    for (arguments, code, words) in rows {
        let (found, said) = refused(&cluster, arguments);
        assert_eq!(found, Some(*code), "{arguments:?}: {said}");
        for word in *words {
            assert!(said.contains(word), "{arguments:?} should say {word:?}: {said}");
        }
        assert_eq!(said.matches("braid: ").count(), 1, "one prefix: {said}");
        assert!(!said.contains("{ ") && !said.contains("InvalidArgument"), "no debug output: {said}");
    }
    let described = json(&cluster, &["stream", "describe", "s"]);
    assert!(described["autoscale"].is_null(), "what was refused has changed nothing: {described}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_are_selected_tagged_and_deleted_only_if_the_user_agrees() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    json(&cluster, &["stream", "create", "web-clicks", "--tag", "team=web", "--tag", "env=test"]);
    json(&cluster, &["stream", "create", "audit", "--tag", "team=security"]);
    let names = |arguments: &[&str]| {
        let found = json(&cluster, &[&["stream", "list"], arguments].concat());
        let names =
            found.as_array().expect("a list").iter().map(|it| it["stream"].as_str().expect("a name").to_string());
        names.collect::<Vec<_>>()
    };
    assert_eq!(names(&[]), ["audit", "web-clicks"]);
    assert_eq!(names(&["--prefix", "web-"]), ["web-clicks"]);
    assert_eq!(names(&["--tag", "team"]), ["audit", "web-clicks"]);
    assert_eq!(names(&["--tag", "team=security", "--status", "active"]), ["audit"]);
    assert_eq!(names(&["--status", "deleting"]), Vec::<String>::new());
    // What a shell asks when the user presses Tab after `braid tail web`.
    let mut completion = Command::new(BINARY);
    completion.env("BRAID_ENDPOINT", cluster.endpoints().join(",")).env("BRAID_COMPLETE", "bash");
    completion.env("_CLAP_COMPLETE_INDEX", "2").args(["--", "braid", "tail", "web"]);
    let candidates = completion.output().expect("the braid binary runs");
    assert_eq!(String::from_utf8_lossy(&candidates.stdout).trim(), "web-clicks", "{candidates:?}");
    let tagged = json(&cluster, &["stream", "tag", "web-clicks", "env=production", "--remove", "team"]);
    assert_eq!(tagged["tags"], serde_json::json!({ "env": "production" }));
    json(&cluster, &["put", "audit", "a login", "--key", "me"]);
    let page = String::from_utf8(braid(&cluster, &["stream", "describe", "audit", "web-clicks"]).stdout).expect("text");
    for part in
        ["audit  ACTIVE", "PROVISIONED, 1 shard", "stream/audit", "team=security", " in 1 record,", "web-clicks  "]
    {
        assert!(page.contains(part), "no {part:?}: {page}");
    }

    // `script` runs a command on a terminal of its own.
    let on_terminal = |answer: &str| {
        let line = format!("{BINARY} --endpoint {} stream delete audit", cluster.endpoints().join(","));
        let asked = format!("printf '{answer}\\n' | script -qec '{line}' /dev/null");
        let output = Command::new("sh").args(["-c", &asked]).output().expect("sh and script run");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (code, said) = on_terminal("n");
    assert_eq!(code, Some(4), "{said}");
    assert!(said.contains("Stream audit: 1 open shard, about") && said.contains("[y/N]"), "{said}");
    assert_eq!(names(&["--prefix", "audit"]), ["audit"], "the user said no");
    let (code, said) = on_terminal("y");
    assert_eq!((code, names(&["--prefix", "audit"])), (Some(0), Vec::new()), "{said}");
    json(&cluster, &["stream", "delete", "web-clicks"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_generator_ends_in_time_and_says_what_it_could_not_put() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    json(&cluster, &["stream", "create", "s", "--write-records", "100"]);
    let begun = Instant::now();
    let output = braid(&cluster, &["-o", "json", "generate", "s", "--rate", "3000", "--duration", "5s"]);
    let took = begun.elapsed();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    let result: Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    let count = |name: &str| result[name].as_u64().expect("a number");
    assert!(count("not_put") > 10_000 && count("refused") + count("unknown") == 0, "{result}");
    assert_eq!(count("acked") + count("not_put"), 15_000, "{result}");
    assert!(took < Duration::from_secs(15), "5 s took {took:?}");
    let why = String::from_utf8(output.stderr).expect("text");
    assert!(why.contains("of 15000 records were not put"), "{why}");
}

/// Interrupts `arguments` with Ctrl-C once `ready` says so. Returns the output.
async fn interrupt(cluster: &Cluster, arguments: &[&str], ready: impl Fn() -> bool) -> Output {
    let child = cluster.braid(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("braid runs");
    let start = Instant::now();
    while !ready() {
        assert!(start.elapsed() < BOUND, "{arguments:?} has not begun");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    signal(child.id(), Signal::INT);
    child.wait_with_output().expect("it ends")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bench_reads_back_what_it_has_put_singly_or_in_whole_batches() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    let bench = ["bench", "--shards", "4", "--records-per-second", "400", "--warm-up", "1s", "--duration", "1s"];
    for more in [&[][..], &["--whole-batches", "--batch", "50"]] {
        let verified = &json(&cluster, &[&bench, more].concat())["verified"];
        assert!(verified["good"].as_u64() > Some(0), "{more:?}: {verified}");
        assert_eq!([&verified["missing"], &verified["wrong"]], [0, 0], "{more:?}");
    }
    json(&cluster, &["stream", "create", "existing", "--shards", "2"]);
    assert_eq!(json(&cluster, &[&bench[..], &["--stream", "existing"]].concat())["shards"], 2);
    let too_slow = braid(&cluster, &[&bench[..], &["--whole-batches"]].concat());
    assert_eq!(too_slow.status.code(), Some(2), "{too_slow:?}");
    assert!(String::from_utf8_lossy(&too_slow.stderr).contains("fills a batch of 2000 in 10s"), "{too_slow:?}");
    for (more, code, why) in [
        (&["--record-bytes", "1MiB"][..], 2, "exceeds the stream"),
        (&["--record-bytes", "1MiB", "--whole-batches", "--batch", "1"], 4, "exceeds the stream"),
        (&["--record-bytes", "1TiB"], 2, "no stream takes"),
    ] {
        let output = braid(&cluster, &[&bench, more].concat());
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(said.contains(why) && !said.contains("More shards"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_bench_leaves_no_stream_behind_and_a_put_says_what_is_stored() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    let streams = || json(&cluster, &["stream", "list"]).as_array().expect("a list").clone();
    let active = || streams().iter().any(|it| it["status"] == "ACTIVE");
    let output = interrupt(&cluster, &["bench", "--shards", "2", "--duration", "60s"], active).await;
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    let start = Instant::now();
    while !streams().is_empty() {
        assert!(start.elapsed() < BOUND, "{:?}", streams());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    json(&cluster, &["stream", "create", "s"]);
    let stored = || json(&cluster, &["stream", "describe", "s"])["records"].as_u64() > Some(0);
    let output = interrupt(&cluster, &["-o", "json", "generate", "s", "--rate", "50"], stored).await;
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    let result: Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    assert!(result["acked"].as_u64() > Some(0) && result["unknown"] == 0, "{result}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_has_one_writer_if_its_operator_says_so() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    json(&cluster, &["stream", "create", "ledger", "--shards", "2"]);
    let number = |value: &Value| value["sequence_number"].as_str().expect("a number").to_string();
    let first = number(&json(&cluster, &["put", "ledger", "1", "--key", "alice"]));
    let second = number(&json(&cluster, &["put", "ledger", "2", "--key", "alice", "--after", &first]));
    let (code, why) = refused(&cluster, &["put", "ledger", "late", "--key", "alice", "--after", &first]);
    assert!(
        code == Some(4) && why.contains(&second) && why.contains("try again after the last one"),
        "{code:?}: {why}"
    );

    let described = json(&cluster, &["stream", "update", "ledger", "--only-producer", "billing"]);
    assert_eq!(described["only_producer"], "billing");
    let (code, why) = refused(&cluster, &["put", "ledger", "stray", "--key", "alice"]);
    assert!(code == Some(4) && why.contains("from producer billing only"), "{code:?}: {why}");
    let (code, why) = refused(&cluster, &["put", "ledger", "--file", "Cargo.toml", "--producer", "other"]);
    assert!(code == Some(4) && why.contains("from producer billing only") && why.contains("--any-producer"), "{why}");
    json(&cluster, &["put", "ledger", "--file", "Cargo.toml", "--raw", "--key", "alice", "--producer", "billing"]);
    json(&cluster, &["stream", "update", "ledger", "--any-producer"]);
    json(&cluster, &["put", "ledger", "3", "--key", "alice"]);

    // A group passes over a record that it can't process, and goes on behind it.
    let read = |limit: &str| {
        let tail = ["tail", "ledger", "--group", "g", "--from", "trim-horizon", "--lines", "--limit", limit];
        let output = braid(&cluster, &tail);
        String::from_utf8(output.stdout).expect("text").lines().map(String::from).collect::<Vec<_>>()
    };
    let lines = std::fs::read_to_string("Cargo.toml").expect("a file").lines().count();
    assert_eq!(read(&(lines + 3).to_string()).len(), lines + 3);
    assert_eq!(json(&cluster, &["group", "reset", "ledger", "g", "--after", &second])["reset"], true);
    assert_eq!(read("1"), ["[package]"]);
    let record = SequenceNumber::parse(&first).expect("a sequence number");
    let start = SequenceNumber::beginning(record.created_s, record.shard_index).to_string();
    json(&cluster, &["group", "reset", "ledger", "g", "--after", &start]);
    assert_eq!(read("1"), ["1"], "the shard's starting number precedes its first record");
    let (code, why) = refused(&cluster, &["group", "reset", "ledger", "g", "--after", "7"]);
    assert!(code == Some(2) && why.contains("--after"), "{code:?}: {why}");
    assert_eq!(json(&cluster, &["group", "delete", "ledger", "g"])["deleted"], true);
}
