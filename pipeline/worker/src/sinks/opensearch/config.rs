//! Where a row goes: the server, the index and the document's id.

use braid_pipeline::{OpenSearch, Rotation, secret};
use jiff::Timestamp;

use super::upsert;
use crate::batch::{Rejection, Row};
use crate::change::Change;
use crate::context::Context;
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

pub struct Config {
    /// Without a slash at its end.
    pub url: String,
    /// The user and the password.
    pub credentials: Option<(String, String)>,
    uid: String,
    /// The fields that make the id of an upserted document.
    pub key: Vec<String>,
    pub index: String,
    rotation: Rotation,
}

impl Config {
    pub fn new(context: &Context, spec: &OpenSearch, key: &[String]) -> Result<Config, Stall> {
        let password = context.secrets.get(secret::PASSWORD).cloned().unwrap_or_default();
        Ok(Config {
            url: context.worker.egress.allow(&spec.url)?.as_str().trim_end_matches('/').to_owned(),
            credentials: (!spec.user.is_empty()).then(|| (spec.user.clone(), password)),
            uid: context.uid.clone(),
            key: key.to_vec(),
            index: spec.index.clone(),
            rotation: spec.rotation(),
        })
    }

    pub fn document_id(&self, row: &Row) -> String {
        if self.key.is_empty() {
            return format!("{}-{}", self.uid, row.id);
        }
        Change::parse(row).and_then(|change| upsert::document_id(&change, &self.key)).unwrap_or_default()
    }

    /// By the row's arrival. By the clock, a retry could put a second copy into the next index.
    pub fn index(&self, row: &Row) -> String {
        let suffix = match self.rotation {
            Rotation::None => return self.index.clone(),
            Rotation::Hour => "%Y-%m-%d-%H",
            Rotation::Day => "%Y-%m-%d",
            Rotation::Week => "%Y-w%U",
            Rotation::Month => "%Y-%m",
        };
        let arrival = Timestamp::from_millisecond(row.arrival_ms.cast_signed()).unwrap_or(Timestamp::MAX);
        format!("{}-{}", self.index, arrival.strftime(suffix))
    }

    /// With the keys of Firehose's error output. OpenSearch has no type names any more.
    pub fn reject(&self, row: &Row, code: &str, message: &str) -> Rejection {
        let details =
            [("esDocumentId", self.document_id(row)), ("esIndexName", self.index(row)), ("esTypeName", String::new())];
        let details = details.map(|(key, value)| (key.to_owned(), value.into())).into();
        Rejection { details, ..row.reject("AmazonOpenSearchService-failed", code, excerpt(message)) }
    }
}
