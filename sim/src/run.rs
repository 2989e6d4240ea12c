//! One run: carries out a plan, from the first start of a node to the verdict.
//!
//! ```text
//!   nodes start ─▶ clients work, faults strike ─▶ healed ─▶ liveness ─▶ final read ─▶ checkers
//! ```
//!
//! Invariant: a run depends only on its options. It has its own thread, because libraries keep random numbers and
//! counters for each thread.

mod aftermath;
mod deliveries;
mod mirrors;
mod objects;
mod teardown;
mod tenancy;
mod verdict;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use braid_client::{Client, ClientOptions};
use braid_env::seam::Seams;
use braid_env::task;
use braid_env::time::Instant;
use braid_probe::{Bug, Mark};
use braid_stream::limits::RETENTION_MS_DEFAULT;
use tracing::Level;
use tracing_subscriber::layer::SubscriberExt;

use crate::checkers::availability::{self, RoundTrips};
use crate::checkers::verdict::Look;
use crate::checkers::{self, Bounds, Violation};
use crate::director::Director;
use crate::director::bucket::trouble_bucket;
use crate::executor::{Executor, Nanos, Pid, Stuck};
use crate::fault::Kind;
use crate::history::{Event, History, Note, Outcome, Recorder, Returned, What};
use crate::inspect;
use crate::leaks;
use crate::marks::{self, Ear, Heard};
use crate::network::{HostId, Network, NetworkCounters};
use crate::plan::{Drops, Ending, Plan, Profile};
use crate::rng::Rng;
use crate::story::{Line, Listener, Story, Teller};
use crate::workload::{self, UpgradePace};
use crate::world::{EPOCH_MS, World};

/// Once faults are over, everything must serve again within this simulated time.
/// A node may wait 30 s before it reopens a failed replica, and an election may follow.
pub const LIVENESS: Duration = Duration::from_secs(40);

/// The stack size of a run's thread. openraft's futures are deep.
const STACK: usize = 64 << 20;

/// How much CPU time one poll, or the checkers, may take. Real time would fail a long check on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// How much real time they may take: a deadlock uses no CPU time.
const DEADLOCK: Duration = Duration::from_secs(1_200);

/// What to run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub seed: u64,
    pub profile: Profile,
    /// Print the story as it happens, including log lines down to this level.
    pub trace: Option<Level>,
    /// What to leave out of the plan.
    pub drops: Drops,
    /// The name of a bug to plant.
    pub bug: Option<String>,
    /// A stored plan to carry out instead of the seed's own, and the bug that it is named after.
    pub scenario: Option<(Bug, Plan)>,
}

impl Options {
    /// The whole plan, before anything is left out.
    pub fn plan(&self) -> Plan {
        match &self.scenario {
            Some((_, plan)) => Plan { seed: self.seed, ..plan.clone() },
            None => Plan::draw(self.seed, self.profile),
        }
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    pub options: Options,
    pub plan: Plan,
    pub violations: Vec<Violation>,
    /// The hash of every poll, packet and disk operation, and the number of polls.
    pub fingerprint: (u64, u64),
    /// The length of the run, in simulated time.
    pub took: Nanos,
    /// How often each fault struck.
    pub faults: BTreeMap<String, u64>,
    pub network: NetworkCounters,
    /// How often each mark was passed.
    pub marks: BTreeMap<Mark, u64>,
    /// How often the code reached the place of the planted bug.
    pub planted: u64,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Whether a client has used up the devices' budget of tables.
    pub has_filled_devices: bool,
    /// The number of events in the clients' history.
    pub events: usize,
    /// How often code asked the operating system for randomness, and for the time.
    pub leaks: (u64, u64),
    pub last_lines: Vec<Line>,
}

/// Carries out a run in its own thread.
#[allow(clippy::disallowed_methods)] // outside all simulations
pub fn run(options: Options) -> Report {
    let asked = options.clone();
    let thread = std::thread::Builder::new().name("simulation".into()).stack_size(STACK);
    let executor = Executor::new(Rng::of(options.seed, "executor").u64());
    let watched = executor.clone();
    let running = thread.spawn(move || run_here(options, executor)).expect("a thread can be started");
    let (mut waited, mut seen, mut still) = (Duration::ZERO, 0, Duration::ZERO);
    let mut cpu_at_seen = Duration::ZERO;
    while !running.is_finished() {
        let cpu = cpu_time(&running).unwrap_or(cpu_at_seen);
        if cpu - cpu_at_seen > PATIENCE || still > DEADLOCK {
            // The thread can't be stopped. It runs until the program ends.
            return Report::without_end(asked);
        }
        let (_, polls) = watched.fingerprint();
        if polls != seen {
            (seen, still, cpu_at_seen) = (polls, Duration::ZERO, cpu);
        }
        let pause =
            if waited < Duration::from_millis(50) { Duration::from_micros(500) } else { Duration::from_millis(5) };
        std::thread::sleep(pause);
        waited += pause;
        still += pause;
    }
    running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The CPU time that a thread has used; `None` once it has ended.
fn cpu_time<T>(thread: &std::thread::JoinHandle<T>) -> Option<Duration> {
    use std::os::unix::thread::JoinHandleExt;
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the thread is not joined while its handle is borrowed, and both calls write only to the two locals.
    let is_read = unsafe {
        libc::pthread_getcpuclockid(thread.as_pthread_t(), &mut clock) == 0
            && libc::clock_gettime(clock, &mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

impl Report {
    /// The report of a run in which a poll never returned.
    fn without_end(options: Options) -> Report {
        let what = format!(
            "a task was not done with one step within {} s of CPU time: it loops or is blocked",
            PATIENCE.as_secs()
        );
        Report {
            plan: options.plan(),
            options,
            violations: vec![Violation::new("liveness", what)],
            fingerprint: (0, 0),
            took: 0,
            faults: BTreeMap::new(),
            network: NetworkCounters::default(),
            marks: BTreeMap::new(),
            planted: 0,
            acknowledged: 0,
            has_filled_devices: false,
            events: 0,
            leaks: (0, 0),
            last_lines: Vec::new(),
        }
    }
}

fn run_here(options: Options, executor: Executor) -> Report {
    let plan = Arc::new(options.plan().without(&options.drops));
    leaks::begin(options.seed);
    let story = Story::new(options.trace.is_some());
    let listener = Listener { story: story.clone(), level: options.trace.unwrap_or(Level::INFO) };
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry().with(listener));

    let run = Run::prepare(plan, executor.clone(), story);
    // Also what is done between two polls sees simulated time, not that of the first run in this process.
    let seams = run.world.seams_of_the_simulator();
    let _simulated = seams.enter();
    #[allow(clippy::let_unit_value)] // a guard with the feature `probe`, `()` without
    let _listening = marks::listen(run.ear(&options));
    run.director.prepare();
    let limit = Duration::from_millis(run.plan.duration_ms) + Duration::from_secs(900);
    let ended = executor.block_on(seams.clone(), limit, run.clone().play());

    let events = run.recorder.len();
    let mut violations = run.violations_inside(ended.err());
    let history = run.recorder.take();
    violations.extend(run.violations_to_clients(&history));
    let report = Report {
        options,
        violations,
        fingerprint: fingerprint(&executor, &run.world),
        took: executor.now(),
        faults: run.director.counts(),
        network: run.world.network.counters(),
        marks: run.heard.passed(),
        planted: run.heard.planted(),
        acknowledged: run.acknowledged.load(Ordering::Relaxed),
        has_filled_devices: history.notes().any(|(_, note)| matches!(note, Note::DevicesFull { .. })),
        events,
        leaks: leaks::counts(),
        last_lines: run.story.last(60),
        plan: (*run.plan).clone(),
    };
    executor.clear();
    run.world.clear();
    report
}

/// How wrong the clocks of nodes may be that ask each other for the time. Half of the time that an answer may take, and
/// twice that if the answering node had set its own clock in this way (seed 5000930: two slow links, one restart after
/// the other).
const CLOCKS_MS: u64 = 2_000;

/// The same in a small world without faults. With the wider margin, no trim of its short retentions could count as early.
const UNDISTURBED_CLOCKS_MS: u64 = 200;

/// If the clocks of two zones jump forward, nodes delete data by a time that is ahead by at most an hour.
const DELETES_AHEAD_MS: u64 = 3_600_000;

/// The tolerances for the checkers.
fn bounds(plan: &Plan) -> Bounds {
    let jumps =
        plan.faults.iter().filter(|s| matches!(s.fault.kind, Kind::WallBack | Kind::WrongStart | Kind::LeaderMistimed));
    // A machine that was suspended is as late as it was away, until it notices.
    let suspended = plan.faults.iter().filter(|s| s.fault.kind == Kind::Suspend);
    let back_ms = jumps.map(|s| s.fault.amount).sum::<u64>() + suspended.map(|s| s.fault.for_ms).sum::<u64>();
    let drift = plan.faults.iter().filter(|s| s.fault.kind == Kind::Drift).map(|s| s.fault.amount).max().unwrap_or(0);
    // A clock that drifts during the whole run is wrong by this much, and so is group time.
    let drifted_ms = (plan.duration_ms + 200_000) * drift / 1_000_000 + 10;
    let zones = plan.faults.iter().filter(|s| s.fault.kind == Kind::ZonesAhead);
    let zones_ms: u64 = zones.map(|s| s.fault.amount).sum();
    let is_undisturbed =
        plan.is_small() && plan.faults.is_empty() && plan.triggers.is_empty() && !plan.topology.upgraded;
    let deletion_clocks_ms = if is_undisturbed { UNDISTURBED_CLOCKS_MS } else { CLOCKS_MS };
    Bounds {
        epoch_ms: EPOCH_MS,
        // If only one zone's wall clocks are wrong, the other zones outvote them. But if two zones can't ask the third,
        // the earlier clock counts.
        ahead_ms: drifted_ms + CLOCKS_MS + zones_ms,
        deletes_ahead_ms: drifted_ms + deletion_clocks_ms + if zones_ms > 0 { DELETES_AHEAD_MS } else { 0 },
        behind_ms: back_ms + drifted_ms + CLOCKS_MS,
        drift_ppm: drift,
        retention_ms: RETENTION_MS_DEFAULT,
        liveness: LIVENESS,
        throttled: true,
        elections: None,
        tiered: plan.topology.tiered,
        damaged: plan.faults.iter().any(|s| s.fault.kind.damages()),
    }
}

/// Counts acknowledged records, and tells the director about them, because faults may wait for an acknowledgement.
fn count_acknowledged(recorder: &Recorder, director: &Director) -> Arc<AtomicU64> {
    let acknowledged = Arc::new(AtomicU64::new(0));
    let (director, counter) = (director.clone(), acknowledged.clone());
    recorder.watch(move |event| {
        let count = acknowledgements(event);
        if count > 0 {
            counter.fetch_add(count, Ordering::Relaxed);
            director.on_acknowledged();
        }
    });
    acknowledged
}

/// The number of records that this event acknowledges.
fn acknowledgements(event: &Event) -> u64 {
    match &event.what {
        What::Returned { with: Returned::Put(outcomes), .. } => {
            outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Acked { .. })).count() as u64
        }
        _ => 0,
    }
}

fn fingerprint(executor: &Executor, world: &World) -> (u64, u64) {
    for machine in world.machines().values() {
        executor.trace(machine.disk.digest());
    }
    executor.fingerprint()
}

fn stuck_text(stuck: &Stuck, story: &Story) -> String {
    match stuck {
        Stuck::Deadlock => "nothing runs and no timer is set".into(),
        Stuck::Livelock { process } => {
            format!("the tasks of {} wake one another for ever and time stands still", story.teller(*process))
        }
        Stuck::TimeUp => "the run did not come to its end in time".into(),
    }
}

/// The machine on which clients run.
#[derive(Clone)]
struct Clients {
    seams: Seams,
    pid: Pid,
    host: HostId,
}

impl Clients {
    /// `name` and `number` tell it from other machines of clients.
    fn new(world: &World, director: &Director, story: &Story, name: &str, number: u8, seed: u64) -> Clients {
        let host = world.network.add_host(std::net::Ipv4Addr::new(10, 0, 9, number).into());
        let pid = world.executor.new_process(Duration::from_secs(1));
        story.name(pid, Teller::Clients);
        director.add_client(host);
        let seams = Seams::real()
            .with_host(world.network.interface(host, pid))
            .with_seed(Rng::of(seed, name).u64())
            .with_wall_clock(&world.wall_clock());
        Clients { seams, pid, host }
    }

    /// Starts a task on the clients' machine.
    fn spawn<F>(&self, future: impl FnOnce() -> F) -> task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let _here = self.seams.enter();
        task::spawn(future())
    }
}

/// Everything that a run needs, and what it leaves for the checkers. Clones share it.
#[derive(Clone)]
struct Run {
    plan: Arc<Plan>,
    story: Story,
    world: World,
    director: Director,
    recorder: Recorder,
    clients: Clients,
    /// What marks reported.
    heard: Heard,
    /// The number of acknowledged records.
    acknowledged: Arc<AtomicU64>,
    /// Violations found during the run.
    found: Arc<Mutex<Vec<Violation>>>,
    /// The cluster's verdicts on itself while faults struck.
    looks: Arc<Mutex<Vec<Look>>>,
}

impl Run {
    fn prepare(plan: Arc<Plan>, executor: Executor, story: Story) -> Run {
        let network = Network::new(executor.clone(), plan.seed);
        let world = World::new(executor.clone(), network, plan.seed, plan.topology.clone());
        let director = Director::new(world.clone(), story.clone(), plan.clone());
        let recorder = Recorder::new(move || executor.now());
        let clients = Clients::new(&world, &director, &story, "clients", 1, plan.seed);
        let (heard, found) = (Heard::default(), Arc::default());
        let acknowledged = count_acknowledged(&recorder, &director);
        Run { plan, story, world, director, recorder, clients, heard, acknowledged, found, looks: Arc::default() }
    }

    fn ear(&self, options: &Options) -> Ear {
        let named = |name| Bug::named(name).unwrap_or_else(|| panic!("no bug is called {name}"));
        Ear {
            heard: self.heard.clone(),
            director: self.director.clone(),
            story: self.story.clone(),
            bug: options.bug.as_deref().map(named),
            limits: self.plan.workload.limits,
            tell: options.trace.is_some(),
        }
    }

    async fn play(self) {
        let (director, duration) = (&self.director, Duration::from_millis(self.plan.duration_ms));
        director.start_all();
        task::spawn(director.clone().watch());
        self.clients.spawn(|| director.clone().replace(connect));
        if let Some(plan) = &self.plan.delivery {
            return self.deliver(plan.clone(), duration).await;
        }
        if let Some(plan) = &self.plan.mirror {
            return self.mirror(plan.clone(), duration).await;
        }
        let working = self.start_workload(duration);
        if self.plan.topology.upgraded && !self.plan.topology.stays_older {
            self.start_upgrade(duration);
        }
        if self.plan.topology.tiered {
            task::spawn(trouble_bucket(self.world.bucket.clone(), self.plan.seed, duration));
        }
        let backups = self.start_backups(duration);
        let round_trips = self.start_round_trips(duration);
        self.watch_verdict(duration);
        director.clone().run().await;
        director.heal(match self.plan.ending {
            Ending::Healed => None,
            Ending::WithoutZone(zone) => Some(zone),
        });
        self.stop_for_good().await;
        self.recorder.note(Note::Healed);
        self.probe_liveness().await;
        let _ = working.await;
        if let Some(backups) = backups {
            let ended = backups.await;
            assert!(ended.is_ok_and(|()| true), "the task that makes backups ended");
        }
        if let Some(round_trips) = round_trips {
            let made = round_trips.await.expect("the task that makes round trips does not panic");
            self.found().extend(director.outages().iter().filter_map(|outage| availability::check(outage, &made)));
        }
        self.read_everything().await;
        self.inspect().await;
    }

    fn start_workload(&self, duration: Duration) -> task::JoinHandle<()> {
        let (spec, recorder, endpoints) = (self.plan.workload.clone(), self.recorder.clone(), self.world.endpoints());
        let machine = |nth: usize| {
            let (name, number) = (format!("member {nth}"), 10 + nth as u8);
            Clients::new(&self.world, &self.director, &self.story, &name, number, self.plan.seed)
        };
        let machines: Vec<Clients> = (0..spec.members.len()).map(machine).collect();
        let members = machines.iter().map(|it| (it.pid, it.host)).collect();
        task::spawn(self.director.clone().trouble_members(members));
        self.clients.spawn(|| async move {
            let until = Instant::now() + duration;
            let elsewhere: Vec<Seams> = machines.into_iter().map(|it| it.seams).collect();
            workload::run(&spec, &recorder, endpoints, until, &elsewhere).await;
        })
    }

    /// In a run with a gray failure, a client shows all the time which node serves which shard.
    fn start_round_trips(&self, duration: Duration) -> Option<task::JoinHandle<RoundTrips>> {
        self.plan.faults.iter().find(|scheduled| scheduled.fault.kind == Kind::Gray)?;
        let (recorder, endpoints, shards) = (self.recorder.clone(), self.world.endpoints(), self.plan.topology.groups);
        Some(self.clients.spawn(|| async move {
            workload::round_trips(&recorder, endpoints, shards, Instant::now() + duration).await
        }))
    }

    /// An operator upgrades the nodes while clients work and faults strike.
    fn start_upgrade(&self, duration: Duration) {
        let (recorder, director) = (self.recorder.clone(), self.director.clone());
        let (nodes, endpoints) = (self.world.nodes(), self.world.endpoints());
        let seed = Rng::of(self.plan.seed, "operator").u64();
        let older = self.plan.topology.older_version();
        let pace = if self.plan.is_small() { UpgradePace::QUICK } else { UpgradePace::SLOW };
        self.clients.spawn(|| async move {
            let until = Instant::now() + duration;
            let restart = |it: workload::Restart| director.restart_as(nodes[it.node], it.version, it.for_ms);
            workload::upgrade(&recorder, endpoints, seed, older, pace, restart, until).await;
        });
    }

    /// In one run of five, an operator makes backups while clients work and faults strike.
    fn start_backups(&self, duration: Duration) -> Option<task::JoinHandle<()>> {
        let mut rng = Rng::of(self.plan.seed, "backups");
        // The corpus's plans rely on two numbers being drawn before the choice below.
        let seed = rng.u64() ^ rng.u64();
        if self.plan.workload.streams.is_empty() || self.plan.is_small() || !rng.chance(200) {
            return None;
        }
        let (recorder, endpoints, executor) =
            (self.recorder.clone(), self.world.endpoints(), self.world.executor.clone());
        let operator = Clients::new(&self.world, &self.director, &self.story, "backups' operator", 2, self.plan.seed);
        if rng.chance(500) {
            // Far away, so that much happens between two calls.
            self.director.slow_client(operator.host, rng.within(20..=300));
        }
        Some(operator.spawn(|| async move {
            let until = Instant::now() + duration;
            workload::back_up(&recorder, endpoints, seed, || executor.now(), until).await;
        }))
    }

    /// Returns the addresses of the nodes that must answer at the time of the call.
    fn answering(&self) -> workload::Answering {
        let (world, director) = (self.world.clone(), self.director.clone());
        Arc::new(move || world.endpoints_of(&director.answering()))
    }

    /// Runs `work` on the clients' machine. `None` if it panics, which the run reports.
    async fn as_client<Work>(&self, work: impl FnOnce(Recorder, workload::Answering) -> Work) -> Option<Work::Output>
    where
        Work: Future + Send + 'static,
        Work::Output: Send + 'static,
    {
        self.clients.spawn(|| work(self.recorder.clone(), self.answering())).await.ok()
    }

    /// Stops the nodes that the plan names, as soon as the cluster says that this is safe.
    async fn stop_for_good(&self) {
        let Some(stop) = self.plan.stops else { return };
        let nodes = self.director.nodes_to_stop(stop);
        // An undiscovered damaged copy and a stopped one would be two of three.
        if self.director.are_others_damaged(&nodes) {
            return;
        }
        let (recorder, answering, asked) = (self.recorder.clone(), self.answering(), nodes.clone());
        let asking = self.clients.spawn(|| async move { workload::may_stop(&recorder, &answering, asked).await });
        match asking.await {
            Ok(Ok(())) => self.director.stop_for_good(&nodes),
            Ok(Err(why)) => self.found().push(why),
            Err(died) => assert!(!died.is_panic(), "asking panicked: {died}"),
        }
    }

    async fn probe_liveness(&self) {
        // The sessions of consumer groups take too long to expire for a small world.
        let probes_groups = !self.plan.is_small();
        let probe = |recorder, answering| async move {
            workload::liveness(&recorder, &answering, LIVENESS, probes_groups).await
        };
        self.as_client(probe).await;
    }

    /// Reads every shard from its beginning to its end, and asks which shards were open at past moments.
    async fn read_everything(&self) {
        // Twice as long as it takes to read, at the read limit, everything that a shard may accept in that time.
        let bound = Duration::from_secs(120) + Duration::from_millis(self.plan.duration_ms * 3 / 2);
        let closed = inspect::closed(&self.world, &self.director.alive());
        let read = |recorder, answering| async move {
            workload::final_read(&recorder, &answering, bound).await;
            workload::open_at(&recorder, &answering, closed).await;
        };
        self.as_client(read).await;
    }

    async fn inspect(&self) {
        let (world, director) = (&self.world, &self.director);
        let heals = self.plan.topology.replace_after_ms.is_some();
        let mut wrong = inspect::operations(world, &director.alive(), heals).await;
        wrong.extend(inspect::members(world, &director.alive()).await);
        wrong.extend(inspect::settings(world, &director.alive()).await);
        wrong.extend(inspect::resources(world, &director.alive()).await);
        if self.plan.is_small() && wrong.is_empty() {
            wrong = self.clean_up().await.err().unwrap_or_default();
        }
        wrong.extend(inspect::logs(world, &director.alive()).await);
        if self.plan.workload.admins.iter().any(|it| it.encrypts) {
            self.recorder.note(Note::InClear { values: inspect::in_clear(world, &director.alive()).await });
        }
        if self.plan.faults.iter().any(|it| it.fault.kind.damages()) {
            wrong.extend(inspect::repairs(world, &director.alive()).await);
        }
        if self.plan.topology.tiered {
            wrong.extend(inspect::bucket(world, &director.alive()).await);
        }
        if !self.plan.is_small() {
            // This alone would take longer than the rest of a small world.
            wrong.extend(inspect::rest(world, &director.alive()).await);
        }
        if wrong.is_empty() {
            wrong.extend(self.await_good_verdict().await);
        }
        if self.plan.is_small() && wrong.is_empty() {
            wrong = self.tear_down().await.err().unwrap_or_default();
        }
        self.found().extend(wrong);
    }

    fn found(&self) -> MutexGuard<'_, Vec<Violation>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Violations found inside the cluster. `stuck`: why the run did not finish.
    fn violations_inside(&self, stuck: Option<Stuck>) -> Vec<Violation> {
        let mut violations = Vec::new();
        violations.extend(stuck.map(|stuck| Violation::new("liveness", stuck_text(&stuck, &self.story))));
        for (at, pid, why) in self.world.executor.panics() {
            let what = format!("{} panicked at {:.6} s: {why}", self.story.teller(pid), at as f64 / 1e9);
            violations.push(Violation::new("no panic", what));
        }
        violations.extend(self.director.wrong());
        violations.append(&mut self.found());
        violations.extend(self.heard.broken().into_iter().map(|what| Violation::new("always", what)));
        violations.extend(self.heard.differing());
        violations
    }

    /// Violations that the clients' history shows. Takes the history.
    fn violations_to_clients(&self, history: &History) -> Vec<Violation> {
        let elections = cfg!(feature = "probe").then(|| self.director.elections());
        let mut violations = checkers::check_all(history, &Bounds { elections, ..bounds(&self.plan) });
        violations.extend(checkers::verdict::check(&self.looks.lock().expect("no panic while locked"), history));
        violations
    }
}

async fn connect(endpoints: Vec<String>) -> Option<Client> {
    Client::connect(endpoints, ClientOptions::default()).await.ok()
}
