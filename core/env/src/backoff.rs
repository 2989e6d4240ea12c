//! How long to wait before a retry: exponential backoff with jitter.
//!
//! Invariant: a retry never comes earlier than the server asked for. The jitter keeps callers that failed together from
//! returning together.

use std::time::Duration;

use crate::random;

/// A wait that doubles with each failure, from `first` to `cap`.
#[derive(Copy, Clone, Debug)]
pub struct Backoff {
    first: Duration,
    cap: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, cap: Duration) -> Backoff {
        Backoff { first, cap }
    }

    /// The wait after this many failures in a row (from 1), without jitter.
    pub fn ceiling(self, failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(self.cap)
    }

    /// Between half of the ceiling and all of it.
    pub fn delay(self, failures: u32) -> Duration {
        self.delay_after(failures, Duration::ZERO, &mut random::below)
    }

    /// The same, on top of the wait that a server has asked for. `below(n)` draws uniformly from `0..n`.
    pub fn delay_after(self, failures: u32, retry_after: Duration, below: &mut dyn FnMut(u64) -> u64) -> Duration {
        let ceiling = self.ceiling(failures);
        // If a server asks for a long wait, the jitter grows with it. Otherwise all callers would still return together.
        let spread_us = u64::try_from(ceiling.max(retry_after / 4).as_micros()).unwrap_or(u64::MAX);
        // Keep at least half of the backoff: full jitter can draw zero again and again.
        retry_after + ceiling / 2 + Duration::from_micros(below(spread_us / 2 + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grows_to_the_cap_and_respects_the_server() {
        let ms = Duration::from_millis;
        let backoff = Backoff::new(ms(10), ms(1_000));
        let (mut least, mut most) = (|_| 0, |n: u64| n - 1);
        for (failures, ceiling_ms) in [(0, 10), (1, 10), (2, 20), (7, 640), (8, 1_000), (u32::MAX, 1_000)] {
            assert_eq!(backoff.delay_after(failures, Duration::ZERO, &mut most), ms(ceiling_ms));
            assert_eq!(backoff.delay_after(failures, Duration::ZERO, &mut least), ms(ceiling_ms / 2));
        }
        assert_eq!(backoff.delay_after(1, ms(800), &mut least), ms(805));
        assert_eq!(backoff.delay_after(1, ms(800), &mut most), ms(905));
    }
}
