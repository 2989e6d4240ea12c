//! How long the client waits before a retry.

use std::time::Duration;

use braid_env::backoff::Backoff;

/// The first wait is about one round trip between zones, so that a leader change costs little. An election takes a second
/// or two, so a higher cap would only prolong an outage.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(1_000));

/// The wait before retry number `attempt` (from 1), on top of the time that the node asked for.
pub(crate) fn wait(attempt: u32, retry_after: Duration, below: &mut dyn FnMut(u64) -> u64) -> Duration {
    BACKOFF.delay_after(attempt, retry_after, below)
}
