//! What a query keeps of its records until the watermark has passed them: its `windows` or its `history`.
//!
//! Invariant: the tables up to a time depend only on the rows, and on the time up to which the store was closed before.

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_client::SequenceNumber;

use super::record::{Input, Refusal};
use super::windows::Table;

pub struct NewRow<'a> {
    pub input: &'a Input,
    pub time_ms: i64,
    /// Empty without sessions.
    pub session_key: String,
    pub line: Arc<str>,
}

pub trait Store: Send + Sync {
    /// The results up to this time are final.
    fn closed_ms(&self) -> Option<i64>;

    /// Zero if it has no rows.
    fn bytes(&self) -> u64;

    /// Whether a row of this time is kept, and whether it is late. `is_restored`: an earlier step has kept it.
    fn judge(&self, time_ms: i64, is_restored: bool) -> (bool, Result<(), Refusal>);

    /// A shard's records must come in order.
    fn insert(&mut self, row: NewRow<'_>);

    /// Once the watermark is here, closing must not wait for more records.
    fn next_end_ms(&self) -> Option<i64>;

    /// Closing up to this time leaves no rows.
    fn last_end_ms(&self) -> Option<i64>;

    /// How far to close now, at most to the watermark.
    fn pace(&mut self, watermark_ms: i64, _frontier_ms: u64) -> i64 {
        watermark_ms
    }

    /// Closes up to the end of the next table, if that is by `until_ms`. If there is none, closes up to `until_ms`.
    fn close_next(&mut self, until_ms: i64) -> Option<Table>;

    /// Where to read each shard again to restore the rows.
    fn oldest(&self) -> BTreeMap<u32, SequenceNumber>;
}
