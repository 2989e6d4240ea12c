//! The clients of a run: what they put, read and administer. They record everything as they see it.
//!
//! ```text
//!  WorkloadSpec::draw(seed) ─▶ run ─▶ (faults stop: Note::Healed) ─▶ liveness ─▶ final_read, open_at ─▶ checkers
//! ```
//! Invariant: everything waits through `braid_env`, and every call has a deadline. So each function here ends soon
//! after its time is up, whatever the cluster does. Every random choice comes from the client's own seed.
//!
//! To add a client, extend `WorkloadSpec`, add a file with `work(actor, spec)`, start it here, and adapt `plan.rs`. Call
//! through `node_client.rs`. A new call needs `Call` and `Returned` in `history.rs`, `history/digest.rs` and `history/story.rs`.
//!
//! Deliberately absent: faults, and judging the results.

mod admin;
mod backups;
mod bookkeeper;
mod committer;
mod consumer;
mod contender;
mod crowd;
mod dice;
mod editor;
mod final_read;
mod importer;
mod keeper;
mod knowledge;
mod lessee;
mod liveness;
mod lost_object;
mod member;
mod migrator;
mod moments;
mod mover;
pub mod node_client;
mod outage;
mod poller;
mod producer;
mod records;
mod round_trips;
mod seeks;
mod spec;
mod subscriber;
mod transformer;
mod trials;
mod two_groups;
mod upgrade;
mod upkeep;
mod write_modes;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use braid_client::ClientOptions;
use braid_env::seam::Seams;
use braid_env::task;
use braid_env::time::{self, Instant};

pub use backups::back_up;
pub use dice::Dice;
pub use editor::ERROR_STREAM;
pub use final_read::final_read;
pub use liveness::{Answering, liveness};
pub use lost_object::{Found, Loss, read_across_gaps, read_all, read_despite_loss};
pub use moments::open_at;
pub use outage::may_stop;
pub use round_trips::round_trips;
pub use seeks::{Sample, sample, seek};
pub use spec::*;
pub use trials::{TRIAL_KEYS, fill_with_consumer_groups, move_unless_refused};
pub use upgrade::{Restart, UpgradePace, upgrade};
pub use upkeep::{Chore, do_chore};

use crate::history::{Admin, ClientId, Reason, Recorder};
use crate::world::zone_name;
use knowledge::Knowledge;
use node_client::NodeClient;

/// Ids of clients that are not in the spec begin here.
const OWN: u32 = 9_000;
pub(crate) const SETUP: ClientId = ClientId(OWN);
pub(crate) const LIVENESS: ClientId = ClientId(OWN + 1);
pub(crate) const FINAL_READER: ClientId = ClientId(OWN + 2);
/// Whoever transforms a record, its result is from this one.
const MAKER: ClientId = ClientId(OWN + 3);
const ROUND_TRIPS: ClientId = ClientId(OWN + 4);

/// The delay before an operation that must succeed in the end is tried again.
const RETRY: Duration = Duration::from_millis(200);

/// What all clients of a run share.
struct Scene {
    recorder: Recorder,
    endpoints: Vec<String>,
    streams: Vec<Arc<str>>,
    started: Instant,
    /// For each stream: when the first client may write to it.
    quiet_until: Vec<Instant>,
    until: Instant,
    known: Knowledge,
    made: transformer::Made,
}

type Shared = Arc<Scene>;

/// One client's own state.
struct Actor {
    scene: Shared,
    spec: ClientSpec,
    dice: Dice,
    calls: NodeClient,
}

/// Creates the streams, and lets every client of `spec` work until `until`. Returns when their last call has ended, at
/// most one deadline after `until`. `elsewhere`: the machines of the consumer groups' members.
pub async fn run(
    spec: &WorkloadSpec,
    recorder: &Recorder,
    endpoints: Vec<String>,
    until: Instant,
    elsewhere: &[Seams],
) {
    assert!(!endpoints.is_empty(), "there is a node to ask");
    let scene = Arc::new(Scene {
        recorder: recorder.clone(),
        endpoints,
        streams: spec.streams.iter().map(|it| recorder.intern(&it.name)).collect(),
        started: Instant::now(),
        quiet_until: spec.streams.iter().map(|it| Instant::now() + Duration::from_millis(it.quiet_ms)).collect(),
        until,
        known: Knowledge::default(),
        made: transformer::Made::default(),
    });
    setup(&scene, &spec.streams).await;
    let mut tasks = Vec::new();
    if scene.streams.is_empty() {
        return;
    }
    for it in &spec.writers {
        for lane in 0..it.lanes.max(1) {
            tasks.push(task::spawn(writer::lane(Actor::new(&scene, &it.client, lane), it.clone(), lane)));
        }
    }
    for it in &spec.producers {
        tasks.push(task::spawn(producer::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    for it in &spec.importers {
        tasks.push(task::spawn(importer::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    for (it, machine) in spec.members.iter().zip(elsewhere) {
        let _there = machine.enter();
        let actor = Actor::new(&scene, &it.client, 0);
        tasks.push(match it.role {
            MemberRole::Committer => task::spawn(committer::work(actor, it.clone())),
            MemberRole::Transformer => task::spawn(transformer::work(actor, it.clone())),
            MemberRole::Consumer => task::spawn(member::work(actor, it.clone())),
        });
    }
    for it in &spec.pollers {
        tasks.push(task::spawn(poller::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    for it in &spec.subscribers {
        tasks.push(task::spawn(subscriber::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    for it in &spec.consumers {
        tasks.push(task::spawn(consumer::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    for it in &spec.admins {
        let doomed = spec.streams.iter().filter(|stream| stream.doomed).cloned().collect();
        tasks.push(task::spawn(admin::work(Actor::new(&scene, &it.client, 0), it.clone(), doomed)));
    }
    for it in &spec.lessees {
        tasks.push(task::spawn(lessee::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    for it in &spec.keepers {
        tasks.push(task::spawn(keeper::work(Actor::new(&scene, &it.client, 0), it.clone())));
    }
    tasks.extend(spawn_elastic(&scene, spec).chain(spawn_keyed(&scene, spec)));
    for task in tasks {
        if let Err(died) = task.await {
            assert!(!died.is_panic(), "a client's task panicked: {died}");
        }
    }
}

fn spawn_elastic(scene: &Shared, spec: &WorkloadSpec) -> impl Iterator<Item = task::JoinHandle<()>> {
    let movers = spec.movers.iter().map(|own| mover::work(Actor::new(scene, &own.client, 0), own.clone()));
    let contenders = spec.contenders.iter().map(|own| contender::work(Actor::new(scene, &own.client, 0), own.clone()));
    let editors = spec.editors.iter().map(|own| editor::work(Actor::new(scene, &own.client, 0), own.clone()));
    let crowds = spec.crowds.iter().map(|own| crowd::work(Actor::new(scene, &own.client, 0), own.clone()));
    movers
        .map(task::spawn)
        .chain(contenders.map(task::spawn))
        .chain(editors.map(task::spawn))
        .chain(crowds.map(task::spawn))
}

fn spawn_keyed(scene: &Shared, spec: &WorkloadSpec) -> impl Iterator<Item = task::JoinHandle<()>> {
    let migrators = spec.migrators.iter().map(|own| migrator::work(Actor::new(scene, &own.client, 0), own.clone()));
    let keepers = spec.bookkeepers.iter().map(|own| bookkeeper::work(Actor::new(scene, &own.client, 0), own.clone()));
    migrators.map(task::spawn).chain(keepers.map(task::spawn))
}

/// Creates every stream and waits until it exists, if there is enough time.
async fn setup(scene: &Shared, streams: &[StreamSpec]) {
    let calls = NodeClient::new(&scene.recorder, SETUP, &scene.endpoints, Duration::from_secs(5));
    for (nth, it) in streams.iter().enumerate() {
        create(&calls, nth, it, scene.until).await;
    }
}

/// Asks to create a stream until it is ACTIVE, or until `until`.
async fn create(calls: &NodeClient, mut node: usize, it: &StreamSpec, until: Instant) -> bool {
    let stream = calls.recorder.intern(&it.name);
    let (shards, retention_ms) = (it.shards, it.retention_ms);
    let mut asked = false;
    while Instant::now() < until {
        if !asked {
            let call = Admin::Create { stream: stream.clone(), shards, retention_ms };
            asked = match calls.admin(node, call).await {
                Ok(_) => true,
                Err(failed) => failed.refused && failed.reason == Reason::StreamExists,
            };
        }
        if asked && is_active(calls, node, &stream).await {
            return true;
        }
        node += 1;
        time::sleep(RETRY).await;
    }
    false
}

async fn is_active(calls: &NodeClient, node: usize, stream: &Arc<str>) -> bool {
    use crate::history::{AdminDone, Status};
    let described = calls.admin(node, Admin::Describe { stream: stream.clone() }).await;
    matches!(described, Ok(AdminDone::Stream(it)) if it.status == Status::Active)
}

impl Actor {
    fn new(scene: &Shared, spec: &ClientSpec, lane: u32) -> Actor {
        let deadline = Duration::from_millis(spec.deadline_ms);
        Actor {
            calls: NodeClient::new(&scene.recorder, ClientId(spec.id), &scene.endpoints, deadline),
            dice: Dice::of(spec.seed ^ u64::from(lane) << 32),
            scene: scene.clone(),
            spec: spec.clone(),
        }
    }

    /// The library's options for a reader. Three of four name a zone.
    fn reader_options(&self) -> ClientOptions {
        let mut options = producer::options(self.spec.deadline_ms);
        let zone = (self.spec.seed % 4) as usize;
        options.zone = (zone < 3).then(|| zone_name(zone));
        options
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.scene.until
    }

    /// The node to ask next.
    fn node(&mut self) -> usize {
        match self.spec.nodes {
            NodeChoice::Fixed(node) => node as usize % self.calls.nodes(),
            NodeChoice::Random => self.dice.below(self.calls.nodes()),
        }
    }

    /// Creates a stream that only this client and its like know. `None`: there was no time for it.
    async fn create(&mut self, name: String, shards: u32) -> Option<Arc<str>> {
        let stream = self.scene.recorder.intern(&name);
        let it = StreamSpec { name, shards, retention_ms: 0, doomed: false, quiet_ms: 0 };
        let node = self.node();
        create(&self.calls, node, &it, self.scene.until).await.then_some(stream)
    }

    /// The client's own stream.
    fn stream(&self) -> Arc<str> {
        let streams = &self.scene.streams;
        streams[self.spec.stream as usize % streams.len()].clone()
    }

    /// Waits until the client may write to its own stream.
    async fn wait_for_quiet(&self) {
        let quiet = &self.scene.quiet_until;
        time::sleep_until(quiet[self.spec.stream as usize % quiet.len()].min(self.scene.until)).await;
    }

    /// Sleeps for about `mean_us`, but not beyond the end.
    async fn rest_us(&mut self, mean_us: u64) {
        let wait = Duration::from_micros(self.dice.about(mean_us));
        time::sleep_until((Instant::now() + wait).min(self.scene.until)).await;
    }

    async fn rest(&mut self, mean: Duration) {
        self.rest_us(u64::try_from(mean.as_micros()).unwrap_or(u64::MAX / 2)).await;
    }

    /// Sometimes sleeps for long.
    async fn maybe_pause(&mut self) {
        if self.dice.percent(self.spec.pause_percent) {
            self.rest_us(self.spec.pause_ms * 1_000).await;
        }
    }

    /// The names of a stream's shards, according to this client's next node.
    async fn shards(&mut self, stream: &Arc<str>) -> Vec<Arc<str>> {
        use crate::history::AdminDone;
        let node = self.node();
        match self.calls.admin(node, Admin::ListShards { stream: stream.clone() }).await {
            Ok(AdminDone::Shards(listing)) => listing.shards.into_iter().map(|it| it.name).collect(),
            _ => Vec::new(),
        }
    }
}
