//! `braid consumer`: who reads a stream, and what each reader has not read yet.
//!
//! Owns how the shards' reports become one line for each reader. The shards' leaders measure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use braid_client::{Client, Reader, ReaderLag, RegisteredConsumer, ShardContents, ShardId, StreamContents};
use serde_json::{Value, json};

use super::describe::counted;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::record::escaped;
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::age_text;

/// See who reads a stream, and how far behind they are
#[derive(clap::Subcommand)]
pub enum Command {
    /// List a stream's consumers: registered ones, and programs that read it
    ///
    /// A program is shown under the name that it gives itself. Programs without a name count as
    /// one, and are forgotten a minute after they last read.
    ///
    /// Example:
    ///   braid consumer list clicks
    #[command(verbatim_doc_comment)]
    List {
        /// The stream
        stream: String,
    },
    /// Show what each consumer has not read yet, and when it will be lost
    ///
    /// One line for each consumer and shard, the furthest behind first. The lag of a consumer that
    /// stopped reading grows. "Lost in" is when retention removes the oldest record that the
    /// consumer has not read.
    ///
    /// Examples:
    ///   braid consumer lag clicks
    ///   braid consumer lag clicks billing --watch
    #[command(verbatim_doc_comment)]
    Lag(LagArgs),
}

#[derive(clap::Args)]
pub struct LagArgs {
    /// The stream
    stream: String,
    /// Only this consumer or consumer group
    #[arg(value_name = "NAME")]
    consumer: Option<String>,
    #[command(flatten)]
    watch: Watch,
}

/// What a consumer has not read yet, in one shard or in all of them.
#[derive(Clone, Debug, PartialEq)]
pub struct Lag {
    pub reader: Reader,
    /// Number of shards that it reads.
    shards: usize,
    /// Time since it last read; `None` if no shard's leader has seen it.
    silent: Option<Duration>,
    pub behind: Duration,
    pub unread_records: u64,
    unread_bytes: u64,
    pub lost_in: Option<Duration>,
    pub lost_records: u64,
}

impl Lag {
    fn none(reader: Reader) -> Lag {
        Lag {
            reader,
            shards: 0,
            silent: None,
            behind: Duration::ZERO,
            unread_records: 0,
            unread_bytes: 0,
            lost_in: None,
            lost_records: 0,
        }
    }

    /// Adds what it has not read in another shard. It is as far behind as in its slowest shard.
    fn add(&mut self, of_shard: &ReaderLag) {
        let sooner = |a: Option<Duration>, b: Option<Duration>| a.into_iter().chain(b).min();
        self.shards += 1;
        self.silent = sooner(self.silent, Some(of_shard.silent));
        self.behind = self.behind.max(of_shard.behind);
        self.unread_records += of_shard.unread_records;
        self.unread_bytes += of_shard.unread_bytes;
        self.lost_in = sooner(self.lost_in, of_shard.lost_in);
        self.lost_records += of_shard.lost_records;
    }

    /// Its name, safe to print.
    pub fn name(&self) -> String {
        match &self.reader {
            Reader::Consumer(name) | Reader::Client(name) | Reader::Other(name) => escaped(name),
            _ => "(no name)".to_string(),
        }
    }

    fn kind(&self) -> &'static str {
        match &self.reader {
            Reader::Consumer(_) => "registered",
            Reader::Client(_) => "program",
            Reader::Unnamed => "unnamed",
            _ => "unknown",
        }
    }

    /// `billing: 3m behind, 1200 records (about 1.2 MiB), the first lost in 21h`.
    pub fn line(&self) -> String {
        let name = self.name();
        let Some(silent) = self.silent else { return format!("{name}: does not read") };
        if self.unread_records == 0 {
            return format!("{name}: has read everything, last {} ago", age_text(silent));
        }
        let lost = self.lost_in.map_or(String::new(), |it| format!(", the first lost in {}", age_text(it)));
        format!(
            "{name}: {} behind, {} (about {}){lost}",
            age_text(self.behind),
            counted(self.unread_records, "record"),
            bytes_text(self.unread_bytes),
        )
    }

    pub fn to_json(&self) -> Value {
        let ms = |it: Duration| it.as_millis() as u64;
        let name = match &self.reader {
            Reader::Consumer(name) | Reader::Client(name) | Reader::Other(name) => name.as_str(),
            _ => "",
        };
        json!({
            "consumer": name,
            "kind": self.kind(),
            "shards": self.shards,
            "silent_ms": self.silent.map(ms),
            "behind_ms": ms(self.behind),
            "unread_records": self.unread_records,
            "unread_bytes": self.unread_bytes,
            "lost_in_ms": self.lost_in.map(ms),
            "lost_records": self.lost_records,
        })
    }

    fn cells(&self) -> [String; 6] {
        [
            self.silent.map_or("never".to_string(), |it| format!("{} ago", age_text(it))),
            age_text(self.behind),
            self.unread_records.to_string(),
            bytes_text(self.unread_bytes),
            self.lost_in.map_or(String::new(), age_text),
            self.lost_records.to_string(),
        ]
    }
}

const CELLS: [&str; 6] = ["last read", "behind", "unread records", "unread bytes", "lost in", "lost records"];

/// One entry for each consumer, with all its shards. Registered consumers that nobody has seen are included.
pub fn lags(contents: Option<&StreamContents>, registered: &[RegisteredConsumer]) -> Vec<Lag> {
    let seen = registered.iter().map(|it| Reader::Consumer(it.name.clone()));
    let mut all: BTreeMap<Reader, Lag> = seen.map(|reader| (reader.clone(), Lag::none(reader))).collect();
    for lag in contents.into_iter().flat_map(|it| &it.shards).flat_map(|it| &it.readers) {
        all.entry(lag.reader.clone()).or_insert_with(|| Lag::none(lag.reader.clone())).add(lag);
    }
    all.into_values().collect()
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::List { stream } => list(&client, &stream, format).await,
        Command::Lag(args) => args.watch.run(format, || lag(&client, &args, format)).await,
    }
}

async fn list(client: &Client, stream: &str, format: Format) -> Result<(), Failure> {
    let registered = client.registered_consumers(stream).await?;
    let contents = contents(client, stream, format).await?;
    let lags = lags(Some(&contents), &registered);
    if format == Format::Json {
        return Ok(print_json(&lags.iter().map(Lag::to_json).collect())?);
    }
    if lags.is_empty() {
        note(format, &format!("Nobody reads stream {stream}."));
        return Ok(());
    }
    let mut table = table(&[["consumer", "kind", "shards"].as_slice(), &CELLS].concat());
    for lag in &lags {
        let row = [lag.name(), lag.kind().to_string(), lag.shards.to_string()];
        table.add_row(row.into_iter().chain(lag.cells()));
    }
    Ok(print_table(&table)?)
}

/// What the shards hold. Tells about shards whose leader did not answer.
async fn contents(client: &Client, stream: &str, format: Format) -> Result<StreamContents, Failure> {
    let contents = client.stream_contents(stream, None).await?;
    if !contents.missing.is_empty() {
        let missing: Vec<String> = contents.missing.iter().map(ShardId::to_string).collect();
        note(format, &format!("No answer from the leaders of: {}", missing.join(", ")));
    }
    Ok(contents)
}

/// The shards' leaders learn of a new consumer group within five seconds, if all nodes respond.
const GROUP_KNOWN_WITHIN: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(250);

/// If `name` is a consumer group that `contents` lacks, waits until the shards report it.
async fn wait_for_group(
    client: &Client,
    stream: &str,
    name: &str,
    mut contents: StreamContents,
) -> Result<StreamContents, Failure> {
    let reader = Reader::Client(name.to_owned());
    let reports = |shard: &ShardContents| shard.readers.iter().any(|lag| lag.reader == reader);
    if contents.shards.iter().any(reports) || client.consumer_groups(stream, Some(name)).await.is_err() {
        return Ok(contents);
    }
    let start = Instant::now();
    while contents.shards.is_empty() || !contents.shards.iter().all(reports) {
        if start.elapsed() >= GROUP_KNOWN_WITHIN {
            let message = format!("consumer group {name} exists, but the shards' leaders don't know its lag yet");
            return Err(Failure::new(Exit::Unreachable, message).hint("Try again in a minute."));
        }
        tokio::time::sleep(POLL).await;
        contents = client.stream_contents(stream, None).await?;
    }
    Ok(contents)
}

async fn lag(client: &Client, args: &LagArgs, format: Format) -> Result<(), Failure> {
    let mut contents = contents(client, &args.stream, format).await?;
    if let Some(name) = &args.consumer {
        contents = wait_for_group(client, &args.stream, name, contents).await?;
    }
    let mut lags: Vec<(ShardId, Lag)> = Vec::new();
    for shard in &contents.shards {
        for of_shard in &shard.readers {
            let mut lag = Lag::none(of_shard.reader.clone());
            lag.add(of_shard);
            lags.push((shard.shard, lag));
        }
    }
    if let Some(wanted) = &args.consumer {
        lags.retain(|(_, lag)| lag.name() == *wanted);
        let registered = client.registered_consumers(&args.stream).await?;
        if lags.is_empty() && registered.iter().all(|it| it.name != *wanted) {
            return Err(Failure::new(Exit::NotFound, format!("no consumer {wanted} reads stream {}", args.stream))
                .hint(format!("`braid consumer list {}` shows those that do.", args.stream)));
        }
    }
    lags.sort_by_key(|(shard, lag)| (std::cmp::Reverse(lag.behind), lag.reader.clone(), *shard));
    if format == Format::Json {
        let rows = lags.iter().map(|(shard, lag)| {
            let mut row = lag.to_json();
            row.as_object_mut().expect("it is an object").remove("shards");
            row["shard"] = json!(shard.to_string());
            row
        });
        return Ok(print_json(&rows.collect())?);
    }
    args.watch.clear(format)?;
    if lags.is_empty() {
        note(format, &format!("Nobody reads stream {}.", args.stream));
        return Ok(());
    }
    let mut table = table(&[["consumer", "shard"].as_slice(), &CELLS].concat());
    for (shard, lag) in &lags {
        table.add_row([lag.name(), shard.to_string()].into_iter().chain(lag.cells()));
    }
    Ok(print_table(&table)?)
}
