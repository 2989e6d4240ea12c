//! Consumer groups: several members share a stream's shards, and the cluster remembers how far they are.
//!
//! ```text
//!  shard 0 ── leased to "a", epoch 7 ── after record 41            a ─▶ reads, processes, reports: "0 is after 58"
//!  shard 1 ── leased to "b", epoch 4 ── finished
//!  shard 2 (continues 1) ── leased to nobody yet                   plan: 2 may begin, "a" has more than "b": give it to b
//! ```
//! Invariant: a shard has one lease, and only its holder, by the lease's epoch, moves the shard's place. A place never goes
//! back, except by a reset. A shard is leased when all its parents are finished, so each key's records are processed in order.
//!
//! Not here: who is alive. The leader of the group that has this state knows it, and says so to [`plan`].

mod commits;
mod incarnations;
mod refused;
mod slots;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use braid_probe::{Bug, Limit, Mark, limit, planted, reachable};
use serde::{Deserialize, Serialize, Serializer};

use crate::ids::{Offset, StreamId};
use crate::iterator::IteratorKind;
use crate::level::Level;
use crate::limits::{CONSUMER_GROUPS_MAX, GROUP_LEASES_MAX};
use crate::name::{ConsumerName, MemberName};
use crate::sequence::SequenceNumber;
pub use commits::{Commit, Commits};
pub use incarnations::{Incarnations, Join};
pub use refused::ConsumerGroupRefused;

/// The consumer groups that one data group holds.
pub fn groups_max() -> usize {
    limit(Limit::ConsumerGroups, CONSUMER_GROUPS_MAX)
}

/// Where a consumer group begins to read.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Start {
    /// With the oldest records.
    Horizon,
    /// With the records that arrive from this time on, in milliseconds since the Unix epoch.
    At(u64),
}

/// How far a consumer group is in a shard. The order of the variants is the format: append new ones at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Place {
    /// Nothing is processed: the group begins where its [`Start`] says.
    Start,
    /// Everything up to this record is processed.
    After(SequenceNumber),
    /// The shard is closed, and processed to its end.
    End,
    /// Like `Start`, but a member has seen that the group's records begin at this offset. So a later holder can count those
    /// that retention has removed.
    From(Offset),
}

impl Place {
    /// The offset of the first record that is not processed, if that is known.
    pub fn next_offset(self) -> Option<Offset> {
        match self {
            Place::From(offset) => Some(offset),
            Place::After(number) => IteratorKind::AfterSequence(number).offset(),
            Place::Start | Place::End => None,
        }
    }

    /// Sorts places by progress. The first `From` is final: a later one would hide the records that were missed.
    fn rank(self) -> (u8, Option<SequenceNumber>) {
        match self {
            Place::Start => (0, None),
            Place::From(_) => (1, None),
            Place::After(number) => (2, Some(number)),
            Place::End => (3, None),
        }
    }

    /// Whether a group that is here has got further than one at `other`.
    pub fn is_beyond(self, other: Place) -> bool {
        self.rank() > other.rank()
    }
}

/// A shard's lease and place.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// Grows with every new holder.
    pub epoch: u64,
    pub holder: Option<MemberName>,
    pub place: Place,
}

/// One consumer group of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsumerGroup {
    pub created_ms: u64,
    pub start: Start,
    /// By shard index. A shard that was never leased has none.
    pub leases: Leases,
}

/// The leases of a consumer group, by shard index. Each heartbeat asks for those of one member, which are few of ten thousand: so
/// they can be found by their holder, too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<u32, Lease>")]
pub struct Leases {
    by_shard: BTreeMap<u32, Lease>,
    /// Derived from the other: it is not stored.
    by_holder: BTreeMap<MemberName, BTreeSet<u32>>,
}

/// The consumer groups whose home is one data group: a section of its state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConsumerGroups {
    by_stream: BTreeMap<StreamId, BTreeMap<ConsumerName, ConsumerGroup>>,
    /// A section of its own, because it came later.
    #[serde(skip)]
    pub(crate) idle: Idle,
    /// A section of its own, too.
    #[serde(skip)]
    pub(crate) incarnations: Incarnations,
    /// A section of its own, too.
    #[serde(skip)]
    pub(crate) commits: Commits,
}

/// For how many hours leaders have seen a consumer group without members. A group that has some is not in it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Idle(BTreeMap<StreamId, BTreeMap<ConsumerName, u32>>);

/// A change of the consumer groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsumerGroupCommand {
    pub stream: StreamId,
    pub name: ConsumerName,
    pub change: Change,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Creates the group, if it doesn't exist.
    Create { at_ms: u64, start: Start },
    /// Deletes the group and all its places.
    Delete,
    /// Forgets all leases and places, and begins anew.
    Reset { start: Start },
    /// A member says how far it is, and which shards it gives back.
    Report { member: MemberName, progress: Vec<Progress>, released: Vec<(u32, u64)> },
    /// Gives shards to members, and forgets shards that the stream has forgotten.
    Assign { given: Vec<Given>, forgotten: Vec<u32> },
    /// The group has been without members for this many hours. 0: it has members.
    Idle { hours: u32 },
    /// Deletes the group, if this is still so, and nobody holds a shard.
    Expire { hours: u32 },
    /// Goes on after this record in its shard. The places in all other shards stay.
    GoOn { after: SequenceNumber },
    /// Issues an incarnation to a new process of this member. Changes nothing.
    IssueIncarnation { member: MemberName },
    /// Fences the older processes of a member.
    Join(Join),
    /// Stores a shard's position and metadata, if the member holds its lease.
    Commit(Commit),
    /// Takes these places from the group of the same name at a mirror's source, unless a member here holds a shard.
    Follow { start: Start, places: BTreeMap<u32, Place> },
}

impl Change {
    /// The lowest feature level whose nodes know it.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn level(&self) -> Level {
        let is_start_offset = |progress: &Progress| matches!(progress.place, Place::From(_));
        match self {
            Change::Report { progress, .. } if progress.iter().any(is_start_offset) => Level::TENANTS,
            Change::Follow { .. } => Level::MIRRORS,
            Change::IssueIncarnation { .. } | Change::Join(_) | Change::Commit(_) => Level::FENCING,
            Change::Idle { .. } | Change::Expire { .. } | Change::GoOn { .. } => Level::ONLY_PRODUCERS,
            Change::Delete
            | Change::Create { .. }
            | Change::Reset { .. }
            | Change::Report { .. }
            | Change::Assign { .. } => Level::PRODUCERS,
        }
    }
}

/// How far a member is in a shard that it holds with this epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub shard: u32,
    pub epoch: u64,
    pub place: Place,
}

/// A shard's new holder. `epoch` is that of the lease before, 0 if there was none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Given {
    pub shard: u32,
    pub epoch: u64,
    pub to: MemberName,
}

impl ConsumerGroups {
    pub fn get(&self, stream: StreamId, name: &ConsumerName) -> Option<&ConsumerGroup> {
        self.by_stream.get(&stream)?.get(name)
    }

    pub fn commits(&self) -> &Commits {
        &self.commits
    }

    pub fn incarnations(&self) -> &Incarnations {
        &self.incarnations
    }

    /// For how many hours the group has had no members, while a leader was there to see that.
    pub fn idle_hours(&self, stream: StreamId, name: &ConsumerName) -> u32 {
        self.idle.0.get(&stream).and_then(|names| names.get(name)).copied().unwrap_or_default()
    }

    /// The consumer groups of a stream, by name.
    pub fn of(&self, stream: StreamId) -> impl Iterator<Item = (&ConsumerName, &ConsumerGroup)> {
        self.by_stream.get(&stream).into_iter().flatten()
    }

    /// All consumer groups.
    pub fn all(&self) -> impl Iterator<Item = (StreamId, &ConsumerName, &ConsumerGroup)> {
        self.by_stream.iter().flat_map(|(stream, groups)| groups.iter().map(|(name, it)| (*stream, name, it)))
    }

    pub(crate) fn apply(&mut self, command: &ConsumerGroupCommand) -> Result<(), ConsumerGroupRefused> {
        let ConsumerGroupCommand { stream, name, change } = command;
        if let Change::Create { at_ms, start } = change {
            let groups = self.by_stream.values().map(BTreeMap::len).sum::<usize>();
            if self.get(*stream, name).is_none() && groups >= groups_max() {
                return Err(ConsumerGroupRefused::TooMany { most: groups_max() });
            }
            let new = ConsumerGroup { created_ms: *at_ms, start: *start, leases: Leases::default() };
            self.by_stream.entry(*stream).or_default().entry(name.clone()).or_insert(new);
            return Ok(());
        }
        let groups = self.by_stream.get_mut(stream);
        let missing = || ConsumerGroupRefused::NoSuchGroup { name: name.clone() };
        let group = groups.and_then(|it| it.get_mut(name)).ok_or_else(missing)?;
        match change {
            Change::Create { .. } => unreachable!("done above"),
            Change::Idle { hours } => self.idle.set(*stream, name, *hours),
            Change::Expire { hours } => {
                if group.holders().next().is_none() && self.idle_hours(*stream, name) == *hours {
                    self.delete(*stream, name);
                }
            }
            Change::GoOn { after } => {
                group.go_on(*after)?;
                self.commits.remove_shards(*stream, name, &[after.shard_index]);
            }
            Change::Commit(commit) => return self.commits.apply(*stream, name, group, commit),
            Change::IssueIncarnation { .. } => {}
            Change::Follow { .. } if group.holders().next().is_some() => {}
            Change::Follow { start, places } => {
                group.follow(*start, places);
                self.commits.remove_shards(*stream, name, &Vec::from_iter(places.keys().copied()));
                self.idle.set(*stream, name, 0);
            }
            Change::Join(join) => return self.incarnations.join(*stream, name, group, join),
            Change::Delete => self.delete(*stream, name),
            Change::Reset { start } => {
                group.start = *start;
                self.commits.remove_group(*stream, name);
                // Epochs go on: the holders of before must not move the new places.
                let next = |(shard, lease): (&u32, &Lease)| {
                    (*shard, Lease { epoch: lease.epoch + 1, holder: None, place: Place::Start })
                };
                group.leases = group.leases.iter().map(next).collect::<BTreeMap<_, _>>().into();
            }
            Change::Report { member, progress, released } => {
                progress.iter().for_each(|it| group.advance(member, it));
                for (shard, epoch) in released {
                    if group.held(member, *shard, *epoch).is_some() {
                        group.leases.free(*shard);
                    }
                }
            }
            Change::Assign { given, forgotten } => {
                given.iter().for_each(|it| group.give(it));
                forgotten.iter().for_each(|shard| group.leases.remove(*shard));
                self.commits.remove_shards(*stream, name, forgotten);
            }
        }
        Ok(())
    }

    fn delete(&mut self, stream: StreamId, name: &ConsumerName) {
        if let Some(groups) = self.by_stream.get_mut(&stream) {
            groups.remove(name);
            if groups.is_empty() {
                self.by_stream.remove(&stream);
            }
        }
        self.idle.set(stream, name, 0);
        self.commits.remove_group(stream, name);
        self.incarnations.0.remove(&(stream, name.clone()));
    }

    /// All broken rules; empty if all is well.
    pub(crate) fn check(&self) -> Vec<String> {
        let mut found = self.commits.check(self);
        for (stream, names) in &self.idle.0 {
            let wrong = names.iter().filter(|(name, hours)| self.get(*stream, name).is_none() || **hours == 0);
            found.extend(
                wrong.map(|(name, hours)| format!("consumer group {name} of stream {stream}: {hours} hours idle")),
            );
        }
        for (stream, name) in self.incarnations.0.keys().filter(|(stream, name)| self.get(*stream, name).is_none()) {
            found.push(format!("consumer group {name} of stream {stream} has members, but does not exist"));
        }
        for (stream, name, group) in self.all() {
            for (shard, lease) in group.leases.iter() {
                let elsewhere = matches!(lease.place, Place::After(number) if number.shard_index != *shard);
                if lease.epoch == 0 || elsewhere {
                    found.push(format!("consumer group {name} of stream {stream}: {lease:?} for shard {shard}"));
                }
            }
            if group.leases != Leases::from(group.leases.by_shard.clone()) {
                found.push(format!(
                    "consumer group {name} of stream {stream}: some leases are not found by their holders"
                ));
            }
        }
        found
    }
}

impl Idle {
    fn set(&mut self, stream: StreamId, name: &ConsumerName, hours: u32) {
        let names = self.0.entry(stream).or_default();
        match hours {
            0 => names.remove(name),
            _ => names.insert(name.clone(), hours),
        };
        if names.is_empty() {
            self.0.remove(&stream);
        }
    }
}

#[cfg(test)]
impl ConsumerGroups {
    /// Breaks a rule.
    pub(crate) fn spoil(&mut self) {
        let groups = self.by_stream.values_mut().flat_map(BTreeMap::values_mut);
        groups.flat_map(|group| group.leases.by_shard.values_mut()).for_each(|lease| lease.epoch = 0);
    }
}

impl ConsumerGroup {
    /// The lease, if this member holds it with this epoch.
    fn held(&mut self, member: &MemberName, shard: u32, epoch: u64) -> Option<&mut Lease> {
        let lease = self.leases.by_shard.get_mut(&shard)?;
        (lease.epoch == epoch && lease.holder.as_ref() == Some(member)).then_some(lease)
    }

    fn advance(&mut self, member: &MemberName, it: &Progress) {
        let Some(lease) = self.held(member, it.shard, it.epoch) else {
            reachable!(Mark::LateProgress);
            return;
        };
        let is_mine = !matches!(it.place, Place::After(number) if number.shard_index != it.shard);
        if is_mine && it.place.is_beyond(lease.place) {
            lease.place = it.place;
        }
        if lease.place == Place::End {
            self.leases.free(it.shard);
        }
    }

    fn give(&mut self, it: &Given) {
        let known = self.leases.get(&it.shard).map_or((0, Place::Start), |lease| (lease.epoch, lease.place));
        if known.0 == it.epoch && known.1 != Place::End {
            let place = if planted(Bug::PlaceForgotten) { Place::Start } else { known.1 };
            let lease = Lease { epoch: it.epoch + 1, holder: Some(it.to.clone()), place };
            self.leases.insert(it.shard, lease);
        }
    }

    /// The shard's holder must not move the new place: so the lease ends.
    fn go_on(&mut self, after: SequenceNumber) -> Result<(), ConsumerGroupRefused> {
        let shard = after.shard_index;
        let known = self.leases.get(&shard).map_or((0, Place::Start), |lease| (lease.epoch, lease.place));
        if known.1 == Place::End {
            return Err(ConsumerGroupRefused::Finished { shard });
        }
        self.leases.insert(shard, Lease { epoch: known.0 + 1, holder: None, place: Place::After(after) });
        Ok(())
    }

    /// A place may go back: the group was reset at the source.
    fn follow(&mut self, start: Start, places: &BTreeMap<u32, Place>) {
        self.start = start;
        for (&shard, &place) in places {
            if !matches!(place, Place::After(number) if number.shard_index != shard) {
                let epoch = self.leases.get(&shard).map_or(1, |lease| lease.epoch);
                self.leases.insert(shard, Lease { epoch, holder: None, place });
            }
        }
    }

    /// The members that hold shards, dead or alive.
    pub fn holders(&self) -> impl Iterator<Item = &MemberName> {
        self.leases.by_holder.keys()
    }

    /// The shards that the member holds.
    pub fn leases_of(&self, member: &MemberName) -> impl Iterator<Item = (u32, &Lease)> {
        let held = self.leases.by_holder.get(member).into_iter().flatten();
        held.map(|shard| (*shard, &self.leases[shard]))
    }
}

impl Leases {
    /// Gives the shard this lease, instead of the one before.
    fn insert(&mut self, shard: u32, lease: Lease) {
        self.remove(shard);
        if let Some(holder) = &lease.holder {
            self.by_holder.entry(holder.clone()).or_default().insert(shard);
        }
        self.by_shard.insert(shard, lease);
    }

    /// The shard has no holder any more.
    fn free(&mut self, shard: u32) {
        if let Some(lease) = self.by_shard.get(&shard).cloned() {
            self.insert(shard, Lease { holder: None, ..lease });
        }
    }

    fn remove(&mut self, shard: u32) {
        let Some(holder) = self.by_shard.remove(&shard).and_then(|lease| lease.holder) else { return };
        if let Some(shards) = self.by_holder.get_mut(&holder) {
            shards.remove(&shard);
            if shards.is_empty() {
                self.by_holder.remove(&holder);
            }
        }
    }
}

impl Deref for Leases {
    type Target = BTreeMap<u32, Lease>;

    fn deref(&self) -> &BTreeMap<u32, Lease> {
        &self.by_shard
    }
}

impl From<BTreeMap<u32, Lease>> for Leases {
    fn from(all: BTreeMap<u32, Lease>) -> Leases {
        let mut leases = Leases::default();
        all.into_iter().for_each(|(shard, lease)| leases.insert(shard, lease));
        leases
    }
}

impl Serialize for Leases {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_shard.serialize(serializer)
    }
}

/// What [`plan`] has to know about a shard of the stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardFacts {
    pub parents: Vec<u32>,
    /// When it was closed, in milliseconds since the Unix epoch.
    pub closed_ms: Option<u64>,
}

/// What to change in a consumer group's leases.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    pub given: Vec<Given>,
    /// Leases of shards that the stream has forgotten.
    pub forgotten: Vec<u32>,
    /// Shards that their holders should give back, because other members have fewer.
    pub asked: BTreeSet<u32>,
}

/// Spreads the shards evenly over the members, and moves as few as possible. `shards` are those of the stream; `members` are
/// alive; `overdue` are shards that their holders were asked for, and did not give back in time.
pub fn plan(
    group: &ConsumerGroup,
    shards: &BTreeMap<u32, ShardFacts>,
    members: &BTreeSet<MemberName>,
    overdue: &BTreeSet<u32>,
) -> Plan {
    let forgotten = group.leases.keys().filter(|shard| !shards.contains_key(shard)).copied().collect();
    let mut plan = Plan { forgotten, ..Plan::default() };
    let mut held: BTreeMap<&MemberName, Vec<u32>> = members.iter().map(|member| (member, Vec::new())).collect();
    let mut free = Vec::new();
    for shard in shards.keys().filter(|shard| group.is_ready(**shard, shards)) {
        let holder = group.leases.get(shard).and_then(|lease| lease.holder.as_ref());
        match holder.filter(|_| !overdue.contains(shard)).and_then(|holder| held.get_mut(holder)) {
            Some(shards) => shards.push(*shard),
            None => free.push(*shard),
        }
    }
    if members.is_empty() {
        return plan;
    }
    // The members with the fewest shards get the free ones. Ties go by name, so that every leader decides alike.
    let mut room = GROUP_LEASES_MAX.saturating_sub(held.values().map(Vec::len).sum());
    for shard in free {
        let (member, shards) = held.iter_mut().min_by_key(|(member, shards)| (shards.len(), **member)).expect("some");
        if room == 0 {
            break;
        }
        room -= 1;
        shards.push(shard);
        let epoch = group.leases.get(&shard).map_or(0, |lease| lease.epoch);
        plan.given.push(Given { shard, epoch, to: (*member).clone() });
    }
    let all: usize = held.values().map(Vec::len).sum();
    let (fewest, rest) = (all / held.len(), all % held.len());
    let mut larger = rest;
    let mut by_size: Vec<&Vec<u32>> = held.values().collect();
    by_size.sort_by_key(|shards| std::cmp::Reverse(shards.len()));
    for shards in by_size {
        let fair = fewest + usize::from(larger > 0);
        larger = larger.saturating_sub(1);
        // The newest ones: they have the fewest records behind them.
        plan.asked.extend(shards.iter().rev().take(shards.len().saturating_sub(fair)));
    }
    for given in &plan.given {
        plan.asked.remove(&given.shard);
    }
    plan
}

impl ConsumerGroup {
    /// Whether the shard may be read now: its parents are finished, and it is not.
    fn is_ready(&self, shard: u32, shards: &BTreeMap<u32, ShardFacts>) -> bool {
        let parents_are_done = shards[&shard].parents.iter().all(|parent| self.is_finished(*parent, shards));
        !self.is_finished(shard, shards) && (parents_are_done || planted(Bug::ChildLeasedEarly))
    }

    /// Whether nothing is left to read in the shard: it is processed to its end, forgotten, or was closed before the group
    /// began.
    pub fn is_finished(&self, shard: u32, shards: &BTreeMap<u32, ShardFacts>) -> bool {
        let Some(facts) = shards.get(&shard) else { return true };
        let lease = self.leases.get(&shard);
        let began_later = matches!((self.start, facts.closed_ms), (Start::At(ms), Some(closed_ms)) if closed_ms < ms);
        let is_taken_for_it = planted(Bug::ClosedIsFinished) && facts.closed_ms.is_some();
        lease.is_some_and(|lease| lease.place == Place::End) || began_later || is_taken_for_it
    }
}
