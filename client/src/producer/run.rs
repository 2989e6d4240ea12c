//! The producer's one task: accepts puts, sends batches, handles answers and lists shards again.
//!
//! Owns the queues and every ticket. Its invariant: a ticket is resolved exactly once, by `Worker::resolve`. `queue`
//! makes all decisions; this file carries them out.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{random, task, time};
use braid_probe::{Bug, planted};
use braid_proto::v1;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tracing::debug;

use super::bulk::{Chunk, Span, Tally};
use super::calls::{self, FALLBACK, is_unsupported};
use super::claim::Claim;
use super::gates::{Departures, Gates};
use super::inbox::{self, Message};
use super::numbering::Numbering;
use super::pack::{Pack, packs};
use super::pending::{Pending, Token};
use super::queue::{Batch, BatchId, Queues};
use super::record::{Ack, PutFailed, PutRecord};
use super::routes::Routes;
use super::verdict::Verdict;
use super::{Outcome, Summary, slices};
use crate::admin::shards::Shard;
use crate::caller::{Effect, Failure, Reason};
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// Minimum time between two listings of the shards. After a failover every batch reports outdated routes.
const RELIST_PAUSE: Duration = Duration::from_millis(100);

/// Minimum time between two listings because a node has forwarded records. Behind a load balancer, that may never end.
const FORWARDED_PAUSE: Duration = Duration::from_secs(5);

/// What the worker receives from all clones of the producer.
pub(super) struct Orders {
    pub inbox: inbox::Receiver,
    /// When to give up all records that are left, once that is decided.
    pub stop_at: watch::Receiver<Option<Instant>>,
}

/// How a batch becomes a request.
pub(super) struct Packing {
    /// Maximum size of an aggregate in bytes, if records are packed together.
    pub aggregate: Option<usize>,
    /// Set if the records are numbered.
    pub numbering: Option<Arc<Numbering>>,
    /// Whether the stream was compressed when the producer was opened.
    pub is_compressed: bool,
}

/// Where the outcome of a record or a run goes.
pub(super) enum Ticket {
    /// `epoch`: the entry of `Worker::epochs` that counts it.
    Single { claim: Claim, epoch: u64 },
    /// To an entry of `Worker::chunks`.
    InChunk { chunk: u64, span: Span },
}

impl Ticket {
    fn records(&self) -> usize {
        match self {
            Ticket::Single { claim, .. } => claim.records(),
            Ticket::InChunk { span, .. } => span.count,
        }
    }
}

impl Token for Ticket {
    fn split_off(&mut self, followers: &[PutRecord]) -> Vec<Ticket> {
        match *self {
            Ticket::Single { ref mut claim, epoch } => {
                claim.split_off(followers).into_iter().map(|claim| Ticket::Single { claim, epoch }).collect()
            }
            Ticket::InChunk { chunk, ref mut span } => {
                span.split_off(followers).into_iter().map(|span| Ticket::InChunk { chunk, span }).collect()
            }
        }
    }
}

enum Answer {
    Records(Result<v1::PutRecordsResponse, Failure>),
    Slices(Result<v1::AppendSlicesResponse, Failure>),
}

type Sent = Pin<Box<dyn Future<Output = (BatchId, Answer)> + Send>>;
type Listing = Pin<Box<dyn Future<Output = Result<Vec<Shard>, Error>> + Send>>;

pub(super) struct Worker {
    client: Client,
    stream: Arc<str>,
    queues: Queues<Ticket>,
    gates: Arc<Gates>,
    packing: Packing,
    orders: Orders,
    summary: watch::Sender<Summary>,
    /// The chunks with unresolved records, by their number. Each counts as one put in its epoch.
    chunks: BTreeMap<u64, (Tally, u64)>,
    next_chunk: u64,
    /// When to try AppendSlices again.
    fallback_until: Option<Instant>,
    sent: FuturesUnordered<Sent>,
    listing: Option<Listing>,
    relist_wanted: bool,
    relist_not_before: Instant,
    /// For each period between two flushes, oldest first: the number of unresolved puts, and who waits for them.
    epochs: VecDeque<Epoch>,
    /// The number of the first entry of `epochs`.
    first_epoch: u64,
    /// No more puts will arrive.
    closed: bool,
    /// A record that the application has numbered was not stored: a higher number would pass it over.
    failed: bool,
}

#[derive(Default)]
struct Epoch {
    unresolved: usize,
    waiters: Vec<oneshot::Sender<()>>,
}

/// What woke the worker.
enum Event {
    Answered(BatchId, Answer),
    Listed(Result<Vec<Shard>, Error>),
    Woken,
}

impl Worker {
    pub fn new(
        client: Client,
        stream: &str,
        queues: Queues<Ticket>,
        gates: Arc<Gates>,
        packing: Packing,
        orders: Orders,
        summary: watch::Sender<Summary>,
    ) -> Worker {
        Worker {
            client,
            stream: Arc::from(stream),
            queues,
            gates,
            packing,
            orders,
            summary,
            chunks: BTreeMap::new(),
            next_chunk: 0,
            fallback_until: None,
            sent: FuturesUnordered::new(),
            listing: None,
            relist_wanted: false,
            relist_not_before: Instant::now(),
            epochs: VecDeque::from([Epoch::default()]),
            first_epoch: 0,
            closed: false,
            failed: false,
        }
    }

    /// Runs until the producer is closed or dropped and every put is resolved.
    pub async fn run(mut self) {
        loop {
            if self.failed || self.stop_at().is_some_and(|at| at <= Instant::now()) {
                return self.give_up();
            }
            let has_received = self.receive();
            self.send_what_is_due();
            if self.failed {
                continue;
            }
            self.relist_if_wanted();
            if self.closed && self.queues.is_empty() {
                return;
            }
            match self.next_event(has_received).await {
                Event::Answered(id, answer) => self.settle(id, answer),
                Event::Listed(shards) => self.listed(shards),
                Event::Woken => {}
            }
        }
    }

    fn stop_at(&self) -> Option<Instant> {
        *self.orders.stop_at.borrow()
    }

    /// Resolves every record without waiting for nodes any longer.
    fn give_up(&mut self) {
        self.orders.inbox.close();
        self.receive();
        let left = self.queues.give_up();
        self.resolve(left);
    }

    async fn next_event(&mut self, has_received: bool) -> Event {
        // Slack needs a timer, which would save an idle producer or a lone writer nothing.
        let is_busy = has_received && !self.is_in_hurry() && self.epochs[0].unresolved > 1;
        let slack = if is_busy { self.queues.slack(Instant::now()) } else { None };
        let wake = slack.map(|slack| slack.until).or_else(|| self.queues.next_wake());
        // While a listing is in progress, its answer wakes the worker. A timer that is already due would wake it again
        // and again.
        let relist = (self.relist_wanted && (self.listing.is_none() || planted(Bug::ProducerSpins)))
            .then_some(self.relist_not_before);
        let wake = wake.into_iter().chain(relist).chain(self.stop_at()).min();
        // Answers first: they make room for everything else.
        tokio::select! {
            biased;
            Some((id, answer)) = self.sent.next(), if !self.sent.is_empty() => {
                Event::Answered(id, answer)
            }
            shards = poll_listing(&mut self.listing) => {
                self.listing = None;
                Event::Listed(shards)
            }
            Ok(()) = self.orders.stop_at.changed() => Event::Woken,
            () = self.orders.inbox.wait(slack) => Event::Woken,
            () = sleep_until(wake) => Event::Woken,
        }
    }

    /// Whether batches are sent without waiting for more records.
    fn is_in_hurry(&self) -> bool {
        self.closed || self.epochs.len() > 1
    }

    /// Empties the inbox. Returns whether anything was in it.
    fn receive(&mut self) -> bool {
        let (messages, closed) = self.orders.inbox.take();
        self.closed = closed;
        let has_received = !messages.is_empty();
        for message in messages {
            match message {
                Message::Put(run) => {
                    let epoch = self.count_puts(run.count());
                    self.queues.push(run.map_token(|claim| Ticket::Single { claim, epoch }));
                }
                Message::PutAll(chunk) => self.take_chunk(*chunk),
                Message::Flush(done) => self.flush(done),
            }
        }
        has_received
    }

    /// Counts unresolved puts in the current epoch, and returns that.
    fn count_puts(&mut self, puts: usize) -> u64 {
        self.epochs.back_mut().expect("never empty").unresolved += puts;
        self.first_epoch + self.epochs.len() as u64 - 1
    }

    fn take_chunk(&mut self, Chunk { runs, tally }: Chunk) {
        let (chunk, epoch) = (self.next_chunk, self.count_puts(1));
        self.next_chunk += 1;
        self.chunks.insert(chunk, (tally, epoch));
        runs.into_iter().for_each(|run| self.queues.push(run.map_token(|span| Ticket::InChunk { chunk, span })));
    }

    fn flush(&mut self, done: oneshot::Sender<()>) {
        let epoch = self.epochs.back_mut().expect("never empty");
        epoch.waiters.push(done);
        self.epochs.push_back(Epoch::default());
        self.end_epochs();
    }

    fn end_epochs(&mut self) {
        while self.epochs.len() > 1 && self.epochs[0].unresolved == 0 {
            let epoch = self.epochs.pop_front().expect("it was looked at");
            self.first_epoch += 1;
            for waiter in epoch.waiters {
                let _ = waiter.send(()); // the caller of flush may be gone
            }
        }
    }

    fn resolve(&mut self, outcomes: Vec<(Ticket, Outcome)>) {
        if outcomes.is_empty() {
            return;
        }
        for (ticket, _) in &outcomes {
            if let Ticket::Single { claim, .. } = ticket {
                claim.place.prefetch();
            }
        }
        self.summary.send_modify(|summary| {
            outcomes.iter().for_each(|(ticket, outcome)| summary.count(outcome, ticket.records() as u64))
        });
        let now = Instant::now();
        let (mut departures, mut shares, mut replies) =
            (Departures::new(now), None, Vec::with_capacity(outcomes.len()));
        for (ticket, outcome) in outcomes {
            self.failed |= outcome.as_ref().is_err_and(PutFailed::is_numbered);
            let records = ticket.records();
            let (epoch, puts) = match ticket {
                Ticket::Single { claim, epoch } => {
                    departures.push(claim.place, outcome.is_ok());
                    match &mut shares {
                        Some(shares) => OwnedSemaphorePermit::merge(shares, claim.share),
                        None => shares = Some(claim.share),
                    }
                    replies.push((claim.reply, outcome));
                    (epoch, records)
                }
                Ticket::InChunk { chunk, span } => {
                    if !self.chunks.get_mut(&chunk).expect("it has this record").0.count(span, outcome, now) {
                        continue;
                    }
                    let (tally, epoch) = self.chunks.remove(&chunk).expect("it was looked at");
                    tally.finish();
                    (epoch, 1)
                }
            };
            self.epochs[(epoch - self.first_epoch) as usize].unresolved -= puts;
        }
        drop((departures, shares));
        replies.into_iter().for_each(|(reply, outcome)| reply.send(outcome));
        self.end_epochs();
    }

    fn send_what_is_due(&mut self) {
        let hurry = self.is_in_hurry();
        let now = Instant::now();
        let mut given_up = Vec::new();
        let patience = self.queues.delivery_timeout();
        if self.fallback_until.take_if(|until| *until <= now).is_some() {
            self.orders.inbox.set_limits(self.queues.set_encoded(true));
        }
        let is_encoded = self.queues.is_encoded();
        while let Some((id, batch)) = self.queues.cut(now, hurry, &mut given_up) {
            if given_up.iter().any(|(_, outcome)| outcome.as_ref().is_err_and(PutFailed::is_numbered)) {
                // This batch is not sent: it may have higher numbers.
                self.failed = true;
                break;
            }
            let (client, group, numbering) = (self.client.clone(), batch.group, self.packing.numbering.clone());
            // In the call's own task, so that several cores compress.
            let is_compressed = self.packing.is_compressed;
            let finish = move |mut request| {
                if is_compressed {
                    slices::compress(&mut request);
                }
                request
            };
            let sending = if let Some(numbering) = numbering {
                let request = slices::numbered_request(&self.stream, batch, || numbering.next());
                let oldest = batch.records.iter().map(|record| record.put_at).min().unwrap_or(now);
                task::spawn(
                    async move { Answer::Slices(numbering.send(group, finish(request), oldest + patience).await) },
                )
            } else if is_encoded {
                let request = slices::request(&self.stream, batch);
                task::spawn(async move { Answer::Slices(calls::append_slices(&client, group, finish(request)).await) })
            } else {
                let request = request_of(&self.stream, batch, self.packing.aggregate);
                task::spawn(async move { Answer::Records(calls::put_records(&client, group, request).await) })
            };
            self.sent.push(Box::pin(async move {
                let died = |why| Answer::Records(Err(Failure::unreadable(format!("the sending task died: {why}"))));
                (id, sending.await.unwrap_or_else(died))
            }));
        }
        self.resolve(given_up);
    }

    fn settle(&mut self, id: BatchId, answer: Answer) {
        // A shard that has moved takes its records all the same, but by a detour.
        if matches!(&answer, Answer::Slices(Ok(answer)) if !answer.leader_address.is_empty()) {
            self.relist_wanted |= Instant::now() >= self.relist_not_before + FORWARDED_PAUSE;
        }
        let verdicts = self.verdicts(id, answer);
        let settled = self.queues.settle(id, verdicts, Instant::now(), &mut random::below);
        self.relist_wanted |= settled.relist;
        self.resolve(settled.resolved);
    }

    fn verdicts(&mut self, id: BatchId, answer: Answer) -> Vec<Verdict> {
        let runs = &self.queues.in_flight(id).expect("answers are to batches").records;
        if let Answer::Slices(Ok(answer)) = &answer
            && let Some(acks) = slices::acks(&answer.runs, runs.iter().map(Pending::count))
        {
            return acks;
        }
        let batch = self.queues.split_runs(id);
        let count = batch.records.len();
        match answer {
            Answer::Records(Ok(answer)) => verdicts_on(batch, answer, self.packing.aggregate),
            Answer::Slices(Ok(answer)) => slices::verdicts(answer.runs, count),
            // `Numbering` falls back by itself: a batch in doubt must keep its numbers.
            Answer::Slices(Err(failure)) if is_unsupported(&failure) && self.packing.numbering.is_none() => {
                self.fallback_until = Some(Instant::now() + FALLBACK);
                self.orders.inbox.set_limits(self.queues.set_encoded(false));
                vec![Verdict::Unsupported; count]
            }
            Answer::Records(Err(failure)) | Answer::Slices(Err(failure)) => vec![verdict_on_all(failure, count); count],
        }
    }

    fn relist_if_wanted(&mut self) {
        let now = Instant::now();
        if !self.relist_wanted || self.listing.is_some() || now < self.relist_not_before {
            return;
        }
        self.relist_wanted = false;
        self.relist_not_before = now + RELIST_PAUSE;
        let (client, stream) = (self.client.clone(), Arc::clone(&self.stream));
        self.listing = Some(Box::pin(async move { client.list_shards(&stream).await }));
    }

    fn listed(&mut self, shards: Result<Vec<Shard>, Error>) {
        let routes =
            shards.map_err(|e| e.to_string()).and_then(|shards| Routes::of(&shards).map_err(|e| e.to_string()));
        match routes {
            Ok(routes) => {
                self.gates.install(routes.clone());
                self.queues.install(routes, Instant::now());
            }
            // Keep the old routes. The next refusal asks for another listing.
            Err(why) => debug!(stream = %self.stream, why, "shards could not be listed"),
        }
    }
}

async fn poll_listing(listing: &mut Option<Listing>) -> Result<Vec<Shard>, Error> {
    match listing {
        Some(listing) => listing.await,
        None => pending().await,
    }
}

async fn sleep_until(wake: Option<Instant>) {
    match wake {
        Some(at) => time::sleep_until(at).await,
        None => pending().await,
    }
}

fn request_of(stream: &str, batch: &Batch<Ticket>, aggregate: Option<usize>) -> v1::PutRecordsRequest {
    let records = packs(batch, aggregate).iter().map(Pack::entry).collect();
    let shards = batch.by_shard().map(|(shard, _)| shard.0).zip(batch.ranges());
    let expected =
        |(shard_index, range)| v1::ExpectedShard { shard_index, hash_key_range: Some(wire::to_range(range)) };
    let only_shards = shards.filter(|_| aggregate.is_some()).map(expected).collect();
    v1::PutRecordsRequest {
        stream_name: stream.to_owned(),
        records,
        keep_order: true,
        only_shards,
        ..Default::default()
    }
}

fn verdicts_on(batch: &Batch<Ticket>, answer: v1::PutRecordsResponse, aggregate: Option<usize>) -> Vec<Verdict> {
    let (count, packs) = (batch.records.len(), packs(batch, aggregate));
    if answer.records.len() != packs.len() {
        let why = format!("{} results for {count} records, packed or not", answer.records.len());
        return vec![Verdict::unknown(why); count];
    }
    packs.iter().zip(answer.records).flat_map(|(pack, result)| pack.each(verdict_on(result))).collect()
}

/// The verdict on each of the `count` records of a call that has failed as a whole.
fn verdict_on_all(failure: Failure, count: usize) -> Verdict {
    match (failure.effect, failure.reason) {
        (Effect::Unknown, _) => Verdict::Unknown(failure.into()),
        (_, Reason::InvalidArgument) if count > 1 => Verdict::Apart,
        _ => Verdict::Refused(failure.into()),
    }
}

pub(super) fn verdict_on(result: v1::PutRecordsResultEntry) -> Verdict {
    let reason = Reason::of(result.error_code());
    match result.outcome() {
        v1::Outcome::Appended => match wire::appended_at(&result) {
            Ok((shard, sequence_number)) => Verdict::Acked(Ack { shard, sequence_number }),
            // The record was appended, but where is unknown. So report the outcome as unknown.
            Err(e) => Verdict::unknown(e.to_string()),
        },
        v1::Outcome::Refused => {
            let retry_after = Duration::from_millis(result.retry_after_ms.into());
            let retryable = is_retryable(&result);
            Verdict::Refused(Error::refused(reason, result.error_message).retry(retryable, retry_after))
        }
        v1::Outcome::Unknown | v1::Outcome::Unspecified => {
            let retryable = result.retryable.unwrap_or(true);
            Verdict::Unknown(
                Error::refused(reason, result.error_message).not_done(false).retry(retryable, Duration::ZERO),
            )
        }
    }
}

/// Whether a refused record may be accepted later.
pub(super) fn is_retryable(result: &v1::PutRecordsResultEntry) -> bool {
    result.retryable.unwrap_or_else(|| is_passing(Reason::of(result.error_code())))
}

/// The same by the reason alone, for nodes before version 0.3.0.
fn is_passing(reason: Reason) -> bool {
    match reason {
        Reason::Throttled
        | Reason::Overloaded
        | Reason::DiskFull
        | Reason::ShardClosed
        | Reason::WrongRange
        | Reason::NotLeader
        | Reason::NoLeader
        | Reason::NodeStopping
        | Reason::PredecessorRefused
        | Reason::Internal => true,
        Reason::Unspecified
        | Reason::InvalidArgument
        | Reason::StreamNotFound
        | Reason::ShardNotFound
        | Reason::ShardForgotten
        | Reason::StreamExists
        | Reason::StreamNotActive
        | Reason::LimitExceeded
        | Reason::IteratorExpired
        | Reason::IteratorInvalid
        | Reason::NextTokenExpired
        | Reason::NextTokenInvalid
        | Reason::OutcomeUnknown
        | Reason::GroupNotFound
        | Reason::NodeNotFound
        | Reason::Damaged
        | Reason::ConsumerNotFound
        | Reason::UserNotFound
        | Reason::NoStreamKey
        | Reason::MemberFenced
        | Reason::LeaseLost
        | Reason::ResourceNotFound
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
        | Reason::ConsumerExists
        | Reason::PolicyNotFound
        | Reason::Subscribed
        | Reason::Unauthenticated
        | Reason::PermissionDenied
        | Reason::Unsupported => false,
    }
}
