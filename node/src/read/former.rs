//! Reads the sealed extents of a shard that has moved (`braid_stream::extent`): the home's side, and a former home's.
//!
//! Invariant: readers talk only to the home, so their limits, positions and subscriptions are in one place. A former home serves
//! exactly the offsets that it is asked for, or fails.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use braid_stream::Level;
use braid_stream::extent::SealedExtent;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::iterator::Position;
use braid_stream::mirror::calls::MirroredSlice;
use braid_stream::slice::EncodedRecords;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use serde::{Deserialize, Serialize};

use super::{Budget, Extent, Gathered, GroupReader, Lookahead, ReadError, cost};
use crate::memory::Part;
use crate::tier::lookup::Precision;

/// The most that one request returns, but for a larger record. All such requests between two nodes share a connection.
const PAGE_BYTES: u64 = 2 << 20;

/// Sends a request to the leader of a former home.
pub type AskFormer =
    Arc<dyn Fn(GroupId, FormerRequest) -> BoxFuture<'static, Result<FormerReply, ReadError>> + Send + Sync>;

/// What a shard's home asks a former one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FormerRequest {
    /// The first slice at or after each position.
    Locate(Vec<(ShardId, Position)>),
    Read {
        shard: ShardId,
        from: Offset,
        end: Offset,
        records: usize,
        bytes: u64,
        time: Duration,
    },
    /// Like `Locate`, but for evicted records perhaps some seconds too early, or not at all. From feature level 12 on.
    Estimate(Vec<(ShardId, Position)>),
    /// Like `Read`, for [whole slices](Budget::whole_slices). From feature level 22 on.
    ReadSlices {
        shard: ShardId,
        from: Offset,
        end: Offset,
        bytes: u64,
        time: Duration,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FormerReply {
    Located(Vec<Option<Located>>),
    /// Runs of encoded records, each with its arrival time.
    Read(Vec<(u64, Vec<u8>)>),
    /// The records up to this offset are lost, and that is accepted. From feature level 17 on.
    GivenUp(Offset),
    Slices(Vec<MirroredSlice>),
}

/// A slice's first offset and arrival time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Located {
    pub first: Offset,
    pub time_ms: u64,
}

/// A lookup that the record index can't answer.
pub struct DistantLookup {
    /// A former home, or this group for its objects.
    group: GroupId,
    shard: ShardId,
    position: Position,
    /// The extent that has the answer.
    offsets: Range<Offset>,
}

impl DistantLookup {
    /// `None` if the group has found a record of a later extent. A trim up to it would remove the extents in between.
    fn check(&self, found: Located) -> Option<Located> {
        let first = found.first.max(self.offsets.start);
        self.offsets.contains(&first).then_some(Located { first, ..found })
    }
}

impl Extent {
    /// The sealed extent that has the first record at or after `position`, unless this group's log has it.
    pub fn sealed_at(&self, position: Position) -> Option<SealedExtent> {
        self.sealed.get(self.sealed.partition_point(|extent| !extent.reaches(position))).copied()
    }

    /// The offsets of the extent, sealed or not, that has the first record at or after `position`.
    ///
    /// A group knows its records of the shard, but not which extent each is in. So what it finds must be held to these.
    pub fn offsets_at(&self, position: Position) -> Range<Offset> {
        let (earlier, rest) = self.sealed.split_at(self.sealed.partition_point(|extent| !extent.reaches(position)));
        let start = earlier.last().map_or(self.shard.trimmed, |extent| extent.end);
        start..rest.first().map_or(self.shard.next, |extent| extent.end)
    }
}

impl GroupReader {
    /// This group's shards whose oldest records are not in its log.
    pub fn with_distant_records(&self) -> Vec<Extent> {
        self.group.state(|group| {
            let evicted = group.tier().streams.keys().flat_map(|stream| group.shards_of(*stream));
            let evicted = evicted
                .filter(|shard| group.first_local(shard) > shard.trimmed && group.sealed_extents(shard.id).is_empty());
            group.moved_in().map(|(shard, _)| shard).chain(evicted).map(|shard| Extent::new(group, shard)).collect()
        })
    }

    /// `None` if the record index can find the position.
    pub fn distant_lookup(&self, extent: &Extent, position: Position) -> Option<DistantLookup> {
        let shard = extent.shard.id;
        let own = || self.group.state(|group| group.may_have_evicted(shard, position).then_some(group.id()));
        let group = extent.sealed_at(position).map(|sealed| sealed.group).or_else(own)?;
        Some(DistantLookup { group, shard, position, offsets: extent.offsets_at(position) })
    }

    /// Looks positions up with one request for each group, perhaps some seconds too early. Leaves out those that fail.
    pub async fn estimate_all(&self, wanted: Vec<DistantLookup>) -> Vec<(ShardId, Located)> {
        let is_known = self.group.state(|group| group.level() >= Level::TIERS);
        let request = if is_known { FormerRequest::Estimate } else { FormerRequest::Locate };
        let mut by_group = BTreeMap::<GroupId, Vec<_>>::new();
        for lookup in wanted {
            by_group.entry(lookup.group).or_default().push(lookup);
        }
        let asked = by_group.into_iter().map(|(group, lookups)| async move {
            let positions = lookups.iter().map(|lookup| (lookup.shard, lookup.position)).collect();
            let found = self.ask_positions(group, lookups.len(), request(positions)).await.unwrap_or_default();
            lookups.into_iter().zip(found).filter_map(|(lookup, found)| Some((lookup.shard, lookup.check(found?)?)))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    pub(super) async fn locate(
        &self,
        group: GroupId,
        shard: ShardId,
        position: Position,
    ) -> Result<Option<Located>, ReadError> {
        Ok(self.ask_positions(group, 1, FormerRequest::Locate(vec![(shard, position)])).await?[0])
    }

    async fn ask_positions(
        &self,
        group: GroupId,
        count: usize,
        request: FormerRequest,
    ) -> Result<Vec<Option<Located>>, ReadError> {
        match (self.ask_former)(group, request).await? {
            FormerReply::Located(found) if found.len() == count => Ok(found),
            _ => Err(unreadable(group)),
        }
    }

    /// Adds records until the page is full, or has reached this group's log. A border does not cut a page short.
    pub(super) async fn take_sealed(&self, extent: &Extent, gathered: &mut Gathered<'_>) -> Result<(), ReadError> {
        while !gathered.full()
            && let Some(sealed) = extent.sealed_at(Position::Offset(gathered.next))
        {
            reachable!(Mark::SealedExtentRead);
            let taken = self.take_page(extent, sealed, gathered).await;
            gathered.look_at_time();
            // The next read meets the error again, and this one's records are not lost to it.
            gathered.full |= taken.is_err() && !gathered.records.is_empty();
            if !gathered.full {
                taken?;
            }
        }
        Ok(())
    }

    async fn take_page(
        &self,
        extent: &Extent,
        sealed: SealedExtent,
        gathered: &mut Gathered<'_>,
    ) -> Result<(), ReadError> {
        let shard = extent.shard.id;
        let from = gathered.next;
        let bytes = gathered.budget.bytes.saturating_sub(gathered.records.cost());
        let time = gathered.until - Instant::now();
        let request = if gathered.budget.whole_slices {
            FormerRequest::ReadSlices { shard, from, end: sealed.end, bytes, time }
        } else {
            FormerRequest::Read { shard, from, end: sealed.end, records: gathered.missing(), bytes, time }
        };
        let runs = match (self.ask_former)(sealed.group, request).await? {
            FormerReply::Read(runs) if !runs.is_empty() => runs,
            FormerReply::Slices(slices) if !slices.is_empty() => {
                for MirroredSlice { arrival_ms, numbered, plain_bytes, records, .. } in slices {
                    let records = EncodedRecords::parse_received(records, plain_bytes);
                    gathered.take_whole(
                        extent,
                        arrival_ms,
                        records.map_err(|_| unreadable(sealed.group))?,
                        numbered,
                    )?;
                }
                return Ok(());
            }
            FormerReply::GivenUp(end) if gathered.next < end && end <= sealed.end => {
                gathered.skip_to(end);
                return Ok(());
            }
            _ => return Err(unreadable(sealed.group)),
        };
        for (time_ms, encoded) in runs {
            let encoded = EncodedRecords::parse(encoded.into()).map_err(|_| unreadable(sealed.group))?;
            let total = gathered.records.cost() + cost(encoded.count() as usize, encoded.size());
            if !gathered.records.is_empty() && total > gathered.budget.bytes || !gathered.held.grow_to(total) {
                return Err(ReadError::NoRoom);
            }
            let first = extent.shard.sequence_number(gathered.next, time_ms);
            gathered.next = gathered.next.advance(encoded.count().into());
            gathered.records.push_encoded(first, time_ms, encoded);
        }
        Ok(())
    }

    /// As the confirmed leader of a former home: serves the home's request.
    pub async fn serve_home(&self, request: &FormerRequest, memory: &Part) -> Result<FormerReply, ReadError> {
        match *request {
            FormerRequest::Locate(ref positions) => {
                let found =
                    positions.iter().map(|&(shard, position)| self.locate_here(shard, position, Precision::Slice));
                try_join_all(found).await.map(FormerReply::Located)
            }
            FormerRequest::Estimate(ref positions) => Ok(FormerReply::Located(self.estimate_here(positions).await)),
            FormerRequest::Read { shard, from, end, records, bytes, time } => {
                let budget = Budget { time, ..Budget::of(records, bytes.min(PAGE_BYTES), memory) };
                self.read_stored(shard, from..end, budget).await
            }
            FormerRequest::ReadSlices { shard, from, end, bytes, time } => {
                let budget = Budget { time, ..Budget::whole_slices(bytes.min(PAGE_BYTES), memory) };
                self.read_stored(shard, from..end, budget).await
            }
        }
    }

    async fn read_stored(
        &self,
        shard: ShardId,
        offsets: Range<Offset>,
        budget: Budget<'_>,
    ) -> Result<FormerReply, ReadError> {
        let extent = || self.stored_extent(shard, offsets.start, offsets.end);
        let chunk = self.read_with(extent, offsets.start, budget, &mut Lookahead::default()).await?;
        Ok(match chunk.gap {
            Some(gap) => FormerReply::GivenUp(gap.end),
            None if budget.whole_slices => FormerReply::Slices(chunk.records.to_slices()),
            None => FormerReply::Read(chunk.records.runs().iter().map(|run| (run.arrival_ms, run.encode())).collect()),
        })
    }

    /// The shard as if it ended at `end`. Fails if retention has passed `from`: the home then knows where to continue.
    fn stored_extent(&self, id: ShardId, from: Offset, end: Offset) -> Result<Extent, ReadError> {
        let (stored, evicted) = self.group.state(|group| (group.stored_shard(id).cloned(), group.tier().evicted(id)));
        let mut shard = stored
            .filter(|shard| shard.trimmed <= from && end <= shard.next)
            .ok_or_else(|| trimmed(self.group.id()))?;
        shard.next = end;
        Ok(Extent { shard, sealed: Vec::new(), evicted })
    }
}

/// A former home lacks a record that was readable when it was asked.
pub(super) fn trimmed(group: GroupId) -> ReadError {
    ReadError::Former { group, why: "it no longer has the position that was asked for".into(), is_corrupt: false }
}

fn unreadable(group: GroupId) -> ReadError {
    ReadError::Former { group, why: "its response can't be decoded".into(), is_corrupt: false }
}
