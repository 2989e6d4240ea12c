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
use super::leader::{Failure, OBJECTS_PER_ROUND, TierLeader};

/// Objects of one stream that are verified at once, if `max_object_uploads` allows it.
const AT_ONCE: usize = 4;

impl TierLeader {
    pub async fn evict(&self) -> Result<(), Failure> {
        self.progress(|progress| progress.verified.retain(|_, (at, _)| at.elapsed() < self.tiering.interval / 6));
        let mut result = Ok(());
        for stream in self.tiered_streams() {
            let due = self.due_evictions(stream);
            if !due.is_empty() {
                self.folder.check_marker().await?;
            }
            for objects in due.chunks(AT_ONCE) {
                match self.evict_stream(stream, objects).await {
                    Ok(()) => {}
                    Err(error) if error.is::<ObjectError>() => return Err(error),
                    // The other streams may find a witness.
                    Err(error) => {
                        result = Err(error);
                        break;
                    }
                }
            }
        }
        result
    }

    fn due_evictions(&self, stream: StreamId) -> Vec<Object> {
        let Some(retention) = self.retention(stream) else { return Vec::new() };
        let until_ms = if self.is_short_of_space() { u64::MAX } else { self.now_ms.saturating_sub(retention.local_ms) };
        self.group.state(|state| {
            let oldest = state.tier().stream(stream).local_objects().iter().take(OBJECTS_PER_ROUND as usize);
            oldest.take_while(|object| object.last_ms <= until_ms).copied().collect()
        })
    }

    async fn evict_stream(&self, stream: StreamId, due: &[Object]) -> Result<(), Failure> {
        // All downloads end first: they hold permits, which the search for a witness may need.
        let verified = join_all(due.iter().map(|object| self.verify(object))).await;
        for (object, contents) in due.iter().zip(verified) {
            if let Err(error) = self.evict_object(stream, object, contents).await {
                if let Some(ObjectError::Lost { .. }) = error.downcast_ref() {
                    reachable!(Mark::ObjectReverted);
                    self.propose(TierCommand::Revert(stream)).await?;
                    self.progress(|progress| progress.backlogs.remove(&stream));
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
            self.find_witness(stream, object, &contents).await?;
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
