//! Compares the shards of a source and its mirror. Pure.
//!
//! Invariant: the mirror takes the source's splits and merges in the order of their children's ids, each once its parents are
//! complete. So an id below the mirror's highest one that it lacks is past retention, as at the source.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::{MirroredShard, MirroredStep, StreamShard};
use braid_stream::catalog_command::{Reshape, SealedParent};
use braid_stream::limits::STEPS_AT_ONCE;
use braid_stream::{Offset, ShardState};

use crate::MirrorError;

pub type Shards = BTreeMap<u32, StreamShard>;

/// The source's oldest shards that cover all hash keys, and whose descendants all have higher ids.
///
/// The source forgets closed shards one by one. One that stands in the way here closed no later than a forgotten one, so its
/// records are past retention too.
pub fn first_generation(source: &Shards) -> BTreeMap<u32, MirroredShard> {
    let mut kept: BTreeSet<u32> = source.keys().copied().collect();
    loop {
        let kept_parents = |index: &u32| Vec::from_iter(parents(&source[index]).filter(|parent| kept.contains(parent)));
        let roots = Vec::from_iter(kept.iter().copied().filter(|index| kept_parents(index).is_empty()));
        let is_in_the_way = |index: &&u32| {
            let known = kept_parents(index).len();
            known > 0 && (known < parents(&source[index]).count() || Some(*index) < roots.last())
        };
        let Some(child) = kept.iter().find(is_in_the_way) else {
            let mirrored = |&StreamShard { range, created_s, parents, .. }| MirroredShard { range, created_s, parents };
            return roots.into_iter().map(|index| (index, mirrored(&source[&index]))).collect();
        };
        let mut expired = kept_parents(child);
        while let Some(index) = expired.pop() {
            if kept.remove(&index) {
                expired.extend(parents(&source[&index]));
            }
        }
    }
}

pub fn parents(shard: &StreamShard) -> impl Iterator<Item = u32> {
    shard.parents.into_iter().flatten()
}

/// Fails unless the mirror's shards are a prefix of the source's. The source must have been described after the mirror.
pub fn check_prefix(source: &Shards, source_next_child: u32, mirror: &Shards) -> Result<(), MirrorError> {
    for (&shard, copy) in mirror {
        let diverged = |why| Err(MirrorError::Diverged { shard, why });
        let Some(original) = source.get(&shard) else {
            let is_forgotten = shard < source_next_child && parents(copy).all(|parent| !source.contains_key(&parent));
            match (is_forgotten, copy.is_open()) {
                (true, true) => return Err(MirrorError::Forgotten { shard }),
                (true, false) => continue,
                (false, _) => return diverged("the source has no such shard"),
            }
        };
        if (original.range, original.created_s, original.parents) != (copy.range, copy.created_s, copy.parents) {
            return diverged("the source has another shard of that id");
        }
        if !copy.is_open() && ending(original) != ending(copy) {
            return diverged("it is closed, and the source's does not end there");
        }
    }
    Ok(())
}

fn ending(shard: &StreamShard) -> Option<(Option<Offset>, &[u32])> {
    match &shard.state {
        ShardState::Open => None,
        ShardState::Closed { last, children, .. } => Some((*last, children)),
    }
}

/// The steps that the mirror can take now, and the id of their first child. `next` is the next offset of its open shards.
pub fn due_steps(
    source: &Shards,
    source_next_child: u32,
    mirror_next_child: u32,
    next: &BTreeMap<u32, Offset>,
) -> Result<Option<(u32, Vec<MirroredStep>)>, MirrorError> {
    let mut children = source.range(mirror_next_child..source_next_child.max(mirror_next_child));
    let Some((&first_child, _)) = children.clone().next() else { return Ok(None) };
    let mut steps = Vec::new();
    let mut expected = first_child;
    while let Some((&index, child)) = children.next()
        && index == expected
        && steps.len() < STEPS_AT_ONCE
    {
        let sealed = |shard: u32| match source.get(&shard)?.state {
            ShardState::Closed { last, at_ms, .. } if next.get(&shard)?.previous() == last => {
                Some(SealedParent { shard, last, at_ms })
            }
            _ => None,
        };
        let Some(parents) = parents(child).map(sealed).collect::<Option<Vec<_>>>() else { break };
        let unknown_step = MirrorError::Diverged { shard: index, why: "no split or merge leads to the source's shard" };
        let shape = match parents[..] {
            [first, second] => Reshape::Merge { shard: first.shard, adjacent: second.shard },
            [parent] => {
                let sibling = children.next().filter(|(_, upper)| upper.parents == child.parents);
                let (_, upper) = sibling.ok_or(unknown_step)?;
                expected += 1;
                Reshape::Split { shard: parent.shard, at: upper.range.start() }
            }
            _ => return Err(unknown_step),
        };
        expected += 1;
        steps.push(MirroredStep { shape, parents, created_s: child.created_s });
    }
    Ok((!steps.is_empty()).then_some((first_child, steps)))
}

#[cfg(test)]
pub mod tests {
    use braid_stream::{GroupId, HashKey, HashRange};

    use super::*;

    /// Shard 0 is split into 1 and 2, which are merged into 3. Each closed shard has ten records.
    pub fn family() -> Shards {
        let halves = HashRange::split_even(2);
        let shard = |range, created_s, parents, children: &[u32]| StreamShard {
            range,
            group: GroupId(1),
            created_s,
            parents,
            state: match children {
                [] => ShardState::Open,
                _ => {
                    ShardState::Closed { last: Some(Offset(9)), at_ms: created_s * 1_000, children: children.to_vec() }
                }
            },
        };
        Shards::from([
            (0, shard(HashRange::FULL, 10, [None, None], &[1, 2])),
            (1, shard(halves[0], 20, [Some(0), None], &[3])),
            (2, shard(halves[1], 20, [Some(0), None], &[3])),
            (3, shard(HashRange::FULL, 30, [Some(1), Some(2)], &[])),
        ])
    }

    /// The family as a mirror has it whose open shards are these.
    pub fn mirrored(open: &[u32]) -> Shards {
        let mut shards = family();
        shards.retain(|index, _| Some(index) <= open.last());
        open.iter().for_each(|index| shards.get_mut(index).unwrap().state = ShardState::Open);
        shards
    }

    fn without(forgotten: &[u32]) -> Shards {
        family().into_iter().filter(|(index, _)| !forgotten.contains(index)).collect()
    }

    #[test]
    fn the_first_generation_covers_all_keys_also_between_two_forgettings() {
        let first = |forgotten| Vec::from_iter(first_generation(&without(forgotten)).into_keys());
        assert_eq!(first(&[]), [0]);
        assert_eq!(first(&[0]), [1, 2]);
        assert_eq!(first(&[0, 1]), [3]);
    }

    #[test]
    fn a_step_is_due_only_when_all_its_parents_are_complete() {
        let due = |next_child, next: &[(u32, u64)]| {
            let next = next.iter().map(|&(shard, next)| (shard, Offset(next))).collect();
            let steps = due_steps(&family(), 4, next_child, &next).unwrap();
            steps.map(|(first, steps)| (first, Vec::from_iter(steps.iter().map(|step| step.shape))))
        };
        assert_eq!(due(1, &[(0, 9)]), None);
        assert_eq!(due(1, &[(0, 10)]), Some((1, vec![Reshape::Split { shard: 0, at: HashKey(1 << 127) }])));
        assert_eq!(due(3, &[(1, 10), (2, 0)]), None);
        assert_eq!(due(3, &[(1, 10), (2, 10)]), Some((3, vec![Reshape::Merge { shard: 1, adjacent: 2 }])));
        assert_eq!(due(4, &[(3, 0)]), None);
    }

    #[test]
    fn a_step_waits_for_an_earlier_one_that_the_source_has_not_committed() {
        assert!(due_steps(&family(), 1, 1, &[(0, Offset(10))].into()).unwrap().is_none());
    }

    #[test]
    fn a_mirror_that_is_no_prefix_is_named() {
        assert!(check_prefix(&family(), 4, &mirrored(&[1, 2])).is_ok());
        assert!(check_prefix(&without(&[0]), 4, &mirrored(&[1, 2])).is_ok());
        let behind = check_prefix(&without(&[0]), 4, &mirrored(&[0]));
        assert!(matches!(behind, Err(MirrorError::Forgotten { shard: 0 })));
        let ahead = check_prefix(&mirrored(&[0]), 1, &mirrored(&[1, 2]));
        assert!(matches!(ahead, Err(MirrorError::Diverged { shard: 0, .. })));
    }
}
