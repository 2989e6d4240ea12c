//! The map from a hash key to the open shard that covers it, and to that shard's group.
//!
//! Invariant: a [`ShardMap`] tiles `[0, 2^128)`: every hash key has exactly one route. A map never changes; a split or
//! merge creates a new one.
//!
//! Not here: which node leads a group.

use braid_probe::{Bug, planted};

use crate::hash::{HashKey, HashRange};
use crate::ids::{GroupId, ShardId};

/// An open shard.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub range: HashRange,
    pub shard: ShardId,
    pub group: GroupId,
    /// The shard's creation second, as in [`StreamShard`](crate::catalog::StreamShard). Its sequence numbers begin with
    /// it.
    pub created_s: u64,
}

/// The routes of one stream, ordered by range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardMap {
    routes: Vec<Route>,
    /// The start of each range, in a separate array so that a search among ten thousand touches few cache lines.
    starts: Vec<HashKey>,
}

impl ShardMap {
    /// Accepts routes in any order. Their ranges must tile the whole hash space.
    pub fn new(mut routes: Vec<Route>) -> Result<ShardMap, NotTiled> {
        routes.sort_by_key(|route| route.range);
        tiled(routes.iter().map(|route| route.range))?;
        let starts = routes.iter().map(|route| route.range.start()).collect();
        Ok(ShardMap { routes, starts })
    }

    /// O(log n) in the number of open shards.
    pub fn lookup(&self, key: HashKey) -> &Route {
        let at = range_of(&self.starts, key);
        if planted(Bug::BoundaryKeyAstray) && at > 0 && self.starts[at] == key {
            return &self.routes[at - 1];
        }
        let route = &self.routes[at];
        assert!(route.range.contains(key), "hash key {key} has no route although the map is tiled");
        route
    }

    /// The open shards in the order of their ranges; at least one.
    pub fn routes(&self) -> &[Route] {
        &self.routes
    }
}

/// The index of the range that contains `key`. `starts` are the ranges' first keys, ascending from 0. O(log n), and
/// O(1) if the ranges have equal sizes: the search begins at the index that the key would then have.
pub fn range_of(starts: &[HashKey], key: HashKey) -> usize {
    assert!(starts.first() == Some(&HashKey::MIN), "the ranges begin at 0");
    let guess = (((key.0 >> 64) * starts.len() as u128) >> 64) as usize;
    // A branch, so that the CPU speculates on the guess while both bounds load.
    if starts[guess] <= key && starts.get(guess + 1).is_none_or(|next| key < *next) {
        return guess;
    }
    // Invariant: starts[low] ≤ key < starts[high], if there is a starts[high].
    let (mut low, mut high, mut step) = (guess, guess, 1);
    while starts[low] > key {
        (low, high, step) = (low.saturating_sub(step), low, step * 2);
    }
    while high == low || starts.get(high).is_some_and(|start| *start <= key) {
        (low, high, step) = (high, (high + step).min(starts.len()), step * 2);
    }
    low + starts[low..high].partition_point(|start| *start <= key) - 1
}

/// Whether `ranges`, in the order of their starts, cover every hash key exactly once.
pub(crate) fn tiled(ranges: impl Iterator<Item = HashRange>) -> Result<(), NotTiled> {
    let mut next = Some(HashKey::MIN);
    for range in ranges {
        match next {
            Some(expected) if range.start() == expected => {}
            Some(expected) => {
                return Err(NotTiled { at: expected.min(range.start()) });
            }
            None => return Err(NotTiled { at: range.start() }),
        }
        next = range.end().0.checked_add(1).map(HashKey);
    }
    match next {
        None => Ok(()),
        Some(at) => Err(NotTiled { at }),
    }
}

/// The lowest hash key that was found in no range or in two.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("open ranges do not tile the hash space: trouble at hash key {}", self.at)]
pub struct NotTiled {
    pub at: HashKey,
}
