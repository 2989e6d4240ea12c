//! Adds up the totals of batches and shards.

use std::ops::{Add, Sub};

use crate::Counts;

impl Add for Counts {
    type Output = Counts;

    fn add(self, other: Counts) -> Counts {
        Counts {
            delivered: self.delivered + other.delivered,
            failed: self.failed + other.failed,
            filtered: self.filtered + other.filtered,
            expired: self.expired + other.expired,
        }
    }
}

/// What was added to earlier totals.
impl Sub for Counts {
    type Output = Counts;

    fn sub(self, earlier: Counts) -> Counts {
        Counts {
            delivered: self.delivered - earlier.delivered,
            failed: self.failed - earlier.failed,
            filtered: self.filtered - earlier.filtered,
            expired: self.expired - earlier.expired,
        }
    }
}
