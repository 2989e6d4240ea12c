//! The commands for tiered storage, and backups and salvages of it, in a directory and in SeaweedFS.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_jepsen::cluster::{BOUND, Cluster};
use serde_json::Value;

use super::braid;
use super::continuing::{one_node, read, run};
use super::s3::start_seaweedfs;
use super::salvage::{file, put, restore};

const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 2\nthrottle = 'off'\nsegment_bytes = '32MiB'";

fn json(cluster: &Cluster, command: &str, code: i32) -> Value {
    serde_json::from_str(&run(cluster, &Vec::from_iter(command.split(' ').chain(["-o", "json"])), code)).unwrap()
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < BOUND, "{what}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn start(settings: &str) -> Cluster {
    let mut cluster = one_node(settings);
    cluster.start_all().await;
    assert_eq!(json(&cluster, "stream create s --retention 7d --local-retention 0s", 0)["local_retention_ms"], 0);
    cluster
}

async fn put_and_evict(cluster: &Cluster, texts: &[&str]) {
    put(cluster, &Vec::from_iter(texts.iter().map(|text| ("s", *text)))).await;
    until("an eviction", || {
        let storage = &json(cluster, "stream describe s", 0)["storage"];
        storage["complete"] == true && storage["local_bytes"] == 0
    })
    .await;
}

async fn texts(cluster: &Cluster) -> Vec<String> {
    read(&cluster.client().await, "s", None).await.unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_the_evicted_records_and_shares_seaweedfs_with_the_old_one() {
    let ((_server, port), key) = (start_seaweedfs().await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&key, "braid:wrong").unwrap();
    let settings = format!(
        "{SETTINGS}\nobject_store = 's3://lake/tier é'\nobject_store_endpoint = 'http://127.0.0.1:{port}'\nobject_store_key_file = {:?}",
        key.path()
    );
    let old = start(&settings).await;
    let status = json(&old, "cluster storage", 0);
    assert!(status["tiered"] == false && status["errors"].to_string().contains("SignatureDoesNotMatch"), "{status}");
    let config = file(&old, "node-1.toml");
    let check = |url| braid(&["node", "--check", "--online", "--config", &config, "--object-store", url]);
    assert!(check("s3://lake/other").unwrap_err().0.contains("SignatureDoesNotMatch"));
    fs::write(&key, "\u{feff}braid:secret\r\n").unwrap();
    assert!(check("s3://lake/other").unwrap()["warnings"].to_string().contains("lacks this cluster's marker"));
    assert!(check("s3://missing").unwrap_err().0.contains("NoSuchBucket"));
    json(&old, "stream update s --compression off", 0);
    let large = Vec::from_iter((100..140).map(|number| number.to_string().repeat(300_000)));
    put_and_evict(&old, &Vec::from_iter(large.iter().map(String::as_str))).await;
    let has_trimmed = |group: &Value| group["log_bytes"].as_u64().unwrap() < 36_000_000;
    until("a trim", || json(&old, "cluster status", 0)["groups"].as_array().unwrap().iter().all(has_trimmed)).await;
    let backup = file(&old, "backup");
    run(&old, &["backup", "create", &backup], 0);
    json(&old, "stream update s --local-retention 1h", 0);
    put(&old, &[("s", "local")]).await;
    assert!(json(&old, &format!("backup create {backup} --keep 1"), 0)["copied_bytes"].as_u64().unwrap() < 10_000);
    braid(&["backup", "verify", &backup]).unwrap();

    let without = one_node(SETTINGS);
    assert!(
        braid(&["restore", &backup, "--config", &file(&without, "node-1.toml")])
            .unwrap_err()
            .0
            .contains("set object_store")
    );
    let new = restore(&backup, &settings).await;
    assert_eq!(json(&new, "cluster storage", 0)["tiered"], true);
    for (cluster, last) in [(&new, "new"), (&old, "old")] {
        json(cluster, "stream update s --local-retention 0s", 0);
        put_and_evict(cluster, &[last]).await;
        assert!(texts(cluster).await == [&large[..], &["local".into(), last.into()]].concat());
        assert!(json(cluster, "cluster check-bucket --deep", 0)["objects"].as_u64() > Some(1));
        assert_eq!(json(cluster, "cluster verify", 0)["ok"], true);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_and_a_lost_object_are_named_and_a_salvage_keeps_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let (bucket, away) = (dir.path().join("bucket"), dir.path().join("away"));
    let url = format!("file://{}", bucket.display());
    let settings = format!("{SETTINGS}\nobject_store = {url:?}");
    let mut old = start(&settings).await;
    until("an error", || json(&old, "cluster storage", 0)["errors"].to_string().contains("there is no directory"))
        .await;
    fs::create_dir(&bucket).unwrap();
    put_and_evict(&old, &["first"]).await;
    let folders =
        [&bucket].into_iter().flat_map(fs::read_dir).flatten().flatten().flat_map(|cluster| cluster.path().read_dir());
    let first =
        folders.flatten().flatten().find_map(|group| group.path().read_dir().ok()?.next()).unwrap().unwrap().path();
    put_and_evict(&old, &["second"]).await;
    assert!(run(&old, &["stream", "update", "s", "--local-retention", "8d"], 2).contains("local retention"));
    assert!(run(&old, &["stream", "update", "s", "--local-retention", "1h"], 0).contains("(1h local)"));

    fs::rename(&bucket, &away).unwrap();
    put(&old, &[("s", "local")]).await;
    assert!(run(&old, &["cluster", "check-bucket"], 1).contains("unavailable"));
    let diagnose = || String::from_utf8(old.braid(&["doctor"]).output().unwrap().stdout).unwrap();
    until("a finding", || diagnose().contains("Tiered storage fails on node 1")).await;
    fs::rename(&away, &bucket).unwrap();

    let mut bytes = fs::read(&first).unwrap();
    bytes[9] ^= 1;
    fs::write(&first, &bytes).unwrap();
    let key = first.strip_prefix(&bucket).unwrap().to_str().unwrap();
    assert_eq!(json(&old, "cluster check-bucket", 0)["objects"], 2);
    assert_eq!(json(&old, "cluster check-bucket --deep", 1)["lost"][0]["key"], key);
    assert!(run(&old, &["backup", "create", &file(&old, "backup")], 1).contains("were new"));

    assert!(run(&old, &["get", "s"], 1).contains("Corrupt data") && diagnose().contains(key));

    old.kill(0);
    let salvage = ["node", "salvage", "--data-dir", &file(&old, "data"), "--to"];
    assert!(braid(&[&salvage[..], &[&file(&old, "no")]].concat()).unwrap_err().0.contains("add --object-store"));
    for lost in [1, 0] {
        let to = file(&old, &format!("salvaged-{lost}"));
        let report = braid(&[&salvage[..], &[&to, "--object-store", &url]].concat()).unwrap();
        assert!(report["shards"][0]["lost_before"] == lost && report["complete"] == (lost == 0), "{report}");
        assert_eq!(texts(&restore(&to, &settings).await).await, ["first", "second", "local"][lost..]);
        bytes[9] ^= 1;
        fs::write(&first, &bytes).unwrap();
    }
    let clusters = bucket.read_dir().unwrap().count();
    assert!(braid(&["restore", &file(&old, "salvaged-0"), "--config", &file(&old, "node-1.toml")]).is_err());
    assert_eq!(bucket.read_dir().unwrap().count(), clusters, "a refused restore leaves no marker");
}

/// The files of all objects in a bucket, oldest first.
fn object_files(folder: &Path) -> Vec<PathBuf> {
    let paths = folder.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut files = Vec::from_iter(paths.flat_map(|path| if path.is_dir() { object_files(&path) } else { vec![path] }));
    files.retain(|file| !file.ends_with("marker") && !file.to_string_lossy().contains("claim"));
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_objects_are_repaired_or_given_up() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("file://{}", bucket.path().display());
    let settings = format!("{SETTINGS}\nobject_store = {url:?}");
    let mut old = start(&settings).await;
    let backup = file(&old, "backup");
    let config = file(&old, "node-1.toml");
    put_and_evict(&old, &["first"]).await;
    put_and_evict(&old, &["in the backup"]).await;
    json(&old, &format!("backup create {backup}"), 0);
    put_and_evict(&old, &["in no backup"]).await;
    put_and_evict(&old, &["last"]).await;
    object_files(bucket.path())[1..3].iter().for_each(|file| fs::remove_file(file).unwrap());

    let incomplete = old.braid(&["backup", "create", &backup, "--keep", "1"]).output().unwrap();
    assert!(String::from_utf8_lossy(&incomplete.stderr).contains("lacks records of stream s"), "{incomplete:?}");
    let listed = old.braid(&["backup", "list", &backup, "-o", "json"]).output().unwrap().stdout;
    assert_eq!(String::from_utf8_lossy(&listed).lines().count(), 2, "the older backup has gone");
    let repair = json(&old, &format!("storage repair {backup} --config {config}"), 1);
    assert_eq!([&repair["repaired"], &repair["lost"]].map(|list| list.as_array().unwrap().len()), [1, 1]);
    assert!(run(&old, &["storage", "accept-loss", "s"], 4).contains("--yes"));
    assert_eq!(json(&old, "storage accept-loss s --yes", 0)["accepted"][0]["key"], repair["lost"][0]["key"]);
    assert_eq!(texts(&old).await, ["first", "in the backup", "last"]);
    let got = old.braid(&["get", "s"]).output().unwrap();
    assert!(String::from_utf8_lossy(&got.stderr).contains("1 records are lost"), "{got:?}");
    json(&old, "storage accept-loss s --undo", 0);
    run(&old, &["get", "s"], 1);
    json(&old, "storage accept-loss s --yes", 0);
    assert!(run(&old, &["storage", "accept-loss", "nope"], 3).contains("nope"));
    assert_eq!(json(&old, "cluster check-bucket", 0)["lost"][0]["accepted"], true);
    assert_eq!(json(&old, &format!("backup create {backup}"), 0)["recorded"], true);
    assert_eq!(braid(&["backup", "verify", &backup]).unwrap()["streams_with_lost_objects"][0], "s");

    old.kill(0);
    assert_eq!(texts(&restore(&backup, &settings).await).await, ["first", "in the backup", "last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_of_a_cluster_that_may_run_are_neither_purged_nor_replaced_by_a_drill() {
    let bucket = tempfile::tempdir().unwrap();
    let settings = format!("{SETTINGS}\nobject_store = 'file://{}'", bucket.path().display());
    let mut old = start(&settings).await;
    put_and_evict(&old, &["first"]).await;
    let backup = file(&old, "backup");
    json(&old, &format!("backup create {backup}"), 0);
    old.kill(0);

    // A cluster that has never started has no claim, like one below the feature level of claims.
    let unused = one_node(&settings);
    let config = file(&unused, "node-1.toml");
    let restored = braid(&["restore", &backup, "--config", &config]).unwrap();
    let id = restored["cluster"].as_str().unwrap();
    let purge = ["storage", "purge", id, "--yes", "--config", &config];
    assert!(braid(&purge).unwrap_err().0.contains("has left no claim"));
    assert_eq!(object_files(&bucket.path().join(id)).len(), 1);
    assert_eq!(braid(&[&purge[..], &["--without-claim"]].concat()).unwrap()["deleted"], 1);

    let mut live = one_node(&settings);
    let restored = braid(&["restore", &backup, "--config", &file(&live, "node-1.toml")]).unwrap();
    let id = restored["cluster"].as_str().unwrap();
    let folder = bucket.path().join(id);
    live.start_all().await;
    until("a claim", || folder.join("claim").exists()).await;
    let object = object_files(&folder).remove(0);
    fs::write(&object, "not the backup's").unwrap();

    let drill = one_node(&settings);
    let refusal = braid(&["restore", &backup, "--cluster", id, "--config", &file(&drill, "node-1.toml")]).unwrap_err();
    assert!(refusal.0.contains("corrupt"), "{refusal:?}");
    assert_eq!(fs::read_to_string(&object).unwrap(), "not the backup's");
}
