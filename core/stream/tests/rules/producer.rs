//! Producers that number their records: whatever is lost on the way, and however shards are split and merged meanwhile,
//! each record is stored once, and a repeated call learns where.

use std::collections::BTreeMap;

use braid_stream::command::{GroupCommand, OpenProducer, OpenShards, SealShard};
use braid_stream::group::{Applied, Refused};
use braid_stream::producer::{Epoch, Inherited, ProducerRefused, Receipt, digest, plan};
use braid_stream::record::Stored;
use braid_stream::{
    BatchBuilder, Group, GroupId, HashKey, HashRange, Limits, Numbered, PartitionKey, ProducerName, Record,
    SequenceNumber, ShardId, ShardSpec, StreamId, Terms,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

const STREAM: StreamId = StreamId(1);

/// A stream whose shards are in three groups.
struct Cluster {
    groups: Vec<Group>,
    /// The open shards, each with its group.
    open: Vec<(ShardId, HashRange, usize)>,
    shards: u32,
    /// What each shard has at each offset.
    stored: BTreeMap<(u32, u64), Record>,
}

/// A call that is repeated until every record has its place.
struct Call {
    records: Vec<(u64, Record)>,
    places: Vec<Option<SequenceNumber>>,
}

impl Cluster {
    fn new() -> Cluster {
        let groups = (1..=3).map(|id| Group::new(GroupId(id))).collect();
        let mut cluster = Cluster { groups, open: Vec::new(), shards: 0, stored: BTreeMap::new() };
        cluster.open_shard(HashRange::FULL, [None, None], &[]);
        cluster
    }

    fn apply(&mut self, group: usize, command: &GroupCommand) -> Applied {
        let group = &mut self.groups[group];
        let index = group.applied().map_or(0, |last| last + 1);
        let applied = group.apply(index, command);
        assert_eq!(group.check(), vec![]);
        applied
    }

    fn open_shard(&mut self, range: HashRange, parents: [Option<u32>; 2], producers: &[Inherited]) {
        let (id, group) = (ShardId { stream: STREAM, index: self.shards }, self.shards as usize % 3);
        let created_s = u64::from(self.shards);
        let spec = ShardSpec { id, range, created_s, parents, retention_ms: 1, limits: Limits::DEFAULT };
        let command = OpenShards { at_ms: 1, shards: vec![spec], producers: producers.to_vec(), only_producer: None };
        // A leader of the catalog may repeat what another one did.
        for _ in 0..2 {
            let applied = self.apply(group, &GroupCommand::OpenShards(command.clone()));
            assert!(matches!(applied, Applied::Opened(Ok(_))), "{applied:?}");
        }
        self.shards += 1;
        self.open.push((id, range, group));
        self.open.sort_by_key(|(_, range, _)| *range);
    }

    /// Replaces shards that are next to each other: by one shard for each of `ranges`.
    fn replace(&mut self, nth: usize, count: usize, ranges: &[HashRange]) {
        let parents: Vec<_> = self.open.drain(nth..nth + count).collect();
        let children: Vec<u32> = (self.shards..).take(ranges.len()).collect();
        let mut legacy = Vec::new();
        for (shard, _, group) in &parents {
            let seal = SealShard { at_ms: 1, shard: *shard, children: children.clone() };
            let Applied::Sealed(Ok(sealed)) = self.apply(*group, &GroupCommand::SealShard(seal)) else { panic!() };
            legacy.extend(sealed.producers);
        }
        let index = |nth: usize| parents.get(nth).map(|(shard, _, _)| shard.index);
        ranges.iter().for_each(|range| self.open_shard(*range, [index(0), index(1)], &legacy));
    }

    fn split(&mut self, nth: usize) {
        let range = self.open[nth].1;
        let middle = range.middle();
        let half = |start, end| HashRange::new(start, end).unwrap();
        self.replace(nth, 1, &[half(range.start(), HashKey(middle.0 - 1)), half(middle, range.end())]);
    }

    fn merge(&mut self, nth: usize) {
        if nth + 1 < self.open.len() {
            let range = HashRange::new(self.open[nth].1.start(), self.open[nth + 1].1.end()).unwrap();
            self.replace(nth, 2, &[range]);
        }
    }

    /// Sends a call. Bit n of `arrives` and `answered`: whether shard n's part arrives, and whether its answer does.
    fn send(&mut self, producer: &ProducerName, epoch: Epoch, call: &mut Call, arrives: u8, answered: u8) {
        for (nth, (shard, range, group)) in self.open.clone().into_iter().enumerate() {
            if arrives >> (nth % 8) & 1 == 0 {
                continue;
            }
            let mine: Vec<usize> =
                (0..call.records.len()).filter(|&it| range.contains(call.records[it].1.hash_key())).collect();
            let places = self.put(producer, epoch, (shard, range, group), call, &mine);
            if answered >> (nth % 8) & 1 != 0 {
                places.into_iter().for_each(|(it, place)| call.places[it] = Some(place));
            }
        }
    }

    fn put(
        &mut self,
        producer: &ProducerName,
        epoch: Epoch,
        (shard, range, group): (ShardId, HashRange, usize),
        call: &Call,
        mine: &[usize],
    ) -> Vec<(usize, SequenceNumber)> {
        let hashes: Vec<_> = mine.iter().map(|&it| (call.records[it].0, call.records[it].1.hash_key())).collect();
        let plan = plan(&[range], &self.groups[group].producer_areas(shard, producer), &hashes).expect("in order");
        let all: Vec<(u64, &Record)> = call.records.iter().map(|(number, record)| (*number, record)).collect();
        let mut places = Vec::new();
        for (nth, receipt) in plan.stored {
            let found = receipt.find(&all).expect("the call is the same");
            places.extend(found.into_iter().filter(|(it, _)| *it == mine[nth]));
        }
        for (range, slice) in plan.slices {
            let records: Vec<&(u64, Record)> = slice.iter().map(|&nth| &call.records[mine[nth]]).collect();
            let numbered = numbered(producer, epoch, range, &records);
            let terms = Terms { arrival_ms: None, next: None, numbered: Some(numbered) };
            let mut batch = BatchBuilder::new(1);
            batch.push_slice(shard, &terms, records.iter().map(|(_, record)| Stored::from(record)));
            let command = GroupCommand::decode(batch.finish().payload).unwrap();
            let Applied::Appended(appended) = self.apply(group, &command) else { panic!() };
            let placed = appended.slices[0].outcome.clone().expect("nothing came between");
            // The same entry again: what a delayed earlier attempt does.
            let Applied::Appended(again) = self.apply(group, &command) else { panic!() };
            let refused = again.slices[0].outcome.clone().unwrap_err();
            assert!(matches!(refused, Refused::Producer(ProducerRefused::Repeated { .. })), "{refused:?}");
            for (place, nth) in slice.into_iter().enumerate() {
                let (offset, record) = (placed.first.advance(place as u64), call.records[mine[nth]].1.clone());
                self.stored.insert((shard.index, offset.0), record);
                let created_s = u64::from(shard.index);
                let number = SequenceNumber { created_s, shard_index: shard.index, offset, arrival_s: 0 };
                places.push((mine[nth], number));
            }
        }
        places
    }
}

fn numbered(producer: &ProducerName, epoch: Epoch, range: HashRange, records: &[&(u64, Record)]) -> Numbered {
    let digest = digest(records.iter().map(|(_, record)| record));
    let (first, last) = (records[0].0, records[records.len() - 1].0);
    Numbered { producer: producer.clone(), epoch, first, last, range, digest, bookmark: None }
}

fn record(key: u8, data: u64) -> Record {
    Record::new(PartitionKey::parse(&format!("k{key}")).unwrap(), Bytes::from(data.to_string()))
}

fn name() -> ProducerName {
    ProducerName::parse("billing").unwrap()
}

#[derive(Clone, Debug)]
enum Step {
    /// The keys of the records, if a new call begins, and which parts of it arrive and are answered.
    Send(Vec<u8>, u8, u8),
    Split(usize),
    Merge(usize),
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (vec(0..12u8, 1..8), any::<u8>(), any::<u8>()).prop_map(|(keys, arrives, answered)| Step::Send(keys, arrives, answered)),
        1 => (0..8usize).prop_map(Step::Split),
        1 => (0..8usize).prop_map(Step::Merge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn every_record_is_stored_once_and_in_order(steps in vec(steps(), 1..60)) {
        let (mut cluster, mut number) = (Cluster::new(), 0);
        let mut call = Call { records: vec![], places: vec![] };
        let mut done: Vec<(Record, SequenceNumber)> = Vec::new();
        for step in steps.into_iter().chain([Step::Send(vec![], u8::MAX, u8::MAX)]) {
            let (keys, arrives, answered) = match step {
                Step::Split(nth) if cluster.open.len() < 8 => { let nth = nth % cluster.open.len(); cluster.split(nth); continue }
                Step::Merge(nth) => { let nth = nth % cluster.open.len(); cluster.merge(nth); continue }
                Step::Split(_) => continue,
                Step::Send(keys, arrives, answered) => (keys, arrives, answered),
            };
            if call.places.iter().all(Option::is_some) {
                let new = |key: u8| { number += 1 + u64::from(key % 2); (number, record(key, number)) };
                call.records = keys.into_iter().map(new).collect();
                call.places = vec![None; call.records.len()];
            }
            cluster.send(&name(), Epoch(1), &mut call, arrives, answered);
            if call.places.iter().all(Option::is_some) {
                done.extend(call.records.iter().map(|(_, it)| it.clone()).zip(call.places.iter().flatten().copied()));
            }
        }
        prop_assert_eq!(cluster.stored.len(), done.len(), "each once");
        let mut last: BTreeMap<PartitionKey, SequenceNumber> = BTreeMap::new();
        for (record, place) in done {
            prop_assert_eq!(cluster.stored.get(&(place.shard_index, place.offset.0)), Some(&record));
            if let Some(before) = last.insert(record.partition_key, place) {
                prop_assert!(before < place, "a key's records keep their order");
            }
        }
    }
}

#[test]
fn a_new_run_locks_out_the_old_one_in_every_shard() {
    let mut cluster = Cluster::new();
    let mut call = Call { records: vec![(5, record(1, 5))], places: vec![None] };
    cluster.send(&name(), Epoch(1), &mut call, 1, 0);
    cluster.split(0);
    let open = |epoch| {
        GroupCommand::OpenProducer(OpenProducer { at_ms: 1, stream: STREAM, producer: name(), epoch: Epoch(epoch) })
    };
    let mut known = Vec::new();
    for group in 0..3 {
        let Applied::ProducerOpened(Ok(progress)) = cluster.apply(group, &open(2)) else { panic!() };
        known.extend(progress);
    }
    assert_eq!(known.iter().map(|it| it.shard.index).collect::<Vec<_>>(), [1, 2], "all open shards");
    let hash = record(1, 5).hash_key();
    let found = |it: &braid_stream::producer::Progress| {
        it.stored.iter().any(|(range, last)| range.contains(hash) && *last == 5)
    };
    assert_eq!(known.iter().filter(|it| found(it)).count(), 1, "its shard knows how far it was");

    for (shard, range, group) in cluster.open.clone() {
        let command = |epoch, first: u64| {
            let records = [&(first, record(9, first))];
            let terms = Terms {
                arrival_ms: None,
                next: None,
                numbered: Some(numbered(&name(), Epoch(epoch), range, &records)),
            };
            let mut batch = BatchBuilder::new(1);
            batch.push_slice(shard, &terms, [Stored::from(&records[0].1)]);
            GroupCommand::decode(batch.finish().payload).unwrap()
        };
        let outcome = |applied| match applied {
            Applied::Appended(it) => it.slices[0].outcome.clone(),
            other => panic!("{other:?}"),
        };
        let refused = outcome(cluster.apply(group, &command(1, 6))).unwrap_err();
        assert!(matches!(refused, Refused::Producer(ProducerRefused::Fenced { .. })), "{refused:?}");
        outcome(cluster.apply(group, &command(2, 6))).unwrap();
    }
    let again = cluster.apply(1, &open(2));
    assert!(matches!(again, Applied::ProducerOpened(Err(ProducerRefused::Fenced { .. }))), "an epoch begins once");
}

#[test]
fn other_records_under_the_same_numbers_are_no_repetition() {
    let records = [(1, record(1, 1)), (2, record(2, 2))];
    let sent: Vec<_> = records.iter().map(|(number, record)| (*number, record)).collect();
    let receipt = Receipt {
        first: 1,
        last: 2,
        range: HashRange::FULL,
        digest: digest(records.iter().map(|(_, record)| record)),
        shard: 3,
        created_s: 4,
        offset: braid_stream::Offset(10),
        count: 2,
        time_ms: 5_000,
        bookmark: None,
    };
    let found = receipt.find(&sent).unwrap();
    assert_eq!(found.iter().map(|(nth, place)| (*nth, place.offset.0)).collect::<Vec<_>>(), [(0, 10), (1, 11)]);
    assert_eq!(receipt.find(&sent[..1]), None, "a part");
    assert_eq!(receipt.find(&[sent[0], (2, &record(2, 3))]), None, "other data");
}
