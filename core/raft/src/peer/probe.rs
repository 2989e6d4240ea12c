//! Probes every peer, several times a second, with a message of more than one packet.
//!
//! Raft's heartbeats are too small to judge a link by: they pass where a wrong MTU drops every record, and a leader that
//! commits nothing keeps its followers. They also say nothing about the link between two followers.
//!
//! Invariant: one probe per peer is in flight, on a connection of its own. So a probe never waits behind entries, and a
//! stuck probe delays no heartbeat.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::Term;
use braid_proto::peer::{self, Kind, ProbeReply};
use braid_stream::ids::{GroupId, NodeId};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join, pending};
use futures_util::stream::FuturesUnordered;
use prost::Message;

use super::health::{Health, LinkState, LinkStates, Probed};
use super::link::{Lane, LinkError, Links};

/// More than a jumbo frame.
pub(super) const PROBE_BYTES_MAX: usize = 10 << 10;

/// More than an Ethernet frame.
const PROBE_BYTES: usize = 2 << 10;

/// On a healthy link, every Nth probe has the largest size.
const LARGEST_EVERY: usize = 4;

/// In a cluster of up to this many nodes, every probe is padded.
const FULLY_PADDED_NODES: usize = 9;

static PADDING: [u8; PROBE_BYTES_MAX] = [0; PROBE_BYTES_MAX];

/// The pause between two probes, unless heartbeats are rarer.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

/// If a probe is unanswered for this many intervals, a small message follows it. Both then get the same time again.
const PATIENT_INTERVALS: u32 = 3;

/// See [`running_time`].
const STEP: Duration = Duration::from_millis(50);

/// The size of probes on healthy links.
#[derive(Default)]
struct Padding {
    nodes: usize,
    neighbors: BTreeSet<NodeId>,
}

impl Padding {
    /// In a large cluster, the peers that are no neighbors take turns. So a node's padding does not grow with the cluster.
    fn bytes(&self, peer: NodeId, round: usize) -> usize {
        if self.nodes <= FULLY_PADDED_NODES || self.neighbors.contains(&peer) {
            if round.is_multiple_of(LARGEST_EVERY) { PROBE_BYTES_MAX } else { PROBE_BYTES }
        } else if round % self.nodes == peer.0 as usize % self.nodes {
            PROBE_BYTES_MAX
        } else {
            0
        }
    }
}

/// Probes the cluster's nodes as they come and go. `neighbors` returns those that share a Raft group with this one.
pub async fn probe_peers(links: &Links, heartbeat: Duration, neighbors: impl Fn() -> BTreeSet<NodeId>) -> Infallible {
    let padding = Mutex::new(Padding::default());
    let (directory, interval) = (links.directory(), heartbeat.max(INTERVAL_MIN));
    let (mut probed, mut probing) = (BTreeSet::from([directory.me().node]), FuturesUnordered::new());
    loop {
        // 1. a lost node's link is down; 2. probing is interrupted, because the catalog's replica ends; 3. the node is replaced.
        // If its link stayed down here alone, this node would hand its leaderships over, and get them back, for ever.
        let health = directory.health();
        health.states().into_keys().filter(|peer| directory.has_departed(*peer)).for_each(|peer| health.forget(peer));
        *padding.lock().expect("no panic while locked") =
            Padding { nodes: health.states().len() + 1, neighbors: neighbors() };
        let new = directory.all().into_iter().filter(|(node, _)| probed.insert(*node));
        probing.extend(new.map(|(node, _)| probe_peer(links, node, interval, &padding)));
        let carry_on = async {
            while probing.next().await.is_some() {}
            pending::<()>().await
        };
        let _ = time::timeout(4 * interval, carry_on).await;
    }
}

/// The answer to a peer's probe: how this node's own links are, and what it leads.
pub fn answer_probe(health: &Health, leaderships: Vec<(GroupId, Term)>) -> Bytes {
    let unhealthy = health.states().into_iter().filter(|(_, state)| *state != LinkState::Healthy);
    let links = unhealthy.map(|(node, state)| peer::Link { node: node.0, state: encode(state).into() }).collect();
    let leaderships =
        leaderships.into_iter().map(|(group, term)| peer::Leadership { group: group.0, term: term.0 }).collect();
    ProbeReply { links, leaderships }.encode_to_vec().into()
}

/// Ends when the peer has left the cluster.
async fn probe_peer(links: &Links, peer: NodeId, interval: Duration, padding: &Mutex<Padding>) {
    let (directory, health) = (links.directory(), links.directory().health());
    for round in (1..).take_while(|_| !directory.has_departed(peer)) {
        // On a suspect link, a smaller probe that passes would hide the fault.
        let is_suspect = health.state(peer) != LinkState::Healthy;
        let bytes = if is_suspect {
            PROBE_BYTES_MAX
        } else {
            padding.lock().expect("no panic while locked").bytes(peer, round)
        };
        let next = Instant::now() + interval;
        if let Some(probed) = probe(links, peer, bytes, interval * PATIENT_INTERVALS).await {
            let (before, now) = health.record(peer, probed, Instant::now());
            if now != before && now.is_faulty() {
                tracing::warn!("the link to node {peer} is {}", now.name());
            } else if now != before {
                tracing::info!("the link to node {peer} is {}", now.name());
            }
        }
        time::sleep_until(next).await;
    }
    health.forget(peer);
}

/// `None`: only the probes' own connection has failed, which says nothing about the link.
async fn probe(links: &Links, peer: NodeId, bytes: usize, wait: Duration) -> Option<Probed> {
    let sent = Instant::now();
    let mut large = pin!(ask(links, peer, Lane::Probe, bytes));
    let early = running_time(large.as_mut(), wait).await;
    if let Some((true, round_trip)) = early {
        return Some(Probed::Answered(round_trip));
    }
    let mut small = pin!(ask(links, peer, Lane::Control, 0));
    let rest = async {
        match early {
            Some(failed) => Some(failed),
            None => running_time(large, wait).await,
        }
    };
    match join(rest, running_time(small.as_mut(), wait)).await {
        (Some((true, took)), _) => Some(Probed::Answered(wait + took)),
        (Some((false, _)), Some((true, _))) => None,
        (None, Some((true, _))) => Some(Probed::SmallOnly),
        (_, Some((false, _)) | None) => Some(Probed::Unanswered(sent)),
    }
}

/// Returns whether the peer answered.
async fn ask(links: &Links, peer: NodeId, lane: Lane, bytes: usize) -> bool {
    let padding = Bytes::from_static(&PADDING[..bytes]);
    let answer = async { links.send(peer, lane, 0, Kind::Probe, padding, Vec::new()).await?.await };
    match answer.await {
        Ok(body) => {
            if let Ok(reply) = ProbeReply::decode(body) {
                links.directory().health().learn(peer, decode(&reply), Instant::now());
                let leaderships = reply.leaderships.iter().map(|led| (GroupId(led.group), Term(led.term)));
                links.directory().health().learn_leaderships(peer, leaderships.collect());
            }
            true
        }
        // An older version does not know probes, but it has received this one whole.
        Err(LinkError::Refused(_)) => true,
        Err(_) => false,
    }
}

/// Waits for `future`, and returns how long that took. Time counts only while this process runs: otherwise, a node that
/// is short of CPU time would blame the network.
async fn running_time<T>(mut future: Pin<&mut impl Future<Output = T>>, most: Duration) -> Option<(T, Duration)> {
    let mut waited = Duration::ZERO;
    while waited < most {
        let began = Instant::now();
        if let Ok(output) = time::timeout(STEP, future.as_mut()).await {
            return Some((output, waited + began.elapsed().min(STEP)));
        }
        waited += STEP;
    }
    None
}

fn encode(state: LinkState) -> peer::LinkState {
    match state {
        LinkState::Healthy => peer::LinkState::Unspecified,
        LinkState::Recovering => peer::LinkState::Recovering,
        LinkState::Lossy => peer::LinkState::Lossy,
        LinkState::SmallOnly => peer::LinkState::SmallOnly,
        LinkState::Down => peer::LinkState::Down,
    }
}

fn decode(reply: &ProbeReply) -> LinkStates {
    let state = |link: &peer::Link| match link.state() {
        peer::LinkState::Unspecified => LinkState::Healthy,
        peer::LinkState::Recovering => LinkState::Recovering,
        peer::LinkState::Lossy => LinkState::Lossy,
        peer::LinkState::SmallOnly => LinkState::SmallOnly,
        peer::LinkState::Down => LinkState::Down,
    };
    reply.links.iter().map(|link| (NodeId(link.node), state(link))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{Dialer, Directory, LocalIdentity};

    /// Found by the simulator.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_left_while_nothing_was_probed_is_forgotten() {
        let me = LocalIdentity { cluster: [1; 16], node: NodeId(1), incarnation: 1 };
        let directory = Directory::new(me, Dialer::default());
        directory.health().record(NodeId(2), Probed::SmallOnly, Instant::now());
        directory.note_departed(BTreeSet::from([NodeId(2)]));
        let _ =
            time::timeout(INTERVAL_MIN, probe_peers(&Links::new(directory.clone()), INTERVAL_MIN, BTreeSet::new)).await;
        assert_eq!(directory.health().states(), LinkStates::new());
    }

    #[test]
    fn every_link_gets_large_probes_but_their_sum_does_not_grow_with_the_cluster() {
        for nodes in [12, 1_000] {
            let padding = Padding { nodes, neighbors: [NodeId(1)].into() };
            let sizes = |peer| Vec::from_iter((1..=nodes).map(|round| padding.bytes(NodeId(peer), round)));
            assert_eq!(sizes(1)[..4], [PROBE_BYTES, PROBE_BYTES, PROBE_BYTES, PROBE_BYTES_MAX]);
            assert!((2..nodes as u64).all(|peer| sizes(peer).iter().sum::<usize>() == PROBE_BYTES_MAX));
        }
    }
}
