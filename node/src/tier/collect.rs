//! Garbage collection: gives up the objects whose records are trimmed, waits for their last readers, and deletes them.
//!
//! Invariant: it deletes only ids that the applied state has given up, which is final. So even a deposed leader does no harm.

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::StreamId;
use braid_stream::tier::{Object, ObjectId, TierCommand, Watermarks};
use futures_util::{StreamExt, stream};

use super::ObjectError;
use super::leader::{Failure, TierLeader};

/// Each object has a request of its own: S3's batch call has a limit, and fails for single keys.
const DELETES_AT_ONCE: usize = 16;
const DELETES_PER_COMMAND: usize = 1_000;

impl TierLeader {
    pub async fn collect(&self) -> Result<(), Failure> {
        let mut expired = Ok(());
        for stream in self.tiered_streams() {
            match self.expire(stream).await {
                Ok(()) => {}
                Err(error) if self.is_outage(&error).await => return Err(error),
                Err(error) => expired = Err(error),
            }
        }
        let unfolded = self.unfold_released().await;
        let deleted = self.delete_garbage().await;
        expired.and(unfolded).and(deleted).and(self.sweep().await)
    }

    async fn expire(&self, stream: StreamId) -> Result<(), Failure> {
        if let Some((object, ends)) = self.newest_expired(stream).await? {
            self.propose(TierCommand::Expire { stream, object, ends }).await?;
        }
        self.unfold_oldest(stream).await
    }

    /// Bisects the objects that are old enough. Their times prove nothing: a shard's home decides what is trimmed.
    async fn newest_expired(&self, stream: StreamId) -> Result<Option<(ObjectId, Watermarks)>, ObjectError> {
        let until_ms = self.retention(stream).map_or(0, |retention| self.now_ms.saturating_sub(retention.total_ms));
        let is_early = planted(Bug::ObjectDeletedEarly);
        let (mut expired, mut candidates) = self.group.state(|state| {
            let tier = state.tier().stream(stream);
            if state.has_trimmed(stream, &tier.uploaded) {
                return (tier.objects.last().map(|last| (last.id, tier.uploaded.clone())), Vec::new());
            }
            let is_old = |object: &&Object| until_ms > if is_early { object.first_ms } else { object.last_ms };
            // The oldest may have been trimmed under a shorter retention.
            let count = tier.objects.iter().take_while(is_old).count().max(usize::from(!is_early));
            (None, tier.objects.iter().take(count).copied().collect())
        });
        let folder = self.stream_folder(stream);
        while let Some(&object) = candidates.get(candidates.len() / 2) {
            let middle = candidates.len() / 2;
            match self.tiering.cache.index(&folder, object).await {
                Ok(index) if is_early || self.group.state(|state| state.has_trimmed(stream, &index.ends)) => {
                    expired = Some((object.id, index.ends.clone()));
                    candidates.drain(..=middle);
                }
                Ok(_) => candidates.truncate(middle),
                // It goes with a later one.
                Err(ObjectError::Lost { .. }) => drop(candidates.drain(..=middle)),
                Err(error) => return Err(error),
            }
        }
        Ok(expired)
    }

    async fn delete_garbage(&self) -> Result<(), Failure> {
        let garbage = self.group.state(|state| state.tier().garbage.clone());
        let due: Vec<ObjectId> = self.progress(|progress| {
            let since = |id| progress.garbage_since.get(id).copied().unwrap_or_else(Instant::now);
            progress.garbage_since = garbage.iter().map(|id| (*id, since(id))).collect();
            garbage.iter().copied().filter(|id| progress.garbage_since[id].elapsed() >= self.tiering.interval).collect()
        });
        let mut result = Ok(());
        for ids in due.chunks(DELETES_PER_COMMAND) {
            // In the wrong bucket, every deletion would succeed.
            self.check_claim().await?;
            let deletes = stream::iter(ids.to_vec()).map(|id| async move { self.folder.delete(id).await.map(|()| id) });
            let outcomes: Vec<_> = deletes.buffered(DELETES_AT_ONCE).collect().await;
            reachable!(Mark::ObjectDeleted);
            self.propose(TierCommand::Forget(outcomes.iter().flatten().copied().collect())).await?;
            result = result.and(outcomes.into_iter().try_for_each(|outcome| outcome.map(drop)));
        }
        Ok(result?)
    }
}
