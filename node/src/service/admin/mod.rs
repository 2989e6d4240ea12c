//! Administration: the state of the whole cluster, and what operators do with it. Each file has one task of theirs.
//!
//! Invariant: a status is always first-hand and fresh. The node that the client called asks all the others.

mod backups;
mod join;
mod nodes;
mod replicas;
mod replicate;
mod storage;
mod upgrade;
mod verify;

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_stream::Level;
use braid_stream::catalog::{Catalog, Node};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::limits::HOUR_MS;

use super::cluster::Cluster;
use super::controllers::tiering::TieredStorage;
use super::group_loads::GroupLoads;
use super::status::{Answers, Status, merge};
use crate::call::{BackupStatus, Error, GroupReport, NodeReport};
use crate::config::NodeConfig;
use crate::memory::Memory;
use crate::peer::Dialer;
use crate::routing::RouteError;
use join::JoinSecrets;
use replicas::Plan;

pub use replicas::{Moving, NodeStanding};

/// The state of the whole cluster, as of now.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The report of the node that answers the call.
    pub answered_by: NodeReport,
    /// Ordered by id.
    pub nodes: Vec<NodeSummary>,
    /// Each group as its leader reports it. If the leader does not answer, as the most advanced replica does.
    pub groups: Vec<GroupReport>,
    /// Streams in any status.
    pub streams: u32,
    /// Shards that take writes.
    pub open_shards: u32,
    /// Open and closed shards.
    pub shards: u32,
    /// Moves of replicas: under way and planned.
    pub plan: Plan,
    /// The feature level in force.
    pub level: Level,
    /// `None`: the cluster can't record backups yet.
    pub backup: Option<BackupStatus>,
}

/// A node as the others see it.
#[derive(Clone, Debug)]
pub struct NodeSummary {
    pub id: NodeId,
    /// Its entry in the catalog.
    pub node: Node,
    /// The version it runs; `None` if it does not answer.
    pub version: Option<String>,
    /// The groups it leads.
    pub leads: Vec<GroupId>,
    /// Whether it is a member, draining, removed or replaced.
    pub standing: NodeStanding,
    /// The groups of which the catalog places a replica on it.
    pub groups: Vec<GroupId>,
}

/// What operators do with the cluster and its nodes.
pub struct Admin {
    cluster: Arc<Cluster>,
    status: Arc<Status>,
    loads: Arc<GroupLoads>,
    tiering: Arc<TieredStorage>,
    dialer: Dialer,
    memory: Memory,
    backup_max_age_ms: u64,
    /// `None`: this node can't take new nodes in.
    join_secrets: Option<JoinSecrets>,
}

impl Admin {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        status: Arc<Status>,
        loads: Arc<GroupLoads>,
        tiering: Arc<TieredStorage>,
        dialer: Dialer,
        memory: Memory,
    ) -> Admin {
        let backup_max_age_ms = config.backup_max_age_hours * HOUR_MS;
        Admin {
            cluster,
            status,
            loads,
            tiering,
            dialer,
            memory,
            backup_max_age_ms,
            join_secrets: JoinSecrets::new(config),
        }
    }

    /// The state of the whole cluster: asks every node for its report.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        let mine = self.status.report()?;
        let catalog = self.cluster.catalog()?;
        // A joining node's copy of the catalog starts empty. What it holds before the node's own entry is history.
        if !catalog.state(|c| has_admitted(c, mine.node)) {
            return Err(RouteError::NotReady.into());
        }
        let nodes = catalog.state(|c| c.nodes().clone());
        let answers = self.status.ask_all(&mine, &nodes).await;
        let groups = merge(&answers);
        // Of one moment. Otherwise a draining node could seem empty, while its last move is not listed yet.
        let (nodes, (streams, open_shards, shards), plan, level) = catalog.state(|c| {
            let nodes = nodes.iter().map(|(id, node)| summary(c, *id, node, &answers, &groups)).collect();
            (nodes, counts(c), replicas::plan(c), c.level())
        });
        let now_ms = self.cluster.now_ms();
        Ok(ClusterStatus {
            answered_by: mine,
            nodes,
            groups: groups.into_values().collect(),
            streams,
            open_shards,
            shards,
            plan,
            level,
            backup: catalog.state(|c| BackupStatus::new(c, now_ms, self.backup_max_age_ms)),
        })
    }
}

/// Whether the node is a member, or was one.
fn has_admitted(catalog: &Catalog, node: NodeId) -> bool {
    catalog.nodes().contains_key(&node) || catalog.standing(node).is_some() || catalog.replaced().contains_key(&node)
}

fn counts(catalog: &Catalog) -> (u32, u32, u32) {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let shards = || catalog.streams().flat_map(|stream| stream.shards.values());
    (count(catalog.streams().len()), count(shards().filter(|shard| shard.is_open()).count()), count(shards().count()))
}

fn summary(
    catalog: &Catalog,
    id: NodeId,
    node: &Node,
    answers: &Answers,
    groups: &BTreeMap<GroupId, GroupReport>,
) -> NodeSummary {
    NodeSummary {
        id,
        node: node.clone(),
        version: answers.get(&id).map(|report| report.version.clone()),
        // The others may still believe in a leader that does not answer any more.
        leads: groups
            .values()
            .filter(|group| group.leader == Some(id) && answers.contains_key(&id))
            .map(|group| group.group)
            .collect(),
        standing: replicas::standing(catalog, id),
        groups: catalog.groups_on(id).into_iter().collect(),
    }
}
