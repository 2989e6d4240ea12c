//! What a shard's progress says that a database has, and whether that applies to the database at hand. Pure.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use braid_pipeline::{Counts, Loaded, Progress};

#[derive(Copy, Clone, PartialEq, Debug)]
pub enum Claim {
    Stored(Loaded),
    /// An older worker wrote the progress. It has only totals, so only a loss that they can't explain is certain.
    Estimated {
        counts: Counts,
        /// The offset of the last record that was processed.
        position: u64,
        /// The destination is the one that the delivery was created with.
        never_updated: bool,
    },
}

/// The table that a delivery writes to now, by the hashes of [`Loaded`].
pub struct Identity {
    pub database: u64,
    pub table: u64,
    /// The names under which the delivery has written to this database, or to the one that it is a copy of.
    pub known_as: BTreeSet<u64>,
}

impl Claim {
    /// `None` if nothing was delivered. `version` is the resource's.
    pub fn new(progress: &Progress, position: Option<u64>, version: u64) -> Option<Claim> {
        if let Some(loaded) = progress.loaded {
            return Some(Claim::Stored(loaded));
        }
        let counts = progress.counts.filter(|counts| counts.delivered > 0)?;
        Some(Claim::Estimated { counts, position: position?, never_updated: version == 1 })
    }

    /// The offsets that were loaded into this table, whose database has the position `stored`. `None` if the claim is
    /// about another table or database.
    pub fn loaded(&self, here: &Identity, stored: Option<u64>) -> Option<RangeInclusive<u64>> {
        match *self {
            Claim::Stored(Loaded { database, table, first_offset, last_offset }) => {
                let same = table == here.table && (database == here.database || here.known_as.contains(&database));
                same.then_some(first_offset..=last_offset)
            }
            Claim::Estimated { counts, position, never_updated } => {
                // A batch without rows does not move the database's position.
                let left_out = counts.failed + counts.filtered + counts.expired;
                let first = (position + 1).saturating_sub(counts.delivered + left_out);
                match stored {
                    Some(stored) if stored + left_out >= position => Some(first.min(stored)..=stored),
                    None if !never_updated => None,
                    _ => Some(first..=position),
                }
            }
        }
    }

    /// The loaded offsets that the database no longer has.
    pub fn missing(&self, here: &Identity, stored: Option<u64>) -> Option<RangeInclusive<u64>> {
        let (first, last) = self.loaded(here, stored)?.into_inner();
        Some(stored.map_or(first, |stored| first.max(stored + 1))..=last).filter(|missing| !missing.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(database: u64, table: u64, known_as: &[u64]) -> Identity {
        Identity { database, table, known_as: known_as.iter().copied().collect() }
    }

    #[test]
    fn rows_are_missing_only_from_their_own_table_in_their_database_or_a_copy_of_it() {
        let claim = Claim::Stored(Loaded { database: 1, table: 1, first_offset: 5, last_offset: 19 });
        for (case, here, stored, missing) in [
            ("no loss", identity(1, 1, &[1]), Some(19), None),
            ("a restored cluster", identity(1, 1, &[1]), Some(30), None),
            ("a failover", identity(1, 1, &[1]), Some(9), Some(10..=19)),
            ("a backup from before the first batch", identity(1, 1, &[]), None, Some(5..=19)),
            ("a backup from before an update of --table", identity(1, 1, &[1]), Some(2), Some(5..=19)),
            ("a standby under its own name", identity(2, 1, &[1]), Some(9), Some(10..=19)),
            ("a standby that lacks the shard", identity(2, 1, &[1]), None, Some(5..=19)),
            ("another database", identity(2, 1, &[]), None, None),
            ("back to an earlier database", identity(2, 1, &[2]), Some(4), None),
            ("another table", identity(1, 2, &[1]), Some(9), None),
        ] {
            assert_eq!(claim.missing(&here, stored), missing, "{case}");
        }
    }

    #[test]
    fn totals_alone_prove_only_a_loss_that_they_cannot_explain() {
        let counts = Counts { delivered: 12, failed: 1, filtered: 1, expired: 1 };
        let progress = Progress { counts: Some(counts), ..Progress::default() };
        for (version, stored, missing) in [
            (1, Some(19), None),
            (1, Some(16), None),
            (1, Some(15), Some(16..=19)),
            (2, Some(15), Some(16..=19)),
            (1, None, Some(5..=19)),
            (2, None, None),
        ] {
            let claim = Claim::new(&progress, Some(19), version).unwrap();
            assert_eq!(claim.missing(&identity(1, 1, &[]), stored), missing, "{version}, {stored:?}");
        }
        let undelivered = Progress { counts: Some(Counts { delivered: 0, ..counts }), ..Progress::default() };
        assert_eq!(Claim::new(&undelivered, Some(19), 1), None);
    }
}
