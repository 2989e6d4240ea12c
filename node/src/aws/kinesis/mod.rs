//! The Kinesis API: translates Kinesis' HTTP requests to the functions that the gRPC API also calls.
//!
//! ```text
//!  endpoint ─▶ wire::read ─▶ intent ─▶ an operation ─▶ service::Service ─▶ wire::write
//!    HTTP        Value     authorize   Value ↔ domain    as in gRPC
//! ```
//! Invariant: an operation only translates; everything else is done by functions of `service/`. So both APIs behave the
//! same. Faults are built in `error.rs`, from the errors of those functions. Only an account's limits are checked here, in
//! `attributes.rs` and `rates.rs`, because the gRPC API has no accounts.
//!
//! Deliberately absent: routing, throttling and anything about the cluster; TLS; queues, whose operations
//! are answered as unknown.

#[cfg(test)]
mod answers_tests;
mod attributes;
mod channels;
mod consumers;
pub(super) mod endpoint;
mod error;
mod intent;
pub(super) mod iterator;
mod numbers;
pub(super) mod rates;
mod records;
#[cfg(test)]
mod requests_tests;
mod shards;
mod stray;
mod streams;
pub(super) mod subscribe;

use std::future::Future;
use std::pin::Pin;

use braid_env::time::Instant;
use futures_util::TryFutureExt;

use super::Shared;
use super::http::Frames;
use super::names::{self, Named};
use super::sigv4::{Caller, Identified};
use super::wire::Form;
use super::wire::fault::{Fault, FaultKind};
use super::wire::table::Operation;
use super::wire::value::Structure;
use crate::access;
use crate::audit::Event;
use crate::call::{Call, Origin};
use crate::memory::Unread;

/// One call: its caller and its deadline.
struct KinesisCall<'a> {
    api: &'a Shared,
    caller: Caller,
    /// The name under which the caller reads.
    reader: String,
    /// How it numbers its records, if it does: see [`super::sigv4::PRODUCER`].
    producer: Option<String>,
    /// Whether the call is only checked.
    is_dry_run: bool,
    call: Call,
}

/// The successful answer to a call.
enum Answer {
    /// A body with the operation's output.
    Output(Structure),
    /// An empty body.
    Nothing,
    /// A stream of events.
    Events(Frames),
}

/// An operation's future. It is boxed: otherwise the caller's future would be as large as all operations' futures
/// together.
type Answering<'a> = Pin<Box<dyn Future<Output = Result<Answer, Fault>> + Send + 'a>>;

fn output<'a>(it: impl Future<Output = Result<Structure, Fault>> + Send + 'a) -> Answering<'a> {
    Box::pin(it.map_ok(Answer::Output))
}

fn nothing<'a>(it: impl Future<Output = Result<(), Fault>> + Send + 'a) -> Answering<'a> {
    Box::pin(it.map_ok(|()| Answer::Nothing))
}

impl Shared {
    /// Serves a call whose caller has been identified, and writes down who changed something or was denied.
    async fn serve(
        &self,
        operation: &Operation,
        input: Structure,
        form: Form,
        Identified { caller, principal, reader, producer }: Identified,
        deadline: Instant,
        unread: Unread,
    ) -> Result<Answer, Fault> {
        let operation =
            access::Operation::find("kinesis", operation.name).expect("a test finds an operation without a row");
        let call = Call { principal, origin: Origin::Client, deadline, unread };
        let asked = KinesisCall { api: self, caller, reader, producer, is_dry_run: input.is_set("DryRun"), call };
        let audits = |fault: Option<&Fault>| {
            self.service.audit.audits(
                &asked.call,
                operation,
                fault.is_some_and(|fault| fault.kind == FaultKind::AccessDenied),
            )
        };
        let admitted = asked.admit(operation, &input).await;
        let request = audits(admitted.as_ref().err()).then(|| intent::parameters(&input));
        let served = match admitted {
            Ok(()) => Shared::carry_out(&asked, operation.name(), input, form).await,
            Err(fault) => Err(fault),
        };
        if audits(served.as_ref().err()) {
            let event = Event::new(&asked.call.principal, operation, request.unwrap_or_default());
            self.service.audit.note_event(match &served {
                Ok(_) => event,
                Err(fault) => event.failed(fault.kind.name(), fault.message.as_deref().unwrap_or_default()),
            });
        }
        served
    }

    async fn carry_out(
        asked: &KinesisCall<'_>,
        operation: &str,
        input: Structure,
        form: Form,
    ) -> Result<Answer, Fault> {
        let given = &input;
        let answering = match operation {
            // These two operations take ownership of their input, to move its records out of it.
            "PutRecord" => return output(asked.put_record(input)).await,
            "PutRecords" => return output(asked.put_records(input)).await,
            "GetShardIterator" => output(asked.get_shard_iterator(given)),
            "GetRecords" => output(asked.get_records(given)),
            "SubscribeToShard" => Box::pin(async { asked.subscribe(given, form).await.map(Answer::Events) }),
            "CreateStream" => nothing(asked.create_stream(given)),
            "DeleteStream" => nothing(asked.delete_stream(given)),
            "DescribeStream" => output(asked.describe_stream(given)),
            "DescribeStreamSummary" => output(asked.describe_stream_summary(given)),
            "ListStreams" => output(asked.list_streams(given)),
            "IncreaseStreamRetentionPeriod" => nothing(asked.set_retention(given, true)),
            "DecreaseStreamRetentionPeriod" => nothing(asked.set_retention(given, false)),
            "UpdateMaxRecordSize" => nothing(asked.update_max_record_size(given)),
            "ListShards" => output(asked.list_shards(given)),
            "SplitShard" => nothing(asked.split_shard(given)),
            "MergeShards" => nothing(asked.merge_shards(given)),
            "UpdateShardCount" => output(asked.update_shard_count(given)),
            "RegisterStreamConsumer" => output(asked.register_consumer(given)),
            "DeregisterStreamConsumer" => nothing(asked.deregister_consumer(given)),
            "DescribeStreamConsumer" => output(asked.describe_consumer(given)),
            "ListStreamConsumers" => output(asked.list_consumers(given)),
            "AddTagsToStream" => nothing(asked.tag_stream(given)),
            "RemoveTagsFromStream" => nothing(asked.untag_stream(given)),
            "ListTagsForStream" => output(asked.list_tags_for_stream(given)),
            "CreateChannel" => output(asked.create_channel(given)),
            "DeleteChannel" => nothing(asked.delete_channel(given)),
            "DescribeChannel" => output(asked.describe_channel(given)),
            "ListChannels" => output(asked.list_channels(given)),
            "UpdateChannel" => output(asked.update_channel(given)),
            "TagResource" | "UntagResource" if channels::arn(given).is_some() => nothing(asked.tag_channel(given)),
            "ListTagsForResource" if channels::arn(given).is_some() => output(asked.list_channel_tags(given)),
            "TagResource" => nothing(asked.tag_resource(given)),
            "UntagResource" => nothing(asked.untag_resource(given)),
            "ListTagsForResource" => output(asked.list_tags_for_resource(given)),
            "PutResourcePolicy" => nothing(asked.put_policy(given)),
            "GetResourcePolicy" => output(asked.get_policy(given)),
            "DeleteResourcePolicy" => nothing(asked.delete_policy(given)),
            "StartStreamEncryption" => nothing(asked.set_encryption(given, true)),
            "StopStreamEncryption" => nothing(asked.set_encryption(given, false)),
            "EnableEnhancedMonitoring" => output(asked.set_monitoring(given, true)),
            "DisableEnhancedMonitoring" => output(asked.set_monitoring(given, false)),
            "UpdateStreamMode" => nothing(asked.update_mode(given)),
            "UpdateStreamRecordDistributionStrategy" => nothing(asked.update_distribution(given)),
            "UpdateStreamWarmThroughput" => output(asked.update_warm_throughput(given)),
            "DescribeLimits" => output(asked.describe_limits()),
            "DescribeAccountSettings" => output(asked.describe_account()),
            "UpdateAccountSettings" => output(asked.update_account(given)),
            // A test checks that every operation of the table has an arm above.
            _ => return Err(Fault::bare(FaultKind::UnknownOperation)),
        };
        answering.await
    }
}

impl KinesisCall<'_> {
    /// Ends a dry run. An operation calls this after its checks, and before it has any effect.
    fn end_dry_run(&self) -> Result<(), Fault> {
        if self.is_dry_run {
            return Err(Fault::new(
                FaultKind::DryRunOperation,
                "Request would have succeeded, but DryRun flag is set.",
            ));
        }
        Ok(())
    }

    /// The stream that an input names, by name or by ARN.
    fn stream(&self, input: &Structure) -> Result<Named, Fault> {
        self.api.home.stream(&self.caller, input.text("StreamName"), input.text("StreamARN"))
    }
}

#[cfg(test)]
mod tests {
    use crate::aws::wire::table::table;

    #[test]
    fn every_operation_of_the_table_is_served() {
        let source = include_str!("mod.rs");
        let missing = table().operations().filter(|it| !source.contains(&format!("\"{}\" =>", it.name)));
        assert_eq!(missing.map(|it| it.name).collect::<Vec<_>>(), Vec::<&str>::new());
    }
}
