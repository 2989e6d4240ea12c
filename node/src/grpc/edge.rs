//! What surrounds every call: authentication, admission, a deadline, a span, metrics.
//!
//! ```text
//!  request ─▶ who calls? ─▶ deadline, span ─▶ body, bounded ─▶ place free? ─▶ service ─▶ metrics
//!                 └ UNAUTHENTICATED                └──────────────┴ no: RESOURCE_EXHAUSTED at once
//! ```
//! Invariant: at most `max_concurrent_requests` calls are served at once, and no call waits for a place. If the node
//! can't serve a call now, it refuses the call while that is still cheap. A subscription returns its place when its
//! stream begins; subscriptions have their own limit.
//!
//! Health checks and reflection skip all of this: an overloaded node is alive, and must be able to say so. Operators'
//! calls have places and memory of their own: an overloaded node is one that an operator has to look at.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_transport::{OtherEnd, PREFIX_BYTES, PrefixFirst};
use http::{HeaderMap, Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};
use tracing::Instrument;

use super::{Callers, gzip};
use crate::access::{Admission, Operation};
use crate::call::{Error, Reason};
use crate::intake::{Intake, Refusal};
use crate::memory::Unread;
use crate::metrics::NodeMetrics;
use crate::metrics::requests::{code, method};
use crate::wire::error::to_status;

/// Calls with this prefix are admitted, timed and counted.
pub const OURS: &str = "/braid.v1.Braid/";

/// Subtracted from a caller's deadline, so that the answer "deadline exceeded" still arrives in time.
const ANSWER_TIME: Duration = Duration::from_millis(20);

/// When to retry a call that was refused because of load.
const OVERLOAD_RETRY: Duration = Duration::from_millis(50);

/// A call's deadline. Handlers find it among the request's extensions.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(pub Instant);

/// Puts [`Edge`] around a service.
#[derive(Clone)]
pub struct EdgeLayer {
    callers: Callers,
    clients: Intake,
    operators: Intake,
    bytes_max: usize,
    deadline: Duration,
    metrics: Arc<NodeMetrics>,
}

impl EdgeLayer {
    /// `bytes_max`: the longest message. `deadline` is the default and the maximum for a call's own deadline.
    pub fn new(
        clients: Intake,
        operators: Intake,
        bytes_max: usize,
        deadline: Duration,
        metrics: Arc<NodeMetrics>,
    ) -> EdgeLayer {
        EdgeLayer { callers: Callers::Nodes, clients, operators, bytes_max, deadline, metrics }
    }

    /// The same places and limits, for other callers.
    pub fn for_callers(&self, callers: Callers) -> EdgeLayer {
        EdgeLayer { callers, ..self.clone() }
    }

    /// Takes the whole request in, then has it served. Nothing is done before it is here.
    async fn serve<S>(&self, intake: &Intake, mut inner: S, request: Request<Body>, allowed: Duration) -> Response<Body>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    {
        let started = Instant::now();
        let (mut head, body) = request.into_parts();
        let receiving = async {
            let received = intake.receive(body, self.bytes_max + PREFIX_BYTES).await?;
            gzip::decompress(intake, &mut head.headers, received, self.bytes_max)
        };
        let received = match time::timeout(allowed, receiving).await {
            Ok(Ok(received)) => received,
            Ok(Err(why @ Refusal::NoRoom)) => return to_status(full(why.to_string())).into_http(),
            Ok(Err(Refusal::TooLong(_))) => {
                // The frame around the message is not the caller's.
                let why = Refusal::TooLong(self.bytes_max).to_string();
                return to_status(Error::new(Reason::Invalid, why)).into_http();
            }
            Ok(Err(why)) => return to_status(Error::new(Reason::Invalid, why.to_string())).into_http(),
            Err(_) => return to_status(never_arrived(allowed)).into_http(),
        };
        let Some(_place) = intake.place() else {
            return to_status(full("the node serves as many requests as it may; try again")).into_http();
        };
        let served = inner.call(Request::from_parts(head, Body::new(PrefixFirst::new(received.body()))));
        match time::timeout_at(started + allowed, served).await {
            Ok(Ok(response)) => explained(response),
            Err(_) => to_status(late(allowed)).into_http(),
        }
    }
}

impl<S> Layer<S> for EdgeLayer {
    type Service = Edge<S>;

    fn layer(&self, inner: S) -> Edge<S> {
        Edge { inner, layer: Arc::new(self.clone()) }
    }
}

/// See the module's documentation.
#[derive(Clone)]
pub struct Edge<S> {
    inner: S,
    /// Shared, because the server clones its service for every request.
    layer: Arc<EdgeLayer>,
}

impl<S> Service<Request<Body>> for Edge<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(name) = request.uri().path().strip_prefix(OURS).map(method) else {
            let Some(asked) = asked(request.headers()) else { return Box::pin(self.inner.call(request)) };
            let served = time::timeout(asked, self.inner.call(request));
            return Box::pin(async move { served.await.unwrap_or_else(|_| Ok(to_status(late(asked)).into_http())) });
        };
        let started = Instant::now();
        let allowed = allowed(request.headers(), self.layer.deadline);
        let unread = Unread::default();
        let from = request.extensions().get().and_then(OtherEnd::address);
        match self.layer.callers.identify(request.headers(), from) {
            Ok(principal) => request.extensions_mut().insert(principal),
            Err(error) => {
                self.layer.metrics.requests.done(name, code(Code::Unauthenticated as i32), started.elapsed());
                return Box::pin(ready(Ok(to_status(error).into_http())));
            }
        };
        request.extensions_mut().insert(Deadline(started + allowed));
        request.extensions_mut().insert(unread.clone());
        // The clone takes this one's place, which is ready.
        let next = self.inner.clone();
        let (inner, layer) = (mem::replace(&mut self.inner, next), self.layer.clone());
        let call = async move {
            let requests = &layer.metrics.requests;
            requests.in_flight.increment(1.0);
            let _in_flight = Leaving(&layer.metrics);
            let intake = match Operation::grpc(name).map(|operation| operation.admission) {
                Some(Admission::Operators) => &layer.operators,
                Some(Admission::Clients) | None => &layer.clients,
            };
            let response = layer.serve(intake, inner, request, allowed).await;
            requests.done(name, outcome(&response), started.elapsed());
            Ok(response.map(|body| unread.tie_body(body)))
        };
        Box::pin(call.instrument(tracing::debug_span!("call", method = name)))
    }
}

/// Counts the call as finished, even if it was dropped because its caller went away.
struct Leaving<'a>(&'a NodeMetrics);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.requests.in_flight.decrement(1.0);
    }
}

/// How long the call may take: as long as its caller allows, but no longer than this node allows.
fn allowed(headers: &HeaderMap, most: Duration) -> Duration {
    asked(headers).map_or(most, |asked| asked.saturating_sub(ANSWER_TIME.min(asked / 10)).min(most))
}

fn asked(headers: &HeaderMap) -> Option<Duration> {
    grpc_timeout(headers.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses gRPC's format: at most eight digits and a unit.
fn grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Adds our error detail to a status that tonic created before any handler saw the request. Without the detail, clients
/// would take the status for a lost connection, and retry.
fn explained(response: Response<Body>) -> Response<Body> {
    let headers = response.headers();
    if headers.get("grpc-status").is_none_or(|code| code == "0") || headers.contains_key("grpc-status-details-bin") {
        return response;
    }
    match Status::from_header_map(headers) {
        Some(status) => unread(status).into_http(),
        None => response,
    }
}

/// The node did not start the request, because it is busy with others.
pub(super) fn full(why: impl Into<String>) -> Error {
    Error::new(Reason::Full, why).retry(OVERLOAD_RETRY)
}

/// The deadline passed before the whole request was here.
fn never_arrived(after: Duration) -> Error {
    Error::new(Reason::Late, format!("the request has not arrived within {} ms; nothing was done", after.as_millis()))
}

/// The deadline passed before the request was finished.
fn late(after: Duration) -> Error {
    let text = format!("no result within {} ms", after.as_millis());
    reachable!(Mark::DeadlineExceeded);
    if planted(Bug::DeadlineIsRefused) {
        return Error::new(Reason::NoLeader, text).retry(OVERLOAD_RETRY);
    }
    Error::unknown(Reason::Late, text)
}

/// The request never became one of our messages: it is too long, does not match its call, or names a call that does not
/// exist. tonic's own text says which. Certainly nothing was done.
fn unread(status: Status) -> Status {
    let text = status.message();
    to_status(match status.code() {
        Code::OutOfRange | Code::Internal | Code::InvalidArgument => {
            Error::new(Reason::Invalid, format!("the request cannot be read: {text}"))
        }
        Code::Unimplemented if text.is_empty() => Error::new(Reason::Unsupported, "there is no such call"),
        Code::Unimplemented => Error::new(Reason::Unsupported, text),
        _ => return status,
    })
}

/// A refusal has its code in the headers. A response with a body was OK when it began.
fn outcome(response: &Response<Body>) -> &'static str {
    let status = response.headers().get("grpc-status").and_then(|value| value.to_str().ok());
    code(status.and_then(|text| text.parse().ok()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_proto::v1::{ErrorReason, Outcome};
    use braid_stream::ids::NodeId;
    use tokio::sync::Notify;

    use crate::memory::Part;
    use crate::wire::error::detail_of;
    use tower::{ServiceExt, service_fn};

    fn request(path: &str, timeout: Option<&str>) -> Request<Body> {
        let mut request = Request::builder().uri(path);
        if let Some(timeout) = timeout {
            request = request.header("grpc-timeout", timeout);
        }
        request.body(Body::empty()).unwrap()
    }

    fn layer(concurrency: usize) -> EdgeLayer {
        let metrics = NodeMetrics::new(NodeId(1));
        let intake = |places| Intake::new(places, Part::new(1 << 20), metrics.clone());
        EdgeLayer::new(intake(concurrency), intake(1), 1 << 10, Duration::from_secs(10), metrics.clone())
    }

    #[test]
    fn a_callers_deadline_counts_if_it_is_shorter() {
        let headers = |text: &str| request("/", Some(text)).into_parts().0.headers;
        let most = Duration::from_secs(10);
        assert_eq!(allowed(&HeaderMap::new(), most), most);
        assert_eq!(allowed(&headers("1S"), most), Duration::from_millis(980));
        assert_eq!(allowed(&headers("100m"), most), Duration::from_millis(90));
        assert_eq!(allowed(&headers("1H"), most), most);
        for nonsense in ["", "S", "123456789S", "1x", "-1S", "ä"] {
            assert_eq!(grpc_timeout(nonsense), None, "{nonsense}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_takes_too_long_ends_as_unknown() {
        let stuck = service_fn(|_: Request<Body>| std::future::pending::<Result<Response<Body>, Infallible>>());
        for path in ["/braid.v1.Braid/PutRecord", "/grpc.health.v1.Health/Check"] {
            let call = layer(1).layer(stuck).oneshot(request(path, Some("1S")));
            let response = time::timeout(Duration::from_secs(2), call).await.unwrap().unwrap();
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(status.code(), Code::DeadlineExceeded);
            assert_eq!(detail_of(&status).unwrap().outcome(), Outcome::Unknown);
        }
    }

    #[tokio::test]
    async fn what_cannot_be_served_now_is_refused_at_once_and_operators_are_not() {
        let go = Arc::new(Notify::new());
        let waits = go.clone();
        let service = layer(1).layer(service_fn(move |request: Request<Body>| {
            let waits = waits.clone();
            async move {
                if request.uri().path().starts_with(OURS) {
                    waits.notified().await;
                }
                Ok::<_, Infallible>(Response::new(Body::empty()))
            }
        }));
        let first = braid_env::task::spawn(service.clone().oneshot(request("/braid.v1.Braid/GetRecords", None)));
        while !service.layer.clients.is_full() {
            tokio::task::yield_now().await;
        }
        let second = service.clone().oneshot(request("/braid.v1.Braid/GetRecords", None)).await.unwrap();
        let status = Status::from_header_map(second.headers()).unwrap();
        let detail = detail_of(&status).unwrap();
        assert_eq!((status.code(), detail.reason()), (Code::ResourceExhausted, ErrorReason::Overloaded));
        assert!(detail.retryable && detail.outcome() == Outcome::Refused);
        service.clone().oneshot(request("/grpc.health.v1.Health/Check", None)).await.unwrap();
        let operator = braid_env::task::spawn(service.clone().oneshot(request("/braid.v1.Braid/NodeStatus", None)));
        while !service.layer.operators.is_full() {
            tokio::task::yield_now().await;
        }
        go.notify_waiters();
        for served in [first, operator] {
            let response = served.await.unwrap().unwrap();
            assert!(!response.headers().contains_key("grpc-status"), "{response:?}");
        }
        assert!(!service.layer.clients.is_full() && !service.layer.operators.is_full());
        let page = service.layer.metrics.render();
        assert!(page.contains("braid_requests_shed_total{node=\"1\"} 1"), "{page}");
        assert!(page.contains("method=\"GetRecords\",code=\"OK\"} 1"), "{page}");
    }
}
