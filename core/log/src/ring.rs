//! The newest entries, in memory. Replication, apply and readers at the tip get them without a disk read.
//!
//! Invariant: the ring is a contiguous suffix of the log and contains every entry that is not durable yet, however
//! large. So files are only read where they have been written and synced.

use std::collections::VecDeque;

use braid_probe::{Bug, planted};

use crate::entry::Entry;
use crate::id::LogIndex;

pub(crate) struct Ring {
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Ring {
    pub(crate) fn new(bytes_max: usize) -> Ring {
        Ring { entries: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        if planted(Bug::RingKeepsTruncated) && self.entries.back().is_some_and(|e| e.id().index >= entry.id().index) {
            return;
        }
        if let Some(last) = self.entries.back() {
            assert_eq!(last.id().index.next(), entry.id().index, "the ring is contiguous");
        }
        self.bytes += entry.wire_len();
        self.entries.push_back(entry);
    }

    /// Drops the oldest entries until the ring is within its limit. Keeps entries that are not durable.
    pub(crate) fn evict(&mut self, durable_end: LogIndex) {
        while self.bytes > self.bytes_max && self.entries.front().is_some_and(|e| e.id().index < durable_end) {
            self.bytes -= self.entries.pop_front().map_or(0, |e| e.wire_len());
        }
    }

    /// Drops the entries at and after `end`.
    pub(crate) fn truncate(&mut self, end: LogIndex) {
        if planted(Bug::RingKeepsTruncated) {
            return;
        }
        while self.entries.back().is_some_and(|e| e.id().index >= end) {
            self.bytes -= self.entries.pop_back().map_or(0, |e| e.wire_len());
        }
    }

    /// Drops the entries before `first`.
    pub(crate) fn purge(&mut self, first: LogIndex) {
        while self.entries.front().is_some_and(|e| e.id().index < first) {
            self.bytes -= self.entries.pop_front().map_or(0, |e| e.wire_len());
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn first_index(&self) -> Option<LogIndex> {
        self.entries.front().map(|e| e.id().index)
    }

    /// Copies entries from `start` on while `take` returns true; none if `start` is not in the ring.
    pub(crate) fn copy_from(&self, start: LogIndex, mut take: impl FnMut(&Entry) -> bool, out: &mut Vec<Entry>) {
        let Some(first) = self.first_index().filter(|first| *first <= start) else {
            return;
        };
        let skip = start.entries_since(first) as usize;
        let wanted = self.entries.range(skip.min(self.entries.len())..);
        out.extend(wanted.take_while(|e| take(e)).cloned());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::entry::EntryKind;
    use crate::id::LogId;

    #[test]
    fn what_is_not_durable_is_never_evicted() {
        let mut ring = Ring::new(100);
        for index in 0..10 {
            ring.push(Entry::new(LogId::new(1, index), EntryKind::Normal, Bytes::from_static(&[0; 68])));
        }
        ring.evict(LogIndex(0));
        assert_eq!(ring.first_index(), Some(LogIndex(0)));
        ring.evict(LogIndex(4));
        assert_eq!(ring.first_index(), Some(LogIndex(4)));
        ring.evict(LogIndex(10));
        assert_eq!(ring.first_index(), Some(LogIndex(9)), "one entry of a hundred bytes fits");
        ring.truncate(LogIndex(9));
        assert_eq!((ring.first_index(), ring.bytes), (None, 0));
    }
}
