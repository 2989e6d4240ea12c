//! Hands the records of the bus to this gateway's connections.
//!
//! All gateways read the control shard in the same order, so they agree on who holds a client id. The hub's state is locked
//! before its routes, and before a link.

pub mod feed;
mod fights;
pub mod follow;
pub mod link;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_client::{Record, SequenceNumber};
use braid_devices::now_s;
use braid_devices::registry::ClientIdConflict;
use braid_env::time::{unix_ms, wall_ms};

use self::fights::Fights;
use self::follow::{Poller, Role};
use self::link::Link;
use crate::bus::is_same_shard;
use crate::bus::queue::{Cursor, Entry, Segment};
use crate::bus::routes::{self, Routes};
use crate::message::{Envelope, Frame};
use crate::mqtt::End;
use crate::principal::Principal;
use crate::refusal::Refusal;
use crate::trie::Trie;

/// A longer gap between two reads of the bus is an outage, in which things could not be heard.
const OUTAGE_S: u64 = 3;

pub struct Hub {
    is_sharded: bool,
    control: Poller,
    lane: Poller,
    routes: Mutex<Routes>,
    state: Mutex<State>,
}

struct State {
    /// The lane's last record that was dispatched.
    tip: SequenceNumber,
    links: HashMap<u64, Arc<Link>>,
    /// The local connections whose claim is the last one for their client id.
    holders: HashMap<String, u64>,
    connections_by_thing: HashMap<String, u32>,
    subscribers: Trie<u64>,
    /// Each has the index of its segment.
    addresses: HashMap<u64, (Arc<Link>, u64)>,
    fights: Fights,
    /// The things whose silence is reported.
    watched: HashSet<String>,
    /// When each thing last published, on any gateway.
    heard_s: HashMap<String, u64>,
    /// The time in which it has followed the bus without an outage.
    listening_s: RangeInclusive<u64>,
}

impl Hub {
    /// It follows the control shard after `start`, and the lane after `tip`.
    pub fn new(start: SequenceNumber, tip: SequenceNumber, routes: Routes) -> Hub {
        let state = State {
            tip,
            links: HashMap::new(),
            holders: HashMap::new(),
            connections_by_thing: HashMap::new(),
            subscribers: Trie::default(),
            fights: Fights::default(),
            addresses: HashMap::new(),
            watched: HashSet::new(),
            heard_s: HashMap::new(),
            listening_s: now_s()..=now_s(),
        };
        Hub {
            is_sharded: !is_same_shard(start, tip),
            control: Poller::new(start),
            lane: Poller::new(tip),
            routes: Mutex::new(routes),
            state: Mutex::new(state),
        }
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
            if *count >= per_thing_max {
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

    /// The link gets the lane's later messages for this segment.
    pub fn attach(&self, link: &Arc<Link>, segment: &Segment) {
        if self.is_sharded {
            self.state().addresses.insert(segment.address, (link.clone(), segment.index));
        }
    }

    pub fn detach(&self, segment: &Segment) {
        self.state().addresses.remove(&segment.address);
    }

    /// The link gets the matching messages of a bus with one shard.
    pub fn subscribe(&self, link: &Link, filter: &str) {
        if !self.is_sharded {
            self.state().subscribers.insert(filter, link.id);
        }
    }

    pub fn unsubscribe(&self, link: &Link, filter: &str) {
        self.state().subscribers.remove(filter, &link.id);
    }

    /// The link has taken all its messages up to this position.
    fn position(&self, link: &Link, segment: &Segment) -> Cursor {
        let state = self.state();
        link.before_first().unwrap_or(segment.at(state.tip))
    }

    pub fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap()
    }

    /// Returns when the routes have all that was announced before the call.
    pub async fn catch_up(&self) -> Result<(), Refusal> {
        self.control.catch_up().await
    }

    /// The lane may have new records.
    pub fn poll_lane(&self) {
        self.lane.wake();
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

    pub fn watch(&self, things: HashSet<String>) {
        self.state().watched = things;
    }

    /// Whether the other gateways have yet to learn that the thing published in this second.
    pub fn is_due(&self, thing: &str) -> bool {
        let mut state = self.state();
        (!self.is_sharded || state.watched.contains(thing))
            && state.heard_s.insert(thing.to_owned(), now_s()) != Some(now_s())
    }

    fn dispatch(&self, role: Role, records: &[Record], is_at_end: bool) {
        let frames = Vec::from_iter(records.iter().map(|record| Frame::decode(&record.data)));
        let mut state = self.state();
        for (record, frame) in records.iter().zip(frames) {
            if let Some(frame) = frame {
                state.apply(frame, record.sequence_number, unix_ms(record.arrival) / 1000, &self.routes);
            }
            if role == Role::Lane || !self.is_sharded {
                state.tip = record.sequence_number;
            }
        }
        if is_at_end && role == Role::Control {
            let (listening, now_s) = (&state.listening_s, now_s());
            state.listening_s = if now_s > listening.end() + OUTAGE_S { now_s } else { *listening.start() }..=now_s;
        }
    }
}

impl State {
    fn apply(&mut self, frame: Frame, number: SequenceNumber, arrival_s: u64, routes: &Mutex<Routes>) {
        let tip = self.tip;
        let entry = |segment, envelope| Entry {
            before: Cursor::new(segment, tip),
            number: Cursor::new(segment, number),
            envelope,
        };
        match frame {
            Frame::Start | Frame::Reserved5 | Frame::Reserved6 | Frame::Reserved7 => {}
            Frame::Message(message) => {
                message.thing.iter().for_each(|thing| self.hear(thing, arrival_s));
                let envelope = Arc::new(Envelope::new(message));
                for link in
                    self.subscribers.find(&envelope.message.topic).into_iter().filter_map(|id| self.links.get(id))
                {
                    link.push(entry(0, envelope.clone()));
                }
            }
            Frame::Envelope { to, envelope } => {
                let envelope = Arc::new(envelope);
                for (link, segment) in to.iter().filter_map(|address| self.addresses.get(address)) {
                    link.push(entry(*segment, envelope.clone()));
                }
            }
            Frame::Routes(announced) => {
                let mut routes = routes.lock().unwrap();
                for route in announced {
                    let holder = route.holder.clone();
                    let ousted =
                        routes.apply(route).filter(|old| old.state == routes::State::Online && old.holder != holder);
                    // Another gateway has taken this one for dead.
                    ousted.and_then(|old| self.links.get(&old.holder?.1)).inspect(|link| link.end(End::Superseded));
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
            Frame::Busy { session } => routes.lock().unwrap().note_busy(session, wall_ms()),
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
