//! Which replicas are not what they should be, and what is left of their groups.
//!
//! Invariant: whatever the cause is, its meaning for records follows from how many of a group's voters still work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{GroupId, NodeId, ReplicaRemedy};
use braid_probe::{Bug, planted};
use braid_stream::outage::LAG_MAX;

use super::facts::{Facts, Node};
use super::rules::{move_back, probe};
use super::words::{capital, groups_text, nodes_text};
use super::{Finding, Step, Urgency, slow_disks};
use crate::text::duration_text;

/// A leader that has not heard from a replica for this long, or for two of the longest election timeouts, can't reach it.
const UNHEARD: Duration = Duration::from_secs(5);

/// What keeps a replica from being a sound member of its group.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fault {
    /// Its node does not answer.
    Silent,
    /// It does not run, and its node opens it again by itself.
    Reopened,
    /// It does not run, because its node's version is too old.
    TooOld,
    /// It does not run, because its data is damaged or lost.
    Lost,
    /// It runs, and some of its data is damaged.
    Damaged,
    /// Its node's disk completes no write.
    Stalled,
    /// The group's leader does not hear from it.
    Unheard,
    /// Its node has not opened it yet.
    Opening,
    /// It is new, and does not vote yet.
    Copying,
    /// It lacks many log entries.
    Behind,
    /// Its node has left the cluster, and the successor does not vote yet.
    Gone,
}

impl Fault {
    /// Whether the replica still takes part in writes.
    fn votes(self) -> bool {
        matches!(self, Fault::Damaged | Fault::Behind)
    }
}

/// One finding for each node and each kind of fault, and one for groups that could have a leader.
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    // The groups concerned, each with what is known about its replica.
    let mut faults: BTreeMap<(NodeId, Fault), Vec<(GroupId, String)>> = BTreeMap::new();
    for &group in facts.groups.keys() {
        let state = state(facts, group);
        let members = facts.groups[&group].members.keys().copied();
        for id in members.chain(placed(facts, group)).collect::<BTreeSet<NodeId>>() {
            match find_fault(facts, group, id) {
                // While a replica moves, the group has one more than it needs.
                Some((Fault::Copying, _)) if state.sound == state.all => {}
                None | Some((Fault::Gone, _)) => {}
                Some((fault, known)) => faults.entry((id, fault)).or_default().push((group, known)),
            }
        }
    }
    for (id, _) in facts.nodes.iter().filter(|(_, node)| is_silent(node)) {
        faults.entry((*id, Fault::Silent)).or_default(); // It may have no replicas.
    }
    let findings = faults.into_iter().map(|((id, fault), groups)| finding(facts, id, fault, &groups));
    findings.chain(leaderless(facts)).collect()
}

/// Whether all nodes answer, and some group is between two leaders, or has a replica that is not open or seems behind. A leader
/// that probes a new follower's log takes it for behind during a few round trips.
pub fn may_be_changing(facts: &Facts) -> bool {
    let is_unsettled = |group: &GroupId| {
        let mut replicas = facts.groups[group].members.keys().copied().chain(placed(facts, *group));
        replicas.any(|id| matches!(find_fault(facts, *group, id), Some((Fault::Opening | Fault::Behind, _))))
    };
    let all_answer = facts.nodes.values().all(|node| node.report.is_some());
    all_answer && (leaderless(facts).is_some() || facts.groups.keys().any(is_unsettled))
}

fn is_silent(node: &Node) -> bool {
    node.report.is_none() && !node.answers_peers && !planted(Bug::SilentNodeIsWell)
}

/// The nodes that should have a replica of the group.
fn placed(facts: &Facts, group: GroupId) -> impl Iterator<Item = NodeId> {
    facts.nodes.iter().filter(move |(_, node)| node.groups.contains(&group)).map(|(id, _)| *id)
}

/// The nodes that vote in the group. If no replica knows, these are the ones that should.
fn voters(facts: &Facts, group: GroupId) -> Vec<NodeId> {
    let members = facts.groups[&group].members.iter();
    let known: Vec<NodeId> = members.filter(|(_, member)| member.votes).map(|(id, _)| *id).collect();
    if known.is_empty() { placed(facts, group).collect() } else { known }
}

/// The voters of the group that take part in writes.
pub fn voting(facts: &Facts, group: GroupId) -> Vec<NodeId> {
    let votes = |id: &NodeId| find_fault(facts, group, *id).is_none_or(|(fault, _)| fault.votes());
    voters(facts, group).into_iter().filter(votes).collect()
}

/// The fault of a replica, and what is known about it.
fn find_fault(facts: &Facts, group: GroupId, id: NodeId) -> Option<(Fault, String)> {
    let without_more = |fault| Some((fault, String::new()));
    let Some(node) = facts.nodes.get(&id) else { return without_more(Fault::Gone) };
    let Some(report) = &node.report else {
        // A node that answers only its peers may be well.
        return if is_silent(node) { without_more(Fault::Silent) } else { None };
    };
    if let Some((remedy, why)) = report.failed.get(&group) {
        let fault = match remedy {
            ReplicaRemedy::NewerVersion => Fault::TooOld,
            ReplicaRemedy::Rebuild => Fault::Lost,
            _ => Fault::Reopened,
        };
        return Some((fault, why.clone()));
    }
    let Some(damage) = report.running.get(&group) else { return without_more(Fault::Opening) };
    if let Some(why) = damage {
        return Some((Fault::Damaged, why.clone()));
    }
    if let Some(age) = report.disk_stalled_for {
        let age = duration_text(Duration::from_secs(age.as_secs()));
        return Some((Fault::Stalled, format!("a write to {} has waited for {age}", report.data_dir)));
    }
    let view = &facts.groups[&group];
    let Some(member) = view.members.get(&id) else { return Some((Fault::Copying, "it has not begun".into())) };
    let leader = view.leader.filter(|leader| *leader != id);
    let silent_for = member.silent_for.filter(|silent_for| *silent_for > patience(facts, leader));
    if let Some((silent_for, leader)) = silent_for.zip(leader) {
        let silent_for = duration_text(Duration::from_secs(silent_for.as_secs()));
        return Some((Fault::Unheard, format!("node {leader} has not heard from it for {silent_for}")));
    }
    let missing = format!("{} log entries are missing in {}", member.lag, groups_text(&[group]));
    // Every node has a copy of the catalog, and only some of them vote.
    if !member.votes && group != GroupId::CATALOG {
        return Some((Fault::Copying, missing));
    }
    (member.lag > LAG_MAX).then_some((Fault::Behind, missing))
}

fn patience(facts: &Facts, leader: Option<NodeId>) -> Duration {
    let report = leader.and_then(|leader| facts.nodes.get(&leader)?.report.as_ref());
    let timeout_ms = report.and_then(|report| report.settings.get("election_timeout_max_ms")?.parse().ok());
    UNHEARD.max(Duration::from_millis(timeout_ms.unwrap_or(0)) * 2)
}

/// What is left of a group.
#[derive(Copy, Clone)]
struct State {
    /// Voters.
    all: usize,
    /// Those that take part in writes.
    voting: usize,
    /// Those without any fault.
    sound: usize,
}

impl State {
    fn has_majority(self) -> bool {
        self.voting > self.all / 2
    }

    /// How many more voters may fail.
    fn spare(self) -> usize {
        if self.has_majority() { self.sound.saturating_sub(self.all / 2 + 1) } else { 0 }
    }
}

fn state(facts: &Facts, group: GroupId) -> State {
    let voters = voters(facts, group);
    let sound = voters.iter().filter(|id| find_fault(facts, group, **id).is_none()).count();
    State { all: voters.len(), voting: voting(facts, group).len(), sound }
}

/// How many more nodes may fail without stopping any group.
pub fn spare_nodes(facts: &Facts) -> usize {
    facts.groups.keys().map(|group| state(facts, *group).spare()).min().unwrap_or(0)
}

/// What the state of these groups means for records.
fn meaning(facts: &Facts, groups: &[GroupId]) -> (Urgency, String) {
    let states: Vec<(GroupId, State)> = groups.iter().map(|group| (*group, state(facts, *group))).collect();
    let stopped: Vec<_> = states.iter().filter(|(_, state)| !state.has_majority()).collect();
    if stopped.is_empty() {
        let thin = states.iter().filter(|(_, state)| state.all > 1 && state.spare() == 0);
        let thin = counted(thin.map(|(group, state)| (*group, state.sound, state.all)), "good");
        let everywhere = facts.groups.keys().all(|group| state(facts, *group).has_majority());
        let go_on = if everywhere { "Reads and writes go on." } else { "Reads and writes there go on." };
        let impact =
            if thin.is_empty() { go_on.into() } else { format!("{go_on} {thin}: if one more fails, they may stop.") };
        return (Urgency::Soon, impact);
    }
    let only_catalog = stopped.iter().all(|(group, _)| *group == GroupId::CATALOG);
    let left = counted(stopped.iter().map(|(group, state)| (*group, state.voting, state.all)), "working");
    let impact = if only_catalog {
        format!("{left}: streams can't be created or changed. Existing streams can be written and read.")
    } else {
        format!("{left}: nothing can be written or read there.")
    };
    (Urgency::Now, impact)
}

/// `Groups 1 to 6 have 2 good replicas of 3`.
fn counted(groups: impl Iterator<Item = (GroupId, usize, usize)>, which: &str) -> String {
    let mut alike: BTreeMap<(usize, usize), Vec<GroupId>> = BTreeMap::new();
    for (group, count, all) in groups {
        alike.entry((count, all)).or_default().push(group);
    }
    let sentence = |((count, all), groups): ((usize, usize), Vec<GroupId>)| {
        let has = if groups.len() == 1 { "has" } else { "have" };
        let replicas = if count == 1 { "replica" } else { "replicas" };
        format!("{} {has} {count} {which} {replicas} of {all}", capital(&groups_text(&groups)))
    };
    alike.into_iter().map(sentence).collect::<Vec<_>>().join(". ")
}

fn finding(facts: &Facts, id: NodeId, fault: Fault, affected: &[(GroupId, String)]) -> Finding {
    let groups: Vec<GroupId> = affected.iter().map(|(group, _)| *group).collect();
    // What is known about the first is enough: usually all have the same reason.
    let known = affected.first().map_or("", |(_, known)| known.as_str());
    let (mut urgency, mut impact) = meaning(facts, &groups);
    let (summary, mut steps) = match fault {
        Fault::Silent => {
            let Node { zone, client_address, groups, draining, .. } = &facts.nodes[&id];
            let summary = format!("Node {id} in zone {zone} does not answer at {client_address}.");
            // The catalog gives a replica to its new node before that votes.
            let still_votes = affected.iter().any(|(group, _)| voters(facts, *group).contains(&id));
            if groups.is_empty() && !still_votes {
                let urgency = if *draining { Urgency::Note } else { Urgency::Soon };
                let impact = "It has no replicas, so no records are affected.".into();
                return Finding { urgency, summary, impact, steps: start_or_remove(id) };
            }
            (summary, start_or_replace(facts, id))
        }
        Fault::Lost | Fault::Damaged => {
            if !endangered(facts, &groups).is_empty() {
                urgency = Urgency::Now;
            }
            let how = if fault == Fault::Lost { "The data" } else { "Some data" };
            let names = groups_text(&groups);
            (format!("{how} of {names} on node {id} is corrupt or lost: {known}."), rebuild(facts, id, &groups))
        }
        _ => passing(&facts.nodes[&id], id, fault, &groups, known),
    };
    if let Some(&moving) = facts.moving.iter().find(|it| it.to == id && groups.contains(&it.group)) {
        impact += &format!(" Other replicas wait until that of {} is there.", groups_text(&[moving.group]));
        // A copy in progress needs no help, and a replica can't return to a node that has failed.
        let is_copying = matches!(fault, Fault::Opening | Fault::Copying | Fault::Behind);
        if !is_copying && find_fault(facts, moving.group, moving.from).is_none() {
            steps.push(move_back(moving));
        }
    }
    Finding { urgency, summary, impact, steps }
}

/// What is wrong and what mends it, if the node needs no successor.
fn passing(node: &Node, id: NodeId, fault: Fault, groups: &[GroupId], known: &str) -> (String, Vec<Step>) {
    let names = groups_text(groups);
    let log = Step::run(format!("The log of node {id} says more:"), "journalctl -u braid -n 100");
    match fault {
        Fault::Reopened => {
            let cause = "The node tries again by itself. Remove the cause: free some disk space, or replace the disk.";
            (format!("Node {id} can't run its replicas of {names}: {known}."), vec![Step::manual(cause), log])
        }
        Fault::TooOld => {
            let instruction = format!("On node {id}, install the version that the other nodes run. Then restart it:");
            let summary = format!("The version of node {id} is too old for {names}: {known}.");
            (summary, vec![Step::run(instruction, "systemctl restart braid")])
        }
        Fault::Stalled => (format!("The disk of node {id} has stalled: {known}."), slow_disks::steps(id)),
        Fault::Unheard => {
            let instruction = "From the machine of that leader, look for what is in the way:";
            let summary = format!("Node {id} answers, but not the leaders of {names}: {known}.");
            (summary, vec![Step::run(instruction, probe(&node.peer_address))])
        }
        Fault::Opening => {
            let again = Step::run("After a start, this takes some seconds. Look again:", "braid doctor");
            (format!("Node {id} has not opened its replicas of {names} yet."), vec![again, log])
        }
        Fault::Copying => {
            let watch = Step::run("It copies them by itself. This shows how far it is:", "braid cluster status");
            (format!("Node {id} does not have all of {names} yet: {known}."), vec![watch])
        }
        Fault::Behind => {
            let again = Step::run("It catches up by itself. Look again in a minute:", "braid doctor");
            let slow = format!("If the number does not fall, look at the disk and the network of node {id}.");
            (format!("Node {id} is behind in {names}: {known}."), vec![again, Step::manual(slow)])
        }
        Fault::Silent | Fault::Lost | Fault::Damaged | Fault::Gone => unreachable!("not passing: {fault:?}"),
    }
}

fn start_or_remove(id: NodeId) -> Vec<Step> {
    vec![
        Step::run("If the cluster does not need it any more, remove it for good:", format!("braid node remove {id}")),
        Step::run("Otherwise start it, on its machine:", "systemctl start braid"),
    ]
}

fn start_or_replace(facts: &Facts, id: NodeId) -> Vec<Step> {
    let replace = catalog_first(facts).or_else(|| quorum_first(facts, id)).unwrap_or_else(|| {
        let (successor, get_it) = successor(facts, id);
        Step::run(
            format!("If its disk is lost, {get_it}give its replicas to node {successor}:"),
            format!("braid cluster replace-node --from {id} --to {successor}"),
        )
    });
    vec![
        Step::run("Start it, on its machine:", "systemctl start braid"),
        Step::run("If it does not keep running, its log says why:", "journalctl -u braid -n 100"),
        replace,
    ]
}

/// The catalog says which node has which replica. What to do if it can't be changed, because it has no majority.
fn catalog_first(facts: &Facts) -> Option<Step> {
    let state = facts.groups.contains_key(&GroupId::CATALOG).then(|| state(facts, GroupId::CATALOG))?;
    if state.has_majority() {
        return None;
    }
    let voting = voting(facts, GroupId::CATALOG);
    let missing: Vec<NodeId> =
        voters(facts, GroupId::CATALOG).into_iter().filter(|voter| !voting.contains(voter)).collect();
    let instruction = format!(
        "No node can be replaced before the catalog has a quorum again. Start at least {} of {} first. If too many of \
         their disks are lost for that, make a new cluster from the last backup:",
        state.all / 2 + 1 - state.voting,
        nodes_text(&missing)
    );
    Some(Step::run(instruction, "braid restore DIR --config /etc/braid/node.toml"))
}

/// What to do if one of the node's groups has no majority, and so can't take a new replica.
fn quorum_first(facts: &Facts, id: NodeId) -> Option<Step> {
    let mut known = facts.nodes[&id].groups.iter().filter(|group| facts.groups.contains_key(group));
    let group = known.find(|group| !state(facts, **group).has_majority())?;
    let instruction = format!(
        "It can't be replaced before Raft group {group} has a quorum again. If too many disks are lost for that, make a \
         backup from the others:"
    );
    Some(Step::run(instruction, "braid node salvage --data-dir /var/lib/braid --to DIR"))
}

/// A node that can take the replicas of `id`. If there is none, the text says how to get one.
fn successor(facts: &Facts, id: NodeId) -> (NodeId, String) {
    let zone = &facts.nodes[&id].zone;
    let takes =
        |other: NodeId, node: &Node| other != id && node.zone == *zone && !node.draining && node.report.is_some();
    if let Some((other, _)) = facts.nodes.iter().find(|(other, node)| takes(**other, node)) {
        return (*other, String::new());
    }
    // Each lost node needs another new one.
    let before = facts.nodes.range(..id).filter(|(_, node)| is_silent(node)).count();
    let new = NodeId(facts.unused_id.0 + before as u64);
    (new, format!("start a new node in zone {zone}, with node_id = {new} and an empty data_dir. Then "))
}

/// Those of the groups of which at most one replica is known to have all its data.
fn endangered(facts: &Facts, groups: &[GroupId]) -> Vec<GroupId> {
    let is_whole = |group: GroupId, id: &NodeId| {
        find_fault(facts, group, *id).is_none_or(|(it, _)| !matches!(it, Fault::Lost | Fault::Damaged))
    };
    let whole = |group: GroupId| voters(facts, group).iter().filter(|id| is_whole(group, id)).count();
    groups.iter().copied().filter(|group| whole(*group) <= 1).collect()
}

/// Gives groups another replica instead of one whose data is damaged or lost.
fn rebuild(facts: &Facts, id: NodeId, groups: &[GroupId]) -> Vec<Step> {
    let mut steps = Vec::new();
    let endangered = endangered(facts, groups);
    if !endangered.is_empty() {
        let holders: BTreeSet<NodeId> = endangered.iter().flat_map(|group| voters(facts, *group)).collect();
        steps.push(Step::manual(format!(
            "First of all, copy the data_dir of {} to a safe place: at most one replica of {} is whole. Stop a node \
             while you copy it.",
            nodes_text(&holders.into_iter().collect::<Vec<_>>()),
            groups_text(&endangered)
        )));
    }
    let (successor, get_it) = successor(facts, id);
    steps.extend([
        Step::run("Compare and repair the replicas. Go on only if this finding remains:", "braid cluster verify"),
        Step::run(format!("Look for errors of its disk, on the machine of node {id}:"), "dmesg --level=err,crit"),
        Step::run(
            capital(&format!("{get_it}move all replicas of node {id} to other nodes, such as node {successor}:")),
            format!("braid node drain {id}"),
        ),
        Step::run("When that is done, stop the node, and remove it permanently:", format!("braid node remove {id}")),
    ]);
    if !endangered.is_empty() {
        let instruction = "If records are missing after that, make a new cluster from the last backup:";
        steps.push(Step::run(instruction, "braid restore DIR --config /etc/braid/node.toml"));
    }
    steps
}

/// Groups that could have a leader, and have none.
fn leaderless(facts: &Facts) -> Option<Finding> {
    let could_have = |group: &GroupId| facts.groups[group].leader.is_none() && state(facts, *group).has_majority();
    let groups: Vec<GroupId> = facts.groups.keys().copied().filter(could_have).collect();
    if groups.is_empty() {
        return None;
    }
    let has = if groups.len() == 1 { "has" } else { "have" };
    Some(Finding {
        urgency: Urgency::Now,
        summary: format!("{} {has} no leader, although most replicas run.", capital(&groups_text(&groups))),
        impact: "Nothing can be written or read there until one is elected.".into(),
        steps: vec![
            Step::run("After the loss of a leader, this takes a second or two. Look again:", "braid doctor"),
            Step::run(
                "If it lasts, the nodes may not reach each other. Their logs say more:",
                "journalctl -u braid -n 100",
            ),
        ],
    })
}
