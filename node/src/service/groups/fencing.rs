//! The leader's part in fencing members: issues incarnations, and lets a process take its member name.
//!
//! Not here: the rule itself, which is replicated ([`braid_stream::consumer_group::Incarnations`]).

use braid_stream::Level;
use braid_stream::command::GroupCommand;
use braid_stream::consumer_group::{Change, ConsumerGroup, ConsumerGroupCommand, ConsumerGroupRefused, Join};
use braid_stream::group::Applied;
use braid_stream::name::MemberName;

use super::ConsumerGroups;
use crate::call::{Error, GroupCall, GroupName, Heartbeat};
use crate::replication::GroupHandle;

/// The process that sent a heartbeat.
pub(super) struct Sender<'a> {
    pub name: &'a GroupName,
    pub member: &'a MemberName,
    /// `None`: the client is too old for fencing, or the cluster's level is too low.
    pub incarnation: Option<u64>,
}

impl Sender<'_> {
    /// Reads the consumer group, unless the sender is fenced. Both happen in one step, so that an older process never learns or
    /// releases the leases of a newer one.
    pub fn read<T>(
        &self,
        group: &GroupHandle,
        read: impl FnOnce(&ConsumerGroup) -> T,
    ) -> Result<T, ConsumerGroupRefused> {
        let GroupName { stream, name } = self.name;
        group.state(|state| {
            if let Some(incarnation) = self.incarnation {
                state.consumers().incarnations().admit(*stream, name, self.member, incarnation)?;
            }
            let found = state.consumers().get(*stream, name);
            found.map(read).ok_or_else(|| ConsumerGroupRefused::NoSuchGroup { name: name.clone() })
        })
    }
}

impl ConsumerGroups {
    /// The call for a heartbeat. Incarnation 0 asks for one. Below level 7 the leader may not know incarnations: then the
    /// member works without one, and asks again with each heartbeat.
    pub fn heartbeat_call(&self, beat: Heartbeat, incarnation: Option<u64>) -> Result<GroupCall, Error> {
        let can_fence = self.cluster.catalog()?.state(|catalog| catalog.level()) >= Level::FENCING;
        Ok(match incarnation {
            Some(0) if can_fence => GroupCall::IssueIncarnation(beat.member),
            Some(0) | None => GroupCall::Heartbeat(beat),
            Some(incarnation) => GroupCall::HeartbeatAs { incarnation, beat },
        })
    }

    pub(super) async fn issue_incarnation(
        &self,
        group: &GroupHandle,
        name: GroupName,
        member: MemberName,
    ) -> Result<u64, Error> {
        self.cluster.needs_level(group, Level::FENCING).await?;
        let command =
            ConsumerGroupCommand { stream: name.stream, name: name.name, change: Change::IssueIncarnation { member } };
        match self.homes.propose_keyed(group, GroupCommand::ConsumerGroup(command)).await? {
            Applied::Incarnation(incarnation) => Ok(incarnation),
            other => panic!("a request for an incarnation was answered with {other:?}"),
        }
    }

    /// Makes the sender the current process of its member name, unless it is already, or is fenced.
    pub(super) async fn take_member_name(&self, group: &GroupHandle, sender: &Sender<'_>) -> Result<(), Error> {
        let Some(incarnation) = sender.incarnation else { return Ok(()) };
        let GroupName { stream, name } = sender.name;
        if group.state(|state| state.consumers().incarnations().current(*stream, name, sender.member))
            == Some(incarnation)
        {
            return Ok(());
        }
        self.cluster.needs_level(group, Level::FENCING).await?;
        // A new leader must know all holders of shards before it decides who is alive.
        self.cluster.confirm_leader(group).await?;
        let term = group.term();
        let alive = sender.read(group, |found| self.members(group).alive(term, sender.name, found))?;
        let expired = group.state(|state| state.consumers().incarnations().expired(*stream, name, &alive));
        self.change(group, sender.name, Change::Join(Join { member: sender.member.clone(), incarnation, expired }))
            .await
    }
}
