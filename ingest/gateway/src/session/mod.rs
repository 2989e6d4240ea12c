//! A client's session: its subscriptions, and a position in its queue on the bus.
//!
//! This file opens one for a connection. `saved` is its stored form, and `held` closes it.

pub mod farewell;
mod held;
pub mod reaper;
mod saved;
pub mod sent;
mod standby;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::table::{Stored, TableError, Write};
use braid_devices::topic::{matches, shared_filter};
use braid_env::random;
use braid_env::time::wall_ms;
use tokio::time::{Instant, sleep, timeout_at};

use self::farewell::Farewell;
use self::held::{Held, announce};
use self::saved::Saved;
pub use self::saved::Subscription;
use self::sent::Sent;
use crate::bus::queue::{Cursor, EVERYONE, Entry, Segment};
use crate::bus::routes::{Route, State};
use crate::gateway::Gateway;
use crate::hub::feed::Feed;
use crate::hub::link::Link;
use crate::mqtt::End;
use crate::principal::Principal;
use crate::qos2::Received;
use crate::refusal::Refusal;
use crate::stored;

/// A connection saves a position at least this often.
const SAVE_EVERY_S: u64 = 60;
/// Without one, it only keeps its item from expiring.
const RENEW_EVERY_S: u64 = 86_400;
/// How long a new connection waits for the old one, whose gateway may be dead. Devices wait only some seconds for a CONNACK.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
const HANDOVER_POLL: Duration = Duration::from_millis(10);
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// A client that reconnects without acknowledging adds two segments each time. Beyond this, its queue stays in the backlog.
const SEGMENTS_MAX: usize = 16;
/// A session is one item: of 160 KiB in the device store, and of 64 KiB in the lease table.
const SUBSCRIPTIONS_MAX: usize = 200;
const SINGLE_SUBSCRIPTIONS_MAX: usize = 50;
const SINGLE_WILL_BYTES_MAX: usize = 8 << 10;
/// A gateway of the release 0c94f23 takes a session without waiting. A will must not follow what the device then publishes.
const SINGLE_TAKEOVER_PAUSE: Duration = Duration::from_millis(300);

/// How a client gets a message.
#[derive(Default)]
pub struct Selection {
    pub qos: u8,
    pub retain: bool,
    pub subscription_ids: Vec<NonZeroU32>,
}

/// Leaves the hub when it is dropped.
struct Membership(Arc<Gateway>, Arc<Link>);

impl Drop for Membership {
    fn drop(&mut self) {
        self.0.hub.leave(&self.1);
    }
}

/// Once [`Session::open`] was called, it must end with [`Session::close`].
pub struct Session {
    membership: Membership,
    held: Box<Held>,
    /// The end of the queue when it was opened. Earlier messages with QoS 0 were sent while the client was away.
    opened_at: Cursor,
}

impl Session {
    pub fn join(gateway: &Arc<Gateway>, principal: Principal) -> Result<Session, Refusal> {
        let connections_max = principal.connections_max(&gateway.config);
        let link = gateway.hub.join(principal, connections_max)?;
        let mut held = Box::new(Held::new(gateway, link.client_id(), Saved::default()));
        held.is_stored = false;
        Ok(Session { membership: Membership(gateway.clone(), link), held, opened_at: Cursor::default() })
    }

    pub fn link(&self) -> &Arc<Link> {
        &self.membership.1
    }

    /// If it resumes a saved session, it returns what that has sent.
    pub async fn open(
        &mut self,
        clean_start: bool,
        expiry_s: u32,
        mut farewell: Farewell,
    ) -> Result<Option<Sent>, End> {
        let (gateway, link, deadline) = (self.held.gateway.clone(), self.link().clone(), Instant::now() + OPEN_TIMEOUT);
        let (name, is_sharded) = (link.client_id(), gateway.bus.is_sharded());
        self.held.unsaved_will =
            farewell.will.take_if(|will| !is_sharded && will.message.len() > SINGLE_WILL_BYTES_MAX);
        let is_own = |old: &Saved| {
            old.principal == link.principal.name()
                && old.thing_id.is_none_or(|id| Some(id) == link.principal.thing_id())
        };
        let resumes = |old: &Saved| !clean_start && is_own(old) && wall_ms() < old.ends_ms();
        let (replaced, sent) = loop {
            let late = |_| Refusal::Unavailable("the client's last connection is not closed yet".into());
            let old = timeout_at(deadline, self.released(resumes)).await.map_err(late)??;
            // A session that resumes counts against the quota already.
            let needs_room = expiry_s > 0 && !old.as_ref().is_some_and(|old| resumes(&old.document));
            if let Some(thing) = link.principal.thing().filter(|_| needs_room) {
                stored::reserve::<Saved>(&gateway, thing, name, link.principal.sessions_max(&gateway.config)).await?;
            }
            let mut replaced = old.as_ref().map(|old| old.document.clone().upgraded(name, &gateway.bus));
            let resumed = replaced.take_if(|old| resumes(old));
            let (is_new, sent) = (resumed.is_none(), self.begin(resumed, expiry_s, &farewell).await?);
            let must_be_stored = is_sharded || expiry_s > 0 || old.is_some();
            if !must_be_stored && farewell.will.is_none() {
                return Ok(None);
            }
            let new = Saved { is_new, ..self.held.saved.clone() };
            let write = old.map_or_else(|| Write::put(name, &new).if_still(None), |old| Write::replace(&old, &new));
            let tag = write.tag_if_only(&new);
            let written = gateway.table().write([write]).await;
            self.held.tag = tag.filter(|_| written.is_ok());
            self.held.is_stored = matches!(written, Ok(()) | Err(TableError::Unavailable(_)));
            match written {
                Ok(()) => break (replaced, (!is_new).then_some(sent)),
                Err(TableError::Conflict) => {}
                // The table is full.
                Err(TableError::Refused(_)) if !must_be_stored => return Ok(None),
                Err(error) => return Err(Refusal::from(error).into()),
            }
        };
        let tombstone = replaced.map(|replaced| Route::tombstone(replaced.id, wall_ms()));
        announce(&gateway, tombstone.into_iter().chain([self.held.route()]).collect()).await?;
        self.held.end_segments(self.held.last_index()).await?;
        // Another end would give a repeated message another packet id.
        if self.subscriptions().values().any(|subscription| subscription.qos == 2) {
            self.held.save().await?;
        }
        self.subscriptions().keys().for_each(|filter| gateway.hub.subscribe(&link, filter));
        Ok(sent)
    }

    /// Waits until nobody holds the saved session, and no will of it is due. Only resuming it cancels a delayed will.
    async fn released(&self, resumes: impl Fn(&Saved) -> bool) -> Result<Option<Stored<Saved>>, End> {
        let (Held { gateway, name, .. }, mut awaited) = (&*self.held, (0, Instant::now()));
        loop {
            let old = gateway.table().get::<Saved>(name).await.map_err(Refusal::from)?;
            self.link().end_reason().map_or(Ok(()), Err)?;
            let is_busy = |old: &&Saved| {
                old.holder.is_some() || old.will_due_ms().is_some_and(|due_ms| due_ms <= wall_ms() || !resumes(old))
            };
            let Some(busy) = old.as_ref().map(|old| &old.document).filter(is_busy) else { return Ok(old) };
            if awaited.0 != busy.link {
                awaited = (busy.link, Instant::now());
            }
            if busy.holder.is_some() && awaited.1.elapsed() < HANDOVER_TIMEOUT {
                sleep(HANDOVER_POLL + awaited.1.elapsed() / 2).await;
            } else {
                Refusal::unless_dropped(
                    tokio::spawn(Held::take_and_settle(gateway.clone(), name.clone(), busy.link, !resumes(busy))).await,
                )?;
            }
        }
    }

    /// Makes the session this connection's, in memory. A will that is still delayed is dropped.
    async fn begin(&mut self, resumed: Option<Saved>, expiry_s: u32, farewell: &Farewell) -> Result<Sent, Refusal> {
        let (Membership(gateway, link), tip) = (&self.membership, self.held.gateway.hub.tip());
        let mut saved = Saved {
            principal: link.principal.name(),
            thing_id: link.principal.thing_id(),
            link: link.id,
            holder: Some(gateway.name.clone()),
            state: State::Online,
            expiry_s: expiry_s.min(gateway.bus.expiry_max_s),
            ends_ms: None,
            farewell: Some(farewell.clone()),
            ..resumed.unwrap_or_else(|| Saved { id: random::u64(), ..Saved::default() })
        };
        let mut parked_at = None;
        if gateway.bus.is_sharded() && saved.segments.len() < SEGMENTS_MAX {
            parked_at = saved.segments.last().map(Segment::start);
            saved.continue_after(tip);
        }
        self.opened_at = match saved.segments.last() {
            Some(last) if last.after != tip => last.at(gateway.bus.tip(last.after).await?),
            last => Cursor::new(last.map_or(0, |last| last.index), tip),
        };
        let mut sent = saved.outbox.take().unwrap_or(Sent { is_final: true, ..Sent::default() });
        if !sent.is_final {
            sent.maybe_to = parked_at.or(Some(self.opened_at));
        }
        if saved.subscriptions.values().all(|subscription| subscription.qos == 0) && sent.unacknowledged.is_empty() {
            saved.position = self.opened_at;
        }
        saved.outbox = Some(Sent { is_final: false, ..sent.clone() });
        saved.shares = saved.subscriptions.keys().filter(|filter| shared_filter(filter).is_some()).cloned().collect();
        saved.stamp(&gateway.bus);
        self.held.saved = saved;
        Ok(sent)
    }

    pub fn feed(&self) -> Feed {
        let Held { gateway, saved, .. } = &*self.held;
        let single = Segment { index: 0, address: EVERYONE, after: gateway.bus.lane_start(), until: None };
        let segments = if gateway.bus.is_sharded() { saved.segments.clone() } else { vec![single] };
        Feed::new(gateway.clone(), self.link().clone(), segments, saved.position)
    }

    pub fn id(&self) -> u64 {
        self.held.saved.id
    }

    /// Whether its queue may have messages of shared subscriptions.
    pub fn has_shares(&self) -> bool {
        !self.held.saved.shares.is_empty()
    }

    pub fn expiry_s(&self) -> u32 {
        self.held.saved.expiry_s
    }

    pub fn set_expiry(&mut self, expiry_s: u32) {
        self.held.saved.expiry_s = expiry_s.min(self.held.gateway.bus.expiry_max_s);
    }

    /// Whether anybody needs its position after the connection.
    pub fn is_durable(&self) -> bool {
        self.expiry_s() > 0 || !self.held.saved.shares.is_empty()
    }

    pub fn save_interval(&self) -> Duration {
        Duration::from_secs(if self.is_durable() || !self.held.gateway.bus.is_sharded() {
            SAVE_EVERY_S
        } else {
            RENEW_EVERY_S
        })
    }

    pub fn inbox(&mut self) -> &mut BTreeMap<u16, Received> {
        &mut self.held.saved.inbox
    }

    pub fn drop_will(&mut self) {
        self.held.drop_will();
    }

    /// For the next save.
    pub fn set_progress(&mut self, position: Cursor, sent: Sent) {
        (self.held.saved.position, self.held.saved.outbox) = (position, Some(sent));
    }

    pub async fn save(&mut self) -> Result<(), End> {
        self.held.save().await
    }

    /// Routes this gateway's messages by the subscriptions before they are saved. Programs that are used to a single broker
    /// don't always wait for the SUBACK.
    pub fn apply_locally(&self) {
        let Held { gateway, saved, .. } = &*self.held;
        if gateway.bus.is_sharded() && saved.shares.is_empty() {
            gateway.hub.routes().apply(Route { version: saved.version + 1, ..self.held.route() });
        }
    }

    /// Puts the saved subscriptions into force.
    pub async fn announce(&mut self) -> Result<(), End> {
        if self.held.gateway.bus.is_sharded() { self.held.announce_with_standbys().await } else { Ok(()) }
    }

    /// The client has left these subscriptions. The next [`Session::announce`] lets their groups' messages wait for the absent
    /// members.
    pub async fn keep_groups_for_absent(&mut self, filters: &[String]) -> Result<(), Refusal> {
        self.held.keep_groups_for_absent(filters).await
    }

    /// `None`: the client has had no CONNACK, so nothing is published.
    pub async fn close(self, end: Option<End>) {
        let Session { membership, mut held, .. } = self;
        held.saved.subscriptions.keys().for_each(|filter| held.gateway.hub.unsubscribe(&membership.1, filter));
        if matches!(end, Some(End::TakenOver(_))) && !held.gateway.bus.is_sharded() {
            sleep(SINGLE_TAKEOVER_PAUSE).await;
        }
        let farewell = held.saved.farewell.take().zip(end);
        held.saved.farewell =
            farewell.map(|(farewell, end)| Farewell { reason: Some(end.reason().into()), ..farewell });
        if held.is_stored || held.saved.farewell.is_some() {
            held.settle().await;
        }
    }

    pub fn subscriptions(&self) -> &BTreeMap<String, Subscription> {
        &self.held.saved.subscriptions
    }

    /// Returns whether it had room.
    pub fn subscribe(&mut self, filter: &str, subscription: Subscription) -> bool {
        let (Membership(gateway, link), saved) = (&self.membership, &mut self.held.saved);
        let max = if gateway.bus.is_sharded() { SUBSCRIPTIONS_MAX } else { SINGLE_SUBSCRIPTIONS_MAX };
        let old = saved.subscriptions.get(filter);
        if old.is_none() && saved.subscriptions.len().max(saved.shares.len()) >= max {
            return false;
        }
        gateway.hub.subscribe(link, filter);
        // A sharded bus has only the messages that were routed to it.
        let now = if gateway.bus.is_sharded() { self.opened_at } else { Cursor::new(0, gateway.hub.tip()) };
        // Clients subscribe again at each connect, which must not cut off what is queued for them.
        let since = old.map_or(now, |old| old.since);
        saved.subscriptions.insert(filter.to_owned(), Subscription { since, ..subscription });
        saved.shares.extend(shared_filter(filter).map(|_| filter.to_owned()));
        true
    }

    pub fn unsubscribe(&mut self, filter: &str) -> bool {
        self.held.gateway.hub.unsubscribe(self.link(), filter);
        self.held.saved.subscriptions.remove(filter).is_some()
    }

    /// Whether a standby has taken this message over.
    pub fn has_handed_back(&self, entry: &Entry) -> bool {
        entry.envelope.group.is_some() && entry.number.segment < self.held.saved.shared_from
    }

    /// The client gets one copy, however many filters match, and one more for each group that has chosen it.
    pub fn select(&self, entry: &Entry) -> Option<Selection> {
        let (message, mut selection) = (&entry.envelope.message, None::<Selection>);
        let is_own = message.client_id == self.link().principal.client_id;
        let is_matching = |(filter, subscription): &(&String, &Subscription)| match &entry.envelope.group {
            Some(group) => group == *filter,
            None => {
                entry.number > subscription.since
                    && !(subscription.no_local && is_own)
                    && matches(filter, &message.topic)
            }
        };
        for (_, subscription) in self.subscriptions().iter().filter(is_matching) {
            let selection = selection.get_or_insert_default();
            selection.qos = selection.qos.max(subscription.qos.min(message.qos));
            selection.retain |= message.retain && subscription.retain_as_published;
            selection.subscription_ids.extend(subscription.id);
        }
        // The client has left the group, and no other member gets this message.
        let left =
            || entry.envelope.group.as_ref().map(|_| Selection { qos: message.qos.min(1), ..Selection::default() });
        selection.or_else(left).filter(|selection| selection.qos > 0 || entry.number > self.opened_at)
    }
}
