//! Subscriptions: the leader of a shard's group pushes its records, and the node that the client called passes them on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use braid_env::random;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::name::StreamName;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;

use super::permits::Permit;
use super::{Reads, to_event};
use crate::call::{Call, Error, Events, Omission, Reason, Subscribe};
use crate::read::subscribe::subscribe;
use crate::service::cluster::{Leader, Subject};

impl Reads {
    /// Pushes a shard's records as they are committed.
    pub async fn subscribe(self: &Arc<Self>, call: &Call, request: &Subscribe) -> Result<Events, Error> {
        let subject = self.cluster.subject_named(&request.stream, request.shard).await?;
        let permit = self.subscription_permits(&request.stream, 1)?;
        let events = self.events(call, &subject, request).await?;
        let events = self.across_moves(call, subject, request, events);
        let events =
            self.access.while_authorized(call, self.access.subscribed(&request.stream, &request.who()), events)?;
        self.audit.note_use(call, "SubscribeToShard", &request.stream, None);
        Ok(self.until_shutdown(events, permit))
    }

    /// Subscribes in the shard's home.
    pub(super) async fn events(&self, call: &Call, subject: &Subject, request: &Subscribe) -> Result<Events, Error> {
        let here = |group| self.events_here(call, subject, group, request);
        let there = |leader: Leader| async move {
            let Leader { group, node, .. } = leader;
            // A replica that is behind now may catch up long before the subscription ends.
            let omission = self.zone.replica(&leader).map(|replica| Omission { replica, window: random::u64() });
            let mut events = leader.remote.omitting(omission).subscribe(request, subject.shard).await?;
            if let Some(omission) = omission {
                events = self.zone.restore_in(leader, omission, events);
            }
            let events = self.cluster.unless_lost(group, node, events);
            let call = call.clone();
            let memory = self.memory.clone();
            let events = events.map(move |event| {
                let event = event?;
                call.hold(&memory, event.records.cost())?;
                Ok(event)
            });
            Ok(Box::pin(events) as Events)
        };
        self.at_home(call, subject, here, there).await
    }

    pub(super) fn subscription_permits(&self, stream: &StreamName, count: usize) -> Result<Permit, Error> {
        let shares = &self.cluster.shares;
        self.permits.take(shares.account_of(stream), count, shares.apply())
    }

    /// Ends `events` when the node stops, and holds `permit` for as long as they last.
    pub(super) fn until_shutdown<T: 'static>(
        &self,
        events: BoxStream<'static, T>,
        permit: Permit,
    ) -> BoxStream<'static, T> {
        let mut stopping = self.stopping.subscribe();
        let stopped = async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        };
        Box::pin(events.take_until(Box::pin(stopped)).map(move |event| {
            let _held_until_the_end = &permit;
            event
        }))
    }

    async fn events_here(
        &self,
        call: &Call,
        subject: &Subject,
        group: GroupId,
        request: &Subscribe,
    ) -> Result<Events, Error> {
        let reader = self.readers.reader(group)?;
        let subscription = match request.consumer.as_str() {
            "" => None,
            consumer => Some(self.subscriptions.take(subject.shard, consumer).ok_or_else(subscribed)?),
        };
        let from = self.begin(&reader, subject.shard, request.from).await?;
        let clock = self.cluster.clock.clone();
        let memory = self.memory.answers.clone();
        let unread = call.unread.clone();
        let events = subscribe(reader.clone(), subject.shard, from, clock, memory, unread, self.throttle.is_enforced())
            .await
            .map_err(|error| self.readers.read_failed(group, &error))?;
        if let Some(subscription) = &subscription {
            subscription.keep();
        }
        let router = self.cluster.router.clone();
        let throttle = self.throttle.clone();
        let positions = self.positions.clone();
        let shard = subject.shard;
        let who = request.who();
        let series = self.cluster.metrics.shards.get(shard, subject.routes.stream.name.as_str());
        let mut taken_over = subscription.as_ref().map(|subscription| subscription.ended());
        let taken_over = async move {
            match &mut taken_over {
                Some(ended) => drop(ended.wait_for(|ended| *ended).await),
                None => std::future::pending().await,
            }
        };
        let events = events.take_until(Box::pin(taken_over));
        let events = events.then(move |event| {
            let _held_until_the_end = &subscription;
            if let Ok(event) = &event {
                let records = event.records.len() as u64;
                let bytes = event.records.size();
                series.outgoing(records, bytes);
                throttle.look_at(group, shard, |load, now| load.read(now, records, bytes));
                let next = event.continuation.map_or(Offset::ZERO, |last| last.offset.advance(1));
                positions.note(group, shard, &who, next);
            }
            let router = router.clone();
            async move { to_event(event, &router, group, shard).await }
        });
        Ok(self.zone.omit_from(call, reader, shard, Box::pin(events)))
    }

    /// Ends all subscriptions, because the node stops: subscribers continue at another node.
    pub fn end_subscriptions(&self) {
        self.stopping.send_replace(true);
    }

    /// Whether [`Reads::end_subscriptions`] was called.
    pub fn has_ended_subscriptions(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Lets the subscribers of shards that are about to move subscribe again without waiting.
    pub fn release_subscriptions(&self, shards: &BTreeSet<ShardId>) {
        self.subscriptions.release(shards);
    }
}

fn subscribed() -> Error {
    let why = "the consumer has subscribed to this shard a moment ago";
    Error::new(Reason::Subscribed, why).retry(Duration::from_secs(5))
}
