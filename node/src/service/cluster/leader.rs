//! Calls that a group's leader must serve: on this node if it leads the group, else on the leader's node.
//!
//! Invariant: only the node that the client asked sends a call again, and only if certainly nothing was done.

use std::pin::pin;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::LogIndex;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::catalog::TopologyChange;
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::ids::{GroupId, NodeId};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::{self, BoxStream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Cluster;
use crate::call::{Call, Error, Reason};
use crate::remote::{CallError, Remote, change_catalog};
use crate::replication::{GroupHandle, ProposeError};
use crate::routing::{LEADER_WAIT, RouteError, Target};

/// How long a call waits until this node, too, has applied the call's change to the catalog.
const HEARD: Duration = Duration::from_secs(2);

/// How long a leader may take to confirm its leadership: a round trip to another zone, unless it is cut off.
const CONFIRM: Duration = Duration::from_secs(2);

/// What a call does at the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Nothing lasting: if the leader falls silent, the next one is asked the same.
    Reads,
    /// A change, which must not be made twice.
    Changes,
}

/// The node that is believed to lead a group.
pub struct Leader {
    pub group: GroupId,
    pub node: NodeId,
    pub remote: Remote,
}

impl Cluster {
    /// Serves a call on the group's leader. `here` runs if this node leads the group; `there` makes the same call to
    /// another node. Both may run several times, each time after a refusal that left nothing done.
    pub async fn at_leader<R, Here, There>(
        &self,
        group: GroupId,
        effect: Effect,
        call: &Call,
        here: impl Fn() -> Here,
        there: impl Fn(Leader) -> There,
    ) -> Result<R, Error>
    where
        Here: Future<Output = Result<R, Error>>,
        There: Future<Output = Result<R, CallError>>,
    {
        self.at_leader_of(|| group, effect, call, |_| here(), there).await
    }

    /// The same for a shard that may move: `home` returns its group before each attempt.
    pub async fn at_leader_of<R, Here, There>(
        &self,
        home: impl Fn() -> GroupId,
        effect: Effect,
        call: &Call,
        here: impl Fn(GroupId) -> Here,
        there: impl Fn(Leader) -> There,
    ) -> Result<R, Error>
    where
        Here: Future<Output = Result<R, Error>>,
        There: Future<Output = Result<R, CallError>>,
    {
        let until = call.deadline.min(Instant::now() + LEADER_WAIT);
        loop {
            let group = home();
            let served = match self.router.target(group, call.is_forwarded(), until).await? {
                Target::Here => here(group).await,
                Target::There { node, address } => {
                    self.metrics.requests.forwarded.increment(1);
                    reachable!(Mark::CallForwarded);
                    let leader = Leader { group, node, remote: self.nodes.at(node, address) };
                    self.unless_replaced(group, node, there(leader)).await.map_err(|error| match error {
                        // That node will not lead for long: treat this as its own answer "not the leader".
                        CallError::NotSent => Error::not_leader(group, None),
                        CallError::Silent(_) if effect == Effect::Reads => Error::not_leader(group, None),
                        CallError::Silent(node) => silent(group, node),
                        CallError::Refused(error) | CallError::Lost(error) => error,
                    })
                }
            };
            let refused = match served {
                Err(error) if error.is_elsewhere() => error,
                served => return served,
            };
            if call.is_forwarded() || Instant::now() >= until {
                return Err(refused);
            }
            reachable!(Mark::CallLooksAgain);
            // A node that knows of a shard's move names the leader of its new group.
            let group = if refused.leader().is_some() { refused.group.unwrap_or(group) } else { group };
            self.router.look_again(group, refused.leader().and_then(|address| self.router.node_at(address))).await;
        }
    }

    /// Waits for the answer of `node`, which led the group when it was called. Gives up if the node is silent and has
    /// been replaced: otherwise, every call to a stopped process would take its whole deadline.
    pub async fn unless_replaced<R>(
        &self,
        group: GroupId,
        node: NodeId,
        answer: impl Future<Output = Result<R, CallError>>,
    ) -> Result<R, CallError> {
        match select(pin!(answer), pin!(self.router.replaced(group, node))).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => {
                reachable!(Mark::LeaderFellSilent);
                Err(CallError::Silent(node))
            }
        }
    }

    /// Passes on the events that `node` sends for `group`. If their link fails, ends them as that node would once it stops
    /// leading. Otherwise, the subscriber would wait for HTTP/2's keepalive.
    pub fn unless_lost<T: Send + 'static>(
        &self,
        group: GroupId,
        node: NodeId,
        events: BoxStream<'static, Result<T, Error>>,
    ) -> BoxStream<'static, Result<T, Error>> {
        let router = self.router.clone();
        let lost = Box::pin(async move { router.lost(group, node).await });
        Box::pin(stream::unfold(Some((events, lost)), move |state| async move {
            let (mut events, mut lost) = state?;
            match select(events.next(), &mut lost).await {
                Either::Left((event, _)) => Some((event?, Some((events, lost)))),
                Either::Right(_) => {
                    reachable!(Mark::SubscriptionLinkLost);
                    Some((Err(Error::not_leader(group, None)), None))
                }
            }
        }))
    }

    /// Sends `command` to the catalog's leader. On return, this node has applied it too, unless it lags by more than
    /// [`HEARD`].
    pub async fn at_catalog(&self, call: &Call, command: CatalogCommand) -> Result<(), Error> {
        let catalog = self.router.catalog()?;
        let here = || self.decide(command.clone());
        let there = |leader: Leader| {
            let catalog = catalog.clone();
            let command = command.clone();
            async move { change_catalog(&catalog, &leader.remote, &command, call.deadline).await }
        };
        let index = self.at_leader(GroupId::CATALOG, Effect::Changes, call, here, there).await?;
        catalog.has_applied(index, HEARD.min(call.deadline - Instant::now())).await;
        Ok(())
    }

    /// Sends a change of groups or moves to the catalog's leader.
    pub async fn change_topology(&self, call: &Call, change: TopologyChange) -> Result<(), Error> {
        self.at_catalog(call, CatalogCommand::ChangeTopology(change)).await
    }

    /// Runs on the catalog's leader: proposes the command. Returns the log index up to which the catalog is applied.
    pub async fn decide(&self, command: CatalogCommand) -> Result<LogIndex, Error> {
        let catalog = self.router.catalog()?;
        let _turn = self.shares.admit(&catalog, &command).await?;
        match catalog.propose(command).await {
            Ok(Ok(_)) => Ok(*catalog.applied().borrow()),
            Ok(Err(refused)) => Err(refused.into()),
            Err(error) => {
                let leader = self.router.leader_address(GroupId::CATALOG);
                Err(Error::of_proposal(GroupId::CATALOG, error, leader))
            }
        }
    }

    /// Runs on the catalog's leader: makes a change that a client asked another node for. Returns the log index that
    /// the other node must apply to see the change.
    pub async fn on_change(&self, command: &[u8]) -> Result<LogIndex, Error> {
        let refused = |why: String| Error::new(Reason::Unsupported, why);
        let command = CatalogCommand::decode(command).map_err(|e| refused(e.to_string()))?;
        // Stamped by the leader's clock.
        let command = command.of_client(self.clock.now_ms());
        let index = self.decide(command.ok_or_else(|| refused("only the cluster does that".into()))?).await?;
        self.router.catalog()?.announce().await;
        Ok(index)
    }

    /// Confirms that this node still leads the group. Its own belief is not enough.
    pub async fn confirm(&self, group: &GroupHandle) -> Result<(), Error> {
        if planted(Bug::ReadsOnBelief) {
            return Ok(());
        }
        match time::timeout(CONFIRM, group.ensure_linearizable()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.not_proposed(group.id(), error)),
            Err(_) => {
                reachable!(Mark::LeaderNotConfirmed);
                Err(RouteError::NoLeader(group.id()).into())
            }
        }
    }

    /// Returns the applied log index, which includes all that was acknowledged before the call.
    pub async fn confirm_leader(&self, group: &GroupHandle) -> Result<u64, Error> {
        group.ensure_linearizable().await.map(|applied| applied.0).map_err(|error| self.not_proposed(group.id(), error))
    }

    /// Converts a failed proposal. If another node leads the group, the error has that node's address.
    pub fn not_proposed(&self, group: GroupId, error: ProposeError) -> Error {
        let leader = match &error {
            ProposeError::NotLeader { leader: Some(node) } => self.router.client_address(*node),
            _ => None,
        };
        Error::of_proposal(group, error, leader)
    }
}

/// Serves another node's call, whose request and reply travel as postcard.
pub async fn serve_encoded<Request: DeserializeOwned, Reply: Serialize, Served>(
    request: &[u8],
    serve: impl FnOnce(Request) -> Served,
) -> Result<Bytes, Error>
where
    Served: Future<Output = Result<Reply, Error>>,
{
    let unreadable = |error| Error::new(Reason::Unsupported, format!("this version can't read the call: {error}"));
    let served = Box::pin(serve(postcard::from_bytes(request).map_err(unreadable)?));
    Ok(postcard::to_vec(&served.await?).expect("a reply can be encoded").into())
}

pub fn late(group: GroupId) -> Error {
    Error::unknown(Reason::Late, format!("the leader of Raft group {group} did not respond in time"))
}

/// The error for a change whose outcome only a silent node knows.
pub fn silent(group: GroupId, node: NodeId) -> Error {
    Error::lost(format!("node {node} led Raft group {group} and fell silent before it answered"))
}

/// The error for a reply that does not fit its request.
pub fn wrong_reply(group: GroupId) -> Error {
    Error::new(Reason::Internal, format!("the leader of Raft group {group} responded to another request"))
}
