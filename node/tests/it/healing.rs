//! What nodes mend by themselves: replicas that ended, damaged data, the space of deleted streams, and addresses that
//! changed.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use crate::support::calls::create_uncompressed;
use crate::support::sentinel::{Client, client, delete, iterator, put, until};
use crate::support::{BOUND, TestCluster, eventually};
use braid_node::config::NodeConfig;
use braid_proto::v1::{GetRecordsRequest, ShardIteratorType as Kind};
use braid_stream::ids::GroupId;

const GROUP: GroupId = GroupId(1);

/// One group with short segments, so that it starts new ones soon.
fn one_group(config: &mut NodeConfig) {
    (config.data_groups, config.segment_bytes) = (1, 64 << 10);
}

/// Writes `count` records of 8 KiB through one node. Repeats each one until it is acknowledged.
async fn fill(client: &Client, count: usize) {
    fill_stream(client, "s", count).await;
}

async fn fill_stream(client: &Client, stream: &str, count: usize) {
    let data = "x".repeat(8 << 10);
    for _ in 0..count {
        until("an acknowledgement", || {
            let (mut client, data) = (client.clone(), data.as_str());
            async move { client.put_record(put(stream, "key", data)).await.ok() }
        })
        .await;
    }
}

/// On any node, the leader's too: a file system error while the log begins its next segment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_ended_runs_again_once_its_files_can_be_written() {
    let mut cluster = TestCluster::start_with(one_group).await;
    for node in 0..3 {
        let client = client(&cluster, node);
        if node == 0 {
            create_uncompressed(&mut client.clone(), "s", 1).await;
        }
        let groups = cluster.node(node).groups().clone();
        let segments = groups.get(GROUP).unwrap().replica().log().segments();
        let next = format!("segment-{:012}.tmp", segments.last().unwrap().seq.0 + 1);
        let obstacle = cluster.data_dir(node).join("groups/1").join(next);
        fs::create_dir(&obstacle).unwrap();
        fill(&client, 10).await;
        eventually("the replica to end", || groups.failures().contains_key(&GROUP).then_some(())).await;
        // The node forwards to the others meanwhile.
        fill(&client, 1).await;
        fs::remove_dir(&obstacle).unwrap();
        eventually("the replica to run again", || groups.get(GROUP)).await;
        let others = cluster.node((node + 1) % 3).groups().get(GROUP).unwrap();
        let through = *others.replica().applied().borrow();
        eventually("the replica to catch up", || {
            (*groups.get(GROUP)?.replica().applied().borrow() >= through).then_some(())
        })
        .await;
        assert!(groups.failures().is_empty());
    }
    cluster.stop_all().await;
}

/// Flips a bit of a record in a full segment of the group's log. Returns the file, and what was in it.
fn damage(cluster: &TestCluster, node: usize) -> (PathBuf, Vec<u8>) {
    let path = cluster.data_dir(node).join("groups/1/segment-000000000002");
    let good = fs::read(&path).unwrap();
    let in_a_record = good.windows(2_000).position(|it| it.iter().all(|byte| *byte == b'x')).unwrap() + 1_000;
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[good[in_a_record] ^ 4], in_a_record as u64).unwrap();
    (path, good)
}

/// Waits until the replica counts as whole again, and checks that its file is what it was.
async fn repaired(cluster: &TestCluster, node: usize, (path, good): (PathBuf, Vec<u8>)) {
    let whole = || {
        let status = cluster.node(node).groups().get(GROUP)?.replica().status().replica;
        (status.repaired == 1 && status.damage.is_none()).then_some(status.last_repair)
    };
    let what = eventually("the repair", whole).await.unwrap();
    assert!(what.starts_with("repaired segment 2 of Raft group 1 from node "), "{what}");
    assert!(fs::read(&path).unwrap() == good, "{} differs", path.display());
}

/// The number of records that a node serves from its own disk. `None` if it does not lead the group all the time.
async fn read_here(cluster: &TestCluster, node: usize) -> Option<usize> {
    let group = cluster.node(node).groups().get(GROUP).filter(|it| it.is_leader())?;
    let (term, mut client) = (group.term(), client(cluster, node));
    let from_start = iterator("s", "shardId-000000000000", Kind::TrimHorizon, "");
    let shard_iterator = client.get_shard_iterator(from_start).await.ok()?.into_inner().shard_iterator;
    let read = client.get_records(GetRecordsRequest { shard_iterator, ..Default::default() }).await.ok()?.into_inner();
    (group.is_leader() && group.term() == term).then_some(read.records.len())
}

/// An operator once had to replace the whole node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_disk_has_damaged_is_repaired_from_another_replica() {
    const RECORDS: usize = 40;
    let mut cluster = TestCluster::start_with(|config| {
        one_group(config);
        config.scrub_hours = 1;
    })
    .await;
    create_uncompressed(&mut client(&cluster, 0), "s", 1).await;
    fill(&client(&cluster, 0), RECORDS).await;

    // A follower, while it runs. Nobody reads there, but the node itself does.
    let before = damage(&cluster, 1);
    repaired(&cluster, 1, before).await;

    // The node that should lead the group. A start does not notice the damage; a reader does.
    cluster.stop(0).await;
    let before = damage(&cluster, 0);
    cluster.restart(0).await;
    assert_eq!(until("records from node 1", || read_here(&cluster, 0)).await, RECORDS);
    repaired(&cluster, 0, before).await;
    assert_eq!(until("records from node 1 again", || read_here(&cluster, 0)).await, RECORDS);

    // A replica that needs its whole log before it is open.
    cluster.stop(2).await;
    let before = damage(&cluster, 2);
    // RocksDB's threads may still be writing there for a moment.
    eventually("the index to be removed", || fs::remove_dir_all(cluster.data_dir(2).join("index")).ok()).await;
    cluster.restart(2).await;
    cluster.node(2).ready(BOUND).await.unwrap();
    repaired(&cluster, 2, before).await;
    assert!(cluster.node(2).groups().failures().is_empty());
    cluster.stop_all().await;
}

/// Nothing else in the group gets too old, so only the deletion can free the segments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_streams_space_comes_back() {
    let mut cluster = TestCluster::start_with(|config| {
        one_group(config);
        config.trim_every_ms = 200;
    })
    .await;
    let mut client = client(&cluster, 0);
    create_uncompressed(&mut client, "s", 1).await;
    fill(&client, 40).await;
    let segments = |node: usize| cluster.node(node).groups().get(GROUP).unwrap().replica().log().segments().len();
    eventually("every replica to have the records", || (0..3).all(|node| segments(node) > 4).then_some(())).await;
    delete(&mut client, "s").await;
    eventually("the segments to be removed", || (0..3).all(|node| segments(node) <= 2).then_some(())).await;
    cluster.stop_all().await;
}

/// Each segment also has a record that can still be read, so all of them stay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_streams_space_comes_back_beside_another_stream() {
    const KEPT: usize = 8;
    let mut cluster = TestCluster::start_with(|config| {
        one_group(config);
        config.trim_every_ms = 200;
    })
    .await;
    let mut client = client(&cluster, 0);
    create_uncompressed(&mut client, "s", 1).await;
    create_uncompressed(&mut client, "kept", 1).await;
    for _ in 0..KEPT {
        fill_stream(&client, "kept", 1).await;
        fill(&client, 6).await;
    }
    let held = |node: usize| -> u64 {
        let files = fs::read_dir(cluster.data_dir(node).join("groups/1")).unwrap();
        files.filter_map(|it| Some(it.ok()?.metadata().ok()?.blocks() * 512)).sum()
    };
    // A follower may not have all records yet.
    let before = (0..3).map(held).max().unwrap();
    delete(&mut client, "s").await;
    eventually("the space to be free", || (0..3).all(|node| held(node) * 2 < before).then_some(())).await;

    // A start reads the log as it is now.
    cluster.stop(2).await;
    cluster.restart(2).await;
    cluster.node(2).ready(BOUND).await.unwrap();
    for node in 0..3 {
        let group = cluster.node(node).groups().get(GROUP).unwrap();
        for segment in group.replica().log().segments() {
            group.replica().log().check(segment.seq).await.unwrap();
        }
    }
    let from_start = iterator("kept", "shardId-000000000000", Kind::TrimHorizon, "");
    let shard_iterator = client.get_shard_iterator(from_start).await.unwrap().into_inner().shard_iterator;
    let read = client.get_records(GetRecordsRequest { shard_iterator, ..Default::default() }).await.unwrap();
    assert_eq!(read.into_inner().records.len(), KEPT);
    cluster.stop_all().await;
}

/// Such a replica once began anew, and could have voted for a leader without the records that it had confirmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_whose_directory_is_gone_does_not_begin_anew() {
    let mut cluster = TestCluster::start_with(one_group).await;
    create_uncompressed(&mut client(&cluster, 0), "s", 1).await;
    fill(&client(&cluster, 0), 20).await;
    // Two nodes acknowledge a write. A replica that has had no entry yet has nothing to lose.
    let applied = |node: usize| Some(*cluster.node(node).groups().get(GROUP)?.replica().applied().borrow());
    let through = applied(0).max(applied(1));
    eventually("the replica to catch up", || (applied(2) >= through).then_some(())).await;
    cluster.stop(2).await;
    let (dir, elsewhere) = (cluster.data_dir(2).join("groups/1"), cluster.data_dir(2).join("moved-by-mistake"));
    fs::rename(&dir, &elsewhere).unwrap();
    for had_an_earlier_replica in [false, true] {
        if had_an_earlier_replica {
            fs::write(dir.with_extension("left"), r#"{"vote":[1,1],"last":[1,2]}"#).unwrap();
        }
        cluster.restart(2).await;
        let failed = || cluster.node(2).groups().failures().get(&GROUP).map(|it| it.why.clone());
        let why = eventually("the replica to be refused", failed).await;
        assert!(why.contains("groups/1 is empty") && why.contains("bring the newest directory back"), "{why}");
        fill(&client(&cluster, 2), 1).await;
        cluster.stop(2).await;
    }
    fs::rename(&elsewhere, &dir).unwrap();
    cluster.restart(2).await;
    cluster.node(2).ready(BOUND).await.unwrap();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_moved_are_found_at_their_new_addresses() {
    let mut cluster = TestCluster::start_with(one_group).await;
    create_uncompressed(&mut client(&cluster, 0), "s", 1).await;
    cluster.stop(2).await;
    fill(&client(&cluster, 0), 1).await;
    cluster.restart_elsewhere(2).await;
    // Without node 1, every write needs the node that moved.
    cluster.node(2).ready(BOUND).await.unwrap();
    cluster.stop(1).await;
    fill(&client(&cluster, 0), 1).await;
    fill(&client(&cluster, 2), 1).await;

    // All at once: no two nodes can reach each other at the addresses that they knew.
    cluster.stop_all().await;
    cluster.start_at_new_addresses(3, one_group).await;
    for node in 0..3 {
        fill(&client(&cluster, node), 1).await;
    }
    let registered = |node: usize| {
        let catalog = cluster.node(node).groups().catalog()?;
        let known = catalog.state(|c| c.nodes().values().map(|it| it.addresses.peer.clone()).collect::<Vec<_>>());
        (known == cluster.configs.iter().map(|it| it.peer_advertise.clone()).collect::<Vec<_>>()).then_some(())
    };
    for node in 0..3 {
        eventually("the new addresses in every catalog", || registered(node)).await;
    }
    cluster.stop_all().await;
}

/// No other replica has this log's own note that it was truncated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_replica_is_rebuilt_if_its_repair_fails() {
    const ORPHAN: &str = "never committed";
    let mut cluster = TestCluster::start_with(|config| {
        one_group(config);
        (config.scrub_hours, config.replace_after) = (1, Some(BOUND));
    })
    .await;
    create_uncompressed(&mut client(&cluster, 0), "s", 1).await;
    let dir = cluster.data_dir(0).join("groups/1");
    let member = braid_node::control::Identity::read(&cluster.data_dir(0)).await.unwrap().unwrap();
    let identity = braid_log::Identity { cluster: member.cluster().unwrap(), node: 1, group: GROUP.0 };
    cluster.stop(0).await;
    let options = braid_log::LogOptions { segment_bytes: 64 << 10, ..Default::default() };
    let (log, _) = braid_log::Log::open(&dir, identity, options).await.unwrap();
    let last = log.last_id().unwrap();
    let id = braid_log::LogId { term: braid_log::Term(1_000), index: last.index.next() };
    log.append(vec![braid_log::Entry::new(id, braid_log::EntryKind::Normal, ORPHAN.into())], Box::new(|_| ())).unwrap();
    log.truncate_after(Some(last.index)).await.unwrap();
    log.close().await.unwrap();
    cluster.restart(0).await;
    fill(&client(&cluster, 0), 30).await;
    eventually("later segments", || dir.join("checkpoint-000000000003").exists().then_some(())).await;

    let path = dir.join("segment-000000000001");
    let orphan = || fs::read(&path).ok()?.windows(ORPHAN.len()).position(|bytes| bytes == ORPHAN.as_bytes());
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[0; 256], (orphan().unwrap() + ORPHAN.len()) as u64).unwrap();
    eventually("the log to be deleted", || (dir.with_extension("left").exists() && orphan().is_none()).then_some(()))
        .await;
    assert_eq!(until("records from node 1", || read_here(&cluster, 0)).await, 30);
    cluster.stop_all().await;
}
