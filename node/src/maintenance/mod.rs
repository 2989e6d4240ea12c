//! Moves leaderships to their intended nodes, trims old records, and watches the disk's free space.
//!
//! Invariant: correctness does not depend on this module. Without maintenance, a node keeps all records, groups are
//! served by whichever replicas happen to lead, and a full disk ends replicas.

pub mod balance;
pub mod bucket;
pub mod compare;
pub mod relocate;
pub mod scrub;
pub mod slow_disk;
pub mod space;
pub mod trim;

#[cfg(test)]
mod tests {
    use braid_log::{LogIndex, SegmentInfo, SegmentSeq};

    /// The segments of a log with ten entries in each. All but the last are full.
    pub(super) fn segments(count: u64) -> Vec<SegmentInfo> {
        let info = |seq| SegmentInfo {
            seq: SegmentSeq(seq),
            first_index: LogIndex(seq * 10),
            last_index: Some(LogIndex(seq * 10 + 9)),
            bytes: 1,
            freed: 0,
            sealed: seq + 1 < count,
        };
        (0..count).map(info).collect()
    }
}
