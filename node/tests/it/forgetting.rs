//! Raft needs voters that never forget a vote or an entry. A node that may have forgotten one must not vote.

use std::fs;
use std::time::{Duration, Instant};

use braid_log::{Term, Vote};
use braid_node::replication::GroupHandle;
use braid_stream::ids::GroupId;
use serde_json::Value;

use crate::support::{TestCluster, eventually};

const GROUP: GroupId = GroupId(1);

async fn leading(cluster: &TestCluster) -> GroupHandle {
    eventually("node 1 to lead", || cluster.node(0).groups().get(GROUP).filter(GroupHandle::is_leader)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vote_for_a_candidate_survives_a_restart() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let vote = Vote { term: Term(1_000), node: 2, committed: false };
    leading(&cluster).await.replica().log().save_vote(vote).await.unwrap();
    cluster.stop(0).await;
    cluster.restart(0).await;
    let term = leading(&cluster).await.term();
    assert!(term > vote.term, "it voted for itself in term {term}");
    cluster.stop_all().await;
}

/// The record index usually shows that a log has vanished. Here only `past.json` does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_vanished_with_the_index_does_not_begin_anew() {
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    let dir = cluster.data_dir(2);
    eventually("the log's end in past.json", || {
        let past: Value = serde_json::from_slice(&fs::read(dir.join("past.json")).ok()?).ok()?;
        past["reached"]["1"].as_u64().filter(|index| *index > 0)
    })
    .await;
    cluster.stop(2).await;
    for lost in ["groups/1", "index"] {
        // RocksDB's threads may still be writing there for a moment.
        eventually("a directory to be removed", || fs::remove_dir_all(dir.join(lost)).ok()).await;
    }
    cluster.restart(2).await;
    let groups = cluster.node(2).groups();
    let why = eventually("the replica to be refused", || {
        assert!(groups.get(GROUP).is_none(), "it began with an empty log");
        groups.failures().get(&GROUP).map(|failure| failure.why.clone())
    })
    .await;
    assert!(why.contains("groups/1 is empty"), "{why}");
    cluster.stop_all().await;
}

/// Only another node can tell that a directory is an older copy, and the network may come up after the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_reaches_nobody_waits_before_it_opens_a_replica() {
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    cluster.stop_all().await;
    let started = Instant::now();
    cluster.restart(0).await;
    eventually("the catalog's replica", || cluster.node(0).groups().catalog()).await;
    assert!(started.elapsed() >= Duration::from_secs(10), "it waited for only {:?}", started.elapsed());
    cluster.stop_all().await;
}
