//! Reading: iterators, GetRecords and subscriptions. The leader of the shard's group serves each of them.
//!
//! Invariant: what a call reports as "the tip" was the tip at some moment after the call came in. For that, the leader
//! confirms its leadership before it reads.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::catalog::{StreamShard, TokenKey};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::iterator::{IteratorKind, IteratorToken, Position};
use braid_stream::limits::GET_BYTES_MAX;
use braid_stream::name::StreamName;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::OwnedSemaphorePermit;

use super::Service;
use super::leader::{Effect, Leader};
use crate::call::{Begun, Call, Child, Error, Event, Events, Read, Reader, Reason, Subscribe};
use crate::read::subscribe::{self, Interrupted, subscribe};
use crate::read::{Budget, Extent, GroupReader, ReadError};
use crate::remote::CallError;
use crate::replication::ProposeError;
use crate::routing::{RouteError, Router, StreamRoutes};
use crate::throttle::ShardFacts;

/// How long a leader may take to confirm its leadership: a round trip to another zone, unless it is cut off.
const CONFIRM: Duration = Duration::from_secs(2);

/// How long a reader at the end of a just-closed shard waits for the shard's children.
const CHILDREN: Duration = Duration::from_secs(2);

/// The shard to read.
#[derive(Clone)]
pub(super) struct Subject {
    pub routes: Arc<StreamRoutes>,
    pub shard: ShardId,
    /// Its home when the call began.
    group: GroupId,
}

impl Service {
    /// Creates an iterator for a shard.
    pub async fn iterator(
        &self,
        call: &Call,
        stream: &StreamName,
        shard: u32,
        from: IteratorKind,
    ) -> Result<Begun, Error> {
        let subject = &self.subject_named(stream, shard).await?;
        let here = |group| async move {
            let reader = self.reader(group)?;
            let position = self.begin(&reader, subject.shard, from).await?;
            let before = reader.number_before(subject.shard, position).await;
            let before = before.map_err(|error| self.read_failed(group, &error))?;
            Ok(Begun { iterator: self.token(subject.shard, position)?, before })
        };
        let there =
            |leader: Leader| async move { leader.remote.iterator(stream, subject.shard, from, call.deadline).await };
        self.at_leader_of(|| self.home(subject), Effect::Reads, call, here, there).await
    }

    /// Reads at most `limit` records at an iterator. `reader`: the name that the reader gives itself.
    pub async fn records(&self, call: &Call, iterator: &str, limit: usize, reader: &str) -> Result<Read, Error> {
        let token = IteratorToken::open(iterator, &self.token_key()?.0)?;
        let routes = match self.router.stream_with(token.shard).await {
            Ok(routes) => routes,
            Err(error) => return Err(self.no_subject(error)),
        };
        if !routes.is_serving() {
            return Err(RouteError::NotServing(routes.stream.name.clone(), routes.stream.status).into());
        }
        let (subject, token) = (&subject(&routes, token.shard)?, &token);
        let here = |group| async move {
            // By the leader's clock, which also stamped the iterator.
            token.check_age(self.clock.now_ms())?;
            self.records_here(call, subject, group, token.position, limit, reader).await
        };
        let there = |leader: Leader| async move {
            let read = leader.remote.records(iterator, limit, reader, call.deadline).await?;
            self.hold(&call.unread, read.records.cost()).map_err(CallError::Refused)?;
            Ok(read)
        };
        let read = self.at_leader_of(|| self.home(subject), Effect::Reads, call, here, there).await?;
        self.note_use(call, "GetRecords", &routes.stream.name, Some(read.records.len()));
        Ok(read)
    }

    /// Decodes an iterator. A node that has just started can't do so yet: a caller may retry that.
    pub fn read_iterator(&self, token: &str) -> Result<IteratorToken, Error> {
        Ok(IteratorToken::open(token, &self.token_key()?.0)?)
    }

    /// The name of the shard's stream. If this node does not know it yet, waits until it does, or is sure that there is
    /// none.
    pub async fn stream_with(&self, shard: ShardId) -> Result<StreamName, Error> {
        match self.router.stream_with(shard).await {
            Ok(routes) => Ok(routes.stream.name.clone()),
            Err(error) => Err(self.no_subject(error)),
        }
    }

    /// The Unix second in which a shard was created.
    pub async fn shard_created_s(&self, stream: &StreamName, shard: u32) -> Result<u64, Error> {
        let subject = self.subject_named(stream, shard).await?;
        Ok(subject.routes.shard(subject.shard).expect("the subject is one of them").created_s)
    }

    async fn records_here(
        &self,
        call: &Call,
        subject: &Subject,
        group: GroupId,
        position: Position,
        limit: usize,
        who: &str,
    ) -> Result<Read, Error> {
        let reader = self.reader(group)?;
        let failed = |error: ReadError| self.read_failed(group, &error);
        let caught_up = reader.group.has_caught_up();
        let extent = match reader.extent(subject.shard) {
            // A new leader may not have applied yet that the shard was opened.
            Err(ReadError::NoSuchShard(_)) => {
                self.confirm(&reader).await?;
                reader.extent(subject.shard)
            }
            found => found,
        };
        let extent = extent.map_err(failed)?;
        let facts = facts(subject, &extent, caught_up);
        self.throttle.admit(&reader.group, |rates| rates.read(&facts))?;
        self.confirm(&reader).await?;
        let from = match position {
            Position::Offset(offset) => offset,
            Position::Time(ms) => {
                reader.position(subject.shard, IteratorKind::AtTimestamp(ms)).await.map_err(failed)?
            }
        };
        let budget = Budget::of(limit, GET_BYTES_MAX, &self.memory.answers).within(call.deadline);
        let chunk = reader.read(subject.shard, from, budget).await.map_err(failed)?;
        // The end of a closed shard must name its children. Until this node knows them, the reader gets another
        // iterator and asks again.
        let children = match &chunk.ended {
            None => None,
            Some(indexes) => {
                let routes = self.router.routes_with(subject.shard, indexes, Instant::now() + CHILDREN).await;
                routes.map(|routes| children(&routes, indexes))
            }
        };
        let behind_ms = chunk.behind_ms(self.clock.now_ms());
        let count = chunk.records.len() as u64;
        self.throttle.read_done(&reader.group, subject.shard, count, chunk.records.size());
        self.readers.note(group, subject.shard, &Reader::Client(who.to_string()), chunk.next);
        let next = match children {
            Some(children) => Err(children),
            None => Ok(self.token(subject.shard, chunk.next)?),
        };
        call.unread.hold(chunk.held);
        Ok(Read { records: chunk.records, next, behind_ms })
    }

    /// Pushes a shard's records as they are committed.
    pub async fn subscribe(&self, call: &Call, it: &Subscribe) -> Result<Events, Error> {
        let subject = self.subject_named(&it.stream, it.shard).await?;
        let permit = self.subscription_permits(1)?;
        let events = self.events(call, &subject, it).await?;
        let events = self.across_moves(call, subject, it, events);
        let events = self.while_authorized(call, self.subscribed(&it.stream, &it.who()), events)?;
        self.note_use(call, "SubscribeToShard", &it.stream, None);
        Ok(self.until_shutdown(events, permit))
    }

    /// Subscribes in the shard's home.
    pub(super) async fn events(&self, call: &Call, subject: &Subject, it: &Subscribe) -> Result<Events, Error> {
        let here = |group| self.events_here(call, subject, group, it);
        let there = |leader: Leader| async move {
            let events = leader.remote.subscribe(it, subject.shard).await?;
            let events = self.unless_lost(leader.group, leader.node, events);
            let (service, unread) = (self.clone(), call.unread.clone());
            let events = events.map(move |event| {
                let event = event?;
                service.hold(&unread, event.records.cost())?;
                Ok(event)
            });
            Ok(Box::pin(events) as Events)
        };
        self.at_leader_of(|| self.home(subject), Effect::Reads, call, here, there).await
    }

    /// The shard's group, as this node's catalog has it now.
    pub(super) fn home(&self, subject: &Subject) -> GroupId {
        let ShardId { stream, index } = subject.shard;
        self.in_catalog(|c| Some(c.stream_by_id(stream)?.shards.get(&index)?.group)).unwrap_or(subject.group)
    }

    pub(super) fn subscription_permits(&self, count: u32) -> Result<OwnedSemaphorePermit, Error> {
        self.subscriptions.clone().try_acquire_many_owned(count).map_err(|_| {
            let why = "this node has as many subscriptions as it may";
            Error::new(Reason::LimitExceeded, why).retry(Duration::from_secs(1))
        })
    }

    /// Ends `events` when the node stops, and holds `permit` for as long as they last.
    pub(super) fn until_shutdown<T: 'static>(
        &self,
        events: BoxStream<'static, T>,
        permit: OwnedSemaphorePermit,
    ) -> BoxStream<'static, T> {
        let mut stopping = self.stopping.subscribe();
        let stopped = async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        };
        Box::pin(events.take_until(Box::pin(stopped)).map(move |event| {
            let _held_until_the_end = &permit;
            event
        }))
    }

    async fn events_here(
        &self,
        call: &Call,
        subject: &Subject,
        group: GroupId,
        it: &Subscribe,
    ) -> Result<Events, Error> {
        let reader = self.reader(group)?;
        let seat = match it.consumer.as_str() {
            "" => None,
            consumer => Some(self.seats.take(subject.shard, consumer).ok_or_else(subscribed)?),
        };
        let from = self.begin(&reader, subject.shard, it.from).await?;
        let (clock, memory, unread) = (self.clock.clone(), self.memory.answers.clone(), call.unread.clone());
        let events = subscribe(reader.clone(), subject.shard, from, clock, memory, unread, self.throttle.is_enforced())
            .await
            .map_err(|error| self.read_failed(group, &error))?;
        if let Some(seat) = &seat {
            seat.keep();
        }
        let (router, shard, service, who) = (self.router.clone(), subject.shard, self.clone(), it.who());
        let series = self.metrics.shards.get(shard, subject.routes.stream.name.as_str());
        let mut taken_over = seat.as_ref().map(|seat| seat.ended());
        let taken_over = async move {
            match &mut taken_over {
                Some(ended) => drop(ended.wait_for(|ended| *ended).await),
                None => std::future::pending().await,
            }
        };
        let events = events.take_until(Box::pin(taken_over));
        Ok(Box::pin(events.then(move |event| {
            let _held_until_the_end = &seat;
            if let Ok(event) = &event {
                let (records, bytes) = (event.records.len() as u64, event.records.size());
                series.outgoing(records, bytes);
                service.throttle.look_at(group, shard, |load, now| load.read(now, records, bytes));
                let next = event.continuation.map_or(Offset::ZERO, |last| last.offset.advance(1));
                service.readers.note(group, shard, &who, next);
            }
            let router = router.clone();
            async move { told(event, &router, group, shard).await }
        })))
    }

    /// Looks up a shard by its index.
    pub(super) async fn subject_named(&self, stream: &StreamName, shard: u32) -> Result<Subject, Error> {
        match self.router.shard_at(stream, shard).await {
            Ok((routes, shard)) => subject(&routes, shard),
            Err(error) => Err(self.no_subject(error)),
        }
    }

    /// Why the shard, or its stream, was not found.
    fn no_subject(&self, error: RouteError) -> Error {
        let RouteError::NoShard(shard) = error else { return error.into() };
        match self.router.stream_of(shard) {
            Ok(routes) => no_shard(&routes, shard.index),
            Err(_) => {
                let why = format!("the stream of {} was deleted", shard.name());
                Error::new(Reason::ShardNotFound(Some(shard.index)), why)
            }
        }
    }

    /// The offset at which `kind` begins, at some moment after the call came in.
    async fn begin(&self, reader: &GroupReader, shard: ShardId, kind: IteratorKind) -> Result<Offset, Error> {
        self.confirm(reader).await?;
        reader.position(shard, kind).await.map_err(|error| self.read_failed(reader.group.id(), &error))
    }

    pub(super) fn reader(&self, group: GroupId) -> Result<GroupReader, Error> {
        Ok(GroupReader {
            group: self.router.group(group)?,
            index: self.index.clone(),
            sealing: self.sealing.clone(),
            catalog: self.router.catalog()?,
            ask_former: self.ask_former(),
            tiering: self.tiering.clone(),
        })
    }

    /// Confirms that this node still leads the group. Its own belief is not enough.
    pub(super) async fn confirm(&self, reader: &GroupReader) -> Result<(), Error> {
        let group = reader.group.id();
        if planted(Bug::ReadsOnBelief) {
            return Ok(());
        }
        match time::timeout(CONFIRM, reader.group.ensure_linearizable()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.not_proposed(group, error)),
            Err(_) => {
                reachable!(Mark::LeaderNotConfirmed);
                Err(RouteError::NoLeader(group).into())
            }
        }
    }

    /// Converts a failed proposal. If another node leads the group, the error has that node's address.
    pub(super) fn not_proposed(&self, group: GroupId, error: ProposeError) -> Error {
        let leader = match &error {
            ProposeError::NotLeader { leader: Some(node) } => self.router.client_address(*node),
            _ => None,
        };
        Error::of_proposal(group, error, leader)
    }

    pub(super) fn read_failed(&self, group: GroupId, error: &ReadError) -> Error {
        let leader = match error {
            ReadError::NotLeader { leader: Some(node) } => self.router.client_address(*node),
            _ => None,
        };
        Error::of_read(group, error, leader)
    }

    fn token(&self, shard: ShardId, next: Offset) -> Result<String, Error> {
        let token = IteratorToken { shard, position: Position::Offset(next), issued_ms: self.clock.now_ms() };
        Ok(token.encode(&self.token_key()?.0))
    }

    /// The cluster's key for iterators and page tokens.
    pub(super) fn token_key(&self) -> Result<TokenKey, Error> {
        let key = self.router.catalog()?.state(|c| c.cluster().map(|cluster| cluster.token_key.clone()));
        key.ok_or_else(|| RouteError::NotReady.into())
    }
}

/// Converts an event for the subscriber. The last event of a just-closed shard waits until the children are known. If
/// that takes too long, the subscription is interrupted, and the client resumes it later.
pub(super) async fn told(
    event: Result<subscribe::Event, Interrupted>,
    router: &Router,
    group: GroupId,
    shard: ShardId,
) -> Result<Event, Error> {
    let subscribe::Event { records, continuation, behind_ms, ended } = match event {
        Ok(event) => event,
        Err(Interrupted::NotLeader(leader)) => {
            return Err(Error::not_leader(group, leader.and_then(|node| router.client_address(node))));
        }
        Err(Interrupted::Read(error)) => return Err(Error::of_read(group, &error, None)),
    };
    let ended = match ended {
        None => None,
        Some(indexes) => match router.routes_with(shard, &indexes, Instant::now() + CHILDREN).await {
            Some(routes) => Some(children(&routes, &indexes)),
            None => return Err(Error::not_leader(group, None)),
        },
    };
    Ok(Event { records, continuation, behind_ms, ended })
}

fn subscribed() -> Error {
    let why = "the consumer has subscribed to this shard a moment ago";
    Error::new(Reason::Subscribed, why).retry(Duration::from_secs(5))
}

/// The shards that continue a closed one.
fn children(routes: &StreamRoutes, indexes: &[u32]) -> Vec<Child> {
    let known = indexes.iter().filter_map(|index| Some((*index, routes.stream.shards.get(index)?)));
    let child = |(index, shard): (u32, &StreamShard)| Child {
        index,
        parents: shard.parents.iter().flatten().copied().collect(),
        range: shard.range,
    };
    known.map(child).collect()
}

/// The error for a shard that the stream does not have, or no longer has.
pub(super) fn no_shard(routes: &StreamRoutes, index: u32) -> Error {
    let shard = routes.stream.shard_id(index);
    let (stream, name) = (&routes.stream.name, shard.name());
    match routes.has_forgotten(shard) {
        true => Error::new(
            Reason::ShardForgotten(Some(index)),
            format!("stream {stream} has shard {name} no more: it was closed, and its records are past retention"),
        ),
        false => Error::new(Reason::ShardNotFound(Some(index)), format!("stream {stream} has no shard {name}")),
    }
}

fn subject(routes: &Arc<StreamRoutes>, shard: ShardId) -> Result<Subject, Error> {
    let group = routes.shard(shard).ok_or_else(|| no_shard(routes, shard.index))?.group;
    Ok(Subject { routes: routes.clone(), shard, group })
}

pub(super) fn facts<'a>(subject: &'a Subject, extent: &Extent, caught_up: bool) -> ShardFacts<'a> {
    ShardFacts {
        shard: subject.shard,
        range: subject.routes.shard(subject.shard).expect("the subject is one of them").range,
        limits: extent.limits(),
        stream: subject.routes.stream.name.as_str(),
        untouched: caught_up && extent.untouched(),
    }
}
