//! A rule: a query, and the actions that take its result. This file says what they write; a gateway writes it.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_stream::limits::{PARTITION_KEY_CHARS_MAX, RECORD_BYTES_MAX};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::sql::{Input, Query, Template};
use crate::table::Document;
use crate::topic::check_topic;
use crate::{new_uuid, registry};

const ACTIONS_MAX: usize = 10;
/// The largest payload of a message.
pub const PAYLOAD_BYTES_MAX: usize = 128 << 10;

/// A rule as it is stored. A gateway refuses what it doesn't know, rather than skip a part of the rule.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleSpec {
    pub sql: String,
    pub actions: Vec<Target>,
    pub error_action: Option<Target>,
}

impl Document for RuleSpec {
    const KIND: &'static str = "rule";
}

/// What AWS's `iot` API was given for the rule of the same name. A disabled rule has only this item.
#[derive(Serialize, Deserialize)]
pub struct RulePayload {
    /// AWS's `TopicRulePayload`.
    pub payload: Value,
    /// Tells whether the rule was replaced in another way since.
    pub spec: RuleSpec,
}

impl Document for RulePayload {
    const KIND: &'static str = "rule-payload";
}

impl RuleSpec {
    /// The streams that its actions and its error action append to.
    pub fn streams(&self) -> BTreeSet<&str> {
        let streams = self.actions.iter().chain(&self.error_action).filter_map(|target| match target {
            Target::Stream { stream, .. } | Target::Delivery { stream, .. } => Some(stream.as_str()),
            Target::Republish { .. } => None,
        });
        streams.collect()
    }
}

/// `key` and `topic` are templates.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Target {
    Stream {
        stream: String,
        key: String,
    },
    /// Appends to the delivery's source, which never changes.
    Delivery {
        delivery: String,
        stream: String,
    },
    Republish {
        topic: String,
    },
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Stream { stream, key } => write!(f, "stream {stream}, key {key}"),
            Target::Delivery { delivery, stream } => write!(f, "delivery {delivery}, through stream {stream}"),
            Target::Republish { topic } => write!(f, "topic {topic}"),
        }
    }
}

impl Target {
    /// AWS's name for the action, and what it writes to.
    fn describe(&self) -> (&'static str, &str) {
        match self {
            Target::Stream { stream, .. } => ("KinesisAction", stream),
            Target::Delivery { delivery, .. } => ("FirehoseAction", delivery),
            Target::Republish { topic } => ("RepublishAction", topic),
        }
    }
}

/// What an action writes.
#[derive(PartialEq, Debug)]
pub enum Effect {
    Append { stream: String, key: String, data: Bytes },
    Republish { topic: String, data: Bytes },
}

/// An action that failed, and would fail again.
#[derive(Clone, Debug)]
pub struct ActionFailure {
    /// The index among the rule's actions.
    pub action: usize,
    pub message: String,
}

pub struct Rule {
    pub name: String,
    pub query: Query,
    actions: Vec<Action>,
    error_action: Option<Action>,
}

struct Action {
    target: Target,
    template: Template,
}

impl Rule {
    pub fn compile(name: &str, spec: &RuleSpec) -> Result<Rule, String> {
        if spec.actions.len() > ACTIONS_MAX {
            return Err(format!("the rule has {} actions; the limit is {ACTIONS_MAX}", spec.actions.len()));
        }
        Ok(Rule {
            name: name.into(),
            query: Query::parse(&spec.sql)?,
            actions: spec.actions.iter().map(Action::compile).collect::<Result<_, _>>()?,
            error_action: spec.error_action.as_ref().map(Action::compile).transpose()?,
        })
    }

    /// Each action has an effect, with its index, or a failure; neither if WHERE drops the message. The caller has
    /// matched the topic.
    pub fn evaluate(&self, input: &Input) -> (Vec<(usize, Effect)>, Vec<ActionFailure>) {
        let (mut effects, mut failures) = (Vec::new(), Vec::new());
        let Some(result) = self.query.evaluate(input).transpose() else { return (effects, failures) };
        for (index, action) in self.actions.iter().enumerate() {
            match result.clone().and_then(|data| action.effect(input, data)) {
                Ok(effect) => effects.push((index, effect)),
                Err(message) => failures.push(ActionFailure { action: index, message }),
            }
        }
        (effects, failures)
    }

    /// The error document about these failures.
    pub fn report(&self, input: &Input, failures: &[ActionFailure]) -> Value {
        let describe = |failure: &ActionFailure| {
            let (action, resource) = self.actions[failure.action].target.describe();
            json!({ "failedAction": action, "failedResource": resource, "errorMessage": failure.message })
        };
        error_document(Some(&self.name), input, failures.iter().map(describe).collect())
    }

    /// What the error action writes, if there is one.
    pub fn error_effect(&self, input: &Input, report: &Value) -> Option<Result<Effect, String>> {
        Some(self.error_action.as_ref()?.effect(input, report.to_string().into()))
    }
}

/// AWS's document about a message that could not be stored, with `thingName` added.
pub fn error_document(rule: Option<&str>, input: &Input, failures: Vec<Value>) -> Value {
    json!({
        "ruleName": rule,
        "topic": input.topic,
        "clientId": input.client_id,
        "thingName": input.thing,
        "base64OriginalPayload": BASE64_STANDARD.encode(input.payload),
        "failures": failures,
    })
}

impl Action {
    fn compile(target: &Target) -> Result<Action, String> {
        let template = match target {
            Target::Stream { stream, .. } | Target::Delivery { stream, .. } if stream == registry::BUS => {
                return Err(format!("the stream {stream} belongs to the gateways: republish instead"));
            }
            Target::Stream { key, .. } => Template::parse(key)?,
            Target::Delivery { .. } => Template::parse("")?,
            Target::Republish { topic } => {
                // AWS wants `$$aws/…` here.
                let template =
                    Template::parse(topic.strip_prefix('$').filter(|it| it.starts_with('$')).unwrap_or(topic))?;
                check_topic(&template.outline())?;
                template
            }
        };
        Ok(Action { target: target.clone(), template })
    }

    fn effect(&self, input: &Input, data: Bytes) -> Result<Effect, String> {
        // Half of a record leaves room for its key, and for the envelope of a republished message.
        if data.len() as u64 > RECORD_BYTES_MAX / 2 {
            return Err(format!("the result has {} bytes; the limit is {}", data.len(), RECORD_BYTES_MAX / 2));
        }
        let text = self.template.render(input)?;
        match &self.target {
            Target::Stream { .. } if text.is_empty() || text.chars().count() > PARTITION_KEY_CHARS_MAX => {
                Err(format!("the partition key must have 1 to {PARTITION_KEY_CHARS_MAX} characters"))
            }
            Target::Stream { stream, .. } => Ok(Effect::Append { stream: stream.clone(), key: text, data }),
            Target::Delivery { stream, .. } => Ok(Effect::Append { stream: stream.clone(), key: new_uuid(), data }),
            Target::Republish { .. } => {
                check_topic(&text)?;
                // Otherwise a value from the payload could lead into another thing's shadow.
                let outline = self.template.outline();
                if text.starts_with('$')
                    && (!outline.starts_with('$') || outline.split('/').count() != text.split('/').count())
                {
                    return Err(format!("a value may not lead to the reserved topic {text:?}"));
                }
                Ok(Effect::Republish { topic: text, data })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn republish(topic: &str, payload: &'static str) -> Result<Effect, String> {
        let actions = vec![Target::Republish { topic: topic.into() }];
        let rule = Rule::compile("r", &RuleSpec { sql: "SELECT * FROM '#'".into(), actions, error_action: None })?;
        let (mut effects, mut failures) = rule.evaluate(&Input::new("farm/pump", &Bytes::from(payload), None, "", 0));
        effects.pop().map(|(_, effect)| effect).ok_or_else(|| failures.remove(0).message)
    }

    #[test]
    fn a_payload_cannot_steer_into_reserved_topics() {
        let shadow = "$aws/things/pump/shadow/update".to_owned();
        let effect = republish("$$aws/things/${topic(2)}/shadow/update", "{}");
        assert_eq!(effect, Ok(Effect::Republish { topic: shadow, data: "{}".into() }));
        assert!(republish("${to}", r#"{"to":"$aws/things/x/shadow/delete"}"#).unwrap_err().contains("reserved"));
        assert!(republish("$aws/things/${a}/shadow/get", r#"{"a":"x/y"}"#).unwrap_err().contains("reserved"));
        assert!(republish("out/${to}", r##"{"to":"#"}"##).unwrap_err().contains("wildcard"));
        assert!(republish("out/${to}", "{}").unwrap_err().contains("${to} has no value"));
        assert!(republish("out/+", "{}").unwrap_err().contains("wildcard"));
    }
}
