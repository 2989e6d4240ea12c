//! The flags that make and change an alert's spec.

use std::path::PathBuf;

use braid_admin::drafts;
use braid_admin::options::{Reset, clear, set};
use braid_admin::schemas::Version;
use braid_admin::units::parse_ms;
use braid_client::Client;
use braid_pipeline::Alert;
use braid_pipeline::trial::Outcome;

use crate::commands::resource::edit::Settings;
use crate::commands::resource::secrets::{SigningSecret, Source};
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::{Format, note};

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    condition: Condition,
    /// How long to wait for records that have arrived, but are not stored yet [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    late: Option<u64>,
    /// http(s)://… for a webhook, alertmanager+http(s)://HOST:PORT, or mailto:ADDRESS,… [default: only the stream]
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// A webhook's body, such as '{"text": "{{title}}"}' [default: Alertmanager's payload]
    #[arg(long, value_name = "TEXT")]
    template: Option<String>,
    /// Read the template from this file
    #[arg(long, value_name = "FILE", conflicts_with = "template")]
    template_file: Option<PathBuf>,
    /// A label for each notification, such as severity=page; repeat it for several
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// How long a notification waits for further transitions [default: 10s for mail, otherwise 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    group_wait: Option<u64>,
    /// A file with the destination's bearer token
    #[arg(long, value_name = "FILE", conflicts_with = "token_env")]
    token_file: Option<PathBuf>,
    /// The environment variable with that token
    #[arg(long, value_name = "VARIABLE")]
    token_env: Option<String>,
    #[command(flatten)]
    signing_secret: SigningSecret,
}

// What `test` takes too. A doc comment would replace the command's help.
#[derive(clap::Args)]
pub struct Condition {
    /// The condition, in DuckDB's SQL; a record for which it is null changes nothing
    #[arg(long, value_name = "SQL", conflicts_with = "silent")]
    when: Option<String>,
    /// Instead of --when: fire for a key that has had no record for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    silent: Option<u64>,
    /// Fire only after the condition has held for this long [default: 0s]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_ms)]
    hold: Option<u64>,
    /// Resolve only after the condition has been false for this long [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    resolve_after: Option<u64>,
    /// With --silent: resolve and forget a key that has fired for this long [default: never]
    #[arg(long, conflicts_with = "resolve_after", value_name = "DURATION", value_parser = parse_ms)]
    forget: Option<u64>,
    /// --when is about windows of this size, and may use aggregates
    #[arg(long, alias = "tumble", value_name = "DURATION", value_parser = parse_ms)]
    window: Option<u64>,
    /// The time between the starts of two windows [default: their size]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    hop: Option<u64>,
    /// Only the records for which this holds count
    #[arg(long = "where", value_name = "SQL")]
    filter: Option<String>,
    /// What a transition reports [default: the left side of --when, if that is one comparison]
    #[arg(long, value_name = "SQL")]
    value: Option<String>,
    /// The types of fields, such as 'device string, temp double' [default: as declared, or those of their first values]
    #[arg(long)]
    schema: Option<String>,
    /// The version of the stream's schema: a number, latest or none [default at creation: latest]
    #[arg(long, value_name = "VERSION")]
    pub schema_version: Option<Version>,
}

impl Condition {
    /// Changes only what was given. One kind of condition replaces the other.
    pub fn apply(&self, spec: &mut Alert) {
        if self.when.is_some() {
            spec.silent_ms = None;
        } else if self.silent.is_some() {
            spec.when.clear();
        }
        set(&mut spec.when, &self.when);
        set(&mut spec.silent_ms, &self.silent);
        set(&mut spec.for_ms, &self.hold);
        set(&mut spec.resolve_after_ms, &self.resolve_after);
        set(&mut spec.forget_ms, &self.forget);
        set(&mut spec.window_ms, &self.window);
        set(&mut spec.hop_ms, &self.hop);
        set(&mut spec.filter, &self.filter);
        set(&mut spec.value, &self.value);
        set(&mut spec.schema, &self.schema);
    }
}

impl Settings for Flags {
    type Spec = Alert;

    const RESETS: &'static [(&'static str, Reset<Alert>)] = &[
        ("for", |spec| clear(&mut spec.for_ms)),
        ("resolve-after", |spec| clear(&mut spec.resolve_after_ms)),
        ("forget", |spec| clear(&mut spec.forget_ms)),
        ("window", |spec| clear(&mut spec.window_ms) && clear(&mut spec.hop_ms)),
        ("hop", |spec| clear(&mut spec.hop_ms)),
        ("where", |spec| clear(&mut spec.filter)),
        ("value", |spec| clear(&mut spec.value)),
        ("schema", |spec| clear(&mut spec.schema)),
        ("late", |spec| clear(&mut spec.late_ms)),
        ("to", |spec| clear(&mut spec.to)),
        ("template", |spec| clear(&mut spec.template)),
        ("label", |spec| clear(&mut spec.labels)),
        ("group-wait", |spec| clear(&mut spec.group_wait_ms)),
        ("token", |_| true),
        ("signing-secret", |spec| clear(&mut spec.signed)),
    ];

    const FLAGS: &'static [(&'static str, &'static str)] = &[
        ("output_stream", "into"),
        ("silent_ms", "silent"),
        ("for_ms", "for"),
        ("resolve_after_ms", "resolve-after"),
        ("forget_ms", "forget"),
        ("window_ms", "window"),
        ("size_ms", "window"),
        ("hop_ms", "hop"),
        ("late_ms", "late"),
        ("filter", "where"),
        ("labels", "label"),
        ("group_wait_ms", "group-wait"),
        ("signed", "signing-secret-env or --signing-secret-file"),
    ];

    fn apply(&self, spec: &mut Alert) -> Result<(), Failure> {
        self.condition.apply(spec);
        set(&mut spec.late_ms, &self.late);
        set(&mut spec.to, &self.to);
        set(&mut spec.template, &self.template);
        if let Some(file) = &self.template_file {
            let unreadable = |error| Failure::usage(format!("--template-file {}: {error}", file.display()));
            spec.template = braid_env::text::read_blocking(file).map_err(unreadable)?.trim_end().to_owned();
        }
        spec.labels.extend(self.labels.iter().cloned());
        set(&mut spec.group_wait_ms, &self.group_wait);
        spec.signed |= self.signing_secret.is_given();
        Ok(())
    }

    fn secrets(&self) -> Vec<Source<'_>> {
        vec![Source { stem: "token", file: &self.token_file, variable: &self.token_env }, self.signing_secret.source()]
    }

    async fn resolve(&self, spec: &mut Alert, client: &Client, is_new: bool) -> Result<(), Failure> {
        Ok(drafts::type_alert(client, spec, self.condition.schema_version, is_new).await?)
    }

    async fn prepare(spec: &mut Alert, client: &Client, format: Format) -> Result<(), Failure> {
        let outcome = drafts::try_alert(client, spec).await?;
        let mut notes = drafts::create_output(client, &spec.query(String::new()), &outcome).await?;
        notes.extend(warnings(&spec.stream, &outcome));
        notes.iter().for_each(|text| note(format, &escaped(text)));
        Ok(())
    }
}

/// A misspelled field is no error: it is null until a record has it.
fn warnings(stream: &str, outcome: &Outcome) -> Vec<String> {
    let failure = outcome.failures.first().map(|reason| format!("one fails: {reason}"));
    let warnings = outcome.warnings.iter().chain(&failure);
    let warnings = warnings.map(|warning| format!("warning: in the stored records of {stream}, {warning}"));
    let fields = (!outcome.fields.is_empty()).then(|| format!("It reads the fields: {}", outcome.fields.join(", ")));
    fields.into_iter().chain(warnings).collect()
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("must be NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
