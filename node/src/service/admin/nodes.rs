//! What operators do with one node: replace it, stop it, accept its time, or give it a leadership.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_log::Term;
use braid_stream::catalog::CatalogError;
use braid_stream::catalog_command::{CatalogCommand, ReplaceNode};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::moves::Move;

use super::Admin;
use crate::call::{Call, Error, Reason};
use crate::replication::Transfer;
use crate::routing::RouteError;
use crate::service::cluster::{Effect, Leader};
use crate::service::status::{Answers, Quorum, quorums};

/// How long a leadership transfer may take: one election, with a margin.
const TRANSFER: Duration = Duration::from_secs(5);

impl Admin {
    /// Replaces a node that is gone for good with another one. If it still answers, only with `force`: it would never get
    /// its replicas back.
    pub async fn replace_node(&self, call: &Call, from: NodeId, to: NodeId, force: bool) -> Result<(), Error> {
        let catalog = self.cluster.current_catalog(call).await?;
        if catalog.state(|c| c.replaced().get(&from) == Some(&to)) {
            return Ok(()); // A repeated call.
        }
        catalog.state(|c| c.moves_to_replace(from, to)).map_err(CatalogError::from)?;
        let answers = self.ask_all_nodes().await?;
        if !force && answers.contains_key(&from) {
            let why = format!(
                "node {from} answers, so it is not lost: drain it to take it out, or stop it permanently; with force, it is \
                 replaced all the same"
            );
            return Err(Error::new(Reason::NotPossible, why));
        }
        check_quorums(from, &catalog.state(|c| quorums(c, &answers, from)))?;
        self.cluster.at_catalog(call, CatalogCommand::ReplaceNode(ReplaceNode { from, to })).await
    }

    /// The replicas that `to` would get from `from`, and whether `from` answers.
    pub async fn plan_replacement(&self, call: &Call, from: NodeId, to: NodeId) -> Result<(Vec<Move>, bool), Error> {
        let catalog = self.cluster.current_catalog(call).await?;
        let planned = catalog.state(|c| c.moves_to_replace(from, to)).map_err(CatalogError::from)?;
        let answers = self.ask_all_nodes().await?;
        check_quorums(from, &catalog.state(|c| quorums(c, &answers, from)))?;
        Ok((planned, answers.contains_key(&from)))
    }

    async fn ask_all_nodes(&self) -> Result<Answers, Error> {
        let mine = self.status.report()?;
        let nodes = self.cluster.catalog()?.state(|c| c.nodes().clone());
        Ok(self.status.ask_all(&mine, &nodes).await)
    }

    /// Refuses a call that is meant for another node.
    fn check_is_me(&self, node: NodeId) -> Result<(), Error> {
        let me = self.cluster.router.me()?;
        if node == me {
            return Ok(());
        }
        Err(Error::new(Reason::NodeNotFound, format!("this is node {me}, not node {node}")))
    }

    /// Deletes data by the zones' time from now on, however far it has jumped. `node`: the node that the caller means.
    pub fn accept_time(&self, node: NodeId) -> Result<(), Error> {
        self.check_is_me(node)?;
        let now_ms = self.cluster.clock.accept();
        tracing::info!(now_ms, "an operator accepts the time");
        Ok(())
    }

    /// Ends this node's process, if the cluster can do without the node now. `node`: the node that the caller means.
    ///
    /// Before it decides, it tells all others that it may stop ([`crate::call::NodeReport::stopping`]). So of several nodes that are stopped at
    /// the same time, none relies on another.
    pub async fn stop_node(&self, call: &Call, node: NodeId) -> Result<(), Error> {
        self.check_is_me(node)?;
        let leaving = self.status.announce_stop();
        let (reasons, _) = self.reasons_not_to_stop(call, &[node], None).await?;
        if !reasons.is_empty() {
            return Err(Error::new(Reason::NotPossible, reasons.join("\n")));
        }
        tracing::info!("an operator stops this node");
        self.status.stop();
        drop(leaving);
        Ok(())
    }

    /// Transfers a group's leadership to another replica. Returns the leader and the term after that.
    pub async fn transfer_leader(&self, call: &Call, group: GroupId, to: NodeId) -> Result<(NodeId, Term), Error> {
        let replicas = self.cluster.catalog()?.state(|c| match group {
            GroupId::CATALOG => Some(c.nodes().keys().copied().collect()),
            _ => c.groups().get(&group).cloned(),
        });
        let no_group = || Error::new(Reason::GroupNotFound, format!("there is no Raft group {group}"));
        let replicas: Vec<NodeId> = replicas.ok_or_else(no_group)?;
        if !replicas.contains(&to) {
            return Err(Error::new(Reason::NodeNotFound, format!("node {to} has no replica of Raft group {group}")));
        }
        let there = |leader: Leader| async move { leader.remote.transfer_leader(group, to, call.deadline).await };
        self.cluster.at_leader(group, Effect::Changes, call, || self.hand_over(group, to), there).await
    }

    /// Runs on the group's leader: hands the leadership over.
    async fn hand_over(&self, group: GroupId, to: NodeId) -> Result<(NodeId, Term), Error> {
        let replicas = self.cluster.router.groups()?.all();
        let replica = replicas.into_iter().find(|replica| replica.id() == group).ok_or(RouteError::NoLeader(group))?;
        if to != self.cluster.router.me()? {
            match replica.transfer_leader(to, TRANSFER).await {
                Transfer::Done => {}
                Transfer::Refused { why, .. } => {
                    let why = format!("the leadership of Raft group {group} was not offered: {why}");
                    return Err(Error::new(Reason::NotPossible, why));
                }
                Transfer::NotTaken => {
                    return Err(Error::lost(format!(
                        "node {to} did not take over Raft group {group} in time, and may yet"
                    )));
                }
            }
        }
        let status = replica.status().replica;
        Ok((replica.leader().unwrap_or(to), status.term))
    }
}

/// A successor gets its replicas from the groups' leaders, and `from` is barred for good. So without a quorum, a replacement
/// copies nothing, and bars a disk that could have restored the group.
fn check_quorums(from: NodeId, groups: &BTreeMap<GroupId, Quorum>) -> Result<(), Error> {
    let first = |wanted: Quorum| groups.iter().find(|(_, quorum)| **quorum == wanted).map(|(group, _)| *group);
    if let Some(group) = first(Quorum::Lost) {
        let why = format!(
            "node {from} can't be replaced while Raft group {group} has no quorum: start the nodes that `braid doctor` \
             names, and delete no data directory. If their disks are lost, see docs/operate/salvage.md"
        );
        return Err(Error::new(Reason::NotPossible, why));
    }
    match first(Quorum::Electing) {
        Some(group) => Err(RouteError::NoLeader(group).into()),
        None => Ok(()),
    }
}
