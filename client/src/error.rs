//! What went wrong: the one error type of this client.
//!
//! Owns the questions that an application asks about any failure: of which kind it is, whether and when to retry, and
//! whether anything may have been done. Its invariant: an error is `certainly_not_done` only if a node said so, or if
//! the request never left this process.
//!
//! Not here: what a gRPC status means (`caller/failure.rs`).

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use braid_stream::SequenceNumber;

use crate::admin::shards::ShardId;
use crate::caller::Reason;

/// Why a call, a put or a read failed. Cheap to clone.
///
/// The functions of this client name three cases in their documentation. *Refused*: a node refused the request and gave
/// a [`reason`](Error::reason). *Unavailable*: no node served it in time. In both cases nothing was done. *Unknown*: it
/// may or may not have been done.
#[derive(Clone, Debug)]
pub struct Error(Arc<Details>);

#[derive(Clone, Debug)]
struct Details {
    kind: ErrorKind,
    message: String,
    reason: Option<Reason>,
    shard: Option<ShardId>,
    last: Option<SequenceNumber>,
    not_done: bool,
    retryable: bool,
    retry_after: Duration,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

/// The kind of a failure.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument, a setting or a record is malformed or too large.
    InvalidArgument,
    /// There is no such stream, shard, group or node.
    NotFound,
    /// The cluster's state or one of its limits does not allow it.
    Refused,
    /// A shard's rate is used up. Write slower, or add shards.
    Throttled,
    /// The nodes answer, but can't serve this at the moment: no leader, too much work, a full disk.
    Unavailable,
    /// No connection could be opened, or it broke.
    Unreachable,
    /// No answer came in time, although there was a connection.
    TimedOut,
    /// A record was refused, but a later record of its key was appended, or may have been. Another attempt would break
    /// the key's order.
    Overtaken,
    /// The producer is closed.
    Closed,
    /// An answer is malformed, stored data is damaged, or there is a bug.
    Internal,
}

impl Error {
    /// Its kind.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the same request can succeed later. Before you repeat a write, see `certainly_not_done`.
    pub fn is_retryable(&self) -> bool {
        self.0.retryable
    }

    /// How long to wait at least before a retry, as the node asked. Zero if it did not ask.
    pub fn retry_after(&self) -> Duration {
        self.0.retry_after
    }

    /// Whether the request was not carried out and never will be. If not, it may have been, or may still be: a write
    /// that is repeated may then be done twice.
    pub fn certainly_not_done(&self) -> bool {
        self.0.not_done
    }

    /// The reason that a node gave, if one did.
    pub fn reason(&self) -> Option<Reason> {
        self.0.reason
    }

    /// The shard that it is about, if it is about one.
    pub fn shard(&self) -> Option<ShardId> {
        self.0.shard
    }

    /// For an append that was meant for another place ([`Reason::NotLast`]): the sequence number of the shard's last record, or
    /// the shard's starting number if it has none.
    pub fn last_sequence_number(&self) -> Option<SequenceNumber> {
        self.0.last
    }

    /// An error of this client itself. Nothing was done.
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error(Arc::new(Details {
            kind,
            message: message.into(),
            reason: None,
            shard: None,
            last: None,
            not_done: true,
            retryable: matches!(
                kind,
                ErrorKind::Throttled | ErrorKind::Unavailable | ErrorKind::Unreachable | ErrorKind::TimedOut
            ),
            retry_after: Duration::ZERO,
            source: None,
        }))
    }

    /// A node refused something for this reason.
    pub(crate) fn refused(reason: Reason, message: String) -> Error {
        let known = Some(reason).filter(|reason| *reason != Reason::Unspecified);
        Error::new(ErrorKind::of(reason), message).with(|it| it.reason = known)
    }

    pub(crate) fn retry(self, retryable: bool, after: Duration) -> Error {
        self.with(|it| (it.retryable, it.retry_after) = (retryable, after))
    }

    /// Whether the request was certainly not carried out.
    pub(crate) fn not_done(self, not_done: bool) -> Error {
        self.with(|it| it.not_done = not_done)
    }

    pub(crate) fn of_kind(self, kind: ErrorKind) -> Error {
        self.with(|it| it.kind = kind)
    }

    pub(crate) fn of_shard(self, shard: ShardId) -> Error {
        self.with(|it| it.shard = Some(shard))
    }

    pub(crate) fn of_last(self, last: Option<SequenceNumber>) -> Error {
        self.with(|it| it.last = last)
    }

    pub(crate) fn caused_by(self, source: Option<Arc<dyn StdError + Send + Sync>>) -> Error {
        self.with(|it| it.source = source)
    }

    /// Puts `context` and a colon before the message.
    pub(crate) fn context(self, context: impl fmt::Display) -> Error {
        self.with(|it| it.message = format!("{context}: {}", it.message))
    }

    fn with(mut self, change: impl FnOnce(&mut Details)) -> Error {
        change(Arc::make_mut(&mut self.0));
        self
    }
}

impl ErrorKind {
    fn of(reason: Reason) -> ErrorKind {
        match reason {
            Reason::InvalidArgument | Reason::IteratorInvalid | Reason::NextTokenInvalid => ErrorKind::InvalidArgument,
            Reason::StreamNotFound
            | Reason::ShardNotFound
            | Reason::ShardForgotten
            | Reason::GroupNotFound
            | Reason::NodeNotFound
            | Reason::ConsumerNotFound
            | Reason::UserNotFound
            | Reason::ResourceNotFound
            | Reason::PolicyNotFound => ErrorKind::NotFound,
            Reason::Throttled => ErrorKind::Throttled,
            Reason::Overloaded
            | Reason::DiskFull
            | Reason::NotLeader
            | Reason::NoLeader
            | Reason::NodeStopping
            | Reason::PredecessorRefused => ErrorKind::Unavailable,
            Reason::OutcomeUnknown => ErrorKind::TimedOut,
            Reason::Unspecified | Reason::Internal | Reason::Damaged => ErrorKind::Internal,
            Reason::StreamExists
            | Reason::NoStreamKey
            | Reason::MemberFenced
            | Reason::LeaseLost
            | Reason::ResourceExists
            | Reason::VersionConflict
            | Reason::StreamInUse
            | Reason::DeletionProtected
            | Reason::HarmfulChange
            | Reason::ProducerFenced
            | Reason::ProducerForgotten
            | Reason::NumberPassed
            | Reason::NotLast
            | Reason::NotTheProducer
            | Reason::StreamNotActive
            | Reason::LimitExceeded
            | Reason::ShardClosed
            | Reason::WrongRange
            | Reason::IteratorExpired
            | Reason::NextTokenExpired
            | Reason::Unsupported
            | Reason::ConsumerExists
            | Reason::Subscribed
            | Reason::Unauthenticated
            | Reason::PermissionDenied => ErrorKind::Refused,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.not_done {
            f.write_str("it may or may not have been done: ")?;
        }
        f.write_str(&self.0.message)
    }
}

impl StdError for Error {
    /// What the network or a node reported.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}
