//! Whether nodes can be stopped now without leaving any group unable to elect a leader.
//!
//! Invariant: the answer is yes only if every affected group keeps a majority of voters that answer, and one of these
//! has all committed entries and may lead. Anything unknown counts as a reason against it.
//!
//! Not here: asking the nodes. Their state may have changed by the time they are stopped.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use braid_probe::{Bug, planted};

use crate::ids::{GroupId, NodeId};

/// A group as its leader sees it now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupView {
    pub group: GroupId,
    /// `None` if the group has no leader, or its leader does not answer.
    pub leader: Option<NodeId>,
    /// Whether a replica of the group is being moved.
    pub moving: bool,
    pub voters: Vec<Voter>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    pub node: NodeId,
    /// Whether the node answered just now and its replica is running.
    pub live: bool,
    /// Whether the node answered, but its replica does not run.
    pub closed: bool,
    /// Whether the node reported that its disk has stalled.
    pub stalled: bool,
    /// Whether the node reported that its replica is undamaged and may lead.
    pub may_lead: bool,
    /// Number of log entries that the voter is not known to have on disk. `None` if the leader does not know.
    pub lag: Option<u64>,
}

/// Maximum lag, in entries, of a voter that still counts. It catches up while the other nodes are being stopped.
pub const LAG_MAX: u64 = 1_000;

/// A disk has stalled if a write has waited this long for it. A busy disk can take a second or two.
pub const DISK_STALLED: Duration = Duration::from_secs(3);

/// A disk is slow if many writes in a row wait this long for it. A healthy hard disk needs a tenth of that.
pub const DISK_SLOW: Duration = Duration::from_millis(200);

/// Why a group could not continue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unsafe {
    NoLeader {
        group: GroupId,
    },
    Moving {
        group: GroupId,
    },
    /// Too few voters would remain.
    Majority {
        group: GroupId,
        left: Vec<NodeId>,
        needed: usize,
        silent: Vec<NodeId>,
        closed: Vec<NodeId>,
        stalled: Vec<NodeId>,
        behind: Vec<NodeId>,
    },
    /// A majority would remain, but none of its voters may lead.
    NobodyMayLead {
        group: GroupId,
        left: Vec<NodeId>,
    },
}

/// All reasons against stopping `nodes`. Empty if it is safe now.
pub fn reasons_against(groups: &[GroupView], nodes: &BTreeSet<NodeId>) -> Vec<Unsafe> {
    groups.iter().filter_map(|group| reason_against(group, nodes)).collect()
}

fn reason_against(view: &GroupView, nodes: &BTreeSet<NodeId>) -> Option<Unsafe> {
    let group = view.group;
    if !view.voters.iter().any(|voter| nodes.contains(&voter.node)) {
        // These nodes have no vote in the group, so stopping them does not affect it.
        return None;
    }
    if view.leader.is_none() {
        return Some(Unsafe::NoLeader { group });
    }
    if view.moving {
        return Some(Unsafe::Moving { group });
    }
    let stay = || view.voters.iter().filter(|voter| !nodes.contains(&voter.node));
    let near = |voter: &&Voter| voter.lag.is_some_and(|lag| lag <= LAG_MAX);
    let ids = |voters: &mut dyn Iterator<Item = &Voter>| voters.map(|voter| voter.node).collect::<Vec<_>>();
    let counts = |voter: &&Voter| (voter.live && !voter.stalled && near(voter)) || planted(Bug::SilentCounted);
    let left = ids(&mut stay().filter(counts));
    let needed = view.voters.len() / 2 + 1;
    if left.len() < needed {
        let silent = ids(&mut stay().filter(|voter| !voter.live && !voter.closed && !voter.stalled));
        let closed = ids(&mut stay().filter(|voter| voter.closed));
        let stalled = ids(&mut stay().filter(|voter| voter.stalled));
        let behind = ids(&mut stay().filter(|voter| voter.live && !voter.stalled && !near(voter)));
        return Some(Unsafe::Majority { group, left, needed, silent, closed, stalled, behind });
    }
    let may_lead = stay().any(|voter| voter.may_lead && left.contains(&voter.node));
    (!may_lead).then_some(Unsafe::NobodyMayLead { group, left })
}

impl fmt::Display for Unsafe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unsafe::NoLeader { group } => write!(f, "Raft group {group} has no leader that answers"),
            Unsafe::Moving { group } => write!(f, "a replica of Raft group {group} is being moved"),
            Unsafe::Majority { group, left, needed, silent, closed, stalled, behind } => {
                write!(f, "Raft group {group} would have {} of the {needed} voters that it needs", left.len())?;
                for (what, nodes) in [
                    ("does not answer", silent),
                    ("answers, but its replica does not run", closed),
                    ("has a stalled disk", stalled),
                    ("is behind", behind),
                ] {
                    for node in nodes {
                        write!(f, "; node {node} {what}")?;
                    }
                }
                Ok(())
            }
            Unsafe::NobodyMayLead { group, left } => {
                write!(f, "Raft group {group}: of the voters that would be left ({}), none may lead", names(left))
            }
        }
    }
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(voters: [(u64, bool, bool, u64); 3]) -> GroupView {
        let voters = voters.map(|(node, live, may_lead, lag)| Voter {
            node: NodeId(node),
            live,
            closed: false,
            stalled: false,
            may_lead,
            lag: Some(lag),
        });
        GroupView { group: GroupId(4), leader: Some(NodeId(1)), moving: false, voters: voters.to_vec() }
    }

    fn against(view: GroupView, stop: &[u64]) -> Option<String> {
        let found = reasons_against(&[view], &stop.iter().copied().map(NodeId).collect());
        found.first().map(ToString::to_string)
    }

    #[test]
    fn each_reason_says_what_is_missing() {
        let well = || view([(1, true, true, 0), (2, true, true, 3), (3, true, true, 0)]);
        assert_eq!(against(well(), &[1]), None, "a leader hands over");
        assert_eq!(against(well(), &[7]), None, "it has no part in the group");
        for (view, stop, why) in [
            (well(), vec![1, 2], "Raft group 4 would have 1 of the 2 voters that it needs"),
            (
                view([(1, true, true, 0), (2, true, true, 0), (3, false, true, 0)]),
                vec![1],
                "Raft group 4 would have 1 of the 2 voters that it needs; node 3 does not answer",
            ),
            (
                view([(1, true, true, 0), (2, true, true, 0), (3, true, true, LAG_MAX + 1)]),
                vec![2],
                "Raft group 4 would have 1 of the 2 voters that it needs; node 3 is behind",
            ),
            (
                view([(1, true, true, 0), (2, true, false, 0), (3, true, false, 0)]),
                vec![1],
                "Raft group 4: of the voters that would be left (2, 3), none may lead",
            ),
            (GroupView { leader: None, ..well() }, vec![1], "Raft group 4 has no leader that answers"),
            (GroupView { moving: true, ..well() }, vec![1], "a replica of Raft group 4 is being moved"),
        ] {
            assert_eq!(against(view, &stop).as_deref(), Some(why));
        }
        let mut full_disk = well();
        (full_disk.voters[2].live, full_disk.voters[2].closed) = (false, true);
        assert!(against(full_disk, &[1]).unwrap().ends_with("needs; node 3 answers, but its replica does not run"));
        let mut unknown = well();
        unknown.voters[1].lag = None;
        assert!(against(unknown, &[3]).is_some(), "what is not known counts against it");
    }
}
