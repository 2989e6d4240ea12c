//! Invokes a function by Firehose's transform contract.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_client::ShardId;
use braid_env::backoff::Backoff;
use braid_env::random;
use braid_pipeline::{Delivery, Transform, limits};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::{STEP, Transformed, partition_values};
use crate::batch::{Rejection, Row};
use crate::context::Context;
use crate::functions::{Function, HandlerError};
use crate::stall::Stall;

/// A record's id and metadata in the event.
const ENVELOPE_BYTES: usize = 400;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_millis(3_200));

pub struct FunctionTransform {
    context: Context,
    spec: Transform,
    function: Arc<Function>,
    arn: String,
    /// Its events name no Kinesis source: handlers tell by that where to put records back.
    direct_put: bool,
    writes_iceberg: bool,
}

#[derive(Deserialize)]
struct Response<'a> {
    #[serde(borrow)]
    records: Vec<Outcome<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Outcome<'a> {
    record_id: String,
    result: String,
    data: Option<String>,
    #[serde(borrow)]
    metadata: Option<Metadata<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    #[serde(borrow)]
    partition_keys: Option<BTreeMap<String, &'a RawValue>>,
    /// Firehose's choice of an Iceberg table, and of insert, update or delete.
    otf_metadata: Option<&'a RawValue>,
}

impl FunctionTransform {
    pub fn open(context: &Context, spec: &Transform, delivery: &Delivery) -> Result<FunctionTransform, Stall> {
        let account = context.account();
        let arn = format!("arn:aws:lambda:{}:{account}:function:{}", context.region(), spec.function);
        let function = context.worker.functions.get(&spec.function)?;
        let (direct_put, writes_iceberg) = (delivery.direct_put, delivery.iceberg().is_some());
        Ok(FunctionTransform {
            context: context.clone(),
            spec: spec.clone(),
            function,
            arn,
            direct_put,
            writes_iceberg,
        })
    }

    pub async fn check(&self) -> Result<(), Stall> {
        self.function.check().await
    }

    pub async fn apply(&self, mut rows: &[Row], result: &mut Transformed) -> Result<(), Stall> {
        while !rows.is_empty() {
            let mut bytes = 0;
            let fitting = rows.iter().take_while(|row| {
                let metadata_bytes = row.metadata.as_bytes().len();
                bytes += (row.data.len() + row.partition_key.len() + metadata_bytes + ENVELOPE_BYTES) as u64;
                bytes <= self.spec.batch_bytes()
            });
            let (event_rows, rest) = rows.split_at(fitting.count().max(1));
            self.transform(event_rows, result).await?;
            rows = rest;
        }
        Ok(())
    }

    /// Halves an event that is too large. A replay halves any event that fails, until the bad records are alone.
    async fn transform(&self, rows: &[Row], result: &mut Transformed) -> Result<(), Stall> {
        let mut pending = vec![(rows, self.spec.retries())];
        while let Some((rows, retries)) = pending.pop() {
            let Err((error, attempts)) = self.invoke(rows, retries, result).await? else { continue };
            if rows.len() > 1 && (error.is_too_large() || rows[0].replayed) {
                // Otherwise a function that always fails would wait through the back-off for every record.
                let retries = if error.is_too_large() { retries } else { 0 };
                let (first, second) = rows.split_at(rows.len() / 2);
                pending.extend([(second, retries), (first, retries)]);
            } else {
                result.rejected.extend(rows.iter().map(|row| self.reject(row, &error, attempts)));
            }
        }
        Ok(())
    }

    /// The inner error fails all rows, after that many attempts.
    async fn invoke(
        &self,
        rows: &[Row],
        retries: u32,
        result: &mut Transformed,
    ) -> Result<Result<(), (HandlerError, u32)>, Stall> {
        let event = self.event(rows);
        if event.len() as u64 > limits::PAYLOAD_BYTES_MAX {
            let message = format!("the event has {} bytes; the limit is {}", event.len(), limits::PAYLOAD_BYTES_MAX);
            return Ok(Err((error("Lambda.RequestTooLarge", message), 0)));
        }
        let (timeout, mut attempts) = (Duration::from_millis(self.spec.timeout_ms()), 0);
        loop {
            attempts += 1;
            let response = self.function.invoke(&self.arn, event.clone(), timeout).await?;
            match response.and_then(|response| self.take(rows, &response, attempts, result)) {
                Err(error) if attempts <= retries && (rows.len() == 1 || !error.is_too_large()) => {
                    tokio::time::sleep(BACKOFF.ceiling(attempts)).await
                }
                outcome => return Ok(outcome.map_err(|error| (error, attempts))),
            }
        }
    }

    fn event(&self, rows: &[Row]) -> Bytes {
        let record = |row: &Row| {
            let mut record = json!({
                "recordId": row.id.to_string(),
                "approximateArrivalTimestamp": row.arrival_ms,
                "data": BASE64_STANDARD.encode(&row.data),
            });
            if !self.direct_put {
                record["kinesisRecordMetadata"] = json!({
                    "shardId": ShardId(row.id.sequence_number.shard_index).to_string(),
                    "partitionKey": row.partition_key,
                    "sequenceNumber": row.id.sequence_number.to_string(),
                    "subsequenceNumber": row.id.sub_sequence,
                    "approximateArrivalTimestamp": row.arrival_ms,
                });
                for (key, value) in braid_pipeline::metadata::to_json(&row.metadata) {
                    record["kinesisRecordMetadata"][key] = value;
                }
            }
            record
        };
        let mut event = json!({
            "invocationId": format!("{:016x}{:016x}", random::u64(), random::u64()),
            "deliveryStreamArn": self.context.arn,
            "region": self.context.region(),
        });
        if !self.direct_put {
            event["sourceKinesisStreamArn"] = self.context.source_arn.clone().into();
        }
        event["records"] = rows.iter().map(record).collect();
        event.to_string().into()
    }

    /// Keeps the rows' order, whatever the response's is.
    fn take(&self, rows: &[Row], response: &[u8], attempts: u32, result: &mut Transformed) -> Result<(), HandlerError> {
        let malformed =
            |cause| error("Lambda.JsonProcessingException", format!("the response is not {{records: […]}}: {cause}"));
        let mut outcomes: BTreeMap<String, Vec<Outcome>> = BTreeMap::new();
        for outcome in serde_json::from_slice::<Response>(response).map_err(malformed)?.records {
            outcomes.entry(outcome.record_id.clone()).or_default().push(outcome);
        }
        let matched: Vec<_> = rows.iter().map(|row| outcomes.remove(&row.id.to_string()).unwrap_or_default()).collect();
        if let Some(id) = outcomes.keys().next() {
            return Err(error(
                "Lambda.InvalidRecordId",
                format!("the response has recordId {id:?}, and the event does not"),
            ));
        }
        for (row, outcomes) in rows.iter().zip(matched) {
            match transformed(row, outcomes, self.writes_iceberg) {
                Ok(Some(row)) => result.keep(row),
                Ok(None) => result.filtered += 1,
                Err(error) => result.rejected.push(self.reject(row, &error, attempts)),
            }
        }
        Ok(())
    }

    fn reject(&self, row: &Row, error: &HandlerError, attempts: u32) -> Rejection {
        let details = [("lambdaArn".to_owned(), self.arn.clone().into())].into();
        Rejection { attempts, details, ..row.reject(STEP, &error.code, &error.message) }
    }
}

/// `None` if the function has dropped the row.
fn transformed(row: &Row, mut outcomes: Vec<Outcome>, writes_iceberg: bool) -> Result<Option<Row>, HandlerError> {
    let outcome = outcomes.pop().ok_or_else(|| error("Lambda.MissingRecordId", "the response lacks this record"))?;
    if !outcomes.is_empty() {
        return Err(error("Lambda.DuplicatedRecordId", "the response has this record more than once"));
    }
    let invalid = |message| error("Lambda.InvalidReturnFormat", message);
    match outcome.result.as_str() {
        "Ok" => {}
        "Dropped" => return Ok(None),
        "ProcessingFailed" => {
            return Err(error("Lambda.ProcessingFailedStatus", "the function returned ProcessingFailed"));
        }
        _ => return Err(invalid("result must be Ok, Dropped or ProcessingFailed")),
    }
    if writes_iceberg && outcome.metadata.as_ref().is_some_and(|metadata| metadata.otf_metadata.is_some()) {
        return Err(invalid("otfMetadata is not supported: a delivery only appends, and to one table"));
    }
    let data = outcome.data.and_then(|data| BASE64_STANDARD.decode(data).ok());
    let data = data.ok_or_else(|| invalid("data must be base64"))?.into();
    let keys = outcome.metadata.and_then(|metadata| metadata.partition_keys).unwrap_or_default();
    Ok(Some(Row { data, partition_values: partition_values("partitionKeyFromLambda", keys), ..row.clone() }))
}

fn error(code: &str, message: impl Into<String>) -> HandlerError {
    HandlerError { code: code.to_owned(), message: message.into() }
}
