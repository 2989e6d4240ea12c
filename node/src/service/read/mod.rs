//! Reading: iterators, GetRecords and subscriptions. The leader of the shard's group serves each of them, but the records' bytes
//! come from the reader's zone (`zone.rs`).
//!
//! Invariant: what a call reports as "the tip" was the tip at some moment after the call came in. For that, the leader
//! confirms its leadership before it reads.

mod fetch;
mod following;
mod permits;
mod subscribe;
mod subscriptions;
mod window;
mod zone;

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::watch;
use braid_stream::catalog::StreamShard;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::iterator::{IteratorKind, IteratorToken, Position};
use braid_stream::name::StreamName;

use super::access::AccessControl;
use super::audit::AuditTrail;
use super::checks::{CallKind, Checks};
use super::cluster::{Cluster, Effect, Leader, Subject};
use super::group_readers::GroupReaders;
use super::shares::SharedUsage;
use super::stats::Positions;
use crate::call::{Begun, Call, Child, Error, Event, Poll, Read, Reader};
use crate::config::NodeConfig;
use crate::memory::Memory;
use crate::read::subscribe::{Event as ReadEvent, Interrupted};
use crate::read::{Budget, Extent, GroupReader, ReadError};
use crate::remote::CallError;
use crate::routing::{RouteError, Router, StreamRoutes};
use crate::throttle::{ShardFacts, ThrottleTable};
use permits::Permits;
use subscriptions::Subscriptions;
use zone::ZoneReads;

/// How long a reader at the end of a just-closed shard waits for the shard's children.
const CHILDREN: Duration = Duration::from_secs(2);

/// Serves reads, and keeps the subscriptions.
pub struct Reads {
    pub zone: Arc<ZoneReads>,
    cluster: Arc<Cluster>,
    readers: Arc<GroupReaders>,
    throttle: Arc<ThrottleTable>,
    positions: Arc<Positions>,
    access: Arc<AccessControl>,
    audit: Arc<AuditTrail>,
    memory: Memory,
    checks: Arc<Checks>,
    permits: Permits,
    subscriptions: Subscriptions,
    /// Turns true when the node stops. Without it, subscriptions would outlast any grace period.
    stopping: watch::Sender<bool>,
}

impl Reads {
    #[expect(clippy::too_many_arguments, reason = "they are the parts that it may use")]
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        readers: Arc<GroupReaders>,
        throttle: Arc<ThrottleTable>,
        positions: Arc<Positions>,
        access: Arc<AccessControl>,
        audit: Arc<AuditTrail>,
        memory: Memory,
        checks: Arc<Checks>,
    ) -> Reads {
        Reads {
            zone: Arc::new(ZoneReads::new(config.zone_reads, cluster.clone(), readers.clone(), memory.clone())),
            cluster,
            readers,
            throttle,
            positions,
            access,
            audit,
            memory,
            checks,
            permits: Permits::new(config.max_subscriptions),
            subscriptions: Subscriptions::default(),
            stopping: watch::channel(false).0,
        }
    }

    /// The subscriptions that this node serves.
    pub fn subscription_usage(&self) -> SharedUsage {
        self.permits.usage()
    }

    /// Creates an iterator for a shard.
    pub async fn iterator(
        &self,
        call: &Call,
        stream: &StreamName,
        shard: u32,
        from: IteratorKind,
    ) -> Result<Begun, Error> {
        let subject = &self.cluster.subject_named(stream, shard).await?;
        let here = |group| async move {
            let reader = self.readers.reader(group)?;
            let position = self.begin(&reader, subject.shard, from).await?;
            let before = reader.number_before(subject.shard, position).await;
            let before = before.map_err(|error| self.readers.read_failed(group, &error))?;
            // An iterator before the trim point lets its first read count the records that it has missed.
            let start = from.offset().map_or(position, |requested| requested.min(position));
            Ok(Begun { iterator: self.token(subject.shard, start)?, before })
        };
        let there =
            |leader: Leader| async move { leader.remote.iterator(stream, subject.shard, from, call.deadline).await };
        self.at_home(call, subject, here, there).await
    }

    /// Reads records at an iterator.
    pub async fn records(&self, call: &Call, poll: Poll<'_>) -> Result<Read, Error> {
        let token = IteratorToken::open(poll.iterator, &self.cluster.token_key()?.0)?;
        let routes = match self.cluster.router.stream_with(token.shard).await {
            Ok(routes) => routes,
            Err(error) => return Err(self.cluster.no_subject(error)),
        };
        if !routes.is_serving() {
            return Err(RouteError::NotServing(routes.stream.name.clone(), routes.stream.status).into());
        }
        let subject = &Subject::new(&routes, token.shard)?;
        let token = &token;
        let here = |group| async move {
            // By the leader's clock, which also stamped the iterator.
            token.check_age(self.cluster.now_ms())?;
            self.records_here(call, subject, group, token.position, poll).await
        };
        let there = |leader: Leader| async move {
            let remote = leader.remote.omitting(self.zone.omission(&leader));
            let mut read = remote.records(poll, call.deadline).await?;
            let restored = self.zone.restore(&leader, read.omitted.take(), &mut read.records, call.deadline);
            restored.await.map_err(CallError::Refused)?;
            call.hold(&self.memory, read.records.cost()).map_err(CallError::Refused)?;
            Ok(read)
        };
        let read = self.at_home(call, subject, here, there).await?;
        self.audit.note_use(call, "GetRecords", &routes.stream.name, Some(read.records.len()));
        Ok(read)
    }

    /// Serves a read on the leader of the shard's home, and notes its failure for the health checks.
    async fn at_home<R, Here, There>(
        &self,
        call: &Call,
        subject: &Subject,
        here: impl Fn(GroupId) -> Here,
        there: impl Fn(Leader) -> There,
    ) -> Result<R, Error>
    where
        Here: Future<Output = Result<R, Error>>,
        There: Future<Output = Result<R, CallError>>,
    {
        let attempt = self.checks.calls.begin(call, CallKind::Read(subject.shard.stream));
        let result = self.cluster.at_leader_of(|| self.cluster.home(subject), Effect::Reads, call, here, there).await;
        attempt.end(result.as_ref().err());
        result
    }

    async fn records_here(
        &self,
        call: &Call,
        subject: &Subject,
        group: GroupId,
        position: Position,
        poll: Poll<'_>,
    ) -> Result<Read, Error> {
        let reader = self.readers.reader(group)?;
        let failed = |error: ReadError| self.readers.read_failed(group, &error);
        let caught_up = reader.group.has_caught_up();
        let extent = match reader.extent(subject.shard) {
            // A new leader may not have applied yet that the shard was opened.
            Err(ReadError::NoSuchShard(_)) => {
                self.cluster.confirm(&reader.group).await?;
                reader.extent(subject.shard)
            }
            found => found,
        };
        let extent = extent.map_err(failed)?;
        let facts = facts(subject, &extent, caught_up);
        self.throttle.admit(&reader.group, |rates| rates.read(&facts))?;
        self.cluster.confirm(&reader.group).await?;
        let from = match position {
            Position::Offset(offset) => offset,
            Position::Time(ms) => {
                reader.position(subject.shard, IteratorKind::AtTimestamp(ms)).await.map_err(failed)?
            }
        };
        let budget = Budget::of(poll.records_max, poll.bytes_max, &self.memory.answers).within(call.deadline);
        let chunk = reader.read(subject.shard, from, budget).await.map_err(failed)?;
        // The end of a closed shard must name its children. Until this node knows them, the reader gets another
        // iterator and asks again.
        let children = match &chunk.ended {
            None => None,
            Some(indexes) => {
                let routes = self.cluster.router.routes_with(subject.shard, indexes, Instant::now() + CHILDREN).await;
                routes.map(|routes| children(&routes, indexes))
            }
        };
        let behind_ms = chunk.behind_ms(self.cluster.now_ms());
        let count = chunk.records.len() as u64;
        self.throttle.read_done(&reader.group, subject.shard, count, chunk.records.size());
        self.positions.note(group, subject.shard, &Reader::Client(poll.reader.to_string()), chunk.next);
        let next = match children {
            Some(children) => Err(children),
            None => Ok(self.token(subject.shard, chunk.next)?),
        };
        call.unread.hold(chunk.held);
        let missed = chunk.next.0.saturating_sub(from.0 + count);
        let mut records = chunk.records;
        let omitted = ZoneReads::omit(call, &reader, subject.shard, &mut records);
        Ok(Read { records, omitted, gap: chunk.gap, missed, next, behind_ms })
    }

    /// The offset at which `kind` begins, at some moment after the call came in.
    async fn begin(&self, reader: &GroupReader, shard: ShardId, kind: IteratorKind) -> Result<Offset, Error> {
        self.cluster.confirm(&reader.group).await?;
        reader.position(shard, kind).await.map_err(|error| self.readers.read_failed(reader.group.id(), &error))
    }

    fn token(&self, shard: ShardId, next: Offset) -> Result<String, Error> {
        let token = IteratorToken { shard, position: Position::Offset(next), issued_ms: self.cluster.now_ms() };
        Ok(token.encode(&self.cluster.token_key()?.0))
    }
}

/// Converts an event for the subscriber. The last event of a just-closed shard waits until the children are known. If
/// that takes too long, the subscription is interrupted, and the client resumes it later.
async fn to_event(
    event: Result<ReadEvent, Interrupted>,
    router: &Router,
    group: GroupId,
    shard: ShardId,
) -> Result<Event, Error> {
    let ReadEvent { records, gap, continuation, behind_ms, ended } = match event {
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
    Ok(Event { records, omitted: None, gap, continuation, behind_ms, ended })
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

fn facts<'a>(subject: &'a Subject, extent: &Extent, caught_up: bool) -> ShardFacts<'a> {
    ShardFacts {
        shard: subject.shard,
        range: subject.routes.shard(subject.shard).expect("the subject is one of them").range,
        limits: extent.limits(),
        stream: subject.routes.stream.name.as_str(),
        untouched: caught_up && extent.untouched(),
    }
}
