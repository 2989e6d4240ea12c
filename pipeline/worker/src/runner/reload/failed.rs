//! Which rows of a gap are in the error stream.
//!
//! A failure may come any time after its record, so only reading the error stream to its end finds them all. A gap's
//! first batch does that, and keeps the failures of later batches. Those read only what was appended since.

use std::collections::{BTreeMap, BTreeSet};

use braid_client::Checkpoint;
use braid_pipeline::Failure;

use crate::batch::{Row, RowId};
use crate::runner::commit::{Cut, Failures};
use crate::runner::error_stream::{ErrorStream, Start};
use crate::sinks::postgres::Gap;
use crate::stall::Stall;

/// For a gap, and for all others together. Each takes about 1 KiB.
const KEPT_MAX: usize = 20_000;

/// By the gap's shard and last offset.
#[derive(Default)]
pub struct Failed(BTreeMap<(String, u64), (Window, Checkpoint)>);

/// The failures of all batches that have an offset from `start` up to, but without, `end`.
struct Window {
    start: u64,
    end: u64,
    /// By the first and last offset of the batch in which they failed. A replayed row may fail in several.
    failures: BTreeMap<(u64, u64, RowId), Failure>,
}

impl Failed {
    pub fn retain(&mut self, gaps: &[Gap]) {
        self.0.retain(|(shard, last), _| gaps.iter().any(|gap| gap.shard == *shard && gap.last == *last));
    }

    pub async fn read(&mut self, stream: &ErrorStream<'_>, gap: &Gap, cut: &Cut) -> Result<Failures, Stall> {
        let (key, first, last) = ((gap.shard.clone(), gap.last), cut.id.first.offset.0, cut.id.last.offset.0);
        let (mut window, start) = match self.0.remove(&key) {
            Some((window, read)) if window.start <= first && last < window.end => (window, Start::Checkpoint(read)),
            _ => (Window { start: first, end: gap.last + 1, failures: BTreeMap::new() }, Start::Record(cut.id.first)),
        };
        let read = stream.scan(start, |id, failure| window.add(&gap.shard, id, failure, last)).await?;
        let failures = window.select(&cut.rows);
        if self.0.values().map(|(other, _)| other.failures.len()).sum::<usize>() > KEPT_MAX {
            self.0.clear();
        }
        self.0.insert(key, (window, read));
        Ok(failures)
    }
}

impl Window {
    /// A full window shrinks, but always covers the offset `needed`.
    fn add(&mut self, shard: &str, id: RowId, failure: Failure, needed: u64) {
        let bounds = || {
            let (first, last) = failure.batch.strip_prefix(shard)?.strip_prefix('-')?.split_once('-')?;
            first.parse::<u64>().ok().zip(last.parse::<u64>().ok())
        };
        let Some((first, last)) = bounds().filter(|(first, last)| *first < self.end && *last >= self.start) else {
            return;
        };
        self.failures.insert((first, last, id), Failure { raw_data: None, error_message: String::new(), ..failure });
        if self.failures.len() > KEPT_MAX
            && let Some(latest) = self.failures.last_entry().filter(|latest| latest.key().0 > needed)
        {
            self.end = self.end.min(latest.remove_entry().0.0);
        }
    }

    /// The failures of these rows' records, in the batches that had these rows.
    fn select(&self, rows: &[Row]) -> Failures {
        let record = |id| RowId { output: None, ..id };
        let rows = BTreeSet::from_iter(rows.iter().map(|row| (record(row.id), row.offset)));
        let has_row = |&(first, last, id): &(u64, u64, RowId)| {
            rows.range((record(id), first)..).next().is_some_and(|found| *found <= (record(id), last))
        };
        self.failures.iter().filter(|(key, _)| has_row(key)).map(|(key, failure)| (key.2, failure.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn window(end: u64) -> Window {
        Window { start: 0, end, failures: BTreeMap::new() }
    }

    fn failure(batch: &str) -> Failure {
        Failure { batch: batch.into(), ..Failure::default() }
    }

    #[test]
    fn a_row_is_left_out_only_where_it_failed() {
        let (mut window, mut rows) = (window(10), testing::batch(0, [""]).rows);
        for batch in ["r1-7-2-4", "r1-77-5-9", "s1-7-5-9"] {
            window.add("r1-7", rows[0].id, failure(batch), 9);
        }
        let failed = (0..10).filter(|offset| {
            rows[0].offset = *offset;
            !window.select(&rows).is_empty()
        });
        assert_eq!(failed.collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn a_full_window_ends_before_the_first_failure_that_it_has_dropped() {
        let rows = testing::batch(0, vec![""; KEPT_MAX + 10]).rows;
        for (needed, end) in [(5, KEPT_MAX), (KEPT_MAX + 2, KEPT_MAX + 3)] {
            let mut window = window(u64::MAX);
            for row in rows.iter().rev() {
                window.add("s0-7", row.id, failure(&format!("s0-7-{0}-{0}", row.offset)), needed as u64);
            }
            assert_eq!((window.end, window.select(&rows[..end]).len()), (end as u64, end));
        }
    }
}
