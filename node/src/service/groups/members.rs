//! What the leader of one Raft group keeps in memory about its consumer groups: members' sessions, recalled shards, and the positions it has published.
//!
//! Invariant: all of it belongs to one term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::Term;
use braid_probe::{Bug, planted};
use braid_stream::consumer_group::ConsumerGroup;
use braid_stream::name::MemberName;
use braid_stream::slot::SlotSet;

use crate::call::{GroupName, Heartbeat, ReaderAt};
use crate::service::stats::TELL_ALL;

/// The members that this node has heard as the leader.
#[derive(Default)]
pub struct Members {
    heard: Mutex<Heard>,
    /// Held while the shards of a consumer group are spread over its members.
    pub(super) balancing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct Heard {
    /// The leader's term. A later one begins without members.
    term: Option<Term>,
    groups: BTreeMap<GroupName, OfGroup>,
}

#[derive(Default)]
struct OfGroup {
    sessions: BTreeMap<MemberName, Session>,
    /// Shards that their holders should give back, and since when.
    asked: BTreeMap<u32, Instant>,
    /// Whether shards were on the move when somebody looked last.
    moving: bool,
    /// The digest of what somebody looked at last, if there was nothing to do.
    at_rest: Option<u64>,
    told: Told,
    /// Since when it has no members, or since the last full hour of that.
    empty: Option<Instant>,
}

/// The places that the shards' replicas have been told.
#[derive(Default)]
struct Told {
    /// When they were told all of them.
    all: Option<Instant>,
    /// Each with the time since when it has been the same.
    places: BTreeMap<u32, (ReaderAt, Instant)>,
}

/// How far a group is in a shard, and how long nothing has moved there.
pub(super) type ToTell = (u32, ReaderAt, Duration);

struct Session {
    heard: Instant,
    length: Duration,
}

/// The session of a holder that this leader has not heard yet.
const UNHEARD: Duration = Duration::from_secs(15);

impl Members {
    fn of(&self, term: Term) -> MutexGuard<'_, Heard> {
        let mut heard = self.heard.lock().expect("no panic while locked");
        if heard.term != Some(term) {
            *heard = Heard { term: Some(term), groups: BTreeMap::new() };
        }
        heard
    }

    /// Returns whether the group has a member more or less now.
    pub(super) fn hear(&self, term: Term, name: &GroupName, group: &ConsumerGroup, beat: &Heartbeat) -> bool {
        let mut heard = self.of(term);
        let known = heard.group(name, group);
        known.empty = None;
        let sessions = &mut known.sessions;
        if beat.leaves {
            sessions.remove(&beat.member).is_some()
        } else {
            let session = Session { heard: Instant::now(), length: Duration::from_millis(beat.session_ms) };
            sessions.insert(beat.member.clone(), session).is_none()
        }
    }

    /// The members that are alive.
    pub(super) fn alive(&self, term: Term, name: &GroupName, group: &ConsumerGroup) -> BTreeSet<MemberName> {
        let mut heard = self.of(term);
        let sessions = &mut heard.group(name, group).sessions;
        sessions.retain(|_, session| session.heard.elapsed() < session.length || planted(Bug::DeadMembersHold));
        sessions.keys().cloned().collect()
    }

    /// Whether the group has had no members for another hour.
    pub(super) fn has_idled(&self, term: Term, name: &GroupName, is_alive: bool, hour: Duration) -> bool {
        let mut heard = self.of(term);
        let Some(known) = heard.groups.get_mut(name) else { return false };
        if is_alive {
            known.empty = None;
            return false;
        }
        let is_over = known.empty.is_some_and(|since| since.elapsed() >= hour);
        if is_over || known.empty.is_none() {
            known.empty = Some(Instant::now());
        }
        is_over
    }

    pub(super) fn are_moving(&self, term: Term, name: &GroupName) -> bool {
        self.of(term).groups.get(name).is_some_and(|known| known.moving)
    }

    /// Notes which shards their holders are asked to give back.
    pub(super) fn ask(&self, term: Term, name: &GroupName, asked: BTreeSet<u32>, moving: bool) {
        let mut heard = self.of(term);
        let Some(known) = heard.groups.get_mut(name) else { return };
        known.moving = moving;
        known.asked.retain(|shard, _| asked.contains(shard));
        for shard in asked {
            known.asked.entry(shard).or_insert_with(Instant::now);
        }
    }

    /// Notes what there was to look at when nothing had to be done.
    pub(super) fn rest(&self, term: Term, name: &GroupName, digest: u64) {
        if let Some(known) = self.of(term).groups.get_mut(name) {
            known.at_rest = Some(digest);
        }
    }

    pub(super) fn are_at_rest(&self, term: Term, name: &GroupName, digest: u64) -> bool {
        self.of(term).groups.get(name).is_some_and(|known| known.at_rest == Some(digest))
    }

    /// Leaves out the places that have been told.
    pub(super) fn news(&self, term: Term, name: &GroupName, places: Vec<(u32, ReaderAt)>) -> Vec<ToTell> {
        let mut heard = self.of(term);
        let Some(OfGroup { told, sessions, .. }) = heard.groups.get_mut(name) else { return Vec::new() };
        let now = Instant::now();
        let is_alive = !sessions.is_empty();
        let tells_all = told.all.is_none_or(|at| at.elapsed() >= TELL_ALL);
        if tells_all {
            told.all = Some(now);
        }
        let mut news = Vec::new();
        let mut now_told = BTreeMap::new();
        for (shard, at) in places {
            let known = told.places.get(&shard).filter(|(told, _)| *told == at).map(|(_, since)| *since);
            let silent = match known {
                Some(since) if !is_alive => since.elapsed(),
                _ => Duration::ZERO,
            };
            if tells_all || known.is_none() {
                news.push((shard, at, silent));
            }
            now_told.insert(shard, (at, known.unwrap_or(now)));
        }
        told.places = now_told;
        news
    }

    /// Forgets the groups that were deleted. Returns the shards whose leaders still have to hear that.
    pub(super) fn take_gone(&self, term: Term, known: &BTreeSet<GroupName>) -> Vec<(GroupName, Vec<ToTell>)> {
        let mut heard = self.of(term);
        let gone: Vec<GroupName> = heard.groups.keys().filter(|name| !known.contains(name)).cloned().collect();
        let told = |known: OfGroup| {
            known.told.places.into_keys().map(|shard| (shard, ReaderAt::Gone, Duration::ZERO)).collect()
        };
        gone.into_iter().filter_map(|name| heard.groups.remove(&name).map(|known| (name, told(known)))).collect()
    }

    pub(super) fn asked(&self, term: Term, name: &GroupName, longer_than: Duration) -> BTreeSet<u32> {
        let heard = self.of(term);
        let asked = heard.groups.get(name).into_iter().flat_map(|known| &known.asked);
        asked.filter(|(_, since)| since.elapsed() >= longer_than).map(|(shard, _)| *shard).collect()
    }

    /// Forgets the consumer groups of slots that another Raft group serves.
    pub fn forget(&self, slots: &SlotSet) {
        self.heard.lock().expect("no panic while locked").groups.retain(|name, _| !slots.contains(name.slot()));
    }

    /// Forgets the members of groups that were deleted.
    pub(super) fn retain(&self, known: impl Fn(&GroupName) -> bool) {
        for (name, group) in &mut self.heard.lock().expect("no panic while locked").groups {
            if !known(name) {
                *group = OfGroup { told: std::mem::take(&mut group.told), ..OfGroup::default() };
            }
        }
    }
}

impl Heard {
    /// What is known about a group. Holders of shards that were not heard yet count as alive for [`UNHEARD`].
    fn group(&mut self, name: &GroupName, group: &ConsumerGroup) -> &mut OfGroup {
        self.groups.entry(name.clone()).or_insert_with(|| {
            let session = |holder: &MemberName| (holder.clone(), Session { heard: Instant::now(), length: UNHEARD });
            OfGroup { sessions: group.holders().map(session).collect(), ..OfGroup::default() }
        })
    }
}
