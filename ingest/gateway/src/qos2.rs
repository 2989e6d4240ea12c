//! Appends the records of a message with QoS 2 exactly once, also if its client sends it again to another gateway.
//!
//! ```text
//!  run the rules ─▶ number the records ─▶ save the numbers in the session ─▶ append ─▶ PUBREC
//! ```
//! All connections share one idempotent producer for each stream (ADR 16). A gateway that gets the message again opens the
//! producer that the session names. That fences the first gateway, and tells how far its records are stored.
//!
//! Invariant: a producer never stores a record after one that is missing, unless no session has that number. So it ends at
//! the first write that fails or whose outcome is unknown, and its successor has a new name.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use braid_client::{Client, HashKey, Producer, ProducerOptions, PutRecord, Reason};
use braid_env::random;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use crate::bus::dispatch::Job;
use crate::gateway::Gateway;
use crate::headers::{self, LIMIT_CHECK_PERIOD, LimitChecks};
use crate::message::Envelope;
use crate::producers::{BUFFERED_BYTES_MAX, DELIVERY_TIMEOUT};
use crate::refusal::Refusal;
use crate::router::Receipt;

/// After a final refusal, the next producer waits this long. The cluster remembers each producer's name for a day or more.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// The cache of fenced producers is emptied when it has more than this many.
const FENCED_KEPT: usize = 64;

/// A session saves this for each message with QoS 2, until its PUBREL.
#[derive(Clone, Serialize, Deserialize)]
pub struct Received {
    pub digest: u32,
    /// This is `None` once all the message's records are stored.
    #[serde(default, rename = "doubt", skip_serializing_if = "Option::is_none")]
    pub in_doubt: Option<InDoubtWrites>,
}

/// The writes of one message whose outcome the session does not know yet.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct InDoubtWrites {
    /// Each attempt sends this as its [`Envelope::id`], so that subscribers can drop copies.
    id: u64,
    intents: Vec<Intent>,
    /// Earlier attempts have stored the records of these actions.
    stored: BTreeSet<String>,
}

/// Names a record that may or may not be stored.
#[derive(Clone, Serialize, Deserialize)]
struct Intent {
    action: String,
    stream: String,
    producer: String,
    number: u64,
    hash_key: String,
}

/// The writes of one message, which wait until its session is saved.
pub struct Staged {
    earlier: InDoubtWrites,
    pinned: Arc<PinnedWriters>,
    appends: Mutex<Vec<StagedAppend>>,
    jobs: Mutex<Vec<Job>>,
}

struct StagedAppend {
    action: String,
    writer: Arc<Writer>,
    append: Append,
}

/// Writes that have their numbers, and wait to hear whether the session has saved them. Dropping this value says that the
/// outcome is unknown, which ends their producers.
pub struct Numbered {
    save_results: Vec<oneshot::Sender<bool>>,
    jobs: Vec<Job>,
}

struct Append {
    record: PutRecord,
    done: oneshot::Sender<Receipt>,
}

/// An append that waits in its producer's queue.
struct Queued {
    append: Append,
    /// Tells whether the session has saved the record's number.
    is_saved: oneshot::Receiver<bool>,
}

/// Holds the time and the cause of a producer's first failure.
type Failure = Arc<OnceLock<(Instant, Refusal)>>;

/// Feeds one idempotent producer.
struct Writer {
    stream: String,
    name: String,
    /// The stream's limit when the producer was opened. The producer takes no larger record.
    record_bytes_max: u64,
    limit_checks: LimitChecks,
    queue: Mutex<Queue>,
    failure: Failure,
}

/// One lock covers both fields, so appends enter the queue in the order of their numbers.
struct Queue {
    last_number: u64,
    sender: mpsc::UnboundedSender<Queued>,
}

pub struct Writers {
    client: Client,
    by_stream: Mutex<HashMap<String, Arc<OnceCell<Arc<Writer>>>>>,
    /// The producers of earlier attempts, by name. They append nothing, and only tell which records are stored.
    fenced: Mutex<HashMap<String, Arc<OnceCell<Producer>>>>,
}

/// For each stream, the writer of a connection's messages in flight, or why one of them got none.
///
/// A writer that ends drops its queue, and the connection learns that only later. Its next messages must fail too: the writer's
/// successor would store them before the client sends the dropped ones again.
#[derive(Default)]
pub struct PinnedWriters {
    by_stream: Mutex<HashMap<String, Result<Arc<Writer>, Refusal>>>,
}

impl Staged {
    /// Finds out what an earlier attempt has stored.
    pub async fn new(
        writers: &Writers,
        pinned: Arc<PinnedWriters>,
        earlier: Option<InDoubtWrites>,
    ) -> Result<Staged, Refusal> {
        let mut earlier = earlier.unwrap_or_else(|| InDoubtWrites { id: random::u64(), ..InDoubtWrites::default() });
        for intent in std::mem::take(&mut earlier.intents) {
            if Box::pin(writers.has_stored(&intent)).await? {
                earlier.stored.insert(intent.action);
            }
        }
        Ok(Staged { earlier, pinned, appends: Mutex::default(), jobs: Mutex::default() })
    }

    /// `action` must name the same record in each attempt.
    pub async fn append(
        &self,
        writers: &Writers,
        action: String,
        stream: &str,
        record: PutRecord,
    ) -> Result<Receipt, Refusal> {
        if self.earlier.stored.contains(&action) {
            return Ok(std::future::ready(Ok(())).boxed());
        }
        let writer = self.pinned.writer(writers, stream, &record).await;
        // After a final refusal, the client does not send the message again.
        if !matches!(writer, Err(Refusal::Failed(_))) {
            self.pinned.by_stream.lock().unwrap().insert(stream.to_owned(), writer.clone());
        }
        let writer = writer?;
        let (done, put) = oneshot::channel();
        self.appends.lock().unwrap().push(StagedAppend { action, writer, append: Append { record, done } });
        Ok(async { Refusal::unless_dropped(put.await.map(Ok))?.await }.boxed())
    }

    pub fn dispatch(&self, envelope: Envelope) -> Receipt {
        let id = (envelope.message.qos == 2).then_some(self.earlier.id);
        let (job, receipt) = Job::new(Envelope { id, ..envelope });
        self.jobs.lock().unwrap().push(job);
        receipt
    }

    pub fn records(&self) -> usize {
        self.appends.lock().unwrap().len()
    }

    /// Numbers and queues the records. The later records of other connections wait until the caller releases these.
    pub fn number(&self) -> (InDoubtWrites, Numbered) {
        let mut in_doubt = self.earlier.clone();
        let mut save_results = Vec::new();
        for StagedAppend { action, writer, append: Append { record, done } } in self.appends.lock().unwrap().drain(..) {
            let mut queue = writer.queue.lock().unwrap();
            queue.last_number += 1;
            let number = queue.last_number;
            in_doubt.intents.push(Intent {
                action,
                stream: writer.stream.clone(),
                producer: writer.name.clone(),
                number,
                hash_key: HashKey::of_partition_key(record.partition_key()).to_string(),
            });
            let (save_result, is_saved) = oneshot::channel();
            let append = Append { record: record.number(number), done };
            // If the producer has ended, this drops `done`, and so the append's receipt fails.
            let _ = queue.sender.send(Queued { append, is_saved });
            save_results.push(save_result);
        }
        let jobs = std::mem::take(&mut *self.jobs.lock().unwrap());
        (in_doubt, Numbered { save_results, jobs })
    }
}

impl Numbered {
    /// Lets the writes proceed, or cancels them. Pass `false` only if the session can never have these numbers.
    pub fn release(self, gateway: &Gateway, is_saved: bool) {
        for save_result in self.save_results {
            let _ = save_result.send(is_saved);
        }
        if is_saved {
            for job in self.jobs {
                gateway.dispatcher.submit(job);
            }
        }
    }
}

impl PinnedWriters {
    /// Call this only when the connection has no message in flight.
    pub fn clear(&self) {
        self.by_stream.lock().unwrap().clear();
    }

    async fn writer(&self, writers: &Writers, stream: &str, record: &PutRecord) -> Result<Arc<Writer>, Refusal> {
        let pinned = self.by_stream.lock().unwrap().get(stream).cloned();
        let writer = match pinned {
            Some(pinned) => pinned?,
            None => writers.writer(stream).await?,
        };
        writers.check_size(&writer, record).await?;
        Ok(writer)
    }
}

impl Writers {
    pub fn new(client: Client) -> Writers {
        Writers { client, by_stream: Mutex::default(), fenced: Mutex::default() }
    }

    /// Returns the stream's writer. Its producer is open before a session names it: otherwise it could open after another
    /// gateway has fenced it.
    async fn writer(&self, stream: &str) -> Result<Arc<Writer>, Refusal> {
        if let Some(at) = self.refused_at(stream) {
            sleep_until(at + REFUSAL_PAUSE).await;
        }
        let slot = {
            let mut by_stream = self.by_stream.lock().unwrap();
            let slot = by_stream.entry(stream.to_owned()).or_default();
            if slot.get().is_some_and(|writer| writer.failure.get().is_some()) {
                *slot = Arc::default();
            }
            slot.clone()
        };
        let start = || async {
            let name = format!("gateway-{:016x}", random::u64());
            let record_bytes_max = self.record_bytes_max(stream).await?;
            let producer = self.open(stream, &name).await?;
            let failure = Failure::default();
            let (sender, receiver) = mpsc::unbounded_channel();
            tokio::spawn(write_in_order(producer, receiver, failure.clone()));
            let queue = Mutex::new(Queue { last_number: 0, sender });
            let limit_checks = LimitChecks::default();
            Ok(Arc::new(Writer { stream: stream.to_owned(), name, record_bytes_max, limit_checks, queue, failure }))
        };
        slot.get_or_try_init(start).await.cloned()
    }

    /// When a final refusal has ended the stream's producer. That refusal says nothing about other records.
    fn refused_at(&self, stream: &str) -> Option<Instant> {
        let by_stream = self.by_stream.lock().unwrap();
        let (at, refusal) = by_stream.get(stream)?.get()?.failure.get()?;
        matches!(refusal, Refusal::Failed(_)).then_some(*at)
    }

    /// Refuses a record that is too large before it has a number. Later, its refusal would end the producer.
    async fn check_size(&self, writer: &Writer, record: &PutRecord) -> Result<(), Refusal> {
        // Headers don't count, because `headers::reserve` leaves them out if it must.
        let bytes = (record.partition_key().len() + record.data().len()) as u64;
        if bytes <= writer.record_bytes_max {
            self.end_if_headers_fit_now(writer, bytes + record.metadata().as_bytes().len() as u64).await;
            return Ok(());
        }
        // If the limit was raised, the record ends this producer. Its client sends it again, and the next producer takes it.
        let max = self.record_bytes_max(&writer.stream).await?;
        if bytes > max {
            return Err(Refusal::Failed(format!("a record of {bytes} bytes exceeds the stream's {max}")));
        }
        Ok(())
    }

    /// Ends a writer that would leave out a record's headers only because it does not know that the limit was raised.
    async fn end_if_headers_fit_now(&self, writer: &Writer, bytes: u64) {
        if bytes > writer.record_bytes_max
            && writer.limit_checks.take_turn()
            && let Ok(Ok(max)) = timeout(LIMIT_CHECK_PERIOD, self.record_bytes_max(&writer.stream)).await
            && bytes <= max
        {
            let _ = writer.failure.set((Instant::now(), Refusal::Unavailable("the stream's limit was raised".into())));
        }
    }

    async fn record_bytes_max(&self, stream: &str) -> Result<u64, Refusal> {
        let description = Box::pin(self.client.describe_stream(stream)).await.map_err(to_refusal)?;
        Ok(description.limits.record_bytes_max)
    }

    async fn has_stored(&self, intent: &Intent) -> Result<bool, Refusal> {
        let slot = {
            let mut fenced = self.fenced.lock().unwrap();
            if fenced.len() > FENCED_KEPT {
                fenced.clear();
            }
            fenced.entry(intent.producer.clone()).or_default().clone()
        };
        let record =
            PutRecord::new("-", "").explicit_hash_key(HashKey::parse(&intent.hash_key).ok()).number(intent.number);
        match slot.get_or_try_init(|| self.open(&intent.stream, &intent.producer)).await {
            // The stream is gone or refuses the gateway, so the new attempt fails too.
            Err(Refusal::Failed(_)) => Ok(false),
            opened => Ok(opened?.has_stored(&record)),
        }
    }

    async fn open(&self, stream: &str, name: &str) -> Result<Producer, Refusal> {
        let options =
            ProducerOptions::default().delivery_timeout(DELIVERY_TIMEOUT).max_buffered_bytes(BUFFERED_BYTES_MAX);
        Box::pin(self.client.producer(stream, options.exactly_once(name))).await.map_err(to_refusal)
    }
}

async fn write_in_order(producer: Producer, mut queue: mpsc::UnboundedReceiver<Queued>, failure: Failure) {
    while let Some(Queued { append: Append { record, done }, is_saved }) = queue.recv().await {
        let Ok(is_saved) = is_saved.await else { break };
        if failure.get().is_some() {
            break;
        }
        if !is_saved {
            continue;
        }
        let Ok((permit, record)) = headers::reserve(&producer, record).await else { break };
        let put = permit.put(record);
        let failure = failure.clone();
        let receipt = async move {
            let result = put.await.map(drop).map_err(|failed| to_refusal(failed.into()));
            result.inspect_err(|refusal| drop(failure.set((Instant::now(), refusal.clone()))))
        };
        let _ = done.send(receipt.boxed());
    }
    let _ = failure.set((Instant::now(), Refusal::Unavailable("the producer has ended".into())));
    drop(queue);
    producer.close().await;
}

/// Only a refusal that the next producer would get too is final.
fn to_refusal(error: braid_client::Error) -> Refusal {
    if error.certainly_not_done() && error.reason() != Some(Reason::ProducerFenced) {
        error.into()
    } else {
        Refusal::Unavailable(error.to_string())
    }
}
