//! An open connection. One task reads its packets, acknowledges them in order, and sends it its messages.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::topic::{check_filter, is_shared, shared_filter};
use futures_util::FutureExt;
use rmqtt_codec::v5::{
    Disconnect, DisconnectReasonCode, Packet, RetainHandling, Subscribe, SubscribeAck, SubscribeAckReason, Unsubscribe,
    UnsubscribeAck, UnsubscribeAckReason,
};
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::handshake::Accepted;
use super::in_flight::InFlight;
use super::inbound::Inbound;
use super::outbox::{Next, Outbox, Outgoing};
use super::wire::Wire;
use super::{End, packets};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::quota::Quota;
use crate::refusal::Refusal;
use crate::retained;
use crate::session::sent::Sent;
use crate::session::{Session, Subscription};

/// Unacknowledged messages, each way. AWS's limit.
pub const IN_FLIGHT_MAX: usize = 100;
/// In one SUBSCRIBE.
pub const FILTERS_MAX: usize = 500;
/// Messages are gathered up to this size for one write.
const WRITE_BYTES: usize = 16 << 10;
/// After a gateway's crash, a client gets again what it acknowledged within this time.
const SAVE_AFTER_ACK: Duration = Duration::from_secs(1);

pub struct Connection {
    pub(super) gateway: Arc<Gateway>,
    pub(super) session: Session,
    pub(super) outbox: Outbox,
    pub(super) in_flight: InFlight,
    pub(super) inbound: Inbound,
    pub(super) quota: Quota,
    idle_timeout: Duration,
    save_at: Instant,
    seen_s: u64,
}

impl Connection {
    pub fn new(
        gateway: Arc<Gateway>,
        session: Session,
        Accepted { sent, is_resumed, idle_timeout, window, .. }: Accepted,
    ) -> Connection {
        Connection {
            inbound: Inbound::new(is_resumed),
            outbox: Outbox::new(session.feed(), window, sent),
            save_at: Instant::now() + session.save_interval(),
            gateway,
            session,
            in_flight: InFlight::default(),
            quota: Quota::new(),
            idle_timeout,
            seen_s: 0,
        }
    }

    /// The hub ends it between two packets, so that no write is left half done.
    pub async fn run(&mut self, wire: &mut Wire) -> Result<Infallible, End> {
        self.outbox.releases.send().try_for_each(|packet| wire.reply(packet))?;
        Box::pin(self.outbox.resume(&self.gateway, &self.session)).await?;
        let (mut heard, link) = (self.note_seen(), self.session.link().clone());
        let (mut ended, mut timer) = (pin!(link.ended()), pin!(sleep_until(self.save_at)));
        loop {
            tokio::select! {
                biased;
                flushed = wire.flush() => flushed?,
                end = &mut ended => return Err(end),
            }
            link.end_reason().map_or(Ok(()), Err)?;
            let paused_until = self.quota.paused_until();
            let reads = self.in_flight.has_room() && paused_until.is_none();
            let wake_at = paused_until.unwrap_or(self.save_at).min(self.save_at);
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                end = &mut ended => return Err(end),
                Some(published) = self.in_flight.next() => {
                    self.acknowledge(wire, published)?;
                    while let Some(Some(published)) = self.in_flight.next().now_or_never() {
                        self.acknowledge(wire, published)?;
                    }
                }
                next = self.outbox.next(&self.gateway, &self.session) => match next? {
                    Next::Send(outgoing) => self.send(wire, outgoing)?,
                    Next::PassOn => Box::pin(self.pass_on()).await?,
                },
                received = wire.receive(heard + self.idle_timeout), if reads => {
                    let handled = Box::pin(self.handle_together(wire, received?)).await;
                    if self.needs_commit() {
                        Box::pin(self.commit(wire)).await?;
                    }
                    handled?;
                    heard = self.note_seen();
                }
                () = &mut timer => {
                    if self.save_at <= Instant::now() {
                        Box::pin(self.save()).await?;
                    }
                }
            }
            if !reads {
                wire.restart_packet_timeout();
                heard = Instant::now();
            }
        }
    }

    fn note_seen(&mut self) -> Instant {
        if std::mem::replace(&mut self.seen_s, braid_devices::now_s()) != self.seen_s {
            self.session.link().principal.thing().inspect(|thing| self.gateway.last_seen.note(thing));
        }
        Instant::now()
    }

    /// Handles a packet, and those that can share its commit.
    async fn handle_together(&mut self, wire: &mut Wire, mut received: (Packet, usize)) -> Result<(), End> {
        for count in 1.. {
            self.handle(wire, received.0, received.1).await?;
            if !self.needs_commit() || count == 2 * IN_FLIGHT_MAX || !self.in_flight.has_room() {
                break;
            }
            let Some(next) = wire.receive(Instant::now() + self.idle_timeout).now_or_never() else { break };
            received = next?;
        }
        Ok(())
    }

    async fn handle(&mut self, wire: &mut Wire, packet: Packet, bytes: usize) -> Result<(), End> {
        if self.outbox.acknowledge(&packet) {
            if self.session.is_durable() {
                self.save_at = self.save_at.min(Instant::now() + SAVE_AFTER_ACK);
            } else {
                self.outbox.releases.forget_complete();
            }
            return Ok(());
        }
        if !matches!(packet, Packet::PublishRelease(_)) {
            self.quota.charge(&self.gateway.config, bytes);
        }
        match packet {
            Packet::Publish(publish) => self.publish(wire, *publish, bytes).await,
            Packet::PublishRelease(release) => Box::pin(self.release(wire, release.packet_id)).await,
            // For a message of an earlier connection, which is sent again.
            Packet::PublishAck(_) | Packet::PublishReceived(_) | Packet::PublishComplete(_) => Ok(()),
            Packet::Subscribe(subscribe) => Box::pin(self.subscribe(wire, subscribe)).await,
            Packet::Unsubscribe(unsubscribe) => Box::pin(self.unsubscribe(wire, unsubscribe)).await,
            Packet::PingRequest => wire.reply(Packet::PingResponse),
            Packet::Disconnect(disconnect) => Err(self.disconnect(&disconnect)),
            _ => Err(packets::unexpected()),
        }
    }

    fn disconnect(&mut self, disconnect: &Disconnect) -> End {
        match disconnect.session_expiry_interval_secs {
            Some(1..) if self.session.expiry_s() == 0 => {
                return End::Protocol("a DISCONNECT can't make a session persistent".into());
            }
            Some(expiry_s) => self.session.set_expiry(expiry_s),
            None => {}
        }
        if disconnect.reason_code == DisconnectReasonCode::NormalDisconnection {
            self.session.drop_will();
        }
        End::Disconnected
    }

    fn send(&mut self, wire: &mut Wire, first: Outgoing) -> Result<(), End> {
        self.outbox.send(&self.gateway, &self.session, wire, first);
        while wire.buffered_bytes() < WRITE_BYTES
            && let Some(Next::Send(outgoing)) =
                self.outbox.next(&self.gateway, &self.session).now_or_never().transpose()?
        {
            self.outbox.send(&self.gateway, &self.session, wire, outgoing);
        }
        Ok(())
    }

    /// Passes messages on to other members of their groups. It first leaves the groups that the client may no longer subscribe to.
    async fn pass_on(&mut self) -> Result<(), End> {
        let rights = self.gateway.rights().await?;
        let principal = &self.session.link().principal;
        let is_forbidden = |filter: &&String| is_shared(filter) && !principal.allows(&rights, Way::Subscribe, filter);
        let forbidden = Vec::from_iter(self.session.subscriptions().keys().filter(is_forbidden).cloned());
        if !forbidden.is_empty() {
            info!("{} may no longer subscribe to {forbidden:?}, and leaves", self.session.link().client_id());
            self.leave(&forbidden).await?;
        }
        self.outbox.pass_on(&self.gateway).await?;
        self.save_at = self.save_at.min(Instant::now() + SAVE_AFTER_ACK);
        Ok(())
    }

    /// Reads the retained messages once the subscriptions are in force, so that the client misses no change of them.
    async fn subscribe(&mut self, wire: &mut Wire, subscribe: Subscribe) -> Result<(), End> {
        if !(1..=FILTERS_MAX).contains(&subscribe.topic_filters.len()) {
            return Err(End::Protocol(format!("SUBSCRIBE takes 1 to {FILTERS_MAX} filters")));
        }
        let (mut status, mut wants_retained) = (Vec::new(), Vec::new());
        for (filter, options) in &subscribe.topic_filters {
            let is_new = !self.session.subscriptions().contains_key(&filter[..]);
            let is_shared = is_shared(filter);
            if is_shared && options.no_local {
                return Err(End::Protocol("a shared subscription may not have No Local".into()));
            }
            let subscription = Subscription {
                // With QoS 2, the standard would not let another member have what one has not acknowledged.
                qos: options.qos.value().min(if self.gateway.bus.is_sharded() && !is_shared { 2 } else { 1 }),
                no_local: options.no_local || wire.is_bridge,
                retain_as_published: options.retain_as_published || wire.is_bridge,
                id: subscribe.id,
                ..Subscription::default()
            };
            let granted = packets::GRANTED[usize::from(subscription.qos)];
            let refusal = self.subscribe_to(filter, subscription.clone()).await?;
            let is_wanted = options.retain_handling == RetainHandling::AtSubscribe
                || is_new && options.retain_handling == RetainHandling::AtSubscribeNew;
            wants_retained.extend((is_wanted && !is_shared && refusal.is_none()).then_some((
                status.len(),
                filter,
                subscription,
            )));
            status.push(refusal.unwrap_or(granted));
        }
        self.save_subscriptions().await?;
        for (index, filter, subscription) in wants_retained {
            match retained::matching(&self.gateway, filter)
                .await
                .and_then(|found| self.outbox.queue_retained(filter, &subscription, found))
            {
                Err(Refusal::Quota(why)) => {
                    info!("{} may not subscribe to {filter:?}: {why}", self.session.link().client_id());
                    status[index] = SubscribeAckReason::QuotaExceeded;
                    self.session.unsubscribe(filter);
                    self.save_subscriptions().await?;
                }
                queued => queued?,
            }
        }
        if self.session.expiry_s() > 0 && self.outbox.has_retained() {
            self.save().await?;
        }
        let packet_id = subscribe.packet_id;
        wire.reply(SubscribeAck { packet_id, status, properties: Vec::new(), reason_string: None }.into())
    }

    /// Returns why it is refused.
    async fn subscribe_to(
        &mut self,
        filter: &str,
        subscription: Subscription,
    ) -> Result<Option<SubscribeAckReason>, End> {
        let rights = self.gateway.rights().await?;
        let is_shared = is_shared(filter);
        Ok(if check_filter(filter).is_err() || is_shared && shared_filter(filter).is_none() {
            Some(SubscribeAckReason::TopicFilterInvalid)
        } else if is_shared && !self.gateway.bus.is_sharded() {
            Some(SubscribeAckReason::SharedSubscriptionNotSupported)
        } else if let Err(refusal) = self.session.link().principal.authorize(&rights, Way::Subscribe, filter) {
            info!("{refusal}");
            Some(SubscribeAckReason::NotAuthorized)
        } else {
            (!self.session.subscribe(filter, subscription)).then_some(SubscribeAckReason::QuotaExceeded)
        })
    }

    async fn unsubscribe(&mut self, wire: &mut Wire, unsubscribe: Unsubscribe) -> Result<(), End> {
        use UnsubscribeAckReason::{NoSubscriptionExisted, Success};
        if unsubscribe.topic_filters.is_empty() {
            return Err(End::Protocol("UNSUBSCRIBE needs a filter".into()));
        }
        let filters = Vec::from_iter(unsubscribe.topic_filters.iter().map(ToString::to_string));
        let existed = self.leave(&filters).await?;
        let status = existed.into_iter().map(|existed| if existed { Success } else { NoSubscriptionExisted }).collect();
        let packet_id = unsubscribe.packet_id;
        wire.reply(UnsubscribeAck { packet_id, status, properties: Vec::new(), reason_string: None }.into())
    }

    /// Ends these subscriptions. Returns for each whether it existed.
    async fn leave(&mut self, filters: &[String]) -> Result<Vec<bool>, End> {
        let existed = filters.iter().map(|filter| self.session.unsubscribe(filter)).collect();
        self.session.keep_groups_for_absent(filters).await?;
        self.save_subscriptions().await?;
        Ok(existed)
    }

    async fn save_subscriptions(&mut self) -> Result<(), End> {
        self.session.apply_locally();
        self.save().await?;
        self.session.announce().await
    }

    pub(super) async fn save(&mut self) -> Result<(), End> {
        self.save_at = Instant::now() + self.session.save_interval();
        self.session.set_progress(self.outbox.position(), Sent { is_final: false, ..self.outbox.sent() });
        self.session.save().await?;
        self.outbox.releases.forget_complete();
        Ok(())
    }

    /// Waits until the messages in flight have reached their streams or error actions, and closes the session.
    pub async fn finish(mut self, end: End) {
        for published in self.in_flight.drain().await {
            self.note_outcome(&published);
        }
        self.session.set_progress(self.outbox.position(), Sent { is_final: true, ..self.outbox.sent() });
        self.session.close(Some(end)).await;
    }
}
