//! Notices when clients' calls keep failing, whatever the cause is.
//!
//! Invariant: a client's own mistake or quota never counts, and neither does the moment of an election or a move. A call that
//! succeeds takes no lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::StreamId;

use super::Symptom;
use crate::call::{Call, Check, Error, Reason};

/// Failures must go on for this long. An election or a restart takes a few seconds.
const GRACE: Duration = Duration::from_secs(20);

/// This long without a failure ends a streak. It is longer than a call's default deadline.
const QUIET: Duration = Duration::from_secs(12);

/// A call that times out sooner had too short a deadline.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallKind {
    Write(StreamId),
    Read(StreamId),
    /// It uses a consumer group, a table or the device store.
    KeyedState,
}

/// Failures with no quiet time between them.
struct Streak {
    first: Instant,
    last: Instant,
    /// The last one's message.
    message: String,
}

/// The current streaks of this node's clients.
#[derive(Default)]
pub struct CallErrors(Mutex<BTreeMap<(Check, CallKind), Streak>>);

/// A call in progress. If it is dropped before its [end](Attempt::end), it has timed out.
pub struct Attempt<'a> {
    /// `None` once it has ended, and for a forwarded call: the node that the client called counts that.
    errors: Option<&'a CallErrors>,
    kind: CallKind,
    began: Instant,
}

impl CallErrors {
    pub fn begin(&self, call: &Call, kind: CallKind) -> Attempt<'_> {
        Attempt { errors: (!call.is_forwarded()).then_some(self), kind, began: Instant::now() }
    }

    /// Notes a call's error, however long the call took. So a timeout does not count.
    pub fn note(&self, call: &Call, kind: CallKind, error: &Error) {
        self.begin(call, kind).end([error]);
    }

    fn extend_streak(&self, check: Check, kind: CallKind, began: Instant, message: &str) {
        let now = Instant::now();
        let mut streaks = self.lock();
        let known = streaks.get(&(check, kind)).filter(|streak| began <= streak.last + QUIET);
        let first = known.map_or(began, |streak| streak.first);
        streaks.insert((check, kind), Streak { first, last: now, message: message.into() });
    }

    /// Drops the streaks that no call in progress can continue.
    pub fn forget_old(&self) {
        self.lock().retain(|_, streak| streak.last.elapsed() <= 3 * QUIET);
    }

    /// One symptom for each kind of call that keeps failing, with the time since which it does.
    pub(super) fn symptoms(&self) -> Vec<(Symptom, Instant)> {
        let mut found: BTreeMap<(Check, &str), (Symptom, Instant)> = BTreeMap::new();
        for (&(check, kind), streak) in self.lock().iter() {
            if streak.last - streak.first < GRACE || streak.last.elapsed() > QUIET {
                continue;
            }
            let (calls, streams) = match kind {
                CallKind::Write(stream) => ("writes", BTreeSet::from([stream])),
                CallKind::Read(stream) => ("reads", BTreeSet::from([stream])),
                CallKind::KeyedState => ("calls to consumer groups or tables", BTreeSet::new()),
            };
            let new = || (Symptom::new(check, format!("{calls} get the error \"{}\"", streak.message)), streak.first);
            found.entry((check, calls)).or_insert_with(new).0.streams.extend(streams);
        }
        found.into_values().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Check, CallKind), Streak>> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Attempt<'_> {
    /// Ends the call with the errors that its client gets: none, its own, or those of its records.
    pub fn end<'e>(mut self, errors: impl IntoIterator<Item = &'e Error>) {
        let Some(streaks) = self.errors.take() else { return };
        let counted = errors.into_iter().filter_map(|error| Some((self.failed_check(error)?, error)));
        if let Some((check, error)) = counted.min_by_key(|(check, _)| *check) {
            streaks.extend_streak(check, self.kind, self.began, &error.message);
        }
    }

    /// The check against which the error counts. `None` if the cluster is not at fault.
    fn failed_check(&self, error: &Error) -> Option<Check> {
        match error.reason {
            // For a read, this reason says that the object store or a former home has failed.
            Reason::Overloaded if matches!(self.kind, CallKind::Read(_)) => Some(Check::Calls),
            Reason::Overloaded | Reason::Full => Some(Check::Load),
            Reason::Late => (self.began.elapsed() >= TIMEOUT_MIN).then_some(Check::Calls),
            // With a group, the shard is sealed there, and the call has waited in vain for its new home.
            Reason::WrongRange => error.group.map(|_| Check::Calls),
            Reason::NotLeader(_)
            | Reason::NoLeader
            | Reason::Stopping
            | Reason::DiskFull
            | Reason::NoStreamKey
            | Reason::Damaged
            | Reason::Lost
            | Reason::Internal => Some(Check::Calls),
            _ => None,
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(streaks) = self.errors
            && self.began.elapsed() >= TIMEOUT_MIN
        {
            streaks.extend_streak(Check::Calls, self.kind, self.began, "no result in time");
        }
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time;

    use super::*;
    use crate::call::Origin;

    const WRITE: CallKind = CallKind::Write(StreamId(1));
    const SECOND: Duration = Duration::from_secs(1);

    fn failing(errors: &CallErrors) -> Vec<Check> {
        errors.symptoms().into_iter().map(|(symptom, _)| symptom.check).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_lasting_faults_of_the_cluster_count_and_they_clear() {
        for (reason, origin, pause_s, expected) in [
            (Reason::NoLeader, Origin::Client, 1, vec![Check::Calls]),
            (Reason::Internal, Origin::Client, 10, vec![Check::Calls]),
            (Reason::Overloaded, Origin::Client, 1, vec![Check::Load]),
            (Reason::NoLeader, Origin::Client, 15, vec![]),
            (Reason::NoLeader, Origin::Peer, 1, vec![]),
            (Reason::Invalid, Origin::Client, 1, vec![]),
            (Reason::LimitExceeded, Origin::Client, 1, vec![]),
            (Reason::WrongRange, Origin::Client, 1, vec![]),
            (Reason::Late, Origin::Client, 1, vec![]),
        ] {
            let errors = CallErrors::default();
            let call = Call { origin, ..Call::of_node(Instant::now()) };
            for _ in 0..30 / pause_s {
                time::sleep(pause_s * SECOND).await;
                errors.note(&call, WRITE, &Error::new(reason.clone(), "why"));
            }
            assert_eq!(failing(&errors), expected, "{reason:?} from {origin:?} every {pause_s} s");
            time::sleep(QUIET + SECOND).await;
            assert_eq!(failing(&errors), []);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_hang_count_from_their_start() {
        let errors = CallErrors::default();
        for expected in [vec![], vec![Check::Calls]] {
            let attempt = errors.begin(&Call::of_node(Instant::now()), WRITE);
            time::sleep(10 * SECOND).await;
            drop(attempt);
            assert_eq!(failing(&errors), expected);
        }
    }
}
