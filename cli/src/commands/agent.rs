//! `braid agent`: runs the crate `braid-agent`, and shows which files it has sent.

use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_agent::{Clusters, Config, Connection, Error, FileStatus, Verdict};
use braid_client::{Client, ClientOptions};
use serde_json::{Value, json};

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt::stopped;
use crate::output::{Format, print_json, print_line, print_stderr, print_table, print_warning, table};

const POLL: Duration = Duration::from_millis(100);

/// Tail log files into streams, each line exactly once
///
/// The configuration has the format of the Amazon Kinesis Agent's agent.json (docs/use/agent.md). The agent follows
/// rotation, waits while the cluster is down, and resumes after a crash.
///
/// Examples:
///   braid agent --config agent.json --check
///   braid agent --config agent.json
///   braid agent status --config agent.json app.log.1 && rm app.log.1
///   braid agent acknowledge --config agent.json app.log
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/braid/agent.json", global = true)]
    config: PathBuf,
    /// Only check the configuration
    #[arg(long)]
    check: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(clap::Subcommand)]
pub enum Command {
    /// Show whether files are sent, and may be deleted; exit code 4 if one is not
    Status {
        /// The files to ask about [default: all files of all flows]
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Wait for up to this long until they are sent
        #[arg(long, value_name = "DURATION", value_parser = crate::units::time::parse_limit)]
        wait: Option<Duration>,
    },
    /// Accept the gaps that `status` shows, so that it stops reporting them
    Acknowledge {
        /// The files whose gaps to accept [default: all gaps of all flows]
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let config = Config::load(&args.config)?;
    match args.command {
        Some(Command::Status { .. }) if args.check => {
            return Err(Failure::usage("--check can't be combined with status"));
        }
        Some(_) if args.check => return Err(Failure::usage("--check can't be combined with acknowledge")),
        Some(Command::Status { files, wait }) => {
            return status(&config, endpoints, &files, wait.unwrap_or_default(), format).await;
        }
        Some(Command::Acknowledge { files }) => return acknowledge(&config, endpoints, &files, format).await,
        None => {}
    }
    let connection = connection(&config, endpoints).await?;
    if args.check {
        config.warnings().iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
        return Ok(match format {
            Format::Json => print_json(&json!({ "valid": true })),
            Format::Table => config.describe_flows().iter().try_for_each(|flow| print_line(flow)),
        }?);
    }
    let is_terminal = std::io::stderr().is_terminal();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(is_terminal).with_target(false).init();
    warn_of_overrides(&config, endpoints, &args.config)?;
    Ok(braid_agent::run(config, connection, stopped()).await?)
}

/// Flags and variables override the file. A flow without an endpoint of its kind uses the other one.
async fn connection(config: &Config, endpoints: &Endpoints) -> Result<Connection, Failure> {
    let choose = |own: &Vec<String>, other: &Vec<String>| {
        let given = [&endpoints.given, own, other].into_iter().find(|addresses| !addresses.is_empty());
        given.cloned().unwrap_or_else(|| endpoints.addresses())
    };
    let kinesis = choose(&config.kinesis_endpoints, &config.firehose_endpoints);
    let firehose = choose(&config.firehose_endpoints, &config.kinesis_endpoints);
    let mut options = ClientOptions::default();
    options.key = endpoints.key()?.or_else(|| config.key.clone());
    options.call_timeout = endpoints.patience;
    for addresses in [&kinesis, &firehose] {
        options.tls = Endpoints { given: addresses.clone(), ..endpoints.clone() }.believed().await?;
        // A malformed address fails at the first poll, before any connection. The agent would retry it forever.
        let connect = Client::connect(addresses.clone(), options.clone());
        if let Some(Err(error)) = futures_util::FutureExt::now_or_never(connect)
            && error.kind() == braid_client::ErrorKind::InvalidArgument
        {
            return Err(error.into());
        }
    }
    Ok(Connection { kinesis, firehose, options })
}

fn warn_of_overrides(config: &Config, endpoints: &Endpoints, file: &Path) -> Result<(), Failure> {
    if !endpoints.given.is_empty() && config.kinesis_endpoints.len() + config.firehose_endpoints.len() > 0 {
        tracing::warn!("--endpoint or BRAID_ENDPOINT overrides the endpoints in {file:?}");
    }
    if config.key.is_some() && endpoints.key()?.is_some() {
        tracing::warn!("--key-file or BRAID_KEY overrides the access key in {file:?}");
    }
    Ok(())
}

/// The checkpoint alone answers if the cluster can't be asked: these commands need neither a cluster nor a key.
async fn ask_clusters(config: &Config, endpoints: &Endpoints, format: Format) -> Result<Clusters, Failure> {
    if !Clusters::are_needed(config)? {
        return Ok(Clusters::default());
    }
    let clusters = match connection(config, endpoints).await {
        Ok(connection) => Clusters::ask(config, &connection).await?,
        Err(failure) => {
            print_warning(&format!("can't ask whether a restore has lost lines: {failure}"), format);
            Clusters::default()
        }
    };
    clusters.problems.iter().for_each(|problem| print_warning(problem, format));
    Ok(clusters)
}

async fn status(
    config: &Config,
    endpoints: &Endpoints,
    files: &[PathBuf],
    wait: Duration,
    format: Format,
) -> Result<(), Failure> {
    let started = Instant::now();
    let may_change = |file: &FileStatus| {
        matches!(file.verdict, Verdict::Unsent { .. } | Verdict::UnfinishedLine { .. } | Verdict::Moved)
    };
    let mut statuses = loop {
        let statuses = braid_agent::status(config, files, &Clusters::default())?;
        if started.elapsed() >= wait || !statuses.iter().any(may_change) {
            break statuses;
        }
        tokio::time::sleep(POLL).await;
    };
    let clusters = ask_clusters(config, endpoints, format).await?;
    // Not otherwise: a file that was sent a moment ago may have grown meanwhile.
    if clusters.have_changed(config)? {
        statuses = braid_agent::status(config, files, &clusters)?;
    }
    if statuses.is_empty() {
        crate::output::note(format, "No file matches a filePattern.");
    }
    let is_sent = statuses.iter().all(|file| file.verdict == Verdict::Sent);
    let printed = print_files(&statuses, format, |files| json!({ "sent": is_sent, "files": files }));
    if statuses.iter().any(|file| matches!(file.verdict, Verdict::Gap { .. })) {
        crate::output::note(format, "A gap stays until its file turns up, or `braid agent acknowledge` accepts it.");
    }
    if statuses.iter().any(|file| file.verdict == Verdict::Restored) {
        let advice = "Put the lines since the backup again, for example with `braid put`. Then accept the gap of the whole flow: \
                      `braid agent acknowledge` without a file.";
        crate::output::note(format, advice);
    }
    // A closed pipe counts as success, and must not turn a no into a yes.
    if is_sent { Ok(printed?) } else { Err(Failure::new(Exit::Refused, "")) }
}

async fn acknowledge(config: &Config, endpoints: &Endpoints, files: &[PathBuf], format: Format) -> Result<(), Failure> {
    let clusters = ask_clusters(config, endpoints, format).await?;
    let gaps = braid_agent::acknowledge(config, files, &clusters)?;
    print_files(&gaps, format, |files| json!({ "acknowledged": files }))?;
    crate::output::note(format, &format!("Gaps acknowledged: {}.", gaps.len()));
    match files.iter().find(|file| gaps.iter().all(|gap| gap.path != **file)) {
        Some(file) => Err(Failure::new(Exit::NotFound, format!("{file:?} has no open gap: see `braid agent status`"))),
        None => Ok(()),
    }
}

fn print_files(statuses: &[FileStatus], format: Format, document: impl Fn(Vec<Value>) -> Value) -> std::io::Result<()> {
    let (mut rows, mut documents) = (table(&["FILE", "DESTINATION", "STATE", "DETAIL"]), Vec::<Value>::new());
    for FileStatus { path, destination, verdict } in statuses {
        let (path, (state, bytes, detail)) = (path.to_string_lossy(), describe(verdict));
        rows.add_row([&path, destination.as_deref().unwrap_or("-"), state, &detail]);
        documents.push(json!({ "path": path, "destination": destination, "state": state, "unsent_bytes": bytes, "detail": detail }));
    }
    match format {
        Format::Json => print_json(&document(documents)),
        Format::Table => print_table(&rows),
    }
}

fn describe(verdict: &Verdict) -> (&'static str, Option<u64>, String) {
    match *verdict {
        Verdict::Sent => ("sent", Some(0), String::new()),
        Verdict::Unsent { bytes } => ("unsent", Some(bytes), format!("{bytes} bytes to go")),
        Verdict::UnfinishedLine { bytes } => {
            ("unsent", Some(bytes), "its last line has no line feed: see unfinishedLineWaitMillis".into())
        }
        Verdict::Skipped { bytes } => {
            ("skipped", Some(bytes), format!("its first {bytes} bytes predate the flow; the rest is sent"))
        }
        Verdict::Moved => {
            ("unsent", None, "it was rotated, truncated or deleted, and the agent has yet to find its end".into())
        }
        Verdict::Gap { bytes, ref why } => ("gap", bytes, why.clone()),
        Verdict::Restored => {
            let why = "its stream is gone, or in another cluster now: a restore loses the lines sent after its backup";
            ("gap", None, why.into())
        }
        Verdict::Unreadable(ref why) => ("unreadable", None, why.clone()),
        Verdict::NotTailed => ("untailed", None, "no filePattern matches it".into()),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let exit = match &error {
            Error::Invalid(_) => Exit::Usage,
            Error::Locked(_) => Exit::Refused,
            Error::Io(_, cause) if cause.kind() == ErrorKind::NotFound => Exit::NotFound,
            Error::Io(..) => Exit::Failed,
        };
        Failure::new(exit, error.to_string())
    }
}
