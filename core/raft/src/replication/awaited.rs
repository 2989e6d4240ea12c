//! The log indexes for which readers wait on a group's followers.
//!
//! A leader saves requests by delaying entries (`spare.rs`) and commit indexes (`commit_lag.rs`). It delays neither while a
//! reader waits for them.
//!
//! Invariant: a follower without readers gets no more requests than it otherwise would.

use std::collections::BTreeMap;
use std::sync::Mutex;

use braid_env::watch;
use braid_log::LogIndex;
use braid_stream::ids::NodeId;

/// The highest awaited index of each follower.
#[derive(Default)]
pub struct Awaited(Mutex<BTreeMap<NodeId, watch::Sender<LogIndex>>>);

impl Awaited {
    /// Notes that a reader waits until `follower` has applied `index`, which is committed.
    pub fn raise(&self, follower: NodeId, index: LogIndex) {
        self.sender(follower).send_if_modified(|awaited| {
            let is_higher = index > *awaited;
            *awaited = index.max(*awaited);
            is_higher
        });
    }

    /// The follower's index, and a wake-up whenever it rises.
    pub fn subscribe(&self, follower: NodeId) -> watch::Receiver<LogIndex> {
        self.sender(follower).subscribe()
    }

    fn sender(&self, follower: NodeId) -> watch::Sender<LogIndex> {
        let mut senders = self.0.lock().expect("no panic while locked");
        senders.entry(follower).or_insert_with(|| watch::channel(LogIndex(0)).0).clone()
    }
}
