//! Pull reads, for clients that read many shards in little memory.
//!
//! ```text
//!  watch (one for all shards of a Raft group) ─▶ "shard 7 ends at 59" ─▶ the client finds memory ─▶ fetch, at most N bytes
//! ```
//! Invariant: a fetch is linearizable and never waits for records. A watch carries no records, and is only a hint.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use braid_env::time;
use braid_stream::ids::{GroupId, ShardId};
use braid_stream::limits::GET_RECORDS_MAX;
use braid_stream::{Catalog, Level};
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt, stream};

use super::{Reads, ZoneReads, facts, to_event};
use crate::call::{Call, Error, Fetch, Fetched, Reader, Tip, Tips, Watch};
use crate::read::subscribe::{Event, SIGN_OF_LIFE, SUBSCRIPTION};
use crate::read::{Budget, ReadError, StoredRecords};
use crate::remote::CallError;
use crate::replication::GroupHandle;
use crate::routing::StreamRoutes;
use crate::service::access::Target;
use crate::service::cluster::{Effect, Leader, Subject};

/// This many watched shards count as one subscription: they need less memory than one of its events.
const SHARDS_PER_PERMIT: usize = 1_000;

impl Reads {
    /// Reads a shard's records, up to a number of bytes.
    pub async fn fetch(&self, call: &Call, fetch: &Fetch) -> Result<Fetched, Error> {
        let subject = &self.cluster.subject_named(&fetch.stream, fetch.shard).await?;
        let there = |leader: Leader| async move {
            let remote = leader.remote.omitting(self.zone.omission(&leader));
            let mut fetched = remote.fetch(fetch, call.deadline).await?;
            let event = &mut fetched.event;
            let restored = self.zone.restore(&leader, event.omitted.take(), &mut event.records, call.deadline);
            restored.await.map_err(CallError::Refused)?;
            call.hold(&self.memory, event.records.cost()).map_err(CallError::Refused)?;
            // A client that follows the hint would leave this zone for good.
            if self.zone.replica(&leader).is_none() {
                fetched.leader = self.cluster.router.client_address(leader.node);
            }
            Ok(fetched)
        };
        let here = |group| self.fetch_here(call, subject, group, fetch);
        let fetched = self.at_home(call, subject, here, there).await?;
        self.audit.note_use(call, "FetchRecords", &fetch.stream, Some(fetched.event.records.len()));
        Ok(fetched)
    }

    async fn fetch_here(
        &self,
        call: &Call,
        subject: &Subject,
        group: GroupId,
        fetch: &Fetch,
    ) -> Result<Fetched, Error> {
        let reader = self.readers.reader(group)?;
        let shard = subject.shard;
        let failed = |error: ReadError| self.readers.read_failed(group, &error);
        let time_ms = self.cluster.now_ms();
        self.cluster.confirm(&reader.group).await?;
        // The extent comes first. A time in the future resolves to the tip, and a record appended there meanwhile is too early.
        let extent = reader.extent(shard).map_err(failed)?;
        let from = reader.position(shard, fetch.from).await.map_err(failed)?;
        let facts = facts(subject, &extent, true);
        let charge = |records, bytes| {
            self.throttle.admit(&reader.group, |rates| rates.fetch(&facts, &fetch.reader, records, bytes))
        };
        charge(0, 0)?;
        let mut event = Event {
            records: StoredRecords::default(),
            gap: None,
            continuation: None,
            behind_ms: 0,
            ended: extent.ended(from),
        };
        let mut next = from;
        let mut has_more = from < extent.shard.next;
        let mut throttle = Duration::ZERO;
        if has_more && fetch.bytes_max > 0 {
            let budget = Budget::of(GET_RECORDS_MAX, fetch.bytes_max, &self.memory.answers).within(call.deadline);
            let chunk = reader.read(shard, from, budget).await.map_err(failed)?;
            throttle = charge(chunk.records.len() as u64, chunk.records.size())?;
            next = chunk.next;
            has_more = !chunk.at_tip;
            event.behind_ms = chunk.behind_ms(self.cluster.now_ms()).max(has_more.into());
            event.records = chunk.records;
            event.gap = chunk.gap;
            event.ended = chunk.ended;
            call.unread.hold(chunk.held);
        }
        if fetch.tracks_lag {
            self.positions.note(group, shard, &Reader::Client(fetch.reader.to_string()), next);
        }
        event.continuation = match event.records.last_number() {
            Some(last) => Some(last),
            None => reader.number_before(shard, next).await.map_err(failed)?,
        };
        let mut event = to_event(Ok(event), &self.cluster.router, group, shard).await?;
        event.omitted = ZoneReads::omit(call, &reader, shard, &mut event.records);
        Ok(Fetched { event, has_more, throttle, time_ms, leader: None })
    }

    /// Reports where shards end: at once, and whenever that changes.
    ///
    /// A client names the group that its shards had when it got them. So each shard is watched in its current home.
    pub async fn watch(&self, call: &Call, watch: &Watch) -> Result<Tips, Error> {
        let routes = &self.cluster.router.serving_stream(&watch.stream).await?;
        let has_shard = routes.stream.shards.values().any(|shard| shard.group == watch.group);
        let may_have_had =
            |c: &Catalog| c.level() >= Level::EXTENTS && (GroupId(1)..c.next_group()).contains(&watch.group);
        if !has_shard && !call.is_forwarded() && !self.cluster.in_catalog(may_have_had) {
            return Err(Error::invalid("group", format!("the stream has no shard in Raft group {}", watch.group)));
        }
        let permits = self.subscription_permits(&watch.stream, watch.shards.len().div_ceil(SHARDS_PER_PERMIT))?;
        let mut by_home: BTreeMap<GroupId, Watch> = BTreeMap::new();
        // A forgotten shard is reported as absent. Any group can do that, but the one that was named may be gone.
        let fallback = if has_shard || call.is_forwarded() { watch.group } else { routes.map.routes()[0].group };
        for &index in &watch.shards {
            let group = match routes.stream.shards.get(&index) {
                Some(shard) if !call.is_forwarded() => shard.group,
                _ => fallback,
            };
            let part = || Watch { stream: watch.stream.clone(), group, shards: BTreeSet::new() };
            by_home.entry(group).or_insert_with(part).shards.insert(index);
        }
        let parts = try_join_all(by_home.values().map(|part| self.watch_group(call, routes, part))).await?;
        let tips = self.access.while_authorized(call, Target::Stream(watch.stream.clone()), merge(parts))?;
        Ok(self.until_shutdown(tips, permits))
    }

    async fn watch_group(&self, call: &Call, routes: &StreamRoutes, watch: &Watch) -> Result<Tips, Error> {
        let here = || async move {
            let reader = self.readers.reader(watch.group)?;
            self.cluster.confirm(&reader.group).await?;
            Ok(watch_here(reader.group, watch.shards.iter().map(|index| routes.stream.shard_id(*index)).collect()))
        };
        let there = |leader: Leader| async move {
            Ok(self.cluster.unless_lost(watch.group, leader.node, leader.remote.watch(watch).await?))
        };
        self.cluster.at_leader(watch.group, Effect::Reads, call, here, there).await
    }
}

/// Ends with the first part that ends, so that the client watches all its shards again.
fn merge(parts: Vec<Tips>) -> Tips {
    let parts = parts.into_iter().map(|part| part.map(Some).chain(stream::iter([None])));
    stream::select_all(parts).scan((), |(), event| ready(event)).boxed()
}

/// An event is built only when the connection can take it, so changes coalesce for a slow client.
fn watch_here(group: GroupHandle, shards: Vec<ShardId>) -> Tips {
    let changes = stream::select_all(shards.iter().map(|shard| tips(group.clone(), *shard).boxed()));
    let stream = shards[0].stream;
    let events = stream::unfold(Some((changes.ready_chunks(shards.len()), group)), move |state| async move {
        let (mut changes, group) = state?;
        let has_left =
            |tip: &Tip| tip.next.is_none() && group.state(|state| state.has_left(ShardId { stream, index: tip.shard }));
        match time::timeout(SIGN_OF_LIFE, changes.next()).await.unwrap_or(Some(Vec::new())) {
            Some(tips) if group.is_leader() && !tips.iter().any(has_left) => Some((Ok(tips), Some((changes, group)))),
            _ => Some((Err(Error::not_leader(group.id(), None)), None)),
        }
    });
    events.take_until(time::sleep(SUBSCRIPTION)).boxed()
}

/// The shard's tip, now and after each change. Ends when the replica is closed.
fn tips(group: GroupHandle, shard: ShardId) -> impl Stream<Item = Tip> {
    let changes =
        stream::unfold(
            group.waiter(shard),
            |mut waiter| async move { waiter.changed().await.ok().map(|()| ((), waiter)) },
        );
    stream::iter([()]).chain(changes).map(move |()| {
        let next = group.state(|state| state.shard(shard).filter(|found| found.is_open()).map(|found| found.next));
        Tip { shard: shard.index, next }
    })
}
