//! Garbage collection: gives up the objects whose records are trimmed, waits for their last readers, and deletes them.
//!
//! Invariant: it deletes only ids that the applied state has given up, which is final. So even a deposed leader does no harm.

use std::collections::BTreeSet;

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::tier::{Object, ObjectId, TierCommand, Watermarks};
use braid_stream::{Offset, StreamId};
use futures_util::{StreamExt, stream};

use super::leader::{Failure, TierLeader};
use super::{Folder, ObjectError};

/// Each object has a request of its own: S3's batch call has a limit, and fails for single keys.
const DELETES_AT_ONCE: usize = 16;
const DELETES_PER_COMMAND: usize = 1_000;

impl TierLeader {
    /// Intervals between two listings of the group's folder.
    pub const SWEEP_INTERVALS: u32 = 60;

    pub async fn collect(&self) -> Result<(), Failure> {
        for stream in self.tiered_streams() {
            if let Some((object, ends)) = self.newest_expired(stream).await? {
                self.propose(TierCommand::Expire { stream, object, ends }).await?;
            }
        }
        let deleted = self.delete_garbage().await;
        deleted.and(self.sweep().await)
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
            let has_trims = state.stored_shards_of(stream).any(|shard| shard.trimmed > Offset::ZERO);
            let count = tier.objects.iter().take_while(is_old).count().max((has_trims && !is_early).into());
            (None, tier.objects.iter().take(count).copied().collect())
        });
        while let Some(&object) = candidates.get(candidates.len() / 2) {
            let middle = candidates.len() / 2;
            match self.tiering.cache.index(&self.folder, object).await {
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
            self.folder.check_marker().await?;
            let deletes = stream::iter(ids.to_vec()).map(|id| async move { self.folder.delete(id).await.map(|()| id) });
            let outcomes: Vec<_> = deletes.buffered(DELETES_AT_ONCE).collect().await;
            reachable!(Mark::ObjectDeleted);
            self.propose(TierCommand::Forget(outcomes.iter().flatten().copied().collect())).await?;
            result = result.and(outcomes.into_iter().try_for_each(|outcome| outcome.map(drop)));
        }
        Ok(result?)
    }

    /// An abandoned upload may complete after its deletion.
    pub(super) fn sweep_soon(&self) {
        let soon = Instant::now() + 5 * self.tiering.interval;
        self.progress(|progress| progress.next_sweep = Some(progress.next_sweep.map_or(soon, |next| next.min(soon))));
    }

    async fn sweep(&self) -> Result<(), Failure> {
        match self.progress(|progress| progress.next_sweep) {
            None => self.sweep_soon(),
            Some(next) if Instant::now() < next => {}
            Some(_) => {
                let (applied, known) = self.group.state(|state| (state.applied(), Vec::from_iter(state.tier().ids())));
                let known = BTreeSet::from_iter(known);
                self.folder.delete_orphans(|id| Some(id.0) <= applied && !known.contains(&id)).await?;
                let next = Instant::now() + TierLeader::SWEEP_INTERVALS * self.tiering.interval;
                self.progress(|progress| progress.next_sweep = Some(next));
            }
        }
        Ok(())
    }
}

impl Folder {
    pub(crate) async fn delete_orphans(&self, is_orphan: impl Fn(ObjectId) -> bool) -> Result<(), ObjectError> {
        let mut page = self.list(ObjectId(0)).await?;
        while let Some(&last) = page.last().filter(|_| !planted(Bug::OrphansKept)) {
            page.retain(|id| is_orphan(*id));
            for id in page {
                reachable!(Mark::OrphanDeleted);
                self.delete(id).await?;
            }
            page = self.list(last).await?;
        }
        Ok(())
    }
}
