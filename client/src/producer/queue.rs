//! The producer's decisions: which records wait, which are in flight, and which to send next.
//!
//! Owns the order of records. Pure: no I/O, no clock, no randomness. `run` drives it, and `verdict` judges the result
//! of a batch.
//!
//! The invariant, *order per partition key*: if two records of one key are put one after the other and both are
//! acknowledged, the first one has the lower offset. It holds because
//!
//! 1. a key's records wait in one queue: that of the shard whose hash range contains the key;
//! 2. a shard has at most one batch in flight. Records that failed go back to the head of its queue, in order, before
//!    anything else is sent to the shard;
//! 3. within a batch, `keep_order` makes the node refuse all records of a shard after the first refusal. If a later
//!    record of the same key was appended all the same, or may have been, the producer gives up the earlier one as
//!    `Overtaken` and never sends it again;
//! 4. when shards change, the queues of closed shards accept records but send nothing until all their batches in flight
//!    are settled. Then all their records move to the new shards' queues.
//!
//! One batch in flight per shard costs little: a shard takes 1 MiB/s, and a slice of 500 records per round trip is far
//! above that. Batches are cut per *group*, not per leader. So a group that has lost its leader delays only its own
//! shards, and the leader needs one proposal per batch.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use braid_env::pause;
use braid_env::time::Instant;
use braid_probe::{Mark, sometimes};
use braid_stream::prefetch::prefetch;
use braid_stream::{GroupId, HashRange};

use super::Outcome;
use super::pending::{Pending, RunLimits, Token};
use super::routes::{Route, Routes};
use super::verdict::{After, Rules, Verdict, expired_outcome, given_up_outcome};
use crate::admin::shards::ShardId;
use crate::caller::{Reason, backoff};
use crate::error::Error;

#[cfg(test)]
pub(super) mod tests;

/// A batch that is not full waits at most this many further lingers for the one in flight.
const BUSY_LINGERS: u32 = 4;

/// The same wait without a linger.
const BUSY_WAIT: Duration = Duration::from_millis(8);

/// The automatic limit of a lane's batches in flight, if its leader is near. More would only wait there, until it refuses them.
const WINDOW_MIN: usize = 8;

/// A longer call allows one batch for each such part of its duration: 300 MB/s, over twice what a Raft group is meant for.
const LATENCY_PER_BATCH: Duration = Duration::from_micros(3_500);

/// A node refuses a stream's calls beyond this many MiB in progress, even if its followers are distant.
const WINDOW_MAX: usize = 13;

/// The most entries that a batch reserves: more records than these are mostly in runs.
const BATCH_CAPACITY: usize = 1_024;

/// While a batch takes a shard's records, it prefetches those of the shard this many places ahead in the lane.
const LOOK_AHEAD: usize = 4;

/// The result of settling a batch.
#[derive(Debug)]
pub(super) struct Settled<T> {
    pub resolved: Vec<(T, Outcome)>,
    /// The routes look outdated: list the shards again.
    pub relist: bool,
}

/// Before `until`, fewer further records and bytes than these make no batch due.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) struct Slack {
    pub until: Instant,
    pub records: usize,
    pub bytes: u64,
}

#[derive(Copy, Clone, Ord, PartialOrd, Eq, PartialEq, Debug)]
pub(super) struct BatchId(u64);

/// Records that are in flight together: all of one group, ordered by shard.
#[derive(Debug)]
pub(super) struct Batch<T> {
    pub group: GroupId,
    /// Single records and runs.
    pub records: Vec<Pending<T>>,
    slices: Vec<Slice>,
    cut_at: Instant,
    /// Whether its lane had nothing else in flight.
    is_first: bool,
}

/// A shard's part of a batch.
#[derive(Debug)]
struct Slice {
    shard: ShardId,
    range: HashRange,
    /// Of the shard's queue.
    position: usize,
    /// Its number of consecutive entries of `Batch::records`.
    count: usize,
}

pub(super) struct Queues<T> {
    rules: Rules,
    routes: Routes,
    /// The routes to change to once nothing is in flight for the shards that they lack.
    next_routes: Option<Routes>,
    /// In the order of `routes`. Lanes, pauses and batches refer to a shard by its position here.
    shards: Vec<ShardQueue<T>>,
    lanes: BTreeMap<GroupId, Lane>,
    /// The shards in `State::Paused`, in order of the end of their pause.
    paused: BTreeSet<(Instant, usize)>,
    in_flight: BTreeMap<BatchId, Batch<T>>,
    batches: u64,
}

struct ShardQueue<T> {
    route: Route,
    waiting: VecDeque<Pending<T>>,
    records: usize,
    bytes: u64,
    state: State,
    /// Number of attempts in a row that appended nothing.
    attempts: u32,
    /// Why records of the last batch have to be sent again.
    cause: Option<Error>,
    /// The maximum number of records in the shard's next slice. With [`Rules::whole_slices`], each throttled slice halves it: the
    /// shard must have room for all of a slice at once, and other writers may leave little.
    most: usize,
}

#[derive(Copy, Clone, Eq, PartialEq, Debug)]
enum State {
    /// No records wait.
    Empty,
    /// Records wait and may be sent. The shard is in its lane's `ready`.
    Ready,
    /// Records wait, and may be sent from this time on.
    Paused(Instant),
    /// A batch with records of the shard is in flight. More records may wait.
    InFlight,
    /// The shard is not in `next_routes`: its waiting records will move to other shards.
    Held,
}

/// The ready shards of one group, in the order in which they became ready.
#[derive(Default)]
struct Lane {
    ready: VecDeque<usize>,
    records: usize,
    bytes: u64,
    /// When the lane's oldest record has lingered long enough. `Some` if and only if `ready` is not empty.
    due: Option<Instant>,
    /// The end of the pause after the last batch. It applies only without a linger.
    rested: Option<Instant>,
    in_flight: usize,
    /// The shortest call since the lane was last idle. Longer ones have waited in queues, which a larger window would only lengthen.
    /// If the node is overloaded, even this one has, so each such refusal takes a batch off the window.
    latency: Duration,
}

impl Lane {
    fn has_room(&self, rules: &Rules) -> bool {
        let under_way = (self.latency.as_micros() / LATENCY_PER_BATCH.as_micros()) as usize;
        self.in_flight < rules.in_flight_max.unwrap_or(under_way.clamp(WINDOW_MIN, WINDOW_MAX))
    }

    fn settled<T>(&mut self, batch: &Batch<T>, first_verdict: &Verdict, now: Instant) {
        self.in_flight -= 1;
        let took = now - batch.cut_at;
        match first_verdict {
            Verdict::Acked(_) if batch.is_first => self.latency = took,
            Verdict::Acked(_) => self.latency = self.latency.min(took),
            Verdict::Refused(error) if error.reason() == Some(Reason::Overloaded) => {
                self.latency = self.latency.saturating_sub(LATENCY_PER_BATCH);
            }
            _ => {}
        }
    }

    /// When to send a batch that is not full. As in Nagle's algorithm, it waits for the answer to the batch in flight: the
    /// leader would not write it any sooner, and every call costs CPU time at both ends.
    fn send_at(&self, rules: &Rules) -> Option<Instant> {
        self.due.map(|due| self.delayed(due, rules))
    }

    /// Two steps, because only a queue that has been loaded says where its records are.
    fn prefetch<T>(&self, shards: &[ShardQueue<T>]) {
        let ahead = |places| self.ready.get(places).map(|position| &shards[*position]);
        ahead(2 * LOOK_AHEAD).into_iter().for_each(prefetch);
        ahead(LOOK_AHEAD).and_then(|queue| queue.waiting.front()).into_iter().for_each(prefetch);
    }

    fn delayed(&self, due: Instant, rules: &Rules) -> Instant {
        match (self.in_flight, rules.linger.is_zero()) {
            (0, true) => due.max(self.rested.unwrap_or(due)),
            (0, false) => due,
            (_, true) => due + BUSY_WAIT,
            (_, false) => due + rules.linger * BUSY_LINGERS,
        }
    }
}

impl<T> Batch<T> {
    /// The records by shard, according to the routes when the batch was cut.
    pub fn by_shard(&self) -> impl Iterator<Item = (ShardId, &[Pending<T>])> {
        let mut rest = &self.records[..];
        self.slices.iter().map(move |slice| {
            let (theirs, others) = rest.split_at(slice.count);
            rest = others;
            (slice.shard, theirs)
        })
    }

    /// These shards' hash keys. No other batch in flight has records with them.
    pub fn ranges(&self) -> impl Iterator<Item = HashRange> {
        self.slices.iter().map(|slice| slice.range)
    }
}

impl<T: Token> Queues<T> {
    pub fn new(rules: Rules, routes: Routes) -> Queues<T> {
        let shards = ShardQueue::from_routes(&routes, &rules);
        Queues {
            rules,
            routes,
            next_routes: None,
            shards,
            lanes: BTreeMap::new(),
            paused: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            batches: 0,
        }
    }

    /// Adds a record or a run to a queue, behind all earlier records of its keys.
    pub fn push(&mut self, record: Pending<T>) {
        let hash = record.record.hash();
        let position = self.routes.position(hash);
        let queue = &mut self.shards[position];
        assert!(queue.route.range.contains(hash), "ranges tile the hash keys, and the queues have their order");
        if record.run_range().is_some_and(|range| range != queue.route.range || !self.rules.encoded) {
            return record.split().for_each(|single| self.push(single));
        }
        let (count, size, ready_at) = (record.count(), record.size(), record.put_at + self.rules.linger);
        queue.records += count;
        queue.bytes += size;
        queue.waiting.push_back(record);
        match queue.state {
            State::Empty => make_ready(&mut self.lanes, position, queue, ready_at),
            State::Ready => {
                let lane = self.lanes.get_mut(&queue.route.group).expect("it is in a lane");
                lane.records += count;
                lane.bytes += size;
            }
            State::Paused(_) | State::InFlight | State::Held => {}
        }
    }

    /// Cuts the next batch, if one is due. With `hurry`, does not wait for more records. Expired records are not sent
    /// but added to `given_up`.
    pub fn cut(&mut self, now: Instant, hurry: bool, given_up: &mut Vec<(T, Outcome)>) -> Option<(BatchId, &Batch<T>)> {
        self.resume(now);
        loop {
            let (rules, (records_max, bytes_max)) = (&self.rules, self.rules.full_batch());
            let group = *self.lanes.iter().find_map(|(group, lane)| {
                let due =
                    lane.send_at(rules)? <= now || hurry || lane.records >= records_max || lane.bytes >= bytes_max;
                (due && lane.has_room(rules)).then_some(group)
            })?;
            let batch = self.cut_lane(group, now, given_up);
            if batch.records.is_empty() {
                continue; // all ready records had expired
            }
            let groups = self.lanes.len();
            let lane = self.lanes.get_mut(&group).expect("it was found");
            lane.in_flight += 1;
            lane.rested = Some(now + pause::after(batch.records.iter().map(Pending::count).sum(), groups));
            self.batches += 1;
            let id = BatchId(self.batches);
            return Some((id, self.in_flight.entry(id).or_insert(batch)));
        }
    }

    /// When to call `cut` next, if nothing else happens before.
    pub fn next_wake(&self) -> Option<Instant> {
        let due = self
            .lanes
            .values()
            .filter(|lane| lane.has_room(&self.rules))
            .filter_map(|lane| lane.send_at(&self.rules))
            .min();
        let pause = self.paused.first().map(|(until, _)| *until);
        due.into_iter().chain(pause).min()
    }

    /// What may be put from `now` on without a look at it. `None`: the next record may be due at once.
    pub fn slack(&self, now: Instant) -> Option<Slack> {
        let ((records_max, bytes_max), idle) = (self.rules.full_batch(), Lane::default());
        let lanes = || self.routes.groups().iter().map(|group| self.lanes.get(group).unwrap_or(&idle));
        let due = lanes().map(|lane| lane.delayed(now + self.rules.linger, &self.rules));
        let sending = || lanes().filter(|lane| lane.has_room(&self.rules));
        Some(Slack {
            until: due.chain(self.next_wake()).min().filter(|until| *until > now)?,
            records: records_max.saturating_sub(sending().map(|lane| lane.records).max().unwrap_or(0)),
            bytes: bytes_max.saturating_sub(sending().map(|lane| lane.bytes).max().unwrap_or(0)),
        })
    }

    /// Splits the runs of a batch in flight, so that each record can have its own verdict.
    pub fn split_runs(&mut self, id: BatchId) -> &Batch<T> {
        let batch = self.in_flight.get_mut(&id).expect("it is in flight");
        if batch.records.iter().any(|run| run.count() > 1) {
            let mut runs = batch.records.iter();
            for slice in &mut batch.slices {
                slice.count = runs.by_ref().take(slice.count).map(Pending::count).sum();
            }
            batch.records = batch.records.drain(..).flat_map(Pending::split).collect();
        }
        batch
    }

    /// Settles an answered batch. There is one verdict per record or run, in order.
    pub fn settle(
        &mut self,
        id: BatchId,
        verdicts: Vec<Verdict>,
        now: Instant,
        below: &mut dyn FnMut(u64) -> u64,
    ) -> Settled<T> {
        let batch = self.in_flight.remove(&id).expect("it is in flight");
        assert_eq!(batch.records.len(), verdicts.len(), "a verdict per record");
        self.lanes.get_mut(&batch.group).expect("it was cut there").settled(&batch, &verdicts[0], now);

        let mut settled = Settled { resolved: Vec::with_capacity(verdicts.len()), relist: false };
        let (mut records, mut verdicts) = (batch.records.into_iter(), verdicts.into_iter());
        batch.slices.iter().for_each(|slice| prefetch(&self.shards[slice.position]));
        for Slice { shard, position, count, .. } in batch.slices {
            let theirs = &verdicts.as_slice()[..count];
            settled.relist |= theirs.iter().any(|verdict| verdict.doubts_route(shard));
            let is_acked = theirs.iter().all(|verdict| matches!(verdict, Verdict::Acked(_)));
            let slice = records.by_ref().take(count).zip(verdicts.by_ref().take(count));
            let after = if is_acked {
                After::all_acked(slice, &mut settled.resolved)
            } else {
                self.rules.judge(slice.collect(), now, &mut settled.resolved)
            };
            self.return_to_queue(position, after, now, below);
        }
        self.try_change_routes(now);
        settled
    }

    /// Whether later batches travel as AppendSlices.
    pub fn is_encoded(&self) -> bool {
        self.rules.encoded
    }

    /// Returns the limits of later runs. PutRecords takes none.
    pub fn set_encoded(&mut self, encoded: bool) -> RunLimits {
        if mem::replace(&mut self.rules.encoded, encoded) && !encoded {
            for queue in &mut self.shards {
                queue.waiting = queue.waiting.drain(..).flat_map(Pending::split).collect();
            }
        }
        RunLimits::new(&self.rules)
    }

    /// Time from a record's put until it is given up.
    pub fn delivery_timeout(&self) -> Duration {
        self.rules.delivery_timeout
    }

    /// Changes to new routes as soon as the order of records allows it.
    pub fn install(&mut self, routes: Routes, now: Instant) {
        self.next_routes = Some(routes);
        self.hold_retiring(now);
        self.try_change_routes(now);
    }

    /// The records of a batch in flight, to build the request.
    pub fn in_flight(&self, id: BatchId) -> Option<&Batch<T>> {
        self.in_flight.get(&id)
    }

    /// Whether nothing waits and nothing is in flight.
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.shards.iter().all(|q| q.waiting.is_empty())
    }

    /// Empties the queues: nothing is sent any more, and answers to batches in flight do not matter.
    pub fn give_up(&mut self) -> Vec<(T, Outcome)> {
        let in_flight = mem::take(&mut self.in_flight).into_values().flat_map(|batch| batch.records);
        let sent = in_flight.flat_map(Pending::split).map(|record| given_up_outcome(record, true));
        let empty = ShardQueue::from_routes(&self.routes, &self.rules);
        let waiting = mem::replace(&mut self.shards, empty).into_iter().flat_map(|queue| queue.waiting);
        let outcomes =
            sent.chain(waiting.flat_map(Pending::split).map(|record| given_up_outcome(record, false))).collect();
        self.lanes.clear();
        self.paused.clear();
        outcomes
    }

    fn resume(&mut self, now: Instant) {
        while let Some((until, _)) = self.paused.first()
            && *until <= now
        {
            let (_, position) = self.paused.pop_first().expect("it is there");
            let queue = &mut self.shards[position];
            assert!(matches!(queue.state, State::Paused(_)));
            make_ready(&mut self.lanes, position, queue, now);
        }
    }

    fn cut_lane(&mut self, group: GroupId, now: Instant, given_up: &mut Vec<(T, Outcome)>) -> Batch<T> {
        let lane = self.lanes.get_mut(&group).expect("it was found");
        let records = Vec::with_capacity(lane.records.min(self.rules.full_batch().0).min(BATCH_CAPACITY));
        let mut batch = Batch { group, records, slices: Vec::new(), cut_at: now, is_first: lane.in_flight == 0 };
        let (mut count, mut bytes) = (0, 0);
        while let Some(&position) = lane.ready.front() {
            lane.prefetch(&self.shards);
            let queue = &mut self.shards[position];
            assert_eq!(queue.state, State::Ready);
            let (before, count_max) = (batch.records.len(), count + queue.most);
            let mut full = false;
            while let Some(head) = queue.waiting.front()
                && count + head.count() <= count_max
            {
                let expired = self.rules.is_expired(head, now);
                full = !expired && !self.rules.fits(&batch.records, count, bytes, head);
                if full {
                    break;
                }
                let head = queue.waiting.pop_front().expect("it was looked at");
                queue.records -= head.count();
                queue.bytes -= head.size();
                lane.records -= head.count();
                lane.bytes -= head.size();
                if expired {
                    given_up.extend(head.split().map(|single| expired_outcome(single, queue.cause.as_ref())));
                } else {
                    (count, bytes) = (count + head.count(), bytes + head.size());
                    batch.records.push(head);
                }
            }
            let taken = batch.records.len() - before;
            if taken == 0 && full {
                break; // the batch was full before this shard's turn: the shard stays first in line
            }
            lane.records -= queue.records;
            lane.bytes -= queue.bytes;
            lane.ready.pop_front();
            queue.state = match taken {
                0 => State::Empty,
                _ => State::InFlight,
            };
            if taken > 0 {
                batch.slices.push(Slice { shard: queue.route.shard, range: queue.route.range, position, count: taken });
            }
            if full {
                break;
            }
        }
        // The remaining records have already waited while this batch filled up.
        lane.due = (!lane.ready.is_empty()).then_some(now);
        batch
    }

    fn return_to_queue(&mut self, position: usize, after: After<T>, now: Instant, below: &mut dyn FnMut(u64) -> u64) {
        let queue = &mut self.shards[position];
        assert_eq!(queue.state, State::InFlight);
        let is_throttled = after.cause.as_ref().is_some_and(|it| it.reason() == Some(Reason::Throttled));
        queue.most = match after.acked {
            false if is_throttled && self.rules.whole_slices => (after.again.len() / 2).max(1),
            false => queue.most,
            true => (queue.most * 2).min(self.rules.slice_records_max()),
        };
        for record in after.again.into_iter().rev() {
            queue.records += record.count();
            queue.bytes += record.size();
            queue.waiting.push_front(record);
        }
        queue.cause = after.cause;
        queue.attempts = match after.pause {
            None => 0,
            Some(_) if after.acked => 1,
            Some(_) => queue.attempts.saturating_add(1),
        };
        let retiring = self.next_routes.as_ref().is_some_and(|next| next.find(&queue.route).is_none());
        match (queue.waiting.front(), after.pause) {
            _ if retiring => queue.state = State::Held,
            (None, _) => queue.state = State::Empty,
            (Some(_), Some(asked)) => {
                let until = now + backoff::wait(queue.attempts, asked, below);
                queue.state = State::Paused(until);
                self.paused.insert((until, position));
            }
            (Some(head), None) => {
                let ready_at = head.put_at + self.rules.linger;
                make_ready(&mut self.lanes, position, queue, ready_at);
            }
        }
    }

    /// Removes the shards that `next_routes` lacks or has changed from their lanes and pauses. Puts back the shards that only an
    /// earlier `next_routes` lacked.
    fn hold_retiring(&mut self, now: Instant) {
        let next = self.next_routes.as_ref().expect("set by the caller");
        for (position, queue) in self.shards.iter_mut().enumerate() {
            let retiring = next.find(&queue.route).is_none();
            match (queue.state, retiring) {
                (State::Ready, true) => {
                    let lane = self.lanes.get_mut(&queue.route.group).expect("it is in a lane");
                    lane.ready.retain(|ready| *ready != position);
                    lane.records -= queue.records;
                    lane.bytes -= queue.bytes;
                    if lane.ready.is_empty() {
                        lane.due = None;
                    }
                    queue.state = State::Held;
                }
                (State::Paused(until), true) => {
                    assert!(self.paused.remove(&(until, position)));
                    queue.state = State::Held;
                }
                (State::Empty, true) => queue.state = State::Held,
                (State::Held, false) if queue.waiting.is_empty() => queue.state = State::Empty,
                (State::Held, false) => make_ready(&mut self.lanes, position, queue, now),
                (State::InFlight | State::Held, _) => {}
                (State::Ready | State::Paused(_) | State::Empty, false) => {}
            }
        }
    }

    fn try_change_routes(&mut self, now: Instant) {
        let is_settled = |next: &mut Routes| {
            self.shards.iter().all(|queue| queue.state == State::Held || next.find(&queue.route).is_some())
        };
        let Some(next) = self.next_routes.take_if(is_settled) else { return };
        sometimes!(!self.in_flight.is_empty(), Mark::RoutesChangedInFlight);
        let mut moved = self.replace_routes(next);
        // A merged shard has the records of two queues.
        moved.sort_by_key(|record| record.record.number);
        moved.into_iter().for_each(|record| self.push(record));
        // These records have waited for the new routes; they must not linger again.
        for lane in self.lanes.values_mut() {
            lane.due = lane.due.map(|due| due.min(now));
        }
    }

    /// Moves the queues to their positions in `routes`. Returns the records of the held ones, which have no position there.
    fn replace_routes(&mut self, routes: Routes) -> Vec<Pending<T>> {
        let new_positions = Vec::from_iter(self.shards.iter().map(|queue| routes.find(&queue.route)));
        let renumber = |old: usize| new_positions[old].expect("only held shards retire");
        let ready = self.lanes.values_mut().flat_map(|lane| &mut lane.ready);
        let in_flight =
            self.in_flight.values_mut().flat_map(|batch| &mut batch.slices).map(|slice| &mut slice.position);
        ready.chain(in_flight).for_each(|position| *position = renumber(*position));
        self.paused = self.paused.iter().map(|&(until, position)| (until, renumber(position))).collect();

        let old = mem::replace(&mut self.shards, ShardQueue::from_routes(&routes, &self.rules));
        self.routes = routes;
        let mut held = Vec::new();
        for (queue, position) in old.into_iter().zip(new_positions) {
            match position {
                Some(position) => self.shards[position] = queue,
                None => held.extend(queue.waiting),
            }
        }
        held
    }
}

impl<T> ShardQueue<T> {
    fn from_routes(routes: &Routes, rules: &Rules) -> Vec<ShardQueue<T>> {
        let empty = |&route| ShardQueue {
            route,
            waiting: VecDeque::new(),
            records: 0,
            bytes: 0,
            state: State::Empty,
            attempts: 0,
            cause: None,
            most: rules.slice_records_max(),
        };
        routes.all().iter().map(empty).collect()
    }
}

fn make_ready<T>(lanes: &mut BTreeMap<GroupId, Lane>, position: usize, queue: &mut ShardQueue<T>, ready_at: Instant) {
    assert!(queue.state != State::Ready && !queue.waiting.is_empty());
    let lane = lanes.entry(queue.route.group).or_default();
    lane.ready.push_back(position);
    lane.records += queue.records;
    lane.bytes += queue.bytes;
    lane.due = Some(lane.due.map_or(ready_at, |due| due.min(ready_at)));
    queue.state = State::Ready;
}
