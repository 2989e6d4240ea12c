//! One budget for the records that a worker has read and not yet written, however many shards it holds.
//!
//! A shard reserves before it reads. While one waits, the others write their batches early. A resource whose destination
//! is slow may hold the whole budget, so each resource also has a small guaranteed share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use braid_stream::limits::MIB;
use tokio::sync::{Mutex, Notify, Semaphore};

pub const READ_BYTES: u64 = MIB;
/// Buffers get a fifth of the memory. Transforms and sinks need up to three more, and the program itself the rest.
const MEMORY_PER_BUFFERED_BYTE: u64 = 5;
/// Of one resource. Each reserves more than it may get, so a thousand at once would cause needless early writes.
const READS_MAX: usize = 8;
const PRESSURE_INTERVAL: Duration = Duration::from_millis(20);

pub struct Buffers {
    limit: u64,
    used: AtomicU64,
    shares: AtomicU64,
    reservations: AtomicU64,
    pressure: Notify,
}

/// One resource's use of the buffers.
pub struct Share {
    buffers: Arc<Buffers>,
    used: AtomicU64,
    /// First come, first served, so that a large reservation is not overtaken for ever.
    queue: Mutex<()>,
    pub reads: Semaphore,
}

/// Released when it is dropped.
pub struct Reservation<'a> {
    share: &'a Share,
    bytes: u64,
}

impl Buffers {
    pub fn new(memory_bytes: u64) -> Buffers {
        let limit = memory_bytes / MEMORY_PER_BUFFERED_BYTE;
        Buffers { limit, used: 0.into(), shares: 0.into(), reservations: 0.into(), pressure: Notify::new() }
    }

    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub fn share(self: &Arc<Self>) -> Share {
        self.shares.fetch_add(1, Relaxed);
        Share { buffers: self.clone(), used: 0.into(), queue: Mutex::new(()), reads: Semaphore::new(READS_MAX) }
    }
}

impl Share {
    pub fn empty(&self) -> Reservation<'_> {
        self.buffers.reservations.fetch_add(1, Relaxed);
        Reservation { share: self, bytes: 0 }
    }

    /// Cancel-safe.
    pub async fn reserve(&self, bytes: u64) -> Reservation<'_> {
        let _turn = self.queue.lock().await;
        while !self.has_room(bytes) {
            self.buffers.pressure.notify_waiters();
            braid_env::time::sleep(PRESSURE_INTERVAL).await;
        }
        let mut reservation = self.empty();
        reservation.resize(bytes);
        reservation
    }

    fn has_room(&self, bytes: u64) -> bool {
        let Buffers { limit, shares, .. } = &*self.buffers;
        // A worker with more memory may have cut a batch that is larger than this one's whole budget.
        self.buffers.used() + bytes.min(limit / 2) <= *limit
            || self.used.load(Relaxed) + bytes <= READ_BYTES.max(limit / 4 / shares.load(Relaxed))
    }
}

impl Reservation<'_> {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Accounts for memory that is in use already, so it does not wait.
    pub fn resize(&mut self, bytes: u64) {
        for used in [&self.share.used, &self.share.buffers.used] {
            used.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        }
        self.bytes = bytes;
    }

    /// Waits until another shard needs this memory. Small holders are spared: together they have a quarter of the budget.
    pub async fn wanted(&self) {
        let buffers = &self.share.buffers;
        loop {
            buffers.pressure.notified().await;
            if self.bytes > buffers.limit / 4 / buffers.reservations.load(Relaxed) {
                return;
            }
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.resize(0);
        self.share.buffers.reservations.fetch_sub(1, Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.buffers.shares.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_full_budget_asks_large_holders_to_write_and_starves_no_other_resource() {
        let buffers = Arc::new(Buffers::new(1_000 * MIB * MEMORY_PER_BUFFERED_BYTE));
        let (slow, other) = (buffers.share(), buffers.share());
        let (small, large) = (slow.reserve(10 * MIB).await, slow.reserve(990 * MIB).await);
        let (mut small_wanted, mut large_wanted) = (Box::pin(small.wanted()), Box::pin(large.wanted()));
        assert_eq!(((&mut small_wanted).now_or_never(), (&mut large_wanted).now_or_never()), (None, None));

        assert!(slow.reserve(100 * MIB).now_or_never().is_none());
        assert_eq!((small_wanted.now_or_never(), large_wanted.now_or_never()), (None, Some(())));
        assert!(other.reserve(100 * MIB).now_or_never().is_some());

        drop(large);
        assert!(slow.reserve(5_000 * MIB).now_or_never().is_some(), "a batch that a larger worker has cut");
        assert_eq!(buffers.used(), 10 * MIB);
    }
}
