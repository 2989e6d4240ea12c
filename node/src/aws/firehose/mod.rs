//! The Firehose API: a delivery stream is a resource of kind `delivery`, which workers run.
//!
//! ```text
//!  HTTP ─▶ authorize ─▶ an operation ─▶ destination: members ↔ spec ─▶ service::Service
//! ```
//! Invariant: an operation reads its request through `wire::members` before it changes anything, so it applies a member or
//! refuses it by name.
//!
//! Deliberately absent: IAM roles (a delivery acts with its owner's rights), Glue, CloudWatch and limits on call rates.

mod destination;
mod encryption;
mod error;
mod records;
mod streams;
mod tags;

use braid_pipeline::{Delivery, Spec};
use braid_stream::catalog::{Resource, ResourceKey};
use futures_util::FutureExt;
use serde_json::Value;

use super::Shared;
use super::deliveries::Listing;
use super::denial::denied;
use super::http::request::{SignedRequest, receive_signed};
use super::http::{HttpCall, Reply, measured};
use super::sigv4::Caller;
use super::wire::Form;
use super::wire::fault::{Fault, FaultKind};
use super::wire::members::{self, Member, without_nulls};
use crate::access::Operation;
use crate::audit::{Event, Parameters};
use crate::call::{Call, Freshness, Origin};
use crate::service::{AuthorizationError, Intent, Target};

const TARGET: &str = "Firehose_20150804.";
const SERVICE: &str = "firehose";
const NAME: &str = "DeliveryStreamName";
/// Firehose allows 64 characters, but the CLI's deliveries may have longer names.
const NAME_CHARS_MAX: usize = 128;

/// Twice the largest batch: room for base64, and for a clear refusal of a batch that is somewhat too large.
const BODY_BYTES_MAX: usize = 2 * records::BATCH_BYTES_MAX;

/// The only members that reach the audit log: no records, and no destination that may have a secret. Long ones come last.
const AUDITED: &[&str] = &[
    NAME,
    "DeliveryStreamType",
    "CurrentDeliveryStreamVersionId",
    "KinesisStreamSourceConfiguration",
    encryption::MEMBER,
    "TagKeys",
    "Tags",
    "S3DestinationConfiguration",
    "S3DestinationUpdate",
    "ExtendedS3DestinationConfiguration",
    "ExtendedS3DestinationUpdate",
    "IcebergDestinationConfiguration",
    "IcebergDestinationUpdate",
];

/// Whether a request is for Firehose.
pub(super) fn accepts(call: &HttpCall) -> bool {
    call.is_post() && call.header("x-amz-target").starts_with(TARGET)
}

pub(super) async fn serve(api: &Shared, call: HttpCall) -> Reply {
    let operation = call.header("x-amz-target").strip_prefix(TARGET).and_then(|name| Operation::find(SERVICE, name));
    let HttpCall { request, until, unread } = call;
    let served = async {
        let SignedRequest { body, identified, _received, _permit } =
            receive_signed(api, request, (SERVICE, BODY_BYTES_MAX), until, |body| Form::Json.may_begin(body)).await?;
        let operation = operation.ok_or_else(|| Fault::bare(FaultKind::UnknownOperation))?;
        api.wait_until_open(until).await;
        let call = Call { principal: identified.principal, origin: Origin::Client, deadline: until, unread };
        let call = FirehoseCall { api, caller: identified.caller, call, input: members::parse(&body)? };
        let result = call.run(operation).await;
        call.audit(operation, result.as_ref().err());
        Ok(Reply::Done(Form::Json, without_nulls(result?).to_string().into()))
    };
    measured(api, operation.map_or("", Operation::name), Form::Json, until, served.boxed()).await
}

/// One call, from an identified caller.
struct FirehoseCall<'a> {
    api: &'a Shared,
    caller: Caller,
    call: Call,
    input: Value,
}

impl FirehoseCall<'_> {
    async fn run(&self, operation: &Operation) -> Result<Value, Fault> {
        self.authorize(operation).await?;
        let running = match operation.name() {
            "PutRecord" => self.put_record().boxed(),
            "PutRecordBatch" => self.put_record_batch().boxed(),
            "CreateDeliveryStream" => self.create().boxed(),
            "DeleteDeliveryStream" => self.delete().boxed(),
            "DescribeDeliveryStream" => self.describe().boxed(),
            "ListDeliveryStreams" => self.list().boxed(),
            "UpdateDestination" => self.update().boxed(),
            "StartDeliveryStreamEncryption" => self.start_encryption().boxed(),
            "StopDeliveryStreamEncryption" => self.stop_encryption().boxed(),
            "TagDeliveryStream" => self.tag().boxed(),
            "UntagDeliveryStream" => self.untag().boxed(),
            "ListTagsForDeliveryStream" => self.list_tags().boxed(),
            _ => return Err(Fault::bare(FaultKind::UnknownOperation)),
        };
        running.await
    }

    async fn authorize(&self, operation: &Operation) -> Result<(), Fault> {
        let intent = match operation.name() {
            "ListDeliveryStreams" => self.listing().intent(),
            "CreateDeliveryStream" => {
                Intent::CreateResource { key: self.key()?, is_tagged: !self.input["Tags"].is_null() }
            }
            _ => Intent::On(Target::Resource(self.key()?)),
        };
        self.api.service.access.authorize(&self.call, operation, intent).await.map_err(|error| match error {
            AuthorizationError::Denied { denied: why, .. } => denied(*why),
            AuthorizationError::Unresolved(error) => self.fault(error),
        })
    }

    fn audit(&self, operation: &'static Operation, fault: Option<&Fault>) {
        let is_denied = fault.is_some_and(|fault| fault.kind == FaultKind::AccessDenied);
        if !self.api.service.audit.audits(&self.call, operation, is_denied) {
            return;
        }
        let parameters = AUDITED.iter().fold(Parameters::new(), |chosen, name| chosen.with(name, &self.input[name]));
        let event = Event::new(&self.call.principal, operation, parameters);
        self.api.service.audit.note_event(match fault {
            None => event,
            Some(fault) => event.failed(fault.kind.name(), fault.message.as_deref().unwrap_or_default()),
        });
    }

    /// Reads a request about one delivery stream. `read` gets the members other than its name.
    fn read<T>(&self, read: impl FnOnce(&Member) -> Result<T, Fault>) -> Result<T, Fault> {
        members::consume(&self.input, |request| request.get(NAME).text(1..=NAME_CHARS_MAX).and_then(|_| read(request)))
    }

    fn name(&self) -> &str {
        self.input[NAME].as_str().unwrap_or_default()
    }

    fn key(&self) -> Result<ResourceKey, Fault> {
        let named = self.api.home.name(&self.caller.account, &self.caller.region, self.name());
        let malformed = |_| Fault::validation(&format!("{NAME} must be 1 to {NAME_CHARS_MAX} of [a-zA-Z0-9_.-]."));
        Ok(ResourceKey::new(Delivery::KIND, named.map_err(malformed)?.name))
    }

    fn listing(&self) -> Listing<'_> {
        Listing::new(self.api, &self.caller, Delivery::KIND)
    }

    async fn resource(&self, freshness: Freshness) -> Result<Resource, Fault> {
        self.api
            .service
            .resources
            .stored_resource(&self.call, &self.key()?, freshness)
            .await
            .map_err(|error| self.fault(error))
    }

    /// The resource, for an operation that only DirectPut has.
    async fn direct_put(&self, freshness: Freshness) -> Result<Resource, Fault> {
        let text = "This operation is not permitted on KinesisStreamAsSource delivery stream type.";
        let resource = self.resource(freshness).await?;
        if resource.source.is_managed { Ok(resource) } else { Err(Fault::argument(text)) }
    }
}
