//! The workers and checkpoints of a KCL application; resetting it.

use braid_tables::CallError;
use braid_tables::kcl::{Application, ApplicationSummary, KclError};
use serde::Deserialize;

use super::consumers::Target;
use super::extract::{Query, User};
use super::{Json, Reply, done};
use crate::error::{ApiError, Cause};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Named {
    stream: String,
    table: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    stream: String,
    table: String,
    to: Target,
    force: bool,
}

pub async fn describe(User(client): User, Query(Named { stream, table }): Query<Named>) -> Reply<ApplicationSummary> {
    Ok(Json(Application::read(&client, &stream, &table).await?.summary()))
}

pub async fn reset(User(client): User, Json(Reset { stream, table, to, force }): Json<Reset>) -> Reply {
    let to = to.position()?;
    Application::read(&client, &stream, &table).await?.reset(to, force).await?;
    done()
}

impl From<KclError> for ApiError {
    fn from(error: KclError) -> ApiError {
        let cause = match error {
            KclError::Stream(error) => return error.into(),
            KclError::NoTable(_) => Cause::NotFound,
            KclError::Position => Cause::Invalid,
            KclError::Table(ref error) if error.is_denied() => Cause::Denied,
            KclError::Foreign { .. } | KclError::Held(_) | KclError::Table(CallError::Refused { .. }) => Cause::Refused,
            KclError::Table(CallError::Unavailable(_)) => Cause::Unavailable,
            KclError::Partial { .. } => Cause::UnknownOutcome,
        };
        ApiError::new(cause, error)
    }
}
