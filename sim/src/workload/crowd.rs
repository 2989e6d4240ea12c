//! Programs that each take a new producer name, write one record, and end.
//!
//! Most write to one stream, which fills its Raft groups and is scaled meanwhile. A few write to a second stream.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Client, ProducerOptions, PutRecord};
use futures_util::future::join_all;

use super::records::Records;
use super::spec::{CrowdSpec, KeySpec, SizeSpec};
use super::{Actor, producer};
use crate::history::{Admin, ClientId, Delivery, Order, PutCall};

/// This many programs start together, until one fails to open its producer.
const WAVE: usize = 20;

pub async fn work(mut actor: Actor, spec: CrowdSpec) {
    let keys = KeySpec { count: 1, hot_percent: 0, explicit_percent: 0, shared: false };
    let sizes = SizeSpec { usual_bytes: 50, large_permille: 0, huge_permyriad: 0 };
    let records = Records::new(&actor.scene.recorder, ClientId(actor.spec.id), 0, keys, sizes);
    let Some(crowded) = actor.create(format!("crowded-{}", actor.spec.id), 1).await else { return };
    let Some(quiet) = actor.create(format!("quiet-{}", actor.spec.id), 2).await else { return };
    let options = producer::options(actor.spec.deadline_ms);
    let Ok(client) = Client::connect(actor.scene.endpoints.clone(), options).await else { return };
    let mut crowd = Crowd { client, records, started: 0 };
    let mut wave = WAVE;
    while !actor.is_over() {
        let opened = crowd.start(&mut actor, &crowded, wave).await;
        wave = if opened == wave { WAVE } else { 1 };
        crowd.start(&mut actor, &quiet, 1).await;
        if actor.dice.percent(10) {
            let scale =
                Admin::Scale { stream: crowded.clone(), shards: actor.dice.between(1, 4) as u32, halves: false };
            let node = actor.node();
            let _ = actor.calls.admin(node, scale).await;
        }
        // Even a run of a few seconds must reach the limits.
        if opened < WAVE {
            actor.rest_us(spec.interval_ms * 1_000).await;
        }
    }
}

struct Crowd {
    client: Client,
    records: Records,
    started: usize,
}

impl Crowd {
    /// Runs `count` programs to their end. Returns how many could open their producer.
    async fn start(&mut self, actor: &mut Actor, stream: &Arc<str>, count: usize) -> usize {
        let timeout = Duration::from_millis(actor.spec.deadline_ms);
        let opening = (self.started..self.started + count).map(|nth| {
            let options = ProducerOptions::default().exactly_once(format!("{nth:0128}")).delivery_timeout(timeout);
            self.client.producer(stream, options)
        });
        let producers: Vec<_> = join_all(opening).await.into_iter().flatten().collect();
        let mut outcomes = Vec::new();
        for (nth, opened) in (self.started..).zip(&producers) {
            // Producers keep no order among each other, so each has its own key.
            let key = actor.scene.recorder.intern(&format!("program-{nth}"));
            let (sent, data) = self.records.make(key, None, 50);
            let record = PutRecord::new(sent.key.to_string(), data);
            let call = PutCall {
                stream: stream.clone(),
                records: vec![sent],
                order: Order::Free,
                delivery: Delivery::ExactlyOnce,
            };
            outcomes.push(producer::put(&actor.scene.recorder, actor.calls.client, opened, call, record).await);
        }
        self.started += count;
        join_all(outcomes).await;
        producers.len()
    }
}
