//! What an answer means for each record of a batch: settled, or to be sent again.
//!
//! Owns the rule for sending records again. Its invariant: a record is sent again only if two conditions hold. It was
//! certainly not appended (or the application chose at-least-once), *and* no later record of its key is, or may be, in
//! the stream. Pure; `queue` owns the queues.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::limits::PUT_RECORDS_MAX;

use super::Outcome;
use super::pending::Pending;
use super::record::{Ack, PutFailed};
use crate::admin::shards::ShardId;
use crate::caller::Reason;
use crate::error::{Error, ErrorKind};

/// An encoded batch is full with this many bytes, like a log entry. A larger one would only keep its shards waiting longer.
const ENCODED_BYTES_MAX: u64 = 1 << 20;

/// How batches are cut, and how long records are retried.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub records_max: usize,
    /// Data plus partition keys.
    pub bytes_max: u64,
    /// Batches in flight per group. `None`: the limit follows the latency.
    pub in_flight_max: Option<usize>,
    pub linger: Duration,
    /// Time from the put until the producer gives up.
    pub delivery_timeout: Duration,
    pub retry_unknown: bool,
    /// The records have numbers: of those for one shard in a batch, all are appended or none.
    pub whole_slices: bool,
    /// Batches may exceed the limits of PutRecords, because they travel only as AppendSlices.
    pub encoded: bool,
}

/// What a node's answer says about one record. An acknowledgement may be for a run, and has its first record's position.
#[derive(Clone, Debug)]
pub(super) enum Verdict {
    Acked(Ack),
    /// Certainly not appended. If the error is retryable, the same record may be accepted later.
    Refused(Error),
    /// The node refused the whole batch because of one of its records: send each one separately.
    Apart,
    /// The node does not know the call: send the record again at once, with another.
    Unsupported,
    Unknown(Error),
}

/// What remains of a shard's part of a batch after it is judged.
pub(super) struct After<T> {
    /// Records to send again, in order.
    pub again: Vec<Pending<T>>,
    /// Whether a record was appended.
    pub acked: bool,
    /// If a record failed: the wait that the node asked for. The backoff comes on top.
    pub pause: Option<Duration>,
    /// Why records have to be sent again. Those behind them wait for the same reason.
    pub cause: Option<Error>,
}

impl<T> After<T> {
    /// Settles a slice whose records are all acknowledged. [`Rules::judge`] would do the same, at a higher cost.
    pub fn all_acked(slice: impl Iterator<Item = (Pending<T>, Verdict)>, resolved: &mut Vec<(T, Outcome)>) -> After<T> {
        resolved.extend(slice.map(|(record, verdict)| match verdict {
            Verdict::Acked(ack) => (record.token, Ok(ack)),
            other => unreachable!("{other:?} is no acknowledgement"),
        }));
        After { again: Vec::new(), acked: true, pause: None, cause: None }
    }
}

impl Rules {
    /// The records and bytes of a full batch.
    pub fn full_batch(&self) -> (usize, u64) {
        if self.encoded {
            (self.records_max, self.bytes_max.min(ENCODED_BYTES_MAX))
        } else {
            (self.slice_records_max(), self.bytes_max)
        }
    }

    /// The most records for one shard in a batch.
    pub fn slice_records_max(&self) -> usize {
        self.records_max.min(PUT_RECORDS_MAX)
    }

    /// Whether `next` may join a batch of `runs` with `count` records, and `bytes` of data and keys.
    pub fn fits<T>(&self, runs: &[Pending<T>], count: usize, bytes: u64, next: &Pending<T>) -> bool {
        let (records_max, bytes_max) = self.full_batch();
        runs.is_empty()
            || (count + next.count() <= records_max
                && bytes + next.size() <= bytes_max
                && !next.alone
                && !runs[0].alone)
    }

    pub fn is_expired<T>(&self, record: &Pending<T>, now: Instant) -> bool {
        record.put_at + self.delivery_timeout <= now
    }

    /// Decides which of a shard's records in a batch are settled and which are sent again.
    pub fn judge<T>(
        &self,
        mut slice: Vec<(Pending<T>, Verdict)>,
        now: Instant,
        resolved: &mut Vec<(T, Outcome)>,
    ) -> After<T> {
        assert!(slice.iter().all(|(record, _)| record.count() == 1), "a run is split before it is judged");
        let cause = name_causes(&mut slice);
        let mut after = After { again: Vec::new(), acked: false, pause: None, cause };
        // Go backwards, so that each record knows whether a later one of its key is, or may be, in the stream already.
        let mut ahead: BTreeSet<String> = BTreeSet::new();
        let first_resolved = resolved.len();
        for (mut record, verdict) in slice.into_iter().rev() {
            let overtaken = ahead.contains(&record.record.key);
            let expired = self.is_expired(&record, now);
            match verdict {
                Verdict::Acked(ack) => {
                    after.acked = true;
                    ahead.insert(record.record.key);
                    resolved.push((record.token, Ok(ack)));
                }
                Verdict::Unknown(error) => {
                    after.pause = after.pause.or(Some(Duration::ZERO));
                    reachable!(Mark::ProducerUnknown);
                    if (self.retry_unknown || planted(Bug::UnknownRetried)) && !overtaken && !expired {
                        record.in_doubt = true;
                        after.again.push(record);
                    } else {
                        ahead.insert(record.record.key.clone());
                        resolved.push(failed(record, error));
                    }
                }
                Verdict::Apart => {
                    record.alone = true;
                    after.again.push(record);
                }
                Verdict::Unsupported => after.again.push(record),
                Verdict::Refused(error) => {
                    let retry = error.is_retryable();
                    if retry {
                        after.pause = Some(after.pause.unwrap_or_default().max(error.retry_after()));
                    }
                    sometimes!(retry && overtaken, Mark::ProducerOvertaken);
                    sometimes!(retry && expired, Mark::ProducerTimedOut);
                    if retry && !overtaken && !expired {
                        reachable!(Mark::ProducerRetries);
                        after.again.push(record);
                        continue;
                    }
                    resolved.push(match (retry, overtaken) {
                        (true, true) => refused_outcome(record, overtaken_by(error)),
                        (true, false) => expired_outcome(record, Some(&error)),
                        (false, _) => refused_outcome(record, error),
                    });
                }
            }
        }
        if !planted(Bug::RetryReorders) {
            after.again.reverse();
        }
        resolved[first_resolved..].reverse();
        after
    }
}

impl Verdict {
    /// An answer came that does not say what became of the record.
    pub fn unknown(why: String) -> Verdict {
        Verdict::Unknown(Error::new(ErrorKind::Internal, why).not_done(false))
    }

    /// Whether the verdict suggests that the shard `expected` is closed or has moved to another leader.
    pub fn doubts_route(&self, expected: ShardId) -> bool {
        match self {
            Verdict::Acked(ack) => ack.sequence_number.shard_index != expected.0,
            Verdict::Refused(error) => matches!(
                error.reason(),
                None | Some(Reason::ShardClosed | Reason::WrongRange | Reason::NotLeader | Reason::NoLeader)
            ),
            Verdict::Unknown(_) => true,
            Verdict::Apart | Verdict::Unsupported => false,
        }
    }
}

/// With `keep_order`, a node refuses all records of a shard behind a refused one. Gives them the cause of that one.
/// Returns the last cause that may pass: the records behind the batch wait for it too.
fn name_causes<T>(slice: &mut [(Pending<T>, Verdict)]) -> Option<Error> {
    let mut cause: Option<Error> = None;
    for (_, verdict) in slice {
        match verdict {
            Verdict::Refused(error) if error.reason() == Some(Reason::PredecessorRefused) => {
                if let Some(cause) = &cause {
                    *error = cause.clone().not_done(true);
                }
            }
            Verdict::Refused(error) | Verdict::Unknown(error) if error.is_retryable() => cause = Some(error.clone()),
            _ => {}
        }
    }
    cause
}

/// A later record of the same key was appended, or may have been.
fn overtaken_by(refusal: Error) -> Error {
    let error = refusal.of_kind(ErrorKind::Overtaken).retry(false, Duration::ZERO);
    error.context("a later record of its key is or may be in the stream, so it was not sent again; it was refused")
}

/// The outcome of a record whose time is over. `last`: why it, or a record before it, was last not appended.
pub(super) fn expired_outcome<T>(record: Pending<T>, last: Option<&Error>) -> (T, Outcome) {
    let slow = || Error::new(ErrorKind::TimedOut, "the records before it took too long");
    let cause = last.cloned().unwrap_or_else(slow).not_done(true);
    refused_outcome(record, cause.context("not appended within the delivery timeout"))
}

/// The outcome of a record that is given up because the producer closes.
pub(super) fn given_up_outcome<T>(record: Pending<T>, in_flight: bool) -> (T, Outcome) {
    if in_flight {
        let why = Error::new(ErrorKind::Closed, "the producer was closed before a node had answered");
        return failed(record, why.not_done(false));
    }
    refused_outcome(record, Error::new(ErrorKind::Closed, "the producer was closed before the record was sent"))
}

/// Refused; or Unknown, if an earlier attempt may have appended the record.
fn refused_outcome<T>(record: Pending<T>, error: Error) -> (T, Outcome) {
    let error = match record.in_doubt {
        true => error.not_done(false).context("an earlier attempt may have appended it; the last one"),
        false => error,
    };
    failed(record, error)
}

fn failed<T>(record: Pending<T>, error: Error) -> (T, Outcome) {
    (record.token, Err(PutFailed::new(record.record, error)))
}
