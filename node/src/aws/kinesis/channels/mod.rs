//! Channels: deliveries from a stream to S3 or to an Iceberg table. They are resources of their own kind, so their names and their actions are
//! apart from Firehose's.

mod spec;
mod tables;

use braid_env::random;
use braid_pipeline::{Delivery, Message};
use braid_stream::catalog::ResourceKey;

use super::error::{Subject, of_call};
use super::{KinesisCall, attributes};
use crate::aws::deliveries::{self, Listing, waiting_reason};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::members::{self, Member};
use crate::aws::wire::value::{Structure, Value, time};
use crate::aws::wire::{self, Form};
use crate::call::{Error, Freshness, Reason};
use crate::config::{is_account, is_region};
use crate::service::{Intent, NewResource, ResourceUpdate, ResourceView, Target};

const KIND: &str = "channel";
/// The model says that a call that asks for more gets this many.
const PAGE: i64 = 100;
/// A NextToken is this and the last name. It needs no signature, because it only skips a part of the caller's own list.
const TOKEN: &str = "channels-after/";

impl KinesisCall<'_> {
    /// `None`: the request is not about channels.
    pub(super) fn channel_intent(&self, operation: &str, input: &Structure) -> Result<Option<Intent>, Fault> {
        Ok(Some(match operation {
            "ListChannels" => Listing::new(self.api, &self.caller, KIND).intent(),
            "CreateChannel" => {
                Intent::CreateResource { key: self.channel(input)?, is_tagged: input.get("Tags").is_some() }
            }
            _ if arn(input).is_some() => Intent::On(Target::Resource(self.channel(input)?)),
            _ => return Ok(None),
        }))
    }

    pub(super) async fn create_channel(&self, input: &Structure) -> Result<Structure, Fault> {
        // Object keys contain the id, so it must be known before the resource has its uid.
        let id = format!("{:016x}", random::u64());
        let spec = read(input, "Tags", |request| spec::create(request, &self.api.home, &id))?;
        let new =
            NewResource { spec: spec.encode_to_vec().into(), tags: attributes::tags(input)?, ..NewResource::default() };
        self.channel_output(self.api.service.resources.create_resource(&self.call, &self.channel(input)?, new).await)
            .await
    }

    pub(super) async fn update_channel(&self, input: &Structure) -> Result<Structure, Fault> {
        let (service, key) = (&self.api.service, self.channel(input)?);
        let resource = service.resources.stored_resource(&self.call, &key, Freshness::Fresh).await.map_err(fault)?;
        let spec = read(input, "ChannelARN", |request| spec::update(request, deliveries::spec(&resource)?))?;
        let update = ResourceUpdate {
            if_version: resource.version,
            spec: spec.encode_to_vec().into(),
            ..ResourceUpdate::default()
        };
        self.channel_output(service.resources.update_resource(&self.call, &key, update).await).await
    }

    pub(super) async fn describe_channel(&self, input: &Structure) -> Result<Structure, Fault> {
        self.channel_output(self.api.service.resources.describe_resource(&self.call, &self.channel(input)?).await).await
    }

    pub(super) async fn delete_channel(&self, input: &Structure) -> Result<(), Fault> {
        self.api.service.resources.delete_resource(&self.call, &self.channel(input)?).await.map_err(fault)
    }

    pub(super) async fn list_channels(&self, input: &Structure) -> Result<Structure, Fault> {
        let after = input.text("NextToken").unwrap_or(TOKEN).strip_prefix(TOKEN);
        let after = after.ok_or_else(|| Fault::argument("Invalid NextToken."))?;
        let limit = input.integer("MaxResults").unwrap_or(PAGE).min(PAGE) as usize;
        // A filter may ask for a stream's creation time, which a resource does not have.
        let all = Listing::new(self.api, &self.caller, KIND).page(&self.call, after, usize::MAX, |_| true).await;
        let (mut summaries, mut next) = (Vec::<Structure>::new(), None);
        for view in all.map_err(fault)?.0 {
            let stream = self.channel_stream(&view).await?;
            if !passes(input.get("StreamFilter"), &stream) {
                continue;
            }
            if summaries.len() == limit {
                next = summaries.last().map(|last| format!("{TOKEN}{}", last.needed("ChannelName")));
                break;
            }
            let spec = deliveries::spec(&view.resource)?;
            let kind = if spec.iceberg().is_some() { "S3_TABLES" } else { "S3" };
            summaries.push(summary(&view, &spec).with("ChannelDestinationType", kind).with("Streams", vec![stream]));
        }
        Ok(Structure::new().with("ChannelSummaries", summaries).with_some("NextToken", next))
    }

    /// TagResource and UntagResource.
    pub(super) async fn tag_channel(&self, input: &Structure) -> Result<(), Fault> {
        let (set, remove) = (attributes::tags(input)?, attributes::tag_keys(input)?);
        self.api.service.resources.tag_resource(&self.call, &self.channel(input)?, set, remove).await.map_err(fault)
    }

    pub(super) async fn list_channel_tags(&self, input: &Structure) -> Result<Structure, Fault> {
        let resource =
            self.api.service.resources.stored_resource(&self.call, &self.channel(input)?, Freshness::Fresh).await;
        Ok(Structure::new().with("Tags", attributes::shown(resource.map_err(fault)?.tags)))
    }

    /// The channel that a request names.
    fn channel(&self, input: &Structure) -> Result<ResourceKey, Fault> {
        let (account, region, name) = match arn(input) {
            Some(arn) => {
                parse_arn(arn).ok_or_else(|| Fault::argument(format!("{arn} is not the ARN of a channel.")))?
            }
            None => (self.caller.account.as_str(), self.caller.region.as_str(), input.needed("ChannelName")),
        };
        Ok(ResourceKey::new(KIND, self.api.home.name(account, region, name)?.name))
    }

    async fn channel_output(&self, view: Result<ResourceView, Error>) -> Result<Structure, Fault> {
        let view = view.map_err(fault)?;
        let (spec, stream) = (deliveries::spec(&view.resource)?, self.channel_stream(&view).await?);
        Ok(Structure::new().with("ChannelDescription", spec::describe(summary(&view, &spec), stream, &spec, &view.arn)))
    }

    /// A ChannelStreamIdentifier.
    async fn channel_stream(&self, view: &ResourceView) -> Result<Structure, Fault> {
        let source = self.api.service.cluster.stream(&self.call, &view.resource.source.name, Freshness::Known).await;
        let created = time(source.map_err(fault)?.stream.created_ms);
        Ok(Structure::new().with("StreamARN", view.source_arn.as_str()).with("StreamCreationTimestamp", created))
    }
}

/// A request's ARN, if it is meant to be a channel's.
pub(super) fn arn(input: &Structure) -> Option<&str> {
    input.text("ChannelARN").or(input.text("ResourceARN").filter(|arn| parse_arn(arn).is_some()))
}

/// Account, region and name.
fn parse_arn(arn: &str) -> Option<(&str, &str, &str)> {
    let ["arn", _, "kinesis", region, account, path] = arn.split(':').collect::<Vec<_>>()[..] else { return None };
    (is_account(account) && is_region(region)).then_some((account, region, path.strip_prefix("channel/")?))
}

/// Reads all members of a request but `other`, and refuses those that `translate` leaves.
fn read(
    input: &Structure,
    other: &str,
    translate: impl FnOnce(&Member) -> Result<Delivery, Fault>,
) -> Result<Delivery, Fault> {
    let mut input = input.clone();
    input.take(other);
    members::consume(&members::parse(&wire::write(Form::Json, &input))?, translate)
}

/// The members that a description and a summary share. A channel that waits stays ACTIVE: in Kinesis, FAILED is final.
fn summary(view: &ResourceView, spec: &Delivery) -> Structure {
    Structure::new()
        .with("ChannelName", view.key.name.local())
        .with("ChannelARN", view.arn.as_str())
        .with("ChannelId", spec.annotations.get("ChannelId").cloned().unwrap_or_else(|| view.resource.uid.to_string()))
        .with("ChannelStatus", "ACTIVE")
        .with_some("ChannelStatusReason", waiting_reason(view))
        .with("ChannelCreationTimestamp", time(view.resource.created_ms))
}

/// Times are compared in seconds, because SDKs drop the fraction.
fn passes(filters: Option<&Value>, stream: &Structure) -> bool {
    let Some(Value::List(filters)) = filters else { return true };
    let created_s = |stream: &Structure| stream.timestamp("StreamCreationTimestamp").map(|ms| ms / 1000);
    filters.iter().any(|filter| {
        matches!(filter, Value::Structure(filter) if filter.text("StreamARN") == stream.text("StreamARN")
            && (created_s(filter).is_none() || created_s(filter) == created_s(stream)))
    })
}

fn fault(error: Error) -> Fault {
    match (&error.reason, error.field.as_str()) {
        (Reason::Invalid, "prefix" | "extension") => {
            Fault::argument(format!("OutputKeyTemplate: {}", error.without_field()))
        }
        (Reason::StreamExists | Reason::StreamNotActive(_), _) => Fault::new(FaultKind::ResourceInUse, error.message),
        _ => of_call(&error, &Subject::default()),
    }
}
