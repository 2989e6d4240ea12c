//! The bare servers' client. It batches like Braid's producer, so that both make about as many fsyncs: a partial batch waits for
//! those in flight, and for a pause that grows with the last batch.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use braid_env::pause;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::replica::{Quorum, Replica};
use crate::comparison::load::Publisher;
use crate::comparison::writes::{BATCH_RECORDS, WholeBatches};

const BATCH_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub struct Batcher {
    /// All but the last are full.
    batches: Arc<Mutex<VecDeque<Batch>>>,
    begun: mpsc::UnboundedSender<()>,
}

struct Batch {
    bytes: Vec<u8>,
    records: usize,
    acknowledge: oneshot::Sender<()>,
    outcome: Shared<oneshot::Receiver<()>>,
}

impl Batcher {
    pub fn new(leader: Replica) -> Batcher {
        let (batches, (begun, beginnings)) = (Arc::default(), mpsc::unbounded_channel());
        tokio::spawn(send([leader], Arc::clone(&batches), beginnings));
        Batcher { batches, begun }
    }

    /// Takes at least one record. The result is `Ok` once all are acknowledged.
    pub fn append(&self, records: impl IntoIterator<Item = Bytes>) -> Shared<oneshot::Receiver<()>> {
        let mut batches = self.batches.lock().expect("no panic while locked");
        for data in records {
            if batches.back().is_none_or(|batch| batch.bytes.len() + data.len() > BATCH_BYTES) {
                let (bytes, (acknowledge, outcome)) = (Vec::with_capacity(BATCH_BYTES), oneshot::channel());
                batches.push_back(Batch { bytes, records: 0, acknowledge, outcome: outcome.shared() });
                self.begun.send(()).expect("the task ends last");
            }
            let batch = batches.back_mut().expect("there is one");
            batch.bytes.extend_from_slice(&data);
            batch.records += 1;
        }
        batches.back().expect("there is one").outcome.clone()
    }
}

impl Publisher for Batcher {
    async fn publish(&self, _: u64, data: Bytes) -> BoxFuture<'static, bool> {
        self.append([data]).map(|outcome| outcome.is_ok()).boxed()
    }
}

impl Publisher for WholeBatches<Batcher> {
    async fn publish(&self, _: u64, _: Bytes) -> BoxFuture<'static, bool> {
        self.0.append((0..BATCH_RECORDS).map(|_| self.1.next())).map(|outcome| outcome.is_ok()).boxed()
    }
}

async fn send(leader: [Replica; 1], batches: Arc<Mutex<VecDeque<Batch>>>, mut beginnings: mpsc::UnboundedReceiver<()>) {
    let (mut waiting, mut in_flight, mut rested) = (0, FuturesUnordered::new(), Instant::now());
    loop {
        let is_next = waiting == 1 && in_flight.is_empty();
        if waiting > 1 || is_next && rested <= Instant::now() {
            let batch = batches.lock().expect("no panic while locked").pop_front().expect("it was announced");
            waiting -= 1;
            rested = Instant::now() + pause::after(batch.records, 1);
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
