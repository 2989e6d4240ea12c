//! Begins to turn a cluster that keeps one copy into one that keeps three.
//!
//! Invariant: it cannot be undone, so it begins only if every group has a leader and every new replica's node has just shown that
//! it could lead too.
//!
//! Not here: the copies (`control/replicas.rs`).

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::{CatalogError, ProcedureStep};
use braid_stream::ids::NodeId;
use braid_stream::moves::Move;
use braid_stream::{Catalog, CatalogCommand, Level};

use super::Admin;
use crate::call::{Call, Error, Reason};
use crate::service::cluster::present;
use crate::service::status::Answers;

impl Admin {
    /// Gives every group replicas in three zones. Returns the new replicas of the groups that don't have three voters yet.
    pub async fn replicate(&self, call: &Call, dry_run: bool) -> Result<Vec<Move>, Error> {
        let handle = self.cluster.current_catalog(call).await?;
        let mut catalog = handle.state(Catalog::clone);
        if catalog.is_replicated() {
            return Ok(catalog.replica_copies());
        }
        let placement = catalog.plan_replication().map_err(CatalogError::from)?;
        self.cluster.in_force(Level::OPERATIONS).await?;
        let command = CatalogCommand::AdvanceProcedure(ProcedureStep::BeginReplication(placement));
        catalog.apply(&command)?;
        let copies = catalog.replica_copies();

        let answers = self.status.ask_all(&self.status.report()?, &present(&catalog)).await;
        let mut obstacles = obstacles(&copies, &answers);
        if catalog.is_tiered() {
            for (node, marker) in self.tiering.ask_markers(&handle).await {
                let has_store = marker.is_some_and(|marker| marker.is_ok_and(|bytes| !bytes.is_empty()));
                if !has_store && answers.contains_key(&node) && copies.iter().any(|copy| copy.to == node) {
                    obstacles.insert(format!("node {node} can't read the cluster's object store"));
                }
            }
        }
        if !obstacles.is_empty() {
            return Err(Error::new(Reason::NotPossible, Vec::from_iter(obstacles).join("\n")));
        }
        if !dry_run {
            self.cluster.at_catalog(call, command).await?;
        }
        Ok(copies)
    }
}

/// Why the copies should not begin, in words.
fn obstacles(copies: &[Move], answers: &Answers) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut needed_bytes = BTreeMap::<NodeId, u64>::new();
    for &Move { group, from, to } in copies {
        let silent = [from, to].into_iter().filter(|node| !answers.contains_key(node));
        found.extend(silent.map(|node| format!("node {node} does not respond: start it, or drain it")));
        let (Some(source), Some(target)) = (answers.get(&from), answers.get(&to)) else { continue };
        let replica = source.groups.iter().find(|replica| replica.group == group);
        match replica.filter(|replica| replica.leader == Some(from) && replica.stopped.is_none()) {
            Some(replica) => *needed_bytes.entry(to).or_default() += replica.log_bytes,
            None => _ = found.insert(format!("Raft group {group} has no leader")),
        }
        if !source.cluster_keys.iter().all(|name| target.cluster_keys.contains(name)) {
            found.insert(format!("node {to} lacks a cluster key of node {from}: give both the same cluster_key file"));
        }
    }
    for (node, needed) in needed_bytes {
        if let Some(space) = answers[&node].space.filter(|space| space.free < needed) {
            let free = space.free;
            found.insert(format!("node {node} has {free} bytes of free disk space, and its replicas need {needed}"));
        }
    }
    found
}
