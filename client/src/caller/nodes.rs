//! Which node to ask: the given endpoints, the known leaders, the nodes in the client's zone, and the nodes to avoid for a while.
//!
//! Owns the map from group to its leader's address. That address is only a hint: any node serves any request, so a
//! wrong hint costs one hop. This file opens no connection and reads no clock; callers pass `now`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::GroupId;

/// How long to avoid a node that could not be reached: long enough that not every request pays a connect timeout, short
/// enough that a restarted node is soon used again.
const AVOID_FOR: Duration = Duration::from_millis(1_000);

/// How long to read elsewhere after a node in the client's zone has failed. Its next failure may cost seconds again.
const READ_ELSEWHERE_FOR: Duration = Duration::from_secs(10);

/// Maximum number of addresses remembered. No cluster has so many nodes; the limit protects against a broken server.
const ADDRESSES_MAX: usize = 256;

/// Maximum number of leaders remembered, for the same reason.
const GROUPS_MAX: usize = 65_536;

pub(crate) struct Nodes {
    state: Mutex<State>,
    /// Whether only the first addresses are ever used.
    pub is_closed: bool,
}

struct State {
    /// Every known address: the endpoints first, then learned leaders.
    known: Vec<String>,
    /// Index in `known` of the node that serves requests without a known leader, until it fails.
    current: usize,
    leaders: BTreeMap<GroupId, String>,
    avoided: BTreeMap<String, Instant>,
    /// The nodes in the client's zone. One that has failed has the time at which it gets reads again.
    in_zone: BTreeMap<String, Option<Instant>>,
}

impl Nodes {
    /// `endpoints` must not be empty. `start` selects the first node to ask, so that clients with the same
    /// configuration do not all ask the same node.
    pub fn new(endpoints: Vec<String>, start: usize) -> Nodes {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        let current = start % endpoints.len();
        let state = State {
            known: endpoints,
            current,
            leaders: BTreeMap::new(),
            avoided: BTreeMap::new(),
            in_zone: BTreeMap::new(),
        };
        Nodes { state: Mutex::new(state), is_closed: false }
    }

    /// Every known address.
    pub fn addresses(&self) -> Vec<String> {
        self.lock().known.clone()
    }

    /// The same, after the nodes in the client's zone.
    pub fn addresses_by_distance(&self) -> Vec<String> {
        let state = self.lock();
        let others = state.known.iter().filter(|address| !state.in_zone.contains_key(*address));
        state.in_zone.keys().chain(others).cloned().collect()
    }

    /// The group's leader if known. Otherwise, or without a group, any node: the same one until it fails.
    pub fn address_for(&self, group: Option<GroupId>, now: Instant) -> String {
        let mut state = self.lock();
        match group.and_then(|group| state.leaders.get(&group)) {
            Some(address) if !state.is_avoided(address, now) => address.clone(),
            _ => state.any(now),
        }
    }

    /// A working node in the client's zone: the group's leader if that is one. The groups are spread over the others.
    pub fn address_in_zone(&self, group: Option<GroupId>, now: Instant) -> Option<String> {
        let state = self.lock();
        let has_recovered = |until: &Option<Instant>| until.is_none_or(|until| now >= until);
        let working =
            state.in_zone.iter().filter(|(address, until)| has_recovered(until) && !state.is_avoided(address, now));
        let working: Vec<&String> = working.map(|(address, _)| address).collect();
        let leader = group.and_then(|group| state.leaders.get(&group)).filter(|leader| working.contains(leader));
        let index = group.map_or(0, |group| group.0 as usize).checked_rem(working.len())?;
        Some(leader.unwrap_or(working[index]).clone())
    }

    /// Replaces the nodes in the client's zone with `addresses`, which are separated by commas.
    pub fn learn_zone(&self, addresses: &str) {
        let mut state = self.lock();
        let State { known, in_zone, .. } = &mut *state;
        let is_allowed = |address: &&str| !self.is_closed || known.iter().any(|endpoint| endpoint == address);
        let addresses = addresses.split_terminator(',').take(ADDRESSES_MAX).filter(is_allowed);
        in_zone.retain(|kept, _| addresses.clone().any(|address| address == kept));
        for address in addresses {
            if !in_zone.contains_key(address) {
                in_zone.insert(address.to_owned(), None);
            }
        }
    }

    /// `address` could not serve a call: don't prefer it for reads for a while.
    pub fn read_elsewhere(&self, address: &str, now: Instant) {
        if let Some(until) = self.lock().in_zone.get_mut(address) {
            *until = Some(now + READ_ELSEWHERE_FOR);
        }
    }

    /// Remembers that `address` leads `group`. Ignores an empty address.
    pub fn learn_leader(&self, group: GroupId, address: &str) {
        if address.is_empty() {
            return;
        }
        let mut state = self.lock();
        let is_new = !state.known.iter().any(|known| known == address);
        if is_new && self.is_closed {
            return;
        }
        if is_new && state.known.len() < ADDRESSES_MAX {
            state.known.push(address.to_owned());
        }
        if state.leaders.len() < GROUPS_MAX || state.leaders.contains_key(&group) {
            state.leaders.insert(group, address.to_owned());
        }
    }

    /// Forgets that `address` leads `group`. If another leader is known by now, it stays.
    pub fn forget_leader(&self, group: GroupId, address: &str) {
        let mut state = self.lock();
        if state.leaders.get(&group).is_some_and(|a| a == address) {
            state.leaders.remove(&group);
        }
    }

    /// `address` did not answer: avoid it for a while.
    pub fn avoid(&self, address: &str, now: Instant) {
        let mut state = self.lock();
        if state.avoided.len() < ADDRESSES_MAX {
            state.avoided.insert(address.to_owned(), now + AVOID_FOR);
        }
    }

    /// `address` could not serve a request that any node may serve: send the next one elsewhere.
    pub fn pass_over(&self, address: &str) {
        let mut state = self.lock();
        if state.known[state.current] == address {
            state.current = (state.current + 1) % state.known.len();
        }
    }

    /// `address` answered.
    pub fn trust(&self, address: &str) {
        self.lock().avoided.remove(address);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code below can panic in the middle of a change.
        self.state.lock().expect("no panic while locked")
    }
}

impl State {
    fn is_avoided(&self, address: &str, now: Instant) -> bool {
        self.avoided.get(address).is_some_and(|until| now < *until)
    }

    fn any(&mut self, now: Instant) -> String {
        let n = self.known.len();
        let next = (0..n)
            .map(|step| (self.current + step) % n)
            .find(|&i| !self.is_avoided(&self.known[i], now))
            // All are avoided: try the one avoided for the longest time, which may be back.
            .or_else(|| (0..n).min_by_key(|&i| self.avoided.get(&self.known[i]).copied()))
            .expect("there is at least one node");
        self.current = next;
        self.known[next].clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Nodes {
        Nodes::new(vec!["a".to_owned(), "b".to_owned(), "c".to_owned()], 0)
    }

    #[test]
    fn a_closed_list_follows_only_the_leaders_and_zone_nodes_that_it_has() {
        let mut nodes = Nodes::new(vec!["a".into(), "b".into()], 0);
        nodes.is_closed = true;
        nodes.learn_leader(GroupId(1), "b");
        nodes.learn_leader(GroupId(2), "elsewhere");
        nodes.learn_zone("elsewhere");
        let now = Instant::now();
        assert_eq!([1, 2].map(|group| nodes.address_for(Some(GroupId(group)), now)), ["b", "a"]);
        assert_eq!(nodes.address_in_zone(None, now), None);
        nodes.learn_zone("b,elsewhere");
        assert_eq!(nodes.address_in_zone(Some(GroupId(3)), now).unwrap(), "b");
    }

    #[test]
    fn stays_with_a_node_until_it_fails_then_returns_when_all_have() {
        let (nodes, now) = (nodes(), Instant::now());
        assert_eq!((nodes.address_for(None, now), nodes.address_for(None, now)), ("a".into(), "a".into()));
        nodes.avoid("a", now);
        assert_eq!(nodes.address_for(None, now), "b");
        nodes.avoid("b", now + Duration::from_millis(1));
        nodes.avoid("c", now + Duration::from_millis(2));
        assert_eq!(nodes.address_for(None, now), "a", "the one avoided for longest is tried first");
        assert_eq!(nodes.address_for(None, now + AVOID_FOR * 2), "a");
    }

    #[test]
    fn reads_leave_the_zone_only_while_its_nodes_fail_or_are_gone() {
        let nodes = nodes();
        let now = Instant::now();
        let read_at = |now| nodes.address_in_zone(Some(GroupId(2)), now);
        nodes.learn_leader(GroupId(2), "c");
        assert_eq!(read_at(now), None);
        nodes.learn_zone("x,y");
        assert_eq!(read_at(now).unwrap(), "x");
        nodes.learn_leader(GroupId(2), "y");
        assert_eq!(read_at(now).unwrap(), "y");
        nodes.read_elsewhere("y", now);
        assert_eq!(read_at(now).unwrap(), "x");
        nodes.learn_zone("y");
        assert_eq!(read_at(now), None);
        assert_eq!(read_at(now + READ_ELSEWHERE_FOR).unwrap(), "y");
        nodes.learn_zone("");
        assert_eq!(read_at(now + READ_ELSEWHERE_FOR), None);
    }

    #[test]
    fn a_leader_is_a_hint() {
        let (nodes, now) = (nodes(), Instant::now());
        nodes.learn_leader(GroupId(7), "z");
        assert_eq!(nodes.address_for(Some(GroupId(7)), now), "z");
        nodes.avoid("z", now);
        assert_eq!(nodes.address_for(Some(GroupId(7)), now), "a");
        nodes.trust("z");
        nodes.forget_leader(GroupId(7), "b");
        assert_eq!(nodes.address_for(Some(GroupId(7)), now), "z", "a newer belief stays");
        nodes.forget_leader(GroupId(7), "z");
        assert_eq!(nodes.address_for(Some(GroupId(7)), now), "a");
    }
}
