//! Finds a reader that a planned switch would take past records which it can still read at the source.
//!
//! The mirror removes records by the last retention that it knows. If the source's is raised while the copy does not run, only the
//! source keeps the older ones.

use std::collections::BTreeMap;

use braid_stream::Offset;
use braid_stream::consumer_group::{Place, Start};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::lineage::{self, Shards};
use crate::session::Session;
use crate::{MirrorError, kcl};

/// Records that expire at the source within this time count as expired. The two sites don't trim at the same moment.
pub const EXPIRY_MARGIN_MS: u64 = 60_000;

const READS_AT_ONCE: usize = 8;

/// What a consumer group or a KCL application has yet to read in one shard.
struct Unread {
    reader: String,
    shard: u32,
    from: Offset,
    since_ms: u64,
}

impl Session<'_> {
    /// Names one such reader.
    pub async fn find_reader_behind(&self) -> Result<Option<String>, MirrorError> {
        let (source, target) = self.descriptions();
        let all_unread = self.unread_at_source(&source.shards).await?;
        if all_unread.is_empty() {
            return Ok(None);
        }
        let (source_ends, ends) = futures_util::try_join!(self.source.ends(&source), self.target.ends(&target))?;
        let mut checks = Vec::new();
        for unread in all_unread.into_iter().filter(|unread| unread.shard < target.next_child) {
            let Some(at_source) = source_ends.get(&unread.shard) else { continue };
            let first_here = ends.get(&unread.shard).map_or(at_source.next, |end| end.trimmed);
            if let Some(newest_missing) = first_here.previous()
                && newest_missing >= unread.from.max(at_source.trimmed)
            {
                checks.push(self.reader_who_needs(unread, newest_missing, source.settings.retention_ms));
            }
        }
        let mut verdicts = stream::iter(checks).buffered(READS_AT_ONCE);
        while let Some(verdict) = verdicts.try_next().await? {
            if verdict.is_some() {
                return Ok(verdict);
            }
        }
        Ok(None)
    }

    async fn unread_at_source(&self, shards: &Shards) -> Result<Vec<Unread>, MirrorError> {
        let mut unread = Vec::new();
        for group in self.source.consumer_groups().await? {
            let since_ms = match group.start {
                Start::At(time_ms) => time_ms,
                Start::Horizon => 0,
            };
            let next = |place: Place| (place != Place::End).then(|| place.next_offset().unwrap_or(Offset(0)));
            let positions = group.places.iter().map(|(shard, place)| (*shard, next(*place))).collect();
            let reader = format!("consumer group {}", group.name);
            for (shard, from) in unread_offsets(positions, shards) {
                unread.push(Unread { reader: reader.clone(), shard, from, since_ms });
            }
        }
        for application in &self.copy.options.kcl_applications {
            let leases = self.source.kcl_leases(application).await?;
            let positions = leases.iter().map(|(shard, lease)| (*shard, kcl::next_offset(lease))).collect();
            for (shard, from) in unread_offsets(positions, shards) {
                unread.push(Unread { reader: format!("KCL application {application}"), shard, from, since_ms: 0 });
            }
        }
        Ok(unread)
    }

    /// `None` if the record at `offset` has expired at the source too, or precedes the reader's start.
    async fn reader_who_needs(
        &self,
        unread: Unread,
        offset: Offset,
        retention_ms: u64,
    ) -> Result<Option<String>, MirrorError> {
        let Some(read) = self.source.slices(vec![(unread.shard, offset)], 1).await?.pop() else { return Ok(None) };
        let needed_since_ms = unread.since_ms.max((read.time_ms + EXPIRY_MARGIN_MS).saturating_sub(retention_ms));
        let is_needed =
            read.slices.first().is_some_and(|slice| slice.first <= offset && slice.arrival_ms >= needed_since_ms);
        Ok(is_needed.then_some(unread.reader))
    }
}

/// Adds the descendants that a reader has not reached, and leaves out the shards that it is done with, whose position is `None`.
fn unread_offsets(mut positions: BTreeMap<u32, Option<Offset>>, shards: &Shards) -> Vec<(u32, Offset)> {
    // A child's index is higher than its parents'.
    for (&index, shard) in shards {
        if lineage::parents(shard).any(|parent| positions.contains_key(&parent)) {
            positions.entry(index).or_insert(Some(Offset(0)));
        }
    }
    positions.into_iter().filter_map(|(shard, from)| Some((shard, from?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::tests::family;

    #[test]
    fn descendants_without_a_position_are_unread_and_ancestors_are_not() {
        let unread = |shard, from| unread_offsets(BTreeMap::from([(shard, from)]), &family());
        assert_eq!(unread(0, None), [1, 2, 3].map(|shard| (shard, Offset(0))));
        assert_eq!(unread(3, Some(Offset(5))), [(3, Offset(5))]);
    }
}
