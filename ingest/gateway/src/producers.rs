//! One producer for each stream that the gateway writes to. They batch the records of all connections.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{Ack, Client, Producer, ProducerOptions, PutFuture, PutRecord};
use tokio::sync::{OnceCell, RwLock};

use crate::headers;
use crate::refusal::Refusal;

/// After this the connection is closed, and the device sends the message again.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
pub const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// An append holds the read lock until the producer has its record. Replacing the producer takes the write lock.
type Slot = Arc<OnceCell<RwLock<Producer>>>;

pub struct Producers {
    client: Client,
    by_stream: Arc<Mutex<HashMap<String, Slot>>>,
}

impl Producers {
    pub fn new(client: Client) -> Producers {
        Producers { client, by_stream: Arc::default() }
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
        let shared = slot.get_or_try_init(open).await?;
        let producer = shared.read().await;
        let first_try = headers::reserve(&producer, record.clone()).await.map(|(permit, record)| permit.put(record));
        drop(producer);
        let put = match first_try {
            Ok(put) => put,
            Err(_) => Box::pin(self.put_with_successor(stream, shared, record)).await?,
        };
        // A stream that is deleted and made again needs a new producer.
        let by_stream = self.by_stream.clone();
        let discard = move |error: braid_client::Error| {
            by_stream.lock().unwrap().retain(|_, other| !Arc::ptr_eq(other, &slot));
            Refusal::from(error)
        };
        Ok(async move { put.await.map_err(|failed| discard(failed.into())) })
    }

    /// A producer keeps the limits that its stream had when it was opened. If a new one takes the record, it replaces the old one.
    async fn put_with_successor(
        &self,
        stream: &str,
        shared: &RwLock<Producer>,
        record: PutRecord,
    ) -> Result<PutFuture, braid_client::Error> {
        let successor = self.open(stream).await?;
        let (permit, record) = headers::reserve(&successor, record).await?;
        let mut producer = shared.write().await;
        // Otherwise the successor's records could overtake those that still wait here.
        producer.flush().await;
        *producer = successor.clone();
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
