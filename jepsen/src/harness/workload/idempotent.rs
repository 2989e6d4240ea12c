//! Idempotent producers of `braid-client`, on a stream whose shards split and merge.
//!
//! A producer often crashes with records in flight. Its successor knows only a checkpoint that lags, so it sends
//! records again that may have been stored. The stream must hold each of them once, in order.

use std::time::Duration;

use anyhow::Result;
use braid_client::{Producer, ProducerOptions, PutRecord};
use futures_util::future::join_all;

use super::append::reshard;
use super::{Clients, below, up_to};
use crate::harness::client::{Failure, within};
use crate::harness::history::{Action, Api, Outcome, Stored, Writer};
use crate::harness::record::{BYTES_MIN, RecordId};

const PRODUCERS: usize = 3;
const BATCH_RECORDS: usize = 10;

/// A producer crashes during one in this many batches.
const BATCHES_PER_CRASH: usize = 10;

pub(super) async fn run(clients: Clients<'_>) -> Result<()> {
    tokio::join!(join_all((0..PRODUCERS).map(|_| produce(clients))), reshard(clients));
    Ok(())
}

async fn produce(clients: Clients<'_>) {
    let mut next = clients.testbed.recorder.new_writer(Writer { sequential: true });
    let options = ProducerOptions::default().exactly_once(next.key());
    while clients.next_call().await {
        let opened = clients.testbed.client.producer(&clients.stream.to_string(), options.clone()).await;
        let Ok(producer) = opened else { continue };
        while send(clients, &producer, next).await && clients.next_call().await {
            next = next.plus(BATCH_RECORDS);
        }
        next.n = next.n.saturating_sub(below(3 * BATCH_RECORDS) as u32);
    }
}

/// Sends one batch. Returns whether all of it is stored.
async fn send(clients: Clients<'_>, producer: &Producer, first: RecordId) -> bool {
    let invoked = clients.testbed.recorder.now();
    let mut results = vec![Stored::Unknown; BATCH_RECORDS];
    let put_all = async {
        let mut pending = Vec::new();
        for (nth, result) in results.iter_mut().enumerate() {
            let id = first.plus(nth);
            let record = PutRecord::new(id.key(), id.encode(BYTES_MIN)).number(u64::from(id.n) + 1);
            if producer.has_stored(&record) {
                *result = Stored::Earlier;
            } else {
                let permit =
                    producer.reserve(&record).await.map_err(|error| Failure::indefinite(Failure::from(&error).code));
                pending.push((result, permit?.put(record)));
            }
        }
        for (result, acknowledgement) in pending {
            match acknowledgement.await {
                Ok(ack) => *result = ack.sequence_number.into(),
                Err(failed) => {
                    let failure = Failure::from(failed.error());
                    *result = failure.stored();
                    // Other records of the batch may have been stored.
                    return Err(Failure::indefinite(failure.code));
                }
            }
        }
        Ok(())
    };
    let lifetime = if below(BATCHES_PER_CRASH) == 0 { up_to(Duration::from_millis(20)) } else { Duration::MAX };
    let sent = within(lifetime, put_all).await;
    let append = Action::Append { stream: clients.stream, first, results };
    clients.testbed.recorder.complete(None, Api::Library, invoked, Outcome::from(&sent), append);
    sent.is_ok()
}
