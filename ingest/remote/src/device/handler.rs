//! Runs a handler. Its command comes from the configuration alone; the job's document is its standard input.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::{Config, Handler};
use crate::jobs::Execution;
use crate::journal::{Journal, Outcome};
use crate::output::Copier;

/// A shutdown may signal the handler before this process. That is an interruption, not the handler's failure.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// What a handler learns beside its document.
pub struct Circumstances<'a> {
    pub file: Option<&'a Path>,
    /// Whether a gateway has just answered.
    pub is_online: bool,
}

pub async fn run(
    config: &Config,
    handler: &Handler,
    execution: &Execution,
    Circumstances { file, is_online }: Circumstances<'_>,
    journal: &Journal,
) -> io::Result<Outcome> {
    let document = File::open(journal.document_path())?;
    document.try_lock()?;
    let program = &handler.command[0];
    let mut command = Command::new(if program.contains('/') { config.directory.join(program) } else { program.into() });
    command.args(&handler.command[1..]).current_dir(&config.directory).stdin(document).process_group(0);
    command.env("JOB_ID", &execution.job_id).env("JOB_RUN", journal.starts.to_string());
    command.env_remove("JOB_FILE").envs(file.map(|file| ("JOB_FILE", file)));
    command.env("JOB_ONLINE", if is_online { "1" } else { "0" });
    let mut copier = None;
    match Copier::start(&journal.directory) {
        Ok((started, pipe)) => {
            command.stdout(pipe.try_clone()?).stderr(pipe);
            copier = Some(started);
        }
        Err(error) => warn!("the handler's output goes only to the log: {error}"),
    }
    let child = command.spawn().map_err(|error| io::Error::other(format!("can't run {program}: {error}")))?;
    drop(command); // it holds the pipe open
    let outcome = wait(handler, child).await;
    if let Some(copier) = copier {
        copier.finish().await;
    }
    outcome
}

async fn wait(handler: &Handler, mut child: Child) -> io::Result<Outcome> {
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
    let Ok(document) = File::open(journal.document_path()) else { return Ok(()) };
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
