//! What a device may do: its own topics, or what an IoT policy allows.

mod condition;
mod pattern;
#[cfg(test)]
mod tests;
mod variable;

use std::collections::BTreeMap;
use std::net::IpAddr;

use braid_aws::glob::matches_action;
use braid_aws::policy::{self as iam, map_statements};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::condition::Condition;
use self::pattern::Pattern;
use crate::table::Document;
use crate::topic::direct_to_rule;

/// The built-in policy for applications that serve many devices.
pub const ALL_TOPICS: &str = "all-topics";
const POLICY_BYTES_MAX: usize = 8 << 10;

#[derive(Serialize, Deserialize)]
pub struct PolicyText {
    pub text: String,
    /// `None`: the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

impl PolicyText {
    /// What [`ALL_TOPICS`] grants.
    pub fn all_topics() -> PolicyText {
        let text = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}"#;
        PolicyText { text: text.into(), version: None }
    }

    pub fn version(&self) -> u64 {
        self.version.unwrap_or(1)
    }
}

impl Document for PolicyText {
    const KIND: &'static str = "policy";
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Connect,
    Publish,
    RetainPublish,
    Subscribe,
    Receive,
    GetThingShadow,
    UpdateThingShadow,
    DeleteThingShadow,
    ListNamedShadowsForThing,
    GetRetainedMessage,
    ListRetainedMessages,
    GetPendingJobExecutions,
    StartNextPendingJobExecution,
    DescribeJobExecution,
    UpdateJobExecution,
}

/// Each action, with its name and the kind of its resources.
const ACTIONS: [(Action, &str, &str); 15] = [
    (Action::Connect, "iot:Connect", "client"),
    (Action::Publish, "iot:Publish", "topic"),
    (Action::RetainPublish, "iot:RetainPublish", "topic"),
    (Action::Subscribe, "iot:Subscribe", "topicfilter"),
    (Action::Receive, "iot:Receive", "topic"),
    (Action::GetThingShadow, "iot:GetThingShadow", "thing"),
    (Action::UpdateThingShadow, "iot:UpdateThingShadow", "thing"),
    (Action::DeleteThingShadow, "iot:DeleteThingShadow", "thing"),
    (Action::ListNamedShadowsForThing, "iot:ListNamedShadowsForThing", "thing"),
    (Action::GetRetainedMessage, "iot:GetRetainedMessage", "topic"),
    (Action::ListRetainedMessages, "iot:ListRetainedMessages", ""),
    (Action::GetPendingJobExecutions, "iot:GetPendingJobExecutions", "thing"),
    (Action::StartNextPendingJobExecution, "iot:StartNextPendingJobExecution", "thing"),
    (Action::DescribeJobExecution, "iot:DescribeJobExecution", "thing"),
    (Action::UpdateJobExecution, "iot:UpdateJobExecution", "thing"),
];

/// The oldest gateways that can parse a policy. On older ones, it would grant nothing.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Dialect {
    First,
    /// From the release c9a1787e on: the actions on retained messages.
    Retained,
    /// Job actions, and most conditions and variables.
    Conditions,
}

impl Action {
    pub fn is_about_jobs(self) -> bool {
        use Action::*;
        matches!(
            self,
            GetPendingJobExecutions | StartNextPendingJobExecution | DescribeJobExecution | UpdateJobExecution
        )
    }

    fn dialect(self) -> Dialect {
        match self {
            Action::GetRetainedMessage | Action::ListRetainedMessages => Dialect::Retained,
            _ if self.is_about_jobs() => Dialect::Conditions,
            _ => Dialect::First,
        }
    }
}

/// Who asks.
pub struct Subject<'a> {
    pub thing: Option<&'a str>,
    pub attributes: &'a BTreeMap<String, String>,
    pub certificate_id: Option<&'a str>,
    /// The subject of its certificate, as pairs such as `CommonName` and `pump`. `None`: it has only the thing's name.
    pub names: Option<&'a [(&'static str, String)]>,
    pub client_id: Option<&'a str>,
    pub connect: &'a ConnectAttributes,
    pub address: IpAddr,
}

/// What an MQTT client has asked for in its CONNECT.
#[derive(Default)]
pub struct ConnectAttributes {
    pub is_persistent: bool,
    pub will_topic: Option<String>,
}

/// The rights of a thing without a policy. Its topics have its name as their second level.
pub fn owns(subject: &Subject, action: Action, resource: &str) -> bool {
    let Some(thing) = subject.thing else { return false };
    let continues = |rest: &str, prefix: &str, separator: char| {
        rest.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(separator))
    };
    match action {
        // No thing's name has a dot.
        Action::Connect => continues(resource, thing, '.'),
        Action::Publish | Action::RetainPublish | Action::Subscribe | Action::Receive | Action::GetRetainedMessage => {
            // Only in a subscription is `$queue/` or `$share/GROUP/` a prefix. In a topic, it counts as levels.
            let resource = match crate::topic::shared_filter(resource) {
                Some(filter) if action == Action::Subscribe => filter,
                _ => resource,
            };
            if let Some(rest) = resource.strip_prefix("$aws/things/") {
                return continues(rest, thing, '/');
            }
            // A mosquitto bridge reports its state here.
            if let Some(rest) = resource.strip_prefix("$SYS/broker/connection/") {
                return rest.strip_suffix("/state").is_some_and(|client_id| continues(client_id, thing, '.'));
            }
            let topic = direct_to_rule(resource).map_or(resource, |(_, topic)| topic);
            !topic.starts_with('$') && topic.split('/').nth(1) == Some(thing)
        }
        _ => resource == thing,
    }
}

#[derive(Debug)]
pub struct Policy(Vec<Statement>);

#[derive(Debug)]
struct Statement {
    allows: bool,
    actions: Vec<Action>,
    resources: Vec<Pattern>,
    conditions: Vec<Condition>,
    dialect: Dialect,
}

impl Policy {
    pub fn parse(text: &str) -> Result<Policy, String> {
        if text.len() > POLICY_BYTES_MAX {
            return Err(format!("the policy has {} bytes; the limit is {POLICY_BYTES_MAX}", text.len()));
        }
        let document = iam::Document::parse(&without_labels(text)?)?;
        map_statements(document.statements, Statement::new).map(Policy)
    }

    pub fn dialect(&self) -> Dialect {
        self.0.iter().map(|statement| statement.dialect).max().unwrap_or(Dialect::First)
    }

    pub fn allows(&self, subject: &Subject, action: Action, resource: &str) -> bool {
        self.verdict(subject, action, resource) == Some(true)
    }

    /// A Deny wins. `None`: no statement applies.
    pub fn verdict(&self, subject: &Subject, action: Action, resource: &str) -> Option<bool> {
        let (_, _, kind) = ACTIONS.iter().find(|row| row.0 == action).expect("the table is complete");
        let resource = format!("{kind}/{resource}");
        let covering = self.0.iter().filter(|statement| statement.covers(subject, action, &resource));
        covering.map(|statement| statement.allows).min()
    }
}

impl Statement {
    fn new(statement: iam::Statement) -> Result<Statement, String> {
        let allows = !statement.deny;
        let arns = statement.resources.patterns;
        let mut actions = Vec::new();
        let mut dialect = Dialect::First;
        for pattern in &statement.actions.patterns {
            let named = named_actions(pattern)?;
            dialect = dialect.max(named.iter().map(|action| action.dialect()).min().expect("it names one"));
            actions.extend(named);
        }
        if let Some(arn) = arns.iter().find(|arn| !allows && arn.contains(":topic/") && arn.contains(['+', '#'])) {
            return Err(format!("{arn:?} would deny nothing: in a policy, + and # are plain text; use *"));
        }
        let resources = arns.iter().map(|arn| Pattern::from_arn(arn)).collect::<Result<Vec<_>, _>>()?;
        let conditions = statement.conditions.map(Condition::parse_all).transpose()?.unwrap_or_default();
        let parts = resources.iter().map(Pattern::dialect).chain(conditions.iter().map(Condition::dialect));
        let dialect = parts.fold(dialect, Dialect::max);
        Ok(Statement { allows, actions, resources, conditions, dialect })
    }

    fn covers(&self, subject: &Subject, action: Action, resource: &str) -> bool {
        // In an Allow, a variable with `+` or `#` would open other devices' topics.
        let is_safe = |value: &str| !(self.allows && value.contains(['+', '#']));
        self.actions.contains(&action)
            && self.conditions.iter().all(|condition| condition.holds(subject))
            && self.resources.iter().any(|pattern| pattern.matches(subject, resource, is_safe))
    }
}

/// AWS gives the job actions two prefixes.
fn named_actions(pattern: &str) -> Result<Vec<Action>, String> {
    let is_named = |action: Action, name: &str| {
        matches_action(pattern, name)
            || action.is_about_jobs() && matches_action(pattern, &name.replace("iot:", "iotjobsdata:"))
    };
    let named = Vec::from_iter(ACTIONS.iter().filter(|row| is_named(row.0, row.1)).map(|row| row.0));
    if named.is_empty() {
        return Err(format!("{pattern:?} names none of the actions {}", ACTIONS.map(|row| row.1).join(", ")));
    }
    Ok(named)
}

/// Drops `Version`, `Id` and `Sid`, in which stored policies may have any value. Refuses the elements that IoT lacks.
fn without_labels(text: &str) -> Result<String, String> {
    let mut policy: Value = serde_json::from_str(text).map_err(|error| format!("the policy is not JSON: {error}"))?;
    let members = policy.as_object_mut().ok_or("expected an object with Version and Statement")?;
    members.retain(|name, _| name != "Version" && name != "Id");
    let statements = match members.get_mut("Statement").ok_or("Statement is missing")? {
        Value::Array(all) => all.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    map_statements(statements, |statement| {
        let members = statement.as_object_mut().ok_or("expected an object with Effect, Action and Resource")?;
        members.remove("Sid");
        only(members.keys(), &["Effect", "Action", "Resource", "Condition"])
    })?;
    Ok(policy.to_string())
}

fn only<'a>(mut names: impl Iterator<Item = &'a String>, known: &[&str]) -> Result<(), String> {
    match names.find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(format!("{name:?} is not supported here; only {}", known.join(", "))),
        None => Ok(()),
    }
}

/// The part of an ARN behind its account. A cluster has one registry, so the region and the account don't count.
fn without_account(arn: &str) -> Result<&str, String> {
    match Vec::from_iter(arn.splitn(6, ':'))[..] {
        ["*"] => Ok("*"),
        ["arn", _, "iot", _, _, resource] => Ok(resource),
        _ => Err(format!("the resource {arn:?} is neither * nor arn:aws:iot:REGION:ACCOUNT:KIND/NAME")),
    }
}
