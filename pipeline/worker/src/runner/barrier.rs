//! Waits until a delivery has passed all records that its stream has now, on whatever workers its shards are.

use std::time::Duration;

use braid_client::{Client, Offset, Position, Reason, Resource, Shard};
use braid_env::time::from_unix_ms;
use braid_pipeline::Delivery;
use tokio::time::sleep;

use crate::stall::Stall;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Its fetches take nothing from the delivery's own rate.
const READER: &str = "braid-barrier";

pub async fn wait(client: &Client, resource: &Resource, spec: &Delivery) -> Result<(), Stall> {
    let start = Position::AtTimestamp(from_unix_ms(spec.reset.map_or(spec.start_ms(), |reset| reset.to_ms)));
    let mut ends = ends(client, &resource.source).await?;
    let mut pause = POLL_INTERVAL;
    while !ends.is_empty() {
        let leases = match client.consumer_groups(&resource.source, Some(&resource.consumer_group)).await {
            Err(error) if error.reason() == Some(Reason::ConsumerNotFound) => Vec::new(),
            groups => groups?.into_iter().flat_map(|group| group.shards).collect(),
        };
        while let Some((shard, end)) = ends.last() {
            let lease = leases.iter().find(|lease| lease.shard == shard.id);
            if !lease.is_some_and(|lease| lease.finished) {
                // The records up to the end may have expired, or be older than the delivery's start.
                let from = lease.and_then(|lease| lease.processed).map_or(start, Position::AfterSequence);
                let next = client.fetch(&resource.source, shard, from, 1, READER).await?;
                if next.records.first().map_or(next.has_more, |record| record.sequence_number.offset <= *end) {
                    sleep(pause).await;
                    pause = POLL_INTERVAL_MAX.min(pause * 3 / 2);
                    break;
                }
            }
            ends.pop();
        }
    }
    Ok(())
}

/// The offset of the last record of each shard that has had one.
async fn ends(client: &Client, stream: &str) -> Result<Vec<(Shard, Offset)>, Stall> {
    let mut ends = Vec::new();
    for shard in client.list_shards(stream).await? {
        let tip = client.fetch(stream, &shard, Position::Latest, 0, READER).await?;
        if tip.end_of_shard && shard.is_open() {
            return Err(Stall(format!("{} of {stream} is being split or merged", shard.id)));
        }
        ends.extend(tip.continuation.filter(|last| !last.is_beginning()).map(|last| (shard, last.offset)));
    }
    Ok(ends)
}
