//! An object's life, and the stale commands of former leaders. The sample's first shard has three records.

use super::*;
use crate::Position;
use crate::tier::TierCommand::{self, *};
use crate::tier::loss::{Loss, LossKind, Losses};
use crate::tier::{Object, ObjectId, Tier, TierChanged, TierRefused, Watermarks};

const STREAM: StreamId = StreamId(1);
const SHARD: ShardId = ShardId { stream: STREAM, index: 0 };

fn at(offset: u64) -> Watermarks {
    Watermarks([(0, Offset(offset)), (1, Offset::ZERO)].into())
}

fn change(group: &mut Group, command: TierCommand) -> Result<TierChanged, TierRefused> {
    let (before, index) = (group.tier().clone(), group.applied().unwrap() + 1);
    let Applied::Tier(changed) = group.apply(index, &GroupCommand::Tier(command)) else { unreachable!() };
    assert!(group.check().is_empty() && (changed.is_ok() || *group.tier() == before));
    changed
}

fn commit(id: u64, start: u64, end: u64) -> TierCommand {
    let object = Object { id: ObjectId(id), last_ms: 11_000, ..Object::default() };
    Commit { stream: STREAM, object, starts: at(start), ends: at(end) }
}

fn evict(id: u64, end: u64) -> TierCommand {
    Evict { stream: STREAM, object: ObjectId(id), ends: at(end) }
}

fn ids<const N: usize>(ids: [u64; N]) -> BTreeSet<ObjectId> {
    ids.map(ObjectId).into()
}

/// Objects 4 and 5 have one record each, and 4 is evicted. 3 and 6 are prepared.
fn tiered() -> Group {
    let mut group = sample();
    (3..=6).for_each(|id| assert_eq!(change(&mut group, Prepare), Ok(TierChanged::Prepared(ObjectId(id)))));
    change(&mut group, commit(4, 0, 1)).unwrap();
    change(&mut group, commit(5, 1, 2)).unwrap();
    assert_eq!(
        change(&mut group, evict(4, 1)),
        Ok(TierChanged::Evicted(vec![ShardTrim { shard: SHARD, below: Offset(1) }]))
    );
    assert_eq!((group.tier().last_eviction, group.first_local(group.shard(SHARD).unwrap())), (Some(9), Offset(1)));
    group
}

#[test]
fn objects_leave_no_gap_and_do_not_overlap() {
    let mut group = tiered();
    let object = Object { id: ObjectId(6), ..Object::default() };
    let unknown = Commit { stream: StreamId(9), object, starts: at(0), ends: at(1) };
    for stale in [
        commit(6, 1, 3),
        commit(6, 3, 3),
        commit(6, 2, 4),
        commit(3, 2, 3),
        commit(7, 2, 3),
        unknown,
        evict(4, 2),
        evict(5, 3),
    ] {
        assert_eq!(change(&mut group, stale), Err(TierRefused::Stale));
    }
    change(&mut group, Revert(STREAM)).unwrap();
    change(&mut group, commit(6, 1, 3)).unwrap();
    change(&mut group, Abandon).unwrap();
    assert_eq!(group.tier().garbage, ids([3, 5]));
    change(&mut group, Forget(ids([3]))).unwrap();
    change(&mut group, Discard(ids([4]))).unwrap();
    assert_eq!(group.tier().garbage, ids([4, 5]));
}

#[test]
fn an_object_stays_until_its_records_are_trimmed_or_deleted() {
    let (mut group, expire) = (tiered(), Expire { stream: STREAM, object: ObjectId(4), ends: at(1) });
    group.apply_next(&append(13_000, &[SHARD]));
    let positions =
        [Position::Offset(Offset(0)), Position::Offset(Offset(1)), Position::Time(11_000), Position::Time(11_001)];
    for group in [&group, &tiered()] {
        assert_eq!(positions.map(|position| group.may_have_evicted(SHARD, position)), [true, false, true, false]);
    }
    assert_eq!(change(&mut group, expire.clone()), Err(TierRefused::Readable));
    group.apply_next(&GroupCommand::Trim(Trim {
        at_ms: 0,
        through: None,
        shards: vec![ShardTrim { shard: SHARD, below: Offset(1) }],
    }));
    assert!(!group.may_have_evicted(SHARD, positions[0]));
    change(&mut group, expire.clone()).unwrap();
    assert_eq!((change(&mut group, expire), &group.tier().garbage), (Err(TierRefused::Stale), &ids([4])));
    group.apply_next(&GroupCommand::DropStream(DropStream { at_ms: 0, stream: STREAM }));
    assert_eq!((group.tier().streams.len(), &group.tier().garbage), (0, &ids([4, 5])));
}

#[test]
fn live_garbage_an_eviction_without_an_upload_and_empty_losses_break_the_rules() {
    let corruptions: [fn(&mut Tier); 3] = [
        |tier| tier.garbage = ids([5]),
        |tier| tier.streams.get_mut(&STREAM).unwrap().evicted = at(3),
        |tier| tier.losses = [(STREAM, Losses::default())].into(),
    ];
    for corrupt in corruptions {
        let mut group = tiered();
        corrupt(&mut group.tier);
        assert_eq!(group.check(), [Violation::BrokenTier { stream: STREAM }]);
    }
}

#[test]
fn only_the_evicted_records_are_dead() {
    let horizon = tiered().horizon();
    assert_eq!([1, 2].map(|end| horizon.is_dead(0, SHARD, Offset(end))), [true, false]);
}

fn lose(id: u64) -> TierCommand {
    let id = ObjectId(id);
    SetLosses { stream: STREAM, first: id, last: id, losses: vec![Loss { first: id, last: id, kind: LossKind::Whole }] }
}

#[test]
fn only_the_loss_of_an_evicted_object_is_accepted_and_it_can_be_withdrawn() {
    let mut group = tiered();
    let before = group.tier().clone();
    assert_eq!(change(&mut group, lose(5)), Err(TierRefused::Stale));
    change(&mut group, lose(4)).unwrap();
    assert_eq!(group.tier().losses(STREAM).kind_of(ObjectId(4)), Some(LossKind::Whole));
    change(&mut group, SetLosses { stream: STREAM, first: ObjectId(0), last: ObjectId(4), losses: vec![] }).unwrap();
    assert_eq!(*group.tier(), before);
}

#[test]
fn a_loss_goes_with_its_object_or_with_the_streams_last_one() {
    for (lost, discarded, streams_with_losses) in [(4, ids([5]), 1), (4, ids([4]), 0), (3, ids([4, 5]), 0)] {
        let mut group = tiered();
        change(&mut group, lose(lost)).unwrap();
        change(&mut group, Discard(discarded)).unwrap();
        assert_eq!(group.tier().losses.len(), streams_with_losses);
    }
}
