//! A member of a consumer group: reads the shards that the cluster gives it, and says how far it is.
//!
//! ```text
//!  heartbeat ─▶ leases ─▶ one reader for each shard ─▶ one bounded channel ─▶ next() ─▶ the application
//!      ▲                                                                        │
//!      └──────────── "after 58 in shard 0" ◀── the batch before is processed ───┘
//! ```
//! Owns which shards the member holds, and what is processed in them. Its invariants:
//!
//! - a batch counts as processed when the application asks for the next one, never before;
//! - nothing is returned of a shard that the member has lost, as far as it knows: if no heartbeat is answered for a whole
//!   session, it knows that it has lost all of them;
//! - a shard is given back only when nothing of it is being processed.
//!
//! Deliberately absent: who gets which shard. The cluster decides that. `state.rs` has what the application shares with the
//! background task in `worker.rs`. `transform.rs` stores what is made of the records.

mod leases;
mod member;
mod origin;
mod state;
mod transform;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use braid_env::task::{self, JoinHandle};
use braid_env::time::{self, Instant};
use braid_env::{random, watch};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::{GroupId, Offset, SequenceNumber};
use tokio::sync::{Semaphore, mpsc};

use crate::admin::shards::ShardId;
use crate::caller::Reason;
use crate::client::Client;
use crate::consumer::{ConsumerOptions, Event, Item, Out, Position, ShardRecords};
use crate::error::{Error, ErrorKind};
use crate::options::{setters, some_time, within};
use crate::stream::StreamHandle;
pub use leases::{Leases, ShardLease, ShardReader};
use member::{Joining, Member};
use state::{Ending, Held, Progress, Shared};
use worker::{FETCHES, Worker};

/// The default of [`GroupOptions::max_poll_records`].
const POLL_RECORDS: u32 = 1_000;

/// Settings of a [`GroupConsumer`] or of [`Leases`]. Each field has a method of the same name, for chains.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupOptions {
    /// The member's name: 1 to 128 characters of `[a-zA-Z0-9_.-]`, unique in the group. By default random. Under a name that
    /// stays the same, a member that restarts within its session gets its shards back at once. If a live member has the name,
    /// the new one fences it: the older one ends with [`MemberFenced`](crate::Reason::MemberFenced).
    pub member: String,
    /// Where a new group begins: `TrimHorizon`, `Latest` or `AtTimestamp`. Ignored if the group exists.
    pub start: Position,
    /// After this time without a sign of life, the member's shards go to others: 5 s to 10 min. The member gives its signs
    /// in the background, however long a batch takes. But if another member joins, a batch has to be processed within 30 s.
    pub session: Duration,
    /// The application says itself how far it is, with [`GroupConsumer::processed`] and [`GroupConsumer::finished`]. For
    /// programs that keep sums or other state of records: they are only processed when their result is stored.
    pub manual: bool,
    /// Maximum number of records in a batch: 1 to 10,000. An aggregate that is unpacked stays whole.
    pub max_poll_records: u32,
    /// Unpack aggregated records, as written by the KPL.
    pub deaggregate: bool,
    /// If the application does not ask for records for this long, the member leaves its group, and others get its shards. It joins
    /// again with the next call of [`next`](GroupConsumer::next). `None`, the default: a member that hangs keeps its shards, and
    /// `braid doctor` names it.
    pub max_poll_interval: Option<Duration>,
    /// [`next_event`](GroupConsumer::next_event) also returns [`Event::Assigned`], [`Event::Revoked`] and [`Event::Lost`].
    pub rebalance_events: bool,
}

impl Default for GroupOptions {
    fn default() -> GroupOptions {
        GroupOptions {
            member: format!("member-{:016x}", random::u64()),
            start: Position::TrimHorizon,
            session: Duration::from_secs(15),
            manual: false,
            max_poll_records: POLL_RECORDS,
            deaggregate: false,
            max_poll_interval: None,
            rebalance_events: false,
        }
    }
}

impl GroupOptions {
    setters! {
        start: Position,
        session: Duration,
        manual: bool,
        max_poll_records: u32,
        deaggregate: bool,
        rebalance_events: bool,
    }

    /// Sets `max_poll_interval`.
    pub fn max_poll_interval(mut self, interval: Duration) -> Self {
        self.max_poll_interval = Some(interval);
        self
    }

    /// Sets `member`.
    pub fn member(mut self, name: impl Into<String>) -> Self {
        self.member = name.into();
        self
    }
}

/// A member of a consumer group. The members share the stream's shards, and the cluster remembers how far they are. Dropping
/// it stops all reads; its shards go to the other members when its session ends, or at once with
/// [`leave`](GroupConsumer::leave).
///
/// Each record is returned at least once, and each key's records in order, whatever members come and go.
///
/// ```no_run
/// use braid_client::{Client, GroupOptions};
///
/// # async fn run() -> Result<(), braid_client::Error> {
/// let events = Client::from_env().await?.stream("events");
/// let mut billing = events.group("billing", GroupOptions::default()).await?;
/// loop {
///     let batch = billing.next().await?; // the batch before is processed now
///     for record in batch.records {
///         println!("{}: {:?}", record.partition_key, record.data);
///     }
/// }
/// # }
/// ```
pub struct GroupConsumer {
    items: mpsc::Receiver<Item>,
    /// Records that are received and not returned yet.
    rest: Option<ShardRecords>,
    batch_max: usize,
    shared: Arc<Shared>,
    changes: watch::Receiver<()>,
    /// The batch that the application processes.
    under_way: Option<(ShardId, u64)>,
    /// Its [`extent`].
    extent: (Option<SequenceNumber>, usize),
    manual: bool,
    rebalance_events: bool,
    commit_timeout: Duration,
    /// The names of the group and of its stream.
    of: (String, Arc<str>),
    worker: JoinHandle<()>,
}

/// A batch with the application that counts as processed only if this says so. Otherwise, the member reads the shard again from its
/// place.
struct Unfinished {
    shared: Arc<Shared>,
    batch: Option<(ShardId, u64)>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let Some((shard, reading)) = self.batch.filter(|_| !planted(Bug::InterruptedCounts)) else { return };
        let mut state = self.shared.lock();
        if state.held.get(&shard).is_some_and(|held| held.reading == reading) {
            state.give_up(shard);
            self.shared.news.send_replace(()); // the next heartbeat begins with it anew
        }
    }
}

impl StreamHandle {
    /// Joins a consumer group of this stream, and creates it if there is none. Returns when the cluster has taken the member in.
    /// While no node can serve, it retries for the client's `call_timeout`.
    ///
    /// Cancel-safe: if it is dropped, the member's session ends by itself.
    ///
    /// # Errors
    /// `InvalidArgument`: an option is out of bounds. Refused: no such stream, or the cluster is too old.
    pub async fn group(&self, name: &str, options: GroupOptions) -> Result<GroupConsumer, Error> {
        GroupConsumer::join(self.client.clone(), self.name(), name, options).await
    }
}

/// Batches that wait for the application.
const BUFFERED: usize = 4;

impl GroupConsumer {
    async fn join(client: Client, stream: &str, group: &str, options: GroupOptions) -> Result<GroupConsumer, Error> {
        let member = Member::new(client, stream, group, options)?;
        let options = &member.options;
        let mut reading = ConsumerOptions::default().retry_forever().max_poll_records(options.max_poll_records);
        // What counts is what is processed, and the cluster knows that.
        reading.name = String::new();
        reading.deaggregate = options.deaggregate;
        reading.check()?;
        let batch_max = options.max_poll_records as usize;
        let manual = options.manual;
        let rebalance_events = options.rebalance_events;
        if let Some(interval) = options.max_poll_interval {
            some_time("max_poll_interval", interval)?;
        }
        let commit_timeout = member.client.options().call_timeout;
        let shared = Arc::new(Shared::new(options.session));
        let woken = shared.news.subscribe();
        let (out, items) = Out::new(BUFFERED, None);
        let mut worker = Worker {
            member,
            reading: Arc::new(reading),
            fetches: Arc::new(Semaphore::new(FETCHES)),
            shared: shared.clone(),
            out,
        };
        // The application can't poll while it waits here, so this time must not count against `max_poll_interval`.
        let polling = shared.begin_poll();
        let mut joining = Joining::new(&worker.member.client);
        let next = loop {
            if let Some(next) = joining.attempt(worker.beat()).await? {
                break next;
            }
        };
        drop(polling);
        let of = (group.to_owned(), worker.member.stream.clone());
        let worker = task::spawn(worker.run(woken, next));
        Ok(GroupConsumer {
            items,
            rest: None,
            batch_max,
            changes: shared.changes.subscribe(),
            shared,
            under_way: None,
            extent: (None, 0),
            manual,
            rebalance_events,
            commit_timeout,
            of,
            worker,
        })
    }

    /// Returns the next records of any of the member's shards. The batch before counts as processed then, and the member says so
    /// with its next sign of life, some seconds later at most. If it dies before that, others process the batch again. Waits while
    /// the member has no shards. Cancel-safe.
    ///
    /// A shard that can't be read, as in an outage or at a lost object, is logged as a warning and tried again for ever.
    /// [`next_event`](GroupConsumer::next_event) also tells the application.
    ///
    /// # Errors
    /// Final: a newer member has taken this one's name ([`MemberFenced`](crate::Reason::MemberFenced)), the stream was deleted, or a shard
    /// can't be read for a reason that no retry can help. The member leaves its group.
    pub async fn next(&mut self) -> Result<ShardRecords, Error> {
        loop {
            if let Event::Records(batch) = self.next_event().await? {
                return Ok(batch);
            }
        }
    }

    /// Like [`next`](GroupConsumer::next), but also returns [`Event::Interrupted`] for each shard that can't be read for some seconds.
    /// Its error names the shard and the cause: [`Damaged`](crate::Reason::Damaged) for a lost object. [`Event::Resumed`] follows,
    /// unless the member loses that shard first. With [`GroupOptions::rebalance_events`], it also says when shards come and go.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Same as `next`.
    pub async fn next_event(&mut self) -> Result<Event, Error> {
        self.done();
        let shared = self.shared.clone();
        let _polling = shared.begin_poll();
        loop {
            if let Some(event) = self.take_ready() {
                return Ok(event);
            }
            let item = tokio::select! {
                biased;
                _ = self.changes.changed(), if self.rebalance_events => continue,
                item = self.items.recv() => item,
            };
            match item {
                Some(Ok(Event::Records(batch))) => self.rest = Some(batch),
                Some(Ok(event)) => return Ok(event),
                Some(Err(error)) => return Err(self.fail(error)),
                None => return Err(Error::new(ErrorKind::Closed, "the member has left its group")),
            }
        }
    }

    /// The event that needs no waiting: a change of the member's shards, or else the records that it has received.
    fn take_ready(&mut self) -> Option<Event> {
        let mut state = self.shared.lock();
        state.give_up_if_silent();
        if self.rebalance_events
            && let Some(event) = self.shared.next_rebalance(&mut state)
        {
            return Some(event);
        }
        let batch = self.rest.take()?;
        let reading = batch.reading;
        let held = state.held.get_mut(&batch.shard);
        let is_current = |held: &Held| held.reading == reading || planted(Bug::OldReadingReturned);
        let Some(held) = held.filter(|held| is_current(held) && !held.asked) else {
            reachable!(Mark::LostShardsBatch);
            return None; // the shard has another reader, or will have one
        };
        let (batch, rest) = divided(batch, self.batch_max);
        self.rest = rest;
        held.begun = true;
        let last = batch.records.last().map(|record| record.sequence_number);
        let before = held.progress.and_then(|it| it.after);
        held.returned = Some(Progress { after: last.or(before), finished: batch.end_of_shard });
        if planted(Bug::ProgressBeforeDone) && !self.manual {
            held.progress = held.returned;
        }
        self.under_way = Some((batch.shard, reading));
        self.extent = extent(&batch);
        Some(Event::Records(batch))
    }

    /// Leaves the group. Otherwise a failed member that the application keeps would keep its shards, and even get new ones.
    fn fail(&self, error: Error) -> Error {
        let mut state = self.shared.lock();
        state.give_up_all();
        state.failure.get_or_insert_with(|| error.clone());
        state.ending = Some(Ending::Leaves);
        self.shared.news.send_replace(());
        error
    }

    /// Says that the last batch is processed, without waiting for another one.
    pub fn done(&mut self) {
        let Some((shard, reading)) = self.under_way.take() else { return };
        let mut state = self.shared.lock();
        let Some(held) = state.held.get_mut(&shard).filter(|held| held.reading == reading) else {
            if !self.manual {
                state.uncommitted = Some(shard);
            }
            return;
        };
        let returned = held.returned.take();
        if !self.manual {
            held.progress = returned.or(held.progress);
        }
        if held.is_urgent() {
            self.shared.news.send_replace(());
        }
        if held.is_over() {
            state.has_notices = true;
        }
    }

    /// Waits until the cluster has stored what is processed: all batches so far, including the last one. With
    /// [`GroupOptions::manual`], it stores only what [`processed`](GroupConsumer::processed) has named. A shard's end is stored
    /// a moment later, so after a crash it may come again, without records.
    ///
    /// Cancel-safe: if it is dropped, the member still commits in the background.
    ///
    /// # Errors
    /// [`LeaseLost`](Reason::LeaseLost): since the last commit, the member has lost a shard before its position was stored. Those
    /// records may come again; the other shards are committed. `TimedOut`: no node confirmed it within the client's `call_timeout`.
    /// The member goes on after both. If it has ended with an error, that error.
    pub async fn commit(&mut self) -> Result<(), Error> {
        if !self.manual {
            self.done();
        }
        let deadline = Instant::now() + self.commit_timeout;
        self.shared.news.send_replace(());
        loop {
            if let Some(outcome) = self.commit_outcome() {
                return outcome;
            }
            if time::timeout_at(deadline, self.changes.changed()).await.is_err() {
                let message = format!("no node has confirmed the commit in {:?}", self.commit_timeout);
                return Err(Error::new(ErrorKind::TimedOut, message).not_done(false));
            }
        }
    }

    fn commit_outcome(&self) -> Option<Result<(), Error>> {
        let mut state = self.shared.lock();
        if let Some(failure) = &state.failure {
            return Some(Err(failure.clone().not_done(false)));
        }
        if state.has_unstored_position() {
            return None;
        }
        let Some(shard) = state.uncommitted.take() else { return Some(Ok(())) };
        let message = format!("the member has lost {shard}, so its uncommitted records may come again");
        Some(Err(Error::refused(Reason::LeaseLost, message).of_shard(shard).not_done(false)))
    }

    /// Says that only the first `count` records of the last batch are processed. The others come again: from
    /// [`next`](GroupConsumer::next), or to the member that gets the shard. The records of an aggregate share one sequence number,
    /// so an aggregate is committed only when all of them are processed.
    ///
    /// # Errors
    /// `InvalidArgument`: `batch` is not the unchanged batch in progress, or has fewer than `count` records. Then nothing of the
    /// batch in progress counts as processed.
    pub fn done_up_to(&mut self, batch: &ShardRecords, count: usize) -> Result<(), Error> {
        let unfinished = self.begin_batch();
        if unfinished.batch != Some((batch.shard, batch.reading)) || extent(batch) != self.extent {
            return Err(Error::new(ErrorKind::InvalidArgument, "this is not the batch in progress, or it was changed"));
        }
        within("count", count, 0..=batch.records.len())?;
        let (processed, remaining) = batch.records.split_at(count);
        if let Some(next) = remaining.first() {
            let after =
                processed.iter().map(|record| record.sequence_number).rfind(|number| *number < next.sequence_number);
            if let Some(held) =
                self.shared.lock().held.get_mut(&batch.shard).filter(|held| held.reading == batch.reading)
            {
                held.returned = after.map(|after| Progress { after: Some(after), finished: false });
            }
            let empty = || ShardRecords { records: Vec::new(), missed: 0, children: batch.children.clone(), ..*batch };
            self.rest.get_or_insert_with(empty).records.splice(..0, remaining.iter().cloned());
        }
        self.finish(unfinished);
        Ok(())
    }

    /// With [`GroupOptions::manual`]: everything up to this record of the shard is processed, including all records of
    /// its aggregate. If the member has lost the shard, or the record is another shard's, the next
    /// [`commit`](GroupConsumer::commit) fails.
    pub fn processed(&self, shard: ShardId, record: SequenceNumber) {
        let finished = |before: Option<Progress>| before.is_some_and(|it| it.finished);
        if record.shard_index != shard.0 {
            self.shared.lock().uncommitted = Some(shard);
            return;
        }
        let after = |before: Option<Progress>| before.and_then(|it| it.after).max(Some(record));
        self.report(shard, |before| Progress { after: after(before), finished: finished(before) });
    }

    /// With [`GroupOptions::manual`]: the shard is closed ([`ShardRecords::end_of_shard`]), and all of it is processed. The
    /// shards that follow it begin now.
    pub fn finished(&self, shard: ShardId) {
        self.report(shard, |before| Progress { after: before.and_then(|it| it.after), finished: true });
        self.shared.lock().has_notices = true;
        self.shared.news.send_replace(());
    }

    fn report(&self, shard: ShardId, progress: impl FnOnce(Option<Progress>) -> Progress) {
        let mut state = self.shared.lock();
        match state.held.get_mut(&shard).filter(|held| held.begun) {
            Some(held) => held.progress = Some(progress(held.progress)),
            None => state.uncommitted = Some(shard),
        }
    }

    /// The shards that the member holds.
    pub fn shards(&self) -> Vec<ShardId> {
        self.shared.lock().held.keys().copied().collect()
    }

    /// Tells this member from others of its name: one that joins later has a higher incarnation, and fences this one. `None`
    /// while the cluster is below feature level 7, where members are not fenced.
    pub fn incarnation(&self) -> Option<u64> {
        self.shared.lock().incarnation
    }

    /// Takes the last batch out of the application's hands: it doesn't count as processed until [`finish`](GroupConsumer::finish).
    fn begin_batch(&mut self) -> Unfinished {
        Unfinished { shared: self.shared.clone(), batch: self.under_way.take() }
    }

    /// The batch is processed.
    fn finish(&mut self, mut batch: Unfinished) {
        self.under_way = batch.batch.take();
        self.done();
    }

    fn holds(&self, shard: ShardId) -> bool {
        self.shared.lock().held.contains_key(&shard)
    }

    /// Gives back all shards, so that other members continue at once. The last batch counts as processed only if
    /// [`done`](GroupConsumer::done) was called. Cancel-safe: if it is dropped, the member's session ends by itself.
    pub async fn leave(self) {
        self.end(Ending::Leaves).await;
    }

    /// Says how far the member is, and stops without giving back its shards: a member of the same name
    /// ([`GroupOptions::member`]) that joins within the session continues at once. So a new version of a program can be deployed,
    /// one process after the other, and no shard moves. Cancel-safe: if it is dropped, the member still keeps its shards for its
    /// session.
    pub async fn stop(self) {
        self.end(Ending::Stops).await;
    }

    async fn end(self, how: Ending) {
        self.shared.lock().ending.get_or_insert(how);
        self.shared.news.send_replace(());
        let GroupConsumer { items, worker, .. } = self;
        drop(items);
        let _ = worker.await; // it has said good-bye, or its session ends by itself
    }
}

impl fmt::Debug for GroupConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupConsumer").field("shards", &self.shards()).finish_non_exhaustive()
    }
}

/// A shard that the cluster gives to the member.
pub(crate) struct Lease {
    pub shard: ShardId,
    pub epoch: u64,
    pub position: Position,
    pub group: Option<GroupId>,
    pub release: bool,
    /// The offset of the first record that the group has not processed, if the cluster knows it.
    pub next_offset: Option<Offset>,
}

/// A batch's first sequence number and its length, which tell it from the other batches of its shard.
fn extent(batch: &ShardRecords) -> (Option<SequenceNumber>, usize) {
    (batch.records.first().map(|record| record.sequence_number), batch.records.len())
}

/// Divides a batch after `most` records, or after the aggregate that the last one of them is in.
fn divided(mut batch: ShardRecords, most: usize) -> (ShardRecords, Option<ShardRecords>) {
    let number = |nth: usize| batch.records.get(nth).map(|record| record.sequence_number);
    let at = (most..batch.records.len()).find(|&nth| number(nth) != number(nth - 1));
    let Some(at) = at else { return (batch, None) };
    let rest = ShardRecords {
        shard: batch.shard,
        records: batch.records.split_off(at),
        behind_latest: batch.behind_latest,
        missed: 0,
        diverged: 0,
        end_of_shard: std::mem::take(&mut batch.end_of_shard),
        children: std::mem::take(&mut batch.children),
        reading: batch.reading,
    };
    (batch, Some(rest))
}

#[cfg(test)]
mod tests {
    use braid_env::time::from_unix_ms;
    use braid_stream::Offset;
    use bytes::Bytes;

    use super::*;
    use crate::consumer::Record;

    /// Subscriptions once returned two thousand records, whatever the application had asked for.
    #[test]
    fn a_batch_has_as_many_records_as_the_application_takes_and_whole_aggregates() {
        let record = |offset: u64| Record {
            sequence_number: SequenceNumber { created_s: 1, shard_index: 0, offset: Offset(offset), arrival_s: 2 },
            arrival: from_unix_ms(0),
            place: None,
            partition_key: String::new(),
            data: Bytes::new(),
            metadata: Default::default(),
        };
        let whole = ShardRecords {
            shard: ShardId(0),
            records: [1, 2, 2, 2, 3, 4].map(record).into(),
            behind_latest: Duration::ZERO,
            missed: 7,
            diverged: 0,
            end_of_shard: true,
            children: vec![ShardId(1)],
            reading: 5,
        };
        let (mut batches, mut left) = (Vec::new(), Some(whole));
        while let Some(batch) = left {
            let (first, rest) = divided(batch, 2);
            let offsets: Vec<u64> = first.records.iter().map(|it| it.sequence_number.offset.0).collect();
            batches.push((offsets, first.missed, first.end_of_shard, first.children.len(), first.reading));
            left = rest;
        }
        assert_eq!(batches, [(vec![1, 2, 2, 2], 7, false, 0, 5), (vec![3, 4], 0, true, 1, 5)]);
    }
}
