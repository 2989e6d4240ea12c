//! Compare-and-set registers, for the linearizability checker: a shard's last record, and a lease in a table or in the device store.
//!
//! Each client reads, then tries to swap the value that it read for a unique one. It ends with a successful read, so
//! the history shows whether a swap of unknown outcome took effect.

use std::time::Duration;

use anyhow::{Result, anyhow};
use braid_client::SequenceNumber;
use braid_stream::device_store;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::{Clients, Workload, below, up_to};
use crate::harness::client::aws::DYNAMODB;
use crate::harness::client::grpc::NOT_LAST;
use crate::harness::client::{Batch, Cursor, Failure, PAGE_RECORDS_MAX, Seek, Session};
use crate::harness::history::{Action, Api, Outcome, RegisterCall, Shard, Time, Writer};
use crate::harness::record::{BYTES_MIN, RecordId};
use crate::harness::testbed::{Testbed, retry};

const CLIENTS: usize = 4;
const LEASES: u32 = 2;

/// The longest time between a client's read and its swap, in which others can overtake it.
const THINK: Duration = Duration::from_millis(100);

pub(super) async fn conditional_appends(clients: Clients<'_>) -> Result<()> {
    let beginning = clients.testbed.client.list_shards(&clients.stream.to_string()).await?[0].starting_number;
    try_join_all((0..CLIENTS).map(|nth| race_to_append(clients, nth, beginning))).await?;
    Ok(())
}

async fn race_to_append(clients: Clients<'_>, nth: usize, beginning: SequenceNumber) -> Result<()> {
    let mut next = clients.testbed.recorder.new_writer(Writer { sequential: true });
    let mut tip = Tip { cursor: Cursor::new(Shard { stream: clients.stream, id: 0 }, Seek::Oldest), value: 0 };
    while clients.next_call().await {
        let Ok(from) = tip.read(clients, clients.any_session().alternate(nth)).await else { continue };
        tokio::time::sleep(up_to(THINK)).await;
        let after = if let Seek::After(last) = tip.cursor.seek { last } else { beginning };
        let batch = Batch { stream: clients.stream, first: next, count: 1, record_bytes: BYTES_MIN, hash_key: None };
        let (session, invoked) = (clients.any_session(), clients.testbed.recorder.now());
        let appended = session.append(batch, Some(after)).await;
        record(clients, &session, invoked, &appended, swap(from, next, &appended, NOT_LAST));
        next = next.plus(1);
    }
    retry("a last read", || async {
        tip.clone().read(clients, clients.any_session().alternate(nth)).await.map_err(|failure| anyhow!(failure.code))
    })
    .await?;
    Ok(())
}

/// The last record of the shard, as far as one client knows.
#[derive(Clone)]
struct Tip {
    cursor: Cursor,
    value: u64,
}

impl Tip {
    /// Reads until a response is empty.
    async fn read(&mut self, clients: Clients<'_>, session: Session) -> Result<u64, Failure> {
        let invoked = clients.testbed.recorder.now();
        let read = loop {
            match session.read(&mut self.cursor, PAGE_RECORDS_MAX).await.map(|records| records.last().copied()) {
                Ok(Some(last)) => self.value = last.id.value(),
                Ok(None) => break Ok(self.value),
                Err(failure) => break Err(failure),
            }
        };
        record(clients, &session, invoked, &read, RegisterCall::Read(read.clone().ok()));
        read
    }
}

/// Records an operation on the shard's register. Its single calls are in the history already.
fn record<T>(clients: Clients<'_>, session: &Session, invoked: Time, result: &Result<T, Failure>, call: RegisterCall) {
    let action = Action::Register { workload: clients.stream, key: 0, call };
    clients.testbed.recorder.complete(Some(session.node), Api::Grpc, invoked, Outcome::from(result), action);
}

/// Describes a swap. `conflict` is the API's code for a failed condition.
fn swap<T>(from: u64, to: RecordId, result: &Result<T, Failure>, conflict: &str) -> RegisterCall {
    match result {
        Err(failure) if failure.definite && failure.code == conflict => RegisterCall::Conflict { from },
        _ => RegisterCall::Swap { from, to: to.value() },
    }
}

pub(super) async fn create_items(testbed: &Testbed, workload: Workload) -> Result<()> {
    let call = async |operation: &str, request: Value| {
        retry(operation, || async {
            match testbed.sessions[0].aws.call::<Value>(&DYNAMODB, operation, request.clone()).await {
                Err(failure) if failure.code != "ResourceInUseException" => Err(anyhow!(failure.code)),
                _ => Ok(()),
            }
        })
        .await
    };
    let table = json!({
        "TableName": Workload::Leases.to_string(),
        "KeySchema": [{"AttributeName": "leaseKey", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "leaseKey", "AttributeType": "S"}],
        "BillingMode": "PAY_PER_REQUEST",
    });
    if workload == Workload::Leases {
        call("CreateTable", table).await?;
    }
    for key in 0..LEASES {
        let mut lease = lease(workload, key);
        lease["Key"]["leaseCounter"] = json!({"N": "0"});
        call("PutItem", json!({"TableName": lease["TableName"], "Item": lease["Key"]})).await?;
    }
    Ok(())
}

pub(super) async fn leases(clients: Clients<'_>) -> Result<()> {
    try_join_all((0..CLIENTS).map(|_| race_for_leases(clients))).await?;
    Ok(())
}

async fn race_for_leases(clients: Clients<'_>) -> Result<()> {
    let mut next = clients.testbed.recorder.new_writer(Writer { sequential: true });
    while clients.next_call().await {
        let key = below(LEASES as usize) as u32;
        let Ok(from) = read_lease(clients, key).await else { continue };
        tokio::time::sleep(up_to(THINK)).await;
        let mut request = lease(clients.stream, key);
        request["UpdateExpression"] = "SET leaseCounter = :to".into();
        request["ConditionExpression"] = "leaseCounter = :from".into();
        request["ExpressionAttributeValues"] =
            json!({":from": {"N": from.to_string()}, ":to": {"N": next.value().to_string()}});
        let describe = |result: &Result<Value, Failure>| {
            let call = swap(from, next, result, "ConditionalCheckFailedException");
            Action::Register { workload: clients.stream, key, call }
        };
        let session = clients.any_session();
        let _ = session.record(Api::DynamoDb, session.aws.call(&DYNAMODB, "UpdateItem", request), describe).await;
        next = next.plus(1);
    }
    for key in 0..LEASES {
        retry("a last read", || async { read_lease(clients, key).await.map_err(|failure| anyhow!(failure.code)) })
            .await?;
    }
    Ok(())
}

async fn read_lease(clients: Clients<'_>, key: u32) -> Result<u64, Failure> {
    let session = clients.any_session();
    let mut request = lease(clients.stream, key);
    request["ConsistentRead"] = true.into();
    let get = async {
        let response: Value = session.aws.call(&DYNAMODB, "GetItem", request).await?;
        // A missing lease reads as a value that nobody has written, so the checker rejects it.
        let counter = response["Item"]["leaseCounter"]["N"].as_str().and_then(|number| number.parse().ok());
        Ok(counter.unwrap_or(RecordId::CORRUPT.value()))
    };
    let describe = |result: &Result<u64, Failure>| Action::Register {
        workload: clients.stream,
        key,
        call: RegisterCall::Read(result.clone().ok()),
    };
    session.record(Api::DynamoDb, get, describe).await
}

fn lease(workload: Workload, key: u32) -> Value {
    if workload == Workload::Store {
        return json!({"TableName": device_store::TABLE, "Key": {"p": {"S": key.to_string()}, "n": {"S": "lease"}}});
    }
    json!({"TableName": Workload::Leases.to_string(), "Key": {"leaseKey": {"S": key.to_string()}}})
}
