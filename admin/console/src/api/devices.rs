//! Things, their shadows, rules and gateways; revoking a thing.

use braid_devices::registry::{GatewayReport, Registry, RegistryError, Thing, ThingChange};
use braid_devices::rule::RuleSpec;
use braid_devices::shadow::Shadow;
use braid_devices::table::{Stored, TableError, Unreadable};
use serde::Deserialize;
use serde_json::{Value, json};

use super::extract::{Query, User};
use super::{Json, Reply, done};
use crate::error::{ApiError, Cause};

/// A page has the first of the things whose names begin with the user's text.
const THINGS_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Search {
    #[serde(default)]
    prefix: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Named {
    name: String,
}

pub async fn list(User(client): User, Query(Search { prefix }): Query<Search>) -> Reply {
    let registry = Registry::new(client)?;
    let things = async {
        match registry.table.list_first::<Thing>(&prefix, THINGS_MAX + 1).await {
            Err(TableError::NoTable) => Ok(Vec::new()),
            listed => Ok(listed?.readable),
        }
    };
    let (things, rules, gateways) =
        tokio::try_join!(things, registry.list_each::<RuleSpec>(), registry.list::<GatewayReport>())?;
    let rule = |rule: &Stored<RuleSpec>| {
        let actions = Vec::from_iter(rule.document.actions.iter().map(ToString::to_string));
        json!({ "name": rule.name, "sql": rule.document.sql, "actions": actions })
    };
    let unreadable = |rule: &Unreadable| json!({ "name": rule.name, "sql": rule.field("sql").unwrap_or_default(), "actions": [rule.to_string()] });
    Ok(Json(json!({
        "things": Value::from_iter(things.iter().take(THINGS_MAX).map(|thing| thing.document.to_json(&thing.name))),
        "has_more": things.len() > THINGS_MAX,
        "rules": Value::from_iter(rules.readable.iter().map(rule).chain(rules.unreadable.iter().map(unreadable))),
        "gateways": Vec::from_iter(gateways.iter().map(|gateway| &gateway.document)),
    })))
}

pub async fn describe(User(client): User, Query(Named { name }): Query<Named>) -> Reply {
    let registry = Registry::new(client)?;
    let mut thing = registry.get::<Thing>(&name).await?.document.to_json(&name);
    // As text: a browser would round its large numbers.
    thing["shadow"] =
        json!(registry.shadow(&name).await?.as_ref().map(Shadow::with_delta).map(|it| it["state"].to_string()));
    Ok(Json(thing))
}

pub async fn revoke(User(client): User, Json(Named { name }): Json<Named>) -> Reply {
    let revocation = ThingChange { certificate: Some(None), ..ThingChange::default() };
    Registry::new(client)?.update_thing(&name, &revocation).await?;
    done()
}

impl From<TableError> for ApiError {
    fn from(error: TableError) -> ApiError {
        let cause = match error {
            TableError::NoTable => Cause::NotFound,
            TableError::Denied(_) => Cause::Denied,
            TableError::Conflict | TableError::Refused(_) => Cause::Refused,
            TableError::Unavailable(_) => Cause::UnknownOutcome,
        };
        ApiError::new(cause, error)
    }
}

impl From<RegistryError> for ApiError {
    fn from(error: RegistryError) -> ApiError {
        let cause = match error {
            RegistryError::Table(error) => return error.into(),
            RegistryError::Cluster(error) => return error.into(),
            RegistryError::Invalid(_) => Cause::Invalid,
            RegistryError::NotFound(..) => Cause::NotFound,
            RegistryError::Refused(_) => Cause::Refused,
            RegistryError::Certificate(_) => Cause::Internal,
        };
        ApiError::new(cause, error)
    }
}
