//! Decides which commit index a data group's leader sends to a follower with its entries.
//!
//! Only readers wait for a follower to apply (`awaited.rs`). If it learns the commit index less often, it wakes its state machine
//! once for many entries.
//!
//! Invariant: an older index is sent only with an entry that is not committed yet. That entry's commit causes another request, so the
//! follower always gets the newest index in the end.
//!
//! Pure: the caller passes in the time.

use std::time::Duration;

use braid_env::time::Instant;

/// How long a follower's commit index may lag.
pub(super) const COMMIT_DELAY: Duration = Duration::from_millis(25);

/// Larger entries are better applied at once, while they are in the CPU's cache.
const SMALL_BYTES: usize = 128 << 10;

/// The commit index of the last request to one follower, and until when it may be repeated.
#[derive(Default)]
pub(super) struct CommitLag<I>(Option<(I, Instant)>);

impl<I: Copy + PartialOrd> CommitLag<I> {
    /// The index for a request whose entries end at `last` and have `bytes`, which is 0 without entries.
    pub fn index_to_send(&mut self, committed: I, last: I, bytes: usize, now: Instant) -> I {
        let may_lag = last > committed && (1..SMALL_BYTES).contains(&bytes);
        self.0.take_if(|(_, until)| !may_lag || *until <= now);
        self.0.get_or_insert((committed, now + COMMIT_DELAY)).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is sent once 5 is committed, this long after a request that said 1.
    fn second(last: u64, bytes: usize, after: Duration) -> u64 {
        let (mut lag, now) = (CommitLag::default(), Instant::now());
        assert_eq!(lag.index_to_send(1, 2, 100, now), 1);
        lag.index_to_send(5, last, bytes, now + after)
    }

    #[test]
    fn only_small_uncommitted_entries_repeat_the_index_and_not_for_long() {
        assert_eq!(second(6, 100, COMMIT_DELAY / 2), 1);
        assert_eq!(second(6, 100, COMMIT_DELAY), 5);
        assert_eq!(second(6, SMALL_BYTES, Duration::ZERO), 5);
        assert_eq!(second(6, 0, Duration::ZERO), 5);
        assert_eq!(second(5, 100, Duration::ZERO), 5);
    }
}
