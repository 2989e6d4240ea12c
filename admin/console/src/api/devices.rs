//! Things, their shadows, rules, jobs and gateways; revoking a thing.

use braid_devices::credentials::CredentialChange;
use braid_devices::jobs::{Job, JobSummary};
use braid_devices::registry::{
    ClientIdConflict, GatewayReport, Registry, RegistryError, Thing, ThingChange, ThingSummary,
};
use braid_devices::rule::RuleSpec;
use braid_devices::shadow::Shadow;
use braid_devices::table::{Stored, TableError, Unreadable};
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Named, Query, User};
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
pub struct Edit {
    name: String,
    /// An empty value removes one.
    attributes: Vec<(String, String)>,
    /// Empty: its own topics. `None` leaves it.
    policy: Option<String>,
}

#[derive(Serialize, TS)]
pub struct Devices {
    things: Vec<ThingSummary>,
    has_more: bool,
    rules: Vec<Rule>,
    gateways: Vec<Gateway>,
    jobs: Vec<JobSummary>,
}

#[derive(Serialize, TS)]
struct Rule {
    name: String,
    sql: String,
    actions: Vec<String>,
}

#[derive(Serialize, TS)]
struct Gateway {
    host: String,
    mqtt_port: u16,
    connections: usize,
    fights: Vec<ClientIdConflict>,
    expires_s: u64,
}

#[derive(Serialize, TS)]
pub struct ThingDetails {
    #[serde(flatten)]
    thing: ThingSummary,
    /// Its state, as JSON text: a browser would round its large numbers.
    shadow: Option<String>,
}

pub async fn list(User(client): User, Query(Search { prefix }): Query<Search>) -> Reply<Devices> {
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
        Rule { name: rule.name.clone(), sql: rule.document.sql.clone(), actions }
    };
    let unreadable = |rule: &Unreadable| Rule {
        name: rule.name.clone(),
        sql: rule.field("sql").unwrap_or_default(),
        actions: vec![rule.to_string()],
    };
    let gateway = |gateway: Stored<GatewayReport>| {
        let GatewayReport { host, mqtt_port, connections, fights, expires_s, .. } = gateway.document;
        Gateway { host, mqtt_port, connections, fights, expires_s }
    };
    Ok(Json(Devices {
        things: things.iter().take(THINGS_MAX).map(|thing| thing.document.summary(&thing.name)).collect(),
        has_more: things.len() > THINGS_MAX,
        rules: rules.readable.iter().map(rule).chain(rules.unreadable.iter().map(unreadable)).collect(),
        gateways: gateways.into_iter().map(gateway).collect(),
        jobs: registry.list::<Job>().await?.iter().map(|job| job.document.summary(&job.name)).collect(),
    }))
}

pub async fn describe(User(client): User, Query(Named { name }): Query<Named>) -> Reply<ThingDetails> {
    let registry = Registry::new(client)?;
    let thing = registry.get::<Thing>(&name).await?.document.summary(&name);
    let shadow = registry.shadow(&name).await?.as_ref().map(Shadow::with_delta);
    Ok(Json(ThingDetails { thing, shadow: shadow.map(|shadow| shadow["state"].to_string()) }))
}

/// Returns the names and texts of the device's files. Nothing else keeps its key.
pub async fn create(User(client): User, Json(edit): Json<Edit>) -> Reply<[(String, String); 3]> {
    let (registry, name) = (Registry::new(client)?, &edit.name);
    braid_devices::topic::check_name(name).map_err(ApiError::invalid)?;
    let authority = registry.prepare().await?;
    let issued = authority.certify_thing(name)?;
    let credentials = vec![CredentialChange::AddIssued(issued.fingerprint)];
    registry.create_thing(name, &ThingChange { credentials, ..edit.change() }).await?;
    Ok(Json([
        (format!("{name}.pem"), issued.certificate),
        (format!("{name}.key"), issued.key),
        ("devices-ca.pem".into(), authority.certificate),
    ]))
}

pub async fn update(User(client): User, Json(edit): Json<Edit>) -> Reply {
    Registry::new(client)?.update_thing(&edit.name, &edit.change()).await?;
    done()
}

pub async fn revoke(User(client): User, Json(Named { name }): Json<Named>) -> Reply {
    let revocation = ThingChange { credentials: vec![CredentialChange::Revoke], ..ThingChange::default() };
    Registry::new(client)?.update_thing(&name, &revocation).await?;
    done()
}

impl Edit {
    fn change(&self) -> ThingChange {
        let policy = self.policy.clone().map(|name| Some(name).filter(|name| !name.is_empty()));
        ThingChange { attributes: self.attributes.clone(), policy, ..ThingChange::default() }
    }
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
