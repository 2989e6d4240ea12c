//! Why a request failed, and the one place that maps it to HTTP.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use braid_admin::options::OptionsError;
use braid_client::{Error, ErrorKind, Reason};
use serde::Serialize;
use ts_rs::TS;

use crate::api::Json;

/// A failed request. It is the body of the response.
#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "Problem")]
pub struct ApiError {
    cause: Cause,
    message: String,
}

/// What a page needs to know about a failure. Only `UnknownOutcome` leaves open whether a change was made.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The request is malformed, or exceeds a limit.
    Invalid,
    /// The cluster needs a valid access key.
    Unauthenticated,
    /// A policy or the console's guard forbids it.
    Denied,
    /// There is no such stream, shard, record or route.
    NotFound,
    /// The cluster's state does not allow it.
    Refused,
    /// No node served it in time.
    Unavailable,
    /// It may or may not have been done.
    UnknownOutcome,
    /// Corrupt data, or a bug.
    Internal,
}

impl ApiError {
    /// The page shows `message` as text.
    pub fn new(cause: Cause, message: impl ToString) -> ApiError {
        ApiError { cause, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl ToString) -> ApiError {
        ApiError::new(Cause::Invalid, message)
    }

    pub(crate) fn cause(&self) -> Cause {
        self.cause
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        let cause = match (error.reason(), error.kind()) {
            _ if !error.certainly_not_done() => Cause::UnknownOutcome,
            (Some(Reason::Unauthenticated), _) => Cause::Unauthenticated,
            (Some(Reason::PermissionDenied), _) => Cause::Denied,
            (_, ErrorKind::InvalidArgument) => Cause::Invalid,
            (_, ErrorKind::NotFound) => Cause::NotFound,
            (_, ErrorKind::Unavailable | ErrorKind::Unreachable | ErrorKind::TimedOut) => Cause::Unavailable,
            (_, ErrorKind::Closed | ErrorKind::Internal) => Cause::Internal,
            _ => Cause::Refused,
        };
        ApiError::new(cause, error)
    }
}

impl From<braid_admin::Error> for ApiError {
    fn from(error: braid_admin::Error) -> ApiError {
        use braid_admin::Error as Admin;
        let cause = match error {
            Admin::Cluster(error) => return error.into(),
            Admin::Invalid(_) => Cause::Invalid,
            Admin::NotFound(_) => Cause::NotFound,
            Admin::Refused { .. } => Cause::Refused,
            Admin::Unreachable(_) => Cause::Unavailable,
            Admin::Unfinished(_) => Cause::UnknownOutcome,
            _ => Cause::Internal,
        };
        ApiError::new(cause, error)
    }
}

impl From<OptionsError> for ApiError {
    fn from(error: OptionsError) -> ApiError {
        match error {
            // A form's field has the name of its flag, without the dashes.
            OptionsError::Invalid { message, .. } => ApiError::invalid(message.trim_start_matches("--")),
            OptionsError::Failed(error) => error.into(),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self.cause {
            Cause::Invalid => StatusCode::BAD_REQUEST,
            Cause::Unauthenticated => StatusCode::UNAUTHORIZED,
            Cause::Denied => StatusCode::FORBIDDEN,
            Cause::NotFound => StatusCode::NOT_FOUND,
            Cause::Refused => StatusCode::CONFLICT,
            Cause::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Cause::UnknownOutcome => StatusCode::GATEWAY_TIMEOUT,
            Cause::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, Json(self)).into_response()
    }
}
