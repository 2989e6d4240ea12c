//! Recovers the promises of a replica that has lost its log, so that it can start again empty (`promise.rs`).
//!
//! It asks both other voters. A node that it has voted for is one of them, so it has not voted beyond their newest term. An entry
//! that it has acknowledged, and that can still count, is in the log of the leader of that term.
//!
//! Invariant: without both responses, or without a leader among them, there is no promise, and the replica stays closed.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_log::{LogId, LogIndex, Term, Vote};
use braid_proto::peer::Kind;
use braid_stream::ids::{GroupId, NodeId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{GroupReplica, Promise};
use crate::peer::{Lane, Links, Refusal};

const RESPONSE: Duration = Duration::from_secs(2);

/// What a voter knows.
#[derive(Serialize, Deserialize)]
struct Testimony {
    term: u64,
    voters: BTreeSet<NodeId>,
    /// From a confirmed leader: the term and index of its last entry.
    last: Option<(u64, u64)>,
}

/// Promises that cover all that this node's lost replica of the group may have made.
pub async fn recover_promise(links: &Links, group: GroupId, voters: &BTreeSet<NodeId>) -> Result<Promise, Refusal> {
    let mut heard = Vec::new();
    for &node in voters.iter().filter(|node| **node != links.directory().me().node) {
        let testimony = ask(links, group, node).await?;
        if testimony.voters != *voters {
            return Err(format!("node {node} knows other voters").into());
        }
        heard.push((testimony.term, testimony.last, node));
    }
    let Some((term, Some(last), leader)) = heard.into_iter().max() else {
        return Err("no other replica leads the Raft group".into());
    };
    let vote = Vote { term: Term(term), node: leader.0, committed: false };
    Ok(Promise::default().and(Some(vote), Some(LogId { term: Term(last.0), index: LogIndex(last.1) })))
}

/// The catalog's voters, as the first peer that responds knows them. [`recover_promise`] checks that they agree.
pub async fn discover_voters(links: &Links) -> Result<BTreeSet<NodeId>, Refusal> {
    let mut failure = Refusal::from("it knows no other node");
    for (node, _) in links.directory().all().into_iter().filter(|(node, _)| *node != links.directory().me().node) {
        match ask(links, GroupId::CATALOG, node).await {
            Ok(testimony) => return Ok(testimony.voters),
            Err(why) => failure = why,
        }
    }
    Err(failure)
}

async fn ask(links: &Links, group: GroupId, node: NodeId) -> Result<Testimony, Refusal> {
    let reply = links.call(node, Lane::Control, group.0, Kind::Amnesia, Bytes::new(), RESPONSE).await?;
    Ok(postcard::from_bytes(&reply)?)
}

/// Answers a replica that is about to start again empty.
pub(super) async fn testify(replica: &GroupReplica, amnesiac: NodeId) -> Result<Bytes, Refusal> {
    replica.is_caught_up()?;
    let (status, voters) = (replica.status().replica, replica.settled_voters().ok_or("the voters are changing")?);
    if let Some(corruption) = status.damage {
        return Err(format!("this replica is corrupt too: {corruption}").into());
    }
    let mut last = None;
    if replica.is_leader() {
        replica.ensure_linearizable().await?;
        // Otherwise openraft goes on counting the lost entries as stored there. Only a debug assertion would notice.
        replica.raft().trigger().allow_next_revert(&amnesiac, true).await??;
        last = replica.log().last_id().filter(|id| id.term == status.term).map(|id| (id.term.0, id.index.0));
    }
    Ok(postcard::to_vec(&Testimony { term: status.term.0, voters, last })?.into())
}
