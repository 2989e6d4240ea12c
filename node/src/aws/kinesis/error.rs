//! Converts the errors of `service/` to Kinesis' faults. This is the only place that does.
//!
//! Invariant: if a request may have been carried out, the answer never says that it was refused. It is an internal
//! failure (500), after which AWS's SDKs try again, as they do with Kinesis itself.

use std::fmt;

use braid_stream::ids::ShardId;

use super::names::{Caller, Named};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::call::{Error, Reason, status_name};

/// The stream or shard that a call concerns, for its messages.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    account: String,
    stream: String,
    shard: String,
}

impl Subject {
    /// The subject of a call about a stream.
    pub fn stream(named: &Named) -> Subject {
        Subject { account: named.account.clone(), stream: named.local().to_string(), shard: String::new() }
    }

    /// The subject of a call about a shard of a stream.
    pub fn shard(named: &Named, index: u32) -> Subject {
        Subject { shard: ShardId::name_of(index), ..Subject::stream(named) }
    }

    /// The subject of a call with an iterator whose stream is unknown.
    pub fn iterator(caller: &Caller) -> Subject {
        Subject { account: caller.account.clone(), ..Subject::default() }
    }

    /// The shard's name; empty if the subject is not a shard.
    pub fn shard_name(&self) -> &str {
        &self.shard
    }

    /// "Stream … under account … not found."
    pub fn not_found(&self) -> Fault {
        let Subject { account, stream, .. } = self;
        Fault::new(FaultKind::ResourceNotFound, format!("Stream {stream} under account {account} not found."))
    }

    /// "Shard … in stream … under account … does not exist"
    pub fn no_shard(&self) -> Fault {
        Fault::new(FaultKind::ResourceNotFound, format!("{} does not exist", capital(&self.to_string())))
    }
}

/// "shard … in stream … under account …"; parts that are unknown are left out.
impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Subject { account, stream, shard } = self;
        if !shard.is_empty() {
            write!(f, "shard {shard} in ")?;
        }
        if !stream.is_empty() {
            write!(f, "stream {stream} under ")?;
        }
        write!(f, "account {account}")
    }
}

/// The fault for a record, or for a call that writes or reads records.
pub fn of_record(why: &Error, on: &Subject) -> Fault {
    match why.reason {
        // To these calls, a stream that is being created or deleted does not exist.
        Reason::StreamNotActive(_) => on.not_found(),
        // This node does not know the closed shard's children yet, and the client may try again.
        Reason::ShardClosed(_) | Reason::WrongRange => internal(why),
        _ => of_call(why, on),
    }
}

/// The fault for a subscription that broke off. `None`: the stream of events just ends, and the consumer subscribes
/// again at another node.
pub fn of_interruption(why: &Error, on: &Subject) -> Option<Fault> {
    match why.reason {
        Reason::NotLeader(_) | Reason::NoLeader | Reason::Stopping | Reason::Lost | Reason::Late => None,
        _ => Some(of_record(why, on)),
    }
}

/// The fault for a call that changes or describes streams.
pub fn of_call(why: &Error, on: &Subject) -> Fault {
    let Subject { account, stream, .. } = on;
    let text = &why.message;
    let said = |kind| Fault::new(kind, capital(text));
    match &why.reason {
        Reason::Invalid | Reason::Records(_) | Reason::WrongNumber | Reason::NotPossible => {
            said(FaultKind::InvalidArgument)
        }
        Reason::StreamNotFound if stream.is_empty() => said(FaultKind::ResourceNotFound),
        Reason::StreamNotFound => on.not_found(),
        Reason::ShardNotFound(_) | Reason::ShardForgotten(_) if stream.is_empty() => said(FaultKind::ResourceNotFound),
        Reason::ShardNotFound(_) | Reason::ShardForgotten(_) => on.no_shard(),
        Reason::StreamExists => {
            Fault::new(FaultKind::ResourceInUse, format!("Stream {stream} under account {account} already exists."))
        }
        Reason::StreamNotActive(status) => Fault::new(
            FaultKind::ResourceInUse,
            format!("Stream {stream} under account {account} not ACTIVE, instead in state {}", status_name(*status)),
        ),
        Reason::ShardClosed(_) => closed(on),
        Reason::ConsumerNotFound | Reason::PolicyNotFound | Reason::UserNotFound => said(FaultKind::ResourceNotFound),
        Reason::ConsumerExists | Reason::Subscribed | Reason::DeletionProtected => said(FaultKind::ResourceInUse),
        Reason::ResourceNotFound => said(FaultKind::ResourceNotFound),
        Reason::ResourceExists | Reason::VersionConflict | Reason::StreamInUse | Reason::HarmfulChange => {
            said(FaultKind::ResourceInUse)
        }
        // Only clients that number their records get these.
        Reason::MemberFenced
        | Reason::LeaseLost
        | Reason::ProducerFenced
        | Reason::ProducerForgotten
        | Reason::NumberPassed
        | Reason::NotLast(_) => said(FaultKind::InvalidArgument),
        Reason::IteratorInvalid => Fault::argument("Invalid ShardIterator."),
        Reason::IteratorExpired => said(FaultKind::ExpiredIterator),
        Reason::PageTokenInvalid => Fault::argument("Invalid NextToken."),
        Reason::PageTokenExpired => said(FaultKind::ExpiredNextToken),
        Reason::LimitExceeded => said(FaultKind::LimitExceeded),
        Reason::NoStreamKey => said(FaultKind::KmsNotFound),
        Reason::Throttled { .. } => rate_exceeded(on).because(text),
        Reason::Unsupported => Fault::bare(FaultKind::UnknownOperation),
        Reason::Unauthenticated | Reason::Denied | Reason::NotTheProducer => said(FaultKind::AccessDenied),
        Reason::Overloaded | Reason::Full | Reason::DiskFull => said(FaultKind::ServiceUnavailable),
        Reason::WrongRange
        | Reason::GroupNotFound
        | Reason::NodeNotFound
        | Reason::NotLeader(_)
        | Reason::NoLeader
        | Reason::Stopping
        | Reason::Lost
        | Reason::Late
        | Reason::PredecessorRefused
        | Reason::Damaged
        | Reason::Internal => internal(why),
    }
}

/// Producers compare the whole text, so nothing may follow it.
pub fn rate_exceeded(on: &Subject) -> Fault {
    Fault::new(FaultKind::ProvisionedThroughputExceeded, format!("Rate exceeded for {on}."))
}

/// The fault for a shard that can't be split or merged because it is closed.
fn closed(on: &Subject) -> Fault {
    Fault::argument(format!(
        "{} has already been merged or split, and thus is not eligible for merging or splitting.",
        capital(&on.to_string())
    ))
}

fn internal(why: &Error) -> Fault {
    Fault::new(FaultKind::InternalFailure, capital(&why.message))
}

/// Braid's messages begin with a lowercase letter, Kinesis' with a capital one.
fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().to_string() + chars.as_str())
}

#[cfg(test)]
mod tests {
    use braid_stream::catalog::StreamStatus;
    use braid_stream::name::StreamName;

    use super::super::names::Home;
    use super::*;
    use crate::routing::RouteError;

    /// An earlier version looked for the stream's state in the sentence that also contains its name.
    #[test]
    fn a_streams_state_has_nothing_to_do_with_its_name() {
        let home = Home { account: "000000000000".into(), region: "us-east-1".into() };
        let error = RouteError::NotServing(StreamName::parse("creating").unwrap(), StreamStatus::Deleting);
        let stream = home.name("000000000000", "us-east-1", "creating").unwrap();
        let fault = of_call(&Error::from(error), &Subject::stream(&stream));
        let text = "Stream creating under account 000000000000 not ACTIVE, instead in state DELETING";
        assert_eq!(fault.message.as_deref(), Some(text));
    }
}
