//! Decides when each key of an alert fires and resolves. Pure: it reads no clock.
//!
//! A key's *run* is the time since which its condition has had its current outcome. Once a run contradicts the key's state
//! for the hold time, the state follows.
//!
//! Invariant: a key's transitions alternate, and their moments grow. Observations from before the latest transition only
//! build the run. So a successor may see them again, and continues with the transitions that are not written yet.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use braid_pipeline::alert::{AlertState, Cause, Moment, Transition};
use data_encoding::HEXLOWER;
use serde_json::Value;
use sha2::{Digest, Sha256};

#[derive(Clone, Debug)]
pub struct Rule {
    /// The alert's name and uid.
    pub name: String,
    pub uid: String,
    pub for_ms: i64,
    pub resolve_after_ms: i64,
    pub absence: Option<Absence>,
    /// Only for silence, and without a hold time: so a firing key has had no observation since it fired.
    pub forget_ms: Option<i64>,
    pub keys_max: usize,
}

/// What holds for a key that has had no observation for some time.
#[derive(Clone, Debug)]
pub struct Absence {
    pub after_ms: i64,
    pub holds: bool,
    pub value: Value,
}

/// What a record or a window says about a key.
#[derive(Clone, Debug)]
pub struct Observation {
    /// As [`Transition::key_text`].
    pub key: String,
    pub moment: Moment,
    /// `None` changes nothing, except that the key is not absent.
    pub holds: Option<bool>,
    pub value: Value,
}

pub struct Tracker {
    rule: Rule,
    /// All timers up to this time have run.
    clock_ms: i64,
    keys: HashMap<Arc<str>, Key>,
    /// One for each key that waits for a time.
    timers: BTreeSet<(i64, Arc<str>)>,
    /// The observations that were ignored because of `keys_max`.
    pub untracked: u64,
}

struct Key {
    /// `None` unless it fires.
    fired_ms: Option<i64>,
    /// No transition up to this moment is missing.
    settled: Moment,
    seen: Option<Moment>,
    run: Option<Run>,
    value: Value,
    timer_ms: Option<i64>,
}

#[derive(Copy, Clone)]
struct Run {
    holds: bool,
    since_ms: i64,
}

/// Of those with the same time, the first applies first.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Absent,
    Hold,
    Forget,
    /// Nothing can become due any more, so the key needs no memory.
    Evict,
}

impl Tracker {
    /// Everything that was due up to `clock_ms` is written, and `latest` is the last that was written for each key.
    pub fn new<'a>(rule: Rule, clock_ms: i64, latest: impl Iterator<Item = &'a Transition>) -> Tracker {
        let mut tracker = Tracker { rule, clock_ms, keys: HashMap::new(), timers: BTreeSet::new(), untracked: 0 };
        for transition in latest {
            let mut key = Key::new(clock_ms);
            key.settled = key.settled.max(transition.moment());
            if transition.is_firing() {
                key.fired_ms = Some(transition.since);
                key.value = transition.value.clone();
            }
            tracker.store(transition.key_text().into(), key);
        }
        tracker
    }

    pub fn clock_ms(&self) -> i64 {
        self.clock_ms
    }

    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Takes observations in the order of their moments, and runs the timers up to the watermark.
    pub fn step(&mut self, observations: Vec<Observation>, watermark_ms: i64) -> Vec<Transition> {
        let mut transitions = Vec::new();
        for observation in observations {
            self.advance(watermark_ms.min(observation.moment.time_ms - 1), &mut transitions);
            self.observe(observation, &mut transitions);
        }
        self.advance(watermark_ms, &mut transitions);
        transitions
    }

    fn advance(&mut self, until_ms: i64, transitions: &mut Vec<Transition>) {
        while let Some((due_ms, name)) = self.timers.first().filter(|(due_ms, _)| *due_ms <= until_ms).cloned() {
            let (name, mut key) = self.take(&name).expect("a timer has its key");
            let (_, timer) = key.next_timer(&self.rule).expect("it has not changed since");
            if timer != Timer::Evict {
                transitions.extend(key.run_timer(&self.rule, &name, due_ms, timer));
                self.store(name, key);
            }
        }
        self.clock_ms = self.clock_ms.max(until_ms);
    }

    fn observe(
        &mut self,
        Observation { key: name, moment, holds, value }: Observation,
        transitions: &mut Vec<Transition>,
    ) {
        let (name, mut key) = match self.take(&name) {
            Some(known) => known,
            None if holds != Some(true) && !self.rule.absence.as_ref().is_some_and(|absence| absence.holds) => return,
            None if self.keys.len() >= self.rule.keys_max => {
                self.untracked += u64::from(moment.time_ms > self.clock_ms);
                return;
            }
            None => (name.into(), Key::new(self.clock_ms)),
        };
        // An observation may be ahead of the watermark.
        while let Some((due_ms, timer)) = key.next_timer(&self.rule)
            && due_ms < moment.time_ms
            && timer != Timer::Evict
        {
            transitions.extend(key.run_timer(&self.rule, &name, due_ms, timer));
        }
        if key.seen < Some(moment) {
            key.seen = Some(moment);
            if let Some(holds) = holds {
                key.set_outcome(holds, moment.time_ms, value);
                if holds != key.fired_ms.is_some() && self.rule.hold_ms(holds) == 0 && moment > key.settled {
                    transitions.push(key.flip(&self.rule, &name, moment));
                }
            }
        }
        self.store(name, key);
    }

    fn take(&mut self, name: &str) -> Option<(Arc<str>, Key)> {
        let (name, key) = self.keys.remove_entry(name)?;
        if let Some(due_ms) = key.timer_ms {
            self.timers.remove(&(due_ms, name.clone()));
        }
        Some((name, key))
    }

    fn store(&mut self, name: Arc<str>, mut key: Key) {
        key.timer_ms = key.next_timer(&self.rule).map(|(due_ms, _)| due_ms);
        self.timers.extend(key.timer_ms.map(|due_ms| (due_ms, name.clone())));
        self.keys.insert(name, key);
    }
}

impl Rule {
    fn hold_ms(&self, holds: bool) -> i64 {
        if holds { self.for_ms } else { self.resolve_after_ms }
    }
}

impl Key {
    fn new(clock_ms: i64) -> Key {
        let settled = Moment { time_ms: clock_ms, cause: Cause::Timer };
        Key { fired_ms: None, settled, seen: None, run: None, value: Value::Null, timer_ms: None }
    }

    fn set_outcome(&mut self, holds: bool, time_ms: i64, value: Value) {
        if self.outcome() != Some(holds) {
            self.run = Some(Run { holds, since_ms: time_ms });
        }
        self.value = value;
    }

    fn outcome(&self) -> Option<bool> {
        self.run.map(|run| run.holds)
    }

    fn next_timer(&self, rule: &Rule) -> Option<(i64, Timer)> {
        let earliest_ms = self.settled.time_ms + i64::from(self.settled.cause >= Cause::Timer);
        let absence = rule.absence.as_ref().filter(|absence| self.outcome() != Some(absence.holds));
        let absent = absence.zip(self.seen).map(|(absence, seen)| (seen.time_ms + absence.after_ms, Timer::Absent));
        let hold = self.hold_end_ms(rule).map(|due_ms| (due_ms.max(earliest_ms), Timer::Hold));
        let forget = match self.fired_ms.zip(rule.forget_ms) {
            Some((fired_ms, forget_ms)) if hold.is_none() => {
                Some(((fired_ms + forget_ms).max(earliest_ms), Timer::Forget))
            }
            _ => None,
        };
        let next = [absent, hold, forget].into_iter().flatten().min();
        if next.is_some() || self.fired_ms.is_some() {
            return next;
        }
        Some((earliest_ms.max(self.seen.map_or(i64::MIN, |seen| seen.time_ms)), Timer::Evict))
    }

    /// When the run will have contradicted the state for long enough.
    fn hold_end_ms(&self, rule: &Rule) -> Option<i64> {
        let run = self.run.filter(|run| run.holds != self.fired_ms.is_some())?;
        let end_ms = run.since_ms + rule.hold_ms(run.holds);
        // A successor sees the last record of a key again that has fired, and was forgotten since.
        let is_forgotten = run.holds && rule.forget_ms.is_some_and(|ms| end_ms + ms <= self.settled.time_ms);
        (!is_forgotten).then_some(end_ms)
    }

    fn run_timer(&mut self, rule: &Rule, name: &str, time_ms: i64, timer: Timer) -> Option<Transition> {
        match timer {
            Timer::Absent => {
                let absence = rule.absence.as_ref().expect("it has made this timer");
                self.set_outcome(absence.holds, time_ms, absence.value.clone());
                None
            }
            Timer::Hold => Some(self.flip(rule, name, Moment { time_ms, cause: Cause::Timer })),
            Timer::Forget => {
                self.seen = None;
                self.run = None;
                Some(self.flip(rule, name, Moment { time_ms, cause: Cause::Forgotten }))
            }
            Timer::Evict => unreachable!("only the tracker evicts"),
        }
    }

    fn flip(&mut self, rule: &Rule, name: &str, moment: Moment) -> Transition {
        assert!(moment > self.settled, "the moments of a key's transitions must grow");
        self.settled = moment;
        let (state, since) = match self.fired_ms.take() {
            Some(fired_ms) => (AlertState::Resolved, fired_ms),
            None => (AlertState::Firing, *self.fired_ms.insert(moment.time_ms)),
        };
        let identity = serde_json::json!([rule.uid, name, moment.time_ms, moment.cause]);
        Transition {
            alert: rule.name.clone(),
            state,
            key: serde_json::from_str(name).expect("a key's name is its JSON"),
            time: moment.time_ms,
            since,
            value: self.value.clone(),
            cause: moment.cause,
            id: HEXLOWER.encode(&Sha256::digest(identity.to_string())[..16]),
            resource: rule.uid.clone(),
        }
    }
}
