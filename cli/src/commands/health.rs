//! `braid cluster health`: a verdict, and for each problem what to type first. The short form of `braid doctor`, by the same
//! rules.

use std::io::{self, IsTerminal};
use std::time::Duration;

use braid_admin::doctor::{Diagnosis, Finding, Urgency, diagnose_nodes};
use serde_json::json;
use tokio::time::Instant;

use super::doctor::{connect, fault_tolerance};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_line};
use crate::units::time::parse_duration;

/// Say whether the cluster is healthy, and what to type if it is not
///
/// The short form of `braid doctor`, by the same rules, for scripts and for a
/// screen on the wall. `braid doctor` also says what each problem means for your
/// records, and every step that fixes it. Only the doctor examines pipelines,
/// devices, backups, users, budgets, load and limits: they must not hold up a
/// rolling upgrade.
///
/// HEALTHY: nothing is wrong. AT RISK: records are written and read, but one more
/// failure, or some time, may change that. FAILING: some records can't be written
/// or read, or a promise to clients is broken.
///
/// Exit code: 0 if the cluster is healthy, 10 if it is not, 6 if no node answers.
///
/// Examples:
///   braid cluster health
///   braid cluster health --watch
///   braid cluster health --wait=5m && systemctl restart braid
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    #[command(flatten)]
    watch: Watch,
    /// Wait until the cluster is healthy, at most this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, num_args = 0..=1, require_equals = true,
          default_missing_value = "10m", conflicts_with = "watch")]
    wait: Option<Duration>,
}

/// Interval between two looks with `--wait`.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    if let Some(limit) = args.wait {
        return wait(limit, endpoints, format).await;
    }
    args.watch
        .run(format, || async move {
            let diagnosis = examine(endpoints).await?;
            args.watch.clear(format)?;
            let answer = print(&diagnosis, format);
            // While it is watched, an unhealthy cluster is no failure of the command.
            if args.watch.watch { answer.or_else(unless_unhealthy) } else { answer }
        })
        .await
}

async fn examine(endpoints: &Endpoints) -> Result<Diagnosis, Failure> {
    Ok(diagnose_nodes(&connect(endpoints).await?.0).with_flags(&endpoints.flags()))
}

fn unless_unhealthy(failure: Failure) -> Result<(), Failure> {
    if failure.exit == Exit::Unhealthy { Ok(()) } else { Err(failure) }
}

async fn wait(limit: Duration, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let (start, mut said) = (Instant::now(), String::new());
    loop {
        let looked = examine(endpoints).await;
        let is_over = start.elapsed() + LOOK_AGAIN > limit;
        let now = match &looked {
            Ok(it) if is_over || it.is_healthy => return print(it, format),
            Ok(it) => verdict(it),
            Err(failure) if is_over || failure.exit != Exit::Unreachable => return looked.map(drop),
            Err(failure) if failure.reason.is_some() => "The nodes that answer are not ready yet.".into(),
            Err(_) => "No node answers.".into(),
        };
        if now != said && io::stderr().is_terminal() {
            note(format, &format!("waiting: {now}"));
        }
        said = now;
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

fn print(diagnosis: &Diagnosis, format: Format) -> Result<(), Failure> {
    let problems: Vec<&Finding> = diagnosis.findings.iter().filter(|it| it.is_problem()).collect();
    let first = |finding: &Finding| finding.steps.iter().find_map(|step| step.command.clone());
    if format == Format::Json {
        let problem = |it: &&Finding| json!({ "urgency": it.urgency, "what": it.summary, "command": first(it) });
        print_json(&json!({
            "verdict": state(diagnosis).to_lowercase().replace(' ', "_"),
            "nodes_that_may_fail": diagnosis.nodes_that_may_fail,
            "problems": problems.iter().map(problem).collect::<Vec<_>>(),
        }))?;
    } else {
        print_line(&verdict(diagnosis))?;
        for finding in &problems {
            print_line(&format!("- {}", finding.summary))?;
            if let Some(command) = first(finding) {
                print_line(&format!("      {command}"))?;
            }
        }
        if !problems.is_empty() {
            print_line("`braid doctor` says what this means for your records, and what else helps.")?;
        }
    }
    if diagnosis.is_healthy { Ok(()) } else { Err(Failure::new(Exit::Unhealthy, "")) }
}

fn state(diagnosis: &Diagnosis) -> &'static str {
    // The most urgent finding is the first one.
    match diagnosis.findings.first().map(|it| it.urgency) {
        Some(Urgency::Now) => "FAILING",
        Some(Urgency::Soon) => "AT RISK",
        Some(Urgency::Note) | None => "HEALTHY",
    }
}

fn verdict(diagnosis: &Diagnosis) -> String {
    let problems = diagnosis.findings.iter().filter(|it| it.is_problem()).count();
    let rest = match problems {
        0 => fault_tolerance(diagnosis),
        1 => "1 problem".into(),
        n => format!("{n} problems"),
    };
    format!("{}  {rest}", state(diagnosis))
}
