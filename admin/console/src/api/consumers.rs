//! Who reads a stream, and how far behind they are; resetting a consumer group.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use braid_admin::consumers::{Lag, lags};
use braid_admin::json::{self, Partial};
use braid_client::{Client, ConsumerGroup, Position, Reader, ReaderLag, Reason, ShardId, StreamContents};
use braid_env::time::{from_unix_ms, wall_ms};
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Query, User};
use super::streams::{Reports, Several};
use super::{Json, Reply, done};
use crate::error::{ApiError, Cause};

/// A consumer's page lists the shards in which it is furthest behind.
const SHARDS_MAX: usize = 100;

/// A browser's clock may be ahead of this machine's.
const CLOCK_SKEW_MS: u64 = 60_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Named {
    stream: String,
    #[serde(default)]
    name: String,
    kind: Kind,
}

/// As in `braid consumer list`, where a consumer group is a `program`.
#[derive(Copy, Clone, PartialEq, Deserialize, Serialize, TS)]
#[ts(rename = "ConsumerKind")]
#[serde(rename_all = "snake_case")]
enum Kind {
    Group,
    Registered,
    Program,
    Unnamed,
    Unknown,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    stream: String,
    group: String,
    to: Target,
    force: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Oldest,
    Latest,
    TimeMs(u64),
}

#[derive(Serialize, TS)]
pub struct Consumers {
    consumers: Vec<Consumer>,
    missing_shards: usize,
}

#[derive(Serialize, TS)]
struct Consumer {
    consumer: String,
    kind: Kind,
    shards: usize,
    /// A consumer group has none until the shards' leaders have measured it.
    #[serde(flatten)]
    lag: Partial<json::Lag>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    members: Option<Vec<String>>,
}

#[derive(Serialize, TS)]
pub struct ConsumerDetails {
    #[serde(flatten)]
    summary: Consumer,
    by_shard: Vec<ShardLag>,
    missing_shards: usize,
}

#[derive(Serialize, TS)]
struct ShardLag {
    id: u32,
    member: Option<String>,
    #[serde(flatten)]
    lag: json::Lag,
}

impl Target {
    pub fn position(self) -> Result<Position, ApiError> {
        match self {
            Target::Oldest => Ok(Position::TrimHorizon),
            Target::Latest => Ok(Position::Latest),
            Target::TimeMs(ms) if ms > wall_ms() + CLOCK_SKEW_MS => {
                Err(ApiError::invalid("this time is in the future: give one in the past, or choose the newest record"))
            }
            Target::TimeMs(ms) => Ok(Position::AtTimestamp(from_unix_ms(ms))),
        }
    }
}

pub async fn list(User(client): User, Query(streams): Query<Several>) -> Reply<Reports<Consumers>> {
    streams.report(|stream| consumers_of(&client, stream)).await
}

async fn consumers_of(client: &Client, stream: &str) -> Result<Consumers, ApiError> {
    let readers = Readers::fetch(client, stream).await?;
    Ok(Consumers { consumers: readers.summaries(), missing_shards: readers.contents.missing.len() })
}

pub async fn describe(User(client): User, Query(Named { stream, name, kind }): Query<Named>) -> Reply<ConsumerDetails> {
    let readers = Readers::fetch(&client, &stream).await?;
    let is_wanted = |summary: &Consumer| summary.consumer == name && summary.kind == kind;
    let Some(summary) = readers.summaries().into_iter().find(is_wanted) else {
        return Err(ApiError::new(Cause::NotFound, format!("no consumer {name:?} reads stream {stream}")));
    };
    let group = readers.groups.iter().find(|group| kind == Kind::Group && group.name == name);
    let holders: BTreeMap<ShardId, &Option<String>> =
        group.iter().flat_map(|group| &group.shards).map(|held| (held.shard, &held.member)).collect();
    let reader = match kind {
        Kind::Group | Kind::Program => Reader::Client(name),
        Kind::Registered => Reader::Consumer(name),
        Kind::Unnamed => Reader::Unnamed,
        Kind::Unknown => Reader::Other(name),
    };
    let row = |(shard, lag): (ShardId, &ReaderLag)| ShardLag {
        id: shard.0,
        member: holders.get(&shard).copied().cloned().flatten(),
        lag: (&Lag::from(lag)).into(),
    };
    let by_shard = readers.furthest_behind(&reader).into_iter().map(row).collect();
    Ok(Json(ConsumerDetails { summary, by_shard, missing_shards: readers.contents.missing.len() }))
}

pub async fn reset(User(client): User, Json(Reset { stream, group, to, force }): Json<Reset>) -> Reply {
    client.reset_consumer_group(&stream, &group, to.position()?, force).await?;
    done()
}

/// What the cluster knows about the readers of one stream.
struct Readers {
    contents: StreamContents,
    registered: Vec<braid_client::RegisteredConsumer>,
    groups: Vec<ConsumerGroup>,
}

impl Readers {
    async fn fetch(client: &Client, stream: &str) -> Result<Readers, ApiError> {
        let (contents, registered, groups) = tokio::join!(
            client.stream_contents(stream, None),
            client.registered_consumers(stream),
            client.consumer_groups(stream, None),
        );
        let groups = match groups {
            // Older nodes have none.
            Err(error) if error.reason() == Some(Reason::Unsupported) => Ok(Vec::new()),
            groups => groups,
        };
        let mut readers = Readers { contents: contents?, registered: registered?, groups: groups? };
        if stream.ends_with(".errors") {
            readers.leave_out_query_lease(client, stream).await?;
        }
        Ok(readers)
    }

    /// A query or an alert has a second consumer group, on its error stream. That one only stores the checkpoint.
    async fn leave_out_query_lease(&mut self, client: &Client, stream: &str) -> Result<(), ApiError> {
        for name in Vec::from_iter(self.groups.iter().map(|group| group.name.clone())) {
            if !name.starts_with("braid.query.") && !name.starts_with("braid.alert.") {
                continue;
            }
            // Only a request by name has the metadata.
            let described = client.consumer_groups(stream, Some(&name)).await?;
            if described.iter().flat_map(|group| &group.shards).any(|shard| !shard.metadata.is_empty()) {
                self.groups.retain(|group| group.name != name);
                let reader = Reader::Client(name);
                self.contents.shards.iter_mut().for_each(|shard| shard.readers.retain(|lag| lag.reader != reader));
            }
        }
        Ok(())
    }

    /// One for each reader. Consumer groups also have their members.
    fn summaries(&self) -> Vec<Consumer> {
        let summary = |lag: &Lag| Consumer {
            consumer: lag.name().unwrap_or_default().to_owned(),
            kind: match lag.reader {
                Reader::Consumer(_) => Kind::Registered,
                Reader::Client(_) => Kind::Program,
                Reader::Unnamed => Kind::Unnamed,
                _ => Kind::Unknown,
            },
            shards: lag.shards,
            lag: Partial(Some(lag.into())),
            members: None,
        };
        let mut summaries = Vec::from_iter(lags(Some(&self.contents), &self.registered).iter().map(summary));
        for group in &self.groups {
            let is_group = |summary: &Consumer| summary.kind == Kind::Program && summary.consumer == group.name;
            let measured = summaries.iter().position(is_group).map(|index| summaries.remove(index));
            let (shards, lag) = measured.map_or((0, Partial(None)), |summary| (summary.shards, summary.lag));
            let members = Some(group.members.clone());
            summaries.push(Consumer { consumer: group.name.clone(), kind: Kind::Group, shards, lag, members });
        }
        summaries
    }

    fn furthest_behind(&self, reader: &Reader) -> Vec<(ShardId, &ReaderLag)> {
        let shards = self.contents.shards.iter();
        let lags = shards.flat_map(|shard| shard.readers.iter().map(move |lag| (shard.shard, lag)));
        let mut lags: Vec<_> = lags.filter(|(_, lag)| lag.reader == *reader).collect();
        lags.sort_by_key(|(shard, lag)| (Reverse(lag.behind), *shard));
        lags.truncate(SHARDS_MAX);
        lags
    }
}
