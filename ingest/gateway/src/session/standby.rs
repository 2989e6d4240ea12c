//! Keeps a shared subscription's messages when a member leaves.
//!
//! A standby is a session without a client. It inherits the member's unacknowledged part of the queue, and gets the group's new
//! messages while no member is online. Once one is, a `reaper` dispatches all of them again, and deletes the standby.

use std::sync::Arc;

use braid_devices::table::Write;
use braid_env::random;
use braid_env::time::wall_ms;
use futures_util::future::try_join_all;

use super::held::{Held, announce};
use super::saved::{Saved, Subscription};
use crate::bus::dispatch::Job;
use crate::bus::queue::{Entry, Segment};
use crate::bus::routes::{Route, State};
use crate::mqtt::End;
use crate::refusal::Refusal;

/// No client id has a `$`.
const PREFIX: &str = "$standby-";
/// For a member without a persistent session to return.
const GRACE_MS: u64 = 300_000;

pub fn is_standby(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// One for each of these groups that outlives this member. The caller announces and releases them. A member that is still
/// online keeps its queue.
pub async fn create(member: &Held, groups: impl Iterator<Item = &String>) -> Result<Vec<Held>, Refusal> {
    let (Held { gateway, saved, .. }, mut standbys) = (member, Vec::new());
    gateway.hub.catch_up().await?;
    let is_inherited = |segment: &&Segment| saved.state != State::Online && segment.index >= saved.shared_from;
    for group in groups {
        let ends_ms = group_ends_ms(member, group);
        if ends_ms <= wall_ms() {
            continue;
        }
        let mut standby = Saved {
            id: random::u64(),
            link: saved.link,
            holder: Some(gateway.name.clone()),
            state: State::Standby,
            subscriptions: [(group.clone(), Subscription { qos: 1, ..Subscription::default() })].into(),
            segments: saved.segments.iter().filter(is_inherited).copied().collect(),
            ends_ms: Some(ends_ms),
            ..Saved::default()
        };
        if !standby.segments.is_empty() {
            standby.position = saved.position;
            standby.outbox.clone_from(&saved.outbox);
        }
        standby.continue_after(gateway.bus.tip(gateway.bus.backlog_start(standby.id, [group].into_iter())).await?);
        standby.stamp(&gateway.bus);
        let name = format!("{PREFIX}{:016x}", standby.id);
        gateway.table().write([Write::put(&name, &standby)]).await?;
        standbys.push(Held::new(gateway, &name, standby));
    }
    Ok(standbys)
}

/// A group lasts as long as any member's session, and a little longer for a member that has not said goodbye.
fn group_ends_ms(Held { gateway, saved, .. }: &Held, group: &str) -> u64 {
    let grace_ms = wall_ms() + GRACE_MS;
    let has_left =
        saved.farewell.as_ref().and_then(|farewell| farewell.reason.as_deref()) == Some(End::Disconnected.reason());
    let own = saved.subscriptions.get(group).filter(|subscription| subscription.qos > 0);
    let own = own.map(|_| if has_left { saved.ends_ms() } else { saved.ends_ms().max(grace_ms) });
    let ends_ms = |route: &Route| if route.state == State::Online { grace_ms } else { route.ends_ms };
    gateway
        .hub
        .routes()
        .members(group)
        .filter(|route| route.session != saved.id)
        .map(ends_ms)
        .chain(own)
        .max()
        .unwrap_or(0)
}

/// Dispatches the standby's messages to its group. Without an online member, it goes on waiting.
pub async fn hand_back(standby: &mut Held) -> Result<(), End> {
    let (gateway, group) =
        (standby.gateway.clone(), standby.saved.subscriptions.keys().next().cloned().unwrap_or_default());
    gateway.hub.catch_up().await?;
    if !gateway.hub.routes().members(&group).any(|route| route.state == State::Online) {
        standby.saved.state = State::Standby;
        standby.saved.segments.last_mut().into_iter().for_each(|last| last.until = None);
        return standby.release().await;
    }
    standby.saved.state = State::Offline;
    standby.save().await?;
    announce(&gateway, vec![standby.route()]).await?;
    standby.end_segments(u64::MAX).await?;
    if wall_ms() < standby.saved.ends_ms() {
        for segment in standby.saved.segments.clone() {
            dispatch(standby, segment, &group).await?;
        }
    }
    standby.delete().await
}

async fn dispatch(standby: &mut Held, segment: Segment, group: &str) -> Result<(), End> {
    let (gateway, until) = (standby.gateway.clone(), segment.until.expect("it has ended"));
    standby.saved.position = standby.saved.position.max(segment.start());
    while standby.saved.position < segment.at(until) {
        let (entries, reached) =
            gateway.pages.read(&gateway.bus, segment, standby.saved.position.number(), until).await?;
        // The member may have acknowledged or passed on a message while an earlier one was still unacknowledged.
        let is_done =
            |entry: &Entry| standby.saved.outbox.as_ref().is_some_and(|sent| sent.attempt(entry.number).is_none());
        let is_owed = |entry: &Entry| {
            entry.envelope.group.as_deref() == Some(group) && entry.envelope.message.qos > 0 && !is_done(entry)
        };
        let envelopes = entries.into_iter().filter(is_owed).map(|entry| Arc::unwrap_or_clone(entry.envelope));
        let (jobs, receipts): (Vec<_>, Vec<_>) = envelopes.map(Job::new).unzip();
        jobs.into_iter().for_each(|job| gateway.dispatcher.submit(job));
        let dispatched = try_join_all(receipts).await?;
        standby.saved.position = segment.at(reached);
        if !dispatched.is_empty() {
            standby.save().await?;
        }
    }
    Ok(())
}
