//! Feature levels: the level in force, the level that every node knows, and how to raise it (`braid_stream::level`).
//!
//! Invariant: a level is proposed only after every node of the cluster has just reported that it knows the level.

use braid_probe::{Bug, planted};
use braid_stream::Level;
use braid_stream::catalog_command::{CatalogCommand, SetLevel};
use braid_stream::ids::NodeId;

use super::Admin;
use crate::call::{Call, Error, NodeReport, Reason};
use crate::service::cluster::present;

/// The cluster's feature levels, as of now.
#[derive(Clone, Debug)]
pub struct Upgrade {
    /// The level in force.
    pub in_force: Level,
    /// The highest level that every node knows; `None` if a node did not answer.
    pub known: Option<Level>,
    /// Every node that belongs to the cluster.
    pub nodes: Vec<NodeLevel>,
}

/// The highest feature level that a node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLevel {
    pub node: NodeId,
    /// The node's version, and the highest level that this version knows; `None` if the node did not answer.
    pub says: Option<(String, Level)>,
}

impl Admin {
    /// Asks every node which feature level it knows. `finalize`: then puts the highest common level in force.
    pub async fn upgrade(&self, call: &Call, finalize: bool) -> Result<Upgrade, Error> {
        let catalog = self.cluster.current_catalog(call).await?;
        let mine = self.status.report()?;
        let present = catalog.state(present);
        let answers = self.status.ask_all(&mine, &present).await;
        let nodes: Vec<NodeLevel> = present.keys().map(|node| level_of(*node, answers.get(node))).collect();
        let known = known_by_all(&nodes);
        if finalize {
            let level = known.ok_or_else(|| silent(&nodes))?;
            // Propose only a higher level: a node that knows none may not know the command either.
            if level > catalog.state(|c| c.level()) {
                self.cluster.at_catalog(call, CatalogCommand::SetLevel(SetLevel { level })).await?;
            }
        }
        Ok(Upgrade { in_force: self.cluster.current_catalog(call).await?.state(|c| c.level()), known, nodes })
    }
}

fn level_of(node: NodeId, answer: Option<&NodeReport>) -> NodeLevel {
    NodeLevel { node, says: answer.map(|report| (report.version.clone(), report.level)) }
}

/// The highest level that every node knows; `None` if a node did not answer, or if there are no nodes.
fn known_by_all(nodes: &[NodeLevel]) -> Option<Level> {
    let counted = nodes.iter().filter(|node| node.says.is_some() || !planted(Bug::SilentNodeUpgraded));
    let levels: Option<Vec<Level>> = counted.map(|node| node.says.as_ref().map(|(_, level)| *level)).collect();
    levels?.into_iter().min()
}

fn silent(nodes: &[NodeLevel]) -> Error {
    let silent: Vec<u64> = nodes.iter().filter(|node| node.says.is_none()).map(|node| node.node.0).collect();
    let why =
        format!("nodes {silent:?} do not say which version they run: start them, or remove them from the cluster");
    Error::new(Reason::NotPossible, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulator, seed 103000029: the catalog's leader had been replaced, no other node answered, and it panicked.
    #[test]
    fn a_level_is_known_if_there_are_nodes_and_all_of_them_say_so() {
        let of = |levels: &[Option<u32>]| {
            let node = |level: &Option<u32>| NodeLevel {
                node: NodeId(1),
                says: level.map(|level| ("1".into(), Level(level))),
            };
            known_by_all(&levels.iter().map(node).collect::<Vec<_>>())
        };
        assert_eq!(of(&[Some(2), Some(3), Some(2)]), Some(Level(2)));
        assert_eq!(of(&[Some(2), None, Some(2)]), None);
        assert_eq!(of(&[]), None);
    }
}
