//! A handler's arguments and results: the user's client, the query, JSON.
//!
//! axum has such extractors behind features. Its rejections are plain text, and the pages need an [`ApiError`].

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use braid_client::Client;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Shared;
use crate::error::ApiError;

/// The arguments of a call that needs only a name.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Named {
    pub name: String,
}

/// Room for a test record of the default maximum size, with JSON's escapes.
const BODY_BYTES_MAX: usize = 2 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(15);

/// The client that has the rights of the request's user.
pub struct User(pub Client);

pub struct Query<T>(pub T);

pub struct Json<T>(pub T);

impl FromRequestParts<Arc<Shared>> for User {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<Shared>) -> Result<User, ApiError> {
        app.sessions.client(&parts.headers).await.map(User)
    }
}

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Query<T>, ApiError> {
        let query = serde_urlencoded::from_str(parts.uri.query().unwrap_or_default());
        query.map(Query).map_err(|error| ApiError::invalid(format!("the query is malformed: {error}")))
    }
}

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Json<T>, ApiError> {
        // A form can't send this type, and another origin's script needs a preflight for it.
        if request.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != "application/json") {
            return Err(ApiError::invalid("the content type must be application/json"));
        }
        let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(request.into_body(), BODY_BYTES_MAX)).await else {
            let (mib, seconds) = (BODY_BYTES_MAX >> 20, BODY_TIMEOUT.as_secs());
            return Err(ApiError::invalid(format!(
                "a request must have at most {mib} MiB, and arrive within {seconds} s"
            )));
        };
        let value = serde_json::from_slice(&body);
        value.map(Json).map_err(|error| ApiError::invalid(format!("the request is malformed: {error}")))
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.0).expect("all keys are strings");
        ([(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}
