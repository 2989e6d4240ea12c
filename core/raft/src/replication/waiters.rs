//! Readers that wait at the end of their shard, and what wakes them.
//!
//! A group applies batch after batch, each for a few of its thousands of shards. A reader is woken when its own shard
//! has changed: new records, its end, a trim, its deletion. A change of the group's leadership wakes all readers, and
//! so does the end of the replica.
//!
//! Invariant: no reader sleeps through a change. Both sides keep an order:
//!
//! ```text
//!  reader   1. register    2. mark_seen    3. look at the shard    4. nothing new: wait, then 2.
//!  apply    1. change the shard's state    2. wake its readers
//! ```
//! If the reader did not see a change in its step 3, the change came later, and its wake-up comes after step 2. So step
//! 4 returns at once. With steps 2 and 3 exchanged, a change between them would be lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use braid_env::watch;
use braid_stream::ids::ShardId;

/// The waiting readers of one replica. Clones share them.
#[derive(Clone, Default)]
pub struct Waiters(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    /// The shards that have readers.
    shards: BTreeMap<ShardId, Readers>,
    closed: bool,
}

struct Readers {
    count: usize,
    changes: watch::Sender<()>,
}

impl Waiters {
    /// Registers a reader of `shard`, until the [`Waiter`] is dropped.
    pub fn register(&self, shard: ShardId) -> Waiter {
        let mut registry = self.lock();
        let changes = if registry.closed {
            // Without its sender: it never waits.
            watch::channel(()).1
        } else {
            let new = || Readers { count: 0, changes: watch::channel(()).0 };
            let readers = registry.shards.entry(shard).or_insert_with(new);
            readers.count += 1;
            readers.changes.subscribe()
        };
        Waiter { shard, changes, waiters: self.clone() }
    }

    /// Wakes the readers of these shards. Call it after the shards have changed.
    pub fn wake(&self, shards: impl IntoIterator<Item = ShardId>) {
        let woken: Vec<watch::Sender<()>> = {
            let registry = self.lock();
            if registry.shards.is_empty() {
                return;
            }
            let readers = shards.into_iter().filter_map(|shard| registry.shards.get(&shard));
            readers.map(|it| it.changes.clone()).collect()
        };
        wake(&woken);
    }

    /// Wakes the readers of all shards.
    pub fn wake_all(&self) {
        let woken: Vec<_> = self.lock().shards.values().map(|it| it.changes.clone()).collect();
        wake(&woken);
    }

    /// Wakes all readers for the last time: nothing changes here any more.
    pub fn close(&self) {
        let ended = {
            let mut registry = self.lock();
            registry.closed = true;
            std::mem::take(&mut registry.shards)
        };
        drop(ended);
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().expect("no panic while locked")
    }
}

/// Never under the lock: a waker may hold the last reference to a reader's task, and then drops the reader.
fn wake(readers: &[watch::Sender<()>]) {
    for changes in readers {
        changes.send_replace(());
    }
}

/// A registered reader of one shard.
pub struct Waiter {
    shard: ShardId,
    changes: watch::Receiver<()>,
    waiters: Waiters,
}

impl Waiter {
    /// Marks all changes up to now as seen. Call it *before* you look at the shard.
    pub fn mark_seen(&mut self) {
        self.changes.borrow_and_update();
    }

    /// Waits for a change that is not marked as seen, and marks it.
    ///
    /// # Errors
    ///
    /// The replica has ended.
    pub async fn changed(&mut self) -> Result<(), watch::Closed> {
        self.changes.changed().await
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut registry = self.waiters.lock();
        if let Some(readers) = registry.shards.get_mut(&self.shard) {
            readers.count -= 1;
            if readers.count == 0 {
                registry.shards.remove(&self.shard);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;
    use std::task::{Context, Poll, Waker};
    use std::time::Duration;

    use braid_env::{task, time};
    use braid_stream::ids::StreamId;

    use super::*;

    const SHARD: ShardId = shard(0);

    const fn shard(index: u32) -> ShardId {
        ShardId { stream: StreamId(1), index }
    }

    /// Whether the reader would continue at once.
    fn is_woken(waiter: &mut Waiter) -> bool {
        pin!(waiter.changed()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn a_change_wakes_the_readers_of_its_shard_only() {
        let waiters = Waiters::default();
        let mut readers: Vec<Waiter> = [0, 1, 1, 2].map(|index| waiters.register(shard(index))).into();
        let mut woken = || readers.iter_mut().map(is_woken).collect::<Vec<_>>();
        assert_eq!(woken(), [false; 4]);
        waiters.wake([shard(1), shard(7)]);
        assert_eq!(woken(), [false, true, true, false]);
        assert_eq!(woken(), [false; 4], "a change wakes once");
        waiters.wake_all();
        assert_eq!(woken(), [true; 4]);
        drop(readers);
        assert!(waiters.lock().shards.is_empty(), "nothing is left of readers that have gone");
    }

    #[test]
    fn nobody_waits_for_a_replica_that_has_ended() {
        let waiters = Waiters::default();
        let mut before = waiters.register(SHARD);
        waiters.close();
        for waiter in [&mut before, &mut waiters.register(SHARD)] {
            let changed = pin!(waiter.changed()).poll(&mut Context::from_waker(Waker::noop()));
            assert!(matches!(changed, Poll::Ready(Err(_))));
        }
    }

    /// Runs a reader's steps and those of a change, interleaved in every possible way. Returns whether the reader always
    /// learned of the change: it saw it, or would not wait.
    fn never_misses(steps: [fn(&mut Waiter, bool, &mut bool); 2]) -> bool {
        // Before which of the reader's steps (2: after both) the state changes, and its readers are woken.
        let mut orders = (0..=2).flat_map(|changed| (changed..=2).map(move |woken| (changed, woken)));
        let learned = |(changed, woken)| {
            let waiters = Waiters::default();
            let mut reader = waiters.register(SHARD);
            let mut seen = false;
            for now in 0..=2 {
                if now == woken {
                    waiters.wake([SHARD]);
                }
                if let Some(step) = steps.get(now) {
                    step(&mut reader, now >= changed, &mut seen);
                }
            }
            seen || is_woken(&mut reader)
        };
        orders.all(learned)
    }

    #[test]
    fn a_reader_that_marks_before_it_looks_misses_nothing() {
        let mark = |reader: &mut Waiter, _: bool, _: &mut bool| reader.mark_seen();
        let look = |_: &mut Waiter, is_changed: bool, seen: &mut bool| *seen = is_changed;
        assert!(never_misses([mark, look]));
        assert!(!never_misses([look, mark]), "the other order is wrong, and this test shows it");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn readers_on_other_threads_see_the_last_change() {
        const CHANGES: usize = 20_000;
        let (waiters, state) = (Waiters::default(), Arc::new(AtomicUsize::new(0)));
        let readers = (0..3).map(|_| {
            let (mut waiter, state) = (waiters.register(SHARD), state.clone());
            task::spawn(async move {
                loop {
                    waiter.mark_seen();
                    if state.load(SeqCst) == CHANGES {
                        return;
                    }
                    waiter.changed().await.unwrap();
                }
            })
        });
        let readers: Vec<_> = readers.collect();
        for _ in 0..CHANGES {
            state.fetch_add(1, SeqCst);
            waiters.wake([SHARD]);
        }
        for reader in readers {
            time::timeout(Duration::from_secs(30), reader).await.expect("a reader sleeps through the end").unwrap();
        }
    }
}
