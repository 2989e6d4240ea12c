//! Starts this version on the data directories and backups that the releases wrote, and repeats the commands whose output
//! they recorded (`tests/releases/README.md`).

use std::fs;
use std::path::{Path, PathBuf};

use braid_node::Node;
use braid_node::tier::ObjectStore;
use braid_stream::Level;
use serde_json::Value;

use super::fixture::Fixture;
use super::outputs::{assert_metrics, has_keys, has_values};
use super::releases;

async fn assert_whole(fixture: &Fixture, node: &Node, release: &Path, matches: fn(&Value, &Value) -> bool) {
    fixture.replay(node, &release.join("values.jsonl"), matches).await;
    let bulk = fixture.run(node, "braid get bulk --lines").await;
    assert!(bulk.stdout == fs::read(fixture.path("bulk")).unwrap(), "{}", String::from_utf8_lossy(&bulk.stderr));
}

/// Like [`has_values`], for the documents of a restored cluster. It has closed all shards, and continues in new ones.
fn has_restored_values(recorded: &Value, now: &Value) -> bool {
    let (mut recorded, mut now) = (recorded.clone(), now.clone());
    let is_shard_list = recorded.pointer("/0/0/starting_hash_key").is_some();
    let shards = if is_shard_list { "/0" } else { "/0/shards" };
    match (recorded.pointer_mut(shards), now.pointer_mut(shards)) {
        (Some(Value::Array(recorded)), Some(Value::Array(now))) => {
            now.truncate(recorded.len());
            recorded.iter_mut().filter_map(|shard| shard.get_mut("state")).for_each(|state| *state = "closed".into());
        }
        (Some(recorded), Some(now)) if now.as_u64() > recorded.as_u64() => *now = recorded.clone(),
        _ => {}
    }
    has_values(&recorded, &now)
}

/// At the same time, because they mostly wait. A clock belongs to a thread.
fn check_each(releases: &[PathBuf], check: impl AsyncFn(&Path) + Sync) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let check = &check;
    std::thread::scope(|scope| {
        for release in releases {
            scope.spawn(move || runtime().block_on(check(release)));
        }
    });
}

#[test]
fn released_data_directories_open_whole_and_keep_their_json_keys_and_metrics() {
    check_each(&releases(), async |release| {
        let fixture = Fixture::unpack(release);
        let _clock = fixture.clock().enter();
        let (config, listeners) = fixture.configure("data-1").await;
        let node = fixture.start(config, listeners).await;
        assert_whole(&fixture, &node, release, has_values).await;
        fixture.run(&node, "braid cluster upgrade --finalize").await;
        assert_eq!(node.groups().catalog().unwrap().state(|c| c.level()), Level::NEWEST);
        fixture.replay(&node, &release.join("values.jsonl"), has_values).await;
        fixture.replay(&node, &release.join("keys.jsonl"), has_keys).await;
        assert_metrics(&node.metrics_address().unwrap().to_string(), &release.join("metrics.txt")).await;
        node.shutdown().await;
    });
}

#[test]
fn released_backups_restore_whole() {
    // The first release had no backups.
    let releases = Vec::from_iter(releases().into_iter().filter(|release| !release.ends_with("c133759")));
    check_each(&releases, async |release| {
        let fixture = Fixture::unpack(release);
        let _clock = fixture.clock().enter();
        let (config, listeners) = fixture.configure("restored").await;
        fs::create_dir(&config.data_dir).unwrap();
        let store = braid_backup::Store::at(&fixture.path("backup"));
        braid_backup::restore(config.clone(), &store, &store.open(None).await.unwrap(), None).await.unwrap();
        let node = fixture.start(config, listeners).await;
        assert_whole(&fixture, &node, release, has_restored_values).await;
        node.shutdown().await;
    });
}

#[test]
fn released_data_directories_are_salvaged_whole() {
    check_each(&releases(), async |release| {
        let fixture = Fixture::unpack(release);
        let _clock = fixture.clock().enter();
        let (data_dirs, store) = ([fixture.path("data-1")], || braid_backup::Store::at(&fixture.path("salvaged")));
        let (config, listeners) = fixture.configure("restored").await;
        let bucket = match config.object_store_config() {
            Some(bucket) => Some(ObjectStore::open(&bucket).await.unwrap()),
            None => None,
        };
        let salvaged =
            braid_backup::salvage(&data_dirs, bucket, store(), braid_backup::Prefer::Newest, |_, _| ()).await.unwrap();
        assert_eq!(salvaged.notes, [""; 0]);
        assert!(salvaged.shards.iter().all(|shard| shard.lost_before + shard.lost_after == 0 && !shard.may_lack_later));
        braid_backup::restore(config.clone(), &store(), &salvaged.backup, None).await.unwrap();
        let node = fixture.start(config, listeners).await;
        assert_whole(&fixture, &node, release, has_restored_values).await;
        node.shutdown().await;
    });
}
