//! What a member's application and its worker share: the shards that it holds, and what is processed in them.
//!
//! Invariants:
//!
//! - a position counts as stored only if the response to its heartbeat still lists the lease. The cluster ignores a former holder's
//!   position without a word. So a shard is finished or given back in a heartbeat after the one with its last position;
//! - each shard that the application was told as `Assigned` is later told as `Revoked` or `Lost`, once.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::task::JoinHandle;
use braid_env::time::Instant;
use braid_env::watch;
use braid_probe::{Mark, reachable};
use braid_stream::SequenceNumber;

use super::origin::LeaseOrigin;
use crate::admin::shards::ShardId;
use crate::consumer::Event;
use crate::error::Error;

pub(super) struct Shared {
    state: Mutex<State>,
    /// Wakes the worker: there is something to say.
    pub news: watch::Sender<()>,
    /// Wakes the application: a heartbeat has ended.
    pub changes: watch::Sender<()>,
}

#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Ending {
    /// The member gives back its shards.
    Leaves,
    /// Its successor gets them.
    Stops,
}

#[derive(Default)]
pub(super) struct State {
    pub held: BTreeMap<ShardId, Held>,
    pub incarnation: Option<u64>,
    /// The number of the last reading. What an earlier reading of a shard has left in the channel is not returned.
    pub readings: u64,
    session: Duration,
    /// When the last answered heartbeat was sent.
    pub heard: Option<Instant>,
    /// What was processed in the shards that the member gave up, each with its lease's epoch. If nobody else has had them meanwhile,
    /// the member goes on from there.
    pub given_up: BTreeMap<ShardId, (u64, Progress)>,
    /// A shard that was lost before its processed records were committed. The next commit reports it.
    pub uncommitted: Option<ShardId>,
    /// When the application last stopped waiting for records. `None` while it waits.
    pub polled: Option<Instant>,
    /// The application has exceeded `max_poll_interval`. The member stays out of its group until the next poll.
    pub is_stalled: bool,
    /// Shards that are gone, and that the application still takes for its own.
    lost: Vec<ShardId>,
    /// Whether a shard's [`Notice`] may be out of date. It saves a look at all shards for each batch.
    pub has_notices: bool,
    /// The error that has ended the member.
    pub failure: Option<Error>,
    pub ending: Option<Ending>,
    pub ended: bool,
}

/// A shard that the member holds.
pub(super) struct Held {
    pub epoch: u64,
    pub reading: u64,
    /// Processed, and not reported yet.
    pub progress: Option<Progress>,
    /// A batch is with the application: the place after it.
    pub returned: Option<Progress>,
    /// The application has had a batch of this reading. Before that, what it says is about an earlier one.
    pub begun: bool,
    /// The cluster wants the shard back. Nothing more of it is returned, and the member gives it back in any case.
    pub asked: bool,
    pub notice: Notice,
    pub origin: LeaseOrigin,
    pub task: JoinHandle<()>,
}

/// What the application was last told about a shard.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Notice {
    /// Nothing, or it has handled `Revoked`.
    None,
    Assigned,
    Revoked,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    pub after: Option<SequenceNumber>,
    pub finished: bool,
}

/// Marks the time during which the application waits for records.
pub(super) struct Polling<'a>(&'a Shared);

impl Shared {
    pub fn new(session: Duration) -> Shared {
        let state = State { session, polled: Some(Instant::now()), ..State::default() };
        Shared { state: Mutex::new(state), news: watch::channel(()).0, changes: watch::channel(()).0 }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }

    /// A stalled member joins its group again.
    pub fn begin_poll(&self) -> Polling<'_> {
        let mut state = self.lock();
        state.polled = None;
        if mem::take(&mut state.is_stalled) {
            self.news.send_replace(());
        }
        Polling(self)
    }

    /// The next of the events `Lost`, `Revoked` and `Assigned`. The application has handled the one before.
    pub fn next_rebalance(&self, state: &mut State) -> Option<Event> {
        if !state.has_notices {
            return None;
        }
        if !state.change_notices(Notice::Revoked, true, Notice::None).is_empty() {
            self.news.send_replace(());
        }
        if !state.lost.is_empty() {
            return Some(Event::Lost(mem::take(&mut state.lost)));
        }
        let revoked = state.change_notices(Notice::Assigned, true, Notice::Revoked);
        if !revoked.is_empty() {
            return Some(Event::Revoked(revoked));
        }
        state.has_notices = false;
        let assigned = state.change_notices(Notice::None, false, Notice::Assigned);
        if assigned.is_empty() { None } else { Some(Event::Assigned(assigned)) }
    }
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.lock().polled = Some(Instant::now());
    }
}

impl State {
    pub fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// How long ago the application last waited for records.
    pub fn since_poll(&self) -> Duration {
        self.polled.map_or(Duration::ZERO, |polled| polled.elapsed())
    }

    /// Whether the cluster has yet to confirm a position.
    pub fn has_unstored_position(&self) -> bool {
        let held = self.held.values().filter_map(|held| held.progress);
        let given_up = self.given_up.values().map(|(_, progress)| *progress);
        held.chain(given_up).any(|progress| progress.after.is_some())
    }

    /// After a session without an answer, others have the shards.
    pub fn give_up_if_silent(&mut self) {
        if self.heard.is_some_and(|heard| heard.elapsed() >= self.session) {
            reachable!(Mark::SessionLost);
            self.give_up_all();
        }
    }

    pub fn give_up_all(&mut self) {
        self.heard = None;
        while let Some(shard) = self.held.keys().next().copied() {
            self.give_up(shard);
        }
    }

    /// Ends the shard's reading. What was processed and not reported yet is remembered.
    pub fn give_up(&mut self, shard: ShardId) {
        let Some(held) = self.held.remove(&shard) else { return };
        self.given_up.extend(held.progress.map(|progress| (shard, (held.epoch, progress))));
        if held.notice == Notice::Assigned {
            self.lost.push(shard);
            self.has_notices = true;
        }
    }

    /// Changes the notice of the shards that have `from`, and whose reading `is_over` or not. Returns these shards.
    fn change_notices(&mut self, from: Notice, is_over: bool, to: Notice) -> Vec<ShardId> {
        let mut shards = Vec::new();
        for (shard, held) in self.held.iter_mut().filter(|(_, held)| held.notice == from && held.is_over() == is_over) {
            held.notice = to;
            shards.push(*shard);
        }
        shards
    }
}

impl Held {
    /// Whether the application gets no more records of this reading.
    pub fn is_over(&self) -> bool {
        self.asked || self.is_finished()
    }

    fn is_finished(&self) -> bool {
        self.progress.is_some_and(|progress| progress.finished)
    }

    /// Whether the shard is processed to its end, and the application is done with it.
    pub fn may_finish(&self) -> bool {
        self.is_finished() && self.notice == Notice::None
    }

    /// Whether the cluster wants the shard back, and the application is done with it.
    pub fn may_release(&self) -> bool {
        self.asked && self.returned.is_none() && self.notice == Notice::None
    }

    /// Whether others wait for the next heartbeat: for this shard, or for its children.
    pub fn is_urgent(&self) -> bool {
        self.may_release() || self.may_finish()
    }

    /// The cluster has stored this progress.
    pub fn confirm(&mut self, stored: Progress) {
        let Some(progress) = &mut self.progress else { return };
        if progress.after == stored.after {
            progress.after = None;
        }
        progress.finished &= !stored.finished;
        self.progress.take_if(|left| *left == Progress::default());
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.task.abort();
    }
}
