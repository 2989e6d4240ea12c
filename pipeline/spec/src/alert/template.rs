//! The body of a webhook's request, with placeholders such as `{{text}}`.
//!
//! Invariant: a value stays text. In JSON, it can only become a part of a string, and no value is searched for placeholders.

use serde_json::Value;

use crate::kind::sized;
use crate::{Alert, SpecError};

const TEMPLATE_BYTES_MAX: usize = 4 << 10;
/// These describe any number of transitions.
const OF_GROUP: [&str; 7] = ["alert", "stream", "condition", "title", "text", "count", "id"];
/// A template with one of these, or with `key.FIELD`, is filled once for each transition.
const OF_TRANSITION: [&str; 5] = ["state", "key", "value", "time", "since"];

#[derive(Debug)]
pub struct Template {
    /// A template that is not JSON is one string.
    body: Value,
    pub is_json: bool,
    pub is_per_transition: bool,
}

impl Template {
    pub fn parse(alert: &Alert) -> Result<Template, SpecError> {
        let text = &alert.template;
        sized("template", text, TEMPLATE_BYTES_MAX)?;
        let parsed = serde_json::from_str::<Value>(text);
        let start = text.trim_start();
        let is_json = start.starts_with('{') && !start.starts_with("{{") || parsed.as_ref().is_ok_and(Value::is_array);
        let body = match parsed {
            _ if !is_json => Value::String(text.clone()),
            Ok(body) => body,
            Err(error) => {
                let message = format!("is not valid JSON: {error}; a placeholder belongs inside a string");
                return Err(SpecError::new("template", message));
            }
        };
        let mut names = Vec::new();
        fill(&mut body.clone(), &mut |name: &str| {
            names.push(name.to_owned());
            String::new()
        });
        let fields = Vec::from_iter(alert.by.iter().map(|field| format!("key.{field}")));
        let labels = Vec::from_iter(alert.labels.keys().map(|name| format!("labels.{name}")));
        let of_transition = Vec::from_iter(OF_TRANSITION.into_iter().chain(fields.iter().map(String::as_str)));
        let known = OF_GROUP.into_iter().chain(labels.iter().map(String::as_str)).chain(of_transition.iter().copied());
        let known = Vec::from_iter(known);
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(SpecError::new("template", format!("{name:?} is none of {}", known.join(", "))));
        }
        let is_per_transition = names.iter().any(|name| of_transition.contains(&name.as_str()));
        Ok(Template { body, is_json, is_per_transition })
    }

    /// `value` gives the text for a placeholder's name.
    pub fn render(&self, mut value: impl FnMut(&str) -> String) -> String {
        let mut body = self.body.clone();
        fill(&mut body, &mut value);
        match body {
            Value::String(text) => text,
            json => json.to_string(),
        }
    }
}

fn fill(body: &mut Value, value: &mut impl FnMut(&str) -> String) {
    match body {
        Value::String(text) => *text = fill_text(text, value),
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, value)),
        Value::Object(members) => members.values_mut().for_each(|member| fill(member, value)),
        _ => {}
    }
}

fn fill_text(mut rest: &str, value: &mut impl FnMut(&str) -> String) -> String {
    let mut text = String::new();
    while let Some((before, opened)) = rest.split_once("{{")
        && let Some((name, after)) = opened.split_once("}}")
    {
        text += before;
        text += &value(name.trim());
        rest = after;
    }
    text + rest
}
