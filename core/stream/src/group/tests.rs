//! Random commands keep every rule, and a corrupted state breaks each rule.

mod tiering;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::batch::{BatchBuilder, Terms};
use crate::command::{OpenProducer, OpenShards, SealShard, SetLevel};
use crate::consumer_group::{Change, ConsumerGroupCommand, Given, Place, Progress, Start};
use crate::hash::{HashKey, HashRange};
use crate::limits::{DROPPED_MS, Limits, TIME_MS_MAX};
use crate::migration::{MigrationCommand, MigrationStep};
use crate::name::{ConsumerName, MemberName, PartitionKey, ProducerName};
use crate::producer::{Area, Bookmark, Epoch, Inherited, Numbered, ProducerRefused, Receipt};
use crate::record::Record;
use crate::sequence::{SECOND_MAX, SequenceNumber};
use crate::shard::{ShardSpec, ShardState, WrongSequenceWhy};
use crate::slot::SlotSet;
use crate::versioned::DecodeError;

fn shard_id(stream: u32, index: u32) -> ShardId {
    ShardId { stream: StreamId(stream), index }
}

fn record(bytes: usize) -> Record {
    Record::new(PartitionKey::parse("key").unwrap(), Bytes::from(vec![7; bytes]))
}

fn append(time_ms: u64, shards: &[ShardId]) -> GroupCommand {
    let mut batch = BatchBuilder::new(time_ms);
    for (nth, &shard) in shards.iter().enumerate() {
        batch.push(shard, record(nth));
    }
    GroupCommand::decode(batch.finish().payload).unwrap()
}

fn set_level(level: Level) -> GroupCommand {
    GroupCommand::SetLevel(SetLevel { level })
}

fn spec(stream: u32, index: u32, range: HashRange, created_s: u64) -> ShardSpec {
    ShardSpec {
        id: shard_id(stream, index),
        range,
        created_s,
        parents: [None, None],
        retention_ms: 1,
        limits: Limits::DEFAULT,
    }
}

fn ids() -> impl Strategy<Value = ShardId> {
    (0..2u32, 0..6u32).prop_map(|(stream, index)| shard_id(stream, index))
}

fn specs() -> impl Strategy<Value = ShardSpec> {
    let parent = || option::weighted(0.3, 0..5u32);
    (ids(), 1..=4u32, 0..4usize, 0..4u64, parent(), parent()).prop_map(|(id, shards, nth, created_s, a, b)| {
        let ranges = HashRange::split_even(shards);
        let mut spec = spec(id.stream.0, id.index, ranges[nth % ranges.len()], created_s);
        spec.parents = [a, b];
        spec
    })
}

fn changes() -> impl Strategy<Value = Change> {
    let member = || (0..2u32).prop_map(|nth| MemberName::parse(&format!("m{nth}")).unwrap());
    let place = prop_oneof![
        Just(Place::Start),
        Just(Place::End),
        (0..3u32, 0..5u64).prop_map(|(shard_index, offset)| {
            Place::After(SequenceNumber { created_s: 1, shard_index, offset: Offset(offset), arrival_s: 1 })
        })
    ];
    let progress = (0..3u32, 0..4u64, place).prop_map(|(shard, epoch, place)| Progress { shard, epoch, place });
    let given = (0..3u32, 0..4u64, member()).prop_map(|(shard, epoch, to)| Given { shard, epoch, to });
    let start = || prop_oneof![Just(Start::Horizon), (0..9u64).prop_map(Start::At)];
    prop_oneof![
        2 => (0..9u64, start()).prop_map(|(at_ms, start)| Change::Create { at_ms, start }),
        1 => Just(Change::Delete),
        1 => start().prop_map(|start| Change::Reset { start }),
        4 => (member(), vec(progress, 0..3), vec((0..3u32, 0..4u64), 0..3))
            .prop_map(|(member, progress, released)| Change::Report { member, progress, released }),
        4 => (vec(given, 0..3), vec(0..3u32, 0..2)).prop_map(|(given, forgotten)| Change::Assign { given, forgotten }),
        2 => (0..3u32).prop_map(|hours| Change::Idle { hours }),
        1 => (0..3u32).prop_map(|hours| Change::Expire { hours }),
        1 => (0..3u32, 0..5u64).prop_map(|(shard_index, offset)| Change::GoOn {
            after: SequenceNumber { created_s: 1, shard_index, offset: Offset(offset), arrival_s: 1 },
        }),
    ]
}

/// Areas of another group's shard, one for each half of the hash keys at most.
fn areas() -> impl Strategy<Value = Area> {
    (0..2usize, 1..9u64).prop_map(|(half, last)| {
        let (offset, range) = (Offset(0), HashRange::split_even(2)[half]);
        let newest = Receipt {
            first: 1,
            last,
            range,
            digest: 0,
            shard: 99,
            created_s: 0,
            offset,
            count: 1,
            time_ms: 0,
            bookmark: None,
        };
        Area { range, newest }
    })
}

fn terms() -> impl Strategy<Value = Terms> {
    let numbered =
        (0..3u32, 0..5u64, 1..9u64, 0..3u64, 0..5u32).prop_map(|(name, epoch, first, more, part)| Numbered {
            producer: ProducerName::parse(&format!("p{name}")).unwrap(),
            epoch: Epoch(epoch),
            first,
            last: first + more,
            range: if part == 0 { HashRange::FULL } else { HashRange::split_even(4)[part as usize - 1] },
            digest: 7,
            bookmark: (more == 2).then_some(Bookmark([first as u8; 32])),
        });
    let next = option::weighted(0.3, (0..4u64).prop_map(Offset));
    (next, option::weighted(0.9, numbered)).prop_map(|(next, numbered)| Terms { arrival_ms: None, next, numbered })
}

fn append_on_terms(time_ms: u64, slices: &[(ShardId, Terms)]) -> GroupCommand {
    let mut batch = BatchBuilder::new(time_ms);
    slices.iter().for_each(|(shard, terms)| batch.push_slice(*shard, terms, [record(1)]));
    GroupCommand::decode(batch.finish().payload).unwrap()
}

fn times() -> impl Strategy<Value = u64> {
    prop_oneof![20 => 0..1000u64, 2 => 0..3 * DROPPED_MS, 1 => any::<u64>()]
}

fn commands() -> impl Strategy<Value = GroupCommand> {
    let names = || (0..3u32).prop_map(|nth| ProducerName::parse(&format!("p{nth}")).unwrap());
    let only = || option::weighted(0.3, names());
    let trims = (ids(), 0..8u64).prop_map(|(shard, below)| ShardTrim { shard, below: Offset(below) });
    prop_oneof![
        8 => (times(), vec(ids(), 1..8)).prop_map(|(ms, shards)| append(ms, &shards)),
        8 => (times(), vec((ids(), terms()), 1..4)).prop_map(|(ms, slices)| append_on_terms(ms, &slices)),
        2 => (times(), 0..2u32, names(), 0..5u64).prop_map(|(at_ms, stream, producer, epoch)| {
            GroupCommand::OpenProducer(OpenProducer { at_ms, stream: StreamId(stream), producer, epoch: Epoch(epoch) })
        }),
        6 => (times(), vec(specs(), 0..4), only()).prop_map(|(at_ms, shards, only_producer)| {
            GroupCommand::OpenShards(OpenShards { at_ms, shards, producers: vec![], only_producer })
        }),
        2 => (times(), vec(specs(), 0..4), vec((names(), 0..5u64, vec(areas(), 0..2)), 1..3)).prop_map(
            |(at_ms, shards, producers)| {
                let inherited = |(producer, epoch, areas)| Inherited { producer, epoch: Epoch(epoch), last_ms: epoch, areas };
                // A shard inherits a range once at most.
                let mut producers: Vec<Inherited> = producers.into_iter().map(inherited).collect();
                producers.dedup_by_key(|it| it.producer.clone());
                producers.sort_by(|a, b| a.producer.cmp(&b.producer));
                producers.dedup_by_key(|it| it.producer.clone());
                GroupCommand::OpenShards(OpenShards { at_ms, shards, producers, only_producer: None })
            }
        ),
        3 => (times(), ids(), vec(0..8u32, 0..4)).prop_map(|(at_ms, shard, children)| {
            GroupCommand::SealShard(SealShard { at_ms, shard, children })
        }),
        3 => (times(), option::of(0..40u64), vec(trims, 0..4)).prop_map(
            |(at_ms, through, shards)| GroupCommand::Trim(Trim { at_ms, through, shards })
        ),
        1 => (times(), 0..2u32).prop_map(|(at_ms, stream)| {
            GroupCommand::DropStream(DropStream { at_ms, stream: StreamId(stream) })
        }),
        1 => (times(), vec(ids(), 0..4)).prop_map(|(at_ms, shards)| {
            GroupCommand::ForgetShards(ForgetShards { at_ms, shards })
        }),
        2 => (0..2u32, 0..9u64, 0..9u64, only()).prop_map(|(stream, revision, retention_ms, only_producer)| {
            let limits = Limits { write_records_per_s: retention_ms + 1, ..Limits::DEFAULT };
            GroupCommand::SetSettings(SetSettings { stream: StreamId(stream), revision, retention_ms, limits, only_producer })
        }),
        1 => (1..=Level::NEWEST.0).prop_map(|level| set_level(Level(level))),
        3 => (0..2u32, changes()).prop_map(|(stream, change)| {
            let name = ConsumerName::parse("c").unwrap();
            GroupCommand::ConsumerGroup(ConsumerGroupCommand { stream: StreamId(stream), name, change })
        }),
    ]
}

/// Checks the group's promises from outside: offsets are dense, time and trimming never go back, and closed shards do
/// not change.
#[derive(Default)]
struct Witness {
    next: BTreeMap<ShardId, u64>,
    time_ms: u64,
}

impl Witness {
    fn see(&mut self, before: &Group, applied: &Applied, after: &Group) {
        match applied {
            Applied::Appended(appended) => {
                assert!(appended.time_ms >= self.time_ms);
                for slice in &appended.slices {
                    let open = before.shard(slice.shard).is_some_and(Shard::is_open);
                    let on_terms = matches!(
                        slice.outcome,
                        Err(Refused::NotNext { .. } | Refused::Producer(_) | Refused::WrongRange { .. })
                    );
                    assert_eq!(open, slice.outcome.is_ok() || on_terms);
                    let Ok(placed) = &slice.outcome else { continue };
                    let next = self.next.entry(slice.shard).or_default();
                    assert_eq!(placed.first, Offset(*next));
                    assert_eq!(placed.time_ms, appended.time_ms);
                    *next += u64::from(placed.count);
                }
            }
            Applied::Dropped(shards) => {
                for shard in shards {
                    self.next.remove(shard);
                }
            }
            _ => {}
        }
        self.time_ms = after.last_time_ms();
        assert!(before.last_time_ms() <= after.last_time_ms());
        assert!(before.trimmed_through() <= after.trimmed_through());
        assert!(before.level() <= after.level());
        for shard in after.shards() {
            assert_eq!(self.next.get(&shard.id).copied().unwrap_or(0), shard.next.0);
            let Some(was) = before.shard(shard.id) else {
                continue;
            };
            assert!(was.trimmed <= shard.trimmed && was.last_time_ms <= shard.last_time_ms);
            assert!(was.is_open() || was.state == shard.state);
            assert_eq!((was.range, was.parents), (shard.range, shard.parents));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn any_commands_keep_every_rule(commands in vec(commands(), 1..60), newest in any::<bool>()) {
        let mut group = Group::new(GroupId(3));
        if newest {
            group.head.raise_level(Level::NEWEST);
        }
        let mut twin = group.clone();
        let mut witness = Witness::default();
        for (index, command) in commands.iter().enumerate() {
            // Its leader would not propose it.
            if command.level() >= Level::PRODUCERS && group.level() < command.level() {
                continue;
            }
            let before = group.clone();
            let applied = group.apply(index as u64, command);
            prop_assert_eq!(group.check(), vec![], "after {:?}", command);
            witness.see(&before, &applied, &group);

            // At every step, the twin's command and its complete state are encoded and decoded.
            let decoded = GroupCommand::decode(command.encode()).unwrap();
            prop_assert_eq!(&decoded, command);
            prop_assert_eq!(&twin.apply(index as u64, &decoded), &applied);
            let bytes = twin.encode();
            twin = Group::decode(&bytes).unwrap();
            prop_assert_eq!(&twin, &group);
            prop_assert_eq!(bytes, group.encode());
        }
    }

    #[test]
    fn a_repeated_control_command_changes_only_the_index(
        before in vec(commands(), 1..30),
        command in commands(),
    ) {
        // A reset ends the leases of before, each time.
        prop_assume!(!matches!(command, GroupCommand::Append(_) | GroupCommand::ConsumerGroup(_)));
        let mut group = Group::new(GroupId(3));
        for (index, command) in before.iter().enumerate() {
            group.apply(index as u64, command);
        }
        let first = group.apply(1000, &command);
        let mut again = group.clone();
        let second = again.apply(1001, &command);
        again.head.applied = group.head.applied;
        prop_assert_eq!(&group, &again);
        if let Applied::Sealed(_) = first {
            prop_assert_eq!(first, second);
        }
    }

    #[test]
    fn arbitrary_bytes_are_refused_or_a_group(bytes in vec(any::<u8>(), 0..200), tag in 0..8u8) {
        let prefixed = |prefix: &[u8]| [prefix, &bytes[..]].concat();
        let _ = Group::decode(&bytes);
        for version in 1..=4 {
            let _ = Group::decode(&prefixed(&[version]));
        }
        // A section with this tag and the correct length.
        let _ = Group::decode(&prefixed(&[4, tag, 1, bytes.len() as u8, 0, 0, 0]));
    }
}

/// Two open halves of stream 1, the first with three records, and a closed shard of stream 2.
fn sample() -> Group {
    let mut group = Group::new(GroupId(3));
    let [low, high] = HashRange::split_even(2)[..] else { unreachable!() };
    let shards = vec![spec(1, 0, low, 10), spec(1, 1, high, 10), spec(2, 0, HashRange::FULL, 10)];
    let at_ms = 10_000;
    group.apply(0, &GroupCommand::OpenShards(OpenShards { at_ms, shards, producers: vec![], only_producer: None }));
    let to = [shard_id(1, 0), shard_id(2, 0), shard_id(1, 0), shard_id(1, 0)];
    group.apply(1, &append(11_000, &to));
    let seal = SealShard { at_ms: 12_000, shard: shard_id(2, 0), children: vec![1, 2] };
    group.apply(2, &GroupCommand::SealShard(seal));
    assert_eq!(group.check(), vec![]);
    group
}

#[test]
fn refusals_are_per_slice() {
    let mut group = sample();
    let to = [shard_id(9, 9), shard_id(1, 0), shard_id(2, 0)];
    let Applied::Appended(appended) = group.apply(3, &append(500, &to)) else { panic!("an append was applied") };
    assert_eq!(appended.time_ms, 12_000, "the stamped time was behind");
    let outcomes: Vec<_> = appended.slices.into_iter().map(|it| it.outcome).collect();
    assert_eq!(
        outcomes,
        [
            Ok(Placed { first: Offset(3), count: 1, time_ms: 12_000 }),
            Err(Refused::Closed { shard: shard_id(2, 0), last: Some(Offset(0)), children: vec![1, 2] }),
            Err(Refused::NoSuchShard { shard: shard_id(9, 9) }),
        ]
    );
}

/// A producer once heard that nothing was stored, because another run had begun since; and it would have heard the same
/// because its own records had moved the shard's end.
#[test]
fn a_repetition_is_found_before_it_is_refused_for_another_reason() {
    let mut group = sample();
    let (shard, producer) = (shard_id(1, 1), ProducerName::parse("p").unwrap());
    let range = HashRange::split_even(2)[1];
    let numbered =
        Numbered { producer: producer.clone(), epoch: Epoch(5), first: 1, last: 1, range, digest: 7, bookmark: None };
    let call = append_on_terms(
        12_000,
        &[(shard, Terms { arrival_ms: None, next: Some(Offset(0)), numbered: Some(numbered) })],
    );
    let outcome = |applied| match applied {
        Applied::Appended(mut appended) => appended.slices.remove(0).outcome,
        other => panic!("{other:?}"),
    };
    assert!(outcome(group.apply(3, &call)).is_ok());
    let open = OpenProducer { at_ms: 12_000, stream: StreamId(1), producer, epoch: Epoch(6) };
    group.apply(4, &GroupCommand::OpenProducer(open));
    let again = outcome(group.apply(5, &call));
    assert!(matches!(again, Err(Refused::Producer(ProducerRefused::Repeated { newest: 1, .. }))), "{again:?}");
}

#[test]
fn a_trim_removes_exactly_the_records_below_its_offset() {
    let mut group = sample();
    let shards = vec![ShardTrim { shard: shard_id(1, 0), below: Offset(1) }];
    group.apply(3, &GroupCommand::Trim(Trim { at_ms: 12_000, through: None, shards }));
    assert_eq!(group.shard(shard_id(1, 0)).unwrap().trimmed, Offset(1));
}

/// A forgotten producer's retry would be stored twice.
#[test]
fn a_producer_is_remembered_for_a_day_however_far_the_groups_time_has_jumped() {
    const DAY_MS: u64 = 86_400_000;
    let mut group = sample();
    let (stream, producer) = (StreamId(1), ProducerName::parse("p").unwrap());
    let open = OpenProducer { at_ms: 12_000, stream, producer: producer.clone(), epoch: Epoch(6) };
    let trim = |at_ms| GroupCommand::Trim(Trim { at_ms, through: None, shards: vec![] });
    group.apply(3, &GroupCommand::OpenProducer(open));
    group.apply(4, &append(30 * DAY_MS, &[shard_id(1, 0)]));
    group.apply(5, &trim(12_000 + DAY_MS - 1));
    assert_eq!(group.producer_epoch(stream, &producer), Some(Epoch(6)));
    group.apply(6, &trim(12_000 + DAY_MS));
    assert_eq!(group.producer_epoch(stream, &producer), None);
}

#[test]
fn a_dropped_stream_stays_dropped_until_a_trim_much_later() {
    let mut group = sample();
    let drop = |at_ms| GroupCommand::DropStream(DropStream { at_ms, stream: StreamId(1) });
    let open = |at_ms| {
        let shards = vec![spec(1, 7, HashRange::FULL, 20)];
        GroupCommand::OpenShards(OpenShards { at_ms, shards, producers: vec![], only_producer: None })
    };
    let trim = |at_ms| GroupCommand::Trim(Trim { at_ms, through: None, shards: vec![] });
    let shard = shard_id(1, 7);
    let refused = Applied::Opened(Err(OpenRefused::StreamDropped { shard }));
    let gone = vec![shard_id(1, 0), shard_id(1, 1)];
    assert_eq!(group.apply(3, &drop(20_000)), Applied::Dropped(gone));
    assert_eq!(group.apply(4, &open(20_000)), refused);
    group.apply(5, &trim(20_000 + DROPPED_MS - 1));
    assert_eq!(group.apply(6, &open(20_000)), refused);
    group.apply(7, &trim(20_000 + DROPPED_MS));
    let opened = Applied::Opened(Ok(vec![shard]));
    assert_eq!(group.apply(8, &open(20_000)), opened);
}

#[test]
fn a_child_waits_for_its_parent_to_be_sealed() {
    let mut group = sample();
    let open = |created_s| {
        let mut child = spec(1, 2, HashRange::split_even(4)[0], created_s);
        child.parents = [Some(0), None];
        GroupCommand::OpenShards(OpenShards { at_ms: 0, shards: vec![child], producers: vec![], only_producer: None })
    };
    let (shard, parent) = (shard_id(1, 2), shard_id(1, 0));
    let refused = Applied::Opened(Err(OpenRefused::ParentOpen { shard, parent }));
    assert_eq!(group.apply(3, &open(11)), refused);
    let seal = SealShard { at_ms: 0, shard: parent, children: vec![2, 3] };
    let sealed = Sealed { last: Some(Offset(2)), at_ms: 12_000, producers: vec![] };
    let applied = group.apply(4, &GroupCommand::SealShard(seal));
    assert_eq!(applied, Applied::Sealed(Ok(sealed)));
    let refused = Applied::Opened(Err(OpenRefused::NotAfterParent { shard, parent }));
    assert_eq!(group.apply(5, &open(10)), refused);
    let opened = Applied::Opened(Ok(vec![shard]));
    assert_eq!(group.apply(6, &open(11)), opened);
}

#[test]
fn an_open_shard_admits_its_range_only() {
    let group = sample();
    let low = group.shard(shard_id(1, 0)).unwrap();
    assert_eq!(low.admits(HashKey(0)), Ok(()));
    let refused = low.admits(HashKey::MAX).unwrap_err();
    assert!(matches!(refused, Refused::WrongRange { .. }));
    let closed = group.shard(shard_id(2, 0)).unwrap();
    let refused = closed.admits(HashKey(0)).unwrap_err();
    assert!(matches!(refused, Refused::Closed { .. }));
}

#[test]
fn a_number_is_a_place_of_its_shard() {
    let mut group = sample();
    let id = shard_id(1, 0);
    let trim = Trim { at_ms: 0, through: Some(1), shards: vec![ShardTrim { shard: id, below: Offset(1) }] };
    group.apply(3, &GroupCommand::Trim(trim));
    let shard = group.shard(id).unwrap();
    let number = |offset| shard.sequence_number(Offset(offset), 11_000);
    assert_eq!(shard.place(&number(2)), Ok(Offset(2)));
    assert_eq!(shard.place(&number(0)), Ok(Offset(0)), "trimmed or not");
    assert_eq!(shard.after(&number(2)), Ok(Offset(3)));
    assert_eq!(shard.place(&number(3)).unwrap_err().why, WrongSequenceWhy::NotYet);
    let beginning = SequenceNumber::beginning(shard.created_s, 0);
    assert!(beginning < number(0) && beginning.is_beginning() && !number(0).is_beginning());
    assert_eq!(shard.place(&beginning), Ok(Offset(0)));
    assert_eq!(shard.after(&beginning), Ok(Offset(0)), "the first record is not skipped");
    let other = group.shard(shard_id(1, 1)).unwrap();
    assert_eq!(other.place(&number(2)).unwrap_err().why, WrongSequenceWhy::Elsewhere);
    let earlier = SequenceNumber { created_s: shard.created_s - 1, ..number(2) };
    assert_eq!(shard.place(&earlier).unwrap_err().why, WrongSequenceWhy::OtherStream);

    let ending = SequenceNumber::ending(shard.created_s, 0, 12);
    assert!(ending > number(u64::MAX >> 2) && ending.is_ending() && !number(2).is_ending());
    assert_eq!(shard.place(&ending).unwrap_err().why, WrongSequenceWhy::NotYet, "it is open");
    let closed = group.shard(shard_id(2, 0)).unwrap();
    let ending = SequenceNumber::ending(closed.created_s, 0, 12);
    assert_eq!(closed.place(&ending), Ok(closed.next));
    assert_eq!(closed.after(&ending).unwrap_err().why, WrongSequenceWhy::Ending);
    if let Some(last) = closed.last() {
        assert_eq!(closed.after(&closed.sequence_number(last, 11_000)), Ok(closed.next), "where a consumer was");
    }
}

#[test]
#[should_panic(expected = "entry 2 came after Some(2)")]
fn an_entry_out_of_order_is_our_bug() {
    sample().pass(2);
}

#[test]
fn golden_checkpoint() {
    let bytes = sample().encode();
    let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(hex, format!("03{}0000", &GOLDEN_1[2..]), "a format is for ever: take a new version");
}

fn raised(mut group: Group) -> Group {
    let index = group.applied().unwrap() + 1;
    assert_eq!(group.apply(index, &set_level(Level::SECTIONS)), Applied::LevelSet);
    group
}

#[test]
fn golden_sections() {
    let mut group = raised(sample());
    let settings =
        SetSettings { stream: StreamId(2), revision: 7, retention_ms: 1, limits: Limits::DEFAULT, only_producer: None };
    group.apply(4, &GroupCommand::SetSettings(settings));
    group.apply(5, &GroupCommand::DropStream(DropStream { at_ms: 0, stream: StreamId(9) }));
    let hex: String = group.encode().iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(hex, GOLDEN_SECTIONS, "a format is for ever: take a new version of the section");
    assert_eq!(Group::decode(&group.encode()).unwrap(), group);
    // The output of a newer version.
    let bytes = [&group.encode()[..], &[200, 1, 0, 0, 0, 0]].concat();
    assert_eq!(Group::decode(&bytes), Err(DecodeError::UnknownSection { found: 200 }));
    assert_eq!(Group::decode(&[4]), Err(DecodeError::Malformed { bytes: 0 }), "every group has an id");
}

const GOLDEN_SECTIONS: &str = "\
    04010107000000030105e05d00020201a7000000030100010000ffffffffffffffffffffffffffffffffffff010a00000003\
    00f8552601808040e80780808001058080400101010180808080808080808080808080808080808002ffffffffffffffffff\
    ffffffffffffffffff030a0000000000904e0001808040e80780808001058080400200020000ffffffffffffffffffffffff\
    ffffffffffff030a0000010100e05d0201020100f8550c01808040e80780808001058080400301050000000109e05d000401\
    03000000010207";

#[test]
fn a_level_never_goes_down() {
    let mut group = raised(sample());
    let before = group.clone();
    assert_eq!(group.apply(4, &set_level(Level::FIRST)), Applied::LevelSet, "it comes late");
    assert_eq!((group.level(), before.level()), (Level::SECTIONS, Level::SECTIONS));
}

#[test]
fn checkpoints_of_older_versions_are_read() {
    let byte = |at: usize| u8::from_str_radix(&GOLDEN_1[at..at + 2], 16).unwrap();
    let bytes: Vec<u8> = (0..GOLDEN_1.len()).step_by(2).map(byte).collect();
    assert_eq!(Group::decode(&bytes).unwrap(), sample());
    let version_2 = [&[2], &bytes[1..], &[0]].concat();
    assert_eq!(Group::decode(&version_2).unwrap(), sample());
    let version_3 = [&[3], &bytes[1..], &[0; 2]].concat();
    assert_eq!(Group::decode(&version_3).unwrap(), sample());
}

#[test]
fn a_forgotten_shard_is_gone_and_does_not_come_back() {
    let mut group = sample();
    let mut index = group.applied().unwrap();
    let mut apply = |group: &mut Group, command| {
        index += 1;
        let applied = group.apply(index, &command);
        assert_eq!(group.check(), vec![]);
        applied
    };
    let (closed, open): (Vec<Shard>, Vec<Shard>) = group.shards().cloned().partition(|shard| !shard.is_open());
    let (closed, open) = (closed[0].clone(), open[0].clone());
    let forget = |at_ms, ids: &[ShardId]| GroupCommand::ForgetShards(ForgetShards { at_ms, shards: ids.to_vec() });
    let both = [closed.id, open.id];
    assert_eq!(apply(&mut group, forget(0, &both)), Applied::Dropped(vec![closed.id]), "an open one stays");
    assert_eq!(apply(&mut group, forget(0, &both)), Applied::Dropped(vec![]), "repeated");
    assert!(group.shard(closed.id).is_none() && group.shard(open.id).is_some());

    // A delayed OpenShards.
    let (id, range, created_s, parents) = (closed.id, closed.range, closed.created_s, closed.parents);
    let spec = ShardSpec { id, range, created_s, parents, retention_ms: 1, limits: Limits::DEFAULT };
    let late =
        GroupCommand::OpenShards(OpenShards { at_ms: 0, shards: vec![spec], producers: vec![], only_producer: None });
    assert_eq!(apply(&mut group, late.clone()), Applied::Opened(Err(OpenRefused::Forgotten { shard: id })));
    let now_ms = group.last_time_ms();
    let trim = |at_ms| GroupCommand::Trim(Trim { at_ms, through: None, shards: vec![] });
    apply(&mut group, trim(now_ms + DROPPED_MS - 1));
    assert!(group.gone.shards.contains_key(&id));
    apply(&mut group, trim(now_ms + DROPPED_MS));
    assert!(group.gone.shards.is_empty(), "nothing is remembered for ever");
}

#[test]
fn settings_that_come_late_change_nothing() {
    let mut group = sample();
    let stream = group.shards().next().unwrap().id.stream;
    let mut index = group.applied().unwrap();
    let mut set = |group: &mut Group, revision, retention_ms| {
        index += 1;
        let limits = Limits::DEFAULT;
        let applied = group.apply(
            index,
            &GroupCommand::SetSettings(SetSettings { stream, revision, retention_ms, limits, only_producer: None }),
        );
        let Applied::SettingsSet { shards } = applied else { panic!("{applied:?}") };
        (shards, group.shards_of(stream).next().unwrap().retention_ms)
    };
    let all = group.shards_of(stream).count();
    assert_eq!(set(&mut group, 7, 70), (all, 70));
    assert_eq!(set(&mut group, 7, 71), (0, 70), "repeated");
    assert_eq!(set(&mut group, 6, 60), (0, 70), "of a leader that was");
    assert_eq!(set(&mut group, 8, 80), (all, 80));
    group = Group::decode(&group.encode()).unwrap();
    assert_eq!(set(&mut group, 6, 60), (0, 80), "after a restart");
}

const GOLDEN_1: &str = "\
    01030102e05d00030100010000ffffffffffffffffffffffffffffffffffff010a0000000300f85526018080\
    40e80780808001058080400101010180808080808080808080808080808080808002ffffffffffffffffffff\
    ffffffffffffffff030a0000000000904e0001808040e80780808001058080400200020000ffffffffffffff\
    ffffffffffffffffffffff030a0000010100e05d0201020100f8550c01808040e807808080010580804000";

/// Exhaustive, so that nobody can add a violation without a state that shows it.
fn kind(violation: &Violation) -> usize {
    match violation {
        Violation::WrongKey { .. } => 0,
        Violation::TrimmedBeyondNext { .. } => 1,
        Violation::ClosedMoved { .. } => 2,
        Violation::TimeAhead { .. } => 3,
        Violation::CreatedBeyondMax { .. } => 4,
        Violation::Overlap { .. } => 5,
        Violation::ParentOpen { .. } => 6,
        Violation::NotAfterParent { .. } => 7,
        Violation::WrongChildren { .. } => 8,
        Violation::DroppedStreamHasShards { .. } => 9,
        Violation::TrimmedBeyondApplied { .. } => 10,
        Violation::DroppedStreamHasSettings { .. } => 11,
        Violation::Table(_) => 12,
        Violation::Producers(_) => 13,
        Violation::Consumers(_) => 14,
        Violation::BrokenChain { .. } => 15,
        Violation::LeftAndStayed { .. } => 16,
        Violation::StraySlot(_) => 17,
        Violation::BrokenTier { .. } => 18,
    }
}

#[test]
fn every_rule_can_be_seen_broken() {
    fn shard(group: &mut Group, stream: u32, index: u32) -> &mut Shard {
        group.shards.by_id.get_mut(&shard_id(stream, index)).unwrap()
    }
    let corruptions: [fn(&mut Group); 20] = [
        |g| g.tier.streams.entry(StreamId(1)).or_default().objects = vec![Default::default(); 2],
        |g| {
            let (name, change) =
                (ConsumerName::parse("c").unwrap(), Change::Create { at_ms: 0, start: Start::Horizon });
            g.apply_next(&GroupCommand::Migration(MigrationCommand {
                id: 1,
                slots: SlotSet::default(),
                step: MigrationStep::Reset,
            }));
            g.consumers.apply(&ConsumerGroupCommand { stream: StreamId(1), name, change }).unwrap();
        },
        |g| drop(g.extents.chains.insert(shard_id(1, 0), Vec::new())),
        |g| g.extents.tombstones.extend([(shard_id(1, 0), 0)]),
        |g| shard(g, 1, 0).id = shard_id(1, 4),
        |g| shard(g, 1, 0).trimmed = Offset(4),
        |g| shard(g, 2, 0).next = Offset(4),
        |g| shard(g, 1, 0).last_time_ms = 12_001,
        |g| g.head.last_time_ms = TIME_MS_MAX + 1,
        |g| shard(g, 1, 0).created_s = SECOND_MAX + 1,
        |g| shard(g, 1, 0).range = HashRange::FULL,
        |g| {
            shard(g, 1, 1).parents = [None, Some(0)];
            shard(g, 1, 1).created_s += 1;
        },
        |g| {
            shard(g, 1, 1).parents = [Some(0), None];
            shard(g, 1, 0).state = ShardState::Closed { last: Some(Offset(2)), at_ms: 0, children: vec![1] };
        },
        |g| shard(g, 2, 0).state = ShardState::Closed { last: Some(Offset(0)), at_ms: 0, children: vec![0] },
        |g| {
            g.gone.streams.insert(StreamId(1), 0);
        },
        |g| g.head.trimmed_through = Some(2),
        |g| {
            g.gone.streams.insert(StreamId(9), 0);
            g.settings.revisions.insert(StreamId(9), 1);
        },
        |g| g.tables = Tables::broken(),
        |g| g.producers = Producers::broken(),
        |g| {
            let name = ConsumerName::parse("c").unwrap();
            let member = MemberName::parse("m").unwrap();
            let of = |change| ConsumerGroupCommand { stream: StreamId(1), name: name.clone(), change };
            g.consumers.apply(&of(Change::Create { at_ms: 0, start: Start::Horizon })).unwrap();
            let given = vec![Given { shard: 0, epoch: 0, to: member.clone() }];
            g.consumers.apply(&of(Change::Assign { given, forgotten: vec![] })).unwrap();
            g.consumers.spoil();
        },
    ];
    let mut seen = BTreeSet::new();
    for (nth, corrupt) in corruptions.iter().enumerate() {
        let mut group = sample();
        corrupt(&mut group);
        let found = group.check();
        assert_eq!(found.len(), 1, "corruption {nth}: {found:?}");
        assert!(!found[0].to_string().is_empty());
        seen.insert(kind(&found[0]));
    }
    assert_eq!(seen, (0..=18).collect());
}

/// A slice whose producer numbers its only record, and one without terms.
fn slice_of(shard: ShardId, producer: Option<(&str, u64)>) -> GroupCommand {
    let numbered = producer.map(|(name, number)| Numbered {
        producer: ProducerName::parse(name).unwrap(),
        epoch: Epoch(1),
        first: number,
        last: number,
        range: HashRange::FULL,
        digest: 7,
        bookmark: None,
    });
    append_on_terms(1, &[(shard, Terms { arrival_ms: None, next: None, numbered })])
}

#[test]
fn a_stream_with_an_only_producer_takes_nobody_elses_records() {
    let (mut group, stream, shard) = (Group::new(GroupId(3)), StreamId(1), shard_id(1, 0));
    let mut index = 0;
    let mut apply = |command: &GroupCommand| {
        index += 1;
        group.apply(index, command)
    };
    let only_producer = ProducerName::parse("billing").ok();
    let shards = vec![spec(1, 0, HashRange::FULL, 1)];
    apply(&GroupCommand::OpenShards(OpenShards { at_ms: 1, shards, producers: vec![], only_producer: None }));
    let outcome = |apply: &mut dyn FnMut(&GroupCommand) -> Applied, producer| {
        let Applied::Appended(done) = apply(&slice_of(shard, producer)) else { panic!() };
        done.slices[0].outcome.clone().map(|placed| placed.first.0)
    };
    assert_eq!(outcome(&mut apply, Some(("other", 1))), Ok(0));
    let settings = |revision, only_producer| {
        let (retention_ms, limits) = (1, Limits::DEFAULT);
        GroupCommand::SetSettings(SetSettings { stream, revision, retention_ms, limits, only_producer })
    };
    apply(&settings(2, only_producer.clone()));
    apply(&settings(1, None)); // a command of a former leader of the catalog
    let not_the_only = Refused::Producer(ProducerRefused::NotTheOnly { only: only_producer.clone().unwrap() });
    assert_eq!(outcome(&mut apply, None), Err(not_the_only.clone()));
    assert_eq!(outcome(&mut apply, Some(("other", 2))), Err(not_the_only));
    let repeated = outcome(&mut apply, Some(("other", 1)));
    assert!(matches!(repeated, Err(Refused::Producer(ProducerRefused::Repeated { .. }))), "it is there: {repeated:?}");
    assert_eq!(outcome(&mut apply, Some(("billing", 1))), Ok(1));
    let open = |name: &str| {
        let producer = ProducerName::parse(name).unwrap();
        GroupCommand::OpenProducer(OpenProducer { at_ms: 1, stream, producer, epoch: Epoch(9) })
    };
    assert!(matches!(apply(&open("other")), Applied::ProducerOpened(Err(ProducerRefused::NotTheOnly { .. }))));
    assert!(matches!(apply(&open("billing")), Applied::ProducerOpened(Ok(_))));
    apply(&settings(3, None));
    assert_eq!(outcome(&mut apply, None), Ok(2));
}
