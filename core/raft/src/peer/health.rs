//! How well the links between nodes work: by this node's probes (`probe.rs`), and by what its peers report of theirs.
//!
//! Invariant: this is only a hint. It decides where leaders go and which calls are not worth sending, and no guarantee
//! depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::Term;
use braid_stream::ids::{GroupId, NodeId};

/// The answered probes by which a link's loss is judged.
const WINDOW: usize = 20;

/// An answer that takes this much longer than the fastest one was probably retransmitted: TCP waits 200 ms for that.
const LATE: Duration = Duration::from_millis(150);

/// A healthy link turns lossy at this many late answers in the window. A pause of the peer causes only one.
const LATE_TO_FALL: usize = 4;

/// The same threshold for a link on probation.
const LATE_TO_RELAPSE: usize = 2;

/// Probes must fail for this long before a link is down. A reset connection is back sooner.
const FAILING: Duration = Duration::from_secs(1);

/// How long a link has to work before it is healthy again.
const PROBATION: Duration = Duration::from_secs(10);

/// A peer's report is ignored after this time.
const REPORT_LASTS: Duration = Duration::from_secs(3);

/// How much lower a node's penalty must be for it to count as better connected. The nodes around a failed peer judge it at
/// different moments, so their states differ by one step for a while.
const MARGIN: u32 = 2;

/// The state of a link, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkState {
    #[default]
    Healthy,
    /// It works again, but not for long yet.
    Recovering,
    /// Many answers are late.
    Lossy,
    /// Small messages pass and large ones don't, as with a wrong MTU.
    SmallOnly,
    /// Nothing is answered.
    Down,
}

impl LinkState {
    /// Whether the link has a fault now.
    pub fn is_faulty(self) -> bool {
        self >= LinkState::Lossy
    }

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            LinkState::Healthy => "healthy",
            LinkState::Recovering => "recovering",
            LinkState::Lossy => "lossy",
            LinkState::SmallOnly => "small_only",
            LinkState::Down => "down",
        }
    }

    fn penalty(self) -> u32 {
        match self {
            LinkState::Healthy => 0,
            LinkState::Recovering => 1,
            LinkState::Lossy => 2,
            LinkState::SmallOnly | LinkState::Down => 3,
        }
    }
}

/// The state of a node's link to each peer. A peer that is missing has a healthy one.
pub type LinkStates = BTreeMap<NodeId, LinkState>;

/// What became of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probed {
    /// It was answered after this time.
    Answered(Duration),
    /// It was not answered in time, but a small message was.
    SmallOnly,
    /// Nothing was answered since this moment.
    Unanswered(Instant),
}

/// This node's link to one peer.
#[derive(Default)]
struct Link {
    state: LinkState,
    round_trips: VecDeque<Duration>,
    last: Option<Probed>,
    failing_since: Option<Instant>,
    faulty_at: Option<Instant>,
    /// The peer's own links, and when it told them.
    report: Option<(LinkStates, Instant)>,
    /// The data groups that it led then, until the router takes them.
    leaderships: Vec<(GroupId, Term)>,
}

impl Link {
    fn record(&mut self, probed: Probed, now: Instant) {
        self.state = match probed {
            Probed::Answered(round_trip) => self.answered(round_trip, now),
            // Heavy loss does this to a single probe, too.
            Probed::SmallOnly if self.last == Some(probed) || self.state == LinkState::SmallOnly => {
                LinkState::SmallOnly
            }
            Probed::SmallOnly => LinkState::Lossy,
            Probed::Unanswered(sent) if now - *self.failing_since.get_or_insert(sent) >= FAILING => LinkState::Down,
            Probed::Unanswered(_) => self.state,
        };
        self.last = Some(probed);
        // A peer that starts later than this node needs no probation.
        if self.state.is_faulty() && !self.round_trips.is_empty() {
            self.faulty_at = Some(now);
        }
    }

    fn answered(&mut self, round_trip: Duration, now: Instant) -> LinkState {
        self.failing_since = None;
        if self.round_trips.len() == WINDOW {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(round_trip);
        let fastest = *self.round_trips.iter().min().expect("one was just added");
        let late = self.round_trips.iter().filter(|took| **took > fastest + LATE).count();
        let on_probation = self.faulty_at.is_some_and(|at| now - at < PROBATION);
        match (on_probation, late) {
            (true, LATE_TO_RELAPSE..) | (false, LATE_TO_FALL..) => LinkState::Lossy,
            (true, _) => LinkState::Recovering,
            (false, _) => LinkState::Healthy,
        }
    }
}

/// See the module's documentation.
pub struct Health {
    me: NodeId,
    links: Mutex<BTreeMap<NodeId, Link>>,
}

impl Health {
    /// Every link is healthy until a probe shows otherwise.
    pub(super) fn new(me: NodeId) -> Health {
        Health { me, links: Mutex::default() }
    }

    /// Notes a probe's outcome. Returns the link's state before and after.
    pub(super) fn record(&self, peer: NodeId, probed: Probed, now: Instant) -> (LinkState, LinkState) {
        let mut links = self.lock();
        let link = links.entry(peer).or_default();
        let before = link.state;
        link.record(probed, now);
        (before, link.state)
    }

    /// Notes what `peer` says of its own links.
    pub(super) fn learn(&self, peer: NodeId, states: LinkStates, now: Instant) {
        self.lock().entry(peer).or_default().report = Some((states, now));
    }

    pub(super) fn learn_leaderships(&self, peer: NodeId, leaderships: Vec<(GroupId, Term)>) {
        self.lock().entry(peer).or_default().leaderships = leaderships;
    }

    /// What peers have claimed to lead since the last call.
    pub fn take_leaderships(&self) -> Vec<(NodeId, GroupId, Term)> {
        let mut links = self.lock();
        links
            .iter_mut()
            .flat_map(|(peer, link)| link.leaderships.drain(..).map(|(group, term)| (*peer, group, term)))
            .collect()
    }

    /// Forgets a node that has left the cluster.
    pub(super) fn forget(&self, peer: NodeId) {
        self.lock().remove(&peer);
    }

    /// The shortest round trip of the recent probes to any of `peers`. `None` if none was answered yet.
    pub(crate) fn shortest_round_trip(&self, peers: &[NodeId]) -> Option<Duration> {
        let links = self.lock();
        peers.iter().filter_map(|peer| links.get(peer)).flat_map(|link| &link.round_trips).min().copied()
    }

    /// The round trip to the most distant peer, without queues. Zero if no probe was answered yet.
    pub fn longest_round_trip(&self) -> Duration {
        self.lock().values().filter_map(|link| link.round_trips.iter().min().copied()).max().unwrap_or_default()
    }

    /// This node's links, by its own probes.
    pub fn states(&self) -> LinkStates {
        self.lock().iter().map(|(peer, link)| (*peer, link.state)).collect()
    }

    /// This node's link to `peer`, by its own probes.
    pub fn state(&self, peer: NodeId) -> LinkState {
        self.lock().get(&peer).map_or(LinkState::Healthy, |link| link.state)
    }

    /// Whether `peer` answers nothing.
    pub fn is_down(&self, peer: NodeId) -> bool {
        self.state(peer) == LinkState::Down
    }

    /// Whether a call to `peer` that carries records would be lost.
    pub fn drops_records(&self, peer: NodeId) -> bool {
        self.state(peer) >= LinkState::SmallOnly
    }

    /// Whether some peer answers nothing.
    pub fn has_link_down(&self) -> bool {
        self.lock().values().any(|link| link.state == LinkState::Down)
    }

    /// All links of the cluster, as far as this node knows them.
    pub fn connectivity(&self, now: Instant) -> Connectivity {
        let mut known = Connectivity { me: self.me, links: BTreeMap::new() };
        let links = self.lock();
        for (peer, link) in links.iter() {
            known.add(self.me, *peer, link.state);
            let report = link.report.as_ref().filter(|(_, at)| now - *at < REPORT_LASTS);
            for (other, state) in report.into_iter().flat_map(|(states, _)| states) {
                if *other == self.me || links.contains_key(other) {
                    known.add(*peer, *other, *state);
                }
            }
        }
        known
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock().expect("no panic while locked")
    }
}

/// The cluster's links at one moment. A link is as bad as the worse of its two ends says.
pub struct Connectivity {
    me: NodeId,
    /// Those that are not healthy, by their ends in ascending order.
    links: BTreeMap<(NodeId, NodeId), LinkState>,
}

impl Connectivity {
    fn add(&mut self, a: NodeId, b: NodeId, state: LinkState) {
        if state != LinkState::Healthy {
            let known = self.links.entry((a.min(b), a.max(b))).or_default();
            *known = state.max(*known);
        }
    }

    fn of(&self, node: NodeId) -> impl Iterator<Item = LinkState> {
        self.links.iter().filter(move |((a, b), _)| *a == node || *b == node).map(|(_, state)| *state)
    }

    /// The link between this node and `peer`.
    pub fn link_to(&self, peer: NodeId) -> LinkState {
        self.links.get(&(self.me.min(peer), self.me.max(peer))).copied().unwrap_or_default()
    }

    /// How badly `node` is connected; 0 if all its links are healthy.
    pub fn penalty(&self, node: NodeId) -> u32 {
        self.of(node).map(LinkState::penalty).sum()
    }

    /// Whether this node has a faulty link, and `peer` is clearly better connected. Then `peer` should lead.
    pub fn prefers(&self, peer: NodeId) -> bool {
        let faulty = |node| self.of(node).filter(|state| state.is_faulty()).count();
        // Several faulty links point to this node. The peer's probation after an earlier fault must not hold up the move.
        let is_to_blame = faulty(self.me) > faulty(peer).max(1);
        let margin = if is_to_blame { 1 } else { MARGIN };
        faulty(self.me) > 0 && self.penalty(peer) + margin <= self.penalty(self.me)
    }

    /// Whether `peer` is connected at least as well as this node. Then it may get a leadership back.
    pub fn allows(&self, peer: NodeId) -> bool {
        self.penalty(peer) <= self.penalty(self.me)
    }
}

#[cfg(test)]
mod tests {
    use LinkState::*;
    use proptest::prelude::*;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);
    const FAST: Probed = Probed::Answered(Duration::from_millis(1));
    const RETRANSMITTED: Probed = Probed::Answered(Duration::from_millis(205));

    /// A link that is probed once per interval.
    struct Probing {
        link: Link,
        now: Instant,
    }

    impl Probing {
        fn new() -> Probing {
            Probing { link: Link::default(), now: Instant::now() }
        }

        fn probe(&mut self, probed: Probed, times: u32) -> LinkState {
            for _ in 0..times {
                self.now += INTERVAL;
                self.link.record(probed, self.now);
            }
            self.link.state
        }

        fn refuse(&mut self, times: u32) -> LinkState {
            (0..times).map(|_| self.probe(Probed::Unanswered(self.now + INTERVAL), 1)).last().unwrap()
        }
    }

    #[test]
    fn a_link_is_down_after_a_second_and_healthy_after_its_probation() {
        let mut link = Probing::new();
        assert_eq!(link.probe(FAST, 1), Healthy);
        assert_eq!(link.refuse(4), Healthy);
        assert_eq!(link.refuse(1), Down);
        assert_eq!(link.probe(FAST, 39), Recovering);
        assert_eq!(link.probe(FAST, 1), Healthy);
        assert_eq!(link.refuse(1), Healthy, "the earlier failures are forgotten");
    }

    #[test]
    fn a_peer_that_starts_late_has_no_probation() {
        let mut link = Probing::new();
        assert_eq!((link.refuse(20), link.probe(FAST, 1)), (Down, Healthy));
    }

    #[test]
    fn a_distant_peer_or_one_pause_is_no_loss() {
        let mut link = Probing::new();
        assert_eq!(link.probe(RETRANSMITTED, 40), Healthy);
        assert_eq!(link.probe(Probed::Answered(Duration::from_millis(1_400)), 1), Healthy);
    }

    #[test]
    fn a_lossy_link_stays_lossy_at_half_the_loss() {
        let mut link = Probing::new();
        let mut lose_one_in = |count: u32, rounds| -> Vec<LinkState> {
            (0..rounds).map(|_| link.probe(FAST, count - 1).min(link.probe(RETRANSMITTED, 1))).collect()
        };
        assert_eq!(lose_one_in(10, 5), [Healthy; 5]);
        assert_eq!(lose_one_in(5, 5).last(), Some(&Lossy));
        assert_eq!(lose_one_in(10, 20), [Lossy; 20]);
    }

    #[test]
    fn two_large_probes_in_a_row_must_vanish_before_the_mtu_is_blamed() {
        let mut link = Probing::new();
        assert_eq!([link.probe(Probed::SmallOnly, 1), link.probe(Probed::SmallOnly, 1)], [Lossy, SmallOnly]);
    }

    fn seen_by(me: u64, links: &[(u64, u64, LinkState)]) -> Connectivity {
        let mut known = Connectivity { me: NodeId(me), links: BTreeMap::new() };
        links.iter().for_each(|(a, b, state)| known.add(NodeId(*a), NodeId(*b), *state));
        known
    }

    /// The moves that three nodes would make, as (from, to).
    fn moves(links: &[(u64, u64, LinkState)]) -> Vec<(u64, u64)> {
        let pairs = (1..=3).flat_map(|from| (1..=3).map(move |to| (from, to)));
        pairs.filter(|(from, to)| seen_by(*from, links).prefers(NodeId(*to))).collect()
    }

    #[test]
    fn leaders_move_to_the_best_connected_node() {
        assert_eq!(moves(&[(1, 3, Down)]), [(1, 2), (3, 2)]);
        assert_eq!(moves(&[(1, 2, SmallOnly), (2, 3, Down)]), [(2, 1), (2, 3)]);
        assert_eq!(moves(&[(1, 2, Lossy), (2, 3, Lossy)]), [(2, 1), (2, 3)]);
        assert_eq!(moves(&[(1, 2, Recovering), (2, 3, Recovering), (1, 3, Down)]), [(1, 2), (3, 2)]);
    }

    #[test]
    fn a_lossy_node_hands_over_while_the_link_between_the_others_is_on_probation() {
        assert_eq!(moves(&[(1, 3, Lossy), (2, 3, Lossy), (1, 2, Recovering)]), [(3, 1), (3, 2)]);
    }

    #[test]
    fn loss_that_comes_and_goes_moves_no_leader_between_the_healthy_nodes() {
        assert_eq!(moves(&[(1, 3, Lossy), (2, 3, Recovering)]), [(3, 2)]);
    }

    #[test]
    fn leaders_stay_if_no_node_is_better_off() {
        assert_eq!(moves(&[(1, 2, Lossy), (2, 3, Lossy), (1, 3, Lossy)]), []);
        assert_eq!(moves(&[(1, 2, Recovering), (2, 3, Recovering)]), []);
    }

    #[test]
    fn a_report_counts_while_it_is_fresh() {
        let (health, now) = (Health::new(NodeId(1)), Instant::now());
        health.record(NodeId(3), FAST, now);
        health.learn(NodeId(2), [(NodeId(1), Lossy), (NodeId(3), Down), (NodeId(9), Down)].into(), now);
        let known = health.connectivity(now);
        assert_eq!((known.link_to(NodeId(2)), known.penalty(NodeId(2))), (Lossy, 5), "node 9 is unknown here");
        assert_eq!(health.connectivity(now + REPORT_LASTS).penalty(NodeId(2)), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(43), ..Default::default() })]

        #[test]
        fn a_leadership_that_moved_away_is_not_given_back_while_the_links_stay_as_they_are(
            links in prop::collection::vec(
                (1..=5u64, 1..=5u64, prop::sample::select(&[Recovering, Lossy, SmallOnly, Down][..])),
                0..8,
            ),
            from in 1..=5u64,
            to in 1..=5u64,
        ) {
            let (there, back) = (seen_by(from, &links), seen_by(to, &links));
            prop_assert!(!there.prefers(NodeId(to)) || !(back.prefers(NodeId(from)) || back.allows(NodeId(from))));
        }
    }
}
