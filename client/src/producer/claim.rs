//! How a put gets its outcome: the application holds a [`PutFuture`] or gives a [`Callback`], and the producer a [`Claim`].
//!
//! The first record of a run has a channel of its own, and its followers share one. If the run is split, that channel brings each
//! follower a new one.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::gates::Place;
use super::pending::Token;
use super::record::{Ack, PutFailed, PutRecord};
use super::{Outcome, cost, task_ended};

/// What a record or a run holds until its outcome.
pub(super) struct Claim {
    pub reply: Reply,
    /// Of the memory limit. Returned before the reply is sent.
    pub share: OwnedSemaphorePermit,
    pub place: Place,
}

pub(super) struct Reply {
    first: Recipient,
    followers: Option<SharedReply>,
}

enum Recipient {
    Future(oneshot::Sender<Outcome>),
    Callback(Callback),
}

/// The application's function for a record's outcome. It is called once, at the latest when this is dropped.
pub(super) struct Callback(Option<Box<dyn FnOnce(Outcome) + Send>>);

/// Dropping it wakes the followers.
struct SharedReply {
    count: usize,
    channel: Arc<Broadcast>,
}

/// Sends one outcome to all followers. `futures::Shared` can lose a wake-up if one clone is polled and dropped while another waits.
#[derive(Debug, Default)]
struct Broadcast {
    outcome: OnceLock<RunOutcome>,
    /// By the index in the run.
    wakers: Mutex<Vec<Option<Waker>>>,
}

#[derive(Debug)]
enum RunOutcome {
    /// With the first record's position.
    Acked(Ack),
    /// Each follower takes its own entry.
    Split(Mutex<Vec<Option<PutFuture>>>),
    TaskEnded,
}

impl Claim {
    pub fn new(share: OwnedSemaphorePermit, place: Place) -> (Claim, PutFuture) {
        let (first, outcome) = oneshot::channel();
        let reply = Reply { first: Recipient::Future(first), followers: None };
        (Claim { reply, share, place }, PutFuture(Awaited::Own(outcome)))
    }

    pub fn with_callback(share: OwnedSemaphorePermit, place: Place, callback: Callback) -> Claim {
        Claim { reply: Reply { first: Recipient::Callback(callback), followers: None }, share, place }
    }

    /// Adds a follower, whose place is in the same gate.
    pub fn extend(&mut self, share: OwnedSemaphorePermit, place: Place) -> PutFuture {
        self.share.merge(share);
        self.place.merge(place);
        let followers = self.reply.followers.get_or_insert_with(|| SharedReply { count: 0, channel: Arc::default() });
        followers.count += 1;
        PutFuture(Awaited::Run { channel: Arc::clone(&followers.channel), nth: followers.count })
    }

    pub fn records(&self) -> usize {
        1 + self.reply.followers.as_ref().map_or(0, |followers| followers.count)
    }
}

impl Token for Claim {
    fn split_off(&mut self, followers: &[PutRecord]) -> Vec<Claim> {
        let shared = self.reply.followers.take().expect("it is a run's claim");
        let split = |record: &PutRecord| {
            let share = self.share.split(cost(record)).expect("each record has brought its share");
            let (claim, future) = Claim::new(share, self.place.split_off(record.size()));
            (claim, Some(future))
        };
        let (claims, futures) = followers.iter().map(split).unzip();
        shared.send(RunOutcome::Split(Mutex::new(futures)));
        claims
    }
}

impl Reply {
    /// Does nothing for puts whose futures are dropped.
    pub fn send(self, outcome: Outcome) {
        let ack = outcome.as_ref().ok().copied();
        match self.first {
            Recipient::Future(sender) => drop(sender.send(outcome)),
            Recipient::Callback(mut callback) => callback.call(outcome),
        }
        if let Some(followers) = self.followers {
            followers.send(RunOutcome::Acked(ack.expect("a run is split before it fails")));
        }
    }
}

impl Callback {
    pub fn new(function: impl FnOnce(Outcome) + Send + 'static) -> Callback {
        Callback(Some(Box::new(function)))
    }

    /// A panic must not end the producer's task, with the records of others in it.
    pub fn call(&mut self, outcome: Outcome) {
        let Some(function) = self.0.take() else { return };
        if catch_unwind(AssertUnwindSafe(|| function(outcome))).is_err() {
            tracing::error!("a delivery callback has panicked");
        }
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if self.0.is_some() {
            self.call(Err(task_ended()));
        }
    }
}

impl SharedReply {
    fn send(self, outcome: RunOutcome) {
        self.channel.outcome.set(outcome).expect("it is sent once");
    }
}

impl Drop for SharedReply {
    fn drop(&mut self) {
        self.channel.outcome.get_or_init(|| RunOutcome::TaskEnded);
        let wakers = mem::take(&mut *self.channel.wakers.lock().expect("no panic while locked"));
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Broadcast {
    fn poll(&self, nth: usize, cx: &Context<'_>) -> Poll<&RunOutcome> {
        if self.outcome.get().is_none() {
            let mut wakers = self.wakers.lock().expect("no panic while locked");
            if wakers.len() <= nth {
                wakers.resize(nth + 1, None);
            }
            wakers[nth] = Some(cx.waker().clone());
        }
        // Again: the sender may have taken the wakers just before.
        self.outcome.get().map_or(Poll::Pending, Poll::Ready)
    }
}

/// Resolves to a record's outcome. Dropping it does not cancel the record.
#[derive(Debug)]
#[must_use = "the outcome of a put is only known from here"]
pub struct PutFuture(Awaited);

#[derive(Debug)]
enum Awaited {
    Own(oneshot::Receiver<Outcome>),
    /// `nth`: the record's index in its run.
    Run {
        channel: Arc<Broadcast>,
        nth: usize,
    },
}

impl PutFuture {
    pub(super) fn failed(failed: PutFailed) -> PutFuture {
        let (reply, outcome) = oneshot::channel();
        let _ = reply.send(Err(failed)); // the receiver is here
        PutFuture(Awaited::Own(outcome))
    }
}

impl Future for PutFuture {
    type Output = Result<Ack, PutFailed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match &mut self.0 {
            Awaited::Own(outcome) => ready!(outcome.poll_unpin(cx)).unwrap_or_else(|_| Err(task_ended())),
            Awaited::Run { channel, nth } => match ready!(channel.poll(*nth, cx)) {
                RunOutcome::Acked(first) => Ok(first.advance(*nth)),
                RunOutcome::Split(futures) => {
                    let own = futures.lock().expect("no panic while locked")[*nth - 1].take();
                    *self = own.expect("it is taken once");
                    return self.poll(cx);
                }
                RunOutcome::TaskEnded => Err(task_ended()),
            },
        })
    }
}
