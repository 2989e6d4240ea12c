//! What a Kinesis request says about itself: its intent, for authorization, and its members for the audit log.
//!
//! Not here: the decision (`service/access/`).

use futures_util::FutureExt;

use super::KinesisCall;
use super::consumers::registration;
use super::error::{Subject, of_call};
use super::names::{Caller, Consumer, Resource};
use crate::access::{Operation, Scope};
use crate::audit::Parameters;
use crate::aws::denial::denied;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::value::{Structure, Value};
use crate::aws::wire::{self, Form};
use crate::service::{AuthorizationError, Intent, PartitionKeys, Target};

/// The only members that reach the audit log: no records, iterators or tokens. Those that can be long come last.
const AUDITED: &[&str] = &[
    "StreamName",
    "StreamARN",
    "ResourceARN",
    "ConsumerARN",
    "ConsumerName",
    "ChannelARN",
    "ChannelName",
    "ShardId",
    "ShardCount",
    "TargetShardCount",
    "ShardToSplit",
    "NewStartingHashKey",
    "ShardToMerge",
    "AdjacentShardToMerge",
    "RetentionPeriodHours",
    "MaxRecordSizeInKiB",
    "StreamModeDetails",
    "WarmThroughputMiBps",
    "MinimumThroughputBillingCommitment",
    "EnforceConsumerDeletion",
    "EncryptionType",
    "ShardLevelMetrics",
    "KeyId",
    "StreamConfigurationList",
    "S3DestinationConfiguration",
    "TagKeys",
    "Tags",
    "Policy",
];

/// A request's members for the audit log.
pub(super) fn parameters(input: &Structure) -> Parameters {
    let chosen = AUDITED.iter().fold(Structure::new(), |chosen, name| chosen.with_some(name, input.get(name).cloned()));
    Parameters::from_json(&wire::write(Form::Json, &chosen), AUDITED)
}

impl KinesisCall<'_> {
    /// Checks that the caller may make this call, and that its account is within its call rate.
    pub(super) async fn admit(&self, operation: &Operation, input: &Structure) -> Result<(), Fault> {
        let is_user = self.call.principal.is_user();
        if !is_user && self.api.rates.is_none() {
            return Ok(());
        }
        let on_channel = self.channel_intent(operation.name(), input)?;
        // Boxed: otherwise, the type of the caller's future is nested too deeply for the compiler.
        let resource = if on_channel.is_some() { None } else { self.addressed(operation, input).boxed().await? };
        if is_user {
            let intent = on_channel.map_or_else(|| self.intent(operation, input, resource.clone()), Ok)?;
            self.api.service.access.authorize(&self.call, operation, intent).await.map_err(|error| match error {
                AuthorizationError::Denied { denied: why, .. } => denied(*why),
                AuthorizationError::Unresolved(error) => of_call(&error, &Subject::iterator(&self.caller)),
            })?;
        }
        let rates = self.api.rates.as_ref();
        rates.map_or(Ok(()), |rates| rates.count(&self.caller, operation.name(), resource.as_ref()))
    }

    /// The stream or consumer that a request is about, found by the function that its operation uses, too.
    async fn addressed(&self, operation: &Operation, input: &Structure) -> Result<Option<Resource>, Fault> {
        let stream = match (operation.name(), operation.scope, input.text("ResourceARN")) {
            (_, Scope::Account, _) => return Ok(None),
            (_, _, Some(arn)) => return self.api.home.resource(arn).map(Some),
            (_, Scope::Consumer | Scope::StreamOrConsumer, None) => {
                let (stream, consumer) = self.consumer(input)?;
                return Ok(Some(Resource { stream, consumer: Some(consumer) }));
            }
            ("GetRecords", ..) => self.opened_iterator(input).await?.0,
            ("ListShards", ..) => self.listed_stream(input)?.0,
            _ => self.stream(input)?,
        };
        Ok(Some(Resource { stream, consumer: None }))
    }

    fn intent(&self, operation: &Operation, input: &Structure, resource: Option<Resource>) -> Result<Intent, Fault> {
        let Some(Resource { stream, consumer }) = resource else {
            let Caller { account, region } = self.caller.clone();
            return Ok(Intent::On(Target::Account { account, region }));
        };
        Ok(match (operation.name(), consumer) {
            ("CreateStream", _) => Intent::CreateStream(self.new_stream(input)?),
            ("RegisterStreamConsumer", _) => Intent::ChangeAttribute(stream.name, registration(input)?),
            ("PutRecord" | "PutRecords", _) if self.call.principal.has_key_conditions() => {
                Intent::On(Target::Stream(stream.name)).with_keys(self.partition_keys(input))
            }
            (_, Some(Consumer { name, created_s })) => {
                Intent::On(Target::Consumer { stream: stream.name, name, created_s })
            }
            (_, None) => Intent::On(Target::Stream(stream.name)),
        })
    }

    /// `None` for a put with a producer's name, which could lock out another producer.
    fn partition_keys(&self, input: &Structure) -> Option<PartitionKeys> {
        if self.producer.is_some() {
            return None;
        }
        match input.get("Records") {
            Some(Value::List(entries)) => {
                let records = entries.iter().map(|entry| match entry {
                    Value::Structure(entry) => key_and_data(entry),
                    _ => None,
                });
                PartitionKeys::of(records.collect::<Option<Vec<_>>>()?)
            }
            _ => PartitionKeys::of([key_and_data(input)?]),
        }
    }
}

fn key_and_data(record: &Structure) -> Option<(&str, &[u8])> {
    let Value::Blob(data) = record.get("Data")? else { return None };
    Some((record.text("PartitionKey")?, data))
}
