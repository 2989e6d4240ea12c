//! The commit protocol's durable state, in the cluster: a shard's lease, and the resource's error stream.

use async_trait::async_trait;
use braid_client::{Client, Position, Producer, Reason, Resource, SequenceNumber, ShardLease};
use braid_pipeline::{Counts, Failure, Message, Progress};
use bytes::Bytes;

use super::Runner;
use super::commit::{Advance, Failures, Ledger};
use super::error_stream::{ErrorStream, Start};
use super::health::Part;
use crate::batch::BatchId;
use crate::sinks::{Leases, ShardProgress};
use crate::stall::Stall;

pub fn decode_progress(metadata: Bytes) -> Result<Progress, Stall> {
    Progress::decode(metadata).map_err(|error| Stall::caused_by("the stored progress is corrupt", &error))
}

pub fn group_name(resource: &Resource, replay: bool) -> String {
    if replay { resource.replay_group() } else { resource.consumer_group.clone() }
}

pub(super) struct ClusterLedger<'a> {
    runner: &'a Runner,
    lease: &'a ShardLease,
    error_stream: ErrorStream<'a>,
}

impl<'a> ClusterLedger<'a> {
    pub fn new(runner: &'a Runner, lease: &'a ShardLease) -> ClusterLedger<'a> {
        ClusterLedger { runner, lease, error_stream: ErrorStream::new(runner) }
    }

    async fn commit(&self, after: Option<SequenceNumber>, finished: bool, progress: Progress) -> Result<(), Stall> {
        let result = self.lease.commit(after, finished, progress.encode_to_vec().into()).await;
        result.map_err(Stall::from).inspect_err(|stall| self.runner.health.stall(Part::Commit, stall))
    }
}

#[async_trait]
impl Ledger for ClusterLedger<'_> {
    type Writer = Producer;

    fn progress(&self) -> Result<Progress, Stall> {
        decode_progress(self.lease.metadata())
    }

    fn position(&self) -> Option<u64> {
        match self.lease.position() {
            Position::AfterSequence(last) if !last.is_beginning() => Some(last.offset.0),
            _ => None,
        }
    }

    fn request_reload(&self) {
        self.runner.reload_wanted.notify_one();
    }

    async fn store(&self, progress: Progress) -> Result<(), Stall> {
        self.commit(None, false, progress).await
    }

    async fn advance(&self, to: Advance, progress: Progress, added: Counts) -> Result<(), Stall> {
        match to {
            Advance::After(last) => self.commit(Some(last), false, progress).await?,
            Advance::End => self.commit(None, true, progress).await?,
        }
        self.runner.health.count(added);
        Ok(())
    }

    async fn open_failures(&self, batch: BatchId) -> Result<Producer, Stall> {
        self.error_stream.open(&batch.shard()).await
    }

    async fn append_failures(&self, producer: Producer, failures: &Failures) -> Result<(), Stall> {
        self.error_stream.append(producer, failures).await
    }

    async fn read_failures(&self, batch: BatchId) -> Result<Failures, Stall> {
        let (mut failures, name) = (Failures::new(), batch.to_string());
        let keep = |id, failure: Failure| failures.extend((failure.batch == name).then_some((id, failure)));
        self.error_stream.scan(Start::Record(batch.last), keep).await?;
        Ok(failures)
    }
}

/// The leases of all shards, whoever holds them.
pub(super) struct ClusterLeases {
    pub client: Client,
    pub member: String,
    pub resource: Resource,
}

#[async_trait]
impl Leases for ClusterLeases {
    async fn read(&self) -> Result<Vec<ShardProgress>, Stall> {
        let mut all = Vec::new();
        for (stream, replay) in [(&self.resource.source, false), (&self.resource.error_stream, true)] {
            let groups = match self.client.consumer_groups(stream, Some(&group_name(&self.resource, replay))).await {
                Err(error) if replay && error.reason() == Some(Reason::ConsumerNotFound) => continue,
                groups => groups?,
            };
            for lease in groups.into_iter().flat_map(|group| group.shards) {
                let is_held_here = lease.member.map(|member| member == self.member);
                all.push(ShardProgress {
                    replay,
                    index: lease.shard.0,
                    is_held_here,
                    progress: decode_progress(lease.metadata)?,
                });
            }
        }
        Ok(all)
    }
}
