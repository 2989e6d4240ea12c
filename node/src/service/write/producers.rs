//! Begins a new run of a producer that numbers its records.
//!
//! ```text
//!  every group with shards of the stream: epoch ▲, "how far are you?" ─▶ do the answers cover all hash keys? ─▶ done
//!                                                                        └─ no: a shard is being split or merged; again
//! ```
//! Invariant: when this returns, no earlier run can store a record. The open shards that have answered cover all hash
//! keys, and shards that continue them take over the epoch.
//!
//! Each group forgets a producer by itself, and with it the epoch. So a group's "forgotten" is checked against the others.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_env::time;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::command::{GroupCommand, OpenProducer};
use braid_stream::extent::{ExtentCommand, ExtentsChanged};
use braid_stream::group::Applied;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{GroupId, StreamId};
use braid_stream::name::{ProducerName, StreamName};
use braid_stream::producer::pieces::{ExportProducers, PieceStart};
use braid_stream::producer::{Epoch, ProducerRefused, Progress};
use futures_util::future::try_join_all;

use super::Writes;
use crate::call::{Call, Error, Numbers, OpenedProducer, Reason, Verdict};
use crate::remote::{export_producers, open_producer};
use crate::service::cluster::{Effect, Leader};

/// Pause before the groups are asked again while a shard is split or merged, which takes some milliseconds.
const AGAIN: Duration = Duration::from_millis(20);

impl Writes {
    /// Begins a new run of the producer, and returns how far its records are stored.
    pub async fn open_producer(
        &self,
        call: &Call,
        name: &StreamName,
        producer: &ProducerName,
    ) -> Result<OpenedProducer, Error> {
        self.cluster.in_force(Level::PRODUCERS).await?;
        let keeps_bookmarks = self.cluster.in_force(Level::FENCING).await.is_ok();
        let mut epoch = Epoch(self.cluster.agreed_ms()?);
        while !call.is_late() {
            let routes = self.cluster.router.serving_stream(name).await?;
            let groups: BTreeSet<GroupId> = routes.map.routes().iter().map(|route| route.group).collect();
            let stream = routes.stream.id;
            let asked = groups.into_iter().map(|group| self.open_in(call, group, (stream, producer), epoch));
            let mut known = Vec::new();
            let mut current = None;
            for answer in try_join_all(asked).await? {
                match answer {
                    Ok(progress) => known.extend(progress),
                    Err(ProducerRefused::Fenced { current: newer, .. }) => current = current.max(Some(newer)),
                    Err(refused) => return Err(refused.into()),
                }
            }
            if current.is_none() && (cover_all(&mut known) || planted(Bug::FencedInPart)) {
                let mut receipts: Vec<_> = known.iter().flat_map(|shard| &shard.receipts).copied().collect();
                receipts.dedup(); // the children of a split share their parent's
                let stored = known.into_iter().flat_map(|shard| shard.stored).collect();
                return Ok(OpenedProducer { epoch, stored, receipts, keeps_bookmarks });
            }
            reachable!(Mark::ProducerOpenedAgain);
            // The groups that have taken this epoch want a higher one, too.
            epoch = Epoch(current.unwrap_or(epoch).0.max(epoch.0) + 1);
            time::sleep(AGAIN).await;
        }
        Err(Error::unknown(Reason::Late, format!("producer {producer} was not opened in time")))
    }

    async fn open_in(
        &self,
        call: &Call,
        group: GroupId,
        (stream, producer): (StreamId, &ProducerName),
        epoch: Epoch,
    ) -> Result<Result<Vec<Progress>, ProducerRefused>, Error> {
        let command = || OpenProducer { at_ms: self.cluster.now_ms(), stream, producer: producer.clone(), epoch };
        let here = || async {
            let handle = self.cluster.group(group)?;
            self.cluster.needs_level(&handle, Level::PRODUCERS).await?;
            match handle.propose(GroupCommand::OpenProducer(command())).await {
                Ok(Applied::ProducerOpened(opened)) => Ok(opened),
                Ok(other) => panic!("a new run of a producer was answered with {other:?}"),
                Err(error) => Err(self.cluster.not_proposed(group, error)),
            }
        };
        let catalog = self.cluster.catalog()?;
        let there = |leader: Leader| {
            let catalog = catalog.clone();
            let command = command();
            async move { open_producer(&catalog, (leader.node, group), command, call.deadline).await }
        };
        // If an attempt's outcome is unknown, the next one has a higher epoch.
        self.cluster.at_leader(group, Effect::Changes, call, here, there).await
    }

    /// Turns "forgotten" into "fenced" if any group knows a newer run. Otherwise: 1. a new run fences an old one; 2. for a day, it
    /// writes nothing to one group; 3. that group tells the old run to open itself again, which fences the new one.
    pub(super) async fn fence_forgotten(
        &self,
        call: &Call,
        name: &StreamName,
        numbers: &Numbers,
        verdicts: &mut [Verdict],
    ) {
        if self.cluster.in_force(Level::PROOFS).await.is_err() {
            return;
        }
        let producer = &numbers.producer;
        let why: Error = match self.newest_epoch(call, name, producer).await {
            Ok(Some(current)) if current > numbers.epoch => {
                ProducerRefused::Fenced { producer: producer.clone(), epoch: numbers.epoch, current }.into()
            }
            Ok(_) => return,
            Err(error) => {
                let why = format!("can't tell yet whether producer {producer} was opened again: {}", error.message);
                Error::new(Reason::NoLeader, why).retry(AGAIN)
            }
        };
        for verdict in verdicts {
            if is_forgotten(verdict) {
                verdict.outcome = Err(why.clone());
            }
        }
    }

    /// The producer's highest epoch in the groups of the stream's open shards.
    async fn newest_epoch(
        &self,
        call: &Call,
        name: &StreamName,
        producer: &ProducerName,
    ) -> Result<Option<Epoch>, Error> {
        let routes = self.cluster.router.serving_stream(name).await?;
        let groups: BTreeSet<GroupId> = routes.map.routes().iter().map(|route| route.group).collect();
        let stream = routes.stream.id;
        let asked = groups.into_iter().map(|group| self.epoch_in(call, group, (stream, producer)));
        let epochs = try_join_all(asked).await?;
        Ok(epochs.into_iter().flatten().max())
    }

    async fn epoch_in(
        &self,
        call: &Call,
        group: GroupId,
        (stream, producer): (StreamId, &ProducerName),
    ) -> Result<Option<Epoch>, Error> {
        // Without shards, an export has only names and epochs.
        let command = || {
            let from = PieceStart { producer: producer.clone(), key: HashKey::MIN };
            ExportProducers { stream, shards: Vec::new(), from: Some(from) }
        };
        let here = || async {
            let handle = self.cluster.group(group)?;
            self.cluster.needs_level(&handle, Level::PROOFS).await?;
            match handle.propose(GroupCommand::Extents(ExtentCommand::ExportProducers(command()))).await {
                Ok(Applied::Extents(Ok(ExtentsChanged::Exported(piece)))) => Ok(piece),
                Ok(other) => panic!("an export without shards was answered with {other:?}"),
                Err(error) => Err(self.cluster.not_proposed(group, error)),
            }
        };
        let catalog = self.cluster.catalog()?;
        let there = |leader: Leader| {
            let catalog = catalog.clone();
            let command = command();
            async move { export_producers(&catalog, (leader.node, group), command, call.deadline).await }
        };
        let piece = self.cluster.at_leader(group, Effect::Reads, call, here, there).await?;
        Ok(piece.producers.iter().find(|known| known.producer == *producer).map(|known| known.epoch))
    }
}

/// Whether the record's group has forgotten its producer.
pub(super) fn is_forgotten(verdict: &Verdict) -> bool {
    verdict.outcome.as_ref().is_err_and(|why| why.reason == Reason::ProducerForgotten)
}

/// Sorts the shards by hash keys. Returns whether every hash key is in one of them.
fn cover_all(known: &mut [Progress]) -> bool {
    known.sort_by_key(|shard| shard.range);
    let follows = |a: &HashRange, b: &HashRange| a.end().0.checked_add(1) == Some(b.start().0);
    let first = known.first().map(|shard| shard.range.start());
    let last = known.last().map(|shard| shard.range.end());
    (first, last) == (Some(HashKey::MIN), Some(HashKey::MAX))
        && known.windows(2).all(|pair| follows(&pair[0].range, &pair[1].range))
}
