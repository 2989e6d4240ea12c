//! Hands the records of the bus to this gateway's connections.
//!
//! All gateways read the same records in the same order. So they agree on who holds a client id, and a position on the
//! bus means the same on each of them. The hub's lock is taken before a link's.

pub mod bus;
pub mod feed;
mod fights;
mod handovers;
pub mod link;
mod trie;

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_client::{Record, SequenceNumber, Shard};
use braid_devices::now_s;
use braid_devices::registry::ClientIdConflict;
use braid_env::time::unix_ms;
use tokio::sync::{Notify, Semaphore};

use self::fights::Fights;
use self::handovers::Handovers;
use self::link::{Entry, Link};
use self::trie::Trie;
use crate::message::Frame;
use crate::mqtt::End;
use crate::principal::Principal;
use crate::refusal::Refusal;

/// Bounds the memory, and the load on the cluster, when many sessions resume at once.
const REPLAYS_AT_ONCE: usize = 8;
/// A longer gap between two reads of the bus is an outage, in which things could not be heard.
const OUTAGE_S: u64 = 3;

pub struct Hub {
    shard: Shard,
    replays: Semaphore,
    dispatched: Notify,
    state: Mutex<State>,
}

struct State {
    /// The last record that was dispatched.
    tip: SequenceNumber,
    links: HashMap<u64, Arc<Link>>,
    /// The local connections whose claim is the last one for their client id.
    holders: HashMap<String, u64>,
    connections_by_thing: HashMap<String, u32>,
    subscribers: Trie,
    fights: Fights,
    handovers: Handovers,
    /// Those of this gateway that a starting one has yet to be told of.
    unannounced: Vec<(String, u64)>,
    /// When each thing last published, on any gateway.
    heard_s: HashMap<String, u64>,
    /// The time in which it has followed the bus without an outage.
    listening_s: RangeInclusive<u64>,
}

impl Hub {
    pub fn new(shard: Shard, tip: SequenceNumber) -> Hub {
        let state = State {
            tip,
            links: HashMap::new(),
            holders: HashMap::new(),
            connections_by_thing: HashMap::new(),
            subscribers: Trie::default(),
            fights: Fights::default(),
            handovers: Handovers::default(),
            unannounced: Vec::new(),
            heard_s: HashMap::new(),
            listening_s: now_s()..=now_s(),
        };
        Hub { shard, replays: Semaphore::new(REPLAYS_AT_ONCE), dispatched: Notify::new(), state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn tip(&self) -> SequenceNumber {
        self.state().tip
    }

    pub fn links(&self) -> Vec<Arc<Link>> {
        self.state().links.values().cloned().collect()
    }

    pub fn join(&self, principal: Principal, per_thing_max: u32) -> Result<Arc<Link>, Refusal> {
        let mut state = self.state();
        if let Some(thing) = principal.thing() {
            let count = state.connections_by_thing.entry(thing.to_owned()).or_default();
            if *count == per_thing_max {
                return Err(Refusal::Quota(format!("{thing} has {per_thing_max} connections, which is the limit")));
            }
            *count += 1;
        }
        let link = Arc::new(Link::new(principal));
        state.links.insert(link.id, link.clone());
        Ok(link)
    }

    /// The connection has ended: a later claim on its client id is no takeover.
    pub fn release(&self, link: &Link) {
        let mut state = self.state();
        if state.holders.get(link.client_id()) == Some(&link.id) {
            state.holders.remove(link.client_id());
        }
    }

    pub fn leave(&self, link: &Link) {
        self.release(link);
        let mut state = self.state();
        state.links.remove(&link.id);
        if let Some(thing) = link.principal.thing() {
            let count = state.connections_by_thing.get_mut(thing).expect("it has joined");
            *count -= 1;
            if *count == 0 {
                state.connections_by_thing.remove(thing);
            }
        }
    }

    /// The link gets the matching messages after the returned position.
    pub fn subscribe(&self, link: &Link, filter: &str) -> SequenceNumber {
        let mut state = self.state();
        state.subscribers.insert(filter, link.id);
        state.tip
    }

    pub fn unsubscribe(&self, link: &Link, filter: &str) {
        self.state().subscribers.remove(filter, link.id);
    }

    /// The link has taken all its messages up to this position.
    fn position(&self, link: &Link) -> SequenceNumber {
        let state = self.state();
        link.before_first().unwrap_or(state.tip)
    }

    async fn until(&self, is_reached: impl Fn(&State) -> bool) {
        loop {
            let dispatched = self.dispatched.notified();
            if is_reached(&self.state()) {
                return;
            }
            dispatched.await;
        }
    }

    /// Waits until the hub has come to this claim. Returns the links whose handovers were expected before it, and still are.
    pub async fn handovers_before(&self, client_id: &str, claim: SequenceNumber) -> Vec<u64> {
        self.until(|state| state.tip >= claim).await;
        self.state().handovers.before(client_id, claim)
    }

    pub async fn handed_over(&self, client_id: &str, links: &[u64]) {
        self.until(|state| !links.iter().any(|link| state.handovers.is_expected(client_id, *link))).await;
    }

    pub fn expects_handover(&self, link: &Link) -> bool {
        self.state().handovers.is_expected(link.client_id(), link.id)
    }

    /// How long a CONNECT with this client id has to wait.
    pub fn penalty(&self, client_id: &str) -> Duration {
        self.state().fights.penalty(client_id, now_s())
    }

    pub fn fights(&self) -> Vec<ClientIdConflict> {
        self.state().fights.list(now_s())
    }

    /// When the thing last published, and the time in which the hub would have heard it.
    pub fn heard(&self, thing: &str) -> (Option<u64>, RangeInclusive<u64>) {
        let state = self.state();
        (state.heard_s.get(thing).copied(), state.listening_s.clone())
    }

    /// Whether the bus has yet to show that the thing published in this second.
    pub fn is_due(&self, thing: &str) -> bool {
        self.state().heard_s.insert(thing.to_owned(), now_s()) != Some(now_s())
    }

    /// Returns the handovers to announce again.
    fn dispatch(&self, records: &[Record], is_at_end: bool) -> Vec<(String, u64)> {
        let frames = Vec::from_iter(records.iter().map(|record| Frame::decode(&record.data)));
        let mut state = self.state();
        for (record, frame) in records.iter().zip(frames) {
            if let Some(frame) = frame {
                state.apply(frame, record.sequence_number, unix_ms(record.arrival) / 1000);
            }
            state.tip = record.sequence_number;
        }
        if is_at_end {
            let (listening, now_s) = (&state.listening_s, now_s());
            state.listening_s = if now_s > listening.end() + OUTAGE_S { now_s } else { *listening.start() }..=now_s;
        }
        self.dispatched.notify_waiters();
        let mut unannounced = std::mem::take(&mut state.unannounced);
        unannounced.retain(|(client_id, link)| state.handovers.is_expected(client_id, *link));
        unannounced
    }
}

impl State {
    fn apply(&mut self, frame: Frame, number: SequenceNumber, arrival_s: u64) {
        match frame {
            // Each gateway announces its links again. So the new one learns of them, and a dead one's are forgotten.
            Frame::Start => self.unannounced = self.handovers.keep(|link| self.links.contains_key(&link)),
            Frame::Handovers(links) => {
                links.into_iter().for_each(|(client_id, link)| self.handovers.expect(client_id, link, number));
            }
            Frame::Awaited { link } => self.links.get(&link).into_iter().for_each(|link| link.set_awaited()),
            Frame::HandedOver { client_id, link } => self.handovers.complete(&client_id, link),
            Frame::Message(message) => {
                message.thing.iter().for_each(|thing| self.hear(thing, arrival_s));
                for link in self.subscribers.find(&message.topic).iter().filter_map(|id| self.links.get(id)) {
                    link.push(Entry { before: self.tip, number, message: message.clone() });
                }
            }
            Frame::Claim { client_id, link, rival } => {
                let holder = self.holders.remove(&client_id).filter(|holder| *holder != link);
                if let Some(loser) = holder.and_then(|holder| self.links.get(&holder)) {
                    loser.end(End::TakenOver(BTreeSet::from([rival, loser.rival()])));
                }
                if self.links.contains_key(&link) {
                    self.holders.insert(client_id, link);
                }
            }
            Frame::Takeover { client_id, rivals } => self.fights.record(client_id, rivals, now_s()),
            Frame::Heard { thing } => self.hear(&thing, arrival_s),
        }
    }

    fn hear(&mut self, thing: &str, at_s: u64) {
        match self.heard_s.get_mut(thing) {
            Some(heard_s) => *heard_s = at_s,
            None => drop(self.heard_s.insert(thing.to_owned(), at_s)),
        }
    }
}
