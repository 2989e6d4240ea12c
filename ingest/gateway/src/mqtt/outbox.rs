//! The messages on their way to a client, until it acknowledges them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::num::NonZeroU16;
use std::sync::Arc;

use braid_devices::retained::name;
use braid_devices::topic::matches;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use rmqtt_codec::v5::Packet;
use tokio::time::{sleep, timeout};

use super::connection::{FILTERS_MAX, IN_FLIGHT_MAX};
use super::packets;
use super::releases::Releases;
use super::sharing::{self, Load};
use super::wire::Wire;
use crate::access::Way;
use crate::bus::dispatch::Job;
use crate::bus::queue::{Cursor, Entry};
use crate::drops::Dropped;
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::message::{Envelope, Message};
use crate::refusal::Refusal;
use crate::retained;
use crate::session::sent::{Attempt, Owed, Sent, bus_id, retained_id};
use crate::session::{Selection, Session, Subscription};

/// See [`Sent::recent`].
const RECENT_MAX: usize = 256;

/// So many are passed on to other members in one round.
const PASSED_MAX: usize = 100;

/// What the connection has to do next.
pub enum Next {
    Send(Outgoing),
    /// Call [`Outbox::pass_on`].
    PassOn,
}

pub struct Outgoing {
    message: Arc<Message>,
    /// If a shared subscription has chosen the session for it.
    shared: Option<Arc<Envelope>>,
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
    /// The next message, while an earlier one has its packet id, or the window is full.
    held: Option<Outgoing>,
    /// For other members of their groups, each with the positions before it and of it. No later message is sent before these
    /// are passed on.
    passed: Vec<(Cursor, Cursor, Envelope)>,
    load: Load,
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
            passed: Vec::new(),
            load: Load::default(),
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
                Err(Refusal::Quota(_)) => {
                    Dropped::RetainedQuota.count();
                    Vec::new()
                }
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
    pub async fn next(&mut self, gateway: &Gateway, session: &Session) -> Result<Next, Refusal> {
        let is_full = self.unacknowledged.len() + self.releases.incomplete().count() >= self.window;
        if is_full && !session.has_shares() {
            return pending().await;
        }
        loop {
            self.load.announce(gateway, session).await;
            if self.held.is_none() {
                self.held = self.take(session).now_or_never().transpose()?;
            }
            let is_passed = |next: &mut Outgoing| {
                let is_unsent = next.attempt != Attempt::Repeated;
                is_unsent
                    && next.shared.as_ref().is_some_and(|envelope| self.load.should_pass(gateway, session, envelope))
            };
            if self.passed.len() < PASSED_MAX
                && let Some(Outgoing { shared: Some(envelope), source, .. }) = self.held.take_if(is_passed)
            {
                self.pass(&source, Envelope::clone(&envelope));
            } else if !self.passed.is_empty() {
                return Ok(Next::PassOn);
            } else if let Some(next) = self.unless_blocked(is_full) {
                return Ok(Next::Send(next));
            } else {
                self.wait(session, is_full).await?;
            }
        }
    }

    fn unless_blocked(&mut self, is_full: bool) -> Option<Outgoing> {
        let is_in_use = |id| self.releases.has(id) || self.unacknowledged.iter().any(|(other, ..)| *other == id);
        self.held.take_if(|next| !is_full && !next.id.is_some_and(is_in_use))
    }

    /// Returns when there is a next message, or when it is time to look at the other members again.
    async fn wait(&mut self, session: &Session, is_full: bool) -> Result<(), Refusal> {
        match &self.held {
            Some(next) if next.shared.is_some() => self.load.fall_behind(),
            None if !is_full => self.load.catch_up(),
            _ => {}
        }
        match (self.held.is_some(), self.load.is_behind()) {
            (true, false) => pending().await,
            (true, true) => sleep(sharing::POLL).await,
            (false, false) => self.held = Some(self.take(session).await?),
            (false, true) => self.held = timeout(sharing::POLL, self.take(session)).await.ok().transpose()?,
        }
        Ok(())
    }

    fn pass(&mut self, source: &Source, envelope: Envelope) {
        if let Source::Bus { before, number, .. } = source {
            self.passed.push((*before, *number, envelope));
        }
    }

    /// Returns when other members' queues have the passed messages.
    pub async fn pass_on(&mut self, gateway: &Gateway) -> Result<(), Refusal> {
        let mut receipts = Vec::new();
        for (.., envelope) in &self.passed {
            let (job, receipt) = Job::new(envelope.clone());
            gateway.dispatcher.submit(job);
            receipts.push(receipt);
        }
        try_join_all(receipts).await?;
        // They count as acknowledged, so neither a later connection nor a standby repeats them.
        let last = self.passed.drain(..).map(|(_, number, _)| number).max();
        self.sent_to = self.sent_to.max(last);
        Ok(())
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

    /// A message that the client may not receive, or that is larger than it takes, goes to another member of its group, or is
    /// dropped if it has no group. An expired message is always dropped.
    pub fn send(&mut self, gateway: &Gateway, session: &Session, wire: &mut Wire, outgoing: Outgoing) {
        let Outgoing { message, shared, id, selection, attempt, source } = outgoing;
        let qos = selection.qos;
        match (
            write(gateway, session, wire, &message.topic, packets::to_publish(&message, id, selection, attempt)),
            shared,
        ) {
            (Ok(()), _) => {}
            (Err(Dropped::Denied | Dropped::TooLarge), Some(envelope)) => {
                return self.pass(&source, Envelope::clone(&envelope).refused_by(session.id()));
            }
            (Err(dropped), _) => return dropped.count(),
        }
        if let Source::Bus { number, message_id, .. } = source {
            self.sent_to = Some(number);
            let recent = &mut self.earlier.recent;
            if attempt != Attempt::Repeated {
                recent.extend(message_id);
            }
            recent.drain(..recent.len().saturating_sub(RECENT_MAX));
        }
        self.unacknowledged.extend(id.map(|id| (id, qos, source)));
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
        let passed = self.passed.first().map(|(before, ..)| *before);
        passed.or_else(|| self.held.as_ref()?.source.before()).unwrap_or_else(|| self.feed.position())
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

/// Sends a message with QoS 0, outside of the session's queue.
pub fn send_directly(gateway: &Gateway, session: &Session, wire: &mut Wire, message: &Message) {
    let packet = packets::to_publish(message, None, Selection::default(), Attempt::First);
    write(gateway, session, wire, &message.topic, packet).unwrap_or_else(Dropped::count);
}

/// `packet` is `None` if the message has expired.
fn write(
    gateway: &Gateway,
    session: &Session,
    wire: &mut Wire,
    topic: &str,
    packet: Option<Packet>,
) -> Result<(), Dropped> {
    let packet = packet.ok_or(Dropped::Expired)?;
    if !session.link().principal.allows(&gateway.snapshot.borrow().rights, Way::Receive, topic) {
        return Err(Dropped::Denied);
    }
    wire.send(packet).map_err(|_| Dropped::TooLarge)?;
    metrics::counter!("braid_gateway_deliveries_total").increment(1);
    Ok(())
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
        Outgoing {
            message,
            shared: None,
            id,
            selection,
            attempt: Attempt::First,
            source: Source::Retained(Box::new(owed)),
        }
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
            shared: entry.envelope.group.is_some().then(|| entry.envelope.clone()),
            id,
            selection,
            attempt,
            source: Source::Bus { before: entry.before, number: entry.number, message_id },
        })
    }
}
