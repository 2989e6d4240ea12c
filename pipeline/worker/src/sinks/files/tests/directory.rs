//! The commit protocol in a directory, and the limits of where a worker writes.

use std::os::unix::fs::symlink;

use super::commit::Inspect;
use super::*;
use crate::sinks::conformance::{self, Fixture};

impl Fixture for Lake {
    fn sink(&self) -> Arc<dyn Sink> {
        self.open()
    }

    async fn ids(&self) -> Vec<u64> {
        ids(&Vec::from_iter(self.keys().iter().filter(|key| key.ends_with(".jsonl")).flat_map(|key| self.read(key))))
    }

    /// With a file in the directory's place, because permissions don't stop root.
    async fn set_reachable(&mut self, reachable: bool) {
        let aside = self.home.path().join("aside");
        if reachable {
            fs::remove_file(self.root()).and_then(|()| fs::rename(aside, self.root())).unwrap();
        } else {
            fs::rename(self.root(), aside).and_then(|()| fs::write(self.root(), "")).unwrap();
        }
    }
}

impl Inspect for Lake {
    async fn staged(&self) -> usize {
        self.keys().iter().filter(|key| key.starts_with("_braid/")).count()
    }

    async fn remove_published(&self) {
        for key in self.keys().iter().filter(|key| key.ends_with(".jsonl")) {
            fs::remove_dir_all(self.root().join(key).parent().unwrap()).unwrap();
        }
    }
}

#[tokio::test]
async fn a_directory_conforms() {
    for prefix in ["", "id=!{field:id}/"] {
        let mut lake = Lake::with_prefix(prefix);
        conformance::run(&mut lake).await;
        assert_eq!(lake.staged().await, 0);
    }
}

#[tokio::test]
async fn many_files_appear_exactly_once() {
    commit::run(&Lake::with_prefix(commit::PREFIX)).await;
}

#[tokio::test]
async fn a_publish_that_fails_half_way_is_finished_later() {
    let lake = Lake::with_prefix("!{field:id}/");
    let Transaction { receipt, publish } = stage(&*lake.open(), 100..160, 1).await;
    let obstacles = (130..160).map(|id| lake.root().join(id.to_string()));
    obstacles.clone().for_each(|path| fs::write(path, "").unwrap());
    assert_stalls(publish.await, "not a directory");
    assert_stalls(recover(&*lake.open(), 100..160, 2, &receipt).await, "not a directory");
    assert!(lake.staged().await > 30);
    obstacles.for_each(|path| fs::remove_file(path).unwrap());
    assert_eq!(recover(&*lake.open(), 100..160, 3, &receipt).await, Ok(Recovered::Published));
    assert_eq!((lake.ids().await, lake.staged().await), (Vec::from_iter(100..160), 0));
}

#[tokio::test]
async fn a_worker_with_another_disk_waits_until_the_operator_decides() {
    for ids in [0..1, 0..20] {
        let lake = Lake::with_prefix(commit::PREFIX);
        let receipt = stage(&*lake.open(), ids.clone(), 1).await.receipt;
        fs::rename(lake.root(), lake.home.path().join("first-disk")).unwrap();
        lake.open().check().await.unwrap();
        let Stall(reason) = recover(&*lake.open(), ids.clone(), 2, &receipt).await.unwrap_err();
        assert!(reason.contains("the workers don't share this location"), "{reason}");
        let waiver = Url::parse(reason.rsplit(' ').next().unwrap()).unwrap();
        fs::write(waiver.to_file_path().unwrap(), "").unwrap();
        assert_eq!(recover(&*lake.open(), ids, 2, &receipt).await, Ok(Recovered::Published));
    }
}

#[tokio::test]
async fn files_that_are_deleted_before_publishing_do_not_count_as_delivered() {
    let lake = Lake::with_prefix(commit::PREFIX);
    let sink = lake.open();
    let Transaction { receipt, publish } = stage(&*sink, 0..2, 1).await;
    fs::remove_dir_all(lake.root()).unwrap();
    assert_stalls(publish.await, "staged files were removed");
    assert_eq!(recover(&*sink, 0..2, 1, &receipt).await, Ok(Recovered::Lost));

    let Transaction { receipt, publish } = stage(&*sink, 0..2, 2).await;
    fs::remove_file(lake.root().join(&lake.keys()[0])).unwrap();
    assert_stalls(publish.await, "staged files were removed");
    assert_stalls(recover(&*sink, 0..2, 2, &receipt).await, "files are missing");
}

#[tokio::test]
async fn a_decided_batch_completes_at_its_old_url() {
    let mut lake = Lake::with_prefix("");
    let receipt = stage(&*lake.open(), 0..3, 1).await.receipt;
    (lake.spec.url, lake.context.version) = (url(&lake.home.path().join("new")), 2);
    assert_eq!(recover(&*lake.open(), 0..3, 2, &receipt).await, Ok(Recovered::Published));
    assert_eq!(lake.ids().await, [0, 1, 2]);
}

#[tokio::test]
async fn outputs_deliveries_and_shards_share_a_location() {
    let lake = Lake::with_prefix("");
    let namesake = Context { uid: "fedcba9876543210".into(), ..lake.context.clone() };
    let own = &lake.context;
    let writers = [(own, "data", 10), (own, "data", 1), (own, "backup", 1), (own, "errors", 1), (&namesake, "data", 1)];
    let mut staged = Vec::new();
    for ((context, output, shard), epoch) in writers.into_iter().zip(1..) {
        let (sink, mut batch) = (open(context, &lake.spec, output).unwrap(), numbered(0..1, epoch));
        batch.id.first.shard_index = shard;
        sink.recover(batch.id, batch.attempt, None).await.unwrap();
        staged.push(sink.prepare(&batch).await.unwrap());
    }
    for prepared in staged {
        publish(prepared).await;
    }
    assert_eq!(lake.ids().await, [0; 5]);
}

#[tokio::test]
async fn nothing_is_written_outside_the_allowed_directories() {
    let (lake, outside) = (Lake::with_prefix("!{field:id}/"), tempfile::tempdir().unwrap());
    let home = url(lake.home.path());
    symlink(outside.path(), lake.home.path().join("link")).unwrap();
    for (suffix, cause) in [
        ("-sibling", "add it to `directories`"),
        ("/../other", "add it to `directories`"),
        ("/link/new", "add it to `directories`"),
        ("/new%2F..%2F..%2Fother", "without .."),
    ] {
        assert_stalls(
            open(&lake.context, &Files { url: format!("{home}{suffix}"), ..Files::default() }, "data"),
            cause,
        );
    }

    let sink = lake.open();
    let transaction = stage(&*sink, 0..1, 1).await;
    symlink(outside.path(), lake.root().join("0")).unwrap();
    assert_stalls(transaction.publish.await, "symbolic link");
    fs::remove_dir_all(lake.root()).and_then(|()| symlink(outside.path(), lake.root())).unwrap();
    assert_stalls(sink.check().await, "symbolic link");
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}
