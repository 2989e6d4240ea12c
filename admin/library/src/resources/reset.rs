//! Moves a delivery to another time in its stream, and says beforehand what that repeats and skips.

use braid_client::{Client, Position, Resource, ResourceUpdate, Shard};
use braid_env::time::from_unix_ms;
use braid_pipeline::{Delivery, Destination, Message, Spec};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Positions;
use crate::Error;

const SHARDS_AT_ONCE: usize = 32;

/// A reset that is not stored yet. The counts grow while the delivery runs.
#[derive(Debug)]
pub struct Reset {
    /// The stored records between the new position and the current one.
    pub repeated: u64,
    /// The records that wait for delivery, and arrived before the new position.
    pub skipped: u64,
    spec: Delivery,
}

impl Reset {
    /// `to_ms` is a time in ms since the epoch. 0 means the oldest record.
    pub async fn preview(client: &Client, resource: &Resource, to_ms: u64) -> Result<Reset, Error> {
        let mut spec = Delivery::from_bytes(&resource.spec)?;
        let start_ms = spec.reset.map_or(spec.start_ms(), |reset| reset.to_ms);
        let positions = &Positions::in_source(client, resource).await?;
        let compare = |shard: Shard| async move {
            let offset_at = async |position| {
                let fetched = client.fetch(&resource.source, &shard, position, 0, "reset").await?;
                Ok::<_, Error>(
                    fetched.continuation.filter(|last| !last.is_beginning()).map_or(0, |last| last.offset.0 + 1),
                )
            };
            let current = match positions.shard(shard.id).map(|lease| (lease.finished, lease.processed)) {
                Some((true, _)) => Position::Latest,
                Some((false, Some(last))) => Position::AfterSequence(last),
                _ => Position::AtTimestamp(from_unix_ms(start_ms)),
            };
            Ok::<_, Error>((offset_at(current).await?, offset_at(Position::AtTimestamp(from_unix_ms(to_ms))).await?))
        };
        let shards = stream::iter(client.list_shards(&resource.source).await?);
        let offsets: Vec<(u64, u64)> = shards.map(compare).buffer_unordered(SHARDS_AT_ONCE).try_collect().await?;
        spec.reset = Some(braid_pipeline::Reset { pass: spec.pass() + 1, to_ms });
        Ok(Reset {
            repeated: offsets.iter().map(|(current, new)| current.saturating_sub(*new)).sum(),
            skipped: offsets.iter().map(|(current, new)| new.saturating_sub(*current)).sum(),
            spec,
        })
    }

    /// What the destination makes of a repeated record, in a sentence.
    pub fn effect(&self) -> &'static str {
        match self.spec.destination {
            _ if self.spec.upsert.is_some() => {
                "The newest record of each key is written again; older ones change nothing."
            }
            Some(Destination::Postgres(_)) if self.spec.copy.is_some() => {
                "Each table keeps its rows until the delivery has passed a whole snapshot of it."
            }
            Some(Destination::OpenSearch(_)) => {
                "Documents that the index has stay as they are; missing ones are added."
            }
            Some(Destination::RemoteStream(_)) => "The other cluster's stream gets them again.",
            Some(Destination::Http(_)) => "The endpoint gets them again, with new request ids.",
            _ => "Rows that the destination still has will be there twice.",
        }
    }

    /// Fails if the delivery was updated since the preview.
    pub async fn store(self, client: &Client, resource: &Resource) -> Result<Resource, Error> {
        let update = ResourceUpdate::new(resource.version, self.spec.encode_to_vec());
        Ok(client.resources(&resource.kind).update(&resource.name, update).await?)
    }
}
