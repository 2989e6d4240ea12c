//! A flow's task: stores the journal's batches in the stream, in order, and never gives up on one.
//!
//! After any failure it opens the producer again, which fences the calls in flight and tells what the cluster has. It then resends
//! the rest.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use braid_client::{Ack, Client, ErrorKind, Producer, ProducerOptions, PutFuture, PutRecord};
use braid_env::backoff::Backoff;
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::Connection;
use crate::batch::{Batch, Header};
use crate::config::{Delivery, Destination};
use crate::convert::cut;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::restores::Watcher;

/// The producer has the next batches while the journal notes the first as stored.
const BATCHES_IN_FLIGHT: usize = 3;

/// The producer sizes its queues by this timeout, so a short one would slow it down.
const DELIVERY_TIMEOUT_MIN: Duration = Duration::from_secs(30);

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// A lasting failure is logged once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How the name of a DirectPut delivery's own stream ends.
const DIRECT_PUT_SUFFIX: &str = ".delivery.source";

/// A session forgets its shards when it has seen this many. It then asks for the cluster's id a few more times.
const SHARDS_MAX: usize = 20_000;

pub type Failure = Box<dyn Error + Send + Sync>;

pub struct Sender {
    connection: Connection,
    journal: Journal,
    delivery: Delivery,
    metrics: Metrics,
    watcher: Watcher,
    /// The batches taken from the journal and not yet stored.
    queue: VecDeque<Arc<Batch>>,
    /// The outcomes of the first of them.
    flights: VecDeque<Flight>,
    session: Option<Session>,
}

/// The puts of one batch.
#[derive(Default)]
struct Flight {
    outcomes: Vec<PutFuture>,
    /// Set if the producer has not taken all of its records.
    closed: Option<braid_client::Error>,
}

/// An open producer for the batches of one run.
struct Session {
    run: u128,
    producer: Producer,
    record_bytes_max: usize,
    client: Client,
    stream: String,
    /// The indexes and creation seconds of the shards that have acknowledged records.
    shards: BTreeSet<(u32, u64)>,
}

impl Session {
    fn is_new_shard(&mut self, ack: &Ack) -> bool {
        if self.shards.len() >= SHARDS_MAX {
            self.shards.clear();
        }
        self.shards.insert((ack.shard.0, ack.sequence_number.created_s))
    }
}

impl Sender {
    pub fn new(connection: &Connection, journal: Journal, delivery: Delivery, metrics: Metrics) -> Sender {
        let (queue, flights) = Default::default();
        let watcher = Watcher::new(journal.clone(), metrics.clone());
        Sender { connection: connection.clone(), journal, delivery, metrics, watcher, queue, flights, session: None }
    }

    pub fn watcher(&self) -> Watcher {
        self.watcher.clone()
    }

    /// Ends when `inbox` is closed and everything is stored.
    pub async fn run(mut self, recovered: VecDeque<Batch>, mut inbox: mpsc::Receiver<Batch>) {
        self.metrics.pending_records.increment(recovered.iter().map(|batch| batch.header.count).sum::<u64>() as f64);
        self.queue = recovered.into_iter().map(Arc::new).collect();
        let (mut failures, mut warned) = (0_u32, None::<Instant>);
        loop {
            if self.queue.is_empty() {
                let Some(batch) = inbox.recv().await else { return };
                self.queue.push_back(Arc::new(batch));
            }
            let destination = self.queue[0].header.destination.clone();
            match self.store_first(&mut inbox).await {
                Ok(()) => {
                    failures = 0;
                    if warned.take().is_some() {
                        info!("sending to {destination} again");
                    }
                }
                Err(error) => {
                    self.metrics.errors.increment(1);
                    if warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
                        warn!("can't send to {destination}, retrying: {error}");
                        warned = Some(Instant::now());
                    }
                    self.flights.clear();
                    if let Some(session) = self.session.take() {
                        session.producer.close_within(Duration::ZERO).await;
                    }
                    failures = failures.saturating_add(1);
                    tokio::time::sleep(BACKOFF.delay(failures)).await;
                }
            }
        }
    }

    async fn store_first(&mut self, inbox: &mut mpsc::Receiver<Batch>) -> Result<(), Failure> {
        let first = Arc::clone(&self.queue[0]);
        if first.header.count > 0 && self.session.as_ref().is_none_or(|session| session.run != first.header.run) {
            self.session = Some(self.open(&first.header).await?);
        }
        while self.flights.len() < BATCHES_IN_FLIGHT {
            if self.queue.len() == self.flights.len() {
                self.queue.extend(inbox.try_recv().map(Arc::new));
            }
            let Some(batch) = self.queue.get(self.flights.len()) else { break };
            let flight = match &self.session {
                _ if batch.header.count == 0 => Flight::default(),
                Some(session) if session.run == batch.header.run => self.put(session, batch).await?,
                _ => break,
            };
            self.flights.push_back(flight);
        }
        let flight = self.flights.pop_front().expect("the first batch is in flight");
        let mut has_new_shard = false;
        for outcome in flight.outcomes {
            let ack = outcome.await?;
            has_new_shard |= self.session.as_mut().expect("a put has a session").is_new_shard(&ack);
        }
        flight.closed.map_or(Ok(()), Err)?;
        // A producer can outlast a restore without an error. But a restore replaces every open shard.
        if has_new_shard && let Some(session) = &self.session {
            self.watcher.check(&session.client, &session.stream).await?;
        }
        let (journal, batch) = (self.journal.clone(), Arc::clone(&first));
        let marked = tokio::task::spawn_blocking(move || journal.mark_stored(&batch)).await?;
        marked.map_err(|error| format!("can't write to {:?}: {error}", self.journal.directory()))?;
        self.queue.pop_front();
        self.metrics.pending_records.decrement(first.header.count as f64);
        self.metrics.stored_records.increment(first.header.count);
        self.metrics.stored_bytes.increment(first.records.len() as u64 - 4 * first.header.count);
        Ok(())
    }

    async fn open(&self, header: &Header) -> Result<Session, Failure> {
        let (client, stream) = connect(&self.connection, &header.destination).await?;
        self.watcher.check(&client, &stream).await?;
        let record_bytes_max = client.describe_stream(&stream).await?.limits.record_bytes_max as usize;
        let options = ProducerOptions::default()
            .exactly_once(header.producer())
            .max_batch_records(self.delivery.records_max)
            .max_batch_bytes(self.delivery.bytes_max)
            .delivery_timeout(self.connection.options.call_timeout.max(DELIVERY_TIMEOUT_MIN));
        let producer = client.producer(&stream, options).await?;
        Ok(Session { run: header.run, producer, record_bytes_max, client, stream, shards: BTreeSet::new() })
    }

    async fn put(&self, session: &Session, batch: &Batch) -> Result<Flight, Failure> {
        let mut outcomes = Vec::with_capacity(batch.header.count as usize);
        let mut cut_records = 0;
        for (number, key, mut data) in batch.records() {
            // The stream's limit may be lower than the reader's, and the record would block the flow for good.
            let limit = session.record_bytes_max - key.len();
            if data.len() > limit {
                data = cut(&data, limit, &self.delivery.terminator).into();
                cut_records += 1;
            }
            let record = PutRecord::new(key, data).number(number);
            if !session.producer.has_stored(&record) {
                match session.producer.reserve(&record).await {
                    Ok(permit) => outcomes.push(permit.put(record)),
                    // An earlier record has closed the producer, and its outcome says why.
                    Err(error) if error.kind() == ErrorKind::Closed => {
                        return Ok(Flight { outcomes, closed: Some(error) });
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if cut_records > 0 {
            warn!(
                "cut {cut_records} records to the {} bytes that {} takes",
                session.record_bytes_max, batch.header.destination
            );
            self.metrics.cut_records.increment(cut_records);
        }
        Ok(Flight { outcomes, closed: None })
    }
}

/// Connects to the destination's cluster. Also returns the name of the stream that takes its records.
pub async fn connect(connection: &Connection, destination: &Destination) -> Result<(Client, String), Failure> {
    let client = Client::connect(connection.endpoints(destination), connection.options.clone()).await?;
    let stream = match destination {
        Destination::Stream(name) => name.clone(),
        Destination::DeliveryStream(name) => {
            let source = client.resources("delivery").describe(name).await?.source;
            if !source.ends_with(DIRECT_PUT_SUFFIX) {
                return Err(format!("it is not DirectPut, but reads {source}: set \"kinesisStream\" to that").into());
            }
            source
        }
    };
    Ok((client, stream))
}
