//! Lets uploaded records leave the log: after their local retention, or when a replica's disk runs short.
//!
//! Invariant: all of their object was verified a moment ago, and a second replica [vouches](super::vouch) for it. Hours may have
//! passed since its upload; if the bucket has lost it meanwhile, the records are uploaded again.

use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::StreamId;
use braid_stream::tier::{Object, TierCommand, Watermarks};
use futures_util::future::join_all;

use super::ObjectError;
use super::digest::Contents;
use super::leader::{Failure, TierLeader};
use crate::reconcile::Reconcile;

/// Objects of one stream that are verified before the first of them is evicted. A higher `max_object_uploads` raises it.
const BATCH_MIN: usize = 4;

/// The controller that evicts the records of one group.
struct Evictor<'a>(&'a TierLeader);

/// What decides which of a stream's objects are evicted now.
struct Snapshot {
    stream: StreamId,
    /// The oldest objects whose records are still in the log, in order.
    local: Vec<Object>,
    local_retention_ms: u64,
    now_ms: u64,
    is_short_of_space: bool,
}

impl Reconcile for Evictor<'_> {
    type Subject = StreamId;
    type Snapshot = Snapshot;
    type Plan = Vec<Object>;
    type Error = Failure;

    async fn snapshot(&self, stream: StreamId) -> Result<Option<Snapshot>, Failure> {
        let leader = self.0;
        let Some(retention) = leader.retention(stream) else { return Ok(None) };
        let objects_max = leader.tiering.objects_per_round() as usize;
        let local = leader
            .group
            .state(|state| state.tier().stream(stream).local_objects().iter().take(objects_max).copied().collect());
        let is_short_of_space = leader.is_short_of_space();
        Ok(Some(Snapshot {
            stream,
            local,
            local_retention_ms: retention.local_ms,
            now_ms: leader.now_ms,
            is_short_of_space,
        }))
    }

    fn plan(snapshot: &Snapshot) -> Vec<Object> {
        let until_ms = snapshot.now_ms.saturating_sub(snapshot.local_retention_ms);
        let is_due = |object: &&Object| snapshot.is_short_of_space || object.last_ms <= until_ms;
        snapshot.local.iter().take_while(is_due).copied().collect()
    }

    async fn act(&self, snapshot: Snapshot, due: Vec<Object>) -> Result<(), Failure> {
        if !due.is_empty() {
            self.0.check_claim().await?;
        }
        for objects in due.chunks(BATCH_MIN.max(self.0.tiering.transfers_max)) {
            self.0.evict_stream(snapshot.stream, objects).await?;
        }
        Ok(())
    }
}

impl TierLeader {
    /// One round of evictions.
    pub async fn evict(&self) -> Result<(), Failure> {
        self.progress(|progress| progress.verified.retain(|_, (at, _)| at.elapsed() < self.tiering.interval / 6));
        if self.is_disabled() {
            return self.revert_all().await;
        }
        let mut result = Ok(());
        for stream in self.tiered_streams() {
            match Evictor(self).reconcile(stream).await {
                Ok(_) => {}
                Err(error) if self.is_outage(&error).await => return Err(error),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Gives up the objects whose records are still in the log.
    async fn revert_all(&self) -> Result<(), Failure> {
        for stream in self.tiered_streams() {
            if self.group.state(|state| !state.tier().stream(stream).local_objects().is_empty()) {
                self.revert(stream).await?;
            }
        }
        Ok(())
    }

    async fn revert(&self, stream: StreamId) -> Result<(), Failure> {
        self.propose(TierCommand::Revert(stream)).await?;
        self.progress(|progress| progress.backlogs.remove(&stream));
        Ok(())
    }

    async fn evict_stream(&self, stream: StreamId, due: &[Object]) -> Result<(), Failure> {
        // All downloads end first: they hold permits, which the search for a witness may need.
        let verified = join_all(due.iter().map(|object| self.verify(object))).await;
        for (object, contents) in due.iter().zip(verified) {
            if let Err(error) = self.evict_object(stream, object, contents).await {
                if let Some(ObjectError::Lost { .. }) = error.downcast_ref() {
                    reachable!(Mark::ObjectReverted);
                    self.revert(stream).await?;
                }
                return Err(error);
            }
        }
        Ok(())
    }

    async fn evict_object(
        &self,
        stream: StreamId,
        object: &Object,
        contents: Result<Contents, ObjectError>,
    ) -> Result<(), Failure> {
        let contents = contents?;
        if !planted(Bug::EvictedUnverified) {
            self.find_witnesses(stream, object, &contents).await?;
        }
        self.propose(TierCommand::Evict { stream, object: object.id, ends: contents.ends }).await.map(drop)
    }

    async fn verify(&self, object: &Object) -> Result<Contents, ObjectError> {
        if let Some((_, digest)) = self.progress(|progress| progress.verified.remove(&object.id)) {
            return Ok(Contents { digest, ends: self.folder.index(object).await?.ends });
        }
        let _permit = self.tiering.transfers.acquire().await;
        self.folder.contents(object, Watermarks::default()).await
    }
}
