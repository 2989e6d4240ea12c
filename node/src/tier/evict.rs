//! Lets uploaded records leave the log: after their local retention, or when a replica's disk runs short.
//!
//! Invariant: all of their object was verified a moment ago. Hours may have passed since its upload; if the bucket has lost it
//! meanwhile, the records are uploaded again.

use braid_probe::{Mark, reachable};
use braid_stream::StreamId;
use braid_stream::tier::{Object, TierCommand, Watermarks};
use futures_util::{StreamExt, stream};

use super::ObjectError;
use super::leader::{Failure, OBJECTS_PER_ROUND, TierLeader};

/// Objects of one stream that are verified at once, if `max_object_uploads` allows it.
const AT_ONCE: usize = 4;

impl TierLeader {
    pub async fn evict(&self) -> Result<(), Failure> {
        self.progress(|progress| progress.verified.retain(|_, at| at.elapsed() < self.tiering.interval / 6));
        for stream in self.tiered_streams() {
            let due = self.due_evictions(stream);
            if !due.is_empty() {
                self.folder.check_marker().await?;
                self.evict_stream(stream, due).await?;
            }
        }
        Ok(())
    }

    fn due_evictions(&self, stream: StreamId) -> Vec<Object> {
        let Some(retention) = self.retention(stream) else { return Vec::new() };
        let until_ms = if self.is_short_of_space() { u64::MAX } else { self.now_ms.saturating_sub(retention.local_ms) };
        self.group.state(|state| {
            let oldest = state.tier().stream(stream).local_objects().iter().take(OBJECTS_PER_ROUND as usize);
            oldest.take_while(|object| object.last_ms <= until_ms).copied().collect()
        })
    }

    async fn evict_stream(&self, stream: StreamId, due: Vec<Object>) -> Result<(), Failure> {
        let mut verified =
            stream::iter(due).map(|object| async move { (object.id, self.verify(&object).await) }).buffered(AT_ONCE);
        while let Some((object, ends)) = verified.next().await {
            if let Err(ObjectError::Lost { .. }) = ends {
                reachable!(Mark::ObjectReverted);
                self.propose(TierCommand::Revert(stream)).await?;
                self.progress(|progress| progress.backlogs.remove(&stream));
            }
            self.propose(TierCommand::Evict { stream, object, ends: ends? }).await?;
        }
        Ok(())
    }

    async fn verify(&self, object: &Object) -> Result<Watermarks, ObjectError> {
        if self.progress(|progress| progress.verified.remove(&object.id)).is_some() {
            return Ok(self.folder.index(object).await?.ends);
        }
        let _permit = self.tiering.transfers.acquire().await;
        Ok(self.folder.download(object).await?.0.ends)
    }
}
