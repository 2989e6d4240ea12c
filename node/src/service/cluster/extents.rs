//! Takes an [`ExtentCall`] to the leader of a group.
//!
//! Not here: what the leader does. The part that makes a call also serves it, and `service/peers.rs` finds that part for
//! another node's call.

use std::future::ready;

use braid_env::time;
use braid_stream::extent::{ExtentCommand, ExtentsChanged};
use braid_stream::ids::GroupId;
use braid_stream::{Applied, GroupCommand, Level};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Cluster;
use super::leader::{Effect, Leader, late};
use crate::call::{Call, Error, ExtentCall, ExtentReply, Reason};
use crate::remote::ask_extents;
use crate::replication::GroupHandle;

/// Serves a request on this node, with the replica of the group that it leads.
pub type Serve<'a, Reply> = &'a (dyn Fn(GroupHandle) -> BoxFuture<'a, Result<Reply, Error>> + Sync);

impl Cluster {
    /// Has a group's leader serve `request`. If that is this node, `serve` does the work.
    pub async fn ask_group(
        &self,
        call: &Call,
        group: GroupId,
        request: &ExtentCall,
        serve: Serve<'_, ExtentReply>,
    ) -> Result<ExtentReply, Error> {
        let catalog = &self.catalog()?;
        let here = || async { serve(self.lead_extents(group).await?).await };
        let there = |leader: Leader| ask_extents(catalog, leader.node, group, request, call.deadline);
        let served = self.at_leader(group, Effect::Reads, call, here, there);
        time::timeout_at(call.deadline, Box::pin(served)).await.map_err(|_| late(group))?
    }

    /// This node's replica of the group, if it is the confirmed leader and the group knows extents.
    pub async fn lead_extents(&self, group: GroupId) -> Result<GroupHandle, Error> {
        let group = self.group(group)?;
        self.confirm(&group).await?;
        self.needs_level(&group, Level::EXTENTS).await?;
        Ok(group)
    }

    /// Succeeds if the group has a leader that a quorum confirms.
    pub async fn probe(&self, call: &Call, group: GroupId) -> Result<(), Error> {
        let respond = |_| ready(Ok(ExtentReply::Done)).boxed();
        self.ask_group(call, group, &ExtentCall::Probe, &respond).await.map(drop)
    }

    /// Runs on the group's leader: proposes the command.
    pub async fn change_extents(&self, group: &GroupHandle, command: ExtentCommand) -> Result<ExtentsChanged, Error> {
        match group
            .propose(GroupCommand::Extents(command))
            .await
            .map_err(|error| self.not_proposed(group.id(), error))?
        {
            Applied::Extents(changed) => {
                changed.map_err(|refused| Error::new(Reason::NotPossible, refused.to_string()))
            }
            other => panic!("a command for extents was answered with {other:?}"),
        }
    }
}
