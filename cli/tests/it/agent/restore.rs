//! The cluster is restored from a backup that lacks some of the lines.

use serde_json::json;

use super::host::{Host, lines};
use crate::backup::restoring::restore_in_place;

#[tokio::test]
async fn a_restore_is_a_gap_whether_or_not_the_agent_runs() {
    let mut host = Host::new(1, json!({})).await;
    let backups = host.path("backups").display().to_string();
    let gap = (Some(4), "gap".to_owned());
    let acknowledge = |host: &Host, files: &[&str]| {
        host.command(&[&["acknowledge"], files].concat()).output().unwrap().status.code().unwrap()
    };
    host.append("app.log", lines(0..10));
    host.start();
    host.sent();
    host.braid(&["backup", "create", &backups]);
    host.append("app.log", lines(10..20));
    host.sent();

    restore_in_place(&mut host.cluster, &backups).await;
    host.append("app.log", lines(20..30));
    host.wait_for_metric("stored_records_total", 30.0);
    host.wait_for_metric("open_gaps", 1.0);
    assert_eq!(host.log().matches("a restore loses").count(), 1, "{}", host.log());
    assert_eq!(host.records("s").concat(), lines(0..10) + &lines(20..30));
    host.logrotate("create");
    host.wait_until("the rotated file is a gap", || host.status("app.log.1") == gap);
    assert_eq!(acknowledge(&host, &["app.log.1"]), 3, "one file does not stand for the flow");
    assert_eq!(acknowledge(&host, &[]), 0);
    host.sent();
    host.wait_for_metric("open_gaps", 0.0);

    // Only the command can notice this one.
    host.stop();
    restore_in_place(&mut host.cluster, &backups).await;
    host.wait_until("the cluster answers", || host.status("app.log.1") == gap);
    host.wait_until("the gap is accepted", || acknowledge(&host, &[]) == 0 && host.status("app.log.1").0 == Some(0));
    host.start();
    host.append("app.log", lines(30..40));
    assert_eq!(host.sent().concat(), lines(0..10) + &lines(30..40));

    // Without a cluster, the checkpoint answers.
    host.stop();
    (0..3).for_each(|node| host.cluster.kill(node));
    let output = host.command(&["status"]).output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains("can't ask"), "{output:?}");
}

#[tokio::test]
async fn a_stream_that_comes_late_is_no_gap_but_one_that_a_restore_removes_is() {
    let mut host = Host::new(1, json!({})).await;
    let backups = host.path("backups").display().to_string();
    host.braid(&["stream", "delete", "s", "--yes"]);
    host.braid(&["backup", "create", &backups]);
    host.append("app.log", lines(0..10));
    host.start();
    host.wait_until("the agent misses its stream", || host.log().contains("can't send to stream"));
    let create = || host.cluster.braid(&["stream", "create", "s"]).output().unwrap();
    host.wait_until("the name is free again", || create().status.success());
    assert_eq!(host.sent().concat(), lines(0..10));

    host.stop();
    restore_in_place(&mut host.cluster, &backups).await;
    host.wait_until("the file is a gap", || host.status("app.log") == (Some(4), "gap".to_owned()));
}
