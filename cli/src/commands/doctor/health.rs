//! `braid cluster health`: a verdict, and for each problem what to type first. The short form of `braid doctor`, by the same
//! rules.

use std::io::{self, IsTerminal};
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::rules::{Finding, Urgency};
use super::{Examined, examine, is_wrong, urgency_text};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_line};
use crate::units::time::parse_duration;

/// Say whether the cluster is healthy, and what to type if it is not
///
/// The short form of `braid doctor`, by the same rules, for scripts and for a
/// screen on the wall. `braid doctor` also says what each problem means for your
/// records, and every step that mends it.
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
pub struct Health {
    #[command(flatten)]
    watch: Watch,
    /// Wait until the cluster is healthy, at most this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, num_args = 0..=1, require_equals = true,
          default_missing_value = "10m", conflicts_with = "watch")]
    wait: Option<Duration>,
}

/// Interval between two looks with `--wait`.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

pub async fn run(args: Health, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    if let Some(limit) = args.wait {
        return wait(limit, endpoints, format).await;
    }
    args.watch
        .run(format, || async move {
            let examined = examine(endpoints).await?;
            args.watch.clear(format)?;
            let answer = print(&examined, format);
            // While it is watched, an unhealthy cluster is no failure of the command.
            if args.watch.watch { answer.or_else(unless_unhealthy) } else { answer }
        })
        .await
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
            Ok(it) if is_over || it.is_well() => return print(it, format),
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

fn print(examined: &Examined, format: Format) -> Result<(), Failure> {
    let problems: Vec<&Finding> = examined.findings.iter().filter(|it| is_wrong(it)).collect();
    let first = |finding: &Finding| finding.mend.iter().find_map(|step| step.command.clone());
    if format == Format::Json {
        let problem =
            |it: &&Finding| json!({ "urgency": urgency_text(it.urgency), "what": it.what, "command": first(it) });
        print_json(&json!({
            "verdict": state(examined).to_lowercase().replace(' ', "_"),
            "nodes_that_may_fail": examined.spare_nodes(),
            "problems": problems.iter().map(problem).collect::<Vec<_>>(),
        }))?;
    } else {
        print_line(&verdict(examined))?;
        for finding in &problems {
            print_line(&format!("- {}", finding.what))?;
            if let Some(command) = first(finding) {
                print_line(&format!("      {command}"))?;
            }
        }
        if !problems.is_empty() {
            print_line("`braid doctor` says what this means for your records, and what else helps.")?;
        }
    }
    if examined.is_well() { Ok(()) } else { Err(Failure::new(Exit::Unhealthy, "")) }
}

fn state(examined: &Examined) -> &'static str {
    // The most urgent finding is the first one.
    match examined.findings.first().map(|it| it.urgency) {
        Some(Urgency::Now) => "FAILING",
        Some(Urgency::Soon) => "AT RISK",
        Some(Urgency::Note) | None => "HEALTHY",
    }
}

fn verdict(examined: &Examined) -> String {
    let problems = examined.findings.iter().filter(|it| is_wrong(it)).count();
    let rest = match problems {
        0 => examined.survives(),
        1 => "1 problem".into(),
        n => format!("{n} problems"),
    };
    format!("{}  {rest}", state(examined))
}
