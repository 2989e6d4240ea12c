//! From an HTTP request to an operation on lease tables, and back.

use braid_env::time::{self, Instant};
use http::StatusCode;
use tracing::Instrument;

use super::{BODY_BYTES_MAX, JSON, SERVICE, SIGNED_FOR, TableFault};
use crate::aws::Shared;
use crate::aws::http::request::{SignedRequest, receive_signed};
use crate::aws::http::{HttpCall, Reply};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::metrics::requests::{code, method};

/// Whether a request is for DynamoDB.
pub(in crate::aws) fn accepts(call: &HttpCall) -> bool {
    call.is_post() && operation(call).is_some()
}

fn operation(call: &HttpCall) -> Option<&str> {
    call.header("x-amz-target").strip_prefix(SERVICE)?.strip_prefix('.')
}

/// Answers a call about tables.
pub(in crate::aws) async fn serve(api: &Shared, call: HttpCall) -> Reply {
    let operation = &operation(&call).unwrap_or_default().to_string();
    let HttpCall { request, until, .. } = call;
    let method = method(operation);
    let started = Instant::now();
    let served = async {
        let SignedRequest { body, identified, _received, _permit } =
            receive_signed(api, request, (SIGNED_FOR, BODY_BYTES_MAX), until, |_| true).await?;
        api.serve_tables(operation, identified, &body, until).await
    };
    let served = time::timeout_at(until, served.instrument(tracing::debug_span!("call", method))).await;
    let (status, outcome, body) = match served {
        Ok(Ok(answer)) => (200, tonic::Code::Ok, answer.to_string()),
        Ok(Err(fault)) if fault.status < 500 => (fault.status, tonic::Code::InvalidArgument, fault.body()),
        Ok(Err(fault)) => (fault.status, tonic::Code::Unavailable, fault.body()),
        Err(_) => {
            let text = format!("No result within {} ms.", api.deadline.as_millis());
            let fault = TableFault::from(Fault::new(FaultKind::InternalFailure, text));
            (fault.status, tonic::Code::DeadlineExceeded, fault.body())
        }
    };
    api.metrics.requests.done(method, code(outcome as i32), started.elapsed());
    let status = StatusCode::from_u16(status).expect("every fault has a status");
    Reply::Checksummed(status, JSON, body)
}
