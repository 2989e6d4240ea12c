//! Calls that a group's leader must serve: on this node if it leads the group, else on the leader's node.
//!
//! Invariant: only the node that the client asked sends a call again, and only if certainly nothing was done.

use std::pin::pin;
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::LogIndex;
use braid_probe::{Mark, reachable};
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::ids::{GroupId, NodeId};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::{self, BoxStream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Service;
use crate::access::{Principal, Who};
use crate::call::{Call, Error, Reason};
use crate::remote::{CallError, Remote, change_catalog};
use crate::routing::{LEADER_WAIT, Target};

/// How long a call waits until this node, too, has applied the call's change to the catalog.
const HEARD: Duration = Duration::from_secs(2);

/// What a call does at the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// Nothing lasting: if the leader falls silent, the next one is asked the same.
    Reads,
    /// A change, which must not be made twice.
    Changes,
}

/// The node that is believed to lead a group.
pub(super) struct Leader {
    pub group: GroupId,
    pub node: NodeId,
    pub remote: Remote,
}

impl Service {
    /// Serves a call on the group's leader. `here` runs if this node leads the group; `there` makes the same call to
    /// another node. Both may run several times, each time after a refusal that left nothing done.
    pub(super) async fn at_leader<R, Here, There>(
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
    pub(super) async fn at_leader_of<R, Here, There>(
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
            let group = refused.group.filter(|_| refused.leader().is_some()).unwrap_or(group);
            self.router.look_again(group, refused.leader().and_then(|address| self.router.node_at(address))).await;
        }
    }

    /// Whether to believe that a call on the client port was forwarded by a node at feature level 1. Any client can claim that, so
    /// it counts only where it gains nothing: no access key is required, and there is no audit log to evade.
    pub fn accepts_legacy_forward(&self, principal: &Principal) -> bool {
        matches!(principal.who, Who::Anybody) && self.audit.is_none() && self.nodes.may_be_legacy()
    }

    /// Waits for the answer of `node`, which led the group when it was called. Gives up if the node is silent and has
    /// been replaced: otherwise, every call to a stopped process would take its whole deadline.
    pub(super) async fn unless_replaced<R>(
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
    pub(super) fn unless_lost<T: Send + 'static>(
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
    pub(super) async fn at_catalog(&self, call: &Call, command: CatalogCommand) -> Result<(), Error> {
        let catalog = self.router.catalog()?;
        let here = || self.decide(command.clone());
        let there = |leader: Leader| {
            let (catalog, command) = (catalog.clone(), command.clone());
            async move { change_catalog(&catalog, &leader.remote, &command, call.deadline).await }
        };
        let index = self.at_leader(GroupId::CATALOG, Effect::Changes, call, here, there).await?;
        catalog.has_applied(index, HEARD.min(call.deadline - Instant::now())).await;
        Ok(())
    }

    /// Runs on the catalog's leader: proposes the command. Returns the log index up to which the catalog is applied.
    pub(super) async fn decide(&self, command: CatalogCommand) -> Result<LogIndex, Error> {
        let catalog = self.router.catalog()?;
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
}

/// Serves another node's call, whose request and reply travel as postcard.
pub(super) async fn serve_encoded<Request: DeserializeOwned, Reply: Serialize, Served>(
    request: &[u8],
    serve: impl FnOnce(Request) -> Served,
) -> Result<Bytes, Error>
where
    Served: Future<Output = Result<Reply, Error>>,
{
    let unreadable = |error| Error::new(Reason::Unsupported, format!("this version can't read the call: {error}"));
    let served = Box::pin(serve(postcard::from_bytes(request).map_err(unreadable)?));
    Ok(postcard::to_stdvec(&served.await?).expect("a reply can be encoded").into())
}

pub(super) fn late(group: GroupId) -> Error {
    Error::unknown(Reason::Late, format!("the leader of Raft group {group} did not respond in time"))
}

/// The error for a change whose outcome only a silent node knows.
pub(super) fn silent(group: GroupId, node: NodeId) -> Error {
    Error::lost(format!("node {node} led Raft group {group} and fell silent before it answered"))
}
