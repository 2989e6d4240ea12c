//! Lambda's API, as far as it is about event source mappings: each is a trigger with a function.
//!
//! Invariant: a call needs the same action as the corresponding gRPC call, and applies a member or refuses it by name.
//!
//! Deliberately absent: functions. The workers' configuration lists them.

mod mapping;
mod operations;

use futures_util::FutureExt;
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::json;

use self::operations::LambdaCall;
use super::Shared;
use super::http::request::{SignedRequest, UNWANTED_BYTES_MAX, drain, receive_signed};
use super::http::{HttpCall, Reply, measured};
use super::wire::Form;
use super::wire::fault::{Fault, FaultKind};
use super::wire::members::{self, without_nulls};
use crate::access::Operation;
use crate::call::{Call, Certainty, Error, Origin, Reason};

const MAPPINGS: &str = "/2015-03-31/event-source-mappings";
const TAGS: &str = "/2017-03-31/tags";
const JSON: Option<&str> = Some("application/json");
/// Room for all filters and tags, with escapes.
const BODY_BYTES_MAX: usize = 256 << 10;

/// Lambda's paths begin with the date of their operation. That of functions and event source mappings also identifies
/// an unsigned call.
pub(super) fn accepts(call: &HttpCall) -> bool {
    let is_signed_for_lambda = call.header("authorization").contains("/lambda/aws4_request");
    call.request.uri().path().starts_with("/2015-03-31/")
        || (is_signed_for_lambda && call.header("x-amz-target").is_empty())
}

pub(super) async fn serve(api: &Shared, HttpCall { request, until, unread }: HttpCall) -> Reply {
    let uri = request.uri().clone();
    let Some((operation, subject, status)) = route(request.method().as_str(), uri.path()) else {
        drain(request.into_body(), UNWANTED_BYTES_MAX, until).await;
        let message = "Of Lambda's API, Braid serves only event source mappings. Functions are listed in the workers' configuration.";
        return refusal(400, "UnsupportedOperationException", message);
    };
    let served = async {
        let SignedRequest { body, identified, _received, _permit } =
            receive_signed(api, request, ("lambda", BODY_BYTES_MAX), until, |_| true).await?;
        api.wait_until_open(until).await;
        let pairs = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        let call = LambdaCall {
            api,
            caller: identified.caller,
            call: Call { principal: identified.principal, origin: Origin::Client, deadline: until, unread },
            subject: decode(subject),
            query: pairs.map(|(name, value)| (name, decode(&value.replace('+', " ")))).collect(),
            input: if body.is_empty() { json!({}) } else { members::parse(&body)? },
        };
        Ok(Reply::Done(Form::Json, without_nulls(call.serve(operation).await?).to_string().into()))
    };
    match measured(api, operation.name(), Form::Json, until, served.boxed()).await {
        Reply::Done(..) if status == StatusCode::NO_CONTENT => Reply::Foreign(status, None, String::new()),
        Reply::Done(_, body) => Reply::Foreign(status, JSON, String::from_utf8_lossy(&body).into()),
        Reply::Refused(_, Fault { kind, message, .. }) => {
            let (status, name) = exception(kind);
            refusal(status, name, &message.unwrap_or_default())
        }
        other => other,
    }
}

/// The operation, the UUID or ARN in its path, and its status on success.
fn route<'a>(method: &str, path: &'a str) -> Option<(&'static Operation, &'a str, StatusCode)> {
    let (base, subject) =
        [MAPPINGS, TAGS].into_iter().find_map(|base| Some((base, path.strip_prefix(base)?.trim_matches('/'))))?;
    let (action, status) = match (method, base, subject) {
        ("POST", MAPPINGS, "") => ("braid:CreateTrigger", StatusCode::ACCEPTED),
        ("GET", MAPPINGS, "") => ("braid:ListTriggers", StatusCode::OK),
        ("GET", MAPPINGS, _) => ("braid:DescribeTrigger", StatusCode::OK),
        ("PUT", MAPPINGS, _) => ("braid:UpdateTrigger", StatusCode::ACCEPTED),
        ("DELETE", MAPPINGS, _) => ("braid:DeleteTrigger", StatusCode::ACCEPTED),
        ("GET", TAGS, _) => ("braid:ListTagsForTrigger", StatusCode::OK),
        ("POST", TAGS, _) => ("braid:TagTrigger", StatusCode::NO_CONTENT),
        ("DELETE", TAGS, _) => ("braid:UntagTrigger", StatusCode::NO_CONTENT),
        _ => return None,
    };
    Some((Operation::get(action), subject, status))
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into()
}

/// A request that may have been carried out is never reported as refused.
fn fault(error: Error) -> Fault {
    let kind = match error.reason {
        _ if error.certainty == Certainty::Unknown => FaultKind::InternalFailure,
        Reason::ResourceNotFound => FaultKind::ResourceNotFound,
        Reason::Invalid
        | Reason::NotPossible
        | Reason::StreamNotFound
        | Reason::Unsupported
        | Reason::LimitExceeded => FaultKind::InvalidArgument,
        Reason::ResourceExists | Reason::StreamExists | Reason::VersionConflict => FaultKind::ConcurrentModification,
        Reason::StreamInUse | Reason::DeletionProtected | Reason::StreamNotActive(_) => FaultKind::ResourceInUse,
        Reason::Denied | Reason::Unauthenticated => FaultKind::AccessDenied,
        _ => FaultKind::ServiceUnavailable,
    };
    Fault::new(kind, error.message)
}

/// Lambda's status and name for a fault.
fn exception(kind: FaultKind) -> (u16, &'static str) {
    match kind {
        FaultKind::InvalidArgument => (400, "InvalidParameterValueException"),
        FaultKind::AccessDenied => (403, kind.name()),
        FaultKind::ResourceNotFound => (404, kind.name()),
        FaultKind::ConcurrentModification => (409, "ResourceConflictException"),
        FaultKind::InternalFailure => (500, "ServiceException"),
        _ => (kind.status(), kind.name()),
    }
}

fn refusal(status: u16, name: &str, message: &str) -> Reply {
    let body = json!({"__type": name, "Type": if status < 500 { "User" } else { "Service" }, "message": message});
    Reply::Foreign(StatusCode::from_u16(status).expect("a valid status"), JSON, body.to_string())
}
