//! Passes a gRPC call to its service.

use std::convert::Infallible;
use std::task::{Context, Poll};

use braid_proto::v1::braid_server::BraidServer;
use futures_util::future::{BoxFuture, Either};
use http::{Request, Response};
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tower::Service;

use super::REQUEST_BYTES_MAX;
use crate::grpc::{Api, OURS};
use crate::remote::MESSAGE_BYTES_MAX;

/// The API's calls bypass tonic's router, which boxes the service and both bodies again for each.
#[derive(Clone)]
pub struct ApiFirst {
    api: BraidServer<Api>,
    others: Routes,
}

impl ApiFirst {
    pub fn new(api: Api, others: Routes) -> ApiFirst {
        let api = BraidServer::new(api)
            .send_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        ApiFirst { api, others: others.prepare() }
    }
}

impl Service<Request<Body>> for ApiFirst {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future =
        Either<BoxFuture<'static, Result<Response<Body>, Infallible>>, <Routes as Service<Request<Body>>>::Future>;

    /// Both are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path().starts_with(OURS) {
            Either::Left(self.api.call(request))
        } else {
            Either::Right(self.others.call(request))
        }
    }
}
