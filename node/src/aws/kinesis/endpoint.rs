//! From an HTTP request to a Kinesis operation, and back. A response has the form of its request: JSON or CBOR.

use braid_env::time::Instant;
use braid_stream::limits::PUT_BYTES_MAX_LARGE;
use bytes::Bytes;
use futures_util::FutureExt;
use http::Request;
use http_body::Body as _;
use tonic::body::Body;

use super::Answer;
use super::stray::called;
use crate::aws::Shared;
use crate::aws::http::request::{SignedRequest, UNWANTED_BYTES_MAX, drain, receive_signed};
use crate::aws::http::{HttpCall, Reply, measured};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::table::Operation;
use crate::aws::wire::{self, Form};
use crate::memory::Unread;

/// The largest request: 10 MiB of records in base64, and 2 MiB for the encoding of up to 500 records.
const BODY_BYTES_MAX: usize = PUT_BYTES_MAX_LARGE as usize / 3 * 4 + (2 << 20);

/// Serves a call, or responds to another request as Kinesis would.
pub(in crate::aws) async fn serve(api: &Shared, call: HttpCall) -> Reply {
    let (content_type, target) = (call.header("content-type"), call.header("x-amz-target"));
    let called = called(call.request.method(), content_type, target, call.request.body().is_end_stream());
    let HttpCall { request, until, unread } = call;
    let (form, operation) = match called {
        Ok(called) => called,
        Err(stray) => return stray.reply(&drain(request.into_body(), UNWANTED_BYTES_MAX, until).await),
    };
    measured(api, operation.name, form, until, serve_operation(api, form, operation, request, until, unread).boxed())
        .await
}

async fn serve_operation(
    api: &Shared,
    form: Form,
    operation: &Operation,
    request: Request<Body>,
    until: Instant,
    unread: Unread,
) -> Result<Reply, Fault> {
    let limits = ("kinesis", BODY_BYTES_MAX);
    let SignedRequest { body, identified, _received, _permit } =
        receive_signed(api, request, limits, until, |body| form.may_begin(body)).await?;
    api.wait_until_open(until).await;
    let input = wire::read(form, operation, &body)?;
    Ok(match api.serve(operation, input, form, identified, until, unread).await? {
        Answer::Output(output) => Reply::Done(form, wire::write(form, &output)),
        Answer::Nothing => Reply::Done(form, Bytes::new()),
        Answer::Events(frames) => Reply::Events(frames),
    })
}
