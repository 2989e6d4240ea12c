//! Feature levels: the level in force, the level that every node knows, and how to raise it (`braid_stream::level`).
//!
//! Invariant: a level is proposed only after every node of the cluster has just reported that it knows the level.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, planted};
use braid_stream::Level;
use braid_stream::catalog::{Catalog, Node};
use braid_stream::catalog_command::{CatalogCommand, SetLevel};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::level::LevelError;

use super::Service;
use crate::call::{Call, Error, NodeReport, Reason};
use crate::replication::GroupHandle;
use crate::routing::RouteError;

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

impl Service {
    /// Asks every node which feature level it knows. `finalize`: then puts the highest common level in force.
    pub async fn upgrade(&self, call: &Call, finalize: bool) -> Result<Upgrade, Error> {
        let catalog = self.current_catalog(call).await?;
        let (mine, present) = (self.report()?, catalog.state(present));
        let answers = self.ask_all(&mine, &present).await;
        let nodes: Vec<NodeLevel> = present.keys().map(|node| level_of(*node, answers.get(node))).collect();
        let known = known_by_all(&nodes);
        if finalize {
            let level = known.ok_or_else(|| silent(&nodes))?;
            // Propose only a higher level: a node that knows none may not know the command either.
            if level > catalog.state(|c| c.level()) {
                self.at_catalog(call, CatalogCommand::SetLevel(SetLevel { level })).await?;
            }
        }
        Ok(Upgrade { in_force: self.current_catalog(call).await?.state(|c| c.level()), known, nodes })
    }
}

/// How long a new cluster, or one that was just upgraded, may take to tell a group its feature level.
const TOLD: Duration = Duration::from_secs(3);

/// Pause between two looks.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

impl Service {
    /// Fails if the cluster is below this level.
    pub(super) async fn in_force(&self, needs: Level) -> Result<(), Error> {
        let catalog = self.router.catalog()?;
        let in_force = || catalog.state(|it| it.level());
        if in_force() < needs && !catalog.is_current().await {
            return Err(RouteError::NoLeader(GroupId::CATALOG).into());
        }
        let in_force = in_force();
        match in_force < needs {
            true => Err(Error::new(Reason::NotPossible, LevelError::NotInForce { needs, in_force }.to_string())),
            false => Ok(()),
        }
    }

    /// Fails if the group can't have commands of this level: some nodes may not know them.
    pub(super) async fn needs_level(&self, group: &GroupHandle, needs: Level) -> Result<(), Error> {
        let until = Instant::now() + TOLD;
        while group.state(|it| it.level()) < needs {
            self.in_force(needs).await?;
            if Instant::now() >= until {
                let why = format!("Raft group {} has not heard yet that feature level {needs} is in force", group.id());
                return Err(Error::new(Reason::NoLeader, why).retry(LOOK_AGAIN));
            }
            time::sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }
}

/// The nodes that belong to the cluster: neither replaced nor removed.
pub(super) fn present(catalog: &Catalog) -> BTreeMap<NodeId, Node> {
    catalog.places().into_keys().map(|id| (id, catalog.nodes()[&id].clone())).collect()
}

fn level_of(node: NodeId, answer: Option<&NodeReport>) -> NodeLevel {
    NodeLevel { node, says: answer.map(|it| (it.version.clone(), it.level)) }
}

/// The highest level that every node knows; `None` if a node did not answer, or if there are no nodes.
fn known_by_all(nodes: &[NodeLevel]) -> Option<Level> {
    let counted = nodes.iter().filter(|it| it.says.is_some() || !planted(Bug::SilentNodeUpgraded));
    let levels: Option<Vec<Level>> = counted.map(|it| it.says.as_ref().map(|it| it.1)).collect();
    levels?.into_iter().min()
}

fn silent(nodes: &[NodeLevel]) -> Error {
    let silent: Vec<u64> = nodes.iter().filter(|it| it.says.is_none()).map(|it| it.node.0).collect();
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
            let node =
                |level: &Option<u32>| NodeLevel { node: NodeId(1), says: level.map(|it| ("1".into(), Level(it))) };
            known_by_all(&levels.iter().map(node).collect::<Vec<_>>())
        };
        assert_eq!(of(&[Some(2), Some(3), Some(2)]), Some(Level(2)));
        assert_eq!(of(&[Some(2), None, Some(2)]), None);
        assert_eq!(of(&[]), None);
    }
}
