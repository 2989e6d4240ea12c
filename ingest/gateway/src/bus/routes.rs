//! The routing table: the subscriptions of all sessions in the cluster, and where each one's queue continues.
//!
//! A route is a summary of a saved session. A gateway loads them at its start, and then follows the control shard. A route may
//! arrive twice or late, so the highest version wins.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use braid_devices::topic::shared_filter;
use serde::{Deserialize, Serialize};

use crate::trie::Trie;

/// An ended session is remembered for longer than an outdated route can be on its way.
const TOMBSTONE_MS: u64 = 120_000;
/// How long a member counts as busy after it has said so.
pub const BUSY_MS: u64 = 1_000;

/// Its encoding is a part of the bus's format.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Route {
    pub session: u64,
    pub version: u64,
    /// Of the saved session.
    pub name: String,
    pub state: State,
    /// The gateway that holds the session, and its link.
    pub holder: Option<(String, u64)>,
    pub shard: u32,
    pub address: u64,
    pub filters: Vec<String>,
    /// When the session expires, unless it is online.
    pub ends_ms: u64,
    pub will_due_ms: Option<u64>,
}

#[derive(Copy, Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Offline,
    Online,
    /// It queues a shared subscription's messages while no member is online (`session/standby.rs`).
    Standby,
}

impl Route {
    pub fn tombstone(session: u64, now_ms: u64) -> Route {
        Route { session, version: u64::MAX, ends_ms: now_ms, ..Route::default() }
    }

    /// Whether it gets a message that one of its filters matches.
    pub fn takes(&self, qos: u8, now_ms: u64) -> bool {
        self.state == State::Online || qos > 0 && now_ms < self.ends_ms && !self.filters.is_empty()
    }

    /// When its will is due, or else when it can be forgotten.
    fn timer(&self) -> (u64, u64) {
        (self.will_due_ms.unwrap_or(self.ends_ms.saturating_add(TOMBSTONE_MS)), self.session)
    }
}

#[derive(Default)]
pub struct Routes {
    by_session: HashMap<u64, Route>,
    subscribers: Trie<u64>,
    /// By the whole filter, with `$share/`.
    groups: HashMap<String, Group>,
    group_names: Trie<String>,
    /// By gateway.
    held: BTreeMap<String, BTreeSet<u64>>,
    /// Of the sessions that nobody holds.
    timers: BTreeSet<(u64, u64)>,
    /// By session.
    busy_until_ms: HashMap<u64, u64>,
}

#[derive(Default)]
struct Group {
    online: BTreeSet<u64>,
    /// Offline members, and standbys.
    others: BTreeSet<u64>,
    last_chosen: u64,
}

impl Routes {
    pub fn get(&self, session: u64) -> Option<&Route> {
        self.by_session.get(&session)
    }

    /// Returns the route that it replaces.
    pub fn apply(&mut self, route: Route) -> Option<Route> {
        if self.get(route.session).is_some_and(|known| known.version > route.version) {
            return None;
        }
        let replaced = self.remove(route.session);
        for filter in &route.filters {
            let Some(inner) = shared_filter(filter) else {
                self.subscribers.insert(filter, route.session);
                continue;
            };
            self.group_names.insert(inner, filter.clone());
            let group = self.groups.entry(filter.clone()).or_default();
            if route.state == State::Online { &mut group.online } else { &mut group.others }.insert(route.session);
        }
        match &route.holder {
            Some((gateway, _)) => self.held.entry(gateway.clone()).or_default().insert(route.session),
            None => self.timers.insert(route.timer()),
        };
        self.by_session.insert(route.session, route);
        replaced
    }

    fn remove(&mut self, session: u64) -> Option<Route> {
        let route = self.by_session.remove(&session)?;
        for filter in &route.filters {
            let (Some(inner), Some(group)) = (shared_filter(filter), self.groups.get_mut(filter)) else {
                self.subscribers.remove(filter, &session);
                continue;
            };
            group.online.remove(&session);
            group.others.remove(&session);
            if group.online.is_empty() && group.others.is_empty() {
                self.groups.remove(filter);
                self.group_names.remove(inner, filter);
            }
        }
        self.timers.remove(&route.timer());
        self.held.retain(|_, sessions| !(sessions.remove(&session) && sessions.is_empty()));
        Some(route)
    }

    pub fn subscribers(&self, topic: &str) -> impl Iterator<Item = &Route> {
        self.subscribers.find(topic).into_iter().map(|session| &self.by_session[session])
    }

    pub fn groups(&self, topic: &str) -> Vec<String> {
        self.group_names.find(topic).into_iter().cloned().collect()
    }

    /// The online members that `can_take` a message, in turn, and the busy ones last. Without any online member, the standby
    /// that lasts longest.
    pub fn choose(&mut self, group: &str, can_take: impl Fn(u64) -> bool, now_ms: u64) -> Option<&Route> {
        let is_busy = |session: &u64| self.busy_until_ms.get(session).is_some_and(|until_ms| now_ms < *until_ms);
        let group = self.groups.get_mut(group)?;
        if group.online.is_empty() {
            let others = group.others.iter().map(|session| &self.by_session[session]);
            return others.filter(|route| route.state == State::Standby).max_by_key(|route| route.ends_ms);
        }
        let in_turn = group.online.range(group.last_chosen.wrapping_add(1)..).chain(&group.online);
        let mut able = in_turn.filter(|session| can_take(**session));
        group.last_chosen = *able.clone().find(|session| !is_busy(session)).or_else(|| able.next())?;
        self.by_session.get(&group.last_chosen)
    }

    pub fn note_busy(&mut self, session: u64, now_ms: u64) {
        self.busy_until_ms.insert(session, now_ms + BUSY_MS);
    }

    pub fn is_busy(&self, session: u64, now_ms: u64) -> bool {
        self.busy_until_ms.get(&session).is_some_and(|until_ms| now_ms < *until_ms)
    }

    pub fn online_members(&self, group: &str) -> impl Iterator<Item = u64> {
        self.groups.get(group).into_iter().flat_map(|group| group.online.iter().copied())
    }

    pub fn members(&self, group: &str) -> impl Iterator<Item = &Route> {
        let sessions = self.groups.get(group).into_iter().flat_map(|group| group.online.iter().chain(&group.others));
        sessions.map(|session| &self.by_session[session])
    }

    /// The gateways that hold sessions.
    pub fn holders(&self) -> Vec<String> {
        self.held.keys().cloned().collect()
    }

    /// The sessions that need work: their gateway is dead, their will is due, or they have messages for an online group.
    /// Also forgets those that have ended.
    pub fn due(&mut self, dead: &BTreeSet<String>, now_ms: u64) -> Vec<u64> {
        self.busy_until_ms.retain(|_, until_ms| now_ms < *until_ms);
        let mut due = Vec::from_iter(self.timers.range(..=(now_ms, u64::MAX)).map(|(_, session)| *session));
        due.retain(|session| self.by_session[session].will_due_ms.is_some() || self.remove(*session).is_none());
        due.extend(dead.iter().filter_map(|gateway| self.held.get(gateway)).flatten());
        let served = self.groups.values().filter(|group| !group.online.is_empty());
        let others = served.flat_map(|group| &group.others).map(|session| &self.by_session[session]);
        due.extend(
            others.filter(|route| route.state == State::Standby && route.holder.is_none()).map(|route| route.session),
        );
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(session: u64, state: State, filter: &str) -> Route {
        let holder = (state == State::Online).then(|| ("g".to_owned(), session));
        Route { session, state, holder, filters: vec![filter.into()], ends_ms: 100, ..Route::default() }
    }

    #[test]
    fn a_late_route_does_not_revive_a_session_and_nothing_is_left_behind() {
        let mut routes = Routes::default();
        routes.apply(route(1, State::Online, "a/+"));
        routes.apply(route(2, State::Offline, "$share/g/a/#"));
        assert_eq!((routes.subscribers("a/b").count(), routes.due(&["g".into()].into(), 0)), (1, vec![1]));
        routes.apply(Route::tombstone(1, 0));
        routes.apply(route(1, State::Online, "a/+"));
        assert_eq!(routes.subscribers("a/b").count(), 0);
        assert!(routes.due(&BTreeSet::new(), 2 * TOMBSTONE_MS).is_empty());
        assert!(routes.by_session.is_empty() && routes.groups("a").is_empty() && routes.held.is_empty());
    }

    #[test]
    fn online_members_take_turns_and_a_standby_is_the_last_resort() {
        let (mut routes, group) = (Routes::default(), "$share/g/a");
        routes.apply(route(1, State::Offline, group));
        assert_eq!(routes.choose(group, |_| true, 0), None);
        routes.apply(route(2, State::Standby, group));
        assert_eq!((routes.choose(group, |_| true, 0).unwrap().session, routes.due(&BTreeSet::new(), 0)), (2, vec![]));
        routes.apply(route(3, State::Online, group));
        routes.apply(route(4, State::Online, group));
        assert_eq!([(); 3].map(|()| routes.choose(group, |_| true, 0).unwrap().session), [3, 4, 3]);
        assert_eq!(routes.due(&BTreeSet::new(), 0), [2]);
    }

    #[test]
    fn a_busy_member_comes_last_and_one_that_has_refused_never() {
        let mut routes = Routes::default();
        let group = "$queue/a";
        routes.apply(route(1, State::Online, group));
        routes.apply(route(2, State::Online, group));
        routes.note_busy(1, 0);
        let mut choose = |refusers: &[u64], now_ms| {
            routes.choose(group, |session| !refusers.contains(&session), now_ms).map(|route| route.session)
        };
        assert_eq!([choose(&[], 0), choose(&[], 0), choose(&[2], 0)], [Some(2), Some(2), Some(1)]);
        assert_eq!(choose(&[1, 2], 0), None);
        assert_eq!([choose(&[], BUSY_MS), choose(&[], BUSY_MS)], [Some(2), Some(1)]);
    }
}
