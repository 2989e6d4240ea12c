//! The part of the effects checker for the catalog's moves of shards and migrations of slots.

use std::collections::BTreeSet;

use braid_stream::catalog::{HomeChange, Hop, Hops, TopologyChange};
use braid_stream::slot::SlotSet;
use braid_stream::{Catalog, CatalogCommand, GroupId, Stream, StreamId, StreamStatus};

use crate::checkers::transitions::CatalogStep;

pub fn check(step: &CatalogStep<'_>) -> Result<(), String> {
    check_revisions(step)?;
    refuses(step.after, harmful_changes(step.after))?;
    match step.command {
        CatalogCommand::ChangeTopology(TopologyChange::BeginShardMoves { stream, hops }) => {
            check_shard_moves(step, *stream, hops)
        }
        CatalogCommand::ChangeTopology(TopologyChange::Homes(HomeChange::Begin { hop, slots, pin })) => {
            check_migration(step, *hop, slots, pin)
        }
        _ => Ok(()),
    }
}

fn refuses(catalog: &Catalog, changes: Vec<TopologyChange>) -> Result<(), String> {
    let mut copy = catalog.clone();
    match changes.into_iter().find(|change| copy.apply(&CatalogCommand::ChangeTopology(change.clone())).is_ok()) {
        Some(change) => Err(format!("{change:?} would be accepted")),
        None => Ok(()),
    }
}

/// Only an open shard moves, from its own group to one other. The end of an earlier move does not end this one.
fn check_shard_moves(step: &CatalogStep<'_>, id: StreamId, hops: &Hops) -> Result<(), String> {
    let is_new = !step.before.shard_moves().contains_key(&id);
    let (Some(moves), Some(stream), true) = (step.after.shard_moves().get(&id), step.before.stream_by_id(id), is_new)
    else {
        return Ok(());
    };
    let Some((&hop, shards)) = hops.iter().find(|(_, shards)| !shards.is_empty()) else { return Ok(()) };
    let mut wrong = vec![
        Hops::from([(Hop { from: hop.to, to: hop.from }, shards.clone())]),
        Hops::from([(Hop { to: hop.from, ..hop }, shards.clone())]),
    ];
    let closed = stream.shards.iter().filter(|(_, shard)| !shard.is_open() && shard.group == hop.from);
    wrong.extend(closed.take(1).map(|(index, _)| Hops::from([(hop, BTreeSet::from([*index]))])));
    let third = step.before.groups().keys().find(|group| ![hop.from, hop.to].contains(group));
    wrong.extend(third.map(|&to| Hops::from([(hop, shards.clone()), (Hop { to, ..hop }, shards.clone())])));
    refuses(step.before, wrong.into_iter().map(|hops| TopologyChange::BeginShardMoves { stream: id, hops }).collect())?;

    let earlier_end = TopologyChange::EndShardMoves { stream: id, revision: moves.revision - 1, hop };
    if changed(step.after, earlier_end).shard_moves() != step.after.shard_moves() {
        return Err(format!("the end of an earlier move would end {moves:?}"));
    }
    Ok(())
}

/// Slots migrate from their home to another group, and their migration ends only after its commit.
fn check_migration(step: &CatalogStep<'_>, hop: Hop, slots: &SlotSet, pin: &SlotSet) -> Result<(), String> {
    let id = step.after.revision();
    if step.before.migrations().contains_key(&id) || !step.after.migrations().contains_key(&id) {
        return Ok(());
    }
    let wrong = vec![
        migrate(hop.to, hop.from, slots.clone()),
        migrate(hop.from, hop.from, slots.clone()),
        migrate(hop.from, hop.to, SlotSet::default()),
    ];
    refuses(step.before, wrong)?;
    if changed(step.after, TopologyChange::Homes(HomeChange::End(id))).migrations() != step.after.migrations() {
        return Err(format!("migration {id} would end before its commit"));
    }
    let pinned = step.after.pinned_slots();
    if !pin.is_subset(pinned) || !(slots - pin).is_disjoint(pinned) {
        return Err(format!("migration {id} leaves the wrong slots pinned"));
    }
    Ok(())
}

fn changed(catalog: &Catalog, change: TopologyChange) -> Catalog {
    let mut copy = catalog.clone();
    // It may be refused or ignored.
    let _ = copy.apply(&CatalogCommand::ChangeTopology(change));
    copy
}

/// Groups refuse all that is older than an operation that they know. So a new one must have the newest revision.
fn check_revisions(step: &CatalogStep<'_>) -> Result<(), String> {
    let &CatalogStep { before, after, .. } = step;
    let moves = after.shard_moves().iter().filter(|(stream, _)| !before.shard_moves().contains_key(stream));
    let migrations = after.migrations().keys().filter(|id| !before.migrations().contains_key(id));
    let mut revisions = moves.map(|(_, moves)| moves.revision).chain(migrations.copied());
    match revisions.find(|revision| *revision != after.revision()) {
        Some(revision) => Err(format!("an operation begins at revision {} as {revision}", after.revision())),
        None => Ok(()),
    }
}

/// Moves to groups that take nothing, and moves of what is changing already.
fn harmful_changes(catalog: &Catalog) -> Vec<TopologyChange> {
    let mut changes = Vec::new();
    for to in catalog.groups().keys().copied().chain([catalog.next_group()]) {
        let is_closed = to == catalog.next_group() || catalog.is_retired(to);
        for stream in catalog.streams() {
            let is_busy = stream.status != StreamStatus::Active || catalog.shard_moves().contains_key(&stream.id);
            if is_closed || is_busy {
                changes.extend(move_shard(stream, to));
            }
        }
        if is_closed {
            changes.extend(catalog.keyed_groups().into_iter().map(|from| migrate(from, to, catalog.slots_in(from))));
        }
        for migration in catalog.migrations().values().filter(|migration| !migration.is_committed) {
            changes.push(migrate(migration.hop.from, to, migration.slots.clone()));
        }
    }
    changes
}

fn move_shard(stream: &Stream, to: GroupId) -> Option<TopologyChange> {
    let (&index, shard) = stream.shards.iter().find(|(_, shard)| shard.is_open())?;
    let hops = Hops::from([(Hop { from: shard.group, to }, BTreeSet::from([index]))]);
    Some(TopologyChange::BeginShardMoves { stream: stream.id, hops })
}

fn migrate(from: GroupId, to: GroupId, slots: SlotSet) -> TopologyChange {
    TopologyChange::Homes(HomeChange::Begin { hop: Hop { from, to }, slots, pin: SlotSet::default() })
}
