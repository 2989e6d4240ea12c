//! Consumer groups: who is alive, and who reads which shard. The leases and places are in the state of a home group; its
//! leader knows the members.
//!
//! ```text
//!  member ─▶ heartbeat: "after 58 in shard 0" ─▶ log ─▶ places        ◀─ what it holds now, and what it should give back
//!                             │
//!                             ▼
//!                      alive until …      ─▶ plan: free shards to the members with the fewest ─▶ log ─▶ leases
//! ```
//! Invariant: a member that lost a shard moves nothing there any more, whatever this file believes: each lease has an epoch,
//! and the log decides. A new leader knows no members, and takes all holders for alive, for 15 s.
//!
//! Members are told each epoch plus the time when the group was created. Otherwise, a member that holds a shard with epoch 1
//! would not notice that its stream or group was deleted and created again, and would say of the new shard how far it was in the
//! old one.

mod commits;
mod fencing;
mod following;
mod members;
mod routing;
mod shares;
mod stuck;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::catalog::Stream;
use braid_stream::command::GroupCommand;
use braid_stream::consumer_group::{
    self, Change, ConsumerGroup, ConsumerGroupCommand, ConsumerGroupRefused, Place, Plan, Progress, ShardFacts,
};
use braid_stream::group::Applied;
use braid_stream::ids::{GroupId, Offset, ShardId, StreamId};
use braid_stream::name::ConsumerName;
use braid_stream::shard::ShardState;
use braid_stream::slot::{Slot, SlotSet};

use super::access::AccessControl;
use super::cluster::Cluster;
use super::homes::{Homes, tenure};
use super::managed_groups::managing_resource;
use super::stats::ShardStats;
use crate::call::{
    Described, Error, GroupCall, GroupName, GroupReply, Heartbeat, HeldLease, Leases, Reader, ReaderAt, ReaderPlace,
    Reason,
};
use crate::config::NodeConfig;
use crate::peer::Links;
use crate::remote::tell_readers;
use crate::replication::{CatalogHandle, GroupHandle};
use fencing::Sender;
use members::{Members, ToTell};
use stuck::StuckMembers;

/// How long a member may take to give back a shard. It has to finish what it processes, but must not block the others.
const HAND_OVER: Duration = Duration::from_secs(30);

/// Time between two heartbeats of a member that processes records, and while shards move.
const BEAT_MS: u64 = 2_000;
const BEAT_BUSY_MS: u64 = 250;

/// A member without records takes a quarter of its session, but at most this: a new leader must hear it within 15 s.
const BEAT_IDLE_MS: u64 = 5_000;

const HOUR: Duration = Duration::from_secs(3_600);

/// The consumer groups.
pub struct ConsumerGroups {
    cluster: Arc<Cluster>,
    homes: Arc<Homes>,
    access: Arc<AccessControl>,
    /// It is told the groups' positions, to show their lag.
    stats: Arc<ShardStats>,
    /// The members of each Raft group that this node has led.
    members: Mutex<BTreeMap<GroupId, Arc<Members>>>,
    /// How long a consumer group stays without members. 0 means for ever.
    group_expiry_hours: u64,
    pub stuck: StuckMembers,
}

impl ConsumerGroups {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        homes: Arc<Homes>,
        access: Arc<AccessControl>,
        stats: Arc<ShardStats>,
    ) -> ConsumerGroups {
        ConsumerGroups {
            cluster,
            homes,
            access,
            stats,
            members: Mutex::default(),
            group_expiry_hours: config.group_expiry_hours,
            stuck: StuckMembers::new(Duration::from_secs(config.stuck_member_seconds)),
        }
    }

    /// Forgets the sessions of the consumer groups in these slots.
    pub fn forget_sessions(&self, group: &GroupHandle, slots: &SlotSet) {
        self.members(group).forget(slots);
    }

    fn members(&self, group: &GroupHandle) -> Arc<Members> {
        self.members.lock().expect("no panic while locked").entry(group.id()).or_default().clone()
    }

    async fn serve_group_call(
        &self,
        group: &GroupHandle,
        stream: StreamId,
        name: Option<&ConsumerName>,
        asked: &GroupCall,
    ) -> Result<GroupReply, Error> {
        if !matches!(asked, GroupCall::Describe | GroupCall::DescribeWithMetadata) {
            self.cluster.needs_level(group, Level::PRODUCERS).await?;
        }
        let named = || {
            let name = name.ok_or_else(|| Error::invalid("group_name", "it is needed"))?;
            Ok::<_, Error>(group_name(stream, name))
        };
        match asked {
            GroupCall::Describe => {
                self.cluster.confirm_leader(group).await?;
                self.described(group, &routing::slots(stream, name), stream, name).map(GroupReply::Described)
            }
            GroupCall::Heartbeat(beat) => self.beat(group, &named()?, beat, None).await.map(GroupReply::Leases),
            GroupCall::HeartbeatAs { incarnation, beat } => {
                self.beat(group, &named()?, beat, Some(*incarnation)).await.map(GroupReply::Leases)
            }
            GroupCall::HeartbeatWithMetadata { incarnation, beat, shards } => {
                let leases = self.beat(group, &named()?, beat, Some(*incarnation)).await?;
                Ok(commits::with_metadata(group, &named()?, leases, shards))
            }
            GroupCall::DescribeWithMetadata => self.describe_with_metadata(group, &named()?).await,
            GroupCall::Commit(commit) => self.commit(group, &named()?, commit).await,
            GroupCall::IssueIncarnation(member) => {
                self.issue_incarnation(group, named()?, member.clone()).await.map(GroupReply::Incarnation)
            }
            GroupCall::Follow { start, places } => self.follow(group, &named()?, *start, places).await,
            GroupCall::Reset { start, forced } => {
                let name = &named()?;
                self.has_no_members(group, name, *forced).await?;
                // Not while a plan is carried out: it could lease a shard whose parents are about to be read again.
                let _one = self.members(group).balancing.clone().lock_owned().await;
                self.change(group, name, Change::Reset { start: *start }).await?;
                Ok(GroupReply::Done)
            }
            GroupCall::GoOn { after, forced } => {
                let name = &named()?;
                self.cluster.needs_level(group, Level::ONLY_PRODUCERS).await?;
                self.has_no_members(group, name, *forced).await?;
                let shards = self.cluster.catalog()?.state(|c| c.stream_by_id(stream).map(facts)).unwrap_or_default();
                let found = group.state(|state| state.consumers().get(name.stream, &name.name).cloned());
                let is_known = shards.contains_key(&after.shard_index);
                if is_known && found.is_some_and(|found| found.is_finished(after.shard_index, &shards)) {
                    return Err(ConsumerGroupRefused::Finished { shard: after.shard_index }.into());
                }
                self.change(group, name, Change::GoOn { after: *after }).await?;
                Ok(GroupReply::Done)
            }
            GroupCall::Delete { forced } => {
                let name = &named()?;
                self.has_no_members(group, name, *forced).await?;
                let _one = self.members(group).balancing.clone().lock_owned().await; // as above
                self.change(group, name, Change::Delete).await?;
                Ok(GroupReply::Done)
            }
        }
    }

    /// The stream's consumer groups in these slots, or the one with this name.
    pub fn described(
        &self,
        group: &GroupHandle,
        slots: &SlotSet,
        stream: StreamId,
        name: Option<&ConsumerName>,
    ) -> Result<Vec<Described>, Error> {
        let is_wanted = |known: &ConsumerName| {
            name.is_none_or(|name| name == known) && slots.contains(Slot::of_consumer_group(stream, known))
        };
        let found = group.state(|state| {
            let all = state.consumers().of(stream).filter(|(known, _)| is_wanted(known));
            tenure(state, slots).map(|_| Vec::from_iter(all.map(|(name, found)| (name.clone(), found.clone()))))
        })?;
        let described = found.into_iter().map(|(name, found)| {
            let members = self.members(group).alive(group.term(), &group_name(stream, &name), &found);
            Described { name, group: found, members: members.into_iter().collect() }
        });
        Ok(described.collect())
    }

    async fn has_no_members(&self, group: &GroupHandle, name: &GroupName, forced: bool) -> Result<(), Error> {
        self.cluster.confirm_leader(group).await?;
        let found = group.state(|state| state.consumers().get(name.stream, &name.name).cloned());
        let members = found.map_or_else(BTreeSet::new, |found| self.members(group).alive(group.term(), name, &found));
        match members.first() {
            Some(member) if !forced => {
                let why = format!(
                    "consumer group {} has {} members, such as {member}: stop them, or force it",
                    name.name,
                    members.len()
                );
                Err(Error::new(Reason::NotPossible, why))
            }
            _ => Ok(()),
        }
    }

    async fn beat(
        &self,
        group: &GroupHandle,
        name: &GroupName,
        beat: &Heartbeat,
        incarnation: Option<u64>,
    ) -> Result<Leases, Error> {
        // A group may have ten thousand shards, and a heartbeat is about a few of them: nothing is copied, or looked at again.
        let known =
            || group.state(|state| state.consumers().get(name.stream, &name.name).map(|found| found.created_ms));
        let gone = || Error::from(ConsumerGroupRefused::NoSuchGroup { name: name.name.clone() });
        let created_ms = match known() {
            Some(created_ms) => created_ms,
            None => {
                let create = Change::Create { at_ms: self.cluster.now_ms(), start: beat.start };
                self.change(group, name, create).await?;
                known().ok_or_else(gone)?
            }
        };
        if group.state(|state| state.consumers().idle_hours(name.stream, &name.name)) > 0 {
            self.change(group, name, Change::Idle { hours: 0 }).await?;
        }
        let Heartbeat { member, leaves, .. } = beat;
        let sender = Sender { name, member, incarnation };
        self.take_member_name(group, &sender).await?;
        let own_epoch = |told: u64| told.checked_sub(created_ms);
        let own = |told: &Progress| Some(Progress { epoch: own_epoch(told.epoch)?, ..told.clone() });
        let progress: Vec<Progress> = beat.progress.iter().filter_map(own).collect();
        let released = beat.released.iter().filter_map(|(shard, epoch)| Some((*shard, own_epoch(*epoch)?)));
        let mut released: Vec<(u32, u64)> = released.collect();
        if *leaves {
            sender.read(group, |found| {
                released.extend(found.leases_of(member).map(|(shard, lease)| (shard, lease.epoch)))
            })?;
        }
        let frees = !released.is_empty() || progress.iter().any(|progress| progress.place == Place::End);
        if progress.is_empty() && released.is_empty() {
            // Otherwise, a former leader would tell its members for ever what they hold.
            self.cluster.confirm_leader(group).await?;
        } else {
            let report = Change::Report { member: member.clone(), progress: progress.clone(), released };
            self.cluster.needs_level(group, report.level()).await?;
            self.change(group, name, report).await?;
        }
        let term = group.term();
        let differs = sender.read(group, |found| self.members(group).hear(term, name, found, beat))?;
        // Everything else that moves shards is seen within a second, by `tend_consumer_groups`.
        let moving = if differs || frees {
            self.balance(group, name).await?
        } else {
            self.members(group).are_moving(term, name)
        };
        let asked = self.members(group).asked(term, name, Duration::ZERO);
        let (start, mut held) = sender.read(group, |found| {
            let held = found.leases_of(member).map(|(shard, lease)| {
                let epoch = found.created_ms + lease.epoch;
                let place = lease.place;
                let asked = asked.contains(&shard);
                HeldLease { shard, epoch, place, group: None, asked }
            });
            (found.start, held.collect::<Vec<_>>())
        })?;
        self.cluster.catalog()?.state(|c| {
            let shards = c.stream_by_id(name.stream).map(|stream| &stream.shards);
            held.iter_mut()
                .for_each(|lease| lease.group = shards.and_then(|all| all.get(&lease.shard)).map(|shard| shard.group));
        });
        let next_ms = if moving {
            BEAT_BUSY_MS
        } else if progress.is_empty() {
            (beat.session_ms / 4).clamp(BEAT_MS, BEAT_IDLE_MS)
        } else {
            BEAT_MS
        };
        Ok(Leases { held, start, next_ms })
    }

    /// Gives free shards to members, and asks those with too many for some. Returns whether there is more to do soon.
    async fn balance(&self, group: &GroupHandle, name: &GroupName) -> Result<bool, Error> {
        let _one = self.members(group).balancing.clone().lock_owned().await;
        let Some(found) = group.state(|state| state.consumers().get(name.stream, &name.name).cloned()) else {
            return Ok(false);
        };
        let facts = self.cluster.catalog()?.state(|c| c.stream_by_id(name.stream).map(facts));
        let Some(shards) = facts else { return Ok(false) };
        let term = group.term();
        let alive = self.members(group).alive(term, name, &found);
        if alive.is_empty() {
            self.free_all(group, name, &found).await?;
        }
        let overdue = self.members(group).asked(term, name, HAND_OVER);
        let Plan { given, mut forgotten, asked } = consumer_group::plan(&found, &shards, &alive, &overdue);
        // This node's catalog may not know a new shard yet. Its place must not be lost.
        let catalog = self.cluster.catalog()?;
        let is_sure = forgotten.is_empty() || planted(Bug::NewPlaceForgotten) || catalog.is_current().await;
        let lacks = |shard: &u32| {
            catalog.state(|c| c.stream_by_id(name.stream).is_some_and(|stream| !stream.shards.contains_key(shard)))
        };
        forgotten.retain(|shard| is_sure && lacks(shard));
        let moving = !given.is_empty() || !asked.is_empty();
        self.members(group).ask(term, name, asked, moving);
        if !given.is_empty() || !forgotten.is_empty() {
            reachable!(Mark::ShardsLeased);
            self.change(group, name, Change::Assign { given, forgotten }).await?;
        }
        Ok(moving || !is_sure)
    }

    /// Takes all shards from their holders, who are dead. Every new leader would take these for alive again, and a new member
    /// would wait: once for as long as leaders changed more often than every 15 s.
    async fn free_all(&self, group: &GroupHandle, name: &GroupName, found: &ConsumerGroup) -> Result<(), Error> {
        for member in found.holders() {
            let released = found.leases_of(member).map(|(shard, lease)| (shard, lease.epoch)).collect();
            let report = Change::Report { member: member.clone(), progress: Vec::new(), released };
            self.change(group, name, report).await?;
        }
        Ok(())
    }

    /// Runs on the leader of the consumer group's home: proposes the change.
    pub async fn change(&self, group: &GroupHandle, name: &GroupName, change: Change) -> Result<(), Error> {
        let _turn = self.admit(group, name, &change).await?;
        let command = ConsumerGroupCommand { stream: name.stream, name: name.name.clone(), change };
        match self.homes.propose_keyed(group, GroupCommand::ConsumerGroup(command)).await? {
            Applied::ConsumerGroup(done) => done.map_err(Error::from),
            other => panic!("a change of a consumer group was answered with {other:?}"),
        }
    }

    /// As a Raft group's leader: gives the shards of dead members to others, and deletes the groups of deleted
    /// streams.
    pub async fn tend_consumer_groups(&self, catalog: &CatalogHandle, of: GroupId) {
        // A new leader may not know the last leases yet.
        let Some(group) = &self.cluster.group(of).ok().filter(GroupHandle::has_caught_up) else { return };
        let all: BTreeSet<GroupName> =
            group.state(|state| state.consumers().all().map(|(stream, name, _)| group_name(stream, name)).collect());
        self.members(group).retain(|name| all.contains(name));
        for name in all {
            let lacks_stream = || catalog.state(|c| c.stream_by_id(name.stream).is_none());
            if lacks_stream() && catalog.is_current().await && lacks_stream() {
                let _ = self.change(group, &name, Change::Delete).await; // the next round tries again
                continue;
            }
            self.expire_consumer_group(group, &name).await;
            let Some(digest) = self.digest(catalog, group, &name) else { continue };
            if self.members(group).are_at_rest(group.term(), &name, digest) {
                continue;
            }
            match self.balance(group, &name).await {
                // Otherwise the plan may have been made for something else.
                Ok(false) if self.digest(catalog, group, &name) == Some(digest) => {
                    self.members(group).rest(group.term(), &name, digest);
                }
                Ok(_) => {}
                Err(why) => tracing::debug!("consumer group {}: {why:?}", name.name),
            }
        }
    }

    /// Deletes the group if it had no members for as long as the operator allows. Only hours count in which a leader has seen that: a
    /// cluster that was off, or a clock that jumps, makes no group older.
    async fn expire_consumer_group(&self, group: &GroupHandle, name: &GroupName) {
        let never = self.group_expiry_hours == 0 || managing_resource(&name.name).is_some();
        if never || group.state(|state| state.level()) < Level::ONLY_PRODUCERS {
            return;
        }
        let (known, idle) = group.state(|state| {
            let all = state.consumers();
            (all.get(name.stream, &name.name).cloned(), all.idle_hours(name.stream, &name.name))
        });
        let Some(known) = known else { return };
        let is_alive = !self.members(group).alive(group.term(), name, &known).is_empty();
        if !self.members(group).has_idled(group.term(), name, is_alive, HOUR) {
            return;
        }
        let change = if u64::from(idle) < self.group_expiry_hours {
            Change::Idle { hours: idle + 1 }
        } else {
            tracing::info!(stream = name.stream.0, "consumer group {} expires", name.name);
            Change::Expire { hours: idle }
        };
        let _ = self.change(group, name, change).await; // an hour later, the next one
    }

    /// A digest of all that a plan depends on. To compute it takes far less time than a plan. `None`: the group is gone.
    fn digest(&self, catalog: &CatalogHandle, group: &GroupHandle, name: &GroupName) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        // A stream's shards have ascending numbers, and their parents never change.
        catalog.state(|c| {
            let shards = &c.stream_by_id(name.stream)?.shards;
            (shards.len(), shards.last_key_value().map(|(index, _)| *index)).hash(&mut hasher);
            Some(())
        })?;
        group.state(|state| {
            let found = state.consumers().get(name.stream, &name.name)?;
            self.members(group).alive(group.term(), name, found).hash(&mut hasher);
            (found.created_ms, found.start).hash(&mut hasher);
            for (shard, lease) in found.leases.iter() {
                // Each new holder has a new epoch. So a shard that went away and came back counts as a change, too.
                (shard, lease.epoch, lease.holder.is_some(), lease.place == Place::End).hash(&mut hasher);
            }
            Some(hasher.finish())
        })
    }

    /// As a Raft group's leader: tells the shards' leaders how far each group is. So `braid consumer lag` shows
    /// what the group has not processed yet, also when all its members are dead.
    pub async fn tell_consumer_groups(&self, catalog: &CatalogHandle, links: &Links, of: GroupId) {
        // A new leader may not know the last leases yet, and would take their holders for strangers.
        let Some(group) = &self.cluster.group(of).ok().filter(GroupHandle::has_caught_up) else { return };
        let streams: BTreeSet<StreamId> =
            group.state(|state| state.consumers().all().map(|(stream, ..)| stream).collect());
        let opened =
            |stream: &Stream| stream.shards.iter().map(|(index, shard)| (*index, shard.created_s * 1_000)).collect();
        let shards: BTreeMap<StreamId, Vec<(u32, u64)>> =
            catalog.state(|c| streams.iter().filter_map(|id| Some((*id, opened(c.stream_by_id(*id)?)))).collect());
        let term = group.term();
        let all: BTreeMap<GroupName, Vec<(u32, ReaderAt)>> = group.state(|state| {
            // Those that have migrated are not gone.
            self.members(group).forget(&(&SlotSet::all() - &state.slots()));
            let of_group = |(stream, name, found): (StreamId, &ConsumerName, &ConsumerGroup)| {
                let name = group_name(stream, name);
                let shards = shards.get(&stream)?;
                self.members(group).alive(term, &name, found); // forgets the dead ones
                Some((name, places(found, shards)))
            };
            state.consumers().all().filter_map(of_group).collect()
        });
        for (name, places) in self.members(group).take_gone(term, &all.keys().cloned().collect()) {
            self.tell_places(catalog, links, &name, places).await;
        }
        for (name, places) in all {
            if group.term() != term {
                return; // while others were told, this node has lost the leadership, and perhaps got it again
            }
            let places = self.members(group).news(term, &name, places);
            self.tell_places(catalog, links, &name, places).await;
        }
    }

    async fn tell_places(&self, catalog: &CatalogHandle, links: &Links, name: &GroupName, places: Vec<ToTell>) {
        if places.is_empty() {
            return;
        }
        let mut by_group: BTreeMap<GroupId, Vec<ReaderPlace>> = BTreeMap::new();
        let groups: BTreeMap<u32, GroupId> = catalog.state(|c| {
            c.stream_by_id(name.stream)
                .into_iter()
                .flat_map(|stream| &stream.shards)
                .map(|(index, shard)| (*index, shard.group))
                .collect()
        });
        for (index, at, silent) in places {
            let (Some(group), shard) = (groups.get(&index), ShardId { stream: name.stream, index }) else { continue };
            let reader = Reader::Client(name.name.as_str().to_string());
            by_group.entry(*group).or_default().push(ReaderPlace { shard, reader, at, is_group: true, silent });
        }
        let me = links.directory().me().node;
        for (group, places) in by_group {
            let replicas = catalog.state(|c| c.groups().get(&group).cloned()).unwrap_or_default();
            for node in replicas {
                if node == me {
                    self.stats.learn_readers(group, places.clone())
                } else {
                    tell_readers(links, node, group, &places).await
                }
            }
        }
    }
}

/// What the group processes next in each shard. `shards`: when each of them was opened, in milliseconds since the Unix epoch.
fn places(group: &ConsumerGroup, shards: &[(u32, u64)]) -> Vec<(u32, ReaderAt)> {
    let place = |index: u32, opened_ms: u64| match group.leases.get(&index).map(|lease| lease.place) {
        Some(Place::After(number)) if number.is_beginning() => ReaderAt::Next(Offset::ZERO),
        Some(Place::After(number)) => ReaderAt::Next(number.offset.advance(1)),
        Some(Place::From(offset)) => ReaderAt::Next(offset),
        Some(Place::End) => ReaderAt::Next(Offset(u64::MAX)),
        // All of a later shard is for the group, also while nobody has it: its members may have died before the shard was opened.
        Some(Place::Start) | None => match group.start {
            consumer_group::Start::At(ms) if opened_ms < ms => ReaderAt::Since(ms),
            _ => ReaderAt::Next(Offset::ZERO),
        },
    };
    shards.iter().map(|&(index, opened_ms)| (index, place(index, opened_ms))).collect()
}

fn group_name(stream: StreamId, name: &ConsumerName) -> GroupName {
    GroupName { stream, name: name.clone() }
}

fn facts(stream: &Stream) -> BTreeMap<u32, ShardFacts> {
    let closed = |state: &ShardState| match state {
        ShardState::Open => None,
        ShardState::Closed { at_ms, .. } => Some(*at_ms),
    };
    let facts = |shard: &braid_stream::catalog::StreamShard| ShardFacts {
        parents: shard.parents.into_iter().flatten().collect(),
        closed_ms: closed(&shard.state),
    };
    stream.shards.iter().map(|(index, shard)| (*index, facts(shard))).collect()
}

#[cfg(test)]
mod tests {
    use braid_log::Term;
    use braid_stream::consumer_group::Lease;
    use braid_stream::name::MemberName;
    use braid_stream::sequence::SequenceNumber;

    use super::*;

    /// The lag of a group without members once was 0 after a split, and that of a finished shard stayed.
    #[test]
    fn every_shard_that_the_group_has_to_read_has_a_place() {
        let after = |offset| SequenceNumber { created_s: 1, shard_index: 1, offset: Offset(offset), arrival_s: 1 };
        let lease = |place| Lease { epoch: 1, holder: None, place };
        let leases = [(0, lease(Place::End)), (1, lease(Place::After(after(6)))), (2, lease(Place::Start))];
        let mut group = ConsumerGroup {
            created_ms: 0,
            start: consumer_group::Start::At(5_000),
            leases: BTreeMap::from(leases).into(),
        };
        let shards = [(0, 1_000), (1, 1_000), (2, 1_000), (3, 1_000), (4, 7_000)];
        let [end, seven, zero] = [u64::MAX, 7, 0].map(|next| ReaderAt::Next(Offset(next)));
        let since = ReaderAt::Since(5_000);
        assert_eq!(places(&group, &shards), [(0, end), (1, seven), (2, since), (3, since), (4, zero)]);
        group.start = consumer_group::Start::Horizon;
        assert_eq!(places(&group, &shards), [(0, end), (1, seven), (2, zero), (3, zero), (4, zero)]);
    }

    #[test]
    fn a_group_after_the_starting_number_has_yet_to_read_the_first_record() {
        let lease = Lease { epoch: 1, holder: None, place: Place::After(SequenceNumber::beginning(1, 0)) };
        let start = consumer_group::Start::Horizon;
        let group = ConsumerGroup { created_ms: 0, start, leases: BTreeMap::from([(0, lease)]).into() };
        assert_eq!(places(&group, &[(0, 1_000)]), [(0, ReaderAt::Next(Offset::ZERO))]);
    }

    #[test]
    fn only_time_without_members_counts() {
        let members = Members::default();
        let term = Term(1);
        let name = GroupName { stream: StreamId(1), name: ConsumerName::parse("billing").unwrap() };
        let start = consumer_group::Start::Horizon;
        let group = ConsumerGroup { created_ms: 0, start, leases: BTreeMap::new().into() };
        assert!(members.alive(term, &name, &group).is_empty());
        let has_idled = |is_alive, hour| members.has_idled(term, &name, is_alive, hour);
        assert!(!has_idled(false, HOUR), "its first hour begins");
        assert!(has_idled(false, Duration::ZERO));
        assert!(!has_idled(true, Duration::ZERO));
    }

    /// A new leader once gave away the shards of every holder that it had not heard yet.
    #[test]
    fn holders_that_a_new_leader_has_not_heard_are_alive() {
        let named = |name: &str| MemberName::parse(name).unwrap();
        let lease = |name| Lease { epoch: 1, holder: Some(named(name)), place: Place::Start };
        let group = ConsumerGroup {
            created_ms: 0,
            start: consumer_group::Start::Horizon,
            leases: BTreeMap::from([(0, lease("a")), (1, lease("b"))]).into(),
        };
        let name = GroupName { stream: StreamId(1), name: ConsumerName::parse("billing").unwrap() };
        let beat = Heartbeat {
            member: named("a"),
            start: group.start,
            progress: vec![],
            released: vec![],
            session_ms: 5_000,
            leaves: false,
        };
        let members = Members::default();
        for term in [1, 2] {
            assert!(!members.hear(Term(term), &name, &group, &beat), "it held a shard before");
            assert_eq!(members.alive(Term(term), &name, &group), [named("a"), named("b")].into());
        }
    }
}
