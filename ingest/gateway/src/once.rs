//! Appends the records of a message with QoS 2 exactly once, also if its client sends it again to another gateway.
//!
//! ```text
//!  run the rules ─▶ number the records ─▶ save the numbers in the session ─▶ append ─▶ PUBREC
//! ```
//! All connections share one idempotent producer for each stream (ADR 16). A gateway that gets the message again opens the
//! producer that the session names. That fences the first gateway, and tells how far its records are stored.
//!
//! Invariant: a producer never stores a record after one that is missing, unless no session has that number. So it ends at
//! the first failure or doubt, and its successor has a new name.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use braid_client::{Client, HashKey, Producer, ProducerOptions, PutRecord, Reason};
use braid_env::random;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, mpsc, oneshot};
use tokio::time::Instant;

use crate::bus::dispatch::Job;
use crate::gateway::Gateway;
use crate::message::Parcel;
use crate::producers::{BUFFERED_BYTES_MAX, DELIVERY_TIMEOUT};
use crate::refusal::Refusal;
use crate::router::Receipt;

/// How long a stream's refusal is believed. The cluster remembers each producer's name for a day.
const REFUSAL_VALID: Duration = Duration::from_secs(30);
const FENCED_KEPT: usize = 64;

/// What a session saves of a message with QoS 2, until its PUBREL.
#[derive(Clone, Serialize, Deserialize)]
pub struct Received {
    pub digest: u32,
    /// `None`: all its records are stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<Doubt>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Doubt {
    /// See [`Parcel::id`].
    id: u64,
    intents: Vec<Intent>,
    /// The actions whose records earlier attempts have stored.
    stored: BTreeSet<String>,
}

/// A record that may be stored.
#[derive(Clone, Serialize, Deserialize)]
struct Intent {
    action: String,
    stream: String,
    producer: String,
    number: u64,
    hash_key: String,
}

/// The writes of one message, which wait until its session is saved.
#[derive(Default)]
pub struct Staged {
    earlier: Doubt,
    appends: Mutex<Vec<(String, Arc<Writer>, Append)>>,
    jobs: Mutex<Vec<Job>>,
}

/// Dropping it means that the session may or may not have the numbers.
pub struct Numbered {
    verdicts: Vec<oneshot::Sender<bool>>,
    jobs: Vec<Job>,
}

struct Append {
    record: PutRecord,
    done: oneshot::Sender<Receipt>,
}

/// An append, and whether its session has saved its number.
type Turn = (Append, oneshot::Receiver<bool>);
type Failure = Arc<OnceLock<(Instant, Refusal)>>;

/// One producer.
struct Writer {
    stream: String,
    name: String,
    /// The last number, and the appends in the order of theirs.
    queue: Mutex<(u64, mpsc::UnboundedSender<Turn>)>,
    failure: Failure,
}

pub struct Writers {
    client: Client,
    by_stream: Mutex<HashMap<String, Arc<OnceCell<Arc<Writer>>>>>,
    /// By name. They only answer what is stored.
    fenced: Mutex<HashMap<String, Arc<OnceCell<Producer>>>>,
}

impl Staged {
    /// Finds out what an earlier attempt has stored.
    pub async fn new(writers: &Writers, earlier: Option<Doubt>) -> Result<Staged, Refusal> {
        let mut earlier = earlier.unwrap_or_else(|| Doubt { id: random::u64(), ..Doubt::default() });
        for intent in std::mem::take(&mut earlier.intents) {
            if Box::pin(writers.has_stored(&intent)).await? {
                earlier.stored.insert(intent.action);
            }
        }
        Ok(Staged { earlier, ..Staged::default() })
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
        let (writer, (done, put)) = (writers.writer(stream).await?, oneshot::channel());
        self.appends.lock().unwrap().push((action, writer, Append { record, done }));
        Ok(async { Refusal::unless_dropped(put.await.map(Ok))?.await }.boxed())
    }

    pub fn dispatch(&self, parcel: Parcel) -> Receipt {
        let (job, receipt) = Job::new(Parcel { id: (parcel.message.qos == 2).then_some(self.earlier.id), ..parcel });
        self.jobs.lock().unwrap().push(job);
        receipt
    }

    pub fn records(&self) -> usize {
        self.appends.lock().unwrap().len()
    }

    /// Other connections' later records wait until the result is released.
    pub fn number(&self) -> (Doubt, Numbered) {
        let (mut doubt, mut verdicts) = (self.earlier.clone(), Vec::new());
        for (action, writer, Append { record, done }) in self.appends.lock().unwrap().drain(..) {
            let (mut queue, (verdict, is_saved)) = (writer.queue.lock().unwrap(), oneshot::channel());
            queue.0 += 1;
            let (number, hash_key) = (queue.0, HashKey::of_partition_key(record.partition_key()).to_string());
            doubt.intents.push(Intent {
                action,
                stream: writer.stream.clone(),
                producer: writer.name.clone(),
                number,
                hash_key,
            });
            let _ = queue.1.send((Append { record: record.number(number), done }, is_saved)); // its receipt fails
            verdicts.push(verdict);
        }
        (doubt, Numbered { verdicts, jobs: std::mem::take(&mut self.jobs.lock().unwrap()) })
    }
}

impl Numbered {
    /// If the numbers are not saved, they must never be.
    pub fn release(self, gateway: &Gateway, is_saved: bool) {
        for verdict in self.verdicts {
            let _ = verdict.send(is_saved);
        }
        self.jobs.into_iter().filter(|_| is_saved).for_each(|job| gateway.dispatcher.submit(job));
    }
}

impl Writers {
    pub fn new(client: Client) -> Writers {
        Writers { client, by_stream: Mutex::default(), fenced: Mutex::default() }
    }

    /// It is open before a session names it. Otherwise it could open after another gateway has fenced it.
    async fn writer(&self, stream: &str) -> Result<Arc<Writer>, Refusal> {
        let slot = {
            let mut by_stream = self.by_stream.lock().unwrap();
            let slot = by_stream.entry(stream.to_owned()).or_default();
            match slot.get().and_then(|writer| writer.failure.get()) {
                Some((at, refusal @ Refusal::Failed(_))) if at.elapsed() < REFUSAL_VALID => return Err(refusal.clone()),
                Some(_) => *slot = Arc::default(),
                None => {}
            }
            slot.clone()
        };
        let start = || async {
            let (name, failure) = (format!("gateway-{:016x}", random::u64()), Failure::default());
            let (queue, turns) = mpsc::unbounded_channel();
            tokio::spawn(write_in_order(self.open(stream, &name).await?, turns, failure.clone()));
            Ok(Arc::new(Writer { stream: stream.to_owned(), name, queue: Mutex::new((0, queue)), failure }))
        };
        slot.get_or_try_init(start).await.cloned()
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

async fn write_in_order(producer: Producer, mut turns: mpsc::UnboundedReceiver<Turn>, failure: Failure) {
    while let Some((Append { record, done }, is_saved)) = turns.recv().await {
        let Ok(is_saved) = is_saved.await else { break };
        if !is_saved {
            continue;
        }
        let Ok(permit) = producer.reserve(&record).await else { break };
        let (put, failure) = (permit.put(record), failure.clone());
        let receipt = async move {
            let result = put.await.map(drop).map_err(|failed| to_refusal(failed.into()));
            result.inspect_err(|refusal| drop(failure.set((Instant::now(), refusal.clone()))))
        };
        let _ = done.send(receipt.boxed());
    }
    let _ = failure.set((Instant::now(), Refusal::Unavailable("the producer has ended".into())));
    drop(turns);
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
