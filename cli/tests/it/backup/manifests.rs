//! Backups, restores and salvages of objects that manifests list.
//!
//! The nodes run in this process. With the smallest segments that users may set, two manifests would take 1.5 GB of records.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_backup::Store;
use braid_client::{Client, ClientOptions, ProducerOptions, PutRecord, StreamSettings};
use braid_env::net;
use braid_jepsen::cluster::BOUND;
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use braid_stream::tier::manifest::{FAN_OUT, Listing};
use serde_json::Value;

use super::braid;
use super::continuing::read;

const SEGMENT_BYTES: usize = 64 << 10;

/// The oldest objects, two manifests, and some newer objects.
const OBJECTS: usize = 3 * FAN_OUT + 4;

struct OneNode {
    node: Node,
    client: Client,
}

impl OneNode {
    /// Its data is in `root/name`, and its objects are in `root/bucket`.
    async fn start(root: &Path, name: &str, backup: Option<&str>) -> OneNode {
        let any_port = || net::listen("127.0.0.1:0".parse().unwrap());
        let listeners = Listeners { peer: any_port().await.unwrap(), client: any_port().await.unwrap() };
        let peer = listeners.peer.local_addr().unwrap();
        let address = listeners.client.local_addr().unwrap();
        let config = NodeConfig::of(&[
            ("node_id", &1),
            ("zone", &"a"),
            ("data_dir", &root.join(name).display()),
            ("cluster", &format!("id=1,zone=a,peer={peer},client={address}")),
            ("peer_listen", &peer),
            ("client_listen", &address),
            ("data_groups", &1),
            ("disk_reserve_bytes", &0),
            ("throttle", &"off"),
            ("object_store", &bucket_url(root)),
        ]);
        let config = NodeConfig { segment_bytes: SEGMENT_BYTES as u64, trim_every_ms: 500, ..config.unwrap() };
        if let Some(backup) = backup {
            let store = Store::at(Path::new(backup));
            braid_backup::restore(config.clone(), &store, &store.open(None).await.unwrap(), None).await.unwrap();
        }
        let node = Node::start_on(config, listeners).await.unwrap();
        node.ready(BOUND).await.unwrap();
        let client = Client::connect(vec![address.to_string()], ClientOptions::default()).await.unwrap();
        OneNode { node, client }
    }

    fn braid(&self, arguments: &[&str]) -> Result<Value, (String, i32)> {
        braid(&[arguments, &["--endpoint", &self.node.client_address().to_string()]].concat())
    }

    /// Each text fills an object.
    async fn put_and_evict(&self, texts: &[String]) {
        let producer = self.client.producer("s", ProducerOptions::default()).await.unwrap();
        for text in texts {
            producer.put(PutRecord::new("k", text.clone())).await.unwrap();
        }
        let began = Instant::now();
        while !self.client.stream_storage("s").await.is_ok_and(|usage| usage.is_complete && usage.local_bytes == 0) {
            assert!(began.elapsed() < BOUND, "the records are not evicted");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn assert_has(self, texts: &[String]) {
        assert!(read(&self.client, "s", None).await.unwrap().0 == texts);
        assert_eq!(self.braid(&["cluster", "check-bucket", "--deep"]).unwrap()["objects"], texts.len());
        self.node.shutdown().await;
    }
}

fn bucket_url(root: &Path) -> String {
    format!("file://{}/bucket", root.display())
}

/// The manifests in and below a folder, oldest first.
fn manifests(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in folder.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(manifests(&path));
        } else if fs::read(&path).is_ok_and(|bytes| Listing::decode(&bytes).is_ok()) {
            found.push(path);
        }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_salvages_have_the_objects_that_manifests_list() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let path = |name: &str| root.join(name).display().to_string();
    let bucket = root.join("bucket");
    fs::create_dir(&bucket).unwrap();
    let old = OneNode::start(root, "old", None).await;
    old.client.create_and_wait_active("s", 1, StreamSettings::default().local_retention(Duration::ZERO)).await.unwrap();
    old.client.set_compression("s", false).await.unwrap();
    let texts = Vec::from_iter((1_000..).take(OBJECTS).map(|number| number.to_string().repeat(SEGMENT_BYTES / 4)));
    old.put_and_evict(&texts[..OBJECTS - 2]).await;
    // Each round of uploads ends with the folds that are due.
    old.put_and_evict(&texts[OBJECTS - 2..OBJECTS - 1]).await;
    old.put_and_evict(&texts[OBJECTS - 1..]).await;
    let [manifest, _] = &manifests(&bucket)[..] else { panic!("{:?}", manifests(&bucket)) };
    old.braid(&["backup", "create", &path("backup")]).unwrap();

    let bytes = fs::read(manifest).unwrap();
    fs::remove_file(manifest).unwrap();
    let key = manifest.strip_prefix(&bucket).unwrap().to_str().unwrap();
    assert_eq!(old.braid(&["cluster", "check-bucket"]).unwrap_err().1, 1);
    assert!(old.braid(&["backup", "create", &path("other")]).unwrap_err().0.contains(key));
    assert_eq!(braid(&["backup", "verify", &path("other")]).unwrap()["streams_with_lost_objects"][0], "s");
    old.braid(&["backup", "create", &path("backup"), "--keep", "1"]).expect("the earlier backup has the manifest");
    braid(&["backup", "verify", &path("backup")]).unwrap();
    OneNode::start(root, "restored", Some(&path("backup"))).await.assert_has(&texts).await;

    old.node.shutdown().await;
    let salvage = |to: &str| {
        braid(&["node", "salvage", "--data-dir", &path("old"), "--object-store", &bucket_url(root), "--to", to])
    };
    let report = salvage(&path("without")).unwrap();
    assert!(report["complete"] == false && report.to_string().contains(key), "{report}");
    braid(&["backup", "verify", &path("without")]).unwrap();
    fs::write(manifest, bytes).unwrap();

    // The first manifest lists this object. Only the records after it remain.
    let listed = Listing::decode(&fs::read(manifest).unwrap()).unwrap().objects[2];
    let object = manifest.with_file_name(format!("{:012}", listed.id.0));
    fs::rename(&object, root.join("away")).unwrap();
    assert_eq!(salvage(&path("gap")).unwrap()["shards"][0]["lost_before"], FAN_OUT + 3);
    let restored = OneNode::start(root, "with-gap", Some(&path("gap"))).await;
    assert!(read(&restored.client, "s", None).await.unwrap().0 == texts[FAN_OUT + 3..]);
    restored.node.shutdown().await;
    fs::rename(root.join("away"), object).unwrap();

    assert_eq!(salvage(&path("whole")).unwrap()["complete"], true);
    OneNode::start(root, "salvaged", Some(&path("whole"))).await.assert_has(&texts).await;
}
