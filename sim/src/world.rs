//! The simulated machines and the nodes on them: starting, killing, cutting the power, and bringing them back.
//!
//! ```text
//!   machine ── disk, index, wall clock ── outlive the process
//!      └─ process (a Pid) ── the node's tasks ── die together
//! ```
//!
//! Invariant: a crash first freezes disk and network, and then drops the tasks. So nothing that a destructor does is
//! saved. This file does not decide when machines fail; the faults do.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use braid_env::bucket::sim::SimBucket;
use braid_env::disk::sim::{SimDisk, Survive};
use braid_env::seam::Seams;
use braid_env::time::{WallClock, from_unix_ms};
use braid_env::{net, watch};
use braid_node::config::NodeConfig;
use braid_node::index::ordered::OrderedIndex;
use braid_node::{ClusterKeys, Listeners, Node, SimulatedMachine};
use braid_stream::Level;
use braid_transport::{NodeCertificate, NodeName};
use futures_util::future::{Either, select};
use serde::{Deserialize, Serialize};

use crate::executor::{Executor, Pid};
use crate::network::{HostId, Network};
use crate::rng::Rng;

/// The port on which a node listens for other nodes and for clients.
const PEER_PORT: u16 = 7100;
const CLIENT_PORT: u16 = 7101;

/// The wall-clock time at which the simulation begins, in milliseconds since the Unix epoch.
pub const EPOCH_MS: u64 = 1_750_000_000_000;

/// An older version, given by the highest feature level that it supports. An upgrade from a later one would meet none of
/// the clients' fallbacks.
const OLDER_VERSION: Level = Level::ONLY_PRODUCERS;

/// The machines of a second site have higher numbers, and so other addresses.
const SECOND_SITE_NUMBERS: u64 = 100;

/// The recorded reason if a node stopped because it was told to.
pub const STOPPED: &str = "stopped";

/// The shape and settings of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Topology {
    /// Number of nodes in each of the three zones.
    pub zones: [u32; 3],
    /// Number of data groups.
    pub groups: u32,
    /// The nodes' setting. Stored plans without it spread their streams.
    #[serde(default)]
    pub shards_per_group: u32,
    /// Time between heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// Election timeout (minimum, maximum), in milliseconds.
    pub election_ms: (u64, u64),
    /// Whether every second node has the shortest election timeout that its heartbeat allows, as if an operator were
    /// changing the setting.
    pub mixed_timeouts: bool,
    /// Whether leaders answer reads by their lease.
    pub read_lease: bool,
    /// The nodes' setting. In stored plans without it, no follower waits.
    #[serde(default)]
    pub spare_delay_ms: u64,
    /// The nodes' setting. In stored plans without it, leaders return all records.
    #[serde(default)]
    pub zone_reads: bool,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// Memory for log entries on each node, in bytes.
    pub cache_bytes: u64,
    /// The shortest retention that a stream may have, in milliseconds.
    pub retention_floor_ms: u64,
    /// Time between two trims of expired records, in milliseconds.
    pub trim_every_ms: u64,
    /// How long a closed shard is remembered after its last record has expired, in milliseconds.
    pub forget_grace_ms: u64,
    /// Whether nodes begin as [an older version](Topology::older_version) and are upgraded during the run.
    pub upgraded: bool,
    /// The feature level of that version, if it is a recent one.
    #[serde(default)]
    pub upgraded_from: Option<Level>,
    /// Whether the operator puts the upgrade off, so that the whole run is at that level.
    #[serde(default)]
    pub stays_older: bool,
    /// Time between two rounds of the balancer, in milliseconds, if it is not the default.
    #[serde(default)]
    pub balance_every_ms: Option<u64>,
    /// The nodes' `replace_after`, in milliseconds.
    #[serde(default)]
    pub replace_after_ms: Option<u64>,
    /// Whether the nodes have an object store, and evict records as soon as they can.
    #[serde(default)]
    pub tiered: bool,
    /// Whether uploaded records stay in the logs instead, until the faults are over.
    #[serde(default)]
    pub evicts_late: bool,
}

impl Topology {
    /// Three nodes with one small group, and the default timing.
    pub fn production() -> Topology {
        Topology {
            zones: [1, 1, 1],
            groups: 1,
            shards_per_group: 0,
            heartbeat_ms: 250,
            election_ms: (750, 1_200),
            mixed_timeouts: false,
            read_lease: true,
            spare_delay_ms: 20,
            zone_reads: true,
            segment_bytes: 256 << 10,
            cache_bytes: 1 << 20,
            retention_floor_ms: 3_600_000,
            balance_every_ms: None,
            replace_after_ms: None,
            trim_every_ms: 60_000,
            forget_grace_ms: 3_600_000,
            upgraded: false,
            upgraded_from: None,
            stays_older: false,
            tiered: false,
            evicts_late: false,
        }
    }

    /// The highest feature level that the nodes support before their upgrade.
    pub fn older_version(&self) -> Level {
        self.upgraded_from.unwrap_or(OLDER_VERSION)
    }

    /// Number of founding nodes.
    pub fn nodes(&self) -> u32 {
        self.zones.iter().sum()
    }

    /// The election timeout (minimum, maximum) of the node or start with this number, in milliseconds.
    fn election_ms_of(&self, number: u64) -> (u64, u64) {
        let (min, max) = self.election_ms;
        if self.mixed_timeouts && number.is_multiple_of(2) { (min, min * 3 / 2) } else { (min, max) }
    }
}

/// The key with which the cluster seals those of encrypted streams.
const CLUSTER_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// The cluster's name in certificates.
pub const CLUSTER: &str = "braid";

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Killed. Everything it wrote is in the page cache and survives.
    Killed,
    /// The machine lost its power.
    PowerLost,
}

/// The machines. Clones share them.
#[derive(Clone)]
pub struct World {
    pub executor: Executor,
    pub network: Network,
    pub bucket: SimBucket,
    machines: Arc<Mutex<BTreeMap<u64, Machine>>>,
    seed: u64,
    topology: Arc<Topology>,
    /// The founding nodes, in the form that every node's configuration uses.
    founders: Arc<str>,
}

/// The machine of one node.
pub struct Machine {
    pub host: HostId,
    /// The zone: 0, 1 or 2.
    pub zone: usize,
    pub disk: SimDisk,
    pub wall: WallClock,
    /// The record index. Like a file, it outlives the process.
    pub index: Arc<OrderedIndex>,
    /// The current process.
    pub process: Option<Process>,
    /// Why the last process ended, if it ended by itself.
    pub gave_up: Option<String>,
    config: NodeConfig,
    /// What the node finds behind its `object_store` setting.
    bucket: SimBucket,
    starts: u64,
    powered: bool,
    /// How the last process ended, if it did not end by itself, and which unsynced writes survive.
    left: Option<(Crash, Survive)>,
}

/// A running node.
#[derive(Clone)]
pub struct Process {
    pub pid: Pid,
    /// The node, once it is listening.
    pub node: Arc<Mutex<Option<Arc<Node>>>>,
    /// The simulated environment in which it runs.
    pub seams: Seams,
    stop: watch::Sender<bool>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The address of machine `number`.
fn ip(zone: usize, number: u64) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, zone as u8 + 1, number as u8))
}

impl World {
    /// Creates a machine for every founding node. Starts none.
    pub fn new(executor: Executor, network: Network, seed: u64, topology: Topology) -> World {
        World::numbered_after(0, executor, network, seed, topology)
    }

    /// Another cluster of the same shape, on the same network. Its machines are no part of this world.
    pub fn second_site(&self) -> World {
        let seed = Rng::of(self.seed, "second site").u64();
        let topology = Topology::clone(&self.topology);
        World::numbered_after(SECOND_SITE_NUMBERS, self.executor.clone(), self.network.clone(), seed, topology)
    }

    fn numbered_after(mut number: u64, executor: Executor, network: Network, seed: u64, topology: Topology) -> World {
        let mut machines = Vec::new();
        // One zone after the other, so that the first three nodes are in three zones.
        for round in 0..topology.zones.iter().copied().max().unwrap_or(0) {
            for (zone, &count) in topology.zones.iter().enumerate() {
                if round < count {
                    number += 1;
                    machines.push((number, zone));
                }
            }
        }
        let founders: Vec<String> = machines.iter().map(|&(number, zone)| founder_text(number, zone)).collect();
        let world = World {
            executor,
            network,
            bucket: SimBucket::default(),
            machines: Arc::default(),
            seed,
            topology: Arc::new(topology),
            founders: founders.join(";").into(),
        };
        for (number, zone) in machines {
            world.add_machine(number, zone, &world.founders);
            if world.topology.upgraded {
                world.install(number, world.topology.older_version());
            }
        }
        world
    }

    fn add_machine(&self, number: u64, zone: usize, cluster: &str) {
        let host = self.network.add_host(ip(zone, number));
        let t = &self.topology;
        let peer = SocketAddr::new(ip(zone, number), PEER_PORT);
        let client = SocketAddr::new(ip(zone, number), CLIENT_PORT);
        let config = NodeConfig::of(&[
            ("node_id", &number),
            ("zone", &zone_name(zone)),
            ("data_dir", &"/data"),
            ("cluster", &cluster),
            ("peer_listen", &peer),
            ("peer_advertise", &peer),
            ("client_listen", &client),
            ("client_advertise", &client),
            ("data_groups", &t.groups),
            ("shards_per_group", &t.shards_per_group),
            ("heartbeat_ms", &t.heartbeat_ms),
            ("election_timeout_min_ms", &t.election_ms.0),
            ("election_timeout_max_ms", &t.election_ms_of(number).1),
            ("spare_delay_ms", &t.spare_delay_ms),
            ("scrub_hours", &1),
            ("read_lease", &if t.read_lease { "on" } else { "off" }),
            ("zone_reads", &if t.zone_reads { "on" } else { "off" }),
            // Certificates are values here, not files.
            ("insecure", &"on"),
            ("memory_bytes", &"8GiB"),
            ("max_request_bytes", &"256MiB"),
            ("max_inflight_bytes", &"64MiB"),
        ]);
        let config = config.unwrap_or_else(|e| panic!("{e}"));
        let config = NodeConfig {
            segment_bytes: t.segment_bytes,
            cache_bytes: t.cache_bytes,
            retention_floor_ms: t.retention_floor_ms,
            trim_every_ms: t.trim_every_ms,
            forget_grace_ms: t.forget_grace_ms,
            balance_every_ms: t.balance_every_ms.unwrap_or(config.balance_every_ms),
            replace_after: t.replace_after_ms.map(std::time::Duration::from_millis),
            object_store: t.tiered.then(|| "file:///bucket".into()),
            default_local_retention_hours: t.evicts_late.into(),
            object_cache_bytes: t.cache_bytes,
            metrics_listen: None,
            ..config
        };
        let purpose = format!("disk of {number}");
        let machine = Machine {
            host,
            zone,
            disk: SimDisk::new(Rng::of(self.seed, &purpose).u64()),
            wall: self.wall_clock(),
            index: Arc::new(OrderedIndex::crashable()),
            process: None,
            gave_up: None,
            config,
            bucket: self.bucket.clone(),
            starts: 0,
            powered: true,
            left: None,
        };
        self.machines().insert(number, machine);
    }

    /// The address at which a node serves other nodes.
    pub fn peer_address(&self, number: u64) -> String {
        self.machines()[&number].config.peer_advertise.clone()
    }

    /// Installs the version that supports feature levels up to `level`. The node runs it from its next start on.
    pub fn install(&self, number: u64, level: Level) {
        self.machines().get_mut(&number).expect("a machine").config.level = level;
    }

    /// Changes all nodes' settings, from their next start on.
    pub fn configure(&self, change: impl Fn(&mut NodeConfig)) {
        self.machines().values_mut().for_each(|machine| change(&mut machine.config));
    }

    /// Gives a node this object store, from its next start on.
    pub fn mount(&self, number: u64, bucket: SimBucket) {
        self.machines().get_mut(&number).expect("a machine").bucket = bucket;
    }

    /// The highest feature level that the installed version supports.
    pub fn installed(&self, number: u64) -> Level {
        self.machines()[&number].config.level
    }

    /// A correct wall clock.
    pub fn wall_clock(&self) -> WallClock {
        let executor = self.executor.clone();
        WallClock::running_for(EPOCH_MS, move || Duration::from_nanos(executor.now()))
    }

    /// The simulator's own environment: process 0, with a correct clock and no disk.
    pub fn seams_of_the_simulator(&self) -> Seams {
        Seams::real().with_host(self.network.interface(HostId(u32::MAX), Pid(0))).with_seed(self.seed ^ 0xface)
    }

    pub fn machines(&self) -> MutexGuard<'_, BTreeMap<u64, Machine>> {
        locked(&self.machines)
    }

    /// Every node's id.
    pub fn nodes(&self) -> Vec<u64> {
        self.machines().keys().copied().collect()
    }

    /// The addresses of all nodes, for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.machines().values().map(|m| m.config.client_advertise.clone()).collect()
    }

    /// Removes the machines at the end of a run. Their disks' hooks refer back to them, so they would never be freed.
    pub fn clear(&self) {
        let machines = std::mem::take(&mut *self.machines());
        drop(machines);
    }

    /// The running node, once it is listening.
    pub fn node(&self, number: u64) -> Option<Arc<Node>> {
        let process = self.machines().get(&number)?.process.clone()?;
        locked(&process.node).clone()
    }

    /// The addresses of these nodes, for clients.
    pub fn endpoints_of(&self, nodes: &[u64]) -> Vec<String> {
        let machines = self.machines();
        nodes.iter().map(|n| machines[n].config.client_advertise.clone()).collect()
    }

    /// Adds a machine with an empty disk and a new id, in the zone of the node that it replaces.
    pub fn add_successor(&self, old: u64, new: u64) {
        let zone = self.machines()[&old].zone;
        self.add_joiner(new, zone);
    }

    /// Adds a machine with an empty disk, whose node joins the founders.
    pub fn add_joiner(&self, number: u64, zone: usize) {
        self.add_machine(number, zone, &self.founders);
    }

    /// Starts the node on machine `number` unless it is running. Returns the new process.
    pub fn start(&self, number: u64) -> Option<Pid> {
        let mut machines = self.machines();
        let machine = machines.get_mut(&number).expect("a machine");
        if machine.process.is_some() {
            return None;
        }
        match machine.left.take() {
            Some((Crash::Killed, _)) => machine.disk.thaw(),
            Some((Crash::PowerLost, survive)) => {
                machine.disk.restart(survive);
                machine.index.crash();
            }
            None => {}
        }
        machine.starts += 1;
        machine.gave_up = None;
        if self.topology.mixed_timeouts {
            // An operator also changes a node's setting from one start to the next.
            machine.config.election_timeout_max_ms = self.topology.election_ms_of(number + machine.starts).1;
        }
        if !machine.powered {
            machine.powered = true;
            self.network.power_back(machine.host);
        }
        // A machine's monotonic clock may start at any value.
        let mut rng = Rng::of(self.seed, &format!("start {} of {number}", machine.starts));
        let pid = self.executor.new_process(Duration::from_secs(rng.below(1_000_000)));
        let seams = Seams::real()
            .with_disk(&machine.disk)
            .with_bucket(&machine.bucket)
            .with_seed(rng.u64())
            .with_wall_clock(&machine.wall)
            .with_host(self.network.interface(machine.host, pid));
        let (stop, stopping) = watch::channel(false);
        let node = Arc::new(Mutex::new(None));
        machine.process = Some(Process { pid, node: node.clone(), seams: seams.clone(), stop });
        let (config, index) = (machine.config.clone(), machine.index.clone());
        drop(machines);
        let (world, own) = (self.clone(), seams.clone());
        let main = async move {
            let why = run_node(config, index, node, stopping).await;
            world.ended(number, pid, why);
        };
        self.executor.spawn(pid, own, Box::pin(main));
        Some(pid)
    }

    /// Records that a process ended by itself.
    fn ended(&self, number: u64, pid: Pid, why: Option<String>) {
        let mut machines = self.machines();
        let machine = machines.get_mut(&number).expect("a machine");
        if machine.process.as_ref().is_none_or(|p| p.pid != pid) {
            return;
        }
        let process = machine.process.take();
        machine.gave_up = Some(why.unwrap_or_else(|| STOPPED.into()));
        machine.disk.kill_process();
        drop(machines);
        self.network.process_killed(pid);
        self.executor.kill(pid);
        drop(process);
    }

    /// Ends a node at once. If it loses power, `survive` decides which unsynced writes remain.
    pub fn crash(&self, number: u64, how: Crash, survive: Survive) {
        let mut machines = self.machines();
        let machine = machines.get_mut(&number).expect("a machine");
        let process = machine.process.take();
        // Disk and network first: nothing that the tasks' destructors do may be saved.
        machine.disk.power_cut();
        match how {
            Crash::Killed => {}
            Crash::PowerLost => {
                machine.powered = false;
                self.network.power_lost(machine.host);
            }
        }
        if let Some(process) = &process {
            if how == Crash::Killed {
                self.network.process_killed(process.pid);
            }
            self.executor.kill(process.pid);
        }
        // The next start decides what remains on the disk, because a task in its last poll must not find the disk
        // powered. If a killed node then loses power, the power loss counts, because it loses more.
        let before = machine.left.take();
        machine.left = Some(match (before, how) {
            (Some((Crash::PowerLost, survive)), Crash::Killed) => (Crash::PowerLost, survive),
            _ => (how, survive),
        });
        drop(machines);
        // Drop the node only when nothing polls its tasks any more.
        self.executor.call_at(self.executor.now(), move || drop(process));
    }

    /// Asks a node to stop gracefully.
    pub fn stop(&self, number: u64) {
        if let Some(process) = &self.machines()[&number].process {
            process.stop.send_replace(true);
        }
    }
}

/// Runs a node from start to end, as the `braid node` command does. Returns why it gave up, or `None` if it was told to
/// stop.
async fn run_node(
    config: NodeConfig,
    index: Arc<OrderedIndex>,
    slot: Arc<Mutex<Option<Arc<Node>>>>,
    mut stopping: watch::Receiver<bool>,
) -> Option<String> {
    let listeners = async {
        Ok::<_, std::io::Error>(Listeners {
            peer: net::listen(config.peer_listen).await?,
            client: net::listen(config.client_listen).await?,
        })
    };
    let listeners = match listeners.await {
        Ok(listeners) => listeners,
        Err(e) => return Some(e.to_string()),
    };
    let name = NodeName { cluster: CLUSTER.into(), zone: config.zone.as_str().into(), node: config.node_id.0 };
    let certificate = NodeCertificate { name, expires: from_unix_ms(u64::MAX / 2_000) };
    let cluster_keys = ClusterKeys::parse(CLUSTER_KEY).expect("a constant key");
    let machine = SimulatedMachine { index, certificate: Some(certificate), cluster_keys: Some(cluster_keys) };
    let node = match Node::start_with(config, listeners, Some(machine)).await {
        Ok(node) => Arc::new(node),
        Err(e) => return Some(e.to_string()),
    };
    *locked(&slot) = Some(node.clone());
    let outcome = {
        let failed = std::pin::pin!(node.failed());
        let stop = std::pin::pin!(stopping.wait_for(|stop| *stop));
        match select(failed, stop).await {
            Either::Left((gave_up, _)) => Some(gave_up.why),
            Either::Right(_) => None,
        }
    };
    *locked(&slot) = None;
    if let Some(node) = Arc::into_inner(node) {
        node.shutdown().await;
    }
    outcome
}

pub(crate) fn zone_name(zone: usize) -> String {
    format!("zone-{}", ["a", "b", "c"][zone])
}

fn founder_text(number: u64, zone: usize) -> String {
    let address = |port| SocketAddr::new(ip(zone, number), port);
    format!("id={number},zone={},peer={},client={}", zone_name(zone), address(PEER_PORT), address(CLIENT_PORT))
}
