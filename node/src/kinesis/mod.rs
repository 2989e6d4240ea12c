//! The Kinesis API: translates Kinesis' HTTP requests to the functions that the gRPC API also calls.
//!
//! ```text
//!  door ─▶ identity ─▶ wire::read ─▶ allowed? ─▶ an operation ─▶ service::Service ─▶ … as in gRPC
//!   HTTP    caller       Value        access       Value ↔ domain                     wire::write ─▶ door
//! ```
//! Invariant: an operation only translates; everything else is done by functions of `service/`. So both APIs behave the
//! same. Faults are built in `error.rs`, from the errors of those functions. Only an account's limits are checked here, in
//! `attributes.rs` and `rates.rs`, because the gRPC API has no accounts.
//!
//! `tables/` is another API at the same door, for the libraries that keep their leases in DynamoDB.
//!
//! Deliberately absent: routing, throttling and anything about the cluster; TLS; channels and queues, whose operations
//! are answered as unknown.

#[cfg(test)]
mod answers_tests;
mod attributes;
mod consumers;
#[cfg(any(test, feature = "fuzzing"))]
pub mod decoders;
mod door;
mod error;
mod identity;
mod iterator;
mod names;
mod numbers;
mod pages;
mod rates;
mod records;
#[cfg(test)]
mod requests_tests;
mod shards;
mod signature;
mod stray;
mod streams;
mod sts;
mod subscribe;
pub mod tables;
pub mod wire;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use http::{Request, Response};
use tonic::body::Body;

pub use door::{Door, DoorLayer};
pub use identity::Identity;
pub use names::Home;
pub use sts::Sts;

use crate::access::{self, Because, Denied, Policy, SHARED};
use crate::audit::{Event, is_quiet};
use crate::call::{Call, Origin};
use crate::intake::Intake;
use crate::memory::Unread;
use crate::metrics::NodeMetrics;
use crate::service::Service;
use error::{Subject, of_call};
use identity::Identified;
use names::{Caller, Named, Resource};
use rates::Rates;
use subscribe::Frames;
use wire::Form;
use wire::fault::{Fault, FaultKind};
use wire::table::Operation;
use wire::value::Structure;

/// The Kinesis API of one node. Cheap to clone.
#[derive(Clone)]
pub struct Face(Arc<Shared>);

/// State that all calls share.
struct Shared {
    service: Service,
    home: Home,
    identity: Identity,
    /// `None`: no token is exchanged for a key.
    sts: Option<Sts>,
    /// The web pages that may call this API.
    origins: Vec<String>,
    /// `None`: an account's calls are not limited.
    rates: Option<Rates>,
    /// Shared with the gRPC API.
    intake: Intake,
    deadline: Duration,
    metrics: Arc<NodeMetrics>,
}

/// One call: the operation, its caller and its deadline.
struct Asked<'a> {
    face: &'a Shared,
    operation: &'a Operation,
    caller: Caller,
    /// The name under which the caller reads.
    reader: String,
    /// How it numbers its records, if it does: see [`identity::PRODUCER`].
    producer: Option<String>,
    call: Call,
}

impl Face {
    /// The Kinesis API over `service`. `origins`: the web pages that may call it. `limited`: accounts are held to Kinesis'
    /// limits on calls per second, streams and shards.
    pub fn new(
        service: Service,
        intake: Intake,
        home: Home,
        identity: Identity,
        sts: Option<Sts>,
        origins: Vec<String>,
        limited: bool,
    ) -> Face {
        let (deadline, metrics) = (service.deadline(), service.metrics());
        let rates = limited.then(Rates::new);
        Face(Arc::new(Shared { service, home, identity, sts, origins, rates, intake, deadline, metrics }))
    }

    /// Answers a request that came to the client port and is not gRPC.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        door::answer(self.0.clone(), request).await
    }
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
    Box::pin(async move { it.await.map(Answer::Output) })
}

fn nothing<'a>(it: impl Future<Output = Result<(), Fault>> + Send + 'a) -> Answering<'a> {
    Box::pin(async move { it.await.map(|()| Answer::Nothing) })
}

impl Shared {
    /// Serves a call whose caller has been identified, and writes down who changed something or was denied.
    async fn serve(
        &self,
        operation: &Operation,
        input: Structure,
        form: Form,
        identified: Identified,
        deadline: Instant,
        unread: Unread,
    ) -> Result<Answer, Fault> {
        if !self.service.audits() {
            return self.carry_out(operation, input, form, identified, deadline, unread).await;
        }
        let quiet = is_quiet(operation.name);
        let request = if quiet { Vec::new() } else { wire::write(Form::Json, &input).to_vec() };
        let principal = identified.principal.clone();
        let served = self.carry_out(operation, input, form, identified, deadline, unread).await;
        let fault = served.as_ref().err();
        if !quiet || fault.is_some_and(|it| it.kind == FaultKind::AccessDenied) {
            self.service.note_event(Event {
                principal,
                action: format!("kinesis:{}", operation.name),
                request: String::from_utf8_lossy(&request).into_owned(),
                failed: fault.map(|it| (it.kind.name().to_string(), it.message.clone().unwrap_or_default())),
            });
        }
        served
    }

    async fn carry_out(
        &self,
        operation: &Operation,
        input: Structure,
        form: Form,
        Identified { caller, principal, reader, producer }: Identified,
        deadline: Instant,
        unread: Unread,
    ) -> Result<Answer, Fault> {
        let call = Call { principal, origin: Origin::Client, deadline, unread };
        let asked = Asked { face: self, operation, caller, reader, producer, call };
        asked.check(&input).await?;
        if input.is_set("DryRun") {
            let text = "Request would have succeeded, but DryRun flag is set.";
            return Err(Fault::new(FaultKind::DryRunOperation, text));
        }
        let (asked, given) = (&asked, &input);
        let answering = match operation.name {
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

impl Asked<'_> {
    /// Checks whether the caller may do this to the resource that the input names, and whether its account is within
    /// its call rate. An iterator or a token does not name its stream readably, so those calls are checked again once
    /// the stream is known.
    async fn check(&self, input: &Structure) -> Result<(), Fault> {
        let home = &self.face.home;
        let stream = |stream| Resource { stream, consumer: None };
        let resource = match (input.text("ResourceARN").or(input.text("ConsumerARN")), input.text("StreamARN")) {
            (Some(arn), _) => Some(home.resource(arn)?),
            (None, Some(arn)) => Some(stream(home.arn(arn)?)),
            (None, None) => match input.text("StreamName") {
                Some(name) => Some(stream(home.name(&self.caller.account, &self.caller.region, name)?)),
                None => None,
            },
        };
        let is_new = self.operation.name == "CreateStream";
        if let Some(Resource { stream, .. }) = resource.as_ref().filter(|_| self.call.principal.is_user() && !is_new) {
            let heard = self.face.service.hear_of(&self.call, &stream.name).await;
            heard.map_err(|error| of_call(&error, &Subject::stream(stream)))?;
        }
        self.allows(resource.as_ref())?;
        match &self.face.rates {
            Some(rates) => rates.count(&self.caller, self.operation.name, resource.as_ref()),
            None => Ok(()),
        }
    }

    /// Whether the caller may do this to the resource. A consumer is a way to its stream, so no policy may deny that
    /// either.
    fn allows(&self, resource: Option<&Resource>) -> Result<(), Fault> {
        if let Some(Resource { stream, consumer: Some(_) }) = resource {
            self.is_not_denied(&Resource { stream: stream.clone(), consumer: None })?;
        }
        self.decide(resource).map_err(denied)
    }

    /// Whether no policy denies the call, be it allowed or not.
    fn is_not_denied(&self, resource: &Resource) -> Result<(), Fault> {
        match self.decide(Some(resource)) {
            Err(why) if why.is_explicit() => Err(denied(why)),
            _ => Ok(()),
        }
    }

    fn decide(&self, resource: Option<&Resource>) -> Result<(), Denied> {
        let (who, action) = (&self.call.principal, self.operation.name);
        if !who.is_user() {
            return Ok(()); // no policy applies
        }
        let policy = resource.filter(|_| SHARED.contains(&action)).and_then(|it| self.policy(it));
        let service = &self.face.service;
        let resource = resource.map(|it| access::Resource {
            arn: it.arn(),
            account: it.stream.account.clone(),
            tags: service.tags_of(&it.stream.name, it.known_consumer()),
        });
        access::authorize(who, &format!("kinesis:{action}"), resource.as_ref(), policy.as_ref(), service.now_ms())
    }

    fn allows_stream(&self, stream: &Named) -> Result<(), Fault> {
        self.allows(Some(&Resource { stream: stream.clone(), consumer: None }))
    }

    /// The policy in this node's copy of the catalog, which is at most a heartbeat behind: every record needs this
    /// check, so it must be cheap.
    fn policy(&self, of: &Resource) -> Option<Policy> {
        self.face.service.policy(&of.stream.name, of.known_consumer())
    }

    /// The stream that an input names, by name or by ARN.
    fn stream(&self, input: &Structure) -> Result<Named, Fault> {
        self.face.home.stream(&self.caller, input.text("StreamName"), input.text("StreamARN"))
    }
}

/// The refusal in IAM's wording.
fn denied(it: Denied) -> Fault {
    let Denied { user, action, resource, because, statement: _ } = it;
    let why = match because {
        Because::UserDenied => "with an explicit deny in an identity-based policy".to_string(),
        Because::ResourceDenied => "with an explicit deny in a resource-based policy".to_string(),
        Because::UserSilent => format!("because no identity-based policy allows the {action} action"),
        Because::ResourceSilent => format!("because no resource-based policy allows the {action} action"),
        Because::KeyLimited => format!("because no session policy allows the {action} action"),
    };
    let text = format!("User: {user} is not authorized to perform: {action} on resource: {resource} {why}");
    Fault::new(FaultKind::AccessDenied, text)
}

#[cfg(test)]
mod tests {
    use super::wire::table::table;
    use super::*;
    use crate::access::ACTIONS;

    #[test]
    fn every_operation_of_the_table_is_served() {
        let source = include_str!("mod.rs");
        let missing = table().operations().filter(|it| !source.contains(&format!("\"{}\" =>", it.name)));
        assert_eq!(missing.map(|it| it.name).collect::<Vec<_>>(), Vec::<&str>::new());
    }

    #[test]
    fn every_operation_is_an_action_that_policies_know() {
        let mut operations: Vec<&str> = table().operations().map(|it| it.name).collect();
        operations.sort_unstable();
        assert_eq!(operations, ACTIONS);
        assert!(SHARED.iter().all(|name| ACTIONS.contains(name)));
    }

    #[test]
    fn a_refusal_is_said_as_iam_says_it() {
        let it = Denied {
            user: "arn:aws:iam::000000000000:user/u".into(),
            action: "kinesis:PutRecord".into(),
            resource: "arn:aws:kinesis:us-east-1:000000000000:stream/b".into(),
            because: Because::UserSilent,
            statement: None,
        };
        let text = "User: arn:aws:iam::000000000000:user/u is not authorized to perform: kinesis:PutRecord on resource: \
                    arn:aws:kinesis:us-east-1:000000000000:stream/b because no identity-based policy allows the \
                    kinesis:PutRecord action";
        assert_eq!(denied(it).message.as_deref(), Some(text));
    }
}
