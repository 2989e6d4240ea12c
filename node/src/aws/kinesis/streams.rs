//! Streams: created, described, listed, changed, deleted.
//!
//! Invariant: a description contains everything that was acknowledged before the call. So a client that changed a
//! stream through one node sees the change through every other node. The exception is a node that serves shards
//! without the catalog's quorum: it describes the streams that it knows.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::Level;
use braid_stream::catalog::{AttributeError, Attributes, StreamMode, StreamStatus};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::limits::{KIB, LimitOverrides, Limits, SHARDS_ON_DEMAND};
use braid_stream::listing::ShardFilter;

use super::error::{Subject, of_call};
use super::names::Named;
use super::shards::{after_shard, shards};
use super::{KinesisCall, attributes};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::value::{Structure, time};
use crate::call::{Freshness, NewStream, StreamChange, status_name};
use crate::routing::StreamRoutes;
use crate::service::{ShardFrom, StreamFrom};

const HOUR_MS: u64 = 3_600_000;
/// Kinesis' bounds, in hours; the cluster's maximum may be lower.
const RETENTION_HOURS: (i64, i64) = (24, 8_760);
/// The largest page of names or shards. The model says that a call that asks for more gets this many.
const PAGE: i64 = 100;
/// How often a call looks whether its new stream is ACTIVE.
const CREATING_POLL: Duration = Duration::from_millis(20);

impl KinesisCall<'_> {
    /// The stream that CreateStream asks for.
    pub(super) fn new_stream(&self, input: &Structure) -> Result<NewStream, Fault> {
        let stream = self.stream(input)?;
        let on_demand = mode(input) == Some("ON_DEMAND");
        let shards = match (on_demand, input.integer("ShardCount")) {
            (true, Some(_)) => {
                return Err(Fault::validation("ShardCount must not be provided when the stream mode is ON_DEMAND."));
            }
            (true, None) => {
                // The stream starts with these shards, so a quota refuses the whole call, and no parents are left to read.
                let warm = input.integer("WarmThroughputMiBps").map(attributes::warm).transpose()?;
                i64::from(Limits::DEFAULT.shards_for(warm.unwrap_or(0)).max(SHARDS_ON_DEMAND))
            }
            (false, Some(_)) if input.integer("WarmThroughputMiBps").is_some() => {
                return Err(Fault::validation(
                    "WarmThroughputMiBps must not be provided when the stream mode is PROVISIONED.",
                ));
            }
            (false, Some(shards)) => shards,
            (false, None) => {
                return Err(Fault::validation("ShardCount must be provided when the stream mode is PROVISIONED."));
            }
        };
        let record_bytes_max = input.integer("MaxRecordSizeInKiB").map(|kib| kib as u64 * KIB);
        Ok(NewStream {
            local_retention_ms: None,
            name: stream.name,
            shards: u32::try_from(shards).unwrap_or(u32::MAX),
            retention_ms: None,
            mode: if on_demand { StreamMode::OnDemand } else { StreamMode::Provisioned },
            limits: LimitOverrides { record_bytes_max, ..LimitOverrides::default() },
            tags: attributes::tags(input)?,
        })
    }

    pub(super) async fn create_stream(&self, input: &Structure) -> Result<(), Fault> {
        let (stream, new) = (self.stream(input)?, self.new_stream(input)?);
        let warm = input.integer("WarmThroughputMiBps").map(attributes::warm).transpose()?;
        self.check_account(new.mode == StreamMode::OnDemand, new.shards.into()).await?;
        let is_even = input.text("RecordDistributionStrategy") == Some("AUTO");
        if is_even {
            self.check_even_distribution(&stream, new.mode).await?;
        }
        let created = self.api.service.streams.create_stream(&self.call, new).await;
        created.map_err(|error| of_call(&error, &Subject::stream(&stream)))?;
        if is_even {
            self.change(&stream, AttributeChange::Distribution { is_even }).await?;
        }
        if let Some(mibps) = warm {
            // The catalog takes this attribute only once the shards are open.
            while self.described(&stream).await?.stream.status == StreamStatus::Creating && !self.call.is_late() {
                braid_env::time::sleep(CREATING_POLL).await;
            }
            self.change(&stream, AttributeChange::WarmThroughput { mibps }).await?;
        }
        Ok(())
    }

    /// Fails if a new stream could not get the strategy `AUTO`. Then it must not be created.
    async fn check_even_distribution(&self, stream: &Named, mode: StreamMode) -> Result<(), Fault> {
        if mode != StreamMode::OnDemand {
            return Err(Fault::argument(AttributeError::NotOnDemand.to_string()));
        }
        let in_force = self.api.service.cluster.in_force(Level::ZONES).await;
        in_force.map_err(|error| of_call(&error, &Subject::stream(stream)))
    }

    pub(super) async fn delete_stream(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        if !input.is_set("EnforceConsumerDeletion") && !self.attributes(&stream).await?.consumers.is_empty() {
            let text = format!(
                "Stream {} under account {} has registered consumers. Deregister them, or set EnforceConsumerDeletion.",
                stream.local(),
                stream.account
            );
            return Err(Fault::new(FaultKind::ResourceInUse, text));
        }
        let deleted = self.api.service.streams.delete_stream(&self.call, &stream.name).await;
        deleted.map_err(|error| of_call(&error, &Subject::stream(&stream)))
    }

    pub(super) async fn described(&self, stream: &Named) -> Result<Arc<StreamRoutes>, Fault> {
        let found = self.api.service.cluster.stream(&self.call, &stream.name, Freshness::Fresh).await;
        found.map_err(|error| of_call(&error, &Subject::stream(stream)))
    }

    /// Waits for up to `kinesis_describe_wait_ms`, until the stream is ACTIVE or gone. The caller then meets any error itself.
    async fn wait_for_change(&self, stream: &Named) {
        let now = Instant::now();
        let until = now + self.api.describe_wait.min((self.call.deadline - now) / 2);
        while Instant::now() < until
            && let Ok((routes, _)) = self.available_description(stream).await
            && routes.stream.status != StreamStatus::Active
        {
            braid_env::time::sleep(CREATING_POLL).await;
        }
    }

    /// The stream and its attributes, also while the catalog has no quorum.
    pub(super) async fn available_description(&self, stream: &Named) -> Result<(Arc<StreamRoutes>, Attributes), Fault> {
        let service = &self.api.service;
        let fault = |error| of_call(&error, &Subject::stream(stream));
        let routes = service
            .cluster
            .stream(&self.call, &stream.name, service.status.available_freshness())
            .await
            .map_err(fault)?;
        let attributes = service.streams.known_attributes(routes.stream.id).map_err(fault)?;
        Ok((routes, attributes))
    }

    pub(super) async fn describe_stream(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        self.wait_for_change(&stream).await;
        let limit = input.integer("Limit").unwrap_or(PAGE).min(PAGE) as usize;
        let filter = input.text("ExclusiveStartShardId").map(after_shard).transpose()?.unwrap_or(ShardFilter::All);
        let (from, service) = (ShardFrom::Start(filter), &self.api.service);
        let page = service
            .streams
            .list_shards(&self.call, &stream.name, &from, limit, service.status.available_freshness())
            .await;
        let mut page = page.map_err(|error| of_call(&error, &Subject::stream(&stream)))?;
        // A stream that is being created has shards that can't be used yet; Kinesis shows none.
        if page.routes.stream.status == StreamStatus::Creating {
            page.shards.clear();
        }
        let known = service.streams.known_attributes(page.routes.stream.id);
        let known = known.map_err(|error| of_call(&error, &Subject::stream(&stream)))?;
        let description = attributes::describe(common(&stream, &page.routes), &known)
            .with("Shards", shards(&page))
            .with("HasMoreShards", page.next.is_some());
        Ok(Structure::new().with("StreamDescription", description))
    }

    pub(super) async fn describe_stream_summary(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        self.wait_for_change(&stream).await;
        let (found, it) = self.available_description(&stream).await?;
        let is_even = self.api.service.cluster.in_catalog(|catalog| catalog.distributes_evenly(found.stream.id));
        let strategy = if is_even { "AUTO" } else { "USER_PARTITION_KEY" };
        let summary = attributes::describe(common(&stream, &found), &it)
            .with_some("RecordDistributionStrategy", (found.stream.mode == StreamMode::OnDemand).then_some(strategy))
            .with("OpenShardCount", open_shards(&found))
            .with("ConsumerCount", it.consumers.len() as u32)
            .with_some("WarmThroughput", attributes::warm_throughput(&it, &found))
            .with("MaxRecordSizeInKiB", (found.limits.record_bytes_max / KIB) as i64);
        Ok(Structure::new().with("StreamDescriptionSummary", summary))
    }

    /// Lists the streams of the caller's account and region.
    pub(super) async fn list_streams(&self, input: &Structure) -> Result<Structure, Fault> {
        let home = &self.api.home;
        let (account, region) = (&self.caller.account, &self.caller.region);
        let limit = input.integer("Limit").unwrap_or(PAGE).min(PAGE) as usize;
        let from = match (input.text("ExclusiveStartStreamName"), input.text("NextToken")) {
            (None, Some(token)) => StreamFrom::Token(token.to_string()),
            (after, None) => StreamFrom::After(after.unwrap_or_default().to_string()),
            (Some(_), Some(_)) => {
                return Err(Fault::argument("NextToken and ExclusiveStartStreamName cannot be provided together."));
            }
        };
        let (namespace, service) = (home.namespace(account, region).unwrap_or_default(), &self.api.service);
        let page = service
            .streams
            .list_streams(&self.call, Some(&namespace), from, limit, service.status.available_freshness())
            .await;
        let page = page.map_err(|error| of_call(&error, &Subject::iterator(&self.caller)))?;
        let named = page.streams.iter().filter_map(|it| Some((home.of_name(it.stream.name.as_str())?, it)));
        let streams: Vec<(Named, &Arc<StreamRoutes>)> = named.collect();
        let names: Vec<&str> = streams.iter().map(|(named, _)| named.local()).collect();
        let summaries = streams.iter().map(|(named, it)| {
            Structure::new()
                .with("StreamName", named.local())
                .with("StreamARN", named.arn())
                .with("StreamStatus", status_name(it.stream.status))
                .with("StreamModeDetails", mode_details(it))
                .with("StreamCreationTimestamp", time(it.stream.created_ms))
        });
        let summaries: Vec<Structure> = summaries.collect();
        Ok(Structure::new()
            .with("StreamNames", names)
            .with("HasMoreStreams", page.next.is_some())
            .with_some("NextToken", page.next)
            .with("StreamSummaries", summaries))
    }

    pub(super) async fn set_retention(&self, input: &Structure, longer: bool) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        let hours = input.integer("RetentionPeriodHours").expect("validated to be there");
        let bound = |word: &str, most: i64, too: &str| {
            Fault::argument(format!(
                "{word} allowed retention period is {most} hours. Requested retention period ({hours} hours) is too {too}."
            ))
        };
        if hours < RETENTION_HOURS.0 {
            return Err(bound("Minimum", RETENTION_HOURS.0, "short"));
        }
        if hours > RETENTION_HOURS.1 {
            return Err(bound("Maximum", RETENTION_HOURS.1, "long"));
        }
        let now = (self.described(&stream).await?.stream.retention_ms / HOUR_MS) as i64;
        let refused = |than: &str, other: &str| {
            Fault::argument(format!(
                "Requested retention period ({hours} hours) for stream {} can not be {than} than existing retention \
                 period ({now} hours). Use {other}RetentionPeriod API.",
                stream.local()
            ))
        };
        match (longer, hours.cmp(&now)) {
            (_, std::cmp::Ordering::Equal) => return Ok(()),
            (true, std::cmp::Ordering::Less) => return Err(refused("shorter", "Decrease")),
            (false, std::cmp::Ordering::Greater) => return Err(refused("longer", "Increase")),
            _ => {}
        }
        let change = StreamChange { retention_ms: Some(hours as u64 * HOUR_MS), ..StreamChange::default() };
        self.update(&stream, change).await
    }

    pub(super) async fn update_max_record_size(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        let kib = input.integer("MaxRecordSizeInKiB").expect("validated to be there") as u64;
        let limits = Some(LimitOverrides { record_bytes_max: Some(kib * KIB), ..LimitOverrides::default() });
        self.update(&stream, StreamChange { limits, keeps_other_limits: true, ..StreamChange::default() }).await
    }

    async fn update(&self, stream: &Named, change: StreamChange) -> Result<(), Fault> {
        let updated = self.api.service.streams.update_stream(&self.call, &stream.name, change).await;
        updated.map_err(|error| of_call(&error, &Subject::stream(stream)))
    }
}

/// The stream mode that a request asks for.
fn mode(input: &Structure) -> Option<&str> {
    input.structure("StreamModeDetails")?.text("StreamMode")
}

/// The number of shards that take writes.
pub(super) fn open_shards(it: &StreamRoutes) -> u32 {
    u32::try_from(it.map.routes().len()).expect("at most 10,000")
}

fn mode_details(it: &StreamRoutes) -> Structure {
    let on_demand = it.stream.mode == StreamMode::OnDemand;
    Structure::new().with("StreamMode", if on_demand { "ON_DEMAND" } else { "PROVISIONED" })
}

/// The members that both descriptions have.
fn common(stream: &Named, it: &StreamRoutes) -> Structure {
    Structure::new()
        .with("StreamName", stream.local())
        .with("StreamARN", stream.arn())
        .with("StreamStatus", status_name(it.stream.status))
        .with("StreamModeDetails", mode_details(it))
        .with("RetentionPeriodHours", (it.stream.retention_ms / HOUR_MS) as i64)
        .with("StreamCreationTimestamp", time(it.stream.created_ms))
}
