//! The write path. Every API converts its request to one [`Append`], which passes these files in order:
//!
//! ```text
//!  put (here) ────┐                      ┌─▶ forward.rs: another node leads; it gets a put, once
//!                 ├─▶ route.rs: by group ┤
//!  slices.rs ─────┘         ▲            └─▶ leader.rs: terms.rs ─▶ key ─▶ throttle ─▶ the log
//!                           └── refused by a shard that was just closed or moved
//! ```
//! Invariant: a record is sent again only if it was certainly not appended. Records of one shard keep their order in
//! the call.
//!
//! Rare steps are boxed: every put would allocate and copy the space for their futures.

mod allowances;
mod append;
mod distribution;
mod forward;
mod leader;
mod mirrored;
mod producers;
mod route;
mod shedding;
mod slices;
mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use braid_env::time::Instant;
use braid_stream::Level;
use braid_stream::catalog::Stream;
use braid_stream::ids::StreamId;
use braid_stream::mirror::is_marker;
use braid_stream::name::StreamName;
use braid_stream::producer::ProducerRefused;
use braid_stream::record::{Record, check_request};

use super::audit::AuditTrail;
use super::checks::{CallKind, Checks};
use super::cluster::Cluster;
use crate::call::{Call, Error, PutOptions, Reason, Verdict};
use crate::config::NodeConfig;
use crate::maintenance::space::DiskSpace;
use crate::replication::{CatalogHandle, Groups};
use crate::routing::StreamRoutes;
use crate::sealing::Sealing;
use crate::throttle::ThrottleTable;
use append::{Append, Content};
use shedding::{PutPermit, Shedder};

/// Appends records to shards.
pub struct Writes {
    cluster: Arc<Cluster>,
    throttle: Arc<ThrottleTable>,
    sealing: Sealing,
    space: Arc<DiskSpace>,
    audit: Arc<AuditTrail>,
    checks: Arc<Checks>,
    shedder: Shedder,
    /// The address at which this node serves clients.
    client_advertise: String,
}

impl Writes {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        throttle: Arc<ThrottleTable>,
        sealing: Sealing,
        space: Arc<DiskSpace>,
        audit: Arc<AuditTrail>,
        checks: Arc<Checks>,
    ) -> Writes {
        Writes {
            cluster,
            throttle,
            sealing,
            space,
            audit,
            checks,
            shedder: Shedder::default(),
            client_advertise: config.client_advertise.clone(),
        }
    }

    /// Appends `records`. Returns one verdict per record, in order. An error means that nothing was appended.
    pub async fn put(
        &self,
        call: &Call,
        name: &StreamName,
        mut records: Vec<Record>,
        options: &PutOptions,
    ) -> Result<Vec<Verdict>, Error> {
        let routes = self.cluster.router.serving_stream(name).await?;
        check_request(&records, &routes.limits)?;
        self.check_allowances(call, &routes.stream, || (records.len() as u64, records.iter().map(Record::size).sum()))?;
        if records.iter().any(|record| !record.metadata.is_empty()) {
            // An older node, to which this one forwards the call, would drop it.
            Box::pin(self.cluster.in_force(Level::ZONES)).await?;
        }
        if options.all_or_nothing {
            // An older node, to which this one forwards the call, would not see that.
            Box::pin(self.cluster.in_force(Level::ONLY_PRODUCERS)).await?;
        } else if options.has_terms() {
            Box::pin(self.cluster.in_force(Level::PRODUCERS)).await?;
        }
        if !call.is_forwarded() && routes.distributes_evenly {
            distribution::distribute(&mut records, &routes, options);
        }
        let mut verdicts = self.append_records(call, routes, &records, options).await?;
        if let Some(numbers) = &options.numbers
            && !call.is_forwarded()
        {
            terms::find_repeated(&records, numbers, &mut verdicts);
            if verdicts.iter().any(producers::is_forgotten) {
                Box::pin(self.fence_forgotten(call, name, numbers, &mut verdicts)).await;
            }
        }
        let appended = verdicts.iter().filter(|verdict| verdict.outcome.is_ok()).count();
        self.audit.note_use(call, "PutRecords", name, Some(appended));
        Ok(verdicts)
    }

    /// Fails if the stream would refuse these records, as far as this node can tell without storing them.
    pub async fn check_put(
        &self,
        call: &Call,
        name: &StreamName,
        records: &[Record],
        options: &PutOptions,
    ) -> Result<(), Error> {
        let routes = self.cluster.router.serving_stream(name).await?;
        check_request(records, &routes.limits)?;
        self.check_storage_quota(call, &routes.stream)?;
        let producer = options.numbers.as_ref().map(|numbers| &numbers.producer);
        match self.cluster.in_catalog(|catalog| catalog.admitted_producer(routes.stream.id)) {
            Some(only) if is_marker(&only) => Err(ProducerRefused::Mirror.into()),
            Some(only) if producer != Some(&only) => Err(Error::new(
                Reason::NotTheProducer,
                format!("stream {name} takes records only from producer {only}"),
            )),
            _ => Ok(()),
        }
    }

    /// Appends valid records one by one, unless their stream overloads this node.
    async fn append_records(
        &self,
        call: &Call,
        routes: Arc<StreamRoutes>,
        records: &[Record],
        options: &PutOptions,
    ) -> Result<Vec<Verdict>, Error> {
        let permit = self.shed_or_admit(call, &routes, shedding::cost(records))?;
        let contents: Vec<Content<'_>> = records.iter().map(Content::record).collect();
        let verdicts = self.append(Append::new(call, routes, options), &contents).await?;
        if let Some(permit) = &permit {
            permit.note(&verdicts, Instant::now());
        }
        Ok(verdicts)
    }

    /// Refuses the whole call if its stream overloads this node. Another node has already admitted a call that it forwards.
    fn shed_or_admit(&self, call: &Call, routes: &StreamRoutes, cost: u64) -> Result<Option<PutPermit<'_>>, Error> {
        if call.is_forwarded() {
            return Ok(None);
        }
        self.shedder.admit(routes.stream.id, cost, Instant::now()).map(Some).map_err(|retry_after| {
            self.cluster.metrics.requests.shed.increment(1);
            let why = format!("stream {} gets more records than the cluster can write; try again", routes.stream.name);
            let error = Error::new(Reason::Overloaded, why).retry(retry_after);
            self.checks.calls.note(call, CallKind::Write(routes.stream.id), &error);
            error
        })
    }

    /// Notices which groups this node has started to lead: their shards' token buckets fill from then on. Also notices how distant
    /// their followers may be.
    pub async fn notice_leaderships(&self, groups: &Groups) {
        self.throttle.notice(groups);
        self.shedder.set_round_trip(self.cluster.router.longest_round_trip());
    }

    /// Drops the counters of deleted streams and forgotten shards.
    pub async fn clear_counts(&self, catalog: &CatalogHandle) {
        // The shards are copied first, so that only one lock is held at a time.
        let shards_of = |stream: &Stream| (stream.id, (stream.next_shard, stream.shards.keys().copied().collect()));
        let streams: BTreeMap<StreamId, (u32, BTreeSet<u32>)> = catalog.state(|c| c.streams().map(shards_of).collect());
        self.sealing.retain(|stream| streams.contains_key(&stream));
        self.throttle.retain(|shard| {
            // An index that this node does not know yet belongs to a new child shard: keep its counters.
            let known = streams.get(&shard.stream);
            known.is_some_and(|(next, indexes)| shard.index >= *next || indexes.contains(&shard.index))
        });
    }
}
