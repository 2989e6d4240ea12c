//! How far the copies of other sites' streams are: mirrors, and sources that read Kinesis.
//!
//! Invariant: a lag is the time since the copy was last known to be complete. It is computed here, so it grows while the source is
//! unreachable and while no worker runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{Client, Resource};
use braid_env::time::{unix_ms, wall_ms};
use braid_mirror::Site;
use braid_pipeline::{KinesisProgress, Message, Mirror, MirrorProgress, Source, Spec};
use braid_stream::mirror::calls::Description;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::Error;
use crate::resources::{Positions, State};

const DESCRIBED_AT_ONCE: usize = 16;

/// What `braid mirror status` shows.
#[derive(Debug)]
#[non_exhaustive]
pub struct MirrorStatus {
    pub resource: Resource,
    pub spec: Mirror,
    pub state: State,
    pub progress: MirrorProgress,
    /// The streams here that the spec selects, by their full names.
    pub streams: BTreeMap<String, StreamRole>,
}

/// What a stream that a mirror selects is now.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StreamRole {
    /// It is read-only, and follows a source. A stream that becomes a mirror again has a higher term.
    Mirror {
        term: u64,
    },
    /// It is read-only, and follows nothing.
    Fenced,
    /// It has stopped being a mirror, and some of its shards still refuse records.
    Promoting,
    Writable,
}

impl MirrorStatus {
    pub async fn fetch(client: &Client, resource: Resource) -> Result<MirrorStatus, Error> {
        let spec = Mirror::from_bytes(&resource.spec)?;
        let progress = Positions::in_source(client, &resource).await?.mirror.unwrap_or_default();
        let namespace = resource.name.rsplit_once('/').map(|(namespace, _)| namespace);
        let is_selected = |name: &String| match name.split_once('/') {
            Some((own, local)) => Some(own) == namespace && spec.writes(local),
            None => namespace.is_none() && spec.writes(name),
        };
        let names =
            Vec::from_iter(client.list_streams().await?.into_iter().map(|stream| stream.name).filter(is_selected));
        let promotion = spec.promotion.as_ref();
        let role = |name: String| async move {
            let found = Site::new(client, &name).find().await.map_err(|error| Error::Failed(error.to_string()))?;
            let local = name.rsplit('/').next().unwrap_or_default();
            let is_in_promotion = promotion.is_some_and(|promotion| promotion.terms.contains_key(local));
            // A resource's own error stream counts only as a copy, which it becomes on the way back from another site.
            let found = found.filter(|found| !found.is_managed || found.mirror.is_some() || is_in_promotion);
            Ok::<_, Error>(found.map(|found| (name, StreamRole::new(&found))))
        };
        let roles = stream::iter(Vec::from_iter(names.into_iter().map(role))).buffered(DESCRIBED_AT_ONCE);
        let streams = roles.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
        Ok(MirrorStatus { state: State::new(&resource), resource, spec, progress, streams })
    }

    /// The streams that a promotion has yet to finish.
    pub fn unpromoted(&self) -> Vec<&String> {
        let terms = self.spec.promotion.iter().flat_map(|promotion| &promotion.terms);
        let is_pending = |(name, role): &(&String, &StreamRole)| {
            let local = name.rsplit('/').next().unwrap_or_default();
            terms.clone().any(|(promoted, &term)| {
                promoted == local && [StreamRole::Mirror { term }, StreamRole::Promoting].contains(role)
            })
        };
        self.streams.iter().filter(is_pending).map(|(name, _)| name).collect()
    }

    /// The promotion's streams that take writes.
    pub fn promoted(&self) -> Vec<&String> {
        let Some(promotion) = &self.spec.promotion else { return Vec::new() };
        let writable = self.streams.iter().filter(|(_, role)| **role == StreamRole::Writable).map(|(name, _)| name);
        writable.filter(|name| promotion.terms.contains_key(name.rsplit('/').next().unwrap_or_default())).collect()
    }

    /// The promotion's streams that no longer exist here, without their namespace. The mirror does not copy them again.
    pub fn deleted(&self) -> Vec<&str> {
        let existing = BTreeSet::from_iter(self.streams.keys().filter_map(|name| name.rsplit('/').next()));
        let promoted = self.spec.promotion.iter().flat_map(|promotion| promotion.terms.keys());
        promoted.map(String::as_str).filter(|local| !existing.contains(local)).collect()
    }

    /// Whether its promotion is over, and so it copies nothing any more. See also [`deleted`](MirrorStatus::deleted).
    pub fn is_promoted(&self) -> bool {
        self.spec.promotion.is_some() && self.unpromoted().is_empty()
    }

    /// If the mirror was never complete, its age. `None` once it is promoted.
    pub fn lag(&self) -> Option<Duration> {
        let complete_ms = self.progress.complete_ms;
        let since_ms = if complete_ms > 0 { complete_ms } else { unix_ms(self.resource.created) };
        (!self.is_promoted()).then(|| Duration::from_millis(wall_ms().saturating_sub(since_ms)))
    }
}

impl StreamRole {
    fn new(stream: &Description) -> StreamRole {
        match stream.mirror {
            Some(mirror) if mirror.source.is_some() => StreamRole::Mirror { term: mirror.term },
            Some(_) => StreamRole::Fenced,
            None if stream.is_promoting => StreamRole::Promoting,
            None => StreamRole::Writable,
        }
    }

    /// For JSON. Scripts rely on these.
    pub fn name(self) -> &'static str {
        match self {
            StreamRole::Mirror { .. } => "mirror",
            StreamRole::Fenced => "fenced",
            StreamRole::Promoting => "promoting",
            StreamRole::Writable => "writable",
        }
    }
}

/// `None` unless the resource is a source that reads Kinesis.
pub fn kinesis_progress(resource: &Resource) -> Option<KinesisProgress> {
    let reads_kinesis = resource.kind == Source::KIND && Source::decode(&resource.spec[..]).ok()?.reads_kinesis();
    reads_kinesis.then(|| KinesisProgress::decode(&resource.state[..]).unwrap_or_default())
}

/// The same lag for such a source. It stores its positions every 5 to 30 seconds, so this is too high by up to that.
pub fn kinesis_lag(resource: &Resource) -> Option<Duration> {
    let progress = kinesis_progress(resource)?;
    let open = progress.shards.values().filter(|shard| !shard.is_finished && shard.complete_s > 0);
    let since_ms = open.map(|shard| shard.complete_s * 1_000).min().unwrap_or(unix_ms(resource.created));
    Some(Duration::from_millis(wall_ms().saturating_sub(since_ms)))
}
