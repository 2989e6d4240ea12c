//! The messages on their way to a client, until it acknowledges them.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::sync::Arc;

use braid_client::SequenceNumber;
use braid_devices::policy::Action;

use super::packets;
use super::session::Session;
use super::wire::Wire;
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::message::Message;
use crate::refusal::Refusal;

pub struct Outgoing {
    pub message: Arc<Message>,
    pub qos: u8,
    pub retain: bool,
    /// The position on the bus before it. `None` for a retained message.
    pub before: Option<SequenceNumber>,
}

pub struct Outbox {
    feed: Feed,
    /// For new subscriptions. They go first.
    pub retained: VecDeque<Outgoing>,
    /// In the order in which they were sent.
    unacknowledged: VecDeque<(NonZeroU16, Option<SequenceNumber>)>,
    window: usize,
    last_id: NonZeroU16,
}

impl Outbox {
    pub fn new(feed: Feed, window: usize) -> Outbox {
        Outbox { feed, retained: VecDeque::new(), unacknowledged: VecDeque::new(), window, last_id: NonZeroU16::MAX }
    }

    /// Waits for room in the window, too. Cancel-safe.
    pub async fn next(&mut self, session: &Session) -> Result<Outgoing, Refusal> {
        if self.unacknowledged.len() >= self.window {
            return std::future::pending().await;
        }
        if let Some(retained) = self.retained.pop_front() {
            return Ok(retained);
        }
        loop {
            let entry = self.feed.next(|entry| session.select(entry).is_some()).await?;
            if let Some((qos, retain)) = session.select(&entry) {
                return Ok(Outgoing { message: entry.message, qos, retain, before: Some(entry.before) });
            }
        }
    }

    /// Skips a message that has expired, that is larger than the client takes, or that it may not receive.
    pub fn send(&mut self, gateway: &Gateway, session: &Session, wire: &mut Wire, outgoing: Outgoing) {
        let Outgoing { message, qos, retain, before } = outgoing;
        if !session.link().principal.allows(&gateway.snapshot.borrow().rights, Action::Receive, &message.topic) {
            return;
        }
        let packet_id = (qos > 0).then(|| self.free_id());
        if packets::to_publish(&message, packet_id, retain).is_some_and(|packet| wire.send(packet).is_ok()) {
            self.unacknowledged.extend(packet_id.map(|id| (id, before)));
            metrics::counter!("braid_gateway_deliveries_total").increment(1);
        }
    }

    fn free_id(&mut self) -> NonZeroU16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(NonZeroU16::MIN);
            if self.unacknowledged.iter().all(|(id, _)| *id != self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Returns whether a message was waiting for it.
    pub fn acknowledge(&mut self, packet_id: NonZeroU16) -> bool {
        let index = self.unacknowledged.iter().position(|(id, _)| *id == packet_id);
        index.and_then(|index| self.unacknowledged.remove(index)).is_some()
    }

    /// The client has acknowledged all its messages up to here.
    pub fn position(&self) -> SequenceNumber {
        self.unacknowledged.iter().find_map(|(_, before)| *before).unwrap_or_else(|| self.feed.position())
    }
}
