//! After a restore: clients that were ahead of the backup, and the cluster's keys.

use std::path::Path;
use std::time::Duration;

use braid_client::{Checkpoint, Client, ConsumerOptions, Error, GroupOptions, PutRecord, Record};
use braid_jepsen::cluster::{BOUND, Cluster, KEY};
use braid_node::ClusterKeys;
use serde_json::json;

use super::{BINARY, braid};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_skips_new_records_and_a_wrong_cluster_key_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str| dir.path().join(name).display().to_string();
    let (id, secret) = KEY.split_once(':').expect("an access key");
    let credentials =
        format!("[[key]]\nid = {id:?}\nsecret = {secret:?}\naccount = \"000000000000\"\nuser = \"admin\"\n");
    let (backups, key_file, old_key) = (file("backups"), file("cluster.key"), ClusterKeys::create());
    std::fs::write(file("keys.toml"), credentials).expect("a file");
    std::fs::write(&key_file, &old_key).expect("a file");
    std::fs::write(file("import.txt"), "one\n").expect("a file");
    let import = ["put", "secret", "--key", "k", "--producer", "p", "--file", &file("import.txt")];
    let settings = format!(
        "disk_reserve_bytes = 0\ndata_groups = 2\nshards_per_group = 1\ncluster_key = {key_file:?}\ncredentials = {:?}",
        file("keys.toml")
    );

    let mut old = one_node(&settings);
    old.start_all().await;
    for (stream, shards) in [("input", "1"), ("output", "1"), ("secret", "1"), ("split", "2")] {
        run(&old, &["stream", "create", stream, "--shards", shards], 0);
    }
    run(&old, &["stream", "update", "secret", "--encrypt", "on"], 0);
    run(&old, &import, 0);
    run(&old, &["access", "user", "set", "ann", "--allow", "kinesis:*"], 0);
    run(&old, &["access", "role", "set", "web", "--allow", "kinesis:*"], 0);
    let access_key = run(&old, &["access", "key", "create", "ann"], 0);
    let client = old.client().await;
    put(&client, &["kept"]).await;
    assert_eq!(transform(&client, &client, "kept").await, ["kept"]);
    run(&old, &["backup", "create", &backups], 0);
    put(&client, &["lost 1", "lost 2"]).await;
    run(&old, &["shard", "split", "split", "1"], 0);
    let ahead = read(&client, "input", None).await.expect("records").1;
    let in_lost_shards = read(&client, "split", None).await.expect("no records").1;
    transform(&client, &client, "lost 2").await;

    let mut new = one_node(&settings);
    std::fs::write(&key_file, ClusterKeys::create()).expect("a file");
    restore_with_a_wrong_key(&mut new, &backups, access_key.split_once(':').expect("ID:SECRET").0).await;
    std::fs::write(&key_file, &old_key).expect("a file");
    new.kill(0);
    new.start_all().await;
    run(&new, &import, 0);
    assert_eq!(run(&new, &["get", "secret", "--lines"], 0), "one\n", "the new shard knows the producer's numbers");

    let restored = new.client().await;
    let status = restored.node_status(&new.endpoints()[0]).await.expect("the node's status");
    assert_eq!(status.details.expect("details").missing_cluster_key, None);
    put(&restored, &["new 1", "new 2", "new 3"]).await;
    assert_eq!(read(&restored, "input", Some(ahead)).await.expect("records").0, ["new 1", "new 2", "new 3"]);
    let refused = read(&restored, "split", Some(in_lost_shards)).await.expect_err("its shards are lost");
    assert!(refused.to_string().contains("a restore has lost"), "{refused}");
    // The old cluster's output is ahead of the restored input.
    assert_eq!(transform(&restored, &client, "new 3").await, ["kept", "lost 1", "lost 2", "new 1", "new 2", "new 3"]);
}

async fn restore_with_a_wrong_key(cluster: &mut Cluster, backups: &str, access_key: &str) {
    let config = cluster.config(0).display().to_string();
    let restore = |more: &[&str]| braid(&[&["restore", backups, "--config", &config], more].concat());
    let unusable = format!("encrypted streams (secret) and access keys ({access_key})");
    let (why, code) = restore(&[]).expect_err("the key is wrong");
    assert!(code == 4 && why.contains(&unusable), "{code}: {why}");
    let (why, _) = restore(&["--allow-missing-cluster-key", "--cluster", &"f".repeat(32)]).expect_err("an invented id");
    assert!(why.contains("was not printed by a restore"), "{why}");
    let report = restore(&["--allow-missing-cluster-key"]).expect("a restore");
    assert_eq!(report["access_keys"][0]["id"], access_key);
    let rights =
        json!([{ "kind": "role", "name": "000000000000/web" }, { "kind": "user", "name": "000000000000/ann" }]);
    assert_eq!(report["rights"], rights);
    cluster.start_all().await;
    assert!(run(cluster, &["doctor", "-o", "json"], 4).contains(&unusable));
    for command in ["get", "tail"] {
        assert!(run(cluster, &[command, "secret", "--from", "trim-horizon"], 4).contains("lacks the cluster's key"));
    }
}

pub fn one_node(settings: &str) -> Cluster {
    let dir = tempfile::tempdir().expect("a directory for the node");
    let data_dir = dir.path().join("data");
    Cluster::configure(Path::new(BINARY), settings, dir, vec![data_dir])
}

/// Runs `braid`, and checks its exit code. Returns its output, or its errors if it has none.
pub fn run(cluster: &Cluster, arguments: &[&str], code: i32) -> String {
    let output = cluster.braid(arguments).output().expect("braid runs");
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {output:?}");
    String::from_utf8(if output.stdout.is_empty() { output.stderr } else { output.stdout }).expect("text")
}

async fn put(client: &Client, texts: &[&'static str]) {
    let records = texts.iter().map(|text| PutRecord::new("k", *text)).collect();
    client.append("input", records, None).await.expect("the records are stored");
}

/// Reads to the tip.
pub async fn read(client: &Client, stream: &str, from: Option<Checkpoint>) -> Result<(Vec<String>, Checkpoint), Error> {
    let mut options = ConsumerOptions::default().until_tip(true);
    options.resume = from;
    let (mut consumer, mut texts) = (client.consumer(stream, options).await?, Vec::new());
    while let Some(batch) = consumer.next().await {
        texts.extend(batch?.records.iter().map(|record| String::from_utf8_lossy(&record.data).into_owned()));
    }
    Ok((texts, consumer.checkpoint()))
}

/// Copies the input of one cluster to the output of another until that ends with `last`. Returns the output.
async fn transform(from: &Client, to: &Client, last: &str) -> Vec<String> {
    let mut member = from.stream("input").group("copy", GroupOptions::default()).await.expect("it joins");
    let output = to.stream("output");
    let copied = async {
        loop {
            let texts = read(to, "output", None).await.expect("records").0;
            if texts.last().is_some_and(|text| text == last) {
                return texts;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let texts = tokio::select! {
        Err(error) = member.transform(&output, |record: &Record| Some(PutRecord::new("k", record.data.clone()))) => panic!("{error}"),
        texts = tokio::time::timeout(BOUND, copied) => texts.expect("the record is copied"),
    };
    member.leave().await;
    texts
}
