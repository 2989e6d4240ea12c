//! Small worlds: short runs of few nodes and clients, each with one to five features turned on.
//!
//! Segments, retentions and the periods of jobs are so small that a few seconds of light load reach the code that
//! deletes and moves data. Deliberately absent: overload, wrong clocks, corruption under load and multi-step faults,
//! which need the swarm's longer runs.
//!
//! To extend them, add a `Feature` or one of the `FAULTS`, and its clients in `workload/spec/small.rs`.

use std::collections::BTreeSet;

use braid_probe::Mark;
use braid_stream::Level;
use serde::{Deserialize, Serialize};

use super::{DiskPace, Ending, Plan, Profile};
use crate::deliveries::DeliveryPlan;
use crate::director::apply::ApplyPace;
use crate::fault::{Arming, Blast, Effect, Fault, Kind, Scheduled, Trigger};
use crate::mirrors::MirrorPlan;
use crate::rng::Rng;
use crate::workload::WorkloadSpec;
use crate::world::Topology;

/// By this time, the cluster has formed and has its streams.
const FORMED_MS: u64 = 1_200;

/// About this long after a death, healing has moved the replicas.
const REPAIR_MS: u64 = 4_500;

/// The restarts of an upgrade keep clients waiting for about this long.
const UPGRADE_MS: u64 = 1_500;

/// Most upgrades begin at the level of release 0.2.0.
const UPGRADED_FROM: &[Level] = &[Level::SOURCES, Level::SOURCES, Level::PROOFS];

/// Most of these make one replica lag, so that the jobs meet it while it catches up.
const FAULTS: &[Kind] = &[
    Kind::Kill,
    Kind::PowerLoss,
    Kind::ClusterPowerLoss,
    Kind::Pause,
    Kind::IsolateNode,
    Kind::CutLink,
    Kind::Reset,
    Kind::StalledApply,
    Kind::StuckDisk,
    Kind::SlowDisk,
    Kind::FsyncError,
    Kind::IndexLost,
];

/// What a small world exercises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Feature {
    /// Streams with different retentions share a log, and one is deleted and created again.
    Compaction,
    /// Records expire, and logs are purged.
    Trimming,
    Tiering,
    ShardMoves,
    Resharding,
    /// Tables and the device store move between groups.
    Migrations,
    /// Producers restart and exclude each other.
    Fencing,
    /// A zone has spare nodes, and some of its nodes die for good.
    Healing,
    /// Zones have spare nodes. An operator drains nodes, rebalances, and may replace one.
    ReplicaMoves,
    /// Workers deliver a stream. No other feature joins it, because their leases need a much longer run.
    Deliveries,
}

impl Feature {
    /// The features that a seed may combine.
    pub const ALL: &[Feature] = &[
        Feature::Compaction,
        Feature::Trimming,
        Feature::Tiering,
        Feature::ShardMoves,
        Feature::Resharding,
        Feature::Migrations,
        Feature::Fencing,
        Feature::Healing,
        Feature::ReplicaMoves,
    ];

    /// The lowest feature level at which its clients and trials work.
    fn level(self) -> Level {
        match self {
            Feature::Tiering => Level::TIERS,
            Feature::Migrations => Level::SLOTS,
            Feature::Deliveries => Level::SOURCES,
            Feature::ShardMoves | Feature::Healing | Feature::ReplicaMoves => Level::EXTENTS,
            Feature::Compaction | Feature::Trimming | Feature::Resharding | Feature::Fencing => Level::FENCING,
        }
    }

    /// The steps at which a trigger may strike.
    pub fn steps(self) -> &'static [Mark] {
        match self {
            Feature::Compaction => &[Mark::SegmentHollowed, Mark::StreamBeforeDropped],
            Feature::Trimming => &[Mark::TrimProposed, Mark::PurgeAsked, Mark::Purged],
            Feature::Tiering => {
                &[Mark::ObjectPrepared, Mark::ObjectUploaded, Mark::ObjectCommitted, Mark::ObjectEvicted]
            }
            Feature::ShardMoves => &[Mark::ShardMoveBegun, Mark::ExtentsSealed, Mark::ExtentsOpen],
            Feature::Resharding => &[Mark::ParentsSealed, Mark::ChildrenOpen],
            Feature::Migrations => {
                &[Mark::SlotsFrozen, Mark::SlotsImported, Mark::MigrationCommitted, Mark::SlotsReleased]
            }
            Feature::Fencing => &[Mark::AppliedOpenProducer, Mark::ProducerFenced],
            Feature::Deliveries => &[Mark::AppliedOpenProducer, Mark::ParentsSealed, Mark::ChildrenOpen],
            Feature::Healing => &[Mark::NodeEvacuated, Mark::MoveBegun, Mark::VotersChanged, Mark::MoveEnded],
            Feature::ReplicaMoves => &[Mark::MoveBegun, Mark::VotersChanged, Mark::MoveEnded, Mark::GroupRenamed],
        }
    }
}

impl Plan {
    pub fn is_small(&self) -> bool {
        !self.features.is_empty()
    }

    /// Shrinks the swarm's plan, so that the settings which are not named here vary in the same way.
    pub(super) fn draw_small(seed: u64) -> Plan {
        let mut rng = Rng::of(seed, "small");
        let mut plan = Plan::draw(seed, Profile::Swarm);
        plan.topology.upgraded = rng.chance(150);
        plan.features = draw_features(plan.topology.upgraded, &mut rng);
        plan.topology = shrink_topology(plan.topology, &plan.features, &mut rng);
        if !plan.topology.upgraded && rng.chance(180) {
            plan.stay_older(&mut rng);
        }
        plan.workload = WorkloadSpec::small(rng.u64(), &plan.features, &plan.topology);
        plan.disks = DiskPace { read_us: (20, 300), write_us: (5, 60), fsync_us: (100, 3_000), slow_per_mille: 0 };
        plan.duration_ms = FORMED_MS + rng.within(2_500..=4_500);
        if plan.topology.upgraded && !plan.topology.stays_older {
            plan.duration_ms += UPGRADE_MS;
        }
        plan.stops = None;
        plan.faults = (0..rng.within(0..=2)).map(|_| plan.draw_short_fault(&mut rng)).collect();
        plan.triggers = (0..rng.within(0..=2)).map(|_| plan.draw_short_trigger(&mut rng)).collect();
        if plan.features.contains(&Feature::Healing) {
            plan.draw_deaths(&mut rng);
        }
        if plan.features.contains(&Feature::ReplicaMoves) {
            plan.draw_spares(&mut rng);
        }
        plan.faults.sort_by_key(|scheduled| scheduled.at_ms);
        plan.apply = ApplyPace::draw(&plan);
        // Each replica compacts by itself, whereas leaders run the other jobs.
        if plan.features.contains(&Feature::Compaction) && rng.chance(700) {
            plan.let_followers_lag(&mut rng);
        }
        plan
    }

    pub(super) fn draw_delivery(seed: u64) -> Plan {
        let mut rng = Rng::of(seed, "delivery");
        let mut plan = Plan::draw(seed, Profile::Idle);
        plan.features = [Feature::Deliveries].into();
        plan.delivery = Some(DeliveryPlan::draw(&mut rng));
        plan.topology = Topology { retention_floor_ms: 1_000, trim_every_ms: 1_000, ..plan.topology };
        plan.disks = DiskPace { read_us: (20, 300), write_us: (5, 60), fsync_us: (100, 3_000), slow_per_mille: 0 };
        plan.ending = Ending::Healed;
        // Long enough for a worker to lose its lease, and to wake up after that.
        plan.duration_ms = rng.within(20_000..=30_000);
        plan.faults = (0..rng.within(0..=4)).map(|_| plan.draw_short_fault(&mut rng)).collect();
        plan.faults.sort_by_key(|scheduled| scheduled.at_ms);
        plan.triggers = (0..rng.within(0..=2)).map(|_| plan.draw_short_trigger(&mut rng)).collect();
        plan
    }

    pub(super) fn draw_mirror(seed: u64) -> Plan {
        let mut rng = Rng::of(seed, "mirror");
        let mut plan = Plan::draw(seed, Profile::Idle);
        plan.features = [Feature::Resharding, Feature::Fencing].into();
        plan.mirror = Some(MirrorPlan::draw(&mut rng));
        plan.topology = Topology {
            groups: 2,
            segment_bytes: 64 << 10,
            retention_floor_ms: 1_000,
            trim_every_ms: 1_000,
            tiered: rng.chance(300),
            ..plan.topology
        };
        plan.disks = DiskPace { read_us: (20, 300), write_us: (5, 60), fsync_us: (100, 3_000), slow_per_mille: 0 };
        plan.ending = Ending::Healed;
        plan.duration_ms = rng.within(10_000..=16_000);
        plan.faults = (0..rng.within(0..=3)).map(|_| plan.draw_short_fault(&mut rng)).collect();
        plan.faults.sort_by_key(|scheduled| scheduled.at_ms);
        plan.triggers = (0..rng.within(0..=2)).map(|_| plan.draw_short_trigger(&mut rng)).collect();
        plan
    }

    /// A feature must work from the level that introduces it, and at each level that changes it.
    fn stay_older(&mut self, rng: &mut Rng) {
        let lowest = self.features.iter().map(|feature| feature.level()).max().expect("a small world has features");
        // Compaction's trial moves shards, if there are several groups.
        let lowest = if self.topology.groups > 1 { lowest.max(Level::EXTENTS) } else { lowest };
        self.topology.upgraded = true;
        self.topology.stays_older = true;
        self.topology.upgraded_from =
            rng.pick(&[lowest, lowest, Level::PROOFS, Level::MANIFESTS, Level::MANIFESTS]).copied();
    }

    /// A stall lasts until the next trim. With this period, a follower falls several segments behind.
    fn let_followers_lag(&mut self, rng: &mut Rng) {
        self.topology.trim_every_ms = rng.within(800..=1_600);
        self.apply.stalled_per_mille = rng.within(50..=300);
    }

    fn draw_short_fault(&self, rng: &mut Rng) -> Scheduled {
        let kind = *rng.pick(FAULTS).expect("not empty");
        let fault = Fault { for_ms: rng.within(100..=1_500), ..Fault::draw(kind, self.topology.nodes(), rng) };
        Scheduled { at_ms: rng.within(FORMED_MS..=self.duration_ms), fault }
    }

    fn draw_short_trigger(&self, rng: &mut Rng) -> Arming {
        let mut arming = Trigger::draw(self.duration_ms, rng);
        arming.from_ms = rng.within(FORMED_MS..=self.duration_ms);
        arming.for_ms = rng.skewed(50..=1_000);
        if rng.chance(700) {
            let steps: Vec<Mark> = self.features.iter().flat_map(|feature| feature.steps()).copied().collect();
            let step = rng.pick(&steps).expect("every feature has steps");
            arming.trigger = Trigger::Mark { name: step.name().into(), skip: 0 };
        }
        arming
    }

    /// Adds nodes to which replicas can move. Unless nodes die, an operator may replace one, perhaps in the middle of a move.
    fn draw_spares(&mut self, rng: &mut Rng) {
        self.ending = Ending::Healed;
        if rng.chance(300) {
            self.topology.zones[(self.unlucky_zone + 1) % 3] += 1;
        }
        if !self.features.contains(&Feature::Healing) {
            self.topology.zones[self.unlucky_zone] += 1;
            if rng.chance(400) {
                self.strike_at(rng.within(FORMED_MS..=self.duration_ms - 1_000), Kind::Replace, rng);
            }
        }
    }

    /// Each spare node allows one death. The second strikes at some step of a repair.
    fn draw_deaths(&mut self, rng: &mut Rng) {
        let spares = rng.within(1..=2) as u32;
        self.topology.zones[self.unlucky_zone] += spares;
        self.topology.replace_after_ms = Some(rng.within(200..=1_000));
        self.ending = Ending::Healed;
        let at_ms = rng.within(FORMED_MS..=self.duration_ms - 1_000);
        self.strike_at(at_ms, Kind::Death, rng);
        if spares > 1 {
            self.duration_ms = self.duration_ms.max(at_ms + REPAIR_MS);
            let step = rng.pick(Feature::Healing.steps()).expect("not empty");
            let trigger = Trigger::Mark { name: step.name().into(), skip: 0 };
            let drawn = Trigger::draw(self.duration_ms, rng);
            self.triggers.push(Arming { from_ms: at_ms, trigger, blast: Blast::Node, effect: Effect::Death, ..drawn });
        }
    }
}

fn draw_features(is_upgraded: bool, rng: &mut Rng) -> BTreeSet<Feature> {
    let mut features: BTreeSet<Feature> =
        (0..rng.within(1..=3)).map(|_| *rng.pick(Feature::ALL).expect("not empty")).collect();
    // Tiering has far more code than any other feature.
    if rng.chance(150) {
        features.insert(Feature::Tiering);
    }
    // Release 0.2.0 hands producers over in another way.
    if is_upgraded && rng.chance(600) {
        features.extend(rng.pick(&[Feature::ShardMoves, Feature::Resharding]));
    }
    features
}

fn draw_groups(features: &BTreeSet<Feature>, rng: &mut Rng) -> u32 {
    let has = |feature| features.contains(&feature);
    if has(Feature::ReplicaMoves) {
        // With fewer, the groups that a rebalance adds even the nodes out, and no replica moves.
        return 3;
    }
    let needs_second = has(Feature::ShardMoves) || has(Feature::Migrations);
    // Then a dead node has several replicas, and a split may cross groups.
    let uses_second = has(Feature::Healing) || has(Feature::Resharding);
    if needs_second || uses_second && rng.chance(500) { 2 } else { 1 }
}

fn shrink_topology(swarm: Topology, features: &BTreeSet<Feature>, rng: &mut Rng) -> Topology {
    let is_tiered = features.contains(&Feature::Tiering);
    let moves_replicas = features.contains(&Feature::Healing) || features.contains(&Feature::ReplicaMoves);
    Topology {
        zones: [1, 1, 1],
        groups: draw_groups(features, rng),
        heartbeat_ms: 150,
        election_ms: (450, 750),
        // An object is as large as a segment. There must be enough of them to fill manifests, and the cache.
        segment_bytes: rng.within(if is_tiered { 4..=6 } else { 4..=12 }) * 4096,
        cache_bytes: rng.skewed(if is_tiered { 32 << 10..=128 << 10 } else { 16 << 10..=256 << 10 }),
        retention_floor_ms: 1_000,
        trim_every_ms: rng.within(150..=500),
        balance_every_ms: moves_replicas.then(|| rng.within(200..=500)),
        replace_after_ms: None,
        forget_grace_ms: *rng.pick(&[0, 0, 1_000, 3_600_000]).expect("not empty"),
        upgraded_from: rng.pick(UPGRADED_FROM).copied(),
        tiered: is_tiered,
        evicts_late: is_tiered && rng.chance(300),
        ..swarm
    }
}
