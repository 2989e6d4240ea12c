//! What clients saw: one list of events, in the order in which they happened.
//!
//! ```text
//!  workload tasks ──▶ Recorder (append only, shared) ──▶ History (digested once) ──▶ checkers
//! ```
//!
//! Invariant: an outcome here is never better than what the client knew. If the answer did not come, came too late or
//! was uncertain, the outcome is [`Outcome::Unknown`]. A missing return event means the same.
//!
//! Times are virtual nanoseconds since the run began, on the run's own clock and not on any client's. This file judges
//! nothing; `checkers` does.

mod digest;
mod lease;
mod shard;
mod sorted;
pub mod story;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use braid_proto::v1::ErrorReason as Reason;
pub use braid_stream::{HashKey, HashRange, IteratorKind, SequenceNumber};
pub use lease::{CommitId, LeaseEvent};

pub use crate::payload::{Corrupt, Payload};
pub use shard::{Ack, ShardKey, ShardView};
pub use sorted::{
    AdminOp, Appearance, Attempt, Denial, FinalPass, History, Life, PageRead, Place, Put, Read, ReadKind, RefusedRead,
    Value,
};

/// Virtual nanoseconds since the run began.
pub type Ns = u64;

/// One call of a client, from its invocation to its last event.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OpId(pub u64);

/// A client: one task, or several that share a library object.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientId(pub u32);

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "op {}", self.0)
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {}", self.0)
    }
}

/// How the client reached the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Via {
    /// A raw call to the node at this address.
    Node(Arc<str>),
    /// Through the client library, which chooses nodes itself.
    Library,
}

/// When an event was recorded. Moments are ordered as their events, even within a nanosecond: a client's next action is
/// later than its previous one.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct At {
    pub ns: Ns,
    /// The event's position in the list.
    pub nth: u64,
}

impl At {
    /// Later than every event.
    pub const NEVER: At = At { ns: Ns::MAX, nth: u64::MAX };
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            At::NEVER => f.write_str("never"),
            At { ns, .. } => write!(f, "{}.{:06} s", ns / 1_000_000_000, ns / 1_000 % 1_000_000),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Event {
    pub at: At,
    pub what: What,
}

#[derive(Clone, Debug)]
pub enum What {
    Invoked {
        op: OpId,
        client: ClientId,
        via: Via,
        call: Call,
    },
    /// The last event of a call, except for calls that return [`Returned::Begun`].
    Returned {
        op: OpId,
        with: Returned,
    },
    /// Records that arrived on a subscription, or a consumer's records of one shard.
    Received {
        op: OpId,
        shard: Arc<str>,
        page: Arc<Page>,
    },
    Note(Note),
}

/// What a client asked for.
#[derive(Clone, Debug)]
pub enum Call {
    Put(Arc<PutCall>),
    /// GetShardIterator.
    Iterator {
        stream: Arc<str>,
        shard: Arc<str>,
        kind: IteratorKind,
    },
    /// GetRecords, with the iterator from the last page of `iterator`'s chain, or with `iterator` itself.
    Records {
        iterator: OpId,
        /// 0 means the maximum.
        limit: u32,
    },
    /// SubscribeToShard.
    Subscribe {
        stream: Arc<str>,
        shard: Arc<str>,
        kind: IteratorKind,
    },
    /// The library's consumer, which reads all shards of a stream.
    Consume {
        stream: Arc<str>,
        kind: IteratorKind,
    },
    Admin(Admin),
}

/// Records sent together: a PutRecord, a PutRecords, or one put of the library's producer.
#[derive(Clone, Debug)]
pub struct PutCall {
    pub stream: Arc<str>,
    pub records: Vec<Sent>,
    pub order: Order,
    pub delivery: Delivery,
}

/// How often each record of a call may be stored.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// Once at most: the call sends it once.
    AtMostOnce,
    /// Several times: the call may send it again.
    AtLeastOnce,
    /// Once in all, together with all other calls that send the same value: its producer numbers it.
    ExactlyOnce,
}

/// The order that the sender may expect, in addition to the order in time.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Order {
    /// None.
    Free,
    /// Records of one shard keep the order of the call.
    InCall,
    /// As `InCall`, and every record after a refused one is refused, too.
    Kept,
    /// Records of one key keep the order of this pipeline's calls, even if the sender does not wait for each.
    Pipeline(u32),
}

/// A record as sent to the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sent {
    /// Unique in the run, unless a client sends the same record again.
    pub value: u64,
    pub key: Arc<str>,
    pub explicit: Option<HashKey>,
    /// Bytes of data and key; limits count these.
    pub size: u32,
    /// The client's number for this record among those of its key, from 0.
    pub n: u64,
}

impl Sent {
    /// The record's hash key, which selects its shard.
    pub fn hash(&self) -> HashKey {
        self.explicit.unwrap_or_else(|| HashKey::of_partition_key(&self.key))
    }
}

/// What a client knows about one record that it put.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Acked {
        shard: Arc<str>,
        number: SequenceNumber,
    },
    /// Certainly not appended, neither now nor later.
    Refused {
        reason: Reason,
    },
    /// It may have been appended, or may still be.
    Unknown {
        why: String,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admin {
    Create {
        stream: Arc<str>,
        shards: u32,
        retention_ms: u64,
    },
    Update {
        stream: Arc<str>,
        retention_ms: u64,
    },
    /// Give the stream a new key, or store its new records as they are.
    Encrypt {
        stream: Arc<str>,
        on: bool,
    },
    /// Let only this producer write to the stream, or everybody.
    OnlyProducer {
        stream: Arc<str>,
        producer: Option<Arc<str>>,
    },
    /// The shard is given by its name.
    Split {
        stream: Arc<str>,
        shard: Arc<str>,
        at: Option<HashKey>,
    },
    Merge {
        stream: Arc<str>,
        shard: Arc<str>,
        adjacent: Arc<str>,
    },
    /// Change the number of open shards, by halving and merging as Kinesis does, or to equal shares.
    Scale {
        stream: Arc<str>,
        shards: u32,
        halves: bool,
    },
    /// Let load decide the number of shards within these bounds; `None` keeps the current number.
    Autoscale {
        stream: Arc<str>,
        bounds: Option<(u32, u32)>,
    },
    Delete {
        stream: Arc<str>,
    },
    Describe {
        stream: Arc<str>,
    },
    ListStreams,
    ListShards {
        stream: Arc<str>,
    },
    /// The shards that were open at one moment.
    ListOpen {
        stream: Arc<str>,
        at: OpenAt,
    },
    TransferLeader {
        group: u32,
        to: u64,
    },
    /// Move a node's replicas to other nodes, or cancel that.
    Drain {
        node: u64,
        cancel: bool,
    },
    /// Add the groups that the nodes need, and spread shards and replicas.
    Rebalance,
    MoveShards {
        stream: Arc<str>,
        shards: Vec<Arc<str>>,
        to: u32,
    },
    /// Ask whether these nodes can be stopped now.
    SafeToStop {
        nodes: Vec<u64>,
    },
    ClusterStatus,
    /// Limit the open shards of an account.
    SetQuota {
        namespace: Arc<str>,
        shards: u32,
    },
    /// Ask for the feature level in force and the highest that every node supports; or put that one in force.
    Upgrade {
        finalize: bool,
    },
}

/// The moment for which open shards are listed.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum OpenAt {
    Latest,
    TrimHorizon,
    /// Milliseconds since the Unix epoch.
    Time(u64),
}

/// How a call returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Returned {
    /// A put: one outcome per record.
    Put(Arc<[Outcome]>),
    /// The iterator exists, or the subscription or consumer is open.
    Begun,
    /// GetRecords.
    Page(Arc<Page>),
    /// A subscription or a consumer ended normally.
    Ended,
    Admin(AdminDone),
    Failed(Failed),
}

/// The answer to an administrative call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminDone {
    Accepted,
    Stream(StreamFacts),
    Streams(Vec<StreamFacts>),
    Shards(Listing),
    Transferred {
        leader: u64,
        term: u64,
    },
    Status,
    /// Feature levels. `known` is 0 if some node does not report its level.
    Levels {
        in_force: u32,
        known: u32,
    },
    /// The reasons against stopping; empty if it is safe.
    StopAnswered {
        reasons: Vec<String>,
    },
}

/// A call that failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failed {
    /// The call certainly had no effect, and never will.
    pub refused: bool,
    pub reason: Reason,
    /// The shard in which a consumer of the client library could not continue.
    pub shard: Option<Arc<str>>,
    pub why: String,
}

/// A page of records, as read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    pub records: Vec<Seen>,
    pub behind_ms: u64,
    /// If the shard is closed and was read to its end: the names of the shards that follow it.
    pub ended: Option<Vec<Arc<str>>>,
    /// For subscriptions, where to continue. `None` if the shard never had a record, and for all other pages.
    pub continuation: Option<SequenceNumber>,
    /// Records that were trimmed before the consumer could read them, as counted by the library.
    pub missed: u64,
}

/// One record as read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    pub number: SequenceNumber,
    pub arrival_ms: u64,
    pub key: Arc<str>,
    /// Bytes of data and key.
    pub size: u32,
    pub payload: Result<Payload, Corrupt>,
}

impl Seen {
    /// Its offset in the shard.
    pub fn offset(&self) -> u64 {
        self.number.offset.0
    }
}

/// A stream as described or listed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamFacts {
    pub name: Arc<str>,
    pub status: Status,
    pub created_ms: u64,
    pub retention_ms: u64,
    pub open_shards: u32,
    pub encrypted: bool,
    /// Empty if there is none.
    pub only_producer: Arc<str>,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Status {
    Creating,
    Active,
    Updating,
    Deleting,
    /// A status that this file does not know.
    Odd,
}

/// A stream's shards as listed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    pub shards: Vec<ShardFacts>,
    /// Whether all shards came in one answer, so that the listing shows a single moment.
    pub at_once: bool,
}

/// A shard as listed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardFacts {
    pub name: Arc<str>,
    pub range: HashRange,
    /// Names of its parent shards.
    pub parents: Vec<Arc<str>>,
    /// Its starting sequence number.
    pub starting: SequenceNumber,
    /// Only for closed shards: no record has a higher number.
    pub ending: Option<SequenceNumber>,
    pub group: u32,
}

/// An event that is not part of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Note {
    /// An impossible answer: to which call, and what is wrong with it.
    Malformed { op: OpId, why: String },
    /// Faults have stopped. From here on, everything must serve again within the bound.
    Healed,
    /// The liveness phase tried something until it worked, or until time was up.
    Probe { what: String, since_ns: Ns, done: bool, last: String },
    /// The streams that exist at the end, according to this node.
    FinalStreams { via: Arc<str>, streams: Vec<StreamFacts> },
    /// At the end, a shard was forgotten before it was read.
    FinalForgotten { stream: Arc<str>, shard: Arc<str> },
    /// One final reading of a whole shard: its iterators, and whether it reached the tip.
    FinalRead { pass: u32, stream: Arc<str>, shard: Arc<str>, iterators: Vec<OpId>, complete: bool },
    /// A backup that began at `began_ns`: the offset after the last record of each shard, or why it is broken.
    Backup { began_ns: Ns, holds: Result<BTreeMap<ShardKey, u64>, String> },
    /// From here on, a stream's new records are stored encrypted, or maybe not.
    Encrypted { stream: Arc<str>, on: bool },
    /// From here on, a stream takes only its producer's records, or maybe everybody's.
    Kept { stream: Arc<str>, on: bool },
    /// At the end, the nodes' logs have these values in clear text.
    InClear { values: BTreeSet<u64> },
    /// A client has read the counter of a lease in a table.
    LeaseSeen { client: ClientId, began_ns: Ns, counter: u64 },
    /// A client has taken the lease, whose counter was this.
    LeaseTaken { client: ClientId, began_ns: Ns, counter: u64 },
    /// A transaction with an idempotency token took the lease from this counter, and its prompt retry was refused.
    LeaseRetryRefused { client: ClientId, counter: u64 },
    /// A client has looked for the tag that it had set on the lease table.
    TableTagSeen { client: ClientId, found: bool },
    /// What a bookkeeper has written, and what it has read or why it was refused.
    Counters { client: ClientId, expected: Vec<(String, u64)>, found: Result<Vec<(String, u64)>, String> },
    /// The devices' budget refused a table after this many. `has_room`: no budget refused a lease table after that.
    DevicesFull { client: ClientId, tables: usize, has_room: bool },
    /// A call that began at `began_ns` or later has read or written this.
    Resource { began_ns: Ns, value: ResourceValue },
    /// The cluster said that it has this value of an exactly-once producer. Or that the record of the stream `made_from`
    /// is processed, whose result it is.
    ToldStored { stream: Arc<str>, value: u64, made_from: Option<Arc<str>> },
    /// An import accepted an edited copy of its input, or refused the unchanged input.
    InputMisjudged { stream: Arc<str>, why: String },
    /// An exactly-once producer was told that the number of this value was used for something else.
    NumberTaken { stream: Arc<str>, value: u64 },
    /// An earlier run of an exactly-once producer is about to put this value, after a new run has begun.
    LockedOut { stream: Arc<str>, value: u64 },
    /// A member of a consumer group has got a batch.
    GroupGot(GroupBatch),
    /// The member has processed the batch.
    GroupProcessed(GroupBatch),
    /// How far the stream's consumer group is, as the cluster says: the last record processed, and whether the shard is
    /// finished. The call began at `since_ns`.
    GroupPlaces { stream: Arc<str>, since_ns: Ns, places: Vec<(SequenceNumber, bool)> },
    /// A second process has joined under the name of a live member. `older` and `newer` are their incarnations. `older_served`:
    /// the older one still returned records a whole session later.
    MemberReplaced { stream: Arc<str>, member: String, older: u64, newer: u64, older_served: bool },
    /// A step of the holder of a shard's lease.
    Lease { stream: Arc<str>, shard: u32, event: LeaseEvent },
    /// The newest process of a member name was told that it is fenced.
    NewestFenced { stream: Arc<str>, client: ClientId },
    /// A remark for the story.
    Remark(String),
}

/// One version of a resource's spec or state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResourceValue {
    pub uid: String,
    /// `spec` or `state`; a `schema` by its revision, or the `successor` of a revision.
    pub part: &'static str,
    pub version: u64,
    pub value: String,
}

/// Consecutive records of a shard that a member of the stream's consumer group got: `from` to `to - 1`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupBatch {
    pub stream: Arc<str>,
    pub client: ClientId,
    pub shard: Arc<str>,
    /// The shard's creation second, if there are records.
    pub created_s: Option<u64>,
    pub from: u64,
    pub to: u64,
    /// The shard ends there.
    pub ended: bool,
}

/// The shared list, to which clients append. Cheap to clone.
#[derive(Clone)]
pub struct Recorder(Arc<Shared>);

struct Shared {
    clock: Box<dyn Fn() -> Ns + Send + Sync>,
    inner: Mutex<Inner>,
    watcher: Mutex<Option<Watcher>>,
}

type Watcher = Box<dyn FnMut(&Event) + Send>;

#[derive(Default)]
struct Inner {
    events: Vec<Event>,
    ops: u64,
    values: u64,
    names: BTreeSet<Arc<str>>,
}

impl Recorder {
    /// A recorder with this `clock`, which returns virtual time and never goes back.
    pub fn new(clock: impl Fn() -> Ns + Send + Sync + 'static) -> Recorder {
        let watcher = Mutex::new(None);
        Recorder(Arc::new(Shared { clock: Box::new(clock), inner: Mutex::default(), watcher }))
    }

    /// A recorder with the environment's monotonic clock, starting at 0 now.
    pub fn by_env() -> Recorder {
        let start = braid_env::time::Instant::now();
        Recorder::new(move || u64::try_from(start.elapsed().as_nanos()).unwrap_or(Ns::MAX))
    }

    pub fn now_ns(&self) -> Ns {
        (self.0.clock)()
    }

    /// Calls `watcher` with every event from now on, outside the list's lock. For faults that wait for an
    /// acknowledgement. The watcher must not record anything itself.
    pub fn watch(&self, watcher: impl FnMut(&Event) + Send + 'static) {
        *self.0.watcher.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(watcher));
    }

    /// A value id that no record has used.
    pub fn next_value(&self) -> u64 {
        let mut inner = self.lock();
        inner.values += 1;
        inner.values
    }

    /// Returns the shared copy of a name.
    pub fn intern(&self, name: &str) -> Arc<str> {
        let mut inner = self.lock();
        match inner.names.get(name) {
            Some(known) => known.clone(),
            None => {
                let new: Arc<str> = Arc::from(name);
                inner.names.insert(new.clone());
                new
            }
        }
    }

    pub fn invoke(&self, client: ClientId, via: Via, call: Call) -> OpId {
        let op = {
            let mut inner = self.lock();
            inner.ops += 1;
            OpId(inner.ops)
        };
        self.push(What::Invoked { op, client, via, call });
        op
    }

    pub fn returned(&self, op: OpId, with: Returned) {
        self.push(What::Returned { op, with });
    }

    pub fn received(&self, op: OpId, shard: Arc<str>, page: Page) {
        self.push(What::Received { op, shard, page: Arc::new(page) });
    }

    pub fn note(&self, note: Note) {
        self.push(What::Note(note));
    }

    /// The number of events.
    pub fn len(&self) -> usize {
        self.lock().events.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Everything so far, in the form that checkers need.
    pub fn history(&self) -> History {
        History::of(self.lock().events.clone())
    }

    /// As [`Recorder::history`], but also empties the list.
    pub fn take(&self) -> History {
        let events = std::mem::take(&mut self.lock().events);
        History::of(events)
    }

    fn push(&self, what: What) {
        let event = {
            let mut inner = self.lock();
            let at = At { ns: self.now_ns(), nth: inner.events.len() as u64 };
            if let Some(last) = inner.events.last() {
                assert!(last.at.ns <= at.ns, "virtual time went back from {} to {at}", last.at);
            }
            let event = Event { at, what };
            inner.events.push(event.clone());
            event
        };
        if let Some(watcher) = &mut *self.0.watcher.lock().unwrap_or_else(PoisonError::into_inner) {
            watcher(&event);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
