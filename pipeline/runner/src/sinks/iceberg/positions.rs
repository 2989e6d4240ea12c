//! What a table says that it has of a delivery, and whether that is all that the leases claim. Pure.
//!
//! It is a property of the table, set in the same commit as the snapshot. In a snapshot's summary, others could expire it.

use std::collections::{BTreeMap, HashMap};

use braid_pipeline::{Blocker, Loaded};
use iceberg::spec::{SnapshotRef, TableMetadata};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::catalog::Table;
use crate::batch::BatchId;
use crate::context::Context;
use crate::stall::Stall;

/// In the summary of an append: when its oldest record arrived in the stream.
pub const OLDEST_ARRIVAL: &str = "braid.oldest-arrival-ms";

/// A stored format. Its key has the delivery's uid and a shard's name has its creation time, so neither a delivery nor a stream that
/// is created again finds its predecessor's positions.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Positions {
    /// An ARN.
    pub stream: String,
    /// Of the last append.
    pub pass: u32,
    pub sequence_number: i64,
    pub compactions: u64,
    /// The last offset in the table, by [`BatchId::shard`].
    pub shards: BTreeMap<String, u64>,
}

impl Positions {
    pub fn read(metadata: &TableMetadata, context: &Context) -> Result<Positions, Stall> {
        let Some(json) = metadata.properties().get(&property(context)) else { return Ok(Positions::default()) };
        serde_json::from_str(json).map_err(|error| {
            Stall::caused_by(format!("the table's property {} is malformed", property(context)), &error)
        })
    }

    pub fn to_properties(&self, context: &Context) -> HashMap<String, String> {
        [(property(context), serde_json::to_string(self).expect("all keys are strings"))].into()
    }

    /// Of the batch's shard.
    pub fn get(&self, batch: BatchId) -> Option<u64> {
        self.shards.get(&batch.shard()).copied()
    }

    pub fn has(&self, batch: BatchId) -> bool {
        self.get(batch) >= Some(batch.last.offset.0)
    }
}

/// What a shard's lease claims once this batch is committed.
pub fn claim(table: &Table, batch: BatchId) -> Loaded {
    Loaded { database: table.writer_id, table: batch.pass.into(), first_offset: 0, last_offset: batch.last.offset.0 }
}

/// Read the claim before the table. `shard` is a shard's name, or its [prefix](BatchId::shard_prefix). A reset voids all claims.
pub fn check_claim(table: Option<&Table>, pass: u32, shard: &str, claim: Option<Loaded>) -> Result<(), Stall> {
    let Some(claim) = claim.filter(|claim| claim.table == u64::from(pass)) else { return Ok(()) };
    let Some(table) = table.filter(|table| table.writer_id == claim.database) else {
        return Err(Stall(format!(
            "{}: it was dropped or replaced, or the workers don't share its location",
            Blocker::LostCommits
        )));
    };
    let mut stored = table.positions.shards.range(shard.to_owned()..).take_while(|(name, _)| name.starts_with(shard));
    if stored.any(|(_, offset)| *offset >= claim.last_offset) { Ok(()) } else { Err(gone_back(None)) }
}

/// A rollback changes the current snapshot, and leaves the properties. An ancestry that has expired shows nothing.
pub fn check_history(Table { metadata, positions, .. }: &Table, pass: u32) -> Result<(), Stall> {
    if positions.pass > pass {
        return Err(Stall(
            "the table has rows from after a later reset: if this cluster was restored, reset the delivery".into(),
        ));
    }
    let reached = ancestry(metadata, metadata.current_snapshot())
        .map(|snapshot| snapshot.sequence_number())
        .find(|number| *number <= positions.sequence_number);
    match reached.filter(|number| *number < positions.sequence_number && positions.pass == pass) {
        Some(kept) => Err(gone_back(oldest_lost_arrival(metadata, kept, positions.sequence_number))),
        None if positions.pass == pass && began_after(metadata, positions.sequence_number) => {
            Err(Stall(format!("{}: it was replaced", Blocker::LostCommits)))
        }
        None => Ok(()),
    }
}

/// `CREATE OR REPLACE` keeps a table's UUID and properties, and begins a history without a parent. pyiceberg also removes the link
/// to a parent that expires, but that child has inherited or deleted files.
fn began_after(metadata: &TableMetadata, sequence_number: i64) -> bool {
    let Some(oldest) = ancestry(metadata, metadata.current_snapshot()).last() else { return sequence_number > 0 };
    let files = |key: &str| oldest.summary().additional_properties.get(key).and_then(|count| count.parse::<u64>().ok());
    let has_only_own_files = files("total-data-files") == Some(files("added-data-files").unwrap_or(0));
    let has_deleted_files = files("deleted-data-files").unwrap_or(0) > 0;
    let is_first = oldest.parent_snapshot_id().is_none() && has_only_own_files && !has_deleted_files;
    is_first && (1..oldest.sequence_number()).contains(&sequence_number)
}

/// Of the records in the snapshots after `kept`, up to `last`. `None` if one of those has expired. The time of the current snapshot
/// would not do: a record can arrive long before it is committed.
fn oldest_lost_arrival(metadata: &TableMetadata, kept: i64, last: i64) -> Option<Timestamp> {
    let newest = metadata.snapshots().find(|snapshot| snapshot.sequence_number() == last);
    let count = ancestry(metadata, newest).position(|snapshot| snapshot.sequence_number() <= kept)?;
    let arrival_ms =
        |snapshot: &SnapshotRef| snapshot.summary().additional_properties.get(OLDEST_ARRIVAL)?.parse().ok();
    Timestamp::from_millisecond(ancestry(metadata, newest).take(count).filter_map(arrival_ms).min()?).ok()
}

pub fn ancestry<'a>(
    metadata: &'a TableMetadata,
    newest: Option<&'a SnapshotRef>,
) -> impl Iterator<Item = &'a SnapshotRef> {
    std::iter::successors(newest, |snapshot| metadata.snapshot_by_id(snapshot.parent_snapshot_id()?))
        .take(metadata.snapshots().len())
}

fn gone_back(oldest_arrival: Option<Timestamp>) -> Stall {
    let detail =
        oldest_arrival.map_or(" or restored".into(), |time| format!(", and its oldest lost record arrived at {time}"));
    Stall(format!("{}: it was rolled back{detail}", Blocker::LostCommits))
}

fn property(context: &Context) -> String {
    format!("braid.positions.{}", context.uid)
}
