//! Pauses between retries. They are random, because a whole fleet loses its gateway at once.

use std::time::Duration;

const FIRST_MS: u64 = 200;
const LONGEST_MS: u64 = 30_000;

#[derive(Default)]
pub struct Backoff {
    pub failures: u32,
}

impl Backoff {
    pub async fn pause(&mut self) {
        let half_ms = (FIRST_MS << self.failures.min(16)).min(LONGEST_MS) / 2;
        self.failures += 1;
        tokio::time::sleep(Duration::from_millis(half_ms + braid_env::random::below(half_ms))).await;
    }
}
