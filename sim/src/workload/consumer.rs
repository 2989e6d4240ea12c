//! A client that reads a whole stream through the library's consumer.

use std::time::Duration;

use braid_client::{Client, Consumer, ConsumerOptions, Error, Position, ShardRecords};
use braid_env::time::{self, Instant};
use braid_stream::IteratorKind;

use super::producer::reason_of;
use super::spec::ConsumerSpec;
use super::{Actor, RETRY};
use crate::history::{Call, Failed, Page, Reason, Recorder, Returned, Seen, Via};
use crate::payload::Payload;

pub async fn work(mut actor: Actor, spec: ConsumerSpec) {
    while !actor.is_over() {
        let endpoints = actor.scene.endpoints.clone();
        if let Ok(client) = Client::connect(endpoints, actor.reader_options()).await {
            consume(&mut actor, &spec, client).await;
        }
        actor.rest(RETRY).await;
        actor.maybe_pause().await;
    }
}

async fn consume(actor: &mut Actor, spec: &ConsumerSpec, client: Client) {
    let stream = actor.stream();
    let (kind, start) = match spec.latest {
        true => (IteratorKind::Latest, Position::Latest),
        false => (IteratorKind::TrimHorizon, Position::TrimHorizon),
    };
    let mut consumer_options = ConsumerOptions::default().retry_forever();
    consumer_options.name = "sim".to_owned(); // not that of the program, which may change
    consumer_options.start = start;
    consumer_options.subscribe = spec.subscribe;
    consumer_options.max_poll_records = spec.poll_max;
    consumer_options.poll_interval = Duration::from_millis(spec.poll_interval_ms);
    let recorder = actor.scene.recorder.clone();
    let op = recorder.invoke(actor.calls.client, Via::Library, Call::Consume { stream: stream.clone(), kind });
    let failed = |error: Error| {
        let why = error.to_string();
        Returned::Failed(match (error.shard(), error.reason()) {
            (Some(shard), Some(reason)) => Failed {
                refused: true,
                reason: reason_of(reason),
                shard: Some(recorder.intern(&shard.to_string())),
                why,
            },
            _ => Failed { refused: false, reason: Reason::Unspecified, shard: None, why },
        })
    };
    let mut consumer = match client.consumer(&stream, consumer_options.clone()).await {
        Ok(consumer) => consumer,
        Err(error) => return recorder.returned(op, failed(error)),
    };
    recorder.returned(op, Returned::Begun);
    let give_up = Instant::now() + Duration::from_millis(actor.dice.between(spec.keep_ms / 2, spec.keep_ms));
    let give_up = give_up.min(actor.scene.until);
    loop {
        match time::timeout_at(give_up, consumer.next()).await {
            Ok(Some(Ok(batch))) => {
                let shard = recorder.intern(&batch.shard.to_string());
                recorder.received(op, shard, page_of(&recorder, batch));
                // Applications are sometimes slow.
                if actor.dice.percent(2) {
                    actor.rest(Duration::from_secs(3)).await;
                }
                // The application restarts, and continues from the text that it has stored. It is the same reading: no
                // record may be skipped or repeated.
                if actor.dice.percent(2) {
                    let stored = consumer.checkpoint().to_string();
                    drop(consumer);
                    consumer_options.resume = Some(stored.parse().expect("the client's own text"));
                    consumer = match resumed(&client, &stream, &consumer_options, give_up).await {
                        Some(Ok(consumer)) => consumer,
                        Some(Err(error)) => return recorder.returned(op, failed(error)),
                        None => return recorder.returned(op, Returned::Ended),
                    };
                }
            }
            Ok(Some(Err(error))) => return recorder.returned(op, failed(error)),
            Ok(None) | Err(_) => return recorder.returned(op, Returned::Ended),
        }
    }
}

/// Begins until it works, or until `give_up`.
async fn resumed(
    client: &Client,
    stream: &str,
    options: &ConsumerOptions,
    give_up: Instant,
) -> Option<Result<Consumer, Error>> {
    loop {
        match time::timeout_at(give_up, client.consumer(stream, options.clone())).await.ok()? {
            Err(error) if error.is_retryable() => time::sleep(RETRY).await,
            ended => return Some(ended),
        }
    }
}

fn page_of(recorder: &Recorder, batch: ShardRecords) -> Page {
    let seen = |it: braid_client::Record| Seen {
        number: it.sequence_number,
        arrival_ms: time::unix_ms(it.arrival),
        size: u32::try_from(it.data.len() + it.partition_key.len()).unwrap_or(u32::MAX),
        key: recorder.intern(&it.partition_key),
        payload: Payload::decode(&it.data),
    };
    Page {
        records: batch.records.into_iter().map(seen).collect(),
        behind_ms: batch.behind_latest.as_millis() as u64,
        ended: batch.end_of_shard.then(Vec::new),
        continuation: None,
        missed: batch.missed,
    }
}
