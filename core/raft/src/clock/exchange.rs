//! Asks the other nodes for the time: until this node's clock is settled, and every ten seconds after that.
//!
//! Invariant: a slow answer is not used. A settled clock takes precedence over wall clocks: it was set to an agreed
//! time and has run on since.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_proto::peer::{ClockReply, Kind};
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;

use super::agree::earliest;
use super::{Heard, NodeClock, agreed};
use braid_stream::ids::NodeId;

use crate::peer::{Lane, Links, PeerEntry};

/// Slower answers are not used: the time in them may be wrong by half the delay.
const ANSWER: Duration = Duration::from_secs(2);

/// How often an unsettled node asks again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// With fewer zones than this, each node counts as a unit of its own.
const ZONES: usize = 3;

/// How long a node that hears only one other zone, and disagrees with it, waits for a third.
const UNDECIDED: Duration = Duration::from_secs(10);

/// The nodes' clocks, all converted to one moment.
struct Round {
    at: Instant,
    /// The units that count once: zones or nodes.
    units: BTreeSet<String>,
    /// Every wall clock reading, this node's own included.
    wall: Vec<Heard>,
    /// The settled clocks of other nodes.
    settled: Vec<Heard>,
    /// How late these nodes delete data, because their time has jumped.
    late: Vec<Heard>,
}

impl Round {
    /// How many units answered, this node's own included.
    fn heard(&self) -> usize {
        self.wall.iter().map(|(unit, _)| unit).collect::<BTreeSet<_>>().len()
    }

    /// How late the others delete data. One unit alone may have been suspended, and is not believed if there are others.
    fn late_ms(&self) -> u64 {
        let mut units: BTreeMap<&str, u64> = BTreeMap::new();
        for (unit, ms) in &self.late {
            let most = units.entry(unit).or_default();
            *most = (*most).max(*ms);
        }
        let mut late: Vec<u64> = units.into_values().collect();
        late.sort_unstable_by_key(|ms| std::cmp::Reverse(*ms));
        late.get(1).or(late.first()).copied().unwrap_or(0)
    }

    /// The time that the wall clocks agree on.
    fn by_wall(&self) -> Option<u64> {
        agreed(&self.units, &self.wall)
    }

    /// The same, but only if at least three units answered: then one wrong clock can't mislead it.
    fn by_three(&self) -> Option<u64> {
        self.by_wall().filter(|_| self.heard() >= ZONES)
    }
}

/// Answers another node with the time on this node's clocks.
pub fn answer(clock: &NodeClock) -> Bytes {
    let (settled_ms, deletes_late_ms) = (clock.settled_ms().unwrap_or(0), clock.status().deletes_late_ms);
    ClockReply { wall_ms: time::wall_ms(), settled_ms, deletes_late_ms }.encode_to_vec().into()
}

/// Sets the clock to the time that the zones agree on, and returns once it is set. Without an answer from another zone
/// it returns after `alone`, and the clock stays unsettled, so this node stamps nothing. A node that hears a single
/// other zone and disagrees with it waits for a third, and in the end takes the earlier of the two times.
pub async fn settle(clock: &NodeClock, links: &Links, alone: Duration) {
    let mut heard_since = None;
    let start = Instant::now();
    while clock.settled_ms().is_none() {
        let round = ask(links).await;
        if round.heard() < round.units.len().min(2) {
            heard_since = None;
            if round.at - start >= alone {
                return;
            }
        } else {
            let undecided = round.at - *heard_since.get_or_insert(round.at) >= UNDECIDED;
            sometimes!(undecided, Mark::ClockUndecided);
            let found = agreed(&round.units, &round.settled)
                .or_else(|| round.by_three())
                .or_else(|| earliest(&round.settled))
                .or_else(|| round.by_wall())
                .or_else(|| earliest(&round.wall).filter(|_| undecided));
            if let Some(ms) = found {
                let wall_ms = time::wall_ms();
                sometimes!(ms.abs_diff(wall_ms) > 5_000, Mark::ClockSetByOthers);
                let late_ms = if planted(Bug::JumpForgotten) { 0 } else { round.late_ms() };
                clock.settle_at(round.at, if planted(Bug::ClockOfItsOwn) { wall_ms } else { ms }, late_ms);
                return clock.compare();
            }
        }
        time::sleep(ASK_AGAIN).await;
    }
}

/// Pulls a settled clock towards the time that the zones agree on now.
pub async fn correct(clock: &NodeClock, links: &Links) {
    if clock.settled_ms().is_none() {
        return;
    }
    let round = ask(links).await;
    let heard = match planted(Bug::ClockPulledAlone) {
        true => Some(time::wall_ms()),
        false => round.by_wall(),
    };
    match heard {
        Some(ms) => clock.pull_to(round.at, ms),
        None => reachable!(Mark::ClockRunsFree),
    }
    if let Some(ms) = round.by_three() {
        clock.catch_up(round.at, ms);
    }
    clock.compare();
}

/// The units that count once: zones, or nodes if there are fewer than three zones.
fn units(nodes: &[(NodeId, PeerEntry)]) -> BTreeSet<String> {
    let zones: BTreeSet<String> = nodes.iter().map(|(_, entry)| entry.zone.clone()).collect();
    match zones.len() < ZONES {
        true => nodes.iter().map(|(node, _)| node_unit(*node)).collect(),
        false => zones,
    }
}

/// Can't collide with a zone's name: those have no spaces.
fn node_unit(node: NodeId) -> String {
    format!("node {node}")
}

/// Asks all known nodes at the same time.
async fn ask(links: &Links) -> Round {
    let me = links.directory().me().node;
    let nodes = links.directory().all();
    let units = units(&nodes);
    let unit = |node: NodeId, zone: &str| if units.contains(zone) { zone.to_owned() } else { node_unit(node) };
    let ask = |node: NodeId, unit: String| async move {
        let asked = Instant::now();
        let reply = links.call(node, Lane::Control, 0, Kind::Clock, Bytes::new(), ANSWER).await.ok()?;
        let (answered, reply) = (Instant::now(), ClockReply::decode(reply).ok()?);
        // Assume that the peer read its clock half-way between request and answer.
        let at = asked + (answered - asked) / 2;
        (answered - asked <= ANSWER).then_some((at, unit, reply))
    };
    let others = nodes.iter().filter(|(node, _)| *node != me);
    let others = others.map(|(node, entry)| ask(*node, unit(*node, &entry.zone)));
    let answers: Vec<_> = join_all(others).await.into_iter().flatten().collect();
    let at = Instant::now();
    let as_of = |then: Instant, ms: u64| ms.saturating_add((at - then).as_millis() as u64);
    let (mut wall, mut settled, mut late) = (Vec::new(), Vec::new(), Vec::new());
    if let Some((_, entry)) = nodes.iter().find(|(node, _)| *node == me) {
        wall.push((unit(me, &entry.zone), time::wall_ms()));
    }
    for (then, unit, reply) in answers {
        if reply.settled_ms > 0 {
            settled.push((unit.clone(), as_of(then, reply.settled_ms)));
            late.push((unit.clone(), reply.deletes_late_ms));
        }
        wall.push((unit, as_of(then, reply.wall_ms)));
    }
    Round { at, units, wall, settled, late }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_late_node_is_not_believed_if_there_are_others() {
        let late = |of: &[(&str, u64)]| {
            let late = of.iter().map(|(unit, ms)| (unit.to_string(), *ms)).collect();
            Round { at: Instant::now(), units: BTreeSet::new(), wall: vec![], settled: vec![], late }.late_ms()
        };
        assert_eq!(late(&[]), 0);
        assert_eq!(late(&[("a", 7)]), 7);
        assert_eq!(late(&[("a", 7), ("b", 0)]), 0, "it was suspended");
        assert_eq!(late(&[("a", 7), ("a", 9), ("b", 8)]), 8);
    }
}
