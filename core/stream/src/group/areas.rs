//! Operations on a producer's areas, and on sets of hash keys.
//!
//! Invariant: a list of areas or ranges is in the order of its hash keys, and its items don't overlap.

use std::ops::Range;

use braid_probe::{Bug, planted};

use crate::hash::{HashKey, HashRange};
use crate::producer::Area;

/// The positions of the items that overlap `range`.
pub(super) fn overlapping<T>(items: &[T], range: HashRange, range_of: impl Fn(&T) -> HashRange) -> Range<usize> {
    let start = items.partition_point(|item| range_of(item).end() < range.start());
    let end = items.partition_point(|item| range_of(item).start() <= range.end());
    start..end
}

/// The parts of the areas that are in `range`.
pub(super) fn within(areas: &[Area], range: HashRange) -> impl Iterator<Item = Area> {
    areas[overlapping(areas, range, |area| area.range)].iter().filter_map(move |area| clip(area, range))
}

pub(super) fn clip(area: &Area, range: HashRange) -> Option<Area> {
    Some(Area { range: area.range.intersection(&range)?, ..*area })
}

/// Adds an area in the place of whatever covered its keys.
pub(super) fn overwrite(areas: &mut Vec<Area>, area: Area) {
    if areas.is_empty() {
        areas.reserve_exact(1); // many producers have one area, and a vector would begin with room for four
    }
    replace(areas, area.range, Some(area));
}

/// Removes `range` from the areas. Of an area that is only partly in it, the rest stays.
pub(super) fn clear(areas: &mut Vec<Area>, range: HashRange) {
    replace(areas, range, None);
}

fn replace(areas: &mut Vec<Area>, range: HashRange, new: Option<Area>) {
    let positions = overlapping(areas, range, |area| area.range);
    let old = &areas[positions.clone()];
    let lower = old.first().and_then(|area| clip(area, below(range)?));
    let upper = old.last().and_then(|area| clip(area, above(range)?));
    areas.splice(positions, lower.into_iter().chain(new).chain(upper));
}

/// Joins the areas that splits and moves have cut out of one receipt.
///
/// A group may have every second child of a shard. The receipt also holds for the keys between them, so its area extends over the
/// gaps, and over older receipts that the group still has for those keys.
pub(super) fn coalesce(areas: &mut Vec<Area>) {
    if planted(Bug::ChildrenCopyProducers) {
        return;
    }
    areas.dedup_by(|next, area| {
        let is_covered = area.newest.range.contains(next.range.end());
        // A producer that was forgotten may start again with lower numbers.
        let is_older = next.newest.last < area.newest.first && next.newest.time_ms < area.newest.time_ms;
        let joins = is_covered && (next.newest == area.newest || is_older);
        if joins {
            area.range = span(area.range, next.range);
        }
        joins
    });
    areas.shrink_to_fit();
}

/// A set of hash keys.
#[derive(Default)]
pub(super) struct Keys(Vec<HashRange>);

impl Keys {
    pub(super) fn ranges(&self) -> &[HashRange] {
        &self.0
    }

    /// The smallest range with all of the set's keys in `range`.
    pub(super) fn hull(&self, range: HashRange) -> Option<HashRange> {
        let ranges = &self.0[overlapping(&self.0, range, |own| *own)];
        span(*ranges.first()?, *ranges.last()?).intersection(&range)
    }

    /// Removes the keys in `range` from the set, and returns them.
    pub(super) fn take(&mut self, range: HashRange) -> Keys {
        let positions = overlapping(&self.0, range, |own| *own);
        let old = &self.0[positions.clone()];
        let lower = old.first().and_then(|own| own.intersection(&below(range)?));
        let upper = old.last().and_then(|own| own.intersection(&above(range)?));
        let removed = self.0.splice(positions, lower.into_iter().chain(upper));
        removed.filter_map(|own| own.intersection(&range)).collect()
    }
}

impl FromIterator<HashRange> for Keys {
    fn from_iter<I: IntoIterator<Item = HashRange>>(ranges: I) -> Keys {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort_unstable();
        ranges.dedup_by(|next, range| {
            let joins = range.overlaps(next) || range.adjacent(next);
            if joins {
                *range = span(*range, *next);
            }
            joins
        });
        Keys(ranges)
    }
}

fn span(lower: HashRange, upper: HashRange) -> HashRange {
    HashRange::new(lower.start(), lower.end().max(upper.end())).expect("it contains a range")
}

fn below(range: HashRange) -> Option<HashRange> {
    HashRange::new(HashKey::MIN, HashKey(range.start().0.checked_sub(1)?)).ok()
}

fn above(range: HashRange) -> Option<HashRange> {
    HashRange::new(HashKey(range.end().0.checked_add(1)?), HashKey::MAX).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::ids::Offset;
    use crate::producer::Receipt;

    fn range(start: u128, end: u128) -> HashRange {
        HashRange::new(HashKey(start), HashKey(end)).unwrap()
    }

    fn ranges() -> impl Strategy<Value = HashRange> {
        (0..12u128, 0..4u128).prop_map(|(start, more)| range(start, start + more))
    }

    fn keys_in(ranges: &[HashRange]) -> BTreeSet<u128> {
        ranges.iter().flat_map(|range| range.start().0..=range.end().0).collect()
    }

    proptest! {
        #[test]
        fn keys_are_a_set_with_the_fewest_ranges(given in vec(ranges(), 0..5), asked in ranges()) {
            let mut keys = Keys::from_iter(given.clone());
            prop_assert!(keys.ranges().is_sorted_by(|lower, upper| lower.end().0 + 1 < upper.start().0));
            let common = &keys_in(&given) & &keys_in(&[asked]);
            let hull = common.first().zip(common.last()).map(|(first, last)| range(*first, *last));
            prop_assert_eq!(keys.hull(asked), hull);
            prop_assert_eq!(&keys_in(keys.take(asked).ranges()), &common);
            prop_assert_eq!(keys_in(keys.ranges()), &keys_in(&given) - &common);
        }
    }

    #[test]
    fn a_receipt_replaces_only_one_with_lower_numbers_and_an_earlier_time() {
        let newest = Receipt {
            first: 10,
            last: 12,
            range: range(0, 15),
            digest: 0,
            shard: 0,
            created_s: 0,
            offset: Offset::ZERO,
            count: 3,
            time_ms: 100,
            bookmark: None,
        };
        for (last, time_ms, areas_left) in [(9, 99, 1), (10, 99, 2), (9, 100, 2)] {
            let other = Receipt { first: 1, last, time_ms, ..newest };
            let mut areas = vec![Area { range: range(0, 3), newest }, Area { range: range(8, 11), newest: other }];
            coalesce(&mut areas);
            assert_eq!(areas.len(), areas_left, "{other:?}");
        }
    }
}
