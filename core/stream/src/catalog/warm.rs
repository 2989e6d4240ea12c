//! Warm throughput: a stream in on-demand mode splits ahead of its load, and autoscaling keeps those shards.
//!
//! Invariant: only a request made at [`Level::ZONES`] or later counts. Earlier versions stored the value without any effect, and
//! an upgrade must not turn a forgotten value into thousands of shards.
//!
//! Not here: merging. After a lower request, autoscaling removes the shards that the load does not need.

use super::check::Violation;
use super::{Catalog, StreamError, StreamMode, StreamStatus};
use crate::catalog_command::SetShardCount;
use crate::ids::StreamId;
use crate::level::Level;
use crate::scale::Shares;

impl Catalog {
    /// The number of shards that the stream's warm throughput needs. Zero if it has none that counts.
    pub(super) fn warm_shards(&self, id: StreamId) -> u32 {
        if !self.warm_streams.contains(&id) {
            return 0;
        }
        let mibps = self.attributes.streams.get(&id).and_then(|attributes| attributes.warm_mibps);
        self.stream_by_id(id).zip(mibps).map_or(0, |(stream, mibps)| stream.limits.resolve().shards_for(mibps))
    }

    /// Begins the splits for a new warm throughput. While another change is in progress, it leaves them to autoscaling.
    pub(super) fn warm_up(&mut self, id: StreamId, mibps: u32, at_ms: u64) -> Result<(), StreamError> {
        let stream = self.stream_by_id(id).ok_or(StreamError::NoSuchStream { stream: id })?;
        if self.head.level < Level::ZONES || stream.mode != StreamMode::OnDemand {
            return Ok(());
        }
        let bounds = self.on_demand_bounds(stream, stream.limits.resolve().shards_for(mibps));
        let planned = self.planned_shards(stream);
        let more = bounds.min.saturating_sub(planned);
        if more > 0 {
            self.check_more_shards(&stream.name, more)?;
        }
        if more > 0 && stream.status == StreamStatus::Active {
            self.set_shard_count(&SetShardCount {
                at_ms,
                stream: id,
                shards: bounds.min,
                shares: Shares::Equal,
                within_factor: false,
                counted: false,
            })?;
        }
        self.warm_streams.insert(id);
        Ok(())
    }

    pub(super) fn check_warm_streams(&self, found: &mut Vec<Violation>) {
        for &id in &self.warm_streams {
            let is_on_demand = self.stream_by_id(id).is_some_and(|stream| stream.mode == StreamMode::OnDemand);
            if !is_on_demand || self.attributes(id).warm_mibps.is_none() {
                found.push(Violation::WrongAttributes { stream: id });
            }
        }
    }
}
