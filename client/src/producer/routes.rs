//! Which shard takes a hash key: a stream's open shards, as last listed.
//!
//! Owns an immutable snapshot. Its invariant: the ranges tile the whole space of hash keys, so every lookup finds a
//! shard. A listing whose ranges do not is refused. Deliberately not here: whether the snapshot is still current (a
//! node refuses records if not), and who leads (see `nodes`).

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;

use braid_stream::{GroupId, HashKey, HashRange, shard_map};

use crate::admin::shards::{Shard, ShardId};

/// An open shard.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Route {
    pub range: HashRange,
    pub shard: ShardId,
    /// The Raft group that holds it.
    pub group: GroupId,
}

/// The open shards of a stream in order of their ranges.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    routes: Vec<Route>,
    /// The start of each range, in a separate array so that the binary search touches few cache lines.
    starts: Vec<HashKey>,
    groups: BTreeSet<GroupId>,
}

impl Routes {
    /// Builds the routes from the open shards in `shards`, which must tile the hash keys.
    pub fn of(shards: &[Shard]) -> Result<Routes, NotTiled> {
        let open = shards.iter().filter(|shard| shard.is_open());
        let mut routes: Vec<Route> =
            open.map(|shard| Route { range: shard.keys, shard: shard.id, group: shard.group }).collect();
        routes.sort_by_key(|route| route.range.start());

        let mut next = Some(0u128);
        for route in &routes {
            if next != Some(route.range.start().0) {
                return Err(NotTiled { at: route.range.start() });
            }
            next = route.range.end().0.checked_add(1);
        }
        match (next, routes.is_empty()) {
            (None, false) => {
                let starts = routes.iter().map(|route| route.range.start()).collect();
                let groups = routes.iter().map(|route| route.group).collect();
                Ok(Routes { routes, starts, groups })
            }
            (end, _) => Err(NotTiled { at: HashKey(end.unwrap_or(0)) }),
        }
    }

    /// The position of the shard that takes `key` among [`Routes::all`].
    pub fn position(&self, key: HashKey) -> usize {
        shard_map::range_of(&self.starts, key)
    }

    /// The open shards, in order of their ranges.
    pub fn all(&self) -> &[Route] {
        &self.routes
    }

    /// The Raft groups of the open shards.
    pub fn groups(&self) -> &BTreeSet<GroupId> {
        &self.groups
    }

    /// The position of a shard that is open in this snapshot too, in the same Raft group and with the same range. A stream that is deleted
    /// and created again has the same ids, but may have other ranges.
    pub fn find(&self, route: &Route) -> Option<usize> {
        Some(self.position(route.range.start())).filter(|position| self.routes[*position] == *route)
    }
}

/// Why a listing is unusable: no open shard takes this hash key, or more than one does.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct NotTiled {
    pub at: HashKey,
}

impl fmt::Display for NotTiled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the open shards leave a gap or overlap at hash key {}", self.at)
    }
}

impl Error for NotTiled {}

#[cfg(test)]
pub(crate) mod tests {
    use braid_stream::SequenceNumber;

    use super::*;
    use crate::admin::shards::tests::shard;

    /// Open shards `0..n` with ranges of equal size; shard i is in group `i % groups + 1`.
    pub(crate) fn even(n: u32, groups: u32) -> Vec<Shard> {
        HashRange::split_even(n).into_iter().zip(0..).map(|(range, i)| shard(i, range, i % groups + 1)).collect()
    }

    #[test]
    fn every_key_has_one_shard() {
        let mut shards = even(7, 2);
        shards.reverse();
        let routes = Routes::of(&shards).unwrap();
        for route in &routes.routes {
            for key in [route.range.start(), route.range.end()] {
                assert_eq!(routes.all()[routes.position(key)].shard, route.shard);
            }
        }
    }

    #[test]
    fn gaps_overlaps_and_nothing_are_refused() {
        let mut gap = even(4, 1);
        gap.remove(1);
        let mut overlap = even(4, 1);
        overlap.push(shard(9, HashRange::FULL, 1));
        let mut short = even(4, 1);
        short.pop();
        for shards in [vec![], gap, overlap, short] {
            assert!(Routes::of(&shards).is_err());
        }
    }

    #[test]
    fn closed_shards_take_nothing() {
        let mut shards = even(2, 1);
        let closed = Some(SequenceNumber::ending(1, 9, 2));
        shards.push(Shard { ending_number: closed, ..shard(9, HashRange::FULL, 1) });
        let routes = Routes::of(&shards).unwrap();
        assert!(routes.all().iter().map(|route| route.shard).eq([ShardId(0), ShardId(1)]));
    }
}
