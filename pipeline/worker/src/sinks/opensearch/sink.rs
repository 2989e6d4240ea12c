//! Sends a batch in bulk requests, and accounts for every item of each response.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::OpenSearch;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use reqwest::RequestBuilder;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::bulk::{self, Cause, ErrorResponse, Item, Outcome};
use super::config::Config;
use crate::batch::{Batch, Rejection, Row};
use crate::context::{Context, Worker};
use crate::egress::read_body;
use crate::sinks::requests::{chunks, excerpt};
use crate::sinks::{Prepared, Sink};
use crate::stall::Stall;

/// With the action lines, a request stays well below the 10 MiB that small hosted clusters take.
const REQUEST_DATA_BYTES_MAX: usize = 4 << 20;
const REQUEST_DOCUMENTS_MAX: usize = 5_000;
/// An item's error may quote a value several times.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// For all shards of a worker together. More would only fill the server's queues.
const REQUESTS_MAX: usize = 4;
/// Longer than the minute after which the server itself reports an unavailable shard.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// Before sending again the items that a busy server refused. That costs it far less than the whole batch.
const RETRY_DELAYS_MS: [u64; 3] = [50, 200, 800];

pub fn open(context: &Context, spec: &OpenSearch, key: &[String]) -> Result<Arc<dyn Sink>, Stall> {
    let config = Arc::new(Config::new(context, spec, key)?);
    Ok(Arc::new(OpenSearchSink { worker: context.worker.clone(), config, requests: Semaphore::new(REQUESTS_MAX) }))
}

pub(super) struct OpenSearchSink {
    pub worker: Arc<Worker>,
    pub config: Arc<Config>,
    requests: Semaphore,
}

#[async_trait]
impl Sink for OpenSearchSink {
    async fn check(&self) -> Result<(), Stall> {
        let request = self.worker.egress.http.get(format!("{}/", self.config.url));
        let (status, body) = self.call(request, RESPONSE_TIMEOUT).await?;
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        match status {
            StatusCode::OK if response["version"].is_object() => Ok(()),
            StatusCode::OK => Err(Stall(format!("{} is not the root of an OpenSearch API", self.config.url))),
            // The password is right, and a user who may only write needs no right to this page.
            StatusCode::FORBIDDEN if response["error"]["type"] == "security_exception" => Ok(()),
            _ => Err(self.request_failed(status, &body)),
        }
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let _permit = self.requests.acquire().await.expect("never closed");
        let mut prepared = Prepared::default();
        for rows in chunks(&batch.rows, REQUEST_DOCUMENTS_MAX, REQUEST_DATA_BYTES_MAX) {
            if !self.config.key.is_empty() {
                self.upsert(rows, &mut prepared).await?;
                continue;
            }
            let (config, rows) = (self.config.clone(), rows.to_vec());
            let (documents, malformed) = self.worker.compute(move || separate_malformed(&config, rows)).await;
            prepared.rejected.extend(malformed);
            if !documents.is_empty() {
                self.write(documents, &mut prepared).await?;
            }
        }
        prepared.rejected.sort_by_key(|rejection| (rejection.row.offset, rejection.row.id));
        Ok(prepared)
    }
}

impl OpenSearchSink {
    /// Succeeds when each row is stored, dropped or rejected.
    pub async fn write(&self, rows: Vec<Row>, prepared: &mut Prepared) -> Result<(), Stall> {
        let Prepared { rejected, filtered, .. } = prepared;
        let mut pending = vec![(rows, 0)];
        while let Some((rows, retries)) = pending.pop() {
            let Some(items) = self.bulk(&rows).await? else {
                if let [row] = &rows[..] {
                    rejected.push(self.config.reject(row, "document_too_large", "OpenSearch responded with 413"));
                } else {
                    pending.extend(halves(&rows).map(|half| (half, retries)));
                }
                continue;
            };
            let (mut again, mut suspects) = (Vec::new(), Vec::new());
            for (row, item) in rows.into_iter().zip(items) {
                let outcome = if self.config.key.is_empty() {
                    item.outcome(&self.config.document_id(&row))
                } else {
                    item.update_outcome()
                };
                match outcome {
                    Outcome::Stored => {}
                    Outcome::Dropped => *filtered += 1,
                    Outcome::Rejected(cause) => {
                        rejected.push(self.config.reject(&row, &cause.kind, &cause.to_string()))
                    }
                    Outcome::Suspect(cause) => suspects.push((row, cause)),
                    Outcome::Busy(_) if retries < RETRY_DELAYS_MS.len() => again.push(row),
                    Outcome::Busy(cause) | Outcome::Blocked(cause) => return Err(self.item_failed(&row, &cause)),
                }
            }
            if let [(row, cause)] = &suspects[..] {
                rejected.push(self.config.reject(row, &cause.kind, &cause.to_string()));
            } else {
                let rows: Vec<Row> = suspects.into_iter().map(|(row, _)| row).collect();
                pending.extend(halves(&rows).map(|half| (half, retries)));
            }
            if !again.is_empty() {
                tokio::time::sleep(Duration::from_millis(RETRY_DELAYS_MS[retries])).await;
                pending.push((again, retries + 1));
            }
        }
        Ok(())
    }

    /// Returns one item for each row, or `None` if the request is too large for the server.
    async fn bulk(&self, rows: &[Row]) -> Result<Option<Vec<Item>>, Stall> {
        let (config, documents, url) = (self.config.clone(), rows.to_vec(), &self.config.url);
        let body = self.worker.compute(move || bulk::request_body(&config, &documents)).await;
        let request = self.worker.egress.http.post(format!("{url}{}", bulk::PATH));
        let request = request.header(CONTENT_TYPE, "application/x-ndjson").body(body);
        let (status, body) = self.call(request, RESPONSE_TIMEOUT).await?;
        match status {
            StatusCode::OK => match serde_json::from_slice::<bulk::Response>(&body) {
                Ok(response) if response.items.len() == rows.len() && !self.config.key.is_empty() => {
                    Ok(Some(response.items))
                }
                Ok(response) if response.items.len() == rows.len() => {
                    Ok(Some(response.in_request_order(rows.iter().map(|row| self.config.document_id(row)))))
                }
                _ => Err(Stall(format!("the response of {url} does not have one item for each document"))),
            },
            StatusCode::PAYLOAD_TOO_LARGE => Ok(None),
            _ => Err(self.request_failed(status, &body)),
        }
    }

    pub async fn call(&self, mut request: RequestBuilder, timeout: Duration) -> Result<(StatusCode, Vec<u8>), Stall> {
        let url = &self.config.url;
        if let Some((user, password)) = &self.config.credentials {
            request = request.basic_auth(user, Some(password));
        }
        let failed = |error: reqwest::Error| Stall::caused_by(format!("no response from {url}"), &error.without_url());
        let response = request.timeout(timeout).send().await.map_err(failed)?;
        let status = response.status();
        let body = read_body(response, RESPONSE_BYTES_MAX).await.map_err(failed)?;
        Ok((status, body.ok_or_else(|| Stall(format!("{url} responded with over {RESPONSE_BYTES_MAX} bytes")))?))
    }

    pub fn request_failed(&self, status: StatusCode, body: &[u8]) -> Stall {
        let detail = match serde_json::from_slice(body) {
            _ if status == StatusCode::UNAUTHORIZED => ": check the user and the password".into(),
            Ok(ErrorResponse { error }) => format!(": {}", excerpt(&error.to_string())),
            Err(_) => String::new(),
        };
        Stall(format!("{} responded with {status}{detail}", self.config.url))
    }

    fn item_failed(&self, row: &Row, cause: &Cause) -> Stall {
        let cause = excerpt(&cause.without_document());
        Stall(format!("{} can't write to the index {}: {cause}", self.config.url, self.config.index(row)))
    }
}

/// The second comes first, for a stack.
fn halves(rows: &[Row]) -> impl Iterator<Item = Vec<Row>> {
    rows.chunks(rows.len().div_ceil(2).max(1)).rev().map(<[Row]>::to_vec)
}

fn separate_malformed(config: &Config, rows: Vec<Row>) -> (Vec<Row>, Vec<Rejection>) {
    let (mut documents, mut malformed) = (Vec::new(), Vec::new());
    for row in rows {
        match bulk::check_document(&row.data) {
            Ok(()) => documents.push(row),
            Err(message) => malformed.push(config.reject(&row, "malformed_document", &message)),
        }
    }
    (documents, malformed)
}
