//! Fencing of members: of two processes with one member name, the newer one wins.
//!
//! ```text
//!  a process starts ─▶ IssueIncarnation: 812 ─▶ Join 812: the name's leases get new epochs ─▶ incarnations below 812 are refused
//! ```
//! An incarnation follows the log index of the entry that issued it, so a later one is higher. Joining takes two steps because
//! requests may be repeated or late: the first step changes nothing, and the second is idempotent. With one step, the late
//! request of a dead process would fence its successor.
//!
//! Invariant: a name's incarnation never goes down while the group remembers the name.

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Bug, Mark, planted, reachable};
use serde::{Deserialize, Serialize};

use super::{ConsumerGroup, ConsumerGroupRefused};
use crate::ids::StreamId;
use crate::limits::{GROUP_FORMER_MEMBERS_KEPT, GROUP_MEMBERS_MAX};
use crate::name::{ConsumerName, MemberName};

/// The newest incarnation of each member name, by consumer group: a section of the data group's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Incarnations(pub(super) BTreeMap<(StreamId, ConsumerName), BTreeMap<MemberName, u64>>);

/// A process takes a member name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Join {
    pub member: MemberName,
    pub incarnation: u64,
    /// Former members to forget, unless they have a newer incarnation by now.
    pub expired: Vec<(MemberName, u64)>,
}

impl Incarnations {
    /// The newest incarnation that has joined under this name.
    pub fn current(&self, stream: StreamId, group: &ConsumerName, member: &MemberName) -> Option<u64> {
        self.0.get(&(stream, group.clone()))?.get(member).copied()
    }

    /// Refuses an incarnation that a newer one has replaced.
    pub fn admit(
        &self,
        stream: StreamId,
        group: &ConsumerName,
        member: &MemberName,
        incarnation: u64,
    ) -> Result<(), ConsumerGroupRefused> {
        if self.current(stream, group, member) > Some(incarnation) && !planted(Bug::MemberNotFenced) {
            reachable!(Mark::MemberFenced);
            return Err(ConsumerGroupRefused::Fenced { group: group.clone(), member: member.clone() });
        }
        Ok(())
    }

    /// The names to forget: those that are not `alive`, except the newest few. Most names are random, and never come back.
    pub fn expired(
        &self,
        stream: StreamId,
        group: &ConsumerName,
        alive: &BTreeSet<MemberName>,
    ) -> Vec<(MemberName, u64)> {
        let members = self.0.get(&(stream, group.clone())).into_iter().flatten();
        let former = members.filter(|(member, _)| !alive.contains(*member));
        let mut former: Vec<_> = former.map(|(member, incarnation)| (member.clone(), *incarnation)).collect();
        former.sort_by_key(|(_, incarnation)| *incarnation);
        former.truncate(former.len().saturating_sub(GROUP_FORMER_MEMBERS_KEPT));
        former
    }

    /// The incarnation that the entry at `log_index` issues. The current one can be ahead of the log, if its process has outlived
    /// a restore. The log index still counts then, so that two processes that start together get different incarnations.
    pub(crate) fn issue(&self, stream: StreamId, group: &ConsumerName, member: &MemberName, log_index: u64) -> u64 {
        match self.current(stream, group, member) {
            Some(current) if current >= log_index => current.saturating_add(log_index.max(1)),
            _ => log_index,
        }
    }

    pub(super) fn join(
        &mut self,
        stream: StreamId,
        name: &ConsumerName,
        group: &mut ConsumerGroup,
        join: &Join,
    ) -> Result<(), ConsumerGroupRefused> {
        let Join { member, incarnation, expired } = join;
        self.admit(stream, name, member, *incarnation)?;
        let members = self.0.entry((stream, name.clone())).or_default();
        let previous = members.get(member).copied();
        for (former, incarnation) in expired {
            if members.get(former) == Some(incarnation) && group.leases_of(former).next().is_none() {
                members.remove(former);
            }
        }
        if previous.is_none() && members.len() >= GROUP_MEMBERS_MAX {
            return Err(ConsumerGroupRefused::TooManyMembers { most: GROUP_MEMBERS_MAX });
        }
        members.insert(member.clone(), *incarnation);
        if previous.is_some_and(|previous| previous != *incarnation) {
            // The older process may have a report in flight. It must not commit or release these shards.
            let leases = group.leases.by_shard.values_mut();
            leases.filter(|lease| lease.holder.as_ref() == Some(member)).for_each(|lease| lease.epoch += 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{GroupCommand, SetLevel};
    use crate::consumer_group::{Change, ConsumerGroupCommand, Given, Start};
    use crate::group::{Applied, Group};
    use crate::ids::GroupId;
    use crate::level::Level;

    const STREAM: StreamId = StreamId(1);

    fn name() -> ConsumerName {
        ConsumerName::parse("g").unwrap()
    }

    fn member(name: &str) -> MemberName {
        MemberName::parse(name).unwrap()
    }

    fn command(change: Change) -> GroupCommand {
        GroupCommand::ConsumerGroup(ConsumerGroupCommand { stream: STREAM, name: name(), change })
    }

    fn apply(group: &mut Group, change: Change) -> Applied {
        let applied = group.apply(group.applied().unwrap() + 1, &command(change));
        assert_eq!(group.check(), []);
        assert_eq!(Group::decode(&group.encode()).as_ref(), Ok(&*group));
        applied
    }

    fn join(name: &str, incarnation: u64) -> Change {
        Change::Join(Join { member: member(name), incarnation, expired: Vec::new() })
    }

    /// Member "m" has joined as incarnation 2, and holds shard 0 with epoch 1.
    fn joined() -> Group {
        let mut group = Group::new(GroupId::PLACES);
        group.apply(0, &GroupCommand::SetLevel(SetLevel { level: Level::FENCING }));
        apply(&mut group, Change::Create { at_ms: 1, start: Start::Horizon });
        assert_eq!(apply(&mut group, Change::IssueIncarnation { member: member("m") }), Applied::Incarnation(2));
        apply(&mut group, join("m", 2));
        apply(
            &mut group,
            Change::Assign { given: vec![Given { shard: 0, epoch: 0, to: member("m") }], forgotten: vec![] },
        );
        group
    }

    #[test]
    fn processes_get_ascending_incarnations_even_if_the_current_one_is_ahead_of_the_log() {
        let mut group = joined();
        apply(&mut group, join("m", 50));
        let mut issue = || apply(&mut group, Change::IssueIncarnation { member: member("m") });
        assert_eq!([issue(), issue()], [56, 57].map(Applied::Incarnation));
    }

    #[test]
    fn the_newer_process_keeps_the_lease_whatever_arrives_late() {
        let mut group = joined();
        apply(&mut group, join("m", 50));
        let fenced = ConsumerGroupRefused::Fenced { group: name(), member: member("m") };
        assert_eq!(apply(&mut group, join("m", 2)), Applied::ConsumerGroup(Err(fenced)));
        apply(&mut group, Change::Report { member: member("m"), progress: vec![], released: vec![(0, 1)] });
        assert_eq!(apply(&mut group, join("m", 50)), Applied::ConsumerGroup(Ok(())));
        let lease = &group.consumers().get(STREAM, &name()).unwrap().leases[&0];
        assert_eq!((lease.epoch, &lease.holder), (2, &Some(member("m"))));
    }

    #[test]
    fn former_members_are_forgotten_unless_they_hold_a_shard() {
        let mut group = joined();
        for incarnation in 10..200 {
            let expired = group.consumers().incarnations().expired(STREAM, &name(), &BTreeSet::new());
            apply(&mut group, Change::Join(Join { member: member(&format!("m{incarnation}")), incarnation, expired }));
        }
        let members = &group.consumers().incarnations().0[&(STREAM, name())];
        assert_eq!((members.len(), members[&member("m")]), (GROUP_FORMER_MEMBERS_KEPT + 2, 2));
        apply(&mut group, Change::Delete);
        assert_eq!(*group.consumers().incarnations(), Incarnations::default());
    }

    #[test]
    fn golden_bytes() {
        let issue = command(Change::IssueIncarnation { member: member("m") });
        let join = command(Change::Join(Join { member: member("m"), incarnation: 5, expired: vec![(member("x"), 3)] }));
        assert_eq!((issue.level(), join.level()), (Level::FENCING, Level::FENCING));
        assert_eq!(issue.encode()[1..], [14, 1, 1, b'g', 8, 1, b'm']);
        assert_eq!(join.encode()[1..], [14, 1, 1, b'g', 9, 1, b'm', 5, 1, 1, b'x', 3]);
        assert!(joined().encode().ends_with(&[12, 1, 8, 0, 0, 0, 1, 1, 1, b'g', 1, 1, b'm', 2]));
    }
}
