//! What shards hold, and how far their readers are: the leader of a shard's group remembers where each reader is.
//!
//! ```text
//!  a read ─▶ the reader's next offset ─┬─▶ what it has not read: from there to the shard's end, as it is now
//!                                      ├─▶ how old that is: the arrival of the record there
//!                                      └─▶ every 10 s to the group's other replicas: one of them may lead next
//! ```
//!
//! Deliberately absent: what a reader has processed. A node only knows what it has sent.

mod arrivals;
mod load;
mod positions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::iterator::Position;
use braid_stream::name::StreamName;
use braid_stream::shard::Shard;
use futures_util::future::join_all;

use super::cluster::{ByGroup, Cluster, PartialReport};
use super::group_readers::GroupReaders;
use crate::call::{Call, Error, Reader, ReaderAt, ReaderLag, ReaderPlace, ShardContents, StreamContents};
use crate::index::RecordIndex;
use crate::metrics::shards::Unread;
use crate::peer::Links;
use crate::remote::{Remote, tell_readers};
use crate::replication::{CatalogHandle, GroupHandle};
use crate::routing::StreamRoutes;
use crate::throttle::ThrottleTable;
use arrivals::Arrivals;
use positions::Place;

pub use load::SHARDS_MAX;
pub use positions::{Positions, TELL_ALL};

/// How long a report waits for the arrival times in sealed extents. After that, the last known ones serve.
const ARRIVALS_WAIT: Duration = Duration::from_millis(500);

impl PartialReport for StreamContents {
    fn only(&mut self, asked: &[u32]) -> Vec<u32> {
        self.shards.retain(|contents| asked.contains(&contents.shard));
        let lacks = |index: &u32| self.shards.iter().all(|contents| contents.shard != *index);
        asked.iter().copied().filter(lacks).collect()
    }
}

/// Measures shards and their readers.
pub struct ShardStats {
    cluster: Arc<Cluster>,
    readers: Arc<GroupReaders>,
    index: Arc<dyn RecordIndex>,
    throttle: Arc<ThrottleTable>,
    positions: Arc<Positions>,
    arrivals: Arrivals,
}

impl ShardStats {
    pub fn new(
        cluster: Arc<Cluster>,
        readers: Arc<GroupReaders>,
        index: Arc<dyn RecordIndex>,
        throttle: Arc<ThrottleTable>,
        positions: Arc<Positions>,
    ) -> ShardStats {
        ShardStats { cluster, readers, index, throttle, positions, arrivals: Arrivals::default() }
    }

    /// What the shards of a stream hold, closed ones included, or only the shard with the index `only`.
    pub async fn contents(&self, call: &Call, name: &StreamName, only: Option<u32>) -> Result<StreamContents, Error> {
        let routes = match only {
            None => self.cluster.router.serving_stream(name).await?,
            Some(index) => self.cluster.subject_named(name, index).await?.routes,
        };
        let mut wanted = ByGroup::new();
        for (&index, shard) in routes.stream.shards.iter().filter(|(index, _)| only.is_none_or(|only| only == **index))
        {
            wanted.entry(shard.group).or_default().push(index);
        }
        let led = wanted.keys().filter(|group| self.cluster.group(**group).is_ok_and(|group| group.is_leader()));
        let _ = time::timeout(ARRIVALS_WAIT, join_all(led.map(|group| self.learn_arrivals(*group)))).await;
        let here = |group, shards: &[u32]| {
            let shards = shards.iter().filter_map(|&index| self.contents_here(&routes, group, index)).collect();
            StreamContents { shards, missing: Vec::new() }
        };
        let there = |node: Remote, deadline| async move { node.contents(name, only, deadline).await };
        let (parts, missing) = self.cluster.ask_leaders(call, wanted, here, there).await;
        let mut shards: Vec<_> = parts.into_iter().flat_map(|part| part.shards).collect();
        shards.sort_unstable_by_key(|contents| contents.shard);
        Ok(StreamContents { shards, missing })
    }

    /// `None` if this node has no replica of the group, or does not have the shard yet.
    fn contents_here(&self, routes: &StreamRoutes, group: GroupId, index: u32) -> Option<ShardContents> {
        let group = self.cluster.group(group).ok()?;
        let shard = group.state(|state| state.shard(routes.stream.shard_id(index)).cloned())?;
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
    fn iterator_age(&self, group: GroupId, shard: ShardId) -> Duration {
        self.cluster.group(group).map_or(Duration::ZERO, |group| self.age(&group, shard))
    }

    fn age(&self, group: &GroupHandle, shard: ShardId) -> Duration {
        let Some(shard) = group.state(|state| state.shard(shard).cloned()) else { return Duration::ZERO };
        // Records arrive in order, so the reader that is furthest back has left one unread for the longest time.
        let slowest = self.positions.slowest(shard.id, Duration::from_millis(shard.retention_ms));
        let arrived_ms = slowest.and_then(|next| self.arrival(group, &shard, next.max(shard.trimmed)));
        Duration::from_millis(arrived_ms.map_or(0, |ms| self.cluster.now_ms().saturating_sub(ms)))
    }

    fn lags(&self, group: &GroupHandle, shard: &Shard) -> Vec<ReaderLag> {
        let now_ms = self.cluster.now_ms();
        let places = self.positions.of(shard.id, Duration::from_millis(shard.retention_ms));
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
        let evicted_ms = group.state(|state| {
            if offset < state.first_local(shard) { state.tier().evicted_ms(shard.id.stream) } else { None }
        });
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
        let mut replicas = BTreeMap::new();
        let mut streams = BTreeMap::new();
        for (nth, (shard, group)) in self.positions.shards().into_iter().enumerate() {
            if nth % 256 == 255 {
                task::yield_now().await; // each reader that is behind costs a look into the index
            }
            let replica = replicas.entry(group).or_insert_with(|| self.cluster.group(group).ok());
            let routes = streams.entry(shard.stream).or_insert_with(|| self.cluster.router.stream_of(shard).ok());
            let routes = routes.as_ref().filter(|routes| !routes.has_forgotten(shard));
            let replica = replica.as_ref().filter(|replica| !replica.state(|state| state.has_left(shard)));
            let (Some(replica), Some(routes)) = (replica, routes) else {
                self.positions.forget(shard);
                self.cluster.metrics.shards.forget_readers(shard);
                continue;
            };
            let led = replica.is_leader().then(|| replica.state(|state| state.shard(shard).cloned())).flatten();
            let lags = led.map_or_else(Vec::new, |shard| self.lags(replica, &shard));
            self.cluster
                .metrics
                .shards
                .get(shard, routes.stream.name.as_str())
                .set_readers(lags.into_iter().map(unread).collect());
        }
    }

    /// Tells the other replicas of a group where its readers are. A follower does so too: it may have led a moment ago.
    pub async fn tell_readers(&self, catalog: &CatalogHandle, links: &Links, group: GroupId) {
        let leads = self.cluster.group(group).is_ok_and(|group| group.is_leader());
        let places = self.positions.news(group, leads);
        let replicas = catalog.state(|c| c.groups().get(&group).cloned()).unwrap_or_default();
        let me = links.directory().me().node;
        for node in replicas.into_iter().filter(|node| *node != me) {
            tell_readers(links, node, group, &places).await;
        }
    }

    /// Where the readers of these shards are.
    pub fn positions_in(&self, shards: &BTreeSet<ShardId>) -> Vec<ReaderPlace> {
        self.positions.of_shards(shards)
    }

    /// Notes where readers are, as another node says: the leader of their shards' group, or that of the consumer groups.
    pub fn learn_readers(&self, group: GroupId, mut places: Vec<ReaderPlace>) {
        if let Ok(replica) = self.cluster.group(group) {
            replica.state(|state| places.retain(|place| !state.has_left(place.shard)));
        }
        for ReaderPlace { shard, reader, at, is_group, silent } in places {
            let next = match at {
                ReaderAt::Next(next) => Some(next),
                ReaderAt::Since(ms) => self.first_since(group, shard, ms),
                ReaderAt::Gone => {
                    self.positions.forget_reader(shard, &reader);
                    None
                }
            };
            if let Some(next) = next {
                let place = Place { next, noted: Instant::now(), silent, heard: true, is_group };
                self.positions.learn(group, shard, reader, place);
            }
        }
    }

    /// The offset of the first record that arrived at this time or later, or will. `None` if the shard is not here.
    /// Within a sealed extent or the objects, it is their beginning: the lag shown is then too high, until the first commit.
    fn first_since(&self, group: GroupId, shard: ShardId, ms: u64) -> Option<Offset> {
        let reader = self.readers.reader(group).ok()?;
        let extent = reader.extent(shard).ok()?;
        if reader.distant_lookup(&extent, Position::Time(ms)).is_some() {
            return Some(extent.offsets_at(Position::Time(ms)).start);
        }
        let found = self.index.seek_time(group, shard, ms).ok()?;
        Some(found.map_or(extent.shard.next, |entry| entry.first))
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
