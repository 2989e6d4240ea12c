//! Where a line is from: origin fields and keys, container logs, and CSV headers.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::faults::kill_with_pending;
use super::host::{Host, lines};

fn run(host: &Host, program: &str, arguments: &[&str]) {
    assert!(Command::new(program).current_dir(host.path("")).args(arguments).status().unwrap().success());
}

fn set_host_name(host: &Host, name: &str) {
    let mut config: Value = serde_json::from_slice(&fs::read(host.path("agent.json")).unwrap()).unwrap();
    config["hostName"] = name.into();
    fs::write(host.path("agent.json"), config.to_string()).unwrap();
}

/// The data of the records with this key, in order.
fn data_with_key(host: &Host, key: &str) -> String {
    let printed = String::from_utf8(host.braid(&["get", "s", "-o", "json"])).unwrap();
    let records = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    records
        .filter(|record| record["partition_key"] == key)
        .map(|record| record["data"].as_str().unwrap().to_owned())
        .collect()
}

fn sent_json(host: &Host) -> Vec<Value> {
    host.sent().iter().map(|record| serde_json::from_str(record).expect(record)).collect()
}

fn cri(entries: &[&str]) -> String {
    entries.iter().map(|entry| format!("2026-01-31T10:00:00.1Z {entry}\n")).collect()
}

#[tokio::test]
async fn a_resent_batch_keeps_its_keys_after_its_host_and_file_are_renamed() {
    let mut host = Host::new(8, json!({"partitionKeyOption": "ORIGIN"})).await;
    set_host_name(&host, "old");
    kill_with_pending(&mut host, &lines(0..100)).await;
    // The copy is the checkpoint of an agent that dies between storing the batch and noting that.
    run(&host, "cp", &["-a", "agent.checkpoint", "copy"]);
    host.start();
    host.sent();
    host.kill();
    fs::remove_dir_all(host.path("agent.checkpoint")).unwrap();
    run(&host, "mv", &["copy", "agent.checkpoint"]);

    host.append("app.log", lines(100..200));
    host.logrotate("create, compress");
    host.append("app.log", lines(200..300));
    set_host_name(&host, "new");
    host.start();
    host.assert_once(&host.sent(), &lines(0..300));
    let path = host.path("app.log").canonicalize().unwrap();
    assert_eq!(data_with_key(&host, &format!("old:{}", path.display())), lines(0..100));
    assert_eq!(data_with_key(&host, &format!("new:{}", path.display())), lines(100..300));
}

#[tokio::test]
async fn a_pods_line_is_joined_across_the_other_stream_a_kill_and_a_rotation() {
    let flow = json!({
        "filePattern": "containers/*.log", "containerLogs": true, "partialLineWaitMillis": 600_000,
        "partitionKeyOption": "ORIGIN", "partitionKeyFields": ["namespace", "pod"],
        "dataProcessingOptions": [{"optionName": "ADDMETADATA", "originFields": ["container", "pod_uid", "stream"]}],
    });
    let mut host = Host::new(2, flow).await;
    run(&host, "mkdir", &["-p", "containers", "pods/shop_web-1_ab-12/app"]);
    let (log, link) = ("pods/shop_web-1_ab-12/app/0.log", format!("containers/web-1_shop_app-{}.log", "c".repeat(64)));
    std::os::unix::fs::symlink(host.path(log), host.path(&link)).unwrap();
    host.append(log, cri(&["stdout P one ", "stderr F oops"]));
    host.start();
    host.wait_for_metric("stored_records_total", 1.0);
    assert_eq!(host.status(&link), (Some(4), "unsent".into()));
    host.kill();

    host.append(log, cri(&["stdout P two "]) + "garbage\n");
    let rotated = format!("{log}.20260131-120000");
    run(&host, "mv", &[log, &rotated]);
    run(&host, "gzip", &[&rotated]);
    host.append(log, cri(&["stdout F three"]));
    host.start();
    let expected = [(Some("stderr"), "oops"), (None, "garbage"), (Some("stdout"), "one two three")].map(
        |(stream, data)| json!({"metadata": {"container": "app", "pod_uid": "ab-12", "stream": stream}, "data": data}),
    );
    assert_eq!(sent_json(&host), expected);
    assert_eq!(data_with_key(&host, "shop:web-1").lines().count(), 3);
    assert!(host.log().contains("neither a CRI log entry"), "{}", host.log());
}

#[tokio::test]
async fn a_held_part_is_sent_when_its_wait_ends_or_its_option_or_flow_is_removed() {
    let waiting = |wait_ms| json!({"containerLogs": true, "partialLineWaitMillis": wait_ms});
    let other_flow = json!({"filePattern": "other.log", "kinesisStream": "other"});
    let mut host = Host::new(1, json!({})).await;
    for (round, next) in [waiting(50), json!({}), other_flow].into_iter().enumerate() {
        let entry =
            |stream, text| format!("{}\n", json!({"log": text, "stream": stream, "time": "2026-01-31T10:00:00Z"}));
        host.append("app.log", entry("stdout", format!("part {round}")) + &entry("stderr", format!("whole {round}\n")));
        for flow in [waiting(600_000), next] {
            host.configure(&[flow]);
            host.start();
            host.wait_for_metric("stored_records_total", 1.0);
            host.kill();
        }
    }
    host.configure(&[waiting(50)]);
    host.start();
    assert_eq!(host.sent().concat(), "whole 0\npart 0\nwhole 1\npart 1\nwhole 2\npart 2\n");
}

#[tokio::test]
async fn each_generation_has_its_own_header_also_after_a_restart_in_its_middle() {
    let csv = json!([{"optionName": "CSVTOJSON", "useHeader": true}]);
    let mut host = Host::new(1, json!({"initialPosition": "END_OF_FILE", "dataProcessingOptions": csv})).await;
    host.append("app.log", "\u{feff}Report;\r\nid;name\r\n0;skipped\r\n");
    host.start();
    host.append("app.log", "1;\"a\r\nb\"\r\n");
    host.wait_for_metric("stored_records_total", 1.0);
    host.kill();
    host.append("app.log", "2;c,d\r\n");
    host.logrotate("create, compress");
    host.append("app.log", "name,id\ne,3\n");
    host.start();
    host.wait_for_metric("stored_records_total", 2.0);
    host.logrotate("copytruncate, compress");
    host.append("app.log", "id\tname\n4\tf\n");
    host.wait_for_metric("stored_records_total", 3.0);

    host.logrotate("create, compress");
    host.append("app.log", "5,g\n");
    host.wait_until("it misses the header", || host.log().contains("(line 1) looks like data"));
    assert_eq!(host.status("app.log"), (Some(4), "unreadable".into()));
    fs::write(host.path("app.log"), "id,name\n5,g\n").unwrap();
    host.wait_for_metric("stored_records_total", 4.0);
    let records: Vec<Value> = host.records("s").iter().map(|record| serde_json::from_str(record).unwrap()).collect();
    let rows = [("1", "a\nb"), ("2", "c,d"), ("3", "e"), ("4", "f"), ("5", "g")];
    assert_eq!(records, rows.map(|(id, name)| json!({"id": id, "name": name})));
}
