//! The messages on their way to a client, until it acknowledges them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::num::NonZeroU16;
use std::sync::Arc;

use braid_client::SequenceNumber;
use braid_devices::policy::Action;
use braid_devices::retained::name;
use braid_devices::topic::matches;

use super::connection::{IN_FLIGHT_MAX, SUBSCRIPTIONS_MAX};
use super::packets;
use super::sent::{Attempt, Owed, Sent, bus_id, retained_id};
use super::session::Session;
use super::wire::Wire;
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::hub::link::Entry;
use crate::message::Message;
use crate::refusal::Refusal;
use crate::retained;

pub struct Outgoing {
    message: Arc<Message>,
    /// `None` with QoS 0.
    id: Option<NonZeroU16>,
    retain: bool,
    attempt: Attempt,
    source: Source,
}

enum Source {
    Bus {
        before: SequenceNumber,
        number: SequenceNumber,
    },
    /// What the session owes while this is its subscription's first unacknowledged message.
    Retained(Box<Owed>),
}

pub struct Outbox {
    feed: Feed,
    /// For new subscriptions. They go before all that had not been sent when those were made.
    retained: VecDeque<Outgoing>,
    /// The next message, while an earlier one has its packet id.
    held: Option<Outgoing>,
    /// In the order in which they were sent.
    unacknowledged: VecDeque<(NonZeroU16, Source)>,
    window: usize,
    sent_to: Option<SequenceNumber>,
    /// By the session's earlier connections.
    earlier: Sent,
}

impl Outbox {
    pub fn new(feed: Feed, window: usize, earlier: Sent) -> Outbox {
        let (retained, unacknowledged) = (VecDeque::new(), VecDeque::new());
        Outbox { feed, retained, held: None, unacknowledged, window, sent_to: None, earlier }
    }

    /// Queues the retained messages that earlier connections owed. Cancel-safe.
    pub async fn resume(&mut self, gateway: &Gateway, session: &Session) -> Result<(), Refusal> {
        let (mut queue, mut topics) = (VecDeque::new(), BTreeSet::new());
        for owed in &self.earlier.retained {
            let (from, is_subscribed) = (name(&owed.from_topic), session.subscriptions().contains_key(&owed.filter));
            for message in retained::matching(gateway, &owed.filter).await? {
                let attempt = self.earlier.retained_attempt(retained_id(&message));
                let is_owed = name(&message.topic) >= from && (is_subscribed || attempt == Attempt::Repeated);
                if is_owed && message.qos > 0 && topics.insert(message.topic.clone()) {
                    queue.push_back(Outgoing { attempt, ..Outgoing::retained(message, 1, &owed.filter, owed.after) });
                }
            }
        }
        self.retained = queue;
        self.earlier.retained.clear();
        self.earlier.retained_ids.clear();
        Ok(())
    }

    pub fn queue_retained(&mut self, filter: &str, qos: u8, messages: Vec<Arc<Message>>) {
        // One copy of each is enough, however often a client subscribes without reading.
        self.retained.retain(|queued| queued.attempt != Attempt::First || !matches(filter, &queued.message.topic));
        self.retained
            .extend(messages.into_iter().map(|message| Outgoing::retained(message, qos, filter, self.sent_to)));
    }

    /// Waits for room in the window, too. Cancel-safe.
    pub async fn next(&mut self, session: &Session) -> Result<Outgoing, Refusal> {
        if self.unacknowledged.len() >= self.window {
            return pending().await;
        }
        let outgoing = match self.held.take() {
            Some(held) => held,
            None => self.take(session).await?,
        };
        if self.unacknowledged.iter().any(|(id, _)| Some(*id) == outgoing.id) {
            self.held = Some(outgoing);
            return pending().await;
        }
        Ok(outgoing)
    }

    async fn take(&mut self, session: &Session) -> Result<Outgoing, Refusal> {
        let select = |entry: &Entry| Outgoing::select(entry, session, &self.earlier);
        let wanted = |entry: &Entry| select(entry).is_some();
        loop {
            let entry = match self.retained.front().map(|first| &first.source) {
                Some(Source::Retained(owed)) => self.feed.next_replayed(owed.after, wanted).await?,
                _ => Some(self.feed.next(wanted).await?),
            };
            if let Some(outgoing) = entry.map_or_else(|| self.retained.pop_front(), |entry| select(&entry)) {
                return Ok(outgoing);
            }
        }
    }

    /// Skips a message that has expired, that is larger than the client takes, or that it may not receive.
    pub fn send(&mut self, gateway: &Gateway, session: &Session, wire: &mut Wire, outgoing: Outgoing) {
        let Outgoing { message, id, retain, attempt, source } = outgoing;
        if !session.link().principal.allows(&gateway.snapshot.borrow().rights, Action::Receive, &message.topic) {
            return;
        }
        if packets::to_publish(&message, id, retain, attempt).is_some_and(|packet| wire.send(packet).is_ok()) {
            if let Source::Bus { number, .. } = source {
                self.sent_to = Some(number);
            }
            self.unacknowledged.extend(id.map(|id| (id, source)));
            metrics::counter!("braid_gateway_deliveries_total").increment(1);
        }
    }

    /// Returns whether a message was waiting for it.
    pub fn acknowledge(&mut self, packet_id: NonZeroU16) -> bool {
        let index = self.unacknowledged.iter().position(|(id, _)| *id == packet_id);
        index.and_then(|index| self.unacknowledged.remove(index)).is_some()
    }

    /// The client has acknowledged all its messages up to here.
    pub fn position(&self) -> SequenceNumber {
        self.unacknowledged.iter().find_map(|(_, source)| source.before()).unwrap_or_else(|| self.unsent_after())
    }

    fn unsent_after(&self) -> SequenceNumber {
        self.held.as_ref().and_then(|held| held.source.before()).unwrap_or_else(|| self.feed.position())
    }

    /// What this and earlier connections have sent, and the session still owes.
    pub fn sent(&self) -> Sent {
        let (mut sent, unsent_after) = (self.earlier.clone(), self.unsent_after());
        sent.to = sent.to.max(self.sent_to);
        sent.offsets.retain(|offset| *offset > unsent_after.offset.0);
        let unacknowledged = self.unacknowledged.iter().map(|(id, source)| (*id, source, true));
        let queued = self.held.iter().chain(&self.retained);
        let queued = queued.filter_map(|next| Some((next.id?, &next.source, next.attempt != Attempt::First)));
        let mut indexes = BTreeMap::<&str, usize>::new();
        for (id, source, was_sent) in unacknowledged.chain(queued) {
            match source {
                Source::Bus { number, .. } => sent.offsets.extend(was_sent.then_some(number.offset.0)),
                Source::Retained(owed) => {
                    if was_sent && sent.retained_ids.len() < 2 * IN_FLIGHT_MAX {
                        sent.retained_ids.insert(id.get());
                    }
                    let index = *indexes.entry(&owed.filter).or_insert(sent.retained.len());
                    match sent.retained.get_mut(index) {
                        // The client has subscribed again.
                        Some(first) if name(&owed.from_topic) < name(&first.from_topic) => {
                            first.from_topic.clone_from(&owed.from_topic);
                        }
                        Some(_) => {}
                        None => sent.retained.push(Owed::clone(owed)),
                    }
                }
            }
        }
        sent.retained.truncate(SUBSCRIPTIONS_MAX);
        sent
    }
}

impl Source {
    fn before(&self) -> Option<SequenceNumber> {
        if let Source::Bus { before, .. } = self { Some(*before) } else { None }
    }
}

impl Outgoing {
    fn retained(message: Arc<Message>, qos: u8, filter: &str, after: Option<SequenceNumber>) -> Outgoing {
        let id = (qos.min(message.qos) > 0).then(|| retained_id(&message));
        let owed = Owed { filter: filter.to_owned(), from_topic: message.topic.clone(), after };
        Outgoing { message, id, retain: true, attempt: Attempt::First, source: Source::Retained(Box::new(owed)) }
    }

    /// `None` if the client does not get this message of the bus, or has acknowledged it.
    fn select(entry: &Entry, session: &Session, earlier: &Sent) -> Option<Outgoing> {
        let attempt = earlier.attempt(entry.number)?;
        let (qos, retain) = match (session.select(entry), attempt) {
            // Also if the client has unsubscribed since.
            (selected, Attempt::Repeated) => (1, selected.is_some_and(|(_, retain)| retain)),
            (selected, _) => selected?,
        };
        let (id, source) =
            ((qos > 0).then(|| bus_id(entry.number)), Source::Bus { before: entry.before, number: entry.number });
        Some(Outgoing { message: entry.message.clone(), id, retain, attempt, source })
    }
}
