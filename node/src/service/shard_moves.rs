//! Moves shards between groups (`braid_stream::extent`).
//!
//! ```text
//!  the catalog's leader:  is the target there? ─▶ source: seal ─▶ target: open ─▶ catalog: commit
//!                                                 └──────────── writers wait ─────────────┘
//! ```
//! Invariant: every step may be repeated, by the same leader of the catalog or the next one. No size keeps a sealed shard
//! from opening: many producers travel in pieces. Below feature level 15 they can't, so the source measures before it seals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Mark, reachable};
use braid_stream::balance::GroupLoad;
use braid_stream::catalog::{CatalogError, Hop, HopOrders, Hops, TopologyChange};
use braid_stream::command::{SetSettings, ShardTrim};
use braid_stream::extent::{
    ExtentCommand, ExtentsChanged, HAND_OVER_EXTENTS_MAX, OpenExtents, SealExtents, sealed_extents_max,
};
use braid_stream::ids::{GroupId, ShardId, StreamId};
use braid_stream::producer::pieces::{Successor, fit_one_piece};
use braid_stream::{Applied, CatalogCommand, GroupCommand, Level, Shard, StreamName};
use bytes::Bytes;
use futures_util::future::join_all;

use super::Service;
use super::get::no_shard;
use super::leader::{Effect, Leader, late, serve_encoded};
use crate::call::{Call, Error, ExtentCall, ExtentReply, Reason, Transit};
use crate::control::ProducerCopy;
use crate::remote::{PLACES_MAX, ask_extents, check_extents_size};
use crate::replication::{CatalogHandle, GroupHandle};
use crate::throttle::ShardFacts;

/// How long a group's leader may take for one step.
pub(super) const STEP: Duration = Duration::from_secs(5);

/// Pause after a step has failed.
pub(super) const AGAIN: Duration = Duration::from_millis(50);

/// Pause after a hand-over was too large. Measuring it is expensive, and only an operator can help.
const AGAIN_TOO_LARGE: Duration = Duration::from_secs(10);

impl Service {
    /// Begins to move open shards to a group. Those that are there already stay.
    pub async fn move_shards(&self, call: &Call, name: &StreamName, shards: &[u32], to: GroupId) -> Result<(), Error> {
        self.in_force(Level::EXTENTS).await?;
        self.current_catalog(call).await?.state(|c| c.check_takes_shards(to)).map_err(CatalogError::from)?;
        let level = self.router.catalog()?.state(|c| c.level());
        let routes = self.router.serving_stream(name).await?;
        let mut hops = Hops::new();
        for &index in shards {
            let from = routes.stream.shards.get(&index).ok_or_else(|| no_shard(&routes, index))?.group;
            hops.entry(Hop { from, to }).or_default().insert(index);
        }
        hops.retain(|hop, _| hop.from != to);
        self.ask_group(call, to, &ExtentCall::Probe).await.map_err(Error::not_done)?;
        for (hop, shards) in &hops {
            let load = self.load_of_group(call, hop.from).await.map_err(Error::not_done)?;
            let shards = Vec::from_iter(shards.iter().map(|index| routes.stream.shard_id(*index)));
            check_extents(&shards, &load, level)?;
        }
        self.change_topology(call, TopologyChange::BeginShardMoves { stream: routes.stream.id, hops }).await
    }

    pub(super) async fn change_topology(&self, call: &Call, change: TopologyChange) -> Result<(), Error> {
        self.at_catalog(call, CatalogCommand::ChangeTopology(change)).await
    }

    /// Works on a stream's moves until they are complete, or until this node no longer leads the catalog.
    pub async fn complete_moves(&self, catalog: &CatalogHandle, stream: StreamId) {
        loop {
            let orders = catalog.state(|c| c.hop_orders(stream, 0));
            if orders.is_empty() || !catalog.is_leader() {
                return;
            }
            // Each by itself: one group without a leader must not keep the shards of the others sealed.
            join_all(orders.iter().map(|orders| async move {
                let is_due = || catalog.state(|c| c.is_hopping(stream, orders.seal.revision, orders.hop));
                while catalog.is_leader() && is_due() && let Err(error) = self.hop(catalog, orders).await {
                    if error.reason == Reason::LimitExceeded {
                        tracing::warn!(stream = stream.0, hop = ?orders.hop, "shards can't move: {}", error.message);
                        time::sleep(AGAIN_TOO_LARGE).await;
                    } else {
                        tracing::info!(stream = stream.0, hop = ?orders.hop, "shards have not moved yet: {}", error.message);
                        time::sleep(AGAIN).await;
                    }
                }
            }))
            .await;
        }
    }

    async fn hop(&self, catalog: &CatalogHandle, orders: &HopOrders) -> Result<(), Error> {
        let (HopOrders { hop, seal, settings }, call) = (orders.clone(), || Call::of_node(Instant::now() + STEP));
        let commit = TopologyChange::EndShardMoves { stream: seal.stream, revision: seal.revision, hop };
        reachable!(Mark::ShardMoveBegun);
        self.ask_group(&call(), hop.to, &ExtentCall::Probe).await?;
        let transit = match self.ask_group(&call(), hop.from, &ExtentCall::Seal(seal)).await? {
            ExtentReply::Sealed(transit) => transit,
            ExtentReply::SealedWithoutProducers(transit) => {
                self.copy_producers(catalog, orders, &transit).await?;
                transit
            }
            _ => return Err(wrong_reply(hop.from)),
        };
        reachable!(Mark::ExtentsSealed);
        self.ask_group(&call(), hop.to, &ExtentCall::Open(settings, transit)).await?;
        reachable!(Mark::ExtentsOpen);
        self.decide(CatalogCommand::ChangeTopology(commit)).await?;
        catalog.announce().await; // writers on every node wait for this
        Ok(())
    }

    async fn copy_producers(
        &self,
        catalog: &CatalogHandle,
        orders: &HopOrders,
        transit: &Transit,
    ) -> Result<(), Error> {
        let first = &transit.hand_over.shards.first().ok_or_else(|| wrong_reply(orders.hop.from))?.shard;
        let copy = ProducerCopy {
            source: orders.hop.from,
            shards: orders.seal.shards.clone(),
            target: orders.hop.to,
            successor: Successor { shard: first.id, created_s: first.created_s },
            revision: Some(orders.seal.revision),
        };
        let groups = self.router.groups()?;
        copy.run(catalog, &groups).await.map_err(Error::lost)
    }

    /// Has a group's leader serve `request`.
    pub(super) async fn ask_group(
        &self,
        call: &Call,
        group: GroupId,
        request: &ExtentCall,
    ) -> Result<ExtentReply, Error> {
        let catalog = &self.router.catalog()?;
        let there = |leader: Leader| ask_extents(catalog, leader.node, group, request, call.deadline);
        let served = self.at_leader(group, Effect::Reads, call, || self.serve_extents(group, request), there);
        time::timeout_at(call.deadline, Box::pin(served)).await.map_err(|_| late(group))?
    }

    /// Serves another node's request.
    pub async fn on_extents(&self, group: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        self.router.target_now(group, true)?;
        serve_encoded(request, |request| async move { self.serve_extents(group, &request).await }).await
    }

    async fn serve_extents(&self, id: GroupId, request: &ExtentCall) -> Result<ExtentReply, Error> {
        let reader = self.reader(id)?;
        let group = &reader.group;
        self.confirm(&reader).await?;
        self.needs_level(group, Level::EXTENTS).await?;
        match request {
            ExtentCall::Probe => Ok(ExtentReply::Done),
            ExtentCall::Seal(seal) => self.seal_extents(group, seal).await,
            ExtentCall::Open(settings, transit) => {
                self.open_extents(group, settings, transit).await.map(|()| ExtentReply::Done)
            }
            ExtentCall::Former(request) => {
                let reply = reader.serve_home(request, &self.memory.answers).await;
                reply.map(ExtentReply::Former).map_err(|error| self.read_failed(id, &error))
            }
            ExtentCall::Horizons(shards) => Ok(ExtentReply::Horizons(group.state(|state| {
                shards
                    .iter()
                    .filter_map(|&shard| Some(ShardTrim { shard, below: state.shard(shard)?.trimmed }))
                    .collect()
            }))),
            ExtentCall::Load => Ok(self.measure_group(group)),
            ExtentCall::Storage(only) => self
                .measure_storage(group, *only)
                .await
                .map(ExtentReply::Storage)
                .map_err(|error| self.read_failed(id, &error)),
            ExtentCall::ShortOfSpace => {
                self.tier_leader(id).inspect(|leader| leader.note_short_of_space());
                Ok(ExtentReply::Done)
            }
        }
    }

    async fn seal_extents(&self, group: &GroupHandle, seal: &SealExtents) -> Result<ExtentReply, Error> {
        let has_pieces = group.state(|state| state.level()) >= Level::PROOFS;
        if !has_pieces {
            check_fits_one_message(group, seal)?;
        }
        let shards: BTreeSet<ShardId> =
            seal.shards.iter().map(|&index| ShardId { stream: seal.stream, index }).collect();
        self.seats.release(&shards);
        let command = ExtentCommand::Seal(SealExtents { at_ms: self.clock.now_ms(), ..seal.clone() });
        let ExtentsChanged::Sealed { hand_over, is_new } = self.change_extents(group, command).await? else {
            return Err(wrong_reply(group.id()));
        };
        let left = hand_over.shards.iter().map(|moved| &moved.shard).filter(|_| is_new);
        let tokens: BTreeMap<_, _> =
            self.throttle.admit(group, |rates| left.map(|shard| (shard.id.index, rates.depart(shard))).collect());
        let mut readers = self.readers.of_shards(&shards);
        readers.truncate(PLACES_MAX); // the target learns of the others when they read
        let mut transit = Transit { hand_over, tokens, readers };
        if !has_pieces || fit_one_piece(transit.hand_over.all_producers()) {
            return Ok(ExtentReply::Sealed(transit));
        }
        transit.hand_over.producers = Vec::new();
        Ok(ExtentReply::SealedWithoutProducers(transit))
    }

    async fn open_extents(&self, group: &GroupHandle, settings: &SetSettings, transit: &Transit) -> Result<(), Error> {
        let shards = transit.hand_over.shards.iter().map(|moved| &moved.shard);
        let new: Vec<&Shard> = group.state(|state| shards.filter(|shard| state.shard(shard.id).is_none()).collect());
        // Before the shards can take a record: otherwise they would start with the tokens of the group's whole term.
        if let Some(first) = new.first() {
            let name = self.stream_with(first.id).await?;
            self.throttle.admit(group, |rates| {
                for shard in new {
                    let facts = ShardFacts {
                        shard: shard.id,
                        range: shard.range,
                        limits: settings.limits,
                        stream: name.as_str(),
                        untouched: false,
                    };
                    rates.arrive(&facts, transit.tokens.get(&shard.id.index).copied().unwrap_or_default());
                }
            });
        }
        let open = OpenExtents {
            at_ms: self.clock.now_ms(),
            settings: settings.clone(),
            hand_over: transit.hand_over.clone(),
        };
        self.change_extents(group, ExtentCommand::Open(open)).await?;
        self.learn_readers(group.id(), transit.readers.clone());
        Ok(())
    }

    pub(super) async fn change_extents(
        &self,
        group: &GroupHandle,
        command: ExtentCommand,
    ) -> Result<ExtentsChanged, Error> {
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

/// Refuses to move shards with too many sealed extents. `load` is their group's report.
fn check_extents(shards: &[ShardId], load: &GroupLoad, level: Level) -> Result<(), Error> {
    if let Some(shard) = shards.iter().find(|shard| load.pinned.contains(shard)) {
        let most = sealed_extents_max(level);
        let upgrade = if level < Level::MANIFESTS { ", or after `braid cluster upgrade --finalize`" } else { "" };
        let why = format!(
            "{} has {most} sealed extents, which is the most: it can move again when retention has removed one{upgrade}",
            shard.name()
        );
        return Err(Error::new(Reason::LimitExceeded, why));
    }
    let extents: usize = shards.iter().filter_map(|shard| load.long_chains.get(shard)).sum();
    if extents > HAND_OVER_EXTENTS_MAX {
        let why = format!(
            "these shards have {extents} sealed extents, and one move carries {HAND_OVER_EXTENTS_MAX}: move fewer shards at once"
        );
        return Err(Error::new(Reason::LimitExceeded, why));
    }
    Ok(())
}

fn check_fits_one_message(group: &GroupHandle, seal: &SealExtents) -> Result<(), Error> {
    let hand_over = group.state(|state| state.hand_over(seal.stream, &seal.shards));
    let is_sealed = group.state(|state| hand_over.shards.iter().all(|moved| state.has_left(moved.shard.id)));
    if is_sealed {
        return Ok(()); // the move can only go forward, and a target on the same node takes any size
    }
    let bytes = postcard::to_stdvec(&hand_over).expect("plain data always encodes").len();
    // The message also has tokens and readers, and producers go on writing until the seal.
    let margin = bytes / 8;
    check_extents_size(bytes + margin).map_err(|too_long| {
        let why = format!(
            "the shards have too many producers for one message ({too_long}): the move continues at feature level {}, \
             after `braid cluster upgrade --finalize`",
            Level::PROOFS
        );
        Error::new(Reason::LimitExceeded, why)
    })
}

pub(super) fn wrong_reply(group: GroupId) -> Error {
    Error::new(Reason::Internal, format!("the leader of Raft group {group} responded to another request"))
}
