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
use super::session::{SAVE_EVERY_S, Session};
use super::wire::Wire;
use super::{End, packets};
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::quota::Quota;
use crate::refusal::Refusal;
use crate::{router, stored};

/// Unacknowledged messages, each way. AWS's limit, as is the number of subscriptions.
pub const IN_FLIGHT_MAX: usize = 100;
const SUBSCRIPTIONS_MAX: usize = 50;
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
    idle_timeout: Duration,
    save_at: Instant,
}

impl Connection {
    pub fn new(gateway: Arc<Gateway>, Accepted { session, will, idle_timeout, window, .. }: Accepted) -> Connection {
        Connection {
            outbox: Outbox::new(Feed::new(gateway.clone(), session.link().clone(), session.start), window),
            gateway,
            session,
            in_flight: InFlight::default(),
            quota: Quota::new(),
            will,
            idle_timeout,
            save_at: Instant::now() + Duration::from_secs(SAVE_EVERY_S),
        }
    }

    pub async fn run(&mut self, wire: &mut Wire) -> Result<Infallible, End> {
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
                let receipt = router::publish(&self.gateway, &self.session.link().principal, message).await;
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
        if subscribe.id.is_some() || !(1..=SUBSCRIPTIONS_MAX).contains(&subscribe.topic_filters.len()) {
            return Err(End::Protocol(format!("SUBSCRIBE takes 1 to {SUBSCRIPTIONS_MAX} filters, and no identifier")));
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
            // One copy of each is enough, however often a client subscribes without reading.
            let messages = stored::retained(&self.gateway, filter).await?;
            self.outbox.retained.retain(|queued| !braid_devices::topic::matches(filter, &queued.message.topic));
            let outgoing = messages.into_iter().map(|message| Outgoing {
                qos: qos.min(message.qos),
                message,
                retain: true,
                before: None,
            });
            self.outbox.retained.extend(outgoing);
        }
        Ok(if qos == 0 { SubscribeAckReason::GrantedQos0 } else { SubscribeAckReason::GrantedQos1 })
    }

    async fn unsubscribe(&mut self, wire: &mut Wire, unsubscribe: Unsubscribe) -> Result<(), End> {
        use UnsubscribeAckReason::{NoSubscriptionExisted, Success};
        let filters = unsubscribe.topic_filters.iter();
        let status =
            filters.map(|it| if self.session.unsubscribe(it) { Success } else { NoSubscriptionExisted }).collect();
        self.save().await?;
        let packet_id = unsubscribe.packet_id;
        wire.reply(UnsubscribeAck { packet_id, status, properties: Vec::new(), reason_string: None }.into())
    }

    async fn save(&mut self) -> Result<(), Refusal> {
        self.save_at = Instant::now() + Duration::from_secs(SAVE_EVERY_S);
        let position = self.outbox.position();
        self.session.save(position, true).await
    }

    /// Saves the session, and lets the messages in flight reach their streams or error actions.
    pub async fn finish(self) -> Closed {
        let Connection { gateway, session, outbox, in_flight, will, .. } = self;
        let position = outbox.position();
        if let Err(refusal) = session.save(position, false).await {
            debug!("the session of {} is not saved: {refusal}", session.link().client_id());
        }
        in_flight.drain().await;
        Closed { gateway, session, will }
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
}

impl Closed {
    /// A revoked device's will is refused like its other messages.
    pub async fn publish_will(self) {
        let (Some(will), link) = (&self.will, self.session.link()) else { return };
        let delay_s = will.will_delay_interval_sec.unwrap_or(0).min(self.session.expiry_s);
        if delay_s > 0 {
            // A stopping gateway can't wait any longer.
            let _ = timeout(Duration::from_secs(delay_s.into()), link.ended()).await;
            if self.session.is_superseded().await.unwrap_or(false) {
                return;
            }
        }
        if let Err(refusal) = router::publish(&self.gateway, &link.principal, packets::will_message(will)).await.await {
            info!("the will of {} is not published: {refusal}", link.client_id());
        }
    }
}
