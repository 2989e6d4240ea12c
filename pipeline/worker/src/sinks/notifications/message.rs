//! What a notification says. Pure.
//!
//! Invariant: a key or a value from a record can't begin a line, a header or a JSON member of its own.

use std::collections::BTreeMap;

use braid_pipeline::Alert;
use braid_pipeline::alert::{Transition, label_name};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::stall::one_line;

/// Chat and push services take a few thousand characters.
const TEXT_LINES_MAX: usize = 10;
const MAIL_LINES_MAX: usize = 1_000;
const LINE_BYTES_MAX: usize = 300;
const TITLE_BYTES_MAX: usize = 200;
/// How Alertmanager spells the end of an alert that fires.
const NO_END: &str = "0001-01-01T00:00:00Z";

pub struct Wording {
    name: String,
    stream: String,
    condition: String,
    labels: BTreeMap<String, String>,
}

pub struct Mail {
    pub id: String,
    pub subject: String,
    pub text: String,
}

/// The same whenever these transitions are sent together.
pub fn id(transitions: &[Transition]) -> String {
    match transitions {
        [only] => only.id.clone(),
        _ => digest(&String::from_iter(transitions.iter().map(|transition| transition.id.as_str())), 16),
    }
}

impl Wording {
    pub fn new(name: &str, spec: &Alert) -> Wording {
        let mut labels = spec.labels.clone();
        labels.insert("alertname".to_owned(), name.to_owned());
        labels.insert("stream".to_owned(), spec.stream.clone());
        let condition = Vec::from_iter(spec.condition_text().split_whitespace()).join(" ");
        Wording { name: name.to_owned(), stream: spec.stream.clone(), condition, labels }
    }

    /// The body of Alertmanager's own webhooks.
    pub fn webhook_payload(&self, transitions: &[Transition]) -> Value {
        let alerts = transitions.iter().map(|transition| {
            let mut alert = self.alert(transition, NO_END);
            alert["status"] = transition.state.name().into();
            alert["fingerprint"] = digest(&alert["labels"].to_string(), 8).into();
            alert["generatorURL"] = "".into();
            alert
        });
        let alerts = Vec::from_iter(alerts);
        json!({
            "version": "4",
            "groupKey": format!("{{}}:{{alertname=\"{}\"}}", self.name),
            "truncatedAlerts": 0,
            "status": if transitions.iter().any(Transition::is_firing) { "firing" } else { "resolved" },
            "receiver": self.name,
            "groupLabels": { "alertname": self.name },
            "commonLabels": common(&alerts, "labels"),
            "commonAnnotations": common(&alerts, "annotations"),
            "externalURL": "",
            "alerts": alerts,
        })
    }

    /// An alert in the format of Alertmanager's API. `firing_end` is its `endsAt` while it fires.
    pub fn alert(&self, transition: &Transition, firing_end: &str) -> Value {
        let mut labels = self.labels.clone();
        labels.extend(transition.key.iter().map(|(field, value)| (label_name(field), value.clone())));
        let mut annotations = json!({ "summary": self.title(std::slice::from_ref(transition)), "id": transition.id });
        if !transition.value.is_null() {
            annotations["value"] = transition.value_words().into();
        }
        let end = if transition.is_firing() { firing_end.to_owned() } else { Transition::time_text(transition.time) };
        json!({
            "labels": labels,
            "annotations": annotations,
            "startsAt": Transition::time_text(transition.since),
            "endsAt": end,
        })
    }

    /// The text for a name in a template. The names about one transition get exactly one.
    pub fn placeholder(&self, name: &str, transitions: &[Transition]) -> String {
        let first = &transitions[0];
        match (name, name.split_once('.')) {
            ("alert", _) => self.name.clone(),
            ("stream", _) => self.stream.clone(),
            ("condition", _) => self.condition.clone(),
            ("title", _) => self.title(transitions),
            ("text", _) => self.text(transitions, TEXT_LINES_MAX),
            ("count", _) => transitions.len().to_string(),
            ("id", _) => id(transitions),
            ("state", _) => first.state.name().to_owned(),
            ("key", _) => first.key_words(),
            ("value", _) => first.value_words(),
            ("time", _) => Transition::time_text(first.time),
            ("since", _) => Transition::time_text(first.since),
            (_, Some(("key", field))) => first.key.get(field).cloned().unwrap_or_default(),
            (_, Some(("labels", label))) => self.labels.get(label).cloned().unwrap_or_default(),
            _ => unreachable!("the template is checked"),
        }
    }

    pub fn mail(&self, transitions: &[Transition]) -> Mail {
        let labels =
            String::from_iter(self.labels.iter().map(|(name, value)| line(&format!("{name}: {value}")) + "\n"));
        let text = format!("{}\n\n{}\n\n{labels}", self.condition, self.text(transitions, MAIL_LINES_MAX));
        // A mail program would decode what follows "=?".
        Mail { id: id(transitions), subject: self.title(transitions).replace("=?", "= ?"), text }
    }

    /// Such as `[FIRING] hot: temp > 30 (device=a)`, or `[3 FIRING, 1 RESOLVED] hot: temp > 30`.
    fn title(&self, transitions: &[Transition]) -> String {
        let Wording { name, condition, .. } = self;
        let title = match transitions {
            [only] if only.key.is_empty() => format!("[{}] {name}: {condition}", state(only)),
            [only] => format!("[{}] {name}: {condition} ({})", state(only), only.key_words()),
            _ => {
                let mut counts = BTreeMap::<String, usize>::new();
                transitions.iter().for_each(|transition| *counts.entry(state(transition)).or_default() += 1);
                let counts = Vec::from_iter(counts.iter().map(|(state, count)| format!("{count} {state}")));
                format!("[{}] {name}: {condition}", counts.join(", "))
            }
        };
        one_line(&title, TITLE_BYTES_MAX)
    }

    /// One line for each transition.
    fn text(&self, transitions: &[Transition], lines_max: usize) -> String {
        let describe = |transition: &Transition| {
            let value =
                if transition.value.is_null() { String::new() } else { format!("value {}", transition.value_words()) };
            let parts = [Transition::time_text(transition.time), state(transition), transition.key_words(), value];
            line(&Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("  "))
        };
        let mut lines = Vec::from_iter(transitions.iter().take(lines_max).map(describe));
        if transitions.len() > lines_max {
            lines.push(format!("and {} more: see braid alert list", transitions.len() - lines_max));
        }
        lines.join("\n")
    }
}

fn state(transition: &Transition) -> String {
    transition.state.name().to_uppercase()
}

fn line(text: &str) -> String {
    one_line(text, LINE_BYTES_MAX)
}

/// The members that this object has in all alerts.
fn common(alerts: &[Value], object: &str) -> Value {
    let mut members = alerts.first().and_then(|first| first[object].as_object()).cloned().unwrap_or_default();
    members.retain(|name, value| alerts.iter().all(|alert| alert[object][name] == *value));
    members.into()
}

fn digest(text: &str, bytes: usize) -> String {
    HEXLOWER.encode(&Sha256::digest(text)[..bytes])
}
