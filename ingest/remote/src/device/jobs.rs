//! Takes the thing's executions one at a time: download, handler, report.
//!
//! Invariant: a handler starts only with a verified file, and only once for an execution unless `rerun` is set. Its first run
//! starts just after a gateway has said that the execution is still in progress. A rerun needs no gateway, because the update
//! that it checks may have broken the network.

use std::convert::Infallible;
use std::fs;
use std::io;
use std::path::PathBuf;

use braid_remote::dial::Dialer;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::backoff::Backoff;
use crate::config::{Config, Handler};
use crate::download::{DownloadError, JobFile, bytes_on_disk};
use crate::handler::{self, Circumstances};
use crate::journal::{self, Journal, Outcome};
use crate::mqtt::JobsClient;
use crate::{files, output};

/// A handler that crashes the device must not do so for ever.
const STARTS_MAX: u32 = 3;
/// Attempts in a row that bring no byte, though a gateway answers over MQTT: at least five minutes.
const DOWNLOAD_FAILURES_MAX: u32 = 30;
const REASON_CHARS_MAX: usize = 250;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Execution {
    pub job_id: String,
    execution_number: u64,
    queued_at: u64,
    status: String,
    pub job_document: Value,
}

impl Execution {
    /// Differs for a retry, and for a later job with the same name.
    fn id(&self) -> String {
        format!("{}/{}/{}", self.job_id, self.execution_number, self.queued_at)
    }

    /// The reverse of [`Execution::id`].
    fn from_journal(journal: &Journal) -> Option<Execution> {
        let [job_id, number, queued_at] = Vec::from_iter(journal.execution.split('/'))[..] else { return None };
        Some(Execution {
            job_id: job_id.into(),
            execution_number: number.parse().ok()?,
            queued_at: queued_at.parse().ok()?,
            status: "IN_PROGRESS".into(),
            job_document: serde_json::from_slice(&fs::read(journal.document_path()).ok()?).ok()?,
        })
    }

    fn handler<'a>(&self, config: &'a Config) -> Option<&'a Handler> {
        config.handlers.get(self.job_document["operation"].as_str()?)
    }

    fn file(&self) -> io::Result<JobFile> {
        JobFile::deserialize(&self.job_document["file"])
            .map_err(|error| io::Error::other(format!("the document's `file`: {error}")))
    }
}

struct Runner<'a> {
    config: &'a Config,
    dialer: &'a Dialer,
    client: JobsClient<'a>,
}

/// No error ends it: an operator needs the tunnel most when the disk is full.
pub async fn run_forever(config: &Config, dialer: &Dialer) -> Infallible {
    let (mut runner, mut backoff) =
        (Runner { config, dialer, client: JobsClient::new(config, dialer) }, Backoff::default());
    if let Err(error) = runner.rerun().await {
        warn!("can't rerun the interrupted handler: {error}");
    }
    loop {
        match runner.take_next().await {
            Ok(()) => backoff = Backoff::default(),
            Err(error) => {
                warn!("can't take a job: {error}");
                backoff.pause().await;
            }
        }
    }
}

impl Runner<'_> {
    /// Runs a handler again that a restart has interrupted. [`Runner::take_next`] then finds its outcome in the journal.
    async fn rerun(&mut self) -> io::Result<()> {
        let Some(mut journal) = Journal::load(&self.config.state_dir)? else { return Ok(()) };
        if journal.outcome.is_some() || !(1..STARTS_MAX).contains(&journal.starts) {
            return Ok(());
        }
        let Some(execution) = Execution::from_journal(&journal) else { return Ok(()) };
        let Some(handler) = execution.handler(self.config).filter(|handler| handler.rerun) else { return Ok(()) };
        info!("the job {:?} begins again", execution.job_id);
        handler::wait_for_orphan(handler, &journal).await?;
        let is_online = timeout(handler.rerun_wait, self.client.call("get", json!({}))).await.is_ok();
        let mut file = None;
        if let Ok(wanted) = execution.file() {
            let path = wanted.path_in(&journal.directory)?;
            if wanted.matches(&path).await.unwrap_or(false) {
                file = Some(path);
            } else if is_online {
                file = timeout(handler.timeout, self.download(&execution, &journal)).await.ok().and_then(Result::ok);
            }
        }
        let circumstances = Circumstances { file: file.as_deref(), is_online };
        let outcome = self.run(handler, &execution, circumstances, &mut journal).await?;
        info!("the job {:?} has run again: {outcome:?}", execution.job_id);
        Ok(())
    }

    async fn take_next(&mut self) -> io::Result<()> {
        let rejected = |response: Value| io::Error::other(response.to_string());
        // An execution in progress comes first, so this also resumes after a restart.
        let response = self.client.call("start-next", json!({})).await.map_err(rejected)?;
        let Some(execution) = Option::<Execution>::deserialize(&response["execution"])? else {
            journal::clear(&self.config.state_dir)?;
            self.client.changed().await;
            return Ok(());
        };
        info!("the job {:?} begins", execution.job_id);
        let outcome = self.execute(&execution).await.unwrap_or_else(|error| Outcome::Failed(error.to_string()));
        info!("the job {:?} ends: {outcome:?}", execution.job_id);
        let details =
            |why: &str| json!({ "reason": format!("{why:.REASON_CHARS_MAX$}").replace(char::is_control, " ") });
        let mut update = match &outcome {
            Outcome::Succeeded => json!({ "status": "SUCCEEDED" }),
            Outcome::Failed(why) => json!({ "status": "FAILED", "statusDetails": details(why) }),
            Outcome::Rejected(why) => json!({ "status": "REJECTED", "statusDetails": details(why) }),
        };
        if matches!(outcome, Outcome::Failed(_))
            && let Some(output) = self.output(&execution)
        {
            update["statusDetails"]["output"] = output.into();
        }
        update["executionNumber"] = execution.execution_number.into();
        match self.client.call(&format!("{}/update", execution.job_id), update).await {
            Err(response) if self.current(&execution).await.is_ok() => Err(rejected(response)),
            _ => journal::clear(&self.config.state_dir),
        }
    }

    /// The end of its handler's output, if the operator may see it.
    fn output(&self, execution: &Execution) -> Option<String> {
        let journal = Journal::load(&self.config.state_dir).ok()??;
        let is_reported = execution.handler(self.config)?.report_output && journal.execution == execution.id();
        let output = output::tail(&journal.directory);
        (is_reported && !output.is_empty()).then_some(output)
    }

    async fn execute(&mut self, execution: &Execution) -> io::Result<Outcome> {
        let (config, operation) = (self.config, &execution.job_document["operation"]);
        let mut journal = Journal::open(&config.state_dir, execution.id())
            .map_err(|error| io::Error::other(format!("the journal in state_dir: {error}")))?;
        if let Some(outcome) = journal.outcome {
            return Ok(outcome);
        }
        let Some(handler) = execution.handler(config) else {
            return Ok(Outcome::Rejected(format!("the device has no handler for the operation {operation}")));
        };
        self.staying_connected(execution, handler::wait_for_orphan(handler, &journal)).await?;
        if journal.starts >= if handler.rerun { STARTS_MAX } else { 1 } {
            return Ok(Outcome::Failed("a restart interrupted the handler; its effect is unknown".into()));
        }
        let has_file = execution.job_document["file"].is_object();
        if has_file && execution.file()?.size > config.file_bytes_max {
            return Ok(Outcome::Rejected(format!("the file exceeds file_bytes_max, {}", config.file_bytes_max)));
        }
        let file = if has_file { Some(self.download(execution, &journal).await?) } else { None };
        self.current(execution).await?;
        files::replace(&journal.document_path(), execution.job_document.to_string().as_bytes())?;
        self.run(handler, execution, Circumstances { file: file.as_deref(), is_online: true }, &mut journal).await
    }

    async fn run(
        &mut self,
        handler: &Handler,
        execution: &Execution,
        circumstances: Circumstances<'_>,
        journal: &mut Journal,
    ) -> io::Result<Outcome> {
        journal.starts += 1;
        journal.save()?;
        // A cancellation does not stop it: half an installation is worse than a whole one.
        let run = handler::run(self.config, handler, execution, circumstances, journal);
        let outcome = self.staying_connected(execution, run).await?;
        journal.outcome = Some(outcome.clone());
        if let Err(error) = journal.save() {
            warn!("the job's outcome would not survive a restart: {error}");
        }
        Ok(outcome)
    }

    async fn download(&mut self, execution: &Execution, journal: &Journal) -> io::Result<PathBuf> {
        let (path, dialer) = (execution.file()?.path_in(&journal.directory)?, self.dialer);
        let (mut backoff, mut busy) = (Backoff::default(), Backoff::default());
        let (mut was_corrupt, mut furthest) = (false, 0);
        loop {
            // Its URL is fresh.
            let file = self.current(execution).await?.file()?;
            let fetch = async {
                file.fetch_rest(dialer, &path).await?;
                Ok(file.matches(&path).await?)
            };
            let fetched = tokio::select! {
                fetched = fetch => fetched,
                ended = self.ended(execution) => return Err(ended),
            };
            match fetched {
                Ok(true) => return Ok(path),
                Ok(false) if was_corrupt => return Err(io::Error::other("the file's SHA-256 does not match")),
                Ok(false) => {
                    (was_corrupt, furthest) = (true, 0);
                    std::fs::remove_file(&path)?;
                }
                Err(DownloadError::Final(error)) => return Err(error),
                Err(DownloadError::Busy) => busy.pause().await,
                Err(DownloadError::Transfer(why)) => {
                    if bytes_on_disk(&path) > furthest {
                        (backoff, furthest) = (Backoff::default(), bytes_on_disk(&path));
                    } else if backoff.failures == DOWNLOAD_FAILURES_MAX {
                        return Err(io::Error::other(format!("can't download the file: {why}")));
                    }
                    warn!("the download broke: {why}");
                    backoff.pause().await;
                }
            }
        }
    }

    async fn staying_connected<T>(&mut self, execution: &Execution, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                _ = self.ended(execution) => {}
            }
        }
    }

    async fn ended(&mut self, execution: &Execution) -> io::Error {
        loop {
            self.client.changed().await;
            if let Err(ended) = self.current(execution).await {
                return ended;
            }
        }
    }

    /// The execution as a gateway has it now. Fails unless it is in progress.
    async fn current(&mut self, execution: &Execution) -> io::Result<Execution> {
        let response = self.client.call(&format!("{}/get", execution.job_id), json!({})).await.unwrap_or_default();
        let current = Execution::deserialize(&response["execution"]).ok();
        current
            .filter(|current| current.id() == execution.id() && current.status == "IN_PROGRESS")
            .ok_or_else(|| io::Error::other("the execution is no longer in progress"))
    }
}
