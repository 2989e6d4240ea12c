//! What is wrong with a cluster, and how to fix it.
//!
//! The crate `braid-health` judges the nodes' statuses. Each file here examines a further topic.

mod access;
mod alerts;
mod backups;
mod balancer;
mod budgets;
mod devices;
mod mirrors;
mod resources;
mod sources;
mod unexamined;

use braid_client::{Client, GroupId};
use braid_health::checks;
pub use braid_health::{Diagnosis, Finding, Step, Urgency};

use crate::cluster::ClusterView;

/// Examines nodes, Raft groups and the nodes' own health checks, as `braid cluster health` does. It makes no call.
pub fn diagnose_nodes(view: &ClusterView) -> Diagnosis {
    braid_health::diagnose(&view.facts(), Vec::new())
}

/// Has all findings of [`diagnose_nodes`]. Examines pipelines, devices, limits and users too, if the catalog can say which
/// exist. A part that does not respond in time is a problem.
pub async fn diagnose(client: &Client, view: &ClusterView) -> Diagnosis {
    let facts = view.facts();
    if facts.groups.get(&GroupId::CATALOG).is_none_or(|catalog| catalog.leader.is_none()) {
        return braid_health::diagnose(&facts, Vec::new());
    }
    let (resources, devices, balancer) =
        tokio::join!(resources::examine(client), devices::examine(client), balancer::examine(client, &facts));
    let usage = checks::diagnose_usage(&facts);
    let (budgets, access) = (budgets::diagnose(&facts), access::examine(client, &facts).await);
    let backups = backups::diagnose(view.cluster.backup);
    braid_health::diagnose(&facts, [resources, devices, budgets, access, balancer, usage, backups].concat())
}
