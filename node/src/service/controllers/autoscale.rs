//! Scaling streams by load: the catalog's leader collects the load of their shards, and decides.
//!
//! Invariant: without a report from every shard's leader there is no decision: a missing report does not mean no load.
//! `braid_stream::autoscale` decides. This node keeps the history for it while it leads the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::autoscale::{Autoscaler, Bounds, Decision, Demand};
use braid_stream::catalog::StreamStatus;
use braid_stream::catalog_command::{CatalogCommand, SetShardCount};
use braid_stream::ids::StreamId;
use braid_stream::scale::Shares;

use crate::call::{Call, Error, Reason};
use crate::service::cluster::Cluster;
use crate::service::stats::{SHARDS_MAX, ShardStats};

/// How long the shards' leaders may take to report the load.
const LOOK: Duration = Duration::from_secs(10);

/// Scales streams by their load.
pub struct StreamScaler {
    cluster: Arc<Cluster>,
    stats: Arc<ShardStats>,
    started: Instant,
    /// Each stream's recent load, collected while this node leads the catalog.
    scalers: Mutex<BTreeMap<StreamId, Autoscaler>>,
}

impl StreamScaler {
    pub fn new(cluster: Arc<Cluster>, stats: Arc<ShardStats>) -> StreamScaler {
        StreamScaler { cluster, stats, started: Instant::now(), scalers: Mutex::default() }
    }

    /// Streams that scale by load, except those that are being created or deleted.
    pub fn scaled_by_load(&self) -> Vec<u32> {
        let Ok(catalog) = self.cluster.catalog() else { return Vec::new() };
        let streams: BTreeSet<StreamId> = catalog.state(|c| {
            let all = c.autoscaled().filter_map(|(id, _)| c.stream_by_id(id));
            all.filter(|stream| matches!(stream.status, StreamStatus::Active | StreamStatus::Updating))
                .map(|stream| stream.id)
                .collect()
        });
        self.scalers.lock().expect("no panic while locked").retain(|stream, _| streams.contains(stream));
        streams.into_iter().map(|stream| stream.0).collect()
    }

    /// Changes a stream's number of shards, if its load calls for it.
    pub async fn scale_by_load(&self, stream: StreamId) {
        if let Err(error) = self.scale_one(stream).await {
            tracing::info!(stream = stream.0, "not scaled by load: {}", error.message);
        }
    }

    async fn scale_one(&self, stream: StreamId) -> Result<(), Error> {
        let found =
            self.cluster.catalog().ok().and_then(|catalog| {
                catalog.state(|c| Some((c.stream_by_id(stream)?.name.clone(), c.autoscale(stream)?)))
            });
        let Some((name, bounds)) = found else { return Ok(()) };
        let call = Call::of_node(Instant::now() + LOOK);
        let routes = self.cluster.router.stream(&name)?;
        let loads = self.stats.shard_loads(&call, &name, None, SHARDS_MAX).await?;
        // An operator may have scaled the stream in the meantime. That must not be undone for what was true before.
        let has_changed = self.cluster.router.stream(&name)?.stream != routes.stream;
        if !loads.missing.is_empty() {
            let text = format!("the leaders of shards {:?} have not reported their load", loads.missing);
            return Err(Error::new(Reason::NoLeader, text));
        }
        if has_changed || routes.stream.status != StreamStatus::Active {
            return Ok(());
        }
        let open = u32::try_from(routes.map.routes().len()).expect("at most 10,000");
        let demand = Demand { open, percent: loads.write_percent as u64 };
        let Decision::Scale { to, why } = self.decide_size(stream, bounds, demand) else {
            return Ok(());
        };
        tracing::info!(stream = name.as_str(), open, to, "scaled by load: {why}");
        let at_ms = self.cluster.now_ms();
        let shares = Shares::Equal;
        let command = SetShardCount { at_ms, stream, shards: to, shares, within_factor: false, counted: false };
        self.cluster.at_catalog(&call, CatalogCommand::SetShardCount(command)).await
    }

    fn decide_size(&self, stream: StreamId, bounds: Bounds, demand: Demand) -> Decision {
        let now = self.started.elapsed();
        let mut scalers = self.scalers.lock().expect("no panic while locked");
        scalers.entry(stream).or_insert_with(|| Autoscaler::new(now)).decide(now, bounds, demand)
    }
}
