//! Appends records: combines waiting records into one Raft entry, a batch for many shards.
//!
//! Invariant: a stream's records enter the log in the order of the calls to [`Proposer::append`], and each caller learns
//! the outcome of each of its records. `backlog.rs` decides which records are next, and `pacing.rs` when.

use std::sync::Arc;
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::batch::{BatchBuilder, Part, Place, Terms};
use braid_stream::group::{Applied, Refused};
use braid_stream::ids::{Offset, ShardId};
use futures_util::future::OptionFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ClientWriteResult;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::RaftHandle;
use super::backlog::Backlog;
use super::group::ProposeError;
use super::open::GroupOptions;
use super::pacing::Pacing;
use super::raft::{Proposal, Reply, TypeConfig};
use super::replica::{Replica, State};
use crate::clock::NodeClock;
use crate::peer::Links;

/// The least that a record, or an encoded slice, counts towards the bytes in flight. Small records take time too: if only their size counted, a
/// group could accept more of them than it can write in a minute.
const RECORD_BYTES: usize = 1 << 10;

/// Callers that may wait in the queue; the limit on bytes is checked first.
const QUEUE: usize = 4096;

/// Bounds of the time after which a refused caller should try again.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The outcome of one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The record is durable on a majority and applied.
    Appended {
        /// Its offset in its shard.
        offset: Offset,
        /// Its arrival time, milliseconds since the Unix epoch.
        time_ms: u64,
    },
    /// The record is not in the stream and never will be.
    Refused(Refused),
}

type Answer = oneshot::Sender<Result<Vec<AppendOutcome>, ProposeError>>;

struct Waiting {
    records: Vec<(ShardId, Part)>,
    /// The slices that are appended on terms, each with the number of its records. They come first.
    terms: Vec<(usize, Terms)>,
    is_compressed: bool,
    admitted: OwnedSemaphorePermit,
    answer: Answer,
}

impl Waiting {
    /// What it counts for [`Pacing`]. A client that sends slices pauses by itself, and a second pause would only add latency.
    fn arrivals(&self) -> usize {
        if matches!(self.records[0].1, Part::Encoded(_)) { 1 } else { self.records.len() }
    }
}

/// Appends records to a group's log.
#[derive(Clone)]
pub struct Proposer {
    replica: Arc<Replica>,
    queue: mpsc::Sender<Waiting>,
    admission: Arc<Semaphore>,
    capacity: usize,
}

impl Proposer {
    /// Starts the group's proposer. Its task ends when the last `Proposer` is dropped.
    pub fn start(replica: Arc<Replica>, raft: RaftHandle, options: &GroupOptions) -> Proposer {
        let (queue, arrivals) = mpsc::channel(QUEUE);
        let capacity = options.inflight_bytes_max.min(Semaphore::MAX_PERMITS).min(u32::MAX as usize);
        let (backlog, pacing) = (Backlog::new(capacity / 2), Pacing::new(options.batch_delay, Instant::now()));
        let links = options.links.clone();
        let batcher = Batcher { replica: replica.clone(), raft, links, clock: options.clock.clone(), backlog, pacing };
        task::spawn_vital(batcher.run(arrivals));
        Proposer { replica, queue, admission: Arc::new(Semaphore::new(capacity)), capacity }
    }

    /// Bytes of records that are not acknowledged yet. Each counts as at least 1 KiB.
    pub fn inflight_bytes(&self) -> usize {
        self.capacity - self.admission.available_permits()
    }

    /// Appends records of one stream in order. Returns one outcome per part, in the same order. `terms`: the terms of the first
    /// records' slices, each with the number of its records. `is_compressed`: whether their stream is.
    pub async fn append(
        &self,
        records: Vec<(ShardId, Part)>,
        terms: Vec<(usize, Terms)>,
        is_compressed: bool,
    ) -> Result<Vec<AppendOutcome>, ProposeError> {
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let bytes: usize = records.iter().map(|(_, r)| BatchBuilder::cost(r).max(RECORD_BYTES)).sum();
        let bytes = bytes.min(self.capacity) as u32;
        // Check the limits on bytes before anything is proposed: a record that is refused here is certainly not in the
        // log. The log has a limit of its own, because the followers may commit records for which this node's disk is
        // too slow.
        let admitted =
            self.admission.clone().try_acquire_many_owned(bytes).ok().filter(|_| self.replica.log.has_room());
        let Some(admitted) = admitted else {
            return Err(overloaded(RETRY_MIN));
        };
        let (answer, outcome) = oneshot::channel();
        let waiting = Waiting { records, terms, is_compressed, admitted, answer };
        if self.queue.try_send(waiting).is_err() {
            return Err(overloaded(RETRY_MIN));
        }
        outcome.await.unwrap_or_else(|_| {
            Err(ProposeError::Unknown { why: "the replica stopped while the records were under way".into() })
        })
    }
}

fn overloaded(retry_after: Duration) -> ProposeError {
    reachable!(Mark::Overloaded);
    ProposeError::Overloaded { retry_after_ms: retry_after.clamp(RETRY_MIN, RETRY_MAX).as_millis() as u64 }
}

/// The records of one Raft entry, with their callers.
struct Batch {
    payload: bytes::Bytes,
    callers: Vec<Caller>,
}

struct Caller {
    /// The position of each of its records in the batch.
    places: Vec<Place>,
    answer: Answer,
    _admitted: OwnedSemaphorePermit,
}

/// The group's one task that makes entries of records.
struct Batcher {
    replica: Arc<Replica>,
    raft: RaftHandle,
    links: Arc<Links>,
    clock: NodeClock,
    backlog: Backlog<Waiting>,
    pacing: Pacing,
}

impl Batcher {
    async fn run(mut self, mut arrivals: mpsc::Receiver<Waiting>) {
        let mut in_flight = FuturesUnordered::new();
        let mut arrived = Vec::new();
        loop {
            let due = self.pacing.due(in_flight.len(), self.backlog.has_full_batch());
            let due = due.filter(|_| !self.backlog.is_empty());
            if due.is_some_and(|due| due <= Instant::now()) {
                if self.backlog.has_full_batch() {
                    self.update_round_trip();
                }
                let waiting = self.backlog.take_batch();
                if let Err(refusal) = self.replica.succession.admit(&self.raft) {
                    waiting.into_iter().for_each(|caller| drop(caller.answer.send(Err(refusal.clone()))));
                    continue;
                }
                self.pacing.proposed(waiting.iter().map(Waiting::arrivals).sum(), Instant::now());
                let batch = build(waiting, stamp(&self.replica, &self.clock));
                in_flight.extend(propose(self.replica.group.0, &self.raft, batch).await);
                continue;
            }
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                count = arrivals.recv_many(&mut arrived, QUEUE) => {
                    // Every caller holds a sender: nobody waits any more.
                    if count == 0 {
                        return;
                    }
                    let now = Instant::now();
                    arrived.drain(..).for_each(|waiting| self.admit(waiting, now));
                }
                Some(()) = OptionFuture::from(due.map(time::sleep_until)) => {}
            }
        }
    }

    fn update_round_trip(&mut self) {
        let voters = Vec::from_iter(self.raft.server_metrics().borrow_watched().membership_config.voter_ids());
        let round_trip = self.links.directory().health().shortest_round_trip(&voters);
        self.pacing.set_round_trip(round_trip.unwrap_or_default());
    }

    fn admit(&mut self, waiting: Waiting, now: Instant) {
        let (stream, bytes) = (waiting.records[0].0.stream, waiting.admitted.num_permits());
        match self.backlog.congestion(stream, now) {
            Some(age) => drop(waiting.answer.send(Err(overloaded(age)))),
            None => self.backlog.push(stream, waiting, bytes, now),
        }
    }
}

/// Group time: this node's clock, but never earlier than the last time that the group has applied.
fn stamp(replica: &Replica, clock: &NodeClock) -> u64 {
    let applied = replica.with_state(|state| match state {
        State::Data(group) => group.last_time_ms(),
        State::Catalog(_) => 0,
    });
    if planted(Bug::TimeGoesBack) {
        return clock.now_ms();
    }
    clock.now_ms().max(applied)
}

fn build(mut waiting: Vec<Waiting>, time_ms: u64) -> Batch {
    let mut builder = BatchBuilder::new(time_ms);
    let counts: Vec<usize> = waiting.iter().map(|append| append.records.len()).collect();
    builder.reserve(counts.iter().sum());
    for append in &mut waiting {
        if append.is_compressed {
            builder.compress(append.records[0].0.stream);
        }
        let mut records = append.records.drain(..).peekable();
        for (count, terms) in &append.terms {
            let shard = records.peek().expect("a slice has records").0;
            builder.push_slice(shard, terms, records.by_ref().take(*count).map(|(_, record)| record));
        }
        records.for_each(|(shard, record)| builder.push(shard, record));
    }
    let batch = builder.finish();
    let mut places = batch.places.into_iter();
    let caller = |(append, count): (Waiting, usize)| Caller {
        places: places.by_ref().take(count).collect(),
        answer: append.answer,
        _admitted: append.admitted,
    };
    Batch { payload: batch.payload, callers: waiting.into_iter().zip(counts).map(caller).collect() }
}

/// Hands the batch to Raft. Returns the future that answers its callers, unless they have their answer already.
async fn propose(group: u32, raft: &RaftHandle, batch: Batch) -> Option<impl Future<Output = ()> + use<>> {
    let (responder, result) = openraft::impls::ProgressResponder::complete_only();
    let Batch { payload, mut callers } = batch;
    sometimes!(callers.len() > 1, Mark::BatchOfManyCallers);
    if planted(Bug::AnswersSwapped) && callers.len() > 2 && callers[0].places.len() == callers[1].places.len() {
        let (first, rest) = callers.split_at_mut(1);
        std::mem::swap(&mut first[0].places, &mut rest[0].places);
    }
    reachable!(Mark::BatchBeforePropose);
    if let Err(fatal) = raft.client_write_ff(Proposal(payload), Some(responder)).await {
        let e = ProposeError::stopped(&fatal);
        callers.into_iter().for_each(|c| drop(c.answer.send(Err(e.clone()))));
        return None;
    }
    Some(async move {
        let result: Result<ClientWriteResult<TypeConfig>, _> = result.await;
        reachable!(Mark::BatchBeforeAnswer);
        answer(group, callers, result.ok());
    })
}

fn answer(group: u32, callers: Vec<Caller>, result: Option<ClientWriteResult<TypeConfig>>) {
    if let Some(Ok(response)) = &result {
        braid_probe::acknowledged(group, response.log_id.index);
    }
    let result = ProposeError::from_write(result);
    sometimes!(matches!(result, Err(ProposeError::Unknown { .. })), Mark::BatchUnknown);
    sometimes!(matches!(result, Err(ProposeError::NotLeader { .. })), Mark::BatchNotLeader);
    let slices = match result {
        Ok(Reply::Group(Applied::Appended(appended))) => appended.slices,
        Ok(reply) => panic!("an append was answered with {reply:?}"),
        Err(e) => return callers.into_iter().for_each(|c| drop(c.answer.send(Err(e.clone())))),
    };
    for caller in callers {
        let outcomes = caller
            .places
            .iter()
            .map(|place| match &slices[place.slice as usize].outcome {
                Ok(placed) => AppendOutcome::Appended {
                    offset: placed.first.advance(u64::from(place.nth)),
                    time_ms: placed.time_ms,
                },
                Err(Refused::Closed { last, .. }) if planted(Bug::MovedIsAppended) => {
                    AppendOutcome::Appended { offset: last.map_or(Offset::ZERO, |last| last.advance(1)), time_ms: 0 }
                }
                Err(why) => AppendOutcome::Refused(why.clone()),
            })
            .collect();
        // If the caller has gone, its records are in the stream all the same.
        let _ = caller.answer.send(Ok(outcomes));
    }
}
