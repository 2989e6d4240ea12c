//! What the code under test reports about itself: marks passed, conditions broken, replicated states.
//!
//! Invariant: listening changes nothing, except that a mark may trigger a crash, and that apply may be delayed.
//!
//! Without the feature `probe`, nothing is reported: production code has no marks.

#![cfg_attr(not(feature = "probe"), allow(dead_code))]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use braid_probe::{AppliedEntry, Bug, Kind, Mark};
use braid_stream::{Offset, ShardId};

use crate::checkers::Violation;
use crate::checkers::hand_over::HandOvers;
use crate::checkers::replicas::{Observation, Replicas};
use crate::checkers::terms::Terms;
use crate::checkers::transitions::Transitions;
use crate::director::Director;
use crate::executor::{self, Nanos};
use crate::rng::Rng;
use crate::story::{Story, Teller};
use crate::workload::ShrunkLimits;

/// Draws the name of a mark at which a trigger may strike.
pub fn draw(rng: &mut Rng) -> String {
    rng.pick(Mark::ALL).map_or(String::new(), |mark| mark.name().to_string())
}

/// Everything reported in a run. Clones share it.
#[derive(Clone, Default)]
pub struct Heard(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    passed: BTreeMap<Mark, u64>,
    /// `always!` conditions that did not hold.
    broken: Vec<String>,
    /// The conditions that a fault has broken on purpose.
    excused: Vec<Mark>,
    /// How often the code reached the place of the planted bug.
    planted: u64,
    replicas: Replicas,
    terms: Terms,
    hand_overs: HandOvers,
    transitions: Transitions,
    /// A checker is applying commands to its own copy of a state, and no node passes these marks.
    is_checking: bool,
    /// States and entries that differ between replicas.
    differing: Vec<Violation>,
}

/// How many broken conditions are kept. One is enough to fail the run.
const KEPT: usize = 20;

impl Heard {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How often each mark was passed. For `sometimes!`: how often its condition held.
    pub fn passed(&self) -> BTreeMap<Mark, u64> {
        self.inner().passed.clone()
    }

    /// `always!` conditions that did not hold.
    pub fn broken(&self) -> Vec<String> {
        self.inner().broken.clone()
    }

    /// From now on, this `always!` condition need not hold.
    pub fn excuse(&self, mark: Mark) {
        self.inner().excused.push(mark);
    }

    /// When a shard's record was appended. `None` if there is no such record.
    pub fn arrival_ms(&self, shard: ShardId, offset: Offset) -> Option<u64> {
        self.inner().transitions.arrival_ms(shard, offset)
    }

    /// Replicas that differ at the same applied index, in their state or in the entry applied.
    pub fn differing(&self) -> Vec<Violation> {
        self.inner().differing.clone()
    }

    /// How often the code reached the place of the planted bug.
    pub fn planted(&self) -> u64 {
        self.inner().planted
    }

    /// Records a mark. Returns whether a trigger may strike at it.
    pub fn pass(&self, mark: Mark, holds: bool) -> bool {
        if self.inner().is_checking {
            return false;
        }
        if holds && mark.kind() != Kind::Always {
            *self.inner().passed.entry(mark).or_default() += 1;
        }
        holds
    }

    fn held(&self, at: Nanos, teller: Teller, mark: Mark, holds: bool, why: &dyn std::fmt::Display) {
        let mut inner = self.inner();
        *inner.passed.entry(mark).or_default() += 1;
        if !holds && !inner.excused.contains(&mark) && inner.broken.len() < KEPT {
            inner.broken.push(format!("{} at {:.6} s on {teller}: {why}", mark.name(), at as f64 / 1e9));
        }
    }

    fn applied(&self, at_ns: Nanos, node: u64, entry: &AppliedEntry<'_>, state: &[u8]) {
        let AppliedEntry { group, index, term, payload } = *entry;
        let digest = u64::from(crc32fast::hash(state)) << 32 | state.len() as u64;
        let wrong_steps = self.check_step(entry, state);
        let mut inner = self.inner();
        let differs = inner.replicas.observe(Observation { at_ns, node, group, index, digest });
        let changed = inner.terms.applied(at_ns, node, group, index, term, payload.map(crc32fast::hash));
        if inner.differing.len() < KEPT {
            inner.differing.extend(differs.into_iter().chain(changed).chain(wrong_steps));
        }
    }

    /// Runs the checkers without the lock: decoding a state asks which bug is planted.
    fn check_step(&self, entry: &AppliedEntry<'_>, state: &[u8]) -> Vec<Violation> {
        let mut hand_overs = std::mem::take(&mut self.inner().hand_overs);
        let mut transitions = std::mem::take(&mut self.inner().transitions);
        self.inner().is_checking = true;
        let mut wrong = Vec::from_iter(hand_overs.applied(entry, state));
        wrong.extend(transitions.applied(entry, state));
        let mut inner = self.inner();
        inner.hand_overs = hand_overs;
        inner.is_checking = false;
        inner.transitions = transitions;
        wrong
    }
}

/// Receives a run's marks and passes them on.
pub struct Ear {
    pub heard: Heard,
    pub director: Director,
    pub story: Story,
    /// The planted bug.
    pub bug: Option<Bug>,
    pub limits: ShrunkLimits,
    /// Whether to write marks into the story.
    pub tell: bool,
}

#[cfg(feature = "probe")]
impl Ear {
    fn mark(&self, mark: Mark, holds: bool) {
        if self.heard.pass(mark, holds) {
            let (at, pid) = executor::current();
            if self.tell {
                self.story.tell(at, format!("mark {} on {}", mark.name(), self.story.teller(pid)));
            }
            self.director.on_mark(pid, mark.name());
        }
    }
}

#[cfg(feature = "probe")]
impl braid_probe::watch::Watcher for Ear {
    fn reached(&self, mark: Mark) {
        self.mark(mark, true);
    }

    fn sometimes(&self, mark: Mark, holds: bool) {
        self.mark(mark, holds);
    }

    fn held(&self, mark: Mark, holds: bool, why: &dyn std::fmt::Display) {
        let (at, pid) = executor::current();
        self.heard.held(at, self.story.teller(pid), mark, holds, why);
    }

    fn planted(&self, bug: Bug) -> bool {
        let planted = self.bug == Some(bug);
        self.heard.inner().planted += u64::from(planted);
        planted
    }

    fn limit(&self, limit: braid_probe::Limit) -> Option<usize> {
        self.limits.get(limit)
    }

    fn applied(&self, entry: AppliedEntry<'_>, state: &dyn Fn() -> Vec<u8>) {
        let (at, pid) = executor::current();
        if let Teller::Node(node) = self.story.teller(pid) {
            self.heard.applied(at, node, &entry, &state());
        }
    }

    fn apply_delay(&self, group: u32) -> Option<std::time::Duration> {
        let (_, pid) = executor::current();
        self.director.apply_delay(pid, group)
    }

    fn job_scheduled(&self, pause: std::time::Duration) {
        let (_, pid) = executor::current();
        self.director.on_job_scheduled(pid, pause);
    }

    fn acknowledged(&self, group: u32, index: u64) {
        let (_, pid) = executor::current();
        self.director.on_committed(pid, group, index);
    }

    fn opened(&self, group: u32, last: Option<u64>) {
        let (_, pid) = executor::current();
        self.director.on_opened(pid, group, last);
    }

    fn forgotten(&self, group: u32) {
        let (_, pid) = executor::current();
        self.director.on_forgotten(pid, group);
    }

    fn discarded(&self, group: u32) {
        let (_, pid) = executor::current();
        self.director.on_discarded(pid, group);
    }

    fn checkpointed(&self, group: u32, last: u64, is_durable: bool) {
        let (_, pid) = executor::current();
        self.director.on_checkpointed(pid, group, last, is_durable);
    }
}

/// Sends this thread's marks to the ear until the returned guard is dropped.
#[cfg(feature = "probe")]
pub fn listen(ear: Ear) -> braid_probe::watch::Guard {
    braid_probe::watch::enter(std::rc::Rc::new(ear))
}

/// Without the feature `probe` there is nothing to hear.
#[cfg(not(feature = "probe"))]
pub fn listen(ear: Ear) {
    let _ = (executor::current(), ear.tell, &ear.heard, &ear.story, ear.bug, &ear.director);
}
