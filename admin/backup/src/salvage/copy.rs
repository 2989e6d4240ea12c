//! Copies a salvaged log into a backup, one file at a time.
//!
//! Invariant: the inventory lists only records that a node can read: their bytes and their encryption keys are there.

use std::collections::{BTreeMap, BTreeSet};

use braid_log::{Entry, EntryKind, LogId};
use braid_node::replication::State;
use braid_node::tier::format::ObjectIndex;
use braid_node::tier::tree::Tree;
use braid_node::tier::{Folder, ObjectError};
use braid_stream::batch::Slice;
use braid_stream::catalog::SalvagedExtent;
use braid_stream::group::Appended;
use braid_stream::record::Stored;
use braid_stream::tier::manifest::{Manifest, Rows};
use braid_stream::tier::{Object, ObjectId, TierCommand};
use braid_stream::{Applied, BatchView, Catalog, Group, GroupCommand, GroupId, ShardId};
use bytes::{Bytes, BytesMut};

use super::source::Source;
use crate::BackupError;
use crate::create::FILE_BYTES;
use crate::store::{GroupCopy, LogPart, Place, Start, Writer};

/// The records of all copied logs.
#[derive(Default)]
pub struct Inventory {
    pub extents: BTreeMap<ShardId, Vec<SalvagedExtent>>,
    /// How many follow the committed mark.
    pub unconfirmed: BTreeMap<ShardId, u64>,
    /// How many were voided because an encryption key is lost.
    pub voided: BTreeMap<ShardId, u64>,
    /// The device store's rows that were last written before their salvaged log begins.
    pub lost_rows: u64,
}

pub struct Copier<'a> {
    writer: &'a Writer,
    /// Of the files' names.
    prefix: String,
    copy: GroupCopy,
    /// The next file's entries.
    buffer: BytesMut,
    last: Option<Place>,
}

impl<'a> Copier<'a> {
    pub fn new(writer: &'a Writer, prefix: &str, group: GroupId) -> Copier<'a> {
        let copy = GroupCopy::new(group.0);
        Copier { writer, prefix: format!("{prefix}-group-{group}"), copy, buffer: BytesMut::new(), last: None }
    }

    /// Returns the state after all entries.
    pub async fn copy(
        &mut self,
        source: &mut Source,
        catalog: &Catalog,
        inventory: &mut Inventory,
    ) -> Result<Group, BackupError> {
        let (start, State::Data(mut group)) = source.start()? else { unreachable!("only group 0 is the catalog") };
        // It goes on counting the rows of earlier entries.
        let mut with_earlier_rows = group.clone();
        group.forget_rows();
        if let Some(last) = start.map(place) {
            let state =
                self.writer.whole(format!("{}-{:012}.state", self.prefix, last.index), vec![group.encode()]).await?;
            (self.copy.start, self.last) = (Some(Start { last, state }), Some(last));
        }
        let mut blocked = BTreeSet::new();
        while let Some(mut entry) = source.next_entry().await? {
            let id = entry.id();
            if entry.kind() == EntryKind::Normal {
                let mut command =
                    source.decoded(id, GroupCommand::decode(entry.payload().clone()), GroupCommand::level)?;
                if matches!(command, GroupCommand::DeviceStore(_) | GroupCommand::Migration(_)) {
                    with_earlier_rows.apply(id.index.0, &command);
                }
                if let GroupCommand::Append(batch) = &mut command
                    && let Some(readable) = inventory.void_slices_without_key(batch, catalog, &mut blocked)
                {
                    entry = Entry::new(id, EntryKind::Normal, readable.payload().clone());
                    *batch = readable;
                }
                if let (Applied::Appended(appended), GroupCommand::Append(batch)) =
                    (group.apply(id.index.0, &command), &command)
                {
                    inventory.add(group.id(), batch, appended, source.is_committed(id.index));
                }
            } else {
                group.pass(id.index.0);
            }
            self.push(&entry).await?;
        }
        self.flush().await?;
        inventory.lost_rows +=
            with_earlier_rows.device_store().usage().entries.saturating_sub(group.device_store().usage().entries);
        Ok(*group)
    }

    /// Copies the intact objects and evicts their records, which the log may lack although it ends before their eviction.
    pub async fn copy_objects(
        &mut self,
        folder: &Folder,
        group: &mut Group,
        inventory: &mut Inventory,
        notes: &mut Vec<String>,
    ) -> Result<(), BackupError> {
        let mut blocks = Inventory::default();
        let mut lost = BTreeSet::new();
        for (stream, tier) in group.tier().streams.clone() {
            let read = |manifest: Manifest| async move {
                match folder.listing(&manifest).await {
                    Err(error @ ObjectError::Unavailable(_)) => Err(error),
                    listing => Ok(listing),
                }
            };
            let tree = Tree::walk(group.tier().rows(stream).to_listing(), read).await?;
            let mut lost_here = BTreeSet::new();
            for (manifest, error) in &tree.lost {
                notes.push(error.to_string());
                lost_here.insert(manifest.first);
            }
            let mut has_local_gap = false;
            for object in tree.files {
                let is_local = !object.is_manifest() && object.id > tier.last_evicted;
                if is_local && has_local_gap {
                    continue;
                }
                let index = match self.copy_object(folder, &object).await? {
                    Ok(index) => index,
                    Err(_) if is_local => {
                        has_local_gap = true;
                        continue;
                    }
                    Err(error) if object.is_manifest() => return Err(error.into()),
                    Err(error) => {
                        notes.push(error.to_string());
                        lost_here.insert(object.id);
                        continue;
                    }
                };
                for block in index.blocks {
                    let offsets = block.first..block.end;
                    let extent = SalvagedExtent { group: group.id(), offsets, last_time_ms: block.last_ms };
                    blocks.add_extent(ShardId { stream, index: block.shard }, extent);
                }
                if is_local {
                    self.apply(group, TierCommand::Evict { stream, object: object.id, ends: index.ends }).await?;
                }
            }
            let unreadable = Vec::from_iter(tree.lost.iter().map(|(manifest, _)| *manifest));
            while let Some(manifest) = hiding(group.tier().rows(stream), &lost_here, &unreadable) {
                let listing = folder.listing(&manifest).await?;
                self.apply(group, TierCommand::Unfold { stream, manifest: manifest.file.id, listing }).await?;
                assert!(!group.tier().rows(stream).manifests.contains(&manifest), "the unfold was refused");
            }
            lost.append(&mut lost_here);
        }
        inventory.replace_evicted(group, blocks);
        if lost.is_empty() { Ok(()) } else { self.apply(group, TierCommand::Discard(lost)).await }
    }

    /// The inner error says that the object is lost.
    async fn copy_object(
        &mut self,
        folder: &Folder,
        object: &Object,
    ) -> Result<Result<ObjectIndex, ObjectError>, BackupError> {
        let (index, bytes) = match folder.download(object).await {
            Err(error @ ObjectError::Lost { .. }) => return Ok(Err(error)),
            downloaded => downloaded?,
        };
        let name = format!("{}-{:012}.object", self.prefix, object.id.0);
        self.copy.objects.insert(object.id.0, self.writer.whole(name, vec![bytes]).await?);
        Ok(Ok(index))
    }

    async fn apply(&mut self, group: &mut Group, command: TierCommand) -> Result<(), BackupError> {
        let (last, command) = (self.last.expect("entries made the objects"), GroupCommand::Tier(command));
        group.apply(last.index + 1, &command);
        self.push(&Entry::new(Place { index: last.index + 1, ..last }.id(), EntryKind::Normal, command.encode())).await
    }

    /// Ends the log with these commands.
    pub async fn finish(mut self, commands: Vec<GroupCommand>) -> Result<GroupCopy, BackupError> {
        if self.last.is_none() {
            // To a node, index 0 also means that nothing is applied.
            self.push(&Entry::new(Place { term: 0, index: 0 }.id(), EntryKind::Blank, Bytes::new())).await?;
        }
        let last = self.last.expect("entry 0 at least");
        for (index, command) in (last.index + 1..).zip(commands) {
            self.push(&Entry::new(Place { term: last.term.max(1), index }.id(), EntryKind::Normal, command.encode()))
                .await?;
        }
        self.flush().await?;
        Ok(self.copy)
    }

    async fn push(&mut self, entry: &Entry) -> Result<(), BackupError> {
        if (self.buffer.len() + entry.wire_len()) as u64 > FILE_BYTES {
            self.flush().await?;
        }
        self.buffer.extend_from_slice(&entry.wire_header());
        self.buffer.extend_from_slice(entry.payload());
        self.last = Some(place(entry.id()));
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), BackupError> {
        let Some(last) = self.last.filter(|_| !self.buffer.is_empty()) else { return Ok(()) };
        let name = format!("{}-{:012}.log", self.prefix, self.copy.last().map_or(0, |before| before.index + 1));
        let entries = self.writer.whole(name, vec![std::mem::take(&mut self.buffer).freeze()]).await?;
        self.copy.logs.push(LogPart { last, entries });
        Ok(())
    }
}

/// A manifest that must be unfolded before the `lost` objects can be discarded: it lists one of them, or is followed by one.
fn hiding(rows: Rows<'_>, lost: &BTreeSet<ObjectId>, unreadable: &[Manifest]) -> Option<Manifest> {
    rows.manifests.iter().copied().filter(|manifest| !unreadable.contains(manifest)).find(|manifest| {
        let follower = rows.objects.iter().map(|object| object.id).find(|id| *id > manifest.last);
        lost.range(manifest.first..=follower.unwrap_or(manifest.last)).next().is_some()
    })
}

impl Inventory {
    fn add(&mut self, group: GroupId, batch: &BatchView, appended: Appended, is_committed: bool) {
        for (slice, result) in batch.slices().zip(appended.slices) {
            // The trim or the deletion that allowed a compaction may be lost.
            let Some(placed) = result.outcome.ok().filter(|_| !slice.is_zeroed(batch.payload())) else { continue };
            let offsets = placed.first..placed.first.advance(placed.count.into());
            self.add_extent(slice.shard, SalvagedExtent { group, offsets, last_time_ms: placed.time_ms });
            if !is_committed {
                *self.unconfirmed.entry(slice.shard).or_default() += u64::from(placed.count);
            }
        }
    }

    fn add_extent(&mut self, shard: ShardId, mut extent: SalvagedExtent) {
        let extents = self.extents.entry(shard).or_default();
        if let Some(last) =
            extents.pop_if(|last| last.group == extent.group && last.offsets.end == extent.offsets.start)
        {
            extent.offsets.start = last.offsets.start;
        }
        extents.push(extent);
    }

    /// Replaces the evicted part of the group's log with the blocks of its intact objects.
    fn replace_evicted(&mut self, group: &Group, mut blocks: Inventory) {
        for (&shard, extents) in &mut self.extents {
            for mut extent in extents.extract_if(.., |extent| extent.group == group.id()) {
                extent.offsets.start = extent.offsets.start.max(group.tier().evicted(shard));
                if !extent.offsets.is_empty() {
                    blocks.add_extent(shard, extent);
                }
            }
        }
        blocks.extents.into_iter().for_each(|(shard, extents)| self.extents.entry(shard).or_default().extend(extents));
    }

    /// No reader could get past a record whose key the catalog lacks. So this voids its slice, and the later ones of the `blocked`
    /// shards, which would get wrong offsets. `None` if the batch has no such slice.
    fn void_slices_without_key(
        &mut self,
        batch: &BatchView,
        catalog: &Catalog,
        blocked: &mut BTreeSet<ShardId>,
    ) -> Option<BatchView> {
        let mut void: Vec<Slice> = Vec::new();
        for slice in batch.slices().filter(|slice| !catalog.has_deleted(slice.shard.stream)) {
            let lacks_key = |record: Stored| match record {
                Stored::Sealed(sealed) => braid_node::key_number(&sealed)
                    .and_then(|number| catalog.stream_key(slice.shard.stream, number))
                    .is_none(),
                Stored::Clear(_) => false,
            };
            // Compaction may have zeroed the slice. Then it has no records to read.
            let records = slice.read(batch.payload()).into_iter().flatten();
            if blocked.contains(&slice.shard) || records.flatten().any(lacks_key) {
                blocked.insert(slice.shard);
                *self.voided.entry(slice.shard).or_default() += u64::from(slice.count);
                void.push(slice);
            }
        }
        (!void.is_empty()).then(|| batch.voided(&void))
    }
}

fn place(id: LogId) -> Place {
    Place { term: id.term.0, index: id.index.0 }
}
