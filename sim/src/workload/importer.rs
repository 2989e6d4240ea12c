//! A client that copies a source into a stream, each record exactly once, however often it is restarted.
//!
//! ```text
//!  source   1 2 3 4 5 6 7 …                 positions are the records' numbers
//!  run 1    1 2 3 4 ✗                       crashes, or is given up and continues in the background
//!  run 2    · · · 4 5 6 ✗                   asks what is stored, and continues after that
//! ```
//! Each run first tries an edited copy of its input, which must be refused. Some runs start a new input.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_client::{Client, Producer, ProducerOptions, PutRecord, Reason};
use braid_env::task::{self, JoinHandle};
use bytes::Bytes;

use super::producer::{options, put};
use super::records::Records;
use super::spec::ImporterSpec;
use super::{Actor, RETRY, writer};
use crate::history::{ClientId, Delivery, Note, Order, PutCall, Sent};

/// New records come in bursts of about this many: then calls for several shards are under way at the same time.
const BURST: usize = 16;

/// What the client copies. It grows as the client reads on.
struct Source {
    records: Records,
    read: Vec<(Sent, Bytes)>,
    /// The records that the cluster said it has.
    told: BTreeSet<u64>,
    /// The index in `read` at which the current input starts. It is also the input's number.
    start: usize,
}

impl Source {
    /// The record at this index of `read`, and its position in the current input.
    fn record(&self, index: usize, edited: bool) -> (u64, PutRecord) {
        let (sent, data) = &self.read[index];
        let data = if edited { [&data[..], b"!"].concat().into() } else { data.clone() };
        ((index - self.start) as u64 + 1, PutRecord::new(sent.key.to_string(), data).explicit_hash_key(sent.explicit))
    }
}

pub async fn work(mut actor: Actor, spec: ImporterSpec) {
    let client = ClientId(actor.spec.id);
    let records = Records::new(&actor.scene.recorder, client, 0, spec.keys, spec.sizes);
    let mut source = Source { records, read: Vec::new(), told: BTreeSet::new(), start: 0 };
    let mut run = actor.spec.id << 16;
    let mut waiting = Vec::new();
    let mut old: Option<Producer> = None;
    actor.wait_for_quiet().await;
    while !actor.is_over() {
        let Some(producer) = open(&mut actor, &spec).await else {
            actor.rest(RETRY).await;
            continue;
        };
        if let Some(old) = old.take() {
            waiting.push(haunt(&mut actor, &mut source, &old).await);
        }
        run += 1;
        try_edited(&mut actor, &source, &producer);
        // Below level 7, the cluster takes no further input.
        if actor.dice.below(4) == 0 && producer.import(source.read.len() as u64).is_ok() {
            source.start = source.read.len();
        }
        waiting.extend(import(&mut actor, &spec, &mut source, &producer, run).await);
        match actor.dice.below(4) {
            0 => drop(producer.close().await),
            1 => drop(producer.close_within(Duration::ZERO).await),
            2 => old = Some(producer),
            // What it was given is still sent, while the next run begins.
            _ => drop(producer),
        }
        actor.maybe_pause().await;
    }
    for outcome in waiting {
        // If the task was aborted, its record's outcome stays unknown.
        let _ = outcome.await;
    }
}

/// The process of an earlier run was paused, and continues: it puts a record that the source does not have. The cluster must
/// not take it.
async fn haunt(actor: &mut Actor, source: &mut Source, old: &Producer) -> JoinHandle<()> {
    let ((sent, data), stream) = (source.records.next(&mut actor.dice), actor.stream());
    actor.scene.recorder.note(Note::LockedOut { stream: stream.clone(), value: sent.value });
    let record = PutRecord::new(sent.key.to_string(), data).explicit_hash_key(sent.explicit);
    let record = record.number(source.read.len() as u64 + 1);
    let call = PutCall { stream, records: vec![sent], order: Order::Free, delivery: Delivery::ExactlyOnce };
    put(&actor.scene.recorder, actor.calls.client, old, call, record).await
}

async fn open(actor: &mut Actor, spec: &ImporterSpec) -> Option<Producer> {
    let endpoints = actor.scene.endpoints.clone();
    let client = Client::connect(endpoints, options(actor.spec.deadline_ms)).await.ok()?;
    let mut options = ProducerOptions::default().exactly_once(format!("importer-{}", actor.spec.id));
    options.linger = Duration::from_millis(spec.linger_ms);
    options.max_batch_records = spec.batch_max as usize;
    options.delivery_timeout = Duration::from_millis(spec.delivery_ms);
    client.producer(&actor.stream(), options).await.ok()
}

/// Edits one record of the input. The import must not skip it as verified. Puts nothing.
fn try_edited(actor: &mut Actor, source: &Source, producer: &Producer) {
    let Ok(mut import) = producer.import(source.start as u64) else { return };
    let edited = actor.dice.between(source.start as u64, source.read.len() as u64) as usize;
    let mut is_skipped = false;
    for index in source.start..source.read.len() {
        let ((position, record), skipped) = (source.record(index, index == edited), import.skipped());
        if import.push(position, record).is_err() {
            return;
        }
        is_skipped |= index == edited && import.skipped() > skipped;
    }
    // Every record of a numbered input has a bookmark.
    if is_skipped && import.finish().is_ok() && (import.unverified() == 0 || source.start > 0) {
        let why = format!("skipped value {}, which was edited", source.read[edited].0.value);
        actor.scene.recorder.note(Note::InputMisjudged { stream: actor.stream(), why });
    }
}

fn note_refusal(actor: &Actor, error: &braid_client::Error) {
    if error.reason() == Some(Reason::NumberPassed) {
        let why = format!("refused its unchanged input: {error}");
        actor.scene.recorder.note(Note::InputMisjudged { stream: actor.stream(), why });
    }
}

/// Reads the current input from its beginning, and puts what the stream lacks. Ends after some records, or after a failure.
async fn import(
    actor: &mut Actor,
    spec: &ImporterSpec,
    source: &mut Source,
    producer: &Producer,
    run: u32,
) -> Vec<JoinHandle<()>> {
    let (mut waiting, stream) = (Vec::new(), actor.stream());
    let end = source.read.len() + actor.dice.between(1, u64::from(spec.restart_after)) as usize;
    let Ok(mut import) = producer.import(source.start as u64).inspect_err(|error| note_refusal(actor, error)) else {
        actor.rest(RETRY).await;
        return waiting;
    };
    let mut missing = Vec::new();
    for index in source.start..end {
        if actor.is_over() || producer.is_closed() {
            break;
        }
        let is_new = index == source.read.len();
        if is_new {
            let next = source.records.next(&mut actor.dice);
            source.read.push(next);
        }
        let (sent, skipped) = (source.read[index].0.clone(), import.skipped());
        let (position, record) = source.record(index, false);
        let Ok(released) = import.push(position, record).inspect_err(|error| note_refusal(actor, error)) else {
            actor.rest(RETRY).await;
            break;
        };
        if import.skipped() == skipped {
            missing.push(sent);
        } else if source.told.insert(sent.value) {
            actor.scene.recorder.note(Note::ToldStored { stream: stream.clone(), value: sent.value, made_from: None });
        }
        if released.is_empty() {
            continue;
        }
        for (sent, record) in std::mem::take(&mut missing).into_iter().zip(released) {
            let (records, order) = (vec![sent], Order::Pipeline(run));
            let call = PutCall { stream: stream.clone(), records, order, delivery: Delivery::ExactlyOnce };
            waiting.push(put(&actor.scene.recorder, actor.calls.client, producer, call, record).await);
        }
        if is_new && actor.dice.below(BURST) == 0 {
            let rate = writer::records_per_s(&spec.pace, actor.scene.started);
            actor.rest_us(BURST as u64 * 1_000_000 / rate).await;
        } else {
            task::yield_now().await;
        }
    }
    waiting
}
