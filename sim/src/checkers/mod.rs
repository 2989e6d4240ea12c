//! The checkers, one file each: one for every promise to clients, and for the invariants inside the cluster.
//!
//! ```text
//!  History (what clients saw) ──▶ ALL, one after the other ──▶ violations
//!  facts from inside (digests, terms, logs) ──▶ replicas, terms, agreement ──▶ violations
//! ```
//! Invariant: a correct cluster raises no violation, whatever the faults and the clients do. Where the contract leaves
//! something open (an unknown outcome, the order of concurrent calls, a clock within its bounds), the checker does too.
//!
//! To add a checker, add a file with a `CHECKER`, and list it in `ALL`. Internal checkers go in `INSIDE`, and are fed by
//! `marks.rs`, `transitions.rs`, `director.rs` or `inspect.rs`. It must pass thousands of clean seeds, and catch a planted bug.

pub mod acked;
pub mod agreement;
pub mod answers;
pub mod availability;
mod backups;
mod begin;
pub mod behind;
pub mod bucket;
pub mod cleanup;
mod commits;
pub mod counters;
pub mod deliveries;
pub mod durable;
mod effects;
mod fencing;
pub mod final_reads;
pub mod hand_over;
pub mod iterators;
pub mod kept;
mod leased;
pub mod leases;
pub mod levels;
pub mod liveness;
pub mod members;
mod numbered;
mod only;
pub mod operations;
pub mod order;
mod proofs;
pub mod ranges;
pub mod rates;
pub mod refused;
mod repeats;
pub mod replicas;
pub mod resources;
pub mod rest;
mod restores;
pub mod retention;
pub mod routing;
mod sealed;
pub mod sent;
pub mod sequence;
pub mod session;
pub mod settings;
mod shared;
pub mod streams;
pub mod terms;
pub mod timestamps;
pub mod transitions;
pub mod verdict;

#[cfg(test)]
mod model;
#[cfg(test)]
mod script;

use std::fmt;
use std::time::Duration;

use crate::history::{At, History, Ns, ShardView};

/// Violations kept for each checker. One is enough to fail the run; a few more show the pattern.
const KEPT: usize = 20;

/// What a checker needs to know about a run besides its history.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Correct wall-clock time when the run begins, in ms since the epoch.
    pub epoch_ms: u64,
    /// No node's wall clock is ever further ahead of the correct time than this.
    pub ahead_ms: u64,
    /// No record is deleted by a time that is further ahead of the correct time than this.
    pub deletes_ahead_ms: u64,
    /// No node's wall clock is ever further behind the correct time than this.
    pub behind_ms: u64,
    /// No monotonic clock runs faster than true time by more than this, in parts per million.
    pub drift_ppm: u64,
    /// Retention of a stream created without an explicit one.
    pub retention_ms: u64,
    /// Everything must work again within this time after faults have stopped.
    pub liveness: Duration,
    /// Whether nodes enforce the shards' rate limits.
    pub throttled: bool,
    /// When groups elected a new leader, if known.
    pub elections: Option<Vec<At>>,
    /// Whether the run may have damaged stored bytes, so that nodes may report damage.
    pub damaged: bool,
    /// Whether records move to an object store.
    pub tiered: bool,
}

impl Bounds {
    /// Correct clocks, no damage, and a cluster's defaults.
    pub fn exact(epoch_ms: u64) -> Bounds {
        Bounds {
            epoch_ms,
            ahead_ms: 0,
            deletes_ahead_ms: u64::MAX,
            behind_ms: 0,
            drift_ppm: 0,
            retention_ms: braid_stream::limits::RETENTION_MS_DEFAULT,
            liveness: Duration::from_secs(30),
            throttled: true,
            elections: Some(Vec::new()),
            damaged: false,
            tiered: false,
        }
    }

    /// The latest time that any node's clock may show at `at`.
    pub fn clock_max_ms(&self, at: At) -> u64 {
        // Saturating: a call that never returned ends at `At::NEVER`.
        self.epoch_ms.saturating_add(at.ns / 1_000_000).saturating_add(self.ahead_ms + 1)
    }

    /// The earliest time that any node's clock may show at `at`.
    pub fn clock_min_ms(&self, at: At) -> u64 {
        self.epoch_ms.saturating_add(at.ns / 1_000_000).saturating_sub(self.behind_ms + 1)
    }

    /// Records of the shard below this offset may have been trimmed by `at`.
    pub fn trimmed_by(&self, history: &History, stream: &str, view: &ShardView, at: At) -> u64 {
        let retention_ms = self.retention_of(history, stream);
        let latest_ms = (self.epoch_ms + 1).saturating_add(at.ns / 1_000_000).saturating_add(self.deletes_ahead_ms);
        let now_ms = self.clock_max_ms(at).min(latest_ms);
        // Even records that no client saw are not older than the run.
        match self.clock_min_ms(At { ns: 0, nth: 0 }).saturating_add(retention_ms) >= now_ms {
            true => 0,
            false => view.may_be_trimmed(retention_ms, now_ms),
        }
    }

    /// The shortest retention that the stream may have had, over all streams of this name and all changes of the
    /// setting.
    pub fn retention_of(&self, history: &History, stream: &str) -> u64 {
        let asked = history.creations(stream).filter_map(|create| match create.call {
            crate::history::Admin::Create { retention_ms, .. } => Some(retention_ms),
            _ => None,
        });
        let kept = asked.map(|ms| if ms == 0 { self.retention_ms } else { ms });
        // Records trimmed under a shorter retention do not come back.
        kept.chain(history.retentions(stream)).min().unwrap_or(self.retention_ms)
    }
}

/// A broken promise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// What is wrong, in one sentence.
    pub what: String,
    /// When it showed, if known.
    pub at: Option<At>,
    /// The calls and records that prove it, one per line.
    pub evidence: Vec<String>,
}

impl Violation {
    pub fn new(checker: &'static str, what: impl fmt::Display) -> Violation {
        Violation { checker, what: what.to_string(), at: None, evidence: Vec::new() }
    }

    pub fn at(mut self, at: At) -> Violation {
        self.at = Some(at);
        self
    }

    pub fn because(mut self, evidence: impl fmt::Display) -> Violation {
        self.evidence.push(evidence.to_string());
        self
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.checker, self.what)?;
        if let Some(at) = self.at {
            write!(f, " (seen at {at})")?;
        }
        for line in &self.evidence {
            write!(f, "\n    {line}")?;
        }
        Ok(())
    }
}

/// A checker that judges a history.
pub struct Checker {
    pub name: &'static str,
    /// The promise it checks, in one sentence.
    pub promise: &'static str,
    pub check: fn(&History, &Bounds) -> Vec<Violation>,
}

/// Every checker of histories, in the order in which to read their reports.
pub const ALL: &[Checker] = &[
    acked::CHECKER,
    refused::CHECKER,
    sent::CHECKER,
    sequence::CHECKER,
    order::CHECKER,
    ranges::CHECKER,
    routing::CHECKER,
    session::CHECKER,
    iterators::CHECKER,
    timestamps::CHECKER,
    retention::CHECKER,
    rates::CHECKER,
    behind::CHECKER,
    final_reads::CHECKER,
    liveness::CHECKER,
    streams::CHECKER,
    answers::CHECKER,
    backups::CHECKER,
    sealed::CHECKER,
    resources::CHECKER,
    leased::CHECKER,
    counters::CHECKER,
    numbered::CHECKER,
    shared::CHECKER,
    fencing::CHECKER,
    commits::CHECKER,
    only::CHECKER,
];

/// The names and promises of the checkers that look inside the cluster. They run during a run or at its end.
pub const INSIDE: &[(&str, &str)] = &[
    (replicas::NAME, replicas::PROMISE),
    (hand_over::NAME, hand_over::PROMISE),
    (proofs::NAME, proofs::PROMISE),
    (repeats::NAME, repeats::PROMISE),
    (effects::NAME, effects::PROMISE),
    (restores::NAME, restores::PROMISE),
    (terms::NAME, terms::PROMISE),
    (durable::NAME, durable::PROMISE),
    (kept::NAME, kept::PROMISE),
    (leases::NAME, leases::PROMISE),
    (agreement::NAME, agreement::PROMISE),
    (members::NAME, members::PROMISE),
    (operations::NAME, operations::PROMISE),
    (cleanup::NAME, cleanup::PROMISE),
    (settings::NAME, settings::PROMISE),
    (levels::NAME, levels::PROMISE),
    (bucket::NAME, bucket::PROMISE),
    (deliveries::NAME, deliveries::PROMISE),
    (rest::NAME, rest::PROMISE),
    (availability::NAME, availability::PROMISE),
    (verdict::NAME, verdict::PROMISE),
];

/// Runs [`ALL`]. Keeps a limited number of violations of each checker; the last one says how many more there are.
pub fn check_all(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let mut found = Vec::new();
    for checker in ALL {
        let mut violations = (checker.check)(history, bounds);
        let more = violations.len().saturating_sub(KEPT);
        violations.truncate(KEPT);
        if let (1.., Some(last)) = (more, violations.last_mut()) {
            last.evidence.push(format!("… and {more} more of this kind"));
        }
        found.extend(violations);
    }
    found
}

/// Whether something was on from `from` to `to`. `changes`: when it was on for certain, and when it was perhaps no more.
fn certainly(changes: impl Iterator<Item = (At, bool)>, from: At, to: At) -> bool {
    let (before, after): (Vec<_>, Vec<_>) = changes.partition(|(at, _)| *at < from);
    before.last().is_some_and(|(_, on)| *on) && after.iter().all(|(at, on)| *on || to < *at)
}

/// Formats a duration.
fn ms(ns: Ns) -> String {
    format!("{} ms", ns / 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::script::*;
    use super::*;

    #[test]
    fn a_sound_history_passes() {
        let script = Script::new(1);
        let records = script.puts(5);
        let first = script.iterator(IteratorKind::TrimHorizon);
        script.page(first, 2, &records[..2]);
        script.page(first, 100, &records[2..]);
        script.page(first, 100, &[]);
        let after = script.iterator(IteratorKind::AfterSequence(records[2].number));
        script.page(after, 100, &records[3..]);
        let at = script.iterator(IteratorKind::AtTimestamp(records[3].arrival_ms));
        script.page(at, 1, &records[3..4]);
        script.put_returned(&script.send("refused", 0), vec![Outcome::Refused { reason: Reason::Throttled }]);
        only(&[], script.finish(&records));
    }

    #[test]
    fn names_are_unique_and_every_checker_has_a_promise() {
        let mut names: Vec<&str> = ALL.iter().map(|it| it.name).chain(INSIDE.iter().map(|it| it.0)).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        assert!(ALL.iter().all(|it| !it.promise.is_empty()));
        assert_eq!(Bounds::exact(0).liveness, Duration::from_secs(30));
    }
}
