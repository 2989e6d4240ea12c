//! Writes each message to the shards where its subscribers' queues continue, and nowhere if it has none.
//!
//! ```text
//!  take the waiting messages ─▶ read the control shard to its end ─▶ look up routes ─▶ append ─┐
//!             ▲                                                                                │
//!             └─────────── the next round checks that their routes have not changed ◀──────────┘
//! ```
//! Invariant: when a receipt succeeds, the message is inside a segment of each session that had subscribed before it arrived.
//! 1. The read is linearizable, so it finds every subscription that was acknowledged.
//! 2. A segment ends only after the next one's route is announced. So if a route is unchanged after the append, the record is
//!    before that end.
//! 3. Otherwise the message is written again, before later ones. It names the first copy, so that the session can skip one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_client::SequenceNumber;
use braid_env::time::wall_ms;
use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::routes::{Route, Routes, State};
use crate::drops::Dropped;
use crate::gateway::Gateway;
use crate::message::{Envelope, Frame};
use crate::refusal::Refusal;
use crate::router::Receipt;

const ROUND_MESSAGES_MAX: usize = 10_000;
/// Under load, rounds keep this distance for each message, so that more messages share a read. Their rules' appends take as long anyway.
const PAUSE_PER_MESSAGE: Duration = Duration::from_micros(80);
const PAUSE_MAX: Duration = Duration::from_millis(7);
const BUSY_MESSAGES: u32 = 8;
/// One record names at most this many sessions. At up to 10 bytes each, their addresses take 200 kB of it.
const ADDRESSES_MAX: usize = 20_000;

pub struct Job {
    /// An envelope that names a shared subscription goes only to one of its members.
    envelope: Envelope,
    /// What the last round has written. `None` before the first one.
    written: Option<Vec<(Posting, SequenceNumber)>>,
    done: oneshot::Sender<Result<(), Refusal>>,
}

/// One record of the bus.
#[derive(PartialEq, Debug)]
struct Posting {
    shard: u32,
    /// Each pair is a session and its address.
    to: Vec<(u64, u64)>,
    envelope: Envelope,
}

/// The queue has no bound of its own: a connection has few messages in flight.
pub struct Dispatcher(mpsc::UnboundedSender<Job>);

impl Dispatcher {
    pub fn new() -> (Dispatcher, mpsc::UnboundedReceiver<Job>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Dispatcher(sender), receiver)
    }

    /// Keeps the order of calls.
    pub fn submit(&self, job: Job) {
        let _ = self.0.send(job); // its receipt fails
    }
}

pub async fn run(gateway: Arc<Gateway>, mut queue: mpsc::UnboundedReceiver<Job>) {
    let mut jobs = Vec::new();
    while !jobs.is_empty() || queue.recv_many(&mut jobs, ROUND_MESSAGES_MAX).await > 0 {
        let started = Instant::now();
        jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(ROUND_MESSAGES_MAX));
        let count = jobs.len() as u32;
        match gateway.hub.catch_up().await {
            Ok(()) => jobs = round(&gateway, jobs).await,
            Err(refusal) => jobs.drain(..).for_each(|job| job.finish(Err(refusal.clone()))),
        }
        if count >= BUSY_MESSAGES {
            sleep_until(started + PAUSE_MAX.min(PAUSE_PER_MESSAGE * count)).await;
        }
    }
}

/// Returns the jobs for which it has written records.
async fn round(gateway: &Gateway, jobs: Vec<Job>) -> Vec<Job> {
    let mut appending = Vec::new();
    let now_ms = wall_ms();
    // All plans use one state of the routes. Otherwise a later message could reach a session's new segment first.
    let plans = {
        let mut routes = gateway.hub.routes();
        Vec::from_iter(jobs.iter().map(|job| job.plan(&mut routes, now_ms)))
    };
    for (job, postings) in jobs.into_iter().zip(plans) {
        let mut appends = Vec::new();
        for posting in postings {
            let to = posting.to.iter().map(|(_, address)| *address).collect();
            let append =
                gateway.bus.append(posting.shard, &Frame::Envelope { to, envelope: posting.envelope.clone() }).await;
            appends.push(async { Ok((posting, append?.await?.sequence_number)) });
        }
        if appends.is_empty() { job.finish(Ok(())) } else { appending.push((job, appends)) }
    }
    let mut written = Vec::new();
    for (job, appends) in appending {
        match futures_util::future::try_join_all(appends).await {
            Ok(records) => written.push(Job { written: Some(records), ..job }),
            Err(refusal) => job.finish(Err(refusal)),
        }
    }
    if !written.is_empty() {
        gateway.hub.poll_lane();
    }
    written
}

impl Job {
    pub fn new(envelope: Envelope) -> (Job, Receipt) {
        let (done, outcome) = oneshot::channel();
        (Job { envelope, written: None, done }, outcome.map(Refusal::unless_dropped).boxed())
    }

    fn finish(self, result: Result<(), Refusal>) {
        let _ = self.done.send(result);
    }

    /// The records that are still to be written.
    fn plan(&self, routes: &mut Routes, now_ms: u64) -> Vec<Posting> {
        let message = &self.envelope.message;
        let takes = |route: &&Route| route.takes(message.qos, now_ms);
        let (mut postings, groups) = match (&self.written, &self.envelope.group) {
            (None, Some(group)) => (Vec::new(), vec![group.clone()]),
            (None, None) => {
                (self.by_shard(routes.subscribers(&message.topic).filter(takes)), routes.groups(&message.topic))
            }
            (Some(written), _) => {
                let mut postings = Vec::new();
                let mut groups = Vec::new();
                for (Posting { to, envelope, .. }, number) in written {
                    for (session, address) in to {
                        let route = routes.get(*session);
                        if route.is_none_or(|route| route.address != *address || route.state == State::Offline) {
                            groups.extend(envelope.group.clone());
                        }
                        let moved = route.filter(|route| route.address != *address && envelope.group.is_none());
                        postings.extend(moved.filter(takes).map(|route| {
                            let earlier = [&envelope.earlier[..], &[(*address, *number)]].concat();
                            Posting::new(route, Envelope { earlier, ..envelope.clone() })
                        }));
                    }
                }
                (postings, groups)
            }
        };
        for group in groups {
            match routes.choose(&group, |session| !self.envelope.is_refused_by(session), now_ms).filter(takes) {
                Some(route) => {
                    postings.push(Posting::new(route, Envelope { group: Some(group), ..self.envelope.clone() }))
                }
                // With QoS 0, only a message that a member has passed on was owed to anybody.
                None if message.qos > 0 || self.envelope.group.is_some() => Dropped::NoMember.count(),
                None => {}
            }
        }
        postings
    }

    fn by_shard<'a>(&self, routes: impl Iterator<Item = &'a Route>) -> Vec<Posting> {
        let mut shards = BTreeMap::<u32, Vec<_>>::new();
        routes.for_each(|route| shards.entry(route.shard).or_default().push((route.session, route.address)));
        let chunks = shards.iter().flat_map(|(shard, to)| to.chunks(ADDRESSES_MAX).map(|to| (*shard, to.to_vec())));
        chunks.map(|(shard, to)| Posting { shard, to, envelope: self.envelope.clone() }).collect()
    }
}

impl Posting {
    fn new(route: &Route, envelope: Envelope) -> Posting {
        Posting { shard: route.shard, to: vec![(route.session, route.address)], envelope }
    }
}

#[cfg(test)]
mod tests {
    use braid_client::Offset;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::bus::queue::{Entry, Segment};
    use crate::message::Message;

    fn number(offset: usize) -> SequenceNumber {
        SequenceNumber { offset: Offset(offset as u64), ..SequenceNumber::beginning(1, 0) }
    }

    fn route(address: u64) -> Route {
        Route { version: address, state: State::Online, address, filters: vec!["t".into()], ..Route::default() }
    }

    #[test]
    fn subscribers_in_one_shard_share_a_record_and_nobody_gets_none() {
        let mut routes = Routes::default();
        for (session, shard) in [(1, 5), (2, 5), (3, 6)] {
            routes.apply(Route { session, shard, ..route(session) });
        }
        let mut plan =
            |topic: &str| Job::new(Envelope::new(Message::new(topic.into(), "").into())).0.plan(&mut routes, 0);
        assert_eq!(Vec::from_iter(plan("t").into_iter().map(|posting| posting.to.len())), [2, 1]);
        assert_eq!(plan("other"), []);
    }

    /// Interleaves the dispatcher's steps with those of a session that keeps moving.
    #[test]
    fn a_session_that_moves_gets_each_message_once_and_in_order() {
        let (mut rng, mut skipped, mut late) = (rand_chacha::ChaCha8Rng::seed_from_u64(1), 0, 0);
        for _ in 0..200 {
            let (mut routes, mut log, mut segments, mut jobs) =
                (Routes::default(), Vec::new(), Vec::<Segment>::new(), Vec::new());
            let mut step = |routes: &mut Routes, length: usize| match (rng.random_range(0..12), segments.len()) {
                (_, count @ 0) | (0, count) => {
                    segments.push(Segment {
                        index: count as u64,
                        address: count as u64,
                        after: number(length),
                        until: None,
                    });
                    routes.apply(route(count as u64));
                }
                (1..6, count) => {
                    segments[..count - 1].iter_mut().for_each(|old| old.until = old.until.or(Some(number(length))))
                }
                _ => {}
            };
            step(&mut routes, 0);
            let mut ids = 0..8;
            while !ids.is_empty() || !jobs.is_empty() {
                let envelope = |id| Envelope { id: Some(id), ..Envelope::new(Message::new("t".into(), "").into()) };
                jobs.extend(ids.by_ref().take(2).map(|id| Job::new(envelope(id)).0));
                let planned =
                    Vec::from_iter(jobs.drain(..).filter_map(|job| Some((job.plan(&mut routes, 0).pop()?, job))));
                for (posting, job) in planned {
                    step(&mut routes, log.len());
                    log.push((posting.to[0].1, posting.envelope.clone()));
                    jobs.push(Job { written: Some(vec![(posting, number(log.len()))]), ..job });
                }
            }
            segments.iter_mut().for_each(|segment| segment.until = segment.until.or(Some(number(log.len()))));
            let mut received = Vec::new();
            for segment in &segments {
                for (offset, (_, envelope)) in (1..).zip(&log).filter(|(_, (address, _))| *address == segment.address) {
                    let entry =
                        Entry { before: segment.start(), number: segment.start(), envelope: envelope.clone().into() };
                    match (Some(number(offset)) > segment.until, entry.is_repeated_from(&segments)) {
                        (true, _) => late += 1,
                        (_, true) => skipped += 1,
                        _ => received.extend(envelope.id),
                    }
                }
            }
            assert_eq!(received, Vec::from_iter(0..8));
        }
        assert!(skipped > 0 && late > 0, "{skipped} {late}");
    }
}
