//! What a restore refuses and reports, and what clients that outlast it are told.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use braid_client::{ConsumerOptions, Position, Reason, ShardId};
use braid_jepsen::cluster::{BOUND, Cluster};
use braid_node::ClusterKeys;
use serde_json::{Value, json};

use super::continuing::{one_node, read, run};
use super::salvage::{file, put};
use super::{BINARY, braid};

const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 2";

/// Kills all nodes, restores them from the newest backup, and starts them at the same addresses.
pub async fn restore_in_place(cluster: &mut Cluster, backups: &str) {
    let nodes = 0..cluster.endpoints().len();
    nodes.clone().for_each(|node| cluster.kill(node));
    let mut id: Option<String> = None;
    for node in nodes {
        let config = cluster.config(node).display().to_string();
        let settings = fs::read_to_string(&config).unwrap();
        let data_dir = settings.lines().find_map(|line| line.strip_prefix("data_dir = ")).unwrap();
        fs::remove_dir_all(data_dir.trim_matches('"')).unwrap();
        let mut arguments = vec!["restore", backups, "--config", &config];
        arguments.extend(id.iter().flat_map(|id| ["--cluster", id]));
        id = braid(&arguments).unwrap()["cluster"].as_str().map(str::to_owned);
    }
    cluster.start_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_nodes_id_selects_its_backup_and_refuses_any_other() {
    let mut old = one_node(SETTINGS);
    old.start_all().await;
    let backups = file(&old, "backups");
    let back_up = |location: &str| {
        let created: Value =
            serde_json::from_str(&run(&old, &["backup", "create", location, "-o", "json"], 0)).unwrap();
        created["backup"].as_str().unwrap().to_owned()
    };
    run(&old, &["stream", "create", "s"], 0);
    put(&old, &[("s", "first")]).await;
    let first = back_up(&backups);

    let dir = tempfile::tempdir().unwrap();
    let data_dirs = Vec::from_iter((1..=3).map(|id| dir.path().join(format!("node-{id}"))));
    let mut new = Cluster::configure(Path::new(BINARY), SETTINGS, dir, data_dirs.clone());
    data_dirs.iter().for_each(|dir| fs::create_dir(dir.join("lost+found")).unwrap());
    let restore = |location: &str, node: usize, flags: &[&str]| {
        braid(&[&["restore", location, "--config", new.config(node).to_str().unwrap()], flags].concat())
    };
    let id = restore(&backups, 0, &[]).unwrap()["cluster"].as_str().unwrap().to_owned();
    put(&old, &[("s", "second")]).await;
    let second = back_up(&backups);
    let elsewhere = file(&old, "elsewhere");
    back_up(&elsewhere);

    let (why, code) = restore(&backups, 1, &["--cluster", &id, "--backup", &second]).unwrap_err();
    assert!(code == 4 && why.contains(&format!("was not restored from {second}")), "{code}: {why}");
    let (why, code) = restore(&elsewhere, 1, &["--cluster", &id]).unwrap_err();
    assert!(code == 4 && why.contains("lacks the backup that cluster"), "{code}: {why}");
    assert_eq!(restore(&backups, 1, &["--cluster", &id]).unwrap()["backup"], first);
    assert_eq!(restore(&backups, 2, &["--cluster", &id, "--backup", &first]).unwrap()["backup"], first);
    new.start_all().await;
    assert_eq!(read(&new.client().await, "s", None).await.unwrap().0, ["first"]);

    // An earlier release has printed this id.
    let other = one_node(SETTINGS);
    let earlier_id = format!("{}{}", &id[..20], "0".repeat(12));
    let config = file(&other, "node-1.toml");
    let output = other.braid(&["restore", &backups, "--config", &config, "--cluster", &earlier_id]).output().unwrap();
    let warning = format!("all nodes are restored from {second}");
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains(&warning), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("a new location, also in cron jobs"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_names_the_things_that_are_active_in_the_backup() {
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key, ClusterKeys::create()).unwrap();
    let settings = format!("{SETTINGS}\ncluster_key = {:?}", key.path());
    let mut old = one_node(&settings);
    old.start_all().await;
    let thing = |arguments: &[&str]| {
        let output = old.braid(&[&["thing"], arguments].concat()).current_dir(file(&old, "")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    for name in ["deleted", "pump", "revoked", "valve"] {
        thing(&["create", name]);
    }
    thing(&["revoke", "revoked"]);
    thing(&["delete", "deleted", "--yes"]);
    run(&old, &["cluster", "move-state", "--from-group", "1", "--to-group", "2", "--percent", "50"], 0);
    let backups = file(&old, "backups");
    run(&old, &["backup", "create", &backups], 0);

    let new = one_node(&settings);
    let things = &braid(&["restore", &backups, "--config", &file(&new, "node-1.toml")]).unwrap()["things"];
    assert_eq!(*things, json!(["pump", "valve"].map(|name| json!({ "name": name, "account": "000000000000" }))));
    let new = one_node(&settings);
    let text = run(&new, &["restore", &backups, "--config", &file(&new, "node-1.toml")], 0);
    assert!(text.contains("valve") && text.contains("braid thing revoke NAME"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_a_lost_shard_and_an_import_that_outlast_a_restore_say_so() {
    let mut cluster = one_node(SETTINGS);
    cluster.start_all().await;
    let backups = file(&cluster, "backups");
    run(&cluster, &["stream", "create", "s", "--shards", "1"], 0);
    run(&cluster, &["backup", "create", &backups], 0);
    run(&cluster, &["shard", "split", "s", "0"], 0);
    let client = cluster.client().await;
    let mut reader = client.consumer("s", ConsumerOptions::default().start(Position::Latest)).await.unwrap();
    let mut import = cluster.braid(&["put", "s", "--key", "k", "--producer", "p"]);
    let mut import = import.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = import.stdin.take().unwrap();
    input.write_all(b"lost\n").unwrap();
    let batch = tokio::time::timeout(BOUND, reader.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(batch.records[0].data, "lost");

    restore_in_place(&mut cluster, &backups).await;
    let ids = Vec::from_iter(cluster.client().await.list_shards("s").await.unwrap().iter().map(|shard| shard.id.0));
    assert!(ids.len() == 4 && ids[0] == 0 && ids[1] > 1_000_000, "{ids:?}");
    let error = tokio::time::timeout(BOUND, reader.next()).await.unwrap().unwrap().unwrap_err();
    assert!(
        error.reason() == Some(Reason::ShardNotFound) && error.to_string().contains("a restore has lost"),
        "{error}"
    );
    let positions = BTreeMap::from([(ShardId(1), Position::TrimHorizon)]);
    let options = ConsumerOptions::default().start(Position::Latest).positions(positions);
    let error = cluster.client().await.consumer("s", options).await.unwrap_err();
    assert!(error.to_string().contains("a restore has lost"), "{error}");

    input.write_all(b"kept\n").unwrap();
    drop(input);
    let output = import.wait_with_output().unwrap();
    let is_told = String::from_utf8_lossy(&output.stderr).contains("a restore loses");
    assert!(output.status.code() == Some(1) && is_told, "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_member_names_a_lost_object_and_goes_on_when_it_is_back() {
    let bucket = tempfile::tempdir().unwrap();
    let mut cluster = one_node(&format!("{SETTINGS}\nobject_store = 'file://{}'", bucket.path().display()));
    cluster.start_all().await;
    run(&cluster, &["stream", "create", "s", "--shards", "1", "--retention", "7d", "--local-retention", "0s"], 0);
    put(&cluster, &[("s", "first")]).await;
    until("an eviction", || {
        let stream: Value =
            serde_json::from_str(&run(&cluster, &["stream", "describe", "s", "-o", "json"], 0)).unwrap();
        stream["storage"]["complete"] == true && stream["storage"]["local_bytes"] == 0
    })
    .await;
    let children = |dir: &Path| Vec::from_iter(dir.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path()));
    let groups = children(bucket.path()).into_iter().flat_map(|cluster| children(&cluster));
    let object = groups.flat_map(|group| children(&group)).next().unwrap();
    fs::rename(&object, bucket.path().join("away")).unwrap();

    let errors = file(&cluster, "errors");
    let mut tail = cluster.braid(&["tail", "s", "--group", "g", "--from", "trim-horizon", "--lines", "-n", "1"]);
    let tail = tail.stdout(Stdio::piped()).stderr(fs::File::create(&errors).unwrap()).spawn().unwrap();
    let mut tail = Killed(tail);
    let key = object.strip_prefix(bucket.path()).unwrap().to_str().unwrap();
    until("the object is named", || fs::read_to_string(&errors).unwrap().contains(key)).await;
    fs::rename(bucket.path().join("away"), &object).unwrap();
    until("the member ends", || tail.0.try_wait().unwrap().is_some()).await;
    assert_eq!(std::io::read_to_string(tail.0.stdout.take().unwrap()).unwrap(), "first\n");
}

/// A process that does not outlive a failed test.
struct Killed(std::process::Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < BOUND, "waited in vain for: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
