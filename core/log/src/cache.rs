//! Entries that one reader has read from a file, for the group's other readers.
//!
//! An entry holds records of many shards, and its checksum covers all of them. So the readers of different shards need
//! the same entries. If they catch up at the same time, each entry should come from the disk once.
//!
//! Invariant: all entries here are live and intact. The oldest readings go first, because readers move forward.

use std::collections::btree_map::Entry::Vacant;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::entry::Entry;
use crate::id::LogIndex;

#[derive(Default)]
pub(crate) struct ReadCache {
    entries: BTreeMap<LogIndex, Entry>,
    /// The indexes of `entries`, in the order in which they were read.
    order: VecDeque<LogIndex>,
    bytes: usize,
}

impl ReadCache {
    /// Adds an entry that was read from a file, unless it is here.
    pub(crate) fn insert(&mut self, entry: Entry) {
        if let Vacant(place) = self.entries.entry(entry.id().index) {
            self.order.push_back(*place.key());
            self.bytes += entry.wire_len();
            place.insert(entry);
        }
    }

    pub(crate) fn contains(&self, index: LogIndex) -> bool {
        self.entries.contains_key(&index)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the oldest entries until the rest has at most `bytes_max` bytes.
    pub(crate) fn evict(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.entries.remove(&oldest).map_or(0, |e| e.wire_len());
        }
    }

    /// Drops the entries that are not in `live` any more.
    pub(crate) fn retain(&mut self, live: Range<LogIndex>) {
        self.keep(|index| live.contains(index));
    }

    /// Drops the entries in `stale`.
    pub(crate) fn remove(&mut self, stale: Range<LogIndex>) {
        self.keep(|index| !stale.contains(index));
    }

    fn keep(&mut self, is_kept: impl Fn(&LogIndex) -> bool) {
        self.entries.retain(|index, _| is_kept(index));
        self.order.retain(is_kept);
        self.bytes = self.entries.values().map(Entry::wire_len).sum();
    }

    /// Copies consecutive entries from `start` on while `take` returns true; none if `start` is not here.
    pub(crate) fn copy_from(&self, start: LogIndex, mut take: impl FnMut(&Entry) -> bool, out: &mut Vec<Entry>) {
        let mut next = start;
        let consecutive = self.entries.range(start..).take_while(|(index, _)| {
            let follows = **index == next;
            next = next.next();
            follows
        });
        out.extend(consecutive.map(|(_, entry)| entry).take_while(|e| take(e)).cloned());
    }
}
