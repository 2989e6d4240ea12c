//! Keeps the bytes of records in the reader's zone (ADR 48).
//!
//! ```text
//!  client ─▶ node ── the read, "omit the records" ──▶ leader, in another zone: serves it as any other
//!              ◀── the response, with offsets and a checksum ──┘
//!              └─▶ the zone's replica ─ fails ─▶ the leader's replica ─ fails ─▶ the read begins again, without omission
//! ```
//! Invariant: the client gets exactly the records that the leader has read. A follower decides nothing, and no client sees its errors.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::ids::{GroupId, NodeId, ShardId};
use bytes::Bytes;

use super::window::Windows;
use crate::call::{Call, Delivered, Error, Omission, Omitted, Origin, Reason};
use crate::memory::Memory;
use crate::read::{GroupReader, StoredRecords};
use crate::remote::{ask_omitted, serve_omitted};
use crate::service::cluster::{Cluster, Leader, serve_encoded};
use crate::service::group_readers::GroupReaders;

/// How long a follower may take to apply records that its leader has applied. A healthy one needs an fsync.
const APPLY_WAIT: Duration = Duration::from_millis(500);

/// How long a replica may take to return the records: that wait, and the longest read.
pub(super) const RESPONSE: Duration = Duration::from_secs(2);

/// How long to avoid a replica that has failed. Otherwise every read would wait for one that is far behind.
const AVOID_FOR: Duration = Duration::from_secs(3);

/// Both sides of the reads whose records the leader omits.
pub struct ZoneReads {
    pub(super) cluster: Arc<Cluster>,
    readers: Arc<GroupReaders>,
    memory: Memory,
    is_enabled: bool,
    /// When each replica has last failed to return omitted records.
    failures: Mutex<BTreeMap<(GroupId, NodeId), Instant>>,
    pub(super) windows: Windows,
}

impl ZoneReads {
    /// If `is_enabled` is false, this node asks no leader to omit records. It still serves the nodes that do.
    pub(super) fn new(
        is_enabled: bool,
        cluster: Arc<Cluster>,
        readers: Arc<GroupReaders>,
        memory: Memory,
    ) -> ZoneReads {
        ZoneReads { cluster, readers, memory, is_enabled, failures: Mutex::default(), windows: Windows::default() }
    }

    /// The replica in this node's zone, if the leader is in another. `None` also while the leader can't stand in for it.
    pub(super) fn replica(&self, leader: &Leader) -> Option<NodeId> {
        if !self.is_enabled || self.has_failed(leader.group, leader.node) {
            return None;
        }
        self.cluster.router.replica_in_zone(leader.group, leader.node)
    }

    /// What to ask of the leader for a single read.
    pub(super) fn omission(&self, leader: &Leader) -> Option<Omission> {
        self.usable_replica(leader).map(|replica| Omission { replica, window: 0 })
    }

    fn usable_replica(&self, leader: &Leader) -> Option<NodeId> {
        self.replica(leader).filter(|replica| !self.has_failed(leader.group, *replica))
    }

    /// Puts the records that `leader` has omitted into `records`. After an error, the read must begin again.
    pub(super) async fn restore(
        &self,
        leader: &Leader,
        omitted: Option<Omitted>,
        records: &mut StoredRecords,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(omitted) = omitted else { return Ok(()) };
        if let Some(replica) = self.usable_replica(leader) {
            let until = Instant::now() + RESPONSE.min((deadline - Instant::now()) / 2);
            match self.read_at(replica, &omitted, until).await {
                Ok(found) => {
                    *records = found;
                    return Ok(());
                }
                Err(_) if planted(Bug::BehindIsCaughtUp) => return Ok(()),
                Err(error) if planted(Bug::BehindIsOutOfRange) => {
                    return Err(Error::new(Reason::WrongNumber, error.message));
                }
                Err(_) => {}
            }
        }
        reachable!(Mark::OmittedFromLeader);
        let until = deadline.min(Instant::now() + RESPONSE);
        *records = self.read_at(leader.node, &omitted, until).await.map_err(|error| {
            reachable!(Mark::OmittedUnavailable);
            let why =
                format!("the leader of Raft group {} did not return the records: {}", leader.group, error.message);
            Error::new(Reason::NoLeader, why).retry(Duration::ZERO)
        })?;
        Ok(())
    }

    async fn read_at(&self, replica: NodeId, omitted: &Omitted, deadline: Instant) -> Result<StoredRecords, Error> {
        let found = time::timeout_at(deadline, Box::pin(self.read_checked(replica, omitted, deadline))).await;
        found.unwrap_or_else(|_| Err(Error::new(Reason::Late, "it did not respond in time"))).inspect_err(|error| {
            tracing::debug!(
                group = omitted.group.0,
                "node {replica} did not return omitted records: {}",
                error.message
            );
            let mut failures = self.failures();
            failures.retain(|_, at| at.elapsed() < AVOID_FOR);
            failures.insert((omitted.group, replica), Instant::now());
        })
    }

    async fn read_checked(
        &self,
        replica: NodeId,
        omitted: &Omitted,
        deadline: Instant,
    ) -> Result<StoredRecords, Error> {
        let records = if replica == self.cluster.router.me()? {
            reachable!(Mark::ReadFromOwnReplica);
            self.read_here(omitted, deadline).await?
        } else {
            ask_omitted(&self.cluster.catalog()?, replica, omitted, deadline).await?
        };
        if !omitted.matches(&records) {
            return Err(Error::new(Reason::Internal, "its records differ from those that the leader has read"));
        }
        Ok(records)
    }

    async fn read_here(&self, omitted: &Omitted, deadline: Instant) -> Result<StoredRecords, Error> {
        let &Omitted { group, shard, first, cost, .. } = omitted;
        let reader = self.readers.reader(group)?;
        let skips_wait = planted(Bug::BehindIsCaughtUp) || planted(Bug::BehindIsOutOfRange);
        let wait = if skips_wait { Duration::ZERO } else { APPLY_WAIT };
        if !reader.wait_for_records(shard, omitted.end(), Instant::now() + wait).await {
            return Err(Error::new(Reason::Late, "it has not applied the records yet"));
        }
        let found = reader.read_from_log(shard, first..omitted.end(), cost, &self.memory.answers, deadline).await;
        found.map_err(|error| self.readers.read_failed(group, &error))
    }

    /// On the leader: takes the records out of a response, if the node that forwarded the call has asked for that.
    pub(super) fn omit(
        call: &Call,
        reader: &GroupReader,
        shard: ShardId,
        records: &mut StoredRecords,
    ) -> Option<Omitted> {
        let Origin::OtherZone(Omission { replica, .. }) = call.origin else { return None };
        let first = records.runs().first()?.first.offset;
        if !reader.is_in_log(shard, first) {
            return None;
        }
        // A learner gets its copy at a limited rate.
        if reader.group.replica().voters().contains(&replica) {
            reader.group.hurry(replica);
        }
        Omitted::new(reader.group.id(), shard, &mem::take(records))
    }

    /// On any replica: serves another node's request for omitted records.
    pub async fn on_omitted(&self, request: &[u8]) -> Result<Bytes, Error> {
        let read = |omitted: Omitted| async move {
            if !self.cluster.group(omitted.group)?.is_leader() {
                reachable!(Mark::ReadFromNeighbor);
            }
            self.read_here(&omitted, Instant::now() + RESPONSE).await
        };
        serve_omitted(request, read).await
    }

    /// On the leader: serves another node's [`Delivered`] report.
    pub async fn on_delivered(&self, request: &[u8]) -> Result<Bytes, Error> {
        let advance = |delivered: Delivered| async move {
            self.windows.advance(delivered);
            Ok(())
        };
        serve_encoded(request, advance).await
    }

    fn has_failed(&self, group: GroupId, replica: NodeId) -> bool {
        self.failures().get(&(group, replica)).is_some_and(|at| at.elapsed() < AVOID_FOR)
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<(GroupId, NodeId), Instant>> {
        self.failures.lock().expect("no panic while locked")
    }
}
