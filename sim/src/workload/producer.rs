//! A client that puts records through the library's producer.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Ack, Client, ClientOptions, ErrorKind, Producer, ProducerOptions, PutFailed, PutRecord};
use braid_env::task::{self, JoinHandle};

use super::records::Records;
use super::spec::ProducerSpec;
use super::{Actor, RETRY, writer};
use crate::history::{Call, ClientId, Delivery, Note, Order, Outcome, PutCall, Reason, Recorder, Returned, Via};

pub async fn work(mut actor: Actor, spec: ProducerSpec) {
    let client = ClientId(actor.spec.id);
    let mut records = Records::new(&actor.scene.recorder, client, 0, spec.keys, spec.sizes);
    let mut pipeline = actor.spec.id << 16;
    let mut waiting = Vec::new();
    actor.wait_for_quiet().await;
    while !actor.is_over() {
        let Some(producer) = open(&mut actor, &spec).await else {
            actor.rest(RETRY).await;
            continue;
        };
        pipeline += 1;
        waiting.extend(produce(&mut actor, &spec, &mut records, &producer, pipeline).await);
        producer.close().await;
    }
    for outcome in waiting {
        // If the task was aborted, its record's outcome stays unknown.
        let _ = outcome.await;
    }
}

/// The library's options for this client.
pub fn options(deadline_ms: u64) -> ClientOptions {
    let request_timeout = Duration::from_millis(deadline_ms);
    let mut options = ClientOptions::default();
    options.connect_timeout = Duration::from_millis(500).min(request_timeout);
    options.request_timeout = request_timeout;
    options.call_timeout = request_timeout * 3;
    options
}

async fn open(actor: &mut Actor, spec: &ProducerSpec) -> Option<Producer> {
    let endpoints = actor.scene.endpoints.clone();
    let client = Client::connect(endpoints, options(actor.spec.deadline_ms)).await.ok()?;
    let mut options = ProducerOptions::default();
    options.linger = Duration::from_millis(spec.linger_ms);
    options.max_batch_records = spec.batch_max as usize;
    options.delivery_timeout = Duration::from_millis(spec.delivery_ms);
    options.retry_unknown = spec.retry_unknown;
    options.exactly_once = spec.exactly_once.then(|| format!("producer-{}", actor.spec.id));
    client.producer(&actor.stream(), options).await.ok()
}

/// Puts records one after the other, without waiting for their outcomes.
async fn produce(
    actor: &mut Actor,
    spec: &ProducerSpec,
    records: &mut Records,
    producer: &Producer,
    pipeline: u32,
) -> Vec<JoinHandle<()>> {
    let mut waiting = Vec::new();
    // Only records that are put together join into runs.
    let burst = if (pipeline + actor.spec.id).is_multiple_of(2) { 6 } else { 1 };
    for nth in 1..=u64::from(spec.renew_after.max(1)) {
        if actor.is_over() {
            break;
        }
        let (sent, data) = records.next(&mut actor.dice);
        let order = match spec.retry_unknown {
            true => Order::Free,
            false => Order::Pipeline(pipeline),
        };
        let delivery = match (spec.exactly_once, spec.retry_unknown) {
            (true, _) => Delivery::ExactlyOnce,
            (_, true) => Delivery::AtLeastOnce,
            _ => Delivery::AtMostOnce,
        };
        let record = PutRecord::new(sent.key.to_string(), data).explicit_hash_key(sent.explicit);
        let call = PutCall { stream: actor.stream(), records: vec![sent], order, delivery };
        waiting.push(put(&actor.scene.recorder, actor.calls.client, producer, call, record).await);
        let rate = writer::records_per_s(&spec.pace, actor.scene.started);
        if nth.is_multiple_of(burst) {
            actor.rest_us(burst * 1_000_000 / rate).await;
        }
        actor.maybe_pause().await;
    }
    waiting
}

/// Puts one record, and records its outcome when it comes.
pub async fn put(
    recorder: &Recorder,
    client: ClientId,
    producer: &Producer,
    call: PutCall,
    record: PutRecord,
) -> JoinHandle<()> {
    let (stream, values) = (call.stream.clone(), call.records.iter().map(|it| it.value).collect::<Vec<_>>());
    let op = recorder.invoke(client, Via::Library, Call::Put(Arc::new(call)));
    let outcome = producer.reserve(&record).await.map(|room| room.put(record));
    let recorder = recorder.clone();
    task::spawn(async move {
        let outcome = match outcome {
            Ok(outcome) => {
                let outcome = outcome.await;
                if outcome.as_ref().is_err_and(|it| it.error().reason() == Some(braid_client::Reason::NumberPassed)) {
                    values.iter().for_each(|&value| recorder.note(Note::NumberTaken { stream: stream.clone(), value }));
                }
                outcome_of(&recorder, outcome)
            }
            // The record was not sent, and never will be.
            Err(_) => Outcome::Refused { reason: Reason::InvalidArgument },
        };
        recorder.returned(op, Returned::Put([outcome].into()));
    })
}

/// Converts a reason from the library's type to the history's.
pub fn reason_of(reason: braid_client::Reason) -> Reason {
    Reason::from_str_name(reason.name()).expect("the library's reasons are the wire's")
}

fn outcome_of(recorder: &Recorder, outcome: Result<Ack, PutFailed>) -> Outcome {
    match outcome {
        Ok(ack) => Outcome::Acked { shard: recorder.intern(&ack.shard.to_string()), number: ack.sequence_number },
        Err(failed) if failed.certainly_not_done() => {
            let error = failed.error();
            // Only a node's final word counts as its answer: the producer retries everything else.
            let is_final = !error.is_retryable() && error.kind() != ErrorKind::Overtaken;
            let reason = error.reason().filter(|_| is_final);
            Outcome::Refused { reason: reason.map_or(Reason::Unspecified, reason_of) }
        }
        Err(error) => Outcome::Unknown { why: error.to_string() },
    }
}
