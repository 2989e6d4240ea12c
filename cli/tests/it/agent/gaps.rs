//! Files whose end the agent can't prove to have read, and those whose end it can.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::host::Host;

const XZ: &str = "compress, compresscmd xz, compressext .xz";

fn gaps(host: &Host) -> Vec<String> {
    host.settled()
        .into_iter()
        .filter(|(_, state)| state != "sent")
        .map(|(path, state)| format!("{state} {path}"))
        .collect()
}

#[tokio::test]
async fn logrotate_with_xz_and_other_unseen_ends_are_gaps_until_they_are_found_or_acknowledged() {
    let mut host = Host::new(1, json!({})).await;
    let logs = ["deleted", "ended", "hidden", "truncated", "unborn", "watched", "watched-xz", "xz"];
    let path = |log: &str| format!("{log}/app.log");
    let flows = |named: &str| logs.map(|log| json!({"filePattern": path(log), "rotatedDirectories": [named]}));
    host.configure(&flows("none"));
    logs.iter().chain(&["far"]).for_each(|directory| fs::create_dir(host.path(directory)).unwrap());
    logs.iter().filter(|log| **log != "unborn").for_each(|log| host.append(&path(log), format!("{log} 1\n")));
    host.start();
    host.sent();

    host.logrotate_files(&[host.path("ended/app.log")], "create");
    host.logrotate_files(&[host.path("watched-xz/app.log")], &format!("create, {XZ}"));
    fs::remove_file(host.path("watched/app.log")).unwrap();
    // An unfinished line is sent when its rotated file has been quiet for long enough.
    host.append("ended/app.log.1", "ended 2");
    host.wait_for_metric("stored_records_total", 8.0);
    host.wait_for_metric("files", 7.0);
    host.sent();
    host.stop();
    assert!(host.is_calm(), "{}", host.log());

    fs::remove_file(host.path("ended/app.log.1")).unwrap();
    assert_eq!(gaps(&host), [""; 0]);
    ["deleted", "hidden", "truncated", "unborn", "xz"]
        .iter()
        .for_each(|log| host.append(&path(log), format!("{log} 2\n")));
    fs::remove_file(host.path("deleted/app.log")).unwrap();
    fs::rename(host.path("hidden/app.log"), host.path("far/app.log.1")).unwrap();
    host.open("truncated/app.log").set_len(0).unwrap();
    host.logrotate_files(&[host.path("xz/app.log"), host.path("unborn/app.log")], &format!("create, {XZ}"));
    assert_eq!(host.status("deleted/app.log"), (Some(4), "unsent".into()), "before the agent has looked");

    host.start();
    let all = ["deleted/app.log", "hidden/app.log", "truncated/app.log", "unborn/app.log.1.xz", "xz/app.log"];
    assert_eq!(gaps(&host), all.map(|path| format!("gap {path}")), "{}", host.log());
    assert_eq!((host.metric("gaps_total"), host.log().matches("may be missing").count()), (5.0, 5));
    host.kill();
    assert_eq!(host.status("deleted/app.log"), (Some(4), "gap".into()));
    assert_eq!(host.command(&["status", "xz/app.log"]).output().unwrap().status.code(), Some(4));

    let acknowledge =
        |host: &Host, files: &[&str]| host.command(&["acknowledge"]).args(files).output().unwrap().status.code();
    assert_eq!([0, 1].map(|_| acknowledge(&host, &["deleted/app.log"])), [Some(0), Some(3)]);
    host.configure(&flows("../far"));
    // The second one was sent whole.
    let archives = ["xz", "watched-xz"].map(|log| host.path(&format!("{log}/app.log.1.xz")));
    assert!(Command::new("xz").arg("-d").args(archives).status().unwrap().success());
    host.start();
    host.wait_for_metric("stored_records_total", 2.0);
    assert_eq!(gaps(&host), ["gap truncated/app.log", "gap unborn/app.log.1.xz"], "{}", host.log());
    assert_eq!((host.metric("gaps_total"), host.metric("open_gaps")), (0.0, 2.0));
    assert_eq!(acknowledge(&host, &[]), Some(0));
    host.wait_for_metric("open_gaps", 0.0);
    let first = logs.iter().filter(|log| **log != "unborn").map(|log| format!("{log} 1\n"));
    host.assert_once(&host.sent(), &(first.collect::<String>() + "ended 2\nhidden 2\nxz 2\n"));

    host.stop();
    host.configure(&[&flows("../far")[..], &[json!({"filePattern": "misspelt/*.log"})]].concat());
    host.start();
    assert_eq!(gaps(&host), ["unreadable misspelt/*.log"]);
    assert!(host.log().contains("misspelt\" of a filePattern does not exist"), "{}", host.log());
}
