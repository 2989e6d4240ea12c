//! The replication slot, and whether the database still has the history that the stream was made of.
//!
//! Invariant: replication never starts unchecked. The server would silently begin at the slot's position, wherever that is.

use std::time::Duration;

use braid_pipeline::{Blocker, Lsn, SourceProgress};
use serde::Deserialize;
use tokio::time::sleep;

use super::connection::Connection;
use super::pgoutput::Malformed;
use crate::stall::Stall;

/// From this version on, a slot can be synchronized to standbys.
const FAILOVER_VERSION_MIN: u32 = 170_000;
const EVICTION_POLL: Duration = Duration::from_millis(50);
const EVICTION_POLLS_MAX: usize = 200;

#[derive(Deserialize)]
pub struct Slot {
    pub confirmed_lsn: u64,
    pub retained_bytes: u64,
    /// `None` without `max_slot_wal_keep_size`.
    pub safe_bytes: Option<i64>,
    is_lost: bool,
}

/// The result of IDENTIFY_SYSTEM.
pub struct System {
    pub id: String,
    pub timeline: u32,
    lsn: u64,
}

/// Why a source can't continue at its checkpoint.
#[derive(Debug)]
pub enum VerifyError {
    /// The slot lacks changes, for this reason. Only an operator's resolution lets the source replace the slot.
    ChangesLost(String),
    /// The check itself has failed. The slot may be intact, so it must stay.
    Stalled(Stall),
}

impl From<Stall> for VerifyError {
    fn from(stall: Stall) -> VerifyError {
        VerifyError::Stalled(stall)
    }
}

impl From<VerifyError> for Stall {
    fn from(error: VerifyError) -> Stall {
        match error {
            VerifyError::ChangesLost(reason) => lost(reason),
            VerifyError::Stalled(stall) => stall,
        }
    }
}

impl Slot {
    pub async fn read(connection: &mut Connection, name: &str) -> Result<Option<Slot>, Stall> {
        let select = format!(
            "SELECT coalesce(confirmed_flush_lsn - '0/0', 0) AS confirmed_lsn, greatest(pg_current_wal_lsn() - restart_lsn, 0) AS retained_bytes,
                safe_wal_size AS safe_bytes, wal_status IS NOT DISTINCT FROM 'lost' AS is_lost
             FROM pg_replication_slots WHERE slot_name = '{name}' AND database = current_database()"
        );
        Ok(connection.select(&select).await?.pop())
    }

    /// Keeps a slot that an earlier attempt has created.
    pub async fn create(connection: &mut Connection, name: &str, server_version: u32) -> Result<Slot, Stall> {
        let failover = if server_version >= FAILOVER_VERSION_MIN { ", failover => true" } else { "" };
        loop {
            if let Some(slot) = Slot::read(connection, name).await? {
                return Ok(slot);
            }
            connection
                .query(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput'{failover})"))
                .await
                .map_err(not_created)?;
        }
    }

    pub async fn remove(connection: &mut Connection, name: &str) -> Result<(), Stall> {
        connection
            .query(&format!(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{name}'"
            ))
            .await
            .map(drop)
    }

    /// Ends the sessions that use the slots whose names are like `pattern`. Only the lease's holder may.
    pub async fn evict(connection: &mut Connection, pattern: &str) -> Result<(), Stall> {
        let terminate = format!(
            "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND slot_name LIKE '{pattern}'"
        );
        for _ in 0..EVICTION_POLLS_MAX {
            if connection.query(&terminate).await?.is_empty() {
                return Ok(());
            }
            sleep(EVICTION_POLL).await;
        }
        Err(Stall("another session keeps using the slot: see pg_replication_slots".into()))
    }

    /// The slot, if it has all changes after the checkpoint. Moves the checkpoint to the server's timeline.
    pub async fn verify(
        replication: &mut Connection,
        name: &str,
        checkpoint: &mut SourceProgress,
    ) -> Result<Slot, VerifyError> {
        let system = System::identify(replication).await?;
        let read = checkpoint.lsn.max(checkpoint.reserved_lsn);
        if system.id != checkpoint.system_id {
            return Err(VerifyError::ChangesLost("the server is another cluster than before".into()));
        }
        let slot = Slot::read(replication, name).await?;
        let slot = slot.ok_or_else(|| {
            VerifyError::ChangesLost(format!("the slot {name} is gone, as after a failover or a restore"))
        })?;
        if slot.is_lost {
            return Err(VerifyError::ChangesLost(format!(
                "the server has invalidated the slot {name}: see max_slot_wal_keep_size"
            )));
        }
        if slot.confirmed_lsn > checkpoint.lsn {
            return Err(VerifyError::ChangesLost(format!(
                "the slot {name} is at {}, but the stream only at {}",
                Lsn(slot.confirmed_lsn),
                Lsn(checkpoint.lsn)
            )));
        }
        let shared = system.end_of(replication, checkpoint.timeline).await?;
        if shared < read {
            return Err(VerifyError::ChangesLost(format!(
                "the database has gone back to {}, but was read up to {}",
                Lsn(shared),
                Lsn(read)
            )));
        }
        checkpoint.timeline = system.timeline;
        Ok(slot)
    }
}

impl System {
    pub async fn identify(replication: &mut Connection) -> Result<System, Stall> {
        let [id, timeline, lsn, ..] = &replication.query("IDENTIFY_SYSTEM").await?.concat()[..] else {
            return Err(Malformed.into());
        };
        Ok(System { id: id.clone(), timeline: timeline.parse().or(Err(Malformed))?, lsn: parse_lsn(lsn)? })
    }

    /// How much of a timeline is in the server's history.
    async fn end_of(&self, replication: &mut Connection, timeline: u32) -> Result<u64, Stall> {
        if self.timeline <= timeline {
            return Ok(if self.timeline == timeline { self.lsn } else { 0 });
        }
        let history =
            replication.query(&format!("TIMELINE_HISTORY {}", self.timeline)).await?.concat().pop().unwrap_or_default();
        let switch = history.lines().find_map(|line| line.strip_prefix(&format!("{timeline}\t"))?.split('\t').next());
        Ok(switch.map_or(Ok(0), parse_lsn)?)
    }
}

pub fn parse_lsn(text: &str) -> Result<u64, Malformed> {
    text.parse().map(|Lsn(lsn)| lsn).or(Err(Malformed))
}

pub fn lost(reason: impl std::fmt::Display) -> Stall {
    Stall(format!("{}: {reason}", Blocker::LostChanges))
}

pub fn not_created(stall: Stall) -> Stall {
    Stall(format!("can't create a replication slot, which also waits for all open transactions: {stall}"))
}
