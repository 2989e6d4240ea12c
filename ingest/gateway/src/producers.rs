//! One producer for each stream that the gateway writes to. They batch the records of all connections.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{Ack, Client, Producer, ProducerOptions, PutRecord};
use braid_devices::registry::BUS;
use tokio::sync::OnceCell;

use crate::message::Frame;
use crate::refusal::Refusal;

/// After this the connection is closed, and the device sends the message again.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const BUFFERED_BYTES_MAX: usize = 16 << 20;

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
        let slot = self.by_stream.lock().unwrap().entry(stream.to_owned()).or_default().clone();
        // QoS 1 is at least once.
        let options = ProducerOptions::default().retry_unknown(true).delivery_timeout(DELIVERY_TIMEOUT);
        let open = || Box::pin(self.client.producer(stream, options.max_buffered_bytes(BUFFERED_BYTES_MAX)));
        let put = slot.get_or_try_init(open).await?.reserve(&record).await.map(|permit| permit.put(record));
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

    /// Appends to the bus.
    pub async fn broadcast(
        &self,
        frame: &Frame,
    ) -> Result<impl Future<Output = Result<Ack, Refusal>> + use<>, Refusal> {
        let key = match frame {
            Frame::Message(message) => message.topic.as_str(),
            Frame::Claim { client_id, .. }
            | Frame::Takeover { client_id, .. }
            | Frame::HandedOver { client_id, .. } => client_id,
            // The key keeps a link's announcement before its claim.
            Frame::Handovers(links) => links.first().map_or("handovers", |(client_id, _)| client_id.as_str()),
            Frame::Awaited { .. } => "awaited",
            Frame::Heard { thing } => thing,
            Frame::Start => "start",
        };
        self.append(BUS, PutRecord::new(key, frame.encode())).await
    }
}
