//! An open connection. One task reads its packets, acknowledges them in order, and sends it its messages.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::policy::Action;
use braid_devices::topic::check_filter;
use futures_util::FutureExt;
use rmqtt_codec::v5::{
    DisconnectReasonCode, LastWill, Packet, RetainHandling, Subscribe, SubscribeAck, SubscribeAckReason,
    SubscriptionOptions, Unsubscribe, UnsubscribeAck, UnsubscribeAckReason,
};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, info};

use super::handshake::Accepted;
use super::in_flight::{InFlight, Published};
use super::outbox::{Outbox, Outgoing};
use super::sent::Sent;
use super::session::{SAVE_EVERY_S, Session};
use super::wire::Wire;
use super::{End, Unsupported, handover, packets};
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::quota::Quota;
use crate::refusal::Refusal;
use crate::retained;
use crate::router::{self, Sender};

/// Unacknowledged messages, each way. AWS's limit, as is the number of subscriptions.
pub const IN_FLIGHT_MAX: usize = 100;
pub const SUBSCRIPTIONS_MAX: usize = 50;
/// Messages are gathered up to this size for one write.
const WRITE_BYTES: usize = 16 << 10;
/// After a gateway's crash, a client gets again what it acknowledged within this time.
const SAVE_AFTER_ACK: Duration = Duration::from_secs(1);

pub struct Connection {
    gateway: Arc<Gateway>,
    session: Session,
    outbox: Outbox,
    in_flight: InFlight,
    quota: Quota,
    will: Option<Box<LastWill>>,
    has_handover: bool,
    idle_timeout: Duration,
    save_at: Instant,
}

impl Connection {
    pub fn new(gateway: Arc<Gateway>, accepted: Accepted) -> Connection {
        let Accepted { session, sent, will, has_handover, idle_timeout, window, .. } = accepted;
        Connection {
            outbox: Outbox::new(Feed::new(gateway.clone(), session.link().clone(), session.start), window, sent),
            gateway,
            session,
            in_flight: InFlight::default(),
            quota: Quota::new(),
            will,
            has_handover,
            idle_timeout,
            save_at: Instant::now() + Duration::from_secs(SAVE_EVERY_S),
        }
    }

    pub async fn run(&mut self, wire: &mut Wire) -> Result<Infallible, End> {
        Box::pin(self.outbox.resume(&self.gateway, &self.session)).await?;
        let mut heard = self.note_seen();
        loop {
            wire.flush().await?;
            let paused_until = self.quota.paused_until();
            let reads = self.in_flight.has_room() && paused_until.is_none();
            tokio::select! {
                Some(published) = self.in_flight.next() => {
                    acknowledge(wire, published)?;
                    while let Some(Some(published)) = self.in_flight.next().now_or_never() {
                        acknowledge(wire, published)?;
                    }
                }
                outgoing = self.outbox.next(&self.session) => self.send(wire, outgoing?)?,
                received = wire.receive(heard + self.idle_timeout), if reads => {
                    let (packet, bytes) = received?;
                    Box::pin(self.handle(wire, packet, bytes)).await?;
                    heard = self.note_seen();
                }
                () = sleep_until(paused_until.unwrap_or(self.save_at).min(self.save_at)) => {}
            }
            if !reads {
                wire.restart_packet_timeout();
                heard = Instant::now();
            }
            if self.save_at <= Instant::now() {
                Box::pin(self.save()).await?;
            }
        }
    }

    fn note_seen(&self) -> Instant {
        self.session.link().principal.thing().inspect(|thing| self.gateway.last_seen.note(thing));
        Instant::now()
    }

    async fn handle(&mut self, wire: &mut Wire, packet: Packet, bytes: usize) -> Result<(), End> {
        if let Packet::PublishAck(ack) = &packet
            && self.outbox.acknowledge(ack.packet_id)
        {
            self.save_at = self.save_at.min(Instant::now() + SAVE_AFTER_ACK);
            return Ok(());
        }
        self.quota.charge(&self.gateway.config, bytes);
        match packet {
            Packet::Publish(publish) => {
                let (packet_id, message) = (publish.packet_id, packets::to_message(*publish)?);
                let sender = if wire.is_v5() && packet_id.is_some() { Sender::Refusable } else { Sender::Unrefusable };
                let receipt = router::publish(&self.gateway, &self.session.link().principal, message, sender).await;
                self.in_flight.push(packet_id, bytes, receipt);
                Ok(())
            }
            // For a message of an earlier connection.
            Packet::PublishAck(_) => Ok(()),
            Packet::Subscribe(subscribe) => Box::pin(self.subscribe(wire, subscribe)).await,
            Packet::Unsubscribe(unsubscribe) => Box::pin(self.unsubscribe(wire, unsubscribe)).await,
            Packet::PingRequest => wire.reply(Packet::PingResponse),
            Packet::Disconnect(disconnect) => {
                if disconnect.reason_code == DisconnectReasonCode::NormalDisconnection {
                    self.will = None;
                }
                if let Some(expiry_s) = disconnect.session_expiry_interval_secs.filter(|_| self.session.expiry_s > 0) {
                    self.session.set_expiry(expiry_s);
                }
                Err(End::Disconnected)
            }
            _ => Err(packets::unexpected()),
        }
    }

    fn send(&mut self, wire: &mut Wire, first: Outgoing) -> Result<(), End> {
        self.outbox.send(&self.gateway, &self.session, wire, first);
        while wire.buffered_bytes() < WRITE_BYTES
            && let Some(outgoing) = self.outbox.next(&self.session).now_or_never()
        {
            self.outbox.send(&self.gateway, &self.session, wire, outgoing?);
        }
        Ok(())
    }

    async fn subscribe(&mut self, wire: &mut Wire, subscribe: Subscribe) -> Result<(), End> {
        if subscribe.id.is_some() {
            return Err(Unsupported::SubscriptionId.into());
        }
        if !(1..=SUBSCRIPTIONS_MAX).contains(&subscribe.topic_filters.len()) {
            return Err(End::Protocol(format!("SUBSCRIBE takes 1 to {SUBSCRIPTIONS_MAX} filters")));
        }
        let mut status = Vec::new();
        for (filter, mut options) in subscribe.topic_filters {
            options.no_local |= wire.is_bridge;
            options.retain_as_published |= wire.is_bridge;
            status.push(self.subscribe_to(&filter, options).await?);
        }
        self.save().await?;
        let packet_id = subscribe.packet_id;
        wire.reply(SubscribeAck { packet_id, status, properties: Vec::new(), reason_string: None }.into())
    }

    async fn subscribe_to(&mut self, filter: &str, options: SubscriptionOptions) -> Result<SubscribeAckReason, End> {
        let rights = self.gateway.rights().await?;
        let (link, subscriptions) = (self.session.link(), self.session.subscriptions());
        let is_new = !subscriptions.contains_key(filter);
        if check_filter(filter).is_err() {
            return Ok(SubscribeAckReason::TopicFilterInvalid);
        } else if filter.starts_with("$share/") {
            return Ok(SubscribeAckReason::SharedSubscriptionNotSupported);
        } else if let Err(refusal) = link.principal.authorize(&rights, Action::Subscribe, filter) {
            info!("{refusal}");
            return Ok(SubscribeAckReason::NotAuthorized);
        } else if is_new && subscriptions.len() == SUBSCRIPTIONS_MAX {
            return Ok(SubscribeAckReason::QuotaExceeded);
        }
        let qos = options.qos.value().min(1);
        self.session.subscribe(filter, qos, options.no_local, options.retain_as_published);
        if options.retain_handling == RetainHandling::AtSubscribe
            || is_new && options.retain_handling == RetainHandling::AtSubscribeNew
        {
            let messages = retained::matching(&self.gateway, filter).await?;
            self.outbox.queue_retained(filter, qos, messages);
        }
        Ok(if qos == 0 { SubscribeAckReason::GrantedQos0 } else { SubscribeAckReason::GrantedQos1 })
    }

    async fn unsubscribe(&mut self, wire: &mut Wire, unsubscribe: Unsubscribe) -> Result<(), End> {
        use UnsubscribeAckReason::{NoSubscriptionExisted, Success};
        if unsubscribe.topic_filters.is_empty() {
            return Err(End::Protocol("UNSUBSCRIBE needs a filter".into()));
        }
        let filters = unsubscribe.topic_filters.iter();
        let status =
            filters.map(|it| if self.session.unsubscribe(it) { Success } else { NoSubscriptionExisted }).collect();
        self.save().await?;
        let packet_id = unsubscribe.packet_id;
        wire.reply(UnsubscribeAck { packet_id, status, properties: Vec::new(), reason_string: None }.into())
    }

    async fn save(&mut self) -> Result<(), Refusal> {
        self.save_at = Instant::now() + Duration::from_secs(SAVE_EVERY_S);
        let (position, sent) = (self.outbox.position(), self.outbox.sent());
        self.session.save(position, Sent { is_final: false, ..sent }).await
    }

    /// Saves the session. The messages in flight must be drained, so that they reach their streams or error actions.
    pub async fn finish(self) -> (Closed, InFlight) {
        let Connection { gateway, session, outbox, in_flight, will, has_handover, .. } = self;
        let (position, sent) = (outbox.position(), outbox.sent());
        if let Err(refusal) = session.save(position, Sent { is_final: true, ..sent }).await {
            debug!("the session of {} is not saved: {refusal}", session.link().client_id());
        }
        (Closed { gateway, session, will, has_handover }, in_flight)
    }
}

/// Where a refusal has no packet, ending the connection is the only way to tell the client.
fn acknowledge(wire: &mut Wire, (packet_id, result): Published) -> Result<(), End> {
    match packet_id {
        Some(packet_id) if result.is_ok() || wire.is_v5() => wire.reply(packets::puback(packet_id, result)?),
        _ => Ok(result?),
    }
}

pub struct Closed {
    gateway: Arc<Gateway>,
    session: Session,
    will: Option<Box<LastWill>>,
    has_handover: bool,
}

impl Closed {
    /// Publishes the will, and lets the client's next connection go on. A revoked device's will is refused like its other
    /// messages.
    pub async fn hand_over(&self, end: &End) {
        let link = self.session.link();
        if let Some(will) = &self.will
            && self.is_will_due(will, end).await
        {
            let message = packets::will_message(will).expect("the handshake has checked it");
            if let Err(refusal) = router::publish(&self.gateway, &link.principal, message, Sender::Gone).await.await {
                info!("the will of {} is not wholly published: {refusal}", link.client_id());
            }
        }
        if self.has_handover {
            handover::complete(&self.gateway, link.client_id(), link.id).await;
        }
    }

    /// Waits for the will's delay. A client that returns within it has no will.
    async fn is_will_due(&self, will: &LastWill, end: &End) -> bool {
        let (link, delay_s) =
            (self.session.link(), will.will_delay_interval_sec.unwrap_or(0).min(self.session.expiry_s));
        match (end, delay_s) {
            (End::TakenOver(_), 0) => handover::is_awaited(&self.gateway, link).await,
            (End::TakenOver(_), _) => false,
            (_, 0) => true,
            _ => tokio::select! {
                () = link.awaited() => false,
                // A stopping gateway can't wait any longer.
                _ = timeout(Duration::from_secs(delay_s.into()), link.ended()) => {
                    !self.session.is_superseded().await.unwrap_or(false)
                }
            },
        }
    }
}
