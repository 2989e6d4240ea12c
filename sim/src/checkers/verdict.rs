//! The cluster's verdict on itself is true: not "well" while a copy is missing or clients keep failing, and "well" after recovery.
//!
//! `run/verdict.rs` asks for the verdicts, with the code of `braid cluster health`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use braid_stream::GroupId;

use super::{Violation, ms};
use crate::history::{At, History, Ns, Outcome, Reason, Via};

pub const NAME: &str = "verdict";
pub const PROMISE: &str = "the cluster is not called healthy while a copy is missing or puts or reads have failed for 30 s, and is after recovery";

const SECOND: Ns = 1_000_000_000;

/// Clients may fail for this long before the verdict must show it.
const FAILING_MAX: Ns = 30 * SECOND;

/// After a longer pause between two calls, nobody knows whether the cluster has served meanwhile.
const PAUSE_MAX: Ns = 5 * SECOND;

/// One verdict.
#[derive(Clone, Debug)]
pub struct Look {
    pub during: Range<Ns>,
    /// The findings that are more than notes, or why there is no verdict. Empty if the cluster is called healthy.
    pub problems: Vec<String>,
    /// The groups that really lacked a copy all that time.
    pub short_groups: BTreeSet<GroupId>,
}

/// The calls of one kind that a node gets for a stream.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Calls {
    node: Arc<str>,
    /// "puts to" or "reads of".
    kind: &'static str,
    stream: Arc<str>,
}

/// A time in which the node refused all these calls through the cluster's fault.
struct Outage {
    calls: Calls,
    during: Range<Ns>,
}

/// Reports the first verdict that is too good.
pub fn check(looks: &[Look], history: &History) -> Option<Violation> {
    let outages = outages(history);
    looks.iter().find_map(|look| too_good(look, &outages))
}

/// `look` is the last of those that have waited for a recovered cluster's verdict.
pub fn check_recovered(look: &Look, waited: Ns) -> Option<Violation> {
    let problem = look.problems.first()?;
    let violation = Violation::new(NAME, format!("{} after its recovery, the cluster says: {problem}", ms(waited)));
    Some(look.problems[1..].iter().fold(violation, Violation::because))
}

fn too_good(look: &Look, outages: &[Outage]) -> Option<Violation> {
    if !look.problems.is_empty() {
        return None;
    }
    let Range { start, end } = look.during;
    let truth = if let Some(group) = look.short_groups.first() {
        format!("Raft group {group} lacked a copy")
    } else {
        let covers = |outage: &&Outage| outage.during.start + FAILING_MAX <= start && end <= outage.during.end;
        let Outage { calls: Calls { node, kind, stream }, during } = outages.iter().find(covers)?;
        format!("{node} had refused all {kind} {stream} for {}", ms(start - during.start))
    };
    Some(Violation::new(NAME, format!("the cluster was called healthy at {}, although {truth}", ms(start))))
}

/// A call without a response neither begins nor ends an outage: the client's own link may be at fault.
fn outages(history: &History) -> Vec<Outage> {
    let mut responses: BTreeMap<Calls, Vec<(Ns, bool)>> = BTreeMap::new();
    let mut note = |via: &Via, kind, stream: &Arc<str>, at: At, has_failed| {
        if let Via::Node(node) = via {
            let calls = Calls { node: node.clone(), kind, stream: stream.clone() };
            responses.entry(calls).or_default().push((at.ns, has_failed));
        }
    };
    for put in &history.puts {
        let is_answered = put.outcomes.iter().any(|outcome| !matches!(outcome, Outcome::Unknown { .. }));
        if let Some(returned) = put.returned
            && is_answered
        {
            let is_failure =
                |outcome: &Outcome| matches!(outcome, Outcome::Refused { reason } if is_clusters_fault(*reason));
            note(&put.via, "puts to", &put.call.stream, returned, put.outcomes.iter().all(is_failure));
        }
    }
    for read in &history.reads {
        for page in &read.pages {
            note(&page.via, "reads of", &read.stream, page.returned, false);
        }
    }
    for refusal in &history.refused_reads {
        note(&refusal.via, "reads of", &refusal.stream, refusal.at, is_clusters_fault(refusal.reason));
    }
    let mut outages = Vec::new();
    for (calls, responses) in responses {
        outages.extend(streaks(responses).into_iter().map(|during| Outage { calls: calls.clone(), during }));
    }
    outages
}

fn is_clusters_fault(reason: Reason) -> bool {
    matches!(reason, Reason::NoLeader | Reason::DiskFull | Reason::Damaged | Reason::Internal)
}

/// The runs of failures without a success or a long pause. `responses` has each one's time, and whether it is a failure.
fn streaks(mut responses: Vec<(Ns, bool)>) -> Vec<Range<Ns>> {
    responses.sort_unstable();
    let runs = responses.chunk_by(|earlier, later| earlier.1 == later.1 && later.0 - earlier.0 <= PAUSE_MAX);
    runs.filter(|run| run[0].1).map(|run| run[0].0..run[run.len() - 1].0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(second: Ns, problems: &[&str], short_groups: &[u32]) -> Look {
        Look {
            during: second * SECOND..second * SECOND + 1,
            problems: problems.iter().map(ToString::to_string).collect(),
            short_groups: short_groups.iter().copied().map(GroupId).collect(),
        }
    }

    #[test]
    fn a_missing_copy_needs_a_finding_and_a_recovered_cluster_has_none() {
        assert!(too_good(&look(1, &[], &[2]), &[]).is_some());
        assert!(too_good(&look(1, &["Node 1 does not answer."], &[2]), &[]).is_none());
        assert!(too_good(&look(1, &[], &[]), &[]).is_none());
        assert!(check_recovered(&look(1, &["Node 1 does not answer."], &[]), SECOND).is_some());
        assert!(check_recovered(&look(1, &[], &[]), SECOND).is_none());
    }

    #[test]
    fn only_thirty_seconds_of_nothing_but_failures_need_a_finding() {
        let is_too_good = |second: Ns, every: usize, success: Option<Ns>| {
            let responses = (10..60).step_by(every).map(|at| (at * SECOND, Some(at) != success)).collect();
            let calls = Calls { node: "node".into(), kind: "puts to", stream: "s".into() };
            let outage = |during| Outage { calls: calls.clone(), during };
            too_good(&look(second, &[], &[]), &Vec::from_iter(streaks(responses).into_iter().map(outage))).is_some()
        };
        assert!(is_too_good(40, 1, None));
        assert!(!is_too_good(39, 1, None));
        assert!(!is_too_good(60, 1, None));
        assert!(!is_too_good(40, 6, None));
        assert!(!is_too_good(40, 1, Some(20)));
    }
}
