//! Why a call, or one record of it, was not served.
//!
//! Invariant: everything that a caller needs for a decision is in fields: whether the work may have been done anyway,
//! whether another node or another shard would do it, and when to try again. The text is for people; an API may replace
//! it with its own words.

use std::time::Duration;

use braid_probe::{Mark, reachable};
use braid_stream::catalog::{
    AccessError, AttributeError, CatalogError, DocumentError, GroupError, NodeError, ReshardError, ResourceError,
    ShardCountError, StreamError, StreamStatus, TopologyError,
};
use braid_stream::consumer_group::ConsumerGroupRefused;
use braid_stream::group::Refused;
use braid_stream::ids::{GroupId, ShardId};
use braid_stream::iterator::TokenError;
use braid_stream::producer::ProducerRefused;
use braid_stream::record::RequestError;
use braid_stream::scale::ScaleError;
use braid_stream::sequence::SequenceNumber;
use braid_stream::throttle::{Limit, Throttled};

use crate::access::{KeyRefused, SubjectThrottled};
use crate::read::ReadError;
use crate::replication::ProposeError;
use crate::routing::RouteError;
use crate::sealing::SealError;
use crate::tier::ObjectError;

/// When to try again during an election or a hand-over. These take about a second.
const ELECTION_RETRY: Duration = Duration::from_millis(100);

/// When to try again if other clients have to read their answers first.
const UNREAD_RETRY: Duration = Duration::from_millis(200);

/// When to try again on a full disk. The next trim may free some space.
const SPACE_RETRY: Duration = Duration::from_secs(5);

/// Why a call failed, as far as is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub reason: Reason,
    /// Whether the work may have been done anyway.
    pub certainty: Certainty,
    /// How long until the same call can succeed; `None`: it never will.
    pub retry_after: Option<Duration>,
    /// The argument at fault, such as `records[3].partition_key`; empty if there is none.
    pub field: String,
    /// The group concerned.
    pub group: Option<GroupId>,
    /// For people: what was wrong, and what is allowed.
    pub message: String,
}

/// Whether the requested work was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// It was not done, and never will be.
    NotDone,
    /// It may have been done, or may still be done.
    Unknown,
}

/// The cause of an error. Shards are given by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// An argument is malformed or out of its limits.
    Invalid,
    /// The call has too many records, or they are too large.
    Records(RequestError),
    /// The sequence number where reading should begin does not belong to the shard.
    WrongNumber,
    /// Not possible in the current state: the text says what has to change.
    NotPossible,
    /// No stream has this name.
    StreamNotFound,
    /// A stream with this name exists already.
    StreamExists,
    /// The stream is being created, changed or deleted.
    StreamNotActive(StreamStatus),
    /// The stream has no such shard.
    ShardNotFound(Option<u32>),
    /// The stream had this shard, but all of its records are past retention.
    ShardForgotten(Option<u32>),
    /// The shard was split or merged.
    ShardClosed(Option<u32>),
    /// The hash key is not in the shard's range, or the shard or slot has just left the group: the route is outdated.
    WrongRange,
    /// The stream has no such consumer.
    ConsumerNotFound,
    /// The stream has this consumer already.
    ConsumerExists,
    /// There is no policy to delete.
    PolicyNotFound,
    /// There is no such user, role or access key.
    UserNotFound,
    /// The stream is encrypted, and the node can't use its key.
    NoStreamKey,
    /// The consumer subscribed to the shard a moment ago.
    Subscribed,
    /// A newer process has joined the consumer group under this member's name.
    MemberFenced,
    /// The member no longer holds the shard under this epoch.
    LeaseLost,
    /// No resource of this kind has this name.
    ResourceNotFound,
    /// A resource of this kind already has this name.
    ResourceExists,
    /// The resource has another version than the update was for. Nothing was changed.
    VersionConflict,
    /// A resource uses the stream. Delete the resource first.
    StreamInUse,
    /// The stream is protected from deletion.
    DeletionProtected,
    /// The change would harm stored state, and the caller has asked for a refusal.
    HarmfulChange,
    /// Another run of the producer was opened since.
    ProducerFenced,
    /// The producer was silent for so long that its numbers are forgotten.
    ProducerForgotten,
    /// The stream takes records from another producer only.
    NotTheProducer,
    /// The producer has already stored a higher number for the record's key.
    NumberPassed,
    /// The records were for the place after another record than the shard's last one, which is this. It is the shard's
    /// beginning if there is none.
    NotLast(Option<SequenceNumber>),
    /// The iterator was not issued by this cluster, or it was altered.
    IteratorInvalid,
    /// The iterator is older than five minutes.
    IteratorExpired,
    /// The page token was not issued by this cluster, or it was issued for another call.
    PageTokenInvalid,
    /// The page token is older than five minutes.
    PageTokenExpired,
    /// The call exceeds a limit of the stream, the node or the cluster.
    LimitExceeded,
    /// One of the shard's rate limits is used up.
    Throttled {
        limit: Limit,
        /// How much of one second's allowance is used, in percent.
        used_percent: u32,
    },
    /// The node has too much work queued.
    Overloaded,
    /// The node's disk has no space for records.
    DiskFull,
    /// The node already serves as many calls at once as it may, or holds as many bytes for them.
    Full,
    /// An earlier record of the same shard in this call was refused, and the order must be kept.
    PredecessorRefused,
    /// The node that was asked does not lead the group. Contains the address where the leader serves clients, if known.
    NotLeader(Option<String>),
    /// The group has no leader at the moment.
    NoLeader,
    /// The replica or the node is stopping, or the node has left the cluster.
    Stopping,
    /// There is no such group.
    GroupNotFound,
    /// There is no such node, or it has no replica of the group.
    NodeNotFound,
    /// Stored bytes fail their checksum.
    Damaged,
    /// There is no such call, or clients may not make it.
    Unsupported,
    /// The caller has not proved who it is.
    Unauthenticated,
    /// The caller may not do this.
    Denied,
    /// The answer was lost.
    Lost,
    /// The call's deadline has passed.
    Late,
    /// A bug of ours.
    Internal,
}

impl Error {
    /// A final error: the work was certainly not done, and a retry would not help.
    pub fn new(reason: Reason, message: impl Into<String>) -> Error {
        let (field, group) = (String::new(), None);
        Error { reason, certainty: Certainty::NotDone, retry_after: None, field, group, message: message.into() }
    }

    /// An argument is malformed or out of its limits.
    pub fn invalid(field: impl Into<String>, why: impl std::fmt::Display) -> Error {
        let field = field.into();
        let message = format!("{field}: {why}");
        Error::new(Reason::Invalid, message).of_field(field)
    }

    /// The work may have been done, or may still be done.
    pub fn unknown(reason: Reason, message: impl Into<String>) -> Error {
        Error { certainty: Certainty::Unknown, retry_after: Some(Duration::ZERO), ..Error::new(reason, message) }
    }

    /// The answer was lost: the work may have been done.
    pub fn lost(why: impl std::fmt::Display) -> Error {
        Error::unknown(Reason::Lost, format!("outcome unknown: {why}"))
    }

    /// This node does not lead `group`. `leader` is the address where the leader serves clients, if known.
    pub fn not_leader(group: GroupId, leader: Option<String>) -> Error {
        reachable!(Mark::NotLeaderRefusal);
        let (text, after) = match &leader {
            Some(address) => (format!("Raft group {group} is led by the node at {address}"), Duration::ZERO),
            None => (format!("this node does not lead Raft group {group}"), ELECTION_RETRY),
        };
        Error::new(Reason::NotLeader(leader), text).of_group(group).retry(after)
    }

    /// Refuses a peer that has left the cluster. The peer relays this error to its clients. It is retryable, so they try another node.
    pub fn departed(why: impl std::fmt::Display) -> Error {
        Error::new(Reason::Stopping, why.to_string()).retry(ELECTION_RETRY)
    }

    /// Converts a failed proposal to `group`. `leader` is the address where the leader serves clients, if known.
    pub fn of_proposal(group: GroupId, error: ProposeError, leader: Option<String>) -> Error {
        match error {
            ProposeError::NotLeader { .. } => Error::not_leader(group, leader),
            ProposeError::Overloaded { retry_after_ms } => {
                let text = format!("the node has more work than it takes on: try again in {retry_after_ms} ms");
                Error::new(Reason::Overloaded, text).retry(Duration::from_millis(retry_after_ms))
            }
            ProposeError::Unknown { why } => Error::lost(why),
            ProposeError::Stopped { why } => Error::new(Reason::Stopping, why).retry(ELECTION_RETRY),
        }
    }

    /// Converts a failed read in `group`. `leader` is the address where the leader serves clients, if known.
    pub fn of_read(group: GroupId, error: &ReadError, leader: Option<String>) -> Error {
        let text = error.to_string();
        match error {
            ReadError::NotLeader { .. } => Error::not_leader(group, leader),
            ReadError::NoSuchShard(_) => catalog_behind(&text),
            ReadError::NoRoom => Error::unread(),
            ReadError::WrongSequence(_) => Error::new(Reason::WrongNumber, text),
            ReadError::Damaged { .. } | ReadError::Lost { .. } => Error::new(Reason::Damaged, text).of_group(group),
            ReadError::Former { group, is_corrupt: true, .. } => Error::new(Reason::Damaged, text).of_group(*group),
            // Not `NoLeader`: this group has one, and callers would look for another.
            ReadError::Former { .. } => Error::new(Reason::Overloaded, text).retry(ELECTION_RETRY),
            ReadError::Object(error) => error.clone().into(),
            ReadError::Sealed { .. } => Error::new(Reason::NoStreamKey, text),
            ReadError::Stopped { .. } => Error::new(Reason::Stopping, text).retry(ELECTION_RETRY),
        }
    }

    /// The node holds as many records for clients that don't read them as it may.
    pub fn unread() -> Error {
        Error::new(Reason::Full, format!("{}; try again", ReadError::NoRoom)).retry(UNREAD_RETRY)
    }

    /// The node's disk has no space for records.
    pub fn disk_full(why: String) -> Error {
        Error::new(Reason::DiskFull, why).retry(SPACE_RETRY)
    }

    /// An earlier record for the shard was refused, and the order must be kept.
    pub fn predecessor_refused(shard: ShardId) -> Error {
        let text = format!("an earlier record for {} in this call was refused, and keep_order is set", shard.name());
        Error::new(Reason::PredecessorRefused, text).retry(Duration::ZERO)
    }

    /// A record belongs to a shard that its call excludes.
    pub fn shard_not_listed(shard: ShardId) -> Error {
        let text = format!(
            "the record belongs to {}, and only_shards does not list that shard with its current hash key range",
            shard.name()
        );
        Error::new(Reason::WrongRange, text).retry(ELECTION_RETRY)
    }

    /// Says that the same call can succeed after this time.
    pub fn retry(self, after: Duration) -> Error {
        Error { retry_after: Some(after), ..self }
    }

    /// For the failure of a read that prepares a change.
    pub fn not_done(self) -> Error {
        Error { certainty: Certainty::NotDone, ..self }
    }

    /// Names the argument at fault.
    pub fn of_field(self, field: impl Into<String>) -> Error {
        Error { field: field.into(), ..self }
    }

    /// The message, for an API that has another name for the argument at fault.
    pub fn without_field(&self) -> &str {
        self.message.strip_prefix(&format!("{}: ", self.field)).unwrap_or(&self.message)
    }

    /// Names the group concerned.
    pub fn of_group(self, group: GroupId) -> Error {
        Error { group: Some(group), ..self }
    }

    /// Whether certainly nothing was done, and another node may be able to do it.
    pub fn is_elsewhere(&self) -> bool {
        matches!(self.reason, Reason::NotLeader(_) | Reason::NoLeader) && self.certainty == Certainty::NotDone
    }

    /// Whether certainly nothing was done, and another shard or group has the hash key by now.
    pub fn has_moved(&self) -> bool {
        matches!(self.reason, Reason::ShardClosed(_) | Reason::WrongRange) && self.certainty == Certainty::NotDone
    }

    /// The address where the leader serves clients, if the node that was asked knew it.
    pub fn leader(&self) -> Option<&str> {
        match &self.reason {
            Reason::NotLeader(leader) => leader.as_deref(),
            _ => None,
        }
    }
}

/// The error for a shard that this node's catalog has, but its group does not. The catalog is a moment behind: the
/// stream was deleted, or the shard forgotten or moved. There may even be a new stream with the same name. So the answer is not
/// "not found" but "try again": by then the node knows for certain.
fn catalog_behind(text: &str) -> Error {
    Error::new(Reason::NoLeader, format!("{text}, and this node's catalog is behind")).retry(ELECTION_RETRY)
}

/// The text doesn't say whether the key's id is known.
impl From<KeyRefused> for Error {
    fn from(refused: KeyRefused) -> Error {
        match refused {
            KeyRefused::Unknown => Error::new(Reason::Unauthenticated, "the access key is not valid"),
            KeyRefused::Expired => Error::new(Reason::Unauthenticated, "the access key has expired"),
            // Another node may know whether the key still exists.
            KeyRefused::Unconfirmed => {
                let why =
                    "this node has not reached the catalog's leader for too long to trust its copy of the access keys";
                Error::new(Reason::NoLeader, why).retry(ELECTION_RETRY)
            }
            KeyRefused::Guessed(wait) => {
                let why = "too many wrong secrets for this access key came from this address";
                Error::new(Reason::LimitExceeded, why).retry(wait)
            }
        }
    }
}

impl From<RouteError> for Error {
    fn from(error: RouteError) -> Error {
        match error {
            RouteError::NotReady => {
                Error::new(Reason::NoLeader, "this node has not joined its cluster yet").retry(ELECTION_RETRY)
            }
            RouteError::NoStream(name) => Error::new(Reason::StreamNotFound, format!("there is no stream {name}")),
            RouteError::NotServing(name, status) => {
                let text = format!("stream {name} is {}", status_name(status));
                let it = Error::new(Reason::StreamNotActive(status), text);
                if status == StreamStatus::Deleting { it } else { it.retry(ELECTION_RETRY) }
            }
            RouteError::NoShard(shard) => {
                Error::new(Reason::ShardNotFound(None), format!("there is no {}", shard.name()))
            }
            RouteError::NoLeader(group) => {
                let text = format!("Raft group {group} has no leader at the moment");
                Error::new(Reason::NoLeader, text).retry(ELECTION_RETRY).of_group(group)
            }
            RouteError::NoQuorum(group) => {
                let text = format!(
                    "this node reaches no quorum of Raft group {group}: the other nodes are down, or cut off from it"
                );
                Error::new(Reason::NoLeader, text).retry(ELECTION_RETRY).of_group(group)
            }
            RouteError::NotHere { group, leader } => Error::not_leader(group, leader),
        }
    }
}

impl From<ObjectError> for Error {
    fn from(error: ObjectError) -> Error {
        match error {
            ObjectError::Unavailable(_) => Error::new(Reason::Overloaded, error.to_string()).retry(UNREAD_RETRY),
            ObjectError::Lost { .. } => Error::new(Reason::Damaged, error.to_string()),
        }
    }
}

impl From<SealError> for Error {
    fn from(error: SealError) -> Error {
        match error {
            SealError::Behind => catalog_behind(&error.to_string()),
            SealError::NoClusterKey | SealError::Forged => Error::new(Reason::NoStreamKey, error.to_string()),
        }
    }
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Error {
        let text = refused.to_string();
        match refused {
            Refused::NoSuchShard { .. } => catalog_behind(&text),
            Refused::Closed { .. } => Error::new(Reason::ShardClosed(None), text).retry(ELECTION_RETRY),
            Refused::WrongRange { .. } => Error::new(Reason::WrongRange, text).retry(ELECTION_RETRY),
            Refused::Moved { from, .. } => Error::new(Reason::WrongRange, text).of_group(from).retry(ELECTION_RETRY),
            Refused::NotNext { last, .. } => Error::new(Reason::NotLast(Some(last)), text),
            Refused::Producer(refused) => refused.into(),
            Refused::Mirror(_) => Error::new(Reason::NotPossible, text),
        }
    }
}

impl From<ProducerRefused> for Error {
    fn from(refused: ProducerRefused) -> Error {
        let text = refused.to_string();
        match refused {
            ProducerRefused::Fenced { .. } => Error::new(Reason::ProducerFenced, text),
            ProducerRefused::Forgotten { .. } => Error::new(Reason::ProducerForgotten, text),
            ProducerRefused::NotTheOnly { .. } | ProducerRefused::Mirror => Error::new(Reason::NotTheProducer, text),
            ProducerRefused::TooMany { .. } | ProducerRefused::ShareUsed { .. } => {
                Error::new(Reason::LimitExceeded, text)
            }
            // An earlier call may have stored the record.
            ProducerRefused::Repeated { .. } => {
                Error { retry_after: None, ..Error::unknown(Reason::NumberPassed, text) }
            }
        }
    }
}

impl From<ConsumerGroupRefused> for Error {
    fn from(refused: ConsumerGroupRefused) -> Error {
        let reason = match refused {
            ConsumerGroupRefused::NoSuchGroup { .. } => Reason::ConsumerNotFound,
            ConsumerGroupRefused::TooMany { .. }
            | ConsumerGroupRefused::TooManyMembers { .. }
            | ConsumerGroupRefused::TooMuchMetadata { .. } => Reason::LimitExceeded,
            ConsumerGroupRefused::Fenced { .. } => Reason::MemberFenced,
            ConsumerGroupRefused::LeaseLost { .. } => Reason::LeaseLost,
            ConsumerGroupRefused::Finished { .. } | ConsumerGroupRefused::StaleCommit { .. } => Reason::NotPossible,
        };
        Error::new(reason, refused.to_string())
    }
}

impl From<Throttled> for Error {
    fn from(it: Throttled) -> Error {
        let used_percent = u32::try_from(it.used_percent).unwrap_or(u32::MAX);
        let reason = Reason::Throttled { limit: it.limit, used_percent };
        Error::new(reason, it.to_string()).retry(Duration::from_millis(it.retry_after_ms))
    }
}

impl From<SubjectThrottled> for Error {
    fn from(SubjectThrottled { limit, per_s, used_percent, wait }: SubjectThrottled) -> Error {
        let what = match limit {
            Limit::BytesIn | Limit::BytesOut => "bytes",
            Limit::RecordsIn => "records",
            Limit::CallsOut => "calls",
        };
        let wait_ms = wait.as_micros().div_ceil(1_000) as u64;
        let why = format!("the role allows each subject {per_s} {what} per second: try again in {wait_ms} ms");
        let reason = Reason::Throttled { limit, used_percent: u32::try_from(used_percent).unwrap_or(u32::MAX) };
        Error::new(reason, why).retry(Duration::from_millis(wait_ms))
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Error {
        let (field, why) = match &error {
            RequestError::Record { nth, error } => (format!("records[{nth}].data"), error.to_string()),
            RequestError::Count { .. } | RequestError::Bytes { .. } => ("records".to_string(), error.to_string()),
        };
        Error { reason: Reason::Records(error), ..Error::invalid(field, why) }
    }
}

impl From<TokenError> for Error {
    fn from(error: TokenError) -> Error {
        let text = error.to_string();
        match error {
            TokenError::Expired { .. } => Error::new(Reason::IteratorExpired, text),
            TokenError::WrongStream { .. } => Error::new(Reason::StreamNotFound, text),
            TokenError::Malformed { .. }
            | TokenError::UnknownVersion { .. }
            | TokenError::Forged
            | TokenError::WrongShard { .. } => Error::new(Reason::IteratorInvalid, text).of_field("shard_iterator"),
        }
    }
}

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Error {
        let text = error.to_string();
        match error {
            CatalogError::NotInitialised => Error::new(Reason::NoLeader, text).retry(ELECTION_RETRY),
            CatalogError::Stream(it) => of_stream(it, text),
            CatalogError::Attribute(it) => Error::new(of_attribute(&it), text),
            CatalogError::Access(it) => Error::new(of_access(&it), text),
            CatalogError::Document(refused) => refused.into(),
            CatalogError::Resource(refused) => refused.into(),
            CatalogError::Group(GroupError::TooMany) => Error::new(Reason::LimitExceeded, text),
            CatalogError::Node(NodeError::Unknown { .. }) => Error::new(Reason::NodeNotFound, text),
            CatalogError::Topology(
                TopologyError::ShardsMoving | TopologyError::SlotsMoving | TopologyError::ShardElsewhere { .. },
            ) => Error::new(Reason::NotPossible, text).retry(ELECTION_RETRY),
            CatalogError::Topology(TopologyError::NoSuchGroup(_)) => Error::new(Reason::GroupNotFound, text),
            CatalogError::Node(_)
            | CatalogError::Level(_)
            | CatalogError::Topology(_)
            | CatalogError::Mirror(_)
            | CatalogError::Replication(_) => Error::new(Reason::NotPossible, text),
            CatalogError::Init(_) | CatalogError::Group(_) => Error::new(Reason::Internal, text),
        }
    }
}

impl From<DocumentError> for Error {
    fn from(error: DocumentError) -> Error {
        let reason = match error {
            DocumentError::NotFound(_) => Reason::ResourceNotFound,
            DocumentError::Conflict(_) => Reason::VersionConflict,
            DocumentError::TooLarge(..) => Reason::Invalid,
            DocumentError::Full(_) => Reason::LimitExceeded,
        };
        Error::new(reason, error.to_string())
    }
}

impl From<ResourceError> for Error {
    fn from(error: ResourceError) -> Error {
        let reason = match error {
            ResourceError::NotFound(_) => Reason::ResourceNotFound,
            ResourceError::Exists(_) => Reason::ResourceExists,
            ResourceError::VersionConflict { .. } => Reason::VersionConflict,
            ResourceError::Name(_) | ResourceError::TooLarge { .. } | ResourceError::OtherNamespace { .. } => {
                Reason::Invalid
            }
            ResourceError::TooMany => Reason::LimitExceeded,
            ResourceError::StreamExists { .. } => Reason::StreamExists,
            ResourceError::StreamInUse { .. } => Reason::StreamInUse,
        };
        Error::new(reason, error.to_string())
    }
}

fn of_stream(error: StreamError, text: String) -> Error {
    let invalid = |field: &str| Error::new(Reason::Invalid, text.clone()).of_field(field);
    let refused = |reason| Error::new(reason, text.clone());
    match error {
        StreamError::Exists { .. } => refused(Reason::StreamExists),
        StreamError::Mirror { .. } => refused(Reason::NotPossible),
        StreamError::NoSuchName { .. } | StreamError::NoSuchStream { .. } => refused(Reason::StreamNotFound),
        StreamError::Status { status, .. } => refused(Reason::StreamNotActive(status)).retry(ELECTION_RETRY),
        StreamError::Protected { .. } => refused(Reason::DeletionProtected),
        StreamError::Shards { .. } => invalid("shard_count"),
        StreamError::LocalRetention { .. } => invalid("local_retention_ms"),
        StreamError::Retention { .. } => invalid("retention_ms"),
        StreamError::Limit(error) => invalid(match error.limit {
            "record_bytes_max" => "max_record_bytes",
            limit => limit,
        }),
        StreamError::Reshard(it) => match it {
            ReshardError::NoSuchShard { shard } => refused(Reason::ShardNotFound(Some(shard.index))),
            ReshardError::Closed { shard } => refused(Reason::ShardClosed(Some(shard.index))),
            ReshardError::SplitKey { .. } => invalid("new_starting_hash_key"),
            ReshardError::NotAdjacent { .. } | ReshardError::Twice { .. } => invalid("adjacent_shard_to_merge"),
            ReshardError::Exhausted { .. } => refused(Reason::LimitExceeded),
            ReshardError::Nothing | ReshardError::NoSuchStep { .. } => refused(Reason::Internal),
        },
        StreamError::ShardCount(it) => of_shard_count(&it, text),
        StreamError::Forget(_) => refused(Reason::Internal),
        StreamError::NoGroups => refused(Reason::NoLeader).retry(Duration::from_secs(1)),
        StreamError::TooMany | StreamError::Quota { .. } => refused(Reason::LimitExceeded),
    }
}

fn of_shard_count(error: &ShardCountError, text: String) -> Error {
    let field = if matches!(error, ShardCountError::Bounds(_)) { "autoscale" } else { "target_shard_count" };
    let reason = match error {
        ShardCountError::Bounds(_) | ShardCountError::Plan(ScaleError::Count { .. } | ScaleError::Narrow { .. }) => {
            Reason::Invalid
        }
        ShardCountError::Plan(ScaleError::Room { .. })
        | ShardCountError::Factor { .. }
        | ShardCountError::Calls { .. } => Reason::LimitExceeded,
        ShardCountError::Plan(ScaleError::NotTiled { .. }) => Reason::Internal,
    };
    let it = Error::new(reason, text).of_field(field);
    match error {
        ShardCountError::Calls { retry_after_ms } => it.retry(Duration::from_millis(*retry_after_ms)),
        _ => it,
    }
}

fn of_attribute(error: &AttributeError) -> Reason {
    match error {
        AttributeError::TooMany { .. } => Reason::LimitExceeded,
        AttributeError::TooLong { .. }
        | AttributeError::Encrypted
        | AttributeError::NotOnDemand
        | AttributeError::ReservedProducer => Reason::Invalid,
        AttributeError::NoSuchConsumer { .. } => Reason::ConsumerNotFound,
        AttributeError::ConsumerExists { .. } => Reason::ConsumerExists,
        AttributeError::NoPolicy => Reason::PolicyNotFound,
    }
}

fn of_access(error: &AccessError) -> Reason {
    match error {
        AccessError::Name { .. } | AccessError::PolicyTooLong | AccessError::Length { .. } | AccessError::NoRate => {
            Reason::Invalid
        }
        AccessError::NoSuchUser { .. } | AccessError::NoSuchRole { .. } | AccessError::NoSuchKey => {
            Reason::UserNotFound
        }
        AccessError::KeyId => Reason::Internal,
        AccessError::TooMany { .. } => Reason::LimitExceeded,
    }
}

/// A status's name for operators and SDKs.
pub fn status_name(status: StreamStatus) -> &'static str {
    match status {
        StreamStatus::Creating => "CREATING",
        StreamStatus::Active => "ACTIVE",
        StreamStatus::Updating => "UPDATING",
        StreamStatus::Deleting => "DELETING",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_certain_is_not_done() {
        assert_eq!(Error::lost("the leader was lost").certainty, Certainty::Unknown);
        let refused = Error::not_leader(GroupId(3), Some("b:1".into()));
        assert_eq!((refused.certainty, refused.leader()), (Certainty::NotDone, Some("b:1")));
        assert!(refused.is_elsewhere() && !Error::unknown(Reason::NoLeader, "").is_elsewhere());
    }
}
