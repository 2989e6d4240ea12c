//! One producer for each stream that the gateway writes to. They batch the records of all connections.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{Ack, Client, Producer, ProducerOptions, PutRecord};
use tokio::sync::OnceCell;

use crate::headers;
use crate::refusal::Refusal;

/// After this the connection is closed, and the device sends the message again.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
pub const BUFFERED_BYTES_MAX: usize = 16 << 20;

type Slot = Arc<OnceCell<Producer>>;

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
        // QoS 1 is at least once.
        let options = ProducerOptions::default().retry_unknown(true).delivery_timeout(DELIVERY_TIMEOUT);
        // A leader proposes one entry at a time, so more calls would only make its entries smaller.
        let options = options.max_in_flight_per_group(1).max_buffered_bytes(BUFFERED_BYTES_MAX);
        let open = || Box::pin(self.client.producer(stream, options));
        let producer = slot.get_or_try_init(open).await?;
        let put = headers::reserve(producer, record).await.map(|(permit, record)| permit.put(record));
        // A stream that is deleted and made again needs a new producer.
        let by_stream = self.by_stream.clone();
        let discard = move |error: braid_client::Error| {
            by_stream.lock().unwrap().retain(|_, other| !Arc::ptr_eq(other, &slot));
            Refusal::from(error)
        };
        match put {
            Ok(put) => Ok(async move { put.await.map_err(|failed| discard(failed.into())) }),
            Err(error) => Err(discard(error)),
        }
    }
}
