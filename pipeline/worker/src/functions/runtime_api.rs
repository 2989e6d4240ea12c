//! The HTTP side of the Lambda Runtime API, version 2018-06-01. It turns one process's requests into [`Call`]s.

use std::error::Error;
use std::time::Duration;

use braid_env::random;
use braid_pipeline::limits::PAYLOAD_BYTES_MAX;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use super::{HandlerError, peer};

/// A runtime needs one or two.
const CONNECTIONS_MAX: usize = 16;
/// Python's runtime repeats an error in a header of up to 1 MiB.
const HEAD_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Without it, a lack of file descriptors would make the listener spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type Response = http::Response<Full<Bytes>>;
type BoxError = Box<dyn Error + Send + Sync>;

/// Dropping it closes the listener and its connections.
pub struct RuntimeApi {
    pub calls: mpsc::Receiver<Call>,
    server: AbortHandle,
}

pub enum Call {
    Next(oneshot::Sender<Invocation>),
    /// Dropping `accepted` tells the runtime that the id is wrong.
    Result {
        id: String,
        result: Result<Bytes, HandlerError>,
        accepted: oneshot::Sender<()>,
    },
    InitError(HandlerError),
}

#[derive(Clone)]
pub struct Invocation {
    pub id: String,
    arn: HeaderValue,
    deadline_ms: u64,
    event: Bytes,
}

impl RuntimeApi {
    pub fn serve(function: &str, listener: TcpListener) -> RuntimeApi {
        let (sender, calls) = mpsc::channel(1);
        RuntimeApi { calls, server: tokio::spawn(listen(function.to_owned(), listener, sender)).abort_handle() }
    }
}

impl Drop for RuntimeApi {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn listen(function: String, listener: TcpListener, calls: mpsc::Sender<Call>) {
    let mut server = http1::Builder::new();
    // Runtimes that are shell scripts search for the headers as Lambda spells them.
    server.title_case_headers(true).max_buf_size(HEAD_BYTES_MAX);
    let mut connections = JoinSet::new();
    loop {
        if connections.len() == CONNECTIONS_MAX {
            connections.join_next().await;
        }
        match accept(&listener).await {
            Ok(Ok(stream)) => {
                let calls = calls.clone();
                let service = service_fn(move |request| route(request, calls.clone()));
                connections.spawn(server.serve_connection(TokioIo::new(stream), service));
            }
            Ok(Err(cause)) => tracing::warn!(%function, "the Runtime API refused a connection: {cause}"),
            Err(error) => {
                tracing::warn!(%function, "the Runtime API can't accept a connection: {error}");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn accept(listener: &TcpListener) -> std::io::Result<Result<TcpStream, String>> {
    let (stream, client) = listener.accept().await?;
    stream.set_nodelay(true)?;
    let (server, user) = (listener.local_addr()?, rustix::process::geteuid().as_raw());
    Ok(tokio::task::spawn_blocking(move || peer::authorize(client, server, user)).await?.map(|()| stream))
}

/// An error closes the connection.
async fn route(request: Request<Incoming>, calls: mpsc::Sender<Call>) -> Result<Response, BoxError> {
    let (head, body) = request.into_parts();
    let path: Vec<&str> = head.uri.path().strip_prefix("/2018-06-01/runtime/").unwrap_or_default().split('/').collect();
    let body = read_body(body).await?;
    let (id, result) = match (head.method.as_str(), &path[..]) {
        ("GET", ["invocation", "next"]) => {
            let (poll, invocation) = oneshot::channel();
            calls.send(Call::Next(poll)).await?;
            return Ok(invocation.await?.into_response()?);
        }
        ("POST", ["init", "error"]) => {
            calls.send(Call::InitError(reported_error(&head.headers, body))).await?;
            return accepted();
        }
        ("POST", ["invocation", id, "response"]) => (id, body.ok_or_else(HandlerError::response_too_large)),
        ("POST", ["invocation", id, "error"]) => (id, Err(reported_error(&head.headers, body))),
        _ => return refused(StatusCode::NOT_FOUND, "NotFound", "only invocations and init errors are supported"),
    };
    let (sender, verdict) = oneshot::channel();
    calls.send(Call::Result { id: id.to_string(), result, accepted: sender }).await?;
    match verdict.await {
        Ok(()) => accepted(),
        Err(_) => refused(StatusCode::BAD_REQUEST, "InvalidRequestID", "no invocation with this id is in progress"),
    }
}

/// `None` if it is too large. It is still read to its end, so that the runtime does not die of a broken pipe.
async fn read_body(mut body: Incoming) -> hyper::Result<Option<Bytes>> {
    let mut kept = Some(Vec::new());
    while let Some(frame) = body.frame().await {
        let chunk = frame?.into_data().unwrap_or_default();
        match &mut kept {
            Some(bytes) if (bytes.len() + chunk.len()) as u64 <= PAYLOAD_BYTES_MAX => bytes.extend_from_slice(&chunk),
            _ => kept = None,
        }
    }
    Ok(kept.map(Bytes::from))
}

fn reported_error(headers: &http::HeaderMap, body: Option<Bytes>) -> HandlerError {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Report {
        error_type: Option<String>,
        error_message: Option<String>,
    }
    let Some(body) = body else { return HandlerError::response_too_large() };
    let report: Report = serde_json::from_slice(&body).unwrap_or_default();
    let header = headers.get("lambda-runtime-function-error-type").and_then(|value| value.to_str().ok());
    let message = report.error_message.map_or_else(|| String::from_utf8_lossy(&body), Into::into);
    HandlerError::new(report.error_type.as_deref().or(header).unwrap_or("Unhandled"), &message)
}

fn accepted() -> Result<Response, BoxError> {
    Ok(response(StatusCode::ACCEPTED).body(r#"{"status":"OK"}"#.into())?)
}

fn refused(status: StatusCode, code: &str, message: &str) -> Result<Response, BoxError> {
    Ok(response(status).body(json!({ "errorType": code, "errorMessage": message }).to_string().into())?)
}

fn response(status: StatusCode) -> http::response::Builder {
    http::Response::builder().status(status).header(CONTENT_TYPE, "application/json")
}

impl Invocation {
    pub fn new(arn: HeaderValue, event: Bytes, timeout: Duration) -> Invocation {
        let id = format!("{}-{}-4{}-8{}-{}", hex(8), hex(4), hex(3), hex(3), hex(12));
        Invocation { id, arn, deadline_ms: braid_env::time::wall_ms() + timeout.as_millis() as u64, event }
    }

    fn into_response(self) -> http::Result<Response> {
        // Handlers that use X-Ray expect a trace. They send nothing for one that is not sampled.
        let now_s = braid_env::time::wall_ms() / 1000;
        let trace = format!("Root=1-{now_s:08x}-{}{};Parent={};Sampled=0", hex(12), hex(12), hex(16));
        response(StatusCode::OK)
            .header("lambda-runtime-aws-request-id", self.id)
            .header("lambda-runtime-deadline-ms", self.deadline_ms)
            .header("lambda-runtime-invoked-function-arn", self.arn)
            .header("lambda-runtime-trace-id", trace)
            .body(self.event.into())
    }
}

/// 1 to 16 random hex digits.
fn hex(digits: usize) -> String {
    format!("{:0digits$x}", random::u64() >> (64 - 4 * digits))
}
