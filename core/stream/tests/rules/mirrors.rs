//! Which site takes writes: the catalog's rules for fences and promotions, and what a mirror's data group appends.

use braid_stream::catalog::{CatalogError, ChangeMirror, MirrorChange, MirrorError};
use braid_stream::catalog_command::SettingsTold;
use braid_stream::command::SetSettings;
use braid_stream::group::Refused;
use braid_stream::limits::PRODUCERS_MAX;
use braid_stream::mirror::{Identity, MirrorCommand, MirrorRefused};
use braid_stream::producer::{Inherited, ProducerRefused};
use braid_stream::*;

use crate::cluster::Cluster;
use crate::extents::{numbered, producer};

const OTHER_SITE: Identity = Identity { cluster: ClusterId([9; 16]), stream: StreamId(1) };
const NOW_MS: u64 = 1_700_000_000_000;

/// One stream with one shard.
struct Site {
    cluster: Cluster,
    stream: StreamId,
}

impl Site {
    fn new() -> Site {
        let mut cluster = Cluster::new();
        let stream = cluster.create_stream(1);
        Site { cluster, stream }
    }

    fn change(&mut self, change: MirrorChange) -> Result<(), CatalogError> {
        self.cluster.decide(CatalogCommand::ChangeMirror(ChangeMirror { at_ms: NOW_MS, change }))
    }

    fn fence(&mut self, seen_revision: u64) -> Result<u64, CatalogError> {
        self.change(MirrorChange::Fence { stream: self.stream, successor: Some(OTHER_SITE), seen_revision })?;
        self.tell_group();
        Ok(self.cluster.catalog.mirror(self.stream).unwrap().term)
    }

    fn promote(&mut self, term: u64) -> Result<(), CatalogError> {
        self.change(MirrorChange::Promote { stream: self.stream, term, is_forced: false })?;
        self.tell_group();
        Ok(())
    }

    fn group(&self) -> GroupId {
        self.cluster.catalog.stream_by_id(self.stream).unwrap().shards[&0].group
    }

    /// As the catalog's leader does.
    fn tell_group(&mut self) {
        let catalog = &self.cluster.catalog;
        let stream = catalog.stream_by_id(self.stream).unwrap();
        let revision = catalog.revision();
        let settings = SetSettings {
            stream: self.stream,
            revision,
            retention_ms: stream.retention_ms,
            limits: stream.limits.resolve(),
            only_producer: catalog.admitted_producer(self.stream),
        };
        self.cluster.apply(self.group(), GroupCommand::SetSettings(settings));
        self.cluster.decide(CatalogCommand::SettingsTold(SettingsTold { stream: self.stream, revision })).unwrap();
    }

    /// Returns the record's offset and arrival time.
    fn append(&mut self, terms: Terms) -> Result<(u64, u64), Refused> {
        let mut batch = BatchBuilder::new(NOW_MS);
        let record = Record::new(PartitionKey::parse("key").unwrap(), "data");
        batch.push_slice(ShardId { stream: self.stream, index: 0 }, &terms, [record]);
        let command = GroupCommand::decode(batch.finish().payload).unwrap();
        let Applied::Appended(mut appended) = self.cluster.apply(self.group(), command) else { panic!("no append") };
        appended.slices.remove(0).outcome.map(|placed| (placed.first.0, placed.time_ms))
    }
}

fn mirrored(next: u64, arrival_ms: u64) -> Terms {
    Terms { next: Some(Offset(next)), arrival_ms: Some(arrival_ms), numbered: None }
}

#[test]
fn a_mirror_takes_only_its_sources_slices_and_only_until_it_is_promoted() {
    let mut site = Site::new();
    assert_eq!(site.append(mirrored(0, 5)), Err(Refused::Mirror(MirrorRefused::Promoted)));
    let term = site.fence(0).unwrap();
    assert!(site.append(Terms::default()).is_err());
    assert_eq!(site.append(mirrored(0, 5)), Ok((0, 5)));

    site.promote(term).unwrap();
    assert_eq!(site.append(mirrored(1, 6)), Err(Refused::Mirror(MirrorRefused::Promoted)));
    assert_eq!(site.append(Terms::default()), Ok((1, NOW_MS)));
}

#[test]
fn a_mirrored_slice_needs_the_next_offset_and_a_time_between_the_last_one_and_now() {
    let mut site = Site::new();
    site.fence(0).unwrap();
    assert_eq!(site.append(mirrored(0, 5)), Ok((0, 5)));
    assert!(matches!(site.append(mirrored(0, 5)), Err(Refused::NotNext { .. })));
    assert!(matches!(site.append(mirrored(2, 5)), Err(Refused::NotNext { .. })));
    assert_eq!(site.append(mirrored(1, 4)), Err(Refused::Mirror(MirrorRefused::OutOfOrder)));
    assert_eq!(site.append(mirrored(1, NOW_MS + 3)), Err(Refused::Mirror(MirrorRefused::Ahead { by_ms: 3 })));
    assert_eq!(site.append(mirrored(1, NOW_MS)), Ok((1, NOW_MS)));
}

#[test]
fn a_full_mirror_refuses_a_new_producers_slice_and_takes_a_known_ones() {
    let mut site = Site::new();
    site.fence(0).unwrap();
    let known =
        |nth| Inherited { producer: producer(&format!("p{nth}")), epoch: Epoch(1), last_ms: NOW_MS, areas: vec![] };
    let adopt = MirrorCommand::AdoptProducers(site.stream, (0..PRODUCERS_MAX).map(known).collect());
    assert_eq!(site.cluster.apply(site.group(), GroupCommand::Mirror(adopt)), Applied::Mirror(Ok(vec![])));

    let of = |name| Terms { numbered: numbered(name, 1, 1).numbered, ..mirrored(0, 5) };
    assert!(matches!(site.append(of("new")), Err(Refused::Producer(ProducerRefused::ShareUsed { .. }))));
    assert_eq!(site.append(of("p0")), Ok((0, 5)));
}

#[test]
fn a_late_fence_or_promotion_changes_nothing() {
    let late = CatalogError::from(MirrorError::Late);
    let mut site = Site::new();
    let seen = site.cluster.catalog.revision();
    let first_term = site.fence(seen).unwrap();
    site.promote(first_term).unwrap();
    assert_eq!(site.fence(seen), Err(late.clone()));

    let second_term = site.fence(site.cluster.catalog.revision()).unwrap();
    assert_eq!(site.promote(first_term), Err(late));
    assert_eq!(site.promote(second_term), Ok(()));
}

#[test]
fn a_mirror_follows_one_source() {
    let mut site = Site::new();
    site.fence(0).unwrap();
    let successor = Some(Identity { stream: StreamId(2), ..OTHER_SITE });
    let second = site.change(MirrorChange::Fence { stream: site.stream, successor, seen_revision: u64::MAX });
    assert_eq!(second, Err(MirrorError::FollowsAnother.into()));
}
