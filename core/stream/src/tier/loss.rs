//! Accepted losses: evicted objects that an operator has given up, so that readers skip their records.
//!
//! Invariant: a stream's losses are sorted and disjoint. Accepting one deletes nothing, so it can be withdrawn.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::ObjectId;
use super::manifest::Manifest;
use crate::ids::StreamId;

/// The losses of one Raft group. Each takes about 10 bytes of a checkpoint, and a step of each lookup.
pub const LOSSES_MAX: usize = 1_024;

/// The accepted losses of a group's streams: a section of its checkpoints.
pub type LossTable = BTreeMap<StreamId, Losses>;

/// Consecutive objects of a stream.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loss {
    pub first: ObjectId,
    pub last: ObjectId,
    pub kind: LossKind,
}

/// The order of the variants is the format.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LossKind {
    /// The objects' indexes are unreadable. Readers skip all of their records.
    Whole,
    /// The indexes are intact. Readers skip only the blocks that they find corrupt.
    Partial,
}

/// One stream's losses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Losses(Vec<Loss>);

impl Losses {
    pub fn as_slice(&self) -> &[Loss] {
        &self.0
    }

    /// The loss that has this object.
    pub fn containing(&self, id: ObjectId) -> Option<&Loss> {
        self.0.get(self.0.partition_point(|loss| loss.last < id)).filter(|loss| loss.first <= id)
    }

    pub fn kind_of(&self, id: ObjectId) -> Option<LossKind> {
        self.containing(id).map(|loss| loss.kind)
    }

    /// Whether readers skip all objects below this manifest.
    pub fn covers(&self, manifest: &Manifest) -> bool {
        self.containing(manifest.first).is_some_and(|loss| loss.kind == LossKind::Whole && manifest.last <= loss.last)
    }

    /// The parts of `ids` that are not wholly lost, in order.
    pub fn remaining(&self, ids: &Range<ObjectId>) -> Vec<Range<ObjectId>> {
        let mut parts = Vec::new();
        let mut start = ids.start;
        for loss in self.0.iter().filter(|loss| loss.kind == LossKind::Whole) {
            parts.push(start..loss.first.min(ids.end));
            start = start.max(loss.last.next());
        }
        parts.push(start..ids.end);
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// These losses, with `new` in place of those within `ids`. `None` unless `new` is sorted, disjoint and within `ids`.
    pub(crate) fn replaced(&self, ids: RangeInclusive<ObjectId>, new: &[Loss]) -> Option<Losses> {
        let is_within = |loss: &Loss| ids.contains(&loss.first) && ids.contains(&loss.last);
        if ids.is_empty() || !is_ordered(new) || !new.iter().all(is_within) {
            return None;
        }
        let (start, end) = ids.into_inner();
        let before = self.0.iter().filter(|loss| loss.first < start);
        let before = before.map(|loss| Loss { last: loss.last.min(ObjectId(start.0 - 1)), ..*loss });
        let after = self.0.iter().filter(|loss| loss.last > end);
        let after = after.map(|loss| Loss { first: loss.first.max(end.next()), ..*loss });
        let mut merged: Vec<Loss> = Vec::new();
        for loss in before.chain(new.iter().copied()).chain(after) {
            match merged.last_mut() {
                Some(previous) if previous.kind == loss.kind && previous.last.next() == loss.first => {
                    previous.last = loss.last;
                }
                _ => merged.push(loss),
            }
        }
        Some(Losses(merged))
    }

    /// Forgets the losses whose last object is garbage.
    pub(crate) fn release(&mut self, is_released: impl Fn(ObjectId) -> bool) {
        self.0.retain(|loss| !is_released(loss.last));
    }

    pub(crate) fn is_sound(&self, last_evicted: ObjectId) -> bool {
        is_ordered(&self.0) && self.0.last().is_some_and(|loss| loss.last <= last_evicted)
    }
}

fn is_ordered(losses: &[Loss]) -> bool {
    losses.iter().all(|loss| loss.first <= loss.last) && losses.is_sorted_by(|older, newer| older.last < newer.first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(first: u64, last: u64, kind: LossKind) -> Loss {
        Loss { first: ObjectId(first), last: ObjectId(last), kind }
    }

    fn ids(range: Range<u64>) -> Range<ObjectId> {
        ObjectId(range.start)..ObjectId(range.end)
    }

    #[test]
    fn overlapping_losses_merge_and_a_withdrawal_splits_them() {
        let replace =
            |losses: &Losses, first, last, new: &[Loss]| losses.replaced(ObjectId(first)..=ObjectId(last), new);
        let first = Losses(vec![loss(10, 20, LossKind::Whole)]);
        let merged = replace(&first, 20, 30, &[loss(20, 30, LossKind::Whole)]).unwrap();
        assert_eq!(merged.0, [loss(10, 30, LossKind::Whole)]);
        let split = replace(&merged, 20, 20, &[]).unwrap();
        assert_eq!(split.0, [loss(10, 19, LossKind::Whole), loss(21, 30, LossKind::Whole)]);
        assert_eq!([19, 20, 21, 31].map(|id| split.kind_of(ObjectId(id)).is_some()), [true, false, true, false]);
        assert_eq!(replace(&first, 1, 5, &[loss(4, 6, LossKind::Whole)]), None);
        assert_eq!(replace(&first, 5, 1, &[]), None);
    }

    #[test]
    fn a_search_leaves_out_only_whole_losses() {
        let losses =
            Losses(vec![loss(3, 4, LossKind::Whole), loss(6, 6, LossKind::Partial), loss(9, 12, LossKind::Whole)]);
        assert_eq!(losses.remaining(&ids(0..20)), [ids(0..3), ids(5..9), ids(13..20)]);
        assert_eq!(losses.remaining(&ids(4..10)), [ids(5..9)]);
        assert_eq!(losses.remaining(&ids(10..12)), []);
    }
}
