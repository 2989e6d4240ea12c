//! HTTP health checks for load balancers and Kubernetes: `/livez` and `/readyz` on every port for clients.
//!
//! Invariant: the checks need no access key, reveal nothing about streams, and cause at most one check of a quorum per
//! [`CHECK_INTERVAL`], however many arrive.
//!
//! Not here: the health of the whole cluster (`braid cluster health`).

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use braid_env::time::{self, Instant};
use futures_util::future::{BoxFuture, Either};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use tokio::sync::Mutex;
use tonic::body::Body;

use crate::service::Service;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Below the one second that a Kubernetes probe waits by default.
const CHECK_TIMEOUT: Duration = Duration::from_millis(800);

/// How long a node stays ready after its last contact with a quorum. An election is shorter, so it does not take all nodes
/// out of a load balancer at once.
const GRACE: Duration = Duration::from_secs(6);

/// Answers health checks, and passes other requests to `inner`.
#[derive(Clone)]
pub struct HealthPaths<S> {
    inner: S,
    readiness: Arc<Readiness>,
}

struct Readiness {
    service: Service,
    contact: Mutex<Contact>,
}

/// When this node last tried to reach a quorum, and when it last succeeded.
#[derive(Default)]
struct Contact {
    tried: Option<Instant>,
    succeeded: Option<Instant>,
}

impl<S> HealthPaths<S> {
    pub fn new(service: Service, inner: S) -> HealthPaths<S> {
        HealthPaths { inner, readiness: Arc::new(Readiness { service, contact: Mutex::default() }) }
    }
}

impl<S> tower::Service<Request<Body>> for HealthPaths<S>
where
    S: tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let readiness = match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/livez") => None,
            (&Method::GET | &Method::HEAD, "/readyz") => Some(self.readiness.clone()),
            _ => return Either::Left(self.inner.call(request)),
        };
        let is_head = request.method() == Method::HEAD;
        Either::Right(Box::pin(async move {
            let (status, text) = match readiness {
                Some(readiness) => readiness.check().await,
                None => (StatusCode::OK, "live\n"),
            };
            let body = if is_head { Body::empty() } else { Body::new(Full::<bytes::Bytes>::from(text)) };
            let response = Response::builder().status(status).header(CONTENT_TYPE, "text/plain");
            Ok(response.header(CACHE_CONTROL, "no-store").body(body).expect("constant headers are valid"))
        }))
    }
}

impl Readiness {
    async fn check(&self) -> (StatusCode, &'static str) {
        if self.service.is_shutting_down() {
            return (StatusCode::SERVICE_UNAVAILABLE, "not ready: the node is stopping\n");
        }
        if self.service.status.is_cut_off() {
            return (StatusCode::SERVICE_UNAVAILABLE, "not ready: the node is cut off from the others\n");
        }
        let mut contact = self.contact.lock().await;
        if contact.tried.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL) {
            contact.tried = Some(Instant::now());
            if time::timeout(CHECK_TIMEOUT, self.service.status.reaches_quorum()).await.unwrap_or(false) {
                contact.succeeded = Some(Instant::now());
            }
        }
        if contact.succeeded.is_some_and(|at| at.elapsed() < GRACE) {
            (StatusCode::OK, "ready\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready: the node is starting, or can't reach a quorum\n")
        }
    }
}
