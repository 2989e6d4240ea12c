//! The results of this node's health checks. Its status, its metrics and `safe-to-stop` all read them here.
//!
//! ```text
//!  controllers/prober/ ─▶ symptoms ──┐
//!  failed reads ───────▶ unreadable ─┼─▶ failed checks ─▶ status, metrics
//!  clients' calls ─────▶ calls.rs ───┘
//! ```
//! Invariant: no result outlives its measurement. If the prober stops, the check [`Check::Probes`] fails.
//!
//! Not here: what a failed check means for the cluster, and what fixes it. The doctor decides that.

mod calls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Bug, planted};
use braid_stream::{Catalog, GroupId, StreamId};

use crate::call::{Check, FailedCheck};
use crate::read::unreadable::Unreadable;
pub use calls::{CallErrors, CallKind};

/// The streams that a failed check names.
const STREAMS_NAMED: usize = 20;

/// The failures of one check that a status lists. Every client fetches a status when it connects.
const LISTED_MAX: usize = 100;

/// Several of the prober's rounds.
const RESULTS_EXPIRE: Duration = Duration::from_secs(25);

/// A read may fail for this long, unless its records are lost. That is more than one of the prober's rounds.
const READ_GRACE: Duration = Duration::from_secs(12);

/// Something that the prober has seen. It fails its check once it has lasted for `grace`.
#[derive(Clone, Debug)]
pub struct Symptom {
    pub check: Check,
    pub group: Option<GroupId>,
    /// Tells it from the others of its check and group, and changes whenever the operation advances.
    pub identity: String,
    pub grace: Duration,
    pub streams: BTreeSet<StreamId>,
    pub cause: String,
}

impl Symptom {
    /// A symptom that fails its check at once, and hurts no particular group or stream.
    pub fn new(check: Check, cause: impl Into<String>) -> Symptom {
        let streams = BTreeSet::new();
        Symptom { check, group: None, identity: String::new(), grace: Duration::ZERO, streams, cause: cause.into() }
    }
}

/// The prober's jobs that find symptoms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Round,
    Bucket,
}

/// What a job has seen last: each symptom with the time since which it has lasted.
struct Observation {
    at: Instant,
    symptoms: Vec<(Symptom, Instant)>,
}

/// See the module's documentation.
pub struct Checks {
    pub calls: CallErrors,
    pub unreadable: Arc<Unreadable>,
    observations: Mutex<BTreeMap<Source, Observation>>,
}

impl Checks {
    /// A node with an object store is not healthy before it has tried that: an upgrade would go on to the next node.
    pub fn new(has_object_store: bool) -> Checks {
        let checks =
            Checks { calls: CallErrors::default(), unreadable: Arc::default(), observations: Mutex::default() };
        let untried = has_object_store.then(|| Symptom::new(Check::Probes, "it has not tried the object store yet"));
        checks.observe(Source::Round, Vec::new());
        checks.observe(Source::Bucket, Vec::from_iter(untried));
        checks
    }

    /// Replaces all that `source` has seen before.
    pub fn observe(&self, source: Source, symptoms: Vec<Symptom>) {
        let key = |symptom: &Symptom| (symptom.check, symptom.group, symptom.identity.clone());
        let now = Instant::now();
        let mut observations = self.observations();
        if symptoms.is_empty() && observations.contains_key(&source) && planted(Bug::AlarmStays) {
            return;
        }
        let before = observations.remove(&source).into_iter().flat_map(|observation| observation.symptoms);
        let began = BTreeMap::from_iter(before.map(|(symptom, since)| (key(&symptom), since)));
        let with_start = |symptom: Symptom| {
            let since = began.get(&key(&symptom)).copied().unwrap_or(now);
            (symptom, since)
        };
        observations.insert(source, Observation { at: now, symptoms: symptoms.into_iter().map(with_start).collect() });
    }

    /// The checks that fail now, with the names of their streams.
    pub fn failed(&self, catalog: &Catalog) -> Vec<FailedCheck> {
        let mut listed: BTreeMap<Check, Vec<FailedCheck>> = BTreeMap::new();
        for (symptom, since) in self.lasting_symptoms() {
            let Symptom { check, group, streams, cause, .. } = symptom;
            let names = Vec::from_iter(streams.iter().filter_map(|id| Some(&catalog.stream_by_id(*id)?.name)));
            let others = listed.entry(check).or_default();
            if others.len() < LISTED_MAX {
                others.push(FailedCheck {
                    check,
                    group,
                    streams: names.iter().take(STREAMS_NAMED).map(ToString::to_string).collect(),
                    stream_count: u32::try_from(names.len()).unwrap_or(u32::MAX),
                    cause,
                    failing_for: since.elapsed(),
                });
            }
        }
        listed.into_values().flatten().collect()
    }

    /// Each check's label in the metrics, and whether it fails.
    pub fn results(&self) -> Vec<(&'static str, bool)> {
        let failing = BTreeSet::from_iter(self.lasting_symptoms().into_iter().map(|(symptom, _)| symptom.check));
        Check::ALL.iter().map(|(check, label)| (*label, failing.contains(check))).collect()
    }

    fn lasting_symptoms(&self) -> Vec<(Symptom, Instant)> {
        let mut lasting = self.calls.symptoms();
        for Observation { at, symptoms } in self.observations().values() {
            lasting.extend(symptoms.iter().filter(|(symptom, since)| *at - *since >= symptom.grace).cloned());
            if at.elapsed() > RESULTS_EXPIRE {
                lasting.push((Symptom::new(Check::Probes, "its health checks don't run, or hang"), *at));
            }
        }
        for (group, read) in self.unreadable.all() {
            if read.is_lost || read.last_failure - read.first_failure >= READ_GRACE {
                let check = if read.is_lost { Check::LostRecords } else { Check::Read };
                let streams = BTreeSet::from([read.shard.stream]);
                let symptom = Symptom { group: Some(group), streams, ..Symptom::new(check, read.cause) };
                lasting.push((symptom, read.first_failure));
            }
        }
        lasting
    }

    fn observations(&self) -> MutexGuard<'_, BTreeMap<Source, Observation>> {
        self.observations.lock().expect("no panic while locked")
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time;

    use super::*;

    const ROUND: Duration = Duration::from_secs(5);

    fn failing(checks: &Checks) -> Vec<&'static str> {
        checks.results().into_iter().filter(|(_, is_failing)| *is_failing).map(|(label, _)| label).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_operation_that_stands_still_fails_and_only_until_it_advances() {
        let checks = Checks::new(false);
        for (step, expected) in [(1, 0), (2, 0), (3, 0), (3, 0), (3, 1), (4, 0)] {
            let moving = Symptom::new(Check::Progress, "a move");
            checks.observe(Source::Round, vec![Symptom { identity: format!("{step}"), grace: 2 * ROUND, ..moving }]);
            checks.observe(Source::Bucket, Vec::new());
            time::sleep(ROUND).await;
            assert_eq!(failing(&checks).len(), expected, "step {step}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_and_old_results_are_a_failure() {
        let checks = Checks::new(true);
        assert_eq!(failing(&checks), ["probes"]);
        checks.observe(Source::Bucket, Vec::new());
        assert!(failing(&checks).is_empty());
        time::sleep(RESULTS_EXPIRE + ROUND).await;
        assert_eq!(failing(&checks), ["probes"]);
    }
}
