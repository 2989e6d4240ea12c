//! The four calls of Kinesis' API that a source makes. It waits out throttling, and reports every other failure.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use braid_aws::sigv4;
use braid_env::backoff::Backoff;
use braid_env::time::wall_ms;
use braid_pipeline::KinesisStream;
use braid_pipeline::limits::KINESIS_SHARDS_MAX;
use braid_stream::{HashKey, HashRange};
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use url::{Position, Url};

use crate::context::Context;
use crate::egress::read_body;
use crate::remote::access_key;
use crate::stall::{Stall, one_line};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A page has up to 10 MiB of records, in Base64 and with their keys.
const RESPONSE_BYTES_MAX: usize = 24 << 20;

const THROTTLED: [&str; 4] = [
    "ProvisionedThroughputExceededException",
    "LimitExceededException",
    "ThrottlingException",
    "KMSThrottlingException",
];
const THROTTLED_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Throttling that lasts longer is reported: other consumers take the shard's whole read limit.
const THROTTLED_MAX: Duration = Duration::from_secs(60);

pub struct Api {
    http: reqwest::Client,
    url: Url,
    stream: KinesisStream,
    key_id: String,
    secret: String,
}

enum CallError {
    /// With the name of Kinesis' exception.
    Refused(String, Stall),
    Failed(Stall),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Summary {
    pub retention_period_hours: u64,
    pub stream_creation_timestamp: f64,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Shard {
    pub shard_id: String,
    pub parent_shard_id: Option<String>,
    pub adjacent_parent_shard_id: Option<String>,
    #[serde(deserialize_with = "hash_range")]
    pub hash_key_range: HashRange,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Page {
    pub records: Vec<Record>,
    /// `None` at the end of a closed shard.
    pub next_shard_iterator: Option<String>,
    pub millis_behind_latest: Option<f64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Record {
    pub sequence_number: String,
    /// A stream that distributes its records evenly may have some without one.
    pub partition_key: Option<String>,
    #[serde(deserialize_with = "base64")]
    pub data: Bytes,
    /// In seconds.
    pub approximate_arrival_timestamp: f64,
}

impl Api {
    pub fn new(context: &Context, stream: KinesisStream) -> Result<Api, Stall> {
        let url = context.worker.egress.allow(&stream.endpoint)?;
        let no_key =
            || Stall("it has no access key for Kinesis: give one with --remote-key-file or --remote-key-env".into());
        let (key_id, secret) = access_key(context).ok_or_else(no_key)?;
        Ok(Api { http: context.worker.egress.http.clone(), url, stream, key_id: key_id.into(), secret: secret.into() })
    }

    pub fn stream_name(&self) -> &str {
        &self.stream.name
    }

    pub async fn summary(&self) -> Result<Summary, Stall> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Response {
            stream_description_summary: Summary,
        }
        let response: Response = self.call("DescribeStreamSummary", json!({ "StreamName": self.stream.name })).await?;
        Ok(response.stream_description_summary)
    }

    /// Open and closed ones.
    pub async fn shards(&self) -> Result<Vec<Shard>, Stall> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Response {
            shards: Vec<Shard>,
            next_token: Option<String>,
        }
        let mut shards = Vec::new();
        let mut request = json!({ "StreamName": self.stream.name });
        loop {
            let response: Response = self.call("ListShards", request).await?;
            let is_empty = response.shards.is_empty();
            shards.extend(response.shards);
            if shards.len() > KINESIS_SHARDS_MAX {
                return Err(Stall(format!(
                    "the Kinesis stream lists more than {KINESIS_SHARDS_MAX} shards, which is the limit"
                )));
            }
            match response.next_token {
                Some(token) if !is_empty => request = json!({ "NextToken": token }),
                _ => return Ok(shards),
            }
        }
    }

    /// At the record with this sequence number, or else at the oldest one.
    pub async fn iterator(&self, shard: &str, at: Option<String>) -> Result<String, Stall> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Response {
            shard_iterator: String,
        }
        let mut request =
            json!({ "StreamName": self.stream.name, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" });
        if let Some(sequence_number) = at {
            request["ShardIteratorType"] = "AT_SEQUENCE_NUMBER".into();
            request["StartingSequenceNumber"] = sequence_number.into();
        }
        Ok(self.call::<Response>("GetShardIterator", request).await?.shard_iterator)
    }

    /// `None` if the iterator has expired.
    pub async fn records(&self, iterator: &str, limit: Option<u32>) -> Result<Option<Page>, Stall> {
        let mut request = json!({ "ShardIterator": iterator });
        if let Some(limit) = limit {
            request["Limit"] = limit.into();
        }
        match self.call("GetRecords", request).await {
            Err(CallError::Refused(name, _)) if name == "ExpiredIteratorException" => Ok(None),
            page => Ok(Some(page?)),
        }
    }

    async fn call<T: DeserializeOwned>(&self, operation: &str, request: Value) -> Result<T, CallError> {
        let body = Bytes::from(request.to_string());
        let until = Instant::now() + THROTTLED_MAX;
        let mut refusals = 0;
        loop {
            match self.attempt(operation, &body).await {
                Err(CallError::Refused(name, _)) if THROTTLED.contains(&name.as_str()) && Instant::now() < until => {
                    refusals += 1;
                    sleep(THROTTLED_BACKOFF.delay(refusals)).await;
                }
                result => return result,
            }
        }
    }

    async fn attempt<T: DeserializeOwned>(&self, operation: &str, body: &Bytes) -> Result<T, CallError> {
        let action = format!("Kinesis' {operation}");
        let failed = |error: reqwest::Error| CallError::Failed(Stall::caused_by(&action, &error.without_url()));
        let response = self.signed(operation, body).send().await.map_err(failed)?;
        let status = response.status();
        let Some(content) = read_body(response, RESPONSE_BYTES_MAX).await.map_err(failed)? else {
            return Err(CallError::Failed(Stall(format!(
                "{action}: the response has over {RESPONSE_BYTES_MAX} bytes"
            ))));
        };
        if status.is_success() {
            // The parser's message may quote a record.
            let malformed =
                |error: serde_json::Error| format!("{action}: the response is malformed at column {}", error.column());
            return serde_json::from_slice(&content).map_err(|error| CallError::Failed(Stall(malformed(error))));
        }
        let refusal: Value = serde_json::from_slice(&content).unwrap_or_default();
        let name = refusal["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or_default();
        let message = refusal["message"].as_str().or(refusal["Message"].as_str()).unwrap_or_default();
        let stall = Stall(format!("{action}: {status} {}: {}", one_line(name, 100), one_line(message, 500)));
        Err(CallError::Refused(name.to_owned(), stall))
    }

    fn signed(&self, operation: &str, body: &Bytes) -> reqwest::RequestBuilder {
        let time = sigv4::format_time(wall_ms());
        let target = format!("Kinesis_20131202.{operation}");
        let scope = format!("{}/{}/kinesis/aws4_request", &time[..8], self.stream.region);
        let headers = [
            ("content-type", "application/x-amz-json-1.1"),
            ("host", &self.url[Position::BeforeHost..Position::AfterPort]),
            ("x-amz-date", &time),
            ("x-amz-target", &target),
        ];
        let signed = sigv4::Request {
            method: "POST",
            path: "/",
            query: "",
            headers: &headers,
            body,
            time: &time,
            scope: &scope,
        };
        let mut request = self.http.post(self.url.clone()).timeout(TIMEOUT).body(body.clone());
        // The client derives the host from the URL.
        for (name, value) in headers.into_iter().filter(|(name, _)| *name != "host") {
            request = request.header(name, value);
        }
        request.header("authorization", signed.authorization(&self.key_id, &self.secret))
    }
}

impl Summary {
    /// Kinesis keeps records for a year at most.
    pub fn retention_s(&self) -> u64 {
        self.retention_period_hours.min(8_760) * 3_600
    }
}

impl From<CallError> for Stall {
    fn from(error: CallError) -> Stall {
        let (CallError::Refused(_, stall) | CallError::Failed(stall)) = error;
        stall
    }
}

fn base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(deserializer)?).map(Bytes::from).map_err(D::Error::custom)
}

fn hash_range<'de, D: Deserializer<'de>>(deserializer: D) -> Result<HashRange, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Range {
        starting_hash_key: String,
        ending_hash_key: String,
    }
    let range = Range::deserialize(deserializer)?;
    // Some servers end the last range one beyond the last key.
    let end = range.ending_hash_key.parse().unwrap_or(u128::MAX);
    let start = range.starting_hash_key.parse().map_err(D::Error::custom)?;
    HashRange::new(HashKey(start), HashKey(end)).map_err(D::Error::custom)
}
