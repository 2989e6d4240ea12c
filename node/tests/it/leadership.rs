//! A leader that gives up its leadership.

use crate::support::eventually;
use crate::waiting::cluster_with;

/// With a long election timeout, an offer times out while the lease still holds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_resigns_although_its_lease_holds() {
    let (mut cluster, group, _) = cluster_with(3, 1).await;
    let before = group.replica().status().replica;
    let chosen = before.voters.iter().find(|node| Some(**node) != before.leader).unwrap();
    group.replica().resign(*chosen).await;
    eventually("a leader in a later term", || {
        let now = group.replica().status().replica;
        (now.term > before.term && now.leader.is_some()).then_some(())
    })
    .await;
    drop(group);
    cluster.stop_all().await;
}
