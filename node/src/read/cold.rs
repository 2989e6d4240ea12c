//! Reads the records that are only in the object store.
//!
//! Invariant: a read waits for a download only so long. Then it returns the records that it has, or an error that clients retry.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_log::LogIndex;
use braid_probe::{Mark, reachable};
use braid_stream::{Position, ShardId};

use super::former::Located;
use super::{Extent, Gathered, GroupReader, ReadError};
use crate::index::IndexEntry;
use crate::tier::ObjectError;
use crate::tier::digest::{ERASED, is_zeroed};
use crate::tier::format::Span;
use crate::tier::lookup::{ColdShard, Lookup, Precision};

/// Less than a shard's home waits for a former one, and than a subscription may be silent.
const WAIT: Duration = Duration::from_secs(3);

impl GroupReader {
    /// Adds records until the page is full, or has reached the log.
    pub(super) async fn take_evicted(&self, extent: &Extent, gathered: &mut Gathered<'_>) -> Result<(), ReadError> {
        let (cold, end) = (self.cold(extent.shard.id)?, extent.evicted.min(extent.shard.next));
        while gathered.next < end && !gathered.full() {
            let deadline = if gathered.records.is_empty() { Instant::now() + WAIT } else { gathered.until };
            match within(deadline, self.take_block(&cold, extent, gathered)).await {
                Ok(Some(block)) if gathered.next == block.end => cold.read_ahead(block.end..end),
                Ok(_) => {}
                // The next read meets the error again.
                Err(_) if !gathered.records.is_empty() => gathered.full = true,
                Err(error) => return Err(error),
            }
            gathered.look_at_time();
        }
        Ok(())
    }

    /// Returns `None` if it has met an accepted loss instead.
    async fn take_block(
        &self,
        cold: &ColdShard,
        extent: &Extent,
        gathered: &mut Gathered<'_>,
    ) -> Result<Option<Span>, ReadError> {
        let (shard, next) = (extent.shard.id, gathered.next);
        let block = match cold.look_up(next).await? {
            Lookup::Found(Some(block)) if block.span().first <= next => block,
            Lookup::Found(_) => return Err(self.gap(extent, next)),
            Lookup::GivenUp { end } => {
                gathered.skip_to(end.min(extent.shard.next));
                return Ok(None);
            }
        };
        let object = block.object;
        let span = block.span();
        let frame = match cold.load(block).await {
            Err(error) if cold.is_given_up(&error) => {
                gathered.skip_to(span.end.min(extent.shard.next));
                return Ok(None);
            }
            frame => frame?,
        };
        reachable!(Mark::ObjectRead);
        let skipped = frame.spans.partition_point(|slice| slice.end <= next);
        for (slice, bytes) in frame.spans[skipped..].iter().zip(&frame.slices[skipped..]) {
            if gathered.full() || slice.first >= extent.shard.next {
                break;
            }
            let (first, count, time_ms) = (slice.first, (slice.end.0 - slice.first.0) as u32, slice.first_ms);
            let entry = IndexEntry { shard, first, count, time_ms, log_index: LogIndex(0), pos: 0, content: None };
            match gathered.take_slice(extent, &entry, bytes, |sealed| self.open(shard, sealed)) {
                // Every replica would read the same object, so this one is not to blame.
                Err(ReadError::Damaged { .. }) => {
                    let corruption = if is_zeroed(bytes) { ERASED } else { "its records can't be decoded" };
                    let error = cold.folder.found_corrupt(&object, corruption);
                    if !cold.is_given_up(&error) {
                        return Err(error.into());
                    }
                    gathered.skip_to(slice.end);
                }
                taken => taken?,
            }
        }
        Ok(Some(span))
    }

    /// This group's first slice of the shard with a record at or after `position`, in an object or in the log.
    pub(super) async fn locate_here(
        &self,
        shard: ShardId,
        position: Position,
        precision: Precision,
    ) -> Result<Option<Located>, ReadError> {
        // The index before the state: an eviction in between must not hide a record from both.
        let local = match position {
            Position::Offset(offset) => self.index.scan(self.group.id(), shard, offset, 1)?.pop(),
            Position::Time(ms) => self.index.seek_time(self.group.id(), shard, ms)?,
        };
        let mut cold = None;
        if self.group.state(|state| state.may_have_evicted(shard, position)) {
            let lookup = async { Ok(self.cold(shard)?.locate(position, precision).await?) };
            cold = within(Instant::now() + WAIT, Box::pin(lookup)).await?;
        }
        let found = cold.map(|span| (span.first, span.first_ms)).or(local.map(|entry| (entry.first, entry.time_ms)));
        Ok(found.map(|(first, time_ms)| Located { first, time_ms }))
    }

    /// Looks for this group's first record of the shard since a time, and notes a failure as a read does.
    pub async fn try_time(&self, shard: ShardId, ms: u64) -> Result<(), ReadError> {
        let found = self.locate_here(shard, Position::Time(ms), Precision::Slice).await;
        found.map(drop).inspect_err(|error| self.unreadable.note(self.group.id(), shard, Position::Time(ms), error))
    }

    /// Like [`GroupReader::locate_here`] for many shards, cheaply, and perhaps some seconds too early. `None` also where a lookup fails or is late.
    pub(super) async fn estimate_here(&self, positions: &[(ShardId, Position)]) -> Vec<Option<Located>> {
        let (deadline, mut failed, mut found) = (Instant::now() + WAIT, BTreeSet::new(), vec![None; positions.len()]);
        for (nth, &(shard, position)) in positions.iter().enumerate() {
            if nth % 256 == 255 {
                task::yield_now().await;
            }
            if !failed.contains(&shard.stream) {
                match within(deadline, self.locate_here(shard, position, Precision::Step)).await {
                    Ok(located) => found[nth] = located,
                    Err(_) => drop(failed.insert(shard.stream)),
                }
            }
        }
        found
    }

    fn cold(&self, shard: ShardId) -> Result<ColdShard, ObjectError> {
        let tiering = self.tiering.clone().ok_or_else(ObjectError::not_configured)?;
        let losses = self.group.state(|state| state.tier().losses(shard.stream));
        Ok(ColdShard {
            folder: tiering.folder(&self.catalog, self.group.id()).accepting(losses),
            tiering,
            group: self.group.clone(),
            shard,
        })
    }
}

async fn within<T>(deadline: Instant, read: impl Future<Output = Result<T, ReadError>>) -> Result<T, ReadError> {
    time::timeout_at(deadline, read)
        .await
        .map_err(|_| ObjectError::Unavailable("a download is still in progress".into()))?
}
