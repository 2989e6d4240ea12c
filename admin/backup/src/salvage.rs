//! Makes a backup from the data directories of a cluster that has lost its quorum.
//!
//! ```text
//!  each group: scan its replicas ─▶ assemble one log ─▶ copy and apply it;   then: reconcile ─▶ verify ─▶ write the list
//! ```
//! Invariant: the directories are only read, and the list is written only for a backup that passes [`verify`].
//!
//! Not here: which entries make up a log (`braid_log::SalvagedLog`), and how the catalog and the groups come to agree
//! (`Catalog::reconcile`).

mod copy;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use braid_env::time;
pub use braid_log::Prefer;
use braid_node::restore::new_cluster_id;
use braid_node::tier::ObjectStore;
use braid_stream::catalog::{OriginalShard, Reconciled};
use braid_stream::{Catalog, Group, GroupId, NodeId, Shard, StreamName};

use crate::store::{Backup, Store, name_of};
use crate::{BackupError, verify};
use copy::{Copier, Inventory};
use source::{Directories, Source};

/// A salvaged backup, and how far it reaches.
pub struct Salvaged {
    pub backup: Backup,
    /// With the catalog.
    pub groups: BTreeMap<GroupId, SalvagedGroup>,
    pub shards: Vec<SalvagedShard>,
    /// The streams that could not be salvaged. A note says why.
    pub left_out: Vec<StreamName>,
    /// Whether consumer groups, tables or device state are known to be lost. A note says which.
    pub lacks_keyed_state: bool,
    /// Corrupt files, torn tails, and streams that differ from the old cluster's.
    pub notes: Vec<String>,
}

pub struct SalvagedGroup {
    /// The nodes whose directories have a replica.
    pub nodes: BTreeSet<NodeId>,
    pub reach: Reach,
}

/// Where a salvaged log ends.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Reach {
    /// After the last acknowledged entry: a majority of the voters is intact.
    Complete,
    /// The lost replicas may have had later entries.
    Unknown,
    /// The group is known to have had later entries.
    Cut,
    /// No directory has a usable replica.
    Lost,
}

pub struct SalvagedShard {
    pub stream: StreamName,
    pub group: GroupId,
    /// As the backup has it.
    pub shard: Shard,
    /// How many of its last records follow the committed mark. They may have been acknowledged.
    pub unconfirmed: u64,
    /// How many records before its first one are lost, although the salvaged log does not trim them.
    pub lost_before: u64,
    /// How many records after its last one are known to be lost.
    pub lost_after: u64,
    /// Whether the old cluster may have acknowledged even more.
    pub may_lack_later: bool,
    /// Whether its group is lost, and the backup has none of its records.
    pub is_lost: bool,
}

/// Writes a backup of what `data_dirs` and their `bucket` contain to `store`, which must have none.
/// `progress` is told of each data group that is read: its number in the order, and how many there are.
///
/// # Errors
/// Also if a node runs on a directory, if they belong to different clusters, or if none has the catalog.
pub async fn salvage(
    data_dirs: &[PathBuf],
    bucket: Option<ObjectStore>,
    store: Store,
    prefer: Prefer,
    mut progress: impl FnMut(usize, usize),
) -> Result<Salvaged, BackupError> {
    let directories = Directories::open(data_dirs).await?;
    let mut notes = Vec::new();
    let mut source = Source::open(&directories, GroupId::CATALOG, Prefer::Newest, &mut notes).await?;
    let mut catalog = source.catalog().await?;
    if catalog.groups().is_empty() {
        notes.insert(0, "no directory has a usable catalog: add that of any other node".into());
        return Err(BackupError::Refused(notes.join("; ")));
    }
    let writer = store.write().await?;
    if writer.last().await?.is_some() {
        let root = writer.store().root().display();
        return Err(BackupError::Refused(format!("{root} has backups: salvage to a new location")));
    }
    let prefix = name_of(time::wall_ms());
    let newer = directories.groups().filter(|group| *group >= catalog.next_group());
    let ids: BTreeSet<GroupId> = catalog.groups().keys().copied().chain(newer).collect();
    let mut groups = BTreeMap::from([(GroupId::CATALOG, source.summary())]);
    let (mut states, mut copiers, mut inventory) = (BTreeMap::new(), Vec::new(), Inventory::default());
    for (nth, &id) in ids.iter().enumerate() {
        progress(nth + 1, ids.len());
        let mut source = Source::open(&directories, id, prefer, &mut notes).await?;
        let mut copier = Copier::new(&writer, &prefix, id);
        let mut state = copier.copy(&mut source, &catalog, &mut inventory).await?;
        if let Some((bucket, cluster)) = bucket.as_ref().zip(directories.cluster()) {
            copier.copy_objects(&bucket.folder(cluster, id), &mut state, &mut inventory, &mut notes).await?;
        } else if state.tier().objects().next().is_some() {
            return Err(BackupError::Refused(format!("Raft group {id} has tiered records: add --object-store")));
        }
        states.insert(id, state);
        groups.insert(id, source.summary());
        copiers.push((id, copier));
    }
    // The time of the data, not of the salvage: a restore extends retention by the backup's age.
    let newest_ms = states.values().map(Group::last_time_ms).max().filter(|time_ms| *time_ms > 0);
    let taken_ms = newest_ms.unwrap_or(u64::MAX).min(time::wall_ms());
    let mut reconciled = catalog
        .reconcile(&mut states, &inventory.extents, prefer == Prefer::Oldest, taken_ms)
        .map_err(|error| BackupError::Refused(error.to_string()))?;
    let mut copies = Vec::new();
    for (id, copier) in copiers {
        copies.push(copier.finish(reconciled.commands.remove(&id).unwrap_or_default()).await?);
    }
    let shards = report_shards(&catalog, &states, &groups, &inventory, &mut reconciled);
    notes.extend(reconciled.notes);
    if inventory.lost_rows > 0 {
        notes
            .push(format!("the device store lacks {} rows, which were in lost parts of the logs", inventory.lost_rows));
    }
    let catalog = writer.whole(format!("{prefix}-catalog"), vec![catalog.encode()]).await?;
    // These logs differ from the old cluster's. If that one comes back, its backups must not continue them.
    let backup = Backup::new(new_cluster_id().to_string(), taken_ms, catalog, copies);
    verify(writer.store(), &backup).await?;
    let lacks_keyed_state = reconciled.lacks_slots || inventory.lost_rows > 0;
    let backup = writer.complete(backup).await?;
    Ok(Salvaged { backup, groups, shards, left_out: reconciled.left_out, lacks_keyed_state, notes })
}

fn report_shards(
    catalog: &Catalog,
    states: &BTreeMap<GroupId, Group>,
    groups: &BTreeMap<GroupId, SalvagedGroup>,
    inventory: &Inventory,
    reconciled: &mut Reconciled,
) -> Vec<SalvagedShard> {
    let mut shards = Vec::new();
    for stream in catalog.streams() {
        for (&index, placed) in &stream.shards {
            let (id, group) = (stream.shard_id(index), placed.group);
            let shard = states[&group].shard(id).expect("the catalog and the groups agree").clone();
            let [unconfirmed, voided] =
                [&inventory.unconfirmed, &inventory.voided].map(|counts| counts.get(&id).copied().unwrap_or(0));
            if voided > 0 {
                reconciled.notes.push(format!(
                    "stream {}: {} lacks records because an encryption key is lost",
                    stream.name,
                    id.name()
                ));
            }
            let OriginalShard { trimmed, next, writers } = reconciled.originals.remove(&id).unwrap_or_default();
            // An incomplete catalog may have missed a move.
            let is_complete =
                |writer: &GroupId| [writer, &GroupId::CATALOG].iter().all(|id| groups[id].reach == Reach::Complete);
            let may_lack_later = !writers.is_some_and(|writers| writers.iter().all(is_complete));
            let is_empty = shard.next == shard.trimmed;
            let may_have_had_records = may_lack_later || next > trimmed;
            shards.push(SalvagedShard {
                stream: stream.name.clone(),
                group,
                unconfirmed: unconfirmed.min(shard.next.0 - shard.trimmed.0),
                lost_before: shard.trimmed.0.saturating_sub(trimmed.0),
                lost_after: next.0.saturating_sub(shard.next.0).max(voided),
                may_lack_later,
                is_lost: groups[&group].reach == Reach::Lost && is_empty && may_have_had_records,
                shard,
            });
        }
    }
    shards
}
