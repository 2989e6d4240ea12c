//! Findings about alerts that run, but may miss an alarm. Those that wait are in `resources`.

use std::time::Duration;

use braid_client::{Client, Resource};
use braid_env::time::{unix_ms, wall_ms};
use braid_pipeline::alert::KEYS_MAX;
use braid_pipeline::{Alert, Spec};

use super::{Finding, Step, Urgency};
use crate::resources::{Positions, State, lag};
use crate::text::{age_text, counted, escaped};

/// An idle alert stores its clock every ten seconds.
const BEHIND_MAX: Duration = Duration::from_secs(60);

pub fn diagnose(resource: &Resource, positions: &Positions) -> Vec<Finding> {
    let name = &resource.name;
    let step = |instruction: &str, verb: &str| Step::run(instruction, format!("braid alert {verb} {name}"));
    let mut findings = Vec::new();
    if let Some(behind) = behind(resource, positions).filter(|behind| *behind > BEHIND_MAX) {
        let step =
            Step::manual("One worker runs an alert. If it isn't catching up, see the limits in docs/use/alerts.md.");
        findings.push(finding(
            name,
            Urgency::Soon,
            format!("is {} behind", age_text(behind)),
            "Its alarms come late.",
            step,
        ));
    }
    if let Some(progress) = positions.alert.filter(|progress| progress.untracked > 0) {
        let urgency = if progress.keys >= KEYS_MAX as u64 { Urgency::Soon } else { Urgency::Note };
        let problem = format!("has reached its limit of {KEYS_MAX} keys");
        let impact = format!("It has ignored {} of further keys.", counted(progress.untracked, "record"));
        findings.push(finding(
            name,
            urgency,
            problem,
            &impact,
            Step::manual("Split it into several alerts, with --where."),
        ));
    }
    if positions.totals.failed > positions.totals.delivered {
        let problem = "can't read most of its records".to_owned();
        findings.push(finding(name, Urgency::Soon, problem, "It may miss alarms.", step("See why:", "errors")));
    }
    for warning in positions.query.iter().flat_map(|query| &query.warnings) {
        let problem = format!("may miss alarms: {}", escaped(warning));
        findings.push(finding(name, Urgency::Note, problem, "It goes on.", step("Its settings:", "describe")));
    }
    findings
}

/// The alert's consumer group on its output stream sends the notifications.
pub async fn examine_notifications(client: &Client, resource: &Resource) -> Vec<Finding> {
    let Some(spec) = Alert::from_bytes(&resource.spec).ok().filter(|spec| !spec.to.is_empty()) else {
        return Vec::new();
    };
    let name = &resource.name;
    let mut sender = resource.clone();
    sender.source.clone_from(&spec.output_stream);
    let mut findings = Vec::new();
    if State::new(resource) == State::Running
        && let Ok(lag) = lag(client, &sender).await
        && lag.behind > BEHIND_MAX + Duration::from_millis(spec.group_wait_ms())
    {
        let step = Step::manual("Make its receiver faster, or use a template that takes many transitions at once.");
        let problem = format!("is {} behind with its notifications", age_text(lag.behind));
        findings.push(finding(name, Urgency::Soon, problem, "Its alarms come late.", step));
    }
    let totals = Positions::fetch(client, &sender.source, &sender.consumer_group).await.unwrap_or_default().totals;
    if totals.failed > 0 {
        let step = Step::run("See which:", format!("braid alert errors {name}"));
        let problem = format!("has had addresses refused in {}", counted(totals.failed, "mail"));
        findings.push(finding(name, Urgency::Note, problem, "The other addresses have got them.", step));
    }
    if totals.expired > 0 {
        let step = Step::manual(format!("Give stream {} a retention that outlasts an outage.", sender.source));
        let problem = format!("has lost up to {} to retention", counted(totals.expired, "notification"));
        findings.push(finding(name, Urgency::Note, problem, "They were never sent.", step));
    }
    findings
}

fn finding(name: &str, urgency: Urgency, problem: String, impact: &str, step: Step) -> Finding {
    Finding::new(urgency, format!("Alert {name} {problem}."), impact.to_owned(), vec![step])
}

/// `None` unless it runs: any other state has its own finding.
fn behind(resource: &Resource, positions: &Positions) -> Option<Duration> {
    if State::new(resource) != State::Running {
        return None;
    }
    let late_ms = Alert::from_bytes(&resource.spec).ok()?.late_ms();
    let clock_ms = positions.query.as_ref().and_then(|query| query.watermark_ms);
    let clock_ms = clock_ms.map_or(unix_ms(resource.created), |ms| ms as u64);
    Some(Duration::from_millis(wall_ms().saturating_sub(clock_ms + late_ms)))
}
