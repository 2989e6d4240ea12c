//! The history of a run: every operation with its invocation, completion and outcome, and the faults around them.
//!
//! Invariant: the history holds only what a client learned. An operation *fails* only if a node refused it or it never
//! left the client. After a timeout or a broken connection, its outcome is *unknown*.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use braid_stream::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::nemesis::Step;
use super::record::RecordId;
use super::workload::Workload;

/// Time since the start of the run, on the harness's monotonic clock.
pub type Time = Duration;

/// The checkers' only input.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// The initial members. Clients call only these.
    pub nodes: Vec<NodeId>,
    /// The workloads that ran.
    pub workloads: Vec<Workload>,
    /// The time between two calls of a client.
    pub pace: Duration,
    /// Indexed by [`RecordId::writer`].
    pub writers: Vec<Writer>,
    /// In the order of their completion.
    pub ops: Vec<Op>,
    /// In the order of their episodes.
    pub faults: Vec<Injection>,
    /// Each Raft group's leaders, in the order in which they were seen.
    pub leaders: Vec<Leadership>,
    /// The verdicts of `braid cluster health`, in the order of their completion.
    #[serde(default)]
    pub looks: Vec<Look>,
    /// Panics of nodes, and exits that need an operator.
    pub crashes: Vec<String>,
    /// Why the run ended before its final reads, if it did.
    pub aborted: Option<String>,
}

/// A source of numbered records that share one partition key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Writer {
    /// Whether it waits for each append before the next. Only then must the stream keep its records' order.
    pub sequential: bool,
}

/// One call of a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Op {
    /// The node that was called; `None` if the client library or a worker chose it.
    pub node: Option<NodeId>,
    pub api: Api,
    pub invoked: Time,
    pub completed: Time,
    pub outcome: Outcome,
    pub action: Action,
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {:?} call from {:.3?} to {:.3?}", self.api, self.invoked, self.completed)?;
        self.node.map_or(Ok(()), |node| write!(f, " at node {node}"))
    }
}

/// How an operation reached the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Api {
    Grpc,
    Kinesis,
    DynamoDb,
    /// An event of gRPC's `SubscribeToShard`.
    Subscription,
    /// `braid-client`, with its routing and retries.
    Library,
    /// `GET /readyz`.
    Health,
    /// The files that a delivery wrote.
    Files,
}

/// Jepsen's three completions. The last two hold the error's code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Ok,
    Fail(Box<str>),
    Unknown(Box<str>),
}

/// What an operation asked for, and what it got.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Appends a writer's consecutive records, starting with `first`. An idempotent producer may repeat them.
    Append { stream: Workload, first: RecordId, results: Vec<Stored> },
    /// Reads a shard. An empty response claims that nothing follows `start`.
    Read { shard: Shard, start: Start, records: Vec<Seen> },
    /// Reads a whole shard after the last fault, from the replica on [`Op::node`].
    FinalRead { shard: Shard, records: Vec<Seen> },
    /// A member of a consumer group processes a batch.
    Consume { shard: Shard, records: Vec<Seen> },
    /// Lists all records at a delivery's destination, after the last fault.
    Delivered { records: Vec<RecordId> },
    /// Reads or changes a compare-and-set register: a shard's last record, or a lease.
    Register { workload: Workload, key: u32, call: RegisterCall },
    /// Splits or merges shards.
    Reshard,
    /// A heartbeat of a consumer group's member.
    Heartbeat,
    /// Asks whether the node is ready.
    Ready,
}

/// The outcome for one record of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stored {
    At(Position),
    /// The cluster told an idempotent producer that it has this record already.
    Earlier,
    Refused,
    Unknown,
}

/// A record's position in its stream. A shard's id is above its parents', so this order is a key's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub shard: u32,
    pub offset: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of shard {}", self.offset, self.shard)
    }
}

/// A shard of a workload's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Shard {
    pub stream: Workload,
    pub id: u32,
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} of {}", self.id, self.stream)
    }
}

/// Where a read begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    Offset(u64),
    /// At the first record that arrived at this time or later, in ms since the epoch.
    Timestamp(u64),
}

/// A record in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub offset: u64,
    pub id: RecordId,
    pub arrival_ms: u64,
}

/// An operation on a register. A register starts at 0, and no value is written twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterCall {
    /// The value, if the read succeeded.
    Read(Option<u64>),
    Swap {
        from: u64,
        to: u64,
    },
    /// A swap that was refused because the register did not hold `from`.
    Conflict {
        from: u64,
    },
}

/// One fault, from its start to its repair.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Injection {
    pub step: Step,
    /// The nodes that it hit, and how.
    pub target: String,
    pub began: Time,
    pub healed: Time,
    /// The end of the quiet time that follows it.
    pub settled: Time,
    pub effect: Effect,
    /// Whether it was part of a random mix, where another fault may leave it nothing to break.
    pub may_be_masked: bool,
    /// `None` if the fault may leave no quorum, or overlapped with another.
    pub promise: Option<Promise>,
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}) at {:.1?}", self.step, self.target, self.began)
    }
}

/// Evidence that a fault happened, such as the number of packets that the kernel dropped.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Effect {
    pub count: u64,
    pub unit: String,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.unit, self.count)
    }
}

/// The availability that Braid must keep during a fault.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Promise {
    /// The longest time that a shard may be unavailable through a healthy node.
    pub within: Duration,
    /// The node that need not serve. It must lose its leaderships, and not regain one.
    pub victim: Option<NodeId>,
    /// If set, the victim must fail its readiness check, and then refuse a call in this time, as a median.
    pub refuses_within: Option<Duration>,
}

/// A node reported that it leads a Raft group in a new term.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Leadership {
    pub at: Time,
    pub group: GroupId,
    pub node: NodeId,
    pub term: u64,
}

/// One run of `braid cluster health`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Look {
    pub invoked: Time,
    pub completed: Time,
    /// Empty if the cluster was called healthy.
    pub problems: Vec<String>,
}

impl History {
    /// The number of acknowledged records, not counting repeats.
    pub fn acknowledged(&self) -> usize {
        let results = self.ops.iter().flat_map(|op| match &op.action {
            Action::Append { results, .. } => results.as_slice(),
            _ => &[],
        });
        results.filter(|result| matches!(result, Stored::At(_))).count()
    }

    /// The time of the last completion.
    pub fn end(&self) -> Time {
        self.ops.iter().map(|op| op.completed).max().unwrap_or_default()
    }
}

/// The clock and the history that all tasks of a run share.
#[derive(Clone)]
pub struct Recorder {
    start: Instant,
    history: Arc<Mutex<History>>,
}

impl Recorder {
    /// Starts the clock.
    pub fn start() -> Recorder {
        Recorder { start: Instant::now(), history: Arc::default() }
    }

    pub fn now(&self) -> Time {
        self.start.elapsed()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an operation that has just completed.
    pub fn complete(&self, node: Option<NodeId>, api: Api, invoked: Time, outcome: Outcome, action: Action) {
        let completed = self.now();
        self.history().ops.push(Op { node, api, invoked, completed, outcome, action });
    }

    /// Registers a writer, and returns the id of its first record.
    pub fn new_writer(&self, writer: Writer) -> RecordId {
        let writers = &mut self.history().writers;
        writers.push(writer);
        RecordId { writer: writers.len() as u32 - 1, n: 0 }
    }
}
