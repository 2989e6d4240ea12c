//! Errors ↔ gRPC statuses.
//!
//! Invariant: every status has one `ErrorDetail`. Its `outcome` is REFUSED only if certainly nothing was done.

use std::time::Duration;

use braid_log::LogIndex;
use braid_proto::google_rpc;
use braid_proto::peer::{ChangeReply, TablesReply};
use braid_proto::v1::{self, ErrorDetail, ErrorReason, Outcome, ShardLimit};
use braid_stream::catalog::StreamStatus;
use braid_stream::ids::{GroupId, ShardId, StreamId};
use braid_stream::sequence::SequenceNumber;
use braid_stream::throttle::Limit;
use bytes::Bytes;
use prost::{Message, Name};
use prost_types::Any;
use tonic::{Code, Status};

use crate::call::{Certainty, Error, Reason};

/// The status for a whole call.
pub fn to_status(error: Error) -> Status {
    let code = words(&error.reason).0;
    let detail = Any { type_url: ErrorDetail::type_url(), value: to_detail(&error).encode_to_vec() };
    let envelope = google_rpc::Status { code: code as i32, message: error.message.clone(), details: vec![detail] };
    Status::with_details(code, error.message, envelope.encode_to_vec().into())
}

/// The error that another node reported. `None` if no node did: the connection broke, or a proxy answered.
pub fn from_status(status: &Status) -> Option<Error> {
    Some(from_detail(status.code(), detail_of(status)?, status.message().to_string()))
}

/// The detail in a status, if a node put one there.
pub fn detail_of(status: &Status) -> Option<ErrorDetail> {
    let envelope = google_rpc::Status::decode(status.details()).ok()?;
    let any = envelope.details.iter().find(|any| any.type_url == ErrorDetail::type_url())?;
    ErrorDetail::decode(any.value.as_slice()).ok()
}

/// Encodes the result of a catalog change for the node that the client asked: an error, or the log index that this node
/// must apply to see the change.
pub fn to_change(done: Result<LogIndex, Error>) -> Bytes {
    let reply = match done {
        Ok(index) => ChangeReply { index: index.0, error: Bytes::new() },
        Err(error) => ChangeReply { index: 0, error: Bytes::copy_from_slice(to_status(error).details()) },
    };
    reply.encode_to_vec().into()
}

/// Decodes what [`to_change`] encoded.
pub fn from_change(reply: &[u8]) -> Result<LogIndex, Error> {
    let ChangeReply { index, error } = ChangeReply::decode(reply).map_err(unreadable)?;
    from_details(error).map(|()| LogIndex(index))
}

/// Encodes the result of a call about tables for the node that the client asked.
pub fn to_tables(done: Result<Bytes, Error>) -> Bytes {
    let reply = match done {
        Ok(answer) => TablesReply { answer, error: Bytes::new() },
        Err(error) => TablesReply { answer: Bytes::new(), error: Bytes::copy_from_slice(to_status(error).details()) },
    };
    reply.encode_to_vec().into()
}

/// Decodes what [`to_tables`] encoded.
pub fn from_tables(reply: &[u8]) -> Result<Bytes, Error> {
    let TablesReply { answer, error } = TablesReply::decode(reply).map_err(unreadable)?;
    from_details(error).map(|()| answer)
}

fn unreadable(e: prost::DecodeError) -> Error {
    Error::lost(format!("the leader's node answered what cannot be read: {e}"))
}

/// Decodes an error's status, if there is one.
fn from_details(error: Bytes) -> Result<(), Error> {
    if error.is_empty() {
        return Ok(());
    }
    let said = google_rpc::Status::decode(error.clone()).map_err(unreadable)?;
    let status = Status::with_details(said.code.into(), said.message, error);
    Err(from_status(&status).unwrap_or_else(|| Error::lost(status.message())))
}

/// An error's detail, without the text.
pub fn to_detail(error: &Error) -> ErrorDetail {
    let mut detail = ErrorDetail {
        reason: words(&error.reason).1 as i32,
        outcome: match error.certainty {
            Certainty::NotDone => Outcome::Refused,
            Certainty::Unknown => Outcome::Unknown,
        } as i32,
        retryable: error.retry_after.is_some(),
        retry_after_ms: error.retry_after.map_or(0, millis),
        field: error.field.clone(),
        group: error.group.map(|group| group.0),
        ..ErrorDetail::default()
    };
    match &error.reason {
        Reason::Throttled { limit, used_percent } => {
            detail.limit = LIMITS.iter().find(|it| it.0 == *limit).map_or(0, |it| it.1 as i32);
            detail.limit_used_percent = *used_percent;
        }
        Reason::NotLeader(leader) => detail.leader_address = leader.clone().unwrap_or_default(),
        Reason::NotLast(Some(last)) => detail.last_sequence_number = last.to_string(),
        Reason::StreamNotActive(status) => detail.stream_status = stream_status(*status) as i32,
        Reason::ShardNotFound(Some(index)) | Reason::ShardForgotten(Some(index)) | Reason::ShardClosed(Some(index)) => {
            detail.shard_id = ShardId::name_of(*index);
        }
        _ => {}
    }
    detail
}

/// The error that another node reported for a call, or for one record.
pub fn from_detail(code: Code, detail: ErrorDetail, message: String) -> Error {
    Error {
        reason: reason(code, &detail),
        certainty: match detail.outcome() {
            Outcome::Refused => Certainty::NotDone,
            _ => Certainty::Unknown,
        },
        retry_after: detail.retryable.then(|| Duration::from_millis(u64::from(detail.retry_after_ms))),
        group: detail.group.map(GroupId),
        field: detail.field,
        message,
    }
}

fn millis(it: Duration) -> u32 {
    u32::try_from(it.as_millis()).unwrap_or(u32::MAX)
}

const LIMITS: [(Limit, ShardLimit); 4] = [
    (Limit::BytesIn, ShardLimit::BytesIn),
    (Limit::RecordsIn, ShardLimit::RecordsIn),
    (Limit::BytesOut, ShardLimit::BytesOut),
    (Limit::CallsOut, ShardLimit::CallsOut),
];

/// A stream's status, as the API names it.
pub fn stream_status(it: StreamStatus) -> v1::StreamStatus {
    match it {
        StreamStatus::Creating => v1::StreamStatus::Creating,
        StreamStatus::Active => v1::StreamStatus::Active,
        StreamStatus::Updating => v1::StreamStatus::Updating,
        StreamStatus::Deleting => v1::StreamStatus::Deleting,
    }
}

/// The gRPC code and the API's reason for an error.
fn words(reason: &Reason) -> (Code, ErrorReason) {
    match reason {
        Reason::Invalid | Reason::Records(_) | Reason::WrongNumber => {
            (Code::InvalidArgument, ErrorReason::InvalidArgument)
        }
        Reason::NotPossible => (Code::FailedPrecondition, ErrorReason::InvalidArgument),
        Reason::StreamNotFound => (Code::NotFound, ErrorReason::StreamNotFound),
        Reason::StreamExists => (Code::AlreadyExists, ErrorReason::StreamExists),
        Reason::StreamNotActive(_) => (Code::FailedPrecondition, ErrorReason::StreamNotActive),
        Reason::ShardNotFound(_) => (Code::NotFound, ErrorReason::ShardNotFound),
        Reason::ShardForgotten(_) => (Code::NotFound, ErrorReason::ShardForgotten),
        Reason::ShardClosed(_) => (Code::FailedPrecondition, ErrorReason::ShardClosed),
        Reason::WrongRange => (Code::FailedPrecondition, ErrorReason::WrongRange),
        Reason::ConsumerNotFound => (Code::NotFound, ErrorReason::ConsumerNotFound),
        Reason::ConsumerExists => (Code::AlreadyExists, ErrorReason::ConsumerExists),
        Reason::PolicyNotFound => (Code::NotFound, ErrorReason::PolicyNotFound),
        Reason::UserNotFound => (Code::NotFound, ErrorReason::UserNotFound),
        Reason::NoStreamKey => (Code::FailedPrecondition, ErrorReason::NoStreamKey),
        Reason::Subscribed => (Code::FailedPrecondition, ErrorReason::Subscribed),
        Reason::MemberFenced => (Code::FailedPrecondition, ErrorReason::MemberFenced),
        Reason::LeaseLost => (Code::FailedPrecondition, ErrorReason::LeaseLost),
        Reason::ResourceNotFound => (Code::NotFound, ErrorReason::ResourceNotFound),
        Reason::ResourceExists => (Code::AlreadyExists, ErrorReason::ResourceExists),
        Reason::VersionConflict => (Code::Aborted, ErrorReason::VersionConflict),
        Reason::StreamInUse => (Code::FailedPrecondition, ErrorReason::StreamInUse),
        Reason::DeletionProtected => (Code::FailedPrecondition, ErrorReason::DeletionProtected),
        Reason::HarmfulChange => (Code::FailedPrecondition, ErrorReason::HarmfulChange),
        Reason::ProducerFenced => (Code::FailedPrecondition, ErrorReason::ProducerFenced),
        Reason::ProducerForgotten => (Code::FailedPrecondition, ErrorReason::ProducerForgotten),
        Reason::NumberPassed => (Code::Aborted, ErrorReason::NumberPassed),
        Reason::NotLast(_) => (Code::FailedPrecondition, ErrorReason::NotLast),
        Reason::NotTheProducer => (Code::PermissionDenied, ErrorReason::NotTheProducer),
        Reason::IteratorInvalid => (Code::InvalidArgument, ErrorReason::IteratorInvalid),
        Reason::IteratorExpired => (Code::FailedPrecondition, ErrorReason::IteratorExpired),
        Reason::PageTokenInvalid => (Code::InvalidArgument, ErrorReason::NextTokenInvalid),
        Reason::PageTokenExpired => (Code::FailedPrecondition, ErrorReason::NextTokenExpired),
        Reason::LimitExceeded => (Code::ResourceExhausted, ErrorReason::LimitExceeded),
        Reason::Throttled { .. } => (Code::ResourceExhausted, ErrorReason::Throttled),
        Reason::Overloaded => (Code::Unavailable, ErrorReason::Overloaded),
        Reason::Full => (Code::ResourceExhausted, ErrorReason::Overloaded),
        Reason::DiskFull => (Code::ResourceExhausted, ErrorReason::DiskFull),
        Reason::PredecessorRefused => (Code::Aborted, ErrorReason::PredecessorRefused),
        Reason::NotLeader(_) => (Code::Unavailable, ErrorReason::NotLeader),
        Reason::NoLeader => (Code::Unavailable, ErrorReason::NoLeader),
        Reason::Stopping => (Code::Unavailable, ErrorReason::NodeStopping),
        Reason::GroupNotFound => (Code::NotFound, ErrorReason::GroupNotFound),
        Reason::NodeNotFound => (Code::NotFound, ErrorReason::NodeNotFound),
        Reason::Damaged => (Code::DataLoss, ErrorReason::Damaged),
        Reason::Unsupported => (Code::Unimplemented, ErrorReason::Unsupported),
        Reason::Unauthenticated => (Code::Unauthenticated, ErrorReason::Unauthenticated),
        Reason::Denied => (Code::PermissionDenied, ErrorReason::PermissionDenied),
        Reason::Lost => (Code::Aborted, ErrorReason::OutcomeUnknown),
        Reason::Late => (Code::DeadlineExceeded, ErrorReason::OutcomeUnknown),
        Reason::Internal => (Code::Internal, ErrorReason::Internal),
    }
}

fn reason(code: Code, detail: &ErrorDetail) -> Reason {
    let shard = || ShardId::parse(StreamId(0), &detail.shard_id).ok().map(|it| it.index);
    match detail.reason() {
        ErrorReason::InvalidArgument if code == Code::FailedPrecondition => Reason::NotPossible,
        ErrorReason::InvalidArgument => Reason::Invalid,
        ErrorReason::StreamNotFound => Reason::StreamNotFound,
        ErrorReason::StreamExists => Reason::StreamExists,
        ErrorReason::StreamNotActive => Reason::StreamNotActive(match detail.stream_status() {
            v1::StreamStatus::Creating => StreamStatus::Creating,
            v1::StreamStatus::Active => StreamStatus::Active,
            v1::StreamStatus::Deleting => StreamStatus::Deleting,
            v1::StreamStatus::Updating | v1::StreamStatus::Unspecified => StreamStatus::Updating,
        }),
        ErrorReason::ShardNotFound => Reason::ShardNotFound(shard()),
        ErrorReason::ShardForgotten => Reason::ShardForgotten(shard()),
        ErrorReason::ShardClosed => Reason::ShardClosed(shard()),
        ErrorReason::WrongRange => Reason::WrongRange,
        ErrorReason::ConsumerNotFound => Reason::ConsumerNotFound,
        ErrorReason::ConsumerExists => Reason::ConsumerExists,
        ErrorReason::PolicyNotFound => Reason::PolicyNotFound,
        ErrorReason::UserNotFound => Reason::UserNotFound,
        ErrorReason::NoStreamKey => Reason::NoStreamKey,
        ErrorReason::Subscribed => Reason::Subscribed,
        ErrorReason::MemberFenced => Reason::MemberFenced,
        ErrorReason::LeaseLost => Reason::LeaseLost,
        ErrorReason::ResourceNotFound => Reason::ResourceNotFound,
        ErrorReason::ResourceExists => Reason::ResourceExists,
        ErrorReason::VersionConflict => Reason::VersionConflict,
        ErrorReason::StreamInUse => Reason::StreamInUse,
        ErrorReason::DeletionProtected => Reason::DeletionProtected,
        ErrorReason::HarmfulChange => Reason::HarmfulChange,
        ErrorReason::ProducerFenced => Reason::ProducerFenced,
        ErrorReason::ProducerForgotten => Reason::ProducerForgotten,
        ErrorReason::NumberPassed => Reason::NumberPassed,
        ErrorReason::NotLast => Reason::NotLast(SequenceNumber::parse(&detail.last_sequence_number).ok()),
        ErrorReason::NotTheProducer => Reason::NotTheProducer,
        ErrorReason::IteratorInvalid => Reason::IteratorInvalid,
        ErrorReason::IteratorExpired => Reason::IteratorExpired,
        ErrorReason::NextTokenInvalid => Reason::PageTokenInvalid,
        ErrorReason::NextTokenExpired => Reason::PageTokenExpired,
        ErrorReason::LimitExceeded => Reason::LimitExceeded,
        ErrorReason::Throttled => Reason::Throttled {
            limit: LIMITS.iter().find(|it| it.1 == detail.limit()).map_or(Limit::BytesIn, |it| it.0),
            used_percent: detail.limit_used_percent,
        },
        ErrorReason::Overloaded if code == Code::ResourceExhausted => Reason::Full,
        ErrorReason::Overloaded => Reason::Overloaded,
        ErrorReason::DiskFull => Reason::DiskFull,
        ErrorReason::PredecessorRefused => Reason::PredecessorRefused,
        ErrorReason::NotLeader => {
            Reason::NotLeader(Some(detail.leader_address.clone()).filter(|address| !address.is_empty()))
        }
        ErrorReason::NoLeader => Reason::NoLeader,
        ErrorReason::NodeStopping => Reason::Stopping,
        ErrorReason::GroupNotFound => Reason::GroupNotFound,
        ErrorReason::NodeNotFound => Reason::NodeNotFound,
        ErrorReason::Damaged => Reason::Damaged,
        ErrorReason::Unsupported => Reason::Unsupported,
        ErrorReason::Unauthenticated => Reason::Unauthenticated,
        ErrorReason::PermissionDenied => Reason::Denied,
        ErrorReason::OutcomeUnknown if code == Code::DeadlineExceeded => Reason::Late,
        ErrorReason::OutcomeUnknown => Reason::Lost,
        // A newer node may send a reason that this build does not know. The other fields are still valid.
        ErrorReason::Internal | ErrorReason::Unspecified => Reason::Internal,
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::record::{RecordError, RequestError};

    use super::*;

    /// Every reason that comes back unchanged. `Records` and `WrongNumber` come back as `Invalid`.
    fn reasons() -> Vec<Reason> {
        use Reason::*;
        let status = StreamNotActive(StreamStatus::Deleting);
        let throttled = Throttled { limit: Limit::RecordsIn, used_percent: 7 };
        vec![
            Invalid,
            NotPossible,
            StreamNotFound,
            StreamExists,
            status,
            ShardNotFound(Some(3)),
            ShardForgotten(None),
            ShardClosed(Some(1)),
            WrongRange,
            ConsumerNotFound,
            ConsumerExists,
            PolicyNotFound,
            Subscribed,
            MemberFenced,
            LeaseLost,
            ResourceNotFound,
            ResourceExists,
            VersionConflict,
            StreamInUse,
            DeletionProtected,
            HarmfulChange,
            ProducerFenced,
            ProducerForgotten,
            NumberPassed,
            NotLast(None),
            NotLast(Some(SequenceNumber::beginning(7, 1))),
            NotTheProducer,
            IteratorInvalid,
            IteratorExpired,
            PageTokenInvalid,
            PageTokenExpired,
            LimitExceeded,
            throttled,
            Overloaded,
            Full,
            DiskFull,
            PredecessorRefused,
            NotLeader(Some("b:1".into())),
            NotLeader(None),
            NoLeader,
            Stopping,
            GroupNotFound,
            NodeNotFound,
            Damaged,
            Unsupported,
            Unauthenticated,
            Denied,
            Lost,
            Late,
            Internal,
        ]
    }

    #[test]
    fn an_error_comes_back_from_another_node_as_it_was() {
        for reason in reasons() {
            let refused = Error::new(reason.clone(), "why").of_field("limit").of_group(GroupId(3));
            let later = refused.clone().retry(Duration::from_millis(20));
            for error in [refused, later, Error::unknown(reason, "why")] {
                assert_eq!(from_status(&to_status(error.clone())), Some(error));
            }
        }
        assert_eq!(from_status(&Status::unavailable("connection reset")), None);
    }

    #[test]
    fn what_became_of_a_change_reaches_the_node_that_was_asked() {
        let refused = Error::new(Reason::StreamExists, "it is there");
        for done in [Ok(LogIndex(0)), Ok(LogIndex(7)), Err(refused), Err(Error::lost("the leader was lost"))] {
            assert_eq!(from_change(&to_change(done.clone())), done);
        }
        assert_eq!(from_change(b"nonsense").unwrap_err().certainty, Certainty::Unknown);
    }

    #[test]
    fn the_field_and_the_limit_are_named() {
        let large = RequestError::Record { nth: 3, error: RecordError { bytes: 9, max: 8 } };
        let status = to_status(Error::from(large));
        let detail = detail_of(&status).unwrap();
        assert_eq!((status.code(), detail.field.as_str()), (Code::InvalidArgument, "records[3].data"));
        assert!(!detail.retryable);
        let detail = to_detail(&Error::new(Reason::Throttled { limit: Limit::CallsOut, used_percent: 100 }, ""));
        assert_eq!((detail.limit(), detail.limit_used_percent), (ShardLimit::CallsOut, 100));
    }
}
