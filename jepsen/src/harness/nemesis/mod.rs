//! The nemesis: plays episodes of one or several faults, and lets the cluster recover after each.
//!
//! Invariant: a fault repairs what it broke, and reports a measured effect. It leaves recovery to the nodes.

mod bucket;
mod corruption;
mod elasticity;
mod membership;
mod network;
mod process;
mod resources;
mod schedule;
mod storage;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use braid_stream::{GroupId, NodeId};
use futures_util::future::join_all;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};

pub use self::schedule::{Episode, Extent, Schedule, Step};
use super::history::{Effect, Injection, Promise, Time};
use super::testbed::Testbed;
use super::{operator, workload};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
pub enum Fault {
    /// One node can't reach the others, nor they it
    Isolate,
    /// One node receives nothing from the others
    Deaf,
    /// The others receive nothing from one node
    Mute,
    /// The link between two nodes is down
    Link,
    /// A minority is cut off from the majority
    Halves,
    /// Two halves reach only one node between them
    Bridge,
    /// Each of five nodes reaches only its two neighbours
    Ring,
    /// Packets over 1,200 bytes to and from one node vanish
    Mtu,
    /// One node loses 20 % of its packets
    Loss,
    /// One node's packets take 100 to 400 ms
    Delay,
    /// SIGKILL of one node
    Kill,
    /// SIGSTOP of one node
    Pause,
    /// One node loses power, and its unsynced writes
    PowerLoss,
    /// A zone that was paused and one that lost power must form the majority (the sequence that broke NATS)
    StaleMajority,
    /// One bit flips in a log segment, a checkpoint or the index
    BitFlip,
    /// One block of such a file is copied over another
    MisdirectedWrite,
    /// One node's index is deleted
    LostIndex,
    /// One node's disk is full
    DiskFull,
    /// One node's fsyncs hang
    DiskHang,
    /// One node's fsyncs fail, until its machine restarts
    DiskFailure,
    /// One in ten fdatasyncs of one node returns EIO
    FsyncError,
    /// One node can open no file and accept no connection
    NoDescriptors,
    /// One node's control group has almost no memory left
    NoMemory,
    /// One node's wall clock is off by 10 s, an hour or a day
    ClockStep,
    /// One node's wall clock jumps back and forth
    ClockStrobe,
    /// A new node joins, takes over a node's replicas, is killed meanwhile, and is removed again
    Membership,
    /// One node runs the program of --released
    Rollback,
    /// The shards of all workloads move between Raft groups, again and again
    ShardMoves,
    /// Consumer groups, tables and the device store migrate between Raft groups, again and again
    Migrations,
    /// A new node gets new Raft groups and shards, is killed meanwhile, and is drained again
    Resize,
    /// A new node takes over a node's replicas, and dies for good: the cluster must rebuild them by itself
    LostNode,
    /// One replica's log is deleted: its node must rebuild it
    LostLog,
    /// The object store of tiered storage is unmounted
    Bucket,
    /// A new node takes over a node's replicas, and dies for good: pasting the doctor's commands must repair that
    Advice,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::name(self))
    }
}

/// What a fault takes control of. Faults of different layers can overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    Network,
    /// The nodes' processes and disks.
    Machine,
    Clock,
    Membership,
    Bucket,
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["network", "machine", "clock", "membership", "bucket"][*self as usize])
    }
}

impl Fault {
    pub fn layer(self) -> Layer {
        use Fault::*;
        match self {
            Isolate | Deaf | Mute | Link | Halves | Bridge | Ring | Mtu | Loss | Delay => Layer::Network,
            Bucket => Layer::Bucket,
            ClockStep | ClockStrobe => Layer::Clock,
            Membership | ShardMoves | Migrations | Resize | LostNode | Advice => Layer::Membership,
            Kill | Pause | PowerLoss | StaleMajority | BitFlip | MisdirectedWrite | LostIndex | DiskFull | DiskHang
            | DiskFailure | FsyncError | NoDescriptors | NoMemory | Rollback | LostLog => Layer::Machine,
        }
    }

    /// Whether it needs a disk of its own for each node.
    pub fn needs_disks(self) -> bool {
        use Fault::*;
        matches!(self, PowerLoss | StaleMajority | DiskFull | DiskHang | DiskFailure)
    }

    /// Whether it can hit two or all nodes at once.
    pub fn has_extent(self) -> bool {
        use Fault::*;
        matches!(
            self,
            Kill | Pause | PowerLoss | DiskFull | DiskHang | DiskFailure | FsyncError | NoDescriptors | NoMemory
        )
    }

    async fn inject(self, turn: &mut Turn<'_>) -> Result<Effect> {
        use Fault::*;
        match self {
            Isolate | Deaf | Mute | Link | Halves | Bridge | Ring | Mtu | Loss => {
                network::drop_packets(self, turn).await
            }
            Delay => network::delay(turn).await,
            Kill => process::kill(turn).await,
            Pause => process::pause(turn).await,
            Rollback => process::roll_back(turn).await,
            ClockStep | ClockStrobe => process::move_clock(turn, self == ClockStrobe).await,
            PowerLoss => storage::lose_power(turn).await,
            StaleMajority => storage::stale_majority(turn).await,
            DiskFull => storage::fill(turn).await,
            FsyncError => storage::fail_some_syncs(turn).await,
            NoDescriptors => resources::exhaust_descriptors(turn).await,
            NoMemory => resources::exhaust_memory(turn).await,
            DiskHang | DiskFailure => storage::disturb_flushes(turn, self == DiskFailure).await,
            BitFlip | MisdirectedWrite => corruption::overwrite(turn, self == BitFlip).await,
            LostIndex => corruption::delete_index(turn).await,
            Membership => membership::replace_and_restore(turn).await,
            ShardMoves => elasticity::move_shards(turn).await,
            Migrations => elasticity::migrate(turn).await,
            Resize => elasticity::grow_and_shrink(turn).await,
            LostNode => elasticity::lose_node(turn).await,
            Advice => elasticity::lose_node_and_follow_advice(turn).await,
            Bucket => bucket::unmount(turn).await,
            LostLog => elasticity::lose_log(turn).await,
        }
    }
}

/// Plays the plan's schedule. Adds each episode to `played` as it begins.
pub async fn run(testbed: &Testbed, played: &mut Vec<Episode>) -> Result<()> {
    let plan = &testbed.plan;
    let mut rng = ChaCha8Rng::seed_from_u64(plan.seed);
    let start = testbed.recorder.now();
    while let Some(episode) = plan.schedule.next(played.len(), testbed.recorder.now() - start, &mut rng) {
        played.push(episode.clone());
        let results = join_all(episode.steps().iter().map(|&step| play(testbed, step, played.len(), &episode))).await;
        let recovered = if results.iter().all(Result::is_ok) { recover(testbed).await } else { Ok(()) };
        tokio::time::sleep(plan.calm).await;
        for result in results {
            let injection = Injection { settled: testbed.recorder.now(), ..result? };
            eprintln!("{injection}, {}", injection.effect);
            testbed.recorder.history().faults.push(injection);
        }
        recovered.with_context(|| format!("the cluster did not recover from {episode}"))?;
    }
    Ok(())
}

async fn recover(testbed: &Testbed) -> Result<()> {
    testbed.healthy().await?;
    workload::wait_until_served(testbed).await?;
    operator::wait_until_well(testbed).await
}

async fn play(testbed: &Testbed, step: Step, nth: usize, episode: &Episode) -> Result<Injection> {
    let Step { fault, extent } = step;
    // Each fault has its own random stream, so it chooses the same again when the episodes are given as a list.
    let mut rng = ChaCha8Rng::seed_from_u64(testbed.plan.seed);
    rng.set_stream((nth as u64) << 8 | fault as u64);
    let alone = episode.steps().len() == 1;
    // A machine's fault starts last, because a dead node sends no packets and reads no clock.
    if !alone && fault.layer() == Layer::Machine {
        tokio::time::sleep(testbed.plan.fault_time.mul_f64(rng.random_range(0.3..0.7))).await;
    }
    let now = testbed.recorder.now();
    let mut turn = Turn { testbed, rng, extent, target: String::new(), promise: None, began: now, healed: None };
    let effect = fault.inject(&mut turn).await.with_context(|| format!("fault {step}"))?;
    let healed = turn.healed.unwrap_or_else(|| testbed.recorder.now());
    let promise = turn.promise.filter(|_| alone);
    let may_be_masked = !alone && testbed.plan.schedule.random_for.is_some();
    Ok(Injection {
        step,
        target: turn.target,
        began: turn.began,
        healed,
        settled: healed,
        effect,
        may_be_masked,
        promise,
    })
}

/// One fault in progress.
struct Turn<'a> {
    testbed: &'a Testbed,
    rng: ChaCha8Rng,
    extent: Extent,
    target: String,
    promise: Option<Promise>,
    began: Time,
    healed: Option<Time>,
}

impl Turn<'_> {
    /// All nodes in random order, but those first that lead a data group: a fault hurts most there.
    fn shuffled(&mut self) -> Vec<NodeId> {
        let mut leaders = self.testbed.leaders();
        leaders.remove(&GroupId::CATALOG);
        let mut nodes = self.testbed.ids();
        nodes.shuffle(&mut self.rng);
        nodes.sort_by_key(|node| !leaders.values().any(|leader| leader == node));
        nodes
    }

    /// Chooses the node that the fault hits.
    fn victim(&mut self) -> NodeId {
        let victim = self.shuffled()[0];
        self.target = format!("node {victim}");
        victim
    }

    /// Chooses as many nodes as the fault's extent says.
    fn victims(&mut self) -> Vec<NodeId> {
        let mut victims = self.shuffled();
        match self.extent {
            Extent::One => victims.truncate(1),
            Extent::Two => victims.truncate(2),
            Extent::All => victims.sort(),
        }
        self.target = format!("node{} {}", if victims.len() == 1 { "" } else { "s" }, list(&victims));
        victims
    }

    /// Demands that the others take over within 5 s, if only one node goes down.
    fn promise_failover(&mut self, victims: &[NodeId]) {
        if let [victim] = *victims {
            self.promise(5, Some(victim), false);
        }
    }

    /// Demands that all nodes but `victim` serve every shard within `seconds`, times the plan's slack.
    fn promise(&mut self, seconds: u32, victim: Option<NodeId>, cut_off: bool) {
        let second = Duration::from_secs_f64(self.testbed.plan.slack);
        self.promise = Some(Promise { within: seconds * second, victim, refuses_within: cut_off.then_some(second) });
    }

    /// Lets the fault last. Call it once the fault is in force.
    async fn hold(&mut self) {
        self.began = self.testbed.recorder.now();
        tokio::time::sleep(self.testbed.plan.fault_time).await;
        self.healed = Some(self.testbed.recorder.now());
    }

    /// Keeps killed nodes down. If they are all down, waiting would test nothing.
    async fn stay_down(&mut self, killed: Time) {
        if self.extent != Extent::All {
            self.hold().await;
        }
        self.began = killed;
    }
}

/// The nodes' ids, separated by spaces.
fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
}
