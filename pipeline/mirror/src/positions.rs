//! Copies what producers and consumers need to continue at the mirror.
//!
//! Invariant: no copied position is beyond the mirrored end. Otherwise, after a forced promotion, a consumer would take a shard for
//! finished that the mirror has yet to close, or wait for a record that never comes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::consumer_group::Place;
use braid_stream::mirror::calls::{GroupPlaces, ShardEnd, WriteCall};
use braid_stream::{GroupId, SequenceNumber};
use futures_util::future::try_join_all;

use crate::lineage::Shards;
use crate::session::Session;
use crate::{MirrorError, kcl};

/// The pause between two rounds. Each position adds to it, so that a large stream costs the source no more than a small one.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_POSITION: Duration = Duration::from_millis(1);

/// Slices carry their producers' numbers. This is only for idle producers.
const PRODUCERS_EVERY: Duration = Duration::from_secs(60);

/// The mirror's shards and their ends.
pub struct MirroredShards<'a> {
    pub shards: &'a Shards,
    pub ends: &'a BTreeMap<u32, ShardEnd>,
}

impl MirroredShards<'_> {
    /// Whether the mirror has the record with this number, or had it.
    pub fn has(&self, number: &SequenceNumber) -> bool {
        number.is_beginning() || number.offset < self.ends[&number.shard_index].next
    }

    /// The number of the shard's last record. `None` if it never had one.
    pub fn last_number(&self, shard_index: u32) -> Option<SequenceNumber> {
        let end = &self.ends[&shard_index];
        let created_s = self.shards[&shard_index].created_s;
        Some(SequenceNumber {
            created_s,
            shard_index,
            offset: end.next.previous()?,
            arrival_s: end.last_time_ms / 1_000,
        })
    }

    /// The furthest place at the mirror that is not beyond `place`.
    fn clamp(&self, shard: u32, place: Place) -> Place {
        let is_within = match place {
            Place::Start => true,
            Place::From(offset) => offset <= self.ends[&shard].next,
            Place::After(number) => number.shard_index == shard && self.has(&number),
            Place::End => !self.shards[&shard].is_open(),
        };
        match place {
            _ if is_within => place,
            Place::From(_) => Place::Start,
            _ => self.last_number(shard).map_or(Place::Start, Place::After),
        }
    }

    /// The group's places at the mirror, and whether it has read further at the source.
    fn clamp_group(&self, group: &GroupPlaces) -> (BTreeMap<u32, Place>, bool) {
        let mut places = BTreeMap::new();
        let mut is_ahead = false;
        for (&shard, &place) in &group.places {
            let has_read = matches!(place, Place::After(_) | Place::End);
            if self.shards.contains_key(&shard) {
                places.insert(shard, self.clamp(shard, place));
                is_ahead |= has_read && places[&shard] != place;
            } else {
                is_ahead |= has_read && self.shards.keys().next_back() < Some(&shard);
            }
        }
        (places, is_ahead)
    }
}

impl Session<'_> {
    pub async fn follow_positions(&self) -> Result<Infallible, MirrorError> {
        let mut producers_at = Instant::now() + PAUSE;
        loop {
            let positions = self.copy_positions().await?;
            if producers_at <= Instant::now() {
                self.copy_producers().await?;
                producers_at = Instant::now() + PRODUCERS_EVERY;
            }
            self.state().has_positions = true;
            time::sleep(PAUSE.max(PAUSE_PER_POSITION * positions as u32)).await;
        }
    }

    /// Returns how many there are.
    pub async fn copy_positions(&self) -> Result<usize, MirrorError> {
        let applications = &self.copy.options.kcl_applications;
        let leases = try_join_all(applications.iter().map(|application| self.source.kcl_leases(application)));
        let (groups, leases) = futures_util::try_join!(self.source.consumer_groups(), leases)?;
        let mut readers_ahead = Vec::new();
        if !groups.is_empty() || !leases.is_empty() {
            let (source, target) = self.descriptions();
            let ends = self.target.ends(&target).await?;
            let mirrored = MirroredShards { shards: &target.shards, ends: &ends };
            readers_ahead = self.copy_groups(&groups, &mirrored).await?;
            for (application, leases) in applications.iter().zip(&leases) {
                let foreign = || MirrorError::ForeignCheckpoints(application.clone());
                let (wanted, is_ahead) = kcl::clamp(leases, &source.shards, &mirrored).ok_or_else(foreign)?;
                let known = self.target.kcl_leases(application).await?;
                let changes = kcl::changes(&known, wanted);
                if !leases.is_empty() && !changes.is_empty() {
                    if !kcl::may_replace(&known, leases, &source.shards) {
                        return Err(MirrorError::TableInUse(application.clone()));
                    }
                    self.target
                        .write(WriteCall::KclLeases { application: application.clone(), leases: changes })
                        .await?;
                }
                readers_ahead.extend(is_ahead.then(|| format!("KCL application {application}")));
            }
        }
        self.copy.lock().readers_ahead = readers_ahead;
        Ok(groups.iter().map(|group| group.places.len()).chain(leases.iter().map(BTreeMap::len)).sum())
    }

    /// Returns the groups that have read beyond the mirrored end.
    async fn copy_groups(
        &self,
        groups: &[GroupPlaces],
        mirrored: &MirroredShards<'_>,
    ) -> Result<Vec<String>, MirrorError> {
        let known = self.target.consumer_groups().await?;
        let mut ahead = Vec::new();
        let mut writes = Vec::new();
        for group in groups {
            let (mut places, is_ahead) = mirrored.clamp_group(group);
            ahead.extend(is_ahead.then(|| format!("consumer group {}", group.name)));
            let known = known.iter().find(|known| known.name == group.name);
            // A namesake of a deleted group has not reached all of that one's shards.
            let reached = known.iter().flat_map(|known| known.places.keys());
            for &shard in reached.filter(|shard| mirrored.shards.contains_key(shard)) {
                places.entry(shard).or_insert(Place::Start);
            }
            places.retain(|shard, place| known.is_none_or(|known| known.places.get(shard) != Some(place)));
            if !places.is_empty() || known.is_none_or(|known| known.start != group.start) {
                writes.push(self.target.write(WriteCall::ConsumerGroup(GroupPlaces { places, ..group.clone() })));
            }
        }
        try_join_all(writes).await?;
        Ok(ahead)
    }

    pub async fn copy_producers(&self) -> Result<(), MirrorError> {
        let (source, _) = self.descriptions();
        let homes: BTreeSet<GroupId> =
            source.shards.values().filter(|shard| shard.is_open()).map(|shard| shard.group).collect();
        let copy_group = |group| async move {
            let mut from = None;
            loop {
                let piece = self.source.producers(group, from).await?;
                if !piece.producers.is_empty() {
                    self.target.write(WriteCall::Producers(piece.producers)).await?;
                }
                if piece.next.is_none() {
                    return Ok(());
                }
                from = piece.next;
            }
        };
        try_join_all(homes.into_iter().map(copy_group)).await.map(drop)
    }
}

#[cfg(test)]
pub mod tests {
    use braid_stream::Offset;
    use braid_stream::consumer_group::Start;
    use braid_stream::name::ConsumerName;

    use super::*;
    use crate::lineage::tests::{family, mirrored};

    /// Closed shards have ten records, and open ones five.
    pub fn ends(shards: &Shards) -> BTreeMap<u32, ShardEnd> {
        let end = |next| ShardEnd {
            trimmed: Offset::ZERO,
            next: Offset(next),
            last_time_ms: 99_000,
            bytes: 0,
            closed_ms: None,
        };
        shards.iter().map(|(index, shard)| (*index, end(if shard.is_open() { 5 } else { 10 }))).collect()
    }

    pub fn number(shard_index: u32, offset: u64) -> SequenceNumber {
        SequenceNumber {
            created_s: family()[&shard_index].created_s,
            shard_index,
            offset: Offset(offset),
            arrival_s: 99,
        }
    }

    fn clamped(places: &[(u32, Place)]) -> (Vec<(u32, Place)>, bool) {
        let shards = mirrored(&[1, 2]);
        let name = ConsumerName::parse("billing").unwrap();
        let group = GroupPlaces { name, start: Start::Horizon, places: places.iter().copied().collect() };
        let (places, is_ahead) = MirroredShards { shards: &shards, ends: &ends(&shards) }.clamp_group(&group);
        (places.into_iter().collect(), is_ahead)
    }

    #[test]
    fn places_within_the_mirror_stay() {
        let places = [(0, Place::End), (1, Place::After(number(1, 4))), (2, Place::From(Offset(5)))];
        assert_eq!(clamped(&places), (places.to_vec(), false));
    }

    #[test]
    fn a_group_that_is_ahead_continues_after_the_last_mirrored_record() {
        let last = |shard| (shard, Place::After(number(shard, 4)));
        assert_eq!(clamped(&[(1, Place::After(number(1, 5)))]), (vec![last(1)], true));
        assert_eq!(clamped(&[(1, Place::End), (2, Place::End)]), (vec![last(1), last(2)], true));
        assert_eq!(clamped(&[(3, Place::After(number(3, 0)))]), (vec![], true));
    }
}
