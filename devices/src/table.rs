//! JSON documents in one of the cluster's lease tables.
//!
//! Invariant: every write is a transaction with a token, so a retry after a lost response is applied once.

use std::time::{Duration, Instant};

use crate::now_s;
use braid_client::Client;
use braid_env::random;
use braid_tables::{CallError, Tables};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub const TABLE: &str = "braid-devices";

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
}

pub struct Stored<D> {
    pub name: String,
    pub document: D,
    pub tag: Tag,
}

/// Changes with every write of an item.
#[derive(Clone, PartialEq, Eq, Debug)]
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
        let request = json!({ "TableName": TABLE, "Key": key(kind, name), "ConsistentRead": true });
        decode(&self.call("GetItem", request).await?["Item"])
    }

    /// Returns those that exist, of at most [`braid_tables::BATCH_MAX`] distinct names.
    pub async fn get_many<D: Document>(&self, names: &[String]) -> Result<Vec<Stored<D>>, TableError> {
        let keys = Vec::from_iter(names.iter().map(|name| key(D::KIND, name)));
        let (mut wanted, mut found) = (json!({ TABLE: { "Keys": keys, "ConsistentRead": true } }), Vec::new());
        while !wanted[TABLE].is_null() {
            let mut response = self.call("BatchGetItem", json!({ "RequestItems": wanted })).await?;
            found.extend(decode_all(&response["Responses"][TABLE])?);
            wanted = response["UnprocessedKeys"].take();
        }
        Ok(found)
    }

    pub async fn exists(&self, kind: &str, name: &str) -> Result<bool, TableError> {
        Ok(self.get_any::<Value>(kind, name).await?.is_some())
    }

    /// All documents whose names begin with `prefix`, sorted by name.
    pub async fn list<D: Document>(&self, prefix: &str) -> Result<Vec<Stored<D>>, TableError> {
        decode_all(&self.tables.items("Query", Table::query::<D>(prefix)).await?.into())
    }

    /// The first `most` of those, or fewer if some have expired.
    pub async fn list_first<D: Document>(&self, prefix: &str, most: usize) -> Result<Vec<Stored<D>>, TableError> {
        let mut request = Table::query::<D>(prefix);
        request["Limit"] = json!(most);
        decode_all(&self.call("Query", request).await?["Items"])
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
        let started = Instant::now();
        loop {
            let (old, tag) = self.get::<D>(name).await?.map(|stored| (stored.document, stored.tag)).unzip();
            let (new, result) = change(old);
            let Some(new) = new else { return Ok(result) };
            match self.write([Write::put(name, &new).if_still(tag.as_ref())]).await {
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

/// `None` if the item is absent, or has expired and is not deleted yet.
fn decode<D: DeserializeOwned>(item: &Value) -> Result<Option<Stored<D>>, TableError> {
    let expires_s = item["x"]["N"].as_str().and_then(|text| text.parse::<u64>().ok());
    if item.is_null() || expires_s.is_some_and(|expires_s| expires_s <= now_s()) {
        return Ok(None);
    }
    let text = |attribute: &str| item[attribute]["S"].as_str().unwrap_or_default();
    let document = serde_json::from_str(text("d")).map_err(|error| {
        TableError::Refused(format!("this version of Braid can't read the {} {:?}: {error}", text("k"), text("n")))
    })?;
    Ok(Some(Stored { name: text("n").into(), document, tag: Tag(text("t").into()) }))
}

fn decode_all<D: DeserializeOwned>(items: &Value) -> Result<Vec<Stored<D>>, TableError> {
    items.as_array().into_iter().flatten().filter_map(|item| decode(item).transpose()).collect()
}
