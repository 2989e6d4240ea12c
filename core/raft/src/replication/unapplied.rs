//! Keeps the payloads of committed entries in the log until their turn to be applied.
//!
//! openraft reads a thousand entries or more ahead of the state machine, whatever their size: gigabytes, on a replica that lags.
//! So it gets *placeholders*, which have only a log id, and the state machine reads the entries itself, in pieces.
//!
//! Invariant: a membership entry that was appended in this process is never a placeholder. openraft answers its proposer with
//! its content.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Mutex;

use braid_log::{EntryKind, LogId, LogIndex};

use super::raft::Entry;

/// Makes what openraft gets instead of the entries.
#[derive(Default)]
pub struct Placeholders {
    /// Those that are appended, and not given out yet.
    memberships: Mutex<BTreeMap<LogIndex, Entry>>,
}

/// The entries that the state machine has read ahead.
#[derive(Default)]
pub struct Piece(VecDeque<Entry>);

impl Placeholders {
    pub fn note_appended(&self, entry: &Entry) {
        if entry.as_log().kind() == EntryKind::Membership {
            self.memberships.lock().expect("no panic while locked").insert(entry.as_log().id().index, entry.clone());
        }
    }

    /// One item for each index of `range`. Ranges must ascend.
    pub fn of(&self, range: Range<LogIndex>, id_at: impl Fn(LogIndex) -> Option<LogId>) -> Vec<io::Result<Entry>> {
        let mut memberships = self.memberships.lock().expect("no panic while locked");
        let item = |index| {
            let id = id_at(index).ok_or_else(|| missing(index))?;
            // Another leader's entry may have replaced it.
            let membership = memberships.get(&index).filter(|entry| entry.as_log().id() == id);
            Ok(membership.cloned().unwrap_or_else(|| Entry::placeholder(id, range.end)))
        };
        let items = (range.start.0..range.end.0).map(LogIndex).map(item).collect();
        memberships.retain(|index, _| *index >= range.end);
        items
    }
}

impl Piece {
    /// The entry that `given` is, or stands for. `read` returns the first entries of a range.
    pub async fn resolve<Read>(&mut self, given: Entry, read: impl FnOnce(Range<LogIndex>) -> Read) -> io::Result<Entry>
    where
        Read: Future<Output = io::Result<Vec<Entry>>>,
    {
        let id = given.as_log().id();
        let entry = match (self.0.pop_front(), given.placeholders_end()) {
            (_, None) => return Ok(given),
            (Some(next), Some(_)) => Some(next),
            (None, Some(end)) => {
                self.0 = read(id.index..end).await?.into();
                self.0.pop_front()
            }
        };
        entry.filter(|entry| entry.as_log().id() == id).ok_or_else(|| missing(id.index))
    }
}

fn missing(index: LogIndex) -> io::Error {
    io::Error::other(format!("log entry {index} is missing inside the log"))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use braid_log::{Entry as LogEntry, Term};
    use bytes::Bytes;

    use super::*;

    fn entry(term: u64, index: u64, kind: EntryKind) -> Entry {
        let id = LogId { term: Term(term), index: LogIndex(index) };
        Entry::from_log(LogEntry::new(id, kind, Bytes::from(format!("{term}-{index}"))))
    }

    /// Entries 2 and 6 are memberships. Entry 4 has replaced one.
    fn appended() -> (Placeholders, Vec<Entry>) {
        let kind = |index| if index % 4 == 2 { EntryKind::Membership } else { EntryKind::Normal };
        let log = Vec::from_iter((0..8).map(|index| entry(2, index, kind(index))));
        let placeholders = Placeholders::default();
        placeholders.note_appended(&entry(1, 4, EntryKind::Membership));
        log.iter().for_each(|entry| placeholders.note_appended(entry));
        (placeholders, log)
    }

    fn given(placeholders: &Placeholders, log: &[Entry], range: Range<u64>) -> Vec<Entry> {
        let id_at = |index: LogIndex| Some(log[index.0 as usize].as_log().id());
        placeholders.of(LogIndex(range.start)..LogIndex(range.end), id_at).into_iter().map(Result::unwrap).collect()
    }

    #[test]
    fn openraft_holds_no_payload_but_those_of_memberships() {
        let (placeholders, log) = appended();
        let items = [given(&placeholders, &log, 0..5), given(&placeholders, &log, 5..8)].concat();
        let payloads = Vec::from_iter(items.iter().map(|item| item.as_log().payload().clone()));
        assert_eq!(payloads, ["", "", "2-2", "", "", "", "2-6", ""]);
        assert!(placeholders.memberships.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn the_state_machine_gets_each_entry_and_reads_a_piece_at_a_time() {
        let (placeholders, log) = appended();
        let reads = RefCell::new(Vec::new());
        let read = |range: Range<LogIndex>| {
            reads.borrow_mut().push(range.start.0..range.end.0);
            std::future::ready(Ok(log[range.start.0 as usize..range.end.0 as usize].iter().take(4).cloned().collect()))
        };
        let mut piece = Piece::default();
        let items = [given(&placeholders, &log, 0..5), given(&placeholders, &log, 5..8)].concat();
        for (item, stored) in items.into_iter().zip(&log) {
            assert_eq!(piece.resolve(item, read).await.unwrap().as_log(), stored.as_log());
        }
        assert_eq!(reads.into_inner(), [0..5, 4..5, 5..8]);
    }

    #[tokio::test]
    async fn another_entry_than_the_committed_one_is_never_applied() {
        let (placeholders, log) = appended();
        let item = given(&placeholders, &log, 0..1).remove(0);
        let other = async |_| Ok(vec![entry(3, 0, EntryKind::Normal)]);
        assert!(Piece::default().resolve(item, other).await.is_err());
    }
}
