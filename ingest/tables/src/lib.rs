//! A client of the cluster's lease tables, through the nodes' DynamoDB API.
//!
//! Invariant: a call is repeated until a node answers it. So a change must be safe to repeat: a transaction with a token is.

// This crate does not run in the simulator: it may use clocks directly.
#![allow(clippy::disallowed_methods)]

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use braid_aws::sigv4;
use braid_client::{AccessKey, Channel, Client};
use braid_env::backoff::Backoff;
use braid_env::time::wall_ms;
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use serde_json::Value;
use tonic::body::Body;
use tower::ServiceExt;

/// DynamoDB's limit for the items of a batch or a transaction.
pub const BATCH_MAX: usize = 100;

/// The region of a table that is named without an ARN.
const REGION: &str = "us-east-1";

/// After this, the next node is asked.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Short, because a gateway's lease on its rules lasts a second.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(100));

/// The addresses of nodes that serve the AWS APIs on a port of their own.
const ENDPOINT_VARIABLE: &str = "BRAID_KINESIS_ENDPOINT";

#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing was done. `kind` is DynamoDB's name for the refusal, such as `ResourceNotFoundException`.
    #[error("{message}")]
    Refused { kind: String, message: String },
    /// A change may have been made.
    #[error("no node served the lease tables: {0}")]
    Unavailable(String),
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Tables {
    nodes: Arc<[(String, Channel)]>,
    /// The index of the node to ask first.
    preferred: Arc<AtomicUsize>,
    key: AccessKey,
    timeout: Duration,
}

impl Tables {
    /// Uses the client's nodes, CA, key and call timeout. It fails if an address is malformed.
    pub fn new(client: &Client) -> Result<Tables, braid_client::Error> {
        let addresses = match std::env::var(ENDPOINT_VARIABLE) {
            Ok(list) => list.split(',').map(host_and_port).collect(),
            Err(_) => client.addresses(),
        };
        // The signature takes the place of gRPC's credentials.
        let connect = |address: String| Ok((address.clone(), client.channel(&address)?.with_authorization(None)));
        Ok(Tables {
            nodes: addresses.into_iter().map(connect).collect::<Result<_, braid_client::Error>>()?,
            preferred: Arc::default(),
            // Nodes without access keys take any signature.
            key: client.options().key.clone().unwrap_or_else(|| AccessKey::new("braid", "none").expect("a valid key")),
            timeout: client.options().call_timeout,
        })
    }

    /// Calls one of DynamoDB's operations, such as `Scan`, with its JSON.
    pub async fn call(&self, operation: &str, request: &Value) -> Result<Value, CallError> {
        let (body, started) = (Bytes::from(request.to_string()), Instant::now());
        let (mut in_doubt, mut failures) = (None, 0);
        loop {
            let node = self.preferred.load(Ordering::Relaxed);
            let (address, channel) = &self.nodes[node];
            let attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, self.attempt(address, channel, operation, &body)).await;
            match attempt.unwrap_or_else(|_| Err(CallError::Unavailable(format!("{address} did not answer in time")))) {
                Err(error @ CallError::Unavailable(_)) if started.elapsed() < self.timeout => in_doubt = Some(error),
                // The node has not looked at the table, so an earlier attempt may have changed it.
                Err(error) if error.is_denied() && operation == "TransactWriteItems" => {
                    return Err(in_doubt.unwrap_or(error));
                }
                result => return result,
            }
            self.preferred.store((node + 1) % self.nodes.len(), Ordering::Relaxed);
            failures += 1;
            tokio::time::sleep(BACKOFF.delay(failures)).await;
        }
    }

    /// All items of a `Scan` or a `Query`, page by page.
    pub async fn items(&self, operation: &str, mut request: Value) -> Result<Vec<Value>, CallError> {
        let mut items = Vec::new();
        loop {
            let mut page = self.call(operation, &request).await?;
            items.extend(page["Items"].as_array_mut().map(std::mem::take).unwrap_or_default());
            if page["LastEvaluatedKey"].is_null() {
                return Ok(items);
            }
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
        }
    }

    /// Makes up to [`BATCH_MAX`] writes, all or none, and once.
    pub async fn transact(&self, writes: &[Value]) -> Result<(), CallError> {
        let token = format!("{:016x}{:016x}", braid_env::random::u64(), braid_env::random::u64());
        let request = serde_json::json!({ "TransactItems": writes, "ClientRequestToken": token });
        self.call("TransactWriteItems", &request).await.map(drop)
    }

    async fn attempt(
        &self,
        address: &str,
        channel: &Channel,
        operation: &str,
        body: &Bytes,
    ) -> Result<Value, CallError> {
        let unavailable = |error: &dyn Error| {
            let cause = std::iter::successors(Some(error), |error| (*error).source()).last().expect("the error itself");
            CallError::Unavailable(format!("{address}: {cause}"))
        };
        let request = self.sign(address, operation, body).map_err(|error| unavailable(&error))?;
        let response = channel.clone().oneshot(request).await.map_err(|error| unavailable(&*error))?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(|error| unavailable(&error))?.to_bytes();
        let Ok(response) = serde_json::from_slice(&body) else {
            let hint = format!("if the nodes have kinesis_listen, put those addresses into {ENDPOINT_VARIABLE}");
            return Err(CallError::Unavailable(format!("{address} answered {status}: {hint}")));
        };
        if status.is_success() { Ok(response) } else { Err(CallError::from_response(status, &response)) }
    }

    fn sign(&self, host: &str, operation: &str, body: &Bytes) -> http::Result<Request<Body>> {
        let (time, target) = (sigv4::format_time(wall_ms()), format!("DynamoDB_20120810.{operation}"));
        let scope = format!("{}/{REGION}/dynamodb/aws4_request", &time[..8]);
        let json = "application/x-amz-json-1.0";
        let headers = [("content-type", json), ("host", host), ("x-amz-date", &time), ("x-amz-target", &target)];
        let signed = sigv4::Request {
            method: "POST",
            path: "/",
            query: "",
            headers: &headers,
            body,
            time: &time,
            scope: &scope,
        };
        let authorization = signed.authorization(self.key.id(), self.key.secret());
        // In HTTP/2, the channel sends the host as the request's authority.
        let sent = headers.into_iter().filter(|(name, _)| *name != "host");
        let request = sent.fold(Request::post("/"), |request, (name, value)| request.header(name, value));
        request.header("authorization", authorization).body(Body::new(Full::new(body.clone())))
    }
}

impl CallError {
    /// Whether a node refused the call with this name of DynamoDB's.
    pub fn is(&self, name: &str) -> bool {
        matches!(self, CallError::Refused { kind, .. } if kind == name)
    }

    /// Whether the user's key or policies don't allow the call.
    pub fn is_denied(&self) -> bool {
        self.is("AccessDeniedException") || self.is("UnrecognizedClientException")
    }

    fn from_response(status: StatusCode, response: &Value) -> CallError {
        let message = response["message"].as_str().or(response["Message"].as_str()).unwrap_or_default().to_owned();
        let kind = response["__type"].as_str().unwrap_or_default().rsplit('#').next().unwrap_or_default();
        if status.is_server_error() || matches!(kind, "ThrottlingException" | "TransactionInProgressException") {
            CallError::Unavailable(message)
        } else {
            CallError::Refused { kind: kind.to_owned(), message }
        }
    }
}

fn host_and_port(endpoint: &str) -> String {
    let endpoint = endpoint.trim().trim_end_matches('/');
    endpoint.split_once("://").map_or(endpoint, |(_, address)| address).to_owned()
}
