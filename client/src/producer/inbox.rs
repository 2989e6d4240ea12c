//! The way from a producer's clones to its task. Puts join into runs here (`pending.rs`), and wake the task only if it could send them.
//!
//! Invariant: a put overtakes only puts for other shards. The inbox has no limit of its own: every put in it holds a share of the
//! memory limit.

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

use braid_env::time::Instant;
use rustc_hash::FxHashMap;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::coop::cooperative;

use super::bulk::Chunk;
use super::claim::{Callback, Claim, PutFuture};
use super::closed;
use super::gates::Place;
use super::pending::{Pending, RunLimits};
use super::queue::Slack;
use super::record::{PutFailed, PutRecord};
use crate::admin::shards::ShardId;

#[allow(clippy::large_enum_variant)] // nearly all are puts
pub(super) enum Message {
    Put(Pending<Claim>),
    PutAll(Box<Chunk>),
    Flush(oneshot::Sender<()>),
}

/// Dropping it closes the inbox.
pub(super) struct Sender(Arc<Inbox>);

/// Dropping it closes the inbox, and drops the messages.
pub(super) struct Receiver(Arc<Inbox>);

struct Inbox {
    state: Mutex<State>,
    /// Set while `state` is locked.
    is_closed: AtomicBool,
}

struct State {
    messages: Vec<Message>,
    /// The index of each shard's last message, if a put may join it.
    open_runs: FxHashMap<ShardId, usize>,
    /// Of the routes that chose those shards. Shards of other routes may have the same keys.
    generation: u64,
    limits: RunLimits,
    /// The records that were put alone, their bytes, and the last one's time.
    puts: Option<(usize, u64, Instant)>,
    /// Something else has happened.
    is_urgent: bool,
    has_receiver: bool,
    waiter: Option<(Waker, Option<Slack>)>,
}

pub(super) fn channel(limits: RunLimits) -> (Sender, Receiver) {
    let state = State {
        messages: Vec::new(),
        open_runs: FxHashMap::default(),
        generation: 0,
        limits,
        puts: None,
        is_urgent: false,
        has_receiver: true,
        waiter: None,
    };
    let inbox = Arc::new(Inbox { state: Mutex::new(state), is_closed: AtomicBool::new(false) });
    (Sender(Arc::clone(&inbox)), Receiver(inbox))
}

impl Sender {
    pub fn put(&self, record: PutRecord, share: OwnedSemaphorePermit, place: Place) -> PutFuture {
        let now = Instant::now();
        let mut state = self.0.lock();
        if self.is_closed() {
            return PutFuture::failed(PutFailed::new(record, closed()));
        }
        let future = state.put(record, now, share, place);
        wake_if_due(state);
        future
    }

    /// The record begins a run, because only a run's first record has a reply of its own.
    pub fn put_with_callback(
        &self,
        record: PutRecord,
        share: OwnedSemaphorePermit,
        place: Place,
        mut callback: Callback,
    ) {
        let now = Instant::now();
        let mut state = self.0.lock();
        if self.is_closed() {
            drop(state);
            return callback.call(Err(PutFailed::new(record, closed())));
        }
        state.count_put(&record, now, &place);
        state.begin_run(Pending::new(record, now, Claim::with_callback(share, place, callback)));
        wake_if_due(state);
    }

    /// Returns the chunk if the inbox is closed.
    pub fn put_all(&self, chunk: Box<Chunk>) -> Result<(), Box<Chunk>> {
        let mut state = self.0.lock();
        if self.is_closed() {
            return Err(chunk);
        }
        state.push_barrier(Message::PutAll(chunk));
        wake_if_due(state);
        Ok(())
    }

    /// Drops `done` if the task has ended.
    pub fn flush(&self, done: oneshot::Sender<()>) {
        let mut state = self.0.lock();
        if state.has_receiver {
            state.push_barrier(Message::Flush(done));
            wake_if_due(state);
        }
    }

    /// Refuses later puts.
    pub fn close(&self) {
        self.0.close();
    }

    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    pub fn limits(&self) -> RunLimits {
        self.0.lock().limits
    }
}

impl Receiver {
    /// Waits for anything but puts within `slack`. The caller needs a timer for the end of that. Cancel-safe.
    pub async fn wait(&self, slack: Option<Slack>) {
        let due = poll_fn(|cx| {
            let mut state = self.0.lock();
            if state.is_due(slack) {
                return Poll::Ready(());
            }
            state.waiter = Some((cx.waker().clone(), slack));
            Poll::Pending
        });
        // Other threads may put for ever, and the tasks that send batches need this one.
        cooperative(due).await;
    }

    /// All messages, and whether the inbox is closed.
    pub fn take(&self) -> (Vec<Message>, bool) {
        let mut state = self.0.lock();
        state.open_runs.clear();
        (state.puts, state.is_urgent, state.waiter) = (None, false, None);
        let next = Vec::with_capacity(state.messages.len());
        (mem::replace(&mut state.messages, next), self.0.is_closed())
    }

    pub fn set_limits(&self, limits: RunLimits) {
        self.0.lock().limits = limits;
    }

    pub fn close(&self) {
        self.0.close();
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.close();
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.close();
        self.0.lock().has_receiver = false;
        drop(self.take());
    }
}

impl Inbox {
    fn close(&self) {
        let mut state = self.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        state.is_urgent = true;
        wake_if_due(state);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }
}

impl State {
    fn put(&mut self, record: PutRecord, now: Instant, share: OwnedSemaphorePermit, place: Place) -> PutFuture {
        self.count_put(&record, now, &place);
        if let Some(last) = self.open_runs.get(&place.shard())
            && let Message::Put(run) = &mut self.messages[*last]
            && run.try_extend(place.range(), &record, now, &self.limits)
        {
            return run.token.extend(share, place);
        }
        let (claim, future) = Claim::new(share, place);
        self.begin_run(Pending::new(record, now, claim));
        future
    }

    /// Counts a put, and closes all runs if the routes have changed.
    fn count_put(&mut self, record: &PutRecord, now: Instant, place: &Place) {
        let (records, bytes, _) = self.puts.unwrap_or((0, 0, now));
        self.puts = Some((records + 1, bytes + record.size() as u64, now));
        if mem::replace(&mut self.generation, place.generation()) != place.generation() {
            self.open_runs.clear();
        }
    }

    fn begin_run(&mut self, run: Pending<Claim>) {
        self.open_runs.insert(run.token.place.shard(), self.messages.len());
        self.messages.push(Message::Put(run));
    }

    /// Adds a message that no put overtakes.
    fn push_barrier(&mut self, message: Message) {
        self.messages.push(message);
        self.open_runs.clear();
        self.is_urgent = true;
    }

    fn is_due(&self, slack: Option<Slack>) -> bool {
        let exceed = |(records, bytes, last_at): (usize, u64, Instant)| {
            slack.is_none_or(|slack| records >= slack.records || bytes >= slack.bytes || last_at >= slack.until)
        };
        self.is_urgent || self.puts.is_some_and(exceed)
    }
}

fn wake_if_due(mut state: MutexGuard<'_, State>) {
    let is_due = state.waiter.as_ref().is_some_and(|(_, slack)| state.is_due(*slack));
    if let Some((waker, _)) = state.waiter.take_if(|_| is_due) {
        drop(state);
        waker.wake();
    }
}

#[cfg(test)]
mod tests;
