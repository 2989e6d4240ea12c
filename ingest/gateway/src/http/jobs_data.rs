//! The calls of AWS's `iot-jobs-data`: a device's jobs without MQTT.

use braid_devices::jobs::check_job_name;
use braid_devices::jobs::execution::Rejection;
use hyper::Method;
use hyper::http::request::Parts;
use serde_json::{Map, Value, json};

use super::{HttpError, Response, query, respond};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::jobs::requests::{self, Operation};
use crate::principal::Principal;

/// The thing that a request names, its way in, and what it asks for.
pub fn find<'a>(method: &Method, path: &'a str) -> Option<(&'a str, Way, Operation<'a>)> {
    let (thing, rest) = path.strip_prefix("/things/")?.split_once('/')?;
    let job = rest.strip_prefix("jobs/").filter(|job| check_job_name(job).is_ok());
    let (way, operation) = match (method.as_str(), rest, job) {
        ("GET", "jobs", _) => (Way::ListJobs, Operation::List),
        ("PUT", "jobs/$next", _) => (Way::StartJob, Operation::StartNext),
        ("GET", "jobs/$next", _) => (Way::DescribeJob, Operation::DescribeNext),
        ("GET", _, Some(job)) => (Way::DescribeJob, Operation::Describe(job)),
        ("POST", _, Some(job)) => (Way::UpdateJob, Operation::Update(job)),
        _ => return None,
    };
    Some((thing, way, operation))
}

pub async fn call(
    gateway: &Gateway,
    caller: &Principal,
    operation: Operation<'_>,
    head: &Parts,
    body: &[u8],
) -> Result<Response, HttpError> {
    let from_query;
    let body = if head.method == Method::GET {
        let pairs: Vec<(String, String)> = query(head)?;
        let members =
            pairs.into_iter().map(|(name, text)| (name, text.parse::<bool>().map_or(json!(text), Value::from)));
        from_query = json!(Map::from_iter(members)).to_string();
        from_query.as_bytes()
    } else {
        body
    };
    let (_, body) = requests::parse(body);
    let mut response = requests::run(gateway, caller, operation, &body?).await??;
    // Here a document is JSON inside of a string.
    for pointer in ["/jobDocument", "/execution/jobDocument"] {
        if let Some(document) = response.pointer_mut(pointer) {
            *document = document.to_string().into();
        }
    }
    Ok(respond(200, &response))
}

impl From<Rejection> for HttpError {
    fn from(Rejection { code, message, .. }: Rejection) -> HttpError {
        match code {
            "ResourceNotFound" => HttpError::new(404, message),
            "TerminalStateReached" | "VersionMismatch" | "InvalidStateTransition" => {
                HttpError::new(409, message).named("InvalidStateTransitionException")
            }
            _ => HttpError::new(400, message),
        }
    }
}
