//! A member of a consumer group that transforms its stream into another one, exactly once.
//!
//! All members make the same of a record, so its result has one value, however often it is made. When the group counts a record as
//! processed, its result has to be there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use braid_client::{Client, GroupConsumer, GroupOptions, PutRecord, Record};
use braid_env::time::{self, Instant};
use braid_stream::{HashKey, SequenceNumber};

use super::producer::options;
use super::spec::MemberSpec;
use super::{Actor, MAKER, RETRY};
use crate::history::{Call, Delivery, Note, Order, PutCall, Recorder, Sent, Via};
use crate::payload::{BYTES_MIN, Payload};

/// The members of a stream that transform it. Those that only read it are in another group.
const GROUP: &str = "transform";

/// All results.
#[derive(Default)]
pub struct Made(Mutex<Results>);

#[derive(Default)]
struct Results {
    /// By input.
    by_input: BTreeMap<(Arc<str>, SequenceNumber), Output>,
    /// How many there are, by key.
    counts: BTreeMap<Arc<str>, u64>,
}

struct Output {
    sent: Sent,
    /// The cluster has said that the input is processed.
    told: bool,
}

impl Made {
    fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The result of a record; `None` for one in four.
    fn make(&self, recorder: &Recorder, (input, output): (&Arc<str>, &Arc<str>), record: &Record) -> Option<PutRecord> {
        let value = Payload::decode(&record.data).ok()?.value;
        if value.is_multiple_of(4) {
            return None;
        }
        let number = record.sequence_number;
        let mut results = self.lock();
        let Results { by_input, counts } = &mut *results;
        let made = by_input.entry((input.clone(), number)).or_insert_with(|| {
            // Only the records of one shard have an order.
            let hash = HashKey::of_partition_key(&record.partition_key).0 >> 96;
            let key = recorder.intern(&format!("{}.{}.{hash:x}", number.created_s, number.shard_index));
            let count = counts.entry(key.clone()).or_default();
            *count += 1;
            let size = (BYTES_MIN + key.len()) as u32;
            Output {
                sent: Sent { value: recorder.next_value(), key, explicit: None, size, n: *count - 1 },
                told: false,
            }
        });
        let sent = made.sent.clone();
        drop(results);
        let record = PutRecord::new(sent.key.to_string(), super::records::data_of(MAKER, &sent));
        // Nobody sees the outcome of each result.
        let call = PutCall {
            stream: output.clone(),
            records: vec![sent],
            order: Order::Free,
            delivery: Delivery::ExactlyOnce,
        };
        recorder.invoke(MAKER, Via::Library, Call::Put(Arc::new(call)));
        Some(record)
    }
}

pub async fn work(mut actor: Actor, spec: MemberSpec) {
    let input = actor.stream();
    let Some(output) = actor.create(format!("made-{input}"), 2).await else { return };
    for run in 1.. {
        if actor.is_over() {
            return;
        }
        let endpoints = actor.scene.endpoints.clone();
        if let Ok(client) = Client::connect(endpoints, options(actor.spec.deadline_ms)).await {
            let session = Duration::from_millis(spec.session_ms);
            let mut options = GroupOptions::default().member(format!("t{}-{run}", actor.spec.id)).session(session);
            options.max_poll_records = spec.poll_max;
            if let Ok(member) = client.stream(&input).group(GROUP, options).await {
                transform(&mut actor, &spec, &client, member, (&input, &output)).await;
            }
            note_stored(&actor, &client, (&input, &output)).await;
        }
        actor.rest(RETRY).await;
    }
}

/// Transforms for a while, and is interrupted again and again.
async fn transform(
    actor: &mut Actor,
    spec: &MemberSpec,
    client: &Client,
    mut member: GroupConsumer,
    (input, output): (&Arc<str>, &Arc<str>),
) {
    let until = Instant::now() + Duration::from_millis(actor.dice.between(spec.keep_ms / 2, spec.keep_ms));
    let scene = actor.scene.clone();
    while !actor.is_over() && Instant::now() < until {
        let slice = Duration::from_millis(actor.dice.between(50, 5_000));
        let results = client.stream(output);
        let make = |record: &Record| scene.made.make(&scene.recorder, (input, output), record);
        if let Ok(Err(_)) = time::timeout(slice, member.transform(&results, make)).await {
            break;
        }
    }
    match actor.dice.below(3) {
        0 => member.leave().await,
        1 => member.stop().await,
        _ => drop(member),
    }
}

/// Notes the results of all records that count as processed.
async fn note_stored(actor: &Actor, client: &Client, (input, output): (&Arc<str>, &Arc<str>)) {
    let Ok(groups) = client.consumer_groups(input, Some(GROUP)).await else { return };
    let processed = groups.iter().flat_map(|it| &it.shards).filter_map(|it| it.processed);
    for last in processed {
        let first = SequenceNumber::beginning(last.created_s, last.shard_index);
        let mut results = actor.scene.made.lock();
        for (_, made) in results.by_input.range_mut((input.clone(), first)..=(input.clone(), last)) {
            if !std::mem::replace(&mut made.told, true) {
                let (stream, value) = (output.clone(), made.sent.value);
                actor.scene.recorder.note(Note::ToldStored { stream, value, made_from: Some(input.clone()) });
            }
        }
    }
}
