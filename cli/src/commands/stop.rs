//! `braid node stop`: a node ends by itself, if the cluster can do without it.
//!
//! The node checks that itself, hands over its leaderships, and ends its process with exit code 0. Its service manager must
//! not start it again after that: systemd's `Restart=on-failure` does not.

use std::time::{Duration, Instant};

use braid_client::{Client, ClusterStatus, Error, ErrorKind, GroupStatus, NodeId};
use braid_env::random;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_result};

/// Interval between two attempts, and between two looks whether the node still answers.
const LOOK: Duration = Duration::from_millis(500);

/// A node ends within 30 s, or says in its log why it did not.
const ENDS_WITHIN: Duration = Duration::from_secs(40);

pub async fn run(client: &Client, node: NodeId, when_safe: bool, format: Format) -> Result<(), Failure> {
    let status = client.cluster_status().await?;
    let Some(address) = status.nodes.iter().find(|it| it.id == node).map(|it| it.client_address.clone()) else {
        return Err(Failure::new(Exit::NotFound, format!("there is no node {node} in this cluster")));
    };
    if let Some(why) = always_needed(&status, node) {
        let failure = Failure::new(Exit::Refused, format!("the cluster can never do without node {node}: {why}"));
        return Err(failure.hint(
            "While it is stopped, nobody can use these Raft groups. To stop it all the same, on its machine:\n  \
             systemctl restart braid     # it is back within seconds\n  systemctl stop braid",
        ));
    }
    let mut why = String::new();
    loop {
        match client.stop_node(&address, node).await {
            Ok(()) => break,
            Err(e) if !is_unsafe(&e) => return Err(e.into()),
            Err(e) if !when_safe => {
                let failure = Failure::new(Exit::Refused, format!("node {node} can't be stopped now:\n{e}"));
                return Err(failure.hint("--when-safe waits until it can."));
            }
            Err(e) if e.to_string() != why => {
                why = e.to_string();
                note(format, &format!("waiting: {why}"));
            }
            Err(_) => {}
        }
        // Of two nodes that ask at the same time, neither may stop. So they must not keep in step.
        tokio::time::sleep(LOOK + Duration::from_millis(random::below(2_000))).await;
    }
    let start = Instant::now();
    while client.node_status(&address).await.is_ok() {
        if start.elapsed() > ENDS_WITHIN {
            return Err(Failure::failed(format!("node {node} still answers after {} s", ENDS_WITHIN.as_secs()))
                .hint("Its log says why. Does its service manager start it again after exit code 0?"));
        }
        tokio::time::sleep(LOOK).await;
    }
    print_result(format, &format!("node {node} has stopped"), json!({ "node": node, "stopped": true }))?;
    // The process may finish its last calls for some more seconds. Until then, `systemctl start` would do nothing.
    note(format, "To start it again, on its machine: systemctl restart braid");
    Ok(())
}

/// Why it never becomes safe to stop the node, unless replicas move. A group of one or two replicas needs all of them.
fn always_needed(status: &ClusterStatus, node: NodeId) -> Option<&'static str> {
    if status.moving.is_some() || !status.planned_moves.is_empty() {
        return None;
    }
    let votes = |group: &&GroupStatus| group.replicas.iter().any(|it| it.voter && it.node == node);
    let voters = |group: &GroupStatus| group.replicas.iter().filter(|it| it.voter).count();
    match status.groups.iter().filter(votes).map(voters).min()? {
        1 => Some("it has the only replica of some Raft groups"),
        2 => Some("some Raft groups have only two replicas, and need both"),
        _ => None,
    }
}

/// Whether the node refused because a group needs it.
fn is_unsafe(error: &Error) -> bool {
    error.certainly_not_done() && error.kind() == ErrorKind::Refused
}
