//! The log's basic types: log ids, votes, identities, positions.
//!
//! The log has its own types on purpose: no type of a consensus library reaches the disk. This file does no I/O and
//! does not know the byte format (see `frame.rs`).

use std::fmt;

/// The number of a Raft term. Every election begins a new term, and a term has at most one leader.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The index of an entry in its group's log. The first entry has index 0.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// No entry has this index, so a range that ends here includes the whole rest of a log.
    pub const MAX: LogIndex = LogIndex(u64::MAX);

    /// The index after this one. [`LogIndex::MAX`] stays what it is.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0.saturating_add(1))
    }

    /// The index before this one. `None` for the first.
    pub fn previous(self) -> Option<LogIndex> {
        self.0.checked_sub(1).map(LogIndex)
    }

    /// The number of entries after `earlier`, up to this one; 0 if `earlier` is not earlier.
    pub fn entries_since(self, earlier: LogIndex) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies an entry: the term of the leader that wrote it, and its index in the group's log.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct LogId {
    pub term: Term,
    pub index: LogIndex,
}

#[cfg(test)]
impl LogId {
    pub(crate) fn new(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: LogIndex(index) }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.index)
    }
}

/// Raft's hard state: the candidate that this replica voted for in its newest term, and whether that candidate was
/// elected.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Vote {
    pub term: Term,
    pub node: u64,
    pub committed: bool,
}

/// The owner of a log: cluster, node and group. Every segment and checkpoint contains it, so a directory that was
/// copied to the wrong place is refused.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub cluster: [u8; 16],
    pub node: u64,
    pub group: u32,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cluster ")?;
        for byte in self.cluster {
            write!(f, "{byte:02x}")?;
        }
        write!(f, " node {} Raft group {}", self.node, self.group)
    }
}

/// The number of a segment file within its group: 1, 2, 3 …, never reused.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct SegmentSeq(pub u64);

impl SegmentSeq {
    pub(crate) fn next(self) -> SegmentSeq {
        SegmentSeq(self.0 + 1)
    }

    pub(crate) fn file_name(self) -> String {
        format!("segment-{:012}", self.0)
    }

    pub(crate) fn checkpoint_name(self) -> String {
        format!("checkpoint-{:012}", self.0)
    }

    /// `segment-000000000012` with prefix `segment-` → 12. Accepts only the exact form that the log writes.
    pub(crate) fn parse(name: &str, prefix: &str) -> Option<SegmentSeq> {
        let digits = name.strip_prefix(prefix)?;
        let seq = SegmentSeq(digits.parse().ok()?);
        let canonical = format!("{:012}", seq.0);
        (seq.0 > 0 && canonical == digits).then_some(seq)
    }
}

impl fmt::Display for SegmentSeq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A position in the log: after everything before `offset` in segment `seq`, and after all earlier segments.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    pub seq: SegmentSeq,
    pub offset: u64,
}

/// The first index after `last`: 0 for an empty log.
pub(crate) fn end_of(last: Option<LogId>) -> LogIndex {
    last.map_or(LogIndex(0), |id| id.index.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_strangers_are_not_segments() {
        let seq = SegmentSeq(12);
        assert_eq!(SegmentSeq::parse(&seq.file_name(), "segment-"), Some(seq));
        for name in ["segment-12", "segment-000000000000", "segment-00000000001x", "segment-000000000012.tmp", "lock"] {
            assert_eq!(SegmentSeq::parse(name, "segment-"), None, "{name}");
        }
    }
}
