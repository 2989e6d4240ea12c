//! Moves shards between groups (`braid_stream::extent`).
//!
//! ```text
//!  the catalog's leader:  is the target there? ─▶ source: seal ─▶ target: open ─▶ catalog: commit
//!                                                 └──────────── writers wait ─────────────┘
//! ```
//! Invariant: every step may be repeated, by the same leader of the catalog or the next one. No size keeps a sealed shard
//! from opening: many producers travel in pieces. Below feature level 15 they can't, so the source measures before it seals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Mark, reachable};
use braid_stream::balance::GroupLoad;
use braid_stream::catalog::{CatalogError, Hop, HopOrders, Hops, PendingMoves, TopologyChange};
use braid_stream::command::SetSettings;
use braid_stream::extent::{
    ExtentCommand, ExtentsChanged, HAND_OVER_EXTENTS_MAX, OpenExtents, SealExtents, sealed_extents_max,
};
use braid_stream::ids::{GroupId, ShardId, StreamId};
use braid_stream::producer::pieces::{Successor, fit_one_piece};
use braid_stream::{CatalogCommand, Level, Shard, StreamName};
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::call::{Call, Error, ExtentCall, ExtentReply, Reason, Transit};
use crate::control::ProducerCopy;
use crate::reconcile::Reconcile;
use crate::remote::{PLACES_MAX, check_extents_size};
use crate::replication::{CatalogHandle, GroupHandle};
use crate::service::cluster::{Cluster, no_shard, wrong_reply};
use crate::service::group_loads::GroupLoads;
use crate::service::read::Reads;
use crate::service::stats::ShardStats;
use crate::throttle::{ShardFacts, ThrottleTable};

/// How long a group's leader may take for one step.
pub(super) const STEP: Duration = Duration::from_secs(5);

/// Pause after a step has failed.
pub(super) const AGAIN: Duration = Duration::from_millis(50);

/// Pause after a hand-over was too large. Measuring it is expensive, and only an operator can help.
const AGAIN_TOO_LARGE: Duration = Duration::from_secs(10);

/// Moves shards between groups.
pub struct ShardMover {
    cluster: Arc<Cluster>,
    loads: Arc<GroupLoads>,
    /// A shard takes its tokens along.
    throttle: Arc<ThrottleTable>,
    reads: Arc<Reads>,
    /// A shard takes its readers' positions along.
    stats: Arc<ShardStats>,
}

impl Reconcile for ShardMover {
    type Subject = StreamId;
    type Snapshot = PendingMoves;
    type Plan = Vec<HopOrders>;
    type Error = Error;

    async fn snapshot(&self, stream: StreamId) -> Result<Option<PendingMoves>, Error> {
        let catalog = self.cluster.catalog()?;
        if !catalog.is_leader() {
            return Ok(None);
        }
        Ok(catalog.state(|catalog| catalog.pending_moves(stream)))
    }

    fn plan(moves: &PendingMoves) -> Vec<HopOrders> {
        // The source's leader stamps the seal.
        moves.orders(0)
    }

    async fn act(&self, _: PendingMoves, hops: Vec<HopOrders>) -> Result<(), Error> {
        let catalog = self.cluster.catalog()?;
        // Each hop runs by itself: one group without a leader must not keep the shards of the others sealed.
        join_all(hops.iter().map(|orders| self.complete_hop(&catalog, orders))).await;
        Ok(())
    }
}

impl ShardMover {
    pub fn new(
        cluster: Arc<Cluster>,
        loads: Arc<GroupLoads>,
        throttle: Arc<ThrottleTable>,
        reads: Arc<Reads>,
        stats: Arc<ShardStats>,
    ) -> ShardMover {
        ShardMover { cluster, loads, throttle, reads, stats }
    }

    /// Begins to move open shards to a group. Those that are there already stay.
    pub async fn move_shards(&self, call: &Call, name: &StreamName, shards: &[u32], to: GroupId) -> Result<(), Error> {
        self.cluster.in_force(Level::EXTENTS).await?;
        self.cluster.current_catalog(call).await?.state(|c| c.check_takes_shards(to)).map_err(CatalogError::from)?;
        let level = self.cluster.catalog()?.state(|c| c.level());
        let routes = self.cluster.router.serving_stream(name).await?;
        let mut hops = Hops::new();
        for &index in shards {
            let from = routes.stream.shards.get(&index).ok_or_else(|| no_shard(&routes, index))?.group;
            hops.entry(Hop { from, to }).or_default().insert(index);
        }
        hops.retain(|hop, _| hop.from != to);
        self.cluster.probe(call, to).await.map_err(Error::not_done)?;
        for (hop, shards) in &hops {
            let load = self.loads.load_of_group(call, hop.from).await.map_err(Error::not_done)?;
            let shards = Vec::from_iter(shards.iter().map(|index| routes.stream.shard_id(*index)));
            check_extents(&shards, &load, level)?;
        }
        self.cluster.change_topology(call, TopologyChange::BeginShardMoves { stream: routes.stream.id, hops }).await
    }

    /// Works on a stream's moves until they are complete, or until this node no longer leads the catalog.
    pub async fn complete_moves(&self, stream: StreamId) {
        while let Ok(true) = self.reconcile(stream).await {}
    }

    /// Repeats one hop until it is committed, or until this node no longer leads the catalog.
    async fn complete_hop(&self, catalog: &CatalogHandle, orders: &HopOrders) {
        let HopOrders { hop, seal, .. } = orders;
        while catalog.is_leader() && catalog.state(|c| c.is_hopping(seal.stream, seal.revision, *hop)) {
            let Err(error) = self.hop(catalog, orders).await else { return };
            if error.reason == Reason::LimitExceeded {
                tracing::warn!(stream = seal.stream.0, ?hop, "shards can't move: {}", error.message);
                time::sleep(AGAIN_TOO_LARGE).await;
            } else {
                tracing::info!(stream = seal.stream.0, ?hop, "shards have not moved yet: {}", error.message);
                time::sleep(AGAIN).await;
            }
        }
    }

    async fn hop(&self, catalog: &CatalogHandle, orders: &HopOrders) -> Result<(), Error> {
        let HopOrders { hop, seal, settings } = orders;
        let call = || Call::of_node(Instant::now() + STEP);
        reachable!(Mark::ShardMoveBegun);
        self.cluster.probe(&call(), hop.to).await?;

        let seal_here = |group| async move { self.seal_extents(&group, seal).await }.boxed();
        let transit =
            &match self.cluster.ask_group(&call(), hop.from, &ExtentCall::Seal(seal.clone()), &seal_here).await? {
                ExtentReply::Sealed(transit) => transit,
                ExtentReply::SealedWithoutProducers(transit) => {
                    self.copy_producers(catalog, orders, &transit).await?;
                    transit
                }
                _ => return Err(wrong_reply(hop.from)),
            };
        reachable!(Mark::ExtentsSealed);

        let open_here = |group| async move { self.open_extents(&group, settings, transit).await }.boxed();
        self.cluster
            .ask_group(&call(), hop.to, &ExtentCall::Open(settings.clone(), transit.clone()), &open_here)
            .await?;
        reachable!(Mark::ExtentsOpen);

        let commit = TopologyChange::EndShardMoves { stream: seal.stream, revision: seal.revision, hop: *hop };
        self.cluster.decide(CatalogCommand::ChangeTopology(commit)).await?;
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
        let groups = self.cluster.router.groups()?;
        copy.run(catalog, &groups).await.map_err(Error::lost)
    }

    /// Runs on the source's confirmed leader.
    pub async fn seal_extents(&self, group: &GroupHandle, seal: &SealExtents) -> Result<ExtentReply, Error> {
        let has_pieces = group.state(|state| state.level()) >= Level::PROOFS;
        if !has_pieces {
            check_fits_one_message(group, seal)?;
        }
        let shards: BTreeSet<ShardId> =
            seal.shards.iter().map(|&index| ShardId { stream: seal.stream, index }).collect();
        self.reads.release_subscriptions(&shards);
        let command = ExtentCommand::Seal(SealExtents { at_ms: self.cluster.now_ms(), ..seal.clone() });
        let ExtentsChanged::Sealed { hand_over, is_new } = self.cluster.change_extents(group, command).await? else {
            return Err(wrong_reply(group.id()));
        };
        let mut tokens = BTreeMap::new();
        if is_new {
            self.throttle.admit(group, |rates| {
                tokens.extend(hand_over.shards.iter().map(|moved| (moved.shard.id.index, rates.depart(&moved.shard))));
            });
        }
        let mut readers = self.stats.positions_in(&shards);
        readers.truncate(PLACES_MAX); // the target learns of the others when they read
        let mut transit = Transit { hand_over, tokens, readers };
        if !has_pieces || fit_one_piece(transit.hand_over.all_producers()) {
            return Ok(ExtentReply::Sealed(transit));
        }
        transit.hand_over.producers = Vec::new();
        Ok(ExtentReply::SealedWithoutProducers(transit))
    }

    /// Runs on the target's confirmed leader.
    pub async fn open_extents(
        &self,
        group: &GroupHandle,
        settings: &SetSettings,
        transit: &Transit,
    ) -> Result<ExtentReply, Error> {
        let shards = transit.hand_over.shards.iter().map(|moved| &moved.shard);
        let new: Vec<&Shard> = group.state(|state| shards.filter(|shard| state.shard(shard.id).is_none()).collect());
        // Before the shards can take a record: otherwise they would start with the tokens of the group's whole term.
        if let Some(first) = new.first() {
            let name = self.cluster.stream_with(first.id).await?;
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
            at_ms: self.cluster.now_ms(),
            settings: settings.clone(),
            hand_over: transit.hand_over.clone(),
        };
        self.cluster.change_extents(group, ExtentCommand::Open(open)).await?;
        self.stats.learn_readers(group.id(), transit.readers.clone());
        Ok(ExtentReply::Done)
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
    let bytes = postcard::to_vec(&hand_over).expect("plain data always encodes").len();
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
