//! Combines the nodes' reports into one view of each group.
//!
//! Invariant: a group is described by its leader, if the leader answered.

use std::collections::{BTreeMap, BTreeSet};

use braid_log::{LogIndex, Term};
use braid_probe::{Bug, planted};
use braid_stream::catalog::Catalog;
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::outage::{GroupView, Voter};

use super::Answers;
use crate::call::{Check, GroupReport, NodeReport};

/// Each group as its leader reports it or, if the leader is silent, as the most advanced replica does.
pub fn merge(answers: &Answers) -> BTreeMap<GroupId, GroupReport> {
    let mut merged: BTreeMap<GroupId, (Rank, &GroupReport)> = BTreeMap::new();
    for (node, answer) in answers {
        for group in &answer.groups {
            let rank = rank(answers, *node, group);
            if merged.get(&group.group).is_none_or(|(best, _)| rank > *best) {
                merged.insert(group.group, (rank, group));
            }
        }
    }
    merged.into_iter().map(|(id, (_, group))| (id, group.clone())).collect()
}

/// Compares replicas' reports about one group; the greatest one is the best.
type Rank = (bool, Term, bool, LogIndex);

fn rank(answers: &Answers, node: NodeId, report: &GroupReport) -> Rank {
    let leads = |node: NodeId, view: &GroupReport| view.leader == Some(node) && view.stopped.is_none();
    let of_group = |answer: &NodeReport| {
        answer.groups.iter().any(|other| other.group == report.group && leads(answer.node, other))
    };
    // A replica that has left the group, or that only it can't reach, may stand for election again and again. Its term is
    // the newest, and says nothing about the group's leader.
    let is_candidate = report.leader.is_none() && answers.values().any(of_group);
    (!is_candidate, report.term, leads(node, report), report.applied)
}

/// Every group, as the nodes have just reported it.
pub(super) fn views(catalog: &Catalog, answers: &Answers, silent_ms: u64) -> Vec<GroupView> {
    let merged = merge(answers);
    let groups = catalog.groups().keys().copied().chain([GroupId::CATALOG]);
    groups
        .map(|group| match merged.get(&group) {
            Some(report) => view(catalog, report, answers, silent_ms),
            None => unled(catalog, group, answers),
        })
        .collect()
}

fn view(catalog: &Catalog, report: &GroupReport, answers: &Answers, silent_ms: u64) -> GroupView {
    let group = report.group;
    let of = |node: NodeId| answers.get(&node)?.groups.iter().find(|own| own.group == group);
    let leader = report.leader.filter(|leader| {
        let own = of(*leader);
        own.is_some_and(|own| own.leader == Some(*leader) && own.stopped.is_none())
    });
    if leader.is_none() && !planted(Bug::UnledByOneReplica) {
        return unled(catalog, group, answers);
    }
    let mut voters: Vec<Voter> = report
        .replicas
        .iter()
        .filter(|replica| replica.voter)
        .map(|replica| {
            let own = of(replica.node).filter(|own| own.stopped.is_none());
            let is_leader = Some(replica.node) == report.leader;
            let heard = is_leader || replica.heard_ms_ago.is_some_and(|ms| ms <= silent_ms);
            Voter {
                node: replica.node,
                live: own.is_some() && heard,
                closed: own.is_none() && answers.contains_key(&replica.node),
                stalled: answers.get(&replica.node).is_some_and(|node| node.disk_stalled_for.is_some()),
                may_lead: own.is_some_and(|own| own.damaged.is_none()),
                // A leader of an older version says that it lacks nothing, whatever is on its disk.
                lag: if is_leader { Some(report.last_log.entries_since(report.durable)) } else { replica.lag },
            }
        })
        .collect();
    let wanted: BTreeSet<NodeId> = catalog.placement().remove(&group).unwrap_or_default().into_iter().collect();
    let changing = !wanted.is_empty() && wanted != voters.iter().map(|voter| voter.node).collect();
    let under_way = catalog.move_of(group);
    // During the change to three voters, the first one is still needed, although the leader already reports all three.
    let moving = changing || under_way.is_some() || catalog.replication_source(group).is_some();
    if moving && !planted(Bug::JoiningNotCounted) {
        // The leader's report may be from before they got a vote: a node that does not answer keeps the question waiting.
        let joining: BTreeSet<NodeId> = wanted.into_iter().chain(under_way.map(|under_way| under_way.to)).collect();
        let known: BTreeSet<NodeId> = voters.iter().map(|voter| voter.node).collect();
        voters.extend(joining.difference(&known).map(|node| unheard(*node)));
    }
    GroupView { group, leader, moving, voters }
}

/// A group whose leader does not answer. Nobody else knows its voters, so every node that may vote counts as a voter,
/// and none of them as live. One replica's own report is not enough: a new replica is empty, and knows no voters until
/// a leader has sent it something.
fn unled(catalog: &Catalog, group: GroupId, answers: &Answers) -> GroupView {
    let placed = catalog.placement().remove(&group).unwrap_or_default().into_iter();
    let replicas = answers
        .values()
        .flat_map(|report| &report.groups)
        .filter(|report| report.group == group)
        .flat_map(|report| &report.replicas);
    let said = replicas.filter(|replica| replica.voter).map(|replica| replica.node);
    let voters: BTreeSet<NodeId> = placed.chain(said).collect();
    GroupView { group, leader: None, moving: false, voters: voters.into_iter().map(unheard).collect() }
}

/// Why the group needs one of `nodes`, although it would keep its quorum: that one passes a check that all others fail.
pub fn irreplaceable(view: &GroupView, answers: &Answers, nodes: &BTreeSet<NodeId>) -> Option<String> {
    let group = view.group;
    if group == GroupId::CATALOG {
        return None;
    }
    let abilities = [(Check::ObjectStore, "use the object store"), (Check::Disk, "write records to its disk")];
    abilities.into_iter().find_map(|(check, ability)| {
        let passes = |report: &NodeReport| report.failed_checks.iter().all(|failed| failed.check != check);
        let able = view.voters.iter().filter(|voter| voter.live && answers.get(&voter.node).is_some_and(passes));
        let (stopped, left): (Vec<&Voter>, Vec<&Voter>) = able.partition(|voter| nodes.contains(&voter.node));
        let is_needed = !stopped.is_empty() && left.is_empty();
        is_needed.then(|| format!("Raft group {group}: of the voters that would be left, none can {ability}"))
    })
}

/// Whether a group can commit a change of its voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quorum {
    /// A majority of its voters runs, and so does its leader.
    Led,
    /// A majority of its voters runs, but has no leader yet.
    Electing,
    /// No majority of its voters runs.
    Lost,
}

/// The quorum of each group with a replica on `node`. That includes a replica that is moving away: it may still be the only copy.
pub fn quorums(catalog: &Catalog, answers: &Answers, node: NodeId) -> BTreeMap<GroupId, Quorum> {
    let merged = merge(answers);
    let placement = catalog.placement();
    let leaving = catalog.replica_moves().filter(|moving| moving.from == node).map(|moving| moving.group);
    let judge = |group: GroupId| match (merged.get(&group), placement.get(&group)) {
        (Some(report), Some(placed)) => quorum(report, placed, answers),
        _ => Quorum::Lost,
    };
    catalog.groups_on(node).into_iter().chain(leaving).map(|group| (group, judge(group))).collect()
}

fn quorum(report: &GroupReport, placed: &[NodeId], answers: &Answers) -> Quorum {
    let runs = |node: NodeId| {
        let is_running = |own: &GroupReport| own.group == report.group && own.stopped.is_none();
        answers.get(&node).is_some_and(|answer| answer.groups.iter().any(is_running))
    };
    let known: Vec<NodeId> =
        report.replicas.iter().filter(|replica| replica.voter).map(|replica| replica.node).collect();
    // A new group knows no voters before its first election.
    let voters = if known.is_empty() { placed } else { known.as_slice() };
    // A leader alone proves nothing: it keeps its role after it has lost its followers.
    if 2 * voters.iter().filter(|voter| runs(**voter)).count() <= voters.len() {
        Quorum::Lost
    } else if report.leader.is_some_and(runs) {
        Quorum::Led
    } else {
        Quorum::Electing
    }
}

fn unheard(node: NodeId) -> Voter {
    Voter { node, live: false, closed: false, stalled: false, may_lead: false, lag: None }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use braid_stream::level::Level;
    use braid_stream::outage::reasons_against;

    use super::*;
    use crate::call::ReplicaReport;

    /// A report on a group, with defaults for everything else.
    fn group(id: u32, leader: Option<u64>, replicas: Vec<ReplicaReport>) -> GroupReport {
        GroupReport {
            group: GroupId(id),
            replicas,
            leader: leader.map(NodeId),
            term: Term(1),
            last_log: LogIndex(0),
            committed: LogIndex(0),
            applied: LogIndex(0),
            durable: LogIndex(0),
            purged: LogIndex(0),
            shards: 0,
            log_bytes: 0,
            stopped: None,
            damaged: None,
        }
    }

    /// A report of a node, with defaults for everything else.
    fn node(id: u64, groups: Vec<GroupReport>) -> (NodeId, NodeReport) {
        let report = NodeReport {
            node: NodeId(id),
            zone: String::new(),
            incarnation: 1,
            cluster: String::new(),
            version: String::new(),
            uptime: Duration::ZERO,
            wall_ms: 0,
            groups,
            ready: true,
            stopping: false,
            warnings: Vec::new(),
            space: None,
            disk_stalled_for: None,
            failed_checks: Vec::new(),
            client_address: String::new(),
            level: Level::FIRST,
            cluster_keys: Vec::new(),
            details: None,
        };
        (NodeId(id), report)
    }

    #[test]
    fn a_group_is_described_by_the_leader_of_the_newest_term() {
        let of = |id, leader, term, applied| GroupReport {
            term: Term(term),
            applied: LogIndex(applied),
            ..group(id, Some(leader), Vec::new())
        };
        let answers = BTreeMap::from([
            node(1, vec![of(1, 1, 3, 90), of(2, 3, 5, 10), of(3, 1, 3, 70)]),
            node(2, vec![of(1, 2, 4, 50), of(2, 3, 5, 12)]),
            node(3, vec![of(1, 2, 4, 60), GroupReport { leader: None, ..of(3, 3, 9, 70) }]),
        ]);
        let merged = merge(&answers);
        let said = |group: u32| (merged[&GroupId(group)].term.0, merged[&GroupId(group)].applied.0);
        assert_eq!(said(1), (4, 50), "what the new leader says of itself");
        assert_eq!(said(2), (5, 12), "its leader is silent: who knows most");
        assert_eq!(merged[&GroupId(3)].leader, Some(NodeId(1)), "node 3 only stands for election");
    }

    fn replica(id: u64, heard_ms_ago: Option<u64>) -> ReplicaReport {
        ReplicaReport {
            node: NodeId(id),
            zone: String::new(),
            matched: Some(LogIndex(9)),
            lag: Some(0),
            voter: true,
            heard_ms_ago,
        }
    }

    #[test]
    fn a_voter_counts_if_it_answers_and_its_leader_hears_it() {
        let led = group(0, Some(1), vec![replica(1, None), replica(2, Some(40)), replica(3, Some(9_000))]);
        let follows = group(0, Some(1), Vec::new());
        let mut answers =
            BTreeMap::from([node(1, vec![led.clone()]), node(2, vec![follows.clone()]), node(3, vec![follows])]);
        let catalog = Catalog::new();
        let live = |answers: &Answers| {
            let seen = view(&catalog, &led, answers, 2_000);
            (seen.leader.is_some(), seen.voters.iter().map(|voter| voter.live).collect::<Vec<_>>())
        };
        assert_eq!(live(&answers), (true, vec![true, true, false]), "node 3 is not heard by its leader");
        answers.remove(&NodeId(2));
        assert_eq!(live(&answers), (true, vec![true, false, false]), "node 2 does not answer");
        answers.get_mut(&NodeId(1)).unwrap().groups[0].stopped = Some("fsync".into());
        assert_eq!(live(&answers), (false, vec![false, false, false]), "its leader has stopped");
    }

    #[test]
    fn an_election_is_not_a_lost_quorum() {
        let placed = [1, 2, 3].map(NodeId);
        let judge = |leader: Option<u64>, voters: &[u64], running: &[u64]| {
            let report = group(1, leader, voters.iter().map(|id| replica(*id, None)).collect());
            let answers: Answers = running.iter().map(|id| node(*id, vec![report.clone()])).collect();
            quorum(&report, &placed, &answers)
        };
        assert_eq!(judge(Some(1), &[1, 2, 3], &[1, 2]), Quorum::Led);
        assert_eq!(judge(Some(1), &[1], &[1]), Quorum::Led, "the other two are still being copied");
        assert_eq!(judge(Some(3), &[1, 2, 3], &[1, 2]), Quorum::Electing);
        assert_eq!(judge(None, &[], &[1, 2]), Quorum::Electing, "a new group");
        assert_eq!(judge(Some(1), &[1, 2, 3], &[1]), Quorum::Lost);
        assert_eq!(judge(None, &[1], &[2, 3]), Quorum::Lost, "the only copy is down");
    }

    /// Simulator, seed 110002278: of a group's replicas, only a new one answered. It knew no voters yet, so it counted
    /// as safe to stop one of the two others.
    #[test]
    fn of_a_group_that_is_not_led_whoever_may_vote_counts() {
        let empty = group(0, None, Vec::new());
        let told = group(0, None, vec![replica(4, None), replica(5, None)]);
        let answers = BTreeMap::from([node(4, vec![told]), node(6, vec![empty.clone()])]);
        let seen = view(&Catalog::new(), &empty, &answers, 2_000);
        assert_eq!((seen.leader, seen.voters.len()), (None, 2));
        let stop = |node| reasons_against(std::slice::from_ref(&seen), &BTreeSet::from([NodeId(node)])).len();
        assert_eq!((stop(4), stop(5), stop(7)), (1, 1, 0));
    }
}
