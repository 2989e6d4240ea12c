//! Dashboards, which the cluster stores, and the data of their charts.

use axum::extract::State;
use braid_client::Reason;
use braid_pipeline::Dashboard;
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Named, Query, User};
use super::{App, Json, Reply, done};
use crate::error::{ApiError, Cause};
use crate::live::ChartData;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    name: String,
    /// 0 creates it.
    revision: u64,
    /// The text of its file. `None` deletes it.
    file: Option<String>,
}

#[derive(Serialize, TS)]
pub struct StoredDashboard {
    revision: u64,
    dashboard: Dashboard,
}

pub async fn list(User(client): User) -> Reply<Vec<String>> {
    Ok(Json(client.dashboards().list().await?))
}

pub async fn describe(User(client): User, Query(Named { name }): Query<Named>) -> Reply<StoredDashboard> {
    let found = client.dashboards().get(&name).await?;
    let found = found.ok_or_else(|| ApiError::new(Cause::NotFound, format!("there is no dashboard {name}")))?;
    Ok(Json(StoredDashboard {
        revision: found.revision,
        dashboard: Dashboard::parse(&found.body).map_err(ApiError::invalid)?,
    }))
}

pub async fn change(User(client): User, Json(Change { name, revision, file }): Json<Change>) -> Reply {
    let changed = match file.map(|file| Dashboard::parse(file.as_bytes())).transpose().map_err(ApiError::invalid)? {
        Some(dashboard) => client.dashboards().put(&name, revision, dashboard.to_json().into()).await,
        None => client.dashboards().delete(&name, revision).await,
    };
    match changed {
        Err(error) if error.reason() == Some(Reason::VersionConflict) && error.certainly_not_done() => {
            let why = if revision == 0 {
                "exists already"
            } else {
                "has changed meanwhile: close this dialog, and try again"
            };
            Err(ApiError::new(Cause::Refused, format!("dashboard {name} {why}")))
        }
        Err(error) => Err(error.into()),
        Ok(()) => done(),
    }
}

/// The charts need not be stored.
pub async fn data(State(app): App, User(client): User, Json(shown): Json<Dashboard>) -> Reply<Vec<ChartData>> {
    shown.check().map_err(ApiError::invalid)?;
    Ok(Json(app.boards.view(&client, &shown).await))
}
