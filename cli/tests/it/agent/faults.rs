//! Kills, outages, and checkpoints that are shared, cloned, corrupt or out of date.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::json;

use super::host::{Host, lines};

fn batches(host: &Host, extension: &str) -> Vec<PathBuf> {
    let entries = |directory| fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    let files = entries(host.path("agent.checkpoint")).flat_map(entries);
    files.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// Leaves the agent dead, with `text` in its checkpoint and not in the stream.
pub async fn kill_with_pending(host: &mut Host, text: &str) {
    (0..3).for_each(|node| host.cluster.kill(node));
    host.start();
    host.append("app.log", text);
    host.wait_for_metric("pending_records", text.lines().count() as f64);
    assert_eq!(host.status("app.log"), (Some(4), "unsent".into()));
    host.kill();
    host.cluster.start_all().await;
}

#[tokio::test]
async fn logrotate_kills_and_a_split_leave_each_line_once() {
    let mut host = Host::new(2, json!({"maxBufferSizeRecords": 100})).await;
    let mut kills_in_flight = 0;
    for (round, mode) in (0..12).zip(["create", "copytruncate", "nocreate"].iter().cycle()) {
        host.start();
        let before = host.metric("stored_records_total");
        for part in 0..3 {
            host.append("app.log", lines(round * 600 + part * 200..round * 600 + part * 200 + 200));
            if part == round % 3 {
                host.logrotate(&format!("{mode}, compress, delaycompress"));
            }
        }
        if round == 5 {
            host.braid(&["shard", "split", "s", "0"]);
        }
        let metric = if round % 2 == 0 { "pending_records" } else { "stored_records_total" };
        host.wait_until("it sends", || host.metric(metric) > 0.0 || host.metric("stored_records_total") > before);
        std::thread::sleep(Duration::from_millis(u64::from(round) * 5)); // moves the kill through a batch
        host.kill();
        kills_in_flight += usize::from(!batches(&host, "pending").is_empty());
    }
    host.start();
    host.assert_once(&host.sent(), &lines(0..7_200));
    assert!(kills_in_flight > 0);
    host.stop();
    assert_eq!((batches(&host, "stored").len(), batches(&host, "pending").len()), (1, 0));
}

#[tokio::test]
async fn logrotate_may_delete_files_during_an_outage() {
    let mut host = Host::new(2, json!({})).await;
    host.start();
    host.append("app.log", "first\n");
    host.sent();
    (0..3).for_each(|node| host.cluster.kill(node));
    // More than the journal takes, so that the last files are only held open.
    let text = |round: u32| lines(round * 20..round * 20 + 20).replace(' ', &" ".repeat(100_000));
    for round in 0..7 {
        host.append("app.log", text(round));
        host.wait_until("the file is open", || host.log().matches("reading").count() > round as usize);
        host.logrotate("nocreate, rotate 0");
    }
    host.wait_until("it stops reading", || host.metric("unread_bytes") > 0.0);
    host.cluster.start_all().await;
    host.wait_for_metric("stored_records_total", 141.0);
    let stored = String::from_utf8(host.braid(&["get", "s", "--raw"])).unwrap();
    let stored: Vec<String> = stored.split_inclusive('\n').map(str::to_owned).collect();
    host.assert_once(&stored, &(0..7).map(text).fold("first\n".to_owned(), |all, text| all + &text));
}

#[tokio::test]
async fn refused_records_are_retried_and_the_log_says_why() {
    let mut host = Host::new(2, json!({})).await;
    host.start();
    host.append("app.log", lines(0..10));
    host.sent();
    host.braid(&["stream", "update", "s", "--only-producer", "billing"]);
    host.append("app.log", lines(10..1_000));
    host.wait_until("it names the cause", || host.log().contains("billing"));
    assert!(host.metric("errors_total") > 0.0);
    host.braid(&["stream", "update", "s", "--any-producer"]);
    host.assert_once(&host.sent(), &lines(0..1_000));
}

#[tokio::test]
async fn a_pending_batch_outlives_its_file_and_its_flow() {
    let mut host = Host::new(1, json!({})).await;
    kill_with_pending(&mut host, "a,b\n").await;
    fs::remove_file(host.path("app.log")).unwrap();
    host.configure(&[json!({"kinesisStream": "other", "dataProcessingOptions": [{"optionName": "ADDMETADATA"}]})]);
    host.start();
    host.wait_for_metric("stored_records_total", 1.0);
    assert_eq!(host.records("s"), ["a,b\n"]);

    host.append("app.log", "c\n");
    host.wait_until("it names the missing stream", || host.log().contains("there is no stream other"));
    host.braid(&["stream", "create", "other", "--shards", "1"]);
    host.sent();
    assert_eq!(host.records("other"), ["{\"metadata\":null,\"data\":\"c\"}\n"]);
}

#[tokio::test]
async fn clones_of_a_machine_store_their_common_batch_once_and_their_own_lines_all() {
    let mut host = Host::new(2, json!({})).await;
    kill_with_pending(&mut host, &lines(0..50)).await;
    // The clone has the same paths, so the two run one after the other.
    let copy = |from, to| Command::new("cp").arg("-a").args([host.path(from), host.path(to)]).status().unwrap();
    assert!(copy("agent.checkpoint", "image").success());
    host.append("app.log", lines(50..90));
    host.start();
    host.sent();
    host.kill();

    fs::remove_dir_all(host.path("agent.checkpoint")).unwrap();
    fs::rename(host.path("image"), host.path("agent.checkpoint")).unwrap();
    fs::write(host.path("app.log"), lines(0..50) + &lines(90..100)).unwrap();
    host.start();
    host.assert_once(&host.sent(), &lines(0..100));
}

#[tokio::test]
async fn a_shared_or_corrupt_checkpoint_is_refused_and_a_lost_one_loses_nothing() {
    let mut host = Host::new(1, json!({})).await;
    let refusal = |host: &Host| {
        let output = host.command(&[]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    host.append("app.log", "a\n");
    host.start();
    host.sent();
    let (code, text) = refusal(&host);
    assert!(code == Some(4) && text.contains("another agent is running"), "{text}");
    host.stop();

    let stored = batches(&host, "stored").remove(0);
    let mut bytes = fs::read(&stored).unwrap();
    bytes[40] ^= 1;
    fs::write(&stored, bytes).unwrap();
    let (code, text) = refusal(&host);
    assert!(code == Some(2) && text.contains(stored.to_str().unwrap()) && text.contains("checksum"), "{text}");

    fs::remove_file(stored).unwrap();
    host.append("app.log", "b\n");
    host.start();
    let sent = host.sent();
    assert!(sent == ["a\n", "a\n", "b\n"], "{sent:?}, then {:?}; the log: {:?}", host.records("s"), host.log());
}

#[tokio::test]
async fn a_changed_pattern_keeps_the_positions() {
    let mut host = Host::new(1, json!({})).await;
    host.append("app.log", "a\n");
    host.append("other.log", "b\n");
    host.start();
    host.sent();
    host.stop();
    host.append("app.log", "c\n");
    host.configure(&[json!({"filePattern": "*.log"})]);
    host.start();
    host.assert_once(&host.sent(), "a\nb\nc\n");
    host.stop();

    host.configure(&[json!({"filePattern": "ap*.log"})]);
    host.append("other.log", "left out\n");
    for _ in 0..2 {
        host.start();
        assert_eq!(host.metric("files"), 1.0);
        host.stop();
    }
    host.assert_once(&host.sent(), "a\nb\nc\n");

    host.configure(&[json!({"filePattern": "a*.log"}), json!({"filePattern": "o*.log"})]);
    let output = host.command(&[]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("change one filePattern per start"), "{output:?}");
}
