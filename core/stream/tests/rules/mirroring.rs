//! What a mirror's data group takes over from the source: slices, skips and producers.

use braid_stream::command::{OpenShards, SealShard, ShardTrim};
use braid_stream::limits::PRODUCERS_MAX;
use braid_stream::mirror::{MirrorCommand, MirrorRefused, Skip, marker};
use braid_stream::producer::{Area, Inherited, NUMBER_MAX, ProducerRefused, Receipt};
use braid_stream::tier::{Object, TierChanged, TierCommand};
use braid_stream::*;

use crate::extents::{numbered, producer};
use crate::mirrors::{NOW_MS, Site, mirrored};

impl Site {
    fn state(&self) -> &Group {
        &self.cluster.groups[&self.group()]
    }

    fn shard(&self, index: u32) -> &Shard {
        self.state().shard(ShardId { stream: self.stream, index }).unwrap()
    }

    fn apply(&mut self, command: GroupCommand) -> Applied {
        self.cluster.apply(self.group(), command)
    }

    fn apply_mirror(&mut self, command: MirrorCommand) -> Result<Vec<ShardTrim>, Refused> {
        let Applied::Mirror(applied) = self.apply(GroupCommand::Mirror(command)) else { panic!("no mirror command") };
        applied
    }

    fn skip(&mut self, from: u64, to: u64, bytes: u64) -> Result<Vec<ShardTrim>, Refused> {
        let skip = Skip { shard: 0, from: Offset(from), to: Offset(to), bytes };
        self.apply_mirror(MirrorCommand::Skip(self.stream, skip))
    }

    fn adopt(&mut self, producers: Vec<Inherited>) -> Result<(), Refused> {
        self.apply_mirror(MirrorCommand::AdoptProducers(self.stream, producers)).map(drop)
    }

    /// The producer's newest number for each of its areas in the shard.
    fn numbers(&self, index: u32, name: &str) -> Vec<u64> {
        let areas = self.state().producer_areas(self.shard(index).id, &producer(name));
        areas.iter().map(|area| area.newest.last).collect()
    }

    /// Halves a shard in the group only. The first child gets the lower keys.
    fn split(&mut self, index: u32, children: [u32; 2]) {
        let Shard { id, range, created_s, retention_ms, limits, .. } = *self.shard(index);
        self.apply(GroupCommand::SealShard(SealShard { at_ms: NOW_MS, shard: id, children: children.to_vec() }));
        let lower = HashRange::new(range.start(), HashKey(range.middle().0 - 1)).unwrap();
        let upper = HashRange::new(range.middle(), range.end()).unwrap();
        let spec = |child, range| ShardSpec {
            id: ShardId { index: child, ..id },
            range,
            created_s: created_s + 1,
            parents: [Some(index), None],
            retention_ms,
            limits,
        };
        let shards = vec![spec(children[0], lower), spec(children[1], upper)];
        let open = OpenShards { at_ms: NOW_MS, shards, producers: vec![], only_producer: Some(marker()) };
        assert!(matches!(self.apply(GroupCommand::OpenShards(open)), Applied::Opened(Ok(_))));
    }

    /// Commits an object with the shard's new records, the last of which arrived at `last_ms`.
    fn upload(&mut self, index: u32, last_ms: u64) {
        let Applied::Tier(Ok(TierChanged::Prepared(id))) = self.apply(GroupCommand::Tier(TierCommand::Prepare)) else {
            panic!("no object id")
        };
        let object = Object { id, bytes: 100, first_ms: last_ms, last_ms, ..Object::default() };
        let starts = self.state().tier().stream(self.stream).uploaded.clone();
        let mut ends = starts.clone();
        ends.0.insert(index, self.shard(index).next);
        let commit = TierCommand::Commit { stream: self.stream, object, starts, ends };
        assert_eq!(self.apply(GroupCommand::Tier(commit)), Applied::Tier(Ok(TierChanged::Done)));
    }
}

/// A shard's first slice, with a number for all hash keys.
fn numbered_slice(name: &str, number: u64) -> Terms {
    Terms { numbered: numbered(name, 1, number).numbered, ..mirrored(0, 5) }
}

fn source_producer(name: &str, areas: Vec<Area>) -> Inherited {
    Inherited { producer: producer(name), epoch: Epoch(1), last_ms: NOW_MS, areas }
}

/// The source has stored the record with this number at `offset` of shard 0.
fn area(range: HashRange, number: u64, offset: u64) -> Area {
    let newest = Receipt {
        first: number,
        last: number,
        range,
        digest: 0,
        shard: 0,
        created_s: 0,
        offset: Offset(offset),
        count: 1,
        time_ms: 5,
        bookmark: None,
    };
    Area { range, newest }
}

#[test]
fn a_mirrored_slice_needs_the_next_offset_and_a_time_between_the_last_one_and_now() {
    let mut site = Site::mirror();
    assert_eq!(site.append(mirrored(0, 5)), Ok((0, 5)));
    assert!(matches!(site.append(mirrored(0, 5)), Err(Refused::NotNext { .. })));
    assert!(matches!(site.append(mirrored(2, 5)), Err(Refused::NotNext { .. })));
    assert_eq!(site.append(mirrored(1, 4)), Err(Refused::Mirror(MirrorRefused::OutOfOrder)));
    assert_eq!(site.append(mirrored(1, NOW_MS + 3)), Err(Refused::Mirror(MirrorRefused::Ahead { by_ms: 3 })));
    assert_eq!(site.append(mirrored(1, 5)), Ok((1, 5)));
    assert_eq!(site.append(mirrored(2, NOW_MS)), Ok((2, NOW_MS)));
}

#[test]
fn a_shards_first_record_may_be_older_than_the_shards_opening_at_the_mirror() {
    let mut site = Site::mirror();
    site.split(0, [1, 2]);
    assert_eq!(site.append_to(1, mirrored(0, 5)), Ok((0, 5)));
}

#[test]
fn a_mirrored_slice_counts_its_bytes_and_its_number_as_at_the_source() {
    let mut source = Site::new();
    source.append(numbered("p", NOW_MS, 7)).unwrap();
    let mut site = Site::mirror();
    site.append(numbered_slice("p", 7)).unwrap();
    assert_eq!(site.shard(0).bytes, source.shard(0).bytes);
    assert_eq!(site.numbers(0, "p"), [7]);
}

#[test]
fn a_mirrored_slice_has_numbers_only_for_its_shards_keys() {
    let mut site = Site::mirror();
    site.split(0, [1, 2]);
    assert!(matches!(site.append_to(1, numbered_slice("p", 1)), Err(Refused::WrongRange { .. })));
}

#[test]
fn the_times_of_objects_ascend_even_if_one_shard_lags_behind_another() {
    let mut site = Site::mirror();
    site.split(0, [1, 2]);
    for (index, offset, arrival_ms) in [(1, 0, 20), (2, 0, 10), (2, 1, 30)] {
        site.append_to(index, mirrored(offset, arrival_ms)).unwrap();
        site.upload(index, arrival_ms);
    }
    assert_eq!(Vec::from_iter(site.state().tier().objects().map(|object| object.last_ms)), [20, 20, 30]);
}

#[test]
fn a_skip_trims_all_records_and_continues_at_the_sources_offset() {
    let mut site = Site::mirror();
    site.append(mirrored(0, 5)).unwrap();
    site.cluster.move_to(GroupId(2));
    let shard = site.shard(0).id;
    assert_eq!(site.state().sealed_extents(shard).len(), 1);

    assert_eq!(site.skip(1, 10, 1_000), Ok(vec![ShardTrim { shard, below: Offset(10) }]));
    assert_eq!(site.shard(0).trimmed, Offset(10));
    assert_eq!(site.state().sealed_extents(shard), []);
    assert_eq!(site.append(mirrored(10, 6)), Ok((10, 6)));
}

#[test]
fn a_skip_raises_a_shards_size_but_never_lowers_it() {
    let mut site = Site::mirror();
    site.skip(0, 10, 1_000).unwrap();
    assert_eq!(site.shard(0).bytes, 1_000);
    site.skip(10, 20, 900).unwrap();
    assert_eq!(site.shard(0).bytes, 1_000);
}

#[test]
fn a_skip_goes_forward_from_the_next_offset_and_leaves_room_for_more_records() {
    const LIMIT: u64 = NUMBER_MAX / 2;
    let mut site = Site::mirror();
    site.append(mirrored(0, 5)).unwrap();
    assert!(matches!(site.skip(0, 10, 0), Err(Refused::NotNext { .. })));
    for (to, bytes) in [(0, 0), (1, 0), (LIMIT + 1, 0), (10, LIMIT + 1)] {
        assert_eq!(site.skip(1, to, bytes), Err(Refused::Mirror(MirrorRefused::OutOfOrder)), "{to}, {bytes} bytes");
    }
    assert!(site.skip(1, LIMIT, LIMIT).is_ok());
}

#[test]
fn a_closed_shard_does_not_skip() {
    let mut site = Site::mirror();
    site.split(0, [1, 2]);
    assert!(matches!(site.skip(0, 10, 0), Err(Refused::Closed { .. })));
}

#[test]
fn a_promoted_stream_neither_skips_nor_adopts_producers() {
    let mut site = Site::mirror();
    site.promote(site.term()).unwrap();
    assert_eq!(site.skip(0, 10, 0), Err(Refused::Mirror(MirrorRefused::Promoted)));
    assert_eq!(site.adopt(vec![source_producer("p", vec![])]), Err(Refused::Mirror(MirrorRefused::Promoted)));
}

#[test]
fn a_full_mirror_refuses_a_new_producer_and_takes_a_known_one() {
    let is_full = |refused| matches!(refused, Refused::Producer(ProducerRefused::ShareUsed { .. }));
    let mut site = Site::mirror();
    site.adopt((0..PRODUCERS_MAX).map(|nth| source_producer(&format!("p{nth}"), vec![])).collect()).unwrap();

    assert!(site.append(numbered_slice("new", 1)).is_err_and(is_full));
    assert!(site.adopt(vec![source_producer("new", vec![])]).is_err_and(is_full));
    assert_eq!(site.append(numbered_slice("p0", 1)), Ok((0, 5)));
    assert_eq!(site.adopt(vec![source_producer("p1", vec![])]), Ok(()));
}

#[test]
fn a_mirror_adopts_a_number_only_if_it_has_reached_the_record_and_knows_only_earlier_ones() {
    let mut site = Site::mirror();
    site.skip(0, 10, 0).unwrap();
    for (number, offset, newest) in [(50, 5, 50), (40, 4, 50), (51, 5, 50), (100, 10, 50), (90, 9, 90)] {
        site.adopt(vec![source_producer("p", vec![area(HashRange::FULL, number, offset)])]).unwrap();
        assert_eq!(site.numbers(0, "p"), [newest], "after number {number} at offset {offset}");
    }
}

#[test]
fn an_adopted_number_reaches_the_shards_of_its_keys_and_takes_one_entry() {
    let mut site = Site::mirror();
    site.skip(0, 10, 0).unwrap();
    site.split(0, [1, 2]);
    // Now the indexes are not in the order of the keys.
    site.split(1, [3, 4]);
    let lower = area(site.shard(1).range, 7, 0);
    let upper = area(site.shard(2).range, 8, 1);
    site.adopt(vec![source_producer("p", vec![lower, upper])]).unwrap();
    assert_eq!([3, 4, 2].map(|index| site.numbers(index, "p")), [[7], [7], [8]]);
    assert_eq!(site.state().producer_entries(site.stream), 3, "the producer and its two areas");
}
