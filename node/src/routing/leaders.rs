//! Remembers which nodes lead the groups that have no replica here, as other nodes said.
//!
//! Invariant: these are only hints. A group with a replica on this node has no entry.

use std::collections::BTreeMap;
use std::sync::Mutex;

use braid_log::Term;
use braid_stream::ids::{GroupId, NodeId};

#[derive(Default)]
struct Hint {
    leader: Option<NodeId>,
    /// Number of replicas asked without success; it selects the next one to ask.
    asked: usize,
    /// The newest term in which a node has claimed to lead.
    claimed: Option<Term>,
}

/// See the module's documentation. At most one entry per group.
#[derive(Default)]
pub struct LeaderHints(Mutex<BTreeMap<GroupId, Hint>>);

impl LeaderHints {
    /// The group's leader, as last heard.
    pub fn get(&self, group: GroupId) -> Option<NodeId> {
        self.0.lock().expect("no panic while locked").get(&group).and_then(|hint| hint.leader)
    }

    /// Records the answer of the node that was asked: the leader, or none if the node does not know it.
    pub fn learn(&self, group: GroupId, leader: Option<NodeId>) {
        let mut hints = self.0.lock().expect("no panic while locked");
        let hint = hints.entry(group).or_default();
        hint.asked = hint.asked.wrapping_add(1);
        hint.leader = leader;
    }

    /// Records a node's own claim. It replaces a redirect, which may have named the leader of a moved shard's new group.
    pub fn claim(&self, group: GroupId, leader: NodeId, term: Term) {
        let mut hints = self.0.lock().expect("no panic while locked");
        let hint = hints.entry(group).or_default();
        if hint.claimed <= Some(term) {
            (hint.leader, hint.claimed) = (Some(leader), Some(term));
        }
    }

    /// The replica to ask when no leader is known: each of them in turn.
    pub fn guess(&self, group: GroupId, replicas: &[NodeId]) -> Option<NodeId> {
        let asked = self.0.lock().expect("no panic while locked").get(&group).map_or(0, |hint| hint.asked);
        (!replicas.is_empty()).then(|| replicas[asked % replicas.len()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_terms_claim_replaces_any_other_hint() {
        let (hints, group) = (LeaderHints::default(), GroupId(1));
        let after_claim = |node, term| {
            hints.claim(group, NodeId(node), Term(term));
            hints.get(group).unwrap().0
        };
        assert_eq!([after_claim(1, 5), after_claim(2, 4), after_claim(2, 6)], [1, 1, 2]);
        hints.learn(group, Some(NodeId(3)));
        assert_eq!([after_claim(1, 5), after_claim(2, 6)], [3, 2]);
        hints.learn(group, None);
        assert_eq!(after_claim(2, 6), 2);
    }

    #[test]
    fn replicas_are_asked_in_turn_until_one_names_the_leader() {
        let (hints, group) = (LeaderHints::default(), GroupId(1));
        let replicas = [NodeId(1), NodeId(2), NodeId(3)];
        assert_eq!(hints.guess(group, &[]), None);
        for expected in replicas {
            assert_eq!(hints.guess(group, &replicas), Some(expected));
            hints.learn(group, None);
        }
        hints.learn(group, Some(NodeId(2)));
        assert_eq!(hints.get(group), Some(NodeId(2)));
        hints.learn(group, None);
        assert_eq!(hints.get(group), None);
    }
}
