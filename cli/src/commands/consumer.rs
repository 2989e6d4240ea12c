//! `braid consumer`: who reads a stream, and what each reader has not read yet.

use std::time::{Duration, Instant};

use braid_admin::consumers::{Lag, lags};
use braid_admin::json::Consumer;
use braid_admin::text::counted;
use braid_client::{Client, Reader, ShardContents, ShardId, StreamContents};
use serde_json::json;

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

/// Its name, safe to print.
pub fn name(lag: &Lag) -> String {
    lag.name().map_or("(no name)".to_string(), escaped)
}

/// `billing: 3m behind, 1200 records (about 1.2 MiB), the first lost in 21h`.
pub fn line(lag: &Lag) -> String {
    let name = name(lag);
    let Some(silent) = lag.silent else { return format!("{name}: does not read") };
    if lag.unread_records == 0 {
        return format!("{name}: has read everything, last {} ago", age_text(silent));
    }
    let lost = lag.lost_in.map_or(String::new(), |it| format!(", the first lost in {}", age_text(it)));
    format!(
        "{name}: {} behind, {} (about {}){lost}",
        age_text(lag.behind),
        counted(lag.unread_records, "record"),
        bytes_text(lag.unread_bytes),
    )
}

fn cells(lag: &Lag) -> [String; 6] {
    [
        lag.silent.map_or("never".to_string(), |it| format!("{} ago", age_text(it))),
        age_text(lag.behind),
        lag.unread_records.to_string(),
        bytes_text(lag.unread_bytes),
        lag.lost_in.map_or(String::new(), age_text),
        lag.lost_records.to_string(),
    ]
}

const CELLS: [&str; 6] = ["last read", "behind", "unread records", "unread bytes", "lost in", "lost records"];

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
        return Ok(print_json(&json!(Vec::from_iter(lags.iter().map(Consumer::from))))?);
    }
    if lags.is_empty() {
        note(format, &format!("Nobody reads stream {stream}."));
        return Ok(());
    }
    let mut table = table(&[["consumer", "kind", "shards"].as_slice(), &CELLS].concat());
    for lag in &lags {
        let row = [name(lag), lag.kind().to_string(), lag.shards.to_string()];
        table.add_row(row.into_iter().chain(cells(lag)));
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
            lags.push((shard.shard, of_shard.into()));
        }
    }
    if let Some(wanted) = &args.consumer {
        lags.retain(|(_, lag)| name(lag) == *wanted);
        let registered = client.registered_consumers(&args.stream).await?;
        if lags.is_empty() && registered.iter().all(|it| it.name != *wanted) {
            return Err(Failure::new(Exit::NotFound, format!("no consumer {wanted} reads stream {}", args.stream))
                .hint(format!("`braid consumer list {}` shows those that do.", args.stream)));
        }
    }
    lags.sort_by_key(|(shard, lag)| (std::cmp::Reverse(lag.behind), lag.reader.clone(), *shard));
    if format == Format::Json {
        let rows = lags.iter().map(|(shard, lag)| {
            let mut row = json!(Consumer::from(lag));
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
        table.add_row([name(lag), shard.to_string()].into_iter().chain(cells(lag)));
    }
    Ok(print_table(&table)?)
}
