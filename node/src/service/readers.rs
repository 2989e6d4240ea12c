//! What shards hold, and how far their readers are: the leader of a shard's group remembers where each reader is.
//!
//! ```text
//!  a read ─▶ the reader's next offset ─┬─▶ what it has not read: from there to the shard's end, as it is now
//!                                      ├─▶ how old that is: the arrival of the record there
//!                                      └─▶ every 10 s to the group's other replicas: one of them may lead next
//! ```
//! Invariant: only positions are stored, so a reader's lag grows while it is silent, whoever else reads and whichever node
//! leads. The memory is bounded: [`READERS_MAX`] readers per shard.
//!
//! Deliberately absent: what a reader has processed. A node only knows what it has sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::iterator::Position;
use braid_stream::name::StreamName;
use braid_stream::shard::Shard;
use futures_util::future::join_all;

use super::Service;
use super::groups::TELL_ALL;
use super::leaders::{ByGroup, Part};
use crate::call::{Call, Error, Reader, ReaderAt, ReaderLag, ReaderPlace, ShardContents, StreamContents};
use crate::metrics::shards::Unread;
use crate::peer::Links;
use crate::remote::{Remote, tell_readers};
use crate::replication::{CatalogHandle, GroupHandle};
use crate::routing::StreamRoutes;

/// Enough for all registered consumers, and some programs. A further reader takes the place of the one that has been
/// silent for the longest time.
const READERS_MAX: usize = 32;

/// How long to remember readers without a name. Tools that look into a stream once have none.
const PASSING: Duration = Duration::from_secs(60);

/// How long to remember a consumer group that is not told any more: it was deleted.
const UNTOLD: Duration = Duration::from_secs(5 * TELL_ALL.as_secs());

/// How long a report waits for the arrival times in sealed extents. After that, the last known ones serve.
const ARRIVALS_WAIT: Duration = Duration::from_millis(500);

/// Where the readers are, in the shards of which this node has a replica.
#[derive(Default)]
pub struct Readers {
    shards: Mutex<BTreeMap<ShardId, OfShard>>,
    /// For each group: when its other replicas were told about all readers, and when about the last ones.
    told: Mutex<BTreeMap<GroupId, (Instant, Instant)>>,
}

/// The readers of one shard.
struct OfShard {
    group: GroupId,
    places: BTreeMap<Reader, Place>,
}

/// Where a reader is.
#[derive(Clone, Copy)]
struct Place {
    /// The first offset that it has not read.
    next: Offset,
    /// When this node learned of it, and how long the reader had been silent then.
    noted: Instant,
    silent: Duration,
    /// Another node has told this one, and tells the group's other replicas, too.
    heard: bool,
    is_group: bool,
}

impl OfShard {
    /// Forgets readers that have been silent for too long: after `retention`, a reader has lost everything that it had not
    /// read. A consumer group stays until it is deleted.
    fn forget_silent(&mut self, retention: Duration) {
        self.places.retain(|reader, place| {
            if place.is_group {
                return place.noted.elapsed() < UNTOLD;
            }
            let remembered = if *reader == Reader::Client(String::new()) { PASSING } else { retention.max(PASSING) };
            place.silence() < remembered
        });
    }
}

impl Place {
    fn told(&self, shard: ShardId, reader: &Reader) -> ReaderPlace {
        let (at, silent) = (ReaderAt::Next(self.next), self.silence());
        ReaderPlace { shard, reader: reader.clone(), at, is_group: self.is_group, silent }
    }

    fn silence(&self) -> Duration {
        self.silent + self.noted.elapsed()
    }
}

impl Readers {
    /// Notes that `reader` has just read everything before `next`.
    pub fn note(&self, group: GroupId, shard: ShardId, reader: &Reader, next: Offset) {
        let place = Place { next, noted: Instant::now(), silent: Duration::ZERO, heard: false, is_group: false };
        self.learn(group, shard, reader.clone(), place);
    }

    /// Takes over a place, unless a newer one of the same reader is known.
    fn learn(&self, group: GroupId, shard: ShardId, reader: Reader, place: Place) {
        let mut shards = self.shards.lock().expect("no panic while locked");
        let of_shard = shards.entry(shard).or_insert_with(|| OfShard { group, places: BTreeMap::new() });
        of_shard.group = group;
        let places = &mut of_shard.places;
        if let Some(known) = places.get_mut(&reader) {
            if place.is_group || place.silent <= known.silence() {
                *known = place;
            }
            return;
        }
        if places.len() >= READERS_MAX {
            let silent = places.iter().max_by_key(|(_, place)| place.silence()).map(|(reader, _)| reader.clone());
            places.remove(&silent.expect("the shard has readers"));
        }
        places.insert(reader, place);
    }

    /// The reader does not exist any more.
    fn forget_reader(&self, shard: ShardId, reader: &Reader) {
        if let Some(of_shard) = self.shards.lock().expect("no panic while locked").get_mut(&shard) {
            of_shard.places.remove(reader);
        }
    }

    /// The places of a shard's readers.
    fn of(&self, shard: ShardId, retention: Duration) -> Vec<(Reader, Place)> {
        let mut shards = self.shards.lock().expect("no panic while locked");
        let Some(of_shard) = shards.get_mut(&shard) else { return Vec::new() };
        of_shard.forget_silent(retention);
        of_shard.places.iter().map(|(reader, place)| (reader.clone(), *place)).collect()
    }

    /// The first offset that the slowest of a shard's readers has not read.
    fn slowest(&self, shard: ShardId, retention: Duration) -> Option<Offset> {
        let mut shards = self.shards.lock().expect("no panic while locked");
        let of_shard = shards.get_mut(&shard)?;
        of_shard.forget_silent(retention);
        of_shard.places.values().map(|place| place.next).min()
    }

    /// Where the readers of a group's shards are, except those that pass by, and those that have not been heard of since the
    /// last call. Now and then, all of them: some replicas may have missed what was said.
    fn news(&self, group: GroupId) -> Vec<ReaderPlace> {
        let now = Instant::now();
        let since = {
            let mut told = self.told.lock().expect("no panic while locked");
            let known = told.get(&group).copied().filter(|(all, _)| all.elapsed() < TELL_ALL);
            told.insert(group, (known.map_or(now, |(all, _)| all), now));
            known.map(|(_, last)| last)
        };
        let shards = self.shards.lock().expect("no panic while locked");
        let of_group = shards.iter().filter(|(_, it)| it.group == group);
        let places = of_group.flat_map(|(shard, it)| it.places.iter().map(|(reader, place)| (*shard, reader, place)));
        let own = places.filter(|(_, _, place)| !place.is_group);
        let news = own.filter(|(_, _, place)| since.is_none_or(|last| place.noted >= last && !place.heard));
        let named = news.filter(|(_, reader, _)| **reader != Reader::Client(String::new()));
        named.map(|(shard, reader, place)| place.told(shard, reader)).collect()
    }

    /// Where the readers of these shards are.
    pub(super) fn of_shards(&self, wanted: &BTreeSet<ShardId>) -> Vec<ReaderPlace> {
        let shards = self.shards.lock().expect("no panic while locked");
        let known = wanted.iter().filter_map(|shard| shards.get_key_value(shard));
        known.flat_map(|(shard, known)| known.places.iter().map(|(reader, place)| place.told(*shard, reader))).collect()
    }

    /// The first offset that each of a shard's readers has not read.
    pub(super) fn offsets(&self, shard: ShardId) -> Vec<Offset> {
        let shards = self.shards.lock().expect("no panic while locked");
        shards.get(&shard).into_iter().flat_map(|known| known.places.values()).map(|place| place.next).collect()
    }

    /// The shards that have readers, with their groups.
    fn shards(&self) -> Vec<(ShardId, GroupId)> {
        let shards = self.shards.lock().expect("no panic while locked");
        shards.iter().map(|(shard, it)| (*shard, it.group)).collect()
    }

    fn forget(&self, shard: ShardId) {
        self.shards.lock().expect("no panic while locked").remove(&shard);
    }
}

impl Part for StreamContents {
    fn only(&mut self, asked: &[u32]) -> Vec<u32> {
        self.shards.retain(|it| asked.contains(&it.shard));
        let lacks = |index: &u32| self.shards.iter().all(|it| it.shard != *index);
        asked.iter().copied().filter(lacks).collect()
    }
}

impl Service {
    /// What the shards of a stream hold, closed ones included, or only the shard with the index `only`.
    pub async fn contents(&self, call: &Call, name: &StreamName, only: Option<u32>) -> Result<StreamContents, Error> {
        let routes = match only {
            None => self.router.serving_stream(name).await?,
            Some(index) => self.subject_named(name, index).await?.routes,
        };
        let mut wanted = ByGroup::new();
        for (&index, shard) in routes.stream.shards.iter().filter(|(index, _)| only.is_none_or(|only| only == **index))
        {
            wanted.entry(shard.group).or_default().push(index);
        }
        let led = wanted.keys().filter(|group| self.router.group(**group).is_ok_and(|group| group.is_leader()));
        let _ = time::timeout(ARRIVALS_WAIT, join_all(led.map(|group| self.learn_arrivals(*group)))).await;
        let here = |group, shards: &[u32]| {
            let shards = shards.iter().filter_map(|&index| self.contents_here(&routes, group, index)).collect();
            StreamContents { shards, missing: Vec::new() }
        };
        let there = |node: Remote, deadline| async move { node.contents(name, only, deadline).await };
        let (parts, missing) = self.ask_leaders(call, wanted, here, there).await;
        let mut shards: Vec<_> = parts.into_iter().flat_map(|it| it.shards).collect();
        shards.sort_unstable_by_key(|it| it.shard);
        Ok(StreamContents { shards, missing })
    }

    /// `None` if this node has no replica of the group, or does not have the shard yet.
    fn contents_here(&self, routes: &StreamRoutes, group: GroupId, index: u32) -> Option<ShardContents> {
        let group = self.router.group(group).ok()?;
        let shard = group.state(|it| it.shard(routes.stream.shard_id(index)).cloned())?;
        let records = shard.next.0 - shard.trimmed.0;
        Some(ShardContents {
            shard: index,
            records,
            bytes: shard.estimate_bytes(records),
            oldest_ms: self.arrival(&group, &shard, shard.trimmed),
            readers: self.lags(&group, &shard),
        })
    }

    /// How long the slowest reader of a shard has left a record unread.
    pub(super) fn iterator_age(&self, group: GroupId, shard: ShardId) -> Duration {
        self.router.group(group).map_or(Duration::ZERO, |group| self.age(&group, shard))
    }

    fn age(&self, group: &GroupHandle, shard: ShardId) -> Duration {
        let Some(shard) = group.state(|it| it.shard(shard).cloned()) else { return Duration::ZERO };
        // Records arrive in order, so the reader that is furthest back has left one unread for the longest time.
        let slowest = self.readers.slowest(shard.id, Duration::from_millis(shard.retention_ms));
        let arrived_ms = slowest.and_then(|next| self.arrival(group, &shard, next.max(shard.trimmed)));
        Duration::from_millis(arrived_ms.map_or(0, |ms| self.clock.now_ms().saturating_sub(ms)))
    }

    fn lags(&self, group: &GroupHandle, shard: &Shard) -> Vec<ReaderLag> {
        let now_ms = self.clock.now_ms();
        let places = self.readers.of(shard.id, Duration::from_millis(shard.retention_ms));
        let lag = |(reader, place): (Reader, Place)| {
            let from = place.next.max(shard.trimmed);
            let unread_records = shard.next.0.saturating_sub(from.0);
            let oldest_ms = self.arrival(group, shard, from);
            let lost_in = oldest_ms.map(|ms| (ms + shard.retention_ms).saturating_sub(now_ms));
            ReaderLag {
                reader,
                silent: place.silence(),
                unread_records,
                unread_bytes: shard.estimate_bytes(unread_records),
                behind: Duration::from_millis(oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms))),
                lost_in: lost_in.map(Duration::from_millis),
                // Who has read nothing yet may have come after what was trimmed.
                lost_records: if place.next == Offset::ZERO { 0 } else { shard.trimmed.0.saturating_sub(place.next.0) },
            }
        };
        places.into_iter().map(lag).collect()
    }

    /// When the record at `offset` arrived, in milliseconds since the Unix epoch. `None` if there is none yet.
    fn arrival(&self, group: &GroupHandle, shard: &Shard, offset: Offset) -> Option<u64> {
        if offset >= shard.next {
            return None;
        }
        if let Some(sealed) =
            group.state(|state| state.sealed_extents(shard.id).iter().copied().find(|sealed| sealed.end > offset))
        {
            return Some(self.arrivals.near(group.id(), shard.id, offset).unwrap_or(sealed.last_time_ms));
        }
        let evicted_ms =
            group.state(|state| state.tier().evicted_ms(shard.id.stream).filter(|_| offset < state.first_local(shard)));
        if evicted_ms.is_some() {
            return self.arrivals.near(group.id(), shard.id, offset).or(evicted_ms);
        }
        let found = self.index.scan(group.id(), shard.id, offset, 1).ok()?;
        found.first().map(|entry| entry.time_ms)
    }

    /// Shows in the metrics how far each reader is behind, in the shards that this node leads. Forgets the readers of shards of
    /// which it has no replica any more.
    pub async fn measure_readers(&self) {
        // Ten thousand shards are in a few groups and streams: each is looked up once.
        let (mut replicas, mut streams) = (BTreeMap::new(), BTreeMap::new());
        for (nth, (shard, group)) in self.readers.shards().into_iter().enumerate() {
            if nth % 256 == 255 {
                task::yield_now().await; // each reader that is behind costs a look into the index
            }
            let replica = replicas.entry(group).or_insert_with(|| self.router.group(group).ok());
            let routes = streams.entry(shard.stream).or_insert_with(|| self.router.stream_of(shard).ok());
            let routes = routes.as_ref().filter(|routes| !routes.has_forgotten(shard));
            let replica = replica.as_ref().filter(|replica| !replica.state(|state| state.has_left(shard)));
            let (Some(replica), Some(routes)) = (replica, routes) else {
                self.readers.forget(shard);
                self.metrics.shards.forget_readers(shard);
                continue;
            };
            let led = replica.is_leader().then(|| replica.state(|it| it.shard(shard).cloned())).flatten();
            let lags = led.map_or_else(Vec::new, |shard| self.lags(replica, &shard));
            self.metrics
                .shards
                .get(shard, routes.stream.name.as_str())
                .set_readers(lags.into_iter().map(unread).collect());
        }
    }

    /// Tells the other replicas of a group where its readers are.
    pub async fn tell_readers(&self, catalog: &CatalogHandle, links: &Links, group: GroupId) {
        let places = self.readers.news(group);
        let replicas = catalog.state(|c| c.groups().get(&group).cloned()).unwrap_or_default();
        let me = links.directory().me().node;
        for node in replicas.into_iter().filter(|node| *node != me) {
            tell_readers(links, node, group, &places).await;
        }
    }

    /// Notes where readers are, as another node says: the leader of their shards' group, or that of the consumer groups.
    pub fn learn_readers(&self, group: GroupId, mut places: Vec<ReaderPlace>) {
        if let Ok(replica) = self.router.group(group) {
            replica.state(|state| places.retain(|place| !state.has_left(place.shard)));
        }
        for ReaderPlace { shard, reader, at, is_group, silent } in places {
            let next = match at {
                ReaderAt::Next(next) => Some(next),
                ReaderAt::Since(ms) => self.first_since(group, shard, ms),
                ReaderAt::Gone => {
                    self.readers.forget_reader(shard, &reader);
                    None
                }
            };
            if let Some(next) = next {
                let place = Place { next, noted: Instant::now(), silent, heard: true, is_group };
                self.readers.learn(group, shard, reader, place);
            }
        }
    }

    /// The offset of the first record that arrived at this time or later, or will. `None` if the shard is not here.
    /// Within a sealed extent or the objects, it is their beginning: the lag shown is then too high, until the first commit.
    fn first_since(&self, group: GroupId, shard: ShardId, ms: u64) -> Option<Offset> {
        let reader = self.reader(group).ok()?;
        let extent = reader.extent(shard).ok()?;
        if let Some(nth) = extent.sealed.iter().position(|sealed| sealed.last_time_ms >= ms) {
            return Some(extent.sealed[..nth].last().map_or(extent.shard.trimmed, |before| before.end));
        }
        if reader.distant_holder(&extent, Position::Time(ms)).is_some() {
            return Some(extent.sealed.last().map_or(extent.shard.trimmed, |sealed| sealed.end));
        }
        let found = self.index.seek_time(group, shard, ms).ok()?;
        Some(found.map_or(extent.shard.next, |it| it.first))
    }
}

fn unread(lag: ReaderLag) -> Unread {
    let (registered, name) = match lag.reader {
        Reader::Client(name) => (false, name),
        Reader::Consumer(name) => (true, name),
    };
    let age_ms = u64::try_from(lag.behind.as_millis()).unwrap_or(u64::MAX);
    Unread { registered, name, records: lag.unread_records, age_ms }
}

#[cfg(test)]
mod tests {
    use braid_env::time;
    use braid_stream::ids::StreamId;

    use super::*;

    const SHARD: ShardId = ShardId { stream: StreamId(1), index: 0 };
    const DAY: Duration = Duration::from_secs(86_400);

    fn named(name: &str) -> Reader {
        Reader::Client(name.to_string())
    }

    fn places(readers: &Readers) -> Vec<(Reader, u64)> {
        readers.of(SHARD, DAY).into_iter().map(|(reader, place)| (reader, place.next.0)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn no_reader_hides_another_and_only_those_without_a_name_pass_by() {
        let readers = Readers::default();
        readers.note(GroupId(1), SHARD, &named("billing"), Offset(5));
        readers.note(GroupId(1), SHARD, &named(""), Offset(9));
        readers.note(GroupId(1), SHARD, &Reader::Consumer("billing".into()), Offset(7));
        let both = [(named("billing"), 5), (Reader::Consumer("billing".into()), 7)];
        assert_eq!(places(&readers), [vec![(named(""), 9)], both.to_vec()].concat());
        time::sleep(PASSING).await;
        assert_eq!(places(&readers), both);
        time::sleep(DAY).await;
        assert_eq!(places(&readers), [], "there is nothing left that they could read");
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_has_so_many_readers_and_the_most_silent_one_makes_room() {
        let readers = Readers::default();
        for nth in 0..=READERS_MAX {
            readers.note(GroupId(1), SHARD, &named(&format!("{nth:02}")), Offset(0));
            time::sleep(Duration::from_secs(1)).await;
        }
        let found = places(&readers);
        assert_eq!((found.len(), &found[0].0), (READERS_MAX, &named("01")));
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_leader_knows_a_dead_reader_and_believes_the_newer_place() {
        let (old, new) = (Readers::default(), Readers::default());
        old.note(GroupId(1), SHARD, &named("dead"), Offset(5));
        old.note(GroupId(1), SHARD, &named("alive"), Offset(5));
        old.note(GroupId(1), SHARD, &named(""), Offset(5));
        time::sleep(Duration::from_secs(8)).await;
        new.note(GroupId(1), SHARD, &named("alive"), Offset(9));
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(old.news(GroupId(2)), []);
        for ReaderPlace { shard, reader, at, is_group, silent } in old.news(GroupId(1)) {
            let ReaderAt::Next(next) = at else { panic!("{reader:?} is at {at:?}") };
            new.learn(GroupId(1), shard, reader, Place { next, noted: Instant::now(), silent, heard: true, is_group });
        }
        assert_eq!(places(&new), [(named("alive"), 9), (named("dead"), 5)]);
        time::sleep(Duration::from_secs(1)).await;
        let dead = new.of(SHARD, DAY).into_iter().find(|(reader, _)| *reader == named("dead"));
        assert_eq!(dead.map(|(_, place)| place.silence()), Some(Duration::from_secs(10)));
    }

    /// A group without members would have been forgotten just when it began to lose records.
    #[tokio::test(start_paused = true)]
    async fn a_dead_group_is_known_for_as_long_as_it_is_told() {
        let readers = Readers::default();
        for minutes in 0..3 * 24 * 60 {
            let silent = Duration::from_secs(60 * minutes);
            let place = Place { next: Offset(5), noted: Instant::now(), silent, heard: true, is_group: true };
            readers.learn(GroupId(1), SHARD, named("billing"), place);
            assert_eq!(places(&readers), [(named("billing"), 5)]);
            time::sleep(TELL_ALL).await;
        }
        assert_eq!(readers.news(GroupId(1)), [], "the consumer groups' leader tells all replicas");
        time::sleep(UNTOLD).await;
        assert_eq!(places(&readers), [], "it was deleted");
    }

    /// Ten thousand shards with three readers each once cost a tenth of a core, although nobody read.
    #[tokio::test(start_paused = true)]
    async fn replicas_are_told_what_is_new_and_now_and_then_everything() {
        let readers = Readers::default();
        readers.note(GroupId(1), SHARD, &named("a"), Offset(1));
        readers.note(GroupId(1), SHARD, &named("b"), Offset(1));
        let told = async || {
            time::sleep(Duration::from_secs(1)).await;
            readers.news(GroupId(1)).into_iter().map(|it| it.at).collect::<Vec<_>>()
        };
        let [one, two] = [1, 2].map(|next| ReaderAt::Next(Offset(next)));
        assert_eq!(told().await, [one, one]);
        readers.note(GroupId(1), SHARD, &named("b"), Offset(2));
        assert_eq!((told().await, told().await), (vec![two], vec![]));
        time::sleep(TELL_ALL).await;
        assert_eq!(told().await, [one, two]);
    }
}
