//! The requests and responses of the `_bulk` API, and what each item's error means.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::config::Config;
use super::upsert;
use crate::batch::Row;

/// Asks only for the parts of a response that are read.
pub const PATH: &str = "/_bulk?filter_path=error,items.*._id,items.*.result,items.*.status,items.*.error";

/// The errors that a document causes. Status 400 is not enough: a closed index has it too.
const DOCUMENT_ERRORS: [&str; 7] = [
    "mapper_parsing_exception",
    "mapper_exception",
    "document_parsing_exception",
    "strict_dynamic_mapping_exception",
    "script_exception",
    "illegal_argument_exception",
    // An ingest pipeline has made the name of the document's values.
    "invalid_index_name_exception",
];
/// What the processors of an ingest pipeline throw at a document. These have status 500, like a failure of the server.
const PROCESSOR_ERRORS: [&str; 5] = [
    "fail_processor_exception",
    "find_match",
    "null_pointer_exception",
    "index_out_of_bounds_exception",
    "arithmetic_exception",
];
/// If an ingest pipeline can't read one document, OpenSearch 3.5 gives its error to every document of the request.
const SHARED_ERRORS: [&str; 2] = ["parse_exception", "class_cast_exception"];
/// Besides those about settings, the errors whose reason never quotes a document.
const SERVER_ERRORS: [&str; 4] =
    ["cluster_block_exception", "index_closed_exception", "index_not_found_exception", "security_exception"];
/// An `illegal_argument_exception` whose reason begins like this is about the index's settings.
const SETTINGS_REASONS: [&str; 4] =
    ["failed to execute script", "no write index is defined", "pipeline with id", "Validation Failed"];

#[derive(Deserialize)]
pub struct Response {
    pub items: Vec<Item>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Item {
    #[serde(alias = "update")]
    Create {
        /// An ingest pipeline may have changed it.
        #[serde(rename = "_id")]
        id: Option<String>,
        result: Option<String>,
        status: u16,
        #[serde(default)]
        error: Cause,
    },
}

/// The body of a request that failed as a whole.
#[derive(Deserialize)]
pub struct ErrorResponse {
    pub error: Cause,
}

#[derive(Default, Deserialize)]
pub struct Cause {
    #[serde(rename = "type")]
    pub kind: String,
    reason: Option<String>,
    caused_by: Option<Box<Cause>>,
}

pub enum Outcome {
    Stored,
    /// By an ingest pipeline's `drop` processor.
    Dropped,
    /// The document is at fault.
    Rejected(Cause),
    /// This document or another with the same outcome is at fault.
    Suspect(Cause),
    /// A moment may help.
    Busy(Cause),
    /// It lasts, and an operator may have to act.
    Blocked(Cause),
}

pub fn check_document(data: &[u8]) -> Result<(), String> {
    match serde_json::from_slice::<&RawValue>(data) {
        Ok(json) if json.get().starts_with('{') => Ok(()),
        Ok(_) => Err("the record is not a JSON object".into()),
        Err(error) => Err(format!("the record is not JSON: {error}")),
    }
}

/// The rows must have passed [`check_document`]: only then is a line break mere white space.
pub fn request_body(config: &Config, rows: &[Row]) -> Vec<u8> {
    if !config.key.is_empty() {
        return upsert::request_body(config, rows);
    }
    let mut body = Vec::new();
    for row in rows {
        let action = json!({ "create": { "_index": config.index(row), "_id": config.document_id(row) } });
        body.extend(format!("{action}\n").as_bytes());
        body.extend(row.data.trim_ascii().iter().filter(|byte| !matches!(byte, b'\n' | b'\r')));
        body.push(b'\n');
    }
    body
}

impl Response {
    /// Elasticsearch 8.8 can swap the items of documents that a pipeline drops or fails. Their ids tell, unless the
    /// pipeline has changed them.
    pub fn in_request_order(mut self, sent_ids: impl Iterator<Item = String>) -> Vec<Item> {
        let positions: BTreeMap<String, usize> = sent_ids.zip(0..).collect();
        let position = |Item::Create { id, .. }: &Item| positions.get(id.as_ref()?).copied();
        if self.items.iter().all(|item| position(item).is_some()) {
            self.items.sort_by_cached_key(position);
        }
        self.items
    }
}

impl Item {
    /// For a scripted update, which does nothing if the document is newer.
    pub fn update_outcome(self) -> Outcome {
        match self {
            Item::Create { status: 200 | 201, .. } => Outcome::Stored,
            Item::Create { status: 409, error, .. } => Outcome::Busy(error),
            Item::Create { error, .. } if error.kind == "document_missing_exception" => Outcome::Rejected(error),
            other => other.outcome(""),
        }
    }

    pub fn outcome(self, sent_id: &str) -> Outcome {
        let Item::Create { id, result, status, error } = self;
        let own_id = id.as_deref() == Some(sent_id);
        match status {
            200 | 201 if result.as_deref() == Some("noop") => Outcome::Dropped,
            200 | 201 => Outcome::Stored,
            // Only an earlier attempt at this row can have used its id.
            409 if own_id && error.reason().contains("document already exists") => Outcome::Stored,
            409 if error.kind == "version_conflict_engine_exception" => Outcome::Rejected(error),
            400 | 500 if SHARED_ERRORS.contains(&error.kind.as_str()) => Outcome::Suspect(error),
            400 if error.blames_document() => Outcome::Rejected(error),
            500 if PROCESSOR_ERRORS.contains(&error.kind.as_str()) => Outcome::Rejected(error),
            // The server has waited a minute for its shard. Quiet retries would hide that for minutes.
            503 if error.kind == "unavailable_shards_exception" => Outcome::Blocked(error),
            429 | 500.. => Outcome::Busy(error),
            _ => Outcome::Blocked(error),
        }
    }
}

impl Cause {
    /// For those who may not read the records. Many reasons quote a document.
    pub fn without_document(&self) -> String {
        if SERVER_ERRORS.contains(&self.kind.as_str()) || self.blames_settings() {
            format!("{}: {}", self.kind, self.reason())
        } else {
            self.kind.clone()
        }
    }

    fn blames_document(&self) -> bool {
        DOCUMENT_ERRORS.contains(&self.kind.as_str()) && !self.blames_settings()
    }

    fn blames_settings(&self) -> bool {
        self.kind == "illegal_argument_exception"
            && SETTINGS_REASONS.iter().any(|start| self.reason().starts_with(start))
    }

    fn reason(&self) -> &str {
        self.reason.as_deref().unwrap_or("no reason given")
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.reason())?;
        self.caused_by.as_ref().map_or(Ok(()), |cause| write!(f, ": {cause}"))
    }
}
