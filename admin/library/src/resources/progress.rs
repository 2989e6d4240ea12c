//! How far a resource has come: the positions, totals and lag of its consumer groups.

use braid_client::{Client, ConsumerGroupShard, Offset, Reader, Reason, Resource, SequenceNumber, ShardId};
use braid_pipeline::{
    Alert, AlertProgress, Counts, Message, MirrorProgress, Progress, Query, QueryProgress, QueryShard, RecordMark,
    Source, SourceProgress, SourceState, Spec,
};

use crate::Error;
use crate::consumers::{Lag, lags};
use crate::mirrors::kinesis_progress;

/// A resource's consumer group on one stream. Empty if the group doesn't exist yet.
#[derive(Default)]
pub struct Positions {
    /// The workers that hold its leases.
    pub members: Vec<String>,
    pub totals: Counts,
    /// The checkpoint, if the resource is a query that has stored one.
    pub query: Option<QueryProgress>,
    /// The same for a source.
    pub source: Option<SourceProgress>,
    /// The rest of an alert's checkpoint, beside `query`.
    pub alert: Option<AlertProgress>,
    /// The report of a mirror's worker.
    pub mirror: Option<MirrorProgress>,
    shards: Vec<ConsumerGroupShard>,
}

impl Positions {
    pub async fn in_source(client: &Client, resource: &Resource) -> Result<Positions, Error> {
        if let Some(progress) = kinesis_progress(resource) {
            let runner = Positions::fetch(client, &resource.error_stream, &resource.consumer_group).await?;
            return Ok(Positions { totals: Counts { delivered: progress.records, ..Counts::default() }, ..runner });
        }
        if resource.kind == Source::KIND {
            let runner = Positions::fetch(client, &resource.error_stream, &resource.consumer_group).await?;
            let state = SourceState::decode(&resource.state).unwrap_or_default();
            let source = runner.source.map(|leased| state.checkpoint(leased)).or(state.base);
            let totals = source.as_ref().and_then(|source| source.counts).unwrap_or_default();
            return Ok(Positions { totals, source, ..runner });
        }
        let mut positions = Positions::fetch(client, &resource.source, &resource.consumer_group).await?;
        if [Query::KIND, Alert::KIND].contains(&resource.kind.as_str()) {
            // The lease that runs a query is one of its error stream.
            let runner = Positions::fetch(client, &resource.error_stream, &resource.consumer_group).await?;
            positions.totals = runner.query.as_ref().and_then(|query| query.counts).unwrap_or_default();
            (positions.members, positions.query) = (runner.members, runner.query);
            positions.alert = runner.alert;
        }
        Ok(positions)
    }

    /// What replays have done.
    pub async fn in_error_stream(client: &Client, resource: &Resource) -> Result<Positions, Error> {
        let mut positions = Positions::fetch(client, &resource.error_stream, &resource.replay_group()).await?;
        if resource.kind == Query::KIND {
            // Its checkpoint has them, not its leases.
            let query = positions.query.take().filter(|query| query.replayed.is_some()).unwrap_or_default();
            positions.totals = query.replayed.unwrap_or_default();
            for lease in &mut positions.shards {
                let (shard_index, index) = (lease.shard.0, lease.shard.0 + QueryShard::SECOND_STREAM);
                lease.finished = query.finished.contains(&index);
                lease.processed = query.shards.iter().find(|shard| shard.index == index).and_then(|shard| {
                    let RecordMark { offset, arrival_s } = shard.read?;
                    Some(SequenceNumber { created_s: shard.created_s, shard_index, offset: Offset(offset), arrival_s })
                });
            }
        }
        Ok(positions)
    }

    pub(crate) async fn fetch(client: &Client, stream: &str, group: &str) -> Result<Positions, Error> {
        let group = match client.consumer_groups(stream, Some(group)).await {
            Err(error) if error.reason() == Some(Reason::ConsumerNotFound) => None,
            groups => groups?.pop(),
        };
        let Some(group) = group else { return Ok(Positions::default()) };
        let (mut totals, mut query, mut source) = (Counts::default(), None, None);
        let mut alert = None;
        let mut mirror: Option<MirrorProgress> = None;
        for shard in &group.shards {
            let progress = Progress::decode(&shard.metadata[..])
                .map_err(|error| Error::Failed(format!("the progress of {} is malformed: {error}", shard.shard)))?;
            totals = totals + progress.counts.unwrap_or_default();
            alert = progress.alert.or(alert);
            mirror = progress.mirror.or(mirror);
            (query, source) = (progress.query.or(query), progress.source.or(source));
        }
        totals.delivered += mirror.as_ref().map_or(0, |mirror| mirror.records);
        Ok(Positions { members: group.members, totals, query, source, alert, mirror, shards: group.shards })
    }

    pub(super) fn shard(&self, id: ShardId) -> Option<&ConsumerGroupShard> {
        self.shards.iter().find(|shard| shard.shard == id)
    }

    pub(super) fn has_passed(&self, record: &SequenceNumber) -> bool {
        let Some(shard) = self.shard(ShardId(record.shard_index)) else { return false };
        shard.finished || shard.processed.is_some_and(|last| !last.is_beginning() && last.offset >= record.offset)
    }
}

/// The error says why the lag is unknown.
pub async fn lag(client: &Client, resource: &Resource) -> Result<Lag, Error> {
    let contents = client.stream_contents(&resource.source, None).await?;
    if let Some(shard) = contents.missing.first() {
        return Err(Error::Failed(format!("the leader of {shard} does not respond")));
    }
    let reader = Reader::Client(resource.consumer_group.clone());
    let lag = lags(Some(&contents), &[]).into_iter().find(|lag| lag.reader == reader);
    lag.ok_or_else(|| Error::Failed("the shards' leaders have not measured it yet".into()))
}
