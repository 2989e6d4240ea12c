//! Refuses the calls of Lambda's API, in a form that its clients show, and says what Braid has instead.

use http::StatusCode;
use serde_json::json;

use super::http::request::{UNWANTED_BYTES_MAX, drain};
use super::http::{HttpCall, Reply};

/// Lambda's paths begin with the date of their operation. That of functions and event source mappings also identifies
/// an unsigned call.
pub(super) fn accepts(call: &HttpCall) -> bool {
    let is_signed_for_lambda = call.header("authorization").contains("/lambda/aws4_request");
    call.request.uri().path().starts_with("/2015-03-31/")
        || (is_signed_for_lambda && call.header("x-amz-target").is_empty())
}

pub(super) async fn serve(call: HttpCall) -> Reply {
    drain(call.request.into_body(), UNWANTED_BYTES_MAX, call.until).await;
    let message = "Braid does not serve Lambda's API. Instead of an event source mapping, use `braid trigger create`. \
                   Functions are listed in the workers' configuration.";
    let body = json!({"__type": "UnsupportedOperationException", "Type": "User", "message": message});
    Reply::Foreign(StatusCode::BAD_REQUEST, Some("application/json"), body.to_string())
}
