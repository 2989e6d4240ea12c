//! AWS IoT Jobs over MQTT: a device's requests below `$aws/things/THING/jobs/`, the responses, and the notifications.
//!
//! Invariant: a job's document reaches only its thing. These messages pass no rule, and no policy opens them to another client.

use std::collections::BTreeMap;

use braid_devices::jobs::execution::{Execution, Rejection, Status, Update};
use braid_devices::jobs::{TIMEOUT_MINUTES_MAX, check_job_name, label, split_topic};
use braid_devices::now_s;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Assignment;
use crate::bus::dispatch;
use crate::gateway::Gateway;
use crate::message::{Envelope, Message};
use crate::refusal::{Refusal, shortened};
use crate::router::Receipt;

const DETAILS_BYTES_MAX: usize = 4 << 10;
const TOKEN_BYTES_MAX: usize = 256;

#[derive(Copy, Clone)]
pub enum Operation<'a> {
    List,
    StartNext,
    DescribeNext,
    Describe(&'a str),
    Update(&'a str),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body {
    status: Option<Status>,
    status_details: Option<BTreeMap<String, String>>,
    expected_version: Option<u64>,
    execution_number: Option<u64>,
    step_timeout_in_minutes: Option<i64>,
    include_job_document: Option<bool>,
    include_job_execution_state: Option<bool>,
}

/// The thing, and what it asks for.
pub fn request(topic: &str) -> Option<(&str, Operation<'_>)> {
    let (thing, rest) = split_topic(topic)?;
    let operation = match (rest, rest.split_once('/').filter(|(job, _)| check_job_name(job).is_ok())) {
        ("get", _) => Operation::List,
        ("start-next", _) => Operation::StartNext,
        ("$next/get", _) => Operation::DescribeNext,
        (_, Some((job, "get"))) => Operation::Describe(job),
        (_, Some((job, "update"))) => Operation::Update(job),
        _ => return None,
    };
    Some((thing, operation))
}

/// The receipt waits for the response's message.
pub async fn respond(
    gateway: &Gateway,
    (thing, operation): (&str, Operation<'_>),
    message: &Message,
) -> Result<Receipt, Refusal> {
    if !gateway.bus.is_sharded() {
        return Err(Refusal::Denied("jobs need the partitioned store: run `braid thing migrate`".into()));
    }
    let (token, body) = parse(&message.payload);
    let result = match body {
        Ok(body) => run(gateway, thing, operation, &body).await?,
        Err(rejection) => Err(rejection),
    };
    let topic = format!("{}/{}", message.topic, if result.is_ok() { "accepted" } else { "rejected" });
    let mut response = result.unwrap_or_else(|Rejection { code, message, current }| {
        json!({ "code": code, "message": message, "executionState": current.as_deref().map(state) })
    });
    response["clientToken"] = json!(token);
    Ok(send(gateway, topic, response))
}

/// Returns the client's token also with a rejection, so that the client can match that.
fn parse(payload: &[u8]) -> (Option<String>, Result<Body, Rejection>) {
    let Ok(mut json @ Value::Object(_)) = serde_json::from_slice(if payload.is_empty() { b"{}" } else { payload })
    else {
        return (None, Err(Rejection::new("InvalidJson", "the payload is not a JSON object")));
    };
    let token = match json["clientToken"].take() {
        Value::Null => None,
        Value::String(token) if token.len() <= TOKEN_BYTES_MAX => Some(token),
        _ => return (None, Err(invalid(&format!("clientToken is text of at most {TOKEN_BYTES_MAX} bytes")))),
    };
    // AWS's library for C sends it as text.
    if let Some(version) = json["expectedVersion"].as_str().and_then(|text| text.parse::<u64>().ok()) {
        json["expectedVersion"] = version.into();
    }
    let is_step = |minutes| minutes == -1 || (1..=TIMEOUT_MINUTES_MAX as i64).contains(&minutes);
    let has_other_details = json["statusDetails"].as_object().is_some_and(|all| !all.values().all(Value::is_string));
    let body = match Body::deserialize(&json) {
        Err(_) if has_other_details => Err("the values of statusDetails must be strings".into()),
        Ok(_) if json["statusDetails"].to_string().len() > DETAILS_BYTES_MAX => {
            Err(format!("statusDetails has at most {DETAILS_BYTES_MAX} bytes"))
        }
        Ok(body) if !body.step_timeout_in_minutes.is_none_or(is_step) => {
            Err(format!("stepTimeoutInMinutes is 1 to {TIMEOUT_MINUTES_MAX}, or -1"))
        }
        body => body.map_err(|error| error.to_string()),
    };
    (token, body.map_err(|why| invalid(&why)))
}

fn invalid(why: &str) -> Rejection {
    Rejection::new("InvalidRequest", shortened(why))
}

async fn run(
    gateway: &Gateway,
    thing: &str,
    operation: Operation<'_>,
    body: &Body,
) -> Result<Result<Value, Rejection>, Refusal> {
    let describe = |found: Option<Assignment>| json!({ "execution": found.map(|found| data(gateway, &found, body.include_job_document != Some(false))) });
    let update = |status| Update {
        status,
        details: body.status_details.clone(),
        expected_version: body.expected_version,
        expected_number: body.execution_number,
        step_timeout_ms: body.step_timeout_in_minutes.map(|minutes| u64::try_from(minutes * 60_000).ok()),
    };
    Ok(match (operation, body.status) {
        (Operation::List, _) => {
            let pending = super::pending(gateway, thing).await?;
            let [started, queued] = [Status::InProgress, Status::Queued].map(|status| summaries(&pending, status));
            Ok(json!({ "inProgressJobs": started, "queuedJobs": queued }))
        }
        (Operation::DescribeNext, _) => Ok(describe(super::next(gateway, thing).await?)),
        (Operation::Describe(job), _) => {
            let found = super::find(gateway, thing, job).await?;
            let found =
                found.filter(|found| body.execution_number.is_none_or(|number| number == found.execution.number));
            found.map(|found| describe(Some(found))).ok_or_else(Rejection::not_found)
        }
        (Operation::StartNext, _) => Ok(describe(start_next(gateway, thing, update(Status::InProgress)).await?)),
        (
            Operation::Update(job),
            Some(status @ (Status::InProgress | Status::Succeeded | Status::Failed | Status::Rejected)),
        ) => super::update(gateway, thing, job, &update(status)).await?.map(|updated| {
            json!({
                "executionState": (body.include_job_execution_state == Some(true)).then(|| state(&updated.execution)),
                "jobDocument": (body.include_job_document == Some(true)).then(|| document(gateway, &updated)),
            })
        }),
        (Operation::Update(_), _) => Err(invalid("status must be IN_PROGRESS, SUCCEEDED, FAILED or REJECTED")),
    })
}

/// An execution that is in progress stays as it is.
async fn start_next(gateway: &Gateway, thing: &str, start: Update) -> Result<Option<Assignment>, Refusal> {
    loop {
        let queued = match super::next(gateway, thing).await? {
            Some(next) if next.execution.status == Status::Queued => next.execution,
            next => return Ok(next),
        };
        let start = Update { expected_version: Some(queued.version), expected_number: None, ..start.clone() };
        // A rejection means that the execution or its job has changed meanwhile.
        if let Ok(started) = super::update(gateway, thing, &queued.job, &start).await? {
            return Ok(Some(started));
        }
    }
}

/// Tells a thing that this execution has joined or left its pending ones. The routes must be newer than the change.
pub(super) async fn notify(gateway: &Gateway, changed: &Execution) -> Result<(), Refusal> {
    let topics = ["notify", "notify-next"].map(|last| format!("$aws/things/{}/jobs/{last}", changed.thing));
    let has_subscriber = |topic: &String| {
        let routes = gateway.hub.routes();
        routes.subscribers(topic).next().is_some() || !routes.groups(topic).is_empty()
    };
    if changed.status == Status::InProgress || !topics.iter().any(has_subscriber) {
        return Ok(());
    }
    let (pending, [list_topic, next_topic]) = (super::pending(gateway, &changed.thing).await?, topics);
    let lists = [Status::InProgress, Status::Queued].map(|status| (label(status), summaries(&pending, status)));
    let jobs = BTreeMap::from_iter(lists.into_iter().filter(|(_, list)| !list.is_empty()));
    send(gateway, list_topic, json!({ "jobs": jobs })).await?;
    if changes_next(changed, pending.first().map(|next| &next.execution)) {
        send(gateway, next_topic, json!({ "execution": pending.first().map(|next| data(gateway, next, true)) }))
            .await?;
    }
    Ok(())
}

/// A notification comes late. It must not offer an execution that the device has started meanwhile.
fn changes_next(changed: &Execution, next: Option<&Execution>) -> bool {
    match next {
        None => changed.status != Status::Queued,
        // A retry goes to the end of the queue.
        Some(next) if changed.status == Status::Queued && changed.number > 1 => next.status == Status::Queued,
        Some(next) if changed.status == Status::Queued => next.job == changed.job && next.version == changed.version,
        Some(next) => {
            next.status == Status::Queued && (changed.started_ms.is_some() || changed.queued_ms <= next.queued_ms)
        }
    }
}

fn send(gateway: &Gateway, topic: String, mut payload: Value) -> Receipt {
    payload["timestamp"] = now_s().into();
    let message = Message::new(topic, without_nulls(payload).to_string());
    let (job, receipt) = dispatch::Job::new(Envelope::new(message.into()));
    gateway.dispatcher.submit(job);
    receipt
}

fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().expect("it is an object").retain(|_, value| !value.is_null());
    object
}

fn state(execution: &Execution) -> Value {
    json!({ "status": execution.status, "statusDetails": execution.details, "versionNumber": execution.version })
}

fn summaries(pending: &[Assignment], status: Status) -> Vec<Value> {
    pending.iter().map(|found| &found.execution).filter(|execution| execution.status == status).map(summary).collect()
}

fn summary(execution: &Execution) -> Value {
    without_nulls(json!({
        "jobId": execution.job,
        "executionNumber": execution.number,
        "versionNumber": execution.version,
        "queuedAt": execution.queued_ms / 1000,
        "startedAt": execution.started_ms.map(|started_ms| started_ms / 1000),
        "lastUpdatedAt": execution.updated_ms / 1000,
    }))
}

fn data(gateway: &Gateway, assignment: &Assignment, with_document: bool) -> Value {
    let execution = &assignment.execution;
    let mut data = summary(execution);
    data["thingName"] = json!(execution.thing);
    data["status"] = json!(execution.status);
    data["statusDetails"] = json!(execution.details);
    data["jobDocument"] = json!(with_document.then(|| document(gateway, assignment)));
    without_nulls(data)
}

fn document(gateway: &Gateway, Assignment { execution, job }: &Assignment) -> Value {
    let mut document = json!(job.document);
    if let Some(file) = &job.file {
        let url = gateway.config.files.as_ref().map(|files| files.url(execution, file));
        document["file"] = json!({ "name": file.name, "size": file.size, "sha256": file.sha256, "url": url });
    }
    document
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn damaged_requests_are_rejected_or_within_their_limits() {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let valid = br#"{"clientToken":"t","expectedVersion":"3","stepTimeoutInMinutes":10080,"statusDetails":{}}"#;
        assert_eq!(parse(valid).1.unwrap().expected_version, Some(3));
        let mut damage = |original: &[u8]| {
            let mut bytes = original.to_vec();
            for _ in 0..2 {
                bytes[rng.random_range(0..original.len())] = original[rng.random_range(0..original.len())];
            }
            bytes
        };
        for _ in 0..10_000 {
            assert!(parse(&damage(valid)).1.ok().and_then(|body| body.step_timeout_in_minutes) <= Some(10_080));
            let topic = String::from_utf8(damage(b"$aws/things/camera/jobs/model/update")).unwrap();
            if let Some((thing, Operation::Update(job))) = request(&topic) {
                assert!(!thing.contains('/') && !job.contains('/'), "{topic}");
            }
        }
    }
}
