//! A subscription: pushes a shard's records as they are committed.
//!
//! Invariant: events follow one another without a gap or a repeat, and each says where the next subscription has to
//! continue. No record is read ahead: an event is built only when the connection can take it, so a slow subscriber costs
//! the memory of one event. While there is no memory for it, the subscription waits.
//!
//! ```text
//!  poll ─▶ over 5 min? end ─▶ read ─┬─ records ─▶ wait for 2 MiB/s ─▶ event
//!                                   ├─ end of a closed shard ─▶ last event
//!                                   └─ nothing ─▶ wait: shard changed │ 5 s ─▶ sign of life
//! ```

use std::ops::Range;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, always, planted, reachable, sometimes};
use braid_stream::ids::{NodeId, Offset, ShardId};
use braid_stream::limits::SUBSCRIBER_BYTES_PER_S;
use braid_stream::sequence::SequenceNumber;
use braid_stream::throttle::TokenBucket;
use futures_util::Stream;

use super::{Budget, Chunk, GroupReader, Lookahead, ReadError, StoredRecords};
use crate::clock::NodeClock;
use crate::memory::{Part, Unread};
use crate::replication::Waiter;

/// How long a subscription lasts, as in Kinesis.
pub const SUBSCRIPTION: Duration = Duration::from_secs(300);

/// How often an idle subscription sends an empty event. Readers give up after some 35 s of silence, and they should
/// notice a lost connection sooner.
pub const SIGN_OF_LIFE: Duration = Duration::from_secs(5);

/// An event's size, or up to twice that to end with a slice. Building one blocks a thread, and appends wait behind the events of all subscriptions that catch up. Smaller
/// events cost more CPU time per record.
pub const EVENT_BYTES: u64 = 256 << 10;

/// The most records in an event.
pub const EVENT_RECORDS: usize = 2_000;

/// How long a subscription waits until it looks for memory again.
const NO_ROOM: Duration = Duration::from_millis(100);

/// Some records, or a sign of life.
#[derive(Clone, Debug)]
pub struct Event {
    /// In offset order; empty in a sign of life.
    pub records: StoredRecords,
    /// The records before them whose loss is accepted.
    pub gap: Option<Range<Offset>>,
    /// Continue after this sequence number; `None` while the shard never had a record.
    pub continuation: Option<SequenceNumber>,
    /// How far the reader is behind the tip, in milliseconds.
    pub behind_ms: u64,
    /// If the shard is closed and read to its end: the shards that replace it. This is the last event.
    pub ended: Option<Vec<u32>>,
}

/// Why a subscription broke off. The delivered events stay valid; subscribe again from there.
#[derive(Debug)]
pub enum Interrupted {
    /// This node no longer leads the shard's group.
    NotLeader(Option<NodeId>),
    /// Reading failed.
    Read(ReadError),
}

impl From<ReadError> for Interrupted {
    fn from(error: ReadError) -> Interrupted {
        match error {
            ReadError::NotLeader { leader } => Interrupted::NotLeader(leader),
            error => Interrupted::Read(error),
        }
    }
}

struct Subscription {
    reader: GroupReader,
    shard: ShardId,
    next: Offset,
    lookahead: Lookahead,
    continuation: Option<SequenceNumber>,
    waiter: Waiter,
    /// For the events' records.
    memory: Part,
    unread: Unread,
    clock: NodeClock,
    started: Instant,
    /// `None`: the node enforces no limits.
    pace: Option<TokenBucket>,
    /// When it last sent an event.
    heard: Option<Instant>,
    over: bool,
}

/// Pushes the records of `shard` from `from` on, for five minutes or until a closed shard is read to its end. The records
/// count in `memory`, and are handed to `unread`.
pub async fn subscribe(
    reader: GroupReader,
    shard: ShardId,
    from: Offset,
    clock: NodeClock,
    memory: Part,
    unread: Unread,
    is_paced: bool,
) -> Result<impl Stream<Item = Result<Event, Interrupted>> + Send, ReadError> {
    let subscription = Subscription {
        continuation: reader.number_before(shard, from).await?,
        waiter: reader.group.waiter(shard),
        memory,
        unread,
        pace: is_paced.then(|| TokenBucket::full(SUBSCRIBER_BYTES_PER_S, Duration::ZERO)),
        reader,
        shard,
        next: from,
        lookahead: Lookahead::default(),
        clock,
        started: Instant::now(),
        heard: None,
        over: false,
    };
    Ok(futures_util::stream::unfold(subscription, |mut subscription| async move {
        let event = subscription.event().await?;
        Some((event, subscription))
    }))
}

impl Subscription {
    /// The next event; `None` when the subscription is over.
    async fn event(&mut self) -> Option<Result<Event, Interrupted>> {
        if self.over {
            return None;
        }
        let end = self.started + SUBSCRIPTION;
        loop {
            if Instant::now() >= end {
                reachable!(Mark::SubscriptionOver);
                return None;
            }
            // First of all: what changes from here on has to wake this subscription.
            self.waiter.mark_seen();
            if !self.reader.group.is_leader() {
                reachable!(Mark::SubscriptionInterrupted);
                self.over = true;
                return Some(Err(Interrupted::NotLeader(self.reader.group.leader())));
            }
            let budget = Budget::of(EVENT_RECORDS, EVENT_BYTES, &self.memory).with_overshoot(EVENT_BYTES);
            let extent = || self.reader.extent(self.shard);
            let chunk = match self.reader.read_with(extent, self.next, budget, &mut self.lookahead).await {
                Ok(chunk) => chunk,
                // Not for so long that the client takes the connection for dead.
                Err(ReadError::NoRoom) if self.heard.unwrap_or(self.started).elapsed() < SIGN_OF_LIFE => {
                    time::sleep(NO_ROOM).await;
                    continue;
                }
                Err(error) => {
                    self.over = true;
                    return Some(Err(error.into()));
                }
            };
            self.lookahead.shrink(chunk.next);
            if !chunk.records.is_empty() || chunk.gap.is_some() || chunk.ended.is_some() {
                self.wait_for_pace(chunk.records.size()).await;
                return Some(Ok(self.deliver(chunk).await));
            }
            // The first event is sent at once: it fixes where the subscription begins.
            let sign_of_life = self.heard.map_or(self.started, |heard| heard + SIGN_OF_LIFE);
            if Instant::now() >= sign_of_life {
                sometimes!(self.heard.is_some(), Mark::SignOfLife);
                return Some(Ok(self.deliver(chunk).await));
            }
            if planted(Bug::MarkedAfterLooking) {
                // Here another thread could apply a record. The simulator has only one, so leave it to the others.
                time::sleep(Duration::from_millis(10)).await;
                self.waiter.mark_seen();
            }
            match time::timeout_at(sign_of_life.min(end), self.waiter.changed()).await {
                Ok(Ok(())) => {}
                Err(_) => always!(self.is_end(chunk.next), Mark::NothingSleptThrough, "shard {}", self.shard),
                // The replica was closed.
                Ok(Err(_)) => {
                    self.over = true;
                    return Some(Err(Interrupted::NotLeader(None)));
                }
            }
        }
    }

    /// Whether the shard is open and ends at `next`.
    fn is_end(&self, next: Offset) -> bool {
        self.reader.extent(self.shard).is_ok_and(|it| it.ended(next).is_none() && it.shard.next <= next)
    }

    async fn wait_for_pace(&mut self, bytes: u64) {
        let Some(pace) = &mut self.pace else { return };
        let wait = pace.wait(self.started.elapsed(), bytes);
        sometimes!(wait > Duration::ZERO, Mark::SubscriptionPaced);
        if wait > Duration::ZERO {
            time::sleep(wait).await;
        }
        pace.take(self.started.elapsed(), bytes);
    }

    async fn deliver(&mut self, chunk: Chunk) -> Event {
        assert!(chunk.next >= self.next, "a subscription never goes back");
        if chunk.ended.is_some() && chunk.records.is_empty() && chunk.next > self.next {
            // The rest was trimmed before it could be sent. The reader learns how much that was.
            let last = self.reader.number_before(self.shard, chunk.next).await;
            self.continuation = last.ok().flatten().or(self.continuation);
        }
        self.next = chunk.next;
        if planted(Bug::SignOfLifeSkips) && chunk.records.is_empty() {
            self.next = chunk.next.advance(1);
        }
        self.heard = Some(Instant::now());
        self.over = chunk.ended.is_some();
        self.continuation = chunk.records.last_number().or(self.continuation);
        let behind_ms = chunk.behind_ms(self.clock.now_ms());
        self.unread.hold(chunk.held);
        Event { continuation: self.continuation, behind_ms, ended: chunk.ended, records: chunk.records, gap: chunk.gap }
    }
}
