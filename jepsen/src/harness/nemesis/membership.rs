//! Changes the cluster's members: every replica of one node moves to a new node, and back.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use braid_client::{ClusterNode, NodeStanding};
use braid_stream::NodeId;
use rand::Rng;

use super::Turn;
use crate::harness::history::Effect;
use crate::harness::testbed::node::Node;
use crate::harness::testbed::{Testbed, retry, zone};

pub(super) async fn replace_and_restore(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, victim) = (turn.testbed, turn.victim());
    let newcomer = retry("a new node", || testbed.join(zone(victim))).await?;
    turn.target += &format!(" to node {} and back", newcomer.id);
    let kill_after = Duration::from_millis(turn.rng.random_range(0..3_000));
    let moved = move_replicas(testbed, victim, &newcomer, kill_after).await;
    newcomer.remove().await?;
    let count = moved?;
    retry("the new node's removal", || async {
        if member(testbed, newcomer.id).await?.standing != NodeStanding::Removed {
            testbed.client.remove_node(newcomer.id).await?;
        }
        Ok(())
    })
    .await?;
    Ok(Effect { count, unit: "replicas moved".into() })
}

async fn move_replicas(testbed: &Testbed, victim: NodeId, newcomer: &Node, kill_after: Duration) -> Result<u64> {
    retry("the new node to join", || async {
        ensure!(member(testbed, newcomer.id).await?.live, "it is silent");
        Ok(())
    })
    .await?;
    let crash = async {
        tokio::time::sleep(kill_after).await;
        newcomer.kill().await;
        newcomer.start(&testbed.plan.braid).await;
    };
    let (away, ()) = tokio::join!(drain(testbed, victim), crash);
    let away = away?;
    retry("the end of the drain", || async { Ok(testbed.client.cancel_drain(victim).await?) }).await?;
    Ok(away + drain(testbed, newcomer.id).await?)
}

/// Moves all replicas off a node, and returns their number. Each move may take as long as any other wait.
async fn drain(testbed: &Testbed, node: NodeId) -> Result<u64> {
    let replicas = retry("the node's replicas", || member(testbed, node)).await?.groups.len();
    retry("the drain to start", || async { Ok(testbed.client.drain_node(node).await?) }).await?;
    for left in (0..replicas).rev() {
        retry(&format!("a replica to leave node {node}"), || async {
            let groups = member(testbed, node).await?.groups;
            ensure!(groups.len() <= left, "it still has {groups:?}");
            Ok(())
        })
        .await?;
    }
    retry("the last move to end", || async {
        ensure!(testbed.client.cluster_status().await?.moving.is_none(), "it goes on");
        Ok(replicas as u64)
    })
    .await
}

async fn member(testbed: &Testbed, id: NodeId) -> Result<ClusterNode> {
    let nodes = testbed.client.cluster_status().await?.nodes;
    nodes.into_iter().find(|node| node.id == id).with_context(|| format!("the cluster has no node {id}"))
}
