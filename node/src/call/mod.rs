//! What the functions of `service/` take and return, and why they fail: domain types only.
//!
//! Invariant: a caller never needs an error's text to decide what to do, and never sees an API's message.

mod contents;
mod copies;
mod error;
mod extents;
mod fetch;
mod groups;
mod health;
mod keyed;
mod records;
mod report;
mod resources;
mod slices;
mod storage;
mod streams;
mod tables;
mod zone;

use braid_env::time::Instant;

pub use contents::{Reader, ReaderAt, ReaderLag, ReaderPlace, ShardContents, StreamContents};
pub use copies::{BackupStatus, CatalogCopy, LogCopy, LogRequest};
pub use error::{Certainty, Error, Reason, status_name};
pub use extents::{BalancerView, ExtentCall, ExtentReply, MirrorPart, Transit};
pub use fetch::{Fetch, Fetched, Tip, Tips, Watch};
pub use groups::{Described, GroupCall, GroupName, GroupReply, Heartbeat, HeldLease, Leases, Metadata};
pub use health::{Check, FailedCheck};
pub use keyed::{HomeView, SlotCall, SlotReply};
pub use records::{Begun, Child, Event, Events, Numbers, OpenedProducer, Poll, PutOptions, Read, Subscribe, Verdict};
pub use report::{
    FailedReplica, GroupReport, LoadReport, Measured, NodeDetails, NodeReport, ReplicaReport, ShardLoads, SplitAdvice,
};

pub use resources::{CoordinatorCall, CoordinatorReply, WorkerReport, resource_kind};
pub use slices::{Run, Slice, SlicesAppended};
pub use storage::{GroupStorage, StorageView};
pub use streams::{Carried, Freshness, NewStream, StreamChange};
pub use tables::{TableCall, TableReply, TableResult};
pub use zone::{Delivered, Omission, Omitted};

use crate::access::Principal;
use crate::memory::{Memory, Unread};

/// Who makes a call, where it came from, its deadline, and what its answer holds. Every function takes one.
#[derive(Clone, Debug)]
pub struct Call {
    pub principal: Principal,
    pub origin: Origin,
    pub deadline: Instant,
    /// The memory of the answer's records, until the caller has read them.
    pub unread: Unread,
}

/// Where a call came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// From a client: this node may forward it, once.
    Client,
    /// From another node, which took this one for the leader: this node does not forward it again.
    Peer,
    /// Like `Peer`, from a node that reads the records in its own zone.
    OtherZone(Omission),
}

impl Call {
    /// A call that this node makes on its own behalf.
    pub fn of_node(deadline: Instant) -> Call {
        Call { principal: Principal::NODE, origin: Origin::Client, deadline, unread: Unread::default() }
    }

    /// Counts `bytes` of the answer against the node's memory, until the caller has read them.
    pub fn hold(&self, memory: &Memory, bytes: u64) -> Result<(), Error> {
        self.unread.hold(memory.answers.hold(bytes).ok_or_else(Error::unread)?);
        Ok(())
    }

    /// Whether its deadline has passed.
    pub fn is_late(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Whether another node forwarded the call.
    pub fn is_forwarded(&self) -> bool {
        self.origin != Origin::Client
    }
}
