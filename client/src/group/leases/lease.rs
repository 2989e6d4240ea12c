//! One shard's lease, and the commits under it.
//!
//! Invariant: while the lease is held, its position and metadata are what the cluster has stored. So a commit whose outcome stays
//! unknown ends the lease.

use std::fmt;
use std::sync::{Arc, Mutex};

use braid_env::watch;
use braid_proto::v1;
use braid_stream::SequenceNumber;
use bytes::Bytes;

use super::Shared;
use super::reader::ShardReader;
use super::tips::Tips;
use crate::admin::shards::ShardId;
use crate::caller::{Reason, Repeat};
use crate::consumer::{Cursor, Origin, Position};
use crate::error::Error;
use crate::group::Lease;

/// The exclusive right to commit a shard's position in a consumer group. Dropping it gives the shard back.
pub struct ShardLease {
    shared: Arc<Shared>,
    tips: Arc<Tips>,
    shard: ShardId,
    epoch: u64,
    status: watch::Sender<Status>,
    committed: Mutex<(Position, Bytes)>,
    origin: Option<Origin>,
    /// The number of the last commit. Locked while one is in progress.
    number: tokio::sync::Mutex<u64>,
}

/// A lease's stages, in order.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Status {
    Held,
    Recalled,
    /// The shard's last commit is in progress. A heartbeat may miss the lease because that commit has succeeded, so only the
    /// commit ends the lease.
    Finishing,
    Lost,
}

impl Status {
    /// Returns whether the status has changed.
    pub fn advance(&mut self, to: Status) -> bool {
        std::mem::replace(self, to.max(*self)) < to
    }
}

/// Ends a lease when dropped.
struct ReleaseGuard<'a>(&'a ShardLease);

impl ShardLease {
    pub(super) fn new(
        shared: Arc<Shared>,
        tips: Arc<Tips>,
        lease: &Lease,
        metadata: &[u8],
        status: watch::Sender<Status>,
        origin: Option<Origin>,
    ) -> ShardLease {
        let committed = Mutex::new((lease.position, Bytes::copy_from_slice(metadata)));
        ShardLease { shared, tips, shard: lease.shard, epoch: lease.epoch, status, committed, origin, number: 0.into() }
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// A fencing token: higher than that of every earlier lease of the shard in this group.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Where processing continues, as of the last commit.
    pub fn position(&self) -> Position {
        self.committed.lock().expect("no panic while locked").0
    }

    /// The metadata of the last commit, by this holder or an earlier one. Empty if there was none.
    pub fn metadata(&self) -> Bytes {
        self.committed.lock().expect("no panic while locked").1.clone()
    }

    /// A reader of the shard. It keeps working after the lease has ended.
    pub fn reader(&self, from: Position) -> ShardReader {
        let origin = if from == self.position() { self.origin.clone() } else { None };
        ShardReader::new(self.tips.clone(), self.shard, Cursor::with_origin(from, origin))
    }

    /// Stores the position and `metadata` (at most 8 KiB) atomically, if the lease is still held. `after` is the last processed
    /// record; `None` keeps the position. `finished` says that the closed shard is processed to its end: the lease ends, and the
    /// shard's children are leased.
    ///
    /// Not cancel-safe: if it is dropped, the lease is lost, and the commit may be stored all the same.
    ///
    /// # Errors
    /// After any error the lease is lost; the next holder sees whether the commit was stored.
    /// [`LeaseLost`](crate::Reason::LeaseLost): the lease had ended. `InvalidArgument`: the metadata is too long, or `after` is in
    /// another shard or before the position.
    pub async fn commit(&self, after: Option<SequenceNumber>, finished: bool, metadata: Bytes) -> Result<(), Error> {
        let mut number = self.number.lock().await;
        *number += 1;
        let guard = ReleaseGuard(self);
        self.status.send_if_modified(|status| finished && status.advance(Status::Finishing));
        let member = &self.shared.member;
        let request = v1::CommitLeaseRequest {
            stream_name: member.stream.to_string(),
            group_name: member.group.clone(),
            member: member.options.member.clone(),
            shard_id: self.shard.to_string(),
            epoch: self.epoch,
            commit_number: *number,
            sequence_number: after.map(|after| after.to_string()).unwrap_or_default(),
            finished,
            metadata: metadata.clone(),
        };
        let was_lost = self.is_lost();
        tokio::select! {
            biased;
            () = self.lost() => {
                let error = Error::refused(Reason::LeaseLost, format!("the lease of {} is lost", self.shard));
                return Err(error.of_shard(self.shard).not_done(was_lost));
            }
            sent = self.send(request) => sent?,
        }
        let position = after.map_or(self.position(), Position::AfterSequence);
        *self.committed.lock().expect("no panic while locked") = (position, metadata);
        if !finished {
            std::mem::forget(guard);
        }
        Ok(())
    }

    async fn send(&self, request: v1::CommitLeaseRequest) -> Result<(), Error> {
        let caller = self.shared.member.client.caller.bounded().routed_to(self.shared.member.home());
        let _permit = self.shared.commits.acquire().await.expect("never closed");
        let call = caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.commit_lease(request).await });
        call.await.map(drop).map_err(|error| error.of_shard(self.shard))
    }

    /// Waits until the cluster wants the shard for another member, or the lease is lost. Commit and drop the lease within 30 s.
    /// Cancel-safe.
    pub async fn recalled(&self) {
        self.wait_for(|status| matches!(status, Status::Recalled | Status::Lost)).await;
    }

    /// Waits until the lease is known to have ended. Another member may have the shard earlier: only a commit proves that the lease
    /// is held. Cancel-safe.
    pub async fn lost(&self) {
        self.wait_for(|status| *status == Status::Lost).await;
    }

    async fn wait_for(&self, reached: fn(&Status) -> bool) {
        let _ = self.status.subscribe().wait_for(reached).await; // this lease keeps the channel open
    }

    pub(super) fn is_lost(&self) -> bool {
        *self.status.borrow() == Status::Lost
    }

    fn release(&self) {
        if self.status.send_if_modified(|status| status.advance(Status::Lost)) {
            self.shared.leaving.send_modify(|_| ());
        }
    }
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl Drop for ShardLease {
    fn drop(&mut self) {
        self.release();
    }
}

impl fmt::Debug for ShardLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardLease").field("shard", &self.shard).field("epoch", &self.epoch).finish_non_exhaustive()
    }
}
