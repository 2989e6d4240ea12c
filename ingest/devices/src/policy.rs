//! What a device may do: its own topics, or what an IoT policy allows.

use std::collections::BTreeMap;
use std::net::IpAddr;

use braid_aws::glob::{Token, matches_action, matches_tokens};
use braid_aws::policy::{self as iam, Conditions, map_statements};
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
}

/// Each action, with its name and the kind of its resources.
const ACTIONS: [(Action, &str, &str); 11] = [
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
];
/// Gateways of the release 0c94f23 don't know these.
const LATER_ACTIONS: [Action; 2] = [Action::GetRetainedMessage, Action::ListRetainedMessages];

/// Who asks.
pub struct Subject<'a> {
    pub thing: Option<&'a str>,
    /// Of its certificate.
    pub common_name: Option<&'a str>,
    pub attributes: &'a BTreeMap<String, String>,
    pub client_id: Option<&'a str>,
    pub address: IpAddr,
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
            let resource = crate::topic::shared_filter(resource).unwrap_or(resource);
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
    resources: Vec<Vec<Piece>>,
    /// The condition `iot:Connection.Thing.IsAttached`.
    is_attached: Option<bool>,
    /// One of its patterns names only [`LATER_ACTIONS`].
    has_later_actions: bool,
}

/// A part of a resource's pattern.
#[derive(Debug)]
enum Piece {
    Glob(Token),
    ClientId,
    ThingName,
    CommonName,
    SourceIp,
    Attribute(String),
}

impl Policy {
    pub fn parse(text: &str) -> Result<Policy, String> {
        if text.len() > POLICY_BYTES_MAX {
            return Err(format!("the policy has {} bytes; the limit is {POLICY_BYTES_MAX}", text.len()));
        }
        let document = iam::Document::parse(&without_labels(text)?)?;
        map_statements(document.statements, Statement::new).map(Policy)
    }

    pub fn has_later_actions(&self) -> bool {
        self.0.iter().any(|statement| statement.has_later_actions)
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
        let (allows, arns) = (!statement.deny, statement.resources.patterns);
        let (mut actions, mut has_later_actions) = (Vec::new(), false);
        for pattern in &statement.actions.patterns {
            let named = ACTIONS.iter().filter(|row| matches_action(pattern, row.1));
            let before = actions.len();
            actions.extend(named.map(|row| row.0));
            has_later_actions |= actions[before..].iter().all(|action| LATER_ACTIONS.contains(action));
            if actions.len() == before {
                return Err(format!("{pattern:?} names none of the actions {}", ACTIONS.map(|row| row.1).join(", ")));
            }
        }
        if let Some(arn) = arns.iter().find(|arn| !allows && arn.contains(":topic/") && arn.contains(['+', '#'])) {
            return Err(format!("{arn:?} would deny nothing: in a policy, + and # are plain text; use *"));
        }
        let resources = arns.iter().map(|arn| parse_resource(arn)).collect::<Result<_, _>>()?;
        let is_attached = statement.conditions.map(parse_condition).transpose()?;
        Ok(Statement { allows, actions, resources, is_attached, has_later_actions })
    }

    fn covers(&self, subject: &Subject, action: Action, resource: &str) -> bool {
        let is_attached = subject.thing.is_some() && subject.thing == subject.client_id;
        let matches = |pattern: &Vec<Piece>| {
            self.expand(pattern, subject).is_some_and(|glob| matches_tokens(glob.into_iter(), resource.chars()))
        };
        self.actions.contains(&action)
            && self.is_attached.is_none_or(|wanted| wanted == is_attached)
            && self.resources.iter().any(matches)
    }

    /// `None` if a variable has no value, or would allow an MQTT wildcard. Its `*` and `?` are plain text.
    fn expand(&self, pattern: &[Piece], subject: &Subject) -> Option<Vec<Token>> {
        let mut glob = Vec::new();
        for piece in pattern {
            let value = match piece {
                Piece::Glob(part) => {
                    glob.push(*part);
                    continue;
                }
                Piece::ClientId => subject.client_id?.to_owned(),
                Piece::ThingName => subject.thing?.to_owned(),
                Piece::CommonName => subject.common_name?.to_owned(),
                Piece::SourceIp => subject.address.to_string(),
                Piece::Attribute(name) => subject.attributes.get(name)?.clone(),
            };
            if self.allows && value.contains(['+', '#']) {
                return None;
            }
            glob.extend(value.chars().map(Token::Char));
        }
        Some(glob)
    }
}

/// Drops the ARN's region and account: a cluster has one registry.
fn parse_resource(arn: &str) -> Result<Vec<Piece>, String> {
    let mut rest = match Vec::from_iter(arn.splitn(6, ':'))[..] {
        ["*"] => "*",
        ["arn", _, "iot", _, _, resource] => resource,
        _ => return Err(format!("the resource {arn:?} is neither * nor arn:aws:iot:REGION:ACCOUNT:KIND/NAME")),
    };
    let plain = |text: &str| Vec::from_iter(text.chars().map(|c| Piece::Glob(c.into())));
    let mut pieces = Vec::new();
    while let Some((before, after)) = rest.split_once("${") {
        let (variable, after) = after.split_once('}').ok_or_else(|| format!("{arn:?} lacks a closing brace"))?;
        let attribute = variable.strip_prefix("iot:Connection.Thing.Attributes[").and_then(|it| it.strip_suffix(']'));
        pieces.extend(plain(before));
        pieces.push(match (variable, attribute) {
            (_, Some(name)) => Piece::Attribute(name.into()),
            ("iot:ClientId", _) => Piece::ClientId,
            ("iot:Connection.Thing.ThingName", _) => Piece::ThingName,
            ("iot:Certificate.Subject.CommonName", _) => Piece::CommonName,
            ("aws:SourceIp", _) => Piece::SourceIp,
            ("*" | "?" | "$", _) => Piece::Glob(Token::Char(char::from(variable.as_bytes()[0]))),
            _ => return Err(format!("the variable ${{{variable}}} is not supported")),
        });
        rest = after;
    }
    pieces.extend(plain(rest));
    Ok(pieces)
}

fn parse_condition(conditions: Conditions) -> Result<bool, String> {
    const KEY: &str = "iot:Connection.Thing.IsAttached";
    only(conditions.keys(), &["Bool"])?;
    only(conditions.values().flat_map(BTreeMap::keys), &[KEY])?;
    let given = conditions.get("Bool").and_then(|keys| keys.get(KEY)).unwrap_or(&Value::Null);
    match given.as_array().map_or(std::slice::from_ref(given), Vec::as_slice) {
        [value] if *value == true || value == "true" => Ok(true),
        [value] if *value == false || value == "false" => Ok(false),
        _ => Err(format!("{KEY} must be true or false")),
    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn subject<'a>(attributes: &'a BTreeMap<String, String>, client_id: &'a str) -> Subject<'a> {
        Subject {
            thing: Some("pump"),
            common_name: None,
            attributes,
            client_id: Some(client_id),
            address: [10, 0, 0, 1].into(),
        }
    }

    fn policy(statements: Value) -> Result<Policy, String> {
        Policy::parse(&json!({ "Version": "2012-10-17", "Statement": statements }).to_string())
    }

    #[test]
    fn a_thing_owns_only_what_has_its_name() {
        let none = BTreeMap::new();
        let pump = subject(&none, "pump");
        for own in ["farm/pump", "+/pump/#", "$aws/things/pump/shadow/#", "$aws/rules/r/farm/pump/t"] {
            assert!(owns(&pump, Action::Subscribe, own), "{own}");
        }
        let others =
            ["pump/x", "farm/pump2", "farm/+/t", "#", "$aws/things/pump2/shadow/get", "$aws/things/+/shadow/#"];
        for other in others.into_iter().chain(["$aws/rules/pump/farm/other", "$braid/pump", "$aws/rules/r/$aws/pump"]) {
            assert!(!owns(&pump, Action::Subscribe, other), "{other}");
        }
        assert!(owns(&pump, Action::Connect, "pump.cli") && !owns(&pump, Action::Connect, "pump-2"));
    }

    #[test]
    fn variables_are_plain_text_and_a_deny_wins() {
        let arn = |resource| format!("arn:aws:iot:eu-west-1:123456789012:{resource}");
        let own = [arn("topic*/d/${iot:ClientId}/*"), arn("topicfilter/site/${iot:Connection.Thing.Attributes[site]}")];
        let policy = policy(json!([
            { "Effect": "Allow", "Action": ["iot:Sub*", "iot:Publish"], "Resource": own },
            { "Effect": "Deny", "Action": "iot:*", "Resource": arn("topic/*/secre?") },
        ]))
        .unwrap();
        let allows = |site: &str, client_id, action, resource| {
            policy.allows(&subject(&BTreeMap::from([("site".into(), site.into())]), client_id), action, resource)
        };
        assert!(allows("", "a", Action::Publish, "d/a/x/y") && allows("n", "a", Action::Subscribe, "site/n"));
        assert!(!allows("", "a", Action::Publish, "d/a/secret") && !allows("", "a", Action::Receive, "d/a/x"));
        assert!(!allows("", "+", Action::Subscribe, "d/+/x") && !allows("", "*", Action::Publish, "d/b/x"));
        assert!(!allows("#", "a", Action::Subscribe, "site/#"));
    }

    #[test]
    fn a_deny_with_an_mqtt_wildcard_is_refused() {
        let deny = |resource| {
            policy(json!({ "Effect": "Deny", "Action": "iot:*", "Resource": format!("arn:aws:iot:*:*:{resource}") }))
        };
        assert!(deny("topic/farm/#").is_err_and(|why| why.contains("use *")));
        assert!(deny("topicfilter/farm/#").is_ok());
    }

    #[test]
    fn all_versions_accept_the_same_policies() {
        let statement = json!({ "Sid": 1, "Effect": "Allow", "Action": [], "Resource": "*" });
        assert!(Policy::parse(&json!({ "Version": 2024, "Id": [], "Statement": statement }).to_string()).is_ok());
        for (element, value) in [("NotAction", json!(null)), ("Principal", json!("*")), ("Condition", json!({}))] {
            let mut statement = statement.clone();
            statement[element] = value;
            assert!(policy(statement).is_err(), "{element}");
        }
    }

    #[test]
    fn a_condition_is_applied_or_refused() {
        let with = |condition| {
            policy(json!({ "Effect": "Allow", "Action": "iot:*", "Resource": "*", "Condition": condition }))
        };
        let attached = with(json!({ "Bool": { "iot:Connection.Thing.IsAttached": ["true"] } })).unwrap();
        let none = BTreeMap::new();
        assert!(attached.allows(&subject(&none, "pump"), Action::Connect, "pump"));
        assert!(!attached.allows(&subject(&none, "other"), Action::Connect, "other"));
        assert!(with(json!({ "StringLike": {} })).unwrap_err().contains("\"StringLike\" is not supported"));
    }
}
