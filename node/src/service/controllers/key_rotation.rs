//! Moves the cluster to a new cluster key once every node has it.
//!
//! ```text
//!  the key is the first in every node's file ─▶ ActivateClusterKey ─▶ RewrapStreamKey, for each key of each stream
//! ```
//! Invariant: a key becomes active only after every node has just reported that it has it. So no node makes a key or a secret that
//! another can't use.
//!
//! Not here: access keys, resources' secrets and the devices' CA. Their owners renew them.

use std::sync::Arc;

use braid_stream::catalog::{ClusterKeyName, MissingClusterKey, ProcedureStep};
use braid_stream::{Catalog, CatalogCommand, Level};

use crate::call::{Call, Error};
use crate::replication::CatalogHandle;
use crate::sealing::Sealing;
use crate::service::cluster::{Cluster, present};
use crate::service::status::Status;

/// The streams' keys that one round moves. Each is an entry in the catalog's log.
const REWRAPS_MAX: usize = 200;

/// One of this node's cluster keys.
pub struct ClusterKeyUse {
    pub name: ClusterKeyName,
    pub is_active: bool,
    /// What this node's replicas have that needs it.
    pub needed_by: MissingClusterKey,
}

/// See the module's documentation.
pub struct KeyRotation {
    cluster: Arc<Cluster>,
    status: Arc<Status>,
    sealing: Sealing,
}

impl KeyRotation {
    pub fn new(cluster: Arc<Cluster>, status: Arc<Status>, sealing: Sealing) -> KeyRotation {
        KeyRotation { cluster, status, sealing }
    }

    /// This node's cluster keys, in the order of its file.
    pub async fn describe(&self, call: &Call) -> Result<Vec<ClusterKeyUse>, Error> {
        let catalog = self.cluster.current_catalog(call).await?;
        let active = catalog.state(Catalog::active_cluster_key);
        let describe = |name| {
            let mut needed_by = self.status.unusable_with(|other| other != name);
            if let Some(active) = active.filter(|active| *active != name) {
                // Records can outlive their retention, so every key of a stream counts until it has moved.
                needed_by.formerly_encrypted.clear();
                needed_by.streams = catalog.state(|c| streams_left_under(c, name, active));
            }
            ClusterKeyUse { name, is_active: active == Some(name), needed_by }
        };
        Ok(self.sealing.cluster_key_names().into_iter().map(describe).collect())
    }

    /// Runs on the catalog's leader: one round. It asks no other node while its own first key is active.
    pub async fn run(&self) {
        if let Err(error) = self.advance().await {
            tracing::debug!("the cluster key's rotation waits: {}", error.message);
        }
    }

    async fn advance(&self) -> Result<(), Error> {
        let catalog = self.cluster.catalog()?;
        let own = self.sealing.cluster_key_names();
        let (level, active) = catalog.state(|c| (c.level(), c.active_cluster_key()));
        if level < Level::OPERATIONS || own.is_empty() {
            return Ok(());
        }
        if active != Some(own[0]) {
            return self.activate(&catalog, active).await;
        }
        if own.len() > 1 { self.rewrap(&catalog, own[0]).await } else { Ok(()) }
    }

    async fn activate(&self, catalog: &CatalogHandle, active: Option<ClusterKeyName>) -> Result<(), Error> {
        let nodes = catalog.state(present);
        let answers = self.status.ask_all(&self.status.report()?, &nodes).await;
        let files: Option<Vec<_>> = nodes.keys().map(|node| Some(&answers.get(node)?.cluster_keys[..])).collect();
        if let Some(name) = files.and_then(|files| key_to_activate(&files, active)) {
            self.cluster.decide(CatalogCommand::AdvanceProcedure(ProcedureStep::ActivateClusterKey(name))).await?;
            tracing::info!("cluster key {name} is active: every node has it");
        }
        Ok(())
    }

    async fn rewrap(&self, catalog: &CatalogHandle, active: ClusterKeyName) -> Result<(), Error> {
        let steps: Vec<ProcedureStep> = catalog.state(|c| {
            // A key that this node can't decrypt stays as it is, and the node's status reports it.
            let steps = c.stream_keys_not_under(active).filter_map(|(stream, number, key)| {
                let sealed = self.sealing.rewrap(stream, key, active).ok()?;
                Some(ProcedureStep::RewrapStreamKey { stream, number, sealed, sealed_with: active })
            });
            steps.take(REWRAPS_MAX).collect()
        });
        for step in steps {
            self.cluster.decide(CatalogCommand::AdvanceProcedure(step)).await?;
        }
        Ok(())
    }
}

/// The key that is the first in all nodes' `files`. While none is `active`, any that all have is better than each node's own first.
fn key_to_activate(files: &[&[ClusterKeyName]], active: Option<ClusterKeyName>) -> Option<ClusterKeyName> {
    let shared = files.first()?.iter().copied().find(|name| files.iter().all(|file| file.contains(name)))?;
    let is_first_everywhere = files.iter().all(|file| file[0] == shared);
    (is_first_everywhere || active.is_none()).then_some(shared)
}

/// The names of the streams with a key that has not moved from the cluster key `old` to the `active` one.
fn streams_left_under(catalog: &Catalog, old: ClusterKeyName, active: ClusterKeyName) -> Vec<String> {
    let keys = catalog.stream_keys_not_under(active).filter(|(_, _, key)| key.sealed_with == old);
    let mut names: Vec<String> = keys.filter_map(|(id, ..)| Some(catalog.stream_by_id(id)?.name.to_string())).collect();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ClusterKeyName = ClusterKeyName([1; 4]);
    const NEW: ClusterKeyName = ClusterKeyName([2; 4]);

    #[test]
    fn only_a_key_that_every_node_has_becomes_active() {
        assert_eq!(key_to_activate(&[&[NEW, OLD], &[OLD]], Some(OLD)), None);
        assert_eq!(key_to_activate(&[&[NEW, OLD], &[OLD, NEW]], Some(OLD)), None);
        assert_eq!(key_to_activate(&[&[NEW, OLD], &[NEW]], Some(OLD)), Some(NEW));
        assert_eq!(key_to_activate(&[&[NEW, OLD], &[OLD]], None), Some(OLD));
        assert_eq!(key_to_activate(&[&[NEW], &[]], None), None);
        assert_eq!(key_to_activate(&[], None), None);
    }
}
