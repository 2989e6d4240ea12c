//! The HTTP side: serves the requests that are not gRPC, on the client port or on a port of their own.
//!
//! ```text
//!  request ─▶ gRPC? ─▶ yes: the gRPC API, unless it comes from a web page
//!             └ no ─▶ from a web page that is allowed, or from none? ─▶ its service ─▶ Reply ─▶ response
//! ```
//! Invariant: every response has a request id.

mod cors;
mod measure;
pub(super) mod request;

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_env::random;
use braid_env::time::Instant;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::header::{CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode, Version};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use tonic::body::Body;
use tower::{Layer, Service};

use self::cors::{Page, refuse_grpc};
pub(super) use self::measure::measured;
use self::request::{UNWANTED_BYTES_MAX, drain};
use super::wire::fault::Fault;
use super::wire::{self, Form};
use super::{AwsApi, SERVICES, Shared};
use crate::memory::Unread;

/// How long a port that serves only gRPC waits for the body of another request.
const WRONG_PORT_WAIT: Duration = Duration::from_secs(5);

/// The header for Braid's details of a refusal. They can't be added to Kinesis' message, because clients compare that.
const DETAIL: &str = "x-braid-detail";

/// Puts [`HttpHandler`] in front of the gRPC API. Without the AWS APIs, requests that are not gRPC are refused.
#[derive(Clone)]
pub struct HttpLayer(pub Option<AwsApi>);

impl<S> Layer<S> for HttpLayer {
    type Service = HttpHandler<S>;

    fn layer(&self, inner: S) -> HttpHandler<S> {
        HttpHandler { inner, api: self.0.clone() }
    }
}

/// See the module's documentation.
#[derive(Clone)]
pub struct HttpHandler<S> {
    inner: S,
    api: Option<AwsApi>,
}

impl<S> Service<Request<Body>> for HttpHandler<S>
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
        let api = self.api.clone();
        Box::pin(async move {
            Ok(match api {
                Some(api) => api.answer(request).await,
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
    drain(request.into_body(), UNWANTED_BYTES_MAX, Instant::now() + WRONG_PORT_WAIT).await;
    let mut response = Response::new(whole("The Kinesis API has a port of its own: see kinesis_listen.\n".into()));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// A stream of encoded frames.
pub type Frames = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

/// A request on its way to a service.
pub(super) struct HttpCall {
    pub request: Request<Body>,
    pub until: Instant,
    pub unread: Unread,
}

impl HttpCall {
    /// A header's value; empty if it is missing or not text.
    pub fn header(&self, name: &str) -> &str {
        self.request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub fn is_post(&self) -> bool {
        self.request.method() == Method::POST
    }
}

/// How a request ends: with a body in a known form, or without one.
pub(super) enum Reply {
    /// The call's output.
    Done(Form, Bytes),
    /// A stream of events.
    Events(Frames),
    /// The call's fault.
    Refused(Form, Fault),
    /// Not a call of this API. The content type is the one that Kinesis uses here, if any.
    Foreign(StatusCode, Option<&'static str>, String),
    /// A response with this content type, whose checksum DynamoDB's clients verify.
    Checksummed(StatusCode, &'static str, String),
    /// A browser's preflight request (CORS).
    Preflight,
}

pub(super) async fn answer(api: &Shared, request: Request<Body>) -> Response<Body> {
    let page = Page::of(request.headers());
    let is_refused = page.as_ref().is_some_and(|page| !page.is_of(&api.origins));
    let one_at_a_time = request.version() <= Version::HTTP_11;
    let unread = Unread::default();
    let reply = match is_refused {
        true => {
            drain(request.into_body(), UNWANTED_BYTES_MAX, Instant::now() + api.deadline).await;
            Reply::page_refused()
        }
        false => reply(api, request, unread.clone()).await,
    };
    let preflight = matches!(reply, Reply::Preflight);
    let mut headers = HeaderMap::new();
    let (status, content_type, body) = match reply {
        Reply::Done(form, body) => (StatusCode::OK, Some(form.content_type()), whole(unread.tie(body))),
        Reply::Events(frames) => {
            // Otherwise nginx holds events back until its buffer is full.
            headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
            let frames = frames.map(|frame| Ok::<_, Infallible>(Frame::data(frame)));
            let body = unread.tie_body(Body::new(StreamBody::new(frames)));
            (StatusCode::OK, Some("application/vnd.amazon.eventstream"), body)
        }
        Reply::Refused(form, fault) => {
            let status = StatusCode::from_u16(fault.kind.status()).expect("every kind has a status");
            let body = whole(wire::write(form, &fault.body()));
            if let Some(detail) = fault.detail.and_then(|text| HeaderValue::from_str(&text).ok()) {
                headers.insert(DETAIL, detail);
            }
            (status, Some(form.content_type()), body)
        }
        Reply::Foreign(status, content_type, text) => (status, content_type, whole(Bytes::from(text))),
        Reply::Checksummed(status, content_type, json) => {
            headers.insert("x-amz-crc32", crc32fast::hash(json.as_bytes()).into());
            (status, Some(content_type), whole(Bytes::from(json)))
        }
        Reply::Preflight => (StatusCode::OK, None, whole(Bytes::new())),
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

impl Reply {
    /// For a web page that the settings don't name. Its browser shows the text to developers, and not to the page.
    fn page_refused() -> Reply {
        let text = "Scripts of this web page may not call this node. To allow them, add the page's origin to the setting \
                    kinesis_allowed_origins.\n";
        Reply::Foreign(StatusCode::FORBIDDEN, Some("text/plain"), text.into())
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
    let value = |text: String| HeaderValue::try_from(text).expect("digits and letters");
    headers.insert(const { HeaderName::from_static("x-amzn-requestid") }, value(wire::uuid(id)));
    headers.insert(const { HeaderName::from_static("x-amz-id-2") }, value(STANDARD.encode(longer)));
}

async fn reply(api: &Shared, request: Request<Body>, unread: Unread) -> Reply {
    let headers = request.headers();
    if request.method() == Method::OPTIONS && headers.contains_key("origin") {
        return Reply::Preflight;
    }
    let call = HttpCall { request, until: Instant::now() + api.deadline, unread };
    let service = SERVICES.iter().find(|service| (service.accepts)(&call)).expect("the last one accepts all");
    (service.serve)(api, call).await
}
