//! Finds the things in a backup. A restore brings them back with the credentials that they had then.

use std::collections::BTreeMap;

use braid_log::EntryKind;
use braid_stream::device_store::Collector;
use braid_stream::tables::Tables;
use braid_stream::tables::devices::{DOCUMENT, NAME, THING, text};
use braid_stream::{Group, GroupCommand, GroupId};

use crate::BackupError;
use crate::store::{Backup, GroupCopy, Store};

/// A thing as the backup has it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StoredThing {
    pub account: String,
    pub name: String,
    /// Its JSON, which `braid-devices` defines.
    pub document: String,
}

/// The things of all accounts, in order. `tables` are the backup's [lease tables](crate::replay_tables).
///
/// # Errors
/// The first file of the groups with keyed state that is missing or damaged.
pub async fn things(store: &Store, backup: &Backup, tables: &Tables) -> Result<Vec<StoredThing>, BackupError> {
    if !tables.has_devices() {
        return Ok(Vec::new());
    }
    let mut catalog = store.catalog(backup).await?;
    let keyed = catalog.keyed_groups();
    let mut groups = BTreeMap::new();
    let mut collectors = Vec::new();
    for copy in backup.groups.iter().filter(|copy| keyed.contains(&GroupId(copy.group))) {
        let (group, collector) = collect(store, copy).await?;
        collectors.push((group.id(), collector));
        groups.insert(group.id(), group);
    }
    // Two groups have the items of a slot that was migrating.
    catalog.settle_slots(&mut groups);
    let mut items = tables.things();
    for (id, collector) in collectors {
        items.extend(collector.into_items(&catalog.slots_in(id)));
    }
    let things = items.into_iter().filter_map(|(account, item)| {
        Some(StoredThing { account, name: text(&item, NAME)?.to_owned(), document: text(&item, DOCUMENT)?.to_owned() })
    });
    let mut things: Vec<StoredThing> = things.collect();
    things.sort();
    things.dedup();
    Ok(things)
}

/// Applies a group's log, and collects the things in its part of the device store.
async fn collect(store: &Store, copy: &GroupCopy) -> Result<(Group, Collector), BackupError> {
    let start = store.start(copy).await?;
    let mut group = start.map_or_else(|| Group::new(GroupId(copy.group)), |(_, state)| state);
    let mut collector = Collector::new(format!("{THING}/"));
    for log in &copy.logs {
        for entry in store.entries(copy, log).await? {
            let index = entry.id().index.0;
            if entry.kind() != EntryKind::Normal {
                group.pass(index);
                continue;
            }
            let command = GroupCommand::decode(entry.payload().clone()).map_err(|error| {
                BackupError::Refused(format!("Raft group {}: entry {index} can't be applied: {error}", copy.group))
            })?;
            collector.observe(&command, &group.apply(index, &command));
        }
    }
    Ok((group, collector))
}
