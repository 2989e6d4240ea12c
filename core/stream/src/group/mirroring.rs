//! Applies a [mirror](crate::mirror)'s slices and commands.
//!
//! Invariant: a record gets the offset and the arrival time that it has at the source, and so the same sequence number.

use braid_probe::{Bug, Mark, planted, reachable};

use super::producers::Producers;
use super::{Group, Placed, Refused};
use crate::batch::{Slice, Terms};
use crate::command::ShardTrim;
use crate::ids::{Offset, ShardId, StreamId};
use crate::level::Level;
use crate::mirror::{MirrorCommand, MirrorRefused, Skip};
use crate::producer::{Inherited, NUMBER_MAX, OnlyProducers};
use crate::shard::Shard;

/// Appends a slice whose terms have an arrival time.
pub(super) fn append(
    shard: &mut Shard,
    slice: &Slice,
    terms: Terms,
    level: Level,
    group_time_ms: u64,
    producers: &mut Producers,
    only: &OnlyProducers,
) -> Result<Placed, Refused> {
    let arrival_ms = terms.arrival_ms.expect("the slice is mirrored");
    check_next(shard, only, terms.next.expect("a mirrored slice has an offset"))?;
    if arrival_ms > group_time_ms {
        return Err(Refused::Mirror(MirrorRefused::Ahead { by_ms: arrival_ms - group_time_ms }));
    }
    // Without a readable record, the shard's time is that of its opening here, which is later than the source's history.
    if shard.trimmed < shard.next && arrival_ms < shard.last_time_ms {
        return Err(Refused::Mirror(MirrorRefused::OutOfOrder));
    }
    if let Some(numbered) = &terms.numbered {
        shard.covers(&numbered.range)?;
        producers.admit_mirrored(level, shard.id.stream, &numbered.producer).map_err(Refused::Producer)?;
    }

    reachable!(Mark::SliceMirrored);
    let time_ms = if planted(Bug::MirrorStampsItsTime) { group_time_ms } else { arrival_ms };
    let placed = Placed { first: shard.next, count: slice.count, time_ms };
    shard.next = shard.next.advance(slice.count.into());
    shard.last_time_ms = if planted(Bug::MirrorStampsItsTime) { arrival_ms } else { time_ms };
    shard.bytes += u64::from(slice.record_bytes);
    if let Some(numbered) = terms.numbered {
        producers.appended(level, shard, numbered, placed);
    }
    Ok(placed)
}

fn check_next(shard: &Shard, only: &OnlyProducers, next: Offset) -> Result<(), Refused> {
    shard.takes_appends()?;
    if !only.is_mirror(shard.id.stream) {
        return Err(Refused::Mirror(MirrorRefused::Promoted));
    }
    if shard.next != next {
        return Err(Refused::NotNext { shard: shard.id, last: shard.last_number() });
    }
    Ok(())
}

impl Group {
    /// Returns the shards whose first readable offset has changed.
    pub(super) fn apply_mirror(&mut self, command: &MirrorCommand) -> Result<Vec<ShardTrim>, Refused> {
        match command {
            MirrorCommand::Skip(stream, skip) => Ok(vec![self.skip(*stream, skip)?]),
            MirrorCommand::AdoptProducers(stream, producers) => self.adopt(*stream, producers).map(|()| Vec::new()),
        }
    }

    fn skip(&mut self, stream: StreamId, skip: &Skip) -> Result<ShardTrim, Refused> {
        let id = ShardId { stream, index: skip.shard };
        let shard = self.shards.by_id.get_mut(&id).ok_or(Refused::NoSuchShard { shard: id })?;
        check_next(shard, &self.only_producers, skip.from)?;
        if skip.to <= skip.from || skip.to.0.max(skip.bytes) > NUMBER_MAX / 2 {
            return Err(Refused::Mirror(MirrorRefused::OutOfOrder));
        }
        reachable!(Mark::MirrorSkipped);
        shard.next = skip.to;
        shard.trimmed = skip.to;
        shard.bytes = shard.bytes.max(skip.bytes);
        let trim = ShardTrim { shard: id, below: skip.to };
        self.extents.expire(&[trim], self.head.last_time_ms);
        Ok(trim)
    }

    fn adopt(&mut self, stream: StreamId, producers: &[Inherited]) -> Result<(), Refused> {
        if !self.only_producers.is_mirror(stream) {
            return Err(Refused::Mirror(MirrorRefused::Promoted));
        }
        for inherited in producers {
            self.producers.admit_mirrored(self.level(), stream, &inherited.producer).map_err(Refused::Producer)?;
        }
        let mut open = Vec::from_iter(self.shards.of(stream).filter(|shard| shard.is_open()));
        open.sort_unstable_by_key(|shard| shard.range);
        self.producers.adopt(stream, &open, producers);
        Ok(())
    }
}
