//! The messages on their way to a client, until it acknowledges them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::num::NonZeroU16;
use std::sync::Arc;

use braid_devices::policy::Action;
use braid_devices::retained::name;
use braid_devices::topic::matches;
use rmqtt_codec::v5::Packet;

use super::connection::{FILTERS_MAX, IN_FLIGHT_MAX};
use super::packets;
use super::releases::Releases;
use super::wire::Wire;
use crate::bus::queue::{Cursor, Entry};
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::message::Message;
use crate::refusal::Refusal;
use crate::retained;
use crate::session::sent::{Attempt, Owed, Sent, bus_id, retained_id};
use crate::session::{Selection, Session, Subscription};

/// See [`Sent::recent`].
const RECENT_MAX: usize = 256;

pub struct Outgoing {
    message: Arc<Message>,
    /// `None` with QoS 0.
    id: Option<NonZeroU16>,
    selection: Selection,
    attempt: Attempt,
    source: Source,
}

enum Source {
    Bus {
        before: Cursor,
        number: Cursor,
        /// With QoS 2.
        message_id: Option<u64>,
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
    /// In the order in which they were sent, each with its QoS.
    unacknowledged: VecDeque<(NonZeroU16, u8, Source)>,
    pub releases: Releases,
    window: usize,
    sent_to: Option<Cursor>,
    /// By the session's earlier connections.
    earlier: Sent,
}

impl Outbox {
    pub fn new(feed: Feed, window: usize, earlier: Sent) -> Outbox {
        let (retained, unacknowledged) = (VecDeque::new(), VecDeque::new());
        Outbox {
            feed,
            retained,
            held: None,
            unacknowledged,
            releases: Releases::new(&earlier.released),
            window,
            sent_to: None,
            earlier,
        }
    }

    /// Queues the retained messages that earlier connections owed. Cancel-safe.
    pub async fn resume(&mut self, gateway: &Gateway, session: &Session) -> Result<(), Refusal> {
        let (mut queue, mut topics) = (VecDeque::new(), BTreeSet::new());
        for owed in &self.earlier.retained {
            let (from, subscription) = (name(&owed.from_topic), session.subscriptions().get(&owed.filter));
            let (is_subscribed, ended) = (subscription.is_some(), Subscription { qos: 1, ..Subscription::default() });
            let messages = match retained::matching(gateway, &owed.filter).await {
                // Otherwise the session could never resume.
                Err(Refusal::Quota(_)) => Vec::new(),
                messages => messages?,
            };
            for message in messages {
                let attempt = self.earlier.retained_attempt(retained_id(&message));
                let is_owed = name(&message.topic) >= from && (is_subscribed || attempt == Attempt::Repeated);
                if is_owed && message.qos > 0 && topics.insert(message.topic.clone()) {
                    queue.push_back(Outgoing {
                        attempt,
                        ..Outgoing::retained(message, subscription.unwrap_or(&ended), &owed.filter, owed.after)
                    });
                }
            }
        }
        self.retained = queue;
        self.earlier.retained.clear();
        self.earlier.retained_ids.clear();
        Ok(())
    }

    pub fn queue_retained(
        &mut self,
        filter: &str,
        subscription: &Subscription,
        messages: Vec<Arc<Message>>,
    ) -> Result<(), Refusal> {
        // One copy of each is enough, however often a client subscribes without reading.
        self.retained.retain(|queued| queued.attempt != Attempt::First || !matches(filter, &queued.message.topic));
        let queued = self.retained.iter().map(|queued| &queued.message);
        retained::check_total(queued.chain(&messages).map(|message| message.bytes()).sum())?;
        self.retained.extend(
            messages.into_iter().map(|message| Outgoing::retained(message, subscription, filter, self.sent_to)),
        );
        Ok(())
    }

    pub fn has_retained(&self) -> bool {
        !self.retained.is_empty()
    }

    /// Waits for room in the window, too. Cancel-safe.
    pub async fn next(&mut self, session: &Session) -> Result<Outgoing, Refusal> {
        if self.unacknowledged.len() + self.releases.incomplete().count() >= self.window {
            return pending().await;
        }
        let outgoing = match self.held.take() {
            Some(held) => held,
            None => self.take(session).await?,
        };
        if outgoing
            .id
            .is_some_and(|id| self.releases.has(id) || self.unacknowledged.iter().any(|(other, ..)| *other == id))
        {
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
        let Outgoing { message, id, selection, attempt, source } = outgoing;
        if !session.link().principal.allows(&gateway.snapshot.borrow().rights, Action::Receive, &message.topic) {
            return;
        }
        let qos = selection.qos;
        if packets::to_publish(&message, id, selection, attempt).is_some_and(|packet| wire.send(packet).is_ok()) {
            if let Source::Bus { number, message_id, .. } = source {
                self.sent_to = Some(number);
                let recent = &mut self.earlier.recent;
                recent.extend(message_id.filter(|_| attempt != Attempt::Repeated));
                recent.drain(..recent.len().saturating_sub(RECENT_MAX));
            }
            self.unacknowledged.extend(id.map(|id| (id, qos, source)));
            metrics::counter!("braid_gateway_deliveries_total").increment(1);
        }
    }

    /// Returns whether a message was waiting for this packet.
    pub fn acknowledge(&mut self, packet: &Packet) -> bool {
        let (ack, acknowledged_qos) = match packet {
            Packet::PublishAck(ack) => (ack, 1),
            Packet::PublishReceived(ack) => (ack, 2),
            Packet::PublishComplete(ack) => return self.releases.complete(ack.packet_id),
            _ => return false,
        };
        let index =
            self.unacknowledged.iter().position(|(id, qos, _)| (*id, *qos) == (ack.packet_id, acknowledged_qos));
        let was_waiting = index.and_then(|index| self.unacknowledged.remove(index)).is_some();
        if was_waiting && acknowledged_qos == 2 && packets::is_success(ack) {
            self.releases.add(ack.packet_id);
        }
        was_waiting
    }

    /// The client has acknowledged all its messages up to here.
    pub fn position(&self) -> Cursor {
        self.unacknowledged.iter().find_map(|(.., source)| source.before()).unwrap_or_else(|| self.unsent_after())
    }

    fn unsent_after(&self) -> Cursor {
        self.held.as_ref().and_then(|held| held.source.before()).unwrap_or_else(|| self.feed.position())
    }

    /// What this and earlier connections have sent, and the session still owes.
    pub fn sent(&self) -> Sent {
        let (mut sent, unsent_after) = (self.earlier.clone(), self.unsent_after());
        sent.to = sent.to.max(self.sent_to);
        sent.unacknowledged.retain(|(number, _)| *number > unsent_after);
        sent.released = self.releases.incomplete().collect();
        let unacknowledged = self.unacknowledged.iter().map(|(id, qos, source)| (*id, *qos, source, true));
        let queued = self.held.iter().chain(&self.retained);
        let queued = queued
            .filter_map(|next| Some((next.id?, next.selection.qos, &next.source, next.attempt != Attempt::First)));
        let mut indexes = BTreeMap::<&str, usize>::new();
        for (id, qos, source, was_sent) in unacknowledged.chain(queued) {
            match source {
                Source::Bus { number, .. } if was_sent && sent.qos(*number).is_none() => {
                    sent.unacknowledged.push((*number, qos))
                }
                Source::Bus { .. } => {}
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
        sent.retained.truncate(FILTERS_MAX);
        sent
    }
}

impl Source {
    fn before(&self) -> Option<Cursor> {
        if let Source::Bus { before, .. } = self { Some(*before) } else { None }
    }
}

impl Outgoing {
    fn retained(message: Arc<Message>, subscription: &Subscription, filter: &str, after: Option<Cursor>) -> Outgoing {
        let qos = subscription.qos.min(message.qos);
        let selection = Selection { qos, retain: true, subscription_ids: Vec::from_iter(subscription.id) };
        let id = (qos > 0).then(|| retained_id(&message));
        let owed = Owed { filter: filter.to_owned(), from_topic: message.topic.clone(), after };
        Outgoing { message, id, selection, attempt: Attempt::First, source: Source::Retained(Box::new(owed)) }
    }

    /// `None` if the client does not get this message of the bus, or has acknowledged it.
    fn select(entry: &Entry, session: &Session, earlier: &Sent) -> Option<Outgoing> {
        let attempt = earlier.attempt(entry.number).filter(|_| !session.has_handed_back(entry))?;
        let selection = match (session.select(entry), attempt) {
            // Also if the client has unsubscribed since.
            (selected, Attempt::Repeated) => {
                Selection { qos: earlier.qos(entry.number)?, ..selected.unwrap_or_default() }
            }
            (selected, _) => selected?,
        };
        let message_id = if selection.qos == 2 { entry.envelope.id } else { None };
        if attempt != Attempt::Repeated && message_id.is_some_and(|id| earlier.recent.contains(&id)) {
            return None;
        }
        let (id, message) = ((selection.qos > 0).then(|| bus_id(entry.number)), entry.envelope.message.clone());
        Some(Outgoing {
            message,
            id,
            selection,
            attempt,
            source: Source::Bus { before: entry.before, number: entry.number, message_id },
        })
    }
}
