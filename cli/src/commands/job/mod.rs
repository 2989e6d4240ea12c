//! `braid job`: shows, cancels and deletes the jobs of devices. `create` makes one, and `file` stores its file.

mod create;
mod document;
mod file;

use std::time::Duration;

use braid_devices::jobs::execution::Execution;
use braid_devices::jobs::{Job, JobStatus, Progress, Threshold, label};
use braid_devices::registry::Registry;
use braid_devices::table::Listing;
use clap::Subcommand;
use serde_json::json;

use super::thing::{open_registry, print_deleted};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::watch::Watch;
use crate::output::{Format, print_json, print_line, print_result, print_table, print_warning, table, waiting};
use crate::units::time::{duration_text, utc};

const POLL: Duration = Duration::from_millis(250);

/// Send commands and files to devices
#[derive(Subcommand)]
pub enum Command {
    Create(Box<create::Args>),
    /// List the jobs, with their progress
    List,
    /// Show a job's settings and progress
    Describe {
        /// The job's name
        name: String,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show each thing that a job has reached, with its status
    Executions {
        /// The job's name
        name: String,
    },
    /// Wait until a job has ended; fail unless all its things have succeeded
    Wait {
        /// The job's name
        name: String,
    },
    /// Stop a job; devices that have started it may finish
    Cancel {
        /// The job's name
        name: String,
        /// Also cancel the executions that are in progress
        #[arg(long)]
        force: bool,
    },
    /// Delete a job that has ended, with its executions; its file stays
    Delete {
        /// The job's name
        name: String,
    },
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let registry = &open_registry(endpoints).await?;
    match command {
        Command::Create(args) => create::run(*args, registry, format).await,
        Command::List => list(registry, format).await,
        Command::Describe { name, watch } => {
            let show = || async {
                let job = registry.get::<Job>(&name).await?.document;
                watch.clear(format)?;
                describe(&name, &job, format)
            };
            watch.run(format, show).await
        }
        Command::Executions { name } => executions(registry, &name, format).await,
        Command::Wait { name } => {
            let job = waiting(format!("Waiting for the job {name}"), settled(registry, &name)).await?;
            let progress = job.report.progress;
            let outcome = format!("job {name} is {}: {}", label(job.status), progress_text(&progress));
            if job.status != JobStatus::Completed || progress.failures() + progress.removed > 0 {
                return Err(
                    Failure::failed(format!("the {outcome}")).hint(format!("See `braid job executions {name}`."))
                );
            }
            Ok(print_result(format, &format!("The {outcome}."), json!(job.summary(&name)))?)
        }
        Command::Cancel { name, force } => {
            registry.cancel_job(&name, force).await?;
            Ok(print_result(format, &format!("Canceled the job {name}."), json!({ "job": name, "canceled": true }))?)
        }
        Command::Delete { name } => {
            // Right after `cancel --force`, the scheduler needs a moment.
            if registry.get::<Job>(&name).await?.document.is_forced {
                let _ = tokio::time::timeout(endpoints.patience, settled(registry, &name)).await;
            }
            registry.delete_job(&name).await?;
            print_deleted("job", &name, format)
        }
    }
}

async fn settled(registry: &Registry, name: &str) -> Result<Job, Failure> {
    loop {
        let job = registry.get::<Job>(name).await?.document;
        if job.report.is_settled {
            return Ok(job);
        }
        tokio::time::sleep(POLL).await;
    }
}

fn progress_text(progress: &Progress) -> String {
    let counts = [
        (progress.in_progress, "in progress"),
        (progress.queued, "queued"),
        (progress.waiting, "waiting"),
        (progress.failed, "failed"),
        (progress.rejected, "rejected"),
        (progress.timed_out, "timed out"),
        (progress.canceled, "canceled"),
        (progress.removed, "removed"),
    ];
    let others = counts.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!(", {count} {state}"));
    format!("{} succeeded{}", progress.succeeded, String::from_iter(others))
}

fn threshold_text(threshold: Threshold) -> String {
    match threshold {
        Threshold::Reached { percent, things_min } => format!("above {percent}%, after {things_min} things"),
        Threshold::Finished { percent, finished_min } => {
            format!("above {percent}% of the finished executions, after {finished_min}")
        }
    }
}

fn status_text(job: &Job) -> String {
    if job.report.problem.is_some() { "held up".into() } else { label(job.status).replace('_', " ") }
}

async fn list(registry: &Registry, format: Format) -> Result<(), Failure> {
    let Listing { readable: jobs, unreadable } = registry.list_each::<Job>().await?;
    unreadable.iter().for_each(|job| print_warning(&job.to_string(), format));
    if format == Format::Json {
        let jobs = Vec::from_iter(jobs.iter().map(|job| job.document.summary(&job.name)));
        return Ok(print_json(&json!({ "jobs": jobs }))?);
    }
    let mut rows = table(&["job", "status", "created", "things"]);
    for (name, job) in jobs.into_iter().map(|job| (job.name, job.document)) {
        rows.add_row([name, status_text(&job), utc(job.created_ms), progress_text(&job.report.progress)]);
    }
    Ok(print_table(&rows)?)
}

fn describe(name: &str, job: &Job, format: Format) -> Result<(), Failure> {
    let file = job.file.as_ref();
    if format == Format::Json {
        let mut json = json!(job.summary(name));
        json["document"] = json!(job.document);
        json["file"] = json!(file.map(|file| json!({ "name": file.name, "size": file.size, "sha256": file.sha256 })));
        json["follows"] = json!(job.follows);
        json["rate_per_hour"] = json!(job.rate_per_hour);
        json["execution_timeout_ms"] = json!(job.timeout_ms);
        json["retries"] = json!(job.retries);
        json["abort"] = json!(job.abort);
        return Ok(print_json(&json)?);
    }
    let lines = [
        ("Job", Some(format!("{name} ({})", status_text(job)))),
        ("Problem", job.report.problem.clone()),
        ("Things", Some(progress_text(&job.report.progress))),
        ("Follows", job.follows.as_ref().map(|selector| json!(selector).to_string())),
        ("Created", Some(utc(job.created_ms))),
        ("Rate", Some(create::rate_text(job.rate_per_hour))),
        ("Timeout", job.timeout_ms.map(|timeout_ms| duration_text(Duration::from_millis(timeout_ms)))),
        ("Retries", Some(job.retries.to_string())),
        ("Aborts", job.abort.map(threshold_text)),
        ("File", file.map(|file| format!("{}, {} bytes, SHA-256 {}", escaped(&file.name), file.size, file.sha256))),
        ("Document", Some(json!(job.document).to_string())),
    ];
    let mut lines = lines.into_iter().filter_map(|(label, value)| Some(format!("{label:<10}{}", value?)));
    Ok(lines.try_for_each(|line| print_line(&line))?)
}

async fn executions(registry: &Registry, name: &str, format: Format) -> Result<(), Failure> {
    registry.require::<Job>(name).await?;
    let mut executions = Vec::new();
    let collect = |found: Execution| executions.extend((found.job == name).then_some(Execution { ids: None, ..found }));
    registry.table.visit_executions(collect).await?;
    executions.sort_by(|a, b| a.thing.cmp(&b.thing));
    if format == Format::Json {
        return Ok(print_json(&json!({ "executions": executions }))?);
    }
    let mut rows = table(&["thing", "status", "attempt", "updated", "details"]);
    for Execution { thing, status, number, updated_ms, details, .. } in executions {
        let details = Vec::from_iter(details.iter().map(|(key, value)| escaped(&format!("{key}={value}")))).join(" ");
        rows.add_row([thing, label(status), number.to_string(), utc(updated_ms), details]);
    }
    Ok(print_table(&rows)?)
}
