//! Which site takes writes and changes a stream: the catalog's rules for mirrors, fences and promotions.

use braid_stream::autoscale::Bounds;
use braid_stream::catalog::{CatalogError, ChangeMirror, MirrorChange, MirrorError, MirroredStep, StreamError};
use braid_stream::catalog_command::{CommitReshard, Reshape, SealedParent, SetAutoscale, SettingsTold};
use braid_stream::command::SetSettings;
use braid_stream::group::Refused;
use braid_stream::limits::RETENTION_MS_DEFAULT;
use braid_stream::mirror::{Identity, MirrorRefused};
use braid_stream::*;

use crate::cluster::Cluster;

const OTHER_SITE: Identity = Identity { cluster: ClusterId([9; 16]), stream: StreamId(1) };
pub const NOW_MS: u64 = 1_700_000_000_000;

/// One stream with one shard.
pub struct Site {
    pub cluster: Cluster,
    pub stream: StreamId,
}

impl Site {
    pub fn new() -> Site {
        let mut cluster = Cluster::new();
        let stream = cluster.create_stream(1);
        Site { cluster, stream }
    }

    /// The stream follows the other site.
    pub fn mirror() -> Site {
        let mut site = Site::new();
        site.fence(0).unwrap();
        site
    }

    pub fn term(&self) -> u64 {
        self.cluster.catalog.mirror(self.stream).unwrap().term
    }

    fn change(&mut self, change: MirrorChange) -> Result<(), CatalogError> {
        self.cluster.decide(CatalogCommand::ChangeMirror(ChangeMirror { at_ms: NOW_MS, change }))
    }

    fn fence(&mut self, seen_revision: u64) -> Result<u64, CatalogError> {
        self.change(MirrorChange::Fence { stream: self.stream, successor: Some(OTHER_SITE), seen_revision })?;
        self.tell_group();
        Ok(self.term())
    }

    pub fn promote(&mut self, term: u64) -> Result<(), CatalogError> {
        self.change(MirrorChange::Promote { stream: self.stream, term, is_forced: false })?;
        self.tell_group();
        Ok(())
    }

    pub fn group(&self) -> GroupId {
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

    pub fn append(&mut self, terms: Terms) -> Result<(u64, u64), Refused> {
        self.append_to(0, terms)
    }

    /// Returns the record's offset and arrival time.
    pub fn append_to(&mut self, index: u32, terms: Terms) -> Result<(u64, u64), Refused> {
        let mut batch = BatchBuilder::new(NOW_MS);
        let record = Record::new(PartitionKey::parse("key").unwrap(), "data");
        batch.push_slice(ShardId { stream: self.stream, index }, &terms, [record]);
        let command = GroupCommand::decode(batch.finish().payload).unwrap();
        let Applied::Appended(mut appended) = self.cluster.apply(self.group(), command) else { panic!("no append") };
        appended.slices.remove(0).outcome.map(|placed| (placed.first.0, placed.time_ms))
    }
}

pub fn mirrored(next: u64, arrival_ms: u64) -> Terms {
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
    let mut site = Site::mirror();
    let successor = Some(Identity { stream: StreamId(2), ..OTHER_SITE });
    let second = site.change(MirrorChange::Fence { stream: site.stream, successor, seen_revision: u64::MAX });
    assert_eq!(second, Err(MirrorError::FollowsAnother.into()));
}

#[test]
fn a_mirror_neither_reshards_nor_autoscales_until_it_is_promoted() {
    let mut site = Site::mirror();
    let stream = site.stream;
    let bounds = Some(Bounds { min: 1, max: 4 });
    site.cluster.decide(CatalogCommand::SetAutoscale(SetAutoscale { stream, bounds })).unwrap();
    assert_eq!(site.cluster.split(0, NOW_MS), Err(StreamError::Mirror { stream }.into()));
    assert_eq!(site.cluster.scale(2, NOW_MS), Err(StreamError::Mirror { stream }.into()));
    assert_eq!(site.cluster.catalog.autoscale(stream), None);

    site.promote(site.term()).unwrap();
    assert_eq!(site.cluster.catalog.autoscale(stream), bounds);
    assert_eq!(site.cluster.scale(2, NOW_MS), Ok(()));
}

#[test]
fn a_mirror_accepts_only_the_retention_and_limits_that_it_already_has() {
    let mut site = Site::mirror();
    let stream = site.stream;
    let mut set = |retention_ms, limits| {
        site.cluster.decide(CatalogCommand::SetSettings(catalog_command::SetSettings { stream, retention_ms, limits }))
    };
    let other_limits = LimitOverrides { write_records_per_s: Some(500), ..LimitOverrides::default() };
    assert_eq!(set(Some(2 * RETENTION_MS_DEFAULT), None), Err(StreamError::Mirror { stream }.into()));
    assert_eq!(set(None, Some(other_limits)), Err(StreamError::Mirror { stream }.into()));
    assert_eq!(set(Some(RETENTION_MS_DEFAULT), Some(LimitOverrides::default())), Ok(()));
}

#[test]
fn a_mirrored_split_keeps_the_sources_closing_time_and_its_commit_can_be_repeated() {
    let mut site = Site::mirror();
    let stream = site.stream;
    let at_source = SealedParent { shard: 0, last: Some(Offset(7)), at_ms: 5_000 };
    let shape = Reshape::Split { shard: 0, at: HashRange::FULL.middle() };
    let steps = vec![MirroredStep { shape, parents: vec![at_source], created_s: 5 }];
    site.change(MirrorChange::Reshard { stream, first_child: 1, steps }).unwrap();

    let mut commit =
        |parent| site.cluster.decide(CatalogCommand::CommitReshard(CommitReshard { stream, sealed: vec![parent] }));
    let at_mirror = SealedParent { at_ms: NOW_MS, ..at_source };
    assert_eq!(commit(at_mirror), Ok(()));
    assert_eq!(commit(at_mirror), Ok(()));
    assert!(commit(SealedParent { last: Some(Offset(8)), ..at_mirror }).is_err());
    let closed = ShardState::Closed { last: at_source.last, at_ms: at_source.at_ms, children: vec![1, 2] };
    assert_eq!(site.cluster.stream().shards[&0].state, closed);
}

#[test]
fn a_forced_promotion_ends_once_a_new_shard_has_replaced_the_mirrored_one() {
    let mut site = Site::mirror();
    let stream = site.stream;
    site.change(MirrorChange::Promote { stream, term: site.term(), is_forced: true }).unwrap();
    assert!(site.cluster.catalog.mirror(stream).is_some());

    site.cluster.finish();
    assert_eq!(site.cluster.catalog.mirror(stream), None);
    assert!(site.cluster.catalog.is_promoting(stream));
    let open = site.cluster.stream().shards.iter().filter(|(_, shard)| shard.is_open());
    let [(index, shard)] = Vec::from_iter(open)[..] else { panic!("not one open shard") };
    assert!(*index >= site.cluster.catalog.first_own_shard(stream));
    assert_eq!(shard.range, HashRange::FULL);
}
