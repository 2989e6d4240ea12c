//! A device's requests about its jobs and their responses, in the JSON of AWS IoT Jobs. MQTT and HTTP share them.

use std::collections::BTreeMap;

use braid_devices::jobs::TIMEOUT_MINUTES_MAX;
use braid_devices::jobs::execution::{Execution, Rejection, Status, Update};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Assignment, Recipient};
use crate::gateway::Gateway;
use crate::principal::Principal;
use crate::refusal::{Refusal, shortened};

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
pub struct Body {
    status: Option<Status>,
    status_details: Option<BTreeMap<String, String>>,
    expected_version: Option<u64>,
    execution_number: Option<u64>,
    step_timeout_in_minutes: Option<i64>,
    include_job_document: Option<bool>,
    include_job_execution_state: Option<bool>,
}

/// Returns the client's token also with a rejection, so that the client can match that.
pub fn parse(payload: &[u8]) -> (Option<String>, Result<Body, Rejection>) {
    let Ok(mut json @ Value::Object(_)) = serde_json::from_slice(if payload.is_empty() { b"{}" } else { payload })
    else {
        return (None, Err(Rejection::new("InvalidJson", "the payload is not a JSON object")));
    };
    let token = match json["clientToken"].take() {
        Value::Null => None,
        Value::String(token) if token.len() <= TOKEN_BYTES_MAX => Some(token),
        _ => return (None, Err(invalid(&format!("clientToken is text of at most {TOKEN_BYTES_MAX} bytes")))),
    };
    // AWS's older libraries for C and Python send numbers as text.
    for name in ["expectedVersion", "executionNumber", "stepTimeoutInMinutes"] {
        if let Some(number) = json[name].as_str().and_then(|text| text.parse::<i64>().ok()) {
            json[name] = number.into();
        }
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

/// Runs a request about the caller's own thing.
pub async fn run(
    gateway: &Gateway,
    caller: &Principal,
    operation: Operation<'_>,
    body: &Body,
) -> Result<Result<Value, Rejection>, Refusal> {
    if !gateway.bus.is_sharded() {
        return Err(Refusal::Denied("jobs need the partitioned store: run `braid thing migrate`".into()));
    }
    let recipient = &Recipient::new(caller)?;
    let with_document = body.include_job_document != Some(false);
    let describe = |found: Option<Assignment>| json!({ "execution": found.map(|found| data(gateway, recipient, &found, with_document)) });
    let response = match (operation, body.status) {
        (Operation::List, _) => {
            let pending = super::pending(gateway, &recipient.name, &recipient.thing).await?;
            let [started, queued] = [Status::InProgress, Status::Queued].map(|status| summaries(&pending, status));
            Ok(json!({ "inProgressJobs": started, "queuedJobs": queued }))
        }
        (Operation::DescribeNext, _) => Ok(describe(next(gateway, recipient).await?)),
        (Operation::Describe(job), _) => {
            let found = super::find(gateway, &recipient.name, &recipient.thing, job).await?;
            let found =
                found.filter(|found| body.execution_number.is_none_or(|number| number == found.execution.number));
            found.map(|found| describe(Some(found))).ok_or_else(Rejection::not_found)
        }
        (Operation::StartNext, _) => Ok(describe(start_next(gateway, recipient, body).await?)),
        (
            Operation::Update(job),
            Some(status @ (Status::InProgress | Status::Succeeded | Status::Failed | Status::Rejected)),
        ) => super::update(gateway, recipient, job, &body.to_update(status)).await?.map(|updated| {
            json!({
                "executionState": (body.include_job_execution_state == Some(true)).then(|| state(&updated.execution)),
                "jobDocument": (body.include_job_document == Some(true)).then(|| document(gateway, recipient, &updated)),
            })
        }),
        (Operation::Update(_), _) => Err(invalid("status must be IN_PROGRESS, SUCCEEDED, FAILED or REJECTED")),
    };
    Ok(response.map(without_nulls))
}

impl Body {
    fn to_update(&self, status: Status) -> Update {
        Update {
            status,
            details: self.status_details.clone(),
            expected_version: self.expected_version,
            expected_number: self.execution_number,
            step_timeout_ms: self.step_timeout_in_minutes.map(|minutes| u64::try_from(minutes * 60_000).ok()),
        }
    }
}

async fn next(gateway: &Gateway, recipient: &Recipient) -> Result<Option<Assignment>, Refusal> {
    Ok(super::pending(gateway, &recipient.name, &recipient.thing).await?.into_iter().next())
}

/// An execution that is in progress stays as it is.
async fn start_next(gateway: &Gateway, recipient: &Recipient, body: &Body) -> Result<Option<Assignment>, Refusal> {
    loop {
        let queued = match next(gateway, recipient).await? {
            Some(next) if next.execution.status == Status::Queued => next.execution,
            next => return Ok(next),
        };
        let start = Update {
            expected_version: Some(queued.version),
            expected_number: None,
            ..body.to_update(Status::InProgress)
        };
        // A rejection means that the execution or its job has changed meanwhile.
        if let Ok(started) = super::update(gateway, recipient, &queued.job, &start).await? {
            return Ok(Some(started));
        }
    }
}

pub fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().expect("it is an object").retain(|_, value| !value.is_null());
    object
}

pub fn state(execution: &Execution) -> Value {
    json!({ "status": execution.status, "statusDetails": execution.details, "versionNumber": execution.version })
}

pub fn summaries(pending: &[Assignment], status: Status) -> Vec<Value> {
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

pub fn data(gateway: &Gateway, recipient: &Recipient, assignment: &Assignment, with_document: bool) -> Value {
    let execution = &assignment.execution;
    let mut data = summary(execution);
    data["thingName"] = json!(execution.thing);
    data["status"] = json!(execution.status);
    data["statusDetails"] = json!(execution.details);
    data["jobDocument"] = json!(with_document.then(|| document(gateway, recipient, assignment)));
    without_nulls(data)
}

fn document(gateway: &Gateway, recipient: &Recipient, Assignment { execution, job }: &Assignment) -> Value {
    let mut document = json!(job.document);
    if let Some(file) = &job.file {
        let url = gateway.config.files.as_ref().map(|files| files.url(&execution.job, recipient, file));
        document["file"] = json!({ "name": file.name, "size": file.size, "sha256": file.sha256, "url": url });
    }
    document
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::jobs::topics;

    #[test]
    fn damaged_requests_are_rejected_or_within_their_limits() {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let valid = br#"{"clientToken":"t","expectedVersion":"3","executionNumber":"1","stepTimeoutInMinutes":10080,"statusDetails":{}}"#;
        let body = parse(valid).1.unwrap();
        assert_eq!((body.expected_version, body.execution_number), (Some(3), Some(1)));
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
            if let Some(Operation::Update(job)) = topics::request(&topic) {
                assert!(!job.contains('/'), "{topic}");
            }
        }
    }
}
