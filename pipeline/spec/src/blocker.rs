//! The reasons to wait that need an operator's decision. A worker's report names one, and the CLI finds it there.
//!
//! The words are a wire format: released workers and nodes carry only a report's text. Decode them only to show a report and to
//! offer its remedies. A worker never acts on them, because a destination's error could quote them.

use std::fmt;

/// Displays as the words with which a worker's reason begins. Programs of all versions must agree on them.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Blocker {
    /// A database has lost rows, and retention has removed their records.
    LostRows,
    /// A table has rows, and the database has no position that says which.
    LostPositions,
    /// A batch was staged before an update, at a destination that now fails.
    FormerDestination,
    /// An Iceberg table was rolled back, restored or replaced.
    LostCommits,
    /// A source can't read all changes: its slot is gone, or the database has another history.
    LostChanges,
    /// Tables of a database copy differ from the source's until they are reloaded. The other tables go on.
    StoppedTables,
}

impl Blocker {
    /// The blocker that a worker's reason names, if any.
    pub fn find(reason: &str) -> Option<Blocker> {
        let all = [
            Blocker::FormerDestination,
            Blocker::LostPositions,
            Blocker::LostRows,
            Blocker::LostCommits,
            Blocker::LostChanges,
            Blocker::StoppedTables,
        ];
        all.into_iter().find(|blocker| reason.contains(&blocker.to_string()))
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Blocker::LostRows => "the database has lost rows that retention has removed from the stream",
            Blocker::LostPositions => "the table has rows, but braid_positions has no position of this delivery",
            Blocker::LostCommits => "the table has lost rows that were committed to it",
            Blocker::LostChanges => "the stream may lack changes of the database",
            Blocker::StoppedTables => "the copy has stopped some tables",
            Blocker::FormerDestination => "a batch for the former destination is pending",
        })
    }
}
