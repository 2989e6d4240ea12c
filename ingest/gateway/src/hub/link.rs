//! What the hub knows of a connection: who it is, its queue of messages, and how to end it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};

use braid_client::SequenceNumber;
use tokio::sync::Notify;

use crate::message::Message;
use crate::mqtt::End;
use crate::principal::Principal;

/// A subscriber that falls further behind reads the rest from the bus by itself.
const QUEUE_BYTES_MAX: usize = 512 << 10;

pub struct Entry {
    /// The position of the bus's previous record.
    pub before: SequenceNumber,
    pub number: SequenceNumber,
    pub message: Arc<Message>,
}

pub enum Item {
    Entry(Entry),
    /// The queue was full, and lacks the messages after this position. It takes new ones again.
    Gap(SequenceNumber),
}

pub struct Link {
    /// Random, and so unique in the cluster.
    pub id: u64,
    pub principal: Principal,
    queue: Mutex<Queue>,
    filled: Notify,
    end: OnceLock<End>,
    ended: Notify,
    awaited: Notify,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    gap: Option<SequenceNumber>,
}

impl Link {
    pub(super) fn new(principal: Principal) -> Link {
        let (id, [filled, ended, awaited]) = (braid_env::random::u64(), <[Notify; 3]>::default());
        Link { id, principal, queue: Mutex::default(), filled, end: OnceLock::new(), ended, awaited }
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
        self.ended.notify_one();
    }

    pub async fn ended(&self) -> End {
        loop {
            match self.end.get() {
                Some(reason) => return reason.clone(),
                None => self.ended.notified().await,
            }
        }
    }

    /// Returns, once, when a later connection waits for this one's handover.
    pub async fn awaited(&self) {
        self.awaited.notified().await;
    }

    pub(super) fn set_awaited(&self) {
        self.awaited.notify_one();
    }

    pub(super) fn push(&self, entry: Entry) {
        let mut queue = self.queue.lock().unwrap();
        if queue.gap.is_some() || queue.bytes > QUEUE_BYTES_MAX {
            queue.gap.get_or_insert(entry.before);
            return;
        }
        queue.bytes += entry.message.bytes();
        queue.entries.push_back(entry);
        self.filled.notify_one();
    }

    /// Cancel-safe.
    pub(super) async fn pop(&self) -> Item {
        loop {
            if let Some(item) = self.try_pop() {
                return item;
            }
            self.filled.notified().await;
        }
    }

    fn try_pop(&self) -> Option<Item> {
        let mut queue = self.queue.lock().unwrap();
        let Some(entry) = queue.entries.pop_front() else {
            queue.entries.shrink_to(4);
            return queue.gap.take().map(Item::Gap);
        };
        queue.bytes -= entry.message.bytes();
        Some(Item::Entry(entry))
    }

    pub(super) fn before_first(&self) -> Option<SequenceNumber> {
        let queue = self.queue.lock().unwrap();
        queue.entries.front().map(|entry| entry.before).or(queue.gap)
    }
}
