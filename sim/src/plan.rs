//! Everything that is decided before a run begins, drawn from its seed. Runs form a *swarm*: no two have the same
//! cluster, load or faults.
//!
//! Invariant: a plan contains only faults that the cluster promises to survive. Only one zone may lose disks or durable
//! data. A plan without some of its faults is still a valid plan.

mod small;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use braid_probe::Mark;
use serde::{Deserialize, Serialize};

pub use self::small::Feature;
use crate::deliveries::DeliveryPlan;
use crate::director::apply::ApplyPace;
use crate::fault::{Arming, Fault, Kind, Scheduled, Trigger};
use crate::mirrors::MirrorPlan;
use crate::rng::Rng;
use crate::workload::WorkloadSpec;
use crate::world::Topology;

/// In the mixed profile, every Nth seed is the swarm's. Those still take about a third of the time.
const SWARM_EVERY: u64 = 25;

/// In the mixed profile, every Nth of the other seeds has a mirror. No other world copies records with their producers' numbers.
const MIRRORS_EVERY: u64 = 37;

/// The share of small worlds that have a delivery, per mille.
const DELIVERIES_PER_MILLE: u64 = 120;

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// All faults end.
    Healed,
    /// All faults end, except that this zone stays dead.
    WithoutZone(usize),
}

/// What is stopped for good after all faults have ended, as soon as the cluster says that this is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stop {
    /// One of the existing nodes: this number modulo their count.
    Node(u32),
    Zone(usize),
}

/// How fast disks are, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskPace {
    pub read_us: (u64, u64),
    pub write_us: (u64, u64),
    pub fsync_us: (u64, u64),
    pub slow_per_mille: u32,
}

impl DiskPace {
    fn draw(rng: &mut Rng) -> DiskPace {
        let slow = rng.chance(200);
        DiskPace {
            read_us: (20, if slow { 4_000 } else { 300 }),
            write_us: (5, if slow { 2_000 } else { 60 }),
            fsync_us: (100, rng.skewed(500..=if slow { 80_000 } else { 5_000 })),
            slow_per_mille: if rng.chance(300) { rng.within(1..=20) as u32 } else { 0 },
        }
    }
}

/// The plan of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The seed of the plan. It also decides everything that the plan leaves open.
    pub seed: u64,
    /// What a small world turns on. Empty in all other plans.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub features: BTreeSet<Feature>,
    pub topology: Topology,
    pub disks: DiskPace,
    #[serde(default)]
    pub apply: ApplyPace,
    /// Within a zone and between zones, in microseconds.
    pub delay_us: (u64, u64),
    /// How long faults may strike, in milliseconds.
    pub duration_ms: u64,
    pub ending: Ending,
    pub stops: Option<Stop>,
    /// The zone whose disks may lose durable data.
    pub unlucky_zone: usize,
    pub faults: Vec<Scheduled>,
    pub triggers: Vec<Arming>,
    pub workload: WorkloadSpec,
    /// Only in a small world with [`Feature::Deliveries`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<DeliveryPlan>,
    /// Only in a world with a second site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorPlan>,
}

/// The purpose for which a plan is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Profile {
    /// Any cluster, load and faults.
    #[default]
    Swarm,
    /// A few seconds of a small cluster with a few features.
    Small,
    /// Mostly `Small`, sometimes `Swarm` or `Mirrors`. The command line's default.
    Mixed,
    /// Five nodes, sixteen groups, about fifty writes a second, and every fault. Speed is measured with it.
    Reference,
    /// One group, no load and no faults.
    Idle,
    /// As `Swarm`, but shards always move, and the cluster always grows, shrinks and heals.
    Elastic,
    /// As `Swarm`, but keyed state always migrates.
    Keyed,
    /// As `Swarm`, but records always move to an object store.
    Tiered,
    /// As `Small`, but workers always deliver a stream.
    Deliveries,
    /// Two clusters, and a mirror between them.
    Mirrors,
    /// As `Swarm`, but with faults of one kind only.
    Only(Kind),
}

impl Profile {
    /// The condition of a profile that selects some of the swarm's plans.
    fn filter(self) -> Option<fn(&Plan) -> bool> {
        match self {
            Profile::Elastic => Some(Plan::is_elastic),
            Profile::Keyed => Some(Plan::migrates),
            Profile::Tiered => Some(|plan| plan.topology.tiered && plan.duration_ms < 60_000),
            _ => None,
        }
    }
}

/// As on the command line.
impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Profile::Swarm => "swarm",
            Profile::Small => "small",
            Profile::Mixed => "mixed",
            Profile::Reference => "reference",
            Profile::Idle => "idle",
            Profile::Elastic => "elastic",
            Profile::Keyed => "keyed",
            Profile::Tiered => "tiered",
            Profile::Deliveries => "deliveries",
            Profile::Mirrors => "mirrors",
            Profile::Only(kind) => kind.name(),
        })
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Profile, String> {
        let known = [
            Profile::Mixed,
            Profile::Small,
            Profile::Swarm,
            Profile::Reference,
            Profile::Idle,
            Profile::Elastic,
            Profile::Keyed,
            Profile::Tiered,
            Profile::Deliveries,
            Profile::Mirrors,
        ]
        .into_iter();
        let mut known = known.chain(Kind::ALL.iter().copied().map(Profile::Only));
        known.find(|it| it.to_string() == text).ok_or_else(|| {
            let kinds: Vec<String> = Kind::ALL.iter().map(|kind| format!("  {}", kind.name())).collect();
            format!(
                "mixed, small, swarm, reference, idle, elastic, keyed, tiered, deliveries, mirrors, or one kind of fault:\n{}",
                kinds.join("\n")
            )
        })
    }
}

impl Plan {
    /// Draws the plan of `seed`.
    pub fn draw(seed: u64, profile: Profile) -> Plan {
        let mut plan = match profile {
            Profile::Mixed if seed.is_multiple_of(SWARM_EVERY) => Plan::draw_large(seed, Profile::Swarm),
            Profile::Mixed if seed.is_multiple_of(MIRRORS_EVERY) => Plan::draw_mirror(seed),
            Profile::Deliveries => Plan::draw_delivery(seed),
            Profile::Mirrors => Plan::draw_mirror(seed),
            Profile::Mixed | Profile::Small if Rng::of(seed, "has a delivery").chance(DELIVERIES_PER_MILLE) => {
                Plan::draw_delivery(seed)
            }
            Profile::Mixed | Profile::Small => Plan::draw_small(seed),
            _ => Plan::draw_large(seed, profile),
        };
        if !matches!(profile, Profile::Reference | Profile::Idle) {
            plan.workload.vary_links(Rng::of(seed, "window").u64());
        }
        plan
    }

    fn draw_large(seed: u64, profile: Profile) -> Plan {
        if let Some(fits) = profile.filter() {
            let mut seeds = Rng::of(seed, "elastic");
            let plan = std::iter::repeat_with(|| Plan::draw(seeds.u64(), Profile::Swarm)).find(fits);
            return Plan { seed, ..plan.expect("the seeds never end") };
        }
        let mut rng = Rng::of(seed, "plan");
        let mut topology = topology(&mut rng, profile);
        // From a source of its own, so that older seeds still draw the same plans otherwise.
        topology.mixed_timeouts = profile == Profile::Swarm && Rng::of(seed, "timeouts").chance(200);
        topology.read_lease = profile != Profile::Swarm || !Rng::of(seed, "read lease").chance(100);
        topology.zone_reads = profile != Profile::Swarm || !Rng::of(seed, "zone reads").chance(100);
        if profile == Profile::Swarm {
            topology.spare_delay_ms = *Rng::of(seed, "spare").pick(&[0, 20, 20, 20, 100]).expect("not empty");
        }
        let duration_ms = match profile {
            Profile::Swarm | Profile::Only(_) if rng.chance(30) => rng.within(120_000..=240_000),
            Profile::Reference | Profile::Idle => 600_000,
            _ => rng.within(8_000..=45_000),
        };
        let unlucky_zone = rng.below(3) as usize;
        let ending = match rng.chance(200) {
            true => Ending::WithoutZone(unlucky_zone),
            false => Ending::Healed,
        };
        let stops = match (ending, profile) {
            (Ending::Healed, Profile::Swarm | Profile::Only(_)) if rng.chance(250) => match rng.chance(500) {
                true => Some(Stop::Node(rng.below(6) as u32)),
                false => Some(Stop::Zone(rng.below(3) as usize)),
            },
            _ => None,
        };
        let disks = DiskPace::draw(&mut rng);
        let delay_us = (rng.skewed(20..=500), rng.skewed(200..=5_000));
        let mut plan = Plan {
            seed,
            features: BTreeSet::new(),
            topology,
            disks,
            apply: ApplyPace::default(),
            delay_us,
            duration_ms,
            ending,
            stops,
            unlucky_zone,
            faults: Vec::new(),
            triggers: Vec::new(),
            delivery: None,
            mirror: None,
            workload: match profile {
                Profile::Reference => WorkloadSpec::reference(rng.u64()),
                Profile::Idle => WorkloadSpec::default(),
                _ => WorkloadSpec::draw(rng.u64()),
            },
        };
        plan.draw_faults(&mut Rng::of(seed, "faults"), profile);
        plan.apply = ApplyPace::draw(&plan);
        let mut rng = Rng::of(seed, "hand-overs");
        let is_alone = plan.faults.iter().any(|scheduled| scheduled.fault.kind.is_alone());
        if profile == Profile::Swarm && !is_alone && rng.chance(500) {
            plan.draw_hand_overs(&mut rng);
        }
        let mut rng = Rng::of(seed, "tiers");
        if profile == Profile::Swarm && !is_alone && rng.chance(200) {
            plan.draw_tiers(&mut rng);
        }
        plan
    }

    fn draw_tiers(&mut self, rng: &mut Rng) {
        const STEPS: [Mark; 7] = [
            Mark::ObjectPrepared,
            Mark::ObjectUploaded,
            Mark::ObjectCommitted,
            Mark::ObjectEvicted,
            Mark::ObjectRead,
            Mark::ObjectExpired,
            Mark::ObjectDeleted,
        ];
        self.topology.tiered = true;
        self.topology.segment_bytes = self.topology.segment_bytes.min(512 << 10);
        self.topology.trim_every_ms = 2_000;
        self.crash_at(&STEPS, rng);
        if rng.chance(800) {
            self.workload.limits.manifest_fan_out = Some(rng.within(2..=3) as usize);
            self.crash_at(&[Mark::ObjectsFolded, Mark::ManifestUnfolded, Mark::ReleasedManifestUnfolded], rng);
        }
    }

    fn migrates(&self) -> bool {
        !self.workload.migrators.is_empty() && !self.faults.is_empty() && self.duration_ms < 60_000
    }

    fn is_elastic(&self) -> bool {
        let resizes = self.workload.movers.iter().any(|mover| mover.resize_percent > 0);
        resizes
            && self.topology.replace_after_ms.is_some()
            && self.topology.nodes() > 3
            && !self.faults.is_empty()
            && self.duration_ms < 60_000
    }

    /// Shards change hands, groups come and go, the cluster heals, and nodes crash between the steps.
    fn draw_hand_overs(&mut self, rng: &mut Rng) {
        const STEPS: [Mark; 12] = [
            Mark::ParentsSealed,
            Mark::ChildrenOpen,
            Mark::ShardMoveBegun,
            Mark::ExtentsSealed,
            Mark::ExtentsOpen,
            Mark::SealedExtentRead,
            Mark::SealedExtentTrimmed,
            Mark::GroupAdded,
            Mark::GroupRetired,
            Mark::GroupRemoved,
            Mark::NodeEvacuated,
            Mark::ReplicaDiscarded,
        ];
        self.topology.groups = self.topology.groups.max(2);
        self.topology.balance_every_ms = Some(rng.within(500..=2_000));
        self.topology.replace_after_ms = rng.chance(400).then(|| rng.within(1_000..=5_000));
        self.workload.add_hand_overs(rng.u64(), self.topology.groups);
        self.crash_at(&STEPS, rng);
        if rng.chance(600) {
            self.draw_migrations(rng);
        }
        self.workload.shrink_limits(rng.u64(), self.topology.upgraded);
        if !self.workload.limits.is_empty() {
            self.crash_at(&[Mark::ProducersStaged], rng);
        }
    }

    fn draw_migrations(&mut self, rng: &mut Rng) {
        const STEPS: [Mark; 8] = [
            Mark::MigrationBegun,
            Mark::SlotsFrozen,
            Mark::ImportedInPieces,
            Mark::SlotsImported,
            Mark::MigrationCommitted,
            Mark::SlotsReleased,
            Mark::TablesColocated,
            Mark::StoreCompacted,
        ];
        self.workload.add_keyed_state(rng.u64(), self.topology.groups);
        self.crash_at(&STEPS, rng);
    }

    fn crash_at(&mut self, steps: &[Mark], rng: &mut Rng) {
        for step in steps {
            if rng.chance(200) && !self.faults.is_empty() {
                let trigger = Trigger::Mark { name: step.name().into(), skip: 0 };
                self.triggers.push(Arming { trigger, ..Trigger::draw(self.duration_ms / 2, rng) });
            }
        }
    }

    fn draw_faults(&mut self, rng: &mut Rng, profile: Profile) {
        // One run in twelve has no faults, to show that everything else is quiet.
        if profile == Profile::Idle || (profile == Profile::Swarm && rng.chance(80)) {
            return;
        }
        let nodes = self.topology.nodes();
        // Drawn apart, so that all other plans stay as they are.
        if profile == Profile::Swarm && Rng::of(self.seed, "zones ahead").chance(15) {
            return self.draw_faults_of(Kind::ZonesAhead, rng);
        }
        if profile == Profile::Only(Kind::Gray) || profile == Profile::Swarm && Rng::of(self.seed, "gray").chance(40) {
            return self.draw_gray_failure(rng);
        }
        let alone = match profile {
            Profile::Only(kind) => Some(kind),
            Profile::Swarm if rng.chance(350) => {
                let kinds: Vec<Kind> = Kind::COMBINED.iter().copied().filter(|kind| kind.fits(nodes)).collect();
                rng.pick(&kinds).copied()
            }
            _ => None,
        };
        if let Some(kind) = alone {
            return self.draw_faults_of(kind, rng);
        }
        self.draw_mixed_faults(rng, profile);
        if profile == Profile::Swarm {
            self.draw_last_fault(rng);
            if rng.chance(600) {
                for _ in 0..rng.within(1..=6) {
                    self.triggers.push(Trigger::draw(self.duration_ms, rng));
                }
            }
        }
    }

    /// Faults of one kind, with time between them. A fault of several steps finishes only if no other fault interferes.
    fn draw_faults_of(&mut self, kind: Kind, rng: &mut Rng) {
        self.workload.suit(kind, rng.u64());
        if kind.is_alone() {
            self.topology.upgraded = false;
        }
        if kind == Kind::Death {
            // Stopping another zone would never be safe.
            self.stops = None;
        }
        if kind.awaits_forgetting() {
            self.topology.forget_grace_ms = 0;
            self.topology.trim_every_ms = 5_000;
        }
        let (between_ms, least_ms) = match kind {
            Kind::ControllerStalls => (28_000..=34_000, 40_000),
            // Clocks diverge slowly.
            Kind::LeaderMistimed => (30_000..=60_000, 45_000),
            // A copy has to be old enough for the others to know better.
            Kind::OlderCopy => (40_000..=60_000, 60_000),
            // Replicas are asked every ten seconds how far they have got.
            Kind::GroupLost => (15_000..=25_000, 30_000),
            // Data is deleted once a minute at most.
            Kind::ZonesAhead => (20_000..=60_000, 45_000),
            _ => (6_000..=12_000, 0),
        };
        self.duration_ms = self.duration_ms.max(least_ms);
        let mut at_ms = 5_000 + rng.below(3_000);
        while at_ms < self.duration_ms {
            self.strike_at(at_ms, kind, rng);
            at_ms += rng.within(between_ms.clone());
        }
    }

    /// One long fault, in a cluster that has no other reason to keep a client waiting.
    fn draw_gray_failure(&mut self, rng: &mut Rng) {
        self.topology.upgraded = false;
        self.disks = DiskPace { read_us: (20, 300), write_us: (5, 60), fsync_us: (100, 3_000), slow_per_mille: 0 };
        // They move leaders and replicas, also to the broken node.
        self.workload.admins.clear();
        self.strike_at(rng.within(8_000..=14_000), Kind::Gray, rng);
        self.duration_ms = self.faults[0].at_ms + self.faults[0].fault.for_ms + 1_000;
    }

    /// Faults of many kinds, or of few: a run with few kinds goes deeper.
    fn draw_mixed_faults(&mut self, rng: &mut Rng, profile: Profile) {
        let share = match profile {
            Profile::Swarm => *rng.pick(&[100, 250, 500, 1000]).expect("not empty"),
            _ => 1000,
        };
        // The supervisor would wait for ever for a successor that has died.
        let together = Kind::ALL.iter().copied().filter(|kind| !kind.is_alone() && *kind != Kind::Death);
        let kinds: Vec<Kind> = together.filter(|_| rng.chance(share)).collect();
        if kinds.is_empty() {
            return;
        }
        let every_ms = match profile {
            Profile::Swarm => rng.skewed(400..=8_000),
            _ => 10_000,
        };
        // The cluster needs time to form first.
        let mut at_ms = 3_000 + rng.below(3_000);
        while at_ms < self.duration_ms {
            let kind = *rng.pick(&kinds).expect("not empty");
            self.strike_at(at_ms, kind, rng);
            at_ms += rng.within(every_ms / 4..=every_ms * 7 / 4);
        }
    }

    /// A fault shortly before the end. Not all of it is repaired when everything has to work again.
    fn draw_last_fault(&mut self, rng: &mut Rng) {
        let nodes = self.topology.nodes();
        let dies = matches!(self.ending, Ending::WithoutZone(_));
        let often = dies || (self.stops.is_some() && Kind::SuccessorUnled.fits(nodes));
        if !rng.chance(if often { 800 } else { 300 }) {
            return;
        }
        let kind = match dies && rng.chance(700) {
            true if Kind::SuccessorUnheard.fits(nodes) && rng.chance(400) => Kind::SuccessorUnheard,
            true if Kind::MoveStranded.fits(nodes) && rng.chance(300) => Kind::MoveStranded,
            true => Kind::OfferStalls,
            false if self.stops.is_some() && Kind::SuccessorUnled.fits(nodes) => Kind::SuccessorUnled,
            false if Kind::SuccessorLeads.fits(nodes) && rng.chance(400) => Kind::SuccessorLeads,
            false => *rng.pick(&[Kind::LeaderDamaged, Kind::OfferStalls, Kind::HalfOpen]).expect("not empty"),
        };
        let before_ms = match kind {
            Kind::SuccessorLeads => rng.within(10_000..=14_000),
            Kind::SuccessorUnled => rng.within(6_000..=10_000),
            Kind::LeaderDamaged => rng.within(4_000..=6_000),
            Kind::MoveStranded => rng.within(2_000..=8_000),
            Kind::SuccessorUnheard => rng.within(5_000..=9_000),
            // Until the fault finishes by itself, or is cut short.
            Kind::OfferStalls if rng.chance(500) => rng.within(2_800..=4_500),
            _ => rng.within(700..=1_500),
        };
        // The cluster needs time to form first.
        self.strike_at(self.duration_ms.saturating_sub(before_ms).max(4_000), kind, rng);
        self.workload.suit(kind, rng.u64());
    }

    fn strike_at(&mut self, at_ms: u64, kind: Kind, rng: &mut Rng) {
        self.faults.push(Scheduled { at_ms, fault: Fault::draw(kind, self.topology.nodes(), rng) });
    }

    /// The plan without some of its faults, triggers and clients. They are given by their printed numbers.
    pub fn without(mut self, drop: &Drops) -> Plan {
        fn keep<T>(from: &mut Vec<T>, gone: &[usize]) {
            let mut nth = 0;
            from.retain(|_| {
                nth += 1;
                !gone.contains(&(nth - 1))
            });
        }
        keep(&mut self.faults, &drop.faults);
        keep(&mut self.triggers, &drop.triggers);
        self.workload.drop_clients(&drop.clients);
        self
    }

    /// The number of clients in the workload.
    pub fn clients(&self) -> usize {
        self.workload.clients().count()
    }
}

/// What to leave out of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drops {
    pub faults: Vec<usize>,
    pub triggers: Vec<usize>,
    pub clients: Vec<usize>,
}

fn topology(rng: &mut Rng, profile: Profile) -> Topology {
    let fixed = |zones, groups| Topology {
        zones,
        groups,
        shards_per_group: 0,
        heartbeat_ms: 250,
        election_ms: (750, 1_200),
        mixed_timeouts: false,
        read_lease: true,
        spare_delay_ms: 20,
        zone_reads: true,
        segment_bytes: 256 << 10,
        cache_bytes: 1 << 20,
        retention_floor_ms: 10_000,
        balance_every_ms: None,
        replace_after_ms: None,
        trim_every_ms: 20_000,
        forget_grace_ms: 3_600_000,
        upgraded: false,
        upgraded_from: None,
        stays_older: false,
        tiered: false,
        evicts_late: false,
    };
    match profile {
        Profile::Reference => return fixed([2, 2, 1], 16),
        Profile::Idle => return fixed([1, 1, 1], 1),
        _ => {}
    }
    let zones = *rng.pick(&[[1, 1, 1], [1, 1, 1], [1, 1, 1], [2, 1, 1], [2, 2, 1], [2, 2, 2]]).expect("not empty");
    let heartbeat_ms = *rng.pick(&[100, 250, 250, 250]).expect("not empty");
    Topology {
        zones,
        groups: *rng.pick(&[1, 1, 2, 3, 6]).expect("not empty"),
        heartbeat_ms,
        election_ms: (heartbeat_ms * 3, heartbeat_ms * 3 + rng.within(heartbeat_ms * 2..=heartbeat_ms * 4)),
        mixed_timeouts: false,
        read_lease: true,
        spare_delay_ms: 20,
        zone_reads: true,
        segment_bytes: rng.skewed(16 << 10..=4 << 20).next_multiple_of(4096),
        cache_bytes: rng.skewed(64 << 10..=16 << 20),
        retention_floor_ms: 10_000,
        balance_every_ms: None,
        replace_after_ms: None,
        trim_every_ms: *rng.pick(&[5_000, 5_000, 10_000, 60_000]).expect("not empty"),
        forget_grace_ms: *rng.pick(&[0, 0, 5_000, 3_600_000]).expect("not empty"),
        tiered: false,
        evicts_late: false,
        upgraded: profile == Profile::Swarm && rng.chance(120),
        upgraded_from: None,
        stays_older: false,
        shards_per_group: *rng.pick(&[0, 1, 2, 4, 128]).expect("not empty"),
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let t = &self.topology;
        writeln!(
            f,
            "cluster   {} nodes in zones of {:?}, {} groups, heartbeat {} ms, election {}-{} ms, segments of {} KiB",
            t.nodes(),
            t.zones,
            t.groups,
            t.heartbeat_ms,
            t.election_ms.0,
            t.election_ms.1,
            t.segment_bytes >> 10
        )?;
        if self.is_small() {
            writeln!(f, "features  {:?}", self.features)?;
        }
        if let Some(delivery) = &self.delivery {
            writeln!(f, "delivery  {delivery:?}")?;
        }
        if t.mixed_timeouts {
            writeln!(f, "settings  every second node has a shorter election timeout")?;
        }
        if !t.read_lease {
            writeln!(f, "settings  leaders ask a majority before each read")?;
        }
        if !t.zone_reads {
            writeln!(f, "settings  leaders send records to other zones")?;
        }
        if t.spare_delay_ms > 0 {
            writeln!(f, "settings  a spare follower gets entries up to {} ms later", t.spare_delay_ms)?;
        }
        if t.tiered {
            writeln!(f, "settings  records move to an object store, which has faults of its own")?;
        }
        if t.upgraded {
            let then = if t.stays_older { "stay there" } else { "are upgraded" };
            writeln!(f, "versions  nodes begin at feature level {}, and {then}", t.older_version())?;
        }
        writeln!(
            f,
            "disks     fsync {}-{} us; network {} us in a zone, {} us between zones; damage only in zone {}",
            self.disks.fsync_us.0, self.disks.fsync_us.1, self.delay_us.0, self.delay_us.1, self.unlucky_zone
        )?;
        writeln!(f, "apply     {}", self.apply)?;
        let w = &self.workload;
        if !w.limits.is_empty() {
            writeln!(f, "limits    {:?}", w.limits)?;
        }
        writeln!(
            f,
            "load      {} streams, {} writers, {} producers, {} pollers, {} subscribers, {} consumers, {} admins, \
             {} lessees",
            w.streams.len(),
            w.writers.len(),
            w.producers.len(),
            w.pollers.len(),
            w.subscribers.len(),
            w.consumers.len(),
            w.admins.len(),
            w.lessees.len()
        )?;
        let stops = self.stops.map(|it| format!(", and {it:?} is stopped once that is safe")).unwrap_or_default();
        writeln!(f, "faults    for {} s, then {:?}{stops}", self.duration_ms as f64 / 1e3, self.ending)?;
        for (nth, scheduled) in self.faults.iter().enumerate() {
            writeln!(f, "  f{nth:<3} at {:>8.3} s  {}", scheduled.at_ms as f64 / 1e3, scheduled.fault)?;
        }
        for (nth, arming) in self.triggers.iter().enumerate() {
            writeln!(f, "  t{nth:<3} from {:>6.3} s  {}", arming.from_ms as f64 / 1e3, arming)?;
        }
        Ok(())
    }
}

/// Converts the pace into the latencies of a simulated disk.
pub fn latency(pace: &DiskPace) -> braid_env::disk::sim::Latency {
    let range = |(least, most): (u64, u64)| Duration::from_micros(least)..=Duration::from_micros(most.max(least));
    braid_env::disk::sim::Latency {
        read: range(pace.read_us),
        write: range(pace.write_us),
        fsync: range(pace.fsync_us),
        slow_per_mille: pace.slow_per_mille,
        slow_factor: 20,
    }
}
