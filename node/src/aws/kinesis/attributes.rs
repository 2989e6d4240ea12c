//! Attributes of streams and accounts: tags, policies, encryption, monitoring, modes, throughput.
//!
//! Invariant: the catalog stores all of them, so every node answers with what was set.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::{Attributes, ShardMetric, StreamMode};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::limits::{ACCOUNT_ON_DEMAND_MAX, ACCOUNT_SHARDS_MAX, TAGS_MAX};
use braid_stream::name::{ConsumerName, StreamName};

use super::KinesisCall;
use super::consumers::consumer_name;
use super::error::{Subject, of_call};
use super::names::{Consumer, Named, Resource, is_tag_text};
use super::streams::open_shards;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::value::{self, Structure, Value};
use crate::routing::StreamRoutes;
use crate::service::{AccountUse, Changed};

/// Kinesis' names of the metrics.
const METRICS: [(ShardMetric, &str); 7] = [
    (ShardMetric::IncomingBytes, "IncomingBytes"),
    (ShardMetric::IncomingRecords, "IncomingRecords"),
    (ShardMetric::OutgoingBytes, "OutgoingBytes"),
    (ShardMetric::OutgoingRecords, "OutgoingRecords"),
    (ShardMetric::WriteThroughputExceeded, "WriteProvisionedThroughputExceeded"),
    (ShardMetric::ReadThroughputExceeded, "ReadProvisionedThroughputExceeded"),
    (ShardMetric::IteratorAge, "IteratorAgeMilliseconds"),
];

/// The only kind of encryption that a stream can have.
pub(super) const KMS: &str = "KMS";

/// Part of the message about limits that can be raised.
const SERVICE_LIMITS: &str = "Refer to the AWS Service Limits page \
    (http://docs.aws.amazon.com/general/latest/gr/aws_service_limits.html) for current limits and how to request higher limits.";

/// A commitment can be ended after one day at the earliest.
const COMMITMENT_MS: u64 = 24 * 3_600_000;
/// The largest warm throughput of a stream in on-demand mode, in MiB/s.
const WARM_MIBPS_MAX: i64 = 10_240;

impl KinesisCall<'_> {
    pub(super) async fn attributes(&self, stream: &Named) -> Result<Attributes, Fault> {
        let found = self.api.service.streams.attributes(&self.call, &stream.name).await;
        found.map(|it| it.attributes).map_err(|error| of_call(&error, &Subject::stream(stream)))
    }

    pub(super) async fn change(&self, stream: &Named, change: AttributeChange) -> Result<Changed, Fault> {
        let changed = self.api.service.streams.change_attributes(&self.call, &stream.name, change).await;
        changed.map_err(|error| match error.field.as_str() {
            "policy" => Fault::argument(format!("Policy is not valid: {}.", error.without_field())),
            _ => of_call(&error, &Subject::stream(stream)),
        })
    }

    /// The stream or consumer that a ResourceARN names. Fails if the consumer does not exist.
    async fn resource(&self, input: &Structure) -> Result<(Resource, Attributes), Fault> {
        let resource = self.api.home.resource(input.needed("ResourceARN"))?;
        let attributes = self.attributes(&resource.stream).await?;
        if let Some(consumer) = &resource.consumer {
            consumer.find(&attributes, &resource.stream)?;
        }
        Ok((resource, attributes))
    }

    // ------------------------------------------------------------ tags

    /// Kinesis checks that the stream exists before it checks the tags.
    async fn tagged_stream(&self, input: &Structure) -> Result<Named, Fault> {
        let stream = self.stream(input)?;
        self.attributes(&stream).await?;
        Ok(stream)
    }

    pub(super) async fn tag_stream(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.tagged_stream(input).await?;
        self.tag(&stream, None, input).await
    }

    pub(super) async fn tag_resource(&self, input: &Structure) -> Result<(), Fault> {
        let (resource, _) = self.resource(input).await?;
        self.tag(&resource.stream, resource.consumer.as_ref(), input).await
    }

    async fn tag(&self, stream: &Named, consumer: Option<&Consumer>, input: &Structure) -> Result<(), Fault> {
        let (consumer, set) = (named(consumer)?, tags(input)?);
        let change = AttributeChange::Tags { consumer, set, remove: BTreeSet::new() };
        self.change(stream, change).await.map(drop).map_err(|fault| match fault.kind {
            FaultKind::LimitExceeded => Fault::argument(format!(
                "Failed to add tags to stream {} under account {} because a given stream cannot have more than \
                 {TAGS_MAX} tags associated with it.",
                stream.local(),
                stream.account
            )),
            _ => fault,
        })
    }

    pub(super) async fn untag_stream(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.tagged_stream(input).await?;
        let change = AttributeChange::Tags { consumer: None, set: BTreeMap::new(), remove: tag_keys(input)? };
        self.change(&stream, change).await.map(drop)
    }

    pub(super) async fn untag_resource(&self, input: &Structure) -> Result<(), Fault> {
        let (resource, _) = self.resource(input).await?;
        let (consumer, remove) = (named(resource.consumer.as_ref())?, tag_keys(input)?);
        let change = AttributeChange::Tags { consumer, set: BTreeMap::new(), remove };
        self.change(&resource.stream, change).await.map(drop)
    }

    pub(super) async fn list_tags_for_stream(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let tags = self.attributes(&stream).await?.tags;
        let after = input.text("ExclusiveStartTagKey").unwrap_or_default();
        let limit = input.integer("Limit").map_or(usize::MAX, |it| it as usize);
        let later: Vec<_> = tags.into_iter().filter(|(key, _)| key.as_str() > after).collect();
        let more = later.len() > limit;
        Ok(Structure::new().with("Tags", shown(later.into_iter().take(limit))).with("HasMoreTags", more))
    }

    pub(super) async fn list_tags_for_resource(&self, input: &Structure) -> Result<Structure, Fault> {
        let (resource, attributes) = self.resource(input).await?;
        let tags = match &resource.consumer {
            Some(consumer) => consumer.find(&attributes, &resource.stream)?.1.tags.clone(),
            None => attributes.tags,
        };
        Ok(Structure::new().with("Tags", shown(tags)))
    }

    // ------------------------------------------------------------ policies

    pub(super) async fn put_policy(&self, input: &Structure) -> Result<(), Fault> {
        let policy = input.needed("Policy");
        let (resource, _) = self.resource(input).await?;
        let (consumer, policy) = (named(resource.consumer.as_ref())?, Some(policy.to_string()));
        self.change(&resource.stream, AttributeChange::Policy { consumer, policy }).await.map(drop)
    }

    pub(super) async fn get_policy(&self, input: &Structure) -> Result<Structure, Fault> {
        let (resource, attributes) = self.resource(input).await?;
        let policy = match &resource.consumer {
            Some(consumer) => consumer.find(&attributes, &resource.stream)?.1.policy.clone(),
            None => attributes.policy,
        };
        Ok(Structure::new().with("Policy", policy.unwrap_or_else(|| "{}".to_string())))
    }

    pub(super) async fn delete_policy(&self, input: &Structure) -> Result<(), Fault> {
        let (resource, _) = self.resource(input).await?;
        let change = AttributeChange::Policy { consumer: named(resource.consumer.as_ref())?, policy: None };
        self.change(&resource.stream, change).await.map(drop).map_err(|fault| match fault.kind {
            FaultKind::ResourceNotFound => Fault::new(
                FaultKind::ResourceNotFound,
                format!("No resource policy found for resource ARN {}.", input.needed("ResourceARN")),
            ),
            _ => fault,
        })
    }

    // ------------------------------------------------------------ encryption, monitoring

    pub(super) async fn set_encryption(&self, input: &Structure, on: bool) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        if input.text("EncryptionType") != Some(KMS) {
            return Err(Fault::argument("EncryptionType KMS is the only one that can be started or stopped."));
        }
        let key = on.then(|| input.needed("KeyId").to_string());
        self.change(&stream, AttributeChange::Encryption { key }).await.map(drop)
    }

    /// The EncryptionType in answers about records that are put into or read from a stream; `None` if the stream is not
    /// encrypted.
    pub(super) fn encryption(&self, stream: &StreamName) -> Option<&'static str> {
        self.api.service.streams.is_encrypted(stream).then_some(KMS)
    }

    pub(super) async fn set_monitoring(&self, input: &Structure, on: bool) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let asked = input.texts("ShardLevelMetrics");
        let all = asked.iter().any(|it| it == "ALL");
        let chosen = METRICS.iter().filter(|(_, name)| all || asked.iter().any(|it| it == name));
        let chosen: BTreeSet<ShardMetric> = chosen.map(|(metric, _)| *metric).collect();
        let (enable, disable) = if on { (chosen, BTreeSet::new()) } else { (BTreeSet::new(), chosen) };
        let changed = self.change(&stream, AttributeChange::ShardMetrics { enable, disable }).await?;
        Ok(Structure::new()
            .with("StreamName", stream.local())
            .with("CurrentShardLevelMetrics", metrics(&changed.before.attributes))
            .with("DesiredShardLevelMetrics", metrics(&changed.after.attributes))
            .with("StreamARN", stream.arn()))
    }

    // ------------------------------------------------------------ modes, accounts

    pub(super) async fn update_distribution(&self, input: &Structure) -> Result<(), Fault> {
        let is_even = input.needed("RecordDistributionStrategy") == "AUTO";
        self.change(&self.stream(input)?, AttributeChange::Distribution { is_even }).await.map(drop)
    }

    pub(super) async fn update_mode(&self, input: &Structure) -> Result<(), Fault> {
        let stream = self.stream(input)?;
        let mode = match input.structure("StreamModeDetails").and_then(|it| it.text("StreamMode")) {
            Some("ON_DEMAND") => StreamMode::OnDemand,
            _ => StreamMode::Provisioned,
        };
        let warm = input.integer("WarmThroughputMiBps").map(warm).transpose()?;
        self.change(&stream, AttributeChange::Mode { mode }).await?;
        if let Some(mibps) = warm {
            self.change(&stream, AttributeChange::WarmThroughput { mibps }).await?;
        }
        Ok(())
    }

    pub(super) async fn update_warm_throughput(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let mibps = warm(input.integer("WarmThroughputMiBps").expect("validated to be there"))?;
        let routes = self.described(&stream).await?;
        if routes.stream.mode != StreamMode::OnDemand {
            return Err(Fault::validation(&format!(
                "Stream {} under account {} is not in ON_DEMAND mode.",
                stream.local(),
                stream.account
            )));
        }
        let changed = self.change(&stream, AttributeChange::WarmThroughput { mibps }).await?;
        Ok(Structure::new()
            .with("StreamARN", stream.arn())
            .with("StreamName", stream.local())
            .with_some("WarmThroughput", warm_throughput(&changed.after.attributes, &routes)))
    }

    async fn account(&self, committed: Option<bool>) -> Result<AccountUse, Fault> {
        let namespace = self.api.home.namespace(&self.caller.account, &self.caller.region).unwrap_or_default();
        let found = self.api.service.streams.account(&self.call, &namespace, committed).await;
        found.map_err(|error| of_call(&error, &Subject::iterator(&self.caller)))
    }

    pub(super) async fn describe_limits(&self) -> Result<Structure, Fault> {
        let account = self.account(None).await?;
        Ok(Structure::new()
            .with("ShardLimit", account.quota.shards.map_or(ACCOUNT_SHARDS_MAX, i64::from))
            .with("OpenShardCount", account.open_shards)
            .with("OnDemandStreamCount", account.on_demand_streams)
            .with("OnDemandStreamCountLimit", ACCOUNT_ON_DEMAND_MAX))
    }

    /// Checks whether the account may have one more on-demand stream, or `shards` more shards.
    pub(super) async fn check_account(&self, on_demand: bool, shards: i64) -> Result<(), Fault> {
        if self.api.rates.is_none() {
            return Ok(());
        }
        let (account, caller) = (self.account(None).await?, &self.caller);
        let open = i64::from(account.open_shards);
        let text = match on_demand {
            true if i64::from(account.on_demand_streams) >= ACCOUNT_ON_DEMAND_MAX => format!(
                "This request would exceed the on-demand stream limit for the account {} in {}. Limit: {ACCOUNT_ON_DEMAND_MAX}. \
                 {SERVICE_LIMITS}",
                caller.account, caller.region
            ),
            false if open.saturating_add(shards) > ACCOUNT_SHARDS_MAX => format!(
                "This request would exceed the shard limit for the account {} in {}. Current shard count for the account: \
                 {open}. Limit: {ACCOUNT_SHARDS_MAX}. Number of additional shards that would have resulted from this request: \
                 {shards}. {SERVICE_LIMITS}",
                caller.account, caller.region
            ),
            _ => return Ok(()),
        };
        Err(Fault::new(FaultKind::LimitExceeded, text))
    }

    pub(super) async fn describe_account(&self) -> Result<Structure, Fault> {
        Ok(commitment(&self.account(None).await?))
    }

    pub(super) async fn update_account(&self, input: &Structure) -> Result<Structure, Fault> {
        let asked = input.structure("MinimumThroughputBillingCommitment").and_then(|it| it.text("Status"));
        Ok(commitment(&self.account(Some(asked == Some("ENABLED"))).await?))
    }
}

/// A request's tags, with their characters checked.
pub(super) fn tags(input: &Structure) -> Result<BTreeMap<String, String>, Fault> {
    let tags = input.map("Tags");
    check_tags(tags.iter().flat_map(|(key, value)| [key, value]))?;
    Ok(tags.into_iter().collect())
}

pub(super) fn tag_keys(input: &Structure) -> Result<BTreeSet<String>, Fault> {
    let keys = input.texts("TagKeys");
    check_tags(&keys)?;
    Ok(keys.into_iter().collect())
}

/// Today's API reference allows `:`, though Kinesis' own message, which is repeated here, does not list it.
fn check_tags<'a>(texts: impl IntoIterator<Item = &'a String>) -> Result<(), Fault> {
    match texts.into_iter().all(|text| is_tag_text(text)) {
        true => Ok(()),
        false => Err(Fault::argument(
            "Some tags contain invalid characters. Valid characters: Unicode letters, digits, white space, _ . / = + - % @.",
        )),
    }
}

pub(super) fn shown(tags: impl IntoIterator<Item = (String, String)>) -> Vec<Structure> {
    tags.into_iter().map(|(key, value)| Structure::new().with("Key", key).with("Value", value)).collect()
}

/// A consumer's name, if the request names a consumer.
fn named(consumer: Option<&Consumer>) -> Result<Option<ConsumerName>, Fault> {
    consumer.map(|it| consumer_name(&it.name)).transpose()
}

pub(super) fn warm(mibps: i64) -> Result<u32, Fault> {
    match u32::try_from(mibps) {
        Ok(it) if mibps <= WARM_MIBPS_MAX => Ok(it),
        _ => Err(Fault::argument(format!("WarmThroughputMiBps {mibps} is more than {WARM_MIBPS_MAX}."))),
    }
}

/// The enabled metrics, by Kinesis' names.
fn metrics(it: &Attributes) -> Vec<&'static str> {
    METRICS.iter().filter(|(metric, _)| it.shard_metrics.contains(metric)).map(|(_, name)| *name).collect()
}

/// Adds the attributes that both descriptions of a stream show.
pub(super) fn describe(to: Structure, it: &Attributes) -> Structure {
    let encryption = if it.encryption_key.is_some() { KMS } else { "NONE" };
    to.with("EnhancedMonitoring", vec![Structure::new().with("ShardLevelMetrics", metrics(it))])
        .with("EncryptionType", encryption)
        .with_some("KeyId", it.encryption_key.as_deref())
}

/// The requested throughput, and what the open shards take now.
pub(super) fn warm_throughput(attributes: &Attributes, routes: &StreamRoutes) -> Option<Value> {
    let target = attributes.warm_mibps?;
    let current = routes.limits.write_mibps(open_shards(routes));
    Some(Structure::new().with("TargetMiBps", target).with("CurrentMiBps", current).into())
}

fn commitment(AccountUse { account, .. }: &AccountUse) -> Structure {
    let status = if account.committed_ms.is_some() { "ENABLED" } else { "DISABLED" };
    let it = Structure::new()
        .with("Status", status)
        .with_some("StartedAt", account.committed_ms.map(value::time))
        .with_some("EndedAt", account.ended_ms.map(value::time))
        .with_some("EarliestAllowedEndAt", account.committed_ms.map(|ms| value::time(ms + COMMITMENT_MS)));
    Structure::new().with("MinimumThroughputBillingCommitment", it)
}
