//! The rules: what is wrong with a cluster, what that means for records, and what fixes it. Pure: facts in, findings out.
//!
//! Invariant: a finding is about one cause, however many groups it affects. Its meaning for records follows from what is
//! left of these groups, whatever else is wrong (`replicas.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{GroupId, HealthCheck, NodeId};
use braid_stream::shared_settings;

use super::facts::{Clock, Disk, Facts, Move, Node, Report};
use super::words::{capital, groups_text, nodes_text};
use super::{Finding, Step, Urgency, checks, links, replicas, slow_disks};
use crate::statuses::has_object_store;
use crate::text::{bytes_text, duration_text};

/// A wall clock that is further off is reported, here and by the node.
const CLOCK_OFF_MS: u64 = 5_000;

/// A disk that will be full sooner needs somebody now. The alert `BraidDiskFullSoon` has the same value.
const DISK_FULL_SOON: Duration = Duration::from_secs(12 * 3_600);

/// A month is enough for somebody who comes back from a holiday.
const CERTIFICATE_ENDS_SOON: Duration = Duration::from_secs(30 * 86_400);

/// Other findings may say that something else does.
const NOT_STOPPED: &str = "This alone stops neither reads nor writes.";

/// Everything that is wrong, the most urgent first.
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    let rules: &[fn(&Facts) -> Vec<Finding>] = &[
        unmade,
        replicas::diagnose,
        inconsistencies,
        zones,
        disks,
        slow_disks::diagnose,
        clocks,
        links::diagnose,
        checks::diagnose,
        connections,
        certificates,
        cluster_keys,
        strangers,
        settings,
        stuck,
        versions,
        checks::unchecked_nodes,
        warnings,
    ];
    let mut findings: Vec<Finding> = rules.iter().flat_map(|rule| rule(facts)).collect();
    findings.sort_by_key(|finding| finding.urgency);
    findings
}

/// The nodes that answer, with their reports.
pub fn reports(facts: &Facts) -> impl Iterator<Item = (NodeId, &Node, &Report)> {
    facts.nodes.iter().filter_map(|(id, node)| Some((*id, node, node.report.as_ref()?)))
}

/// A cluster whose founding nodes have just met, or not yet.
fn unmade(facts: &Facts) -> Vec<Finding> {
    if facts.groups.keys().any(|group| *group != GroupId::CATALOG) {
        return Vec::new();
    }
    let step =
        Step::manual("This takes a few seconds after the initial members have started. Start those that don't run.");
    vec![Finding {
        urgency: Urgency::Now,
        summary: "The cluster is being set up: it has no data groups yet.".into(),
        impact: "No stream can be created yet.".into(),
        steps: vec![step],
    }]
}

/// Groups that have two replicas in one zone.
fn zones(facts: &Facts) -> Vec<Finding> {
    let mut crowded: BTreeMap<(&str, Vec<NodeId>), Vec<GroupId>> = BTreeMap::new();
    for &group in facts.groups.keys() {
        let mut by_zone: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for (id, node) in facts.nodes.iter().filter(|(_, node)| node.groups.contains(&group)) {
            by_zone.entry(&node.zone).or_default().push(*id);
        }
        for place in by_zone.into_iter().filter(|(_, nodes)| nodes.len() > 1) {
            crowded.entry(place).or_default().push(group);
        }
    }
    let finding = |((zone, nodes), groups): ((&str, Vec<NodeId>), Vec<GroupId>)| {
        let (has, leaves) = (if groups.len() == 1 { "has" } else { "have" }, nodes[nodes.len() - 1]);
        let (names, count, on) = (capital(&groups_text(&groups)), nodes.len(), nodes_text(&nodes));
        Finding {
            urgency: Urgency::Soon,
            summary: format!("{names} {has} {count} replicas in zone {zone}, on {on}."),
            impact: format!("{NOT_STOPPED} If that zone fails, both stop, and records may be lost."),
            steps: vec![
                Step::manual(format!(
                    "This needs a node in a third zone. If there is none, start one with node_id = {} and an empty \
                     data_dir.",
                    facts.unused_id
                )),
                Step::run(
                    format!("Move the replicas of node {leaves} away, and then let it take others:"),
                    format!("braid node drain {leaves} && braid node drain {leaves} --cancel"),
                ),
            ],
        }
    };
    crowded.into_iter().map(finding).collect()
}

pub fn is_full(report: &Report) -> bool {
    report.disk.is_some_and(|disk| disk.free_bytes < disk.reserve_bytes)
}

fn disks(facts: &Facts) -> Vec<Finding> {
    // A node with a full disk leads a group only if all others have one, too.
    let full = |node: &NodeId| facts.nodes[node].report.as_ref().is_some_and(is_full);
    let refusing: Vec<GroupId> = facts
        .groups
        .keys()
        .copied()
        .filter(|group| *group != GroupId::CATALOG)
        .filter(|group| {
            let voting = replicas::voting(facts, *group);
            !voting.is_empty() && voting.iter().all(full)
        })
        .collect();
    let mut findings = Vec::new();
    for (id, node, report) in reports(facts) {
        let Some(disk) = report.disk else { continue };
        let Disk { free_bytes, reserve_bytes, full_in, .. } = disk;
        let refused: Vec<GroupId> = refusing.iter().copied().filter(|group| node.groups.contains(group)).collect();
        let free = bytes_text(free_bytes);
        let (urgency, summary, impact) = match full_in {
            _ if is_full(report) => {
                let reserve = bytes_text(reserve_bytes);
                let summary = format!(
                    "The disk of node {id} is full: {free} are free, and the last {reserve} (disk_reserve_bytes) are not \
                     for records."
                );
                if refused.is_empty() {
                    let impact = "Other nodes lead its Raft groups, and take their records. If the disks of these nodes fill up, \
                                 too, writes are refused.";
                    (Urgency::Soon, summary, impact.to_string())
                } else {
                    let impact = format!(
                        "Writes to {} are refused with DISK_FULL: the disks of all their nodes are full.{} Reads go on.",
                        groups_text(&refused),
                        checks::affected_streams(facts, HealthCheck::Disk)
                    );
                    (Urgency::Now, summary, impact)
                }
            }
            Some(full_in) => (
                if full_in < DISK_FULL_SOON { Urgency::Soon } else { Urgency::Note },
                format!(
                    "At the last hour's rate, the disk of node {id} is full in {}: {free} are free.",
                    rough(full_in)
                ),
                format!("{NOT_STOPPED} Once the disk is full, the node accepts no records."),
            ),
            None => continue,
        };
        findings.push(Finding { urgency, summary, impact, steps: more_space(facts, id, disk) });
    }
    findings
}

/// A step that deletes records comes last: `braid cluster health` shows only the first command.
fn more_space(facts: &Facts, id: NodeId, disk: Disk) -> Vec<Step> {
    let Disk { used_bytes, data_dir_bytes, .. } = disk;
    let mut steps = vec![
        Step::manual("Enlarge the file system. You don't have to restart anything."),
        Step::run("Or add nodes, and let them take new records:", "braid cluster rebalance"),
    ];
    if reports(facts).any(|(_, _, report)| has_object_store(&report.settings)) {
        let uploads = Step::run(
            "Records leave the disks only after their upload. See each stream's local bytes, and whether uploads fail or lag:",
            "braid cluster storage",
        );
        let evict = Step::run(
            "Keep less of a large stream on the disks. This deletes no records: they stay readable in the object store:",
            "braid stream update STREAM --local-retention 0s",
        );
        let resume = Step::run("If uploads are turned off, resume them:", "braid storage on");
        steps.splice(..0, [uploads, resume, evict]);
    } else {
        steps.push(Step::run(
            "Or shorten the retention of a large stream, or delete streams that nobody needs. This deletes records, and \
             can't be undone. The space is free within two minutes:",
            "braid stream update STREAM --retention 12h",
        ));
    }
    // Nobody should delete records to make room for other files.
    let share = match data_dir_bytes {
        Some(own) if own >= used_bytes / 2 => return steps,
        Some(own) => format!(
            "Braid's files take only {} of the {} that are used there. ",
            bytes_text(own),
            bytes_text(used_bytes)
        ),
        None => String::new(),
    };
    steps.insert(0, Step::run(format!("{share}On the machine of node {id}, see what else fills the disk:"), "df -h"));
    steps
}

/// Hours and minutes, without seconds.
fn rough(span: Duration) -> String {
    duration_text(Duration::from_secs(span.as_secs().div_ceil(60) * 60))
}

fn clocks(facts: &Facts) -> Vec<Finding> {
    let like = |is_so: fn(&Clock) -> bool| -> Vec<NodeId> {
        reports(facts).filter(|(_, _, report)| is_so(&report.clock)).map(|(id, ..)| id).collect()
    };
    let (unsettled, jumped) = (like(|it| !it.settled), like(|it| it.deletes_late_by > Duration::ZERO));
    let mut findings = Vec::new();
    if !unsettled.is_empty() {
        let who = capital(&nodes_text(&unsettled));
        findings.push(Finding {
            urgency: Urgency::Soon,
            summary: format!("{who} can't agree with the other zones on the time yet."),
            impact: "Before that, such a node leads no Raft group. Others have to.".into(),
            steps: vec![Step::manual("The nodes ask each other by themselves. Start those that do not answer.")],
        });
    }
    if !jumped.is_empty() {
        let who = nodes_text(&jumped);
        findings.push(Finding {
            urgency: Urgency::Soon,
            summary: format!("The time that the zones agree on has jumped forward by more than an hour, for {who}."),
            impact: format!("{NOT_STOPPED} Records are deleted later than they should be, and need more space."),
            steps: vec![
                Step::run("Look at the clock of each node. If it is wrong, set it:", "timedatectl"),
                Step::run("If the new time is right:", "braid cluster accept-time"),
            ],
        });
    }
    findings.extend(reports(facts).filter_map(|(id, _, report)| wall_clock(id, &report.clock)));
    findings
}

fn wall_clock(id: NodeId, clock: &Clock) -> Option<Finding> {
    let off_ms = clock.ahead_ms.unsigned_abs();
    if !clock.settled || off_ms <= CLOCK_OFF_MS {
        return None;
    }
    let off = duration_text(Duration::from_secs(off_ms / 1_000));
    let side = if clock.ahead_ms > 0 { "ahead of" } else { "behind" };
    let step =
        format!("On the machine of node {id}, turn on time synchronization. You don't have to restart anything:");
    Some(Finding {
        urgency: Urgency::Soon,
        summary: format!("The wall clock of node {id} is {off} {side} the time that the zones agree on."),
        impact: format!("{NOT_STOPPED} If the clocks of two zones are wrong, records get wrong times."),
        steps: vec![Step::run(step, "timedatectl set-ntp true")],
    })
}

/// A restart of one node, when the cluster can do without it. `say` ends before the node's name.
fn restart(id: NodeId, instruction: &str) -> Step {
    Step::run(
        format!("{instruction} node {id}, on its machine:"),
        format!("braid safe-to-stop {id} && systemctl restart braid"),
    )
}

/// How to find out whether an address can be reached.
pub fn probe(address: &str) -> String {
    let (host, port) = host_and_port(address);
    format!("nc -zv {host} {port}")
}

/// An IPv6 host loses its brackets, as network tools expect.
pub fn host_and_port(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port)
}

/// Nodes that only some of those who ask can reach.
fn connections(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, node) in &facts.nodes {
        let address = &node.client_address;
        let (summary, impact, from) = match (&node.report, node.answers_peers) {
            (None, true) => (
                format!("Node {id} answers the other nodes, but does not answer here, at {address}."),
                format!("{NOT_STOPPED} But nobody has looked at its disk, its clock and its replicas."),
                "From this machine".to_string(),
            ),
            (Some(_), false) if links::is_reported(facts, *id, facts.answered_by) => continue,
            (Some(_), false) => (
                format!("Node {id} answers here, but does not answer node {}, at {address}.", facts.answered_by),
                format!("Requests that node {} forwards to node {id} fail.", facts.answered_by),
                format!("From the machine of node {}", facts.answered_by),
            ),
            (Some(_), true) | (None, false) => continue,
        };
        let steps = vec![Step::run(format!("{from}, look for what is in the way:"), probe(address))];
        findings.push(Finding { urgency: Urgency::Soon, summary, impact, steps });
    }
    findings
}

/// Settings that should be the same on every node.
fn settings(facts: &Facts) -> Vec<Finding> {
    let mut values: BTreeMap<&str, BTreeMap<&str, Vec<NodeId>>> = BTreeMap::new();
    for (id, _, report) in reports(facts) {
        for (name, value) in &report.settings {
            values.entry(name).or_default().entry(value).or_default().push(id);
        }
    }
    let differ = values.into_iter().filter(|(_, by_value)| by_value.len() > 1);
    differ.map(|(name, by_value)| setting(name, &by_value)).collect()
}

fn setting(name: &str, by_value: &BTreeMap<&str, Vec<NodeId>>) -> Finding {
    // This program may be older than the nodes, and then does not know the setting.
    let alike = shared_settings::find(name);
    let values: Vec<String> =
        by_value.iter().map(|(value, nodes)| format!("{value} ({})", nodes_text(nodes))).collect();
    let most = by_value.values().map(Vec::len).max().unwrap_or(0);
    let usual: Vec<&str> = by_value.iter().filter(|(_, nodes)| nodes.len() == most).map(|(value, _)| *value).collect();
    let steps = match usual[..] {
        [usual] => {
            let others = by_value.iter().filter(|(value, _)| **value != usual).flat_map(|(_, nodes)| nodes);
            let change = format!("Unless {usual} is wrong, change {name} to {usual} in the configuration of");
            others.map(|id| restart(*id, &format!("{change} node {id}. Then restart"))).collect()
        }
        _ => vec![Step::run(
            format!(
                "Decide which value is right. Give {name} that value in the configuration of the other nodes, and \
                     restart them, one after the other:"
            ),
            "braid safe-to-stop NODE && systemctl restart braid",
        )],
    };
    Finding {
        urgency: if alike.is_some_and(|alike| alike.is_required) { Urgency::Now } else { Urgency::Soon },
        summary: format!("The nodes have different values of {name}: {}.", values.join(", ")),
        impact: format!("{}.", alike.map_or("All nodes should have the same value", |alike| alike.harm)),
        steps,
    }
}

/// A replica that should leave its node, and has nowhere to go.
fn stuck(facts: &Facts) -> Vec<Finding> {
    let Some(why) = &facts.stuck else { return Vec::new() };
    let draining = facts.nodes.iter().filter(|(_, node)| node.draining && !node.groups.is_empty());
    let mut steps = vec![Step::manual(format!(
        "Start a new node in such a zone, with node_id = {} and an empty data_dir. The drain then continues by itself.",
        facts.unused_id
    ))];
    steps.extend(draining.map(|(id, _)| {
        Step::run(format!("Or let node {id} keep its replicas:"), format!("braid node drain {id} --cancel"))
    }));
    vec![Finding {
        urgency: Urgency::Soon,
        summary: format!("A node can't be drained: {why}."),
        impact: format!("{NOT_STOPPED} The replica stays where it is."),
        steps,
    }]
}

/// What to do about a move to a node that can't take the replica now.
pub fn move_back(it: Move) -> Step {
    let Move { group, from, to } = it;
    Step::run(
        format!("Or send the replica of {} back to node {from}:", groups_text(&[group])),
        format!("braid node drain {from} --cancel && braid node drain {to}"),
    )
}

/// An upgrade that is not finished.
fn versions(facts: &Facts) -> Vec<Finding> {
    let mut versions: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (id, _, report) in reports(facts) {
        versions.entry(&report.version).or_default().push(id);
    }
    let levels: Option<Vec<u32>> = facts.nodes.values().map(|node| Some(node.report.as_ref()?.level)).collect();
    let known = levels.and_then(|levels| levels.into_iter().min());
    let (summary, step) = if versions.len() > 1 {
        let listed: Vec<String> =
            versions.iter().map(|(version, on)| format!("{version} ({})", nodes_text(on))).collect();
        let step = Step::run(
            "Install the new version on the other nodes. On each, one after the other:",
            "braid safe-to-stop NODE && systemctl restart braid",
        );
        (format!("The nodes run different versions: {}.", listed.join(", ")), step)
    } else if let (Some(known), Some(in_force)) = (known, facts.level)
        && known > in_force
    {
        let summary = format!("All nodes support feature level {known}, and the cluster still uses level {in_force}.");
        let instruction = "Once you are sure that you want to keep the new version. After that, you can't go back:";
        (summary, Step::run(instruction, "braid cluster upgrade --finalize"))
    } else {
        return Vec::new();
    };
    let impact = format!("{NOT_STOPPED} Until the upgrade is finalized, the cluster does not use what is new.");
    vec![Finding { urgency: Urgency::Note, summary, impact, steps: vec![step] }]
}

/// Certificates that other nodes will soon refuse.
fn certificates(facts: &Facts) -> Vec<Finding> {
    let ends = reports(facts).filter_map(|(id, _, report)| Some((id, report.certificate_valid?)));
    let finding = |(id, valid): (NodeId, Duration)| {
        let (urgency, summary) = match valid {
            Duration::ZERO => (Urgency::Now, format!("The certificate of node {id} has expired.")),
            _ => (Urgency::Soon, format!("The certificate of node {id} expires in {}.", duration_text(valid))),
        };
        Finding {
            urgency,
            summary,
            impact: "Other nodes then refuse its new connections, and its replicas fall behind.".into(),
            steps: vec![
                Step::run("Where the cluster's CA is, renew it:", "braid cluster certify DIR"),
                Step::manual(format!(
                    "Copy DIR/node-{id}/node.key and node.pem to its machine. You don't have to restart anything."
                )),
            ],
        }
    };
    ends.filter(|(_, valid)| *valid < CERTIFICATE_ENDS_SOON).map(finding).collect()
}

/// Nodes without the cluster key that streams were encrypted with, or access keys were made with.
fn cluster_keys(facts: &Facts) -> Vec<Finding> {
    let mut lacking: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (id, _, report) in reports(facts) {
        if let Some(missing) = &report.missing_cluster_key {
            lacking.entry(missing).or_default().push(id);
        }
    }
    let finding = |(missing, nodes): (&str, Vec<NodeId>)| Finding {
        urgency: Urgency::Now,
        summary: format!("The cluster_key of {} lacks the key for {missing}.", nodes_text(&nodes)),
        impact: "Such a node can't read or write these streams, and refuses these access keys.".into(),
        steps: vec![
            Step::run(
                "Add the lines of the right cluster.key to the file that cluster_key names. After a restore, that is \
                 the old cluster's key. Then restart these nodes, one after the other:",
                "braid safe-to-stop NODE && systemctl restart braid",
            ),
            Step::manual("If the key is lost, delete these streams and access keys, and create new ones."),
        ],
    };
    lacking.into_iter().map(finding).collect()
}

/// Ports that lack protection.
fn strangers(facts: &Facts) -> Vec<Finding> {
    let those = |are_open: fn(&Report) -> bool| -> Vec<NodeId> {
        reports(facts).filter(|(_, _, report)| are_open(report)).map(|(id, ..)| id).collect()
    };
    let finding = |nodes: Vec<NodeId>, port, lacks, impact: &str, instruction| Finding {
        urgency: Urgency::Note,
        summary: format!("Other machines can reach the {port} of {}, which {lacks}.", nodes_text(&nodes)),
        impact: impact.into(),
        steps: vec![Step::manual(instruction)],
    };
    let (peers, clients) = (those(|it| it.peer_port_open), those(|it| it.client_port_open));
    let peers = (!peers.is_empty()).then(|| {
        let impact = "Whoever reaches it can pose as a node, and change or delete all records.";
        let instruction =
            "If only nodes can reach it, all is well. If not, give the nodes certificates: docs/operate/security.md";
        finding(peers, "peer port", "asks for no certificate", impact, instruction)
    });
    let clients = (!clients.is_empty()).then(|| {
        let impact = "Whoever reaches it can use the streams, or read what others send.";
        let instruction = "If only trusted programs can reach it, all is well. If not, set credentials and tls_certificate: \
                    docs/operate/security.md";
        finding(clients, "port for clients", "asks for no access key, or does not encrypt", impact, instruction)
    });
    peers.into_iter().chain(clients).collect()
}

/// What nodes of older versions warn of.
fn warnings(facts: &Facts) -> Vec<Finding> {
    let warnings = reports(facts).flat_map(|(id, _, report)| report.warnings.iter().map(move |warning| (id, warning)));
    let finding = |(id, warning): (NodeId, &String)| Finding {
        urgency: Urgency::Soon,
        summary: format!("Node {id} warns: {warning}."),
        impact: "Its version is too old to say more.".into(),
        steps: vec![Step::run(format!("Look at the log of node {id}:"), "journalctl -u braid -n 100")],
    };
    warnings.map(finding).collect()
}

fn inconsistencies(facts: &Facts) -> Vec<Finding> {
    let reported: BTreeSet<&String> = reports(facts).flat_map(|(_, _, report)| &report.inconsistencies).collect();
    let finding = |what: &String| Finding {
        urgency: Urgency::Now,
        summary: format!("{what}."),
        impact: "Readers may fail, or get results that depend on the node. No repair can end that.".into(),
        steps: vec![Step::run("Find the streams, and follow docs/operate/verify.md:", "braid cluster verify")],
    };
    reported.into_iter().map(finding).collect()
}

#[cfg(test)]
#[path = "rules_tests.rs"]
mod tests;
