//! A group's voters are the replicas that the catalog names, and no others.
//!
//! Runs at the end of a run, when every replacement has had time to finish. Clients notice a missing replica only when
//! the next one fails.

use std::collections::BTreeSet;

use super::Violation;

pub const NAME: &str = "members";
pub const PROMISE: &str = "a group's voters are the replicas that the catalog names, and have it";

/// One group: its replicas according to the catalog, and its voters according to its leader. Both are node ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    pub group: u32,
    pub named: BTreeSet<u64>,
    pub voters: BTreeSet<u64>,
}

impl Members {
    /// Whether the voters are the catalog's replicas.
    pub fn agree(&self) -> bool {
        self.named == self.voters
    }

    /// The violation to report if they are not.
    pub fn violation(&self) -> Violation {
        let Members { group, named, voters } = self;
        Violation::new(NAME, format!("the replicas of group {group} are on nodes {named:?}, and {voters:?} vote in it"))
    }
}

/// The violation to report if a node removed its data of a group in which it still votes.
pub fn forgotten(node: u64, group: u32) -> Violation {
    Violation::new(NAME, format!("node {node} has forgotten group {group}, in which it votes as its leader says"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_too_few_or_another_one_is_seen() {
        let of =
            |voters: &[u64]| Members { group: 1, named: [1, 2, 4].into(), voters: voters.iter().copied().collect() };
        assert!(of(&[4, 1, 2]).agree());
        assert!(!of(&[1, 2]).agree());
        assert!(!of(&[1, 2, 3]).agree());
        assert!(of(&[1, 2]).violation().what.contains("{1, 2} vote"));
    }
}
