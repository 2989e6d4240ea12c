//! A node's part in [mirroring](braid_stream::mirror): as the source it is read, and as the target it is written.
//!
//! ```text
//!  worker ─▶ any node ─┬─▶ the catalog: shards, settings, which site takes writes
//!                      ├─▶ the leaders of the shards' groups (`parts.rs`): slices, ends, producers
//!                      └─▶ the homes of consumer groups and of KCL's tables (`positions.rs`)
//! ```
//! Invariant: only a stream that is a mirror is written. A node never calls the other cluster.

mod parts;
mod positions;

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_stream::catalog::{Catalog, ChangeMirror, MirrorChange, MirrorError, MirroredStep, Stream};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::limits::BATCH_BYTES_MAX;
use braid_stream::mirror::calls::{
    Description, MirroredSlice, ReadCall, Reply, Request, ShardEnd, SwitchCall, TRANSFER_BYTES_MAX, WriteCall,
};
use braid_stream::mirror::{Identity, MirrorCommand};
use braid_stream::name::StreamName;
use braid_stream::producer::Inherited;
use braid_stream::producer::pieces::PIECE_ENTRIES;
use braid_stream::{CatalogCommand, Level};
use futures_util::future::try_join_all;

use super::access::{AccessControl, Target};
use super::audit::AuditTrail;
use super::cluster::{Cluster, no_shard};
use super::group_readers::GroupReaders;
use super::groups::ConsumerGroups;
use super::streams::Streams;
use super::tables::Tables;
use super::write::Writes;
use crate::access::{Operation, Principal};
use crate::audit::{Event, Parameters};
use crate::call::{Call, Certainty, Error, Freshness, MirrorPart, Reason};
use crate::memory::Memory;
use crate::routing::StreamRoutes;

/// Serves the calls of the workers that mirror streams.
pub struct Mirrors {
    cluster: Arc<Cluster>,
    access: Arc<AccessControl>,
    audit: Arc<AuditTrail>,
    streams: Arc<Streams>,
    writes: Arc<Writes>,
    readers: Arc<GroupReaders>,
    consumer_groups: Arc<ConsumerGroups>,
    tables: Arc<Tables>,
    memory: Memory,
}

impl Mirrors {
    #[expect(clippy::too_many_arguments, reason = "they are the parts that it may use")]
    pub fn new(
        cluster: Arc<Cluster>,
        access: Arc<AccessControl>,
        audit: Arc<AuditTrail>,
        streams: Arc<Streams>,
        writes: Arc<Writes>,
        readers: Arc<GroupReaders>,
        consumer_groups: Arc<ConsumerGroups>,
        tables: Arc<Tables>,
        memory: Memory,
    ) -> Mirrors {
        Mirrors { cluster, access, audit, streams, writes, readers, consumer_groups, tables, memory }
    }

    /// No read counts against the shards' limits, so a mirror that catches up throttles no consumer.
    pub async fn read(&self, call: &Call, name: &StreamName, request: Request<ReadCall>) -> Result<Reply, Error> {
        let reply = self.serve_read(call, name, request).await;
        reply.inspect_err(|error| self.note_denial(call, Operation::get("braid:ReadMirror"), name, error))
    }

    async fn serve_read(&self, call: &Call, name: &StreamName, request: Request<ReadCall>) -> Result<Reply, Error> {
        self.cluster.in_force(Level::MIRRORS).await?;
        let principal = &self.access.mirroring_principal(call, name, request.mirror.as_deref())?;
        self.authorize(principal, name, &["braid:ReadMirror"])?;
        // A description decides what the worker does next. Slices must not wait for the catalog's leader.
        let is_description = matches!(request.call, ReadCall::Describe { .. });
        let freshness = if is_description { Freshness::Fresh } else { Freshness::Known };
        let routes = self.find(call, name, request.stream, freshness).await?;
        match request.call {
            ReadCall::Describe { known_revision } => self.cluster.catalog()?.state(|catalog| {
                if known_revision == Some(catalog.revision()) {
                    return Ok(Reply::Done);
                }
                let stream = catalog.stream_by_id(routes.stream.id).ok_or_else(|| namesake(name))?;
                Ok(Reply::Description(Box::new(describe(catalog, stream))))
            }),
            ReadCall::Ends => self.ends(call, &routes).await.map(Reply::Ends),
            ReadCall::Slices { from, bytes_max } => {
                self.authorize(principal, name, &["kinesis:GetRecords"])?;
                self.read_slices(call, &routes, from, bytes_max.min(TRANSFER_BYTES_MAX)).await
            }
            ReadCall::Producers { group, from } => self.ask(call, group, &routes, MirrorPart::Producers(from)).await,
            ReadCall::ConsumerGroups => self.read_consumer_groups(call, name).await,
            ReadCall::KclLeases { application } => self.read_kcl_leases(call, principal, name, &application).await,
        }
    }

    pub async fn write(&self, call: &Call, name: &StreamName, request: Request<WriteCall>) -> Result<(), Error> {
        let operation = Operation::get("braid:WriteMirror");
        let event = audited_change(&request.call)
            .map(|change| Event::new(&call.principal, operation, change.with("stream_name", name.as_str())));
        let written = self.carry_out(call, name, request).await;
        if let Some(event) = event {
            match &written {
                Ok(()) => self.audit.note_event(event),
                Err(error) if error.certainty == Certainty::Unknown => {
                    self.audit.note_event(event.failed("ERROR_REASON_OUTCOME_UNKNOWN", &error.message));
                }
                // A worker repeats a refused change for as long as its mirror exists.
                Err(_) => {}
            }
        }
        written.inspect_err(|error| self.note_denial(call, operation, name, error))
    }

    /// The API records only the denial of a call's own action. The further actions, and the owner's rights, are checked here.
    fn note_denial(&self, call: &Call, operation: &Operation, name: &StreamName, error: &Error) {
        if error.reason == Reason::Denied && self.audit.audits(call, operation, true) {
            let event = Event::new(&call.principal, operation, Parameters::new().with("stream_name", name.as_str()));
            self.audit.note_event(event.failed("ERROR_REASON_PERMISSION_DENIED", &error.message));
        }
    }

    async fn carry_out(&self, call: &Call, name: &StreamName, request: Request<WriteCall>) -> Result<(), Error> {
        self.cluster.in_force(Level::MIRRORS).await?;
        let principal = &self.access.mirroring_principal(call, name, request.mirror.as_deref())?;
        self.authorize(principal, name, &["braid:WriteMirror", "kinesis:PutRecords"])?;
        if let WriteCall::Create(seed) = request.call {
            self.authorize(principal, name, &["kinesis:CreateStream"])?;
            self.streams.check_region(call, name).await?;
            return self.change(call, MirrorChange::Create { name: name.clone(), seed }).await;
        }
        // The log refuses a late slice. Only this check keeps a late position from a promoted stream.
        let is_append = matches!(request.call, WriteCall::Append { .. });
        let freshness = if is_append { Freshness::Known } else { Freshness::Fresh };
        let routes = &self.find(call, name, request.stream, freshness).await?;
        let stream = routes.stream.id;
        if self.cluster.in_catalog(|catalog| catalog.mirror(stream).is_none_or(|mirror| mirror.source.is_none())) {
            return Err(Error::new(Reason::NotPossible, MirrorError::NotFollowing.to_string()));
        }
        match request.call {
            WriteCall::Create(_) => unreachable!("it is served above"),
            WriteCall::Settings(settings) => self.change(call, MirrorChange::Settings { stream, settings }).await,
            WriteCall::Encrypt(key_id) => {
                let change = AttributeChange::Encryption { key: Some(key_id) };
                self.streams.change_attributes(call, name, change).await.map(drop)
            }
            WriteCall::Reshard { first_child, steps } => {
                check_complete(&steps, &self.ends(call, routes).await?)?;
                self.change(call, MirrorChange::Reshard { stream, first_child, steps }).await
            }
            WriteCall::Append { slices, needs_key } => self.append(call, routes, slices, needs_key).await,
            WriteCall::Skip(skip) => {
                let part = MirrorPart::Change(MirrorCommand::Skip(stream, skip));
                self.ask(call, home(routes, skip.shard)?, routes, part).await.map(drop)
            }
            WriteCall::Producers(producers) => {
                check_piece(&producers)?;
                let part = MirrorPart::Change(MirrorCommand::AdoptProducers(stream, producers));
                let open = routes.map.routes().iter().map(|route| (route.group, part.clone()));
                self.ask_all(call, routes, BTreeMap::from_iter(open)).await.map(drop)
            }
            WriteCall::ConsumerGroup(group) => self.write_consumer_group(call, name, group).await,
            WriteCall::KclLeases { application, leases } => {
                self.write_kcl_leases(call, principal, name, &application, leases).await
            }
        }
    }

    /// Returns once the catalog has the change. It is complete when the stream is ACTIVE again.
    pub async fn switch(&self, call: &Call, name: &StreamName, request: Request<SwitchCall>) -> Result<(), Error> {
        self.cluster.in_force(Level::MIRRORS).await?;
        let principal = &self.access.mirroring_principal(call, name, request.mirror.as_deref())?;
        self.authorize(principal, name, &["braid:SwitchMirror"])?;
        let stream = self.find(call, name, request.stream, Freshness::Fresh).await?.stream.id;
        let change = match request.call {
            SwitchCall::Fence { successor, seen_revision } => MirrorChange::Fence { stream, successor, seen_revision },
            SwitchCall::Promote { term, is_forced } => MirrorChange::Promote { stream, term, is_forced },
        };
        self.change(call, change).await
    }

    fn authorize(&self, principal: &Principal, stream: &StreamName, actions: &[&str]) -> Result<(), Error> {
        self.access.authorize_mirroring(principal, actions, &Target::Stream(stream.clone()))
    }

    async fn find(
        &self,
        call: &Call,
        name: &StreamName,
        expected: Option<Identity>,
        freshness: Freshness,
    ) -> Result<Arc<StreamRoutes>, Error> {
        let routes = self.cluster.stream(call, name, freshness).await?;
        let found = self.cluster.catalog()?.state(|catalog| identity(catalog, &routes.stream));
        if expected.is_some_and(|expected| expected != found) {
            return Err(namesake(name));
        }
        Ok(routes)
    }

    async fn change(&self, call: &Call, change: MirrorChange) -> Result<(), Error> {
        let command = CatalogCommand::ChangeMirror(ChangeMirror { at_ms: self.cluster.agreed_ms()?, change });
        self.cluster.at_catalog(call, command).await
    }

    /// Leaves out a shard that is on its way to another group.
    async fn ends(&self, call: &Call, routes: &StreamRoutes) -> Result<BTreeMap<u32, ShardEnd>, Error> {
        let parts = routes.stream.groups().into_iter().map(|group| (group, MirrorPart::Ends)).collect();
        let mut all = BTreeMap::new();
        for reply in self.ask_all(call, routes, parts).await? {
            if let Reply::Ends(ends) = reply {
                all.extend(ends);
            }
        }
        Ok(all)
    }

    async fn read_slices(
        &self,
        call: &Call,
        routes: &StreamRoutes,
        from: Vec<(u32, Offset)>,
        bytes_max: u64,
    ) -> Result<Reply, Error> {
        let by_home = by_home(routes, from)?;
        let share = bytes_max / by_home.len().max(1) as u64;
        let parts = by_home.into_iter().map(|(group, from)| (group, MirrorPart::Slices { from, bytes_max: share }));
        let mut shards = Vec::new();
        for reply in self.ask_all(call, routes, parts.collect()).await? {
            if let Reply::Slices(part) = reply {
                shards.extend(part);
            }
        }
        // Each group returns at least one slice, however large. Together they must still fit into a message.
        let mut bytes = 0;
        for shard in &mut shards {
            let fits = |slice: &&MirroredSlice| {
                let is_first = bytes == 0;
                bytes += slice.size();
                is_first || bytes <= TRANSFER_BYTES_MAX
            };
            let kept = shard.slices.iter().take_while(fits).count();
            shard.slices.truncate(kept);
        }
        let sent = shards.iter().flat_map(|shard| &shard.slices).map(|slice| slice.records.len() as u64).sum();
        call.hold(&self.memory, sent)?;
        let records: usize = shards.iter().flat_map(|shard| &shard.slices).map(|slice| slice.count as usize).sum();
        self.audit.note_use(call, "GetRecords", &routes.stream.name, Some(records));
        Ok(Reply::Slices(shards))
    }

    async fn append(
        &self,
        call: &Call,
        routes: &StreamRoutes,
        slices: Vec<(u32, MirroredSlice)>,
        needs_key: bool,
    ) -> Result<(), Error> {
        let bytes: u64 = slices.iter().map(|(_, slice)| slice.size()).sum();
        if bytes > BATCH_BYTES_MAX {
            return Err(Error::invalid("slices", format!("they have {bytes} bytes; the limit is {BATCH_BYTES_MAX}")));
        }
        self.writes.check_storage_quota(call, &routes.stream)?;
        let records: usize = slices.iter().map(|(_, slice)| slice.count as usize).sum();
        let by_home = by_home(routes, slices)?.into_iter();
        let parts = by_home.map(|(group, slices)| (group, MirrorPart::Append { slices, needs_key }));
        // An append that fails may still store some of its slices, and the worker continues after those.
        self.audit.note_use(call, "PutRecords", &routes.stream.name, Some(records));
        self.ask_all(call, routes, parts.collect()).await.map(drop)
    }

    async fn ask_all(
        &self,
        call: &Call,
        routes: &StreamRoutes,
        parts: BTreeMap<GroupId, MirrorPart>,
    ) -> Result<Vec<Reply>, Error> {
        try_join_all(parts.into_iter().map(|(group, part)| self.ask(call, group, routes, part))).await
    }
}

/// What the audit log records of a call that changes the stream itself. The others carry records and positions, many times a second.
fn audited_change(call: &WriteCall) -> Option<Parameters> {
    let change = |kind: &str| Parameters::new().with("change", kind);
    match call {
        WriteCall::Create(seed) => Some(change("Create").with("retention_ms", seed.settings.retention_ms)),
        WriteCall::Settings(settings) => Some(change("Settings").with("retention_ms", settings.retention_ms)),
        WriteCall::Encrypt(key_id) => Some(change("Encrypt").with("key_id", key_id)),
        WriteCall::Reshard { first_child, .. } => Some(change("Reshard").with("first_child", first_child)),
        WriteCall::Skip(skip) => {
            let on_shard = change("Skip").with("shard_id", ShardId::name_of(skip.shard));
            Some(on_shard.with("from_offset", skip.from.0).with("to_offset", skip.to.0))
        }
        WriteCall::Append { .. }
        | WriteCall::Producers(_)
        | WriteCall::ConsumerGroup(_)
        | WriteCall::KclLeases { .. } => None,
    }
}

fn identity(catalog: &Catalog, stream: &Stream) -> Identity {
    Identity { cluster: catalog.cluster().expect("a catalog with a stream has a cluster").id, stream: stream.id }
}

fn describe(catalog: &Catalog, stream: &Stream) -> Description {
    // A mirror's lease stream is also its error stream.
    let owners = catalog.resources().values().filter(|resource| resource.errors.id == stream.id);
    let mut managed = owners.flat_map(|resource| resource.managed_streams());
    Description {
        identity: identity(catalog, stream),
        revision: catalog.revision(),
        status: stream.status,
        mode: stream.mode,
        created_ms: stream.created_ms,
        settings: catalog.followed_settings(stream.id).expect("the stream is in this catalog"),
        is_compressed: catalog.is_compressed(stream.id),
        key_id: catalog.current_key(stream.id).and(catalog.attributes(stream.id).encryption_key.clone()),
        is_managed: managed.any(|used| used.id == stream.id),
        shards: stream.shards.clone(),
        next_child: catalog.to_come(stream.id).first().copied().unwrap_or(stream.next_shard),
        mirror: catalog.mirror(stream.id).copied(),
        is_promoting: catalog.is_promoting(stream.id),
        first_own_shard: catalog.first_own_shard(stream.id),
    }
}

/// A closed shard takes no more records, so it must have all of its source's.
fn check_complete(steps: &[MirroredStep], ends: &BTreeMap<u32, ShardEnd>) -> Result<(), Error> {
    for parent in steps.iter().flat_map(|step| &step.parents) {
        if ends.get(&parent.shard).is_none_or(|end| end.next.previous() != parent.last) {
            let why = format!("shard {} of the mirror does not end where its source does", parent.shard);
            return Err(Error::new(Reason::NotPossible, why));
        }
    }
    Ok(())
}

/// A group with room for one more producer adopts all of a command's. So a command has at most one piece, as a source sends it.
fn check_piece(producers: &[Inherited]) -> Result<(), Error> {
    let entries: usize = producers.iter().map(|producer| 1 + producer.areas.len()).sum();
    if entries > PIECE_ENTRIES {
        return Err(Error::invalid("producers", format!("they have {entries} entries; the limit is {PIECE_ENTRIES}")));
    }
    Ok(())
}

fn home(routes: &StreamRoutes, index: u32) -> Result<GroupId, Error> {
    routes.stream.shards.get(&index).map(|shard| shard.group).ok_or_else(|| no_shard(routes, index))
}

/// Keeps the order within each group.
fn by_home<T>(routes: &StreamRoutes, items: Vec<(u32, T)>) -> Result<BTreeMap<GroupId, Vec<(u32, T)>>, Error> {
    let mut by_home: BTreeMap<GroupId, Vec<(u32, T)>> = BTreeMap::new();
    for (index, item) in items {
        by_home.entry(home(routes, index)?).or_default().push((index, item));
    }
    Ok(by_home)
}

fn namesake(name: &StreamName) -> Error {
    Error::new(Reason::StreamNotFound, format!("stream {name} was deleted, created again or restored"))
}

#[cfg(test)]
mod tests {
    use braid_stream::name::ProducerName;
    use braid_stream::producer::Epoch;

    use super::*;

    #[test]
    fn a_call_adopts_at_most_one_piece_of_producers() {
        let producer = ProducerName::parse("billing").unwrap();
        let inherited = Inherited { producer, epoch: Epoch(1), last_ms: 0, areas: Vec::new() };
        let producers = vec![inherited; PIECE_ENTRIES + 1];
        assert_eq!(check_piece(&producers[1..]), Ok(()));
        assert_eq!(check_piece(&producers).unwrap_err().reason, Reason::Invalid);
    }
}
