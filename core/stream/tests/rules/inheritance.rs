//! Producers' numbers follow their keys through splits, merges, moves and the upgrade to level 15, and don't multiply.

use std::collections::BTreeMap;

use braid_stream::command::*;
use braid_stream::extent::{ExtentCommand, ExtentsChanged, HandOver, OpenExtents, SealExtents};
use braid_stream::limits::{PRODUCER_MS, PRODUCERS_MAX};
use braid_stream::producer::pieces::{ExportProducers, PIECE_ENTRIES, StageProducers, Successor, fit_one_piece};
use braid_stream::producer::{Inherited, ProducerRefused};
use braid_stream::*;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::extents::{numbered, producer};

const STREAM: StreamId = StreamId(1);
const RETENTION_MS: u64 = 7 * PRODUCER_MS;

/// One stream in three groups.
struct World {
    groups: Vec<Group>,
    /// The open shards in the order of their keys, each with its group.
    open: Vec<(ShardSpec, usize)>,
    /// Gives out shard indexes, revisions, times and record numbers.
    counter: u32,
}

impl World {
    fn new(level: Level) -> World {
        let groups = (1..=3).map(|id| Group::new(GroupId(id))).collect();
        let mut world = World { groups, open: Vec::new(), counter: 0 };
        (0..3).for_each(|group| world.raise(group, level));
        let first = world.spec(HashRange::FULL, [None; 2]);
        world.open_shard(0, first, Vec::new());
        world
    }

    fn tick(&mut self) -> u64 {
        self.counter += 1;
        self.counter.into()
    }

    fn raise(&mut self, group: usize, level: Level) {
        self.groups[group].apply_next(&GroupCommand::SetLevel(SetLevel { level }));
    }

    fn restart(&mut self) {
        for group in &mut self.groups {
            assert_eq!(group.check(), []);
            *group = Group::decode(&group.encode()).unwrap();
        }
    }

    fn trim(&mut self, group: usize, at_ms: u64) {
        self.groups[group].apply_next(&GroupCommand::Trim(Trim { at_ms, through: None, shards: vec![] }));
    }

    fn entries(&self) -> Vec<usize> {
        self.groups.iter().map(|group| group.producer_entries(STREAM)).collect()
    }

    fn spec(&mut self, range: HashRange, parents: [Option<u32>; 2]) -> ShardSpec {
        let created_s = self.tick();
        let id = ShardId { stream: STREAM, index: self.counter };
        ShardSpec { id, range, created_s, parents, retention_ms: RETENTION_MS, limits: Limits::DEFAULT }
    }

    fn open_shard(&mut self, group: usize, spec: ShardSpec, producers: Vec<Inherited>) {
        let open = OpenShards { at_ms: 0, shards: vec![spec.clone()], producers, only_producer: None };
        assert_eq!(self.groups[group].apply_next(&GroupCommand::OpenShards(open)), Applied::Opened(Ok(vec![spec.id])));
        self.open.push((spec, group));
        self.open.sort_by_key(|(spec, _)| spec.range);
    }

    fn home(&self, key: HashKey) -> (ShardSpec, usize) {
        self.open.iter().find(|(spec, _)| spec.range.contains(key)).unwrap().clone()
    }

    /// Returns the record's number.
    fn write(&mut self, name: &str, range: HashRange) -> u64 {
        let (spec, group) = self.home(range.start());
        let number = self.tick();
        let mut terms = numbered(name, 1, number);
        terms.numbered.as_mut().unwrap().range = range;
        let record = Record::new(PartitionKey::parse("k").unwrap(), "x");
        let mut batch = BatchBuilder::new(number);
        batch.push_slice(spec.id, &terms, [record]);
        let applied = self.groups[group].apply_next(&GroupCommand::decode(batch.finish().payload).unwrap());
        assert!(matches!(&applied, Applied::Appended(appended) if appended.slices[0].outcome.is_ok()), "{applied:?}");
        number
    }

    fn newest(&self, name: &str, key: HashKey) -> Option<u64> {
        let (spec, group) = self.home(key);
        let areas = self.groups[group].producer_areas(spec.id, &producer(name));
        areas.iter().find(|area| area.range.contains(key)).map(|area| area.newest.last)
    }

    fn extents(&mut self, group: usize, command: ExtentCommand) -> ExtentsChanged {
        let Applied::Extents(changed) = self.groups[group].apply_next(&GroupCommand::Extents(command)) else {
            panic!()
        };
        changed.unwrap()
    }

    fn has_pieces(&self, groups: [usize; 2]) -> bool {
        groups.iter().all(|&group| self.groups[group].level() >= Level::PROOFS)
    }

    /// Stages all pieces, and returns their commands.
    fn copy(
        &mut self,
        [source, target]: [usize; 2],
        shards: &[u32],
        first: &ShardSpec,
        revision: Option<u64>,
    ) -> Vec<ExtentCommand> {
        let successor = Successor { shard: first.id, created_s: first.created_s };
        let mut export = ExportProducers { stream: STREAM, shards: shards.to_vec(), from: None };
        let mut commands = Vec::new();
        while commands.is_empty() || export.from.is_some() {
            let ExtentsChanged::Exported(piece) = self.extents(source, ExtentCommand::ExportProducers(export.clone()))
            else {
                panic!()
            };
            assert!(fit_one_piece(&piece.producers));
            let stage =
                ExtentCommand::StageProducers(StageProducers { successor, revision, producers: piece.producers });
            self.extents(target, stage.clone());
            commands.push(stage);
            export.from = piece.next;
        }
        commands
    }

    /// Seals the parents anew for each child, as after a change of the catalog's leader.
    fn reshard(&mut self, parents: std::ops::Range<usize>, children: &[(HashRange, usize)], in_pieces: bool) {
        let parents: Vec<_> = self.open.drain(parents).collect();
        let indexes = [0, 1].map(|nth| parents.get(nth).map(|(spec, _)| spec.id.index));
        let specs: Vec<_> = children.iter().map(|&(range, group)| (self.spec(range, indexes), group)).collect();
        for (child, target) in specs.clone() {
            let mut carried = Vec::new();
            for (parent, source) in parents.clone() {
                let children = specs.iter().map(|(spec, _)| spec.id.index).collect();
                let seal = GroupCommand::SealShard(SealShard { at_ms: 0, shard: parent.id, children });
                let Applied::Sealed(Ok(sealed)) = self.groups[source].apply_next(&seal) else { panic!() };
                if !in_pieces || !self.has_pieces([source, target]) {
                    carried.extend(sealed.producers);
                } else if source != target {
                    self.copy([source, target], &[parent.id.index], &child, None);
                }
            }
            self.open_shard(target, child, carried);
        }
    }

    fn split(&mut self, nth: usize, groups: [usize; 2], in_pieces: bool) {
        let range = self.open[nth].0.range;
        let lower = HashRange::new(range.start(), HashKey(range.middle().0 - 1)).unwrap();
        let upper = HashRange::new(range.middle(), range.end()).unwrap();
        self.reshard(nth..nth + 1, &[(lower, groups[0]), (upper, groups[1])], in_pieces);
    }

    fn merge(&mut self, nth: usize, group: usize, in_pieces: bool) {
        if let [(lower, _), (upper, _), ..] = &self.open[nth..] {
            let range = HashRange::new(lower.range.start(), upper.range.end()).unwrap();
            self.reshard(nth..nth + 2, &[(range, group)], in_pieces);
        }
    }

    fn scale(&mut self, shards: usize, groups: [usize; 2]) {
        while self.open.len() < shards {
            (0..self.open.len()).rev().for_each(|nth| self.split(nth, groups, false));
        }
    }

    /// Begins to move every `step`th open shard of the group.
    fn begin_move(&mut self, source: usize, step: usize) -> SealExtents {
        let own = self.open.iter().filter(|(_, group)| *group == source);
        let shards = own.step_by(step).map(|(spec, _)| spec.id.index).collect();
        let seal = SealExtents { at_ms: 0, stream: STREAM, revision: self.tick(), shards };
        self.seal(source, &seal);
        seal
    }

    fn seal(&mut self, source: usize, seal: &SealExtents) -> HandOver {
        let ExtentsChanged::Sealed { hand_over, .. } = self.extents(source, ExtentCommand::Seal(seal.clone())) else {
            panic!()
        };
        hand_over
    }

    fn end_move(&mut self, hop: [usize; 2], seal: &SealExtents, in_pieces: bool) {
        let mut hand_over = self.seal(hop[0], seal);
        if in_pieces && self.has_pieces(hop) {
            hand_over.producers.clear();
            let (first, _) = self.home(hand_over.shards[0].shard.range.start());
            self.copy(hop, &seal.shards, &first, Some(seal.revision));
        }
        self.arrive(hop[1], seal, hand_over);
    }

    fn arrive(&mut self, target: usize, seal: &SealExtents, hand_over: HandOver) {
        let settings = SetSettings {
            stream: STREAM,
            revision: seal.revision,
            retention_ms: RETENTION_MS,
            limits: Limits::DEFAULT,
            only_producer: None,
        };
        self.extents(target, ExtentCommand::Open(OpenExtents { at_ms: 0, settings, hand_over }));
        for (_, group) in self.open.iter_mut().filter(|(spec, _)| seal.shards.contains(&spec.id.index)) {
            *group = target;
        }
    }

    /// Tells the group that its departed shards had arrived at `revision`.
    fn confirm(&mut self, group: usize, revision: u64) {
        let departed = self.groups[group].departed();
        let horizons = departed.map(|moved| ShardTrim { shard: moved.shard.id, below: Offset::ZERO }).collect();
        self.extents(group, ExtentCommand::Trim { revision, horizons });
    }

    fn forget_closed(&mut self, group: usize) {
        let shards = self.groups[group].shards().map(|shard| shard.id).collect();
        self.groups[group].apply_next(&GroupCommand::ForgetShards(ForgetShards { at_ms: 0, shards }));
    }
}

#[test]
fn scaling_adds_no_entries_even_if_groups_get_every_second_shard_and_have_older_numbers() {
    let mut world = World::new(Level::PROOFS);
    for _ in 0..2 {
        let number = world.write("p", HashRange::FULL);
        world.scale(64, [0, 0]);
        world.scale(128, [0, 1]);
        assert_eq!(world.newest("p", HashKey::MAX), Some(number));
        // The second time, group 1 has an older number for the keys before its first shard.
        assert!(matches!(world.entries()[..], [2, 2 | 3, 0]), "{:?}", world.entries());
        while world.open.len() > 1 {
            world.merge(0, 0, false);
        }
    }
    world.forget_closed(1);
    assert_eq!(world.entries(), [2, 0, 0]);
}

#[test]
fn a_move_that_was_sealed_before_level_15_shrinks_and_ends_after_it() {
    let mut world = World::new(Level::SOURCES);
    let number = world.write("p", HashRange::FULL);
    world.scale(128, [0, 0]);
    assert_eq!(world.entries(), [256, 0, 0]);
    let seal = world.begin_move(0, 1);
    assert_eq!(world.seal(0, &seal).all_producers().count(), 129);
    world.trim(0, 2 * RETENTION_MS);

    (0..3).for_each(|group| world.raise(group, Level::PROOFS));
    assert_eq!(world.seal(0, &seal).all_producers().count(), 1);
    world.end_move([0, 1], &seal, false);
    world.confirm(0, seal.revision);
    assert_eq!(world.entries(), [0, 2, 0]);
    assert_eq!(world.newest("p", HashKey::MAX), Some(number));
}

#[test]
fn pieces_survive_repetitions_restarts_and_trims_and_late_ones_leave_nothing() {
    let mut world = World::new(Level::PROOFS);
    for (nth, range) in HashRange::split_even(PIECE_ENTRIES as u32 + 1).into_iter().enumerate() {
        world.write("many-areas", range);
        world.write(&format!("p{nth}"), range);
    }
    let shard = world.open[0].0.clone();
    let known = world.groups[0].producers_of(shard.id);
    let seal = world.begin_move(0, 1);
    world.trim(0, 2 * PRODUCER_MS);
    let pieces = world.copy([0, 1], &seal.shards, &shard, Some(seal.revision));
    assert_eq!(pieces.len(), 4);
    world.extents(1, pieces[0].clone());
    world.trim(1, 2 * PRODUCER_MS);
    world.restart();
    let hand_over = HandOver { producers: Vec::new(), ..world.seal(0, &seal) };
    world.arrive(1, &seal, hand_over);
    assert!(world.groups[1].producers_of(shard.id) == known);

    let assert_ignored = |group: &mut Group| {
        let mut untouched = group.clone();
        group.apply_next(&GroupCommand::Extents(pieces[0].clone()));
        untouched.pass(group.applied().unwrap());
        assert!(*group == untouched);
    };
    assert_ignored(&mut world.groups[1]);
    world.begin_move(1, 1);
    assert_ignored(&mut world.groups[1]);
}

fn stage(successor: &ShardSpec, epoch: u64, last_ms: u64) -> GroupCommand {
    let producers = vec![Inherited { producer: producer("p"), epoch: Epoch(epoch), last_ms, areas: Vec::new() }];
    let successor = Successor { shard: successor.id, created_s: successor.created_s };
    GroupCommand::Extents(ExtentCommand::StageProducers(StageProducers { successor, revision: None, producers }))
}

#[test]
fn a_successor_gets_the_highest_epoch_and_the_latest_time_of_all_pieces() {
    let mut world = World::new(Level::PROOFS);
    let child = world.spec(HashRange::FULL, [None; 2]);
    for (epoch, last_ms) in [(2, 20), (5, 50), (3, 30)] {
        world.groups[1].apply_next(&stage(&child, epoch, last_ms));
    }
    world.open_shard(1, child.clone(), Vec::new());
    let [known] = &world.groups[1].producers_of(child.id)[..] else { panic!() };
    assert_eq!((known.epoch, known.last_ms), (Epoch(5), 50));
}

#[test]
fn a_dropped_stream_leaves_no_producers_and_no_pieces() {
    let mut world = World::new(Level::PROOFS);
    world.write("p", HashRange::FULL);
    let child = world.spec(HashRange::FULL, [None; 2]);
    let drop_stream = GroupCommand::DropStream(DropStream { at_ms: 0, stream: STREAM });
    let mut staged = world.groups[0].clone();
    let mut unstaged = staged.clone();
    for command in [stage(&child, 1, 1), drop_stream.clone(), stage(&child, 1, 1)] {
        staged.apply_next(&command);
        unstaged.apply_next(&drop_stream);
    }
    assert_eq!(staged.producer_entries(STREAM), 0);
    assert!(staged == unstaged);
}

#[test]
fn a_splits_late_piece_for_a_shard_that_has_left_is_refused() {
    let mut world = World::new(Level::PROOFS);
    world.begin_move(0, 1);
    let late = stage(&world.open[0].0, 1, 1);
    assert!(matches!(world.groups[0].apply_next(&late), Applied::Extents(Err(_))));
}

#[test]
fn level_15_joins_the_copies_of_a_number() {
    let mut world = World::new(Level::SOURCES);
    world.write("p", HashRange::FULL);
    world.scale(4, [0, 0]);
    world.raise(0, Level::PROOFS);
    assert_eq!(world.entries(), [2, 0, 0]);
}

#[test]
fn a_shards_numbers_go_once_it_has_arrived_elsewhere() {
    let mut world = World::new(Level::PROOFS);
    world.scale(2, [0, 0]);
    for nth in 0..2 {
        world.write("p", world.open[nth].0.range);
    }
    let seal = world.begin_move(0, 2);
    world.end_move([0, 1], &seal, false);
    assert_eq!(world.entries(), [3, 2, 0]);
    world.confirm(0, seal.revision);
    assert_eq!(world.entries(), [2, 2, 0]);
}

#[test]
fn numbers_on_their_way_stay_for_the_longest_retention_of_their_shards() {
    let mut world = World::new(Level::PROOFS);
    world.write("p", HashRange::FULL);
    world.scale(2, [0, 0]);
    world.forget_closed(0);
    world.begin_move(0, 2);
    let longer = SetSettings {
        stream: STREAM,
        revision: world.tick(),
        retention_ms: 3 * RETENTION_MS,
        limits: Limits::DEFAULT,
        only_producer: None,
    };
    world.groups[0].apply_next(&GroupCommand::SetSettings(longer));
    world.begin_move(0, 1);
    assert_eq!([2, 4].map(|times| world.groups[0].has_expired_producers(times * RETENTION_MS)), [false, true]);
}

#[test]
fn below_level_15_one_command_forgets_the_numbers_of_several_streams() {
    let mut world = World::new(Level::SOURCES);
    world.write("p", HashRange::FULL);
    let own = world.open[0].0.clone();
    let other = ShardSpec { id: ShardId { stream: StreamId(2), ..own.id }, ..own.clone() };
    world.open_shard(0, other.clone(), world.groups[0].producers_of(own.id));
    for shard in [own.id, other.id] {
        let seal = SealShard { at_ms: 0, shard, children: vec![shard.index + 1] };
        world.groups[0].apply_next(&GroupCommand::SealShard(seal));
    }
    world.forget_closed(0);
    assert_eq!([own, other].map(|spec| world.groups[0].producer_entries(spec.id.stream)), [1, 1]);
}

/// The producer may have started again with lower numbers.
#[test]
fn a_shard_that_returns_does_not_get_numbers_back_that_it_has_forgotten() {
    let mut world = World::new(Level::PROOFS);
    world.write("p", HashRange::FULL);
    for hop in [[0, 1], [1, 0]] {
        let seal = world.begin_move(hop[0], 1);
        world.end_move(hop, &seal, false);
        world.trim(1, 2 * RETENTION_MS);
    }
    assert_eq!(world.newest("p", HashKey::MIN), None);
}

#[test]
fn a_stream_that_fills_a_group_leaves_another_one_its_share() {
    let mut world = World::new(Level::PROOFS);
    let other = StreamId(2);
    let spec = ShardSpec { id: ShardId { stream: other, index: 0 }, ..world.open[0].0 };
    world.open_shard(0, spec, Vec::new());
    for (stream, share) in [(STREAM, PRODUCERS_MAX), (other, PRODUCERS_MAX / 2)] {
        let refusal = (0..=PRODUCERS_MAX).find_map(|nth| {
            let open = OpenProducer { at_ms: 0, stream, producer: producer(&nth.to_string()), epoch: Epoch(1) };
            let Applied::ProducerOpened(opened) = world.groups[0].apply_next(&GroupCommand::OpenProducer(open)) else {
                panic!()
            };
            opened.err()
        });
        assert_eq!(refusal, Some(ProducerRefused::ShareUsed { entries: share, share, most: PRODUCERS_MAX }));
    }
}

proptest! {
    /// Each group reaches level 15 at another moment, also in the middle of a move.
    #[test]
    fn every_key_keeps_its_newest_number(steps in vec((0..12u8, 0..64usize, [0..3usize, 0..3usize], any::<bool>()), 1..80)) {
        let mut world = World::new(Level::SOURCES);
        let keys: Vec<HashKey> = HashRange::split_even(32).iter().map(HashRange::start).collect();
        let mut model = BTreeMap::new();
        for (kind, choice, groups @ [group, other], flag) in steps {
            let nth = choice % world.open.len();
            let (ShardSpec { range, .. }, home) = world.open[nth];
            match kind {
                0..=2 => {
                    let name = if flag { "p" } else { "q" };
                    let number = world.write(name, range);
                    model.extend(keys.iter().filter(|key| range.contains(**key)).map(|key| ((name, *key), number)));
                }
                3..=5 => world.split(nth, groups, flag),
                6 => world.merge(nth, group, flag),
                7..=9 if home != group => {
                    let seal = world.begin_move(home, 1 + choice % 2);
                    world.confirm(home, seal.revision - 1);
                    match kind {
                        7 => world.raise(other, Level::PROOFS),
                        8 => world.forget_closed(other),
                        _ => {}
                    }
                    world.end_move([home, group], &seal, flag);
                }
                10 => world.raise(group, Level::PROOFS),
                _ => world.confirm(group, world.counter.into()),
            }
            world.restart();
            for (name, key) in keys.iter().flat_map(|key| [("p", *key), ("q", *key)]) {
                prop_assert_eq!(world.newest(name, key), model.get(&(name, key)).copied());
            }
        }
    }
}
