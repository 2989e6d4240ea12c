//! Metrics per group: leadership, watermarks, log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use braid_log::LogIndex;
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::tables::BudgetUsage;
use metrics::{Counter, Gauge};

use super::{NodeMetrics, names};
use crate::replication::{GroupReplica, Groups, State};

/// One group's series; cheap to clone. Update them before a scrape, see [`NodeMetrics::before_reading`].
#[derive(Clone)]
pub struct GroupSeries {
    /// 1 if this node is the leader, otherwise 0.
    pub leader: Gauge,
    /// The current term.
    pub term: Gauge,
    /// The committed index.
    pub committed_index: Gauge,
    /// The applied index.
    pub applied_index: Gauge,
    /// Index of the last log entry on this node.
    pub last_log_index: Gauge,
    /// Log entries up to this index are purged.
    pub purged_index: Gauge,
    /// Shards in the group.
    pub shards: Gauge,
    /// Consumer groups whose home it is.
    pub consumer_groups: Gauge,
    /// Size of the device store's rows.
    pub store_bytes: Gauge,
    /// Fsyncs, set with `absolute` from the log's own counter.
    pub log_fsyncs: Counter,
    /// Bytes written, set with `absolute` from the log's own counter.
    pub log_bytes: Counter,
    /// Entries written, set with `absolute` from the log's own counter.
    pub log_entries: Counter,
    /// Size of the log on disk in bytes.
    pub log_kept_bytes: Gauge,
    /// Bytes that wait for the disk.
    pub log_queued_bytes: Gauge,
    /// On the leader's node, the entries that the slowest voter lacks.
    pub lag: Gauge,
    /// 1 if stored data can't be read, otherwise 0.
    pub damaged: Gauge,
    /// Damaged segments that were repaired, set with `absolute` from the replica's own counter.
    pub repaired: Counter,
}

impl GroupSeries {
    /// Sets every gauge to 0, because the replica is not here any more.
    fn clear(&self) {
        let gauges = [
            &self.leader,
            &self.term,
            &self.committed_index,
            &self.applied_index,
            &self.last_log_index,
            &self.purged_index,
            &self.shards,
            &self.consumer_groups,
            &self.store_bytes,
            &self.log_kept_bytes,
            &self.log_queued_bytes,
            &self.lag,
            &self.damaged,
        ];
        gauges.iter().for_each(|it| it.set(0.0));
    }
}

/// The groups that have a replica on this node.
#[derive(Default)]
pub struct GroupTable(Mutex<BTreeMap<GroupId, GroupSeries>>);

impl GroupTable {
    /// The group's series, registered on first use.
    pub fn get(&self, metrics: &NodeMetrics, group: GroupId) -> GroupSeries {
        let mut table = self.0.lock().expect("no panic while locked");
        table.entry(group).or_insert_with(|| register(metrics, group)).clone()
    }

    fn clear_others(&self, here: &BTreeSet<GroupId>) {
        let table = self.0.lock().expect("no panic while locked");
        table.iter().filter(|(group, _)| !here.contains(group)).for_each(|(_, series)| series.clear());
    }
}

fn register(metrics: &NodeMetrics, group: GroupId) -> GroupSeries {
    let (registry, id) = (&metrics.registry, group.to_string());
    let labels = [("group", id.as_str())];
    GroupSeries {
        leader: registry.gauge(names::GROUP_LEADER, &labels),
        term: registry.gauge(names::GROUP_TERM, &labels),
        committed_index: registry.gauge(names::GROUP_COMMITTED, &labels),
        applied_index: registry.gauge(names::GROUP_APPLIED, &labels),
        last_log_index: registry.gauge(names::GROUP_LAST, &labels),
        purged_index: registry.gauge(names::GROUP_PURGED, &labels),
        shards: registry.gauge(names::GROUP_SHARDS, &labels),
        consumer_groups: registry.gauge(names::GROUP_CONSUMER_GROUPS, &labels),
        store_bytes: registry.gauge(names::GROUP_STORE_BYTES, &labels),
        log_fsyncs: registry.counter(names::LOG_FSYNCS, &labels),
        log_bytes: registry.counter(names::LOG_BYTES, &labels),
        log_entries: registry.counter(names::LOG_ENTRIES, &labels),
        log_kept_bytes: registry.gauge(names::LOG_KEPT, &labels),
        log_queued_bytes: registry.gauge(names::LOG_QUEUED, &labels),
        lag: registry.gauge(names::GROUP_LAG, &labels),
        damaged: registry.gauge(names::GROUP_DAMAGED, &labels),
        repaired: registry.counter(names::GROUP_REPAIRED, &labels),
    }
}

/// Updates the series of every replica in `groups` before each scrape.
pub fn follow(metrics: &Arc<NodeMetrics>, groups: Arc<Groups>) {
    // A weak reference, because the metrics own this closure: with an `Arc` they would never be freed.
    let weak = Arc::downgrade(metrics);
    metrics.before_reading(move || {
        let Some(metrics) = weak.upgrade() else { return };
        metrics.replicas_down.set(groups.failures().len() as f64);
        let replicas = groups.all();
        metrics.groups.clear_others(&replicas.iter().map(|it| it.id()).collect());
        metrics.budgets.set(BudgetUsage::fullest(groups.collect(|group| group.tables().usage(group.level()))));
        for replica in replicas {
            read(&metrics.groups.get(&metrics, replica.id()), &replica);
        }
    });
}

/// The entries of the leader's log that the slowest voter lacks. `matched`: how far each replica is known to be. After an
/// election, the leader does not know that at first: such a replica does not count until it has told it.
fn lag(last: LogIndex, voters: &[NodeId], matched: &[(NodeId, Option<LogIndex>)]) -> u64 {
    let matched = matched.iter().filter(|(node, _)| voters.contains(node));
    let slowest = matched.filter_map(|(_, index)| index.filter(|index| *index > LogIndex(0))).min();
    slowest.map_or(0, |index| last.entries_since(index))
}

fn read(series: &GroupSeries, replica: &GroupReplica) {
    // 0 if there is no entry yet, as in the API.
    let index = |index: Option<LogIndex>| index.unwrap_or_default().0 as f64;
    let status = replica.status().replica;
    let log = replica.log();
    let stats = log.stats();
    series.leader.set(f64::from(u8::from(replica.is_leader())));
    series.term.set(status.term.0 as f64);
    series.committed_index.set(index(status.committed));
    series.applied_index.set(index(status.applied));
    series.last_log_index.set(index(status.last_log));
    series.purged_index.set(index(status.purged));
    series.log_fsyncs.absolute(stats.fsyncs);
    series.log_bytes.absolute(stats.bytes);
    series.log_entries.absolute(stats.entries);
    series.log_kept_bytes.set(log.segments().iter().map(|it| it.bytes).sum::<u64>() as f64);
    series.log_queued_bytes.set(log.queued_bytes() as f64);
    series.damaged.set(f64::from(u8::from(status.damage.is_some())));
    series.repaired.absolute(status.repaired);
    let last = status.last_log.unwrap_or_default();
    series.lag.set(if replica.is_leader() { lag(last, &status.voters, &status.matched) as f64 } else { 0.0 });
    replica.with_state(|state| {
        if let State::Data(group) = state {
            series.shards.set(group.shards().len() as f64);
            series.consumer_groups.set(group.consumers().all().count() as f64);
            series.store_bytes.set(group.device_store().usage().bytes as f64);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag was the whole log after each election, and an alert fired.
    #[test]
    fn a_voter_that_has_told_nothing_yet_does_not_lag() {
        let voters = [1, 2, 3].map(NodeId);
        let matched = |second, third| {
            [(1, Some(900)), (2, second), (3, third), (4, Some(5))]
                .map(|(node, index)| (NodeId(node), index.map(LogIndex)))
        };
        assert_eq!(lag(LogIndex(900), &voters, &matched(None, Some(0))), 0);
        assert_eq!(lag(LogIndex(900), &voters, &matched(None, Some(880))), 20);
        assert_eq!(lag(LogIndex(900), &voters, &matched(Some(700), Some(880))), 200, "node 4 does not vote");
    }
}
