//! The syntax of a policy document: "Grammar of the IAM JSON policy language" in IAM's documentation.
//!
//! Invariant: an unknown element is refused, because it may restrict what its statement allows.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Operator → key → one value or a list.
pub type Conditions = BTreeMap<String, BTreeMap<String, Value>>;

pub struct Document {
    pub version: Option<String>,
    pub statements: Vec<Statement>,
}

pub struct Statement {
    pub deny: bool,
    /// By kind, such as `AWS`. The principal `"*"` has that kind too.
    pub principals: Option<BTreeMap<String, Vec<String>>>,
    pub actions: Patterns,
    pub resources: Patterns,
    pub conditions: Option<Conditions>,
}

/// `Action` or `Resource`; if negated, `NotAction` or `NotResource`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patterns {
    pub is_negated: bool,
    pub patterns: Vec<String>,
}

impl Document {
    /// The error names the statement and the element.
    pub fn parse(text: &str) -> Result<Document, String> {
        let document: DocumentJson = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let statements = match document.statement {
            Value::Array(all) => all,
            one => vec![one],
        };
        let parse = |json| serde_json::from_value(json).map_err(|error| error.to_string()).and_then(Statement::new);
        Ok(Document { version: document.version, statements: map_statements(statements, parse)? })
    }
}

/// Converts each statement. An error gets the statement's number, from 1.
pub fn map_statements<S, T>(
    statements: impl IntoIterator<Item = S>,
    convert: impl Fn(S) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let numbered = |(statement, number)| convert(statement).map_err(|why| format!("statement {number}: {why}"));
    statements.into_iter().zip(1..).map(numbered).collect()
}

/// Whether `Effect` denies.
pub fn parse_effect(effect: &str) -> Result<bool, String> {
    match effect {
        "Allow" => Ok(false),
        "Deny" => Ok(true),
        other => Err(format!("Effect {other:?} is not allowed: Allow or Deny")),
    }
}

impl Statement {
    fn new(json: StatementJson) -> Result<Statement, String> {
        let principals = |principal| match principal {
            PrincipalJson::Text(text) => BTreeMap::from([("AWS".to_owned(), vec![text])]),
            PrincipalJson::ByKind(kinds) => kinds.into_iter().map(|(kind, texts)| (kind, texts.into())).collect(),
        };
        Ok(Statement {
            deny: parse_effect(&json.effect)?,
            principals: json.principal.map(principals),
            actions: Patterns::either("Action", json.action, json.not_action)?,
            resources: Patterns::either("Resource", json.resource, json.not_resource)?,
            conditions: json.condition,
        })
    }
}

impl Patterns {
    pub fn any_of(patterns: Vec<String>) -> Patterns {
        Patterns { is_negated: false, patterns }
    }

    /// Whether one of the patterns matches; if negated, whether none does.
    pub fn holds(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.patterns.iter().any(|pattern| matches(pattern)) != self.is_negated
    }

    fn either(name: &str, these: Option<Texts>, others: Option<Texts>) -> Result<Patterns, String> {
        match (these, others) {
            (Some(these), None) => Ok(Patterns::any_of(these.into())),
            (None, Some(others)) => Ok(Patterns { is_negated: true, patterns: others.into() }),
            _ => Err(format!("it must have either {name} or Not{name}")),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct DocumentJson {
    version: Option<String>,
    #[serde(rename = "Id")]
    _id: Option<String>,
    /// One statement, or a list of them.
    statement: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct StatementJson {
    #[serde(rename = "Sid")]
    _sid: Option<String>,
    effect: String,
    principal: Option<PrincipalJson>,
    action: Option<Texts>,
    not_action: Option<Texts>,
    resource: Option<Texts>,
    not_resource: Option<Texts>,
    #[serde(default, deserialize_with = "not_null")]
    condition: Option<Conditions>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "Principal must be \"*\", or an object with the key AWS")]
enum PrincipalJson {
    Text(String),
    ByKind(BTreeMap<String, Texts>),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "actions and resources must be a string or a list of strings")]
enum Texts {
    One(String),
    Several(Vec<String>),
}

impl From<Texts> for Vec<String> {
    fn from(texts: Texts) -> Vec<String> {
        match texts {
            Texts::One(text) => vec![text],
            Texts::Several(texts) => texts,
        }
    }
}

fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Conditions>, D::Error> {
    Conditions::deserialize(deserializer).map(Some)
}
