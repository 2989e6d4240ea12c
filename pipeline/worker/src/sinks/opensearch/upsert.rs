//! Applies changes by document id. A script compares each change with the version in the document.
//!
//! OpenSearch forgets a deleted document after a minute, so a second index keeps a *tombstone* with the version of each delete.
//! The two can't change together. But a delete stores its tombstone first, and a put looks for one afterwards, so one of the two
//! always sees the other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_schema::json::{self, Kind};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::bulk::{self, Outcome};
use super::config::Config;
use super::sink::{OpenSearchSink, RESPONSE_TIMEOUT};
use crate::batch::Row;
use crate::change::{Change, Operation};
use crate::sinks::Prepared;
use crate::stall::Stall;

const ID_BYTES_MAX: usize = 512;
/// The id of the tombstone that covers all documents. No key has a control character.
const TRUNCATION: &str = "\u{1}";
/// A truncation reads the whole index in one request. A retry is no quicker, because it reads the newer documents again.
const TRUNCATION_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// `braid_version` is a stored format: the document's version, and then `VERSION NAME` for each field that is older, because an
/// update has left it unchanged. A change that comes late still sets such a field.
const SCRIPT: &str = "\
    List stored = ctx._source.braid_version ?: ['']; String version = stored[0]; Map older = [:]; \
    for (String entry : stored.subList(1, stored.size())) { \
      int end = entry.indexOf(' '); older[entry.substring(end + 1)] = entry.substring(0, end) } \
    boolean newer = params.version.compareTo(version) >= 0; \
    if (params.doc == null) { ctx.op = newer && ctx.op != 'create' ? 'delete' : 'none'; return } \
    if (newer) { \
      older.keySet().retainAll(params.unchanged); ctx._source.keySet().retainAll(params.unchanged); \
      for (name in params.unchanged) { older.putIfAbsent(name, version) } \
      ctx._source.putAll(params.doc); version = params.version \
    } else { for (entry in older.entrySet()) { \
      if (params.doc.containsKey(entry.key) && params.version.compareTo(entry.value) > 0) { \
        ctx._source[entry.key] = params.doc[entry.key]; entry.setValue(params.version) } } } \
    List next = [version]; for (entry in older.entrySet()) { next.add(entry.value + ' ' + entry.key) } \
    if (!newer && next == stored) { ctx.op = 'none' } else { ctx._source.braid_version = next }";

struct Keyed {
    row: Row,
    id: String,
    version: String,
    operation: Operation,
}

/// Versions by document id.
type Tombstones = BTreeMap<String, String>;

impl OpenSearchSink {
    pub(super) async fn upsert(&self, rows: &[Row], prepared: &mut Prepared) -> Result<(), Stall> {
        let mut changes = Vec::new();
        for row in rows {
            match Change::parse(row).and_then(|change| Ok((document_id(&change, &self.config.key)?, change))) {
                Ok((id, Change { version, operation, .. })) => {
                    changes.push(Keyed { row: row.clone(), id, version, operation })
                }
                Err(reason) => prepared.rejected.push(self.config.reject(row, "malformed_document", &reason)),
            }
        }
        let deletes = Vec::from_iter(changes.iter().filter(|change| change.operation != Operation::Put));
        let index = self.tombstone_index();
        self.update_all(deletes.iter().map(|change| action(&index, &change.id, &change.version, "{}", &[])).collect())
            .await?;
        if let Some(version) =
            deletes.iter().filter(|change| change.id == TRUNCATION).map(|change| &change.version).max()
        {
            self.truncate(version).await?;
        }
        let before = self.tombstones(&changes).await?;
        let due = Vec::from_iter(
            changes
                .iter()
                .filter(|change| change.id != TRUNCATION && change.deleted_by(&before).is_none())
                .map(|change| change.row.clone()),
        );
        if !due.is_empty() {
            self.write(due, prepared).await?;
        }
        let after = self.tombstones(&changes).await?;
        let undo =
            |change: &Keyed| Some(action(&self.config.index, &change.id, change.deleted_by(&after)?, "null", &[]));
        self.update_all(changes.iter().filter_map(undo).collect()).await
    }

    async fn tombstones(&self, changes: &[Keyed]) -> Result<Tombstones, Stall> {
        let ids = BTreeSet::from_iter(changes.iter().map(|change| &*change.id).chain([TRUNCATION]));
        let index = self.tombstone_index();
        let path = format!("/{index}/_mget?preference=_primary&filter_path=docs._id,docs._source,docs.error.type");
        let (response, mut found) = (self.post(&path, json!({ "ids": ids }).to_string()).await?, Tombstones::new());
        for document in
            response["docs"].as_array().ok_or_else(|| Stall(format!("the index {index} has returned no documents")))?
        {
            if let Some(kind) = document["error"]["type"].as_str().filter(|kind| *kind != "index_not_found_exception") {
                return Err(Stall(format!("{} can't read the index {index}: {kind}", self.config.url)));
            }
            let tombstone = document["_id"].as_str().zip(document["_source"]["braid_version"][0].as_str());
            found.extend(tombstone.map(|(id, version)| (id.to_owned(), version.to_owned())));
        }
        Ok(found)
    }

    /// Deletes the documents that are older than `version`. The script needs no mapping of their versions.
    async fn truncate(&self, version: &str) -> Result<(), Stall> {
        let index = &self.config.index;
        let refreshed = self.post(&format!("/{index}/_refresh?ignore_unavailable=true"), String::new()).await?;
        let source =
            "ctx.op = params.version.compareTo(ctx._source.braid_version?.get(0) ?: '') > 0 ? 'delete' : 'noop'";
        let request = json!({ "script": { "source": source, "params": { "version": version } } });
        let path = format!("/{index}/_update_by_query?ignore_unavailable=true&conflicts=proceed");
        let response = self.post_with_timeout(&path, request.to_string(), TRUNCATION_TIMEOUT).await?;
        let is_done =
            refreshed["_shards"]["failed"] == 0 && response["failures"] == json!([]) && response["timed_out"] == false;
        if is_done {
            Ok(())
        } else {
            Err(Stall(format!("the truncation of the index {index} has not reached all documents")))
        }
    }

    /// For actions that no document is at fault for.
    async fn update_all(&self, actions: String) -> Result<(), Stall> {
        if actions.is_empty() {
            return Ok(());
        }
        let response = serde_json::from_value::<bulk::Response>(self.post(bulk::PATH, actions).await?);
        let items = response.map_err(|error| Stall::caused_by("the bulk response is malformed", &error))?.items;
        items.into_iter().try_for_each(|item| match item.update_outcome() {
            Outcome::Stored | Outcome::Dropped => Ok(()),
            Outcome::Rejected(cause) | Outcome::Suspect(cause) | Outcome::Busy(cause) | Outcome::Blocked(cause) => {
                Err(Stall(format!("{} can't record a delete: {}", self.config.url, cause.without_document())))
            }
        })
    }

    async fn post(&self, path: &str, body: String) -> Result<Value, Stall> {
        self.post_with_timeout(path, body, RESPONSE_TIMEOUT).await
    }

    async fn post_with_timeout(&self, path: &str, body: String, timeout: Duration) -> Result<Value, Stall> {
        let request = self.worker.egress.http.request(Method::POST, format!("{}{path}", self.config.url));
        match self.call(request.header(CONTENT_TYPE, "application/json").body(body), timeout).await? {
            (StatusCode::OK, body) => Ok(serde_json::from_slice(&body).unwrap_or_default()),
            (status, body) => Err(self.request_failed(status, &body)),
        }
    }

    fn tombstone_index(&self) -> String {
        format!("braid-deleted-{}", self.config.index)
    }
}

impl Keyed {
    /// The version of a later delete.
    fn deleted_by<'a>(&self, tombstones: &'a Tombstones) -> Option<&'a String> {
        tombstones.get(&self.id).max(tombstones.get(TRUNCATION)).filter(|version| **version > self.version)
    }
}

/// The value of one field, or a JSON array of the texts of several.
pub fn document_id(change: &Change, key: &[String]) -> Result<String, String> {
    change.check_key(key.iter())?;
    if change.operation == Operation::Truncate {
        return Ok(TRUNCATION.into());
    }
    let text = |wanted: &String| {
        let value = change.fields.iter().rfind(|(name, _)| name == wanted).map_or("null", |(_, value)| value);
        let is_scalar = !matches!(json::kind(value), Kind::Null | Kind::Array | Kind::Object);
        is_scalar
            .then(|| json::string(value).unwrap_or(value.into()))
            .ok_or_else(|| format!("the key's field {wanted:?} has no string, number or boolean"))
    };
    let id = match &key.iter().map(text).collect::<Result<Vec<_>, _>>()?[..] {
        [only] => only.to_string(),
        several => json!(several).to_string(),
    };
    if !(1..=ID_BYTES_MAX).contains(&id.len()) || id.contains(char::is_control) {
        return Err(format!("a document id must have 1 to {ID_BYTES_MAX} bytes, and no control character"));
    }
    document(change).map(|_| id)
}

/// The rows must have passed [`document_id`].
pub fn request_body(config: &Config, rows: &[Row]) -> Vec<u8> {
    let to_action = |row| {
        let change = Change::parse(row)?;
        let unchanged =
            Vec::from_iter(change.unchanged.iter().map(|name| &**name).filter(|_| change.operation == Operation::Put));
        Ok::<_, String>(action(
            &config.index,
            &document_id(&change, &config.key)?,
            &change.version,
            &document(&change)?,
            &unchanged,
        ))
    };
    rows.iter().map(to_action).collect::<Result<String, _>>().expect("the rows are checked").into()
}

/// The server parses a script's parameters with the request, and refuses all of it for one duplicate name or too deep a value.
fn document(change: &Change) -> Result<String, String> {
    let member = |(name, value): &(std::borrow::Cow<str>, &str)| {
        Ok((name.to_string(), serde_json::from_str::<Value>(value).map_err(json::malformed)?))
    };
    let members: Value = change.fields.iter().map(member).collect::<Result<_, String>>()?;
    Ok(if change.operation == Operation::Put { members.to_string() } else { "null".into() })
}

/// Two lines of a bulk request. The document `null` deletes. One that lacks values can't be created.
fn action(index: &str, id: &str, version: &str, document: &str, unchanged: &[&str]) -> String {
    let target = json!({ "update": { "_index": index, "_id": id, "retry_on_conflict": 5 } });
    let upsert = if unchanged.is_empty() { r#","scripted_upsert":true,"upsert":{}"# } else { "" };
    let parameters = format!(r#"{{"version":"{version}","unchanged":{},"doc":{document}}}"#, json!(unchanged));
    format!("{target}\n{{\"script\":{{\"source\":\"{SCRIPT}\",\"params\":{parameters}}}{upsert}}}\n")
}
