//! Calls about consumer groups.

use std::time::Duration;

use braid_probe::{Bug, planted};
use braid_proto::v1;
use braid_stream::consumer_group::{Commit, Place, Progress, Start};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::iterator::IteratorKind;
use braid_stream::limits::COMMIT_METADATA_BYTES_MAX;
use braid_stream::name::{ConsumerName, MemberName};
use braid_stream::sequence::SequenceNumber;
use braid_stream::{Catalog, Level};

use super::streams::stream_name;
use crate::call::{
    Call, Described, Error, GroupCall, GroupName, GroupReply, Heartbeat, HeldLease, Leases, Metadata, Reason,
};
use crate::service::Service;
use crate::wire::records::{StartFields, from_start, to_start};
use crate::wire::shard_index;

const SESSION_MS: std::ops::RangeInclusive<u32> = 5_000..=600_000;

pub async fn heartbeat(
    service: &Service,
    call: &Call,
    message: v1::ConsumerGroupHeartbeatRequest,
) -> Result<v1::ConsumerGroupHeartbeatResponse, Error> {
    let stream = stream_name(&message.stream_name)?;
    let name = group_name(&message.group_name)?;
    if !SESSION_MS.contains(&message.session_ms) {
        let why = format!("{} ms: {} to {} are allowed", message.session_ms, SESSION_MS.start(), SESSION_MS.end());
        return Err(Error::invalid("session_ms", why));
    }
    let (mut progress, mut released) = (Vec::new(), Vec::new());
    let keeps_start_offsets = service.cluster.in_catalog(Catalog::level) >= Level::TENANTS;
    for it in &message.progress {
        let shard = shard_index("progress.shard_id", &it.shard_id)?;
        let number = Some(&it.sequence_number).filter(|text| !text.is_empty());
        let number = number.map(|text| SequenceNumber::parse(text)).transpose();
        let place = match number.map_err(|e| Error::invalid("progress.sequence_number", e))? {
            _ if it.finished => Some(Place::End),
            Some(number) => Some(Place::After(number)),
            None if keeps_start_offsets => it.start_offset.map(|offset| Place::From(Offset(offset))),
            None => None,
        };
        progress.extend(place.map(|place| Progress { shard, epoch: it.epoch, place }));
        released.extend(it.released.then_some((shard, it.epoch)));
    }
    let member = MemberName::parse(&message.member).map_err(|e| Error::invalid("member", e))?;
    let beat = Heartbeat {
        member: member.clone(),
        start: start(service, message.starting_position.as_ref(), "starting_position.type")?,
        progress,
        released,
        session_ms: u64::from(message.session_ms),
        leaves: message.leaves,
    };
    let request = match service.consumer_groups.heartbeat_call(beat, message.incarnation)? {
        request if message.metadata_shard_ids.is_empty() => request,
        GroupCall::HeartbeatAs { incarnation, beat } => {
            let shards = message.metadata_shard_ids.iter().map(|name| shard_index("metadata_shard_ids", name));
            GroupCall::HeartbeatWithMetadata { incarnation, beat, shards: shards.collect::<Result<_, _>>()? }
        }
        _ => return Err(Error::invalid("metadata_shard_ids", "needs an incarnation")),
    };
    let home = service.consumer_groups.consumer_group_home(&stream, &name);
    let (leases, metadata) = match service.consumer_groups.call(call, &stream, Some(name.clone()), &request).await? {
        GroupReply::Incarnation(issued) => {
            return Ok(v1::ConsumerGroupHeartbeatResponse { incarnation: Some(issued), ..Default::default() });
        }
        GroupReply::Leases(leases) => (leases, Metadata::new()),
        GroupReply::LeasesWithMetadata(leases, metadata) => (leases, metadata),
        other => return Err(unexpected(&other)),
    };
    if let Ok(routes) = service.cluster.router.stream(&stream) {
        let group = GroupName { stream: routes.stream.id, name };
        let since_poll = Duration::from_millis(message.since_poll_ms);
        service.consumer_groups.stuck.note(group, member, since_poll, leases.held.len());
    }
    Ok(to_leases(&leases, metadata, home))
}

pub async fn commit(
    service: &Service,
    call: &Call,
    message: v1::CommitLeaseRequest,
) -> Result<v1::CommitLeaseResponse, Error> {
    let (stream, name) = (stream_name(&message.stream_name)?, group_name(&message.group_name)?);
    let shard = shard_index("shard_id", &message.shard_id)?;
    let after = Some(message.sequence_number.as_str()).filter(|text| !text.is_empty()).map(SequenceNumber::parse);
    let after = after.transpose().map_err(|error| Error::invalid("sequence_number", error))?;
    if after.is_some_and(|after| after.shard_index != shard) {
        return Err(Error::invalid("sequence_number", format!("is not one of {}", ShardId::name_of(shard))));
    }
    if message.metadata.len() > COMMIT_METADATA_BYTES_MAX {
        let why = format!("{} bytes: at most {COMMIT_METADATA_BYTES_MAX} are allowed", message.metadata.len());
        return Err(Error::invalid("metadata", why));
    }
    let commit = Commit {
        member: MemberName::parse(&message.member).map_err(|error| Error::invalid("member", error))?,
        shard,
        epoch: message.epoch,
        number: message.commit_number,
        place: if message.finished { Some(Place::End) } else { after.map(Place::After) },
        metadata: message.metadata.to_vec(),
    };
    service.consumer_groups.call(call, &stream, Some(name), &GroupCall::Commit(commit)).await?;
    Ok(v1::CommitLeaseResponse {})
}

fn group_name(text: &str) -> Result<ConsumerName, Error> {
    ConsumerName::parse(text).map_err(|e| Error::invalid("group_name", e))
}

fn unexpected(reply: &GroupReply) -> Error {
    Error::new(Reason::Internal, format!("the leader answered something else: {reply:?}"))
}

/// Where a group begins. LATEST is the time of the call: a group has one beginning for all shards, also for those to come.
fn start(service: &Service, position: Option<&v1::StartingPosition>, field: &'static str) -> Result<Start, Error> {
    let Some(position) = position else { return Ok(Start::Horizon) };
    match from_start(position, StartFields { kind: field, number: field })? {
        IteratorKind::TrimHorizon => Ok(Start::Horizon),
        IteratorKind::Latest => Ok(Start::At(service.cluster.agreed_ms()?)),
        IteratorKind::AtTimestamp(ms) => Ok(Start::At(ms)),
        IteratorKind::AtSequence(_) | IteratorKind::AfterSequence(_) => {
            Err(Error::invalid(field, "a consumer group begins at TRIM_HORIZON, LATEST or AT_TIMESTAMP"))
        }
    }
}

fn to_leases(it: &Leases, mut metadata: Metadata, home: Option<GroupId>) -> v1::ConsumerGroupHeartbeatResponse {
    let begin = |place| match (place, it.start) {
        (Place::After(number), _) => IteratorKind::AfterSequence(number),
        (_, Start::Horizon) if planted(Bug::GroupBeginsLate) => IteratorKind::Latest,
        (_, Start::Horizon) => IteratorKind::TrimHorizon,
        (_, Start::At(ms)) => IteratorKind::AtTimestamp(ms),
    };
    let lease = |held: &HeldLease| v1::ShardLease {
        shard_id: ShardId::name_of(held.shard),
        epoch: held.epoch,
        starting_position: Some(to_start(begin(held.place))),
        group: held.group.map_or(0, |group| group.0),
        release: held.asked,
        metadata: metadata.remove(&held.shard).map(Into::into),
        next_offset: held.place.next_offset().map(|offset| offset.0),
    };
    let next_ms = u32::try_from(it.next_ms).unwrap_or(u32::MAX);
    let home_group = home.filter(|home| *home != GroupId::PLACES).map(|home| home.0);
    v1::ConsumerGroupHeartbeatResponse {
        leases: it.held.iter().map(lease).collect(),
        next_ms,
        incarnation: None,
        home_group,
    }
}

pub async fn describe(
    service: &Service,
    call: &Call,
    message: v1::DescribeConsumerGroupsRequest,
) -> Result<v1::DescribeConsumerGroupsResponse, Error> {
    let stream = stream_name(&message.stream_name)?;
    let name = match message.group_name.as_str() {
        "" => None,
        name => Some(group_name(name)?),
    };
    let request = match &name {
        Some(name) => service.consumer_groups.describe_group_call(name)?,
        None => GroupCall::Describe,
    };
    let found = match service.consumer_groups.call(call, &stream, name.clone(), &request).await? {
        GroupReply::Described(found) => found.iter().map(|group| to_description(group, Metadata::new())).collect(),
        GroupReply::DescribedWithMetadata(group, metadata) => vec![to_description(&group, metadata)],
        other => return Err(unexpected(&other)),
    };
    match name {
        Some(name) if found.is_empty() => {
            Err(Error::new(Reason::ConsumerNotFound, format!("the stream has no consumer group {name}")))
        }
        _ => Ok(v1::DescribeConsumerGroupsResponse { groups: found }),
    }
}

fn to_description(it: &Described, mut metadata: Metadata) -> v1::ConsumerGroupDescription {
    let shards = it.group.leases.iter().map(|(shard, lease)| v1::ConsumerGroupShard {
        shard_id: ShardId::name_of(*shard),
        member: lease.holder.as_ref().map(ToString::to_string).unwrap_or_default(),
        sequence_number: if let Place::After(number) = lease.place { number.to_string() } else { String::new() },
        finished: lease.place == Place::End,
        metadata: metadata.remove(shard).unwrap_or_default().into(),
    });
    v1::ConsumerGroupDescription {
        group_name: it.name.to_string(),
        created_ms: it.group.created_ms,
        members: it.members.iter().map(ToString::to_string).collect(),
        shards: shards.collect(),
    }
}

pub async fn change(
    service: &Service,
    call: &Call,
    message: v1::ChangeConsumerGroupRequest,
) -> Result<v1::ChangeConsumerGroupResponse, Error> {
    let stream = stream_name(&message.stream_name)?;
    let (name, forced) = (group_name(&message.group_name)?, message.force);
    let asked = match (message.delete, &message.reset_to) {
        (true, None) => GroupCall::Delete { forced },
        (false, Some(to)) if to.r#type() == v1::ShardIteratorType::AfterSequenceNumber => {
            let number = SequenceNumber::parse(&to.sequence_number);
            let after = number.map_err(|e| Error::invalid("reset_to.sequence_number", e))?;
            // The shard's leader knows whether it has such a record.
            service.reads.iterator(call, &stream, after.shard_index, IteratorKind::AfterSequence(after)).await?;
            GroupCall::GoOn { after, forced }
        }
        (false, Some(to)) => GroupCall::Reset { start: start(service, Some(to), "reset_to.type")?, forced },
        _ => return Err(Error::invalid("delete", "either delete or reset_to is needed")),
    };
    service.consumer_groups.call(call, &stream, Some(name), &asked).await?;
    Ok(v1::ChangeConsumerGroupResponse {})
}
