//! The bare servers' client. It batches like Braid's producer, so that both make about as many fsyncs: a partial batch waits for
//! those in flight, and for a pause that grows with the last batch.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::replica::{Quorum, Replica};
use crate::comparison::load::Publisher;

const BATCH_BYTES: usize = 1 << 20;
const PAUSE_PER_RECORD: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(2);

#[derive(Clone)]
pub struct Batcher {
    /// All but the last are full.
    batches: Arc<Mutex<VecDeque<Batch>>>,
    begun: mpsc::UnboundedSender<()>,
}

struct Batch {
    bytes: Vec<u8>,
    records: u32,
    acknowledge: oneshot::Sender<()>,
    outcome: Shared<oneshot::Receiver<()>>,
}

impl Batcher {
    pub fn new(leader: Replica) -> Batcher {
        let (batches, (begun, beginnings)) = (Arc::default(), mpsc::unbounded_channel());
        tokio::spawn(send([leader], Arc::clone(&batches), beginnings));
        Batcher { batches, begun }
    }

    /// The result resolves to whether the record was acknowledged.
    pub fn append(&self, data: &[u8]) -> impl Future<Output = bool> + use<> {
        let mut batches = self.batches.lock().expect("no panic while locked");
        if batches.back().is_none_or(|batch| batch.bytes.len() + data.len() > BATCH_BYTES) {
            let (bytes, (acknowledge, outcome)) = (Vec::with_capacity(BATCH_BYTES), oneshot::channel());
            batches.push_back(Batch { bytes, records: 0, acknowledge, outcome: outcome.shared() });
            self.begun.send(()).expect("the task ends last");
        }
        let batch = batches.back_mut().expect("there is one");
        batch.bytes.extend_from_slice(data);
        batch.records += 1;
        batch.outcome.clone().map(|outcome| outcome.is_ok())
    }
}

impl Publisher for Batcher {
    async fn publish(&self, _: u64, data: Bytes) -> BoxFuture<'static, bool> {
        self.append(&data).boxed()
    }
}

async fn send(leader: [Replica; 1], batches: Arc<Mutex<VecDeque<Batch>>>, mut beginnings: mpsc::UnboundedReceiver<()>) {
    let (mut waiting, mut in_flight, mut rested) = (0, FuturesUnordered::new(), Instant::now());
    loop {
        let is_next = waiting == 1 && in_flight.is_empty();
        if waiting > 1 || is_next && rested <= Instant::now() {
            let batch = batches.lock().expect("no panic while locked").pop_front().expect("it was announced");
            waiting -= 1;
            rested = Instant::now() + (PAUSE_PER_RECORD * (batch.records - 1)).min(PAUSE_MAX);
            let append = Quorum::append(&leader, batch.bytes.into()).await;
            in_flight.push(append.durable().map(move |durable| durable.map(|()| batch.acknowledge.send(()))));
            continue;
        }
        tokio::select! {
            Some(_) = in_flight.next() => {}
            Some(()) = beginnings.recv() => waiting += 1,
            () = sleep_until(rested), if is_next => {}
            else => return,
        }
    }
}
