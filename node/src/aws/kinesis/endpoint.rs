//! From an HTTP request to a Kinesis operation, and back. A response has the form of its request: JSON or CBOR.

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::limits::PUT_BYTES_MAX_LARGE;
use bytes::Bytes;
use http::Request;
use http_body::Body as _;
use tonic::body::Body;
use tracing::Instrument;

use super::Answer;
use super::stray::called;
use crate::aws::Shared;
use crate::aws::http::request::{SignedRequest, UNWANTED_BYTES_MAX, drain, receive_signed};
use crate::aws::http::{HttpCall, Reply};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::table::Operation;
use crate::aws::wire::{self, Form};
use crate::memory::Unread;
use crate::metrics::requests::{code, method};

/// The largest request: 10 MiB of records in base64, and 2 MiB for the encoding of up to 500 records.
const BODY_BYTES_MAX: usize = PUT_BYTES_MAX_LARGE as usize / 3 * 4 + (2 << 20);

/// How long a call waits on a node that has just started and whose catalog is not open yet. Opening takes one to three
/// seconds, and an SDK makes its three attempts in less.
const OPENING_WAIT: Duration = Duration::from_secs(5);

/// Serves a call, or responds to another request as Kinesis would.
pub(in crate::aws) async fn serve(api: &Shared, call: HttpCall) -> Reply {
    let (content_type, target) = (call.header("content-type"), call.header("x-amz-target"));
    let called = called(call.request.method(), content_type, target, call.request.body().is_end_stream());
    let HttpCall { request, until, unread } = call;
    let (form, operation) = match called {
        Ok(called) => called,
        Err(stray) => return stray.reply(&drain(request.into_body(), UNWANTED_BYTES_MAX, until).await),
    };
    let method = method(operation.name);
    let started = Instant::now();
    let served =
        serve_operation(api, form, operation, request, until, unread).instrument(tracing::debug_span!("call", method));
    let reply = match time::timeout_at(until, served).await {
        Ok(Ok(Answer::Output(output))) => Reply::Done(form, wire::write(form, &output)),
        Ok(Ok(Answer::Nothing)) => Reply::Done(form, Bytes::new()),
        Ok(Ok(Answer::Events(frames))) => Reply::Events(frames),
        Ok(Err(fault)) => Reply::Refused(form, fault),
        Err(_) => {
            let text = format!("No result within {} ms.", api.deadline.as_millis());
            Reply::Refused(form, Fault::new(FaultKind::InternalFailure, text))
        }
    };
    api.metrics.requests.done(method, outcome(&reply), started.elapsed());
    reply
}

async fn serve_operation(
    api: &Shared,
    form: Form,
    operation: &Operation,
    request: Request<Body>,
    until: Instant,
    unread: Unread,
) -> Result<Answer, Fault> {
    let limits = ("kinesis", BODY_BYTES_MAX);
    let SignedRequest { body, identified, _received, _permit } =
        receive_signed(api, request, limits, until, |body| form.may_begin(body)).await?;
    let _ = time::timeout_at(until.min(Instant::now() + OPENING_WAIT), api.service.opened()).await;
    let input = wire::read(form, operation, &body)?;
    api.serve(operation, input, form, identified, until, unread).await
}

/// The outcome as a gRPC code, so that one dashboard serves both APIs.
fn outcome(reply: &Reply) -> &'static str {
    use tonic::Code;
    let it = match reply {
        Reply::Done(..) | Reply::Events(_) | Reply::Preflight => Code::Ok,
        Reply::Foreign(..) | Reply::Checksummed(..) => Code::Unimplemented,
        Reply::Refused(_, fault) => match fault.kind {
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
