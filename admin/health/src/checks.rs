//! Findings from the nodes' own health checks: they try what users do, and count the errors that clients get.
//!
//! Invariant: every failed check is a finding, also one that this version does not know. It is left out only if another finding
//! explains it, or if its node no longer leads its group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{FailedCheck, GroupId, HealthCheck, NodeId};

use super::facts::{Facts, Report};
use super::rules::{is_full, reports};
use super::words::{capital, groups_text, nodes_text};
use super::{Finding, Step, Urgency, slow_disks};
use crate::text::{age_text, escaped};

/// The streams that a finding names.
const STREAMS_NAMED: usize = 10;

/// The failures that one finding reports.
#[derive(Default)]
struct Failure<'a> {
    nodes: BTreeSet<NodeId>,
    groups: BTreeSet<GroupId>,
    streams: BTreeSet<&'a str>,
    has_more_streams: bool,
    /// The first node's. Usually all have the same.
    cause: &'a str,
    lasted: Duration,
}

/// The findings about the cluster itself.
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    findings(facts, |check| !is_about_usage(check))
}

/// The findings about what its users demand. `braid cluster health` leaves them out, like a table's budget.
pub fn diagnose_usage(facts: &Facts) -> Vec<Finding> {
    findings(facts, is_about_usage)
}

/// A note, because a rolling upgrade must not wait for these nodes' checks.
pub fn unchecked_nodes(facts: &Facts) -> Vec<Finding> {
    let old = Vec::from_iter(reports(facts).filter(|(_, _, report)| !report.has_checks).map(|(id, ..)| id));
    if old.is_empty() {
        return Vec::new();
    }
    vec![Finding {
        urgency: Urgency::Note,
        summary: format!("The version of {} has no health checks.", nodes_text(&old)),
        impact: "This report may miss unreadable records there, and errors that clients get.".into(),
        steps: vec![Step::manual("Upgrade the cluster: docs/operate/upgrade.md")],
    }]
}

/// A sentence that names the streams that the check's failures hurt, with a space before it. Empty if there are none.
pub fn affected_streams(facts: &Facts, check: HealthCheck) -> String {
    let mut failure = Failure::default();
    for (id, _, report) in reports(facts) {
        report.failed_checks.iter().filter(|failed| failed.check == check).for_each(|failed| failure.add(id, failed));
    }
    failure.streams_text()
}

fn is_about_usage(check: HealthCheck) -> bool {
    matches!(check, HealthCheck::Load | HealthCheck::Limits | HealthCheck::Consumers)
}

fn findings(facts: &Facts, is_wanted: fn(HealthCheck) -> bool) -> Vec<Finding> {
    let mut failures: BTreeMap<(HealthCheck, &str), Failure<'_>> = BTreeMap::new();
    for (id, _, report) in reports(facts) {
        let is_news = |failed: &&FailedCheck| !is_explained(report, failed) && !is_outdated(facts, id, failed);
        for failed in report.failed_checks.iter().filter(|failed| is_wanted(failed.check)).filter(is_news) {
            failures.entry((failed.check, subject(failed))).or_default().add(id, failed);
        }
    }
    failures.iter().map(|((check, _), failure)| finding(facts, *check, failure)).collect()
}

/// What tells the findings of one check apart.
fn subject(failed: &FailedCheck) -> &str {
    match failed.check {
        HealthCheck::LostRecords => failed.streams.first().map_or("", String::as_str),
        HealthCheck::Progress | HealthCheck::Limits | HealthCheck::Consumers | HealthCheck::Unspecified => {
            &failed.cause
        }
        _ => "",
    }
}

/// Whether another finding about the node names the cause.
fn is_explained(report: &Report, failed: &FailedCheck) -> bool {
    let lacks_bucket = report.failed_checks.iter().any(|other| other.check == HealthCheck::ObjectStore);
    match failed.check {
        HealthCheck::Disk => is_full(report) || report.disk_stalled_for.is_some(),
        HealthCheck::Tiering => lacks_bucket,
        HealthCheck::Read => lacks_bucket || report.missing_cluster_key.is_some(),
        _ => false,
    }
}

/// A node that is cut off may still believe that it leads, or that nobody does.
fn is_outdated(facts: &Facts, node: NodeId, failed: &FailedCheck) -> bool {
    use HealthCheck::{Commit, Limits, Read, Tiering};
    let leader = failed.group.and_then(|group| facts.groups.get(&group)?.leader);
    let is_alive = |leader| facts.nodes.get(&leader).is_some_and(|node| node.report.is_some() || node.answers_peers);
    matches!(failed.check, Commit | Read | Tiering | Limits)
        && leader.is_some_and(|leader| leader != node && is_alive(leader))
}

impl<'a> Failure<'a> {
    fn add(&mut self, node: NodeId, failed: &'a FailedCheck) {
        if self.nodes.is_empty() {
            self.cause = failed.cause.trim_end_matches('.');
        }
        self.nodes.insert(node);
        self.groups.extend(failed.group);
        self.streams.extend(failed.streams.iter().map(String::as_str));
        self.has_more_streams |= failed.stream_count as usize > failed.streams.len();
        self.lasted = self.lasted.max(failed.failing_for);
    }

    fn first_node(&self) -> NodeId {
        *self.nodes.first().expect("a failure has a node")
    }

    /// A sentence that names the streams, with a space before it. Empty if there are none.
    fn streams_text(&self) -> String {
        let names = Vec::from_iter(self.streams.iter().take(STREAMS_NAMED).map(|name| escaped(name)));
        let more = if self.has_more_streams || self.streams.len() > names.len() { ", and others" } else { "" };
        match names.len() {
            0 => String::new(),
            1 if more.is_empty() => format!(" It affects stream {}.", names[0]),
            _ => format!(" It affects streams {}{more}.", names.join(", ")),
        }
    }
}

fn finding(facts: &Facts, check: HealthCheck, failure: &Failure<'_>) -> Finding {
    let (urgency, impact) = meaning(facts, check, failure);
    let summary = format!("{}.{}", summary(check, failure), failure.streams_text());
    Finding { urgency, summary, impact, steps: steps(check, failure) }
}

fn summary(check: HealthCheck, failure: &Failure<'_>) -> String {
    let nodes = nodes_text(&Vec::from_iter(failure.nodes.iter().copied()));
    let groups = groups_text(&Vec::from_iter(failure.groups.iter().copied()));
    let cause = escaped(failure.cause);
    let lasted = age_text(failure.lasted);
    match check {
        HealthCheck::Probes => format!("{} could not be checked: {cause}", capital(&nodes)),
        HealthCheck::Disk => format!("The disk of {nodes} fails: {cause}"),
        HealthCheck::Commit => format!("Nothing has been committed in {groups} for {lasted}: {cause}"),
        HealthCheck::Read => format!("Records of {groups} can't be read on {nodes}: {cause}"),
        HealthCheck::LostRecords => format!("Records are unreadable: {cause}"),
        HealthCheck::ObjectStore => format!("Tiered storage fails on {nodes}: {cause}"),
        HealthCheck::Tiering if groups.is_empty() => format!("Tiered storage does not work: {cause}"),
        HealthCheck::Tiering => format!("Tiered storage does not work in {groups}: {cause}"),
        HealthCheck::Calls => format!("Clients of {nodes} have failed for {lasted}: {cause}"),
        HealthCheck::Load => format!("Clients have overloaded {nodes} for {lasted}: {cause}"),
        HealthCheck::Progress => format!("{} has not advanced for {lasted}", capital(&cause)),
        HealthCheck::Limits if groups.is_empty() => format!("A limit of {nodes} is nearly used up: it has {cause}"),
        HealthCheck::Consumers => format!("A consumer is stuck: {cause}"),
        HealthCheck::Limits => format!("A limit of {groups} is nearly used up: it has {cause}"),
        HealthCheck::Settings => format!("The settings of {nodes} don't fit the cluster: {cause}"),
        _ => format!("A check that this program does not know fails on {nodes}: {cause}"),
    }
}

fn meaning(facts: &Facts, check: HealthCheck, failure: &Failure<'_>) -> (Urgency, String) {
    let uploads = || {
        let full_in = reports(facts).filter_map(|(_, _, report)| report.disk?.full_in).min();
        let full = full_in.map_or(String::new(), |time| format!(" The first is full in {}.", age_text(time)));
        format!("Writes go on, and what is not uploaded stays on the disks.{full}")
    };
    let (urgency, impact) = match check {
        HealthCheck::ObjectStore if !failure.streams.is_empty() => {
            return (Urgency::Now, format!("Their older records can't be read for now. {}", uploads()));
        }
        HealthCheck::ObjectStore => {
            let leaders = "Such a node leads no Raft group that another can lead.";
            return (Urgency::Soon, format!("No records are unreadable. {leaders} {}", uploads()));
        }
        HealthCheck::Tiering => return (Urgency::Soon, uploads()),
        HealthCheck::Disk => (Urgency::Soon, "Its replicas stop when one of their own writes fails."),
        HealthCheck::Commit => (Urgency::Now, "Nothing can be written there."),
        HealthCheck::Read => (Urgency::Now, "Readers that need these records wait."),
        HealthCheck::LostRecords => (Urgency::Now, "Readers stop at these records, on every node."),
        HealthCheck::Calls => (Urgency::Now, "These calls have not succeeded, or their outcome is unknown."),
        HealthCheck::Load => (Urgency::Soon, "The refused calls did nothing, and clients repeat them."),
        HealthCheck::Progress => {
            (Urgency::Soon, "Other changes wait for it. A sealed shard takes no writes until it has moved.")
        }
        HealthCheck::Limits => (Urgency::Soon, "When it is used up, new ones are refused."),
        HealthCheck::Consumers => (Urgency::Soon, "Nobody processes these shards, and no other member gets them."),
        HealthCheck::Settings => (Urgency::Soon, "If it starts with an empty disk, it founds a second cluster."),
        _ => (Urgency::Soon, "Reads or writes may fail there."),
    };
    (urgency, impact.into())
}

fn steps(check: HealthCheck, failure: &Failure<'_>) -> Vec<Step> {
    let node = failure.first_node();
    let log = Step::run(format!("The log of node {node} says more:"), "journalctl -u braid -n 100");
    let storage = Step::run("See all errors:", "braid cluster storage");
    let others_first = Step::manual("Fix the other findings first: one of them may be the cause.");
    let restart = Step::run(
        format!("If it lasts, restart node {node}, on its machine. Other nodes take over:"),
        format!("braid safe-to-stop {node} && systemctl restart braid"),
    );
    match check {
        HealthCheck::Probes => {
            vec![Step::run("After a start, this takes some seconds. Look again:", "braid doctor"), log]
        }
        HealthCheck::Disk => slow_disks::steps(node),
        HealthCheck::LostRecords => recover_records(failure.streams.first().copied()),
        HealthCheck::ObjectStore => {
            let fix = "Give each node the cluster's object_store settings, and check the server or mount, and the key.";
            vec![Step::manual(fix), storage]
        }
        HealthCheck::Tiering => {
            let fix = "Check the bucket's quota and lifecycle rules, the key's permissions, and the link to it.";
            vec![Step::manual(fix), storage, Step::run("Look for lost objects:", "braid cluster check-bucket --deep")]
        }
        HealthCheck::Load => {
            vec![Step::run("Write less, or add nodes and give them a share:", "braid cluster rebalance")]
        }
        HealthCheck::Consumers => vec![Step::manual(
            "Restart that member's program. With the option max_poll_interval, it gives its shards away by itself.",
        )],
        HealthCheck::Limits if failure.groups.is_empty() => {
            vec![Step::manual("Raise max_subscriptions on this node, or stop the readers that nobody needs.")]
        }
        HealthCheck::Limits => vec![Step::manual(
            "Reuse the names of producers, and delete what nobody needs. Deleting a stream deletes its records.",
        )],
        HealthCheck::Settings => vec![
            Step::run(
                "Print the new [[cluster]] list. With three copies, this changes nothing:",
                "braid cluster replicate",
            ),
            Step::run(
                format!("Put the list into the configuration of node {node}. Then restart it, on its machine:"),
                format!("braid safe-to-stop {node} && systemctl restart braid"),
            ),
        ],
        _ => vec![others_first, log, restart],
    }
}

/// A stream's name has no character that a shell treats specially.
fn recover_records(stream: Option<&str>) -> Vec<Step> {
    let stream = match stream {
        Some(name) if name.starts_with('-') => format!("-- {name}"),
        Some(name) => name.into(),
        None => "STREAM".into(),
    };
    vec![
        Step::run("Find all lost objects:", "braid cluster check-bucket --deep"),
        Step::run(
            "Put them back from a backup. This deletes nothing:",
            "braid storage repair BACKUP_DIR --deep --config NODE_CONFIG",
        ),
        Step::run(
            "If no backup has them, let readers skip these records. This deletes nothing, and --undo takes it back:",
            format!("braid storage accept-loss --deep {stream}"),
        ),
        Step::run("If the error names no object, follow docs/operate/verify.md:", "braid cluster verify"),
    ]
}
