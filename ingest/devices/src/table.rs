//! JSON documents in one of the cluster's lease tables.
//!
//! Invariant: every write is a transaction with a token, so a retry after a lost response is applied once.
//!
//! Other versions of Braid share the table. So an item that this one can't read fails alone, and a change of an item keeps the
//! fields and attributes that this one doesn't know.

use std::time::{Duration, Instant};

use crate::now_s;
use braid_client::Client;
use braid_env::random;
use braid_tables::{CallError, Tables};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

pub const TABLE: &str = braid_stream::tables::devices::TABLE;

/// An item that gateways poll, to learn that other items have changed.
#[derive(Copy, Clone)]
pub struct Revision(&'static str);

impl Revision {
    /// Of rules, policies and things.
    pub const RIGHTS: Revision = Revision("rights");
    pub const WATCHES: Revision = Revision("watches");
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
pub struct Write(Value);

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
            put.0["Put"]["Item"][name] = value.clone();
        }
        put.if_still(Some(&old.tag))
    }

    pub fn announce(revision: Revision) -> Write {
        Write::put_text(Revision::KIND, revision.0, "null".into(), None)
    }

    fn put_text(kind: &str, name: &str, text: String, expires_s: Option<u64>) -> Write {
        // The attributes' names count against the tables' size.
        let mut item = key(kind, name);
        item["d"] = json!({ "S": text });
        item["t"] = json!({ "S": format!("{:016x}", random::u64()) });
        if let Some(expires_s) = expires_s {
            item["x"] = json!({ "N": expires_s.to_string() });
        }
        Write(json!({ "Put": { "TableName": TABLE, "Item": item } }))
    }

    pub fn delete(kind: &str, name: &str) -> Write {
        Write(json!({ "Delete": { "TableName": TABLE, "Key": key(kind, name) } }))
    }

    /// Fails with `Conflict` unless the item still has this tag, or is still absent.
    pub fn if_still(mut self, tag: Option<&Tag>) -> Write {
        let write = self.0.as_object_mut().and_then(|write| write.values_mut().next()).expect("a put or a delete");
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

fn key(kind: &str, name: &str) -> Value {
    json!({ "k": { "S": kind }, "n": { "S": name } })
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Table {
    tables: Tables,
    timeout: Duration,
}

impl Table {
    pub fn new(client: &Client) -> Result<Table, braid_client::Error> {
        Ok(Table { tables: Tables::new(client)?, timeout: client.options().call_timeout })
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

    async fn item(&self, kind: &str, name: &str) -> Result<Value, TableError> {
        let request = json!({ "TableName": TABLE, "Key": key(kind, name), "ConsistentRead": true });
        Ok(self.call("GetItem", request).await?["Item"].take())
    }

    /// Returns those that exist, of at most [`braid_tables::BATCH_MAX`] distinct names.
    pub async fn get_many<D: Document>(&self, names: &[String]) -> Result<Listing<D>, TableError> {
        let keys = Vec::from_iter(names.iter().map(|name| key(D::KIND, name)));
        let (mut wanted, mut found) = (json!({ TABLE: { "Keys": keys, "ConsistentRead": true } }), Listing::default());
        while !wanted[TABLE].is_null() {
            let mut response = self.call("BatchGetItem", json!({ "RequestItems": wanted })).await?;
            found = found.with(&response["Responses"][TABLE]);
            wanted = response["UnprocessedKeys"].take();
        }
        Ok(found)
    }

    /// An item exists also if it is unreadable.
    pub async fn exists(&self, kind: &str, name: &str) -> Result<bool, TableError> {
        Ok(is_live(&self.item(kind, name).await?))
    }

    /// All documents whose names begin with `prefix`, sorted by name.
    pub async fn list_each<D: Document>(&self, prefix: &str) -> Result<Listing<D>, TableError> {
        Ok(Listing::default().with(&self.tables.items("Query", Table::query::<D>(prefix)).await?.into()))
    }

    /// The same, but it fails if one is unreadable.
    pub async fn list<D: Document>(&self, prefix: &str) -> Result<Vec<Stored<D>>, TableError> {
        let Listing { readable, unreadable } = self.list_each(prefix).await?;
        unreadable.first().map_or(Ok(readable), |first| Err(TableError::Refused(first.to_string())))
    }

    /// The first `most` of those, or fewer if some have expired.
    pub async fn list_first<D: Document>(&self, prefix: &str, most: usize) -> Result<Listing<D>, TableError> {
        let mut request = Table::query::<D>(prefix);
        request["Limit"] = json!(most);
        Ok(Listing::default().with(&self.call("Query", request).await?["Items"]))
    }

    fn query<D: Document>(prefix: &str) -> Value {
        let mut request = json!({
            "TableName": TABLE,
            "ConsistentRead": true,
            "KeyConditionExpression": "k = :k",
            "ExpressionAttributeValues": { ":k": { "S": D::KIND } },
        });
        if !prefix.is_empty() {
            request["KeyConditionExpression"] = json!("k = :k AND begins_with(n, :n)");
            request["ExpressionAttributeValues"][":n"] = json!({ "S": prefix });
        }
        request
    }

    /// Makes all writes or none.
    pub async fn write(&self, writes: impl IntoIterator<Item = Write>) -> Result<(), TableError> {
        let writes = Vec::from_iter(writes.into_iter().map(|write| write.0));
        Ok(self.tables.transact(&writes).await?)
    }

    /// Replaces a document atomically. `change` runs again after a conflict; if it returns no document, nothing is
    /// written. Returns the other half of its last result.
    pub async fn update<D: Document, T>(
        &self,
        name: &str,
        mut change: impl FnMut(Option<D>) -> (Option<D>, T),
    ) -> Result<T, TableError> {
        let alone = |old| {
            let (new, result) = change(old);
            (new.map(|new| (new, Vec::new())), result)
        };
        self.update_with(name, alone).await
    }

    /// The same, with more writes in the transaction.
    pub async fn update_with<D: Document, T>(
        &self,
        name: &str,
        mut change: impl FnMut(Option<D>) -> (Option<(D, Vec<Write>)>, T),
    ) -> Result<T, TableError> {
        let started = Instant::now();
        loop {
            let old = self.get::<D>(name).await?;
            let (new, result) = change(old.as_ref().map(|old| serde_json::from_str(&old.text).expect("it was read")));
            let Some((new, mut writes)) = new else { return Ok(result) };
            writes.push(old.map_or_else(|| Write::put(name, &new).if_still(None), |old| Write::replace(&old, &new)));
            match self.write(writes).await {
                Err(TableError::Conflict) if started.elapsed() < self.timeout => {
                    tokio::time::sleep(Duration::from_millis(random::below(20))).await;
                }
                written => return written.map(|()| result),
            }
        }
    }

    async fn call(&self, operation: &str, request: Value) -> Result<Value, TableError> {
        Ok(self.tables.call(operation, &request).await?)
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

fn decode<D: DeserializeOwned>(item: &Value) -> Result<Option<Stored<D>>, Box<Unreadable>> {
    if !is_live(item) {
        return Ok(None);
    }
    let attribute = |name: &str| item[name]["S"].as_str().unwrap_or_default().to_owned();
    let (name, text) = (attribute("n"), attribute("d"));
    let document = match serde_json::from_str(&text) {
        Ok(document) => document,
        Err(error) => return Err(Box::new(Unreadable { kind: attribute("k"), name, why: error.to_string(), text })),
    };
    let attributes = item.as_object().into_iter().flatten();
    let unknown = attributes.filter(|(name, _)| !matches!(name.as_str(), "k" | "n" | "d" | "t" | "x"));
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
