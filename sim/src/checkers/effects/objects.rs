//! The part of the effects checker for tiered storage: objects continue their shards, leave the log in order, and stay while they are needed.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use braid_stream::tier::loss::{Loss, LossKind};
use braid_stream::tier::{Object, ObjectId, Tier, TierCommand, Watermarks};
use braid_stream::{Group, GroupCommand, Level, Offset, Shard, StreamId};

use super::near_misses::refuses;
use crate::checkers::transitions::GroupStep;

/// No simulated log is this long.
const UNUSED_ID: ObjectId = ObjectId(1 << 60);

pub fn check(step: &GroupStep<'_>) -> Result<(), String> {
    let GroupCommand::Tier(command) = step.command else { return Ok(()) };
    if step.before.tier() == step.after.tier() {
        return Ok(());
    }
    match *command {
        TierCommand::Commit { stream, object, ref starts, ref ends } => {
            refuses(step.before, wrong_commits(step.before, stream, object, starts, ends).map(GroupCommand::Tier))?;
            check_revert(step.after, stream)
        }
        TierCommand::Evict { stream, object, ref ends } => {
            refuses(step.before, wrong_evictions(step.before, stream, object, ends).map(GroupCommand::Tier))?;
            refuses(step.after, wrong_expiries(step.after, stream, object, ends).map(GroupCommand::Tier))?;
            if step.after.level() >= Level::OPERATIONS {
                refuses(step.after, wrong_losses(stream, object).map(GroupCommand::Tier))?;
                check_loss(step.after, stream, object)?;
            }
            check_discard(step.after, stream, object)
        }
        // A backup gets this section by itself.
        _ if Tier::decode(&step.after.tier().encode()).as_ref() != Ok(step.after.tier()) => {
            Err("a backup would get other objects than the state has".into())
        }
        _ => Ok(()),
    }
}

/// An object must have its own id, and must leave no gap in any shard, nor claim records that a shard lacks.
fn wrong_commits(
    group: &Group,
    stream: StreamId,
    object: Object,
    starts: &Watermarks,
    ends: &Watermarks,
) -> impl Iterator<Item = TierCommand> {
    let commit = |stream, object, starts: &Watermarks, ends: &Watermarks| TierCommand::Commit {
        stream,
        object,
        starts: starts.clone(),
        ends: ends.clone(),
    };
    let mut wrong = vec![
        commit(stream, Object { id: UNUSED_ID, ..object }, starts, ends),
        commit(StreamId(u32::MAX), object, starts, ends),
    ];
    for shard in group.stored_shards_of(stream) {
        wrong.push(commit(stream, object, &one_further(starts, shard), ends));
        wrong.push(commit(stream, object, starts, &with(ends, shard, shard.next.advance(1))));
    }
    wrong.into_iter()
}

/// Only the oldest local object may leave the log, and only with records that are uploaded.
fn wrong_evictions(
    group: &Group,
    stream: StreamId,
    object: ObjectId,
    ends: &Watermarks,
) -> impl Iterator<Item = TierCommand> {
    let uploaded = &group.tier().stream(stream).uploaded;
    let mut wrong = vec![TierCommand::Evict { stream, object: object.next(), ends: ends.clone() }];
    for shard in group.stored_shards_of(stream) {
        let beyond = one_further(uploaded, shard).of(shard.id.index);
        wrong.push(TierCommand::Evict { stream, object, ends: with(ends, shard, beyond) });
    }
    wrong.into_iter()
}

/// An object stays while any shard has a readable record in it. An expiry must not reach objects that it does not know.
fn wrong_expiries(
    group: &Group,
    stream: StreamId,
    object: ObjectId,
    ends: &Watermarks,
) -> impl Iterator<Item = TierCommand> {
    let mut wrong = vec![TierCommand::Expire { stream, object: UNUSED_ID, ends: Watermarks::default() }];
    if group.stored_shards_of(stream).any(|shard| shard.trimmed < ends.of(shard.id.index)) {
        wrong.push(TierCommand::Expire { stream, object, ends: ends.clone() });
    }
    wrong.into_iter()
}

fn set_losses(
    stream: StreamId,
    ids: RangeInclusive<ObjectId>,
    lost: impl IntoIterator<Item = ObjectId>,
) -> TierCommand {
    let losses = lost.into_iter().map(|id| Loss { first: id, last: id, kind: LossKind::Whole }).collect();
    TierCommand::SetLosses { stream, first: *ids.start(), last: *ids.end(), losses }
}

/// Readers must never skip records that are in a log, nor an object outside the command's range of ids. `newest` is the last evicted object.
fn wrong_losses(stream: StreamId, newest: ObjectId) -> impl Iterator<Item = TierCommand> {
    let local = newest.next();
    [set_losses(stream, newest..=local, [local]), set_losses(stream, newest..=newest, [ObjectId(newest.0 - 1)])]
        .into_iter()
}

/// The acceptance of a loss deletes nothing, reaches backups, and can be taken back. It lasts as long as its object.
fn check_loss(group: &Group, stream: StreamId, object: ObjectId) -> Result<(), String> {
    let is_accepted = |group: &Group| group.tier().losses(stream).kind_of(object) == Some(LossKind::Whole);
    let accepted = changed(group, set_losses(stream, object..=object, [object]));
    let withdrawn = changed(&accepted, set_losses(stream, object..=object, []));
    let what = if !is_accepted(&accepted) || withdrawn.tier() != group.tier() {
        "can't be accepted and withdrawn"
    } else if Tier::decode(&accepted.tier().encode()).as_ref() != Ok(accepted.tier()) {
        "would be missing from a backup"
    } else if !is_accepted(&without(&accepted, ObjectId(object.0 - 1))) {
        "would be forgotten with another object"
    } else if without(&accepted, object).tier() != without(group, object).tier() {
        "would outlast it"
    } else {
        return Ok(());
    };
    Err(format!("the loss of object {} of stream {stream} {what}", object.0))
}

fn changed(group: &Group, command: TierCommand) -> Group {
    let mut changed = group.clone();
    changed.apply_next(&GroupCommand::Tier(command));
    changed
}

fn without(group: &Group, object: ObjectId) -> Group {
    changed(group, TierCommand::Discard(BTreeSet::from([object])))
}

/// A revert gives up exactly the local objects, and their records are due for an upload again.
fn check_revert(group: &Group, stream: StreamId) -> Result<(), String> {
    let before = group.tier().stream(stream);
    let reverted = changed(group, TierCommand::Revert(stream));
    let after = reverted.tier().stream(stream);

    let are_garbage = before.local_objects().iter().all(|object| reverted.tier().garbage.contains(&object.id));
    let are_due = before.evicted_objects().is_empty() || after.uploaded == before.evicted;
    if after.objects != before.evicted_objects() || !are_garbage || !are_due {
        return Err(format!("a revert would turn the objects of stream {stream} from {before:?} into {after:?}"));
    }
    Ok(())
}

/// A salvage gives up the lost object, and no other.
fn check_discard(group: &Group, stream: StreamId, lost: ObjectId) -> Result<(), String> {
    if !without(group, lost).tier().objects().eq(group.tier().objects().filter(|object| object.id != lost)) {
        return Err(format!("a salvage would not give up exactly object {} of stream {stream}", lost.0));
    }
    Ok(())
}

/// Watermarks below the shard's trim horizon mean nothing, so this counts from there.
fn one_further(watermarks: &Watermarks, shard: &Shard) -> Watermarks {
    with(watermarks, shard, watermarks.of(shard.id.index).max(shard.trimmed).advance(1))
}

fn with(watermarks: &Watermarks, shard: &Shard, offset: Offset) -> Watermarks {
    let mut edited = watermarks.clone();
    edited.0.insert(shard.id.index, offset);
    edited
}
