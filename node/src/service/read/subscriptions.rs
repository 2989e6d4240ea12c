//! Which registered consumers are subscribed: a consumer has one subscription to a shard at a time.
//!
//! Invariant: on this node, a consumer has at most one live subscription to a shard. As in Kinesis, a later
//! subscription ends the earlier one, so that a consumer that lost its connection need not wait until the node notices.
//! For [`SETTLED`] after a successful call, the node refuses another one, even if the subscription has ended. The
//! shard's leader keeps this state in memory. If the leadership moves, the state is lost, and so are the subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::watch;
use braid_stream::ids::ShardId;

/// How long after one call the next one is refused. Otherwise two workers that both believe they hold a lease would
/// push each other out forever. The value is Kinesis', and so is the rule that the end of the first subscription does
/// not shorten the wait.
const SETTLED: Duration = Duration::from_secs(5);

/// The subscriptions of registered consumers.
#[derive(Clone, Default)]
pub struct Subscriptions(Arc<Mutex<Taken>>);

#[derive(Default)]
struct Taken {
    next: u64,
    by: BTreeMap<(ShardId, String), Entry>,
}

struct Entry {
    id: u64,
    since: Instant,
    end: watch::Sender<bool>,
    /// Whether the call succeeded. If it did, the entry stays until [`SETTLED`] has passed.
    kept: bool,
    /// Whether the subscription has ended.
    left: bool,
    /// Whether its shard moves. The subscription is then made again at once, perhaps on this node.
    moves: bool,
    /// The subscription that this one replaces when its call succeeds.
    before: Option<Box<Entry>>,
}

/// A consumer's subscription to a shard. It ends when this is dropped.
pub struct Subscription {
    subscriptions: Subscriptions,
    key: (ShardId, String),
    id: u64,
    ended: watch::Receiver<bool>,
}

impl Subscriptions {
    /// Lets the subscribers of shards that are about to move subscribe again without waiting.
    pub fn release(&self, shards: &BTreeSet<ShardId>) {
        let mut taken = self.0.lock().expect("no panic while locked");
        taken.by.iter_mut().for_each(|((shard, _), entry)| entry.moves |= shards.contains(shard));
    }

    /// Subscribes `consumer` to `shard`. Returns `None` if it subscribed less than [`SETTLED`] ago.
    pub fn take(&self, shard: ShardId, consumer: &str) -> Option<Subscription> {
        let mut taken = self.0.lock().expect("no panic while locked");
        let key = (shard, consumer.to_string());
        let now = Instant::now();
        // Drop the entries whose subscription has ended and that no other subscription took over.
        taken.by.retain(|_, entry| !entry.left || now < entry.since + SETTLED);
        if taken.by.get(&key).is_some_and(|entry| !entry.moves && now < entry.since + SETTLED) {
            return None;
        }
        let before = taken.by.remove(&key).and_then(|entry| {
            if entry.kept {
                Some(Box::new(entry))
            } else {
                entry.end.send_replace(true); // its call is still under way, and comes too late
                entry.before
            }
        });
        let id = taken.next;
        taken.next += 1;
        let (end, ended) = watch::channel(false);
        taken.by.insert(key.clone(), Entry { id, since: now, end, kept: false, left: false, moves: false, before });
        Some(Subscription { subscriptions: self.clone(), key, id, ended })
    }
}

impl Subscription {
    /// Notes that the call succeeded. This ends the subscription before: a call that failed once left the consumer without any.
    pub fn keep(&self) {
        let mut taken = self.subscriptions.0.lock().expect("no panic while locked");
        if let Some(entry) = taken.by.get_mut(&self.key).filter(|entry| entry.id == self.id) {
            entry.kept = true;
            if let Some(before) = entry.before.take() {
                before.end.send_replace(true);
            }
        }
    }

    /// Turns true when a later subscription has replaced this one.
    pub fn ended(&self) -> watch::Receiver<bool> {
        self.ended.clone()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut taken = self.subscriptions.0.lock().expect("no panic while locked");
        let Some(entry) = taken.by.get_mut(&self.key) else { return };
        if entry.id != self.id {
            entry.before.take_if(|before| before.id == self.id);
        } else if entry.kept && Instant::now() < entry.since + SETTLED {
            entry.left = true;
        } else if let Some(before) = entry.before.take() {
            *entry = *before;
        } else {
            taken.by.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_env::time;
    use braid_stream::ids::StreamId;

    #[tokio::test(start_paused = true)]
    async fn a_later_subscription_takes_over_once_the_first_has_settled() {
        let subscriptions = Subscriptions::default();
        let shard = |index| ShardId { stream: StreamId(1), index };
        let first = subscriptions.take(shard(0), "a").unwrap();
        first.keep();
        assert!(subscriptions.take(shard(0), "a").is_none());
        let _elsewhere = (subscriptions.take(shard(1), "a").unwrap(), subscriptions.take(shard(0), "b").unwrap());
        time::sleep(SETTLED).await;
        let second = subscriptions.take(shard(0), "a").unwrap();
        second.keep();
        assert!(*first.ended().borrow_and_update() && !*second.ended().borrow_and_update());
        // The end of the first subscription does not free the entry of the second.
        drop(first);
        assert!(subscriptions.take(shard(0), "a").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_fails_leaves_the_subscription_before_as_it_was() {
        let subscriptions = Subscriptions::default();
        let shard = ShardId { stream: StreamId(1), index: 0 };
        drop(subscriptions.take(shard, "a").unwrap());
        let first = subscriptions.take(shard, "a").expect("the call before has failed");
        first.keep();
        time::sleep(SETTLED).await;
        drop(subscriptions.take(shard, "a").unwrap());
        assert!(!*first.ended().borrow());
        let late = subscriptions.take(shard, "a").unwrap();
        time::sleep(SETTLED).await;
        let second = subscriptions.take(shard, "a").unwrap();
        assert!(*late.ended().borrow() && !*first.ended().borrow());
        late.keep();
        assert!(!*first.ended().borrow(), "it was too late");
        second.keep();
        assert!(*first.ended().borrow());
        drop((first, late));
        assert!(!*second.ended().borrow());
        // A subscription that ends while it is about to be replaced does not come back.
        time::sleep(SETTLED).await;
        let third = subscriptions.take(shard, "a").unwrap();
        drop(second);
        drop(third);
        assert!(subscriptions.0.lock().unwrap().by.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscription_that_has_ended_keeps_its_place_until_it_has_settled() {
        let subscriptions = Subscriptions::default();
        let shard = ShardId { stream: StreamId(1), index: 0 };
        let first = subscriptions.take(shard, "a").unwrap();
        first.keep();
        time::sleep(SETTLED / 2).await;
        drop(first);
        assert!(subscriptions.take(shard, "a").is_none());
        time::sleep(SETTLED / 2).await;
        assert!(subscriptions.take(shard, "a").is_some());
        let long = subscriptions.take(shard, "b").unwrap();
        long.keep();
        time::sleep(SETTLED * 3).await;
        let _other = subscriptions.take(shard, "c");
        assert!(!*long.ended().borrow(), "it goes on, and is not swept away");
        drop(long);
        assert_eq!(subscriptions.0.lock().unwrap().by.len(), 1, "c's alone is left");
    }
}
