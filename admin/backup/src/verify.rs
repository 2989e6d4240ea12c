//! Checks a backup without a cluster: reads every file and applies every entry, as the new cluster's nodes would.

use std::collections::{BTreeMap, BTreeSet};

use braid_log::{Entry, EntryKind};
use braid_node::restore::RestoreError;
use braid_node::tier::digest;
use braid_stream::catalog::StreamStatus;
use braid_stream::command::GroupCommand;
use braid_stream::group::Group;
use braid_stream::ids::{GroupId, StreamId};
use braid_stream::name::StreamName;
use braid_stream::shard::Shard;
use braid_stream::tables::Tables;
use braid_stream::tier::Watermarks;
use braid_stream::{Applied, BatchView, Catalog, Offset, ShardId, Stream};
use bytes::Bytes;

use crate::BackupError;
use crate::objects::{files_in_backup, tree_in_backup};
use crate::store::{Backup, GroupCopy, Store};

/// What a backup contains.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    pub streams: usize,
    /// Open and closed.
    pub shards: Vec<ShardCopy>,
    pub bytes: u64,
    /// The streams that lack readable records: a node had erased them, or they expired while an earlier release made the backup.
    pub erased: BTreeSet<StreamName>,
    /// The streams with objects that the cluster had lost. The backup lacks their records.
    pub lost: BTreeSet<StreamName>,
}

/// A shard in a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardCopy {
    pub stream: StreamName,
    /// As its group has it after all entries.
    pub shard: Shard,
}

impl Contents {
    /// The number of records that readers of the new cluster can read.
    pub fn records(&self) -> u64 {
        self.shards.iter().map(|it| it.shard.next.0 - it.shard.trimmed.0).sum()
    }
}

/// Checks everything in a backup.
///
/// # Errors
/// The first file that is missing or damaged, or the first rule of Braid that the backup breaks.
pub async fn verify(store: &Store, backup: &Backup) -> Result<Contents, BackupError> {
    let mut catalog = store.catalog(backup).await?;
    let mut groups = BTreeMap::new();
    let mut erased = BTreeSet::new();
    let mut lost = BTreeSet::new();
    for copy in &backup.groups {
        let (group, erased_in_log) = replay(store, copy).await?;
        erased.extend(erased_in_log);
        erased.extend(verify_objects(store, copy, &group).await?);
        lost.extend(streams_with_lost_objects(store, copy, &group).await?);
        groups.insert(GroupId(copy.group), group);
    }
    check(backup, &catalog, &groups)?;
    let name = |stream| Some(catalog.stream_by_id(stream)?.name.clone());
    let [erased, lost] = [erased, lost].map(|streams| streams.into_iter().filter_map(name).collect());
    let departed = groups.values().flat_map(Group::departed).map(|moved| &moved.shard);
    let states = BTreeMap::from_iter(
        departed.chain(groups.values().flat_map(Group::shards)).map(|shard| (shard.id, shard.state.clone())),
    );
    // As a restore would. Only then does a moving shard have exactly one home.
    catalog.roll_over(&mut groups, backup.taken_ms, backup.taken_ms).map_err(RestoreError::Rollover)?;
    check(backup, &catalog, &groups)?;
    let copies = groups.values().flat_map(Group::shards).filter_map(|shard| {
        let stream = catalog.stream_by_id(shard.id.stream)?.name.clone();
        Some(ShardCopy { stream, shard: Shard { state: states.get(&shard.id)?.clone(), ..shard.clone() } })
    });
    Ok(Contents { streams: catalog.streams().len(), shards: copies.collect(), bytes: backup.bytes(), erased, lost })
}

async fn streams_with_lost_objects(
    store: &Store,
    copy: &GroupCopy,
    group: &Group,
) -> Result<Vec<StreamId>, BackupError> {
    let mut streams = Vec::new();
    if copy.lost.is_empty() {
        return Ok(streams);
    }
    for &stream in group.tier().streams.keys() {
        let files = tree_in_backup(store, copy, group.tier().evicted_rows(stream).to_listing()).await?;
        if files.iter().any(|file| copy.lost.contains(&file.id.0)) {
            streams.push(stream);
        }
    }
    Ok(streams)
}

/// Returns the streams with zeroed records in their evicted objects.
async fn verify_objects(store: &Store, copy: &GroupCopy, group: &Group) -> Result<BTreeSet<StreamId>, BackupError> {
    let mut erased = BTreeSet::new();
    for &stream in group.tier().streams.keys() {
        let trimmed = Watermarks(group.stored_shards_of(stream).map(|shard| (shard.id.index, shard.trimmed)).collect());
        for object in &files_in_backup(store, copy, group.tier().evicted_rows(stream).to_listing()).await? {
            let bytes = store.object(copy, object).await?;
            if digest::Contents::verify(object, &bytes, &trimmed).is_err() {
                erased.insert(stream);
            }
        }
    }
    Ok(erased)
}

/// The lease tables at the backup's end.
///
/// # Errors
/// The first file of their groups that is missing or damaged.
pub async fn replay_tables(store: &Store, backup: &Backup) -> Result<Tables, BackupError> {
    let (mut catalog, mut groups) = (store.catalog(backup).await?, BTreeMap::new());
    let keyed = catalog.keyed_groups();
    for copy in backup.groups.iter().filter(|copy| keyed.contains(&GroupId(copy.group))) {
        groups.insert(GroupId(copy.group), replay(store, copy).await?.0);
    }
    catalog.settle_slots(&mut groups);
    let mut tables = Tables::default();
    groups.values().for_each(|group| tables.absorb(group.tables().clone()));
    Ok(tables)
}

/// All data groups at the backup's end.
pub(crate) async fn replay_all(store: &Store, backup: &Backup) -> Result<BTreeMap<GroupId, Group>, BackupError> {
    let mut groups = BTreeMap::new();
    for copy in &backup.groups {
        groups.insert(GroupId(copy.group), replay(store, copy).await?.0);
    }
    Ok(groups)
}

fn check(backup: &Backup, catalog: &Catalog, groups: &BTreeMap<GroupId, Group>) -> Result<(), BackupError> {
    let broken = |what: String| Err(BackupError::Refused(format!("backup {}: {what}", backup.name())));
    if let Some(violation) = catalog.check().first() {
        return broken(format!("the catalog breaks a rule: {violation:?}"));
    }
    for (id, group) in groups {
        if let Some(violation) = group.check().first() {
            return broken(format!("Raft group {id} breaks a rule: {violation:?}"));
        }
    }
    let mut settled = catalog.streams().filter(|stream| !catalog.shard_moves().contains_key(&stream.id));
    settled.find_map(|stream| missing(stream, groups)).map_or(Ok(()), broken)
}

/// The group's state after all of its entries, and the streams whose records are zeroed or missing in them.
async fn replay(store: &Store, copy: &GroupCopy) -> Result<(Group, BTreeSet<StreamId>), BackupError> {
    let broken = |what: String| BackupError::Refused(format!("Raft group {}: {what}", copy.group));
    let start = store.start(copy).await?;
    let mut next = start.as_ref().map_or(0, |(last, _)| last.index.0 + 1);
    let mut group = start.map_or_else(|| Group::new(GroupId(copy.group)), |(_, state)| state);
    // By shard: the end of the records that the copied log lacks.
    let mut absent = BTreeMap::from_iter(group.shards().map(|shard| (shard.id, shard.next)));
    let mut zeroed = BTreeMap::new();
    for log in &copy.logs {
        for entry in store.entries(copy, log).await? {
            let index = entry.id().index.0;
            if index != next {
                return Err(broken(format!("entry {index} follows instead of {next}")));
            }
            apply(&mut group, &entry, &mut zeroed)
                .map_err(|why| broken(format!("entry {index} can't be applied: {why}")))?;
            next += 1;
        }
    }
    if copy.start.as_ref().zip(group.device_store().floor()).is_some_and(|(start, floor)| floor <= start.last.index) {
        return Err(broken(
            "items of the device store were compacted while they were copied: make a new backup".into(),
        ));
    }
    absent.extend(&zeroed);
    let lacks_records = |shard: &&Shard| {
        let arrived = group.sealed_extents(shard.id).last().map(|sealed| sealed.end);
        absent.get(&shard.id).copied() > arrived.max(Some(group.first_local(shard)))
    };
    if let Some(shard) = group.tier().last_eviction.and_then(|_| group.shards().find(lacks_records)) {
        return Err(broken(format!("records of shard {} are neither in the log nor in an object", shard.id)));
    }
    let is_erased = |shard: &&Shard| zeroed.get(&shard.id).is_some_and(|end| *end > group.first_local(shard));
    let incomplete = group.stored_shards().filter(is_erased).chain(group.shards().filter(lacks_records));
    let erased = incomplete.map(|shard| shard.id.stream).collect();
    Ok((group, erased))
}

fn apply(group: &mut Group, entry: &Entry, absent: &mut BTreeMap<ShardId, Offset>) -> Result<(), String> {
    let index = entry.id().index.0;
    if entry.kind() != EntryKind::Normal {
        group.pass(index);
        return Ok(());
    }
    let command = GroupCommand::decode(entry.payload().clone()).map_err(|e| e.to_string())?;
    if let (Applied::Appended(appended), GroupCommand::Append(batch)) = (group.apply(index, &command), &command) {
        for (slice, result) in batch.slices().zip(appended.slices).filter(|(slice, _)| slice.is_zeroed(batch.payload()))
        {
            absent.extend(result.outcome.map(|placed| (slice.shard, placed.first.advance(placed.count.into()))));
        }
    }
    Ok(())
}

/// Whether a node has freed the space of any slice of these encoded entries.
pub(crate) fn has_compacted_records(mut entries: Bytes) -> bool {
    let entries = std::iter::from_fn(|| Entry::decode_wire(&mut entries).ok());
    let mut batches = entries
        .filter(|entry| entry.kind() == EntryKind::Normal)
        .flat_map(|entry| BatchView::decode(entry.payload().clone()));
    batches.any(|batch| batch.slices().any(|slice| slice.is_zeroed(batch.payload())))
}

/// A shard that takes writes according to the catalog, and is not open in its group.
fn missing(stream: &Stream, groups: &BTreeMap<GroupId, Group>) -> Option<String> {
    // While a stream changes, its groups may be ahead of the catalog.
    let open = stream.shards.iter().filter(|(_, shard)| shard.is_open() && stream.status == StreamStatus::Active);
    open.map(|(index, shard)| (stream.shard_id(*index), shard.group)).find_map(|(id, group)| {
        let there = groups.get(&group).and_then(|it| it.shard(id)).is_some_and(|it| it.is_open());
        (!there)
            .then(|| format!("stream {}: Raft group {group} does not have {} open", stream.name.as_str(), id.name()))
    })
}
