//! Streams and shards: create, delete, describe, list.
//!
//! Invariant: any node describes and lists from its own copy of the catalog, which lags by a heartbeat at most. But
//! before the node says "there is no such stream", or answers a caller that wants a [`Fresh`](Freshness::Fresh) result,
//! it makes sure that its copy has every acknowledged change.

mod attributes;
mod reshard;

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_probe::{Bug, planted};
use braid_stream::Level;
use braid_stream::catalog::{CatalogError, Quota, SafeguardChange, StorageChange, StreamError};
use braid_stream::catalog_command::{
    AttributeChange, CatalogCommand, ChangeAttributes, CreateStream, CreateTaggedStream, DeleteStream, PatchStream,
    SetAutoscale, SetSettings, UpdateStream,
};
use braid_stream::ids::StreamId;
use braid_stream::limits::LimitOverrides;
use braid_stream::listing::ShardFilter;
use braid_stream::name::StreamName;
use futures_util::FutureExt;

use super::access::AccessControl;
use super::cluster::Cluster;
use crate::access::Home;
use crate::call::{Call, Error, Freshness, NewStream, Reason, StreamChange};
use crate::config::NodeConfig;
use crate::routing::StreamRoutes;
use crate::sealing::Sealing;
use crate::service::page::Page;
use crate::tier::leader::Tiering;

pub use attributes::{AccountShare, AccountUse, Changed};
pub use reshard::Scale;

/// Where a list of streams begins.
#[derive(Clone, Debug)]
pub enum StreamFrom {
    /// After this name; if it is empty, with the first stream.
    After(String),
    /// Where the page that returned this token ended.
    Token(String),
}

/// Where a list of shards begins.
#[derive(Clone, Debug)]
pub enum ShardFrom {
    /// With the first shard that passes the filter.
    Start(ShardFilter),
    /// Where the page that returned this token ended.
    Token(String),
}

/// One page of a list of streams.
#[derive(Clone, Debug)]
pub struct StreamPage {
    /// Ordered by name.
    pub streams: Vec<Arc<StreamRoutes>>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

/// One page of a list of shards.
#[derive(Clone, Debug)]
pub struct ShardPage {
    pub routes: Arc<StreamRoutes>,
    /// Their indexes, ascending.
    pub shards: Vec<u32>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

/// The streams in the catalog.
pub struct Streams {
    cluster: Arc<Cluster>,
    access: Arc<AccessControl>,
    sealing: Sealing,
    home: Home,
    default_retention_ms: u64,
    /// `None`: this node has no object store.
    default_local_retention_ms: Option<u64>,
    /// Whether a stream may be scaled only a limited number of times a day.
    shard_count_limit: bool,
}

impl Streams {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        access: Arc<AccessControl>,
        sealing: Sealing,
        tiering: Option<&Tiering>,
    ) -> Streams {
        Streams {
            cluster,
            access,
            sealing,
            home: Home::of(config),
            default_retention_ms: config.default_retention_hours * 3_600_000,
            default_local_retention_ms: tiering.map(|tiering| tiering.default_local_retention_ms),
            shard_count_limit: config.shard_count_limit,
        }
    }

    /// Creates a stream. Its groups open its shards afterwards.
    pub async fn create_stream(&self, call: &Call, new: NewStream) -> Result<(), Error> {
        let at_ms = self.cluster.now_ms();
        let NewStream { name, shards, retention_ms, local_retention_ms, mode, limits, tags } = new;
        check_limits(&limits)?;
        self.check_region(call, &name).boxed().await?;
        let retention_ms = retention_ms.unwrap_or(self.default_retention_ms);
        let create = CreateStream { at_ms, name: name.clone(), shards, retention_ms, mode, limits };
        if let Some(local_retention_ms) = local_retention_ms {
            let create = CreateTaggedStream { create, tags };
            return self
                .set_local_retention(call, StorageChange::CreateStream { create, local_retention_ms })
                .boxed()
                .await;
        }
        if tags.is_empty() {
            return self.cluster.at_catalog(call, CatalogCommand::CreateStream(create)).await;
        }
        if self.level()? >= Level::SECTIONS {
            let command = CreateTaggedStream { create, tags };
            return self.cluster.at_catalog(call, CatalogCommand::CreateTaggedStream(command)).await;
        }
        self.cluster.at_catalog(call, CatalogCommand::CreateStream(create)).await?;
        let stream = self.cluster.stream(call, &name, Freshness::Fresh).await?.stream.id;
        let change = AttributeChange::Tags { consumer: None, set: tags, remove: BTreeSet::new() };
        self.cluster
            .at_catalog(call, CatalogCommand::ChangeAttributes(ChangeAttributes { at_ms, stream, change }))
            .await
    }

    /// Refuses a stream in another region if its account has a quota that the catalog would not count it against. That is so
    /// below level 7, and for the cluster's own account: the default namespace does not tell the catalog whose it is.
    pub async fn check_region(&self, call: &Call, name: &StreamName) -> Result<(), Error> {
        let home_region = &self.home.region;
        let Some((account, _)) = self.home.owner(name).filter(|(_, region)| region != home_region) else {
            return Ok(());
        };
        let at_home = self.home.namespace(account, home_region).unwrap_or_default();
        let catalog = self.cluster.current_catalog(call).await?;
        if catalog.state(|c| c.quota(&at_home) != Quota::default() && !c.has_quota(name)) {
            let why = format!("account {account} has a quota in {home_region}, so it can create streams only there");
            return Err(Error::new(Reason::LimitExceeded, why));
        }
        Ok(())
    }

    /// Deletes a stream. Its groups drop its records afterwards.
    pub async fn delete_stream(&self, call: &Call, name: &StreamName) -> Result<(), Error> {
        self.cluster.at_catalog(call, CatalogCommand::DeleteStream(DeleteStream { name: name.clone() })).await
    }

    /// Protects a stream from deletion, or ends that.
    pub async fn set_deletion_protection(&self, call: &Call, name: &StreamName, is_on: bool) -> Result<(), Error> {
        self.cluster.in_force(Level::OPERATIONS).await?;
        let stream = self.cluster.stream(call, name, Freshness::Fresh).await?.stream.id;
        let change = SafeguardChange::SetDeletionProtection { stream, is_on };
        self.cluster.at_catalog(call, CatalogCommand::ChangeSafeguards(change)).await
    }

    /// Whether a stream is protected from deletion, in this node's copy of the catalog.
    pub fn is_protected(&self, stream: StreamId) -> bool {
        self.cluster.catalog().is_ok_and(|catalog| catalog.state(|c| c.is_protected(stream)))
    }

    /// Changes a stream's settings.
    pub async fn update_stream(&self, call: &Call, name: &StreamName, change: StreamChange) -> Result<(), Error> {
        let StreamChange { retention_ms, local_retention_ms, mut limits, keeps_other_limits, autoscale } = change;
        limits.iter().try_for_each(check_limits)?;
        let found = self.cluster.stream(call, name, Freshness::Fresh).await?;
        let is_shorter = retention_ms.is_some_and(|ms| ms < found.stream.retention_ms);
        if name.is_system() && (is_shorter || limits.is_some() || autoscale.is_some()) {
            // Otherwise, an operator could let the audit log expire, or keep events out of it.
            let why = "only the cluster itself changes its own streams; a longer retention is allowed";
            return Err(Error::new(Reason::Denied, why));
        }
        let stream = found.stream.id;
        let autoscale = autoscale.map(|bounds| SetAutoscale { stream, bounds });
        if let Some(local_retention_ms) = local_retention_ms {
            let patch = PatchStream { settings: SetSettings { stream, retention_ms, limits }, autoscale };
            let update = StorageChange::UpdateStream { patch, resets_limits: !keeps_other_limits, local_retention_ms };
            return self.set_local_retention(call, update).boxed().await;
        }
        if keeps_other_limits {
            if self.level()? >= Level::FENCING {
                let settings = SetSettings { stream, retention_ms, limits };
                return self
                    .cluster
                    .at_catalog(call, CatalogCommand::PatchStream(PatchStream { settings, autoscale }))
                    .await;
            }
            limits = limits.map(|limits| limits.over(found.stream.limits));
        }
        let changes = retention_ms.is_some() || limits.is_some();
        let settings = changes.then_some(SetSettings { stream, retention_ms, limits });
        match (settings, autoscale) {
            (Some(settings), Some(autoscale)) if self.level()? >= Level::SECTIONS => {
                self.cluster.at_catalog(call, CatalogCommand::UpdateStream(UpdateStream { settings, autoscale })).await
            }
            (settings, autoscale) => {
                if let Some(autoscale) = autoscale {
                    self.cluster.at_catalog(call, CatalogCommand::SetAutoscale(autoscale)).await?;
                }
                if let Some(settings) = settings {
                    self.cluster.at_catalog(call, CatalogCommand::SetSettings(settings)).await?;
                }
                Ok(())
            }
        }
    }

    /// How long the stream's records stay in the log. `None` if this node has no object store.
    pub fn local_retention_ms(&self, stream: StreamId) -> Option<u64> {
        let default_ms = self.default_local_retention_ms?;
        self.cluster.catalog().ok()?.state(|c| {
            Some(c.local_retention_ms(stream).unwrap_or(default_ms).min(c.stream_by_id(stream)?.retention_ms))
        })
    }

    /// Creates or updates a stream with a local retention.
    async fn set_local_retention(&self, call: &Call, change: StorageChange) -> Result<(), Error> {
        if self.default_local_retention_ms.is_none() {
            let why = "a local retention needs the nodes' setting object_store";
            return Err(Error::new(Reason::NotPossible, why).of_field("local_retention_ms"));
        }
        self.cluster.in_force(Level::TIERS).await?;
        self.cluster.at_catalog(call, CatalogCommand::ChangeStorage(change)).await
    }

    /// The feature level in force, as far as this node knows. An old answer is safe, because the level never goes down.
    fn level(&self) -> Result<Level, Error> {
        if planted(Bug::LevelIgnored) {
            return Ok(Level::NEWEST);
        }
        Ok(self.cluster.catalog()?.state(|c| c.level()))
    }

    /// Lists at most `limit` streams; if `namespace` is given, only its streams; else all that the caller may list.
    pub async fn list_streams(
        &self,
        call: &Call,
        namespace: Option<&str>,
        from: StreamFrom,
        limit: usize,
        freshness: Freshness,
    ) -> Result<StreamPage, Error> {
        if freshness == Freshness::Fresh {
            self.cluster.current_catalog(call).await?;
        }
        let after = match from {
            StreamFrom::After(name) => match namespace {
                Some(namespace) if !namespace.is_empty() => format!("{namespace}/{name}"),
                _ => name,
            },
            StreamFrom::Token(token) => match self.cluster.page(&token)? {
                Page::Streams { after } => after,
                Page::Shards { .. } | Page::Consumers { .. } | Page::Resources { .. } => return Err(Page::invalid()),
            },
        };
        let namespace =
            namespace.map(str::to_owned).or_else(|| self.access.visible_namespace(call, "kinesis:ListStreams"));
        let namespace = namespace.as_deref();
        // Take one more than the page holds, to see whether there is another page.
        let mut names: Vec<_> = self.cluster.catalog()?.state(|c| {
            let here = |name: &&StreamName| namespace.is_none_or(|only| name.namespace().unwrap_or_default() == only);
            let later = c.names().keys().filter(|name| name.as_str() > after.as_str()).filter(here);
            later.take(limit + 1).cloned().collect()
        });
        let more = names.len() > limit;
        names.truncate(limit);
        let last = if more { names.last() } else { None };
        let next = last.map(|last| Page::Streams { after: last.as_str().to_string() });
        // A stream that was deleted between the two lookups is left out.
        let streams = names.iter().filter_map(|name| self.cluster.router.stream(name).ok()).collect();
        Ok(StreamPage { streams, next: next.map(|page| self.cluster.token_of(&page)).transpose()? })
    }

    /// Lists at most `limit` shards of a stream.
    pub async fn list_shards(
        &self,
        call: &Call,
        name: &StreamName,
        from: &ShardFrom,
        limit: usize,
        freshness: Freshness,
    ) -> Result<ShardPage, Error> {
        let routes = self.cluster.stream(call, name, freshness).await?;
        let stream = routes.stream.id.0;
        let (filter, after) = match from {
            ShardFrom::Start(filter) => (*filter, None),
            ShardFrom::Token(token) => match self.cluster.page(token)? {
                Page::Shards { stream: of, after, filter, filter_shard, filter_ms } if of == stream => {
                    (filter_of(filter, filter_shard, filter_ms).ok_or_else(Page::invalid)?, Some(after))
                }
                _ => return Err(Page::invalid()),
            },
        };
        // By the time by which records are deleted: consumers have to find every shard that still has some (seed 77000254).
        let now_ms =
            if planted(Bug::ListedByWrongTime) { self.cluster.now_ms() } else { self.cluster.clock.deletion_ms() };
        let later = routes.stream.listed(filter, now_ms);
        let later = later.map(|(index, _)| index).filter(|index| after.is_none_or(|after| *index > after));
        // Take one more than the page holds, to see whether there is another page.
        let mut shards: Vec<u32> = later.take(limit + 1).collect();
        let more = shards.len() > limit;
        shards.truncate(limit);
        let last = if more { shards.last() } else { None };
        let next = last.map(|&after| {
            let (filter, filter_shard, filter_ms) = parts_of(filter);
            Page::Shards { stream, after, filter, filter_shard, filter_ms }
        });
        let next = next.map(|page| self.cluster.token_of(&page)).transpose()?;
        Ok(ShardPage { routes, shards, next })
    }
}

fn check_limits(limits: &LimitOverrides) -> Result<(), Error> {
    Ok(limits.check_asked().map_err(|error| CatalogError::Stream(StreamError::Limit(error)))?)
}

/// A filter as page tokens store it: its kind, a shard index, a time.
fn parts_of(filter: ShardFilter) -> (i32, u32, u64) {
    match filter {
        ShardFilter::All => (0, 0, 0),
        ShardFilter::After(shard) => (1, shard, 0),
        ShardFilter::AtTrimHorizon => (2, 0, 0),
        ShardFilter::FromTrimHorizon => (3, 0, 0),
        ShardFilter::AtLatest => (4, 0, 0),
        ShardFilter::AtTimestamp(ms) => (5, 0, ms),
        ShardFilter::FromTimestamp(ms) => (6, 0, ms),
    }
}

fn filter_of(kind: i32, shard: u32, ms: u64) -> Option<ShardFilter> {
    Some(match kind {
        0 => ShardFilter::All,
        1 => ShardFilter::After(shard),
        2 => ShardFilter::AtTrimHorizon,
        3 => ShardFilter::FromTrimHorizon,
        4 => ShardFilter::AtLatest,
        5 => ShardFilter::AtTimestamp(ms),
        6 => ShardFilter::FromTimestamp(ms),
        _ => return None,
    })
}
