//! The load reports on which the balancer's plans rest: one from each group's leader, and the nodes' disk space.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::Catalog;
use braid_stream::balance::{GroupLoad, LoadReports};
use braid_stream::extent::{SEALED_EXTENTS_MAX, sealed_extents_max};
use braid_stream::ids::{GroupId, NodeId};
use futures_util::FutureExt;
use futures_util::future::{join, join_all};

use super::cluster::{Cluster, present, wrong_reply};
use super::status::{Answers, Status};
use crate::call::{Call, Error, ExtentCall, ExtentReply};
use crate::replication::GroupHandle;
use crate::throttle::ThrottleTable;

/// How long a group may take to report.
pub const REPORT: Duration = Duration::from_secs(1);

/// Shards whose own load a group reports. So a report's size does not grow with the group.
const BUSIEST: usize = 256;

/// Collects the load of the groups.
pub struct GroupLoads {
    cluster: Arc<Cluster>,
    status: Arc<Status>,
    throttle: Arc<ThrottleTable>,
}

impl GroupLoads {
    pub fn new(cluster: Arc<Cluster>, status: Arc<Status>, throttle: Arc<ThrottleTable>) -> GroupLoads {
        GroupLoads { cluster, status, throttle }
    }

    /// Asks all groups of the catalog, and all nodes. A group that does not respond in time is missing.
    pub async fn collect(&self, catalog: &Catalog) -> LoadReports {
        let call = &Call::of_node(Instant::now() + REPORT);
        let ask_group = |&group| async move { Some((group, self.load_of_group(call, group).await.ok()?)) };
        let ask_nodes = async { Some(self.status.ask_all(&self.status.report().ok()?, &present(catalog)).await) };
        let (loads, nodes) = join(join_all(catalog.groups().keys().map(ask_group)), ask_nodes).await;
        LoadReports {
            groups: loads.into_iter().flatten().collect(),
            short_of_space: short_of_space(&nodes.unwrap_or_default()),
        }
    }

    /// Asks one group's leader.
    pub async fn load_of_group(&self, call: &Call, group: GroupId) -> Result<GroupLoad, Error> {
        let measure = |group| ready(Ok(self.measure_group(&group))).boxed();
        match self.cluster.ask_group(call, group, &ExtentCall::Load, &measure).await? {
            ExtentReply::Load(load) => Ok(load),
            ExtentReply::LoadWithLongChains(load, long_chains) => Ok(GroupLoad { long_chains, ..load }),
            _ => Err(wrong_reply(group)),
        }
    }

    /// As the group's confirmed leader.
    pub fn measure_group(&self, group: &GroupHandle) -> ExtentReply {
        let mut loads = self.throttle.admit(group, |rates| rates.loads());
        let mut report = GroupLoad::default();
        let mut long_chains = BTreeMap::new();
        group.state(|state| {
            loads.retain(|(shard, load)| *load > 0 && state.shard(*shard).is_some());
            for (shard, sealed) in state.moved_in() {
                if sealed.len() >= sealed_extents_max(state.level()) {
                    report.pinned.insert(shard.id);
                } else if sealed.len() > SEALED_EXTENTS_MAX {
                    long_chains.insert(shard.id, sealed.len());
                }
            }
            report.is_empty = state.stored_shards().next().is_none() && state.tier().ids().next().is_none();
            report.keyed = state.slot_usage();
        });
        loads.sort_unstable_by_key(|&(shard, load)| (Reverse(load), shard));
        report.total = loads.iter().map(|(_, load)| load).sum();
        report.busiest = loads.into_iter().take(BUSIEST).collect();
        if long_chains.is_empty() {
            ExtentReply::Load(report)
        } else {
            ExtentReply::LoadWithLongChains(report, long_chains)
        }
    }
}

/// The nodes with less than a tenth of their disk free, if another has more than a fifth. Otherwise no move would help.
fn short_of_space(nodes: &Answers) -> BTreeSet<NodeId> {
    let spaces = || nodes.iter().filter_map(|(node, report)| Some((*node, report.space?)));
    let has_room = spaces().any(|(_, space)| space.free > space.total / 5);
    spaces().filter(|(_, space)| has_room && space.free < space.total / 10).map(|(node, _)| node).collect()
}
