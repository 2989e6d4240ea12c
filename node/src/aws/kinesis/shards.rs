//! Shards: ListShards, SplitShard, MergeShards, UpdateShardCount.

use std::sync::Arc;

use braid_stream::catalog::{StreamMode, StreamShard};
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{ShardId, StreamId};
use braid_stream::listing::ShardFilter;
use braid_stream::scale::Shares;
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard::ShardState;

use super::KinesisCall;
use super::error::{Subject, of_call};
use super::names::Named;
use super::streams::open_shards;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::value::Structure;
use crate::call::{Error, Reason};
use crate::routing::StreamRoutes;
use crate::service::{Scale, ShardFrom, ShardPage};

/// The largest page, whatever the caller asks for, as in Kinesis.
const PAGE: i64 = 1_000;

/// Parameters of ListShards that are not allowed beside a token: the token contains what the first call said.
const NOT_BESIDE_TOKEN: &[&str] =
    &["StreamName", "StreamARN", "ExclusiveStartShardId", "StreamCreationTimestamp", "ShardFilter"];

impl KinesisCall<'_> {
    pub(super) async fn list_shards(&self, input: &Structure) -> Result<Structure, Fault> {
        let (stream, token) = self.listed_stream(input)?;
        let filter = match (input.structure("ShardFilter"), input.text("ExclusiveStartShardId")) {
            (Some(_), Some(_)) => {
                return Err(Fault::argument("ShardFilter and ExclusiveStartShardId cannot be provided together."));
            }
            (Some(filter), None) => shard_filter(filter)?,
            (None, Some(after)) => after_shard(after)?,
            (None, None) => ShardFilter::All,
        };
        let from = token.map_or(ShardFrom::Start(filter), ShardFrom::Token);
        let limit = input.integer("MaxResults").unwrap_or(PAGE).min(PAGE) as usize;
        let service = &self.api.service;
        let page = service
            .streams
            .list_shards(&self.call, &stream.name, &from, limit, service.status.available_freshness())
            .await;
        let page = page.map_err(|error| of_call(&error, &Subject::stream(&stream)))?;
        Ok(Structure::new()
            .with("Shards", shards(&page))
            .with_some("NextToken", page.next.map(|token| format!("{token}.{}", stream.name))))
    }

    /// The stream whose shards a request lists, and Braid's own page token.
    pub(super) fn listed_stream(&self, input: &Structure) -> Result<(Named, Option<String>), Fault> {
        let token = input.text("NextToken");
        let named = input.text("StreamName").is_some() || input.text("StreamARN").is_some();
        if let Some(beside) = NOT_BESIDE_TOKEN.iter().find(|name| token.is_some() && input.get(name).is_some()) {
            return Err(Fault::argument(format!("NextToken and {beside} cannot be provided together.")));
        }
        // A token contains its stream's name, in front of Braid's own token.
        Ok(match token {
            None if !named => return Err(Fault::argument("Either NextToken or StreamName should be provided.")),
            Some(token) => self.of_token(token).map(|(stream, token)| (stream, Some(token)))?,
            None => (self.stream(input)?, None),
        })
    }

    fn of_token(&self, token: &str) -> Result<(Named, String), Fault> {
        let invalid = || Fault::argument("Invalid NextToken.");
        let (token, name) = token.split_once('.').ok_or_else(invalid)?;
        let stream = self.api.home.of_name(name).ok_or_else(invalid)?;
        Ok((stream, token.to_string()))
    }

    pub(super) async fn split_shard(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        let (shard, at) = (stream.shard(input.needed("ShardToSplit"))?, input.needed("NewStartingHashKey"));
        let at = self.check_split(&stream, shard, at).await?;
        let split = self.api.service.streams.split(&self.call, &stream.name, shard, at).await;
        split.map_err(|error| not_changed(&error, &stream, shard))
    }

    /// The hash key at which the upper child of a split begins. Kinesis is stricter than Braid, which only requires
    /// that neither child is empty.
    async fn check_split(&self, stream: &Named, shard: u32, at: &str) -> Result<Option<HashKey>, Fault> {
        let routes = self.provisioned(stream).await?;
        self.check_account(false, 1).await?;
        let at_key = HashKey::parse(at).ok();
        // The shard is closed or does not exist; the catalog will refuse the split.
        let Some(range) = open_range(&routes, shard) else { return Ok(at_key) };
        let (start, end) = (range.start(), range.end());
        match at_key {
            Some(at) if at.0 > start.0.saturating_add(1) && at < end => Ok(Some(at)),
            _ => Err(Fault::argument(format!(
                "NewStartingHashKey {at} used in SplitShard() on {} is not both greater than one plus the shard's \
                 StartingHashKey {start} and less than the shard's EndingHashKey {end}.",
                Subject::shard(stream, shard)
            ))),
        }
    }

    /// The stream, if its owner may change its shards: not in on-demand mode.
    async fn provisioned(&self, stream: &Named) -> Result<Arc<StreamRoutes>, Fault> {
        let described = self.described(stream).await?;
        match described.stream.mode {
            StreamMode::OnDemand => Err(Fault::validation(&format!(
                "Request is invalid. Stream {} under account {} is in On-Demand mode.",
                stream.local(),
                stream.account
            ))),
            StreamMode::Provisioned => Ok(described),
        }
    }

    pub(super) async fn merge_shards(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        let shard = stream.shard(input.needed("ShardToMerge"))?;
        let adjacent = stream.shard(input.needed("AdjacentShardToMerge"))?;
        let routes = self.provisioned(&stream).await?;
        let not_adjacent = || {
            let (shard, adjacent) = (ShardId::name_of(shard), ShardId::name_of(adjacent));
            Fault::argument(format!(
                "Shards {shard} and {adjacent} in stream {} under account {} are not an adjacent pair of shards \
                 eligible for merging",
                stream.local(),
                stream.account
            ))
        };
        // Braid merges them in either order; Kinesis wants the shard with the lower hash keys first.
        if let (Some(lower), Some(upper)) = (open_range(&routes, shard), open_range(&routes, adjacent))
            && lower.end().0.checked_add(1) != Some(upper.start().0)
        {
            return Err(not_adjacent());
        }
        let merged = self.api.service.streams.merge(&self.call, &stream.name, shard, adjacent).await;
        merged.map_err(|error| match error.reason {
            Reason::Invalid => not_adjacent(),
            _ => not_changed(&error, &stream, shard),
        })
    }

    pub(super) async fn update_shard_count(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let open = open_shards(&*self.provisioned(&stream).await?);
        let target = input.integer("TargetShardCount").expect("validated to be there");
        self.check_account(false, (target - i64::from(open)).max(0)).await?;
        let shards = u32::try_from(target).unwrap_or(u32::MAX);
        let scale = Scale { shards, shares: Shares::Equal, unbounded: false };
        let before = self.api.service.streams.scale(&self.call, &stream.name, scale).await;
        let before = before.map_err(|error| match of_call(&error, &Subject::stream(&stream)) {
            // The number of shards is the only argument, and Kinesis reports a number above its maximum as an exceeded
            // limit.
            Fault { kind: FaultKind::InvalidArgument, message, detail } => {
                Fault { kind: FaultKind::LimitExceeded, message, detail }
            }
            fault => fault,
        })?;
        Ok(Structure::new()
            .with("StreamName", stream.local())
            .with("CurrentShardCount", before)
            .with("TargetShardCount", shards)
            .with("StreamARN", stream.arn()))
    }
}

/// The fault for a refused change of a shard. In a merge, the error may name the other shard.
fn not_changed(error: &Error, stream: &Named, shard: u32) -> Fault {
    match error.reason {
        Reason::ShardNotFound(named) => stream.no_shard(&ShardId::name_of(named.unwrap_or(shard))),
        Reason::ShardClosed(Some(named)) => of_call(error, &Subject::shard(stream, named)),
        _ => of_call(error, &Subject::shard(stream, shard)),
    }
}

/// An open shard's hash keys; `None` if the shard is closed or does not exist.
fn open_range(routes: &StreamRoutes, shard: u32) -> Option<HashRange> {
    routes.stream.shards.get(&shard).filter(|it| it.is_open()).map(|it| it.range)
}

/// Both ends are inclusive.
pub(super) fn hash_keys(range: HashRange) -> Structure {
    let (start, end) = (range.start().to_string(), range.end().to_string());
    Structure::new().with("StartingHashKey", start).with("EndingHashKey", end)
}

/// The descriptions of a page's shards.
pub(super) fn shards(page: &ShardPage) -> Vec<Structure> {
    page.shards.iter().map(|index| shard(*index, &page.routes.stream.shards[index])).collect()
}

fn shard(index: u32, it: &StreamShard) -> Structure {
    let ending = match it.state {
        ShardState::Open => None,
        ShardState::Closed { at_ms, .. } => Some(SequenceNumber::ending(it.created_s, index, at_ms / 1000).to_string()),
    };
    let numbers = Structure::new()
        .with("StartingSequenceNumber", SequenceNumber::beginning(it.created_s, index).to_string())
        .with_some("EndingSequenceNumber", ending);
    let mut parents = it.parents.iter().flatten().map(|index| ShardId::name_of(*index));
    Structure::new()
        .with("ShardId", ShardId::name_of(index))
        .with_some("ParentShardId", parents.next())
        .with_some("AdjacentParentShardId", parents.next())
        .with("HashKeyRange", hash_keys(it.range))
        .with("SequenceNumberRange", numbers)
}

fn shard_filter(filter: &Structure) -> Result<ShardFilter, Fault> {
    let kind = filter.needed("Type");
    let needs = |what| Fault::argument(format!("{what} must be provided with ShardFilter type {kind}."));
    let ms = filter.timestamp("Timestamp").map(|ms| u64::try_from(ms).unwrap_or(0));
    match kind {
        "AFTER_SHARD_ID" => after_shard(filter.text("ShardId").ok_or_else(|| needs("ShardId"))?),
        "AT_TRIM_HORIZON" => Ok(ShardFilter::AtTrimHorizon),
        "FROM_TRIM_HORIZON" => Ok(ShardFilter::FromTrimHorizon),
        "AT_LATEST" => Ok(ShardFilter::AtLatest),
        "AT_TIMESTAMP" => Ok(ShardFilter::AtTimestamp(ms.ok_or_else(|| needs("Timestamp"))?)),
        "FROM_TIMESTAMP" => Ok(ShardFilter::FromTimestamp(ms.ok_or_else(|| needs("Timestamp"))?)),
        other => unreachable!("{other} was validated to be one of six"),
    }
}

/// Selects the shards that sort after this name, even if no shard has it.
pub(super) fn after_shard(name: &str) -> Result<ShardFilter, Fault> {
    let shard = ShardId::parse(StreamId(0), name).map_err(|_| Fault::argument(format!("Invalid ShardId {name}.")))?;
    Ok(ShardFilter::After(shard.index))
}
