//! The catalog's bounds on splits, merges and settings: quotas, sizes, time and the stream's status.

use braid_stream::catalog::{CatalogError, Change, Hop, Quota, ReshardError, StreamError, TopologyChange};
use braid_stream::catalog_command::*;
use braid_stream::limits::{RETENTION_MS_DEFAULT, SHARDS_PER_STREAM_MAX, TIME_MS_MAX};
use braid_stream::scale::Shares;
use braid_stream::*;

use crate::cluster::Cluster;

const STREAM: StreamId = StreamId(1);

fn with_shards(shards: u32) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.create_stream(shards);
    cluster
}

impl Cluster {
    pub fn stream(&self) -> &catalog::Stream {
        self.catalog.stream_by_id(STREAM).unwrap()
    }

    pub fn split(&mut self, shard: u32, at_ms: u64) -> Result<(), CatalogError> {
        let shapes = vec![Reshape::Split { shard, at: self.stream().shards[&shard].range.middle() }];
        self.decide(CatalogCommand::BeginReshard(BeginReshard { at_ms, stream: STREAM, shapes }))
    }

    pub fn scale(&mut self, shards: u32, at_ms: u64) -> Result<(), CatalogError> {
        let command = SetShardCount {
            at_ms,
            stream: STREAM,
            shards,
            shares: Shares::Equal,
            within_factor: false,
            counted: false,
        };
        self.decide(CatalogCommand::SetShardCount(command))
    }

    /// Commits all steps. Each parent is sealed at the second of its index.
    pub fn finish(&mut self) {
        while let Some(Change::Reshard(steps)) = self.catalog.change(STREAM) {
            let sealed = steps[0].parents.iter().map(|&shard| SealedParent {
                shard,
                last: None,
                at_ms: u64::from(shard) * 1_000,
            });
            self.decide(CatalogCommand::CommitReshard(CommitReshard { stream: STREAM, sealed: sealed.collect() }))
                .unwrap();
        }
    }
}

#[test]
fn a_stream_grows_only_to_its_quota_and_to_the_most_shards() {
    let mut cluster = with_shards(2);
    let quota = Quota { streams: None, shards: Some(2) };
    cluster.decide(CatalogCommand::SetQuota(SetQuota { namespace: String::new(), quota })).unwrap();
    for refusal in [cluster.split(0, 0), cluster.scale(3, 0)] {
        assert!(matches!(refusal, Err(CatalogError::Stream(StreamError::Quota { has: 2, more: 1, most: 2, .. }))));
    }
    let refusal = StreamError::Shards { shards: SHARDS_PER_STREAM_MAX + 1 };
    assert_eq!(with_shards(SHARDS_PER_STREAM_MAX).split(0, 0), Err(refusal.into()));
}

#[test]
fn creation_times_never_go_back_and_end_with_the_sequence_numbers() {
    let mut cluster = with_shards(4);
    cluster.scale(4, 50_000).unwrap();
    for (shard, at_ms, created_s) in [(0, 0, 50), (1, 70_000, 70), (2, 0, 70), (3, TIME_MS_MAX, TIME_MS_MAX / 1_000)] {
        cluster.split(shard, at_ms).unwrap();
        cluster.finish();
        assert_eq!(cluster.stream().shards[&(4 + 2 * shard)].created_s, created_s);
    }
    assert_eq!(cluster.split(10, 0), Err(StreamError::from(ReshardError::Exhausted { stream: STREAM }).into()));
}

#[test]
fn the_next_step_of_a_scaling_begins_after_the_last_seal() {
    let mut cluster = with_shards(3);
    cluster.scale(1, 0).unwrap();
    let Some(Change::Reshard(steps)) = cluster.catalog.change(STREAM) else { panic!() };
    let sealed =
        steps[0].parents.iter().zip([90_000, 10_000]).map(|(&shard, at_ms)| SealedParent { shard, last: None, at_ms });
    cluster.decide(CatalogCommand::CommitReshard(CommitReshard { stream: STREAM, sealed: sealed.collect() })).unwrap();
    cluster.finish();
    assert_eq!(cluster.stream().shards[&4].created_s, 90);
}

#[test]
fn a_deletion_reaches_the_groups_of_future_and_of_forgotten_shards() {
    let mut cluster = with_shards(1);
    let groups =
        |cluster: &Cluster| (cluster.stream().groups().len(), cluster.catalog.groups_of(cluster.stream()).len());
    cluster.decide(CatalogCommand::SetPacking(SetPacking { shards_per_group: 1 })).unwrap();
    cluster.split(0, 0).unwrap();
    assert_eq!(groups(&cluster), (1, 2));
    cluster.finish();
    for index in [1, 2] {
        let hop = Hop { from: cluster.stream().shards[&index].group, to: GroupId(6) };
        cluster
            .change(TopologyChange::BeginShardMoves { stream: STREAM, hops: [(hop, [index].into())].into() })
            .unwrap();
        cluster
            .change(TopologyChange::EndShardMoves { stream: STREAM, revision: cluster.catalog.revision(), hop })
            .unwrap();
    }
    let forget = ForgetShards { at_ms: 2 * RETENTION_MS_DEFAULT, stream: STREAM, shards: vec![0] };
    cluster.decide(CatalogCommand::ForgetShards(forget)).unwrap();
    assert_eq!(groups(&cluster), (1, 2));
}

#[test]
fn a_shard_does_not_move_during_or_after_its_split() {
    let mut cluster = with_shards(1);
    let hops = [(Hop { from: GroupId(1), to: GroupId(2) }, [0].into())].into();
    let begin = TopologyChange::BeginShardMoves { stream: STREAM, hops };
    cluster.split(0, 0).unwrap();
    assert_eq!(
        cluster.change(begin.clone()),
        Err(StreamError::Status { stream: STREAM, status: StreamStatus::Updating }.into())
    );
    cluster.finish();
    let closed = ReshardError::Closed { shard: cluster.stream().shard_id(0) };
    assert_eq!(cluster.change(begin), Err(StreamError::from(closed).into()));
}

#[test]
fn settings_are_checked_and_apply_until_the_deletion() {
    let mut cluster = with_shards(1);
    let set = |limits| {
        CatalogCommand::SetSettings(SetSettings {
            stream: STREAM,
            retention_ms: Some(2 * RETENTION_MS_DEFAULT),
            limits,
        })
    };
    let no_writes = LimitOverrides { write_records_per_s: Some(0), ..Default::default() };
    assert!(matches!(cluster.decide(set(Some(no_writes))), Err(CatalogError::Stream(StreamError::Limit(_)))));
    cluster.decide(set(None)).unwrap();
    assert_eq!(cluster.stream().retention_ms, 2 * RETENTION_MS_DEFAULT);
    cluster.decide(CatalogCommand::DeleteStream(DeleteStream { name: cluster.stream().name.clone() })).unwrap();
    let refusal = StreamError::Status { stream: STREAM, status: StreamStatus::Deleting };
    assert_eq!(
        cluster.decide(CatalogCommand::SetAutoscale(SetAutoscale { stream: STREAM, bounds: None })),
        Err(refusal.into())
    );
}
