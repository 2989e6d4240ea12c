//! What `braid put` makes of its input, and what `braid get` shows of it. All cases share one cluster.

use std::path::Path;

use braid_client::{ProducerOptions, PutRecord};
use braid_jepsen::cluster::{Cluster, KEY};
use serde_json::Value;

struct Shell {
    cluster: Cluster,
    dir: tempfile::TempDir,
}

impl Shell {
    /// Runs a command, checks its exit code, and returns stdout and stderr.
    #[track_caller]
    fn run(&self, code: i32, line: &str) -> String {
        let arguments: Vec<&str> = line.split(' ').collect();
        let output = self.cluster.braid(&arguments).current_dir(&self.dir).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
        printed
    }

    #[track_caller]
    fn put(&self, arguments: &str, content: &str, code: i32, expected: &str) {
        std::fs::write(self.dir.path().join("input"), content).unwrap();
        let printed = self.run(code, &format!("put {arguments} --file input"));
        assert!(printed.contains(expected), "{arguments}: {printed}");
    }

    fn sorted(&self, stream: &str) -> Vec<String> {
        sorted(&self.run(0, &format!("get {stream} --lines")))
    }
}

fn sorted(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(String::from).collect();
    lines.sort();
    lines
}

const OTHER: &str = "has stored other input";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_is_stored_as_meant_or_refused() {
    let binary = Path::new(env!("CARGO_BIN_EXE_braid"));
    let cluster =
        Cluster::start(binary, "disk_reserve_bytes = 0\ndata_groups = 3\nshards_per_group = 1\nthrottle = false").await;
    let shell = Shell { cluster, dir: tempfile::tempdir().unwrap() };
    every_skipped_line_is_verified_across_resharding(&shell);
    a_nightly_import_keeps_its_name(&shell);
    a_rerun_compares_headers_but_not_times_or_traces(&shell);
    partial_records_are_never_skipped(&shell);
    records_without_a_checksum_are_reported(&shell).await;
    saved_files_and_typed_times_are_understood(&shell);
    control_characters_are_escaped(&shell);
}

fn every_skipped_line_is_verified_across_resharding(shell: &Shell) {
    let lines = |count| (0..count).map(|n| format!("{{\"n\":{n}}}\n")).collect::<String>();
    let (put, text) = ("large --producer p", lines(6_000));
    shell.run(0, "stream create large --shards 3");
    shell.put(put, &text, 0, "0 stored before, 6000 acked");
    for change in ["scale large --shards 4", "scale large --shards 2"] {
        shell.run(0, change);
        for other in [lines(6_100).replace(":1000}", ":-100}"), format!("{{}}\n{text}"), lines(5_999)] {
            shell.put(put, &other, 4, OTHER);
        }
    }
    shell.put("large --producer p --key-field n", &text, 4, OTHER);
    shell.put("large --producer p --explicit-hash-key 1", &text, 4, OTHER);
    shell.put(put, &lines(6_100), 0, "6000 stored before, 100 acked");
    assert!(shell.sorted("large") == sorted(&lines(6_100)));
}

fn a_nightly_import_keeps_its_name(shell: &Shell) {
    shell.run(0, "stream create nightly --shards 2");
    shell.run(0, "stream update nightly --only-producer p");
    shell.put("nightly --producer p", "a\nb\n", 0, "2 acked");
    shell.put("nightly --producer p", "c\nd\ne\n", 4, "--input-number");
    shell.put("nightly --producer p --input-number 2", "c\n", 0, "0 stored before, 1 acked");
    shell.put("nightly --producer p --input-number 2", "c\nd\ne\n", 0, "1 stored before, 2 acked");
    shell.put("nightly --producer p --input-number 2", "x\nd\ne\n", 4, OTHER);
    shell.put("nightly --producer p", "a\nb\n", 4, "has moved on to input number 2");
    assert_eq!(shell.sorted("nightly"), ["a", "b", "c", "d", "e"]);
}

fn a_rerun_compares_headers_but_not_times_or_traces(shell: &Shell) {
    shell.run(0, "stream create headed");
    shell.put("headed --producer p --header tenant=acme", "a\nb\n", 0, "2 acked");
    shell.put("headed --producer p --header tenant=globex", "a\nb\n", 4, OTHER);
    shell.put("headed --producer p", "a\nb\n", 4, OTHER);
    let rerun = "headed --producer p --header tenant=acme --header traceparent=00 --producer-time now";
    shell.put(rerun, "a\nb\nc\n", 0, "2 stored before, 1 acked");
}

fn partial_records_are_never_skipped(shell: &Shell) {
    shell.run(0, "stream create parts");
    shell.put("parts --producer torn", "a\nb", 0, "2 acked");
    shell.put("parts --producer torn", "a\nbb\nx\n", 4, "--growing");
    shell.put("parts --producer log --growing", "c\nd", 0, "Line 2 is unfinished");
    shell.put("parts --producer log --growing", "c\ndd\n", 0, "1 stored before, 1 acked");
    shell.put("parts --producer long", &format!("e\n{}\ng\n", "x".repeat(1 << 20)), 4, "line 2: refused");
    shell.put("parts --producer long", "e\nf\ng\n", 0, "1 stored before, 2 acked");
    shell.put("parts --producer file --chunk-bytes 2", "hhii", 0, "2 acked");
    shell.put("parts --producer file --chunk-bytes 2", "hxii", 4, OTHER);
    shell.put("parts --producer file --chunk-bytes 2", "hhii", 0, "2 stored before, 0 acked");
    assert!(shell.run(4, "put parts --file /dev/zero").contains("--chunk-bytes"));
    assert!(shell.run(2, "put parts --file /dev/zero --chunk-bytes 2").contains("regular file"));
    assert_eq!(shell.sorted("parts"), ["a", "b", "c", "dd", "e", "f", "g", "hh", "ii"]);
}

async fn records_without_a_checksum_are_reported(shell: &Shell) {
    shell.run(0, "stream create older --shards 1");
    let options = ProducerOptions::default().exactly_once("p");
    let producer = shell.cluster.client().await.producer("older", options).await.unwrap();
    for (number, data) in [(1, "a"), (2, "b")] {
        producer.put(PutRecord::new(format!("line-{number}"), data).number(number)).await.unwrap();
    }
    shell.put("older --producer p", "x\ny\nz\n", 4, OTHER);
    shell.put("older --producer p", "a\nb\nc\n", 0, "2 stored before (1 unverified), 1 acked");
    assert_eq!(shell.sorted("older"), ["a", "b", "c"]);
}

fn saved_files_and_typed_times_are_understood(shell: &Shell) {
    shell.run(0, "stream create saved --shards 1 --retention 1.5h --write-rate 4MB");
    let sheet = "\u{feff}who;sum\r\nZoë;1,50\r\n";
    shell.put("saved --key-field who", sheet, 2, "--format csv");
    shell.put("saved --key-field who --format csv", sheet, 0, "1 acked");
    shell.put("saved --key-field who", "\u{feff}[\r\n {\"who\": 7}\r\n]", 0, "1 acked");
    let (row, element) = (r#"{"who":"Zoë","sum":"1,50"}"#, r#"{"who":7}"#);
    assert_eq!(shell.sorted("saved --key Zoë"), [row]);

    let shown = shell.run(0, "get saved --key 7");
    let time = shown.split(' ').next().unwrap();
    assert_eq!(shell.sorted(&format!("saved --since {time}")), [element]);
    assert_eq!(shell.sorted(&format!("saved --from {time}")), [element]);
    assert_eq!(shell.sorted(&format!("saved --from TRIM_HORIZON --until {time}")), [row]);
    shell.run(0, "tail saved --group g --from trim-horizon -n 2");
    shell.run(0, &format!("group reset saved g --from {time}"));
    assert!(shell.run(0, "tail saved --group g --lines -n 1").starts_with(element));

    std::fs::write(shell.dir.path().join("key"), format!("\u{feff}{KEY}\r\n")).unwrap();
    assert_eq!(shell.sorted("saved --key-file key"), [row, element]);
    assert!(shell.run(2, "get saved --key-file /dev/zero").contains("16 MiB"));
}

fn control_characters_are_escaped(shell: &Shell) {
    let controls = ['\x1b', '\u{9b}', '\u{202e}'];
    let text = String::from_iter(controls);
    shell.run(0, &format!("stream create controls --tag a={text}"));
    shell.run(0, &format!("put controls {text} --key {text}"));
    let (missing, wrong) = (format!("put controls --file {text}"), format!("get controls --since {text}"));
    for (code, line) in
        [(0, "stream list"), (0, "stream describe controls"), (0, "get controls"), (1, &missing), (2, &wrong)]
    {
        for format in ["table", "json"] {
            let printed = shell.run(code, &format!("{line} -o {format}"));
            assert!(!printed.contains(controls) && printed.contains("202e"), "{line:?}: {printed:?}");
        }
    }
    assert_eq!(shell.run(0, "get controls -o json").parse::<Value>().unwrap()["data"], text);
    assert_eq!(shell.run(0, "get controls --raw"), text, "a pipe gets the bytes");
}
