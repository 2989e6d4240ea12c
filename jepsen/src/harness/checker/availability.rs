//! Measures, from the probe workload, how long each fault kept each node from serving, and holds that against the
//! fault's [`Promise`].
//!
//! An *outage* is the longest time in which no call of one kind to one shard through one node succeeded.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_stream::{GroupId, NodeId};

use super::{Anomaly, Findings};
use crate::harness::history::{Action, Api, History, Injection, Op, Outcome, Promise, Stored, Time};
use crate::harness::workload::{PROBE_SHARDS, Workload};

/// A cut-off node stays ready for this time after its last contact (docs/operate/load-balancers.md).
const READY_FOR: Duration = Duration::from_secs(6);

/// A kind of call that the probe makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    Write,
    Read,
    Subscription,
    Heartbeat,
}

impl Service {
    pub const ALL: [Service; 4] = [Service::Write, Service::Read, Service::Subscription, Service::Heartbeat];

    pub fn name(self) -> &'static str {
        ["write", "read", "subscription", "group heartbeat"][self as usize]
    }

    /// The service and the shard that `op` probes, if any.
    pub fn probed_by(op: &Op) -> Option<(Service, u32)> {
        match &op.action {
            Action::Append { stream: Workload::Probe, results, .. } => match results.first() {
                Some(Stored::At(position)) => Some((Service::Write, position.shard)),
                _ => Some((Service::Write, 0)),
            },
            Action::Read { shard, .. } if shard.stream == Workload::Probe => {
                Some((if op.api == Api::Subscription { Service::Subscription } else { Service::Read }, shard.id))
            }
            Action::Heartbeat => Some((Service::Heartbeat, 0)),
            _ => None,
        }
    }
}

/// What one fault did to the probe.
#[derive(Debug)]
pub struct Availability {
    pub nodes: BTreeMap<NodeId, NodeAvailability>,
    /// The write outage of the node that fared best, from the fault's start until the cluster had settled.
    pub write_outage: Duration,
    /// New terms with a leader, of all Raft groups together, in the same time.
    pub leader_changes: usize,
}

#[derive(Debug)]
pub struct NodeAvailability {
    /// The outage of the worst shard while the fault lasted, for each of [`Service::ALL`].
    pub during: [Duration; 4],
    /// The longest outage of any service after the repair.
    pub after: Duration,
    /// The time from the fault's start to the first failed readiness check.
    pub unready_after: Option<Duration>,
    /// The median duration of the unsuccessful calls that began after that.
    pub refuses_in: Option<Duration>,
    /// How often the node became a leader while the fault lasted.
    pub elected: usize,
}

pub(super) fn check(history: &History, findings: &mut Findings) -> Vec<Availability> {
    if !history.workloads.contains(&Workload::Probe) {
        return Vec::new();
    }
    let probes = Probes::new(history);
    let measure = |injection: &Injection| {
        let Injection { began, healed, settled, .. } = *injection;
        let terms = |until| history.leaders.iter().filter(move |term| (began..until).contains(&term.at));
        let node =
            |&id: &NodeId| (id, probes.measure(id, injection, terms(healed).filter(|term| term.node == id).count()));
        let write_outages = history.nodes.iter().map(|&id| probes.outage(id, Service::Write, began, settled));
        let availability = Availability {
            nodes: history.nodes.iter().map(node).collect(),
            write_outage: write_outages.min().unwrap_or_default(),
            leader_changes: terms(settled).count(),
        };
        if let Some(promise) = injection.promise {
            judge_nodes(injection, promise, history.pace, &availability, findings);
            judge_leaders(history, injection, promise, findings);
        }
        availability
    };
    history.faults.iter().map(measure).collect()
}

fn judge_nodes(
    injection: &Injection,
    promise: Promise,
    pace: Duration,
    availability: &Availability,
    findings: &mut Findings,
) {
    let mut report = |node: NodeId, what: String| {
        findings.add(Anomaly::Unavailable, format_args!("{injection}: node {node} {what}"));
    };
    let (within, allowed) = (promise.within, promise.within + pace);
    for (&id, node) in &availability.nodes {
        if promise.victim != Some(id) {
            let late = Service::ALL.iter().zip(node.during).filter(|(_, outage)| *outage > allowed);
            let late: Vec<String> =
                late.map(|(service, outage)| format!("{} for {outage:.1?}", service.name())).collect();
            if !late.is_empty() {
                report(id, format!("served no {}; the limit is {within:.1?}", late.join(", no ")));
            }
            if node.after > allowed {
                report(id, format!("had an outage of {:.1?} after the repair; the limit is {within:.1?}", node.after));
            }
        } else if let Some(refuses_within) = promise.refuses_within {
            let ready_max = READY_FOR + pace + refuses_within;
            if node.unready_after.unwrap_or(injection.healed - injection.began) > ready_max {
                report(id, format!("was cut off, but passed its readiness check for over {ready_max:.1?}"));
            }
            if let Some(slow) = node.refuses_in.filter(|time| *time > refuses_within) {
                report(id, format!("was not ready, but took {slow:.1?} to refuse a call"));
            }
        }
    }
}

/// The victim must not be elected once its time to hand over has passed, and must lead nothing in the end.
fn judge_leaders(history: &History, injection: &Injection, promise: Promise, findings: &mut Findings) {
    let deadline = injection.began + promise.within;
    let Some(victim) = promise.victim.filter(|_| deadline < injection.healed) else { return };
    let mut leaders: BTreeMap<GroupId, NodeId> = BTreeMap::new();
    for term in history.leaders.iter().filter(|term| term.at < injection.healed) {
        leaders.insert(term.group, term.node);
        if term.node == victim && term.at > deadline {
            let (group, at) = (term.group, term.at);
            findings
                .add(Anomaly::FaultyLeader, format_args!("{injection}: it became leader of group {group} at {at:.1?}"));
        }
    }
    for (group, _) in leaders.iter().filter(|(_, leader)| **leader == victim) {
        findings.add(Anomaly::FaultyLeader, format_args!("{injection}: it still led group {group} at the repair"));
    }
}

/// The probe's operations, indexed by time.
#[derive(Default)]
struct Probes {
    /// The sorted completion times of the successful calls.
    successes: BTreeMap<(NodeId, Service, u32), Vec<Time>>,
    /// The sorted completion times of the failed readiness checks.
    unready: BTreeMap<NodeId, Vec<Time>>,
    /// The invocation and the completion of each unsuccessful call, sorted.
    failures: BTreeMap<NodeId, Vec<(Time, Time)>>,
}

impl Probes {
    fn new(history: &History) -> Probes {
        let mut probes = Probes::default();
        for op in &history.ops {
            let Some(node) = op.node else { continue };
            match (Service::probed_by(op), op.outcome == Outcome::Ok) {
                (Some((service, shard)), true) => {
                    probes.successes.entry((node, service, shard)).or_default().push(op.completed);
                }
                (Some(_), false) => probes.failures.entry(node).or_default().push((op.invoked, op.completed)),
                (None, false) if matches!(op.action, Action::Ready) => {
                    probes.unready.entry(node).or_default().push(op.completed);
                }
                (None, _) => {}
            }
        }
        probes.successes.values_mut().chain(probes.unready.values_mut()).for_each(|times| times.sort_unstable());
        probes.failures.values_mut().for_each(|calls| calls.sort_unstable());
        probes
    }

    fn measure(&self, node: NodeId, injection: &Injection, elected: usize) -> NodeAvailability {
        let Injection { began, healed, settled, .. } = *injection;
        let unready = between(self.unready.get(&node), began, healed).first().copied();
        let mut refusals: Vec<Duration> = unready.map_or_else(Vec::new, |unready| {
            let calls = between(self.failures.get(&node), (unready, Time::ZERO), (healed, Time::ZERO));
            calls.iter().map(|(invoked, completed)| *completed - *invoked).collect()
        });
        refusals.sort_unstable();
        NodeAvailability {
            during: Service::ALL.map(|service| self.outage(node, service, began, healed)),
            after: Service::ALL
                .iter()
                .map(|&service| self.outage(node, service, healed, settled))
                .max()
                .unwrap_or_default(),
            unready_after: unready.map(|at| at - began),
            refuses_in: refusals.get(refusals.len() / 2).copied(),
            elected,
        }
    }

    /// The outage of the worst shard between `from` and `to`.
    fn outage(&self, node: NodeId, service: Service, from: Time, to: Time) -> Duration {
        let shards = if service == Service::Heartbeat { 1 } else { PROBE_SHARDS };
        let longest_gap = |shard| {
            let times = [&[from], between(self.successes.get(&(node, service, shard)), from, to), &[to]].concat();
            times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max()
        };
        (0..shards).filter_map(longest_gap).max().unwrap_or_default()
    }
}

/// The part of a sorted list from `from` up to `to`.
fn between<T: Ord>(sorted: Option<&Vec<T>>, from: T, to: T) -> &[T] {
    let sorted = sorted.map_or(&[][..], Vec::as_slice);
    let rest = &sorted[sorted.partition_point(|item| *item < from)..];
    &rest[..rest.partition_point(|item| *item < to)]
}
