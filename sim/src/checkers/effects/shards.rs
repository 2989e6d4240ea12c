//! The part of the effects checker for the catalog's moves of shards and migrations of slots.

use std::collections::BTreeSet;

use braid_stream::catalog::{HomeChange, Hop, Hops, TopologyChange};
use braid_stream::slot::SlotSet;
use braid_stream::{Catalog, CatalogCommand, GroupId, Stream, StreamStatus};

use crate::checkers::transitions::CatalogStep;

pub fn check(step: &CatalogStep<'_>) -> Result<(), String> {
    check_revisions(step)?;
    let mut copy = step.after.clone();
    for change in harmful_changes(step.after) {
        if copy.apply(&CatalogCommand::ChangeTopology(change.clone())).is_ok() {
            return Err(format!("{change:?} would be accepted"));
        }
    }
    Ok(())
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
