//! Rights as the options of `braid access` state them, and the policy that they stand for.
//!
//! Invariant: an option changes only its own part of a user's rights, so nobody gains a right that the command did not name.

use std::fmt;

use braid_node::granted_actions;
use serde_json::{Value, json};

/// Rights that fit into one Allow statement. An empty list does not restrict; streams and tables together are one list.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct Rights {
    /// An allowed action, such as kinesis:PutRecord, also with * and ?; can be repeated
    #[arg(long, value_name = "ACTION")]
    pub allow: Vec<String>,
    /// An allowed stream, also with * and ?; can be repeated
    #[arg(long = "stream", value_name = "STREAM")]
    pub streams: Vec<String>,
    /// An allowed lease table of KCL, also with * and ?; can be repeated
    #[arg(long = "table", value_name = "TABLE")]
    pub tables: Vec<String>,
    #[arg(skip)]
    pub networks: Vec<String>,
    #[arg(skip)]
    pub partition_keys: Vec<String>,
}

/// The condition on partition keys. Calls other than puts have none.
const KEY_OPERATOR: &str = "StringLikeIfExists";
const KEY: &str = "braid:PartitionKey";

/// A command, the action that shows a wish to use it, and all actions that it needs.
const COMMANDS: &[(&str, &str, &[&str])] = &[
    ("put", "kinesis:PutRecord", &["kinesis:PutRecords", "kinesis:DescribeStream", "kinesis:ListShards"]),
    ("get", "kinesis:GetRecords", &["kinesis:GetShardIterator", "kinesis:ListShards"]),
];

impl Rights {
    /// The rights that a user's policy gives; `None` if options can't express it.
    pub fn from_policy(policy: Option<&str>) -> Option<Rights> {
        let Some(policy) = policy else { return Some(Rights::default()) };
        let policy: Value = serde_json::from_str(policy).ok()?;
        let statement = &policy["Statement"][0];
        let names = |prefix: &str| {
            let names = texts(&statement["Resource"]).filter_map(|arn| arn.strip_prefix(prefix));
            names.filter(|name| !name.contains('/')).map(str::to_owned).collect()
        };
        let rights = Rights {
            allow: texts(&statement["Action"]).map(str::to_owned).collect(),
            streams: names("*:stream/"),
            tables: names("*:table/"),
            networks: texts(&statement["Condition"]["IpAddress"]["aws:SourceIp"]).map(str::to_owned).collect(),
            partition_keys: texts(&statement["Condition"][KEY_OPERATOR][KEY]).map(str::to_owned).collect(),
        };
        (rights.document() == policy).then_some(rights)
    }

    /// The policy of a user with these rights. `None` if everything is allowed.
    pub fn policy(&self) -> Option<String> {
        (*self != Rights::default()).then(|| self.document().to_string())
    }

    /// These rights, with the parts that they leave out taken from `before`.
    pub fn over(self, before: Rights) -> Rights {
        let or = |given: Vec<String>, before| if given.is_empty() { before } else { given };
        Rights {
            allow: or(self.allow, before.allow),
            streams: or(self.streams, before.streams),
            tables: or(self.tables, before.tables),
            networks: or(self.networks, before.networks),
            partition_keys: or(self.partition_keys, before.partition_keys),
        }
    }

    /// Refuses a misspelt action, and a name that no stream or table can have.
    pub fn check(&self) -> Result<(), String> {
        self.allow.iter().try_for_each(|pattern| granted_actions(pattern).map(drop))?;
        match self
            .streams
            .iter()
            .chain(&self.tables)
            .find(|name| name.is_empty() || name.contains([',', ' ']) || name.starts_with("arn:"))
        {
            Some(name) => Err(format!("{name:?} is not a name: give one name to each --stream or --table")),
            None => Ok(()),
        }
    }

    /// Whether they allow a put of the Kinesis or gRPC API.
    pub fn allows_puts(&self) -> bool {
        let mut granted = self.allow.iter().flat_map(|pattern| granted_actions(pattern).unwrap_or_default());
        granted.any(|action| action.starts_with("kinesis:PutRecord"))
    }

    /// What these rights lack for their likely purpose.
    pub fn notes(&self) -> Vec<String> {
        let granted: Vec<&str> =
            self.allow.iter().flat_map(|pattern| granted_actions(pattern).unwrap_or_default()).collect();
        let mut notes = Vec::new();
        for (command, sign, needs) in COMMANDS {
            let missing: String = needs
                .iter()
                .filter(|action| !granted.contains(action))
                .flat_map(|action| [" --allow ", action])
                .collect();
            if granted.iter().any(|action| action.starts_with(sign)) && !missing.is_empty() {
                notes.push(format!("`braid {command}` and the Rust client also need{missing}"));
            }
        }
        if self.allow.iter().any(|pattern| pattern.starts_with("dynamodb:"))
            && !self.streams.is_empty()
            && self.tables.is_empty()
        {
            notes.push("No lease table is allowed: add --table 'APPLICATION*'".into());
        }
        notes
    }

    /// The policy with these rights.
    pub fn document(&self) -> Value {
        let or_all = |list: Vec<String>| if list.is_empty() { vec!["*".into()] } else { list };
        let streams =
            self.streams.iter().map(|name| [format!("*:stream/{name}"), format!("*:stream/{name}/consumer/*")]);
        let tables = self.tables.iter().map(|name| [format!("*:table/{name}"), format!("*:table/{name}/index/*")]);
        let resources = or_all(streams.chain(tables).flatten().collect());
        let mut statement = json!({ "Effect": "Allow", "Action": or_all(self.allow.clone()), "Resource": resources });
        if !self.networks.is_empty() {
            statement["Condition"] = json!({ "IpAddress": { "aws:SourceIp": self.networks } });
        }
        if !self.partition_keys.is_empty() {
            statement["Condition"][KEY_OPERATOR] = json!({ KEY: self.partition_keys });
        }
        json!({ "Version": "2012-10-17", "Statement": [statement] })
    }
}

/// `kinesis:Get* on clicks from 10.1.0.0/16`
impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actions = self.allow.join(", ");
        f.write_str(if ["", "*"].contains(&actions.as_str()) { "everything" } else { &actions })?;
        let tables = self.tables.iter().map(|name| format!("table {name}"));
        let resources: Vec<String> = self.streams.iter().cloned().chain(tables).collect();
        let limits = [("on", &resources), ("with the partition key", &self.partition_keys), ("from", &self.networks)];
        let mut limits = limits.into_iter().filter(|(_, list)| !list.is_empty());
        limits.try_for_each(|(word, list)| write!(f, " {word} {}", list.join(", ")))
    }
}

/// What a user's policy allows: in words if it is a simple one, else as JSON on one line.
pub fn describe(policy: Option<&str>) -> String {
    Rights::from_policy(policy).map_or_else(|| to_json(policy).to_string(), |rights| rights.to_string())
}

/// A user's policy for JSON output.
pub fn to_json(policy: Option<&str>) -> Value {
    policy.map(|text| serde_json::from_str(text).unwrap_or_else(|_| json!(text))).unwrap_or_default()
}

/// What the author of a valid policy should know about it.
pub fn policy_notes(policy: Option<&str>) -> Vec<String> {
    let mut notes = Rights::from_policy(policy).map(|rights| rights.notes()).unwrap_or_default();
    let policy = to_json(policy);
    let actions = each(&policy["Statement"]).iter().flat_map(|statement| texts(&statement["Action"]));
    let foreign: Vec<&str> =
        actions.filter(|pattern| granted_actions(pattern).is_ok_and(|all| all.is_empty())).collect();
    if !foreign.is_empty() {
        notes.push(format!("Braid does not serve these actions, so they have no effect: {}", foreign.join(", ")));
    }
    notes
}

/// In a policy, a single value can stand for a list.
fn each(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn texts(value: &Value) -> impl Iterator<Item = &str> {
    each(value).iter().filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer() -> Rights {
        Rights { allow: vec!["kinesis:Put*".into()], streams: vec!["clicks".into()], ..Rights::default() }
    }

    #[test]
    fn an_option_keeps_the_other_restrictions() {
        let before = Rights::from_policy(writer().policy().as_deref()).unwrap();
        let given = Rights { networks: vec!["10.0.0.0/8".into()], tables: vec!["app*".into()], ..Rights::default() };
        let after = given.over(before.clone()).policy();
        assert_eq!(describe(after.as_deref()), "kinesis:Put* on clicks, table app* from 10.0.0.0/8");
        assert_eq!(Rights::default().over(before), writer());
    }

    #[test]
    fn a_policy_that_says_more_than_options_can_is_not_summarized() {
        let policy = writer().policy().unwrap();
        for (from, to) in [("Allow", "Deny"), ("Resource", "NotResource"), ("*:stream", "arn:aws:kinesis:a:b:stream")] {
            assert_eq!(Rights::from_policy(Some(&policy.replace(from, to))), None, "{to}");
        }
    }

    #[test]
    fn notes_name_what_is_missing_or_has_no_effect() {
        let mut rights = writer();
        rights.allow.extend(["dynamodb:*".into(), "cloudwatch:PutMetricData".into()]);
        let notes = policy_notes(rights.policy().as_deref()).join("\n");
        for part in
            ["need --allow kinesis:DescribeStream --allow kinesis:ListShards", "--table", "no effect: cloudwatch:"]
        {
            assert!(notes.contains(part), "{part}: {notes}");
        }
    }
}
