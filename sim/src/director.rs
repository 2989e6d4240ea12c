//! Carries out faults, and repairs the damage afterwards.
//!
//! ```text
//!   plan ─▶ scheduled faults ─────────────┐
//!   marks, disks, clients ─▶ `triggers` ──┴▶ machines, `links` ─▶ (after a while) back
//!   `watchman`: restarts nodes that gave up; replaces nodes that can't start
//! ```
//!
//! Invariant: every fault ends, except a death. Only disks of the unlucky zone lose durable data, and only wall clocks there are wrong.

pub mod apply;
pub mod bucket;
mod combined;
pub(crate) mod disks;
pub mod erase;
mod forgetful;
mod gray;
mod index;
mod links;
mod members;
mod moves;
mod restarts;
mod strangers;
mod triggers;
mod watchman;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use braid_env::time;
use braid_node::replication::GroupReplica;
use braid_stream::ids::GroupId;

use self::apply::Stalls;
use self::links::Change;
use self::triggers::Armed;
use crate::checkers::Violation;
use crate::checkers::availability::Outage;
use crate::checkers::terms::Terms;
use crate::executor::Pid;
use crate::fault::{Effect, Fault, Kind, Left};
use crate::history::At;
use crate::network::HostId;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::story::Story;
use crate::world::World;

/// After this time, in ns, every lease that a node had is over.
const LEASES_OVER: u64 = 5_000_000_000;

/// See the module's documentation. Clones are the same director.
#[derive(Clone)]
pub struct Director {
    world: World,
    story: Story,
    plan: Arc<Plan>,
    state: Arc<Mutex<State>>,
}

struct State {
    rng: Rng,
    over: bool,
    /// Nodes stopped on purpose; the watchman leaves them alone.
    down: BTreeSet<u64>,
    /// Nodes that never come back: replaced ones, and those of a dead zone.
    gone: BTreeSet<u64>,
    links: BTreeMap<(HostId, HostId), Vec<(u64, Change)>>,
    next_change: u64,
    armed: Vec<Armed>,
    stalls: Stalls,
    struck: BTreeMap<Kind, u64>,
    triggered: BTreeMap<String, u64>,
    /// How often in a row each node refused to open a group, or (`None`) to start at all.
    refusals: BTreeMap<u64, BTreeMap<Option<GroupId>, u32>>,
    replacing: Option<Replacing>,
    replaced: u64,
    clients: Vec<HostId>,
    /// Violations that no fault excuses.
    wrong: Vec<Violation>,
    terms: Terms,
    /// Each (node, group)'s replica as last seen, and its life: see `life_of`.
    lives: BTreeMap<(u64, GroupId), (u64, Weak<GroupReplica>)>,
    /// For each node that went down: how far each group's log was durable. An entry is removed when its log is opened
    /// again.
    kept: BTreeMap<u64, BTreeMap<u32, u64>>,
    /// Nodes whose durable bytes were damaged, each with these bytes.
    damaged: BTreeMap<u64, Vec<Damaged>>,
    /// Nodes on which a fault made reads fail.
    misread: BTreeSet<u64>,
    /// The damaged nodes whose disk has forgotten something. They can't repair that.
    forgetful: BTreeSet<u64>,
    /// The nodes that came back with an older copy of their disk, and whether they have refused it.
    older: BTreeMap<u64, bool>,
    /// The directories that nodes have lost, by node and group.
    lost: BTreeSet<(u64, GroupId)>,
    since_down: BTreeMap<u64, u64>,
    /// Until when, in ns, a node's wall clock is the only one that shows how much time has passed.
    only_wall: BTreeMap<u64, u64>,
    /// The same for its monotonic clock.
    only_monotonic: BTreeMap<u64, u64>,
    /// Test reads in progress, by process and group. They look for a second leader.
    reading: BTreeSet<(Pid, GroupId)>,
    /// When groups elected a leader.
    elections: Vec<At>,
    /// The gray failures that have struck.
    outages: Vec<Outage>,
}

/// A byte that a fault changed.
#[derive(Clone)]
struct Damaged {
    path: PathBuf,
    byte: u64,
    /// Its value since then.
    value: u8,
}

/// A node that is being replaced.
#[derive(Clone, Copy)]
struct Replacing {
    old: u64,
    new: u64,
    then: Then,
}

/// What happens once a node has been replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    Nothing,
    /// The successor is lost as well, before it has all replicas. Nobody hears it from the moment it is registered.
    LostToo,
    /// Nobody hears the successor from the moment it is registered until all faults end, so it can't catch up.
    Unheard,
    /// The successor leads the catalog, and then a node that was away comes back.
    Leads,
}

impl State {
    /// Whether a fault ever damaged what the node stores, or made its reads fail.
    fn is_tampered(&self, number: u64) -> bool {
        self.damaged.contains_key(&number) || self.misread.contains(&number)
    }

    /// Records that a fault made the node's disk forget something.
    fn forgets(&mut self, number: u64) {
        self.damaged.entry(number).or_default();
        self.forgetful.insert(number);
    }

    /// The number of replicas of this group that the node has had, this one included. Between two looks, a replica may
    /// be moved away, come back and start anew (seed 79000315).
    fn life_of(&mut self, number: u64, replica: &Arc<GroupReplica>) -> u64 {
        let (life, seen) = self.lives.entry((number, replica.id())).or_default();
        let here = Arc::downgrade(replica);
        if !seen.ptr_eq(&here) {
            (*life, *seen) = (*life + 1, here);
        }
        *life
    }
}

impl Director {
    pub fn new(world: World, story: Story, plan: Arc<Plan>) -> Director {
        let armed = plan.triggers.iter().cloned().map(Armed::of).collect();
        let state = State {
            rng: Rng::of(plan.seed, "director"),
            over: false,
            down: BTreeSet::new(),
            gone: BTreeSet::new(),
            links: BTreeMap::new(),
            next_change: 0,
            armed,
            stalls: Stalls::new(plan.seed),
            struck: BTreeMap::new(),
            triggered: BTreeMap::new(),
            refusals: BTreeMap::new(),
            replacing: None,
            replaced: 0,
            clients: Vec::new(),
            wrong: Vec::new(),
            terms: Terms::default(),
            lives: BTreeMap::new(),
            kept: BTreeMap::new(),
            damaged: BTreeMap::new(),
            misread: BTreeSet::new(),
            forgetful: BTreeSet::new(),
            older: BTreeMap::new(),
            lost: BTreeSet::new(),
            since_down: BTreeMap::new(),
            only_wall: BTreeMap::new(),
            only_monotonic: BTreeMap::new(),
            reading: BTreeSet::new(),
            elections: Vec::new(),
            outages: Vec::new(),
        };
        Director { world, story, plan, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell(&self, text: impl Into<String>) {
        self.story.tell(self.world.executor.now(), text);
    }

    /// Adds a client's machine, so that faults may cut it off as well.
    pub fn add_client(&self, host: HostId) {
        self.state().clients.push(host);
        self.mend_links();
    }

    /// Delays everything between a client's machine and the nodes until the run's faults are over.
    pub fn slow_client(&self, client: HostId, delay_ms: u64) {
        self.begin_change(&self.to_nodes(client), links::Change::Delay(delay_ms));
    }

    /// The links between a client's machine and the nodes, in both directions.
    fn to_nodes(&self, client: HostId) -> Vec<(HostId, HostId)> {
        let machines = self.world.machines();
        machines.values().flat_map(|node| [(client, node.host), (node.host, client)]).collect()
    }

    /// How often each kind of fault struck, by name.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let state = self.state();
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for kind in Kind::ALL {
            counts.insert(kind.name().into(), state.struck.get(kind).copied().unwrap_or(0));
        }
        for (name, count) in &state.triggered {
            *counts.entry(name.clone()).or_default() += count;
        }
        counts
    }

    /// The violations that the director itself found.
    pub fn wrong(&self) -> Vec<Violation> {
        let older = self.accepted_copies();
        self.state().wrong.iter().cloned().chain(older).collect()
    }

    /// When groups elected a new leader, as far as marks report it.
    pub fn elections(&self) -> Vec<At> {
        self.state().elections.clone()
    }

    /// The nodes that were not removed for good. Clients may use them at the end.
    pub fn alive(&self) -> Vec<u64> {
        let gone = self.state().gone.clone();
        self.world.nodes().into_iter().filter(|n| !gone.contains(n)).collect()
    }

    /// Sets the disks' speed and hooks, and the links. Call it before the first node starts.
    pub fn prepare(&self) {
        for number in self.world.nodes() {
            self.prepare_disk(number);
        }
        self.mend_links();
    }

    // Scheduled faults.

    /// Runs the plan's faults. Returns when the last one has struck and the fault time is over.
    pub async fn run(self) {
        let start = self.world.executor.now();
        let mut moments: BTreeMap<u64, Vec<Due>> = BTreeMap::new();
        for scheduled in &self.plan.faults {
            moments.entry(scheduled.at_ms).or_default().push(Due::Strike(scheduled.fault));
        }
        for (nth, arming) in self.plan.triggers.iter().enumerate() {
            moments.entry(arming.from_ms).or_default().push(Due::Arm(nth));
        }
        for (at_ms, due) in moments {
            self.sleep_until(start + at_ms * 1_000_000).await;
            for due in due {
                match due {
                    Due::Strike(fault) => self.strike(fault),
                    Due::Arm(nth) => self.state().armed[nth].live = true,
                }
            }
        }
        self.sleep_until(start + self.plan.duration_ms * 1_000_000).await;
    }

    async fn sleep_until(&self, at: u64) {
        let now = self.world.executor.now();
        time::sleep(Duration::from_nanos(at.saturating_sub(now))).await;
    }

    fn any_node(&self, fits: impl Fn(u64) -> bool) -> Option<u64> {
        let nodes: Vec<u64> = self.alive().into_iter().filter(|n| fits(*n)).collect();
        self.state().rng.pick(&nodes).copied()
    }

    fn zone_of(&self, number: u64) -> usize {
        self.world.machines()[&number].zone
    }

    fn of_zone(&self, zone: usize) -> Vec<u64> {
        self.alive().into_iter().filter(|n| self.zone_of(*n) == zone).collect()
    }

    fn host(&self, number: u64) -> HostId {
        self.world.machines()[&number].host
    }

    /// The `nth` of the nodes that were not removed for good, modulo their number.
    fn nth(&self, nth: u32) -> u64 {
        let nodes = self.alive();
        nodes[nth as usize % nodes.len()]
    }

    fn after(&self, ms: u64, what: impl FnOnce(&Director) + Send + 'static) {
        let director = self.clone();
        self.world.executor.call_at(self.world.executor.now() + ms * 1_000_000, move || {
            if !director.state().over {
                what(&director);
            }
        });
    }

    /// Carries out a fault: maps each kind to the code that does it.
    fn strike(&self, fault: Fault) {
        let (a, b) = (self.nth(fault.node), self.nth(fault.other));
        let (zone, amount, for_ms) = (self.zone_of(a), fault.amount, fault.for_ms);
        self.tell(format!("fault: {} (node {a}, other {b}, zone {zone}) for {for_ms} ms", fault.kind.name()));
        let done = match fault.kind {
            Kind::CutLink => self.change_links(&self.both(a, b), Change::Cut, for_ms),
            Kind::CutOneWay => self.change_links(&[(self.host(a), self.host(b))], Change::Cut, for_ms),
            Kind::IsolateNode => self.change_links(&self.around(&[a], amount), Change::Cut, for_ms),
            Kind::IsolateZone => self.change_links(&self.around(&self.of_zone(zone), amount), Change::Cut, for_ms),
            Kind::Loss => self.change_links(&self.around(&[a], amount), Change::Loss(amount), for_ms),
            Kind::Reorder => self.change_links(&self.around(&[a], amount), Change::Reorder(amount), for_ms),
            Kind::Duplicate => self.change_links(&self.around(&[a], amount), Change::Duplicate(amount), for_ms),
            Kind::Delay => self.change_links(&self.both(a, b), Change::Delay(amount), for_ms),
            Kind::Trickle => self.change_links(&self.both(a, b), Change::Trickle(amount), for_ms),
            Kind::HalfOpen => self.world.network.half_open(self.host(a), self.host(b)) > 0,
            Kind::Reset => self.world.network.reset_between(self.host(a), self.host(b)) > 0,
            Kind::Kill => self.take_down(&[a], Effect::Killed, Left::Everything, for_ms),
            Kind::Death => self.kill_for_good(fault.survive),
            Kind::Restart => self.restart(a),
            Kind::PowerLoss => self.take_down(&[a], Effect::PowerLost, fault.survive, for_ms),
            Kind::ZonePowerLoss => self.take_down(&self.of_zone(zone), Effect::PowerLost, fault.survive, for_ms),
            Kind::ClusterPowerLoss => self.take_down(&self.world.nodes(), Effect::PowerLost, fault.survive, for_ms),
            Kind::Pause => self.take_down(&[a], Effect::Paused, Left::Everything, for_ms),
            Kind::SlowNode => self.slow_down(a, amount, for_ms),
            Kind::StalledApply => self.stall_apply(a, &fault),
            Kind::WallForward | Kind::WallBack => self.jump(jump_of(&fault)).is_some(),
            Kind::ZonesAhead => self.jump_zones(amount as i64),
            Kind::WrongStart => self.restart_mistimed(&fault),
            Kind::LeaderMistimed => self.mistime_leader(either_way(&fault)),
            Kind::Drift => self.drift(a, either_way(&fault), for_ms),
            Kind::Replace => self.begin_replacing(None, Then::Nothing),
            Kind::SuccessorLost => self.begin_replacing(None, Then::LostToo),
            Kind::SuccessorLeads => self.replace_voter_unheard(),
            Kind::FsyncError => self.with_disk(a, |disk| disk.fail_next_fsync()),
            Kind::FsyncDirError => self.with_disk(a, |disk| disk.fail_next_fsync_dir()),
            Kind::WriteError => self.with_disk(a, |disk| disk.fail_next_write()),
            Kind::ShortWrite => self.with_disk(a, |disk| disk.shorten_next_write()),
            Kind::ReadError => self.fail_read(a),
            Kind::RenameError => self.with_disk(a, |disk| disk.fail_next_rename()),
            Kind::DiskFull => self.fill_disk(a, for_ms),
            Kind::SlowDisk => self.slow_disk(a, amount as u32, for_ms),
            Kind::StuckDisk => self.stick_disk(a, for_ms),
            Kind::IndexLost => self.lose_index(a, for_ms),
            Kind::BitFlip => self.flip(),
            Kind::BitMisread => self.misread(a, amount),
            Kind::TailMisread => self.misread_tail(a, &fault),
            Kind::LeaderDamaged => self.damage_leader(),
            Kind::LeaderRaced => self.race_leader(&fault),
            Kind::OfferStalls => self.stall_offer(&fault),
            Kind::HalfReplaced => self.half_replace(&fault),
            Kind::StreamUnheard => self.hide_stream(&fault),
            Kind::ControllerStalls => self.stall_controller(&fault),
            Kind::ReshardUnheard => self.hide_reshard(&fault),
            Kind::SuccessorUnled => self.unlead_successor(),
            Kind::Suspend => self.suspend(a, for_ms),
            Kind::GroupLost => self.lose_directory(&fault),
            Kind::Stranger => self.intrude(&fault),
            Kind::Gray => self.fail_gray(a, b, &fault),
            Kind::LeaderStalls
            | Kind::VoterForgets
            | Kind::MoveStranded
            | Kind::MoveReturned
            | Kind::MoveUnheard
            | Kind::ArrivalUnheard
            | Kind::LeaderUnaware
            | Kind::SuccessorUnheard
            | Kind::OlderCopy => return self.await_moment(&fault),
        };
        if done {
            self.count(fault.kind);
        }
    }

    /// Starts faults that wait for an event before they strike, and are counted then.
    fn await_moment(&self, fault: &Fault) {
        match fault.kind {
            Kind::LeaderStalls => self.stall_leader(fault),
            Kind::VoterForgets => self.forget_vote(),
            Kind::OlderCopy => self.copy_disk(fault),
            kind => self.strike_at_move(kind),
        }
    }

    fn count(&self, kind: Kind) {
        *self.state().struck.entry(kind).or_default() += 1;
    }

    fn with_process(
        &self,
        number: u64,
        for_ms: u64,
        begin: impl FnOnce(&World, Pid),
        end: impl FnOnce(&World, Pid) + Send + 'static,
    ) -> bool {
        let Some(pid) = self.world.machines()[&number].process.as_ref().map(|p| p.pid) else { return false };
        begin(&self.world, pid);
        let world = self.world.clone();
        // Runs even after all faults have ended, so that no process stays paused.
        self.world.executor.call_at(self.world.executor.now() + for_ms * 1_000_000, move || end(&world, pid));
        true
    }

    fn pause(&self, number: u64, for_ms: u64) -> bool {
        let pausing = |on: bool| move |world: &World, pid| world.executor.pause(pid, on);
        self.with_process(number, for_ms, pausing(true), pausing(false))
    }

    /// Pauses a node while its monotonic clock stands still: a virtual machine is suspended. Its wall clock runs on, and
    /// is not set back. Otherwise nothing would show the node that its leases are over.
    fn suspend(&self, number: u64, for_ms: u64) -> bool {
        let now = self.world.executor.now();
        {
            let mut state = self.state();
            if state.only_monotonic.get(&number) > Some(&now) {
                return false;
            }
            state.only_wall.insert(number, now + for_ms * 1_000_000 + LEASES_OVER);
        }
        let suspending = |on: bool| {
            move |world: &World, pid| {
                world.executor.drift(pid, if on { -1_000_000 } else { 0 });
                world.executor.pause(pid, on);
            }
        };
        self.with_process(number, for_ms, suspending(true), suspending(false))
    }

    fn slow_down(&self, number: u64, by_us: u64, for_ms: u64) -> bool {
        let by = Duration::from_micros(by_us);
        self.with_process(
            number,
            for_ms,
            move |world, pid| world.executor.slow_down(pid, Some(by)),
            |world, pid| world.executor.slow_down(pid, None),
        )
    }

    /// Makes the node's monotonic clock fast or slow by `ppm`.
    fn drift(&self, number: u64, ppm: i64, for_ms: u64) -> bool {
        let drifting = |ppm: i64| move |world: &World, pid| world.executor.drift(pid, ppm);
        self.with_process(number, for_ms, drifting(ppm), drifting(0))
    }

    /// Restarts a node of the unlucky zone with a wrong wall clock.
    fn restart_mistimed(&self, fault: &Fault) -> bool {
        let number = self.jump(either_way(fault));
        number.is_some_and(|it| self.take_down(&[it], Effect::Killed, Left::Everything, fault.for_ms))
    }

    /// Moves the wall clock of a node in the unlucky zone. Returns the node.
    fn jump(&self, by_ms: i64) -> Option<u64> {
        let number = self.any_node(|n| self.zone_of(n) == self.plan.unlucky_zone)?;
        self.jump_of(number, by_ms);
        Some(number)
    }

    /// Moves the wall clocks of all zones but the unlucky one, as a wrong time server does.
    /// Then one node restarts, for another reason.
    fn jump_zones(&self, by_ms: i64) -> bool {
        for number in self.alive().into_iter().filter(|number| self.zone_of(*number) != self.plan.unlucky_zone) {
            self.jump_of(number, by_ms);
        }
        self.after(JUMP_SEEN_MS, |d| {
            if let Some(number) = d.any_node(|_| true) {
                d.take_down(&[number], Effect::Killed, Left::Everything, 1_000);
            }
        });
        true
    }

    fn jump_of(&self, number: u64, by_ms: i64) {
        if by_ms < 0 {
            let (now, mut state) = (self.world.executor.now(), self.state());
            if state.only_wall.get(&number) > Some(&now) {
                return;
            }
            state.only_monotonic.insert(number, now + LEASES_OVER);
        }
        self.world.machines()[&number].wall.jump(by_ms);
        self.tell(format!("the wall clock of node {number} jumps by {by_ms} ms"));
    }
}

/// After this time, the nodes go by the new time if two zones' clocks have jumped: they compare them every ten seconds.
const JUMP_SEEN_MS: u64 = 15_000;

/// What the plan schedules at one moment.
enum Due {
    Strike(Fault),
    Arm(usize),
}

/// How far a wall clock jumps, in milliseconds.
fn jump_of(fault: &Fault) -> i64 {
    let ms = fault.amount as i64;
    if fault.kind == Kind::WallBack { -ms } else { ms }
}

/// The fault's amount, positive or negative.
fn either_way(fault: &Fault) -> i64 {
    if fault.other.is_multiple_of(2) { fault.amount as i64 } else { -(fault.amount as i64) }
}
