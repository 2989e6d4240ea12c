//! Sends a batch as one request after another, so that a shard's records arrive in order.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use braid_env::time::wall_ms;
use braid_pipeline::{Http, secret};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::config::Config;
use super::protocol::{self, RECORDS_MAX, RESPONSE_BYTES_MAX};
use crate::batch::{Batch, Rejection, Row};
use crate::context::Context;
use crate::egress::{CONNECT_TIMEOUT, read_body};
use crate::sinks::requests::{chunks, excerpt};
use crate::sinks::signing::Signer;
use crate::sinks::{Prepared, Sink, trace};
use crate::stall::Stall;

/// In Base64, this stays below the 6 MB that an endpoint on Lambda takes.
const REQUEST_DATA_BYTES_MAX: usize = 4 << 20;
/// For all shards of a worker together, so that a large stream does not flood the endpoint.
const REQUESTS_MAX: usize = 16;
/// The statuses that one bad record can cause. The contract says to retry them, so only a replay looks for the record.
const REFUSALS: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::UNPROCESSABLE_ENTITY, StatusCode::INTERNAL_SERVER_ERROR];

pub fn open(context: &Context, spec: &Http) -> Result<Arc<dyn Sink>, Stall> {
    Ok(Arc::new(HttpSink::new(context, Config::new(context, spec)?)))
}

pub struct HttpSink {
    context: Context,
    config: Config,
    requests: Semaphore,
}

enum Outcome {
    Accepted,
    TooLarge,
    /// With the reason.
    Refused(String),
}

#[async_trait]
impl Sink for HttpSink {
    /// The contract has no request without a record, so this only connects.
    async fn check(&self) -> Result<(), Stall> {
        let connected = timeout(CONNECT_TIMEOUT, self.connect()).await;
        connected
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| Stall::caused_by(format!("can't connect to {}", self.config.origin), &error))
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let _permit = self.requests.acquire().await.expect("never closed");
        let mut prepared = Prepared::default();
        let mut pending = VecDeque::from(chunks(&batch.rows, RECORDS_MAX, REQUEST_DATA_BYTES_MAX));
        while let Some(rows) = pending.pop_front() {
            match (self.send(rows).await?, rows) {
                (Outcome::Accepted, _) => {}
                (Outcome::Refused(reason), _) if !batch.id.replay => return Err(Stall(reason)),
                (Outcome::Refused(reason), [row]) => {
                    prepared.rejected.push(reject(row, "HttpEndpoint.DestinationException", reason));
                }
                (Outcome::TooLarge, [row]) => prepared.rejected.push(too_large(row)),
                (Outcome::TooLarge | Outcome::Refused(_), _) => {
                    let (first, second) = rows.split_at(rows.len() / 2);
                    pending.push_front(second);
                    pending.push_front(first);
                }
            }
        }
        Ok(prepared)
    }
}

impl HttpSink {
    pub fn new(context: &Context, config: Config) -> HttpSink {
        HttpSink { context: context.clone(), config, requests: Semaphore::new(REQUESTS_MAX) }
    }

    async fn connect(&self) -> io::Result<()> {
        let url = &self.config.url;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let socket = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
        if url.scheme() == "https" {
            let name = host.to_owned().try_into().map_err(io::Error::other)?;
            TlsConnector::from(Arc::new(self.context.worker.egress.tls.clone())).connect(name, socket).await?;
        }
        Ok(())
    }

    async fn send(&self, rows: &[Row]) -> Result<Outcome, Stall> {
        let (worker, config) = (&self.context.worker, &self.config);
        let id = match &self.context {
            Context { uid, pass: 0, .. } => protocol::request_id(uid, rows),
            Context { uid, pass, .. } => protocol::request_id(&format!("{uid}.{pass}"), rows),
        };
        let records: Vec<_> = rows.iter().map(|row| row.data.clone()).collect();
        let (body_id, gzip) = (id.clone(), config.gzip);
        let signer = config.signer.clone();
        let (signature, body) = worker.compute(move || encode(&body_id, &records, gzip, signer.as_ref())).await;
        let request = worker.egress.http.post(config.url.clone()).headers(trace::headers(rows));
        let request = request.headers(config.headers.clone()).headers(signature);
        let request = request.header("x-amz-firehose-request-id", &id).timeout(config.timeout).body(body);
        let response = request.send().await.map_err(|error| self.no_response(error))?;
        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            return Ok(Outcome::TooLarge);
        }
        self.check_response(&id, response).await
    }

    async fn check_response(&self, id: &str, response: reqwest::Response) -> Result<Outcome, Stall> {
        let status = response.status();
        let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let content_type = content_type.unwrap_or_default().to_owned();
        let mut reason = format!("{} responded with {status}", self.config.origin);
        let body = read_body(response, RESPONSE_BYTES_MAX).await.map_err(|error| self.no_response(error))?;
        let body = body.ok_or_else(|| Stall(format!("{reason} and more than {RESPONSE_BYTES_MAX} bytes")))?;
        if status == StatusCode::OK {
            let Some(violation) = protocol::violation(id, &content_type, &body) else { return Ok(Outcome::Accepted) };
            reason += &format!(", but the response breaks Firehose's contract: {violation}");
        } else if status.is_success() {
            reason += ", but only 200 counts as delivered";
        } else if status.is_redirection() {
            reason += ", and redirects are not followed";
        }
        if let Some(mut message) = protocol::error_message(&body) {
            if let Some(token) = self.context.secrets.get(secret::TOKEN) {
                message = message.replace(token, "[access key]");
            }
            reason += &format!(": {}", excerpt(&message));
        }
        if REFUSALS.contains(&status) { Ok(Outcome::Refused(reason)) } else { Err(Stall(reason)) }
    }

    fn no_response(&self, error: reqwest::Error) -> Stall {
        Stall::caused_by(format!("no response from {}", self.config.origin), &error.without_url())
    }
}

/// Returns the signature's headers, and the body. The signature covers the JSON before its compression, because the libraries
/// of Standard Webhooks verify only text.
fn encode(id: &str, records: &[Bytes], gzip: bool, signer: Option<&Signer>) -> (HeaderMap, Vec<u8>) {
    let now_ms = wall_ms();
    let body = protocol::request_body(id, now_ms, records, gzip);
    let signature = match signer {
        Some(signer) if gzip => signer.headers(id, &protocol::request_body(id, now_ms, records, false)),
        Some(signer) => signer.headers(id, &body),
        None => HeaderMap::new(),
    };
    (signature, body)
}

fn too_large(row: &Row) -> Rejection {
    let message = format!("the endpoint responded with 413 to this record alone, which has {} bytes", row.data.len());
    reject(row, "HttpEndpoint.RequestEntityTooLarge", message)
}

fn reject(row: &Row, code: &str, message: String) -> Rejection {
    let mut rejection = row.reject("http-endpoint-failed", code, message);
    let data_id = format!("{}.{}", row.id.sequence_number, row.id.sub_sequence);
    rejection.details.insert("dataId".into(), data_id.into());
    rejection.details.insert("subsequenceNumber".into(), row.id.sub_sequence.into());
    rejection
}
