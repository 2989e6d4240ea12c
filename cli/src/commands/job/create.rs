//! `braid job create`. It checks everything else before it copies a file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use braid_devices::features::ABORT_FAILED;
use braid_devices::jobs::{DOCUMENT_BYTES_MAX, Job, Selector, TIMEOUT_MINUTES_MAX, Threshold};
use braid_devices::registry::{GatewayReport, Registry, Thing};
use braid_devices::thing_id::ThingId;
use clap::{ArgGroup, value_parser};
use serde_json::{Map, Value, json};

use super::file::FileArgs;
use crate::commands::documents::read_text;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_result, print_warning};
use crate::units::time::parse_duration;

/// Each unit, and how many of it an hour has.
const RATE_UNITS: [(&str, u64); 3] = [("s", 3_600), ("min", 60), ("h", 1)];
const RATE_PER_HOUR_MAX: u64 = 1_000 * 3_600;
const FINISHED_MIN_DEFAULT: u64 = 10;
/// JSON parsers limit the depth, and a document is nested in items and messages.
const DEPTH_MAX: usize = 32;
/// More than a thing's attributes can have.
const SELECTOR_BYTES_MAX: usize = 4 << 10;

/// Create a job for some things
///
/// A device that is offline gets the job when it returns.
///
/// Examples:
///   braid job create reboot --thing cam --document job.json
///   braid job create model-7 --things site=north --file model.onnx \
///     --rate 10/min --abort-failed 5%
#[derive(clap::Args)]
#[command(verbatim_doc_comment, override_usage = "braid job create [OPTIONS] <NAME>")]
#[command(group(ArgGroup::new("targets").required(true).args(["thing", "things"])))]
#[command(group(ArgGroup::new("content").required(true).multiple(true).args(["document", "operation", "file"])))]
pub struct Args {
    /// The job's name
    name: String,
    /// A thing; repeat it for several
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    thing: Vec<String>,
    /// The things with all these attributes: KEY=VALUE,…; '*' is every thing
    #[arg(long, value_name = "ATTRIBUTES", value_parser = parse_selector)]
    things: Option<Selector>,
    /// Also reach things that match later, until you cancel the job
    #[arg(long, conflicts_with = "thing")]
    continuous: bool,
    /// A JSON object for the devices; - is standard input
    #[arg(long, value_name = "FILE")]
    document: Option<PathBuf>,
    /// The document's member "operation" [default with --file: download]
    #[arg(long, value_name = "NAME")]
    operation: Option<String>,
    /// How fast things get the job: N/s, N/min or N/h
    #[arg(long, value_parser = parse_rate, default_value = "100/s")]
    rate: u64,
    /// How long a device may take, once it has started
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    execution_timeout: Option<u64>,
    /// How often a thing gets the job again after a failure or a timeout
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = value_parser!(u64).range(..=10))]
    retries: u64,
    /// Stop when more than this share of the finished executions have failed
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, conflicts_with = "abort_above")]
    abort_failed: Option<f64>,
    /// Apply --abort-failed once N executions have finished [default: 10, or half of the things]
    #[arg(long, value_name = "N", requires = "abort_failed", conflicts_with = "abort_above")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    abort_min_finished: Option<u64>,
    /// Stop when more than this share of the things reached have failed; offline things dilute it
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    abort_above: Option<f64>,
    /// Apply --abort-above once the job has reached N things, or all
    #[arg(long, value_name = "N", default_value_t = 10, requires = "abort_above", conflicts_with = "abort_failed")]
    abort_after: u64,
    #[command(flatten)]
    source: FileArgs,
}

pub async fn run(args: Args, registry: &Registry, format: Format) -> Result<(), Failure> {
    let (name, document) = (&args.name, args.read_document()?);
    registry.check_new_job(name).await?;
    let things = Vec::from_iter(args.targets(registry).await?);
    let abort = args.threshold(things.len() as u64)?;
    if args.abort_failed.is_some() {
        registry.require_feature(ABORT_FAILED, "can't run a job with --abort-failed").await?;
    }
    let (follows, group) = if args.continuous { (args.things, None) } else { (None, args.things) };
    let mut job = Job {
        id: braid_devices::new_uuid(),
        file: args.source.store(registry).await?,
        created_ms: braid_env::time::wall_ms(),
        document,
        follows,
        group,
        rate_per_hour: args.rate,
        timeout_ms: args.execution_timeout.map(|seconds| seconds * 1000),
        retries: args.retries,
        abort,
        ..Job::default()
    };
    job.report.progress.waiting = things.len() as u64;
    if registry.list::<GatewayReport>().await?.is_empty() {
        print_warning("no gateway runs yet, so the job will wait for one", format);
    }
    registry.create_job(name, &job, &things).await?;
    let count = format!("{} thing{}", things.len(), if things.len() == 1 { "" } else { "s" });
    let line = format!("Created the job {name} for {count}. Follow it: braid job describe {name} --watch");
    Ok(print_result(format, &line, json!(job.summary(name)))?)
}

impl Args {
    fn read_document(&self) -> Result<Map<String, Value>, Failure> {
        let text = self.document.as_deref().map_or(Ok("{}".into()), read_text)?;
        let mut document = super::document::parse(&text).map_err(Failure::usage)?;
        if let Some(operation) = &self.operation
            && document.entry("operation").or_insert(json!(operation)).as_str() != Some(operation)
        {
            return Err(Failure::usage("the document names another operation than --operation"));
        }
        if self.source.file.is_some() {
            if document.contains_key("file") {
                return Err(Failure::usage("with --file, the document must not have the member \"file\""));
            }
            document.entry("operation").or_insert(json!("download"));
        }
        let whole = json!(document);
        if whole.to_string().len() > DOCUMENT_BYTES_MAX || depth(&whole) > DEPTH_MAX {
            return Err(Failure::usage(format!(
                "a document has at most {DOCUMENT_BYTES_MAX} bytes and {DEPTH_MAX} levels"
            )));
        }
        Ok(document)
    }

    fn threshold(&self, things: u64) -> Result<Option<Threshold>, Failure> {
        let Some(percent) = self.abort_failed else {
            return Ok(self.abort_above.map(|percent| Threshold::Reached { percent, things_min: self.abort_after }));
        };
        let things = if self.continuous { u64::MAX } else { things };
        let finished_min = self.abort_min_finished.unwrap_or((things / 2).clamp(1, FINISHED_MIN_DEFAULT));
        if finished_min > things {
            let why = format!("the job has {things} things, so --abort-min-finished {finished_min} would never apply");
            return Err(Failure::usage(why));
        }
        Ok(Some(Threshold::Finished { percent, finished_min }))
    }

    async fn targets(&self, registry: &Registry) -> Result<BTreeMap<String, ThingId>, Failure> {
        let mut named = BTreeMap::new();
        for name in &self.thing {
            let thing = registry.get::<Thing>(name).await?.document;
            if thing.is_revoked() {
                return Err(Failure::new(Exit::Refused, format!("the thing {name} is revoked")));
            }
            named.insert(name.clone(), thing.id());
        }
        let Some(selector) = &self.things else { return Ok(named) };
        let things = registry.select_things(selector).await?;
        if things.is_empty() && !self.continuous {
            let hint = "With --continuous, the job waits for things that match later.";
            return Err(Failure::new(Exit::NotFound, "no active thing has these attributes").hint(hint));
        }
        Ok(things)
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn parse_selector(text: &str) -> Result<Selector, String> {
    if text.len() > SELECTOR_BYTES_MAX {
        return Err(format!("expected at most {SELECTOR_BYTES_MAX} bytes"));
    }
    let mut attributes = BTreeMap::new();
    for pair in text.split(',').filter(|_| text != "*") {
        let pair = pair.trim().split_once('=').filter(|(key, value)| !key.is_empty() && !value.is_empty());
        let (key, value) = pair.ok_or("expected KEY=VALUE, several of them with commas, or '*'")?;
        if attributes.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err("a thing must have all the attributes, so name each key once".into());
        }
    }
    Ok(Selector(attributes))
}

/// Returns things per hour.
fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = text.split_once('/').and_then(|(count, unit)| {
        count.parse::<u64>().ok()?.checked_mul(RATE_UNITS.iter().find(|(name, _)| *name == unit)?.1)
    });
    rate.filter(|rate| (1..=RATE_PER_HOUR_MAX).contains(rate)).ok_or("expected 1/h to 1000/s, such as 10/min".into())
}

pub fn rate_text(per_hour: u64) -> String {
    let (unit, count) = RATE_UNITS.iter().find(|(_, count)| per_hour.is_multiple_of(*count)).expect("hours fit");
    format!("{}/{unit}", per_hour / count)
}

fn parse_percent(text: &str) -> Result<f64, String> {
    let percent = text.strip_suffix('%').and_then(|number| number.parse().ok());
    percent.filter(|percent| (0.0..100.0).contains(percent)).ok_or("expected a share below 100%, such as 5%".into())
}

pub fn parse_seconds(text: &str) -> Result<u64, String> {
    let span = parse_duration(text)?;
    let is_valid = span.subsec_nanos() == 0 && (1..=TIMEOUT_MINUTES_MAX * 60).contains(&span.as_secs());
    is_valid.then_some(span.as_secs()).ok_or("expected whole seconds, from 1s to 7d".into())
}
