//! Replaces the secrets that all nodes share: the cluster's key, and its CA.
//!
//! ```text
//!  the operator's files + what each node uses ─▶ the next step ─▶ the command edits the files, or the operator copies them
//! ```
//! Invariant: the step follows from the files and the nodes alone, so a command can be repeated at any time. After each edit it is
//! safe to copy the files to the nodes, in any order.
//!
//! Not here: copying. The secrets never pass through the cluster, whose old ones may have been stolen.

pub mod authority;
pub mod cluster_key;

use braid_client::{Client, ClusterStatus, NodeId, NodeKeys, NodeStanding, Reason};
use futures_util::future::join_all;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{Format, print_result};

/// The step that an operator asks for. Without a flag, a command only says which is next.
#[derive(clap::Args)]
struct Action {
    /// Make the new secret, unless that is done
    #[arg(long, conflicts_with = "proceed")]
    begin: bool,
    /// Take the next step in your files; refused until all nodes are ready for it
    #[arg(long = "continue")]
    proceed: bool,
}

/// What has to happen next.
struct Next {
    /// Its name in JSON.
    step: &'static str,
    /// The nodes that it waits for.
    nodes: Vec<NodeId>,
    instruction: String,
}

impl Next {
    fn print(&self, format: Format) -> Result<(), Failure> {
        let document = json!({ "step": self.step, "nodes": self.nodes, "instruction": self.instruction });
        Ok(print_result(format, &self.instruction, document)?)
    }

    /// The refusal of a later step.
    fn refusal(self) -> Failure {
        Failure::new(Exit::Refused, "that step is not safe yet, and nothing was changed").hint(self.instruction)
    }
}

/// Asks every node of the cluster. A node that is down would come back with unknown files, so all have to respond.
async fn ask_nodes(client: &Client, status: &ClusterStatus) -> Result<Vec<NodeKeys>, Failure> {
    let members =
        status.nodes.iter().filter(|node| !matches!(node.standing, NodeStanding::Removed | NodeStanding::Replaced));
    let asked = members.map(|node| async move {
        let id = node.id;
        match client.node_keys(&node.client_address).await {
            Ok(keys) if keys.node == id => Ok(keys),
            Ok(keys) => Err(format!("node {} responds at the address of node {id}", keys.node)),
            Err(error) if error.reason() == Some(Reason::Unsupported) => {
                Err(format!("node {id} runs an older version"))
            }
            Err(error) => Err(format!("node {id}: {error}")),
        }
    });
    let answers = join_all(asked).await;
    let problems: Vec<&str> = answers.iter().filter_map(|answer| answer.as_ref().err()).map(String::as_str).collect();
    if !problems.is_empty() {
        let why = format!("not all nodes could be checked, and nothing was changed:\n{}", problems.join("\n"));
        return Err(
            Failure::new(Exit::Refused, why).hint("Start, upgrade or remove these nodes, and repeat the command.")
        );
    }
    Ok(answers.into_iter().flatten().collect())
}

/// The nodes for which `lags` is true.
fn select(nodes: &[NodeKeys], lags: impl Fn(&NodeKeys) -> bool) -> Vec<NodeId> {
    nodes.iter().filter(|node| lags(node)).map(|node| node.node).collect()
}

/// `node 2`, or `nodes 1, 3`.
fn nodes_text(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}
