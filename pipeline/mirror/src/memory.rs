//! Bounds the memory of the transfers from other clusters.
//!
//! A transfer holds its reservation while it waits for the response. So each mirror or source gets an equal share, and one whose
//! cluster is silent can't keep the others waiting.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// A transfer holds its records as a response, as slices, and as a request.
const COPIES: u64 = 3;

const BYTES_MIN: u64 = 2 << 20;

/// A semaphore gives out at most 2^32 permits at once.
const BYTES_MAX: u64 = 1 << 40;

/// The memory of all transfers in a process.
pub struct TransferMemory(Arc<Pool>);

/// The part of the [`TransferMemory`] that one mirror or source may use. It shrinks while there are others.
pub struct MemoryShare {
    pool: Arc<Pool>,
    /// As large as the pool. With N shares, a reservation counts N times here.
    weighted: Semaphore,
}

struct Pool {
    free: Semaphore,
    kibibytes: u64,
}

impl TransferMemory {
    pub fn new(bytes: u64) -> TransferMemory {
        let kibibytes = bytes.clamp(BYTES_MIN, BYTES_MAX) >> 10;
        TransferMemory(Arc::new(Pool { free: Semaphore::new(kibibytes as usize), kibibytes }))
    }

    pub fn share(&self) -> MemoryShare {
        MemoryShare { pool: self.0.clone(), weighted: Semaphore::new(self.0.kibibytes as usize) }
    }
}

impl MemoryShare {
    /// Waits for room for a response with this many bytes. One that exceeds the share waits until it is the share's only one.
    pub async fn reserve(&self, bytes: u64) -> impl Send + use<'_> {
        let shares = (Arc::strong_count(&self.pool) as u64 - 1).max(1);
        let kibibytes = (COPIES * bytes) >> 10;
        let permits = |kibibytes: u64| kibibytes.min(self.pool.kibibytes) as u32;
        let own = self.weighted.acquire_many(permits(shares * kibibytes)).await;
        let shared = self.pool.free.acquire_many(permits(kibibytes)).await;
        [own, shared].map(|permit| permit.expect("they are never closed"))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Reserves for responses of 1 MiB until one would wait.
    fn fill(share: &MemoryShare) -> Vec<impl Send + use<'_>> {
        std::iter::from_fn(|| share.reserve(1 << 20).now_or_never()).collect()
    }

    #[test]
    fn a_stalled_mirror_leaves_the_others_their_shares() {
        let memory = TransferMemory::new(36 << 20);
        let first = memory.share();
        assert_eq!(fill(&first).len(), 12);
        let others = [memory.share(), memory.share()];
        let stalled = fill(&first);
        assert_eq!([stalled.len(), fill(&others[0]).len()], [4, 4]);
    }

    #[test]
    fn a_response_beyond_the_share_goes_alone() {
        let memory = TransferMemory::new(36 << 20);
        let shares = [memory.share(), memory.share()];
        let large = shares[0].reserve(10 << 20).now_or_never();
        assert!(large.is_some());
        assert_eq!([fill(&shares[0]).len(), fill(&shares[1]).len()], [0, 2]);
    }
}
