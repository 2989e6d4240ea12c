//! A client's messages, from PUBLISH to PUBACK, or to PUBCOMP.
//!
//! With QoS 2, a persistent session is saved before a message's records are appended, before a PUBREL and before a PUBCOMP.
//! Packets that arrive together share one save: a *commit*.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::sync::Arc;

use braid_devices::topic::matches;
use futures_util::FutureExt;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::Packet;

use super::connection::{Connection, IN_FLIGHT_MAX};
use super::in_flight::Published;
use super::wire::Wire;
use super::{End, Unsupported, outbox, packets};
use crate::message::Message;
use crate::qos2::{PinnedWriters, Received, Staged};
use crate::refusal::Refusal;
use crate::router::{self, Sender};

/// MQTT 3.1.1 can't tell a client how many messages may await their PUBREL.
const UNRELEASED_MAX: usize = 1_000;
/// Each takes about 200 bytes of the saved session.
const RECORDS_IN_DOUBT_MAX: usize = 200;

/// The state of QoS 2 that ends with the connection.
#[derive(Default)]
pub struct Inbound {
    /// Whether the messages in flight have QoS 2. Those take other producers, so mixing them would change their order.
    is_exactly_once: bool,
    /// The packet ids that count against the Receive Maximum.
    open: BTreeSet<NonZeroU16>,
    records_in_doubt: usize,
    /// For the next commit, each with its message's digest.
    staged: Vec<(NonZeroU16, u32, Arc<Staged>)>,
    pinned: Arc<PinnedWriters>,
    completions: Vec<Packet>,
    is_resumed: bool,
}

impl Inbound {
    pub fn new(is_resumed: bool) -> Inbound {
        Inbound { is_resumed, ..Inbound::default() }
    }
}

impl Connection {
    pub(super) async fn publish(&mut self, wire: &mut Wire, publish: Publish, bytes: usize) -> Result<(), End> {
        let (packet_id, message) = (publish.packet_id, packets::to_message(publish)?);
        let sender = if wire.is_v5() && packet_id.is_some() { Sender::Refusable } else { Sender::Unrefusable };
        if self.inbound.is_exactly_once != (message.qos == 2) {
            Box::pin(self.drain(wire)).await?;
            self.inbound.is_exactly_once = message.qos == 2;
        }
        let published = match packet_id.filter(|_| message.qos == 2) {
            Some(id) => Box::pin(self.stage(wire, id, message, sender)).await?,
            None => self.route(wire, message, sender, None).await,
        };
        self.in_flight.push(packet_id, bytes, published.receipt);
        // Its failure ends the connection. That must happen before a later message can overtake it.
        if published.is_interrupted {
            Box::pin(self.drain(wire)).await?;
        }
        Ok(())
    }

    async fn route(
        &mut self,
        wire: &mut Wire,
        message: Message,
        sender: Sender,
        staged: Option<Arc<Staged>>,
    ) -> router::Published {
        let published = router::publish(&self.gateway, &self.session.link().principal, message, sender, staged).await;
        // As on AWS, the client gets the response to a job's request also if it has not subscribed to it.
        if let Some(response) = &published.response
            && !self.session.subscriptions().keys().any(|filter| matches(filter, &response.topic))
        {
            outbox::send_directly(&self.gateway, &self.session, wire, response);
        }
        published
    }

    async fn stage(
        &mut self,
        wire: &mut Wire,
        id: NonZeroU16,
        message: Message,
        sender: Sender,
    ) -> Result<router::Published, End> {
        if !self.gateway.bus.is_sharded() {
            return Err(Unsupported::Qos2.into());
        }
        if self.in_flight.has(id) || self.inbound.records_in_doubt >= RECORDS_IN_DOUBT_MAX {
            self.drain(wire).await?;
        }
        self.inbound.open.insert(id);
        let digest = message.digest();
        let inbox = self.session.inbox();
        let is_full = inbox.len() >= UNRELEASED_MAX && !inbox.contains_key(&id.get());
        if is_full || wire.is_v5() && self.inbound.open.len() > IN_FLIGHT_MAX {
            return Err(End::ReceiveMaximum);
        }
        // A client that has lost its state uses the packet id for another message.
        let in_doubt = match inbox.get(&id.get()).filter(|earlier| earlier.digest == digest) {
            Some(Received { in_doubt: None, .. }) => {
                let receipt = std::future::ready(Ok(())).boxed();
                return Ok(router::Published { receipt, response: None, is_interrupted: false });
            }
            earlier => earlier.and_then(|earlier| earlier.in_doubt.clone()),
        };
        let staged = Arc::new(Staged::new(&self.gateway.writers, self.inbound.pinned.clone(), in_doubt).await?);
        let published = self.route(wire, message, sender, Some(staged.clone())).await;
        self.inbound.records_in_doubt += staged.records();
        self.inbound.staged.push((id, digest, staged));
        Ok(published)
    }

    /// Handles a PUBREL.
    pub(super) async fn release(&mut self, wire: &mut Wire, id: NonZeroU16) -> Result<(), End> {
        if self.in_flight.has(id) {
            self.drain(wire).await?;
        }
        self.inbound.open.remove(&id);
        let is_known = self.session.inbox().remove(&id.get()).is_some();
        if !is_known {
            self.quota.charge(&self.gateway.config, 0);
        }
        // An earlier connection may have completed it. MQTT.js would report a failure, and its user might publish again.
        let is_success = is_known || self.inbound.is_resumed;
        self.inbound.completions.push(Packet::PublishComplete(packets::second_ack(id, is_success)));
        Ok(())
    }

    pub(super) fn needs_commit(&self) -> bool {
        !self.inbound.staged.is_empty() || !self.inbound.completions.is_empty() || self.outbox.releases.are_due()
    }

    /// Must not be cancelled: that would end producers which other connections use.
    pub(super) async fn commit(&mut self, wire: &mut Wire) -> Result<(), End> {
        let mut numbered = Vec::new();
        let before = self.session.inbox().clone();
        for (id, digest, staged) in self.inbound.staged.drain(..) {
            let (in_doubt, records) = staged.number();
            self.session.inbox().insert(id.get(), Received { digest, in_doubt: Some(in_doubt) });
            numbered.push(records);
        }
        let saved = if self.session.expiry_s() > 0 { self.save().await } else { Ok(()) };
        if !matches!(saved, Err(End::Refused(Refusal::Unavailable(_)))) {
            numbered.into_iter().for_each(|records| records.release(&self.gateway, saved.is_ok()));
        }
        saved.inspect_err(|_| *self.session.inbox() = before)?;
        self.inbound.completions.drain(..).chain(self.outbox.releases.send()).try_for_each(|packet| wire.reply(packet))
    }

    /// Waits for all messages in flight.
    async fn drain(&mut self, wire: &mut Wire) -> Result<(), End> {
        if self.needs_commit() {
            self.commit(wire).await?;
        }
        while let Some(published) = self.in_flight.next().await {
            self.acknowledge(wire, published)?;
        }
        self.inbound.records_in_doubt = 0;
        Ok(())
    }

    /// Where a refusal has no packet, ending the connection is the only way to tell the client.
    pub(super) fn acknowledge(&mut self, wire: &mut Wire, published: Published) -> Result<(), End> {
        self.note_outcome(&published);
        if self.in_flight.is_empty() {
            self.inbound.pinned.clear();
        }
        match published {
            (Some(id), result) if result.is_ok() || wire.is_v5() => {
                let packet = if self.inbound.is_exactly_once { Packet::PublishReceived } else { Packet::PublishAck };
                wire.reply(packet(packets::first_ack(id, result)?))
            }
            (_, result) => Ok(result?),
        }
    }

    pub(super) fn note_outcome(&mut self, (id, result): &Published) {
        if !self.inbound.is_exactly_once {
            return;
        }
        let Some(id) = *id else { return };
        match result {
            Ok(()) => {
                if let Some(received) = self.session.inbox().get_mut(&id.get()) {
                    received.in_doubt = None;
                }
            }
            Err(Refusal::Denied(_) | Refusal::Invalid(_) | Refusal::Quota(_)) => {
                self.session.inbox().remove(&id.get());
                self.inbound.open.remove(&id);
            }
            Err(Refusal::Failed(_) | Refusal::Unavailable(_)) => {}
        }
    }
}
