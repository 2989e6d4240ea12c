//! Delays and stalls of the state machines, so that background jobs meet every lag between committed and applied.
//!
//! A stall that ends at a random time rarely ends *during* a job, which is when the job's view of the state gets stale. So
//! many stalls end just as one of the node's jobs begins, and the disk then reads slowly, so that apply overtakes the job.
//!
//! Invariant: no delay lasts beyond the plan's time for faults.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use braid_stream::ids::GroupId;
use serde::{Deserialize, Serialize};

use super::Director;
use crate::executor::{Nanos, Pid};
use crate::fault::Fault;
use crate::plan::{DiskPace, Plan, latency};
use crate::rng::Rng;
use crate::story::Teller;

const MS: Nanos = 1_000_000;

/// Jobs that run more often meet the end of a stall by chance.
const RARE_JOB: Duration = Duration::from_secs(2);

/// A stall does not wait for a job that is due later than this.
const STALL_MAX: Nanos = 12_000 * MS;

/// How long reads are slow after a stall that ends with a job's start.
const SLOW_READS_MS: u64 = 300;

/// How long entries take to apply during a whole run. By default, they take no time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyPace {
    /// The share of the entries that take time.
    pub delayed_per_mille: u64,
    pub delay_us_max: u64,
    /// The share of the entries at which a data group's follower stalls until a job begins.
    pub stalled_per_mille: u64,
}

impl ApplyPace {
    /// Draws the pace for a plan that has its faults. A run that has to serve all the time gets no stalls.
    pub fn draw(plan: &Plan) -> ApplyPace {
        let mut rng = Rng::of(plan.seed, "apply pace");
        let may_stall = plan.faults.iter().any(|scheduled| !scheduled.fault.kind.is_alone());
        ApplyPace {
            delayed_per_mille: *rng.pick(&[0, 20, 200, 1_000]).expect("not empty"),
            delay_us_max: rng.skewed(20..=5_000),
            stalled_per_mille: if may_stall && rng.chance(300) { rng.skewed(2..=30) } else { 0 },
        }
    }
}

impl fmt::Display for ApplyPace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of 1,000 entries, {} take up to {} us", self.delayed_per_mille, self.delay_us_max)?;
        write!(f, ", and {} stall a follower", self.stalled_per_mille)
    }
}

/// The stalls under way, and the jobs that they can wait for.
pub(super) struct Stalls {
    rng: Rng,
    /// Until when a fault keeps each node from applying.
    until: BTreeMap<u64, Nanos>,
    /// For each node and period, when the jobs of that period begin next.
    jobs_due: BTreeMap<u64, BTreeMap<Duration, Nanos>>,
}

impl Stalls {
    pub fn new(seed: u64) -> Stalls {
        Stalls { rng: Rng::of(seed, "apply"), until: BTreeMap::new(), jobs_due: BTreeMap::new() }
    }

    /// Draws a moment just after one of the node's jobs has begun.
    fn draw_job_start(&mut self, node: u64, now: Nanos) -> Option<Nanos> {
        let due = self.jobs_due.get(&node)?.values().copied();
        let soon: Vec<Nanos> = due.filter(|due| (now..now + STALL_MAX).contains(due)).collect();
        Some(self.rng.pick(&soon)? + self.rng.skewed(1_000..=MS))
    }
}

impl Director {
    /// The running process will begin a background job after `pause`.
    pub fn on_job_scheduled(&self, pid: Pid, pause: Duration) {
        // A small world shortens the period of the jobs that delete data.
        let trims = Duration::from_millis(self.plan.topology.trim_every_ms);
        let is_awaited = if self.plan.is_small() { pause == trims } else { pause >= RARE_JOB };
        if is_awaited && let Teller::Node(node) = self.story.teller(pid) {
            let due = self.world.executor.now() + pause.as_nanos() as Nanos;
            self.state().stalls.jobs_due.entry(node).or_default().insert(pause, due);
        }
    }

    /// How long the running process waits before it applies the next entry of `group`.
    pub fn apply_delay(&self, pid: Pid, group: u32) -> Option<Duration> {
        let Teller::Node(node) = self.story.teller(pid) else { return None };
        let now = self.world.executor.now();
        let faults_end = self.plan.duration_ms * MS;
        if now >= faults_end {
            return None;
        }
        let until = self.draw_delay_end(node, GroupId(group), now)?;
        Some(Duration::from_nanos(until.min(faults_end) - now))
    }

    fn draw_delay_end(&self, node: u64, group: GroupId, now: Nanos) -> Option<Nanos> {
        let pace = self.plan.apply;
        let stalled_until = self.state().stalls.until.get(&node).copied();
        if stalled_until > Some(now) {
            return stalled_until;
        }
        let stalls = self.state().stalls.rng.chance(pace.stalled_per_mille);
        if stalls && self.follows_data_group(node, group) {
            return self.prepare_race_with_job(node, now);
        }
        let mut state = self.state();
        let rng = &mut state.stalls.rng;
        rng.chance(pace.delayed_per_mille).then(|| now + rng.skewed(1..=pace.delay_us_max) * 1_000)
    }

    fn follows_data_group(&self, node: u64, group: GroupId) -> bool {
        let Some(node) = self.world.node(node) else { return false };
        node.groups().get(group).is_some_and(|replica| !replica.is_leader())
    }

    /// Keeps all replicas of the node from applying: for the fault's time, or until a job begins.
    pub(super) fn stall_apply(&self, node: u64, fault: &Fault) -> bool {
        let now = self.world.executor.now();
        let job_start = if fault.amount.is_multiple_of(2) { self.prepare_race_with_job(node, now) } else { None };
        self.state().stalls.until.insert(node, job_start.unwrap_or(now + fault.for_ms * MS));
        true
    }

    /// Chooses the job at whose start a stall ends, and slows down the node's reads for that moment. Returns the stall's end.
    fn prepare_race_with_job(&self, node: u64, now: Nanos) -> Option<Nanos> {
        let end = self.state().stalls.draw_job_start(node, now)?;
        let usual = self.plan.disks;
        let slow = DiskPace { read_us: (2_000, 40_000), ..usual };
        for (at, pace) in [(now.max(end - 2 * MS), slow), (end + SLOW_READS_MS * MS, usual)] {
            let disk = self.world.machines()[&node].disk.clone();
            self.world.executor.call_at(at, move || disk.set_latency(Some(latency(&pace))));
        }
        Some(end)
    }
}
