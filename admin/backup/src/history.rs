//! Checks that a cluster still has the history that an earlier backup has copied, before a new backup reuses its files.
//!
//! A cluster whose disks were rolled back keeps its id, and writes other entries under the same indexes, often in the same term.
//!
//! Invariant: only proof refuses a backup. What the cluster has purged or compacted, or what can't be read, differs from nothing.

use std::io::ErrorKind;

use braid_client::{Client, GroupId, Reason};
use braid_env::bucket::ARCHIVED;
use braid_log::{Entry, EntryKind};
use braid_stream::tier::Tier;

use crate::BackupError;
use crate::objects::GroupObjects;
use crate::store::{GroupCopy, Store};

/// Entries that are compared. The last one alone may be equal in two histories, such as the blank entry of a new term.
const TAIL_ENTRIES: u64 = 8;

/// One group's part of the earlier backup.
pub(crate) struct Earlier<'a> {
    pub client: &'a Client,
    pub store: &'a Store,
    pub cluster: &'a str,
    pub copy: &'a GroupCopy,
}

impl Earlier<'_> {
    /// `committed` and `tier` are the group's, from a linearizable read that began after the earlier backup was complete.
    pub async fn check(&self, committed: u64, tier: &Tier) -> Result<(), BackupError> {
        let group = GroupId(self.copy.group);
        match self.differs(group, committed, tier).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(BackupError::Diverged { location: self.store.root().to_owned(), group }),
            // The new backup needs no entry from the cluster that it has already.
            Err(BackupError::Call(error)) if error.reason() == Some(Reason::Damaged) => Ok(()),
            // `Writer::complete` reports a missing file, if the new backup needs it.
            Err(BackupError::Io { error, .. }) if [ErrorKind::NotFound, ARCHIVED].contains(&error.kind()) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn differs(&self, group: GroupId, committed: u64, tier: &Tier) -> Result<bool, BackupError> {
        let Some(last) = self.copy.last() else { return Ok(false) };
        if last.index > committed {
            return Ok(true);
        }
        let tail = self.read_tail(group, last.index).await?;
        if let Some(log) = self.copy.logs.last()
            && !tail.is_empty()
        {
            // With the copy's `keyed_end`, some entries would be blank.
            let unfiltered = GroupCopy::new(group.0);
            let copied = self.store.entries(&unfiltered, log).await?;
            return Ok(tail.iter().any(|entry| copied.iter().any(|copied| conflict(copied, entry))));
        }
        // The new backup copies the log from its new start, but still reuses the objects.
        let objects = GroupObjects::new(self.client, self.cluster, group)?;
        objects.differ_from(tier, self.store, self.copy).await
    }

    /// The cluster's entries up to `last`, as far as it has not purged them.
    async fn read_tail(&self, group: GroupId, last: u64) -> Result<Vec<Entry>, BackupError> {
        let mut tail: Vec<Entry> = Vec::new();
        let mut next = (last + 1).saturating_sub(TAIL_ENTRIES);
        while next <= last {
            let mut read = self.client.read_log(group, next..last + 1, false).await?;
            tail.extend(std::iter::from_fn(|| Entry::decode_wire(&mut read.entries).ok()));
            let purged = read.trimmed.map(|trimmed| trimmed.index);
            match tail.last().map(|entry| entry.id().index.0).max(purged) {
                Some(reached) if reached >= next => next = reached + 1,
                _ => break,
            }
        }
        Ok(tail)
    }
}

/// Whether two entries have the same index, and can't be of the same history. A zero equals any byte: a compaction may have written it.
fn conflict(copied: &Entry, current: &Entry) -> bool {
    if copied.id().index != current.id().index {
        return false;
    }
    let [old, new] = [copied, current].map(command);
    let has_other_bytes = old.iter().zip(new).any(|(old, new)| old != new && *old != 0 && *new != 0);
    copied.id().term != current.id().term || old.len() != new.len() || has_other_bytes
}

/// Empty for a membership, because each initial member writes the first one itself.
fn command(entry: &Entry) -> &[u8] {
    if entry.kind() == EntryKind::Normal { &entry.payload()[..] } else { &[] }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::Place;

    fn entry(term: u64, index: u64, kind: EntryKind, payload: &'static [u8]) -> Entry {
        Entry::new(Place { term, index }.id(), kind, Bytes::from_static(payload))
    }

    #[test]
    fn entries_conflict_by_their_terms_or_commands_but_not_by_compaction_or_membership() {
        let copied = entry(2, 7, EntryKind::Normal, b"ab\0d");
        let conflicts =
            |term, index, payload: &'static [u8]| conflict(&copied, &entry(term, index, EntryKind::Normal, payload));
        assert!(!conflicts(2, 7, b"a\0cd"));
        assert!(!conflicts(2, 8, b"other"));
        assert!(conflicts(2, 7, b"abcx"));
        assert!(conflicts(2, 7, b"ab"));
        assert!(conflicts(3, 7, b"abcd"));
        assert!(!conflict(&entry(0, 0, EntryKind::Membership, b"a"), &entry(0, 0, EntryKind::Membership, b"bc")));
    }
}
