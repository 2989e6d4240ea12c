//! Decides how many bytes of one stream's backlog are in transfers at a time. Pure.
//!
//! The transfers share a link. Too few leave it idle, and too many all reach their timeout. So the window begins small, and follows
//! the time that transfers take.

use std::time::Duration;

/// At a round trip of 100 ms, so many carry over 200 MB/s.
const TRANSFERS_MAX: u64 = 32;

/// A response beyond the client's HTTP/2 window of 1 MiB takes further round trips, and holds its memory all that time.
const TRANSFER_BYTES_MAX: u64 = 960 << 10;

const BYTES_MIN: u64 = 64 << 10;

/// The window grows while transfers take less than the first value, and halves if they take more than the second.
const TRANSFER_TIME: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3));

/// After that growth, a transfer still takes less than half of its timeout.
const GROWTH: u64 = 4;

pub struct Window {
    bytes: u64,
    /// The size of the largest recent response. A response has at least one slice, whatever its request allows.
    response_bytes: u64,
}

impl Window {
    pub fn new(bytes: u64) -> Window {
        Window { bytes, response_bytes: 0 }
    }

    /// What a transfer asks for.
    pub fn transfer_bytes(&self) -> u64 {
        self.bytes.min(TRANSFER_BYTES_MAX)
    }

    /// What a transfer that asks for `bytes` is likely to get.
    pub fn expected(&self, bytes: u64) -> u64 {
        bytes.max(self.response_bytes)
    }

    pub fn transfers(&self) -> usize {
        (self.bytes / self.expected(self.transfer_bytes())).max(1) as usize
    }

    pub fn note_response(&mut self, bytes: u64) {
        self.response_bytes = bytes.max(self.response_bytes - self.response_bytes / 8);
    }

    /// Whether a transfer that takes this long leaves room for more.
    pub fn is_quick(took: Duration) -> bool {
        took < TRANSFER_TIME.0
    }

    /// Notes how long a transfer took that began with `in_flight` bytes on the link, its own included.
    ///
    /// A small response is quick on any link, so only one that `is_full` grows the window.
    pub fn note_time(&mut self, in_flight: u64, took: Duration, is_full: bool) {
        if is_full && Window::is_quick(took) {
            self.bytes = self.bytes.max(GROWTH * in_flight).min(TRANSFERS_MAX * TRANSFER_BYTES_MAX);
        } else if took > TRANSFER_TIME.1 {
            self.bytes = self.bytes.min(in_flight / 2).max(BYTES_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Fills the window and empties it again. Returns how long that takes.
    fn round(window: &mut Window, bytes_per_s: u64, slice_bytes: u64) -> Duration {
        let response = window.transfer_bytes().max(slice_bytes);
        let in_flight = window.transfers() as u64 * response;
        let took = Duration::from_millis(80 + in_flight * 1_000 / bytes_per_s);
        window.note_response(response);
        window.note_time(in_flight, took, true);
        took
    }

    #[test]
    fn no_link_that_carries_the_first_transfer_reaches_the_timeout() {
        for bytes_per_s in [60_000, 300_000, 600_000, 1_000_000, 2_500_000, 10_000_000, 1_000_000_000] {
            let mut window = Window::new(512 << 10);
            for _ in 0..20 {
                assert!(round(&mut window, bytes_per_s, 0) < TIMEOUT, "at {bytes_per_s} bytes/s");
            }
        }
    }

    #[test]
    fn a_quick_poll_beside_slow_transfers_leaves_the_window_alone() {
        let mut window = Window::new(2 << 20);
        window.note_time(2 << 20, Duration::from_millis(100), false);
        assert_eq!(window.transfers(), 2);
    }

    #[test]
    fn a_fast_link_gets_all_transfers_after_three_rounds() {
        let mut window = Window::new(512 << 10);
        for _ in 0..3 {
            round(&mut window, 200_000_000, 0);
        }
        assert_eq!((window.transfers(), window.transfer_bytes()), (32, TRANSFER_BYTES_MAX));
    }

    #[test]
    fn large_slices_count_with_their_size_until_they_end() {
        let mut window = Window::new(512 << 10);
        for _ in 0..5 {
            round(&mut window, 1_000_000_000, 10 << 20);
        }
        assert_eq!((window.transfers(), window.expected(window.transfer_bytes())), (3, 10 << 20));
        for _ in 0..20 {
            round(&mut window, 1_000_000_000, 0);
        }
        assert_eq!(window.transfers(), 32);
    }
}
