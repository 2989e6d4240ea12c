//! The part of the effects checker for refusals: a data group refuses a command that differs in one harmful detail from one that it accepts.
//!
//! A leader with outdated knowledge proposes such commands, but only in races that few runs have.

use braid_stream::command::{ForgetShards, OpenShards, SealShard, ShardTrim, Trim};
use braid_stream::extent::{ExtentCommand, SealExtents};
use braid_stream::migration::{Cursor, Migrated, MigrationCommand, MigrationStep, Piece};
use braid_stream::producer::pieces::{ExportProducers, StageProducers, Successor};
use braid_stream::sequence::SECOND_MAX;
use braid_stream::slot::SlotSet;
use braid_stream::{Applied, Group, GroupCommand, ShardId, ShardSpec};

use crate::checkers::transitions::GroupStep;

/// No simulated stream has a shard with this index.
const UNUSED_INDEX: u32 = 1 << 30;

pub fn check(step: &GroupStep<'_>) -> Result<(), String> {
    match step.command {
        GroupCommand::Trim(_) => check_trim(step),
        GroupCommand::OpenShards(open) => check_opening(step, open),
        GroupCommand::SealShard(seal) => check_closing(step.before, seal),
        GroupCommand::Extents(ExtentCommand::Seal(seal)) => check_departure(step, seal),
        GroupCommand::Migration(command) => check_migration(step.after, command),
        // A second run with the same epoch would not fence the first.
        GroupCommand::OpenProducer(open)
            if step.after.producer_epoch(open.stream, &open.producer) == Some(open.epoch)
                && step.after.shards_of(open.stream).next().is_some() =>
        {
            refuses(step.after, [GroupCommand::OpenProducer(open.clone())])
        }
        _ => Ok(()),
    }
}

/// Fails unless the group refuses each command, and stays as it is. No command may have a later time than the group.
pub(super) fn refuses(group: &Group, commands: impl IntoIterator<Item = GroupCommand>) -> Result<(), String> {
    let mut copy = group.clone();
    let mut unchanged = group.clone();
    for command in commands {
        let applied = copy.apply_next(&command);
        unchanged.pass(copy.applied().expect("it has just applied an entry"));
        if !is_refusal(&applied) || copy != unchanged {
            let command = format!("{command:?}");
            return Err(format!("{command:.300} would be accepted"));
        }
    }
    Ok(())
}

fn is_refusal(applied: &Applied) -> bool {
    match applied {
        Applied::Dropped(shards) => shards.is_empty(),
        Applied::Migration(result) => matches!(result, Err(_) | Ok(Migrated::NoRows)),
        Applied::Opened(Err(_))
        | Applied::Trimmed(Err(_))
        | Applied::ProducerOpened(Err(_))
        | Applied::Extents(Err(_))
        | Applied::Tier(Err(_)) => true,
        _ => false,
    }
}

/// A trim must not reach beyond the log or a shard, nor touch a shard that has left.
fn check_trim(step: &GroupStep<'_>) -> Result<(), String> {
    let group = step.before;
    let trim = |through, shards| GroupCommand::Trim(Trim { at_ms: 0, through, shards });
    let own = group.shards().take(1).map(|shard| ShardTrim { shard: shard.id, below: shard.next.advance(1) });
    let departed = group.departed().take(1).map(|moved| ShardTrim { shard: moved.shard.id, below: moved.shard.next });
    let of_shards = own.chain(departed).map(|shard| trim(None, vec![shard]));
    refuses(group, [trim(Some(step.index), Vec::new())].into_iter().chain(of_shards))
}

/// No key may have two open shards, no id two meanings, and no shard may come before its parent.
fn check_opening(step: &GroupStep<'_>, open: &OpenShards) -> Result<(), String> {
    let is_new = |spec: &&ShardSpec| step.before.shard(spec.id).is_none() && step.after.shard(spec.id).is_some();
    let Some(new) = open.shards.iter().find(is_new) else { return Ok(()) };
    let opening = |shards: Vec<ShardSpec>| GroupCommand::OpenShards(OpenShards { at_ms: 0, shards, ..open.clone() });

    let overlapping = ShardSpec { id: ShardId { index: UNUSED_INDEX, ..new.id }, ..new.clone() };
    let namesake = ShardSpec { created_s: new.created_s + 1, ..new.clone() };
    let mut wrong = vec![
        vec![new.clone(), overlapping.clone()],
        vec![new.clone(), namesake.clone()],
        vec![ShardSpec { created_s: SECOND_MAX + 1, ..new.clone() }],
        vec![ShardSpec { parents: [Some(new.id.index), None], ..new.clone() }],
    ];
    let parents = new.parents.iter().flatten().filter_map(|&index| step.before.shard(ShardId { index, ..new.id }));
    wrong.extend(parents.map(|parent| vec![ShardSpec { created_s: parent.created_s, ..new.clone() }]));
    // These are open, but have other keys.
    let siblings = step.before.shards_of(new.id.stream).filter(|shard| shard.is_open() && shard.id < new.id);
    let late_s = |created_s: u64| new.created_s.max(created_s + 1);
    wrong.extend(siblings.take(1).map(|parent| {
        vec![ShardSpec { parents: [Some(parent.id.index), None], created_s: late_s(parent.created_s), ..new.clone() }]
    }));
    refuses(step.before, wrong.into_iter().map(opening))?;
    refuses(step.after, [opening(vec![overlapping]), opening(vec![namesake])])
}

/// Until its seal, a shard is neither forgotten, nor are its producers handed over.
fn check_closing(before: &Group, seal: &SealShard) -> Result<(), String> {
    if !before.shard(seal.shard).is_some_and(|shard| shard.is_open()) {
        return Ok(());
    }
    let forget = ForgetShards { at_ms: 0, shards: vec![seal.shard] };
    let export = ExportProducers { stream: seal.shard.stream, shards: vec![seal.shard.index], from: None };
    refuses(before, [GroupCommand::ForgetShards(forget), GroupCommand::Extents(ExtentCommand::ExportProducers(export))])
}

/// A move takes all of its shards or none, and no late step of an earlier operation brings anything back.
fn check_departure(step: &GroupStep<'_>, seal: &SealExtents) -> Result<(), String> {
    let mut leaving = step.before.shards_of(seal.stream).filter(|shard| step.after.has_left(shard.id));
    let Some(shard) = leaving.next() else { return Ok(()) };

    let closed = step.before.shards_of(seal.stream).filter(|other| !other.is_open()).map(|other| other.id.index);
    let with_another = closed.take(1).chain([UNUSED_INDEX]).map(|index| {
        let shards = vec![shard.id.index, index];
        GroupCommand::Extents(ExtentCommand::Seal(SealExtents { at_ms: 0, shards, ..*seal }))
    });
    refuses(step.before, with_another)?;

    let successor = Successor { shard: shard.id, created_s: shard.created_s };
    let late_pieces = [None, Some(seal.revision - 1)].map(|revision| {
        let stage = StageProducers { successor, revision, producers: Vec::new() };
        GroupCommand::Extents(ExtentCommand::StageProducers(stage))
    });
    refuses(step.after, late_pieces)
}

/// A group takes part in one migration at a time, freezes only what it serves, and imports only what it does not serve.
fn check_migration(group: &Group, command: &MigrationCommand) -> Result<(), String> {
    let served = group.slots();
    let foreign = &SlotSet::all() - &served;
    let later = group.last_migration() + 1;
    let step = |id, slots: &SlotSet, step| GroupCommand::Migration(MigrationCommand { id, slots: slots.clone(), step });
    let piece = Piece { from: Cursor::default(), snapshot: vec![0], rows: Vec::new(), is_last: false };

    let mut wrong = vec![step(later, &command.slots, MigrationStep::Release)];
    if !foreign.is_empty() {
        wrong.push(step(later, &SlotSet::all(), MigrationStep::Freeze));
    }
    if !served.is_empty() {
        wrong.push(step(later, &served, MigrationStep::Import(piece.clone())));
    }
    if group.is_migrating() {
        wrong.push(step(later, &served, MigrationStep::Freeze));
        wrong.push(step(later, &foreign, MigrationStep::Import(piece)));
    }
    if group.is_migrating() && group.frozen().is_none() {
        wrong.push(step(group.last_migration(), &command.slots, MigrationStep::Release));
    }
    refuses(group, wrong)
}
