//! Waits for servers that are still starting.

use std::time::{Duration, Instant};

use braid_jepsen::cluster::BOUND;

/// Panics if no attempt succeeds within [`BOUND`].
pub async fn retry<T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(
    what: &str,
    attempt: impl Fn() -> F,
) -> T {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => assert!(began.elapsed() < BOUND, "can't {what}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
