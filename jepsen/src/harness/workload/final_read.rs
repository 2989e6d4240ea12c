//! After the last fault, reads every shard from each of its replicas.
//!
//! A follower forwards reads to its leader, so reading through every node would compare the leader with itself.
//! Instead, each replica is made the leader in turn. Sealed extents come from whichever replica leads their group then.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use braid_stream::{GroupId, NodeId};
use futures_util::future::try_join_all;

use crate::harness::client::{Cursor, PAGE_RECORDS_MAX, Seek, Session, within};
use crate::harness::history::{Action, Api, Outcome, Seen, Shard};
use crate::harness::testbed::{Testbed, retry};

/// Records one [`Action::FinalRead`] for each replica of each shard.
pub async fn read_every_replica(testbed: &Testbed) -> Result<()> {
    if testbed.plan.released.is_none() {
        retry("the shards to stay in their groups", || async {
            testbed.client.set_balancer(false).await?;
            let balancer = testbed.client.balancer().await?;
            ensure!(
                balancer.moving_shards + balancer.migrating_slots == 0 && balancer.steps.is_empty(),
                "{balancer:?}"
            );
            Ok(())
        })
        .await?;
    }
    let mut shards: BTreeMap<GroupId, Vec<Shard>> = BTreeMap::new();
    for &stream in testbed.plan.workloads.iter().filter(|workload| workload.shards().is_some()) {
        let handle = testbed.client.stream(&stream.to_string());
        let listed = retry("a stream's shards", || async {
            handle.wait_active().await?;
            Ok(handle.shards().await?)
        });
        for shard in listed.await? {
            shards.entry(shard.group).or_default().push(Shard { stream, id: shard.id.0 });
        }
    }
    let groups = retry("the cluster's status", || async { Ok(testbed.client.cluster_status().await?.groups) }).await?;
    try_join_all(groups.iter().map(async |group| {
        for replica in &group.replicas {
            for &shard in shards.get(&group.id).into_iter().flatten() {
                read_replica(testbed, group.id, replica.node, shard).await?;
            }
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

async fn read_replica(testbed: &Testbed, group: GroupId, node: NodeId, shard: Shard) -> Result<()> {
    let session = testbed.sessions.iter().find(|session| session.node == node);
    let session = session.with_context(|| format!("node {node} has a replica, but is not an initial member"))?;
    let what = format!("node {node} to lead group {group} and serve {shard}");
    let invoked = testbed.recorder.now();
    let (mut cursor, mut records) = (Cursor::new(shard, Seek::Oldest), Vec::new());
    while !cursor.finished {
        let (page, advanced) = retry(&what, || read_page(testbed, session, group, cursor.clone())).await?;
        if page.is_empty() {
            break;
        }
        records.extend(page);
        cursor = advanced;
    }
    records.shrink_to_fit();
    testbed.recorder.complete(Some(node), Api::Grpc, invoked, Outcome::Ok, Action::FinalRead { shard, records });
    Ok(())
}

/// The cluster moves leaderships back to balance them, also in the middle of a long shard. So each page checks again.
async fn read_page(
    testbed: &Testbed,
    session: &Session,
    group: GroupId,
    mut cursor: Cursor,
) -> Result<(Vec<Seen>, Cursor)> {
    let node = session.node;
    let leads = async || {
        let status = testbed.client.node_status(&testbed.node(node).address).await?;
        anyhow::Ok(status.groups.iter().any(|status| status.id == group && status.leader == Some(node)))
    };
    if !leads().await? {
        testbed.client.transfer_leader(group, node).await?;
    }
    let page = within(Duration::from_secs(30), session.fetch(&mut cursor, PAGE_RECORDS_MAX)).await;
    let page = page.map_err(|failure| anyhow!(failure.code))?;
    ensure!(leads().await?, "it lost the leadership during the read");
    Ok((page, cursor))
}
