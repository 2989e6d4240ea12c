//! A client that keeps counters of its own in the device store, or in several lease tables.
//!
//! It repeats each transaction with one token until it is acknowledged, so it always knows what every read must return. It also
//! repeats old ones, which must change nothing. All bookkeepers share the partitions and the tables.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::device_store;
use serde_json::{Value, json};

use super::lessee::{Answer, Tables};
use super::spec::BookkeeperSpec;
use super::{Actor, RETRY};
use crate::history::Note;
use crate::run::LIVENESS;

/// Partition keys of the store, or tables.
const BOOKS: usize = 3;
const COUNTERS: usize = 6;

pub async fn work(actor: Actor, spec: BookkeeperSpec) {
    let tables = Tables::new(&actor);
    Bookkeeper { actor, spec, tables, counters: BTreeMap::new(), committed: Vec::new() }.run().await;
}

struct Bookkeeper {
    actor: Actor,
    spec: BookkeeperSpec,
    tables: Tables,
    /// By sort key.
    counters: BTreeMap<String, u64>,
    committed: Vec<Value>,
}

impl Bookkeeper {
    /// Each step returns `None` when the run is over.
    async fn run(&mut self) -> Option<()> {
        // Waits for feature level 11, which also has tokens.
        while self.call("Scan", &json!({ "TableName": device_store::TABLE, "Limit": 1 })).await?.is_err() {
            time::sleep(RETRY).await;
        }
        for book in 0..if self.spec.in_store { 0 } else { BOOKS } {
            let table = json!({
                "TableName": self.table(book),
                "KeySchema": [{ "AttributeName": "p", "KeyType": "HASH" }, { "AttributeName": "n", "KeyType": "RANGE" }],
                "AttributeDefinitions": (["p", "n"].map(|name| json!({ "AttributeName": name, "AttributeType": "S" }))),
                "BillingMode": "PAY_PER_REQUEST",
            });
            let _ = self.call("CreateTable", &table).await?; // it may exist
        }
        while !self.actor.is_over() {
            self.actor.rest_us(self.spec.interval_ms * 1_000).await;
            match self.actor.dice.below(10) {
                0 if !self.committed.is_empty() => {
                    let old = self.actor.dice.one_of(&self.committed).clone();
                    self.require("TransactWriteItems", &old).await?;
                }
                1 => self.audit("Scan").await?,
                2 => self.audit("Query").await?,
                3 | 4 => self.audit_by_keys().await?,
                _ => self.write().await?,
            }
        }
        self.write().await?;
        self.audit("Scan").await
    }

    async fn write(&mut self) -> Option<()> {
        let (mut book, mut writes) = (self.actor.dice.below(BOOKS), Vec::new());
        // The first counters are written rarely, so that only compaction keeps them.
        let first =
            if self.committed.len() < 2 * BOOKS { 0 } else { self.actor.dice.between(2, COUNTERS as u64 - 2) as usize };
        for counter in first..first + 2 {
            let (name, table, key) = (self.name(book, counter), self.table(book), self.key(book, counter));
            writes.push(if self.actor.dice.percent(15) {
                self.counters.remove(&name);
                json!({ "Delete": { "TableName": table, "Key": key } })
            } else {
                *self.counters.entry(name).or_default() += 1;
                let padding = "x".repeat(if first == 0 { self.spec.padding_bytes } else { 500 });
                let values = json!({ ":one": { "N": "1" }, ":padding": { "S": padding } });
                let update = "SET padding = :padding ADD c :one";
                json!({ "Update": { "TableName": table, "Key": key, "UpdateExpression": update, "ExpressionAttributeValues": values } })
            });
            if !self.spec.in_store && self.actor.dice.percent(50) {
                book = self.actor.dice.below(BOOKS);
            }
        }
        let token = format!("book-{}-{}", self.actor.spec.id, self.committed.len());
        if self.spec.in_store && self.actor.dice.percent(10) {
            let mut item = self.key(book, 0);
            (item["n"], item["x"]) = (json!({ "S": token }), json!({ "N": (time::wall_ms() / 1_000).to_string() }));
            writes.push(json!({ "Put": { "TableName": self.table(book), "Item": item } }));
        }
        let transaction = json!({ "ClientRequestToken": token, "TransactItems": writes });
        self.require("TransactWriteItems", &transaction).await?;
        self.committed.push(transaction);
        Some(())
    }

    /// Reads all counters, page by page.
    async fn audit(&mut self, operation: &str) -> Option<()> {
        let mut found = Vec::new();
        for book in 0..if self.spec.in_store && operation == "Scan" { 1 } else { BOOKS } {
            let mut request = json!({ "TableName": self.table(book), "Limit": 10, "ProjectionExpression": "n, c" });
            if operation == "Query" {
                request["KeyConditionExpression"] = "p = :p AND begins_with(n, :n)".into();
                request["ExpressionAttributeValues"] =
                    json!({ ":p": self.key(book, 0)["p"], ":n": { "S": self.prefix() } });
                (request["ScanIndexForward"], request["Limit"]) = (self.actor.dice.percent(50).into(), 4.into());
            }
            loop {
                let page = self.require(operation, &request).await?;
                found.extend(page["Items"].as_array().into_iter().flatten().cloned());
                let Some(last) = page.get("LastEvaluatedKey") else { break };
                request["ExclusiveStartKey"] = last.clone();
            }
        }
        self.note(&found);
        Some(())
    }

    async fn audit_by_keys(&mut self) -> Option<()> {
        let mut keys = BTreeMap::<String, Vec<Value>>::new();
        for book in 0..BOOKS {
            keys.entry(self.table(book)).or_default().extend((0..COUNTERS).map(|counter| self.key(book, counter)));
        }
        let wanted = Value::from_iter(
            keys.into_iter().map(|(table, keys)| (table, json!({ "Keys": keys, "ProjectionExpression": "n, c" }))),
        );
        let response = self.require("BatchGetItem", &json!({ "RequestItems": wanted })).await?;
        let tables = response["Responses"].as_object().into_iter().flatten();
        self.note(&Vec::from_iter(tables.filter_map(|(_, items)| items.as_array()).flatten().cloned()));
        Some(())
    }

    fn note(&self, items: &[Value]) {
        let counter =
            |item: &Value| Some((item["n"]["S"].as_str()?.to_owned(), item["c"]["N"].as_str()?.parse().ok()?));
        let mut found =
            Vec::from_iter(items.iter().filter_map(counter).filter(|(name, _)| name.starts_with(&self.prefix())));
        found.sort();
        self.record(Ok(found));
    }

    fn record(&self, found: Result<Vec<(String, u64)>, String>) {
        let (client, expected) = (self.actor.calls.client, Vec::from_iter(self.counters.clone()));
        self.actor.scene.recorder.note(Note::Counters { client, expected, found });
    }

    /// Nothing gives the cluster a reason to refuse this call.
    async fn require(&mut self, operation: &str, request: &Value) -> Option<Value> {
        self.call(operation, request).await?.map_err(|refusal| self.record(Err(format!("{operation}: {refusal}")))).ok()
    }

    /// Repeats the call until its outcome is certain.
    async fn call(&mut self, operation: &str, request: &Value) -> Option<Result<Value, String>> {
        let until = self.actor.scene.until + if self.spec.must_finish { LIVENESS } else { Duration::ZERO };
        while Instant::now() < until {
            match self.tables.call(&mut self.actor, operation, request).await {
                Answer::Done(response) => return Some(Ok(response)),
                Answer::Refused(why) | Answer::Full(why) => return Some(Err(why)),
                Answer::Unknown if self.spec.must_finish && self.actor.is_over() => time::sleep(RETRY).await,
                Answer::Unknown => self.actor.rest(RETRY).await,
            }
        }
        if self.spec.must_finish {
            self.record(Err(format!("{operation} does not succeed after the faults")));
        }
        None
    }

    fn table(&self, book: usize) -> String {
        if self.spec.in_store { device_store::TABLE.into() } else { format!("book-{book}") }
    }

    fn prefix(&self) -> String {
        format!("{}/", self.actor.spec.id)
    }

    fn name(&self, book: usize, counter: usize) -> String {
        format!("{}{book}/{counter}", self.prefix())
    }

    fn key(&self, book: usize, counter: usize) -> Value {
        json!({ "p": { "S": format!("book-{book}") }, "n": { "S": self.name(book, counter) } })
    }
}
