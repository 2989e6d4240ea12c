//! A connection's rates. Nothing is dropped: the gateway stops reading, and TCP slows the sender down.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::Config;

/// A connection may send this much of its rate at once.
const BURST: Duration = Duration::from_secs(1);

/// The generic cell rate algorithm.
pub struct Quota {
    /// When all that was charged would have been sent at the allowed rates.
    paid_until: Instant,
}

impl Quota {
    pub fn new() -> Quota {
        Quota { paid_until: Instant::now() }
    }

    pub fn charge(&mut self, config: &Config, bytes: usize) {
        let second = Duration::from_secs(1);
        let cost = (second / config.publishes_per_s).max(second * bytes as u32 / config.bytes_per_s);
        self.paid_until = self.paid_until.max(Instant::now()) + cost;
    }

    /// `None` if the connection may go on now.
    pub fn paused_until(&self) -> Option<Instant> {
        (self.paid_until > Instant::now() + BURST).then(|| self.paid_until - BURST)
    }

    pub async fn wait(&self) {
        if let Some(until) = self.paused_until() {
            tokio::time::sleep_until(until).await;
        }
    }
}
