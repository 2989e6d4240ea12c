//! The producer: takes records and returns the outcome of each one.
//!
//! Owns the public API and the memory limit. `record` has what is put and what comes back.
//! `gates` limits what waits for each shard, `inbox` joins puts into runs, `queue` decides what to send
//! when, `verdict` decides what may be sent again, and `run` does the I/O. Its invariants:
//!
//! - every put resolves, to an [`Ack`] or a [`PutFailed`], within the delivery timeout plus one request timeout, or when
//!   `close_within` ends;
//! - unresolved records use at most `max_buffered_bytes`, and those of a shard are only as many as it takes well within
//!   the delivery timeout: `reserve` waits for room;
//! - records of one partition key are acknowledged in the order of their puts (see `queue`);
//! - a record with an unknown outcome is reported, not sent again, unless the producer numbers its records (`numbering`).
//!   Then the cluster tells what it has, and stores nothing twice.

mod append;
mod bulk;
mod calls;
mod claim;
mod gates;
mod import;
mod inbox;
mod numbering;
mod pack;
mod pending;
mod queue;
mod record;
mod routes;
mod run;
mod slices;
mod verdict;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_stream::name::PartitionKey;
use braid_stream::{HashKey, limits};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use crate::admin::streams::StreamDescription;
use crate::aggregate::OVERHEAD_BYTES;
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::options::{refused, setters, some_time, within};
pub use bulk::{PutAllFailed, PutAllFuture};
use claim::Callback;
pub use claim::PutFuture;
use gates::{Gates, Place};
pub use import::Import;
use numbering::Numbering;
use pending::RunLimits;
use queue::Queues;
pub use record::{Ack, PutFailed, PutRecord};
use routes::Routes;
use run::{Orders, Packing, Worker};
use verdict::Rules;

/// Memory that a waiting record uses besides its bytes: entries in maps and queues, and the channel for its outcome. It
/// counts towards the limit, so that many tiny records are limited too.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// More batches than this would only wait at the leader.
const IN_FLIGHT_MAX: usize = 1_024;

/// The largest memory limit in bytes: semaphores count in 32 bits.
const BUFFERED_BYTES_MAX: usize = u32::MAX as usize;

/// Settings of a [`Producer`]. Each field has a method of the same name, for chains.
///
/// ```
/// use std::time::Duration;
/// use braid_client::ProducerOptions;
///
/// let options = ProducerOptions::default().delivery_timeout(Duration::from_secs(10)).retry_unknown(true);
/// # assert!(options.retry_unknown);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProducerOptions {
    /// How long a record may wait for others to join its batch: up to five times as long while another batch for the same Raft
    /// group is in flight.
    ///
    /// With zero, the default, a record is sent at once if the producer is idle. A busy producer waits for its batch in flight,
    /// for at most 8 ms, and pauses between batches that are not full: up to 3 ms for each of the stream's Raft groups, and 8 ms
    /// at most.
    pub linger: Duration,
    /// Maximum number of records in a batch: 1 to 10,000. Batches have at most 500 with `aggregate_bytes`, with `exactly_once`, and
    /// for nodes before version 0.2.0.
    pub max_batch_records: usize,
    /// Maximum size of a batch, data plus partition keys: up to 5 MiB. A record that is larger goes alone.
    pub max_batch_bytes: u64,
    /// Maximum number of batches in flight per Raft group: 1 to 1,024. (A shard is never in more than one of them.)
    ///
    /// With 0, the default, it follows the distance: one for every 3.5 ms that a call takes without queues, from 8 to 13.
    pub max_in_flight_per_group: usize,
    /// Maximum size of all unresolved records, including a few hundred bytes of bookkeeping per record: 1 byte to 4 GiB.
    /// `put` and `reserve` wait for room. A single record above the limit is accepted once nothing else is buffered.
    pub max_buffered_bytes: usize,
    /// How long the producer retries a refused record, counted from the moment when it has room for it, to within 0.1 %. While a shard
    /// has more to do than it manages in a tenth of this time, there is no room for further records. But a shard always
    /// has room for what its limits allow in a hundredth of this time: 600 small records by default.
    pub delivery_timeout: Duration,
    /// Pack small records of a shard into aggregated records of up to this size in bytes, as the Kinesis Producer
    /// Library does (its default is 51,200). `None` sends each record separately. With aggregation a shard accepts more
    /// records per second, but readers must unpack them ([`ConsumerOptions::deaggregate`](crate::ConsumerOptions),
    /// KCL).
    pub aggregate_bytes: Option<usize>,
    /// Exactly-once: the producer's name, 1 to 128 characters of `[a-zA-Z0-9_.-]`. The producer then numbers its records, and
    /// repeats what may have been lost; the cluster stores nothing twice. The name is the same after a restart: a new
    /// producer with this name locks out the old one, also in another process. Not together with `aggregate_bytes` or
    /// `retry_unknown`.
    pub exactly_once: Option<String>,
    /// At-least-once: also retry records that *may* have been appended. Off by default. With it, a record may be in the
    /// stream twice, and the second copy may come after later records of its key.
    pub retry_unknown: bool,
}

impl Default for ProducerOptions {
    fn default() -> ProducerOptions {
        ProducerOptions {
            linger: Duration::ZERO,
            max_batch_records: limits::APPEND_RECORDS_MAX,
            max_batch_bytes: limits::PUT_BYTES_MAX,
            max_in_flight_per_group: 0,
            max_buffered_bytes: 64 << 20,
            delivery_timeout: Duration::from_secs(60),
            aggregate_bytes: None,
            exactly_once: None,
            retry_unknown: false,
        }
    }
}

impl ProducerOptions {
    setters! {
        linger: Duration,
        max_batch_records: usize,
        max_batch_bytes: u64,
        max_in_flight_per_group: usize,
        max_buffered_bytes: usize,
        delivery_timeout: Duration,
        aggregate_bytes: Option<usize>,
        retry_unknown: bool,
    }

    /// Sets `exactly_once` to the producer's name.
    pub fn exactly_once(mut self, name: impl Into<String>) -> Self {
        self.exactly_once = Some(name.into());
        self
    }

    /// Checks the options for a stream whose records have up to `record_bytes_max` bytes.
    fn check(&self, record_bytes_max: usize) -> Result<(), Error> {
        within("max_batch_records", self.max_batch_records, 1..=limits::APPEND_RECORDS_MAX)?;
        within("max_batch_bytes", self.max_batch_bytes, 1..=limits::PUT_BYTES_MAX)?;
        within("max_in_flight_per_group", self.max_in_flight_per_group, 0..=IN_FLIGHT_MAX)?;
        within("max_buffered_bytes", self.max_buffered_bytes, 1..=BUFFERED_BYTES_MAX)?;
        some_time("delivery_timeout", self.delivery_timeout)?;
        if self.linger >= self.delivery_timeout {
            let allowed = format!("less than delivery_timeout, {:?}", self.delivery_timeout);
            return Err(refused("linger", self.linger, allowed));
        }
        if self.exactly_once.is_some() && (self.aggregate_bytes.is_some() || self.retry_unknown) {
            let message = "exactly_once can't be combined with aggregate_bytes or retry_unknown";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        // An aggregated record has a partition key of its own.
        let room = record_bytes_max.saturating_sub(4 * limits::PARTITION_KEY_CHARS_MAX);
        within("aggregate_bytes", self.aggregate_bytes.unwrap_or(0), 0..=room)
    }
}

/// The outcome of a record.
type Outcome = Result<Ack, PutFailed>;

/// How many records of a producer have which outcome. It omits those that the producer never took, because they exceeded a limit
/// or it was closed: only their own calls report them.
#[derive(Copy, Clone, Eq, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    /// Records on disk in two zones.
    pub acked: u64,
    /// Records that were not appended and never will be.
    pub refused: u64,
    /// Records that may have been appended, or may still be.
    pub unknown: u64,
}

impl Summary {
    fn count(&mut self, outcome: &Outcome, records: u64) {
        match outcome {
            Ok(_) => self.acked += records,
            Err(failed) if failed.certainly_not_done() => self.refused += records,
            Err(_) => self.unknown += records,
        }
    }
}

/// A producer for one stream. Cheap to clone; clones share the queues, the order of records and the memory limit. After
/// the last clone is dropped, records already put are still sent in the background.
///
/// [`put`](Producer::put) waits for one record's outcome. To have many records on their way, use
/// [`put_all`](Producer::put_all). If each needs its own outcome, `reserve` room for each,
/// and collect the futures:
///
/// ```no_run
/// use braid_client::{Client, ProducerOptions, PutRecord};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::from_env().await?;
/// let producer = client.stream("events").producer(ProducerOptions::default()).await?;
/// let mut puts = Vec::new();
/// for n in 0..1_000 {
///     let record = PutRecord::new(format!("user-{}", n % 10), format!("event {n}"));
///     puts.push(producer.reserve(&record).await?.put(record));
/// }
/// for put in puts {
///     println!("stored at {}", put.await?.sequence_number);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Producer {
    inbox: Arc<inbox::Sender>,
    /// When to give up all records that are left.
    stop_at: watch::Sender<Option<Instant>>,
    /// Closed by the worker after the last outcome.
    summary: watch::Receiver<Summary>,
    gates: Arc<Gates>,
    numbering: Option<Arc<Numbering>>,
    budget: Arc<Semaphore>,
    budget_bytes: usize,
    record_bytes_max: usize,
    takes_metadata: bool,
}

impl Client {
    /// Starts a producer for a stream.
    ///
    /// Cancel-safe: nothing is put before it returns.
    ///
    /// # Errors
    /// `InvalidArgument`: an option is out of bounds; the message names it. Refused: no such stream.
    pub async fn producer(&self, stream: &str, options: ProducerOptions) -> Result<Producer, Error> {
        Producer::open(self.clone(), stream, options).await
    }
}

impl Producer {
    async fn open(client: Client, stream: &str, options: ProducerOptions) -> Result<Producer, Error> {
        let opening = client.bounded();
        let StreamDescription { limits, compressed, takes_metadata, .. } = opening.describe_stream(stream).await?;
        let record_bytes_max = limits.record_bytes_max as usize;
        let shards = opening.list_shards(stream).await?;
        let routes = Routes::of(&shards)
            .map_err(|e| Error::new(ErrorKind::Unavailable, format!("stream {stream:?} can't be written: {e}")))?;

        options.check(record_bytes_max)?;
        let numbering = match &options.exactly_once {
            Some(name) => Some(Arc::new(Numbering::open(client.clone(), stream, name).await?)),
            None => None,
        };
        let aggregate = options.aggregate_bytes;
        let overhead = match aggregate {
            Some(_) => (limits::PUT_RECORDS_MAX * 2 * OVERHEAD_BYTES) as u64,
            None => 0,
        };
        let rules = Rules {
            records_max: options.max_batch_records,
            bytes_max: options.max_batch_bytes.min(limits::PUT_BYTES_MAX - overhead),
            in_flight_max: Some(options.max_in_flight_per_group).filter(|batches| *batches > 0),
            linger: options.linger,
            delivery_timeout: options.delivery_timeout,
            retry_unknown: options.retry_unknown,
            whole_slices: options.exactly_once.is_some(),
            encoded: aggregate.is_none() && numbering.is_none(),
        };
        let budget_bytes = options.max_buffered_bytes;
        let (inbox, received) = inbox::channel(RunLimits::new(&rules));
        let (stop_at, stop) = watch::channel(None);
        let (counted, summary) = watch::channel(Summary::default());
        let orders = Orders { inbox: received, stop_at: stop };
        let gates = Arc::new(Gates::new(routes.clone(), limits, options.delivery_timeout));
        let queues = Queues::new(rules, routes);
        let packing = Packing { aggregate, numbering: numbering.clone(), is_compressed: compressed };
        let worker = Worker::new(client, stream, queues, Arc::clone(&gates), packing, orders, counted);
        drop(task::spawn(worker.run()));
        let (inbox, budget) = (Arc::new(inbox), Arc::new(Semaphore::new(budget_bytes)));
        Ok(Producer {
            inbox,
            stop_at,
            summary,
            gates,
            numbering,
            budget,
            budget_bytes,
            record_bytes_max,
            takes_metadata,
        })
    }

    /// Whether its records may have [metadata](PutRecord::with_metadata): the cluster was at feature level 21 when it was opened.
    pub fn takes_metadata(&self) -> bool {
        self.takes_metadata
    }

    /// Whether an earlier run of this producer has stored this record's [`number`](PutRecord::number), or a higher one, for its
    /// hash key. Always false without a number, or without [`exactly_once`](ProducerOptions::exactly_once).
    ///
    /// **It does not compare data.** Use it only if a number always means the same record, as an offset in a shard does. For a
    /// file, a table or any other input that may change, use [`import`](Producer::import).
    pub fn has_stored(&self, record: &PutRecord) -> bool {
        let stored = self.numbering.as_ref().map_or(0, |it| it.stored(record.hash()));
        record.number.is_some_and(|number| number <= stored)
    }

    /// Puts a record and waits for its outcome. A record is on disk in two zones before this returns `Ok`.
    ///
    /// Not cancel-safe: if it is dropped, the record may be in the stream, or may still get there.
    ///
    /// # Errors
    /// See [`PutFailed`], which contains the record. `InvalidArgument`: the record exceeds a limit. `Closed`: the
    /// producer is closed.
    pub async fn put(&self, record: PutRecord) -> Result<Ack, PutFailed> {
        match self.reserve(&record).await {
            Ok(permit) => permit.put(record).await,
            Err(error) => Err(PutFailed::new(record, error)),
        }
    }

    /// Like [`put`](Producer::put), but waits for at most `limit`.
    ///
    /// Not cancel-safe, as `put`.
    ///
    /// # Errors
    /// Those of `put`, and `TimedOut`. If there was no room in time, the record is refused. Otherwise its outcome is unknown: the
    /// producer still tries to store it, until its delivery timeout.
    pub async fn put_within(&self, record: PutRecord, limit: Duration) -> Result<Ack, PutFailed> {
        let deadline = Instant::now() + limit;
        let timed_out = |what| Error::new(ErrorKind::TimedOut, format!("the record had no {what} within {limit:?}"));
        let permit = match time::timeout_at(deadline, self.reserve(&record)).await {
            Ok(Ok(permit)) => permit,
            Ok(Err(error)) => return Err(PutFailed::new(record, error)),
            Err(_) => return Err(PutFailed::new(record, timed_out("room in the producer"))),
        };
        match time::timeout_at(deadline, permit.put(record.clone())).await {
            Ok(outcome) => outcome,
            Err(_) => Err(PutFailed::new(record, timed_out("outcome").not_done(false))),
        }
    }

    /// Waits until there is room for a record. So a writer that is faster than a shard is slowed down to the shard's
    /// rate. Then [`Permit::put`] takes the record at once. Records that are put one after the other keep their order.
    ///
    /// Cancel-safe: if it is dropped, it only loses its place in the queue.
    ///
    /// # Errors
    /// `InvalidArgument`: the record exceeds a limit. `Closed`: the producer is closed.
    pub async fn reserve(&self, record: &PutRecord) -> Result<Permit<'_>, Error> {
        self.check(record)?;
        let bytes = record.size();
        if self.inbox.is_closed() {
            return Err(closed());
        }
        let place = self.gates.enter(record.hash(), bytes).await;
        let share = self.share_of_budget(cost(record)).await;
        Ok(Permit { inbox: &self.inbox, hash: record.hash(), bytes, place, share, takes_metadata: self.takes_metadata })
    }

    /// Waits for this much of the memory limit, or for all of it.
    async fn share_of_budget(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = u32::try_from(bytes.min(self.budget_bytes)).expect("the budget fits 32 bits");
        Arc::clone(&self.budget).acquire_many_owned(bytes).await.expect("the budget is never closed")
    }

    /// Checks a record against the limits.
    fn check(&self, record: &PutRecord) -> Result<(), Error> {
        if PartitionKey::check_text(&record.key).is_err() {
            let message = format!("a partition key has 1 to 256 characters, not {}", record.key.chars().count());
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        if record.number.is_some() && self.numbering.is_none() {
            let message = "a record has a number only with ProducerOptions::exactly_once";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        record.check_metadata(self.takes_metadata)?;
        let bytes = record.size();
        if bytes > self.record_bytes_max {
            let message = format!("a record of {bytes} bytes exceeds the stream's {}", self.record_bytes_max);
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        Ok(())
    }

    /// Waits until every earlier put has its outcome. Meanwhile batches are sent without lingering. Cancel-safe.
    pub async fn flush(&self) {
        let (done, wait) = oneshot::channel();
        self.inbox.flush(done);
        // An error means that the worker has ended, and all its records with it.
        let _ = wait.await;
    }

    /// Like [`flush`](Producer::flush), but waits for at most `limit`. Cancel-safe.
    ///
    /// # Errors
    /// `TimedOut`: some records have no outcome yet. The producer goes on with them.
    pub async fn flush_within(&self, limit: Duration) -> Result<(), Error> {
        time::timeout(limit, self.flush()).await.map_err(|_| {
            Error::new(ErrorKind::TimedOut, format!("some records had no outcome within {limit:?}")).not_done(false)
        })
    }

    /// Accepts no more puts, on any clone, and waits until every put has its outcome. Returns the number of each
    /// outcome, for all records of this producer. With a full buffer this can take as long as the delivery timeout.
    /// Cancel-safe: if it is dropped, the producer closes all the same, and another call returns the numbers.
    pub async fn close(&self) -> Summary {
        self.inbox.close();
        let mut summary = self.summary.clone();
        while summary.changed().await.is_ok() {}
        *summary.borrow()
    }

    /// Like [`close`](Producer::close), but for at most `limit`. Then it gives up what is left: records that were not
    /// sent yet are refused, and those in flight are unknown. May be called while another task waits in `close`. Cancel-safe, as `close` is.
    pub async fn close_within(&self, limit: Duration) -> Summary {
        let at = Instant::now() + limit;
        self.stop_at.send_if_modified(|old| {
            let sooner = old.is_none_or(|old| at < old);
            if sooner {
                *old = Some(at);
            }
            sooner
        });
        self.close().await
    }

    /// Whether the producer accepts no more puts: it was closed, or it took a record with a [`number`](PutRecord::number) and
    /// could not store it. Without such numbers, a producer that a newer one has locked out stays open, and each put fails.
    pub fn is_closed(&self) -> bool {
        self.inbox.is_closed()
    }

    /// Size of all unresolved records, including bookkeeping.
    pub fn buffered_bytes(&self) -> usize {
        self.budget_bytes - self.budget.available_permits()
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("buffered_bytes", &self.buffered_bytes()).finish_non_exhaustive()
    }
}

/// Room for one record, from [`Producer::reserve`]. Dropping it gives the room back.
#[must_use = "the room is for a record: call `put`"]
pub struct Permit<'a> {
    inbox: &'a inbox::Sender,
    hash: HashKey,
    bytes: usize,
    place: Place,
    share: OwnedSemaphorePermit,
    takes_metadata: bool,
}

impl Permit<'_> {
    /// Puts the record for which the room was reserved, and returns the future of its outcome. The record is sent even
    /// if nobody polls that future.
    ///
    /// A record with another key, or a larger one, is refused as `InvalidArgument`.
    pub fn put(self, record: PutRecord) -> PutFuture {
        match self.check(&record) {
            Ok(()) => self.inbox.put(record, self.share, self.place),
            Err(error) => PutFuture::failed(PutFailed::new(record, error)),
        }
    }

    /// Like [`put`](Permit::put), but calls `on_delivery` with the outcome, exactly once. [`flush`](Producer::flush) and
    /// [`close`](Producer::close) return only after that call.
    ///
    /// The callback runs in the producer's task, so it must not block. If the record is refused at once, it runs in this call.
    /// A panic in it is logged, and the producer goes on.
    pub fn put_with_callback(
        self,
        record: PutRecord,
        on_delivery: impl FnOnce(Result<Ack, PutFailed>) + Send + 'static,
    ) {
        let mut callback = Callback::new(on_delivery);
        match self.check(&record) {
            Ok(()) => self.inbox.put_with_callback(record, self.share, self.place, callback),
            Err(error) => callback.call(Err(PutFailed::new(record, error))),
        }
    }

    fn check(&self, record: &PutRecord) -> Result<(), Error> {
        // With an explicit hash key, equal hashes say nothing about the partition key.
        if record.hash() != self.hash || record.size() > self.bytes || PartitionKey::check_text(&record.key).is_err() {
            return Err(Error::new(ErrorKind::InvalidArgument, "the room was reserved for another record"));
        }
        record.check_metadata(self.takes_metadata)
    }
}

impl fmt::Debug for Permit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// What a record takes of the memory limit.
fn cost(record: &PutRecord) -> usize {
    record.size() + RECORD_OVERHEAD_BYTES
}

fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the producer is closed")
}

fn task_ended() -> PutFailed {
    let why = "the producer's task ended before the outcome was known";
    PutFailed::lost(Error::new(ErrorKind::Internal, why).not_done(false))
}
