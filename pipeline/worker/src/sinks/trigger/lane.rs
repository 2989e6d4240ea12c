//! Lambda's retry rules for one lane: those rows of a shard that must be handled in order. It does no I/O.
//!
//! Rows settle in order, as handled or rejected, so one watermark records the progress. A lane holds no row's data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_client::SequenceNumber;
use braid_env::backoff::Backoff;
use braid_pipeline::Trigger;

use super::response::Outcome;
use crate::batch::{Rejection, Row};
use crate::functions::HandlerError;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Replaces the age limit in a replay, which a bad record would otherwise block for ever.
const REPLAY_RETRIES: u32 = 2;

/// A row's offset and sub-sequence number. Its id would not do: a replay's ids are out of order, and can repeat.
pub type Position = (u64, u32);

pub struct Policy {
    batch_size: usize,
    bisect: bool,
    retries: Option<u32>,
    max_age_ms: Option<u64>,
}

#[derive(Clone, Default)]
pub struct Lane {
    /// The last row that was handled or rejected.
    settled: Option<Position>,
    /// The last rows of failed events and of their first halves, nearest on top. No event reaches past one, so newer
    /// rows don't share the fate of a failing event.
    boundaries: Vec<Position>,
    /// Up to `settled`, the rejected rows. After it, the rows that are being retried.
    failures: BTreeMap<Position, Failure>,
}

#[derive(Clone)]
struct Failure {
    attempts: u32,
    error: Arc<HandlerError>,
}

/// The first row that must be sent again.
pub struct Retry {
    pub sequence_number: SequenceNumber,
    pub error: Arc<HandlerError>,
    pub delay: Duration,
}

pub fn position(row: &Row) -> Position {
    (row.offset, row.id.sub_sequence)
}

impl Policy {
    pub fn new(spec: &Trigger, replay: bool) -> Policy {
        Policy {
            batch_size: spec.batch_size() as usize,
            bisect: spec.bisect || replay,
            retries: spec.retries.or((replay && spec.max_age_ms.is_some()).then_some(REPLAY_RETRIES)),
            max_age_ms: spec.max_age_ms.filter(|_| !replay),
        }
    }
}

impl Lane {
    /// Rejects the rows that are too old, and returns those for the next event: none if all are settled.
    pub fn next_rows<'a>(&mut self, rows: &'a [&'a Row], policy: &Policy, now_ms: u64) -> &'a [&'a Row] {
        if let Some(max_age_ms) = policy.max_age_ms {
            let open = &rows[rows.partition_point(|row| self.is_settled(row))..];
            let expired = open.iter().take_while(|row| now_ms.saturating_sub(row.arrival_ms) > max_age_ms).count();
            self.reject_expired(&open[..expired], max_age_ms);
        }
        let open = &rows[rows.partition_point(|row| self.is_settled(row))..];
        let Some(first) = open.first() else { return open };
        self.boundaries.retain(|last| *last >= position(first));
        let count = open.partition_point(|row| self.boundaries.last().is_none_or(|last| position(row) <= *last));
        &open[..count.min(policy.batch_size)]
    }

    /// Applies the outcome of an event. Returns `None` if no failed row is left to retry.
    pub fn record(&mut self, event: &[&Row], outcome: Outcome, policy: &Policy) -> Option<Retry> {
        let (suspects, error, bisect) = match outcome {
            Outcome::Success => {
                self.settle_handled(event);
                return None;
            }
            Outcome::Failure(error) => {
                let bisect = policy.bisect || error.is_too_large();
                (event, error, bisect)
            }
            // Later rows lose no attempt, even if they are listed: many handlers list all that they did not try.
            Outcome::ItemFailure(suspects) => {
                self.settle_handled(&event[..suspects.start]);
                let error = HandlerError::new("BatchItemFailure", "the handler listed the record in batchItemFailures");
                (&event[suspects], error, true)
            }
        };
        self.end_events_with(event);
        let error = Arc::new(error);
        if bisect && suspects.len() > 1 {
            self.end_events_with(&suspects[..suspects.len() / 2]);
            return Some(Retry { sequence_number: suspects[0].id.sequence_number, error, delay: Duration::ZERO });
        }
        self.count_attempt(suspects, error, policy)
    }

    pub fn reject_too_large(&mut self, row: &Row) {
        self.reject(row, Arc::new(HandlerError::event_too_large()));
    }

    pub fn is_settled(&self, row: &Row) -> bool {
        Some(position(row)) <= self.settled
    }

    /// Of rows that are all settled.
    pub fn rejections(&self, rows: &[&Row]) -> impl Iterator<Item = Rejection> {
        assert!(rows.last().is_none_or(|row| self.is_settled(row)));
        rows.iter().filter_map(|row| {
            let Failure { attempts, error } = self.failures.get(&position(row))?;
            Some(Rejection { attempts: *attempts, ..row.reject("processing-failed", &error.code, &error.message) })
        })
    }

    pub fn forget_before(&mut self, offset: u64) {
        self.failures = self.failures.split_off(&(offset, 0));
    }

    fn settle_handled(&mut self, rows: &[&Row]) {
        for row in rows {
            self.failures.remove(&position(row));
            self.settled = Some(position(row));
        }
    }

    fn end_events_with(&mut self, rows: &[&Row]) {
        self.boundaries.extend(rows.last().copied().map(position));
        self.boundaries.dedup();
    }

    fn count_attempt(&mut self, rows: &[&Row], error: Arc<HandlerError>, policy: &Policy) -> Option<Retry> {
        let mut retry = None;
        for row in rows {
            let attempts = self.attempts(row).saturating_add(1);
            self.failures.insert(position(row), Failure { attempts, error: error.clone() });
            if retry.is_none() && policy.retries.is_some_and(|retries| attempts > retries) {
                self.settled = Some(position(row));
            } else {
                let delay = BACKOFF.ceiling(attempts);
                retry.get_or_insert(Retry { sequence_number: row.id.sequence_number, error: error.clone(), delay });
            }
        }
        retry
    }

    fn reject_expired(&mut self, rows: &[&Row], max_age_ms: u64) {
        let Some(first) = rows.first() else { return };
        let age = humantime::format_duration(Duration::from_millis(max_age_ms));
        let cause = self.failures.get(&position(first)).map(|last| format!("; the handler failed with {}", last.error));
        let message = format!("the record is older than {age}{}", cause.unwrap_or_default());
        let error = Arc::new(HandlerError::new("RecordAgeExceeded", &message));
        for row in rows {
            self.reject(row, error.clone());
        }
    }

    fn reject(&mut self, row: &Row, error: Arc<HandlerError>) {
        self.failures.insert(position(row), Failure { attempts: self.attempts(row), error });
        self.settled = Some(position(row));
    }

    fn attempts(&self, row: &Row) -> u32 {
        self.failures.get(&position(row)).map_or(0, |failure| failure.attempts)
    }
}
