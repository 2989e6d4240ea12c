//! Findings about devices: from their rules and policies, and from what their gateways report.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::Client;
use braid_devices::health::{Health, Problem, RuleStatus};
use braid_devices::policy::{Policy, PolicyText};
use braid_devices::registry::{BUS, ClientIdConflict, GatewayReport, Registry};
use braid_devices::set_aside::{BACKLOG_BYTES_MAX, Backlog, BacklogSize, ERRORS, NO_SUCH_RULE, NOT_RETAINED, Tally};
use braid_devices::sql::warnings;
use braid_devices::table::{Layout, Stored};
use tokio::time::timeout;

use super::access::is_absent;
use super::{Finding, Step, Urgency, unexamined};
use crate::Error;
use crate::text::{bytes_text, escaped, tally_text};

/// The doctor must answer when the cluster doesn't.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn examine(client: &Client) -> Vec<Finding> {
    let examined = async {
        match client.describe_stream(BUS).await.map_err(Error::from) {
            Ok(_) => findings(client).await,
            // Without the bus there are no devices.
            Err(error) if is_absent(&error) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    };
    match timeout(FETCH_TIMEOUT, examined).await {
        Ok(Ok(findings)) => findings,
        Ok(Err(error)) => vec![unexamined::from_error("Devices", &error)],
        Err(_) => vec![unexamined::finding("Devices", "the request timed out")],
    }
}

async fn findings(client: &Client) -> Result<Vec<Finding>, Error> {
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
    findings.extend(unmigrated(&registry).await?);
    if health.gateways.is_empty() {
        findings.push(Finding::new(
            Urgency::Note,
            "The cluster has been set up for devices, but no gateway runs.".into(),
            "No device can connect.".into(),
            vec![Step::run("Start a gateway:", "systemctl start braid-gateway")],
        ));
    }
    // Every gateway sees every conflict.
    let conflicts = health.gateways.iter().flat_map(|gateway| &gateway.document.fights);
    findings.extend(
        BTreeMap::from_iter(conflicts.map(|conflict| (&conflict.client_id, conflict))).into_values().map(conflict),
    );
    Ok(findings)
}

async fn unmigrated(registry: &Registry) -> Result<Option<Finding>, Error> {
    let (urgency, summary, impact) = match registry.table.stored_layout().await? {
        Layout::Migrating => (Urgency::Now, "The migration of the devices is not finished.", "No device can connect."),
        Layout::Single if registry.table.has_store().await? => (
            Urgency::Note,
            "The devices are not migrated to the partitioned store.",
            "They have 32 MiB, sessions of an hour, and neither QoS 2 nor shared subscriptions.",
        ),
        Layout::Single | Layout::Partitioned => return Ok(None),
    };
    let steps = vec![Step::run("Migrate them. They are disconnected meanwhile:", "braid thing migrate")];
    Ok(Some(Finding::new(urgency, summary.into(), impact.into(), steps)))
}

fn policy((name, why): (String, String)) -> Finding {
    Finding::new(
        Urgency::Now,
        escaped(&format!("This version of Braid can't parse the policy {name}: {why}.")),
        "On gateways of this version, its things may do nothing.".into(),
        vec![Step::run("Upgrade Braid, or replace the policy:", "braid thing policy set NAME FILE")],
    )
}

fn old_gateway(gateway: &Stored<GatewayReport>, health: &Health, has_broken_policy: bool) -> Finding {
    let title = gateway.title();
    let stops_it = |problem: &Problem| matches!(problem, Problem::Unparsable { gateway, .. } if gateway.as_ref().is_none_or(|named| *named == title));
    let is_stopped = has_broken_policy || health.rules.iter().flat_map(|rule| &rule.problems).any(stops_it);
    let impact = if is_stopped {
        "It acknowledges no message at all, because it can't parse a rule or a policy."
    } else {
        "It disconnects a device whose message a rule can't take, and may drop its will. It counts retained messages as items."
    };
    Finding::new(
        if is_stopped { Urgency::Now } else { Urgency::Note },
        escaped(&format!("The gateway {title} runs an old version of Braid.")),
        impact.into(),
        vec![Step::run("Install this version there, then:", "systemctl restart braid-gateway")],
    )
}

fn broken_rule(rule: &RuleStatus, problem: &Problem) -> Finding {
    let step = match problem {
        Problem::Unparsable { .. } => Step::manual("Upgrade Braid there, or change the rule with `--replace`."),
        Problem::MissingStream(stream) => {
            Step::run("Create the stream:", escaped(&format!("braid stream create {stream}")))
        }
        Problem::RefusedStream { .. } => Step::run(
            "Allow the gateways' user to write it, as gateway-policy.json shows:",
            "braid access user set gateway --policy FILE",
        ),
    };
    Finding::new(
        Urgency::Now,
        escaped(&format!("The rule {} is broken: {problem}.", rule.name)),
        "Its messages go to its error action, or are set aside.".into(),
        vec![step, Step::run("Or delete the rule:", escaped(&format!("braid rule delete {}", rule.name)))],
    )
}

fn doubtful_rule(rule: &RuleStatus, warning: &str) -> Finding {
    Finding::new(
        Urgency::Note,
        escaped(&format!("The rule {} may not do what you mean: {warning}.", rule.name)),
        "It may drop messages or values without an error.".into(),
        vec![Step::manual("Try it with `braid rule test`, and change it with `braid rule create --replace`.")],
    )
}

fn set_aside(cause: &str, tally: &Tally) -> Finding {
    let (subject, command) = match cause {
        NOT_RETAINED => ("Messages could not be retained".into(), "braid rule errors".into()),
        NO_SUCH_RULE => ("Messages named a rule that does not exist".into(), "braid rule errors".into()),
        rule => (format!("The rule {rule} could not take some messages"), format!("braid rule errors {rule}")),
    };
    Finding::new(
        Urgency::Note,
        escaped(&format!("{subject}: {}.", tally_text(tally))),
        format!("They were acknowledged. The stream {ERRORS} keeps them until retention removes them."),
        vec![Step::run("See them:", escaped(&command))],
    )
}

fn waiting_backlog(size: BacklogSize) -> Finding {
    Finding::new(
        Urgency::Soon,
        format!(
            "Gateways can't write the stream {ERRORS}, so the messages that they set aside wait in the table: {}, with {} of {}.",
            size.messages,
            bytes_text(size.bytes),
            bytes_text(BACKLOG_BYTES_MAX)
        ),
        "When that room is full, a device that sends such a message is disconnected.".into(),
        vec![Step::run(
            "Give the gateways' user this version's gateway-policy.json; they then move the messages:",
            "braid access user set gateway --policy FILE",
        )],
    )
}

fn conflict(ClientIdConflict { client_id, takeovers, rivals }: &ClientIdConflict) -> Finding {
    let rivals = Vec::from_iter(rivals.iter().map(String::as_str)).join(", ");
    Finding::new(
        Urgency::Soon,
        escaped(&format!(
            "Several devices use the client id {client_id}: {rivals}; {takeovers} takeovers in a minute."
        )),
        "Each connect ends the other's connection, so the gateways make them wait. Their messages are late.".into(),
        vec![
            Step::run("Give each device a thing and a client id of its own:", "braid thing create NAME"),
            Step::run("If one of them is a stolen copy, replace the certificate:", "braid thing certify NAME"),
        ],
    )
}
