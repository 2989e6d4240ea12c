//! agent.json, in the Kinesis Agent's format. Every option is applied, or refused by name.

mod object;
mod origin;
mod processing;
mod syntax;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_client::AccessKey;
use braid_stream::limits::{PUT_BYTES_MAX, PUT_RECORDS_MAX, STREAM_NAME_CHARS_MAX};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Error;
use crate::batch::Keys;
use crate::container::Joining;
use crate::convert::{Converter, Step};
use crate::pattern::FilePattern;
use crate::split::{RECORD_BYTES_MAX, Splitter};
use object::{Mistakes, Object};
use origin::Scope;
use syntax::{Dialect, Syntax};

/// Each flow has a thread.
const FLOWS_MAX: usize = 256;

/// The Kinesis Agent's limit on `maxBufferAgeMillis`, here for every wait.
const WAIT_MS_MAX: u64 = 900_000;

/// Far below the smallest record limit of a stream.
const TERMINATOR_BYTES_MAX: usize = 256;

/// Each is walked at every search for a rotated file.
const ROTATED_DIRECTORIES_MAX: usize = 16;

const METRICS_LISTEN: ([u8; 4], u16) = ([127, 0, 0, 1], 7076);

/// A checked configuration.
pub struct Config {
    /// Empty if the file names none.
    pub kinesis_endpoints: Vec<String>,
    pub firehose_endpoints: Vec<String>,
    pub key: Option<AccessKey>,
    pub(crate) checkpoint: PathBuf,
    pub(crate) metrics_listen: Option<SocketAddr>,
    pub(crate) shutdown_timeout: Duration,
    pub(crate) flows: Vec<Flow>,
}

pub(crate) struct Flow {
    pub pattern: FilePattern,
    /// Globs. Relative ones start at each log's directory, as logrotate's `olddir` does.
    pub rotated_directories: Vec<String>,
    pub destination: Destination,
    /// Whether the files that exist at the flow's first start are read from their start.
    pub from_start: bool,
    pub splitter: Splitter,
    /// `Some`: the files are container logs.
    pub joining: Option<Joining>,
    pub converter: Converter,
    pub host: Option<String>,
    pub keys: Keys,
    /// For [`Keys::Origin`].
    pub key_fields: Vec<&'static str>,
    /// Lines are joined into records of up to this size; 0 joins none.
    pub aggregate_bytes: usize,
    pub delivery: Delivery,
    pub waits: Waits,
    /// About its regular expressions.
    pub warnings: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Destination {
    Stream(String),
    DeliveryStream(String),
}

/// The limits of a call, and what ends a record that had to be cut.
#[derive(Clone)]
pub(crate) struct Delivery {
    pub records_max: usize,
    pub bytes_max: u64,
    pub terminator: String,
}

#[derive(Copy, Clone)]
pub(crate) struct Waits {
    pub poll: Duration,
    pub buffer_age: Duration,
    /// For more lines of a multi-line record.
    pub multi_line: Duration,
    /// For more bytes in a rotated or deleted file.
    pub rotate: Duration,
    /// For the end of the last line in any file. `None`: forever.
    pub unfinished_line: Option<Duration>,
    /// For a missing file to come back.
    pub missing_file: Duration,
}

impl Config {
    /// Reads and checks a file. Relative paths in it start at its directory.
    pub fn load(path: &Path) -> Result<Config, Error> {
        let parse = |text: &str, directory: &Path| {
            let directory = directory.canonicalize().map_err(|error| error.to_string())?;
            let file = directory.join(path.file_name().unwrap_or_default());
            Config::parse(text, &file).map_err(|mistakes| mistakes.join("\n"))
        };
        braid_program::settings::load(path, parse).map_err(Error::Invalid)
    }

    /// One line per flow: its pattern and its destination.
    pub fn describe_flows(&self) -> Vec<String> {
        self.flows.iter().map(|flow| format!("{} -> {}", flow.pattern.text, flow.destination)).collect()
    }

    /// What is valid, but may be a mistake.
    pub fn warnings(&self) -> Vec<String> {
        self.flows
            .iter()
            .flat_map(|flow| flow.warnings.iter().cloned().chain(flow.pattern.missing_directory()))
            .collect()
    }

    fn parse(text: &str, file: &Path) -> Result<Config, Vec<String>> {
        let Value::Object(map) = object::parse(text).map_err(|error| vec![error.to_string()])? else {
            return Err(vec!["must be a JSON object with \"flows\"".into()]);
        };
        let directory = file.parent().unwrap_or(file);
        let mistakes = Mistakes::default();
        let mut top = Object::new(String::new(), map, &mistakes);
        let days = top.number("checkpointTimeToLiveDays", 1..=3_650).unwrap_or(7);
        let checkpoint = top.text("checkpointFile").filter(|path| !path.is_empty());
        let (has_host_name, host) = (top.has("hostName"), origin::host(&mut top));
        let missing_file = Duration::from_secs(days * 86_400);
        let config = Config {
            kinesis_endpoints: top.parsed("kinesis.endpoint", endpoints).unwrap_or_default(),
            firehose_endpoints: top.parsed("firehose.endpoint", endpoints).unwrap_or_default(),
            key: access_key(&mut top),
            checkpoint: checkpoint.map_or_else(|| default_checkpoint(file), |path| directory.join(path)),
            metrics_listen: metrics_listen(&mut top),
            shutdown_timeout: top.millis("shutdownTimeoutMillis", 0..=WAIT_MS_MAX).unwrap_or(Duration::from_secs(10)),
            flows: top.objects("flows", |flow| Flow::read(flow, directory, missing_file, host.clone())),
        };
        if mistakes.borrow().is_empty() && !(1..=FLOWS_MAX).contains(&config.flows.len()) {
            top.refuse("flows", format_args!("must have 1 to {FLOWS_MAX} flows"));
        }
        if mistakes.borrow().is_empty() && has_host_name && !config.flows.iter().any(Flow::uses_host) {
            top.refuse("hostName", "no flow has \"host\" in its originFields or its partition key");
        }
        for (index, flow) in config.flows.iter().enumerate() {
            let is_same =
                |other: &Flow| other.pattern.text == flow.pattern.text && other.destination == flow.destination;
            if config.flows[..index].iter().any(is_same) {
                top.refuse("flows", format_args!("two flows send {} to {}", flow.pattern.text, flow.destination));
            }
        }
        top.finish();
        let mistakes = mistakes.into_inner();
        if mistakes.is_empty() { Ok(config) } else { Err(mistakes) }
    }
}

impl Flow {
    fn read(flow: &mut Object, directory: &Path, missing_file: Duration, host: Option<String>) -> Option<Flow> {
        flow.require("filePattern");
        let pattern = flow.parsed("filePattern", |text| FilePattern::new(text, directory));
        let destination = Destination::read(flow);
        let from_start = flow.choice("initialPosition", &[("END_OF_FILE", false), ("START_OF_FILE", true)]);
        let scope = Scope { has_host: host.is_some(), has_entries: flow.flag("containerLogs").unwrap_or(false) };
        let (keys, key_fields) = origin::keys(flow, scope);
        let rotated_directories = rotated_directories(flow);
        let dialect = flow.choice("regexSyntax", &[("JAVA", Dialect::Java), ("RUST", Dialect::Rust)]);
        let syntax = Syntax { dialect, warnings: Default::default() };
        let mut splitter = Splitter {
            start: flow.parsed("multiLineStartPattern", |text| syntax.start_pattern(text)).flatten(),
            header_lines: flow.number("skipHeaderLines", 0..=1_000_000).unwrap_or(0) as u32,
        };
        let delivery = Delivery::read(flow);
        let converter = Converter {
            steps: flow.objects("dataProcessingOptions", |option| processing::read(option, &syntax, scope)),
            drops_unconverted: flow.choice("unconvertedRecords", &[("KEEP", false), ("DROP", true)]).unwrap_or(false),
            terminator: delivery.terminator.clone(),
        };
        let header_steps = converter.steps.iter().filter(|step| matches!(step, Step::CsvWithHeader(_))).count();
        if header_steps > usize::from(converter.header_options().is_some()) {
            flow.refuse("dataProcessingOptions", "only SINGLELINE may come before a CSVTOJSON with useHeader");
        }
        let aggregate_bytes = flow.number("aggregatedRecordSizeBytes", 0..=RECORD_BYTES_MAX as u64).unwrap_or(0);
        let mut wait = |name, least| flow.millis(name, least..=WAIT_MS_MAX);
        let waits = Waits {
            poll: wait("minTimeBetweenFilePollsMillis", 1).unwrap_or(Duration::from_millis(100)),
            buffer_age: wait("maxBufferAgeMillis", 0).unwrap_or(Duration::from_secs(1)),
            multi_line: wait("multiLineWaitMillis", 1).unwrap_or(Duration::from_secs(5)),
            rotate: wait("rotateWaitMillis", 1).unwrap_or(Duration::from_secs(10)),
            unfinished_line: wait("unfinishedLineWaitMillis", 1),
            missing_file,
        };
        let joining = joining(flow, scope, &mut splitter, &waits);
        Some(Flow {
            pattern: pattern?,
            rotated_directories,
            warnings: syntax.warnings.into_inner(),
            destination: destination?,
            from_start: from_start.unwrap_or(false),
            splitter,
            joining,
            converter,
            host,
            keys,
            key_fields,
            aggregate_bytes: aggregate_bytes as usize,
            delivery,
            waits,
        })
    }

    fn uses_host(&self) -> bool {
        self.converter.steps.iter().flat_map(Step::origin_fields).chain(&self.key_fields).any(|field| *field == "host")
    }
}

/// Takes the start pattern from `splitter`: in a container log, it applies to the container's lines and not to the file's.
fn joining(flow: &mut Object, scope: Scope, splitter: &mut Splitter, waits: &Waits) -> Option<Joining> {
    let partial_wait = flow.millis("partialLineWaitMillis", 1..=WAIT_MS_MAX);
    if !scope.has_entries {
        partial_wait.inspect(|_| flow.refuse("partialLineWaitMillis", "needs \"containerLogs\": true"));
        return None;
    }
    if splitter.header_lines > 0 {
        flow.refuse("skipHeaderLines", "can't be combined with containerLogs");
    }
    let partial_wait = partial_wait.unwrap_or(Duration::from_secs(10));
    Some(Joining { start: splitter.start.take(), partial_wait, multi_line_wait: waits.multi_line })
}

impl Destination {
    fn read(flow: &mut Object) -> Option<Destination> {
        let (option, name, destination): (_, _, fn(String) -> Destination) =
            match (flow.text("kinesisStream"), flow.text("deliveryStream")) {
                (Some(name), None) => ("kinesisStream", name, Destination::Stream),
                (None, Some(name)) => ("deliveryStream", name, Destination::DeliveryStream),
                _ => {
                    flow.refuse("kinesisStream", "a flow needs either this or deliveryStream");
                    return None;
                }
            };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        if !(1..=STREAM_NAME_CHARS_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            flow.refuse(
                option,
                format_args!("{name:?} is not 1 to {STREAM_NAME_CHARS_MAX} characters of a-z A-Z 0-9 _ . -"),
            );
        }
        Some(destination(name))
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Destination::Stream(name) => write!(f, "stream {name}"),
            Destination::DeliveryStream(name) => write!(f, "delivery stream {name}"),
        }
    }
}

impl Delivery {
    fn read(flow: &mut Object) -> Delivery {
        let default = Delivery::default();
        let records_max = flow.number("maxBufferSizeRecords", 1..=PUT_RECORDS_MAX as u64);
        let terminator = flow.parsed("truncatedRecordTerminator", |text| {
            let fits = text.len() <= TERMINATOR_BYTES_MAX;
            fits.then(|| text.to_owned()).ok_or(format!("must have at most {TERMINATOR_BYTES_MAX} bytes"))
        });
        Delivery {
            records_max: records_max.map_or(default.records_max, |count| count as usize),
            bytes_max: flow.number("maxBufferSizeBytes", 1..=PUT_BYTES_MAX).unwrap_or(default.bytes_max),
            terminator: terminator.unwrap_or(default.terminator),
        }
    }
}

impl Default for Delivery {
    fn default() -> Delivery {
        Delivery { records_max: PUT_RECORDS_MAX, bytes_max: PUT_BYTES_MAX, terminator: "\n".into() }
    }
}

/// `agent.checkpoint` beside `agent.json`, unless that is in /etc, where a service can't write.
fn default_checkpoint(file: &Path) -> PathBuf {
    let beside = file.with_extension("checkpoint");
    beside.strip_prefix("/etc").map_or(beside.clone(), |relative| Path::new("/var/lib/braid-agent").join(relative))
}

fn endpoints(text: &str) -> Result<Vec<String>, String> {
    if text.contains(".amazonaws.com") {
        return Err(format!(
            "{text:?} is an address of AWS: name nodes of the cluster, such as node-1:7070,node-2:7070"
        ));
    }
    Ok(text.split(',').map(str::trim).filter(|address| !address.is_empty()).map(str::to_owned).collect())
}

fn access_key(top: &mut Object) -> Option<AccessKey> {
    let mut text = |name| top.text(name).filter(|text| !text.is_empty());
    let key = match (text("awsAccessKeyId"), text("awsSecretAccessKey")) {
        (None, None) => return None,
        (Some(id), Some(secret)) => AccessKey::new(id, secret).map_err(|error| error.to_string()),
        _ => Err("give both this and awsSecretAccessKey, or neither".into()),
    };
    key.map_err(|why| top.refuse("awsAccessKeyId", why)).ok()
}

fn metrics_listen(top: &mut Object) -> Option<SocketAddr> {
    let listen = top.parsed("metrics.listen", |text| text.parse().map_err(|_| format!("{text:?} is not IP:PORT")));
    let emits = top.flag("cloudwatch.emitMetrics").unwrap_or(false);
    listen.or(emits.then(|| METRICS_LISTEN.into()))
}

fn rotated_directories(flow: &mut Object) -> Vec<String> {
    const OPTION: &str = "rotatedDirectories";
    let globs = flow.texts(OPTION).unwrap_or_default();
    if globs.len() > ROTATED_DIRECTORIES_MAX {
        flow.refuse(OPTION, format_args!("must have at most {ROTATED_DIRECTORIES_MAX} directories"));
    }
    for glob in &globs {
        let is_unexpanded = glob.is_empty() || glob.starts_with('~') || glob.contains('{') || glob.contains("**");
        if is_unexpanded || glob.split('/').any(|part| glob::Pattern::new(part).is_err()) {
            flow.refuse(OPTION, format_args!("{glob:?} must be a path, whose only wildcards are *, ? and [a-z]"));
        }
    }
    globs
}
