//! Splitting and merging shards, and changing a stream's number of shards. The catalog decides; its leader carries the
//! decision out (`control/streams.rs`).
//!
//! Invariant: the catalog itself checks each request, against the stream as it is at the moment of the decision.

use std::sync::Arc;

use braid_stream::catalog::StreamMode;
use braid_stream::catalog_command::{BeginReshard, CatalogCommand, Reshape, SetShardCount};
use braid_stream::hash::HashKey;
use braid_stream::name::StreamName;
use braid_stream::scale::Shares;

use super::Streams;
use crate::call::{Call, Error, Freshness, Reason};
use crate::routing::StreamRoutes;
use crate::service::cluster::no_shard;

/// The number of shards that a stream should have.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Open shards at the end.
    pub shards: u32,
    /// How the shards divide the hash space.
    pub shares: Shares,
    /// Lifts Kinesis' limits: at most twice as many shards, at least half as many, and a limited number of calls a day.
    pub unbounded: bool,
}

impl Streams {
    /// Splits a shard. The upper child begins at `at`; by default, in the middle of the shard's range.
    pub async fn split(&self, call: &Call, name: &StreamName, shard: u32, at: Option<HashKey>) -> Result<(), Error> {
        let routes = self.provisioned(call, name).await?;
        let range = routes.shard(routes.stream.shard_id(shard)).ok_or_else(|| no_shard(&routes, shard))?.range;
        self.reshard(call, &routes, Reshape::Split { shard, at: at.unwrap_or(range.middle()) }).await
    }

    /// Merges two shards with adjacent hash ranges.
    pub async fn merge(&self, call: &Call, name: &StreamName, shard: u32, adjacent: u32) -> Result<(), Error> {
        let routes = self.provisioned(call, name).await?;
        for index in [shard, adjacent] {
            routes.shard(routes.stream.shard_id(index)).ok_or_else(|| no_shard(&routes, index))?;
        }
        self.reshard(call, &routes, Reshape::Merge { shard, adjacent }).await
    }

    /// The stream, if its owner may change its shards: not in on-demand mode.
    async fn provisioned(&self, call: &Call, name: &StreamName) -> Result<Arc<StreamRoutes>, Error> {
        let routes = self.cluster.stream(call, name, Freshness::Fresh).await?;
        match routes.stream.mode {
            StreamMode::Provisioned => Ok(routes),
            StreamMode::OnDemand => {
                let why = format!("stream {name} is in on-demand mode: the cluster sets its number of shards");
                Err(Error::new(Reason::NotPossible, why))
            }
        }
    }

    async fn reshard(&self, call: &Call, routes: &Arc<StreamRoutes>, shape: Reshape) -> Result<(), Error> {
        let at_ms = self.cluster.now_ms();
        let stream = routes.stream.id;
        let command = BeginReshard { at_ms, stream, shapes: vec![shape] };
        self.cluster.at_catalog(call, CatalogCommand::BeginReshard(command)).await
    }

    /// Splits and merges shards until the stream has the given number of open shards. Returns the previous number.
    pub async fn scale(&self, call: &Call, name: &StreamName, scale: Scale) -> Result<u32, Error> {
        let routes = self.provisioned(call, name).await?;
        let command = SetShardCount {
            at_ms: self.cluster.now_ms(),
            stream: routes.stream.id,
            shards: scale.shards,
            shares: scale.shares,
            within_factor: !scale.unbounded,
            counted: !scale.unbounded && self.shard_count_limit,
        };
        self.cluster.at_catalog(call, CatalogCommand::SetShardCount(command)).await?;
        Ok(u32::try_from(routes.map.routes().len()).expect("at most 10,000"))
    }
}
