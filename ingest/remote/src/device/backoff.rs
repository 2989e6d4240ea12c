//! Pauses between retries. They are random, because a whole fleet loses its gateway at once.

use std::time::Duration;

use braid_env::backoff;

const DELAYS: backoff::Backoff = backoff::Backoff::new(Duration::from_millis(200), Duration::from_secs(30));

#[derive(Default)]
pub struct Backoff {
    pub failures: u32,
}

impl Backoff {
    pub async fn pause(&mut self) {
        self.failures += 1;
        tokio::time::sleep(DELAYS.delay(self.failures)).await;
    }
}
