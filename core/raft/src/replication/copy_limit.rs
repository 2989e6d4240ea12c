//! Limits the bandwidth with which a node copies its logs to new replicas.
//!
//! Invariant: only learners of data groups wait. A voter that lags puts the quorum at risk, and every node routes by the catalog.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::NodeId;
use braid_stream::throttle::TokenBucket;
use openraft::async_runtime::watch::WatchReceiver;

use super::RaftHandle;

/// Shared by all replicas of a node.
pub struct CopyLimit {
    started: Instant,
    /// `None`: there is no limit.
    bucket: Option<Mutex<TokenBucket>>,
}

impl CopyLimit {
    /// 0 means no limit.
    pub fn new(bytes_per_s: u64) -> CopyLimit {
        let bucket = (bytes_per_s > 0).then(|| Mutex::new(TokenBucket::full(bytes_per_s, Duration::ZERO)));
        CopyLimit { started: Instant::now(), bucket }
    }

    /// Counts bytes that are sent at `now`. `None` if there is no limit.
    fn charge(&self, bytes: u64, now: Instant) -> Option<Charge<'_>> {
        let bucket = self.bucket.as_ref()?;
        let mut tokens = bucket.lock().expect("no panic while locked");
        tokens.take(now - self.started, bytes);
        let pause = tokens.wait(now - self.started, 0);
        Some(Charge { bucket, refundable_bytes: bytes, paused_until: (!pause.is_zero()).then(|| now + pause) })
    }
}

/// One request's share of the limit. It is refunded unless the learner responds: otherwise, retries to a dead learner
/// would starve the copy that replaces it.
pub struct Charge<'a> {
    bucket: &'a Mutex<TokenBucket>,
    refundable_bytes: u64,
    /// When the next request may follow, if it has to wait.
    pub paused_until: Option<Instant>,
}

impl Charge<'_> {
    /// Keeps the charge, because the learner has received the request.
    pub fn confirm(mut self) {
        self.refundable_bytes = 0;
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.bucket.lock().expect("no panic while locked").refund(self.refundable_bytes);
    }
}

type IsLearner = Box<dyn Fn(NodeId) -> bool + Send + Sync>;

/// One group's use of the limit. It is made before the group's Raft, and limits nothing until it [watches](Copies::watch) that.
pub struct Copies {
    limit: Arc<CopyLimit>,
    is_learner: OnceLock<IsLearner>,
}

impl Copies {
    pub fn new(limit: Arc<CopyLimit>) -> Copies {
        Copies { limit, is_learner: OnceLock::new() }
    }

    pub fn watch(&self, raft: &RaftHandle) {
        let metrics = raft.server_metrics();
        self.is_learner.get_or_init(|| {
            Box::new(move |node| metrics.borrow_watched().membership_config.voter_ids().all(|voter| voter != node))
        });
    }

    /// Counts entries for `target`, if the limit applies to it.
    pub fn charge(&self, target: NodeId, bytes: u64) -> Option<Charge<'_>> {
        (bytes > 0 && self.is_learner.get()?(target)).then(|| self.limit.charge(bytes, Instant::now())).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_share_the_limit_after_a_burst_of_one_second() {
        let limit = CopyLimit::new(1_000);
        let after = |ms| limit.started + Duration::from_millis(ms);
        assert_eq!(deliver(&limit, 1_000, after(0)), None);
        assert_eq!(deliver(&limit, 500, after(0)), Some(after(500)));
        assert_eq!(deliver(&limit, 500, after(100)), Some(after(1_000)));
        assert!(CopyLimit::new(0).charge(u64::MAX, after(0)).is_none());
    }

    #[test]
    fn requests_without_a_response_leave_the_limit_to_others() {
        let limit = CopyLimit::new(1_000);
        for _ in 0..10 {
            drop(limit.charge(5_000, limit.started));
        }
        assert_eq!(deliver(&limit, 1_500, limit.started), Some(limit.started + Duration::from_millis(500)));
    }

    fn deliver(limit: &CopyLimit, bytes: u64, now: Instant) -> Option<Instant> {
        let charge = limit.charge(bytes, now).unwrap();
        let paused_until = charge.paused_until;
        charge.confirm();
        paused_until
    }
}
