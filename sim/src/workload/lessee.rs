//! A client that takes one lease from others, by conditional writes to a table, as KCL's workers do.
//!
//! The lease's counter grows by one whenever somebody takes it. Who writes `n + 1` says that it was `n` before.
//!
//! A hoarder also uses up the devices' budget. It takes the number of tables, because the bytes would make every checkpoint huge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time;
use braid_stream::tables::devices;
use braid_transport::{Body, Channel, ChannelOptions};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tower::{Service, ServiceExt};

use super::Actor;
use super::spec::LesseeSpec;
use crate::history::Note;

/// A signature that nodes accept if they ask for no keys.
const SIGNED: &str = "AWS4-HMAC-SHA256 Credential=test/20300101/us-east-1/dynamodb/aws4_request, \
                      SignedHeaders=host;x-amz-date, Signature=00";

/// When the lease expires: later than any simulated clock shows.
const FAR_FUTURE_S: &str = "99999999999";

/// More than an account may have in one group. Where the balancer makes room, a hoarder stops here.
const HOARD_MAX: usize = 600;

/// The nodes' tables.
pub(super) struct Tables {
    channels: BTreeMap<Arc<str>, Channel>,
    deadline: Duration,
}

/// What a call was answered, if anything is certain.
pub(super) enum Answer {
    Done(Value),
    /// By its name: certainly nothing was done.
    Refused(String),
    /// By a budget, which the message names.
    Full(String),
    Unknown,
}

impl Tables {
    pub fn new(actor: &Actor) -> Tables {
        Tables { channels: BTreeMap::new(), deadline: Duration::from_millis(actor.spec.deadline_ms) }
    }

    /// Calls the actor's next node.
    pub async fn call(&mut self, actor: &mut Actor, operation: &str, input: &Value) -> Answer {
        let node = actor.node();
        let address = actor.calls.address(node);
        let options = ChannelOptions {
            connect_timeout: Duration::from_secs(2),
            stream_window: 1 << 20,
            connection_window: 1 << 20,
        };
        let open = || Channel::lazy(address, options, None).expect("an endpoint is an address");
        let mut channel = self.channels.entry(address.clone()).or_insert_with(open).clone();
        let request = Request::post("/")
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("DynamoDB_20120810.{operation}"))
            .header("x-amz-date", "20300101T000000Z")
            .header("authorization", SIGNED)
            .body(Body::new(Full::new(Bytes::from(input.to_string()))))
            .expect("a request");
        let asked = async {
            let response = channel.ready().await.ok()?.call(request).await.ok()?;
            let status = response.status().as_u16();
            let body = response.into_body().collect().await.ok()?.to_bytes();
            Some((status, serde_json::from_slice::<Value>(&body).ok()?))
        };
        match time::timeout(self.deadline, asked).await {
            Ok(Some((200, body))) => Answer::Done(body),
            Ok(Some((status, body))) if status < 500 => {
                let kind = body["__type"].as_str().unwrap_or_default();
                match kind.rsplit('#').next().unwrap_or_default() {
                    "LimitExceededException" => Answer::Full(body["message"].as_str().unwrap_or_default().to_owned()),
                    name => Answer::Refused(name.to_owned()),
                }
            }
            _ => Answer::Unknown,
        }
    }
}

pub async fn work(actor: Actor, spec: LesseeSpec) {
    let tables = Tables::new(&actor);
    let table = if spec.as_gateway { devices::TABLE } else { "leases" };
    let mut lessee = Lessee { actor, tables, table, is_tagged: false, hoarded: 0 };
    let mut round = 0_u64;
    while !lessee.actor.is_over() {
        lessee.actor.rest_us(spec.interval_ms * 1_000).await;
        lessee.actor.maybe_pause().await;
        let Some(counter) = lessee.read().await else { continue };
        if round.is_multiple_of(4) {
            lessee.tend_settings().await;
            if spec.hoards {
                lessee.hoard(round).await;
            }
        }
        if lessee.is_tagged && round.is_multiple_of(2) {
            lessee.take_by_transaction(counter, round).await;
        } else {
            lessee.take(counter, "UpdateItem", update(table, counter)).await;
        }
        round += 1;
    }
}

struct Lessee {
    actor: Actor,
    tables: Tables,
    /// The one with the lease.
    table: &'static str,
    /// Whether its tag was acknowledged. From then on, the cluster's feature level also has idempotency tokens.
    is_tagged: bool,
    /// How many tables of devices it knows to exist.
    hoarded: usize,
}

impl Lessee {
    async fn call(&mut self, operation: &str, input: Value) -> Answer {
        self.tables.call(&mut self.actor, operation, &input).await
    }

    /// The lease's counter. Creates the table if it is missing.
    async fn read(&mut self) -> Option<u64> {
        let began_ns = self.actor.scene.recorder.now_ns();
        match self.call("GetItem", json!({ "TableName": self.table, "Key": key() })).await {
            Answer::Done(found) => {
                let counter = found["Item"]["counter"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
                self.actor.scene.recorder.note(Note::LeaseSeen { client: self.actor.calls.client, began_ns, counter });
                Some(counter)
            }
            Answer::Refused(why) if why == "ResourceNotFoundException" => {
                self.call("CreateTable", definition(self.table)).await;
                None
            }
            Answer::Refused(_) | Answer::Full(_) | Answer::Unknown => None,
        }
    }

    /// Creates tables of devices, one in each region, until a budget is full. If that is their own, a lease table must still fit.
    async fn hoard(&mut self, round: u64) {
        let refusal = loop {
            let arn = arn(&format!("xx-hoard-{}", self.hoarded), devices::TABLE);
            match self.call("CreateTable", definition(&arn)).await {
                _ if self.actor.is_over() || self.hoarded >= HOARD_MAX => return,
                Answer::Done(_) => self.hoarded += 1,
                Answer::Refused(why) if why == "ResourceInUseException" => self.hoarded += 1,
                Answer::Full(refusal) => break refusal,
                Answer::Refused(_) | Answer::Unknown => return,
            }
        };
        if refusal.contains("\"devices\"") {
            let name = format!("spare-{round}");
            let has_room = !matches!(self.call("CreateTable", definition(&name)).await, Answer::Full(_));
            let (client, tables) = (self.actor.calls.client, self.hoarded);
            self.actor.scene.recorder.note(Note::DevicesFull { client, tables, has_room });
            self.call("DeleteTable", json!({ "TableName": name })).await;
        }
    }

    /// Turns the TTL on and sets this client's tag. Once that is done, looks for the tag.
    async fn tend_settings(&mut self) {
        let client = self.actor.calls.client;
        let arn = arn("us-east-1", self.table);
        let tag = json!({ "Key": client.to_string(), "Value": "lessee" });
        if !self.is_tagged {
            let ttl = json!({ "Enabled": true, "AttributeName": "expires" });
            self.call("UpdateTimeToLive", json!({ "TableName": self.table, "TimeToLiveSpecification": ttl })).await;
            let tagged = self.call("TagResource", json!({ "ResourceArn": arn, "Tags": [tag] })).await;
            self.is_tagged = matches!(tagged, Answer::Done(_));
        } else if let Answer::Done(listed) = self.call("ListTagsOfResource", json!({ "ResourceArn": arn })).await {
            let found = listed["Tags"].as_array().is_some_and(|tags| tags.contains(&tag));
            self.actor.scene.recorder.note(Note::TableTagSeen { client, found });
        }
    }

    /// Returns whether the write was acknowledged.
    async fn take(&mut self, counter: u64, operation: &str, write: Value) -> bool {
        let began_ns = self.actor.scene.recorder.now_ns();
        let is_taken = matches!(self.call(operation, write).await, Answer::Done(_));
        if is_taken {
            self.actor.scene.recorder.note(Note::LeaseTaken { client: self.actor.calls.client, began_ns, counter });
        }
        is_taken
    }

    /// Takes the lease and leaves an item that expires at once. Then repeats the request, as an SDK does after a lost response.
    async fn take_by_transaction(&mut self, counter: u64, round: u64) {
        let client = self.actor.calls.client;
        let token = format!("{}-{round}", client.0);
        let expiring = json!({ "lease": { "S": token }, "expires": { "N": (time::wall_ms() / 1_000).to_string() } });
        let put = json!({ "TableName": self.table, "Item": expiring });
        let writes = json!([{ "Update": update(self.table, counter) }, { "Put": put }]);
        let transaction = json!({ "ClientRequestToken": token, "TransactItems": writes });
        if self.take(counter, "TransactWriteItems", transaction.clone()).await
            && let Answer::Refused(why) = self.call("TransactWriteItems", transaction).await
            && ["TransactionCanceledException", "IdempotentParameterMismatchException"].contains(&why.as_str())
        {
            self.actor.scene.recorder.note(Note::LeaseRetryRefused { client, counter });
        }
    }
}

fn arn(region: &str, table: &str) -> String {
    format!("arn:aws:dynamodb:{region}:000000000000:table/{table}")
}

fn definition(table: &str) -> Value {
    json!({
        "TableName": table,
        "KeySchema": [{ "AttributeName": "lease", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "lease", "AttributeType": "S" }],
        "ProvisionedThroughput": { "ReadCapacityUnits": 10, "WriteCapacityUnits": 10 },
    })
}

fn key() -> Value {
    json!({ "lease": { "S": "the lease" } })
}

/// The conditional write that takes the lease from `counter`.
fn update(table: &str, counter: u64) -> Value {
    let mut values = json!({ ":new": { "N": (counter + 1).to_string() }, ":far": { "N": FAR_FUTURE_S } });
    if counter > 0 {
        values[":old"] = json!({ "N": counter.to_string() });
    }
    let condition = if counter == 0 { "attribute_not_exists(lease)" } else { "#c = :old" };
    json!({
        "TableName": table, "Key": key(), "UpdateExpression": "SET #c = :new, expires = :far",
        "ConditionExpression": condition,
        "ExpressionAttributeNames": { "#c": "counter" }, "ExpressionAttributeValues": values,
    })
}
