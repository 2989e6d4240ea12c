//! Adds up the totals of batches and shards.

use std::ops::Add;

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
