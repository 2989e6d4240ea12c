//! Converts between the client's own types and those of `braid.proto`. Nothing else does.
//!
//! Invariant: where the API uses 0 or an empty string for "absent", the client has `None`; where it uses numbers for
//! times and durations, the client has types. A malformed value is an error, never a guess. Enum values newer than this
//! client become `Unspecified`.
//!
//! Not here: errors (`caller/failure.rs`), and what a record's result means for the producer (`producer/run.rs`).

mod health;
mod resources;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use braid_env::time::{from_unix_ms, unix_ms};
use braid_proto::v1;
use braid_stream::Offset;
use braid_stream::metadata::{Metadata, MetadataRef};
use braid_stream::sequence::SECOND_MAX;
use braid_stream::{GroupId, HashKey, HashRange, NodeId, SequenceNumber};

pub(crate) use self::resources::{assignment, resource, secrets, to_worker_report};
use crate::admin::access::{UnscopedUser, User, UserKey};
use crate::admin::cluster::{
    ClusterNode, ClusterStatus, FailedReplica, FeatureLevels, FoundingNode, GroupStatus, LinkFault, NewNode, NodeDebug,
    NodeDetails, NodeLevel, NodeStanding, NodeStatus, Replacement, Replica, ReplicaMove, ReplicaRemedy, StopCheck,
    TableBudget,
};
use crate::admin::contents::{Reader, ReaderLag, ShardContents, StreamContents};
use crate::admin::copies::{BackupStatus, CatalogCopy, LastBackup, LogCopy, LogPosition};
use crate::admin::groups::{ConsumerGroup, ConsumerGroupShard};
use crate::admin::shards::{HotKey, Shard, ShardId, ShardLoad, ShardLoads, SplitAdvice};
use crate::admin::streams::{
    AutoscaleBounds, LimitSettings, RegisteredConsumer, Scaling, ShardLimits, StreamDescription, StreamMode,
    StreamStatus,
};
use crate::consumer::{ChildShard, Position, Record};
use crate::error::{Error, ErrorKind};
use crate::group::Lease;

/// A malformed part of an answer, and what is wrong with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Unreadable(String);

impl Unreadable {
    pub(crate) fn because(why: impl fmt::Display) -> Unreadable {
        Unreadable(why.to_string())
    }

    /// The error of a call whose answer is malformed.
    pub(crate) fn in_answer_to(&self, call: &str) -> Error {
        Error::new(ErrorKind::Internal, format!("the answer to {call} can't be read: {self}"))
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unreadable {}

/// `None` if the string is empty.
fn present(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn node_id(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

/// A duration as the API encodes it.
pub(crate) fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

// ---------------------------------------------------------------- users

pub(crate) fn unscoped_user(v1::UnscopedUser { account, name, action }: v1::UnscopedUser) -> UnscopedUser {
    UnscopedUser { account, name, action }
}

pub(crate) fn user(it: v1::User) -> User {
    let key = |it: v1::AccessKey| UserKey {
        id: it.id,
        created: from_unix_ms(it.created_ms),
        until: (it.until_ms != 0).then(|| from_unix_ms(it.until_ms)),
    };
    User {
        account: it.account,
        name: it.name,
        created: from_unix_ms(it.created_ms),
        policy: it.policy,
        keys: it.keys.into_iter().map(key).collect(),
    }
}

// ---------------------------------------------------------------- streams

pub(crate) fn stream(wire: v1::StreamDescription) -> StreamDescription {
    let limits = wire.limits.unwrap_or_default();
    let (target, steps, steps_left) = (wire.target_shard_count, wire.scaling_steps, wire.scaling_steps_left);
    let mode = match wire.mode() {
        v1::StreamMode::Unspecified => StreamMode::Unspecified,
        v1::StreamMode::Provisioned => StreamMode::Provisioned,
        v1::StreamMode::OnDemand => StreamMode::OnDemand,
    };
    StreamDescription {
        status: stream_status(wire.status()),
        name: wire.stream_name,
        created: from_unix_ms(wire.created_ms),
        retention: Duration::from_millis(wire.retention_ms),
        open_shards: wire.open_shard_count,
        shards: wire.shard_count,
        limits: ShardLimits {
            write_bytes_per_s: limits.write_bytes_per_s,
            write_records_per_s: limits.write_records_per_s,
            read_bytes_per_s: limits.read_bytes_per_s,
            read_calls_per_s: limits.read_calls_per_s,
            record_bytes_max: wire.max_record_bytes.into(),
        },
        scaling: (target != 0).then_some(Scaling { target, steps, steps_left }),
        autoscale: wire.autoscale.map(|to| AutoscaleBounds { min: to.min_shards, max: to.max_shards }),
        mode,
        arn: present(wire.arn),
        tags: wire.tags.into_iter().map(|tag| (tag.key, tag.value)).collect(),
        encrypted: wire.encrypted,
        only_producer: present(wire.only_producer),
        local_retention: wire.local_retention_ms.map(Duration::from_millis),
        deletion_protection: wire.deletion_protection,
        compressed: wire.compressed,
        takes_metadata: wire.takes_metadata,
        even_distribution: wire.even_distribution,
        read_only: wire.read_only,
    }
}

fn stream_status(status: v1::StreamStatus) -> StreamStatus {
    match status {
        v1::StreamStatus::Unspecified => StreamStatus::Unspecified,
        v1::StreamStatus::Creating => StreamStatus::Creating,
        v1::StreamStatus::Active => StreamStatus::Active,
        v1::StreamStatus::Updating => StreamStatus::Updating,
        v1::StreamStatus::Deleting => StreamStatus::Deleting,
    }
}

pub(crate) fn stream_mode(mode: StreamMode) -> i32 {
    match mode {
        StreamMode::Unspecified => v1::StreamMode::Unspecified,
        StreamMode::Provisioned => v1::StreamMode::Provisioned,
        StreamMode::OnDemand => v1::StreamMode::OnDemand,
    }
    .into()
}

pub(crate) fn tags(tags: BTreeMap<String, String>) -> Vec<v1::Tag> {
    tags.into_iter().map(|(key, value)| v1::Tag { key, value }).collect()
}

pub(crate) fn registered_consumer(wire: v1::Consumer) -> RegisteredConsumer {
    let status = stream_status(wire.status());
    RegisteredConsumer { name: wire.name, created: from_unix_ms(wire.created_ms), status }
}

pub(crate) fn limit_settings(limits: LimitSettings) -> v1::StreamLimits {
    v1::StreamLimits {
        write_bytes_per_s: limits.write_bytes_per_s.unwrap_or(0),
        write_records_per_s: limits.write_records_per_s.unwrap_or(0),
        read_bytes_per_s: limits.read_bytes_per_s.unwrap_or(0),
        read_calls_per_s: limits.read_calls_per_s.unwrap_or(0),
        max_record_bytes: limits.record_bytes_max.unwrap_or(0),
    }
}

/// Without bounds, a stream does not scale by load.
pub(crate) fn autoscale(bounds: Option<AutoscaleBounds>) -> v1::Autoscale {
    bounds.map_or_else(v1::Autoscale::default, |to| v1::Autoscale { min_shards: to.min, max_shards: to.max })
}

// ---------------------------------------------------------------- shards

pub(crate) fn shard(wire: v1::Shard) -> Result<Shard, Unreadable> {
    let id = shard_id(&wire.shard_id)?;
    let numbers = wire.sequence_number_range.unwrap_or_default();
    let parents = [wire.parent_shard_id, wire.adjacent_parent_shard_id].into_iter().filter_map(present);
    Ok(Shard {
        id,
        keys: hash_range(id, wire.hash_key_range)?,
        starting_number: SequenceNumber::parse(&numbers.starting_sequence_number).map_err(Unreadable::because)?,
        ending_number: sequence_number(&numbers.ending_sequence_number)?,
        parents: parents.map(|parent| shard_id(&parent)).collect::<Result<_, _>>()?,
        group: GroupId(wire.group),
        leader: node_id(wire.leader_node),
        leader_address: present(wire.leader_address),
    })
}

pub(crate) fn child_shard(wire: v1::ChildShard) -> Result<ChildShard, Unreadable> {
    let parents = wire.parent_shards.iter().map(|parent| shard_id(parent));
    Ok(ChildShard { id: shard_id(&wire.shard_id)?, parents: parents.collect::<Result<_, _>>()? })
}

pub(crate) fn shard_id(name: &str) -> Result<ShardId, Unreadable> {
    ShardId::parse(name).map_err(Unreadable::because)
}

/// A new run's epoch, and the newest stored number by hash keys.
pub(crate) fn opened_producer(it: v1::OpenProducerResponse) -> Result<(u64, Vec<(HashRange, u64)>), Unreadable> {
    let stored = it.stored.into_iter().map(|it| Ok((keys(it.hash_key_range)?, it.number)));
    Ok((it.epoch, stored.collect::<Result<_, _>>()?))
}

/// A range of hash keys, for a request.
pub(crate) fn to_range(range: HashRange) -> v1::HashKeyRange {
    v1::HashKeyRange { starting_hash_key: range.start().to_string(), ending_hash_key: range.end().to_string() }
}

fn hash_range(shard: ShardId, range: Option<v1::HashKeyRange>) -> Result<HashRange, Unreadable> {
    keys(range).map_err(|why| Unreadable(format!("{shard}: {why}")))
}

pub(crate) fn keys(range: Option<v1::HashKeyRange>) -> Result<HashRange, Unreadable> {
    let range = range.ok_or_else(|| Unreadable("no hash key range".to_owned()))?;
    let (start, end) = (hash_key(&range.starting_hash_key)?, hash_key(&range.ending_hash_key)?);
    HashRange::new(start, end).map_err(Unreadable::because)
}

fn hash_key(text: &str) -> Result<HashKey, Unreadable> {
    HashKey::parse(text).map_err(Unreadable::because)
}

/// An empty string is `None`.
pub(crate) fn sequence_number(text: &str) -> Result<Option<SequenceNumber>, Unreadable> {
    if text.is_empty() {
        return Ok(None);
    }
    SequenceNumber::parse(text).map(Some).map_err(Unreadable::because)
}

pub(crate) fn gap(gap: Option<v1::Gap>) -> Option<Range<Offset>> {
    gap.map(|gap| Offset(gap.first_offset)..Offset(gap.end_offset))
}

pub(crate) fn loads(wire: v1::DescribeShardLoadsResponse) -> Result<ShardLoads, Unreadable> {
    Ok(ShardLoads {
        shards: wire.shards.into_iter().map(load).collect::<Result<_, _>>()?,
        missing: wire.missing_shard_ids.iter().map(|name| shard_id(name)).collect::<Result<_, _>>()?,
        write_percent_total: wire.write_percent_total,
    })
}

fn load(wire: v1::ShardLoad) -> Result<ShardLoad, Unreadable> {
    let shard = shard_id(&wire.shard_id)?;
    Ok(ShardLoad {
        advice: match wire.advice() {
            v1::SplitAdvice::Unspecified => SplitAdvice::Unspecified,
            v1::SplitAdvice::NotNeeded => SplitAdvice::NotNeeded,
            v1::SplitAdvice::Split => SplitAdvice::Split,
            v1::SplitAdvice::OneKey => SplitAdvice::OneKey,
        },
        shard,
        keys: hash_range(shard, wire.hash_key_range)?,
        leader: node_id(wire.leader_node),
        window: Duration::from_millis(wire.window_ms.into()),
        incoming_records_per_s: wire.incoming_records_per_s,
        incoming_bytes_per_s: wire.incoming_bytes_per_s,
        throttled_records_per_s: wire.throttled_records_per_s,
        outgoing_records_per_s: wire.outgoing_records_per_s,
        outgoing_bytes_per_s: wire.outgoing_bytes_per_s,
        throttled_reads_per_s: wire.throttled_reads_per_s,
        iterator_age: Duration::from_millis(wire.iterator_age_ms),
        write_percent: wire.write_percent,
        hot_keys: wire.hot_keys.into_iter().map(hot_key).collect::<Result<_, _>>()?,
        split_at: present(wire.split_at).map(|at| hash_key(&at)).transpose()?,
        larger_half_percent: wire.larger_half_percent,
    })
}

fn hot_key(wire: v1::HotKey) -> Result<HotKey, Unreadable> {
    Ok(HotKey {
        partition_key: wire.partition_key,
        hash_key: hash_key(&wire.hash_key)?,
        share_percent: wire.share_percent,
        error_percent: wire.error_percent,
    })
}

pub(crate) fn contents(wire: v1::DescribeShardContentsResponse) -> Result<StreamContents, Unreadable> {
    Ok(StreamContents {
        shards: wire.shards.into_iter().map(shard_contents).collect::<Result<_, _>>()?,
        missing: wire.missing_shard_ids.iter().map(|name| shard_id(name)).collect::<Result<_, _>>()?,
    })
}

fn shard_contents(wire: v1::ShardContents) -> Result<ShardContents, Unreadable> {
    Ok(ShardContents {
        shard: shard_id(&wire.shard_id)?,
        records: wire.records,
        bytes: wire.bytes,
        oldest: wire.oldest_ms.map(from_unix_ms),
        readers: wire.readers.into_iter().map(reader_lag).collect(),
    })
}

fn reader_lag(wire: v1::ReaderLag) -> ReaderLag {
    ReaderLag {
        reader: match wire.kind() {
            v1::ReaderKind::Consumer => Reader::Consumer(wire.name),
            v1::ReaderKind::Client if wire.name.is_empty() => Reader::Unnamed,
            v1::ReaderKind::Client => Reader::Client(wire.name),
            v1::ReaderKind::Unspecified => Reader::Other(wire.name),
        },
        silent: Duration::from_millis(wire.silent_ms),
        unread_records: wire.unread_records,
        unread_bytes: wire.unread_bytes,
        behind: Duration::from_millis(wire.behind_ms),
        lost_in: wire.lost_in_ms.map(Duration::from_millis),
        lost_records: wire.lost_records,
    }
}

// ---------------------------------------------------------------- writing

/// The shard and sequence number of an appended record.
pub(crate) fn appended_at(wire: &v1::PutRecordsResultEntry) -> Result<(ShardId, SequenceNumber), Unreadable> {
    let number = SequenceNumber::parse(&wire.sequence_number).map_err(Unreadable::because)?;
    Ok((shard_id(&wire.shard_id)?, number))
}

// ---------------------------------------------------------------- reading

pub(crate) fn record(wire: v1::Record) -> Result<Record, Unreadable> {
    Ok(Record {
        sequence_number: SequenceNumber::parse(&wire.sequence_number).map_err(Unreadable::because)?,
        arrival: from_unix_ms(wire.approximate_arrival_timestamp_ms),
        place: None,
        partition_key: wire.partition_key,
        data: wire.data,
        metadata: wire.metadata.map_or(Ok(Metadata::default()), |metadata| self::metadata(&metadata))?,
    })
}

fn metadata(wire: &v1::RecordMetadata) -> Result<Metadata, Unreadable> {
    let headers = wire.headers.iter();
    let mut builder = headers.fold(Metadata::builder(), |builder, header| builder.header(&header.name, &header.value));
    if let Some(time_ms) = wire.producer_time_ms {
        builder = builder.producer_time_ms(time_ms);
    }
    if wire.no_key {
        builder = builder.no_key();
    }
    if wire.no_data {
        builder = builder.no_data();
    }
    builder.build().map_err(Unreadable::because)
}

/// `None` if the metadata says nothing.
pub(crate) fn to_metadata(metadata: MetadataRef<'_>) -> Option<Box<v1::RecordMetadata>> {
    let header = |(name, value): (&str, &[u8])| v1::Header { name: name.to_owned(), value: value.to_vec().into() };
    let message = || v1::RecordMetadata {
        headers: metadata.headers().map(header).collect(),
        producer_time_ms: metadata.producer_time_ms(),
        no_key: metadata.has_no_key(),
        no_data: metadata.has_no_data(),
    };
    (!metadata.is_empty()).then(|| Box::new(message()))
}

/// The sequence number of the first of `count` consecutive records.
pub(crate) fn sequence_at(position: v1::RecordPosition, count: usize) -> Result<SequenceNumber, Unreadable> {
    let v1::RecordPosition { shard_index, shard_created_s: created_s, offset, arrival_s } = position;
    if offset.checked_add(count as u64).is_none() || created_s.max(arrival_s) > SECOND_MAX {
        return Err(Unreadable::because(format!("{position:?} is no position of {count} records")));
    }
    Ok(SequenceNumber { created_s, shard_index, offset: Offset(offset), arrival_s })
}

/// A position as the API encodes it: type, sequence number, timestamp.
pub(crate) fn position(position: Position) -> (v1::ShardIteratorType, String, u64) {
    use v1::ShardIteratorType as Type;
    match position {
        Position::TrimHorizon => (Type::TrimHorizon, String::new(), 0),
        Position::Latest => (Type::Latest, String::new(), 0),
        Position::AtTimestamp(at) => (Type::AtTimestamp, String::new(), unix_ms(at)),
        Position::AtSequence(at) => (Type::AtSequenceNumber, at.to_string(), 0),
        Position::AfterSequence(at) => (Type::AfterSequenceNumber, at.to_string(), 0),
    }
}

/// A shard that a member of a consumer group holds.
pub(crate) fn lease(it: v1::ShardLease) -> Result<Lease, Unreadable> {
    use v1::ShardIteratorType as Type;
    let begin = it.starting_position.unwrap_or_default();
    let position = match begin.r#type() {
        Type::TrimHorizon => Position::TrimHorizon,
        Type::AtTimestamp => Position::AtTimestamp(from_unix_ms(begin.timestamp_ms)),
        Type::AfterSequenceNumber => match sequence_number(&begin.sequence_number)? {
            Some(number) => Position::AfterSequence(number),
            None => return Err(Unreadable("a lease without its sequence number".to_owned())),
        },
        other => return Err(Unreadable(format!("a lease that begins at {}", other.as_str_name()))),
    };
    let group = Some(GroupId(it.group)).filter(|group| *group != GroupId::CATALOG);
    let next_offset = it.next_offset.map(Offset);
    Ok(Lease { shard: shard_id(&it.shard_id)?, epoch: it.epoch, position, group, release: it.release, next_offset })
}

pub(crate) fn consumer_group(it: v1::ConsumerGroupDescription) -> Result<ConsumerGroup, Unreadable> {
    let shard = |it: v1::ConsumerGroupShard| {
        Ok(ConsumerGroupShard {
            shard: shard_id(&it.shard_id)?,
            member: present(it.member),
            processed: sequence_number(&it.sequence_number)?,
            finished: it.finished,
            metadata: it.metadata,
        })
    };
    let shards = it.shards.into_iter().map(shard).collect::<Result<_, Unreadable>>()?;
    Ok(ConsumerGroup { name: it.group_name, created: from_unix_ms(it.created_ms), members: it.members, shards })
}

// ---------------------------------------------------------------- the cluster

pub(crate) fn cluster_status(wire: v1::ClusterStatusResponse) -> ClusterStatus {
    ClusterStatus {
        cluster_id: wire.cluster_id,
        version: wire.version,
        nodes: wire.nodes.into_iter().map(cluster_node).collect(),
        groups: wire.groups.into_iter().map(group_status).collect(),
        streams: wire.stream_count,
        open_shards: wire.open_shard_count,
        shards: wire.shard_count,
        answered_by: NodeId(wire.answered_by),
        moving: wire.moving.map(replica_move),
        // Older nodes only set the first.
        moves_in_progress: wire
            .moving
            .into_iter()
            .chain(wire.moves_in_progress.into_iter().skip(1))
            .map(replica_move)
            .collect(),
        copies_in_progress: wire.copies_in_progress.into_iter().map(replica_move).collect(),
        planned_moves: wire.planned_moves.into_iter().map(replica_move).collect(),
        rebalancing: wire.rebalancing,
        stuck_reason: present(wire.stuck_reason),
        backup: wire.backup.map(backup_status),
        feature_level: level(wire.feature_level),
    }
}

fn cluster_node(wire: v1::ClusterNode) -> ClusterNode {
    ClusterNode {
        standing: match wire.standing() {
            v1::NodeStanding::Unspecified => NodeStanding::Unspecified,
            v1::NodeStanding::Member => NodeStanding::Member,
            v1::NodeStanding::Draining => NodeStanding::Draining,
            v1::NodeStanding::Removed => NodeStanding::Removed,
            v1::NodeStanding::Replaced => NodeStanding::Replaced,
        },
        id: NodeId(wire.node_id),
        zone: wire.zone,
        client_address: wire.client_address,
        peer_address: wire.peer_address,
        live: wire.live,
        silent_since: (wire.silent_since_ms != 0).then(|| from_unix_ms(wire.silent_since_ms)),
        groups_led: wire.groups_led.into_iter().map(GroupId).collect(),
        incarnation: wire.incarnation,
        version: present(wire.version),
        groups: wire.groups.into_iter().map(GroupId).collect(),
    }
}

pub(crate) fn replica_move(wire: v1::ReplicaMove) -> ReplicaMove {
    ReplicaMove { group: GroupId(wire.group), from: NodeId(wire.from_node), to: NodeId(wire.to_node) }
}

fn group_status(wire: v1::GroupStatus) -> GroupStatus {
    GroupStatus {
        id: GroupId(wire.group),
        replicas: wire.replicas.into_iter().map(replica).collect(),
        leader: node_id(wire.leader_node),
        term: wire.term,
        last_log_index: wire.last_log_index,
        committed_index: wire.committed_index,
        applied_index: wire.applied_index,
        durable_index: wire.durable_index,
        purged_index: wire.purged_index,
        shards: wire.shard_count,
        log_bytes: wire.log_bytes,
        lag: wire.lag,
        stopped_reason: present(wire.stopped_reason),
        damaged_reason: present(wire.damaged_reason),
    }
}

fn replica(wire: v1::GroupReplica) -> Replica {
    Replica {
        node: NodeId(wire.node_id),
        zone: wire.zone,
        matched_index: wire.matched_index,
        lag: wire.lag,
        // An older version says 0 of a replica of which it knows nothing.
        lag_known: !wire.lag_unknown && wire.matched_index > 0,
        voter: wire.voter,
        heard_ago: wire.heard_ms_ago.map(Duration::from_millis),
    }
}

pub(crate) fn node_status(mut wire: v1::NodeStatusResponse) -> NodeStatus {
    NodeStatus {
        // Versions that predate feature levels support the first one.
        feature_level: wire.feature_level.max(1),
        details: node_details(&mut wire),
        id: NodeId(wire.node_id),
        zone: wire.zone,
        incarnation: wire.incarnation,
        cluster_id: wire.cluster_id,
        version: wire.version,
        uptime: Duration::from_millis(wire.uptime_ms),
        wall: from_unix_ms(wire.wall_ms),
        groups: wire.groups.into_iter().map(group_status).collect(),
        disk_used_bytes: wire.disk_used_bytes,
        disk_free_bytes: wire.disk_free_bytes,
        ready: wire.ready,
        warnings: wire.warnings,
        client_address: wire.client_address,
    }
}

fn node_details(wire: &mut v1::NodeStatusResponse) -> Option<NodeDetails> {
    let clock = wire.clock.take()?;
    let failed = std::mem::take(&mut wire.failed_replicas).into_iter();
    let settings = std::mem::take(&mut wire.settings).into_iter();
    Some(NodeDetails {
        failed_replicas: failed.map(failed_replica).collect(),
        disk_reserve_bytes: wire.disk_reserve_bytes,
        disk_full_in: wire.disk_full_in_ms.map(Duration::from_millis),
        disk_stalled_for: wire.disk_stalled_ms.map(Duration::from_millis),
        data_dir: wire.data_dir.clone(),
        flush_times: wire
            .flush_times
            .map(|times| Duration::from_millis(times.min_ms)..=Duration::from_millis(times.max_ms)),
        clock_settled: clock.settled,
        wall_ahead: Duration::from_millis(clock.wall_ahead_ms.max(0).unsigned_abs()),
        wall_behind: Duration::from_millis(clock.wall_ahead_ms.min(0).unsigned_abs()),
        deletes_late_by: Duration::from_millis(clock.deletes_late_ms),
        settings: settings.map(|it| (it.name, it.value)).collect(),
        certificate_expires: wire.certificate_expires_ms.map(from_unix_ms),
        peer_port_open: wire.peer_port_open,
        client_port_open: wire.client_port_open,
        data_dir_bytes: wire.data_dir_bytes,
        missing_cluster_key: wire.missing_cluster_key.clone(),
        inconsistencies: wire.inconsistencies.clone(),
        faulty_links: wire.faulty_links.iter().map(|link| (NodeId(link.node_id), link_fault(link.fault()))).collect(),
        table_budgets: wire.table_budgets.iter().cloned().map(table_budget).collect(),
        failed_checks: wire.health.take().map(health::failed_checks),
    })
}

fn table_budget(wire: v1::TableBudget) -> TableBudget {
    let v1::TableBudget { name, account, bytes, bytes_max, tables, tables_max } = wire;
    TableBudget { name, account, bytes, bytes_max, tables, tables_max }
}

fn link_fault(wire: v1::LinkFault) -> LinkFault {
    match wire {
        v1::LinkFault::Unspecified => LinkFault::Unspecified,
        v1::LinkFault::Lossy => LinkFault::Lossy,
        v1::LinkFault::SmallOnly => LinkFault::SmallOnly,
        v1::LinkFault::Down => LinkFault::Down,
    }
}

fn failed_replica(wire: v1::FailedReplica) -> FailedReplica {
    FailedReplica {
        group: GroupId(wire.group),
        remedy: match wire.remedy() {
            v1::ReplicaRemedy::Unspecified => ReplicaRemedy::Unspecified,
            v1::ReplicaRemedy::Reopen => ReplicaRemedy::Reopen,
            v1::ReplicaRemedy::NewerVersion => ReplicaRemedy::NewerVersion,
            v1::ReplicaRemedy::Rebuild => ReplicaRemedy::Rebuild,
        },
        reason: wire.reason,
    }
}

pub(crate) fn replacement(wire: v1::PlanReplacementResponse) -> Replacement {
    Replacement { moves: wire.moves.into_iter().map(replica_move).collect(), from_answers: wire.from_answers }
}

pub(crate) fn node_debug(wire: v1::DebugNodeResponse) -> NodeDebug {
    let settings = wire.settings.into_iter().map(|it| (it.name, it.value)).collect();
    NodeDebug { settings, metrics: wire.metrics }
}

pub(crate) fn stop_check(wire: v1::SafeToStopResponse) -> StopCheck {
    StopCheck { safe: wire.safe, reasons: wire.reasons, nodes: wire.node_ids.into_iter().map(NodeId).collect() }
}

/// 0 is `None`.
fn level(level: u32) -> Option<u32> {
    (level != 0).then_some(level)
}

pub(crate) fn new_node(wire: v1::JoinClusterResponse) -> NewNode {
    let founder = |it: v1::FoundingNode| FoundingNode {
        id: NodeId(it.node_id),
        zone: it.zone,
        client_address: it.client_address,
        peer_address: it.peer_address,
    };
    NewNode {
        id: NodeId(wire.node_id),
        cluster: wire.cluster_name,
        files: wire.files.into_iter().map(|it| (it.name, it.text)).collect(),
        founders: wire.founders.into_iter().map(founder).collect(),
        settings: wire.settings.into_iter().map(|it| (it.name, it.value)).collect(),
    }
}

pub(crate) fn feature_levels(wire: v1::UpgradeClusterResponse) -> FeatureLevels {
    let node = |node: v1::NodeLevel| {
        let known = level(node.feature_level);
        NodeLevel { id: NodeId(node.node_id), version: node.version, known }
    };
    FeatureLevels {
        in_force: wire.feature_level,
        known: level(wire.known_level),
        nodes: wire.nodes.into_iter().map(node).collect(),
    }
}

fn backup_status(wire: v1::BackupStatus) -> BackupStatus {
    let last = match wire.last() {
        v1::LastBackup::Unspecified => LastBackup::Unspecified,
        v1::LastBackup::Never => LastBackup::Never,
        v1::LastBackup::Taken => LastBackup::Taken,
        v1::LastBackup::Restored => LastBackup::Restored,
    };
    let max_age = (wire.max_age_ms > 0).then(|| Duration::from_millis(wire.max_age_ms));
    BackupStatus { last, age: Duration::from_millis(wire.age_ms), max_age }
}

pub(crate) fn catalog_copy(wire: v1::ReadCatalogResponse) -> CatalogCopy {
    let groups = wire.groups.into_iter().map(GroupId).collect();
    CatalogCopy { cluster_id: wire.cluster_id, revision: wire.revision, state: wire.state, groups }
}

pub(crate) fn log_copy(wire: v1::ReadLogResponse) -> Result<LogCopy, Unreadable> {
    let position = |it: v1::LogPosition| LogPosition { term: it.term, index: it.index };
    let committed = wire.committed.map(position).ok_or_else(|| Unreadable::because("it has no committed entry"))?;
    Ok(LogCopy {
        committed,
        trimmed: wire.trimmed.map(position),
        state: wire.state,
        entries: wire.entries,
        store_floor: wire.store_floor,
        objects: wire.objects,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard_on_wire() -> v1::Shard {
        let numbers = v1::SequenceNumberRange {
            starting_sequence_number: SequenceNumber::beginning(1, 3).to_string(),
            ending_sequence_number: String::new(),
        };
        v1::Shard {
            shard_id: "shardId-000000000003".to_owned(),
            hash_key_range: Some(v1::HashKeyRange {
                starting_hash_key: "0".to_owned(),
                ending_hash_key: "9".to_owned(),
            }),
            sequence_number_range: Some(numbers),
            adjacent_parent_shard_id: "shardId-000000000001".to_owned(),
            ..v1::Shard::default()
        }
    }

    #[test]
    fn what_a_shard_lacks_is_none() {
        let read = shard(shard_on_wire()).unwrap();
        assert_eq!((read.id, read.keys), (ShardId(3), HashRange::new(HashKey(0), HashKey(9)).unwrap()));
        assert!(read.is_open());
        assert_eq!((read.parents, read.leader, read.leader_address), (vec![ShardId(1)], None, None));
    }

    #[test]
    fn a_shard_that_cannot_be_read_is_refused() {
        let range = |start: &str, end: &str| {
            Some(v1::HashKeyRange { starting_hash_key: start.to_owned(), ending_hash_key: end.to_owned() })
        };
        for bad in [
            v1::Shard { shard_id: "a shard".to_owned(), ..shard_on_wire() },
            v1::Shard { hash_key_range: None, ..shard_on_wire() },
            v1::Shard { hash_key_range: range("9", "0"), ..shard_on_wire() },
            v1::Shard { hash_key_range: range("0", "x"), ..shard_on_wire() },
            v1::Shard { sequence_number_range: None, ..shard_on_wire() },
            v1::Shard { parent_shard_id: "a shard".to_owned(), ..shard_on_wire() },
        ] {
            assert!(shard(bad.clone()).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_stream_scales_only_with_a_target_and_enums_newer_than_the_client_are_unspecified() {
        let read = stream(v1::StreamDescription { status: 99, scaling_steps: 4, ..Default::default() });
        assert_eq!((read.status, read.scaling), (StreamStatus::Unspecified, None));
        let read = stream(v1::StreamDescription { target_shard_count: 8, scaling_steps: 4, ..Default::default() });
        assert_eq!(read.scaling, Some(Scaling { target: 8, steps: 4, steps_left: 0 }));
    }

    #[test]
    fn limits_that_are_not_set_are_sent_as_defaults() {
        let one = LimitSettings { write_records_per_s: Some(7), ..LimitSettings::default() };
        assert_eq!(limit_settings(one), v1::StreamLimits { write_records_per_s: 7, ..v1::StreamLimits::default() });
    }
}
