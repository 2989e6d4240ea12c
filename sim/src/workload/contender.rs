//! A client whose appends must often be refused: on a condition that no longer holds, or as a producer that is fenced. It reshards
//! its stream in between, so the refusal has to come from a shard's successor.
//!
//! An acknowledgement that breaks these terms is recorded as an impossible answer.

use std::collections::VecDeque;

use super::Actor;
use super::node_client::{PutStyle, put_call};
use super::records::Records;
use super::spec::{ContenderSpec, KeySpec, SizeSpec};
use crate::history::{Admin, ClientId, Outcome};

/// Conditions name one of the client's last records.
const RECENT: usize = 2;

pub async fn work(mut actor: Actor, spec: ContenderSpec) {
    let keys = KeySpec { count: 1, hot_percent: 0, explicit_percent: 0, shared: false };
    let sizes = SizeSpec { usual_bytes: 100, large_permille: 0, huge_permyriad: 0 };
    let mut records = Records::new(&actor.scene.recorder, ClientId(actor.spec.id), 0, keys, sizes);
    let Some(stream) = actor.create(format!("contended-{}", actor.spec.id), 1).await else { return };
    let (mut recent, mut current, mut fenced) = (VecDeque::new(), None, None);
    for number in 1.. {
        actor.rest_us(spec.interval_ms * 1_000).await;
        let node = actor.node();
        let style = match (actor.dice.between(0, 19), current, fenced) {
            _ if actor.is_over() => return,
            (0, ..) => {
                let shards = actor.dice.between(1, 4) as u32;
                let _ = actor.calls.admin(node, Admin::Scale { stream: stream.clone(), shards, halves: false }).await;
                continue;
            }
            (1, ..) | (2..=8, _, None) => {
                if let Some(epoch) = actor.calls.open_contender(node, &stream).await {
                    fenced = current.replace(epoch);
                }
                continue;
            }
            (2..=4, Some(epoch), _) => PutStyle::Run { epoch, number, is_fenced: false },
            (5..=8, _, Some(epoch)) => PutStyle::Run { epoch, number, is_fenced: true },
            (9..=16, ..) if !recent.is_empty() => PutStyle::After(*actor.dice.one_of(recent.make_contiguous())),
            _ => PutStyle::Single,
        };
        let (sent, data) = records.next(&mut actor.dice);
        if let [Outcome::Acked { number, .. }] =
            *actor.calls.put(node, put_call(&stream, vec![sent], style), vec![data], style).await
        {
            recent.push_front(number);
            recent.truncate(RECENT);
        }
    }
}
