//! Plans the splits and merges that change a stream's number of shards.
//!
//! Invariant: the steps can be carried out in order, one at a time, and the ranges tile the hash space after each step.
//! The steps returned by [`ready`] can be carried out at the same time, and the rest is again such a plan.
//!
//! Not here: carrying out the plan, and storing the remaining steps (`catalog/scaling.rs`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::hash::{HashKey, HashRange};
use crate::limits::SHARDS_PER_STREAM_MAX;

/// How to divide the hash keys among the shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Shares {
    /// Ranges of equal size, with the fewest steps.
    Equal,
    /// To scale up, split every shard in half, then merge pairs down to the target. To scale down, only merge pairs.
    /// Some ranges are twice as large as others, because merges alone cannot make equal ones.
    Halves,
}

/// A step of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Splits the open shard with this range. The upper child begins at `at`.
    Split {
        /// The shard's range.
        range: HashRange,
        /// A key inside the range, but not its first one.
        at: HashKey,
    },
    /// Merges the open shards with these ranges.
    Merge {
        /// The range with the lower keys.
        lower: HashRange,
        /// The range that begins right after `lower`.
        upper: HashRange,
    },
}

/// Why there is no plan.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScaleError {
    /// A stream cannot have this number of shards.
    #[error("{shards} shards: 1 to {SHARDS_PER_STREAM_MAX} are allowed")]
    Count {
        /// The requested number.
        shards: u32,
    },
    /// The plan would need more shards at the same time than a stream may have.
    #[error("on the way there would be {shards} open shards: {SHARDS_PER_STREAM_MAX} are allowed")]
    Room {
        /// The number that it would need.
        shards: usize,
    },
    /// Shards with a single hash key cannot be split.
    #[error("{shards} shards of one key each can't be split")]
    Narrow {
        /// The number of shards reached before that.
        shards: usize,
    },
    /// The given ranges overlap or leave a gap.
    #[error("hash key {at} belongs to no open shard, or to two")]
    NotTiled {
        /// The first hash key that is in no range or in two.
        at: HashKey,
    },
}

impl Step {
    /// The open shards that the step replaces.
    pub fn needs(&self) -> impl Iterator<Item = HashRange> {
        let (first, second) = match *self {
            Step::Split { range, .. } => (range, None),
            Step::Merge { lower, upper } => (lower, Some(upper)),
        };
        std::iter::once(first).chain(second)
    }

    /// The open shards that the step creates.
    pub fn makes(&self) -> impl Iterator<Item = HashRange> {
        let (first, second) = match *self {
            Step::Split { range, at } => (below(range, at), Some(from(range, at))),
            Step::Merge { lower, upper } => (joined(lower, upper), None),
        };
        std::iter::once(first).chain(second)
    }
}

/// The steps from open shards with the ranges `open`, in any order, to `shards` shards.
pub fn plan_with(shares: Shares, open: &[HashRange], shards: u32) -> Result<Vec<Step>, ScaleError> {
    match shares {
        Shares::Equal => plan(open, shards),
        Shares::Halves => plan_halves(open, shards),
    }
}

/// The indexes of the steps that can be carried out at the same time: all their shards are open, and no shard is in two
/// steps. At least the first step, and at most `most`. The remaining steps, in their order, are again a plan.
pub fn ready(open: &[HashRange], steps: &[Step], most: usize) -> Vec<usize> {
    let mut free: BTreeSet<HashRange> = open.iter().copied().collect();
    let (mut found, mut splits) = (Vec::new(), 0);
    for (nth, step) in steps.iter().enumerate() {
        // Reserve room for every split before this one, even if it is not ready. Otherwise: 1. a later split takes the
        // last room; 2. an earlier split finds none; 3. the merge that would make room needs the earlier split's
        // children.
        let is_split = matches!(step, Step::Split { .. });
        splits += usize::from(is_split);
        if found.len() == most || (is_split && open.len() + splits > SHARDS_PER_STREAM_MAX as usize) {
            break;
        }
        if step.needs().all(|range| free.contains(&range)) {
            step.needs().for_each(|range| assert!(free.remove(&range), "a merge is of two shards"));
            found.push(nth);
        }
    }
    found
}

/// The steps from shards with the ranges `open`, in any order, to `shards` ranges of equal size.
///
/// A new range begins where [`HashRange::split_even`] says. If an open shard begins less than `shards` keys away, it
/// begins there instead, so that rounding does not create shards of a few keys. The plan has the fewest steps possible,
/// and merges as soon as it can. A range that is split or merged several times is divided in the middle first, so a
/// shard's chain of ancestors grows only by the logarithm.
pub fn plan(open: &[HashRange], shards: u32) -> Result<Vec<Step>, ScaleError> {
    allowed(shards)?;
    let open = sorted(open)?;
    let starts: Vec<HashKey> = HashRange::split_even(shards).iter().map(|it| near(&open, it.start(), shards)).collect();
    let ends = starts[1..].iter().map(|next| HashKey(next.0 - 1)).chain([HashKey::MAX]);
    let (mut ends, mut steps, mut pieces) = (ends.peekable(), Vec::new(), Vec::new());
    for range in open.iter().copied() {
        let first = starts.partition_point(|start| *start <= range.start());
        let last = starts.partition_point(|start| *start <= range.end());
        split(range, &starts[first..last], &mut steps, &mut pieces);
        while let Some(end) = ends.next_if(|end| *end <= range.end()) {
            let parts = pieces.partition_point(|piece: &HashRange| piece.end() <= end);
            merge(&pieces.drain(..parts).collect::<Vec<_>>(), &mut steps);
        }
    }
    room(open.len(), &steps)?;
    Ok(steps)
}

/// See [`Shares::Halves`]. If there is no room to split every shard, splits only as many as are missing, largest ranges
/// first.
fn plan_halves(open: &[HashRange], shards: u32) -> Result<Vec<Step>, ScaleError> {
    allowed(shards)?;
    let (wanted, mut steps) = (shards as usize, Vec::new());
    let mut now = sorted(open)?;
    while now.len() < wanted {
        let mut chosen: Vec<HashRange> = now.iter().copied().filter(|range| range.start() < range.end()).collect();
        if chosen.is_empty() {
            return Err(ScaleError::Narrow { shards: now.len() });
        }
        if now.len() + chosen.len() > SHARDS_PER_STREAM_MAX as usize {
            chosen.sort_by_key(|range| std::cmp::Reverse(range.end().0 - range.start().0));
            chosen.truncate(wanted - now.len());
        }
        let new = chosen.iter().map(|range| Step::Split { range: *range, at: range.middle() });
        let new: Vec<Step> = new.collect();
        now = outcome(&now, &new);
        steps.extend(new);
    }
    while now.len() > wanted {
        let pairs = now.as_chunks::<2>().0.iter().take(now.len() - wanted);
        let new: Vec<Step> = pairs.map(|&[lower, upper]| Step::Merge { lower, upper }).collect();
        now = outcome(&now, &new);
        steps.extend(new);
    }
    room(open.len(), &steps)?;
    Ok(steps)
}

fn allowed(shards: u32) -> Result<(), ScaleError> {
    match (1..=SHARDS_PER_STREAM_MAX).contains(&shards) {
        true => Ok(()),
        false => Err(ScaleError::Count { shards }),
    }
}

/// Sorts the ranges by key. They must tile the hash space.
fn sorted(open: &[HashRange]) -> Result<Vec<HashRange>, ScaleError> {
    let mut open = open.to_vec();
    open.sort_unstable();
    tiled(&open)?;
    Ok(open)
}

/// The start of an open shard that is less than `within` keys away from `start`. If there is none, `start` itself.
fn near(open: &[HashRange], start: HashKey, within: u32) -> HashKey {
    let after = open.partition_point(|range| range.start() < start);
    let around = [after.checked_sub(1), Some(after)].into_iter().flatten().filter_map(|nth| open.get(nth));
    let apart = |range: &&HashRange| range.start().0.abs_diff(start.0);
    around.filter(|range| apart(range) < u128::from(within)).min_by_key(apart).map_or(start, HashRange::start)
}

/// Checks that a split never exceeds the maximum number of shards. Existing shards may already exceed it.
fn room(open: usize, steps: &[Step]) -> Result<(), ScaleError> {
    let (mut now, mut most) = (open, 0);
    for step in steps {
        match step {
            Step::Split { .. } => {
                now += 1;
                most = most.max(now);
            }
            Step::Merge { .. } => now -= 1,
        }
    }
    if most > SHARDS_PER_STREAM_MAX as usize { Err(ScaleError::Room { shards: most }) } else { Ok(()) }
}

/// The ranges after `steps`, in order.
pub fn outcome(open: &[HashRange], steps: &[Step]) -> Vec<HashRange> {
    let mut open: BTreeSet<HashRange> = open.iter().copied().collect();
    for step in steps {
        for range in step.needs() {
            open.remove(&range);
        }
        open.extend(step.makes());
    }
    open.into_iter().collect()
}

fn tiled(open: &[HashRange]) -> Result<(), ScaleError> {
    let mut next = Some(HashKey::MIN);
    for range in open {
        if next != Some(range.start()) {
            return Err(ScaleError::NotTiled { at: next.map_or(range.start(), |next| next.min(range.start())) });
        }
        next = range.end().0.checked_add(1).map(HashKey);
    }
    next.map_or(Ok(()), |at| Err(ScaleError::NotTiled { at }))
}

/// Splits `range` at `cuts`, at the middle one first.
fn split(range: HashRange, cuts: &[HashKey], steps: &mut Vec<Step>, pieces: &mut Vec<HashRange>) {
    let Some(&at) = cuts.get(cuts.len() / 2) else {
        pieces.push(range);
        return;
    };
    steps.push(Step::Split { range, at });
    split(below(range, at), &cuts[..cuts.len() / 2], steps, pieces);
    split(from(range, at), &cuts[cuts.len() / 2 + 1..], steps, pieces);
}

/// Merges adjacent ranges into one, by halves, and returns it.
fn merge(parts: &[HashRange], steps: &mut Vec<Step>) -> Option<HashRange> {
    match parts {
        [] => None,
        [one] => Some(*one),
        _ => {
            let (lower, upper) = parts.split_at(parts.len() / 2);
            let (lower, upper) = (merge(lower, steps)?, merge(upper, steps)?);
            steps.push(Step::Merge { lower, upper });
            Some(joined(lower, upper))
        }
    }
}

fn below(range: HashRange, at: HashKey) -> HashRange {
    HashRange::new(range.start(), HashKey(at.0 - 1)).expect("a cut is above the range's first key")
}

fn from(range: HashRange, at: HashKey) -> HashRange {
    HashRange::new(at, range.end()).expect("a cut is within the range")
}

fn joined(lower: HashRange, upper: HashRange) -> HashRange {
    HashRange::new(lower.start(), upper.end()).expect("the upper one is above")
}
