//! What `tail --group` and a member commit, and two members with one name.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

use braid_client::{Client, ErrorKind, GroupOptions, ProducerOptions, PutRecord, StreamSettings};
use braid_jepsen::cluster::{BOUND, Cluster};
use serde_json::Value;
use tokio::time::timeout;

use super::put;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_delivered_records_are_committed_and_by_one_process() {
    let cluster =
        Cluster::start(Path::new(env!("CARGO_BIN_EXE_braid")), "disk_reserve_bytes = 0\ndata_groups = 1").await;
    let client = cluster.client().await;
    client.create_and_wait_active("s", 1, StreamSettings::default()).await.expect("a stream");
    put(&client, 0, 100).await;
    a_limit_leaves_the_rest(&cluster).await;
    a_closed_pipe_ends_tail_and_loses_nothing(&cluster, &client).await;
    the_newer_process_fences_the_older(&cluster, &client).await;
    an_aggregate_is_committed_whole(&client).await;
}

fn tail(cluster: &Cluster, arguments: &[&str]) -> Child {
    let mut command = cluster.braid(&["tail", "s", "--from", "trim-horizon", "--lines"]);
    command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("braid runs")
}

/// Waits for the process to exit, and only then reads its output.
async fn exited(mut child: Child) -> Output {
    let start = Instant::now();
    while child.try_wait().expect("our own child").is_none() {
        if start.elapsed() > BOUND {
            child.kill().expect("our own child");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    child.wait_with_output().expect("our own child")
}

async fn committed(client: &Client, stream: &str, group: &str) -> Option<u64> {
    let groups = client.consumer_groups(stream, Some(group)).await.expect("the group");
    groups[0].shards[0].processed.map(|number| number.offset.0)
}

async fn a_limit_leaves_the_rest(cluster: &Cluster) {
    let two = ["--group", "few", "-n", "2"];
    assert_eq!(tail(cluster, &two).wait_with_output().expect("it ends").stdout, b"0\n1\n");
    let lag = cluster.braid(&["group", "lag", "s", "few", "-o", "json"]).output().expect("braid runs");
    assert_eq!(serde_json::from_slice::<Value>(&lag.stdout).expect("the new group's lag")[0]["consumer"], "few");
    let filtered = exited(tail(cluster, &["--group", "few", "--key", "k7"])).await;
    assert_eq!(filtered.status.code(), Some(2), "{filtered:?}");
    assert_eq!(exited(tail(cluster, &two)).await.stdout, b"2\n3\n");
}

async fn a_closed_pipe_ends_tail_and_loses_nothing(cluster: &Cluster, client: &Client) {
    // As `head -3`, as a shell's `read`, a reader that takes everything, and plain `tail`.
    let group = ["--group", "piped"].as_slice();
    for (arguments, buffer, lines, offset) in
        [(group, 8_192, 3, None), (group, 1, 8, None), (group, 8_192, 100, Some(99)), (&[], 8_192, 3, Some(99))]
    {
        let mut child = tail(cluster, arguments);
        let pipe = BufReader::with_capacity(buffer, child.stdout.take().expect("a pipe"));
        assert!(pipe.lines().take(lines).map(Result::unwrap).eq((0..lines).map(|n| n.to_string())));
        assert_eq!(exited(child).await.status.code(), Some(0));
        assert_eq!(committed(client, "s", "piped").await, offset, "after {lines} lines");
    }
}

async fn the_newer_process_fences_the_older(cluster: &Cluster, client: &Client) {
    let mut older = tail(cluster, &["--group", "twins", "--member", "m"]);
    assert_eq!(BufReader::new(older.stdout.as_mut().expect("a pipe")).lines().take(100).count(), 100);
    let mut newer = client.stream("s").group("twins", GroupOptions::default().member("m")).await.expect("it joins");
    let older = exited(older).await;
    assert!(
        older.status.code() == Some(4) && String::from_utf8_lossy(&older.stderr).contains("member m is fenced"),
        "{older:?}"
    );
    put(client, 100, 101).await;
    while timeout(BOUND, newer.next())
        .await
        .expect("in time")
        .expect("records")
        .records
        .iter()
        .all(|record| record.data != "100")
    {}
    newer.done();
    newer.leave().await;
    assert_eq!(committed(client, "s", "twins").await, Some(100));
}

async fn an_aggregate_is_committed_whole(client: &Client) {
    client.create_and_wait_active("packed", 1, StreamSettings::default()).await.expect("a stream");
    let stream = client.stream("packed");
    for aggregate in [["a", "b"], ["c", "d"]] {
        let options = ProducerOptions::default().aggregate_bytes(Some(1_000)).linger(Duration::from_secs(10));
        let producer = stream.producer(options).await.expect("a producer");
        for record in aggregate.map(|data| PutRecord::new("k", data)) {
            drop(producer.reserve(&record).await.expect("room").put(record));
        }
        assert_eq!(producer.close().await.acked, 2);
    }
    for (processed, offset) in [(1, None), (2, Some(0)), (3, Some(0)), (4, Some(1))] {
        let group = format!("first-{processed}");
        let mut member = stream.group(&group, GroupOptions::default().deaggregate(true)).await.expect("it joins");
        for data in &["a", "b", "c", "d"][..processed] {
            let batch = timeout(BOUND, member.next()).await.expect("in time").expect("records");
            assert_eq!(batch.records[0].data, *data);
            member.done_up_to(&batch, 1).expect("the batch in progress");
            assert_eq!(member.done_up_to(&batch, 1).expect_err("no longer").kind(), ErrorKind::InvalidArgument);
        }
        member.leave().await;
        assert_eq!(committed(client, "packed", &group).await, offset, "after {processed} records");
    }
}
