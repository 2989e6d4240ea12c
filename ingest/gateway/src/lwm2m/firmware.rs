//! Runs a job with the operation `firmware` on a device's Firmware Update object, `/5/0`.
//!
//! The execution's details hold the step, so any gateway goes on after the device has restarted:
//! ```text
//! push ─▶ verify ─▶ executing ─▶ install
//! ```
//! Invariants: a job succeeds only if the device reports success after this execution's package was in the state Downloaded.
//! `executing` is stored before the Execute is sent, so an attempt sends at most one, also to a device that restarts on it.

use braid_devices::jobs::JobFile;
use braid_devices::jobs::execution::{Execution, Status, Update};
use braid_devices::lwm2m::content::{OPAQUE, Path};
use coap_lite::CoapOption;
use coap_lite::RequestType::{Post, Put};
use ring::digest::{Context, SHA256};

use super::coap::{self, BLOCK_BYTES, Block, CallError};
use super::downlink::{Downlink, unless_transient};
use crate::jobs::{self, Assignment, Recipient};
use crate::refusal::Refusal;

const PACKAGE: u16 = 0;
const PACKAGE_URI: u16 = 1;
const UPDATE: u16 = 2;
const STATE: u16 = 3;
const UPDATE_RESULT: u16 = 5;

const IDLE: u64 = 0;
const DOWNLOADED: u64 = 2;
const UPDATING: u64 = 3;
const SUCCESS: u64 = 1;

/// A cancellation is noticed between two parts.
const PART_BYTES: usize = 64 * BLOCK_BYTES;

/// Does what can be done without waiting. Returns whether there was a job.
pub async fn advance(downlink: &Downlink<'_>) -> Result<bool, CallError> {
    let peer = downlink.peer;
    let recipient = Recipient::new(&peer.principal)?;
    let pending = jobs::pending(&peer.gateway, &recipient.name, &recipient.thing).await?;
    // The thing may take its other jobs over MQTT.
    let is_firmware = |found: &Assignment| found.job.document.get("operation").is_some_and(|name| name == "firmware");
    let Some(Assignment { execution, job }) = pending.into_iter().find(is_firmware) else { return Ok(false) };
    let mut run = Run { downlink, execution };
    if let Some(file) = &job.file {
        if let Err(error) = unless_transient(run.steps(file).await)? {
            run.record(Status::Failed, "reason", &error.to_string()).await?;
        }
    } else {
        run.record(Status::Rejected, "reason", "the job has no file").await?;
    }
    Ok(true)
}

struct Run<'a> {
    downlink: &'a Downlink<'a>,
    execution: Execution,
}

fn resource(id: u16) -> Path {
    Path(vec![5, 0, id])
}

impl Run<'_> {
    async fn steps(&mut self, file: &JobFile) -> Result<(), CallError> {
        loop {
            self.downlink.prepare(false).await?;
            let (state, result) = (self.read(STATE).await?, self.read(UPDATE_RESULT).await?);
            let next = match (self.execution.details.get("step").map_or("push", String::as_str), state, result) {
                (_, UPDATING, _) => return Ok(()),
                ("push", ..) => self.push(file, state).await.map(|()| "verify")?,
                ("verify", IDLE, _) | (_, _, 2..) => {
                    return Err(coap::invalid(&format!("reports the Update Result {result}")));
                }
                // The release c9a1787e stores `execute` before it has sent one.
                ("verify" | "execute", DOWNLOADED, _) => self.execute().await.map(|()| "install")?,
                ("executing", DOWNLOADED, _) => {
                    return Err(coap::invalid("has neither responded to the Execute nor begun the update"));
                }
                ("execute" | "executing" | "install", IDLE, SUCCESS) => {
                    return self.record(Status::Succeeded, "step", "done").await;
                }
                _ => return Ok(()),
            };
            self.record(Status::InProgress, "step", next).await?;
        }
    }

    async fn execute(&mut self) -> Result<(), CallError> {
        self.record(Status::InProgress, "step", "executing").await?;
        self.downlink.peer.link.call(coap::request(Post, &resource(UPDATE))).await.map(drop)
    }

    async fn read(&self, id: u16) -> Result<u64, CallError> {
        let (path, values) = (resource(id).to_string(), self.downlink.read(&resource(id), None).await?);
        values
            .get(&path)
            .and_then(|value| value.as_u64())
            .ok_or_else(|| coap::invalid(&format!("has no number at {path}")))
    }

    async fn push(&mut self, file: &JobFile, state: u64) -> Result<(), CallError> {
        let (peer, request) = (self.downlink.peer, coap::request(Put, &resource(PACKAGE)));
        let request = coap::with(request, CoapOption::ContentFormat, OPAQUE);
        let (mut next, mut hash) = (Block::first(), Context::new(&SHA256));
        for start in (0..file.size).step_by(PART_BYTES) {
            self.record(Status::InProgress, "step", "push").await?;
            let part = jobs::files::read(&peer.gateway, file, start..start + PART_BYTES as u64).await?;
            hash.update(&part);
            if start == 0 && state != IDLE {
                // This discards an earlier package.
                self.downlink.write(&resource(PACKAGE_URI), "", None).await?;
            }
            peer.link.send_blocks(&request, &mut next, &part, file.size as usize).await?;
        }
        // The device is not told the hash, so it can't check.
        if file.size == 0
            || String::from_iter(hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}"))) != file.sha256
        {
            return Err(CallError::Invalid("the job's file is empty or has changed".into()));
        }
        Ok(())
    }

    /// Fails if the execution was canceled, or another session has taken it over.
    async fn record(&mut self, status: Status, key: &str, value: &str) -> Result<(), CallError> {
        let (peer, details) = (self.downlink.peer, Some([(key.into(), value.into())].into()));
        peer.authorize().await?;
        let update = Update { status, details, expected_version: Some(self.execution.version), ..Update::default() };
        let updated =
            jobs::update(&peer.gateway, &Recipient::new(&peer.principal)?, &self.execution.job, &update).await?;
        self.execution = updated.map_err(|rejection| Refusal::Unavailable(rejection.message))?.execution;
        Ok(())
    }
}
