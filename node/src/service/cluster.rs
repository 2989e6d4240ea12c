//! Operations: the state of the cluster and of this node, and moving a leadership.
//!
//! Invariant: a status is always first-hand and fresh. The node that the client asked asks all the others, so "live"
//! means "answered just now". A group is described by its leader, if the leader answered.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use braid_env::{time, watch};
use braid_log::{LogIndex, Term};
use braid_stream::Level;
use braid_stream::catalog::{Catalog, CatalogError, Node};
use braid_stream::catalog_command::{CatalogCommand, ReplaceNode};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::moves::Move;
use futures_util::future::join_all;

use super::Service;
use super::leader::{Effect, Leader};
use super::moves::{self, NodeStanding, Plan, SILENT_TIMEOUTS};
use crate::call::{Call, Error, FailedReplica, GroupReport, NodeDetails, NodeReport, Reason, ReplicaReport};
use crate::replication::{Failure, GroupReplica, State, Transfer};
use crate::routing::RouteError;

/// How long another node may take to report its status.
const ANSWER: Duration = Duration::from_millis(1_000);

/// How long a leadership transfer may take: one election, with a margin.
const TRANSFER: Duration = Duration::from_secs(5);

const VERSION: &str = env!("CARGO_PKG_VERSION");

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

/// The port for other nodes. All others are for clients.
const PEER_PORT: &str = "peer_listen";

/// The reports of the nodes that answered.
pub(super) type Answers = BTreeMap<NodeId, NodeReport>;

/// While this exists, the node is leaving.
struct Leaving<'a>(&'a AtomicBool);

impl Leaving<'_> {
    fn begin(leaving: &AtomicBool) -> Leaving<'_> {
        leaving.store(true, Ordering::SeqCst);
        Leaving(leaving)
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Service {
    /// This node's report about itself.
    pub fn node_status(&self, _: &Call) -> Result<NodeReport, Error> {
        let stopping = self.leaving.load(Ordering::SeqCst) || *self.told_to_stop.borrow();
        Ok(NodeReport { stopping, ..self.report()? })
    }

    pub(super) fn report(&self) -> Result<NodeReport, Error> {
        let (directory, groups) = self.membership.joined().ok_or(RouteError::NotReady)?;
        let catalog = groups.catalog().ok_or(RouteError::NotReady)?;
        let me = directory.me();
        let zones = catalog.state(zones);
        let silent = Duration::from_millis(SILENT_TIMEOUTS * self.election_timeout_ms);
        let reports: Vec<_> =
            groups.all().iter().map(|replica| group_report(replica, me.node, silent, &zones)).collect();
        let warned = |what: &str, group: GroupId, why: &str| format!("Raft group {group} {what} here: {why}");
        let mut warnings = Vec::new();
        for it in &reports {
            warnings.extend(it.stopped.iter().map(|why| warned("has stopped", it.group, why)));
            warnings.extend(it.damaged.iter().map(|why| warned("is corrupt", it.group, why)));
        }
        let repairs = groups.all().into_iter().filter_map(|replica| replica.status().replica.last_repair);
        warnings.extend(repairs);
        warnings.extend(groups.inconsistencies());
        warnings.extend(self.clock.warning());
        warnings.extend(self.space.warning());
        let disk_stalled_for = groups.disk_stalled_for();
        warnings.extend(disk_stalled_for.map(|age| format!("its disk has stalled for {} s", age.as_secs())));
        warnings.extend(self.open_ports.iter().map(ToString::to_string));
        let failed = |(group, it): (GroupId, Failure)| FailedReplica { group, why: it.why, remedy: it.remedy };
        let failed: Vec<FailedReplica> = groups.failures().into_iter().map(failed).collect();
        warnings.extend(failed.iter().map(|it| warned("does not run", it.group, &it.why)));
        // A node that restarts opens the catalog first, and takes seconds for the rest.
        let is_tried = |group: &GroupId| groups.replica(*group).is_some() || failed.iter().any(|it| it.group == *group);
        let is_open = catalog.state(|c| c.groups_on(me.node)).iter().all(is_tried);
        // A new cluster's catalog has a leader before it knows any node or group.
        let is_founded = catalog.state(|c| !c.groups().is_empty());
        let missing_cluster_key = self.missing_cluster_key();
        warnings.extend(missing_cluster_key.iter().map(|what| format!("cluster_key lacks the key for {what}")));
        Ok(NodeReport {
            node: me.node,
            zone: self.zone.clone(),
            incarnation: me.incarnation,
            cluster: format!("{:032x}", u128::from_be_bytes(me.cluster)),
            version: VERSION.into(),
            uptime: self.started.elapsed(),
            wall_ms: time::wall_ms(),
            warnings,
            ready: is_founded && is_open && reports.iter().all(|it| it.leader.is_some() && it.stopped.is_none()),
            stopping: false,
            groups: reports,
            space: self.space.now(),
            disk_stalled_for,
            client_address: self.client_advertise.clone(),
            level: self.membership.newest_level(),
            details: Some(NodeDetails {
                failed,
                disk_reserve: self.space.reserve(),
                disk_full_in: self.space.full_in(),
                data_dir: self.space.data_dir().display().to_string(),
                flush_times: groups.recent_flushes(),
                clock: self.clock.status(),
                settings: self.membership.settings().clone(),
                certificate_expires: self.dialer.certificate_expires(),
                peer_port_open: self.open_ports.iter().any(|it| it.name == PEER_PORT),
                client_port_open: self.open_ports.iter().any(|it| it.name != PEER_PORT),
                data_dir_bytes: self.space.data_dir_bytes(),
                missing_cluster_key,
                inconsistencies: groups.inconsistencies(),
                links: directory.health().states(),
                table_budgets: self.half_used_budgets(),
            }),
        })
    }

    /// What this node can't use because it lacks a cluster key, in words.
    fn missing_cluster_key(&self) -> Option<String> {
        let has = |name| self.sealing.has_cluster_key(name);
        let now_ms = self.clock.now_ms();
        let mut missing = self.in_catalog(|catalog| catalog.missing_cluster_key(has, now_ms));
        missing.formerly_encrypted.clear(); // that warning would outlast their encrypted records
        missing.device_authorities = self.in_own_tables(|group| group.tables().missing_cluster_key(has));
        (!missing.is_empty()).then(|| missing.to_string())
    }

    /// The state of the whole cluster: asks every node for its report.
    pub async fn cluster_status(&self, _: &Call) -> Result<ClusterStatus, Error> {
        let mine = self.report()?;
        let catalog = self.router.catalog()?;
        let nodes = catalog.state(|c| c.nodes().clone());
        let answers = self.ask_all(&mine, &nodes).await;
        let groups = merge(&answers);
        // Of one moment. Otherwise a draining node could seem empty, while its last move is not listed yet.
        let (nodes, (streams, open_shards, shards), plan, level) = catalog.state(|c| {
            let nodes = nodes.iter().map(|(id, node)| summary(c, *id, node, &answers, &groups)).collect();
            (nodes, counts(c), moves::plan(c), c.level())
        });
        Ok(ClusterStatus {
            answered_by: mine,
            nodes,
            groups: groups.into_values().collect(),
            streams,
            open_shards,
            shards,
            plan,
            level,
        })
    }

    /// Asks every node for its report. Returns those that arrive in time.
    pub(super) async fn ask_all(&self, mine: &NodeReport, nodes: &BTreeMap<NodeId, Node>) -> Answers {
        let others = nodes.iter().filter(|(id, _)| **id != mine.node);
        let asked = others.map(|(id, node)| {
            let node = self.nodes.at(*id, &node.addresses.peer);
            async move { time::timeout(ANSWER, node.report(ANSWER)).await.ok()?.ok() }
        });
        let answers = join_all(asked).await.into_iter().flatten();
        answers.map(|it| (it.node, it)).chain([(mine.node, mine.clone())]).collect()
    }

    /// Replaces a node that is gone for good with another one. If it still answers, only with `force`: it would never get
    /// its replicas back.
    pub async fn replace_node(&self, call: &Call, from: NodeId, to: NodeId, force: bool) -> Result<(), Error> {
        let catalog = self.current_catalog(call).await?;
        if catalog.state(|c| c.replaced().get(&from) == Some(&to)) {
            return Ok(()); // A repeated call.
        }
        catalog.state(|c| c.moves_to_replace(from, to)).map_err(CatalogError::from)?;
        if !force && self.answers(from).await {
            let why = format!(
                "node {from} answers, so it is not lost: drain it to take it out, or stop it permanently; with force, it is \
                 replaced all the same"
            );
            return Err(Error::new(Reason::NotPossible, why));
        }
        self.at_catalog(call, CatalogCommand::ReplaceNode(ReplaceNode { from, to })).await
    }

    /// The replicas that `to` would get from `from`, and whether `from` answers.
    pub async fn plan_replacement(&self, call: &Call, from: NodeId, to: NodeId) -> Result<(Vec<Move>, bool), Error> {
        let planned = self.current_catalog(call).await?.state(|c| c.moves_to_replace(from, to));
        Ok((planned.map_err(CatalogError::from)?, self.answers(from).await))
    }

    /// Refuses what a node asks that was removed or replaced: somebody may have its disk, and its certificate.
    pub fn refuse_departed(&self, node: NodeId) -> Result<(), Error> {
        let catalog = self.router.catalog()?;
        match catalog.state(|c| c.departure(node)) {
            Some(why) => Err(Error::departed(why)),
            None => Ok(()),
        }
    }

    /// Whether a node answers this one.
    async fn answers(&self, node: NodeId) -> bool {
        let Some(address) = self.router.peer_address(node) else { return false };
        let answer = time::timeout(ANSWER, self.nodes.at(node, address).report(ANSWER)).await;
        answer.is_ok_and(|it| it.is_ok_and(|report| report.node == node))
    }

    /// Refuses a call that is meant for another node.
    fn check_is_me(&self, node: NodeId) -> Result<(), Error> {
        let me = self.router.me()?;
        if node == me {
            return Ok(());
        }
        Err(Error::new(Reason::NodeNotFound, format!("this is node {me}, not node {node}")))
    }

    /// Deletes data by the zones' time from now on, however far it has jumped. `node`: the node that the caller means.
    pub fn accept_time(&self, node: NodeId) -> Result<(), Error> {
        self.check_is_me(node)?;
        let now_ms = self.clock.accept();
        tracing::info!(now_ms, "an operator accepts the time");
        Ok(())
    }

    /// Ends this node's process, if the cluster can do without the node now. `node`: the node that the caller means.
    ///
    /// Before it decides, it tells all others that it may stop ([`NodeReport::stopping`]). So of several nodes that are stopped at
    /// the same time, none relies on another.
    pub async fn stop_node(&self, call: &Call, node: NodeId) -> Result<(), Error> {
        self.check_is_me(node)?;
        let leaving = Leaving::begin(&self.leaving);
        let (reasons, _) = self.reasons_not_to_stop(call, &[node], None).await?;
        if !reasons.is_empty() {
            let reasons: Vec<String> = reasons.iter().map(ToString::to_string).collect();
            return Err(Error::new(Reason::NotPossible, reasons.join("\n")));
        }
        tracing::info!("an operator stops this node");
        self.told_to_stop.send_replace(true);
        drop(leaving);
        Ok(())
    }

    /// Turns true when an operator stops this node.
    pub fn told_to_stop(&self) -> watch::Receiver<bool> {
        self.told_to_stop.subscribe()
    }

    /// Transfers a group's leadership to another replica. Returns the leader and the term after that.
    pub async fn transfer_leader(&self, call: &Call, group: GroupId, to: NodeId) -> Result<(NodeId, Term), Error> {
        let replicas = self.router.catalog()?.state(|c| match group {
            GroupId::CATALOG => Some(c.nodes().keys().copied().collect()),
            _ => c.groups().get(&group).cloned(),
        });
        let no_group = || Error::new(Reason::GroupNotFound, format!("there is no Raft group {group}"));
        let replicas: Vec<NodeId> = replicas.ok_or_else(no_group)?;
        if !replicas.contains(&to) {
            return Err(Error::new(Reason::NodeNotFound, format!("node {to} has no replica of Raft group {group}")));
        }
        let there = |leader: Leader| async move { leader.remote.transfer_leader(group, to, call.deadline).await };
        self.at_leader(group, Effect::Changes, call, || self.hand_over(group, to), there).await
    }

    /// Runs on the group's leader: hands the leadership over.
    async fn hand_over(&self, group: GroupId, to: NodeId) -> Result<(NodeId, Term), Error> {
        let replicas = self.router.groups()?.all();
        let replica = replicas.into_iter().find(|it| it.id() == group).ok_or(RouteError::NoLeader(group))?;
        if to != self.router.me()? {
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

fn counts(catalog: &Catalog) -> (u32, u32, u32) {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let shards = || catalog.streams().flat_map(|stream| stream.shards.values());
    (count(catalog.streams().len()), count(shards().filter(|it| it.is_open()).count()), count(shards().count()))
}

fn zones(catalog: &Catalog) -> BTreeMap<NodeId, String> {
    catalog.nodes().iter().map(|(id, node)| (*id, node.zone.as_str().to_string())).collect()
}

/// A group as the replica on node `me` sees it. `silent`: a replica that its leader has not heard from for this long may
/// lack more than is known.
fn group_report(replica: &GroupReplica, me: NodeId, silent: Duration, zones: &BTreeMap<NodeId, String>) -> GroupReport {
    let status = replica.status().replica;
    let leader = replica.leader();
    let leads = leader == Some(me);
    let durable = replica.log().durable_index();
    let matched: BTreeMap<NodeId, LogIndex> =
        status.matched.iter().filter_map(|(node, index)| Some((*node, (*index)?))).collect();
    let heard: BTreeMap<NodeId, Duration> = status.heard.iter().copied().collect();
    let last = status.last_log.unwrap_or_default();
    let lag = |node: NodeId| match matched.get(&node) {
        _ if leads && node == me => Some(last.entries_since(durable.unwrap_or_default())),
        // A new leader begins at 0, until the replica has told it more.
        Some(index) if leads && *index > LogIndex(0) => {
            heard.get(&node).is_some_and(|ago| *ago <= silent).then(|| last.entries_since(*index))
        }
        _ => None,
    };
    let members = status.voters.iter().map(|node| (node, true)).chain(status.learners.iter().map(|node| (node, false)));
    let mut replicas: Vec<_> = members
        .map(|(node, voter)| ReplicaReport {
            node: *node,
            zone: zones.get(node).cloned().unwrap_or_default(),
            matched: if leads && *node == me { durable } else { matched.get(node).copied() },
            lag: lag(*node),
            voter,
            heard_ms_ago: heard.get(node).map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
        })
        .collect();
    replicas.sort_by_key(|it| it.node);
    let shards = replica.with_state(|state| match state {
        State::Data(group) => group.shards().len(),
        State::Catalog(_) => 0,
    });
    GroupReport {
        group: replica.id(),
        replicas,
        leader,
        term: status.term,
        last_log: status.last_log.unwrap_or_default(),
        committed: status.committed.unwrap_or_default(),
        applied: status.applied.unwrap_or_default(),
        durable: durable.unwrap_or_default(),
        purged: status.purged.unwrap_or_default(),
        shards: u32::try_from(shards).unwrap_or(u32::MAX),
        log_bytes: replica.log().segments().iter().map(|segment| segment.bytes).sum(),
        stopped: status.running.err(),
        damaged: status.damage,
    }
}

/// Each group as its leader reports it or, if the leader is silent, as the most advanced replica does.
pub(super) fn merge(answers: &Answers) -> BTreeMap<GroupId, GroupReport> {
    let mut merged: BTreeMap<GroupId, (Rank, &GroupReport)> = BTreeMap::new();
    for (node, answer) in answers {
        for group in &answer.groups {
            let rank = rank(answers, *node, group);
            if merged.get(&group.group).is_none_or(|(best, _)| rank > *best) {
                merged.insert(group.group, (rank, group));
            }
        }
    }
    merged.into_iter().map(|(id, (_, group))| (id, group.clone())).collect()
}

/// Compares replicas' reports about one group; the greatest one is the best.
type Rank = (bool, Term, bool, LogIndex);

fn rank(answers: &Answers, node: NodeId, report: &GroupReport) -> Rank {
    let leads = |node: NodeId, it: &GroupReport| it.leader == Some(node) && it.stopped.is_none();
    let of_group = |it: &NodeReport| it.groups.iter().any(|other| other.group == report.group && leads(it.node, other));
    // A replica that has left the group, or that only it can't reach, may stand for election again and again. Its term is
    // the newest, and says nothing about the group's leader.
    let is_candidate = report.leader.is_none() && answers.values().any(of_group);
    (!is_candidate, report.term, leads(node, report), report.applied)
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
        version: answers.get(&id).map(|it| it.version.clone()),
        // The others may still believe in a leader that does not answer any more.
        leads: groups
            .values()
            .filter(|it| it.leader == Some(id) && answers.contains_key(&id))
            .map(|it| it.group)
            .collect(),
        standing: moves::standing(catalog, id),
        groups: catalog.groups_on(id).into_iter().collect(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A report on a group, with defaults for everything else.
    pub fn group(id: u32, leader: Option<u64>, replicas: Vec<ReplicaReport>) -> GroupReport {
        GroupReport {
            group: GroupId(id),
            replicas,
            leader: leader.map(NodeId),
            term: Term(1),
            last_log: LogIndex(0),
            committed: LogIndex(0),
            applied: LogIndex(0),
            durable: LogIndex(0),
            purged: LogIndex(0),
            shards: 0,
            log_bytes: 0,
            stopped: None,
            damaged: None,
        }
    }

    /// A report of a node, with defaults for everything else.
    pub fn node(id: u64, groups: Vec<GroupReport>) -> (NodeId, NodeReport) {
        let report = NodeReport {
            node: NodeId(id),
            zone: String::new(),
            incarnation: 1,
            cluster: String::new(),
            version: String::new(),
            uptime: Duration::ZERO,
            wall_ms: 0,
            groups,
            ready: true,
            stopping: false,
            warnings: Vec::new(),
            space: None,
            disk_stalled_for: None,
            client_address: String::new(),
            level: Level::FIRST,
            details: None,
        };
        (NodeId(id), report)
    }

    #[test]
    fn a_group_is_described_by_the_leader_of_the_newest_term() {
        let of = |id, leader, term, applied| GroupReport {
            term: Term(term),
            applied: LogIndex(applied),
            ..group(id, Some(leader), Vec::new())
        };
        let answers = BTreeMap::from([
            node(1, vec![of(1, 1, 3, 90), of(2, 3, 5, 10), of(3, 1, 3, 70)]),
            node(2, vec![of(1, 2, 4, 50), of(2, 3, 5, 12)]),
            node(3, vec![of(1, 2, 4, 60), GroupReport { leader: None, ..of(3, 3, 9, 70) }]),
        ]);
        let merged = merge(&answers);
        let said = |group: u32| (merged[&GroupId(group)].term.0, merged[&GroupId(group)].applied.0);
        assert_eq!(said(1), (4, 50), "what the new leader says of itself");
        assert_eq!(said(2), (5, 12), "its leader is silent: who knows most");
        assert_eq!(merged[&GroupId(3)].leader, Some(NodeId(1)), "node 3 only stands for election");
    }
}
