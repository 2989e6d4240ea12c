//! The events of jobs and executions, in AWS's form. Each is sent at least once, and a copy has the same `eventId`.

use std::sync::Arc;

use braid_devices::jobs::execution::Change;
use braid_devices::jobs::{Job, Progress, label};
use braid_devices::now_s;
use serde_json::json;

use crate::access::Identity;
use crate::gateway::Gateway;
use crate::message::Message;
use crate::refusal::Refusal;
use crate::router::{self, Sender};

pub async fn announce_execution(gateway: &Arc<Gateway>, change: &Change) -> Result<(), Refusal> {
    let execution = &change.execution;
    let operation = label(execution.status).to_lowercase();
    let event = json!({
        "eventType": "JOB_EXECUTION",
        "eventId": format!("{}/{}/{}/{}", execution.job, execution.thing, execution.queued_ms, execution.version),
        "timestamp": execution.updated_ms / 1000,
        "operation": operation,
        "jobId": execution.job,
        "thingName": execution.thing,
        "status": execution.status,
        "statusDetails": execution.details,
        "executionNumber": execution.number,
    });
    let topic = format!("$aws/events/jobExecution/{}/{operation}", execution.job);
    router::emit(gateway, Identity::GATEWAY, Message::new(topic, event.to_string()), Sender::Refusable).await?;
    if change.is_retried { Ok(()) } else { super::topics::notify(gateway, execution).await }
}

pub async fn announce_job(gateway: &Arc<Gateway>, name: &str, job: &Job, progress: &Progress) -> Result<(), Refusal> {
    let operation = label(job.status);
    let event = json!({
        "eventType": "JOB",
        "eventId": format!("{}/{operation}", job.id),
        "timestamp": now_s(),
        "operation": operation,
        "jobId": name,
        "status": operation.to_uppercase(),
        "progress": progress,
    });
    let topic = format!("$aws/events/job/{name}/{operation}");
    router::emit(gateway, Identity::GATEWAY, Message::new(topic, event.to_string()), Sender::Refusable).await
}
