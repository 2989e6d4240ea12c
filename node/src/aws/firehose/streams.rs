//! Delivery streams: created, updated, described, listed, deleted.

use braid_pipeline::{Delivery, Message};
use braid_stream::catalog::StreamStatus;
use braid_stream::limits::SHARDS_ON_DEMAND;
use serde_json::{Value, json};

use super::destination::annotations::SOURCE;
use super::destination::{self, Draft};
use super::{FirehoseCall, NAME_CHARS_MAX, encryption, tags};
use crate::aws::deliveries::{spec, waiting_reason};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::members::{Member, consume, word};
use crate::call::Freshness;
use crate::service::{NewResource, ResourceSecrets, ResourceUpdate, ResourceView};

/// Whether a type owns its source.
const TYPES: &[(&str, bool)] = &[("DirectPut", true), ("KinesisStreamAsSource", false)];
const LIMIT_DEFAULT: u64 = 10;
const LIMIT_MAX: u64 = 10_000;

impl FirehoseCall<'_> {
    pub(super) async fn create(&self) -> Result<Value, Fault> {
        let (service, key, mut draft) = (&self.api.service, self.key()?, Draft::create());
        let (tags, key_id) = self.read(|request| {
            self.read_source(request, &mut draft.spec)?;
            draft.apply(request)?;
            Ok((tags::read(&request.get("Tags"))?, encryption::read_key(request)?))
        })?;
        draft.check_destination()?;
        let (spec, secrets) = (draft.spec.encode_to_vec().into(), ResourceSecrets(draft.secrets));
        let new = NewResource { spec, secrets, tags, ..NewResource::default() };
        let created =
            service.resources.create_resource(&self.call, &key, new).await.map_err(|error| self.fault(error))?;
        if key_id.is_some()
            && let Err(error) = self.set_encryption(&created.resource, key_id).await
        {
            // Otherwise producers would find it, and their records would be stored unencrypted.
            service.resources.delete_resource(&self.call, &key).await.map_err(|error| self.fault(error))?;
            return Err(self.fault(error));
        }
        Ok(json!({"DeliveryStreamARN": created.arn}))
    }

    fn read_source(&self, request: &Member, spec: &mut Delivery) -> Result<(), Fault> {
        let stream = request.get("KinesisStreamSourceConfiguration");
        if request.get("DeliveryStreamType").choice(TYPES)? == Some(false) {
            request.get(encryption::MEMBER).refuse("encrypt the source stream instead")?;
            spec.stream = self.api.home.arn(stream.get("KinesisStreamARN").required_text(1..=512)?)?.name.to_string();
            return SOURCE.keep(spec, &stream, "RoleARN").text(1..=512).map(drop);
        }
        stream.refuse("it needs the DeliveryStreamType KinesisStreamAsSource")?;
        // Firehose unpacks the KPL's aggregates only if they come from a stream.
        (spec.stream, spec.direct_put, spec.keep_aggregates) = (self.key()?.own_source().to_string(), true, true);
        let hint = SOURCE.keep(spec, &request.get("DirectPutSourceConfiguration"), "ThroughputHintInMBs");
        if hint.integer(1..=100)? > Some(SHARDS_ON_DEMAND.into()) {
            let advice = format!("the stream {} grows with its load", spec.stream);
            return Err(hint.invalid(format!("is not supported above {SHARDS_ON_DEMAND}: {advice}")));
        }
        Ok(())
    }

    pub(super) async fn update(&self) -> Result<Value, Fault> {
        let resource = self.resource(Freshness::Fresh).await?;
        let (mut draft, if_version) = (Draft::update(spec(&resource)?), resource.version);
        self.read(|request| {
            if request.get("CurrentDeliveryStreamVersionId").required_text(1..=50)?.parse() != Ok(if_version) {
                let text = format!("CurrentDeliveryStreamVersionId is not the current version, which is {if_version}.");
                return Err(Fault::new(FaultKind::ConcurrentModification, text));
            }
            request.get("DestinationId").required()?.only(destination::ID)?;
            draft.apply(request)
        })?;
        draft.check_destination()?;
        let (spec, secrets) = (draft.spec.encode_to_vec().into(), ResourceSecrets(draft.secrets));
        let update = ResourceUpdate { if_version, spec, secrets, ..ResourceUpdate::default() };
        self.api
            .service
            .resources
            .update_resource(&self.call, &self.key()?, update)
            .await
            .map_err(|error| self.fault(error))?;
        Ok(json!({}))
    }

    pub(super) async fn delete(&self) -> Result<Value, Fault> {
        // The flag overrides a KMS grant that can't be retired. Here, there are no grants.
        self.read(|request| request.get("AllowForceDelete").flag())?;
        self.api
            .service
            .resources
            .delete_resource(&self.call, &self.key()?)
            .await
            .map_err(|error| self.fault(error))?;
        Ok(json!({}))
    }

    pub(super) async fn describe(&self) -> Result<Value, Fault> {
        let shows_destination = self.read(|request| {
            request.get("Limit").integer(1..=LIMIT_MAX)?;
            Ok(request.get("ExclusiveStartDestinationId").text(1..=100)? < Some(destination::ID))
        })?;
        let (service, fault) = (&self.api.service, |error| self.fault(error));
        let view = service.resources.describe_resource(&self.call, &self.key()?).await.map_err(fault)?;
        let (resource, spec) = (&view.resource, spec(&view.resource)?);
        let source =
            service.cluster.stream(&self.call, &resource.source.name, Freshness::Known).await.map_err(fault)?;
        let encryption = self.describe_encryption(resource).await.map_err(fault)?;
        Ok(json!({"DeliveryStreamDescription": {
            "DeliveryStreamName": self.name(),
            "DeliveryStreamARN": view.arn,
            "DeliveryStreamStatus": if source.stream.status == StreamStatus::Creating { "CREATING" } else { "ACTIVE" },
            "FailureDescription": waiting_reason(&view).map(|why| json!({"Type": "UNKNOWN_ERROR", "Details": why})),
            "DeliveryStreamEncryptionConfiguration": encryption,
            "DeliveryStreamType": word(TYPES, spec.direct_put),
            "VersionId": resource.version.to_string(),
            "CreateTimestamp": seconds(resource.created_ms),
            "LastUpdateTimestamp": (resource.version > 1).then(|| seconds(resource.updated_ms)),
            "Source": describe_source(&view, &spec),
            "Destinations": Vec::from_iter(shows_destination.then(|| destination::describe(&spec))),
            "HasMoreDestinations": false,
        }}))
    }

    pub(super) async fn list(&self) -> Result<Value, Fault> {
        let (after, limit, kind) = consume(&self.input, |request| {
            let kinds =
                ["DirectPut", "KinesisStreamAsSource", "MSKAsSource", "DatabaseAsSource"].map(|kind| (kind, kind));
            let after = request.get("ExclusiveStartDeliveryStreamName").text(1..=NAME_CHARS_MAX)?.unwrap_or_default();
            let limit = request.get("Limit").integer(1..=LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT);
            Ok((after.to_owned(), limit as usize, request.get("DeliveryStreamType").choice(&kinds)?))
        })?;
        let matches = |view: &ResourceView| kind.is_none() || kind == word(TYPES, view.resource.source.is_managed);
        let page = self.listing().page(&self.call, &after, limit, matches).await;
        let (views, has_more) = page.map_err(|error| self.fault(error))?;
        let names: Vec<&str> = views.iter().map(|view| view.key.name.local()).collect();
        Ok(json!({"DeliveryStreamNames": names, "HasMoreDeliveryStreams": has_more}))
    }
}

fn describe_source(view: &ResourceView, spec: &Delivery) -> Option<Value> {
    if spec.direct_put {
        let hint = SOURCE.get(spec, "ThroughputHintInMBs").as_u64()?;
        return Some(json!({"DirectPutSourceDescription": {"ThroughputHintInMBs": hint}}));
    }
    Some(json!({"KinesisStreamSourceDescription": {
        "KinesisStreamARN": view.source_arn,
        "RoleARN": SOURCE.get(spec, "RoleARN"),
        "DeliveryStartTimestamp": seconds(spec.start_ms()),
    }}))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
