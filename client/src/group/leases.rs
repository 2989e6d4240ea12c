//! A member of a consumer group that hands its leases to the application, which reads and commits each shard by itself.
//!
//! ```text
//!  heartbeats ─▶ Leases::next ─▶ ShardLease ─┬─ commit: position and metadata, fenced by the epoch
//!                                            └─ ShardReader: ready (a watch of the tips), read (a fetch)
//! ```
//! Invariant: the application gets each epoch of a shard at most once. So a lease's position and metadata change only by its own
//! commits. `heartbeats.rs` keeps this rule.

mod heartbeats;
mod lease;
mod reader;
mod tips;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use braid_env::task::{self, JoinHandle};
use braid_env::watch;
use tokio::sync::Semaphore;

use super::member::Member;
use super::{GroupOptions, POLL_RECORDS};
use crate::admin::shards::ShardId;
use crate::error::{Error, ErrorKind};
use crate::stream::StreamHandle;
use heartbeats::Heartbeats;
pub use lease::ShardLease;
pub use reader::ShardReader;

/// A member's commits in progress: enough to share the cluster's fsyncs, and few of a node's request permits.
const COMMITS_MAX: usize = 64;

/// A member of a consumer group that reads nothing by itself. It yields a [`ShardLease`] for each shard that it is given.
///
/// Dropping it loses all its leases. Other members get the shards when its session ends, or at once with [`leave`](Leases::leave).
pub struct Leases {
    shared: Arc<Shared>,
    inbox: Arc<Mutex<Inbox>>,
    /// Changes when the inbox does, and closes when the heartbeats end.
    delivered: watch::Receiver<()>,
    heartbeats: JoinHandle<()>,
}

/// What the application has not taken yet.
#[derive(Default)]
struct Inbox {
    leases: BTreeMap<ShardId, ShardLease>,
    failure: Option<Error>,
}

/// What a member shares with its leases.
struct Shared {
    member: Arc<Member>,
    commits: Semaphore,
    /// Whether the member leaves. Every notification causes a heartbeat.
    leaving: watch::Sender<bool>,
}

impl StreamHandle {
    /// Joins a consumer group of this stream, and creates it if there is none. Unlike [`group`](StreamHandle::group), it leaves
    /// reading and committing to the application, as if [`GroupOptions::manual`] were set.
    ///
    /// Cancel-safe: if it is dropped, the member's session ends by itself.
    ///
    /// # Errors
    /// `InvalidArgument`: an option is out of bounds, or `max_poll_records`, `max_poll_interval` or `rebalance_events` was changed.
    /// Refused: no such stream, or the cluster's feature level is below 7.
    pub async fn leases(&self, group: &str, options: GroupOptions) -> Result<Leases, Error> {
        if options.max_poll_records != POLL_RECORDS {
            let message = "max_poll_records does not apply to leases: each read has its own limit in bytes";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        if options.max_poll_interval.is_some() || options.rebalance_events {
            let message =
                "max_poll_interval and rebalance_events do not apply to leases: each lease says when it is recalled";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        let member = Arc::new(Member::new(self.client.clone(), self.name(), group, options)?);
        let ((leaving, woken), (deliver, delivered)) = (watch::channel(false), watch::channel(()));
        let shared = Arc::new(Shared { member, commits: Semaphore::new(COMMITS_MAX), leaving });
        let inbox = Arc::<Mutex<Inbox>>::default();
        let heartbeats = Heartbeats::join(shared.clone(), inbox.clone(), deliver).await?;
        Ok(Leases { shared, inbox, delivered, heartbeats: task::spawn(heartbeats.run(woken)) })
    }
}

impl Leases {
    /// Waits for the next shard that this member is given. A shard whose lease was lost or dropped may come again, with a higher
    /// epoch. Cancel-safe.
    ///
    /// # Errors
    /// Final, and all leases are lost: a newer member has this one's name ([`MemberFenced`](crate::Reason::MemberFenced)), the
    /// stream was deleted, or access was revoked.
    pub async fn next(&mut self) -> Result<ShardLease, Error> {
        loop {
            if let Some(result) = self.take() {
                return result;
            }
            if self.delivered.changed().await.is_err() {
                return self
                    .take()
                    .unwrap_or_else(|| Err(Error::new(ErrorKind::Closed, "the member's heartbeats have ended")));
            }
        }
    }

    fn take(&self) -> Option<Result<ShardLease, Error>> {
        let mut inbox = self.inbox.lock().expect("no panic while locked");
        if let Some(error) = &inbox.failure {
            return Some(Err(error.clone()));
        }
        std::iter::from_fn(|| inbox.leases.pop_first()).map(|(_, lease)| lease).find(|lease| !lease.is_lost()).map(Ok)
    }

    /// Gives back all shards, so that other members continue at once. Cancel-safe: if it is dropped, the member's session ends by
    /// itself.
    pub async fn leave(mut self) {
        self.shared.leaving.send_replace(true);
        let _ = (&mut self.heartbeats).await; // if it has failed, the session ends by itself
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.heartbeats.abort();
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Member { stream, group, .. } = &*self.shared.member;
        f.debug_struct("Leases").field("stream", stream).field("group", group).finish_non_exhaustive()
    }
}
