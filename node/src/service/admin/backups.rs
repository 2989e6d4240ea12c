//! Reads the catalog and the groups' logs for backups, and records that a backup is complete.
//!
//! Invariant: an answer contains everything that was acknowledged before the call, and nothing that is not committed.
//!
//! Deliberately absent: which parts make up a backup. `braid-backup` decides that.

use std::fmt;
use std::ops::Range;

use braid_log::{Entry, LogIndex, ReadError};
use braid_probe::{Bug, planted};
use braid_stream::catalog::SafeguardChange;
use braid_stream::ids::GroupId;
use braid_stream::{CatalogCommand, Level};
use bytes::Bytes;

use super::Admin;
use crate::call::{Call, CatalogCopy, Error, LogCopy, LogRequest, Reason};
use crate::remote::CallError;
use crate::replication::{Erasure, GroupHandle, Unverified};
use crate::routing::RouteError;
use crate::service::cluster::{Effect, Leader};

/// Bytes of entries per answer, unless a single entry is larger.
const BYTES_MAX: usize = 4 << 20;

impl Admin {
    /// The catalog's state.
    pub async fn read_catalog(&self, call: &Call) -> Result<CatalogCopy, Error> {
        let catalog = self.cluster.router.current_catalog(call.deadline).await?;
        let copy = catalog.state(|catalog| CatalogCopy {
            cluster: catalog.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
            revision: catalog.revision(),
            state: catalog.encode(),
            groups: catalog.groups().keys().copied().collect(),
        });
        call.hold(&self.memory, copy.state.len() as u64)?;
        Ok(copy)
    }

    /// Records that a backup of the cluster `cluster_id`, which began `age_ms` ago, is complete.
    pub async fn record_backup(&self, call: &Call, cluster_id: &str, age_ms: u64) -> Result<(), Error> {
        self.cluster.in_force(Level::OPERATIONS).await?;
        let own_id = self.cluster.catalog()?.state(|c| c.cluster().map(|cluster| cluster.id.to_string()));
        if own_id.as_deref() != Some(cluster_id) {
            return Err(Error::new(Reason::NotPossible, "the backup is of another cluster").of_field("cluster_id"));
        }
        let change = SafeguardChange::RecordBackup { at_ms: self.cluster.now_ms(), age_ms };
        self.cluster.at_catalog(call, CatalogCommand::ChangeSafeguards(change)).await
    }

    /// The requested entries of a data group's log, or as many of them as fit into an answer.
    pub async fn read_log(&self, call: &Call, group: GroupId, request: &LogRequest) -> Result<LogCopy, Error> {
        if !self.cluster.catalog()?.state(|c| c.groups().contains_key(&group)) {
            return Err(Error::new(Reason::GroupNotFound, format!("there is no data group {group}")));
        }
        let there = |leader: Leader| async move {
            let copy = leader.remote.read_log(group, request, call.deadline).await?;
            call.hold(&self.memory, copy.size()).map_err(CallError::Refused)?;
            Ok(copy)
        };
        self.cluster.at_leader(group, Effect::Reads, call, || self.copy_log(call, group, request), there).await
    }

    /// Runs on the group's leader.
    async fn copy_log(&self, call: &Call, group: GroupId, request: &LogRequest) -> Result<LogCopy, Error> {
        let &LogRequest { ref range, with_state, with_objects } = request;
        let here = self.cluster.group(group)?;
        let failed = |error| Error::of_proposal(group, error, self.cluster.router.leader_address(group));
        let confirmed = if planted(Bug::CutOnBelief) {
            *here.replica().applied().borrow()
        } else {
            here.ensure_linearizable().await.map_err(failed)?
        };
        let (applied, store_floor, objects) = here.state(|state| {
            let objects = if with_objects == Some(true) { state.tier().encode().into() } else { Bytes::new() };
            (state.applied().map_or(confirmed, LogIndex), state.device_store().floor(), objects)
        });
        let start = if with_state { here.start().await.map_err(|e| damaged(group, &e))? } else { None };
        let log = here.replica().log();
        let committed = log.id_at(applied).ok_or(RouteError::NoLeader(group))?;
        let trimmed = start.as_ref().map(|(last, _)| *last).or(log.purged());
        let range = range.start..range.end.min(applied.next());
        let is_there = range.start < range.end && trimmed.is_none_or(|purged| purged.index < range.start);
        let entries = if is_there { read(&here, range).await? } else { Bytes::new() };
        if with_objects.is_none() && here.state(|state| state.tier().last_eviction.is_some()) {
            let why = format!(
                "Raft group {group} has records in the object store, which this client would leave out: upgrade it"
            );
            return Err(Error::new(Reason::NotPossible, why));
        }
        let copy = LogCopy {
            committed,
            trimmed,
            state: start.map(|(_, state)| state).unwrap_or_default(),
            entries,
            store_floor,
            objects,
        };
        call.hold(&self.memory, copy.size())?;
        Ok(copy)
    }
}

fn damaged(group: GroupId, why: &dyn fmt::Display) -> Error {
    Error::new(Reason::Damaged, format!("Raft group {group} can't be copied: {why}")).of_group(group)
}

/// Reads entries and encodes them for the wire. None if they were trimmed in the meantime.
async fn read(group: &GroupHandle, range: Range<LogIndex>) -> Result<Bytes, Error> {
    let entries = match group.read_entries(range, BYTES_MAX).await {
        Ok(entries) => entries,
        Err(ReadError::Purged { .. }) => return Ok(Bytes::new()),
        Err(error) => return Err(damaged(group.id(), &error)),
    };
    match group.replica().find_erased(&entries).await {
        // Lost records must not keep all others from being copied.
        Ok(None | Some(Erasure { is_lost: true, .. })) => Ok(Entry::encode_wire(&entries)),
        Ok(Some(Erasure { why, .. })) => Err(damaged(group.id(), &format!("{why}; run `braid cluster verify`"))),
        Err(unverified) => Err(unverified_error(group.id(), &unverified)),
    }
}

pub(super) fn unverified_error(group: GroupId, unverified: &Unverified) -> Error {
    match unverified {
        Unverified::NotLeader => Error::not_leader(group, None),
        Unverified::Index(error) => Error::new(Reason::Damaged, format!("Raft group {group}: {error}")).of_group(group),
    }
}
