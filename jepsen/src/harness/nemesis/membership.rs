//! Changes the cluster's members: every replica of one node moves to a new node, and back.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use braid_client::{ClusterNode, NodeStanding};
use braid_stream::NodeId;
use rand::RngExt;

use super::Turn;
use crate::harness::history::Effect;
use crate::harness::testbed::node::Node;
use crate::harness::testbed::{Testbed, retry, zone};

pub(super) async fn replace_and_restore(turn: &mut Turn<'_>) -> Result<Effect> {
    let guest = Guest::join(turn).await?;
    let moved = async { Ok(guest.take_over().await? + drain(guest.testbed, guest.node.id).await?) }.await;
    Ok(Effect { count: guest.leave(moved).await?, unit: "replicas moved".into() })
}

/// A node that joins the victim's zone for one fault.
pub(super) struct Guest<'a> {
    testbed: &'a Testbed,
    pub node: Node,
    victim: NodeId,
    kill_after: Duration,
}

impl<'a> Guest<'a> {
    pub async fn join(turn: &mut Turn<'a>) -> Result<Guest<'a>> {
        let (testbed, victim) = (turn.testbed, turn.victim());
        let node = retry("a new node", || testbed.join(zone(victim))).await?;
        turn.target += &format!(" to node {} and back", node.id);
        Ok(Guest { testbed, node, victim, kill_after: Duration::from_millis(turn.rng.random_range(0..3_000)) })
    }

    /// Waits until it is a member. Then runs `change`, and kills and restarts the node meanwhile.
    pub async fn crash_during<T>(&self, change: impl Future<Output = Result<T>>) -> Result<T> {
        retry("the new node to join", || async {
            ensure!(member(self.testbed, self.node.id).await?.live, "it is silent");
            Ok(())
        })
        .await?;
        let crash = async {
            tokio::time::sleep(self.kill_after).await;
            self.node.kill().await;
            self.node.start(&self.testbed.plan.braid).await;
        };
        tokio::join!(change, crash).0
    }

    /// Drains the victim, which may then have replicas again. Returns how many it had.
    pub async fn take_over(&self) -> Result<u64> {
        let moved = self.crash_during(drain(self.testbed, self.victim)).await?;
        retry("the end of the drain", || async { Ok(self.testbed.client.cancel_drain(self.victim).await?) }).await?;
        Ok(moved)
    }

    /// Ends the process. If the fault has succeeded, also removes the node from the cluster.
    pub async fn leave<T>(self, outcome: Result<T>) -> Result<T> {
        self.node.remove().await?;
        let outcome = outcome?;
        retry("the new node's removal", || async {
            let standing = member(self.testbed, self.node.id).await?.standing;
            if !matches!(standing, NodeStanding::Removed | NodeStanding::Replaced) {
                self.testbed.client.remove_node(self.node.id).await?;
            }
            Ok(())
        })
        .await?;
        Ok(outcome)
    }
}

/// Moves all replicas off a node, and returns their number.
pub(super) async fn drain(testbed: &Testbed, node: NodeId) -> Result<u64> {
    let start = retry("the drain to start", || async { Ok(testbed.client.drain_node(node).await.map(drop)?) });
    emptied_by(testbed, node, start).await
}

/// Runs `cause`, waits until the node has no replicas, and returns how many it had. Each move may take as long as any other wait.
pub(super) async fn emptied_by(
    testbed: &Testbed,
    node: NodeId,
    cause: impl Future<Output = Result<()>>,
) -> Result<u64> {
    let replicas = retry("the node's replicas", || member(testbed, node)).await?.groups.len();
    cause.await?;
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

pub(super) async fn member(testbed: &Testbed, id: NodeId) -> Result<ClusterNode> {
    let nodes = testbed.client.cluster_status().await?.nodes;
    nodes.into_iter().find(|node| node.id == id).with_context(|| format!("the cluster has no node {id}"))
}
