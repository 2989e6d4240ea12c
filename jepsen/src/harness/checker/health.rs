//! Finds the moments at which the cluster was called healthy although a copy was missing, or clients kept failing.
//!
//! Not here: that it is called healthy again. The nemesis waits for that after each episode, and aborts the run otherwise.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::{Anomaly, Findings};
use crate::harness::history::{Action, History, Outcome, Time};
use crate::harness::nemesis::Fault;

/// Clients may fail for this long before the verdict must show it.
const FAILING_MAX: Duration = Duration::from_secs(30);

/// After a longer time without a call in progress, nobody knows whether the cluster has served meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) fn check(history: &History, findings: &mut Findings) {
    let mut troubles = missing_copies(history);
    troubles.extend(failing_clients(history));
    for look in history.looks.iter().filter(|look| look.problems.is_empty()) {
        let covers = |during: &Range<Time>| during.start <= look.invoked && look.completed <= during.end;
        if let Some((_, trouble)) = troubles.iter().find(|(during, _)| covers(during)) {
            findings.add(Anomaly::CalledHealthy, format_args!("at {:.1?}, in spite of {trouble}", look.invoked));
        }
    }
}

/// How soon the verdict must show the fault. `None` if all replicas may go on working.
fn noticed_within(fault: Fault) -> Option<Duration> {
    use Fault::*;
    match fault {
        Kill | Pause | PowerLoss | StaleMajority => Some(Duration::from_secs(1)),
        Isolate | Deaf | Mute | Halves | DiskFull | DiskHang | DiskFailure => Some(Duration::from_secs(10)),
        _ => None,
    }
}

/// The times at which the verdict must show a fault, each with the fault.
fn missing_copies(history: &History) -> Vec<(Range<Time>, String)> {
    let effective = history.faults.iter().filter(|injection| injection.effect.count > 0);
    let troubles = effective.filter_map(|injection| {
        let noticed = injection.began + noticed_within(injection.step.fault)?;
        Some((noticed..injection.healed, injection.to_string()))
    });
    troubles.collect()
}

/// The times at which the verdict must show that a node serves no write, or no read, of a stream.
fn failing_clients(history: &History) -> Vec<(Range<Time>, String)> {
    let mut by_kind = BTreeMap::<_, Vec<_>>::new();
    for op in &history.ops {
        let Some(node) = op.node else { continue };
        let (calls, stream) = match &op.action {
            Action::Append { stream, .. } => ("writes to", *stream),
            Action::Read { shard, .. } => ("reads of", shard.stream),
            _ => continue,
        };
        by_kind.entry((node, calls, stream)).or_default().push(op);
    }
    let mut troubles = Vec::new();
    for ((node, calls, stream), ops) in by_kind {
        let has_failed = |outcome: &Outcome| *outcome != Outcome::Ok;
        let streaks = ops.chunk_by(|earlier, later| {
            has_failed(&earlier.outcome) == has_failed(&later.outcome) && later.invoked <= earlier.completed + PAUSE_MAX
        });
        for streak in streaks.filter(|streak| has_failed(&streak[0].outcome)) {
            let first = streak[0].completed;
            let last = streak[streak.len() - 1].invoked;
            let trouble = format!("{calls} {stream} that have failed at node {node} since {first:.1?}");
            troubles.push((first + FAILING_MAX..last, trouble));
        }
    }
    troubles
}
