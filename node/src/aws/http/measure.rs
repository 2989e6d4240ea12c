//! Holds an operation to its deadline, and counts it.

use braid_env::time::{self, Instant};
use futures_util::future::BoxFuture;
use tracing::Instrument;

use super::Reply;
use crate::aws::Shared;
use crate::aws::wire::Form;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::metrics::requests::{code, method};

pub(in crate::aws) async fn measured(
    api: &Shared,
    operation: &str,
    form: Form,
    until: Instant,
    served: BoxFuture<'_, Result<Reply, Fault>>,
) -> Reply {
    let (method, started) = (method(operation), Instant::now());
    let late =
        |_| Err(Fault::new(FaultKind::InternalFailure, format!("No result within {} ms.", api.deadline.as_millis())));
    let result = time::timeout_at(until, served.instrument(tracing::debug_span!("call", method))).await;
    let reply = result.unwrap_or_else(late).unwrap_or_else(|fault| Reply::Refused(form, fault));
    api.metrics.requests.done(method, outcome(&reply), started.elapsed());
    reply
}

/// The outcome as a gRPC code, so that one dashboard serves all APIs.
fn outcome(reply: &Reply) -> &'static str {
    use tonic::Code;
    let outcome = match reply {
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
            FaultKind::ConcurrentModification => Code::Aborted,
            FaultKind::KmsNotFound
            | FaultKind::InvalidKmsResource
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
    code(outcome as i32)
}
