//! Findings about devices: from their rules and policies, and from what their gateways report.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::Client;
use braid_devices::health::{Health, Problem, RuleStatus};
use braid_devices::policy::{Policy, PolicyText};
use braid_devices::registry::{BUS, Fight, GatewayReport, Registry};
use braid_devices::set_aside::{BACKLOG_BYTES_MAX, Backlog, BacklogSize, ERRORS, NO_SUCH_RULE, NOT_RETAINED, Tally};
use braid_devices::sql::warnings;
use braid_devices::table::Stored;
use tokio::time::timeout;

use super::rules::{Finding, Step, Urgency};
use crate::commands::rule::tally_text;
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::units::size::bytes_text;

/// The doctor must answer when the cluster doesn't.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn examine(client: &Client) -> Vec<Finding> {
    // Without the bus there are no devices, or this key may not see them.
    if !timeout(FETCH_TIMEOUT, client.describe_stream(BUS)).await.is_ok_and(|found| found.is_ok()) {
        return Vec::new();
    }
    match timeout(FETCH_TIMEOUT, findings(client)).await {
        Ok(Ok(findings)) => findings,
        Ok(Err(failure)) => vec![unexamined("Devices", failure.message())],
        Err(_) => vec![unexamined("Devices", "the request timed out")],
    }
}

async fn findings(client: &Client) -> Result<Vec<Finding>, Failure> {
    let registry = Registry::new(client.clone())?;
    let backlog = Backlog(&registry.table);
    let (health, policies, backlog) =
        tokio::try_join!(registry.health(), registry.list_each::<PolicyText>(), backlog.size())?;
    let parse = |policy: Stored<PolicyText>| Some((policy.name, Policy::parse(&policy.document.text).err()?));
    let unreadable = policies.unreadable.into_iter().map(|policy| (policy.name, policy.why));
    let mut findings = Vec::from_iter(policies.readable.into_iter().filter_map(parse).chain(unreadable).map(policy));
    let has_broken_policy = !findings.is_empty();
    let old = health.gateways.iter().filter(|gateway| gateway.document.features.is_none());
    findings.extend(old.map(|gateway| old_gateway(gateway, &health, has_broken_policy)));
    for rule in &health.rules {
        findings.extend(rule.problems.iter().map(|problem| broken_rule(rule, problem)));
        findings.extend(warnings(&rule.sql).iter().map(|warning| doubtful_rule(rule, warning)));
    }
    findings.extend(health.tallies.iter().map(|(cause, tally)| set_aside(cause, tally)));
    findings.extend((backlog.messages > 0).then(|| waiting_backlog(backlog)));
    if health.gateways.is_empty() {
        findings.push(Finding {
            urgency: Urgency::Note,
            what: "The cluster has been set up for devices, but no gateway runs.".into(),
            means: "No device can connect.".into(),
            mend: vec![Step::run("Start a gateway:", "systemctl start braid-gateway")],
        });
    }
    // Every gateway sees every fight.
    let fights = health.gateways.iter().flat_map(|gateway| &gateway.document.fights);
    findings.extend(BTreeMap::from_iter(fights.map(|fight| (&fight.client_id, fight))).into_values().map(fight));
    Ok(findings)
}

pub fn unexamined(subject: &str, why: &str) -> Finding {
    Finding {
        urgency: Urgency::Note,
        what: format!("{subject} could not be examined: {why}."),
        means: "This report may lack findings.".into(),
        mend: Vec::new(),
    }
}

fn policy((name, why): (String, String)) -> Finding {
    Finding {
        urgency: Urgency::Now,
        what: escaped(&format!("This version of Braid can't parse the policy {name}: {why}.")),
        means: "On gateways of this version, its things may do nothing.".into(),
        mend: vec![Step::run("Upgrade Braid, or replace the policy:", "braid thing policy set NAME FILE")],
    }
}

fn old_gateway(gateway: &Stored<GatewayReport>, health: &Health, has_broken_policy: bool) -> Finding {
    let title = gateway.title();
    let stops_it = |problem: &Problem| matches!(problem, Problem::Unparsable { gateway, .. } if gateway.as_ref().is_none_or(|named| *named == title));
    let is_stopped = has_broken_policy || health.rules.iter().flat_map(|rule| &rule.problems).any(stops_it);
    let means = if is_stopped {
        "It acknowledges no message at all, because it can't parse a rule or a policy."
    } else {
        "It disconnects a device whose message a rule can't take, and may drop its will. It counts retained messages as items."
    };
    Finding {
        urgency: if is_stopped { Urgency::Now } else { Urgency::Note },
        what: escaped(&format!("The gateway {title} runs an old version of Braid.")),
        means: means.into(),
        mend: vec![Step::run("Install this version there, then:", "systemctl restart braid-gateway")],
    }
}

fn broken_rule(rule: &RuleStatus, problem: &Problem) -> Finding {
    let mend = match problem {
        Problem::Unparsable { .. } => Step::say("Upgrade Braid there, or change the rule with `--replace`."),
        Problem::MissingStream(stream) => {
            Step::run("Create the stream:", escaped(&format!("braid stream create {stream}")))
        }
        Problem::RefusedStream { .. } => Step::run(
            "Allow the gateways' user to write it, as gateway-policy.json shows:",
            "braid access user set gateway --policy FILE",
        ),
    };
    Finding {
        urgency: Urgency::Now,
        what: escaped(&format!("The rule {} is broken: {problem}.", rule.name)),
        means: "Its messages go to its error action, or are set aside.".into(),
        mend: vec![mend, Step::run("Or delete the rule:", escaped(&format!("braid rule delete {}", rule.name)))],
    }
}

fn doubtful_rule(rule: &RuleStatus, warning: &str) -> Finding {
    Finding {
        urgency: Urgency::Note,
        what: escaped(&format!("The rule {} may not do what you mean: {warning}.", rule.name)),
        means: "It may drop messages or values without an error.".into(),
        mend: vec![Step::say("Try it with `braid rule test`, and change it with `braid rule create --replace`.")],
    }
}

fn set_aside(cause: &str, tally: &Tally) -> Finding {
    let (subject, command) = match cause {
        NOT_RETAINED => ("Messages could not be retained".into(), "braid rule errors".into()),
        NO_SUCH_RULE => ("Messages named a rule that does not exist".into(), "braid rule errors".into()),
        rule => (format!("The rule {rule} could not take some messages"), format!("braid rule errors {rule}")),
    };
    Finding {
        urgency: Urgency::Note,
        what: escaped(&format!("{subject}: {}.", tally_text(tally))),
        means: format!("They were acknowledged. The stream {ERRORS} keeps them until retention removes them."),
        mend: vec![Step::run("See them:", escaped(&command))],
    }
}

fn waiting_backlog(size: BacklogSize) -> Finding {
    Finding {
        urgency: Urgency::Soon,
        what: format!(
            "Gateways can't write the stream {ERRORS}, so the messages that they set aside wait in the table: {}, with {} of {}.",
            size.messages,
            bytes_text(size.bytes),
            bytes_text(BACKLOG_BYTES_MAX)
        ),
        means: "When that room is full, a device that sends such a message is disconnected.".into(),
        mend: vec![Step::run(
            "Give the gateways' user this version's gateway-policy.json; they then move the messages:",
            "braid access user set gateway --policy FILE",
        )],
    }
}

fn fight(Fight { client_id, takeovers, rivals }: &Fight) -> Finding {
    let rivals = Vec::from_iter(rivals.iter().map(String::as_str)).join(", ");
    Finding {
        urgency: Urgency::Soon,
        what: escaped(&format!(
            "Devices fight over the client id {client_id}: {rivals}; {takeovers} takeovers in a minute."
        )),
        means: "Each connect ends the other's connection, so the gateways make them wait. Their messages are late."
            .into(),
        mend: vec![
            Step::run("Give each device a thing and a client id of its own:", "braid thing create NAME"),
            Step::run("If one of them is a stolen copy, replace the certificate:", "braid thing certify NAME"),
        ],
    }
}
