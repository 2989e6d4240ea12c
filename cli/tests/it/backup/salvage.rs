//! Killed nodes' directories become a backup, and that becomes a cluster.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use braid_client::PutRecord;
use braid_jepsen::cluster::{BOUND, Cluster};
use braid_jepsen::load::{Load, read_all, violations};
use braid_node::ClusterKeys;
use serde_json::{Value, json};

use super::continuing::{one_node, read, run};
use super::{BINARY, STREAM, braid};

const SETTINGS: &str =
    "disk_reserve_bytes = 0\ndata_groups = 2\nshards_per_group = 1\nthrottle = 'off'\nsegment_bytes = '32MiB'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_disk_of_three_becomes_a_cluster_and_two_have_every_acknowledged_record() {
    let mut old = Cluster::start(Path::new(BINARY), SETTINGS).await;
    let dirs = [1, 2].map(|node| file(&old, &format!("node-{node}")));
    run(&old, &["stream", "create", STREAM, "--shards", "2"], 0);
    let client = old.client().await;
    let load = Load::start(&client, STREAM, "w", 8, Duration::from_millis(5)).await;
    run(&old, &["shard", "split", STREAM, "0"], 0);
    assert_refused(salvage(&dirs[..1], &file(&old, "no"), &[]), 4, "a node is running");
    // Without node 2, node 1 must have all earlier entries before a group acknowledges another.
    old.kill(1);
    let began = Instant::now();
    old.serving(&[0, 2]).await;
    while read(&client, STREAM, None).await.unwrap().0.len() < 100 {
        assert!(began.elapsed() < BOUND, "the load makes no progress");
    }
    run(&old, &["stream", "create", "last", "--shards", "2"], 0);
    let writes = load.stop().await;
    [0, 2].into_iter().for_each(|node| old.kill(node));
    fs::remove_dir_all(file(&old, "node-3")).unwrap();

    let before = contents(Path::new(&dirs[0]));
    for (dirs, reach) in [(vec![dirs[0].clone()], "unknown"), (vec![dirs[1].clone(), dirs[0].clone()], "complete")] {
        let report = salvage(&dirs, &file(&old, reach), &[]).unwrap();
        assert_eq!(column(&report["groups"], "reach"), json!([reach, reach, reach]), "{report}");
        assert_eq!(report["complete"], reach == "complete");
        let new = restore(&file(&old, reach), SETTINGS).await;
        assert_eq!(violations(&writes, &read_all(&new.client().await, STREAM).await), [""; 0]);
        assert_refused(salvage(&dirs, &file(&old, reach), &[]), 4, "has backups");
    }
    assert_refused(salvage(&dirs, &file(&old, "node-1/backup"), &[]), 2, "inside the data directory");
    assert!(contents(Path::new(&dirs[0])) == before, "the directory has changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_catalog_or_groups_that_are_behind_or_lost_give_a_readable_cluster() {
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key, ClusterKeys::create()).unwrap();
    let settings = format!("{SETTINGS}\ncluster_key = {:?}", key.path());
    let mut old = one_node(&settings);
    old.start_all().await;
    for stream in ["split", "secret", "deleted"] {
        run(&old, &["stream", "create", stream, "--shards", "1"], 0);
    }
    run(&old, &["stream", "update", "secret", "--encrypt", "on"], 0);
    put(&old, &[("split", "a"), ("secret", "a"), ("deleted", "a")]).await;
    old.kill(0);
    let dirs @ [early, _] = &["early", "data"].map(|name| file(&old, name));
    copy(&old, "data", "early");
    old.start_all().await;
    run(&old, &["stream", "create", "new", "--shards", "2"], 0);
    run(&old, &["stream", "update", "secret", "--encrypt", "on"], 0);
    put(&old, &[("split", "b"), ("secret", "b"), ("new", "b")]).await;
    run(&old, &["stream", "delete", "deleted", "--yes"], 0);
    run(&old, &["shard", "split", "split", "0"], 0);
    put(&old, &[("split", "c")]).await;
    old.kill(0);
    // Each directory gets the other's catalog.
    rename(&old, &[("early/groups/0", "swap"), ("data/groups/0", "early/groups/0"), ("swap", "data/groups/0")]);

    let check = async |dirs: &[String], to: &str, lost_after: Value, streams: [(&str, &str); 3]| {
        let report = salvage(dirs, &file(&old, to), &[]).unwrap();
        assert_eq!(column(&report["shards"], "lost_after"), lost_after, "{report}");
        let mut new = restore(&file(&old, to), &settings).await;
        for (stream, records) in streams {
            put(&new, &[(stream, "z")]).await;
            assert_eq!(read(&new.client().await, stream, None).await.unwrap().0.concat(), records, "{to}: {stream}");
        }
        new.kill(0);
        assert_refused(salvage(&[early.clone(), file(&new, "data")], &file(&old, "no"), &[]), 4, "different clusters");
    };
    check(dirs, "both", json!([0, 0, 0, 0, 0, 0]), [("split", "abcz"), ("secret", "abz"), ("new", "bz")]).await;
    check(&dirs[1..], "behind", json!([0, 0, 0, 1, 0, 0]), [("split", "abcz"), ("secret", "az"), ("salvaged-4", "bz")])
        .await;
    check(&dirs[..1], "ahead", json!([1, 0, 0, 0, 0, 0]), [("split", "az"), ("secret", "az"), ("new", "z")]).await;
    [1, 2].iter().for_each(|group| fs::remove_dir_all(format!("{early}/groups/{group}")).unwrap());
    check(&dirs[..1], "lost", json!([2, 0, 0, 0, 0, 0]), [("split", "z"), ("secret", "z"), ("new", "z")]).await;
    let text = run(&old, &["node", "salvage", "--data-dir", early, "--to", &file(&old, "text")], 0);
    assert!(
        ["lost: no directory", "all: its Raft group is lost (2 later)", "may lack"]
            .iter()
            .all(|words| text.contains(words)),
        "{text}"
    );
    assert!(!text.contains("possibly the newest"), "{text}");
    fs::remove_dir_all(format!("{early}/groups/0")).unwrap();
    assert_refused(salvage(&dirs[..1], &file(&old, "no"), &[]), 4, "no directory has a usable catalog");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_side_of_corruption_is_salvaged_and_the_loss_is_reported() {
    let mut old = one_node(SETTINGS);
    old.start_all().await;
    run(&old, &["stream", "create", STREAM, "--shards", "1", "--compression", "off"], 0);
    let records: Vec<String> = (10..45).map(|number| number.to_string().repeat(500_000)).collect();
    put(&old, &Vec::from_iter(records.iter().map(|record| (STREAM, record.as_str())))).await;
    let (log, began) = (PathBuf::from(file(&old, "data/groups/1")), Instant::now());
    while !log.join("checkpoint-000000000002").exists() {
        assert!(began.elapsed() < BOUND, "the second segment gets no checkpoint");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    old.kill(0);
    // In the third record, and after the last one.
    for segment in ["segment-000000000001", "segment-000000000002"] {
        fs::File::options().write(true).open(log.join(segment)).unwrap().write_all_at(b"x", 2_500_000).unwrap();
    }
    for (flags, kept, reach) in [(&[][..], 33..35, "unknown"), (&["--before-gaps"], 0..2, "cut")] {
        let report = salvage(&[file(&old, "data")], &file(&old, reach), flags).unwrap();
        let (shard, notes) = (&report["shards"][0], report["notes"].to_string());
        assert!(shard["lost_before"] == kept.start && shard["records"] == 2, "{report}");
        assert!(report["groups"][1]["reach"] == reach && shard["may_lack_later"] == true, "{report}");
        assert!(notes.contains("01 is corrupt at byte") && notes.contains("02 has a torn tail"), "{notes}");
        let mut new = restore(&file(&old, reach), SETTINGS).await;
        assert!(read(&new.client().await, STREAM, None).await.unwrap().0 == records[kept]);
        // A log that begins with a checkpoint and a trim has lost nothing.
        new.kill(0);
        let report = salvage(&[file(&new, "data")], &file(&new, "again"), &[]).unwrap();
        assert!(report["complete"] == true && report["shards"][0]["records"] == 2, "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_shard_is_readable_whichever_group_is_behind_or_lost() {
    let mut old = one_node(SETTINGS);
    old.start_all().await;
    run(&old, &["stream", "create", STREAM, "--shards", "1"], 0);
    put(&old, &[(STREAM, "a")]).await;
    old.kill(0);
    copy(&old, "data/groups/1", "early");
    old.start_all().await;
    put(&old, &[(STREAM, "b")]).await;
    run(&old, &["shard", "move", STREAM, "0", "--to-group", "2"], 0);
    put(&old, &[(STREAM, "c")]).await;
    old.kill(0);
    let check = async |flags: &[&str], records: &str, missing: Value| {
        let report = salvage(&[file(&old, "data")], &file(&old, records), flags).unwrap();
        assert_eq!(
            json!(["lost_before", "lost_after", "may_lack_later"].map(|key| &report["shards"][0][key])),
            missing,
            "{report}"
        );
        let new = restore(&file(&old, records), SETTINGS).await;
        put(&new, &[(STREAM, "z")]).await;
        assert_eq!(read(&new.client().await, STREAM, None).await.unwrap().0.concat(), records);
    };
    check(&[], "abcz", json!([0, 0, false])).await;
    rename(&old, &[("data/groups/2", "target")]);
    check(&[], "abz", json!([0, 0, true])).await;
    rename(&old, &[("target", "data/groups/2"), ("data/groups/1", "source"), ("early", "data/groups/1")]);
    check(&[], "cz", json!([2, 0, false])).await;
    check(&["--before-gaps"], "az", json!([0, 2, false])).await;
}

fn salvage(dirs: &[String], to: &str, flags: &[&str]) -> Result<Value, (String, i32)> {
    let dirs: Vec<&str> = dirs.iter().flat_map(|dir| ["--data-dir", dir]).collect();
    braid(&[&["node", "salvage", "--to", to], &dirs[..], flags].concat())
}

fn assert_refused(result: Result<Value, (String, i32)>, code: i32, words: &str) {
    assert!(result.as_ref().is_err_and(|error| error.1 == code && error.0.contains(words)), "{result:?}");
}

pub async fn restore(backup: &str, settings: &str) -> Cluster {
    let mut cluster = one_node(settings);
    braid(&["restore", backup, "--config", &file(&cluster, "node-1.toml")]).unwrap();
    cluster.start_all().await;
    cluster
}

pub async fn put(cluster: &Cluster, records: &[(&str, &str)]) {
    let client = cluster.client().await;
    for (stream, text) in records {
        client.append(stream, vec![PutRecord::new("k", text.to_string())], None).await.unwrap();
    }
}

/// A path in the cluster's temporary directory.
pub fn file(cluster: &Cluster, name: &str) -> String {
    cluster.config(0).with_file_name(name).display().to_string()
}

pub fn copy(cluster: &Cluster, from: &str, to: &str) {
    assert!(Command::new("cp").args(["-r", &file(cluster, from), &file(cluster, to)]).status().unwrap().success());
}

pub fn rename(cluster: &Cluster, names: &[(&str, &str)]) {
    names.iter().for_each(|(from, to)| fs::rename(file(cluster, from), file(cluster, to)).unwrap());
}

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

fn contents(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let modified = path.metadata().unwrap().modified().unwrap();
    if path.is_file() {
        return [(path.into(), (modified, fs::read(path).unwrap()))].into();
    }
    let below = fs::read_dir(path).unwrap().flat_map(|entry| contents(&entry.unwrap().path()));
    below.chain([(path.into(), (modified, Vec::new()))]).collect()
}
