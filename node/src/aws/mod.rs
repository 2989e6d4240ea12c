//! The AWS APIs that a node serves over HTTP, beside gRPC.
//!
//! ```text
//!  http ─▶ SERVICES ─┬▶ dynamodb: lease tables ─┐
//!                    ├▶ sts: identities ────────┼▶ sigv4: who calls ─▶ service::Service
//!                    ├▶ firehose: deliveries ───┤
//!                    ├▶ lambda: triggers ───────┤
//!                    └▶ kinesis: streams ───────┘
//! ```
//! Invariant: a service only translates, and uses no other service. To add one, give it a folder and a row in `SERVICES`.

#[cfg(any(test, feature = "fuzzing"))]
pub mod decoders;
mod deliveries;
mod denial;
pub mod dynamodb;
mod firehose;
mod http;
mod kinesis;
mod lambda;
mod names;
mod sigv4;
mod sts;
pub mod wire;

use std::sync::Arc;
use std::time::Duration;

use ::http::{Request, Response};
use braid_env::time::{self, Instant};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tonic::body::Body;

pub use self::http::{HttpHandler, HttpLayer};
pub use self::sigv4::Identity;
pub use self::sts::Sts;
pub use crate::access::Home;

// The released names.
#[doc(hidden)]
pub use self::{AwsApi as Face, HttpHandler as Door, HttpLayer as DoorLayer, dynamodb as tables};

use self::http::{HttpCall, Reply};
use self::kinesis::rates::Rates;
use crate::config::NodeConfig;
use crate::intake::Intake;
use crate::metrics::NodeMetrics;
use crate::service::Service;

/// How long a call waits on a node that has just started and whose catalog is not open yet. Opening takes one to three
/// seconds, and an SDK makes its three attempts in less.
const OPENING_WAIT: Duration = Duration::from_secs(5);

/// One of the APIs.
struct AwsService {
    /// Whether a request is for it, by the request's head.
    accepts: fn(&HttpCall) -> bool,
    serve: for<'a> fn(&'a Shared, HttpCall) -> BoxFuture<'a, Reply>,
}

/// The first service that accepts a request serves it. Kinesis also responds to requests that are no call at all.
const SERVICES: &[AwsService] = &[
    AwsService {
        accepts: dynamodb::endpoint::accepts,
        serve: |api, call| dynamodb::endpoint::serve(api, call).boxed(),
    },
    AwsService { accepts: sts::accepts, serve: |api, call| sts::serve(api, call).boxed() },
    AwsService { accepts: firehose::accepts, serve: |api, call| firehose::serve(api, call).boxed() },
    AwsService { accepts: lambda::accepts, serve: |api, call| lambda::serve(api, call).boxed() },
    AwsService { accepts: |_| true, serve: |api, call| kinesis::endpoint::serve(api, call).boxed() },
];

/// The AWS APIs of one node. Cheap to clone.
#[derive(Clone)]
pub struct AwsApi(Arc<Shared>);

/// State that all calls share.
struct Shared {
    service: Service,
    home: Home,
    identity: Identity,
    /// `None`: the node asks nobody for an access key, so it issues none.
    sts: Option<Sts>,
    /// The web pages that may call this API.
    origins: Vec<String>,
    /// `None`: an account's calls are not limited.
    rates: Option<Rates>,
    /// How long a stream's description waits for the stream to be ACTIVE or gone.
    describe_wait: Duration,
    /// Shared with the gRPC API.
    intake: Intake,
    deadline: Duration,
    metrics: Arc<NodeMetrics>,
}

impl Shared {
    async fn wait_until_open(&self, until: Instant) {
        if self.service.cluster.router.opened().now_or_never().is_none() {
            let _ =
                time::timeout_at(until.min(Instant::now() + OPENING_WAIT), self.service.cluster.router.opened()).await;
        }
    }
}

impl AwsApi {
    /// The AWS APIs over `service`.
    pub fn new(service: Service, intake: Intake, identity: Identity, sts: Option<Sts>, config: &NodeConfig) -> AwsApi {
        AwsApi(Arc::new(Shared {
            home: Home::of(config),
            identity,
            sts,
            origins: config.kinesis_allowed_origins.clone(),
            rates: config.kinesis_call_limits.then(Rates::new),
            describe_wait: Duration::from_millis(config.kinesis_describe_wait_ms),
            intake,
            deadline: service.cluster.deadline(),
            metrics: service.cluster.metrics.clone(),
            service,
        }))
    }

    /// Answers a request that came to the client port and is not gRPC.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        self::http::answer(&self.0, request).await
    }
}
