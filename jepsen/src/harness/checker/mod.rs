//! The checkers: pure functions from a [`History`] to the anomalies in it.
//!
//! Records are unique, and the final reads give each shard's order. So all checks but linearizability need no search,
//! and take linear time.

pub mod availability;
mod health;
mod ledger;
mod linearizability;
mod reads;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use self::availability::Availability;
use self::ledger::Ledger;
use super::history::{Action, Api, History, Op, Outcome, RegisterCall, Start};
use super::workload::Workload;

/// A finding keeps this many examples, and counts the rest.
const EXAMPLES_MAX: usize = 12;

/// A kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// A record that was acknowledged or read is not in the stream.
    Lost,
    /// A record is in the stream more than once.
    Duplicate,
    /// A record that no client wrote.
    Phantom,
    /// The stream or a delivery has a record that was refused.
    RefusedYetStored,
    /// A record is not at the position that its acknowledgement gave.
    Misplaced,
    /// A reader skipped an offset, or began at the wrong one.
    Gap,
    /// A writer's records are out of order, also across splits and merges.
    KeyOrder,
    /// A record precedes one that was acknowledged before it was sent, or has a later arrival time than its successor.
    RealTimeOrder,
    /// A read missed a record that was acknowledged or read before the read began.
    StaleRead,
    /// Two reads returned different records for one offset.
    Divergence,
    /// The conditional appends, or the updates of a lease, have no valid order.
    NotLinearizable,
    /// A consumer group or a delivery missed an acknowledged record.
    Unprocessed,
    /// A healthy node did not serve a shard for longer than the limit, or a node that is cut off refused calls too late.
    Unavailable,
    /// A node kept or regained a leadership although it was faulty.
    FaultyLeader,
    /// `braid cluster health` found nothing, although a copy was missing or clients kept failing.
    CalledHealthy,
    /// A node panicked, or needs an operator.
    Crash,
    /// The cluster did not recover, or the harness failed.
    Aborted,
    /// A fault or a workload had no effect, or a checker could not decide. The run shows less than it claims.
    Inconclusive,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Anomaly::Lost => "lost",
            Anomaly::Duplicate => "duplicate",
            Anomaly::Phantom => "phantom",
            Anomaly::RefusedYetStored => "refused yet stored",
            Anomaly::Misplaced => "misplaced",
            Anomaly::Gap => "gap",
            Anomaly::KeyOrder => "key order",
            Anomaly::RealTimeOrder => "real-time order",
            Anomaly::StaleRead => "stale read",
            Anomaly::Divergence => "diverging replicas",
            Anomaly::NotLinearizable => "not linearizable",
            Anomaly::Unprocessed => "unprocessed",
            Anomaly::Unavailable => "unavailable",
            Anomaly::FaultyLeader => "faulty leader",
            Anomaly::CalledHealthy => "called healthy",
            Anomaly::Crash => "crash",
            Anomaly::Aborted => "aborted",
            Anomaly::Inconclusive => "inconclusive",
        })
    }
}

/// The violations of one kind.
#[derive(Debug, Default)]
pub struct Finding {
    pub count: u64,
    pub examples: Vec<String>,
}

impl Finding {
    /// The examples, and how many violations they leave out.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let others = self.count - self.examples.len() as u64;
        self.examples.iter().cloned().chain((others > 0).then(|| format!("and {others} more")))
    }
}

/// The violations in a history.
#[derive(Debug, Default)]
pub struct Findings(pub BTreeMap<Anomaly, Finding>);

impl Findings {
    fn add(&mut self, anomaly: Anomaly, example: fmt::Arguments<'_>) {
        let finding = self.0.entry(anomaly).or_default();
        finding.count += 1;
        if finding.examples.len() < EXAMPLES_MAX {
            finding.examples.push(example.to_string());
        }
    }
}

/// The result of all checkers.
#[derive(Debug)]
pub struct Verdict {
    pub findings: Findings,
    /// One for each of the history's faults; empty without the probe workload.
    pub availability: Vec<Availability>,
}

impl Verdict {
    pub fn is_valid(&self) -> bool {
        self.findings.0.is_empty()
    }
}

/// Runs all checkers.
pub fn check(history: &History) -> Verdict {
    let mut findings = Findings::default();
    if let Some(cause) = &history.aborted {
        // Without the final reads, every record would count as lost.
        findings.add(Anomaly::Aborted, format_args!("{cause}"));
    } else {
        let ledger = Ledger::new(history, &mut findings);
        writes::check(history, &ledger, &mut findings);
        reads::check(history, &ledger, &mut findings);
        linearizability::check(history, &mut findings);
        idle_workloads(history, &mut findings);
    }
    for crash in &history.crashes {
        findings.add(Anomaly::Crash, format_args!("{crash}"));
    }
    for injection in history.faults.iter().filter(|injection| injection.effect.count == 0 && !injection.may_be_masked) {
        findings.add(Anomaly::Inconclusive, format_args!("{injection} had no effect ({})", injection.effect));
    }
    health::check(history, &mut findings);
    let availability = availability::check(history, &mut findings);
    Verdict { findings, availability }
}

/// A workload whose characteristic operation never succeeded has tested nothing.
fn idle_workloads(history: &History, findings: &mut Findings) {
    let exercises = |op: &Op| match &op.action {
        Action::Append { stream: stream @ (Workload::Bulk | Workload::Idempotent), .. } => Some(*stream),
        Action::Read { shard, start, records } if !records.is_empty() && op.api != Api::Subscription => {
            let by_time = matches!(start, Start::Timestamp(_));
            (by_time || matches!(shard.stream, Workload::Probe | Workload::Append)).then_some(shard.stream)
        }
        Action::Consume { shard, records } if !records.is_empty() => Some(shard.stream),
        Action::Delivered { records } if !records.is_empty() => Some(Workload::Delivery),
        Action::Register { workload, call: RegisterCall::Swap { .. }, .. } => Some(*workload),
        _ => None,
    };
    let exercised: BTreeSet<Workload> =
        history.ops.iter().filter(|op| op.outcome == Outcome::Ok).filter_map(exercises).collect();
    for workload in history.workloads.iter().filter(|workload| !exercised.contains(workload)) {
        findings.add(Anomaly::Inconclusive, format_args!("the workload {workload} never succeeded"));
    }
}
