//! Many records with one outcome: [`Producer::put_all`].
//!
//! The records go to the producer's task in chunks. A chunk has one message, one place in each of its shards' gates and one
//! share of the memory limit, so a record costs no allocation, channel or wake-up. From there on they are records like all
//! others, in the same queues.

use std::collections::VecDeque;
use std::error::Error as StdError;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{fmt, mem, vec};

use braid_env::time::Instant;
use braid_stream::HashKey;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::gates::Places;
use super::pending::{FOLLOWER_BYTES_MAX, Pending, RunLimits, Token};
use super::record::{PutFailed, PutRecord};
use super::{Outcome, Producer, closed, cost, task_ended};
use crate::error::Error;

/// The most records in a chunk. Its share of the memory limit is returned with its last outcome.
const CHUNK_RECORDS_MAX: usize = 2_000;

/// A chunk takes at most one part in this many of the memory limit, so that the next ones can wait meanwhile.
const BUDGET_PART: usize = 4;

type Failures = Vec<(usize, PutFailed)>;

/// Consecutive records of one call, on their way to the producer's task.
pub(super) struct Chunk {
    pub runs: Vec<Pending<Span>>,
    pub tally: Tally,
}

/// Consecutive records of one shard in a chunk.
#[derive(Copy, Clone, Debug)]
pub(super) struct Span {
    /// The index of a record in the chunk.
    from: usize,
    /// The span begins this many records of the shard after that one.
    skip: usize,
    pub count: usize,
}

impl Token for Span {
    fn split_off(&mut self, followers: &[PutRecord]) -> Vec<Span> {
        self.count = 1;
        (1..=followers.len()).map(|skip| Span { skip, ..*self }).collect()
    }
}

impl Chunk {
    /// Takes the records that have places in `tally`.
    fn new(records: &mut vec::IntoIter<PutRecord>, hashes: &[HashKey], tally: Tally, limits: &RunLimits) -> Chunk {
        let (now, count, shards) = (Instant::now(), tally.places.records(), tally.places.shards());
        let (mut runs, mut last_runs) = (Vec::<Pending<Span>>::with_capacity(shards), vec![None::<usize>; shards]);
        let mut unreserved = vec![0; shards];
        for (nth, record) in records.as_slice()[..count].iter().enumerate() {
            unreserved[tally.places.shard_of(nth).1] += usize::from(record.size() <= FOLLOWER_BYTES_MAX);
        }
        for (nth, record) in records.take(count).enumerate() {
            let (range, index) = tally.places.shard_of(nth);
            if let Some(last) = last_runs[index]
                && runs[last].try_extend(range, &record, now, limits)
            {
                runs[last].token.count += 1;
                // Once for each shard, so that the memory limit covers it.
                if unreserved[index] > 0 {
                    runs[last].reserve(mem::take(&mut unreserved[index]) - 1, limits);
                }
            } else {
                last_runs[index] = Some(runs.len());
                record.remember_hash(hashes[nth]);
                runs.push(Pending::new(record, now, Span { from: nth, skip: 0, count: 1 }));
            }
        }
        Chunk { runs, tally }
    }

    fn refuse(mut self, error: &Error) {
        for single in self.runs.into_iter().flat_map(Pending::split) {
            self.tally.count(single.token, Err(PutFailed::new(single.record, error.clone())), single.put_at);
        }
        self.tally.finish();
    }
}

/// Collects the outcomes of a chunk.
pub(super) struct Tally {
    /// The index of the chunk's first record in its call.
    first: usize,
    unresolved: usize,
    failures: Failures,
    places: Places,
    _share: OwnedSemaphorePermit,
    reply: oneshot::Sender<Failures>,
}

impl Tally {
    /// Notes the outcome of some of the chunk's records. Returns whether they were the last ones.
    pub fn count(&mut self, span: Span, outcome: Outcome, now: Instant) -> bool {
        self.places.leave(span.from, span.count, outcome.is_ok(), now);
        if let Err(failed) = outcome {
            assert_eq!(span.count, 1, "a run is split before it fails");
            let nth = self.places.same_shard_from(span.from).nth(span.skip).expect("the span is in the chunk");
            self.failures.push((self.first + nth, failed));
        }
        self.unresolved -= span.count;
        self.unresolved == 0
    }

    /// Returns the chunk's share of the memory limit, and then its outcome.
    pub fn finish(self) {
        let Tally { failures, _share: share, reply, .. } = self;
        drop(share);
        let _ = reply.send(failures); // the caller may have dropped the future
    }
}

impl Producer {
    /// Puts any number of records, in order, and waits for all outcomes. `Ok` means that every record is on disk in two zones.
    /// This costs far less CPU time than a [`put`](Producer::put) for each record, but returns no sequence numbers.
    ///
    /// It is not atomic: each record is appended, refused or unknown as if it had been put alone. If a record with a
    /// [`number`](PutRecord::number) exceeds a limit, the later ones are refused too, and the producer closes.
    ///
    /// ```no_run
    /// # use braid_client::{Producer, PutRecord};
    /// # async fn run(producer: Producer) {
    /// let records = (0..10_000).map(|n| PutRecord::new(format!("user-{}", n % 10), format!("event {n}")));
    /// if let Err(failed) = producer.put_all(records).await {
    ///     for (index, failure) in failed.failures() {
    ///         println!("record {index}: {failure}; certainly not stored: {}", failure.certainly_not_done());
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// Not cancel-safe: if it is dropped, any of the records may be in the stream, or may still get there.
    ///
    /// # Errors
    /// [`PutAllFailed`] names every record that was not acknowledged.
    pub async fn put_all(&self, records: impl IntoIterator<Item = PutRecord>) -> Result<(), PutAllFailed> {
        self.enqueue_all(records).await.await
    }

    /// The first half of [`put_all`](Producer::put_all): waits until the producer has taken all records, and returns the future
    /// of their outcome. So several calls can be on their way, and keep their order. The records are sent even if nobody polls
    /// that future.
    ///
    /// Not cancel-safe: if it is dropped, the first records may have been taken.
    pub async fn enqueue_all(&self, records: impl IntoIterator<Item = PutRecord>) -> PutAllFuture {
        let mut rest = Vec::from_iter(records).into_iter();
        let mut hashes = Vec::new();
        let mut future = PutAllFuture { records: rest.len(), failures: Vec::new(), chunks: VecDeque::new() };
        while let Some(next) = rest.as_slice().first() {
            let first = future.records - rest.len();
            let unhashed = hashes.len() - first..rest.len().min(CHUNK_RECORDS_MAX);
            hashes.extend(PutRecord::hashes(&rest.as_slice()[unhashed]));
            if let Err(error) = self.check(next).and_then(|()| if self.is_closed() { Err(closed()) } else { Ok(()) }) {
                let is_numbered = next.number.is_some() && self.numbering.is_some();
                future.failures.extend(rest.next().map(|record| (first, PutFailed::new(record, error))));
                if is_numbered {
                    // A higher number would pass this record over for good.
                    self.inbox.close();
                    future
                        .failures
                        .extend((first + 1..).zip(rest.by_ref().map(|record| PutFailed::new(record, closed()))));
                }
                continue;
            }
            let places = self.gates.enter_all(self.next_chunk(rest.as_slice()), &hashes[first..]).await;
            let count = places.records();
            let share = self.share_of_budget(rest.as_slice()[..count].iter().map(cost).sum()).await;
            let (reply, outcome) = oneshot::channel();
            let tally = Tally { first, unresolved: count, failures: Vec::new(), places, _share: share, reply };
            let chunk = Chunk::new(&mut rest, &hashes[first..], tally, &self.inbox.limits());
            if let Err(chunk) = self.inbox.put_all(Box::new(chunk)) {
                chunk.refuse(&closed());
            }
            future.chunks.push_back(Waiting { first, count, outcome });
        }
        future
    }

    /// The valid records at the start of `records` that fit into a chunk. The first one is valid, and always fits.
    fn next_chunk<'r>(&self, records: &'r [PutRecord]) -> &'r [PutRecord] {
        let mut bytes = 0;
        let fits = |record: &&PutRecord| {
            bytes += cost(record);
            bytes <= self.budget_bytes / BUDGET_PART && self.check(record).is_ok()
        };
        &records[..records.iter().take(CHUNK_RECORDS_MAX).take_while(fits).count().max(1)]
    }
}

#[derive(Debug)]
struct Waiting {
    first: usize,
    count: usize,
    outcome: oneshot::Receiver<Failures>,
}

/// Resolves to the outcome of [`Producer::enqueue_all`]. Dropping it does not cancel the records.
#[derive(Debug)]
#[must_use = "the outcome of the records is only known from here"]
pub struct PutAllFuture {
    records: usize,
    failures: Failures,
    chunks: VecDeque<Waiting>,
}

impl Future for PutAllFuture {
    type Output = Result<(), PutAllFailed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        while let Some(Waiting { first, count, outcome }) = self.chunks.front_mut() {
            let lost = |_| (*first..).take(*count).map(|nth| (nth, task_ended())).collect();
            let failures = ready!(Pin::new(outcome).poll(cx)).unwrap_or_else(lost);
            self.failures.extend(failures);
            self.chunks.pop_front();
        }
        let mut failures = std::mem::take(&mut self.failures);
        failures.sort_by_key(|(nth, _)| *nth);
        Poll::Ready(if failures.is_empty() { Ok(()) } else { Err(PutAllFailed { records: self.records, failures }) })
    }
}

/// The records of a [`Producer::put_all`] that were refused, or whose outcome is unknown. All others are on disk in two zones.
#[derive(Clone, Debug)]
pub struct PutAllFailed {
    records: usize,
    failures: Failures,
}

impl PutAllFailed {
    /// At least one. Each with its record's index in the call, ascending.
    pub fn failures(&self) -> &[(usize, PutFailed)] {
        &self.failures
    }

    /// The same, to [get the records back](PutFailed::into_record).
    pub fn into_failures(self) -> Vec<(usize, PutFailed)> {
        self.failures
    }

    /// The number of records that were acknowledged.
    pub fn acked(&self) -> usize {
        self.records - self.failures.len()
    }
}

impl fmt::Display for PutAllFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refused = self.failures.iter().filter(|(_, failed)| failed.certainly_not_done()).count();
        let (unknown, (nth, first)) = (self.failures.len() - refused, &self.failures[0]);
        write!(
            f,
            "of {} records, {refused} were refused and {unknown} are unknown; record {nth}: {first}",
            self.records
        )
    }
}

impl StdError for PutAllFailed {}

impl From<PutAllFailed> for Error {
    /// The first failure's error. It is [certainly not done](Error::certainly_not_done) only if every record was refused.
    fn from(failed: PutAllFailed) -> Error {
        let is_refused = failed.acked() == 0 && failed.failures.iter().all(|(_, failed)| failed.certainly_not_done());
        let (nth, first) = &failed.failures[0];
        let context =
            format!("{} of {} records were not acknowledged; record {nth}", failed.failures.len(), failed.records);
        first.error().clone().not_done(is_refused).context(context)
    }
}
