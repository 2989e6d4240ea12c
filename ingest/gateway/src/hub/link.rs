//! What the hub knows of a connection: who it is, its queue of messages, and how to end it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Mutex, OnceLock};
use std::task::Poll;

use futures_util::task::AtomicWaker;

use crate::bus::queue::{Cursor, Entry};
use crate::mqtt::End;
use crate::principal::Principal;

/// A subscriber that falls further behind reads the rest from the bus by itself.
const QUEUE_BYTES_MAX: usize = 512 << 10;

pub enum Item {
    Entry(Entry),
    /// The queue was full, and lacks the messages after this position. It takes new ones again.
    Gap(Cursor),
}

pub struct Link {
    /// Random, and so unique in the cluster.
    pub id: u64,
    pub principal: Principal,
    queue: Mutex<Queue>,
    /// Only the connection's task waits, twice for each packet. `Notify` would take a lock each time.
    filled: AtomicWaker,
    end: OnceLock<End>,
    ended: AtomicWaker,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    gap: Option<Cursor>,
}

impl Link {
    pub(super) fn new(principal: Principal) -> Link {
        let (id, [filled, ended]) = (braid_env::random::u64(), <[AtomicWaker; 2]>::default());
        Link { id, principal, queue: Mutex::default(), filled, end: OnceLock::new(), ended }
    }

    pub fn client_id(&self) -> &str {
        self.principal.client_id.as_deref().expect("an MQTT client has one")
    }

    /// How `braid doctor` names it.
    pub fn rival(&self) -> String {
        format!("{} at {}", self.principal.name(), self.principal.address)
    }

    /// The first reason stands.
    pub fn end(&self, reason: End) {
        let _ = self.end.set(reason);
        self.ended.wake();
    }

    pub async fn ended(&self) -> End {
        wait(&self.ended, || self.end_reason()).await
    }

    pub fn end_reason(&self) -> Option<End> {
        self.end.get().cloned()
    }

    pub(super) fn push(&self, entry: Entry) {
        let mut queue = self.queue.lock().unwrap();
        if queue.gap.is_some() || queue.bytes > QUEUE_BYTES_MAX {
            queue.gap.get_or_insert(entry.before);
            return;
        }
        queue.bytes += entry.envelope.message.bytes();
        queue.entries.push_back(entry);
        self.filled.wake();
    }

    /// Cancel-safe.
    pub(super) async fn pop(&self) -> Item {
        wait(&self.filled, || self.try_pop()).await
    }

    fn try_pop(&self) -> Option<Item> {
        let mut queue = self.queue.lock().unwrap();
        let Some(entry) = queue.entries.pop_front() else {
            queue.entries.shrink_to(4);
            return queue.gap.take().map(Item::Gap);
        };
        queue.bytes -= entry.envelope.message.bytes();
        Some(Item::Entry(entry))
    }

    pub(super) fn before_first(&self) -> Option<Cursor> {
        let queue = self.queue.lock().unwrap();
        queue.entries.front().map(|entry| entry.before).or(queue.gap)
    }
}

fn wait<T>(waker: &AtomicWaker, take: impl Fn() -> Option<T>) -> impl Future<Output = T> {
    poll_fn(move |context| {
        waker.register(context.waker());
        take().map_or(Poll::Pending, Poll::Ready)
    })
}
