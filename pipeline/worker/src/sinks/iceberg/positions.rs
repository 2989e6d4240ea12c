//! What a table says that it has of a delivery, and whether that is all that the leases claim. Pure.
//!
//! It is a property of the table, set in the same commit as the snapshot. In a snapshot's summary, others could expire it.

use std::collections::{BTreeMap, HashMap};

use braid_pipeline::{Blocker, Loaded};
use iceberg::spec::TableMetadata;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::catalog::Table;
use crate::batch::BatchId;
use crate::context::Context;
use crate::stall::Stall;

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
    if stored.any(|(_, offset)| *offset >= claim.last_offset) { Ok(()) } else { Err(gone_back(&table.metadata)) }
}

/// A rollback changes the current snapshot, and leaves the properties. An ancestry that has expired shows nothing.
pub fn check_history(Table { metadata, positions, .. }: &Table, pass: u32) -> Result<(), Stall> {
    if positions.pass > pass {
        return Err(Stall(
            "the table has rows from after a later reset: if this cluster was restored, reset the delivery".into(),
        ));
    }
    let ancestors = std::iter::successors(metadata.current_snapshot(), |snapshot| {
        metadata.snapshot_by_id(snapshot.parent_snapshot_id()?)
    });
    let reached = ancestors
        .take(metadata.snapshots().len())
        .map(|snapshot| snapshot.sequence_number())
        .find(|number| *number <= positions.sequence_number);
    let is_bypassed = reached.is_some_and(|number| number < positions.sequence_number);
    if is_bypassed && positions.pass == pass { Err(gone_back(metadata)) } else { Ok(()) }
}

fn gone_back(metadata: &TableMetadata) -> Stall {
    let ms = metadata.current_snapshot().map_or(metadata.last_updated_ms(), |snapshot| snapshot.timestamp_ms());
    let time = Timestamp::from_millisecond(ms).unwrap_or_default();
    Stall(format!("{}: it was rolled back or restored, and its current snapshot is from {time}", Blocker::LostCommits))
}

fn property(context: &Context) -> String {
    format!("braid.positions.{}", context.uid)
}
