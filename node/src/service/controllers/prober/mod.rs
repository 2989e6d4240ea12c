//! Tries what users do, and gives the symptoms to [`Checks`]. This file has the disk, commits and tiering.
//!
//! Invariant: a probe appends nothing to a log, and passes by the streams' limits, metrics and readers' positions.

mod bucket;
mod limits;
mod progress;
mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::{Catalog, GroupId, Level, StreamId};
use futures_util::future::join_all;

use super::tiering::TieredStorage;
use crate::call::Check;
use crate::config::NodeConfig;
use crate::maintenance::space::DiskSpace;
use crate::peer::LinkState;
use crate::replication::{CatalogHandle, GroupReplica, Groups};
use crate::service::checks::{Checks, Source, Symptom};
use crate::service::cluster::Cluster;
use crate::service::group_readers::GroupReaders;
use crate::service::groups::ConsumerGroups;
use crate::service::read::Reads;
use crate::service::status::Status;

/// How long a leader may take to confirm its leadership.
const CONFIRM: Duration = Duration::from_secs(2);

/// Commits and tiering jobs may fail for this long: two more rounds.
const GRACE: Duration = Duration::from_secs(10);

/// How long tiering may take to begin, or to renew its claim after a failure.
const TIERING_WAITS: Duration = Duration::from_secs(30);

/// The alert `BraidUploadsBehind` has the same value.
const UPLOAD_LAG_MAX: Duration = Duration::from_secs(600);

/// Measures this node's health.
pub struct Prober {
    cluster: Arc<Cluster>,
    status: Arc<Status>,
    checks: Arc<Checks>,
    readers: Arc<GroupReaders>,
    tiering: Arc<TieredStorage>,
    space: Arc<DiskSpace>,
    reads: Arc<Reads>,
    consumer_groups: Arc<ConsumerGroups>,
    /// Whether the configuration has this node as the only initial member.
    is_sole_founder: bool,
    bucket: Mutex<bucket::History>,
    /// When each group last read records that are not in its log.
    distant_reads: Mutex<BTreeMap<GroupId, Instant>>,
}

impl Prober {
    #[expect(clippy::too_many_arguments, reason = "they are the parts that it may use")]
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        status: Arc<Status>,
        checks: Arc<Checks>,
        readers: Arc<GroupReaders>,
        tiering: Arc<TieredStorage>,
        space: Arc<DiskSpace>,
        reads: Arc<Reads>,
        consumer_groups: Arc<ConsumerGroups>,
    ) -> Prober {
        let is_sole_founder = config.cluster.iter().all(|member| member.id == config.node_id);
        Prober {
            cluster,
            status,
            checks,
            readers,
            tiering,
            space,
            reads,
            consumer_groups,
            is_sole_founder,
            bucket: Mutex::default(),
            distant_reads: Mutex::default(),
        }
    }

    /// One round of all checks but reads and the object store.
    pub async fn examine(&self, catalog: &CatalogHandle, groups: &Groups) {
        let mut led = groups.all();
        led.retain(|replica| replica.is_leader());
        let commits = join_all(led.iter().map(|replica| commit_symptom(groups, replica))).await;
        let mut symptoms = Vec::from_iter(commits.into_iter().flatten());
        symptoms.extend(leaderless_symptoms(catalog, groups));
        symptoms.extend(self.disk_symptom(groups));
        symptoms.extend(led.iter().filter_map(|replica| self.tiering_symptom(groups, replica.id())));
        symptoms.extend(self.tiering_start_symptom(catalog));
        symptoms.extend(self.claim_symptom(catalog));
        symptoms.extend(self.founder_symptom(catalog));
        symptoms.extend(progress::symptoms(catalog, groups));
        symptoms.extend(self.limit_symptoms(catalog, groups));
        symptoms.extend(self.consumer_groups.stuck.symptoms());
        self.checks.observe(Source::Round, symptoms);
        self.checks.calls.forget_old();
        self.forget_failed_reads(groups);
        self.show_risks(catalog);
    }

    /// Exports two of the doctor's findings as gauges.
    fn show_risks(&self, catalog: &CatalogHandle) {
        let metrics = &self.cluster.metrics;
        let staying_nodes = |c: &Catalog| c.places().values().filter(|place| !place.emptied).count();
        metrics.show_single_copy(catalog.state(|c| !c.is_replicated() && staying_nodes(c) > 1));
        metrics.show_missing_cluster_key(self.status.missing_cluster_key().is_some());
    }

    fn disk_symptom(&self, groups: &Groups) -> Option<Symptom> {
        if let Some(cause) = self.space.full() {
            // The leader refuses the writes.
            let led = groups.leaderships().into_iter();
            let streams = led.flat_map(|(group, _)| streams_in(groups, group)).collect();
            return Some(Symptom { streams, ..Symptom::new(Check::Disk, cause) });
        }
        let stalled = groups.disk_stalled_for().map(|age| format!("a write has waited for {} s", age.as_secs()));
        let cause = stalled.or_else(|| groups.disk_probe().error())?;
        Some(Symptom::new(Check::Disk, cause))
    }

    fn tiering_symptom(&self, groups: &Groups, group: GroupId) -> Option<Symptom> {
        let leader = self.tiering.tier_leader(group)?;
        let mut lags = leader.lags();
        lags.retain(|_, lag| *lag > UPLOAD_LAG_MAX);
        let (cause, streams) = if let Some(error) = leader.job_errors().pop() {
            (error, streams_in(groups, group))
        } else {
            let minutes = lags.values().max()?.as_secs() / 60;
            (format!("uploads have been behind for {minutes} minutes"), lags.into_keys().collect())
        };
        Some(Symptom { group: Some(group), grace: GRACE, streams, ..Symptom::new(Check::Tiering, cause) })
    }

    fn tiering_start_symptom(&self, catalog: &CatalogHandle) -> Option<Symptom> {
        let is_waiting = catalog.state(|c| c.level() >= Level::TIERS && !c.is_tiered() && !c.is_tiering_disabled());
        let cause = "it has not begun, because some node does not read the same object store as the others";
        let is_due = is_waiting && catalog.is_leader() && self.tiering.configured().is_ok();
        is_due.then(|| Symptom { grace: TIERING_WAITS, ..Symptom::new(Check::Tiering, cause) })
    }

    fn claim_symptom(&self, catalog: &CatalogHandle) -> Option<Symptom> {
        if !catalog.is_leader() {
            return None;
        }
        let error = self.tiering.claim_error()?;
        let cause = format!("the claim to the objects is not renewed: {error}");
        Some(Symptom { grace: TIERING_WAITS, ..Symptom::new(Check::Tiering, cause) })
    }

    /// With an empty disk, such a node would ask no other about its past.
    fn founder_symptom(&self, catalog: &CatalogHandle) -> Option<Symptom> {
        let is_exposed = self.is_sole_founder && catalog.state(Catalog::is_replicated);
        is_exposed.then(|| Symptom::new(Check::Settings, "its [[cluster]] list has no other node"))
    }
}

/// A leader with open entries must apply some by the next rounds, so real traffic is its proof. An idle one asks its quorum.
async fn commit_symptom(groups: &Groups, replica: &GroupReplica) -> Option<Symptom> {
    let status = replica.status().replica;
    let applied = status.applied.unwrap_or_default();
    let cause = if status.applied < status.last_log {
        format!("no log entry after {applied} is committed and applied")
    } else {
        match time::timeout(CONFIRM, replica.ensure_linearizable()).await {
            Ok(Ok(_)) => return None,
            Ok(Err(_)) | Err(_) => "no quorum confirms the leader".into(),
        }
    };
    Some(Symptom {
        group: Some(replica.id()),
        identity: applied.to_string(),
        grace: GRACE,
        streams: streams_in(groups, replica.id()),
        ..Symptom::new(Check::Commit, cause)
    })
}

/// Names the streams of groups without a leader. The doctor's other findings about these groups can't.
fn leaderless_symptoms(catalog: &CatalogHandle, groups: &Groups) -> Vec<Symptom> {
    let links = catalog.links().directory().health().connectivity(Instant::now());
    let mut symptoms = Vec::new();
    for replica in groups.all() {
        // A follower remembers a dead leader until another one is elected.
        if replica.status().replica.leader.is_some_and(|leader| links.link_to(leader) != LinkState::Down) {
            continue;
        }
        let streams = streams_in(groups, replica.id());
        if !streams.is_empty() {
            let symptom = Symptom::new(Check::Commit, "no leader answers");
            symptoms.push(Symptom { group: Some(replica.id()), grace: GRACE, streams, ..symptom });
        }
    }
    symptoms
}

/// The streams that have records or open shards in this node's replica of the group.
fn streams_in(groups: &Groups, group: GroupId) -> BTreeSet<StreamId> {
    let Some(group) = groups.get(group) else { return BTreeSet::new() };
    group.state(|state| state.stored_shards().map(|shard| shard.id.stream).collect())
}
