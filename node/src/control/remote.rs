//! Proposes a command to a group's leader, on whichever node it is.
//!
//! Only for commands that may be applied twice: after a timeout, the outcome is unknown.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_probe::{Bug, planted};
use braid_proto::peer::Kind;
use braid_stream::Level;
use braid_stream::catalog::ProcedureStep;
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::command::GroupCommand;
use braid_stream::extent::{ExtentCommand, ExtentsChanged};
use braid_stream::group::{Applied, Sealed};
use braid_stream::ids::{GroupId, NodeId, Offset};
use braid_stream::producer::pieces::{ProducerPiece, fit_one_piece};
use braid_stream::producer::{ProducerRefused, Progress};
use bytes::Bytes;

use super::StepError;
use crate::peer::{Lane, Links, Refusal, check_body};
use crate::replication::{CatalogHandle, GroupHandle, Groups};

/// A leader answers after a majority's fsync, and a command with thousands of shards takes a while.
const DEADLINE: Duration = Duration::from_secs(10);

/// Follows the outcome of a seal in the place of its producers. No list of them is that short.
const WITHOUT_PRODUCERS: &[u8] = &[0xff];

/// What an accepted command did, as far as its proposer needs to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied.
    Done,
    /// The command sealed a shard.
    Sealed(Sealed),
    /// The same, but its producers are too many for one message. From feature level 15 on.
    SealedWithoutProducers { last: Option<Offset>, at_ms: u64 },
    /// The command read a piece of producers.
    Exported(ProducerPiece),
    /// The command began a new run of a producer, or was refused.
    ProducerOpened(Result<Vec<Progress>, ProducerRefused>),
}

impl Outcome {
    /// Empty for `Done`; for `Sealed`, the sealing time and the shard's number of records (both little-endian, 8
    /// bytes), then its producers, if it has any; for `ProducerOpened` and `Exported`, the result.
    fn encode(&self) -> Bytes {
        let seal = |last: &Option<Offset>, at_ms: &u64| {
            let count = last.map_or(0, |last| last.0 + 1);
            [at_ms.to_le_bytes(), count.to_le_bytes()].concat()
        };
        match self {
            Outcome::Done => Bytes::new(),
            Outcome::Sealed(Sealed { last, at_ms, producers }) => {
                let mut out = seal(last, at_ms);
                if !producers.is_empty() {
                    postcard::to_extend(producers, &mut out).expect("plain data always encodes");
                }
                Bytes::from(out)
            }
            Outcome::SealedWithoutProducers { last, at_ms } => {
                [&seal(last, at_ms)[..], WITHOUT_PRODUCERS].concat().into()
            }
            Outcome::Exported(piece) => postcard::to_vec(piece).expect("plain data always encodes").into(),
            Outcome::ProducerOpened(result) => Bytes::from(braid_stream::producer::encode_opened(result)),
        }
    }

    /// The outcome of a command that the catalog's leader sent. `None`: the bytes are none.
    fn decode(bytes: &[u8]) -> Option<Outcome> {
        if bytes.is_empty() {
            return Some(Outcome::Done);
        }
        let (at_ms, rest) = bytes.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let last = u64::from_le_bytes(*count).checked_sub(1).map(Offset);
        let at_ms = u64::from_le_bytes(*at_ms);
        if rest == WITHOUT_PRODUCERS {
            return Some(Outcome::SealedWithoutProducers { last, at_ms });
        }
        let producers = if rest.is_empty() { Vec::new() } else { postcard::from_bytes(rest).ok()? };
        Some(Outcome::Sealed(Sealed { last, at_ms, producers }))
    }
}

/// Proposes `command` to `group`, whose leader is one of `nodes`. Returns once the leader has applied it.
pub async fn propose_to_group(
    groups: &Groups,
    links: &Links,
    group: GroupId,
    nodes: &BTreeSet<NodeId>,
    command: GroupCommand,
) -> Result<Outcome, StepError> {
    let me = links.directory().me().node;
    let local = groups.get(group);
    let leader = local.as_ref().and_then(|g| g.leader());
    if leader == Some(me)
        && let Some(handle) = &local
    {
        return propose_here(handle, command).await;
    }
    // First the leader that this node knows of, then all other nodes.
    let mut targets: Vec<NodeId> = leader.into_iter().collect();
    targets.extend(nodes.iter().filter(|n| Some(**n) != leader && **n != me));
    let body = command.encode();
    check_body(Kind::Propose, body.len()).map_err(|error| StepError::TooLong { group, error })?;
    let decode = |reply: &[u8]| match command {
        GroupCommand::Extents(ExtentCommand::ExportProducers(_)) => {
            postcard::from_bytes(reply).ok().map(Outcome::Exported)
        }
        _ => Outcome::decode(reply),
    };
    let mut last = None;
    for target in targets {
        match links.call(target, Lane::Control, group.0, Kind::Propose, body.clone(), DEADLINE).await {
            Ok(body) => return decode(&body).ok_or(StepError::WrongAnswer { group }),
            Err(e) => last = Some((target, e)),
        }
    }
    Err(StepError::NoLeader { group, last })
}

/// Proposes `command` to the catalog. Returns once the catalog's leader has applied it.
pub async fn propose_to_catalog(
    catalog: &CatalogHandle,
    links: &Links,
    command: CatalogCommand,
) -> Result<(), StepError> {
    if catalog.is_leader() {
        return decide(catalog, command).await;
    }
    let group = GroupId::CATALOG;
    let leader = catalog.leader().ok_or(StepError::NoLeader { group, last: None })?;
    let asked = links.call(leader, Lane::Control, group.0, Kind::Propose, command.encode(), DEADLINE).await;
    asked.map(drop).map_err(|e| StepError::NoLeader { group, last: Some((leader, e)) })
}

/// The receiving end: proposes a command that a peer sent, at the time `now_ms` of this node's clock.
pub(crate) async fn on_propose(groups: &Groups, group: u32, body: Bytes, now_ms: u64) -> Result<Bytes, Refusal> {
    if let (GroupId::CATALOG, Some(catalog)) = (GroupId(group), groups.catalog()) {
        return match CatalogCommand::decode(&body)? {
            command @ (CatalogCommand::BeginMove(_)
            | CatalogCommand::EndMove(_)
            | CatalogCommand::AdvanceProcedure(ProcedureStep::EndReplication(_))) => {
                decide(&catalog, command).await?;
                Ok(Bytes::new())
            }
            _ => Err("the catalog takes no such command from a node".into()),
        };
    }
    let handle = groups.get(GroupId(group)).ok_or_else(|| format!("Raft group {group} has no replica on this node"))?;
    let mut command = GroupCommand::decode(body)?;
    // Seed 48000031: the node that was asked had just started, and its clock was eight hours ahead.
    if let GroupCommand::OpenProducer(open) = &mut command
        && !planted(Bug::UnsettledTimeTaken)
    {
        open.at_ms = now_ms;
    }
    match command {
        GroupCommand::Append(_)
        | GroupCommand::Trim(_)
        | GroupCommand::SetLevel(_)
        | GroupCommand::Tables(_)
        | GroupCommand::Mirror(_)
        | GroupCommand::Extents(ExtentCommand::Seal(_) | ExtentCommand::Open(_) | ExtentCommand::Trim { .. })
        | GroupCommand::Extents(ExtentCommand::DiscardStaged)
        | GroupCommand::ConsumerGroup(_) => {
            Err("a Raft group takes no such command from a node: its leader proposes it".into())
        }
        command => Ok(propose_here(&handle, command).await?.encode()),
    }
}

/// As the catalog's leader, proposes a command. The catalog may apply it and still refuse it by its own rules.
pub async fn decide(catalog: &CatalogHandle, command: CatalogCommand) -> Result<(), StepError> {
    match catalog.propose(command).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(refused)) => Err(StepError::Catalog(refused)),
        Err(error) => Err(StepError::Propose { group: GroupId::CATALOG, error }),
    }
}

/// As the group's leader, proposes a command. The group may apply it and still refuse it by its own rules.
async fn propose_here(group: &GroupHandle, command: GroupCommand) -> Result<Outcome, StepError> {
    // Below its level, some replica may not know the command. And a new group begins at the first level, whose checkpoints
    // would drop what the command stores.
    if group.state(|state| state.level()) < command.level() {
        return Err(StepError::Level { group: group.id(), needs: command.level() });
    }
    match group.propose(command).await {
        Ok(Applied::Opened(Err(refused))) => Err(StepError::Open(refused)),
        Ok(Applied::Sealed(Err(refused))) => Err(StepError::Seal(refused)),
        Ok(Applied::Sealed(Ok(sealed))) => {
            if group.state(|state| state.level()) < Level::PROOFS || fit_one_piece(&sealed.producers) {
                Ok(Outcome::Sealed(sealed))
            } else {
                Ok(Outcome::SealedWithoutProducers { last: sealed.last, at_ms: sealed.at_ms })
            }
        }
        Ok(Applied::Extents(Err(refused))) => Err(StepError::Producers(refused)),
        Ok(Applied::Extents(Ok(ExtentsChanged::Exported(piece)))) => Ok(Outcome::Exported(piece)),
        Ok(Applied::ProducerOpened(result)) => Ok(Outcome::ProducerOpened(result)),
        Ok(_) => Ok(Outcome::Done),
        Err(error) => Err(StepError::Propose { group: group.id(), error }),
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::name::ProducerName;
    use braid_stream::producer::{Epoch, Inherited};

    use super::*;

    #[test]
    fn outcomes_survive_their_way() {
        let of = |last: Option<u64>, producers| Sealed { last: last.map(Offset), at_ms: 1_234, producers };
        let sealed = |last| Outcome::Sealed(of(last, Vec::new()));
        let producer = ProducerName::parse("billing").unwrap();
        let heir = Inherited { producer, epoch: Epoch(7), last_ms: 8, areas: Vec::new() };
        let with_heir = Outcome::Sealed(of(None, vec![heir]));
        for outcome in [Outcome::Done, sealed(None), sealed(Some(0)), sealed(Some(u64::MAX - 1)), with_heir] {
            assert_eq!(Outcome::decode(&outcome.encode()), Some(outcome));
        }
        assert_eq!(Outcome::decode(&[1, 2, 3]), None);
    }
}
