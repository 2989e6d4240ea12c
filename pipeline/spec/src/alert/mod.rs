//! The defaults and checks of an alert, except for what its SQL means: that takes DuckDB.

mod recipient;
mod template;
mod transition;

use std::collections::BTreeSet;

use braid_schema::tokens::tokens;
use braid_stream::limits::HOUR_MS;

use crate::kind::{require, sized, start, stream_name, unchanged, within};
use crate::schema::check_name;
use crate::{Alert, Query, Spec, SpecError, Uses, Window, limits, secret};
pub use recipient::{Recipient, check_address};
pub use template::Template;
pub use transition::{AlertState, Cause, Latest, Moment, Transition};

/// The keys that an alert keeps at once.
pub const KEYS_MAX: usize = 200_000;
pub const BY_FIELDS_MAX: usize = 8;
pub const LABELS_MAX: usize = 16;
pub const LABEL_BYTES_MAX: usize = 200;
/// Of a condition, a filter and a value.
pub const EXPRESSION_BYTES_MAX: usize = 2 << 10;
/// A worker reads the records of this time again after a failure, so retention must exceed it.
pub const HOLD_MS_MAX: u64 = 168 * HOUR_MS;
pub const FORGET_MS_MAX: u64 = 8_760 * HOUR_MS;
/// It adds to the delay of every transition.
pub const LATE_MS_DEFAULT: u64 = 1_000;
pub const LATE_MS_MAX: u64 = 300_000;
/// Long enough for a thousand transitions to pass one shard's write limit.
pub const MAIL_GROUP_WAIT_MS_DEFAULT: u64 = 10_000;
/// A successor reads this much more, for records that were committed long after their arrival.
const REREAD_MARGIN_MS: u64 = 2 * limits::LATE_MS_DEFAULT;
/// The labels that every notification has.
pub const OWN_LABELS: [&str; 2] = ["alertname", "stream"];

impl Spec for Alert {
    const KIND: &'static str = "alert";

    fn complete(&mut self, now_ms: u64) -> Result<Uses, SpecError> {
        self.complete_condition()?;
        self.check_labels()?;
        let query = self.query("SELECT 1".into()).complete(now_ms)?;
        let reach_ms = self.reach_ms();
        let mut uses = Uses {
            start_ms: start(&mut self.start_ms, now_ms.saturating_sub(reach_ms))?,
            output_stream: Some(stream_name("output_stream", &self.output_stream)?),
            ..query
        };
        self.check_notifications(&mut uses)?;
        Ok(uses)
    }

    fn check_update(&self, old: &Alert) -> Result<(), SpecError> {
        unchanged("by", &self.by, &old.by)?;
        let without_window = |alert: &Alert| Query { window: None, ..alert.query(String::new()) };
        without_window(self).check_update(&without_window(old))
    }
}

impl Alert {
    /// The query that runs this SQL on the alert's records or windows.
    pub fn query(&self, sql: String) -> Query {
        let window = |size_ms| Window {
            size_ms,
            hop_ms: self.hop_ms.or(Some(size_ms)),
            late_ms: self.late_ms,
            ..Window::default()
        };
        Query {
            stream: self.stream.clone(),
            start_ms: self.start_ms,
            sql,
            output_stream: self.output_stream.clone(),
            window: self.window_ms.map(window),
            schema: self.schema.clone(),
            declared: self.declared.clone(),
            sees_metadata: self.sees_metadata,
            ..Query::default()
        }
    }

    /// The records of this long before a time decide what is due after it, given which keys fire.
    pub fn reach_ms(&self) -> u64 {
        let windows_ms = self.window_ms.map_or(0, |size_ms| size_ms + 2 * self.hop_ms.unwrap_or(size_ms));
        self.silent_ms() + windows_ms + self.for_ms.max(self.resolve_after_ms) + REREAD_MARGIN_MS
    }

    /// Whether the condition, the filter or the value mentions this field.
    pub fn computes_with(&self, name: &str) -> bool {
        [&self.when, &self.filter, &self.value].into_iter().any(|expression| names(expression, name))
    }

    /// `None` if it sends no notifications.
    pub fn recipient(&self) -> Result<Option<Recipient>, SpecError> {
        if self.to.is_empty() { Ok(None) } else { Recipient::parse(&self.to).map(Some) }
    }

    /// The same condition, without a destination and its settings.
    pub fn without_notifications(self) -> Alert {
        Alert {
            to: String::new(),
            template: String::new(),
            labels: [].into(),
            group_wait_ms: None,
            signed: false,
            ..self
        }
    }

    /// The condition in words, such as `temp > 30 for 1m`.
    pub fn condition_text(&self) -> String {
        let mut text = match self.silent_ms {
            Some(silent_ms) => format!("silent for {}", span_text(silent_ms)),
            None => self.when.trim().to_owned(),
        };
        if let Some(window_ms) = self.window_ms {
            text += &format!(" in {}", span_text(window_ms));
        }
        if self.for_ms > 0 {
            text += &format!(" for {}", span_text(self.for_ms));
        }
        text
    }

    fn complete_condition(&mut self) -> Result<(), SpecError> {
        for (field, expression) in [("when", &self.when), ("filter", &self.filter), ("value", &self.value)] {
            sized(field, expression, EXPRESSION_BYTES_MAX)?;
        }
        if let Some(silent_ms) = self.silent_ms {
            within("silent_ms", silent_ms, limits::QUERY_WINDOW_MS_MIN..=HOLD_MS_MAX)?;
            require("when", self.when.is_empty(), "does not apply to silence")?;
            require("value", self.value.is_empty(), "does not apply to silence")?;
            // A successor could not tell whether a key has come back briefly since it fired.
            let has_both = self.forget_ms.is_some() && self.resolve_after_ms > 0;
            require("forget_ms", !has_both, "does not apply with a time to resolve after")?;
            require("window_ms", self.window_ms.is_none(), "does not apply to silence")?;
            require("for_ms", self.for_ms == 0, "does not apply to silence, which has its own time")?;
        } else {
            require("when", !self.when.trim().is_empty(), "give a condition, or a time of silence")?;
            require("forget_ms", self.forget_ms.is_none(), "applies only to silence")?;
            let names_bounds = names(&self.when, "window_start") || names(&self.when, "window_end");
            let advice = "can't use a window's bounds: Alertmanager's time intervals limit an alert to certain hours";
            require("when", self.window_ms.is_none() || !names_bounds, advice)?;
        }
        require("hop_ms", self.hop_ms.is_none() || self.window_ms.is_some(), "applies only to a window")?;
        require("forget_ms", self.forget_ms.is_none() || !self.by.is_empty(), "applies only to an alert with keys")?;
        within("forget_ms", self.forget_ms.unwrap_or(FORGET_MS_MAX), limits::QUERY_WINDOW_MS_MIN..=FORGET_MS_MAX)?;
        within("for_ms", self.for_ms, 0..=HOLD_MS_MAX)?;
        within("resolve_after_ms", self.resolve_after_ms, 0..=HOLD_MS_MAX)?;
        within("late_ms", *self.late_ms.get_or_insert(LATE_MS_DEFAULT), 0..=LATE_MS_MAX)
    }

    /// A receiver tells two keys apart by their labels, so no two may have the same name.
    fn check_labels(&self) -> Result<(), SpecError> {
        within("by", self.by.len(), 0..=BY_FIELDS_MAX)?;
        within("labels", self.labels.len(), 0..=LABELS_MAX)?;
        let mut names = BTreeSet::from(OWN_LABELS.map(String::from));
        for field in &self.by {
            sized("by", field, LABEL_BYTES_MAX)?;
            field.split('.').try_for_each(check_name).map_err(|reason| SpecError::new("by", reason))?;
            let name = label_name(field);
            require("by", names.insert(name.clone()), format!("two labels would have the name {name}"))?;
        }
        for (name, value) in &self.labels {
            sized("labels", name, LABEL_BYTES_MAX)?;
            sized("labels", value, LABEL_BYTES_MAX)?;
            let is_valid = !name.is_empty() && label_name(name) == *name;
            require("labels", is_valid, "a name must be [a-zA-Z_], followed by [a-zA-Z0-9_]")?;
            require("labels", names.insert(name.clone()), format!("two labels would have the name {name}"))?;
        }
        Ok(())
    }

    fn check_notifications(&self, uses: &mut Uses) -> Result<(), SpecError> {
        let recipient = self.recipient()?;
        let is_webhook = matches!(recipient, Some(Recipient::Webhook(_)));
        require("template", is_webhook || self.template.is_empty(), "applies only to a webhook")?;
        require("signed", is_webhook || !self.signed, "applies only to a webhook")?;
        require("labels", recipient.is_some() || self.labels.is_empty(), "applies only with a destination")?;
        let has_default_wait = self.group_wait_ms.is_none();
        require("group_wait_ms", recipient.is_some() || has_default_wait, "applies only with a destination")?;
        within("group_wait_ms", self.group_wait_ms(), 0..=limits::INTERVAL_MS_MAX)?;
        if !self.template.is_empty() {
            Template::parse(self)?;
        }
        match recipient {
            Some(Recipient::Webhook(url) | Recipient::Alertmanager(url)) => {
                uses.targets.push(url);
                uses.secrets.push(secret::TOKEN);
            }
            Some(Recipient::Mail(_)) => uses.targets.push(self.to.clone()),
            None => {}
        }
        if self.signed {
            uses.secrets.push(secret::SIGNING_SECRET);
        }
        Ok(())
    }
}

/// A field's name as Prometheus and Alertmanager accept it for a label.
pub fn label_name(field: &str) -> String {
    let name = field.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("_{name}") } else { name }
}

fn names(expression: &str, name: &str) -> bool {
    tokens(expression).iter().any(|token| token.text.trim_matches('"').eq_ignore_ascii_case(name))
}

/// In the largest unit that divides it.
fn span_text(ms: u64) -> String {
    let units = [("d", 24 * HOUR_MS), ("h", HOUR_MS), ("m", 60_000), ("s", 1_000)];
    let (unit, unit_ms) = units.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)).unwrap_or(("ms", 1));
    format!("{}{unit}", ms / unit_ms)
}
