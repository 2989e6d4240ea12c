//! Finds a shard's evicted records. The group's state and its manifests have the objects' times. For an offset, this bisects the
//! objects' indexes.
//!
//! Invariant: a lost object fails only the lookups whose record it may have, and none of those skips it unless its loss is accepted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use braid_env::task;
use braid_probe::{Mark, reachable};
use braid_stream::tier::loss::LossKind;
use braid_stream::tier::manifest::{Listing, Manifest, Rows};
use braid_stream::tier::{Object, ObjectId};
use braid_stream::{GroupId, Offset, Position, ShardId};

use super::format::{ObjectIndex, Span, Spans};
use super::leader::Tiering;
use super::search::{Miss, Search, Step, step_to_time};
use super::{Folder, ObjectError};
use crate::replication::GroupHandle;

const READ_AHEAD_BLOCKS: usize = 4;

/// About 4 MB.
const HINTS_MAX: usize = 65_536;

/// Says that a shard's records from an offset on are in no earlier object. So a reader that continues needs no search.
#[derive(Default)]
pub(super) struct Hints(Mutex<Generations>);

/// The current hints, and those that are dropped next.
type Generations = [BTreeMap<(GroupId, ShardId, Offset), ObjectId>; 2];

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Precision {
    Slice,
    /// Up to a step of the timeline too early. It downloads no block.
    Step,
}

/// A block in its object.
#[derive(Clone)]
pub struct BlockRef {
    pub object: Object,
    index: Arc<ObjectIndex>,
    nth: usize,
}

impl BlockRef {
    pub fn span(&self) -> Span {
        self.index.blocks[self.nth]
    }
}

/// The result of a lookup by offset.
pub enum Lookup {
    /// The first block with a record at or after the offset, if there is one.
    Found(Option<BlockRef>),
    /// The records from the offset up to this one are lost, and that is accepted.
    GivenUp { end: Offset },
}

/// The first readable block at or after a position.
struct Found {
    block: Option<BlockRef>,
    /// Whether an accepted loss lies between the position and the block.
    follows_loss: bool,
}

/// One shard's evicted records in one group.
#[derive(Clone)]
pub struct ColdShard {
    pub tiering: Arc<Tiering>,
    pub folder: Folder,
    pub group: GroupHandle,
    pub shard: ShardId,
}

impl ColdShard {
    /// The first slice or step with a record at or after `position`.
    ///
    /// Nobody knows the times of lost records. So a time among them leads to the first: a reader is told of them all, and retention
    /// removes none early. That result may begin in an earlier extent of a shard that has moved.
    pub async fn locate(&self, position: Position, precision: Precision) -> Result<Option<Span>, ObjectError> {
        let found = match position {
            Position::Offset(offset) => self.find_offset(offset).await?,
            Position::Time(ms) => self.find_time(ms).await?,
        };
        if let Position::Time(ms) = position
            && found.follows_loss
            && found.block.as_ref().is_none_or(|block| ms <= block.span().first_ms)
            && let Some(gap) = self.gap_before(found.block.as_ref(), ms).await?
        {
            return Ok(Some(gap));
        }
        let Some(block) = found.block else { return Ok(None) };
        let span = block.span();
        let is_first = match position {
            Position::Offset(offset) => offset <= span.first,
            Position::Time(ms) => ms <= span.first_ms,
        };
        let nth = match precision {
            _ if is_first => return Ok(Some(span)),
            Precision::Step if span.last_ms < span.first_ms + self.tiering.step_ms() => return Ok(Some(span)),
            Precision::Step => block.index.blocks.len(),
            Precision::Slice => block.nth,
        };
        let frame = match self.load(BlockRef { nth, ..block }).await {
            Err(error) if self.is_given_up(&error) => return Ok(Some(span)),
            frame => frame?,
        };
        let finer = Span::find(&frame.spans, span.shard, position).map(|nth| frame.spans[nth]);
        Ok(finer.filter(|finer| finer.end <= span.end).or(Some(span)))
    }

    pub async fn load(&self, BlockRef { object, index, nth }: BlockRef) -> Result<Arc<Spans>, ObjectError> {
        self.tiering.cache.frame(&self.folder, (object, index, nth), false).await
    }

    /// Whether readers skip a block that has this error.
    pub fn is_given_up(&self, error: &ObjectError) -> bool {
        let ObjectError::Lost { object, .. } = error else { return false };
        self.folder.accepted.kind_of(object.id).is_some()
    }

    /// Starts to download the first blocks of these records.
    pub fn read_ahead(&self, mut offsets: Range<Offset>) {
        let cold = self.clone();
        task::spawn(async move {
            for _ in 0..READ_AHEAD_BLOCKS {
                if offsets.is_empty() {
                    return;
                }
                let Ok(Found { block: Some(block), .. }) = cold.find_offset(offsets.start).await else { return };
                offsets.start = block.span().end;
                drop(cold.tiering.cache.frame(&cold.folder, (block.object, block.index, block.nth), true));
            }
        });
    }

    async fn find_offset(&self, start: Offset) -> Result<Found, ObjectError> {
        let mut offset = start;
        loop {
            match self.look_up(offset).await? {
                Lookup::Found(block) => return Ok(Found { block, follows_loss: offset > start }),
                Lookup::GivenUp { end } => offset = end,
            }
        }
    }

    /// The offsets between the block and the readable record before it. Without a block, they end where the evicted ones end.
    ///
    /// They are given up, or in another group's extent: only the shard's home can tell. They get the time `ms`.
    async fn gap_before(&self, block: Option<&BlockRef>, ms: u64) -> Result<Option<Span>, ObjectError> {
        let (trimmed, evicted) = self.group.state(|state| {
            let trimmed = state.stored_shard(self.shard).map_or(Offset::ZERO, |shard| shard.trimmed);
            (trimmed, state.tier().evicted(self.shard))
        });
        let end = block.map_or(evicted, |block| block.span().first);
        let mut candidates = trimmed.0..end.0;
        // If a loss that is not accepted borders on the gap, nobody knows where the gap begins.
        let mut record_before = Ok(());
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            match self.find_offset(Offset(middle)).await {
                Ok(found) if found.block.as_ref().is_none_or(|next| next.span().first >= end) => {
                    candidates.end = middle
                }
                earlier @ (Ok(_) | Err(ObjectError::Lost { .. })) => {
                    record_before = earlier.map(drop);
                    candidates.start = middle + 1;
                }
                Err(error) => return Err(error),
            }
        }
        record_before?;
        let first = Offset(candidates.start);
        Ok((first < end).then_some(Span { shard: self.shard.index, first, end, first_ms: ms, last_ms: ms }))
    }

    pub async fn look_up(&self, offset: Offset) -> Result<Lookup, ObjectError> {
        // The first offset after the candidates.
        let mut end = self.group.state(|state| state.tier().evicted(self.shard));
        if offset >= end {
            return Ok(Lookup::Found(None));
        }
        let mut search = Search::new(self.hint(offset), self.folder.accepted.clone());
        let mut found = None;
        while let Some(step) = self.with_rows(|rows| search.next_step(rows)) {
            let object = match step {
                Step::Compare(object) => object,
                Step::Open(manifest) => {
                    match self.listing(manifest).await {
                        Ok(listing) => search.note_listing(&manifest, listing),
                        Err(error) => search.note_failure(manifest.last, error)?,
                    }
                    continue;
                }
            };
            let index = match self.index(object).await {
                Ok(index) => index,
                Err(error) => {
                    search.note_failure(object.id, error)?;
                    continue;
                }
            };
            if index.ends.of(self.shard.index) <= offset {
                search.continue_after(object.id);
                continue;
            }
            search.continue_before(object.id);
            let block = self.block_in(object, &index, Position::Offset(offset));
            end = block.as_ref().map_or(index.ends.of(self.shard.index), |block| block.span().first);
            found = block.or(found);
            if end <= offset {
                return Ok(Lookup::Found(found));
            }
        }
        Ok(match search.finish()? {
            Miss::Absent => Lookup::Found(found),
            Miss::GivenUp => Lookup::GivenUp { end },
        })
    }

    async fn find_time(&self, ms: u64) -> Result<Found, ObjectError> {
        let (object, mut follows_loss) = self.first_object_since(ms).await?;
        let Some(mut object) = object else { return Ok(Found { block: None, follows_loss }) };
        let mut index = self.index(object).await?;
        // In a mirror, a shard that lags has earlier records in the following objects, too. Otherwise the first of them has the block.
        loop {
            if let Some(block) = self.block_in(object, &index, Position::Time(ms)) {
                return Ok(Found { block: Some(block), follows_loss });
            }
            let found = self.find_offset(index.ends.of(self.shard.index)).await?;
            follows_loss |= found.follows_loss;
            let Some(block) = found.block else { return Ok(Found { block: None, follows_loss }) };
            object = block.object;
            index = block.index;
        }
    }

    /// The first object with a record that arrived at `ms` or later, and that is not wholly given up. Also whether an earlier
    /// one is.
    async fn first_object_since(&self, ms: u64) -> Result<(Option<Object>, bool), ObjectError> {
        let accepted = &self.folder.accepted;
        let mut candidates = ObjectId(0)..ObjectId(u64::MAX);
        let mut step = self.with_rows(|rows| step_to_time(rows, ms));
        loop {
            let has_skipped = candidates.start > ObjectId(0);
            let skipped = match step {
                None => return Ok((None, has_skipped)),
                Some(Step::Open(manifest)) if accepted.covers(&manifest) => manifest.last,
                Some(Step::Open(manifest)) => {
                    step = step_to_time(self.listing(manifest).await?.rows().within(&candidates), ms);
                    continue;
                }
                Some(Step::Compare(object)) if accepted.kind_of(object.id) == Some(LossKind::Whole) => object.id,
                Some(Step::Compare(object)) => return Ok((Some(object), has_skipped)),
            };
            candidates.start = accepted.containing(skipped).map_or(skipped, |loss| loss.last).next();
            step = self.with_rows(|rows| step_to_time(rows.within(&candidates), ms));
        }
    }

    fn with_rows<T>(&self, look: impl FnOnce(Rows<'_>) -> T) -> T {
        self.group.state(|state| look(state.tier().evicted_rows(self.shard.stream)))
    }

    async fn listing(&self, manifest: Manifest) -> Result<Arc<Listing>, ObjectError> {
        reachable!(Mark::ManifestSearched);
        self.tiering.cache.listing(&self.folder, manifest).await
    }

    fn block_in(&self, object: Object, index: &Arc<ObjectIndex>, position: Position) -> Option<BlockRef> {
        Span::find(&index.blocks, self.shard.index, position).map(|nth| BlockRef { object, index: index.clone(), nth })
    }

    async fn index(&self, object: Object) -> Result<Arc<ObjectIndex>, ObjectError> {
        let index = self.tiering.cache.index(&self.folder, object).await?;
        let first =
            self.block_in(object, &index, Position::Offset(Offset::ZERO)).map(|block| (block.span().first, object.id));
        let [current, older] = &mut *self.tiering.hints.0.lock().expect("no panic while locked");
        if current.len() >= HINTS_MAX / 2 {
            *older = std::mem::take(current);
        }
        for (offset, id) in first.into_iter().chain([(index.ends.of(self.shard.index), object.id.next())]) {
            current
                .entry((self.group.id(), self.shard, offset))
                .and_modify(|known| *known = id.max(*known))
                .or_insert(id);
        }
        Ok(index)
    }

    fn hint(&self, offset: Offset) -> ObjectId {
        let key = |offset| (self.group.id(), self.shard, offset);
        let hints = self.tiering.hints.0.lock().expect("no panic while locked");
        let nearest = hints.iter().filter_map(|hints| hints.range(key(Offset::ZERO)..=key(offset)).next_back());
        nearest.map(|(_, id)| *id).max().unwrap_or_default()
    }
}
