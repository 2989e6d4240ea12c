//! The HTTP side: serves the requests that are not gRPC, on the client port or on a port of their own.
//!
//! ```text
//!  request ─▶ gRPC? ─▶ yes: the gRPC API, unless it comes from a web page
//!             ├ a form? ─▶ `sts`
//!             └ no ─▶ from a web page that is not allowed? ─▶ a call? ─▶ a known key? ─▶ body, bounded ─▶ a place? ─▶ signed? ─▶ read ─▶ serve ─▶ answer
//!                     └ no ─▶ XML, JSON or CBOR, as Kinesis answers it (`Stray`)
//! ```
//! A call is answered in the form of its request: JSON or CBOR.
//!
//! Invariant: every answer has a request id. A body in memory is never longer than [`BODY_BYTES_MAX`]. A call without a
//! place is refused at once, and a call ends at its deadline even if its body has not arrived. If the nodes have access keys,
//! no body is held for a sender without one. Before the sender is identified, nothing but the body's first byte is parsed.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_env::random;
use braid_env::time::{self, Instant};
use braid_stream::limits::PUT_BYTES_MAX_LARGE;
use braid_transport::OtherEnd;
use bytes::Bytes;
use futures_util::StreamExt;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode, Version};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;
use tower::{Layer, Service};
use tracing::Instrument;

use super::identity::Identified;
use super::pages::{Page, refuse_grpc};
use super::stray::called;
use super::sts;
use super::subscribe::Frames;
use super::tables::{self, TableFault};
use super::wire::fault::{Fault, FaultKind};
use super::wire::table::Operation;
use super::wire::{self, Form};
use super::{Answer, Face, Shared};
use crate::intake::{Received, Refusal};
use crate::memory::Unread;
use crate::metrics::requests::{code, method};

/// The largest request: 10 MiB of records in base64, and 2 MiB for the encoding of up to 500 records.
const BODY_BYTES_MAX: usize = PUT_BYTES_MAX_LARGE as usize / 3 * 4 + (2 << 20);

/// How much of the body of a request that is no call is read and dropped, so that the connection can be used again.
const UNWANTED_BYTES_MAX: usize = 64 << 10;

/// How much of such a body is kept: its first byte shows whether it is readable at all.
const BEGINNING_BYTES: usize = 64;

/// How long a call waits on a node that has just started and whose catalog is not open yet. Opening takes one to three
/// seconds, and an SDK makes its three attempts in less.
const OPENING_WAIT: Duration = Duration::from_secs(5);

/// The header for Braid's details of a refusal. They can't be added to Kinesis' message, because clients compare that.
const DETAIL: &str = "x-braid-detail";

/// Puts [`Door`] in front of the gRPC API. Without a face, requests that are not gRPC are refused.
#[derive(Clone)]
pub struct DoorLayer(pub Option<Face>);

impl<S> Layer<S> for DoorLayer {
    type Service = Door<S>;

    fn layer(&self, inner: S) -> Door<S> {
        Door { inner, face: self.0.clone() }
    }
}

/// See the module's documentation.
#[derive(Clone)]
pub struct Door<S> {
    inner: S,
    face: Option<Face>,
}

impl<S> Service<Request<Body>> for Door<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if is_grpc(request.headers()) {
            return match refuse_grpc(&request) {
                Some(refusal) => Box::pin(std::future::ready(Ok(refusal))),
                None => Box::pin(self.inner.call(request)),
            };
        }
        let face = self.face.clone();
        Box::pin(async move {
            Ok(match face {
                Some(face) => face.answer(request).await,
                None => wrong_port(request).await,
            })
        })
    }
}

fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// The answer of a port that serves only gRPC.
async fn wrong_port(request: Request<Body>) -> Response<Body> {
    unneeded(request.into_body(), UNWANTED_BYTES_MAX, Instant::now() + OPENING_WAIT).await;
    let mut response = Response::new(whole("The Kinesis API has a port of its own: see kinesis_listen.\n".into()));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// How a request ends: with a body in a known form, or without one.
pub(super) enum Ending {
    /// The call's output.
    Done(Form, Bytes),
    /// A stream of events.
    Events(Frames),
    /// The call's fault.
    Refused(Form, Fault),
    /// Not a call of this API. The content type is the one that Kinesis uses here, if any.
    Foreign(StatusCode, Option<&'static str>, String),
    /// A response of the lease tables, whose checksum DynamoDB's clients verify.
    Table(StatusCode, String),
    /// A browser's preflight request (CORS).
    Preflight,
}

pub(super) async fn answer(face: Arc<Shared>, request: Request<Body>) -> Response<Body> {
    let page = Page::of(request.headers());
    let is_refused = page.as_ref().is_some_and(|page| !page.is_of(&face.origins));
    let one_at_a_time = request.version() <= Version::HTTP_11;
    let unread = Unread::default();
    let ending = match is_refused {
        true => {
            unneeded(request.into_body(), UNWANTED_BYTES_MAX, Instant::now() + face.deadline).await;
            Ending::page_refused()
        }
        false => ending(face, request, unread.clone()).await,
    };
    let preflight = matches!(ending, Ending::Preflight);
    let mut headers = HeaderMap::new();
    let (status, content_type, body) = match ending {
        Ending::Done(form, body) => (StatusCode::OK, Some(form.content_type()), whole(unread.tie(body))),
        Ending::Events(frames) => {
            // Otherwise nginx holds events back until its buffer is full.
            headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
            let frames = frames.map(|frame| Ok::<_, Infallible>(Frame::data(frame)));
            let body = unread.tie_body(Body::new(StreamBody::new(frames)));
            (StatusCode::OK, Some("application/vnd.amazon.eventstream"), body)
        }
        Ending::Refused(form, fault) => {
            let status = StatusCode::from_u16(fault.kind.status()).expect("every kind has a status");
            let body = whole(wire::write(form, &fault.body()));
            if let Some(detail) = fault.detail.and_then(|text| HeaderValue::from_str(&text).ok()) {
                headers.insert(DETAIL, detail);
            }
            (status, Some(form.content_type()), body)
        }
        Ending::Foreign(status, content_type, text) => (status, content_type, whole(Bytes::from(text))),
        Ending::Table(status, json) => {
            headers.insert("x-amz-crc32", crc32fast::hash(json.as_bytes()).into());
            (status, Some(tables::JSON), whole(Bytes::from(json)))
        }
        Ending::Preflight => (StatusCode::OK, None, whole(Bytes::new())),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    let headers = response.headers_mut();
    if let Some(content_type) = content_type {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    identify(headers);
    // An SDK retries over the same connection. Closing it lets the SDK connect to another node, which may be able to
    // serve the call. A connection whose request body did not arrive is of no more use either.
    if (status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT) && one_at_a_time {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if let Some(page) = page.filter(|_| !is_refused) {
        page.admit(preflight, headers);
    }
    response
}

impl Ending {
    /// For a web page that the settings don't name. Its browser shows the text to developers, and not to the page.
    fn page_refused() -> Ending {
        let text = "Scripts of this web page may not call this node. To allow them, add the page's origin to the setting \
                    kinesis_allowed_origins.\n";
        Ending::Foreign(StatusCode::FORBIDDEN, Some("text/plain"), text.into())
    }
}

fn whole(body: Bytes) -> Body {
    Body::new(Full::new(body))
}

/// Both ids are random. They only help to match a client's log with another one.
fn identify(headers: &mut HeaderMap) {
    let mut id = [0; 16];
    random::fill(&mut id);
    let mut longer = [0; 72];
    random::fill(&mut longer);
    let value = |text: String| HeaderValue::from_str(&text).expect("digits and letters");
    headers.insert("x-amzn-requestid", value(wire::uuid(id)));
    headers.insert("x-amz-id-2", value(STANDARD.encode(longer)));
}

async fn ending(face: Arc<Shared>, request: Request<Body>, unread: Unread) -> Ending {
    let headers = request.headers();
    if request.method() == Method::OPTIONS && headers.contains_key("origin") {
        return Ending::Preflight;
    }
    let text = |name: &str| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let (content_type, target) = (text("content-type"), text("x-amz-target"));
    let until = Instant::now() + face.deadline;
    if let Some((tables::SERVICE, operation)) = target.split_once('.')
        && *request.method() == Method::POST
    {
        let operation = operation.to_string();
        return Box::pin(serve_tables(&face, &operation, request, until)).await;
    }
    if *request.method() == Method::POST && target.is_empty() && wire::media_type(content_type) == sts::FORM {
        let (status, xml) = sts::response(Box::pin(serve_sts(&face, request, until)).await);
        return Ending::Foreign(status, Some(sts::XML), xml);
    }
    let called = called(request.method(), content_type, target, request.body().is_end_stream());
    let (form, operation) = match called {
        Ok(called) => called,
        Err(stray) => return stray.ending(&unneeded(request.into_body(), UNWANTED_BYTES_MAX, until).await),
    };
    let method = method(operation.name);
    let started = Instant::now();
    let served = serve(&face, form, operation, request, until, unread).instrument(tracing::debug_span!("call", method));
    let ending = match time::timeout_at(until, served).await {
        Ok(Ok(Answer::Output(output))) => Ending::Done(form, wire::write(form, &output)),
        Ok(Ok(Answer::Nothing)) => Ending::Done(form, Bytes::new()),
        Ok(Ok(Answer::Events(frames))) => Ending::Events(frames),
        Ok(Err(fault)) => Ending::Refused(form, fault),
        Err(_) => {
            let text = format!("No result within {} ms.", face.deadline.as_millis());
            Ending::Refused(form, Fault::new(FaultKind::InternalFailure, text))
        }
    };
    face.metrics.requests.done(method, outcome(&ending), started.elapsed());
    ending
}

/// Reads and drops the body of a request that is answered without it. Otherwise, the answer may overtake the body: then HTTP/1.1
/// closes the connection, and the client may not see the answer. Returns the body's beginning; it is empty if the body is longer
/// than `most`, or does not arrive.
async fn unneeded(body: Body, most: usize, until: Instant) -> Vec<u8> {
    let (mut body, mut beginning) = (Limited::new(body, most), Vec::new());
    let read = async {
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.ok()?.into_data() else { continue };
            beginning.extend_from_slice(&data[..data.len().min(BEGINNING_BYTES - beginning.len())]);
        }
        Some(())
    };
    match time::timeout_at(until, read).await {
        Ok(Some(())) => beginning,
        _ => Vec::new(),
    }
}

/// Answers a call about tables.
async fn serve_tables(face: &Shared, operation: &str, request: Request<Body>, until: Instant) -> Ending {
    let method = method(operation);
    let started = Instant::now();
    let served = async {
        let Arrived { body, identified, _received, _place } =
            arrived(face, request, (tables::SIGNED_FOR, tables::BODY_BYTES_MAX), until, |_| true).await?;
        face.serve_tables(operation, identified, &body, until).await
    };
    let served = time::timeout_at(until, served.instrument(tracing::debug_span!("call", method))).await;
    let (status, outcome, body) = match served {
        Ok(Ok(answer)) => (200, tonic::Code::Ok, answer.to_string()),
        Ok(Err(fault)) if fault.status < 500 => (fault.status, tonic::Code::InvalidArgument, fault.body()),
        Ok(Err(fault)) => (fault.status, tonic::Code::Unavailable, fault.body()),
        Err(_) => {
            let text = format!("No result within {} ms.", face.deadline.as_millis());
            let fault = TableFault::from(Fault::new(FaultKind::InternalFailure, text));
            (fault.status, tonic::Code::DeadlineExceeded, fault.body())
        }
    };
    face.metrics.requests.done(method, code(outcome as i32), started.elapsed());
    let status = StatusCode::from_u16(status).expect("every fault has a status");
    Ending::Table(status, body)
}

/// Serves a call of STS. Only a token exchange is unsigned, so a node that offers none takes no body from an unknown sender.
async fn serve_sts(face: &Shared, request: Request<Body>, until: Instant) -> Result<String, sts::Refused> {
    let (head, body) = request.into_parts();
    let claim = match face.identity.claim(&head, face.service.now_ms()) {
        Err(fault) if face.sts.is_none() => {
            unneeded(body, sts::BODY_BYTES_MAX, until).await;
            return Err(fault.into());
        }
        claim => claim,
    };
    let received = receive(face, body, sts::BODY_BYTES_MAX, until).await?;
    sts::serve(face, claim, &received.bytes(), head.extensions.get().and_then(OtherEnd::address))
}

/// Room for a call that has arrived.
fn place(face: &Shared) -> Result<OwnedSemaphorePermit, Fault> {
    let text = "The node serves as many requests as it may; try again.";
    face.intake.place().ok_or_else(|| Fault::new(FaultKind::ServiceUnavailable, text))
}

/// A call that is here as a whole, from a known sender.
struct Arrived {
    body: Bytes,
    identified: Identified,
    /// The body's bytes count until the call is served.
    _received: Received,
    _place: OwnedSemaphorePermit,
}

/// Takes a call of `service` in: first its sender's claim, then a body of at most `bytes_max`. Kinesis checks how a body
/// begins before it identifies the caller.
async fn arrived(
    face: &Shared,
    request: Request<Body>,
    (service, bytes_max): (&str, usize),
    until: Instant,
    may_begin: impl Fn(&[u8]) -> bool,
) -> Result<Arrived, Fault> {
    let (head, body) = request.into_parts();
    let claim = match face.identity.claim(&head, face.service.now_ms()) {
        Ok(claim) => claim,
        Err(fault) => {
            let body = unneeded(body, bytes_max, until).await;
            return Err(if body.is_empty() || may_begin(&body) { fault } else { Fault::unreadable() });
        }
    };
    let received = receive(face, body, bytes_max, until).await?;
    let place = place(face)?;
    let body = received.bytes();
    if !may_begin(&body) {
        return Err(Fault::unreadable());
    }
    let identified = claim.prove(&body, service)?;
    Ok(Arrived { body, identified, _received: received, _place: place })
}

/// Takes a request's body in.
async fn receive(face: &Shared, body: Body, bytes_max: usize, until: Instant) -> Result<Received, Fault> {
    match time::timeout_at(until, face.intake.receive(body, bytes_max)).await {
        Ok(Ok(received)) => Ok(received),
        Ok(Err(why)) => {
            let kind = match why {
                Refusal::TooLong(_) => FaultKind::RequestTooLarge,
                Refusal::NoRoom => FaultKind::ServiceUnavailable,
                Refusal::Broken => return Err(Fault::unreadable()),
            };
            Err(Fault::new(kind, format!("Nothing was done: {why}.")))
        }
        Err(_) => {
            let ms = face.deadline.as_millis();
            let text = format!(
                "The request's body has not arrived within {ms} ms: the client, or the way from it, is too slow for it. \
                 Nothing was done."
            );
            Err(Fault::new(FaultKind::RequestTimeout, text))
        }
    }
}

async fn serve(
    face: &Shared,
    form: Form,
    operation: &Operation,
    request: Request<Body>,
    until: Instant,
    unread: Unread,
) -> Result<Answer, Fault> {
    let limits = ("kinesis", BODY_BYTES_MAX);
    let Arrived { body, identified, _received, _place } =
        arrived(face, request, limits, until, |body| form.may_begin(body)).await?;
    let _ = time::timeout_at(until.min(Instant::now() + OPENING_WAIT), face.service.opened()).await;
    let input = wire::read(form, operation, &body)?;
    face.serve(operation, input, form, identified, until, unread).await
}

/// The outcome as a gRPC code, so that one dashboard serves both APIs.
fn outcome(ending: &Ending) -> &'static str {
    use tonic::Code;
    let it = match ending {
        Ending::Done(..) | Ending::Events(_) | Ending::Preflight => Code::Ok,
        Ending::Foreign(..) | Ending::Table(..) => Code::Unimplemented,
        Ending::Refused(_, fault) => match fault.kind {
            FaultKind::AccessDenied => Code::PermissionDenied,
            FaultKind::ExpiredToken
            | FaultKind::IncompleteSignature
            | FaultKind::InvalidSignature
            | FaultKind::MissingAuthenticationToken
            | FaultKind::UnrecognizedClient => Code::Unauthenticated,
            FaultKind::InternalFailure => Code::Internal,
            FaultKind::ServiceUnavailable => Code::Unavailable,
            FaultKind::RequestTimeout => Code::DeadlineExceeded,
            FaultKind::LimitExceeded | FaultKind::ProvisionedThroughputExceeded => Code::ResourceExhausted,
            FaultKind::KmsNotFound
            | FaultKind::ResourceInUse
            | FaultKind::ExpiredIterator
            | FaultKind::ExpiredNextToken => Code::FailedPrecondition,
            FaultKind::ResourceNotFound => Code::NotFound,
            FaultKind::UnknownOperation => Code::Unimplemented,
            FaultKind::DryRunOperation
            | FaultKind::InvalidArgument
            | FaultKind::RequestTooLarge
            | FaultKind::Serialization
            | FaultKind::Validation => Code::InvalidArgument,
        },
    };
    code(it as i32)
}
