//! AWS IoT Jobs over MQTT: a device's requests below `$aws/things/THING/jobs/`, the responses, and the notifications.
//!
//! Invariant: a job's document reaches only its thing. These messages pass no rule, and no policy opens them to another client.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use braid_devices::jobs::execution::{Execution, Rejection, Status};
use braid_devices::jobs::{check_job_name, label, split_topic};
use braid_devices::now_s;
use braid_devices::registry::Thing;
use serde_json::{Value, json};

use super::requests::{self, Operation, data, state, summaries, without_nulls};
use super::{Assignment, Recipient};
use crate::bus::dispatch;
use crate::gateway::Gateway;
use crate::message::{Envelope, Message};
use crate::principal::Principal;
use crate::refusal::Refusal;
use crate::router::Receipt;

/// What a message to this topic asks for.
pub fn request(topic: &str) -> Option<Operation<'_>> {
    let (_, rest) = split_topic(topic)?;
    Some(match (rest, rest.split_once('/').filter(|(job, _)| check_job_name(job).is_ok())) {
        ("get", _) => Operation::List,
        ("start-next", _) => Operation::StartNext,
        ("$next/get", _) => Operation::DescribeNext,
        (_, Some((job, "get"))) => Operation::Describe(job),
        (_, Some((job, "update"))) => Operation::Update(job),
        _ => return None,
    })
}

/// Runs the request of a caller who may publish it, and returns the response.
pub async fn respond(
    gateway: &Gateway,
    caller: &Principal,
    operation: Operation<'_>,
    request: &Message,
) -> Result<Arc<Message>, Refusal> {
    let (token, body) = requests::parse(&request.payload);
    let result = match body {
        Ok(body) => requests::run(gateway, caller, operation, &body).await?,
        Err(rejection) => Err(rejection),
    };
    let topic = format!("{}/{}", request.topic, if result.is_ok() { "accepted" } else { "rejected" });
    let mut response = result.unwrap_or_else(|Rejection { code, message, current }| {
        json!({ "code": code, "message": message, "executionState": current.as_deref().map(state) })
    });
    response["clientToken"] = json!(token);
    Ok(message(topic, response))
}

/// Tells a thing that this execution has changed its pending ones. The routes must be newer than the change.
pub(super) async fn notify(gateway: &Gateway, changed: &Execution) -> Result<(), Refusal> {
    let name = &changed.thing;
    let topics = ["notify", "notify-next"].map(|last| format!("$aws/things/{name}/jobs/{last}"));
    let has_subscriber = |topic: &String| {
        let routes = gateway.hub.routes();
        routes.subscribers(topic).next().is_some() || !routes.groups(topic).is_empty()
    };
    if !topics.iter().any(has_subscriber) {
        return Ok(());
    }
    let Some(thing) = gateway.table().get_many::<Thing>(std::slice::from_ref(name)).await?.readable.pop() else {
        return Ok(());
    };
    let pending = super::pending(gateway, name, &thing.document).await?;
    let [list_topic, next_topic] = topics;
    if changed.status != Status::InProgress {
        let lists = [Status::InProgress, Status::Queued].map(|status| (label(status), summaries(&pending, status)));
        let jobs = BTreeMap::from_iter(lists.into_iter().filter(|(_, list)| !list.is_empty()));
        send(gateway, message(list_topic, json!({ "jobs": jobs }))).await?;
    }
    if changes_next(changed, &pending) {
        let recipient = any_connection(gateway, name, thing.document).await?;
        let next = pending.first().map(|next| data(gateway, &recipient, next, true));
        send(gateway, message(next_topic, json!({ "execution": next }))).await?;
    }
    Ok(())
}

/// A notification may reach any of the thing's connections, so its URL ends with the first of their credentials.
async fn any_connection(gateway: &Gateway, name: &str, thing: Thing) -> Result<Recipient, Refusal> {
    let valid = super::valid_principals(gateway, name, &thing, Ipv4Addr::UNSPECIFIED.into()).await?;
    let credentials = Vec::from_iter(valid.iter().map(|principal| principal.credential.tag())).join(".");
    Ok(Recipient { name: name.to_owned(), thing: thing.into(), credentials })
}

/// A notification comes late. It must not offer an execution that the device has started meanwhile.
fn changes_next(changed: &Execution, pending: &[Assignment]) -> bool {
    let Some(next) = pending.first().map(|next| &next.execution) else { return !changed.status.is_pending() };
    let is_next = next.job == changed.job && next.version == changed.version;
    match (changed.status, next.status) {
        // A retry goes to the end of the queue.
        (Status::Queued, _) if changed.number > 1 => next.status == Status::Queued,
        (Status::Queued, _) => is_next,
        // The device has started it out of turn.
        (Status::InProgress, _) => is_next && pending.iter().any(|other| other.execution.queued_ms < next.queued_ms),
        (_, Status::Queued) => changed.started_ms.is_some() || changed.queued_ms <= next.queued_ms,
        // Both were in progress. The next execution changes only if the one that has ended came first.
        _ => {
            let was_ahead = changed.started_ms.is_some() && changed.queued_ms <= next.queued_ms;
            was_ahead && next.started_ms < Some(changed.updated_ms)
        }
    }
}

fn message(topic: String, mut payload: Value) -> Arc<Message> {
    payload["timestamp"] = now_s().into();
    Message::new(topic, without_nulls(payload).to_string()).into()
}

/// To its subscribers, and to no rule.
pub fn send(gateway: &Gateway, message: Arc<Message>) -> Receipt {
    let (job, receipt) = dispatch::Job::new(Envelope::new(message));
    gateway.dispatcher.submit(job);
    receipt
}
