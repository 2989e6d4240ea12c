//! The index entries that a read has looked up and not yet used.
//!
//! A lookup searches each of RocksDB's sorted runs, however few entries it returns. So a subscription that catches up keeps the
//! surplus for its next events.
//!
//! Invariant: kept entries stay true, because an applied slice never changes its position. A trim or an eviction may remove the
//! slice, but a read consults the shard's state first.

use braid_stream::ids::Offset;

use crate::index::{IndexEntry, IndexError};

/// The most entries between two reads: 7 KiB, which no memory budget counts.
pub(super) const KEPT_MAX: usize = 128;

/// Entries of one shard in one Raft group, in offset order.
#[derive(Default)]
pub(super) struct Lookahead(Vec<IndexEntry>);

impl Lookahead {
    /// The entries from the one that holds `next` on. Calls `scan` unless that one is known.
    pub async fn get_or_scan<Scan: Future<Output = Result<Vec<IndexEntry>, IndexError>>>(
        &mut self,
        next: Offset,
        scan: impl FnOnce() -> Scan,
    ) -> Result<&[IndexEntry], IndexError> {
        self.drop_before(next);
        if !self.0.first().is_some_and(|entry| entry.holds(next)) {
            self.0 = scan().await?;
        }
        Ok(&self.0)
    }

    /// Frees all but the first entries that a read from `next` needs.
    pub fn shrink(&mut self, next: Offset) {
        self.drop_before(next);
        self.0.truncate(KEPT_MAX);
        self.0.shrink_to_fit();
    }

    fn drop_before(&mut self, next: Offset) {
        self.0.drain(..self.0.partition_point(|entry| entry.end() <= next));
    }
}

#[cfg(test)]
mod tests {
    use braid_log::LogIndex;
    use braid_stream::ids::{ShardId, StreamId};

    use super::*;

    /// The shard's `nth` slice.
    fn slice(nth: u64) -> IndexEntry {
        let shard = ShardId { stream: StreamId(1), index: 1 };
        let first = Offset(nth * 10);
        IndexEntry { shard, first, count: 10, log_index: LogIndex(nth), pos: 0, time_ms: 0, content: None }
    }

    /// Reads from `next` in a shard of 500 slices with ten records each. Returns the first slice's offset, and whether it scanned.
    fn read(lookahead: &mut Lookahead, next: u64) -> (u64, bool) {
        let mut has_scanned = false;
        let mut scan = || {
            has_scanned = true;
            Ok((next / 10..500).map(slice).collect())
        };
        let found = lookahead.get_or_scan(Offset(next), || std::future::ready(scan()));
        let first = futures_util::FutureExt::now_or_never(found).unwrap().unwrap()[0].first;
        lookahead.shrink(Offset(next + 1));
        (first.0, has_scanned)
    }

    #[test]
    fn only_an_offset_outside_of_the_kept_entries_is_looked_up() {
        let mut lookahead = Lookahead::default();
        assert_eq!(
            [0, 9, 10, 1_279, 1_280, 15].map(|next| read(&mut lookahead, next)),
            [(0, true), (0, false), (10, false), (1_270, false), (1_280, true), (10, true)]
        );
    }

    #[test]
    fn a_reader_keeps_a_bounded_number_of_entries_and_none_at_the_tip() {
        let mut lookahead = Lookahead::default();
        read(&mut lookahead, 0);
        assert_eq!(lookahead.0.capacity(), KEPT_MAX);
        read(&mut lookahead, 4_999);
        assert_eq!(lookahead.0.capacity(), 0);
    }
}
