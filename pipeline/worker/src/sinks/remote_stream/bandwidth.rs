//! Paces what all shards of a delivery send from one worker.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Without a limit, a chunk is about one call.
const CHUNK_BYTES_MAX: u64 = 1 << 20;

pub struct Bandwidth {
    /// 0 means no limit.
    bytes_per_s: u64,
    /// When the link has carried all that was taken so far.
    free_at: Mutex<Instant>,
}

impl Bandwidth {
    pub fn new(bytes_per_s: u64) -> Bandwidth {
        Bandwidth { bytes_per_s, free_at: Mutex::new(Instant::now()) }
    }

    /// What to send at once: a quarter of a second's bytes, so that the link sees no long bursts.
    pub fn chunk_bytes(&self) -> u64 {
        if self.bytes_per_s == 0 { CHUNK_BYTES_MAX } else { CHUNK_BYTES_MAX.min(self.bytes_per_s / 4) }
    }

    /// Waits for these bytes' turn. An idle time earns no burst.
    pub async fn take(&self, bytes: u64) {
        if self.bytes_per_s == 0 {
            return;
        }
        let turn = {
            let mut free_at = self.free_at.lock().expect("no panic while locked");
            let turn = Instant::now().max(*free_at);
            *free_at = turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
            turn
        };
        sleep_until(turn).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shards_share_the_limit_and_save_nothing_up() {
        let bandwidth = Bandwidth::new(1_000);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let began = Instant::now();
        tokio::join!(bandwidth.take(2_000), bandwidth.take(1_000), bandwidth.take(500));
        assert_eq!(began.elapsed().as_secs(), 3);
    }
}
