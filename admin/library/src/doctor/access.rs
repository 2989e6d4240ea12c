//! Notes about rights that are wider than they need to be: destinations, rules, and the key of the devices' CA.
//!
//! What the doctor's own key may not read becomes a note.

use std::time::Duration;

use braid_client::{Client, ErrorKind, Reason, UnscopedUser};
use braid_devices::registry::{BUS, Registry};
use braid_devices::table::TableError;
use braid_health::facts::Facts;
use braid_stream::Level;
use braid_stream::shared_settings::A_FILE;
use braid_stream::tables::devices::{AUTHOR, KIND, NAME, RULE, TABLE};
use braid_tables::Tables;
use serde_json::json;
use tokio::time::timeout;

use super::{Finding, Step, Urgency, unexamined};
use crate::Error;
use crate::text::escaped;

/// The doctor must answer when the cluster doesn't.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const NAMES_SHOWN: usize = 20;

pub async fn examine(client: &Client, facts: &Facts) -> Vec<Finding> {
    let (has_keys, is_upgraded) = (has_file(facts, "credentials"), facts.level >= Some(Level::BUDGETS.0));
    let users = async {
        let unscoped = if has_keys { client.unscoped_users().await? } else { Vec::new() };
        Ok(destinations(&unscoped))
    };
    let rules = async {
        // Without the bus there are no devices, and the port of the tables may be unknown.
        client.describe_stream(BUS).await?;
        Ok(if has_keys && is_upgraded { Vec::from_iter(unchecked_rules(client).await?) } else { Vec::new() })
    };
    let ca_key = async {
        client.describe_stream(BUS).await?;
        let is_plain = Registry::new(client.clone())?.has_plain_ca_key().await?;
        Ok(Vec::from_iter(is_plain.then(|| plain_ca_key(has_file(facts, "cluster_key"), is_upgraded))))
    };
    let (users, rules, ca_key) = tokio::join!(
        bounded("Users' destinations", users),
        bounded("Rules' authors", rules),
        bounded("The key of the devices' CA", ca_key)
    );
    users.into_iter().chain(rules).chain(ca_key).collect()
}

async fn bounded(subject: &str, findings: impl Future<Output = Result<Vec<Finding>, Error>>) -> Vec<Finding> {
    match timeout(FETCH_TIMEOUT, findings).await {
        Ok(Ok(findings)) => findings,
        Ok(Err(error)) if is_absent(&error) => Vec::new(),
        Ok(Err(error)) => vec![unexamined::from_error(subject, &error)],
        Err(_) => vec![unexamined::finding(subject, "the request timed out")],
    }
}

/// Whether there is nothing to examine.
pub(super) fn is_absent(error: &Error) -> bool {
    let is_denied = matches!(error, Error::Cluster(error) if error.reason() == Some(Reason::PermissionDenied));
    is_out_of_reach(error) && !is_denied
}

/// Whether it is forbidden, absent, or unknown to an older node.
pub(super) fn is_out_of_reach(error: &Error) -> bool {
    use ErrorKind::{Closed, Internal, TimedOut, Unavailable, Unreachable};
    match error {
        Error::Cluster(error) if error.reason() == Some(Reason::Unsupported) => true,
        Error::Cluster(error) => {
            error.certainly_not_done()
                && !matches!(error.kind(), Unavailable | Unreachable | TimedOut | Closed | Internal)
        }
        other => matches!(other, Error::Refused { .. } | Error::NotFound(_) | Error::Invalid(_)),
    }
}

/// Whether this setting names a file on every node that answers.
fn has_file(facts: &Facts, setting: &str) -> bool {
    let mut reports = facts.nodes.values().filter_map(|node| node.report.as_ref());
    reports.all(|report| report.settings.get(setting).is_some_and(|value| value == A_FILE))
}

fn destinations(users: &[UnscopedUser]) -> Vec<Finding> {
    let kinds = [
        ("s3:PutObject", "bucket", "arn:aws:s3:::BUCKET"),
        ("file:PutObject", "directory", "arn:aws:file:::/DIRECTORY"),
    ];
    let finding = |(action, noun, root): (&str, &str, &str)| {
        let unscoped = users.iter().filter(|user| user.action == action);
        let names = Vec::from_iter(unscoped.map(|user| format!("{} (account {})", user.name, user.account)));
        let statement = |effect: &str, resource: &str| {
            format!(r#"{{"Effect": "{effect}", "Action": "{action}", "Resource": "{resource}"}}"#)
        };
        (!names.is_empty()).then(|| {
            Finding::new(
                Urgency::Note,
                format!("These users may deliver into any {noun} that the workers reach: {}.", list(&names)),
                "Their files can land among those of other users.".into(),
                vec![
                    Step::run(
                        "Add this statement to each one's policy:",
                        statement("Allow", &format!("{root}/${{aws:username}}/*")),
                    ),
                    Step::run(format!("Or this one, for a user who needs no {noun}:"), statement("Deny", "*")),
                    Step::run(
                        "Then store the policy, unless the user is in the credentials file:",
                        "braid access user set ACCOUNT/NAME --policy FILE",
                    ),
                ],
            )
        })
    };
    kinds.into_iter().filter_map(finding).collect()
}

/// Rules that were stored below level 8, or without an access key.
async fn unchecked_rules(client: &Client) -> Result<Option<Finding>, Error> {
    let query = json!({
        "TableName": TABLE,
        "KeyConditionExpression": format!("{KIND} = :kind"),
        "FilterExpression": format!("attribute_not_exists({AUTHOR})"),
        "ExpressionAttributeValues": { ":kind": { "S": RULE } },
    });
    let rules = Tables::new(client)?.items("Query", query).await.map_err(TableError::from)?;
    let names = Vec::from_iter(rules.iter().filter_map(|rule| rule[NAME]["S"].as_str().map(String::from)));
    Ok((!names.is_empty()).then(|| {
        Finding::new(
            Urgency::Note,
            format!("These rules have no known author: {}.", list(&names)),
            "They run with the gateways' rights, and may write to streams that their authors may not.".into(),
            vec![
                Step::run("Look at where they write:", "braid rule list"),
                Step::run(
                    "Delete each one, or have its author store it again:",
                    "braid rule create --replace NAME SQL …",
                ),
            ],
        )
    }))
}

fn plain_ca_key(has_cluster_key: bool, is_upgraded: bool) -> Finding {
    let steps = [
        (!has_cluster_key).then(|| Step::manual("Give all nodes a cluster_key: see docs/operate/security.md.")),
        (!is_upgraded).then(|| Step::run("Finish the upgrade:", "braid cluster upgrade --finalize")),
        Some(Step::run("Encrypt the key; devices and gateways notice nothing:", "braid thing encrypt-ca")),
    ];
    Finding::new(
        Urgency::Note,
        "The key of the devices' CA is stored unencrypted.".into(),
        format!("Anybody who reads the table {TABLE}, a node's disk or a backup can pose as a gateway."),
        steps.into_iter().flatten().collect(),
    )
}

fn list(names: &[String]) -> String {
    match names.split_at(NAMES_SHOWN.min(names.len())) {
        (shown, []) => escaped(&shown.join(", ")),
        (shown, others) => format!("{} and {} more", escaped(&shown.join(", ")), others.len()),
    }
}
