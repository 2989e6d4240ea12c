//! Subscriptions whose records the leader omits: their flow control, and the node that restores the records.
//!
//! Events without records are so small that HTTP/2's window would let the leader run gigabytes ahead of a slow subscriber, and its lag
//! would not show. So the node reports what it has passed on.
//!
//! Invariant: the leader is at most [`WINDOW_BYTES`] and one event ahead of the last report.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use braid_env::time::Instant;
use braid_env::watch;
use braid_probe::{Limit, Mark, limit, reachable, sometimes};
use braid_stream::ids::ShardId;
use futures_util::future::poll_immediate;
use futures_util::stream::{self, Peekable, StreamExt};

use super::zone::{RESPONSE, ZoneReads};
use crate::call::{Call, Delivered, Error, Event, Events, Omission, Origin};
use crate::read::GroupReader;
use crate::read::subscribe::{EVENT_BYTES, EVENT_RECORDS};
use crate::remote::report_delivered;
use crate::service::cluster::Leader;

/// As much as HTTP/2's window between nodes holds of events with records.
const WINDOW_BYTES: usize = 8 << 20;

fn window_bytes() -> u64 {
    limit(Limit::SubscriptionWindow, WINDOW_BYTES) as u64
}

/// On the leader: the last report of each subscription.
#[derive(Clone, Default)]
pub(super) struct Windows(Arc<Mutex<BTreeMap<u64, watch::Sender<u64>>>>);

/// The leader's side of one subscription.
struct Window {
    windows: Windows,
    id: u64,
    /// The cost of the records omitted so far.
    sent: u64,
    delivered: watch::Receiver<u64>,
}

impl Windows {
    /// Notes a report. The subscription may have ended.
    pub fn advance(&self, Delivered { window, cost }: Delivered) {
        if let Some(delivered) = self.lock().get(&window) {
            delivered.send_modify(|delivered| *delivered = cost.max(*delivered));
        }
    }

    fn open(&self, id: u64) -> Window {
        let (sender, delivered) = watch::channel(0);
        self.lock().insert(id, sender);
        Window { windows: self.clone(), id, sent: 0, delivered }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, watch::Sender<u64>>> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Window {
    async fn wait_for_room(&mut self) -> Option<()> {
        let sent = self.sent;
        let has_room = |delivered: &u64| sent.saturating_sub(*delivered) < window_bytes();
        sometimes!(!has_room(&self.delivered.borrow()), Mark::SubscriptionWindowFull);
        self.delivered.wait_for(has_room).await.ok().map(drop)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.windows.lock().remove(&self.id);
    }
}

impl ZoneReads {
    /// On the leader: takes the records out of `events`, if the node that forwarded the call has asked for that.
    pub(super) fn omit_from(&self, call: &Call, reader: GroupReader, shard: ShardId, events: Events) -> Events {
        let Origin::OtherZone(Omission { window, .. }) = call.origin else { return events };
        let state = (events, self.windows.open(window), reader, call.clone());
        Box::pin(stream::unfold(state, move |(mut events, mut window, reader, call)| async move {
            window.wait_for_room().await?;
            let mut event = events.next().await?;
            if let Ok(event) = &mut event {
                event.omitted = ZoneReads::omit(&call, &reader, shard, &mut event.records);
                window.sent += event.omitted.map_or(0, |omitted| omitted.cost);
            }
            Some((event, (events, window, reader, call)))
        }))
    }

    /// On the node that the client called: puts the records back into the leader's `events`.
    pub(super) fn restore_in(self: &Arc<Self>, leader: Leader, omission: Omission, events: Events) -> Events {
        let delivered = Delivered { window: omission.window, cost: 0 };
        let restorer = Restorer { zone: self.clone(), leader, events: events.peekable(), delivered, reported: 0 };
        Box::pin(stream::unfold(Some(restorer), |restorer| async move {
            let mut restorer = restorer?;
            let event = match restorer.events.next().await? {
                Ok(event) => restorer.restore(event).await,
                Err(error) => Err(error),
            };
            let restorer = event.is_ok().then_some(restorer);
            Some((event, restorer))
        }))
    }
}

/// The other node's side of one subscription.
struct Restorer {
    zone: Arc<ZoneReads>,
    leader: Leader,
    events: Peekable<Events>,
    delivered: Delivered,
    /// The cost in the last report.
    reported: u64,
}

impl Restorer {
    async fn restore(&mut self, mut event: Event) -> Result<Event, Error> {
        self.merge_waiting(&mut event).await;
        let Some(omitted) = event.omitted.take() else { return Ok(event) };
        let deadline = Instant::now() + 2 * RESPONSE;
        self.zone.restore(&self.leader, Some(omitted), &mut event.records, deadline).await?;
        self.delivered.cost += omitted.cost;
        if self.delivered.cost - self.reported >= window_bytes() / 2 {
            self.report().await?;
        }
        Ok(event)
    }

    /// Adds the events that have arrived already. If the records come from another node, each read takes a round trip, and small
    /// events arrive faster than that.
    async fn merge_waiting(&mut self, event: &mut Event) {
        while let Some(omitted) = event.omitted
            && let Some(Some(Ok(next))) = poll_immediate(Pin::new(&mut self.events).peek()).await
            && let Some(joined) = next.omitted.and_then(|next| omitted.join(&next))
            && joined.cost <= EVENT_BYTES
            && joined.count <= EVENT_RECORDS
        {
            reachable!(Mark::OmittedEventsMerged);
            *event = Event { omitted: Some(joined), gap: event.gap.take(), ..next.clone() };
            self.events.next().await;
        }
    }

    /// If the leader does not get the report, it may wait for ever. So the subscription ends then.
    async fn report(&mut self) -> Result<(), Error> {
        let Leader { group, node, .. } = self.leader;
        let catalog = self.zone.cluster.catalog()?;
        let reported = report_delivered(&catalog, (node, group), self.delivered, Instant::now() + RESPONSE).await;
        self.reported = self.delivered.cost;
        reported.map_err(|_| Error::not_leader(group, None))
    }
}
