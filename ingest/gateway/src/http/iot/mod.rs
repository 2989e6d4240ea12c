//! AWS's `iot` API, which manages the registry (docs/use/iot-api.md).
//!
//! Invariant: only the gateway's configuration grants it, never a policy. A call with a parameter that [`OPERATIONS`] does not
//! list is refused before it changes anything.

mod call;
mod certificates;
mod policies;
mod rules;
mod things;

use braid_devices::registry::RegistryError;
use braid_devices::table::TableError;
use futures_util::future::BoxFuture;
use hyper::http::request::Parts;
use serde_json::{Value, json};
use tracing::info;

use self::call::Call;
use super::{HttpError, Response, invalid, respond};
use crate::gateway::Gateway;
use crate::principal::Principal;
use crate::refusal::Refusal;

type Reply = Result<Value, HttpError>;

pub struct Operation {
    /// The method and the path, in which `*` is a name.
    route: &'static str,
    /// Of the query and the body.
    parameters: &'static str,
    run: for<'a> fn(&'a Call<'a>) -> BoxFuture<'a, Reply>,
}

macro_rules! operations {
    ($($route:literal, $run:path, $parameters:expr;)*) => {
        &[$(Operation { route: $route, parameters: $parameters, run: |call| Box::pin($run(call)) }),*]
    };
}

const OPERATIONS: &[Operation] = operations! {
    "POST /things/*", things::create, "attributePayload";
    "GET /things/*", things::describe, "";
    "PATCH /things/*", things::update, "attributePayload";
    "DELETE /things/*", things::delete, "";
    "GET /things", things::list, "maxResults nextToken attributeName attributeValue";
    "PUT /things/*/principals", things::attach, "thingPrincipalType";
    "DELETE /things/*/principals", things::detach, "";
    "GET /things/*/principals", things::principals, "maxResults nextToken";
    "GET /things/*/principals-v2", things::principals_v2, "maxResults nextToken";
    "GET /principals/things", things::of_principal, "maxResults nextToken";
    "POST /keys-and-certificate", certificates::create, "setAsActive";
    "POST /certificates", certificates::sign, "setAsActive certificateSigningRequest";
    "POST /certificate/register-no-ca", certificates::register, "certificatePem status";
    "GET /certificates/*", certificates::describe, "";
    "PUT /certificates/*", certificates::update, "newStatus";
    "DELETE /certificates/*", certificates::delete, "forceDelete";
    "GET /certificates", certificates::list, "pageSize marker";
    "POST /policies/*", policies::create, "policyDocument";
    "GET /policies/*", policies::describe, "";
    "DELETE /policies/*", policies::delete, "";
    "GET /policies", policies::list, "pageSize marker";
    "POST /policies/*/version", policies::replace, "policyDocument setAsDefault";
    "GET /policies/*/version", policies::versions, "";
    "PUT /target-policies/*", policies::attach, "target";
    "POST /target-policies/*", policies::detach, "target";
    "POST /attached-policies/*", policies::attached, "pageSize marker";
    "POST /rules/*", rules::create, rules::PAYLOAD;
    "PATCH /rules/*", rules::replace, rules::PAYLOAD;
    "GET /rules/*", rules::describe, "";
    "DELETE /rules/*", rules::delete, "";
    "GET /rules", rules::list, "maxResults nextToken ruleDisabled";
    "POST /rules/*/enable", rules::enable, "";
    "POST /rules/*/disable", rules::disable, "";
    "GET /tags", tags, "resourceArn";
    "GET /endpoint", endpoint, "endpointType";
};

/// The operation that a request asks for, and the name in its path, which is still percent-encoded.
pub fn find(head: &Parts) -> Option<(&'static Operation, &str)> {
    OPERATIONS.iter().find_map(|operation| {
        let pattern = operation.route.strip_prefix(head.method.as_str())?.strip_prefix(' ')?;
        let name = match pattern.split_once('*') {
            Some((before, after)) => head.uri.path().strip_prefix(before)?.strip_suffix(after)?,
            None => (pattern == head.uri.path()).then_some("")?,
        };
        (!name.contains('/')).then_some((operation, name))
    })
}

impl Operation {
    /// The caller may manage the registry.
    pub(super) async fn call(
        &self,
        gateway: &Gateway,
        caller: &Principal,
        name: &str,
        head: &Parts,
        body: &[u8],
    ) -> Result<Response, HttpError> {
        let reply = (self.run)(&Call::new(gateway, name, head, body, self.parameters)?).await?;
        // The nodes' audit log knows only the gateway.
        if head.method != "GET" {
            info!("{} at {} has called {} {}", caller.name(), caller.address, head.method, head.uri.path());
        }
        Ok(respond(200, &reply))
    }
}

/// Nothing has tags, but OpenTofu asks.
async fn tags(_: &Call<'_>) -> Reply {
    Ok(json!({ "tags": [] }))
}

async fn endpoint(call: &Call<'_>) -> Reply {
    match call.optional::<String>("endpointType")?.as_deref() {
        None | Some("iot:Data" | "iot:Data-ATS" | "iot:Jobs") => {
            Ok(json!({ "endpointAddress": call.gateway.config.hosts[0] }))
        }
        Some(_) => Err(invalid("endpointType must be iot:Data-ATS, iot:Data or iot:Jobs")),
    }
}

fn exists_already(kind: &str, name: &str) -> HttpError {
    HttpError::new(409, format!("the {kind} {name} exists already")).named("ResourceAlreadyExistsException")
}

fn delete_conflict(why: impl Into<String>) -> HttpError {
    HttpError::new(409, why).named("DeleteConflictException")
}

impl From<TableError> for HttpError {
    fn from(error: TableError) -> HttpError {
        match error {
            TableError::Denied(why) => HttpError::new(403, format!("the cluster refuses the gateway: {why}")),
            TableError::Refused(why) => invalid(why),
            error => Refusal::from(error).into(),
        }
    }
}

impl From<RegistryError> for HttpError {
    fn from(error: RegistryError) -> HttpError {
        match error {
            RegistryError::NotFound(..) => HttpError::new(404, error.to_string()),
            RegistryError::Invalid(why) | RegistryError::Refused(why) => invalid(why),
            RegistryError::Certificate(_) => HttpError::new(500, error.to_string()),
            RegistryError::Table(error) => error.into(),
            RegistryError::Cluster(error) => match Refusal::from(error) {
                Refusal::Failed(why) => invalid(why),
                refusal => refusal.into(),
            },
        }
    }
}
