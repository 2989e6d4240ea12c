//! Turns the leases of a KCL application at the source into those that it needs at the mirror. Pure.
//!
//! KCL deletes a finished shard's lease once its children have theirs. A mirror that has yet to open those children needs it back.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::consumer_group::Place;
use braid_stream::mirror::calls::KclLease;
use braid_stream::{Offset, SequenceNumber};

use crate::lineage::{self, Shards};
use crate::positions::MirroredShards;

const AT_TIMESTAMP: &str = "AT_TIMESTAMP";
const SHARD_END: &str = "SHARD_END";
const TRIM_HORIZON: &str = "TRIM_HORIZON";

pub type Leases = BTreeMap<u32, KclLease>;

/// The leases for the mirror, and whether the application has read further. `None` if a checkpoint is another stream's.
pub fn clamp(leases: &Leases, source: &Shards, mirrored: &MirroredShards<'_>) -> Option<(Leases, bool)> {
    let finished = ancestors(leases, source);
    let mut wanted = Leases::new();
    let mut is_ahead = false;
    for (&index, shard) in mirrored.shards {
        let is_within = match leases.get(&index) {
            None if shard.is_open() && finished.contains(&index) => false,
            None => continue,
            Some(lease) if lease.checkpoint == SHARD_END => !shard.is_open(),
            Some(lease) => match SequenceNumber::parse(&lease.checkpoint) {
                Ok(number) if (number.shard_index, number.created_s) == (index, shard.created_s) => {
                    mirrored.has(&number)
                }
                Ok(_) => return None,
                // A word such as LATEST, where the application has no checkpoint yet.
                Err(_) => true,
            },
        };
        let at_end = || KclLease {
            checkpoint: mirrored.last_number(index).map_or(TRIM_HORIZON.to_owned(), |last| last.to_string()),
            sub_sequence: 0,
            parents: lineage::parents(shard).collect(),
            children: BTreeSet::new(),
            range: Some(shard.range),
        };
        wanted.insert(index, if is_within { leases[&index].clone() } else { at_end() });
        is_ahead |= !is_within;
    }
    Some((wanted, is_ahead))
}

/// Whether the `known` leases at the mirror are about its stream, or have no checkpoint to lose. After a forced promotion or a long
/// pause, some of them may name shards that the source does not list.
pub fn may_replace(known: &Leases, at_source: &Leases, source: &Shards) -> bool {
    let mut has_own = false;
    let mut has_unlisted = false;
    for (index, lease) in known {
        let Ok(number) = SequenceNumber::parse(&lease.checkpoint) else { continue };
        match source.get(index) {
            Some(shard) if shard.created_s != number.created_s => return false,
            Some(_) => has_own = true,
            None if at_source.get(index) == Some(lease) => has_own = true,
            None => has_unlisted = true,
        }
    }
    has_own || !has_unlisted
}

/// The first offset that the application has yet to read in the lease's shard, if it has one.
pub fn next_offset(lease: &KclLease) -> Option<Offset> {
    match SequenceNumber::parse(&lease.checkpoint) {
        Ok(number) => Place::After(number).next_offset(),
        Err(_) => [TRIM_HORIZON, AT_TIMESTAMP].contains(&lease.checkpoint.as_str()).then_some(Offset(0)),
    }
}

/// The shards with a descendant that has a lease.
fn ancestors(leases: &Leases, source: &Shards) -> BTreeSet<u32> {
    let parents = |index: &u32| source.get(index).into_iter().flat_map(lineage::parents);
    let named = leases.values().flat_map(|lease| lease.parents.iter().copied());
    let mut pending = Vec::from_iter(leases.keys().flat_map(parents).chain(named));
    let mut ancestors = BTreeSet::new();
    while let Some(index) = pending.pop() {
        if ancestors.insert(index) {
            pending.extend(parents(&index));
        }
    }
    ancestors
}

/// What to write to a table that has the `known` leases. `None` deletes one.
pub fn changes(known: &Leases, wanted: Leases) -> BTreeMap<u32, Option<KclLease>> {
    let deleted = Vec::from_iter(known.keys().filter(|shard| !wanted.contains_key(shard)).map(|shard| (*shard, None)));
    let changed = wanted.into_iter().filter(|(shard, lease)| known.get(shard) != Some(lease));
    changed.map(|(shard, lease)| (shard, Some(lease))).chain(deleted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::tests::{family, mirrored};
    use crate::positions::tests::{ends, number};

    fn leases(checkpoints: &[(u32, String)]) -> Leases {
        let lease = |checkpoint: &String| KclLease {
            checkpoint: checkpoint.clone(),
            sub_sequence: 3,
            parents: BTreeSet::new(),
            children: BTreeSet::new(),
            range: None,
        };
        checkpoints.iter().map(|(shard, checkpoint)| (*shard, lease(checkpoint))).collect()
    }

    fn clamped(open: &[u32], checkpoints: &[(u32, String)]) -> Option<(Vec<(u32, String)>, bool)> {
        let leases = leases(checkpoints);
        let shards = mirrored(open);
        let (wanted, is_ahead) = clamp(&leases, &family(), &MirroredShards { shards: &shards, ends: &ends(&shards) })?;
        Some((wanted.into_iter().map(|(shard, lease)| (shard, lease.checkpoint)).collect(), is_ahead))
    }

    fn at(shard: u32, offset: u64) -> (u32, String) {
        (shard, number(shard, offset).to_string())
    }

    #[test]
    fn checkpoints_within_the_mirror_stay() {
        let checkpoints = [(0, SHARD_END.to_owned()), at(1, 4), (2, TRIM_HORIZON.to_owned())];
        assert_eq!(clamped(&[1, 2], &checkpoints), Some((checkpoints.to_vec(), false)));
    }

    #[test]
    fn a_shard_that_is_open_at_the_mirror_has_not_ended() {
        assert_eq!(clamped(&[1, 2], &[(1, SHARD_END.to_owned()), at(2, 7)]), Some((vec![at(1, 4), at(2, 4)], true)));
    }

    #[test]
    fn a_deleted_lease_comes_back_while_the_mirror_lacks_its_descendants() {
        assert_eq!(clamped(&[0], &[at(3, 1)]), Some((vec![at(0, 4)], true)));
        assert_eq!(clamped(&[3], &[at(3, 1)]), Some((vec![at(3, 1)], false)));
    }

    #[test]
    fn a_lease_without_a_checkpoint_may_need_every_record() {
        let next = |checkpoint: &str| next_offset(&leases(&[(0, checkpoint.to_owned())])[&0]);
        assert_eq!([TRIM_HORIZON, AT_TIMESTAMP].map(next), [Some(Offset(0)); 2]);
        assert_eq!([SHARD_END, "LATEST"].map(next), [None; 2]);
        assert_eq!(next(&at(0, 4).1), Some(Offset(5)));
    }

    #[test]
    fn the_checkpoint_of_another_stream_is_refused() {
        let foreign = SequenceNumber { created_s: 77, ..number(0, 1) };
        assert_eq!(clamped(&[0], &[(0, foreign.to_string())]), None);
    }

    #[test]
    fn a_table_at_the_mirror_is_replaced_only_if_it_is_about_the_stream() {
        let foreign = (0, SequenceNumber { created_s: 77, ..number(0, 1) }.to_string());
        let unlisted = (90, SequenceNumber { shard_index: 90, ..number(0, 1) }.to_string());
        let may = |known: &[(u32, String)]| may_replace(&leases(known), &Leases::new(), &family());
        assert!(may(&[]) && may(&[(0, TRIM_HORIZON.to_owned())]));
        assert!(may(&[at(1, 4), unlisted.clone()]));
        assert!(!may(&[at(1, 4), foreign]));
        let only_unlisted = leases(&[unlisted]);
        assert!(!may_replace(&only_unlisted, &Leases::new(), &family()));
        assert!(may_replace(&only_unlisted, &only_unlisted, &family()));
    }
}
