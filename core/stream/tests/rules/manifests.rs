//! Manifests keep a group's state small, and lose no object. The tests play the group's leader and its bucket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use braid_stream::command::{DropStream, ShardTrim, Trim};
use braid_stream::limits::{HOUR_MS, RETENTION_MS_CEILING};
use braid_stream::tier::loss::{LOSSES_MAX, Loss, LossKind};
use braid_stream::tier::manifest::{FAN_OUT, Listing, Manifest};
use braid_stream::tier::{Object, ObjectId, Tier, TierChanged, TierCommand, TierRefused, Watermarks};
use braid_stream::versioned::DecodeError;
use braid_stream::*;
use proptest::prelude::*;

use crate::cluster::Cluster;

const STREAM: StreamId = StreamId(1);
const SHARD: ShardId = ShardId { stream: STREAM, index: 0 };
const FIRST_MS: u64 = 1_800_000_000_000;

/// A stream of one shard, with one record in each object.
struct Leader {
    group: Group,
    fan_out: usize,
    /// The manifests in the bucket.
    listings: BTreeMap<ObjectId, Listing>,
    /// The objects that have not expired, oldest first.
    live: VecDeque<ObjectId>,
    uploads: u64,
}

fn ends(offset: u64) -> Watermarks {
    Watermarks([(0, Offset(offset))].into())
}

impl Leader {
    fn new(fan_out: usize) -> Leader {
        let mut cluster = Cluster::new();
        cluster.create_stream(1);
        let group = cluster.groups.remove(&GroupId(1)).unwrap();
        Leader { group, fan_out, listings: BTreeMap::new(), live: VecDeque::new(), uploads: 0 }
    }

    /// Log indexes are far apart, as in a busy group. They are part of each row.
    fn apply(&mut self, command: &GroupCommand) -> Applied {
        self.group.apply(self.group.applied().unwrap() + 200, command)
    }

    fn change(&mut self, command: TierCommand) -> Result<TierChanged, TierRefused> {
        let Applied::Tier(changed) = self.apply(&GroupCommand::Tier(command)) else { unreachable!() };
        changed
    }

    fn prepare(&mut self) -> ObjectId {
        let Ok(TierChanged::Prepared(id)) = self.change(TierCommand::Prepare) else { unreachable!() };
        id
    }

    /// Uploads and evicts an object of the size of a full segment.
    fn upload(&mut self, at_ms: u64) {
        let record = Record::new(PartitionKey::parse("k").unwrap(), "x");
        let mut batch = BatchBuilder::new(at_ms);
        batch.push_slice(SHARD, &Terms::default(), [record]);
        self.apply(&GroupCommand::decode(batch.finish().payload).unwrap());
        let object = Object {
            id: self.prepare(),
            bytes: 10 << 20,
            record_bytes: 64 << 20,
            first_ms: at_ms,
            last_ms: at_ms,
            index_bytes: 2_000,
            index_crc: u32::MAX,
        };
        let starts = ends(self.uploads);
        self.uploads += 1;
        self.change(TierCommand::Commit { stream: STREAM, object, starts, ends: ends(self.uploads) }).unwrap();
        self.change(TierCommand::Evict { stream: STREAM, object: object.id, ends: ends(self.uploads) }).unwrap();
        self.live.push_back(object.id);
    }

    fn write_manifest(&mut self) -> Option<Manifest> {
        let listing = self.group.tier().evicted_rows(STREAM).next_fold(self.fan_out)?;
        let manifest = listing.describe(self.prepare()).unwrap();
        self.listings.insert(manifest.file.id, listing);
        Some(manifest)
    }

    fn fold(&mut self) {
        while let Some(manifest) = self.write_manifest() {
            self.change(TierCommand::Fold { stream: STREAM, manifest }).unwrap();
        }
    }

    /// Expires the objects up to the state's `nth` row, and unfolds the oldest ones that are left.
    fn expire(&mut self, nth: usize) {
        let Some(object) = self.group.tier().rows(STREAM).objects.get(nth).map(|object| object.id) else { return };
        self.live.drain(..self.live.partition_point(|id| *id <= object));
        let below = self.uploads - self.live.len() as u64;
        let shards = vec![ShardTrim { shard: SHARD, below: Offset(below) }];
        self.apply(&GroupCommand::Trim(Trim { at_ms: 0, through: None, shards }));
        self.change(TierCommand::Expire { stream: STREAM, object, ends: ends(below) }).unwrap();
        while let Some(manifest) = self.group.tier().rows(STREAM).leading_manifest() {
            let listing = self.listings[&manifest.file.id].clone();
            self.change(TierCommand::Unfold { stream: STREAM, manifest: manifest.file.id, listing }).unwrap();
        }
    }

    /// Deletes all garbage, and returns it.
    fn collect(&mut self) -> BTreeSet<ObjectId> {
        while let Some(manifest) = self.group.tier().manifests.released.last().map(|manifest| manifest.file.id) {
            let listing = Some(self.listings[&manifest].clone());
            self.change(TierCommand::UnfoldReleased { manifest, listing }).unwrap();
        }
        let garbage = self.group.tier().garbage.clone();
        for id in &garbage {
            self.listings.remove(id);
        }
        self.change(TierCommand::Forget(garbage.clone())).unwrap();
        garbage
    }

    /// The objects with records that a reader finds from these rows.
    fn reachable(&self, mut rows: Listing) -> Vec<ObjectId> {
        while let Some(manifest) = rows.manifests.pop() {
            let listing = &self.listings[&manifest.file.id];
            rows.objects.extend(&listing.objects);
            rows.manifests.extend(&listing.manifests);
        }
        let mut ids = Vec::from_iter(rows.objects.iter().map(|object| object.id));
        ids.sort_unstable();
        ids
    }

    fn assert_whole(&self) {
        let tier = self.group.tier();
        assert_eq!(self.group.check(), []);
        assert!(!tier.manifests.live.values().any(Vec::is_empty));
        assert!(self.live == self.reachable(tier.rows(STREAM).to_listing()));
        assert_eq!(tier.rows(STREAM).totals().objects, self.live.len() as u64);
        assert_eq!(Group::decode(&self.group.encode()).as_ref(), Ok(&self.group));
        assert_eq!(Tier::decode(&tier.encode()).as_ref(), Ok(tier));
    }
}

fn folded(objects: u64, fan_out: usize) -> Leader {
    let mut leader = Leader::new(fan_out);
    (0..objects).for_each(|nth| leader.upload(FIRST_MS + nth));
    leader.fold();
    leader
}

/// The largest checkpoint in `years` with the longest retention, and an object every `interval_ms`.
fn largest_checkpoint(interval_ms: u64, years: f64) -> usize {
    let mut leader = Leader::new(FAN_OUT);
    let retained = (RETENTION_MS_CEILING / interval_ms) as usize;
    let mut largest = 0;
    for nth in 0..(retained as f64 * years) as u64 {
        leader.upload(FIRST_MS + nth * interval_ms);
        leader.fold();
        if leader.live.len() > retained {
            leader.expire(0);
            leader.collect();
        }
        largest = largest.max(leader.group.encode().len());
    }
    leader.assert_whole();
    println!("{retained} objects: a checkpoint has at most {largest} bytes");
    largest
}

#[test]
fn a_trickling_stream_has_a_small_share_of_a_checkpoint_for_years() {
    assert!(largest_checkpoint(4 * HOUR_MS, 3.0) < 6_000);
}

#[test]
#[ignore = "millions of objects: scripts/test-tiered runs it"]
fn a_year_at_8_mb_per_second_has_a_small_checkpoint() {
    assert!(largest_checkpoint((64 << 20) / 8_000, 1.3) < 16_000);
}

#[test]
fn rows_move_only_with_their_checksum() {
    let mut leader = folded(9, 3);
    (9..12).for_each(|nth| leader.upload(FIRST_MS + nth));
    let manifest = leader.write_manifest().unwrap();
    let known = leader.group.tier().rows(STREAM).manifests[0].file.id;
    let mut altered = leader.listings[&known].clone();
    altered.objects[0].index_crc -= 1;
    let unprepared = Object { id: manifest.file.id.next(), ..manifest.file };
    let all = leader.group.tier().rows(STREAM).to_listing().describe(manifest.file.id).unwrap();
    for stale in [
        TierCommand::Fold { stream: STREAM, manifest: Manifest { last: manifest.first, ..manifest } },
        TierCommand::Fold { stream: STREAM, manifest: Manifest { file: unprepared, ..manifest } },
        TierCommand::Fold { stream: STREAM, manifest: all },
        TierCommand::Fold { stream: StreamId(2), manifest },
        TierCommand::Unfold { stream: STREAM, manifest: known, listing: altered.clone() },
        TierCommand::UnfoldReleased { manifest: known, listing: None },
    ] {
        let before = leader.group.tier().clone();
        assert_eq!((leader.change(stale), leader.group.tier()), (Err(TierRefused::Stale), &before));
    }
    leader.change(TierCommand::Fold { stream: STREAM, manifest }).unwrap();
    assert_eq!(leader.change(TierCommand::Fold { stream: STREAM, manifest }), Err(TierRefused::Stale));
    leader.assert_whole();

    leader.apply(&GroupCommand::DropStream(DropStream { at_ms: 0, stream: STREAM }));
    let forged = TierCommand::UnfoldReleased { manifest: known, listing: Some(altered) };
    assert_eq!(leader.change(forged), Err(TierRefused::Stale));
}

/// A sweep relies on that when it skips manifests.
#[test]
fn a_manifest_has_a_higher_id_than_its_objects() {
    let mut leader = Leader::new(3);
    let early = leader.prepare();
    (0..9).for_each(|nth| leader.upload(FIRST_MS + nth));
    let manifest = leader.group.tier().evicted_rows(STREAM).next_fold(3).unwrap().describe(early).unwrap();
    assert_eq!(leader.change(TierCommand::Fold { stream: STREAM, manifest }), Err(TierRefused::Stale));
}

#[test]
fn a_salvage_of_all_rows_releases_the_unfolded_manifests_too() {
    let mut leader = folded(40, 3);
    leader.expire(2);
    let rows = leader.group.tier().rows(STREAM);
    let lost = rows.objects.iter().map(|object| object.id).chain(rows.manifests.iter().map(|manifest| manifest.first));
    let lost = lost.collect();
    leader.change(TierCommand::Discard(lost)).unwrap();
    leader.collect();
    assert_eq!(leader.group.tier().ids().count(), 0);
}

#[test]
fn a_group_accepts_a_bounded_number_of_losses() {
    let mut leader = folded(9, 3);
    let last = leader.group.tier().stream(STREAM).last_evicted;
    let mut accept = |count: usize| {
        let ids = (0..count as u64).map(|nth| ObjectId(2 * nth + 1));
        let losses = ids.map(|id| Loss { first: id, last: id, kind: LossKind::Whole }).collect();
        leader.change(TierCommand::SetLosses { stream: STREAM, first: ObjectId(1), last, losses })
    };
    assert_eq!(accept(LOSSES_MAX), Ok(TierChanged::Done));
    assert_eq!(accept(LOSSES_MAX), Ok(TierChanged::Done));
    assert_eq!(accept(LOSSES_MAX + 1), Err(TierRefused::TooManyLosses));
}

#[test]
fn an_older_state_finds_its_unexpired_objects_after_an_unfold() {
    let mut leader = folded(40, 3);
    let older = leader.group.tier().rows(STREAM).manifests[0];
    leader.expire(2);
    leader.collect();
    assert!(!leader.group.tier().rows(STREAM).manifests.contains(&older));
    assert_eq!(leader.reachable(Listing { objects: Vec::new(), manifests: vec![older] }).len() as u64, older.objects);
}

#[test]
fn a_release_without_manifests_refuses_the_list_of_objects() {
    let decode_as_released = |tier: &Tier| postcard::take_from_bytes::<Tier>(&tier.encode()).unwrap().1.len();
    assert_eq!(decode_as_released(folded(5, 3).group.tier()), 0);
    assert_ne!(decode_as_released(folded(6, 3).group.tier()), 0, "it refuses trailing bytes");
    assert_eq!(Listing::decode(&[2, 0, 0]), Err(DecodeError::UnknownVersion { found: 2, known: 1 }));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn each_object_is_listed_until_it_expires_and_is_then_deleted_once(
        fan_out in 2..5usize,
        rounds in prop::collection::vec((0..30u64, any::<bool>(), prop::option::of(0..12usize)), 1..30),
    ) {
        let mut leader = Leader::new(fan_out);
        let mut bucket = BTreeSet::new();
        for (uploads, folds, expires) in rounds {
            (0..uploads).for_each(|_| leader.upload(FIRST_MS));
            if folds {
                leader.fold();
            }
            bucket.extend(leader.live.iter().chain(leader.listings.keys()).copied());
            if let Some(nth) = expires.filter(|nth| nth + 1 < leader.group.tier().rows(STREAM).objects.len()) {
                leader.expire(nth);
            }
            prop_assert!(leader.collect().iter().all(|id| bucket.remove(id)));
            prop_assert_eq!(&bucket, &leader.live.iter().chain(leader.listings.keys()).copied().collect());
            leader.assert_whole();
        }
        leader.apply(&GroupCommand::DropStream(DropStream { at_ms: 0, stream: STREAM }));
        prop_assert_eq!(leader.collect(), bucket);
        prop_assert_eq!(leader.group.tier().ids().count(), 0);
        prop_assert!(leader.group.tier().streams.is_empty());
    }
}
