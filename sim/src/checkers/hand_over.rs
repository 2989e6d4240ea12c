//! What a shard's successor and the catalog know equals what the predecessor knew.
//!
//! Fed during a run, with each entry when the first replica applies it. It takes the predecessor's knowledge from its group's state
//! just before the seal, and never from what the seal returns.

mod room;
mod slots;
mod upgrade;

use std::collections::BTreeMap;

use braid_probe::AppliedEntry;
use braid_stream::extent::{ExtentCommand, OpenExtents};
use braid_stream::producer::{Area, Inherited};
use braid_stream::{Catalog, CatalogCommand, Group, GroupCommand, Shard, ShardId, ShardState, batch};
use bytes::Bytes;

use super::Violation;

pub const NAME: &str = "hand-over";
pub const PROMISE: &str = "after a split, merge, move or migration, the successor and the catalog know what the predecessor knew, \
     and each stream keeps its room for producers";

#[derive(Default)]
pub struct HandOvers {
    /// Each group's newest applied index, and its state then.
    newest: BTreeMap<u32, (u64, Vec<u8>)>,
    /// Shards that were closed, or have left a group and not arrived yet.
    sealed: BTreeMap<ShardId, Knowledge>,
    migrations: slots::Migrations,
}

struct Knowledge {
    shard: Shard,
    producers: Vec<Inherited>,
    is_mirrored: bool,
}

impl Knowledge {
    /// A mirror's catalog lists the time at which the source has closed the shard.
    fn state_beside(&self, listed: &ShardState) -> ShardState {
        let mut state = self.shard.state.clone();
        if self.is_mirrored
            && let (ShardState::Closed { at_ms, .. }, ShardState::Closed { at_ms: listed_ms, .. }) =
                (&mut state, listed)
        {
            *at_ms = *listed_ms;
        }
        state
    }
}

impl HandOvers {
    pub fn applied(&mut self, entry: &AppliedEntry<'_>, state: &[u8]) -> Option<Violation> {
        if self.newest.get(&entry.group).is_some_and(|(index, _)| *index >= entry.index) {
            return None;
        }
        let (_, before) = self.newest.insert(entry.group, (entry.index, state.to_vec()))?;
        let payload = entry.payload?;
        let checked = if entry.group == 0 {
            self.check_catalog(&CatalogCommand::decode(payload).ok()?, state)
        } else if payload.get(1) == Some(&batch::TAG) {
            Ok(())
        } else {
            match GroupCommand::decode(Bytes::copy_from_slice(payload)).ok()? {
                GroupCommand::SealShard(_) | GroupCommand::Extents(ExtentCommand::Seal(_)) => {
                    let before = Group::decode(&before).ok()?;
                    let after = Group::decode(state).ok()?;
                    self.note_sealed(&before, &after);
                    upgrade::check_while_sealed(&before, &after)
                }
                command @ (GroupCommand::OpenShards(_) | GroupCommand::Extents(ExtentCommand::Open(_))) => {
                    let before = Group::decode(&before).ok()?;
                    let after = Group::decode(state).ok()?;
                    let mut new = after.shards().filter(|shard| before.shard(shard.id).is_none());
                    new.try_for_each(|shard| match &command {
                        GroupCommand::Extents(ExtentCommand::Open(open)) => self.check_moved(&after, shard, open),
                        _ => self.check_child(&before, &after, shard),
                    })
                }
                GroupCommand::SetLevel(_) => upgrade::check(&Group::decode(&before).ok()?, &Group::decode(state).ok()?),
                GroupCommand::Tables(command) => {
                    self.migrations.note_transaction(command);
                    Ok(())
                }
                GroupCommand::OpenProducer(command) => room::check_share(&command, &Group::decode(state).ok()?),
                GroupCommand::Migration(command) => {
                    self.migrations.applied(&command, &Group::decode(&before).ok()?, &Group::decode(state).ok()?)
                }
                _ => Ok(()),
            }
        };
        checked.err().map(|what| Violation::new(NAME, format!("group {}, entry {}: {what}", entry.group, entry.index)))
    }

    fn note_sealed(&mut self, before: &Group, after: &Group) {
        for shard in
            before.shards().filter(|shard| shard.is_open() && !after.shard(shard.id).is_some_and(Shard::is_open))
        {
            let known = after.shard(shard.id).unwrap_or(shard).clone();
            let producers = before.producers_of(shard.id);
            let is_mirrored = before.only_producers().is_mirror(shard.id.stream);
            self.sealed.insert(shard.id, Knowledge { shard: known, producers, is_mirrored });
        }
    }

    fn check_moved(&mut self, group: &Group, shard: &Shard, open: &OpenExtents) -> Result<(), String> {
        let known = self.sealed.remove(&shard.id).ok_or_else(|| format!("shard {} has two open extents", shard.id))?;
        if *shard != (Shard { retention_ms: shard.retention_ms, limits: shard.limits, ..known.shard.clone() }) {
            return Err(format!("{:?} has become {shard:?}", known.shard));
        }
        if group.only_producers().get(shard.id.stream) != open.settings.only_producer.as_ref() {
            return Err(format!("shard {} has arrived without its stream's exclusive producer", shard.id));
        }
        check_producers(group, shard, &[&known])
    }

    fn check_child(&self, before: &Group, group: &Group, child: &Shard) -> Result<(), String> {
        let parents = child.parents.iter().flatten().map(|&index| self.sealed.get(&ShardId { index, ..child.id }));
        let parents: Option<Vec<_>> = parents.collect();
        let parents = parents.ok_or_else(|| format!("shard {} has an open parent", child.id))?;
        // A parent in another group brings its producers, also those that have started since its seal.
        let are_here = parents.iter().all(|parent| before.shard(parent.shard.id).is_some());
        if are_here && parents.iter().all(|parent| before.producers_of(parent.shard.id) == parent.producers) {
            room::check_no_growth(before, group, child.id.stream)?;
        }
        check_producers(group, child, &parents)
    }

    fn check_catalog(&self, command: &CatalogCommand, state: &[u8]) -> Result<(), String> {
        let CatalogCommand::CommitReshard(commit) = command else { return Ok(()) };
        let catalog = Catalog::decode(state).map_err(|error| error.to_string())?;
        let shards = catalog.stream_by_id(commit.stream).into_iter().flat_map(|stream| &stream.shards);
        for (&index, listed) in shards.filter(|(_, listed)| listed.state != ShardState::Open) {
            let known = self.sealed.get(&ShardId { stream: commit.stream, index });
            let known = known.map(|known| known.state_beside(&listed.state));
            if known.as_ref() != Some(&listed.state) {
                return Err(format!("the catalog has shard {index} as {:?}, and its group as {known:?}", listed.state));
            }
        }
        Ok(())
    }
}

fn check_producers(group: &Group, successor: &Shard, predecessors: &[&Knowledge]) -> Result<(), String> {
    let (id, all) = (successor.id, || predecessors.iter().flat_map(|known| &known.producers));
    for Inherited { producer, epoch, .. } in all() {
        let current = group.producer_epoch(id.stream, producer);
        if current < Some(*epoch) {
            return Err(format!("producer {producer} had epoch {epoch}, and has {current:?} in shard {id}"));
        }
        let areas = all().filter(|other| other.producer == *producer).flat_map(|other| &other.areas);
        let mut expected: Vec<Area> = areas
            .filter_map(|area| Some(Area { range: area.range.intersection(&successor.range)?, ..*area }))
            .collect();
        expected.sort_by_key(|area| area.range);
        let found = group.producer_areas(id, producer);
        // The successor joins the areas of one receipt.
        let is_kept = |area: &Area| {
            found.iter().any(|own| own.newest == area.newest && own.range.intersection(&area.range) == Some(area.range))
        };
        let is_true = |own: &Area| {
            let is_inherited = expected.iter().any(|area| area.newest == own.newest);
            is_inherited && own.newest.range.intersection(&own.range) == Some(own.range)
        };
        if !expected.iter().all(is_kept) || !found.iter().all(is_true) {
            return Err(format!("producer {producer} had {expected:?}, and has {found:?} in shard {id}"));
        }
    }
    Ok(())
}
