//! Asks for the cluster's verdict as `braid cluster health` does, and notes meanwhile which copies really exist.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use braid_client::Client;
use braid_env::time;
use braid_health::statuses::Statuses;
use braid_stream::{GroupId, NodeId};

use super::{newest_catalog, running};
use crate::checkers::verdict::Look;
use crate::world::World;

/// Every simulated cluster has three zones.
const COPIES: usize = 3;

/// No node starts and fails again within this time.
const SAMPLE: Duration = Duration::from_millis(20);

/// Gets one verdict. Call it on a machine of clients.
pub async fn look(world: &World, client: &Client) -> Look {
    let began = world.executor.now();
    let mut short = short_groups(world);
    let mut fetch = pin!(Statuses::fetch(client));
    let statuses = loop {
        let fetched = time::timeout(SAMPLE, &mut fetch).await;
        if !short.is_empty() {
            short = &short & &short_groups(world);
        }
        if let Ok(statuses) = fetched {
            break statuses;
        }
    };
    let problems = match statuses {
        Ok(statuses) => {
            let findings = braid_health::diagnose(&statuses.facts(), Vec::new()).findings.into_iter();
            findings.filter(|finding| finding.is_problem()).map(|finding| finding.summary).collect()
        }
        Err(error) => vec![format!("No node answers: {error}")],
    };
    Look { during: began..world.executor.now(), problems, short_groups: short }
}

/// Whether the cluster needs no operator: all its members are in `alive`, and no drain is under way.
pub fn is_complete(world: &World, alive: &[u64]) -> bool {
    let Some(catalog) = newest_catalog(&running(world, alive)) else { return false };
    catalog.state(|catalog| {
        let is_drained = |node: &NodeId| catalog.standing(*node).is_none() || catalog.groups_on(*node).is_empty();
        catalog.places().keys().all(|node| alive.contains(&node.0) && is_drained(node))
    })
}

/// The groups of which fewer than three voters run, by the newest leader's membership.
fn short_groups(world: &World) -> BTreeSet<GroupId> {
    let running = running(world, &world.nodes());
    let Some(catalog) = newest_catalog(&running) else { return BTreeSet::new() };
    let is_short = |group: &GroupId| {
        let replicas = running.iter().filter_map(|(_, node)| node.groups().replica(*group));
        let newest = replicas.max_by_key(|replica| (replica.status().replica.term, replica.is_leader()));
        let Some(leader) = newest.filter(|replica| replica.is_leader()) else { return false };
        leader.voters().into_iter().filter(|voter| may_run(world, voter.0, *group)).count() < COPIES
    };
    catalog.state(|catalog| catalog.placement()).into_keys().filter(is_short).collect()
}

/// A process that is starting or stopping may run its replicas.
fn may_run(world: &World, number: u64, group: GroupId) -> bool {
    match world.node(number) {
        Some(node) => node.groups().replica(group).is_some_and(|replica| replica.status().replica.running.is_ok()),
        None => world.machines()[&number].process.is_some(),
    }
}
