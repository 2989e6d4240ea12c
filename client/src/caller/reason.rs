//! Why a node refuses a request.

use std::fmt;

use braid_proto::v1::ErrorReason;

/// Generates [`Reason`] and both of its conversions from one list, so that none of them can miss a reason.
macro_rules! reasons {
    ($($(#[$doc:meta])* $reason:ident,)*) => {
        /// Why a node refuses a call or a record.
        #[derive(Copy, Clone, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[$doc])* $reason,)*
        }

        impl Reason {
            pub(crate) fn of(wire: ErrorReason) -> Reason {
                match wire {
                    $(ErrorReason::$reason => Reason::$reason,)*
                }
            }

            /// Its name in `braid.proto`, such as `ERROR_REASON_THROTTLED`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Reason::$reason => ErrorReason::$reason.as_str_name(),)*
                }
            }
        }
    };
}

reasons! {
    /// Unset, or a reason newer than this client.
    Unspecified,
    /// A part of the request is malformed or out of bounds. A retry fails again.
    InvalidArgument,
    /// No stream has this name.
    StreamNotFound,
    /// The stream has no shard of this id.
    ShardNotFound,
    /// A stream already has this name.
    StreamExists,
    /// The stream's current status does not allow this.
    StreamNotActive,
    /// A limit is reached: streams of the cluster, shards of a stream, or subscribers of a node.
    LimitExceeded,
    /// One of the shard's rates is used up.
    Throttled,
    /// The node is overloaded.
    Overloaded,
    /// The shard was closed by a split or merge.
    ShardClosed,
    /// The hash key is not in the shard's range.
    WrongRange,
    /// The iterator is older than five minutes.
    IteratorExpired,
    /// This cluster did not make the iterator, or someone altered it.
    IteratorInvalid,
    /// The page token is older than five minutes.
    NextTokenExpired,
    /// This cluster did not make the page token, or it belongs to another call.
    NextTokenInvalid,
    /// This node does not lead the group.
    NotLeader,
    /// The group has no leader at the moment (an election is in progress).
    NoLeader,
    /// The request may or may not have been carried out.
    OutcomeUnknown,
    /// The node is shutting down.
    NodeStopping,
    /// No such group.
    GroupNotFound,
    /// No such node, or it has no replica of the group.
    NodeNotFound,
    /// Stored bytes fail their checksum on this node. Another replica may have them undamaged.
    Damaged,
    /// This node does not support the call.
    Unsupported,
    /// A bug in the node.
    Internal,
    /// An earlier record of the same shard was refused; nothing is wrong with this one.
    PredecessorRefused,
    /// The stream had this shard, but all its records are past retention and the shard is removed.
    ShardForgotten,
    /// The stream has no consumer of this name.
    ConsumerNotFound,
    /// The stream already has a consumer of this name.
    ConsumerExists,
    /// There is no policy to remove.
    PolicyNotFound,
    /// The consumer subscribed to this shard less than 5 seconds ago.
    Subscribed,
    /// The node's disk is nearly full. An operator has to free some space.
    DiskFull,
    /// The node asks for an access key, and the client has none, or a wrong one.
    Unauthenticated,
    /// The access key's user may not do this.
    PermissionDenied,
    /// There is no such user, or no such access key.
    UserNotFound,
    /// The stream is encrypted, and the node can't use its key.
    NoStreamKey,
    /// Another run of the producer was opened since.
    ProducerFenced,
    /// The producer has stored nothing for at least 24 hours, and its numbers are forgotten.
    ProducerForgotten,
    /// The producer has already stored a higher number for the record's key.
    NumberPassed,
    /// The shard has another last record than the append was for.
    NotLast,
    /// The stream takes records from another producer only.
    NotTheProducer,
    /// A newer process has joined the consumer group under this member's name.
    MemberFenced,
    /// The member no longer holds the shard's lease.
    LeaseLost,
    /// No resource of this kind has this name.
    ResourceNotFound,
    /// A resource of this kind already has this name.
    ResourceExists,
    /// The resource has another version than the update was for. Nothing was changed.
    VersionConflict,
    /// A resource uses the stream. Delete the resource first.
    StreamInUse,
    /// The change would harm stored state, and the caller has set `refuse_harm`. Nothing was changed.
    HarmfulChange,
    /// The stream is protected from deletion: see [`Client::set_deletion_protection`](crate::Client::set_deletion_protection).
    DeletionProtected,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
