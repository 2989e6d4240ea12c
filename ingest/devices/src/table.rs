//! JSON documents in one of the cluster's lease tables, and in its device store. `layout` says which goes where.
//!
//! Invariant: every write is a transaction with a token, so a retry after a lost response is applied once.
//!
//! Other versions of Braid share the table. So an item that this one can't read fails alone, and a change of an item keeps the
//! fields and attributes that this one doesn't know.

mod layout;
mod list;
mod update;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_client::Client;
use braid_env::random;
use braid_table_client::{BATCH_MAX, CallError, Tables};
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::layout::Partition;
pub use self::layout::{Layout, PARTITIONED_KINDS};
use crate::now_s;

const TRANSACTIONS_AT_ONCE: usize = 16;

pub const TABLE: &str = braid_stream::tables::devices::TABLE;

/// An item that gateways poll, to learn that other items have changed.
#[derive(Copy, Clone)]
pub struct Revision(&'static str);

impl Revision {
    /// Of rules, policies and things.
    pub const RIGHTS: Revision = Revision("rights");
    pub const WATCHES: Revision = Revision("watches");
    pub const JOBS: Revision = Revision("jobs");
    const KIND: &str = "revision";
}

pub trait Document: Serialize + DeserializeOwned {
    const KIND: &'static str;

    /// The Unix time in seconds after which the cluster deletes it.
    fn expires_s(&self) -> Option<u64> {
        None
    }

    /// Whether it takes over the unknown fields of the document that it replaces.
    fn continues_stored(&self) -> bool {
        true
    }
}

pub struct Stored<D> {
    pub name: String,
    pub document: D,
    pub tag: Tag,
    /// The document as it is stored.
    text: String,
    unknown_attributes: Map<String, Value>,
}

impl<D> Stored<D> {
    /// The user whose right a node has checked for this item, if it has noted one.
    pub fn author(&self) -> Option<&str> {
        self.unknown_attributes.get(braid_stream::tables::devices::AUTHOR)?["S"].as_str()
    }

    /// See [`Write::with_attachment`].
    pub fn attachment(&self) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(self.unknown_attributes.get("b")?["B"].as_str()?).ok()
    }
}

/// An item that a later version wrote, or that is corrupt.
#[derive(Debug, thiserror::Error)]
#[error("this version of Braid can't read the {kind} {name:?}: {why}")]
pub struct Unreadable {
    kind: String,
    pub name: String,
    pub why: String,
    text: String,
}

impl Unreadable {
    /// A text field of the document, if it is JSON.
    pub fn field(&self, name: &str) -> Option<String> {
        Some(serde_json::from_str::<Value>(&self.text).ok()?[name].as_str()?.to_owned())
    }
}

impl From<Box<Unreadable>> for TableError {
    fn from(unreadable: Box<Unreadable>) -> TableError {
        TableError::Refused(unreadable.to_string())
    }
}

pub struct Listing<D> {
    pub readable: Vec<Stored<D>>,
    pub unreadable: Vec<Unreadable>,
}

impl<D> Default for Listing<D> {
    fn default() -> Listing<D> {
        Listing { readable: Vec::new(), unreadable: Vec::new() }
    }
}

impl<D: DeserializeOwned> Listing<D> {
    fn with(mut self, items: &Value) -> Listing<D> {
        for item in items.as_array().into_iter().flatten() {
            match decode(item) {
                Ok(stored) => self.readable.extend(stored),
                Err(unreadable) => self.unreadable.push(*unreadable),
            }
        }
        self
    }
}

/// Changes with every write of an item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tag(String);

#[derive(Clone, Debug, thiserror::Error)]
pub enum TableError {
    #[error("the cluster has no devices yet: create a thing or a rule first")]
    NoTable,
    #[error("it was changed at the same time")]
    Conflict,
    /// Nothing was done.
    #[error("{0}")]
    Refused(String),
    /// The user may not do it. Nothing was done.
    #[error("{0}")]
    Denied(String),
    /// A write may have been made.
    #[error("no node answered for the table {TABLE}: {0}")]
    Unavailable(String),
}

/// One write of a transaction.
pub struct Write {
    kind: String,
    name: String,
    /// Without the key. `None` deletes the item.
    attributes: Option<Value>,
    condition: Value,
}

impl Write {
    pub fn put<D: Document>(name: &str, document: &D) -> Write {
        Write::put_text(D::KIND, name, serde_json::to_string(document).expect("it is JSON"), document.expires_s())
    }

    /// Fails with `Conflict` if the item has changed since `old` was read.
    pub fn replace<D: Document>(old: &Stored<D>, new: &D) -> Write {
        if !new.continues_stored() {
            return Write::put(&old.name, new).if_still(Some(&old.tag));
        }
        let mut text = serde_json::to_string(new).expect("it is JSON");
        if serde_json::to_string(&old.document).expect("it is JSON") != old.text {
            let mut merged = json!(new);
            let stored = serde_json::from_str(&old.text).unwrap_or_default();
            keep_unknown(&mut merged, &json!(old.document), &stored);
            text = merged.to_string();
        }
        let mut put = Write::put_text(D::KIND, &old.name, text, new.expires_s());
        for (name, value) in &old.unknown_attributes {
            put.set(name, value.clone());
        }
        put.if_still(Some(&old.tag))
    }

    pub fn announce(revision: Revision) -> Write {
        Write::put_text(Revision::KIND, revision.0, "null".into(), None)
    }

    fn put_text(kind: &str, name: &str, text: String, expires_s: Option<u64>) -> Write {
        // The attributes' names count against the tables' size.
        let mut item = json!({ "d": { "S": text }, "t": { "S": format!("{:016x}", random::u64()) } });
        if let Some(expires_s) = expires_s {
            item["x"] = json!({ "N": expires_s.to_string() });
        }
        Write { attributes: Some(item), ..Write::delete(kind, name) }
    }

    pub fn delete(kind: &str, name: &str) -> Write {
        Write { kind: kind.to_owned(), name: name.to_owned(), attributes: None, condition: json!({}) }
    }

    /// The put of a lease table's item as it is, and its deletion.
    pub(crate) fn moving(mut item: Value) -> (Write, Write) {
        let tag = item["t"]["S"].as_str().map(|tag| Tag(tag.to_owned()));
        let [kind, name] =
            ["k", "n"].map(|key| item.as_object_mut().and_then(|item| item.remove(key)).unwrap_or_default());
        let delete = || Write::delete(kind["S"].as_str().unwrap_or_default(), name["S"].as_str().unwrap_or_default());
        (
            Write { attributes: Some(item), ..delete() },
            if tag.is_some() { delete().if_still(tag.as_ref()) } else { delete() },
        )
    }

    /// The tag that a put gives its item, if the item then holds only this document. A later put with this condition needs no read,
    /// because it has no unknown fields to keep.
    pub fn tag_if_only<D: Document>(&self, document: &D) -> Option<Tag> {
        let attributes = self.attributes.as_ref()?.as_object()?;
        let is_only = attributes.keys().all(|name| is_own_attribute(name))
            && attributes["d"]["S"] == serde_json::to_string(document).expect("it is JSON");
        attributes["t"]["S"].as_str().filter(|_| is_only).map(|tag| Tag(tag.to_owned()))
    }

    /// Adds bytes to a put. In the document, they would take a third more.
    pub fn with_attachment(mut self, bytes: &[u8]) -> Write {
        self.set("b", json!({ "B": BASE64_STANDARD.encode(bytes) }));
        self
    }

    fn set(&mut self, attribute: &str, value: Value) {
        self.attributes.as_mut().expect("it is a put")[attribute] = value;
    }

    fn into_request(self, partition: &Partition) -> Value {
        let (mut request, mut item) = (self.condition, partition.key(&self.name));
        request["TableName"] = partition.table().into();
        let (operation, field) = if self.attributes.is_some() { ("Put", "Item") } else { ("Delete", "Key") };
        if let (Some(Value::Object(attributes)), Value::Object(item)) = (self.attributes, &mut item) {
            item.extend(attributes);
        }
        request[field] = item;
        Value::from_iter([(operation, request)])
    }

    /// Fails with `Conflict` unless the item still has this tag, or is still absent.
    pub fn if_still(mut self, tag: Option<&Tag>) -> Write {
        let write = &mut self.condition;
        if let Some(Tag(tag)) = tag {
            write["ConditionExpression"] = json!("t = :t");
            write["ExpressionAttributeValues"] = json!({ ":t": { "S": tag } });
        } else {
            write["ConditionExpression"] = json!("attribute_not_exists(t) OR x < :now");
            write["ExpressionAttributeValues"] = json!({ ":now": { "N": (now_s() + 1).to_string() } });
        }
        self
    }
}

/// Adds to `new` the fields that `stored` has beyond `known`, which is what this version made of it.
fn keep_unknown(new: &mut Value, known: &Value, stored: &Value) {
    let (Value::Object(new), Value::Object(known), Value::Object(stored)) = (new, known, stored) else { return };
    for (name, value) in stored {
        match (known.get(name), new.get_mut(name)) {
            (Some(known), Some(new)) => keep_unknown(new, known, value),
            (None, None) => drop(new.insert(name.clone(), value.clone())),
            _ => {}
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Table {
    tables: Tables,
    timeout: Duration,
    /// Set once it is known to be final.
    layout: Arc<OnceLock<Layout>>,
}

impl Table {
    pub fn new(client: &Client) -> Result<Table, braid_client::Error> {
        Ok(Table { tables: Tables::new(client)?, timeout: client.options().call_timeout, layout: Arc::default() })
    }

    /// A handle that assumes this layout.
    pub fn with_layout(&self, layout: Layout) -> Table {
        Table { layout: Arc::new(layout.into()), ..self.clone() }
    }

    /// Fails during a migration.
    pub async fn layout(&self) -> Result<Layout, TableError> {
        if let Some(layout) = self.layout.get() {
            return Ok(*layout);
        }
        match self.stored_layout().await? {
            Layout::Single => Ok(Layout::Single),
            Layout::Partitioned => Ok(*self.layout.get_or_init(|| Layout::Partitioned)),
            Layout::Migrating => Err(TableError::Refused(
                "the devices are being migrated; if `braid thing migrate` was interrupted, run it again".into(),
            )),
        }
    }

    pub async fn stored_layout(&self) -> Result<Layout, TableError> {
        let item = self.item_in(&Partition::Table(Layout::KIND.into()), Layout::NAME).await?;
        Ok(decode(&item)?.map_or(Layout::Single, |stored| stored.document))
    }

    /// Whether the cluster's feature level has the device store.
    pub async fn has_store(&self) -> Result<bool, TableError> {
        match self.item_in(&Partition::new(true, Layout::KIND, Layout::NAME), Layout::NAME).await {
            Err(TableError::Refused(_)) => Ok(false),
            found => found.map(|_| true),
        }
    }

    async fn is_partitioned(&self, kind: &str) -> Result<bool, TableError> {
        Ok(PARTITIONED_KINDS.contains(&kind) && self.layout().await? == Layout::Partitioned)
    }

    async fn partition(&self, kind: &str, name: &str) -> Result<Partition, TableError> {
        Ok(Partition::new(self.is_partitioned(kind).await?, kind, name))
    }

    /// Does nothing if the table exists.
    pub async fn create(&self) -> Result<(), TableError> {
        let table = json!({
            "TableName": TABLE,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }, { "AttributeName": "n", "KeyType": "RANGE" }],
            "AttributeDefinitions": (["k", "n"].map(|name| json!({ "AttributeName": name, "AttributeType": "S" }))),
        });
        match self.call("CreateTable", table).await {
            Ok(_) | Err(TableError::Conflict) => {}
            Err(error) => return Err(error),
        }
        let expiry =
            json!({ "TableName": TABLE, "TimeToLiveSpecification": { "AttributeName": "x", "Enabled": true } });
        let Err(error) = self.call("UpdateTimeToLive", expiry).await else { return Ok(()) };
        let present = self.call("DescribeTimeToLive", json!({ "TableName": TABLE })).await?;
        if present["TimeToLiveDescription"]["AttributeName"] == "x" { Ok(()) } else { Err(error) }
    }

    /// Changes with every [`Write::announce`].
    pub async fn revision(&self, revision: Revision) -> Result<Option<Tag>, TableError> {
        Ok(self.get_any::<Value>(Revision::KIND, revision.0).await?.map(|stored| stored.tag))
    }

    pub async fn get<D: Document>(&self, name: &str) -> Result<Option<Stored<D>>, TableError> {
        self.get_any(D::KIND, name).await
    }

    async fn get_any<D: DeserializeOwned>(&self, kind: &str, name: &str) -> Result<Option<Stored<D>>, TableError> {
        Ok(decode(&self.item(kind, name).await?)?)
    }

    pub(crate) async fn item(&self, kind: &str, name: &str) -> Result<Value, TableError> {
        self.item_in(&self.partition(kind, name).await?, name).await
    }

    async fn item_in(&self, partition: &Partition, name: &str) -> Result<Value, TableError> {
        let request = json!({ "TableName": partition.table(), "Key": partition.key(name), "ConsistentRead": true });
        Ok(self.call("GetItem", request).await?["Item"].take())
    }

    /// Returns those that exist, of at most [`BATCH_MAX`] distinct names.
    pub async fn get_many<D: Document>(&self, names: &[String]) -> Result<Listing<D>, TableError> {
        let is_partitioned = self.is_partitioned(D::KIND).await?;
        let table = Partition::new(is_partitioned, D::KIND, "").table();
        let keys = Vec::from_iter(names.iter().map(|name| Partition::new(is_partitioned, D::KIND, name).key(name)));
        let (mut wanted, mut found) = (json!({ table: { "Keys": keys, "ConsistentRead": true } }), Listing::default());
        while !wanted[table].is_null() {
            let mut response = self.call("BatchGetItem", json!({ "RequestItems": wanted })).await?;
            found = found.with(&response["Responses"][table]);
            wanted = response["UnprocessedKeys"].take();
        }
        Ok(found)
    }

    /// An item exists also if it is unreadable.
    pub async fn exists(&self, kind: &str, name: &str) -> Result<bool, TableError> {
        Ok(is_live(&self.item(kind, name).await?))
    }

    /// Makes the writes in order, and stops at the first failure. Consecutive ones are made all or none if they are in the lease
    /// table, or have one kind and the same name up to its first slash.
    pub async fn write(&self, writes: impl IntoIterator<Item = Write>) -> Result<(), TableError> {
        let mut transactions = Vec::<(Partition, Vec<Value>)>::new();
        for write in Vec::from_iter(writes) {
            let partition = self.partition(&write.kind, &write.name).await?;
            let request = write.into_request(&partition);
            match transactions.last_mut() {
                Some((last, requests)) if last.shares_transaction(&partition) => requests.push(request),
                _ => transactions.push((partition, vec![request])),
            }
        }
        for (_, requests) in transactions {
            Box::pin(self.tables.transact(&requests)).await?;
        }
        Ok(())
    }

    /// Makes any number of small writes in few transactions, in no order. After a failure, any of them may have been made.
    /// A partition that refuses its writes, such as a full one, stops no other.
    pub async fn write_many(&self, writes: Vec<Write>) -> Result<(), TableError> {
        let (table, mut partitions) = (self.with_layout(self.layout().await?), BTreeMap::<_, Vec<Value>>::new());
        for write in writes {
            let partition = table.partition(&write.kind, &write.name).await?;
            let request = write.into_request(&partition);
            partitions.entry(partition).or_default().push(request);
        }
        let batches = partitions.values().flat_map(|requests| requests.chunks(BATCH_MAX));
        let transactions = Vec::from_iter(batches.map(|batch| self.tables.transact(batch)));
        let (mut outcomes, mut result) = (stream::iter(transactions).buffer_unordered(TRANSACTIONS_AT_ONCE), Ok(()));
        while let Some(outcome) = outcomes.next().await {
            match outcome.map_err(TableError::from) {
                refused @ Err(TableError::Refused(_)) => result = refused,
                outcome => outcome?,
            }
        }
        result
    }

    async fn call(&self, operation: &str, request: Value) -> Result<Value, TableError> {
        Ok(Box::pin(self.tables.call(operation, &request)).await?)
    }
}

impl From<CallError> for TableError {
    fn from(error: CallError) -> TableError {
        match error {
            CallError::Unavailable(why) => TableError::Unavailable(why),
            _ if error.is("ResourceNotFoundException") => TableError::NoTable,
            _ if error.is("TransactionCanceledException") || error.is("ResourceInUseException") => TableError::Conflict,
            _ if error.is_denied() => TableError::Denied(error.to_string()),
            CallError::Refused { message, .. } => TableError::Refused(message),
        }
    }
}

/// An item that has expired may not be deleted yet.
fn is_live(item: &Value) -> bool {
    let expires_s = item["x"]["N"].as_str().and_then(|text| text.parse::<u64>().ok());
    !item.is_null() && expires_s.is_none_or(|expires_s| expires_s > now_s())
}

fn is_own_attribute(name: &str) -> bool {
    matches!(name, "k" | "p" | "n" | "d" | "t" | "x")
}

fn decode<D: DeserializeOwned>(item: &Value) -> Result<Option<Stored<D>>, Box<Unreadable>> {
    if !is_live(item) {
        return Ok(None);
    }
    let attribute = |name: &str| item[name]["S"].as_str().unwrap_or_default().to_owned();
    let (name, text) = (attribute("n"), attribute("d"));
    let document = match serde_json::from_str(&text) {
        Ok(document) => document,
        Err(error) => {
            let kind = attribute("p").split_once('/').map_or_else(|| attribute("k"), |(kind, _)| kind.to_owned());
            return Err(Box::new(Unreadable { kind, name, why: error.to_string(), text }));
        }
    };
    let attributes = item.as_object().into_iter().flatten();
    let unknown = attributes.filter(|(name, _)| !is_own_attribute(name));
    let unknown_attributes = unknown.map(|(name, value)| (name.clone(), value.clone())).collect();
    Ok(Some(Stored { name, document, tag: Tag(attribute("t")), text, unknown_attributes }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_unknown_fields_unless_it_removes_their_parent() {
        let stored = json!({ "a": 1, "later": [2], "kept": { "b": 1, "later": 3 }, "removed": { "later": 4 } });
        let known = json!({ "a": 1, "kept": { "b": 1 }, "removed": {} });
        let mut new = json!({ "kept": { "b": 2 }, "added": 5 });
        keep_unknown(&mut new, &known, &stored);
        assert_eq!(new, json!({ "later": [2], "kept": { "b": 2, "later": 3 }, "added": 5 }));
    }
}
