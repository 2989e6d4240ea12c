//! Retention: makes records older than their stream's retention unreadable, then removes their part of the log.
//!
//! A group's leader looks up the first record of each shard that is young enough to keep, and proposes a trim up to it.
//! Every replica that has applied the trim drops the whole segments below it. The catalog is not trimmed: each of its
//! replicas drops old segments by itself, because its checkpoints have everything. Where a segment has to stay for some of
//! its records, the space of the others is freed.
//!
//! Invariant: a record's age is measured by the leader's clock, which follows the zones' agreed time (`crate::clock`).
//! So one node's wall clock alone can't make a record too old, and the clocks of two zones only by an hour.

use std::collections::BTreeMap;

use braid_log::{LogIndex, SegmentInfo};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::command::{GroupCommand, ShardTrim, Trim};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::{Group, Position, Shard};

use crate::clock::NodeClock;
use crate::index::{IndexError, RecordIndex};
use crate::read::GroupReader;
use crate::replication::{GroupHandle, Groups};

/// Full segments of the catalog's log that stay for replicas that were away.
const CATALOG_SEGMENTS: usize = 2;

/// As a group's leader: proposes to trim the records that are past retention.
pub async fn trim(reader: &GroupReader, clock: &NodeClock) {
    let (handle, group, now_ms) = (&reader.group, reader.group.id(), clock.deletion_ms());
    let first_kept = locate_distant(reader, now_ms).await;
    // A new leader may not know yet that a retention has become longer.
    if !handle.has_caught_up() {
        return;
    }
    match plan(handle, reader.index.as_ref(), now_ms, &first_kept).map(|trim| if_useful(handle, trim)) {
        Ok(Some(trim)) => {
            reachable!(Mark::TrimProposed);
            if let Err(e) = handle.propose(GroupCommand::Trim(trim)).await {
                tracing::info!(group = group.0, "trim not applied: {e}");
            }
        }
        Ok(None) => {}
        Err(e) => tracing::warn!(group = group.0, "nothing trimmed: {e}"),
    }
}

/// Deletes the segments of a replica here that nobody needs any more: those in which every entry has been trimmed, and
/// old ones of the catalog.
pub async fn purge(groups: &Groups, group: GroupId) {
    let Some(replica) = groups.replica(group) else { return };
    let through = match group {
        GroupId::CATALOG => applied_long_ago(&replica.log().segments()),
        _ => groups.get(group).and_then(|it| it.state(|g| g.trimmed_through())).map(LogIndex),
    };
    if let Some(through) = through
        && let Err(e) = replica.purge_before(through).await
    {
        tracing::warn!(group = group.0, "log not purged: {e}");
    }
}

/// Frees the space of records that nobody can read any more, in segments that stay.
pub async fn reclaim(groups: &Groups, group: GroupId) {
    if let Some(replica) = groups.replica(group) {
        replica.reclaim().await;
    }
}

/// The last entry before the segments of the catalog's log that stay. Only a replica that was away for a short time still
/// needs entries; after a longer time it gets a checkpoint.
fn applied_long_ago(segments: &[SegmentInfo]) -> Option<LogIndex> {
    let mut full = segments.iter().rev().filter(|it| it.sealed);
    full.nth(CATALOG_SEGMENTS - 1)?.first_index.previous()
}

/// A shard's first record to keep, by the shard and the retention for which it was looked up.
type FirstKept = BTreeMap<(ShardId, u64), Offset>;

/// Looks up the first records to keep that are in sealed extents or in objects.
async fn locate_distant(reader: &GroupReader, now_ms: u64) -> FirstKept {
    let (mut wanted, mut retentions) = (Vec::new(), BTreeMap::new());
    for extent in reader.with_distant_records() {
        let oldest_kept = Position::Time(now_ms.saturating_sub(extent.shard.retention_ms));
        wanted.extend(reader.distant_lookup(&extent, oldest_kept));
        retentions.insert(extent.shard.id, extent.shard.retention_ms);
    }
    reader
        .estimate_all(wanted)
        .await
        .into_iter()
        .map(|(shard, found)| ((shard, retentions[&shard]), found.first))
        .collect()
}

/// What retention allows now.
fn plan(handle: &GroupHandle, index: &dyn RecordIndex, now_ms: u64, located: &FirstKept) -> Result<Trim, IndexError> {
    let group: GroupId = handle.id();
    let (shards, applied, last_eviction) = handle.state(|g| {
        let row = |shard: &Shard| {
            let oldest_kept_ms = now_ms.saturating_sub(shard.retention_ms);
            // For a departed shard, its home decides. The index lacks the times in sealed extents and in objects.
            let is_kept_elsewhere =
                g.sealed_extents(shard.id).last().is_some_and(|last| last.last_time_ms >= oldest_kept_ms)
                    || g.may_have_evicted(shard.id, Position::Time(oldest_kept_ms))
                        && !planted(Bug::TrimIgnoresObjects);
            let first_kept = if g.has_left(shard.id) {
                Position::Offset(shard.trimmed)
            } else if is_kept_elsewhere {
                Position::Offset(
                    located
                        .get(&(shard.id, shard.retention_ms))
                        .map_or(shard.trimmed, |first| shard.trimmed.max(*first)),
                )
            } else {
                Position::Time(oldest_kept_ms)
            };
            (shard.id, shard.trimmed, first_indexed(g, shard)..shard.next, first_kept)
        };
        let shards: Vec<_> = g.stored_shards().map(row).collect();
        (shards, g.applied().map(LogIndex), g.tier().last_eviction)
    });
    let mut trims = Vec::new();
    // The log may be removed up to the entry before the first one that still holds a readable record.
    let mut through = applied;
    for (shard, trimmed, indexed, first_kept) in shards {
        let next = indexed.end;
        if trimmed == next {
            continue;
        }
        let (below, first_kept) = match first_kept {
            Position::Offset(below) => (below, index.scan(group, shard, below, 1)?.pop()),
            Position::Time(ms) => {
                let entry = index.seek_time(group, shard, ms)?;
                (entry.map_or(next, |entry| entry.first.max(trimmed)), entry)
            }
        };
        if !is_boundary(index, group, shard, indexed.start, first_kept.map_or(next, |entry| entry.first))? {
            tracing::warn!(group = group.0, "shard {shard} is not trimmed now: the record index lacks some records");
            through = None;
            continue;
        }
        if below > trimmed {
            trims.push(ShardTrim { shard, below });
        }
        if let Some(entry) = first_kept {
            through = through.map(|t| t.min(entry.log_index.previous().unwrap_or_default()));
        }
    }
    // Records that were evicted meanwhile are missing from the index, and looked expired.
    if handle.state(|g| g.tier().last_eviction) != last_eviction {
        (through, trims) = (None, Vec::new());
    }
    Ok(Trim { at_ms: now_ms, through: through.map(|it| it.0), shards: trims })
}

/// From this offset on, the record index must have all of the shard's records. Only a departed shard's home knows its extents.
fn first_indexed(group: &Group, shard: &Shard) -> Offset {
    if group.has_left(shard.id) {
        return shard.next;
    }
    let arrived = group.sealed_extents(shard.id).last().map_or(Offset::ZERO, |sealed| sealed.end);
    arrived.max(group.first_local(shard))
}

/// Whether the index has the slice just before `first_kept`, if it must. It is derived data: records that it lacks may be young.
fn is_boundary(
    index: &dyn RecordIndex,
    group: GroupId,
    shard: ShardId,
    first_indexed: Offset,
    first_kept: Offset,
) -> Result<bool, IndexError> {
    if first_kept <= first_indexed {
        return Ok(true);
    }
    let before = index.seek(group, shard, Offset(first_kept.0 - 1))?;
    Ok(before.is_some_and(|slice| slice.end() == first_kept))
}

/// `None` if no record or producer is old enough, and no segment would be freed.
fn if_useful(handle: &GroupHandle, trim: Trim) -> Option<Trim> {
    let ends = handle.state(|group| [group.trimmed_through(), group.device_store().limit_purge(trim.through)]);
    let [trimmed_through, through] = ends.map(|end| end.map(LogIndex));
    // The records of a deleted stream belong to no shard. Their segments are freed even if nothing else gets too old.
    let frees =
        |segment: &SegmentInfo| segment.sealed && segment.last_index > trimmed_through && segment.last_index <= through;
    // Producers that have stored nothing have no records that get old.
    let forgets = || handle.state(|group| group.has_expired_producers(trim.at_ms));
    (!trim.shards.is_empty() || handle.replica().log().segments().iter().any(frees) || forgets()).then_some(trim)
}

/// The full segments that only the device store keeps in the log: their last index, and their original size.
pub fn kept_for_rows(handle: &GroupHandle, clock: &NodeClock) -> Option<(u64, u64)> {
    let floor = handle.state(|group| group.device_store().floor())?;
    let through = plan(handle, handle.index(), clock.deletion_ms(), &FirstKept::new()).ok()?.through?;
    let mut kept = handle.replica().log().segments();
    kept.retain(|segment| segment.sealed && segment.last_index.is_some_and(|last| (floor..=through).contains(&last.0)));
    Some((kept.last()?.last_index?.0, kept.iter().map(|segment| segment.bytes + segment.freed).sum()))
}

#[cfg(test)]
mod tests {
    use braid_stream::StreamId;

    use super::*;
    use crate::index::IndexEntry;
    use crate::index::ordered::OrderedIndex;
    use crate::maintenance::tests::segments;

    #[test]
    fn records_that_the_index_lacks_do_not_count_as_expired() {
        let shard = ShardId { stream: StreamId(1), index: 0 };
        let slice = |first| IndexEntry {
            shard,
            first: Offset(first),
            count: 10,
            log_index: LogIndex(first),
            pos: 0,
            time_ms: first,
            content: None,
        };
        let index = OrderedIndex::new();
        index.put(GroupId(1), &[slice(10), slice(30)]).unwrap();
        let may_trim = |below| is_boundary(&index, GroupId(1), shard, Offset(10), Offset(below)).unwrap();
        assert_eq!([10, 20, 30, 40, 50].map(may_trim), [true, true, false, true, false]);
    }

    #[test]
    fn the_catalog_keeps_its_last_full_segments() {
        let purged = [1, 2, 3, 4, 7].map(|count| applied_long_ago(&segments(count)));
        assert_eq!(purged, [None, None, None, Some(LogIndex(9)), Some(LogIndex(39))]);
    }
}
