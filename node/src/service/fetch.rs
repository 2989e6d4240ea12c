//! Pull reads, for clients that read many shards in little memory.
//!
//! ```text
//!  watch (one for all shards of a Raft group) ─▶ "shard 7 ends at 59" ─▶ the client finds memory ─▶ fetch, at most N bytes
//! ```
//! Invariant: a fetch is linearizable and never waits for records. A watch carries no records, and is only a hint.

use std::time::Duration;

use braid_env::time;
use braid_stream::ids::ShardId;
use braid_stream::limits::GET_RECORDS_MAX;
use futures_util::{Stream, StreamExt, stream};

use super::get::{Subject, facts, told};
use super::leader::{Effect, Leader};
use super::{Service, Target};
use crate::call::{Call, Error, Fetch, Fetched, Tip, Tips, Watch};
use crate::read::subscribe::{Event, SIGN_OF_LIFE, SUBSCRIPTION};
use crate::read::{Budget, ReadError, StoredRecords};
use crate::remote::CallError;
use crate::replication::GroupHandle;

/// This many watched shards count as one subscription: they need less memory than one of its events.
const SHARDS_PER_PERMIT: usize = 1_000;

impl Service {
    /// Reads a shard's records, up to a number of bytes.
    pub async fn fetch(&self, call: &Call, fetch: &Fetch) -> Result<Fetched, Error> {
        let subject = &self.subject_named(&fetch.stream, fetch.shard).await?;
        let there = |leader: Leader| async move {
            let fetched = leader.remote.fetch(fetch, call.deadline).await?;
            self.hold(&call.unread, fetched.event.records.cost()).map_err(CallError::Refused)?;
            Ok(Fetched { leader: self.router.client_address(leader.node), ..fetched })
        };
        let here = || self.fetch_here(call, subject, fetch);
        let fetched = self.at_leader(subject.group, Effect::Reads, call, here, there).await?;
        self.note_use(call, "FetchRecords", &fetch.stream, Some(fetched.event.records.len()));
        Ok(fetched)
    }

    async fn fetch_here(&self, call: &Call, subject: &Subject, fetch: &Fetch) -> Result<Fetched, Error> {
        let (reader, shard) = (self.reader(subject.group)?, subject.shard);
        let failed = |error: ReadError| self.read_failed(subject.group, &error);
        let time_ms = self.clock.now_ms();
        self.confirm(&reader).await?;
        // The extent comes first. A time in the future resolves to the tip, and a record appended there meanwhile is too early.
        let extent = reader.extent(shard).map_err(failed)?;
        let from = reader.position(shard, fetch.from).map_err(failed)?;
        let facts = facts(subject, &extent, true);
        let charge = |records, bytes| {
            self.throttle.admit(&reader.group, |rates| rates.fetch(&facts, &fetch.reader, records, bytes))
        };
        charge(0, 0)?;
        let mut event =
            Event { records: StoredRecords::default(), continuation: None, behind_ms: 0, ended: extent.ended(from) };
        let (mut next, mut has_more, mut throttle) = (from, from < extent.shard.next, Duration::ZERO);
        if has_more && fetch.bytes_max > 0 {
            let budget = Budget::of(GET_RECORDS_MAX, fetch.bytes_max, &self.memory.answers).within(call.deadline);
            let chunk = reader.read(shard, from, budget).await.map_err(failed)?;
            throttle = charge(chunk.records.len() as u64, chunk.records.size())?;
            (next, has_more) = (chunk.next, !chunk.at_tip);
            event.behind_ms = chunk.behind_ms(self.clock.now_ms()).max(has_more.into());
            (event.records, event.ended) = (chunk.records, chunk.ended);
            call.unread.hold(chunk.held);
        }
        event.continuation = match event.records.last_number() {
            Some(last) => Some(last),
            None => reader.number_before(shard, next).map_err(failed)?,
        };
        let event = told(Ok(event), &self.router, subject.group, shard).await?;
        Ok(Fetched { event, has_more, throttle, time_ms, leader: None })
    }

    /// Reports where shards end: at once, and whenever that changes.
    pub async fn watch(&self, call: &Call, watch: &Watch) -> Result<Tips, Error> {
        let routes = &self.router.serving_stream(&watch.stream).await?;
        if !routes.stream.shards.values().any(|shard| shard.group == watch.group) {
            return Err(Error::invalid("group", format!("the stream has no shard in Raft group {}", watch.group)));
        }
        let permits = self.subscription_permits(watch.shards.len().div_ceil(SHARDS_PER_PERMIT) as u32)?;
        let here = || async move {
            let reader = self.reader(watch.group)?;
            self.confirm(&reader).await?;
            Ok(watch_here(reader.group, watch.shards.iter().map(|index| routes.stream.shard_id(*index)).collect()))
        };
        let there = |leader: Leader| async move {
            Ok(self.unless_lost(watch.group, leader.node, leader.remote.watch(watch).await?))
        };
        let tips = self.at_leader(watch.group, Effect::Reads, call, here, there).await?;
        let tips = self.while_authorized(call, Target::Stream(watch.stream.clone()), tips)?;
        Ok(self.until_shutdown(tips, permits))
    }
}

/// An event is built only when the connection can take it, so changes coalesce for a slow client.
fn watch_here(group: GroupHandle, shards: Vec<ShardId>) -> Tips {
    let changes = stream::select_all(shards.iter().map(|shard| tips(group.clone(), *shard).boxed()));
    let events = stream::unfold(Some((changes.ready_chunks(shards.len()), group)), |state| async move {
        let (mut changes, group) = state?;
        match time::timeout(SIGN_OF_LIFE, changes.next()).await.unwrap_or(Some(Vec::new())) {
            Some(tips) if group.is_leader() => Some((Ok(tips), Some((changes, group)))),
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
