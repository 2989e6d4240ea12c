//! The verdict: all findings, and whether the cluster is healthy.

use serde::Serialize;
use ts_rs::TS;

use crate::facts::Facts;
use crate::{Finding, replicas, rules, single_copy};

/// The doctor's result. It serializes as `braid doctor -o json` prints it.
#[derive(Clone, Debug, Serialize, TS)]
#[non_exhaustive]
pub struct Diagnosis {
    /// No finding is more than a note.
    #[serde(rename = "well")]
    pub is_healthy: bool,
    /// How many nodes of a healthy cluster may fail at once.
    pub nodes_that_may_fail: usize,
    /// The most urgent first.
    pub findings: Vec<Finding>,
    /// How many nodes were examined.
    #[serde(skip)]
    pub nodes: usize,
    /// How many Raft groups were examined.
    #[serde(skip)]
    pub groups: usize,
}

/// Applies the rules to `facts`. `others` are the findings that need more than the nodes' statuses.
pub fn diagnose(facts: &Facts, others: Vec<Finding>) -> Diagnosis {
    let mut findings = [rules::diagnose(facts), Vec::from_iter(single_copy::diagnose(facts)), others].concat();
    findings.sort_by_key(|finding| finding.urgency);
    Diagnosis {
        is_healthy: !findings.iter().any(Finding::is_problem),
        nodes_that_may_fail: replicas::spare_nodes(facts),
        findings,
        nodes: facts.nodes.len(),
        groups: facts.groups.len(),
    }
}

impl Diagnosis {
    /// Inserts `flags`, such as `--endpoint a:7070`, into each `braid` command, so that it reaches the same cluster.
    pub fn with_flags(mut self, flags: &str) -> Diagnosis {
        let steps = self.findings.iter_mut().flat_map(|finding| &mut finding.steps);
        for command in steps.filter_map(|step| step.command.as_mut()) {
            *command = with_flags(command, flags);
        }
        self
    }
}

fn with_flags(command: &str, flags: &str) -> String {
    let one = |command: &str| match (command.strip_prefix("braid "), flags.trim()) {
        (None, _) | (_, "") => command.to_string(),
        (Some(rest), flags) => format!("braid {flags} {rest}"),
    };
    command.split(" && ").map(one).collect::<Vec<_>>().join(" && ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_reach_the_same_cluster() {
        let flags = "--endpoint a:1 ";
        let both = with_flags("braid safe-to-stop 2 && systemctl restart braid", flags);
        assert_eq!(both, "braid --endpoint a:1 safe-to-stop 2 && systemctl restart braid");
        assert_eq!(with_flags("journalctl -u braid", flags), "journalctl -u braid");
        assert_eq!(with_flags("braid doctor", ""), "braid doctor");
    }
}
