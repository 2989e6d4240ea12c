//! Where a read begins: converts the requested position to an offset.
//!
//! Invariant: the offset is readable, or it is the shard's end. A position is looked up once, when the iterator is
//! created, so that an iterator by time keeps its place.

use braid_probe::{Bug, planted};
use braid_stream::ids::{Offset, ShardId};
use braid_stream::iterator::{IteratorKind, Position};
use braid_stream::sequence::SequenceNumber;

use super::former::{Located, trimmed};
use super::{GroupReader, ReadError};
use crate::tier::ObjectError;
use crate::tier::lookup::Precision;

impl GroupReader {
    /// The offset at which an iterator of this `kind` begins now.
    pub async fn position(&self, shard: ShardId, kind: IteratorKind) -> Result<Offset, ReadError> {
        let extent = self.extent(shard)?;
        let it = &extent.shard;
        let offset = match kind {
            IteratorKind::TrimHorizon => it.trimmed,
            IteratorKind::Latest if planted(Bug::LatestInsideSlice) => {
                let last = self.index.seek(self.group.id(), shard, it.next)?.filter(|entry| entry.count > 1);
                last.map_or(it.next, |entry| entry.first.advance(1))
            }
            IteratorKind::Latest => it.next,
            IteratorKind::AtSequence(number) => it.place(&number)?,
            IteratorKind::AfterSequence(number) if planted(Bug::AfterLastIsAt) && !number.is_beginning() => {
                it.after(&number)?.min(it.last().expect("the number is one of its own"))
            }
            IteratorKind::AfterSequence(number) => it.after(&number)?,
            // If no record is that young, begin with the next one to arrive. A time in the future acts as LATEST, as in
            // Kinesis.
            IteratorKind::AtTimestamp(ms) => {
                let ms = if planted(Bug::TimestampSkipsEqual) { ms.saturating_add(1) } else { ms };
                let position = Position::Time(ms);
                let first = if let Some(sealed) = extent.sealed_at(position) {
                    self.locate(sealed.group, shard, position).await?.ok_or_else(|| trimmed(sealed.group))?.first
                } else {
                    self.locate_here(shard, position, Precision::Slice).await?.map_or(it.next, |found| found.first)
                };
                let offsets = extent.offsets_at(position);
                first.max(offsets.start).min(offsets.end)
            }
        };
        Ok(extent.readable(offset))
    }

    /// The sequence number of the record before `next`, after which a reader continues; `None` if there never was a
    /// record.
    pub async fn number_before(&self, shard: ShardId, next: Offset) -> Result<Option<SequenceNumber>, ReadError> {
        let Some(last) = next.previous() else { return Ok(None) };
        let extent = self.extent(shard)?;
        let position = Position::Offset(last);
        let time_of = |found: Option<Located>| found.filter(|slice| slice.first <= last).map(|slice| slice.time_ms);
        // If the record before `next` is unreadable, that must not stop a reader that does not need it.
        let time_ms = match extent.sealed_at(position) {
            _ if last < extent.shard.trimmed => None,
            Some(sealed) if sealed.end == next => Some(sealed.last_time_ms),
            Some(sealed) => match self.locate(sealed.group, shard, position).await {
                Err(ReadError::Former { is_corrupt: true, .. }) => None,
                found => time_of(found?),
            },
            // A reader at the tip does not depend on the object store.
            None if next == extent.shard.next => Some(extent.shard.last_time_ms),
            None => match self.locate_here(shard, position, Precision::Slice).await {
                Err(ReadError::Object(error))
                    if next >= extent.evicted || matches!(error, ObjectError::Lost { .. }) =>
                {
                    None
                }
                found => time_of(found?),
            },
        };
        // A trimmed record's time is lost. The offset inside its sequence number is not, and only that matters here.
        Ok(Some(extent.shard.sequence_number(last, time_ms.unwrap_or(0))))
    }
}
