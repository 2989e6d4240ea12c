//! The part of the cleanup checker for a replica's log: purges and compaction free the space of unreadable records.
//!
//! Replicas begin their segments at different entries, and compaction has a threshold. So the checker allows one useless segment at
//! the log's start, and a third of any other one.

use std::collections::BTreeSet;

use braid_log::{Entry, LogIndex, SegmentInfo};
use braid_node::index::{IndexEntry, RecordIndex};
use braid_stream::extent::ExtentCommand;
use braid_stream::{Group, GroupCommand, ShardId};

/// A replica that has applied all of its log.
pub struct LogFacts<'a> {
    pub state: &'a Group,
    pub segments: &'a [SegmentInfo],
    pub entries: &'a [Entry],
    pub index: &'a dyn RecordIndex,
}

impl LogFacts<'_> {
    pub fn check(&self) -> Result<(), String> {
        let mut readable = Vec::new();
        for shard in self.state.stored_shards() {
            let found = self.index.scan(self.state.id(), shard.id, self.state.first_local(shard), usize::MAX);
            readable.extend(found.map_err(|error| error.to_string())?);
        }
        self.check_purged(&readable)?;
        if self.has_mixed_lifetimes() {
            self.full_segments().try_for_each(|segment| self.check_compacted(segment, &readable))?;
        }
        Ok(())
    }

    /// The segments with entries that end before the newest entry. The checkpoint after a segment waits for the next entry.
    fn full_segments(&self) -> impl Iterator<Item = &SegmentInfo> {
        let newest = self.segments.iter().filter_map(|segment| segment.last_index).max();
        self.segments.iter().filter(move |segment| segment.last_index.is_some() && segment.last_index < newest)
    }

    fn check_purged(&self, readable: &[IndexEntry]) -> Result<(), String> {
        let oldest = readable.iter().map(|slice| slice.log_index).min().unwrap_or(LogIndex::MAX);
        let useless = self.full_segments().take_while(|segment| segment.last_index < Some(oldest)).skip(1);
        let useless_bytes: u64 = useless.map(|segment| segment.bytes + segment.freed).sum();
        // The device store writes its rows again only if that frees twice their size.
        if useless_bytes > 2 * self.state.device_store().usage().bytes {
            return Err(format!("{useless_bytes} bytes before its oldest readable record are not purged"));
        }
        Ok(())
    }

    fn is_trimmed(&self, segment: &SegmentInfo) -> bool {
        segment.last_index <= self.state.trimmed_through().map(LogIndex)
    }

    /// Otherwise records expire in the log's order, and purges suffice.
    fn has_mixed_lifetimes(&self) -> bool {
        let retentions: BTreeSet<u64> = self.state.stored_shards().map(|shard| shard.retention_ms).collect();
        retentions.len() > 1 || self.state.has_lost_shards()
    }

    /// A shard with a readable record in the segment may keep its other records there too.
    fn check_compacted(&self, segment: &SegmentInfo, readable: &[IndexEntry]) -> Result<(), String> {
        let is_inside = |index: LogIndex| segment.first_index <= index && Some(index) <= segment.last_index;
        if self.is_trimmed(segment) {
            return Ok(());
        }
        let needed = readable.iter().filter(|slice| is_inside(slice.log_index));
        let needed: BTreeSet<ShardId> = needed.map(|slice| slice.shard).collect();
        let mut dead_bytes = 0;
        for entry in self.entries.iter().filter(|entry| is_inside(entry.id().index)) {
            let batch = match GroupCommand::decode(entry.payload().clone()) {
                Ok(GroupCommand::Append(batch)) => batch,
                // Compaction only estimates how many bytes of the segment an arriving shard has.
                Ok(GroupCommand::Extents(ExtentCommand::Open(_))) => return Ok(()),
                _ => continue,
            };
            let dead =
                batch.slices().filter(|slice| !needed.contains(&slice.shard) && !slice.is_zeroed(entry.payload()));
            dead_bytes += dead.map(|slice| u64::from(slice.record_bytes)).sum::<u64>();
        }
        if 3 * dead_bytes > segment.bytes + segment.freed {
            return Err(format!("{dead_bytes} bytes of unreadable records in {segment:?} are not compacted"));
        }
        Ok(())
    }
}
