//! Records on their way through a worker, and the ids that stay the same in every attempt.

use std::collections::BTreeMap;
use std::fmt;

use braid_client::{Metadata, SequenceNumber};
use braid_pipeline::PendingBatch;
use bytes::Bytes;

use crate::stall::Stall;
use crate::transforms::fanout::Origin;

/// Consecutive records of one shard, after the transforms.
#[derive(Clone, Debug)]
pub struct Batch {
    pub id: BatchId,
    pub attempt: Attempt,
    /// In the shard's order; never empty. A transform need not be deterministic, so the rows may differ between attempts.
    pub rows: Vec<Row>,
}

/// Unique within a resource. Displays as at most 80 of `[a-z0-9-]`.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct BatchId {
    /// The shard belongs to the error stream, not to the source.
    pub replay: bool,
    /// The number of the delivery's resets. A destination takes the records of each pass for new ones, except in a replay.
    pub pass: u32,
    pub first: SequenceNumber,
    pub last: SequenceNumber,
}

/// Grows with each attempt at a shard's batches, also from one worker to the next: a fencing token.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Attempt {
    /// Of the shard's lease. It can go back when the cluster is restored from a backup.
    pub epoch: u64,
    pub number: u64,
}

#[derive(Clone, Debug)]
pub struct Row {
    pub id: RowId,
    /// In the batch's shard: from `first` to `last`. Only in a replay does it differ from the offset in `id`.
    pub offset: u64,
    pub arrival_ms: u64,
    pub partition_key: String,
    /// The source record's headers and its producer's time. All rows of a record share them.
    pub metadata: Metadata,
    /// What to write.
    pub data: Bytes,
    /// The data before the transforms.
    pub source: Bytes,
    /// Values for a prefix, by their whole expression, such as `partitionKeyFromQuery:country`.
    pub partition_values: Vec<(String, String)>,
    /// It has failed before, and comes from the error stream.
    pub replayed: bool,
    /// Set together with `id.output`.
    pub origin: Option<Origin>,
}

/// Unique within a resource, and the same in a replay. Displays as at most 80 of `[0-9-]`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RowId {
    /// In the source stream.
    pub sequence_number: SequenceNumber,
    /// The index in an aggregate, or in a record that was split.
    pub sub_sequence: u32,
    /// The index among jq's outputs, if there are several. It stays when a changed program moves the output.
    pub output: Option<u32>,
}

/// A row that goes to the error output, because repeating it unchanged would fail again.
#[derive(Clone, Debug)]
pub struct Rejection {
    pub row: Row,
    /// The value of `!{firehose:error-output-type}`, such as `format-conversion-failed`.
    pub step: &'static str,
    pub code: String,
    pub message: String,
    pub attempts: u32,
    /// More keys for the failure's JSON, such as `esIndexName`.
    pub details: BTreeMap<String, serde_json::Value>,
}

impl BatchId {
    /// Names the shard within the resource. It includes the creation time, because a restored cluster reuses indexes.
    pub fn shard(&self) -> String {
        format!("{}{}", BatchId::shard_prefix(self.replay, self.pass, self.first.shard_index), self.first.created_s)
    }

    /// A shard's name up to its creation time.
    pub fn shard_prefix(replay: bool, pass: u32, index: u32) -> String {
        match pass {
            _ if replay => format!("r{index}-"),
            0 => format!("s{index}-"),
            _ => format!("p{pass}s{index}-"),
        }
    }

    /// Whether a shard's name is in use in this pass.
    pub fn is_in_pass(shard: &str, pass: u32) -> bool {
        shard.split_once('s').is_none_or(|(before, _)| before.trim_start_matches('p').parse().unwrap_or(0) == pass)
    }

    pub fn from_pending(pending: &PendingBatch, replay: bool, pass: u32) -> Result<BatchId, Stall> {
        let parse = |text| SequenceNumber::parse(text).map_err(|error| Stall::caused_by("the stored batch", &error));
        Ok(BatchId { replay, pass, first: parse(&pending.first)?, last: parse(&pending.last)? })
    }
}

impl fmt::Display for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.shard(), self.first.offset.0, self.last.offset.0)
    }
}

impl RowId {
    /// The id of the row before jq.
    pub fn record(self) -> RowId {
        RowId { output: None, ..self }
    }
}

impl fmt::Display for RowId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SequenceNumber { shard_index, created_s, offset, .. } = self.sequence_number;
        write!(f, "{shard_index}-{created_s}-{}-{}-{}", offset.0, self.sub_sequence, self.output.unwrap_or(0))
    }
}

impl Row {
    pub fn reject(&self, step: &'static str, code: impl Into<String>, message: impl fmt::Display) -> Rejection {
        let (code, message) = (code.into(), message.to_string());
        Rejection { row: self.clone(), step, code, message, attempts: 1, details: BTreeMap::new() }
    }
}
