//! A record of an error stream. The keys are those of Firehose's error output, and what a replay needs.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

/// A source record that was not delivered, and why. Stored as one JSON object.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS), ts(rename = "StoredFailure"))]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// The uid of the resource. Triggers may share a dead-letter stream.
    pub resource: String,
    /// The batch in which it failed.
    pub batch: String,
    /// The step that failed, such as `format-conversion-failed`.
    pub error_output_type: String,
    pub error_code: String,
    pub error_message: String,
    pub attempts_made: u32,
    /// In ms since the epoch.
    pub arrival_timestamp: u64,
    pub attempt_ending_timestamp: u64,
    pub shard_id: String,
    pub sequence_number: String,
    /// Its index in an aggregate or in a record that was split.
    pub sub_sequence_number: u32,
    /// If jq made several outputs of the record: the index of the one that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<u32>,
    pub partition_key: String,
    /// Base64. `None` if it is too large for the error stream: then a replay reads it from the source.
    pub raw_data: Option<String>,
    /// What the step adds, such as `esIndexName`; `jqOutputs`, by which a replay finds `output` again; and the record's
    /// [headers and producer's time](crate::metadata).
    #[serde(flatten)]
    #[cfg_attr(feature = "typescript", ts(skip))]
    pub details: BTreeMap<String, serde_json::Value>,
}

impl Failure {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are strings")
    }

    /// The source record, if the failure holds it.
    pub fn data(&self) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(self.raw_data.as_ref()?).ok()
    }
}
