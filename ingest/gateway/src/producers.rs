//! One producer for each stream that the gateway writes to. They batch the records of all connections.
//!
//! Invariant: a producer is flushed before it is replaced. Otherwise its successor's records could overtake its own.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{Ack, Client, Producer, ProducerOptions, PutFuture, PutRecord};
use tokio::sync::{OnceCell, RwLock};
use tokio::time::timeout;

use crate::headers::{self, LIMIT_CHECK_PERIOD, LimitChecks};
use crate::refusal::Refusal;

/// After this the connection is closed, and the device sends the message again.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
pub const BUFFERED_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
struct Slot {
    /// An append holds the read lock until the producer has its record. Replacing the producer takes the write lock.
    producer: OnceCell<RwLock<Producer>>,
    /// A node has refused a record for good, so the stream may have a lower limit than the producer knows.
    is_outdated: AtomicBool,
    limit_checks: LimitChecks,
}

pub struct Producers {
    client: Client,
    by_stream: Mutex<HashMap<String, Arc<Slot>>>,
}

impl Producers {
    pub fn new(client: Client) -> Producers {
        Producers { client, by_stream: Mutex::default() }
    }

    /// Waits for buffer space, and so keeps the order of calls. The second future waits until two zones have the record.
    pub async fn append(
        &self,
        stream: &str,
        record: PutRecord,
    ) -> Result<impl Future<Output = Result<Ack, Refusal>> + use<>, Refusal> {
        let known = self.by_stream.lock().unwrap().get(stream).cloned();
        let slot =
            known.unwrap_or_else(|| self.by_stream.lock().unwrap().entry(stream.to_owned()).or_default().clone());
        let open = || async { self.open(stream).await.map(RwLock::new) };
        let shared = slot.producer.get_or_try_init(open).await?;
        if slot.is_outdated.load(Ordering::Relaxed) {
            Box::pin(self.renew(stream, shared, &slot.is_outdated)).await?;
        }
        let producer = shared.read().await;
        let first_try = producer.reserve(&record).await.map(|permit| permit.put(record.clone()));
        drop(producer);
        let put = match first_try {
            Ok(put) => put,
            Err(_) => Box::pin(self.put_refused(stream, shared, &slot.limit_checks, record)).await?,
        };
        Ok(async move {
            let outcome = put.await.map_err(|failed| Refusal::from(braid_client::Error::from(failed)));
            if matches!(outcome, Err(Refusal::Failed(_))) {
                slot.is_outdated.store(true, Ordering::Relaxed);
            }
            outcome
        })
    }

    /// Replaces an outdated producer, unless another append has done that meanwhile.
    async fn renew(
        &self,
        stream: &str,
        shared: &RwLock<Producer>,
        is_outdated: &AtomicBool,
    ) -> Result<(), braid_client::Error> {
        let mut producer = shared.write().await;
        if is_outdated.load(Ordering::Relaxed) {
            replace(&mut producer, self.open(stream).await?).await;
            is_outdated.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// A producer keeps the limits that its stream had when it was opened. If a new one takes more of the record, it replaces the
    /// old one.
    async fn put_refused(
        &self,
        stream: &str,
        shared: &RwLock<Producer>,
        limit_checks: &LimitChecks,
        record: PutRecord,
    ) -> Result<PutFuture, braid_client::Error> {
        if !record.metadata().is_empty()
            && limit_checks.take_turn()
            && let Ok(Ok(successor)) = timeout(LIMIT_CHECK_PERIOD, self.open(stream)).await
            && let Ok(permit) = successor.reserve(&record).await
        {
            let mut producer = shared.write().await;
            replace(&mut producer, successor.clone()).await;
            return Ok(permit.put(record));
        }
        let producer = shared.read().await;
        if let Ok((permit, record)) = headers::reserve(&producer, record.clone()).await {
            return Ok(permit.put(record));
        }
        drop(producer);
        let successor = self.open(stream).await?;
        let (permit, record) = headers::reserve(&successor, record).await?;
        let mut producer = shared.write().await;
        replace(&mut producer, successor.clone()).await;
        Ok(permit.put(record))
    }

    async fn open(&self, stream: &str) -> Result<Producer, braid_client::Error> {
        // QoS 1 is at least once.
        let options = ProducerOptions::default().retry_unknown(true).delivery_timeout(DELIVERY_TIMEOUT);
        // A leader proposes one entry at a time, so more calls would only make its entries smaller.
        let options = options.max_in_flight_per_group(1).max_buffered_bytes(BUFFERED_BYTES_MAX);
        Box::pin(self.client.producer(stream, options)).await
    }
}

async fn replace(producer: &mut Producer, successor: Producer) {
    producer.flush().await;
    *producer = successor;
}
