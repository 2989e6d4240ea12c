//! Runs a handler. Its command comes from the configuration alone; the job's document is its standard input.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::config::{Config, Handler};
use crate::jobs::Execution;
use crate::journal::{Journal, Outcome};

const DOCUMENT: &str = "document.json";
/// A shutdown may signal the handler before this process. That is an interruption, not the handler's failure.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

pub async fn run(
    config: &Config,
    handler: &Handler,
    execution: &Execution,
    file: Option<&Path>,
    journal: &Journal,
) -> io::Result<Outcome> {
    let path = journal.directory.join(DOCUMENT);
    fs::write(&path, execution.job_document.to_string())?;
    let document = File::open(path)?;
    document.try_lock()?;
    let program = &handler.command[0];
    let mut command = Command::new(if program.contains('/') { config.directory.join(program) } else { program.into() });
    command.args(&handler.command[1..]).current_dir(&config.directory).stdin(document).process_group(0);
    command.env("JOB_ID", &execution.job_id).env("JOB_RUN", journal.starts.to_string());
    command.env_remove("JOB_FILE").envs(file.map(|file| ("JOB_FILE", file)));
    let mut child = command.spawn().map_err(|error| io::Error::other(format!("can't run {program}: {error}")))?;
    let Ok(status) = timeout(handler.timeout, child.wait()).await else {
        if let Some(group) = child.id().and_then(|id| Pid::from_raw(id as i32)) {
            kill_process_group(group, Signal::KILL)?;
        }
        return Ok(Outcome::Failed(format!("the handler was killed after its timeout of {:?}", handler.timeout)));
    };
    let status = status?;
    // A shell reports its child's signal as a code above 128.
    if status.code().is_none_or(|code| code > 128) {
        sleep(SHUTDOWN_GRACE).await;
    }
    Ok(if status.success() { Outcome::Succeeded } else { Outcome::Failed(format!("the handler ended with {status}")) })
}

/// A handler may outlive the process that started it. It then still holds the lock on its standard input.
pub async fn wait_for_orphan(handler: &Handler, journal: &Journal) -> io::Result<()> {
    let Ok(document) = File::open(journal.directory.join(DOCUMENT)) else { return Ok(()) };
    if document.try_lock().is_err() {
        info!("waiting for the handler from before a restart");
    }
    let unlocked = async {
        while document.try_lock().is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(handler.timeout, unlocked)
        .await
        .map_err(|_| io::Error::other("the handler from before a restart still runs"))
}
