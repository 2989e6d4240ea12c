//! A new holder inherits the position and metadata of one commit, and no earlier holder's later commit is ever acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::shared::RETENTION_MS;
use super::{Bounds, Checker, Violation};
use crate::history::{CommitId, History, LeaseEvent, Note};

pub const CHECKER: Checker = Checker {
    name: "commits",
    promise: "a lease begins with the last commit's position and metadata, fences earlier leases, and skips no record",
    check,
};

#[derive(Default)]
struct Shard {
    /// What each epoch has inherited.
    granted: BTreeMap<u64, Option<CommitId>>,
    /// The position of each commit.
    sent: BTreeMap<CommitId, u64>,
    acknowledged: BTreeSet<CommitId>,
}

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let mut shards = BTreeMap::<_, Shard>::new();
    let mut violations = Vec::new();
    for (at, note) in history.notes() {
        let Note::Lease { stream, shard, event } = note else { continue };
        let Some(what) = shards.entry((stream, shard)).or_default().apply(*event) else { continue };
        let may_have_expired =
            matches!(event, LeaseEvent::Read { .. }) && bounds.retention_of(history, stream) < RETENTION_MS;
        // A stream that is created again has a new group.
        if !may_have_expired && history.deletions(stream).next().is_none() {
            violations.push(Violation::new(CHECKER.name, format!("shard {shard} of {stream}: {what}")).at(at));
        }
    }
    violations
}

impl Shard {
    /// Returns what is wrong with the event.
    fn apply(&mut self, event: LeaseEvent) -> Option<String> {
        match event {
            LeaseEvent::Granted { epoch, inherited, next } => {
                if self.granted.insert(epoch, inherited).is_some() {
                    return Some(format!("epoch {epoch} was granted twice"));
                }
                if inherited.map_or(Some(&0), |commit| self.sent.get(&commit).filter(|_| commit.epoch < epoch))
                    != Some(&next)
                {
                    return Some(format!("epoch {epoch} begins at offset {next} with the metadata of {inherited:?}"));
                }
                let last = self.acknowledged.range(..CommitId { epoch, number: 0 }).next_back().copied();
                (inherited < last)
                    .then(|| format!("epoch {epoch} inherited {inherited:?}, but {last:?} was acknowledged"))
            }
            LeaseEvent::Read { from, next, records } => {
                (from + records != next).then(|| format!("{records} records lead from offset {from} to {next}"))
            }
            LeaseEvent::Sent { commit, next } => {
                self.sent.insert(commit, next);
                None
            }
            LeaseEvent::Acknowledged(commit) => {
                self.acknowledged.insert(commit);
                let (epoch, _) =
                    self.granted.range(commit.epoch + 1..).find(|(_, inherited)| **inherited < Some(commit))?;
                Some(format!("{commit:?} was acknowledged, but epoch {epoch} had begun without it"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_unfenced_and_torn_commits_are_found() {
        let commit = CommitId { epoch: 1, number: 1 };
        let (sent, acknowledged) = (LeaseEvent::Sent { commit, next: 5 }, LeaseEvent::Acknowledged(commit));
        let granted = |inherited, next| LeaseEvent::Granted { epoch: 2, inherited, next };
        for (events, is_wrong) in [
            ([acknowledged, granted(Some(commit), 5)], false),
            ([granted(Some(commit), 5), acknowledged], false),
            ([acknowledged, granted(None, 0)], true),
            ([granted(None, 0), acknowledged], true),
            ([acknowledged, granted(Some(commit), 0)], true),
            ([granted(None, 0), granted(None, 0)], true),
            ([granted(None, 0), LeaseEvent::Read { from: 0, next: 3, records: 2 }], true),
        ] {
            let mut shard = Shard::default();
            assert_eq!([sent].iter().chain(&events).any(|event| shard.apply(*event).is_some()), is_wrong, "{events:?}");
        }
    }
}
