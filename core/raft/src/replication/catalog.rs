//! The catalog's replica on this node, and the check that it is up to date.
//!
//! Invariant: if something is missing from a follower's catalog, that proves nothing: the follower may be behind by any
//! amount of time. Code that relies on an absence must call [`CatalogHandle::is_current`] first.

use std::sync::Arc;
use std::time::Duration;

use braid_env::{time, watch};
use braid_log::LogIndex;
use braid_probe::{Bug, planted};
use braid_proto::peer::Kind;
use braid_stream::catalog::{Catalog, CatalogError, CatalogReply};
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::level::LevelError;
use bytes::Bytes;

use super::group::{GroupReplica, ProposeError};
use super::raft::Reply;
use super::replica::State;
use crate::peer::{Lane, LinkError, Links};

/// How long the check whether this catalog is up to date may take.
const CURRENT: Duration = Duration::from_secs(2);

/// The catalog's replica on this node. Cheap to clone.
#[derive(Clone)]
pub struct CatalogHandle(Arc<GroupReplica>);

impl CatalogHandle {
    pub(super) fn new(replica: Arc<GroupReplica>) -> CatalogHandle {
        CatalogHandle(replica)
    }

    /// The catalog's leader, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.0.leader()
    }

    /// Whether this replica leads the catalog.
    pub fn is_leader(&self) -> bool {
        self.0.is_leader()
    }

    /// Proposes a command. The inner error is the catalog's own refusal.
    pub async fn propose(&self, command: CatalogCommand) -> Result<Result<CatalogReply, CatalogError>, ProposeError> {
        let (needs, in_force) = (command.level(), self.state(|c| c.level()));
        // The command that raises the level is exempt: its proposer has checked that every node knows the new level.
        let raises = matches!(command, CatalogCommand::SetLevel(_));
        if needs > in_force && !raises && !planted(Bug::LevelIgnored) {
            return Ok(Err(LevelError::NotInForce { needs, in_force }.into()));
        }
        match self.0.propose_bytes(command.encode()).await? {
            Reply::Catalog(answer) => Ok(answer),
            reply => panic!("a catalog command was answered with {reply:?}"),
        }
    }

    /// Calls `f` with the applied state, under a short lock.
    pub fn state<R>(&self, f: impl FnOnce(&Catalog) -> R) -> R {
        self.0.with_state(|state| match state {
            State::Catalog(catalog) => f(catalog),
            State::Data(_) => unreachable!("the catalog's handle"),
        })
    }

    /// The applied log index, and a wake-up whenever it moves.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.0.applied()
    }

    /// See [`super::GroupHandle::ensure_linearizable`].
    pub async fn ensure_linearizable(&self) -> Result<LogIndex, ProposeError> {
        self.0.ensure_linearizable().await
    }

    /// Whether this replica has everything that was acknowledged before the call. Waits for up to two seconds until it
    /// has. Also returns `false` if there is no answer, because no leader is known or the leader does not reply.
    pub async fn is_current(&self) -> bool {
        if self.is_leader() {
            return matches!(time::timeout(CURRENT, self.ensure_linearizable()).await, Ok(Ok(_)));
        }
        let Some(leader) = self.leader() else { return false };
        let mine = Bytes::copy_from_slice(&self.applied().borrow().0.to_le_bytes());
        let asked = self.ask(leader, Kind::CatalogIndex, mine, CURRENT).await;
        let Some(index) = asked.ok().and_then(|body| body[..].try_into().map(u64::from_le_bytes).ok()) else {
            return false;
        };
        self.has_applied(LogIndex(index), CURRENT).await
    }

    /// Waits for at most `most` until this replica has applied the log up to `index`. Returns whether it has.
    pub async fn has_applied(&self, index: LogIndex, most: Duration) -> bool {
        let mut applied = self.applied();
        let reached = async move { applied.wait_for(|applied| *applied >= index).await.is_ok() };
        time::timeout(most, reached).await.unwrap_or(false)
    }

    /// Sends a request to the catalog's leader.
    pub async fn ask(&self, leader: NodeId, kind: Kind, body: Bytes, within: Duration) -> Result<Bytes, LinkError> {
        self.ask_of(GroupId::CATALOG, leader, kind, body, within).await
    }

    /// Sends a request to another group's leader.
    pub async fn ask_of(
        &self,
        group: GroupId,
        leader: NodeId,
        kind: Kind,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, LinkError> {
        self.0.links().call(leader, Lane::Control, group.0, kind, body, within).await
    }

    /// Connections to the other nodes.
    pub fn links(&self) -> &Links {
        self.0.links()
    }

    /// Answers another node's [`CatalogHandle::is_current`]: the index up to which that node must have applied the log.
    /// `theirs`: the index up to which it has; empty from older versions.
    pub async fn index_told(&self, theirs: &[u8]) -> Result<Bytes, ProposeError> {
        let index = self.ensure_linearizable().await?;
        if theirs.try_into().is_ok_and(|theirs| LogIndex(u64::from_le_bytes(theirs)) < index) {
            self.announce().await;
        }
        Ok(Bytes::copy_from_slice(&index.0.to_le_bytes()))
    }

    /// As the leader, tells the other nodes the committed index now. A caller is waiting for it there, and would
    /// otherwise learn of it with the next heartbeat.
    pub async fn announce(&self) {
        if let Err(e) = self.0.announce().await {
            tracing::info!("no heartbeat after a change of the catalog: {e}");
        }
    }

    /// The replica itself, for control and maintenance.
    pub fn replica(&self) -> &Arc<GroupReplica> {
        &self.0
    }
}
