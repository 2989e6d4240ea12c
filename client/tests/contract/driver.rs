//! Lets the scenarios in `python/tests/contract/` drive the Rust client: one JSON request a line, one JSON response a line.
//!
//! `clients.py` there describes the requests. This program uses only the public API, and only the options that a request names.

#![allow(clippy::disallowed_methods)] // it never runs in the simulator

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{
    Ack, Client, Consumer, ConsumerOptions, Error, Event, GroupConsumer, GroupOptions, Producer, ProducerOptions,
    PutFailed, PutRecord, SequenceNumber, ShardId, ShardRecords,
};
use serde_json::{Value, json};
use tokio::time::timeout;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::from_env().await?;
    let mut handles = Vec::new();
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let response = match request["handle"].as_u64() {
            Some(index) => call(&mut handles[index as usize], &request).await,
            None => open(&client, &request).await.map(|handle| {
                handles.push(Some(handle));
                json!(handles.len() - 1)
            }),
        };
        match response {
            Ok(result) => println!("{}", json!({ "result": result })),
            Err(error) => {
                let reason = error.reason().map(|reason| reason.name().trim_start_matches("ERROR_REASON_"));
                println!("{}", json!({ "error": error.to_string(), "reason": reason }));
            }
        }
    }
    Ok(())
}

enum Handle {
    Writer(Writer),
    Reader(Consumer),
    Member(Box<Member>),
}

async fn open(client: &Client, request: &Value) -> Result<Handle, Error> {
    let stream = client.stream(text(request, "stream"));
    match text(request, "call") {
        "producer" => {
            let mut options = ProducerOptions::default();
            options.exactly_once = request["exactly_once"].as_str().map(str::to_owned);
            if let Some(limit) = seconds(request, "delivery_timeout") {
                options.delivery_timeout = limit;
            }
            if let Some(bytes) = request["max_buffered_bytes"].as_u64() {
                options.max_buffered_bytes = bytes as usize;
            }
            Ok(Handle::Writer(Writer { producer: stream.producer(options).await?, outcomes: Arc::default() }))
        }
        "reader" => {
            let mut options = ConsumerOptions::default();
            if let Some(name) = request["name"].as_str() {
                options = options.name(name);
            }
            options.resume = request["checkpoint"].as_str().map(str::parse).transpose()?;
            Ok(Handle::Reader(stream.consumer(options).await?))
        }
        "member" => {
            let is_manual = request["manual"] == true;
            let commits_on_revoke = request["commit_on_revoke"] == true;
            let mut options = GroupOptions::default().manual(is_manual).rebalance_events(request["callbacks"] == true);
            options.max_poll_interval = seconds(request, "max_poll_interval");
            if let Some(name) = request["name"].as_str() {
                options = options.member(name);
            }
            if let Some(records) = request["max_batch_records"].as_u64() {
                options.max_poll_records = records as u32;
            }
            let consumer = stream.group(text(request, "group"), options).await?;
            let member =
                Member { consumer, is_manual, commits_on_revoke, returned: BTreeMap::new(), events: Vec::new() };
            Ok(Handle::Member(Box::new(member)))
        }
        other => panic!("there is no {other} to open"),
    }
}

async fn call(handle: &mut Option<Handle>, request: &Value) -> Result<Value, Error> {
    let limit = seconds(request, "timeout").unwrap_or(Duration::MAX);
    match (handle.as_mut().expect("the handle is open"), text(request, "call")) {
        (Handle::Writer(writer), "queue") => writer.queue(request).await,
        (Handle::Writer(writer), "put") => {
            let outcome = writer.producer.put_within(record(request, number(request, "number")), limit).await;
            Ok(outcome_name(&outcome).into())
        }
        (Handle::Writer(writer), "flush") => Ok(writer.producer.flush_within(limit).await.is_ok().into()),
        (Handle::Writer(writer), "outcomes") => Ok(json!(*writer.outcomes.lock().unwrap())),
        (Handle::Writer(writer), "close") => {
            writer.producer.close_within(limit).await;
            Ok(Value::Null)
        }
        (Handle::Reader(reader), "poll") => match timeout(limit, reader.next()).await {
            Ok(batch) => Ok(batch_to_json(&batch.expect("the reader has not ended")?)),
            Err(_) => Ok(Value::Null),
        },
        (Handle::Reader(reader), "checkpoint") => Ok(json!(reader.checkpoint())),
        (Handle::Member(member), "poll") => member.poll(limit).await,
        (Handle::Member(member), "commit") => member.commit().await.map(|()| Value::Null),
        (Handle::Member(member), "events") => Ok(json!(member.events)),
        (_, "close") => {
            if let Some(Handle::Member(member)) = handle.take() {
                member.consumer.leave().await;
            }
            Ok(Value::Null)
        }
        (_, other) => panic!("the handle has no call {other}"),
    }
}

struct Writer {
    producer: Producer,
    /// What the delivery callbacks have reported: each record's number and outcome.
    outcomes: Arc<Mutex<Vec<(u64, &'static str)>>>,
}

impl Writer {
    async fn queue(&self, request: &Value) -> Result<Value, Error> {
        for nth in number(request, "first")..number(request, "end") {
            let record = record(request, nth);
            let outcomes = self.outcomes.clone();
            let note = move |outcome| outcomes.lock().unwrap().push((nth, outcome_name(&outcome)));
            self.producer.reserve(&record).await?.put_with_callback(record, note);
        }
        Ok(Value::Null)
    }
}

struct Member {
    consumer: GroupConsumer,
    is_manual: bool,
    commits_on_revoke: bool,
    /// The last record of each shard that was returned since the last commit.
    returned: BTreeMap<ShardId, SequenceNumber>,
    events: Vec<(&'static str, Vec<String>)>,
}

impl Member {
    async fn poll(&mut self, limit: Duration) -> Result<Value, Error> {
        let deadline = tokio::time::Instant::now() + limit;
        while let Ok(event) = tokio::time::timeout_at(deadline, self.consumer.next_event()).await {
            match event? {
                Event::Records(batch) => {
                    self.returned.extend(batch.records.last().map(|last| (batch.shard, last.sequence_number)));
                    return Ok(batch_to_json(&batch));
                }
                Event::Assigned(shards) => self.note("assign", &shards),
                Event::Revoked(shards) => {
                    if self.commits_on_revoke {
                        self.commit().await?;
                    }
                    self.note("revoke", &shards);
                }
                // Python has one callback for both.
                Event::Lost(shards) => self.note("revoke", &shards),
                _ => {}
            }
        }
        Ok(Value::Null)
    }

    fn note(&mut self, event: &'static str, shards: &[ShardId]) {
        self.returned.retain(|shard, _| !shards.contains(shard));
        self.events.push((event, shards.iter().map(ShardId::to_string).collect()));
    }

    async fn commit(&mut self) -> Result<(), Error> {
        if self.is_manual {
            for (shard, last) in std::mem::take(&mut self.returned) {
                self.consumer.processed(shard, last);
            }
        }
        self.consumer.commit().await
    }
}

fn record(request: &Value, nth: u64) -> PutRecord {
    let mut data = nth.to_string().into_bytes();
    data.resize(data.len().max(number(request, "size") as usize), b' ');
    PutRecord::new(format!("key-{}", nth % number(request, "keys")), data)
}

fn outcome_name(outcome: &Result<Ack, PutFailed>) -> &'static str {
    match outcome {
        Ok(_) => "acked",
        Err(failed) if failed.certainly_not_done() => "refused",
        Err(_) => "unknown",
    }
}

fn batch_to_json(batch: &ShardRecords) -> Value {
    let parse = |data: &[u8]| String::from_utf8_lossy(data).trim().parse::<u64>().expect("a record has its number");
    let numbers = Vec::from_iter(batch.records.iter().map(|record| parse(&record.data)));
    json!({ "shard": batch.shard.to_string(), "numbers": numbers, "missed": batch.missed })
}

fn text<'a>(request: &'a Value, key: &str) -> &'a str {
    request[key].as_str().unwrap_or_else(|| panic!("{request} has no {key}"))
}

fn number(request: &Value, key: &str) -> u64 {
    request[key].as_u64().unwrap_or_else(|| panic!("{request} has no {key}"))
}

fn seconds(request: &Value, key: &str) -> Option<Duration> {
    request[key].as_f64().map(Duration::from_secs_f64)
}
