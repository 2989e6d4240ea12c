//! Finds *erased* records: zeroes in the log where readers expect records. No checksum shows them, because compaction wrote them.
//!
//! It asks the record index, as readers do. Compaction decides without the index, so one mistake does not fool both.
//!
//! A replica that is behind may hold zeroes for records that a later entry deletes. So an erasure is certain only to a leader that
//! has confirmed its leadership after it read the entry.

use std::cmp::Ordering;

use braid_env::task;
use braid_log::{Entry, EntryKind, LogIndex, SegmentSeq};
use braid_stream::batch::{BatchView, Slice};
use braid_stream::ids::Offset;

use super::group::GroupReplica;
use super::replica::{Replica, State};
use crate::index::{IndexEntry, IndexError};

/// Lookups in the record index between two yields to other tasks.
const LOOKUPS_AT_ONCE: usize = 256;

/// An erased slice in the leader's log.
pub struct Erasure {
    pub why: String,
    pub segment: Option<SegmentSeq>,
    /// Whether no replica has its records.
    pub is_lost: bool,
}

/// Why a replica can't tell whether records are erased.
#[derive(Debug, thiserror::Error)]
pub enum Unverified {
    #[error("this replica does not lead")]
    NotLeader,
    #[error(transparent)]
    Index(#[from] IndexError),
}

/// The slices of a data group's entry; none unless it is an append.
pub(super) fn slices_of(entry: &Entry) -> Vec<Slice> {
    match BatchView::decode(entry.payload().clone()) {
        Ok(batch) if entry.kind() == EntryKind::Normal => batch.slices().collect(),
        _ => Vec::new(),
    }
}

fn zeroed_slices(entries: &[Entry]) -> Vec<(LogIndex, Slice)> {
    let mut zeroed = Vec::new();
    for entry in entries {
        let slices = slices_of(entry).into_iter().filter(|slice| slice.is_zeroed(entry.payload()));
        zeroed.extend(slices.map(|slice| (entry.id().index, slice)));
    }
    zeroed
}

/// What an operator is told of an erased slice.
pub(super) fn describe(slice: &IndexEntry) -> String {
    format!("log entry {} has zeroes instead of records of shard {}", slice.log_index, slice.shard)
}

impl Replica {
    /// The slices of these entries that are zeroed, although the applied state needs them.
    pub(super) async fn erased_in(&self, entries: &[Entry]) -> Result<Vec<IndexEntry>, IndexError> {
        self.readable_among(&zeroed_slices(entries)).await
    }

    /// The slices among these that readers can get from this log.
    pub(super) async fn readable_among(&self, slices: &[(LogIndex, Slice)]) -> Result<Vec<IndexEntry>, IndexError> {
        let mut readable = Vec::new();
        for chunk in slices.chunks(LOOKUPS_AT_ONCE) {
            for (log_index, slice) in chunk {
                readable.extend(self.find_readable(*log_index, slice)?);
            }
            task::yield_now().await;
        }
        Ok(readable)
    }

    /// Bisects the shard's local offsets for the slice. `None` if its records are dead, or the shard has refused them.
    pub(super) fn find_readable(&self, log_index: LogIndex, slice: &Slice) -> Result<Option<IndexEntry>, IndexError> {
        let local = self.with_state(|state| match state {
            State::Data(group) => group.stored_shard(slice.shard).map(|shard| group.first_local(shard)..shard.next),
            State::Catalog(_) => None,
        });
        let Some(mut offsets) = local else { return Ok(None) };
        // Nearly all zeroed slices precede the first readable one, so one lookup is usually enough.
        let mut probe = offsets.start;
        while !offsets.is_empty() {
            match self.index.scan(self.group, slice.shard, probe, 1)?.pop() {
                Some(found) => match (found.log_index, found.pos).cmp(&(log_index, slice.pos)) {
                    Ordering::Less => offsets.start = found.end(),
                    Ordering::Equal => return Ok(Some(found)),
                    Ordering::Greater => offsets.end = probe,
                },
                None => offsets.end = probe,
            }
            probe = Offset(offsets.start.0.midpoint(offsets.end.0));
        }
        Ok(None)
    }
}

impl GroupReplica {
    /// As the leader, before it uses entries: finds an erased slice in them, and begins its repair. Prefers one
    /// that is not known to be lost.
    pub async fn find_erased(&self, entries: &[Entry]) -> Result<Option<Erasure>, Unverified> {
        if self.replica.erased_in(entries).await?.is_empty() {
            return Ok(None);
        }
        self.ensure_linearizable().await.map_err(|_| Unverified::NotLeader)?;
        let erased = self.replica.erased_in(entries).await?;
        let segment = |slice: &IndexEntry| self.log().segment_of(slice.log_index);
        let is_lost = |slice: &IndexEntry| segment(slice).is_some_and(|segment| self.repairs.is_lost(segment));
        let Some(slice) = erased.iter().min_by_key(|slice| is_lost(slice)) else { return Ok(None) };
        let why = describe(slice);
        self.repairs.note_erased(&why, slice.log_index..slice.log_index.next(), false);
        Ok(Some(Erasure { why, segment: segment(slice), is_lost: is_lost(slice) }))
    }
}
