//! The requests and responses of the `_bulk` API, and what each item's error means.

use std::fmt;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::config::Config;
use crate::batch::Row;

/// Asks only for the parts of a response that are read.
pub const PATH: &str = "/_bulk?filter_path=error,items.*.status,items.*.error";

/// The errors that a document causes. Status 400 is not enough: a closed index has it too.
const DOCUMENT_ERRORS: [&str; 6] = [
    "mapper_parsing_exception",
    "mapper_exception",
    "document_parsing_exception",
    "strict_dynamic_mapping_exception",
    "script_exception",
    "illegal_argument_exception",
];
/// An `illegal_argument_exception` whose reason begins like this is about the index's settings.
const SETTINGS_REASONS: [&str; 3] = ["no write index is defined", "pipeline with id", "Validation Failed"];

#[derive(Deserialize)]
pub struct Response {
    /// In the order of the request.
    pub items: Vec<Item>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Item {
    Create {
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
    /// The document is at fault.
    Rejected(Cause),
    /// A moment may help.
    Busy(Cause),
    /// An operator must act.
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
    let mut body = Vec::new();
    for row in rows {
        let action = json!({ "create": { "_index": config.index(row), "_id": config.document_id(row) } });
        body.extend(format!("{action}\n").as_bytes());
        body.extend(row.data.trim_ascii().iter().filter(|byte| !matches!(byte, b'\n' | b'\r')));
        body.push(b'\n');
    }
    body
}

impl Item {
    pub fn outcome(self) -> Outcome {
        let Item::Create { status, error } = self;
        match status {
            200 | 201 => Outcome::Stored,
            409 if error.kind == "version_conflict_engine_exception" => Outcome::Stored,
            400 if error.blames_document() => Outcome::Rejected(error),
            429 | 500.. => Outcome::Busy(error),
            _ => Outcome::Blocked(error),
        }
    }
}

impl Cause {
    fn blames_document(&self) -> bool {
        let reason = self.reason.as_deref().unwrap_or_default();
        DOCUMENT_ERRORS.contains(&self.kind.as_str()) && !SETTINGS_REASONS.iter().any(|start| reason.starts_with(start))
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.reason.as_deref().unwrap_or("no reason given"))?;
        self.caused_by.as_ref().map_or(Ok(()), |cause| write!(f, ": {cause}"))
    }
}
