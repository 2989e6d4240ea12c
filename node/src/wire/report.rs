//! Nodes' reports about themselves, and about the load of their shards.

use std::time::Duration;

use braid_env::disk::Space;
use braid_env::time::unix_ms;
use braid_log::{LogIndex, Term};
use braid_proto::v1;
use braid_stream::Level;
use braid_stream::catalog::ClusterKeyName;
use braid_stream::hash::HashKey;
use braid_stream::ids::{GroupId, NodeId, ShardId, StreamId};
use braid_stream::load::{HotKey, Rates};
use braid_stream::tables::BudgetUsage;

use super::health::{from_health, to_health};
use super::{from_range, to_range};
use crate::call::{
    FailedReplica, GroupReport, LoadReport, Measured, NodeDetails, NodeReport, ReplicaReport, ShardLoads, SplitAdvice,
};
use crate::clock::ClockStatus;
use crate::peer::LinkState;
use crate::replication::Remedy;

fn millis(it: Duration) -> u64 {
    u64::try_from(it.as_millis()).unwrap_or(u64::MAX)
}

fn given(text: String) -> Option<String> {
    Some(text).filter(|it| !it.is_empty())
}

fn node(id: u64) -> Option<NodeId> {
    (id > 0).then_some(NodeId(id))
}

pub fn to_node(it: NodeReport) -> v1::NodeStatusResponse {
    let details = it.details.map(to_details).unwrap_or_default();
    v1::NodeStatusResponse {
        node_id: it.node.0,
        zone: it.zone,
        incarnation: it.incarnation,
        cluster_id: it.cluster,
        version: it.version,
        uptime_ms: millis(it.uptime),
        wall_ms: it.wall_ms,
        groups: it.groups.into_iter().map(to_group).collect(),
        disk_used_bytes: it.space.map_or(0, |it| it.total - it.free),
        disk_free_bytes: it.space.map_or(0, |it| it.free),
        ready: it.ready,
        disk_stalled_ms: it.disk_stalled_for.map(millis),
        stopping: it.stopping,
        warnings: it.warnings,
        client_address: it.client_address,
        feature_level: it.level.0,
        cluster_keys: it.cluster_keys.iter().map(|name| u32::from_be_bytes(name.0)).collect(),
        health: Some(to_health(it.failed_checks)),
        ..details
    }
}

fn to_details(it: NodeDetails) -> v1::NodeStatusResponse {
    let ClockStatus { settled, wall_ahead_ms, deletes_late_ms } = it.clock;
    let setting = |(name, value)| v1::NodeSetting { name, value };
    v1::NodeStatusResponse {
        failed_replicas: it.failed.into_iter().map(to_failed).collect(),
        disk_reserve_bytes: it.disk_reserve,
        disk_full_in_ms: it.disk_full_in.map(millis),
        data_dir: it.data_dir,
        flush_times: it
            .flush_times
            .map(|times| v1::FlushTimes { min_ms: millis(*times.start()), max_ms: millis(*times.end()) }),
        clock: Some(v1::ClockStatus { settled, wall_ahead_ms, deletes_late_ms }),
        settings: it.settings.0.into_iter().map(setting).collect(),
        certificate_expires_ms: it.certificate_expires.map(unix_ms),
        peer_port_open: it.peer_port_open,
        client_port_open: it.client_port_open,
        data_dir_bytes: it.data_dir_bytes,
        missing_cluster_key: it.missing_cluster_key,
        inconsistencies: it.inconsistencies,
        faulty_links: it.links.into_iter().filter_map(to_faulty_link).collect(),
        table_budgets: it.table_budgets.into_iter().map(to_table_budget).collect(),
        ..v1::NodeStatusResponse::default()
    }
}

fn to_table_budget(usage: BudgetUsage) -> v1::TableBudget {
    v1::TableBudget {
        name: usage.budget.name().into(),
        bytes: usage.bytes as u64,
        bytes_max: usage.bytes_max() as u64,
        tables: usage.tables as u64,
        tables_max: usage.tables_max() as u64,
        account: usage.account,
    }
}

fn to_faulty_link((peer, state): (NodeId, LinkState)) -> Option<v1::FaultyLink> {
    let fault = match state {
        LinkState::Healthy | LinkState::Recovering => return None,
        LinkState::Lossy => v1::LinkFault::Lossy,
        LinkState::SmallOnly => v1::LinkFault::SmallOnly,
        LinkState::Down => v1::LinkFault::Down,
    };
    Some(v1::FaultyLink { node_id: peer.0, fault: fault.into() })
}

fn to_failed(it: FailedReplica) -> v1::FailedReplica {
    let remedy = match it.remedy {
        Remedy::Reopen => v1::ReplicaRemedy::Reopen,
        Remedy::NewerVersion => v1::ReplicaRemedy::NewerVersion,
        Remedy::Rebuild | Remedy::Inspect => v1::ReplicaRemedy::Rebuild,
    };
    v1::FailedReplica { group: it.group.0, reason: it.why, remedy: remedy as i32 }
}

/// Leaves out the details: only operators need them, and they ask each node itself.
pub fn from_node(it: v1::NodeStatusResponse) -> NodeReport {
    NodeReport {
        node: NodeId(it.node_id),
        zone: it.zone,
        incarnation: it.incarnation,
        cluster: it.cluster_id,
        version: it.version,
        uptime: Duration::from_millis(it.uptime_ms),
        wall_ms: it.wall_ms,
        groups: it.groups.into_iter().map(from_group).collect(),
        ready: it.ready,
        stopping: it.stopping,
        warnings: it.warnings,
        client_address: it.client_address,
        space: Some(Space { total: it.disk_used_bytes + it.disk_free_bytes, free: it.disk_free_bytes })
            .filter(|it| it.total > 0),
        disk_stalled_for: it.disk_stalled_ms.map(Duration::from_millis),
        failed_checks: it.health.map(from_health).unwrap_or_default(),
        // Versions from before feature levels existed know the first one.
        level: Level(it.feature_level).max(Level::FIRST),
        cluster_keys: it.cluster_keys.iter().map(|name| ClusterKeyName(name.to_be_bytes())).collect(),
        details: None,
    }
}

pub fn to_group(it: GroupReport) -> v1::GroupStatus {
    v1::GroupStatus {
        group: it.group.0,
        lag: it.lag(),
        replicas: it.replicas.into_iter().map(to_replica).collect(),
        leader_node: it.leader.map_or(0, |node| node.0),
        term: it.term.0,
        last_log_index: it.last_log.0,
        committed_index: it.committed.0,
        applied_index: it.applied.0,
        durable_index: it.durable.0,
        purged_index: it.purged.0,
        shard_count: it.shards,
        log_bytes: it.log_bytes,
        stopped_reason: it.stopped.unwrap_or_default(),
        damaged_reason: it.damaged.unwrap_or_default(),
    }
}

fn from_group(it: v1::GroupStatus) -> GroupReport {
    GroupReport {
        group: GroupId(it.group),
        replicas: it.replicas.into_iter().map(from_replica).collect(),
        leader: node(it.leader_node),
        term: Term(it.term),
        last_log: LogIndex(it.last_log_index),
        committed: LogIndex(it.committed_index),
        applied: LogIndex(it.applied_index),
        durable: LogIndex(it.durable_index),
        purged: LogIndex(it.purged_index),
        shards: it.shard_count,
        log_bytes: it.log_bytes,
        stopped: given(it.stopped_reason),
        damaged: given(it.damaged_reason),
    }
}

fn to_replica(it: ReplicaReport) -> v1::GroupReplica {
    v1::GroupReplica {
        node_id: it.node.0,
        zone: it.zone,
        matched_index: it.matched.map_or(0, |index| index.0),
        lag: it.lag.unwrap_or(0),
        voter: it.voter,
        heard_ms_ago: it.heard_ms_ago,
        lag_unknown: it.lag.is_none(),
    }
}

fn from_replica(it: v1::GroupReplica) -> ReplicaReport {
    ReplicaReport {
        node: NodeId(it.node_id),
        zone: it.zone,
        matched: (it.matched_index > 0).then_some(LogIndex(it.matched_index)),
        // An older version says 0 of a replica of which it knows nothing.
        lag: (it.matched_index > 0 && !it.lag_unknown).then_some(it.lag),
        voter: it.voter,
        heard_ms_ago: it.heard_ms_ago,
    }
}

pub fn to_loads(it: ShardLoads) -> v1::DescribeShardLoadsResponse {
    v1::DescribeShardLoadsResponse {
        shards: it.shards.into_iter().map(to_load).collect(),
        missing_shard_ids: it.missing.into_iter().map(ShardId::name_of).collect(),
        write_percent_total: it.write_percent,
    }
}

/// Leaves out shards and names that can't be read.
pub fn from_loads(it: v1::DescribeShardLoadsResponse) -> ShardLoads {
    ShardLoads {
        shards: it.shards.into_iter().filter_map(from_load).collect(),
        missing: it.missing_shard_ids.iter().filter_map(|name| index(name)).collect(),
        write_percent: it.write_percent_total,
    }
}

fn index(name: &str) -> Option<u32> {
    ShardId::parse(StreamId(0), name).ok().map(|it| it.index)
}

fn to_load(it: LoadReport) -> v1::ShardLoad {
    let known = v1::ShardLoad {
        shard_id: ShardId::name_of(it.shard),
        hash_key_range: Some(to_range(it.range)),
        leader_node: it.leader.map_or(0, |node| node.0),
        iterator_age_ms: millis(it.iterator_age),
        ..v1::ShardLoad::default()
    };
    let Some(Measured { rates, hot_keys, advice }) = it.measured else { return known };
    let (advice, split_at, larger) = match advice {
        SplitAdvice::Unknown => (v1::SplitAdvice::Unspecified, None, 0.0),
        SplitAdvice::NotNeeded(best) => {
            (v1::SplitAdvice::NotNeeded, best.map(|it| it.0), best.map_or(100.0, |it| it.1))
        }
        SplitAdvice::Split(at, larger) => (v1::SplitAdvice::Split, Some(at), larger),
        SplitAdvice::OneKey(percent) => (v1::SplitAdvice::OneKey, None, percent),
    };
    v1::ShardLoad {
        window_ms: u32::try_from(rates.window.as_millis()).unwrap_or(u32::MAX),
        incoming_records_per_s: rates.records_in,
        incoming_bytes_per_s: rates.bytes_in,
        throttled_records_per_s: rates.refused,
        outgoing_records_per_s: rates.records_out,
        outgoing_bytes_per_s: rates.bytes_out,
        throttled_reads_per_s: rates.reads_refused,
        write_percent: rates.write_percent,
        hot_keys: hot_keys.into_iter().map(to_hot_key).collect(),
        advice: advice as i32,
        split_at: split_at.map(|at| at.to_string()).unwrap_or_default(),
        larger_half_percent: larger,
        ..known
    }
}

fn from_load(it: v1::ShardLoad) -> Option<LoadReport> {
    let rates = Rates {
        window: Duration::from_millis(u64::from(it.window_ms)),
        records_in: it.incoming_records_per_s,
        bytes_in: it.incoming_bytes_per_s,
        refused: it.throttled_records_per_s,
        records_out: it.outgoing_records_per_s,
        bytes_out: it.outgoing_bytes_per_s,
        reads_refused: it.throttled_reads_per_s,
        write_percent: it.write_percent,
    };
    let split = HashKey::parse(&it.split_at).ok().map(|at| (at, it.larger_half_percent));
    let advice = match (it.advice(), split) {
        (v1::SplitAdvice::NotNeeded, split) => SplitAdvice::NotNeeded(split),
        (v1::SplitAdvice::Split, Some((at, larger))) => SplitAdvice::Split(at, larger),
        (v1::SplitAdvice::OneKey, _) => SplitAdvice::OneKey(it.larger_half_percent),
        (v1::SplitAdvice::Unspecified | v1::SplitAdvice::Split, _) => SplitAdvice::Unknown,
    };
    let hot_keys = it.hot_keys.into_iter().filter_map(from_hot_key).collect();
    Some(LoadReport {
        shard: index(&it.shard_id)?,
        range: from_range(it.hash_key_range)?,
        leader: node(it.leader_node),
        iterator_age: Duration::from_millis(it.iterator_age_ms),
        measured: (it.window_ms > 0).then_some(Measured { rates, hot_keys, advice }),
    })
}

fn to_hot_key(it: HotKey) -> v1::HotKey {
    v1::HotKey {
        partition_key: it.text,
        hash_key: it.hash.to_string(),
        share_percent: it.percent,
        error_percent: it.error_percent,
    }
}

fn from_hot_key(it: v1::HotKey) -> Option<HotKey> {
    let hash = HashKey::parse(&it.hash_key).ok()?;
    Some(HotKey { hash, text: it.partition_key, percent: it.share_percent, error_percent: it.error_percent })
}
