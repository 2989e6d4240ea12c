//! Signing in and out.

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use braid_client::AccessKey;
use braid_stream::limits::KEY_ID_CHARS_MAX;
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::User;
use super::{App, Json, Reply, done};
use crate::error::ApiError;

/// The longest id, and more than enough for a secret.
const KEY_BYTES_MAX: usize = 2 * KEY_ID_CHARS_MAX;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    /// `ID:SECRET`.
    key: String,
}

#[derive(Serialize, TS)]
pub struct Session {
    key_id: Option<String>,
    command_flags: Vec<String>,
}

pub async fn describe(State(app): App, User(client): User) -> Reply<Session> {
    let key_id = client.options().key.as_ref().map(AccessKey::id).map(String::from);
    Ok(Json(Session { key_id, command_flags: app.command_flags.clone() }))
}

pub async fn sign_in(
    State(app): App,
    headers: HeaderMap,
    Json(SignIn { key }): Json<SignIn>,
) -> Result<impl IntoResponse, ApiError> {
    if key.len() > KEY_BYTES_MAX {
        return Err(ApiError::invalid(format!("an access key has at most {KEY_BYTES_MAX} bytes")));
    }
    let cookie = app.sessions.sign_in(key.parse()?, &headers).await?;
    Ok(([(header::SET_COOKIE, cookie)], done()))
}

pub async fn sign_out(State(app): App, headers: HeaderMap) -> impl IntoResponse {
    ([(header::SET_COOKIE, app.sessions.sign_out(&headers))], done())
}
