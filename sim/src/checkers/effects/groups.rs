//! The part of the effects checker for data groups: deletions remove all of their subject and nothing else, and a newer member fences an older one.

use std::collections::BTreeSet;

use braid_stream::command::{DropStream, OpenShards};
use braid_stream::consumer_group::{Change, ConsumerGroupCommand, Join};
use braid_stream::extent::SealedExtent;
use braid_stream::tier::manifest::Listing;
use braid_stream::{Applied, Group, GroupCommand, ProducerName, Shard, ShardId, ShardSpec, StreamId};

use crate::checkers::transitions::GroupStep;

/// What a group keeps of shards that it no longer stores can only be found by their indexes. Most streams have fewer.
const SHARD_INDEXES: u32 = 32;

/// All that a group knows of a stream.
#[derive(Default, PartialEq, Debug)]
struct Holdings {
    shards: Vec<Shard>,
    sealed_extents: Vec<SealedExtent>,
    departed: Vec<ShardId>,
    producer_entries: usize,
    only_producer: Option<ProducerName>,
    revision: Option<u64>,
    objects: Listing,
}

impl Holdings {
    fn new(group: &Group, stream: StreamId) -> Holdings {
        let ids = (0..SHARD_INDEXES).map(|index| ShardId { stream, index });
        Holdings {
            shards: group.stored_shards_of(stream).cloned().collect(),
            sealed_extents: ids.clone().flat_map(|id| group.sealed_extents(id)).copied().collect(),
            departed: ids.filter(|id| group.has_left(*id)).collect(),
            producer_entries: group.producer_entries(stream),
            only_producer: group.only_producers().get(stream).cloned(),
            revision: group.settings_revision(stream),
            objects: group.tier().rows(stream).to_listing(),
        }
    }
}

/// Judges the step's own command.
pub fn check(step: &GroupStep<'_>) -> Result<(), String> {
    match step.command {
        GroupCommand::ForgetShards(_) => check_forgotten(step),
        GroupCommand::ConsumerGroup(command @ ConsumerGroupCommand { change: Change::Join(join), .. }) => {
            check_join(step, command, join)
        }
        GroupCommand::ConsumerGroup(ConsumerGroupCommand { change: Change::IssueIncarnation { .. }, .. }) => {
            check_incarnations(step)
        }
        _ => Ok(()),
    }
}

/// Deletes a stream in a copy of the state. The streams take turns, and one turn is for a stream that the group lacks.
pub fn check_deletion(step: &GroupStep<'_>) -> Result<(), String> {
    let group = step.after;
    let stored = group.stored_shards().map(|shard| shard.id.stream);
    let streams: BTreeSet<StreamId> = stored.chain(group.fenced_streams()).chain([StreamId(0)]).collect();
    let deleted = *streams.iter().nth(step.index as usize % streams.len()).expect("it is below the length");
    let mut after = group.clone();
    after.apply_next(&GroupCommand::DropStream(DropStream { at_ms: group.last_time_ms(), stream: deleted }));
    for stream in streams {
        let expected = if stream == deleted { Holdings::default() } else { Holdings::new(group, stream) };
        let found = Holdings::new(&after, stream);
        if found != expected {
            let found = format!("{found:?}");
            return Err(format!("the deletion of stream {deleted} would leave stream {stream} with {found:.300}"));
        }
    }
    if BTreeSet::from_iter(after.tier().ids()) != BTreeSet::from_iter(group.tier().ids()) {
        return Err(format!("the deletion of stream {deleted} would lose track of objects"));
    }
    match after.check().first() {
        Some(broken) => Err(format!("the deletion of stream {deleted} would break an invariant: {broken}")),
        None => Ok(()),
    }
}

fn check_forgotten(step: &GroupStep<'_>) -> Result<(), String> {
    for shard in step.before.shards().filter(|shard| step.after.shard(shard.id).is_none()) {
        let Shard { id, range, created_s, parents, retention_ms, limits, .. } = *shard;
        let spec = ShardSpec { id, range, created_s, parents, retention_ms, limits };
        let mut after = step.after.clone();
        let at_ms = after.last_time_ms();
        let open = OpenShards { at_ms, shards: vec![spec], producers: Vec::new(), only_producer: None };
        after.apply_next(&GroupCommand::OpenShards(open));
        if after.shard(id).is_some() || !after.sealed_extents(id).is_empty() {
            return Err(format!("the forgotten shard {id} keeps its extents, or a late command opens it"));
        }
    }
    Ok(())
}

/// The older process may have a commit in flight, so the leases of its name get new epochs. All others keep theirs.
fn check_join(step: &GroupStep<'_>, command: &ConsumerGroupCommand, join: &Join) -> Result<(), String> {
    let ConsumerGroupCommand { stream, name, .. } = command;
    let incarnation = |group: &Group| group.consumers().incarnations().current(*stream, name, &join.member);
    let has_fenced = incarnation(step.before).is_some_and(|older| Some(older) != incarnation(step.after));
    let [Some(before), Some(after)] = [step.before, step.after].map(|group| group.consumers().get(*stream, name))
    else {
        return Ok(());
    };
    for ((shard, old), new) in before.leases.iter().zip(after.leases.values()) {
        let is_fenced = has_fenced && old.holder.as_ref() == Some(&join.member);
        if is_fenced != (new.epoch > old.epoch) {
            return Err(format!("{join:?} turns the lease of shard {shard} from {old:?} into {new:?}"));
        }
    }
    Ok(())
}

/// Two processes that start at the same time get different incarnations, before either has joined.
fn check_incarnations(step: &GroupStep<'_>) -> Result<(), String> {
    let mut group = step.after.clone();
    let first = group.apply_next(step.command);
    let second = group.apply_next(step.command);
    match (first, second) {
        (Applied::Incarnation(first), Applied::Incarnation(second)) if second <= first => {
            Err(format!("incarnation {second} would be issued after {first}"))
        }
        _ => Ok(()),
    }
}
