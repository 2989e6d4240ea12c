//! What `braid` and the console exchange with the `braid-worker` of their own version, to try a spec on sample records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Transition;

/// The most rows and failures of an outcome.
pub const SHOWN_MAX: usize = 20;

#[derive(Default, Serialize, Deserialize)]
pub struct Trial {
    pub spec: Vec<u8>,
    /// For the source, and then for a joined stream.
    pub samples: Vec<Vec<Sample>>,
    /// The bodies of the spec's reference tables, in its order.
    pub references: Vec<Vec<u8>>,
    /// If not, SQL is only checked.
    pub wants_rows: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Sample {
    pub sequence_number: String,
    pub arrival_ms: u64,
    pub key: String,
    pub data: Vec<u8>,
    /// As [`metadata::to_json`](crate::metadata::to_json) gives it.
    pub metadata: BTreeMap<String, Value>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    /// What the SQL reads.
    pub fields: Vec<String>,
    /// The fields that it needs as timestamps, and the spec that says so.
    pub times: Vec<String>,
    pub spec: Vec<u8>,
    /// The result's columns, if declared schemas decide them.
    pub columns: Option<String>,
    pub warnings: Vec<String>,
    pub rows: Vec<String>,
    pub failures: Vec<String>,
}

/// A line that the test of an alert prints.
#[derive(Serialize, Deserialize)]
pub enum AlertEvent {
    Transition(Transition),
    End { records: u64, failed: u64, first_failure: Option<String>, untracked: u64, warnings: Vec<String> },
}
