//! Keeps a subscription going when its shard moves to another group.
//!
//! Invariant: the node that the client asked subscribes again after the last event that it has passed on, so the client sees no gap,
//! repetition or error. If that fails, the client gets the interruption, as at a change of leader.

use std::sync::Arc;

use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use braid_stream::IteratorKind;
use futures_util::{StreamExt, stream};

use super::Reads;
use crate::call::{Call, Error, Event, Events, Reason, Subscribe};
use crate::read::subscribe::SUBSCRIPTION;
use crate::routing::LEADER_WAIT;
use crate::service::cluster::Subject;

struct Follower {
    reads: Arc<Reads>,
    call: Call,
    subject: Subject,
    /// It starts where the client has to continue.
    request: Subscribe,
    events: Events,
    until: Instant,
}

impl Reads {
    pub(super) fn across_moves(
        self: &Arc<Self>,
        call: &Call,
        subject: Subject,
        request: &Subscribe,
        events: Events,
    ) -> Events {
        if call.is_forwarded() {
            return events;
        }
        let until = Instant::now() + SUBSCRIPTION;
        let follower =
            Follower { reads: self.clone(), call: call.clone(), subject, request: request.clone(), events, until };
        Box::pin(stream::unfold(Some(follower), |follower| async move {
            let mut follower = follower?;
            let event = follower.next().await?;
            let follower = event.is_ok().then_some(follower);
            Some((event, follower))
        }))
    }
}

impl Follower {
    async fn next(&mut self) -> Option<Result<Event, Error>> {
        loop {
            match self.events.next().await? {
                Ok(event) => {
                    self.request.from =
                        event.continuation.map_or(IteratorKind::TrimHorizon, IteratorKind::AfterSequence);
                    return Some(Ok(event));
                }
                // A running subscription fails in this way only if its group no longer has the shard, or the omitted records.
                Err(error) if error.reason == Reason::NoLeader && Box::pin(self.resume()).await => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    async fn resume(&mut self) -> bool {
        // The shard of a deleted stream is gone too, and a new stream may have the name.
        let exists = || self.reads.cluster.router.stream_of(self.subject.shard).is_ok_and(|routes| routes.is_serving());
        if !exists() {
            return false;
        }
        let call = Call { deadline: Instant::now() + LEADER_WAIT, ..self.call.clone() };
        let Ok(events) = self.reads.events(&call, &self.subject, &self.request).await else { return false };
        if self.reads.cluster.current_catalog(&call).await.is_err() || !exists() {
            return false;
        }
        reachable!(Mark::SubscriptionFollowed);
        self.events = Box::pin(events.take_until(braid_env::time::sleep_until(self.until)));
        true
    }
}
