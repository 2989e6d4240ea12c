//! `braid sql`: one query over streams and local files.
//!
//! Invariant: a result is printed or saved only when the query has succeeded, and every warning reaches stderr, in
//! either format.

mod result;

use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use braid_client::Reason;
use braid_env::text;
use braid_env::time::from_unix_ms;
use braid_sql::{Access, DuckdbError, Error, Limits, Progress, Report, Source, Statement, threads_for};
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt;
use crate::output::{self, Format, terminal};
use crate::units::size::parse_bytes;
use crate::units::time::Moment;
use result::{Destination, ResultFormat};

/// DuckDB cannot read JSON with less.
const MEMORY_BYTES_MIN: u64 = 64 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Run a SQL query over streams and local files
///
/// Each stream is a table. Its columns are the fields of its JSON records, and _key, _shard, _sequence_number and
/// _arrival; _data is the whole record as text, _headers a map of its headers, and _producer_time its producer's
/// time. Put a name such as "page-views" in double quotes. The dialect is DuckDB's. Records that are not JSON
/// objects, and values that don't fit their column, are counted on stderr.
///
/// Examples:
///   braid sql "SELECT device, avg(temp) FROM sensors GROUP BY 1" --since 1h
///   braid sql "DESCRIBE sensors" --since 5m
///   braid sql "FROM sensors JOIN 'devices.csv' USING (device)" --out day.parquet
///   braid sql --format csv < report.sql
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// One SELECT statement; without it, or with `-`, standard input has the statement
    query: Option<String>,

    /// Read only records that arrived at or after this time, or this long ago: 2026-01-31T12:00:00Z, 5m
    #[arg(long, value_name = "TIME", value_parser = Moment::parse_start)]
    since: Option<Moment>,

    /// Read only records that arrived before this time, or this long ago
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    until: Option<Moment>,

    /// The result's format [default: by the extension of --out, or as --output]
    #[arg(long, value_enum)]
    format: Option<ResultFormat>,

    /// Write the result to this file, replacing it
    #[arg(long, value_name = "PATH")]
    out: Option<PathBuf>,

    /// DuckDB's memory limit; larger sorts, joins and groupings spill to TMPDIR
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, default_value = "1GiB")]
    memory: u64,

    /// Make a row without fields of each record that is not a JSON object, instead of leaving it out
    #[arg(long, conflicts_with = "strict")]
    keep_non_json: bool,

    /// Fail at a warning: a record is left out, a value does not fit its column, or numbers are compared as text
    #[arg(long)]
    strict: bool,
}

fn parse_memory(text: &str) -> Result<u64, String> {
    Some(parse_bytes(text)?).filter(|bytes| *bytes >= MEMORY_BYTES_MIN).ok_or("the minimum is 64MiB".to_owned())
}

/// Also stops at SIGTERM, so that the temporary files are removed.
pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    tokio::select! {
        biased;
        () = interrupt::stopped() => Err(interrupt::failure("interrupted")),
        done = query(args, endpoints, format) => done,
    }
}

async fn query(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    if let Some((since, until)) = args.since.zip(args.until).filter(|(since, until)| since >= until) {
        return Err(Failure::usage(format!("--since {since} is not before --until {until}")));
    }
    let destination = Destination::new(args.format, args.out.as_deref(), format)?;
    let text = match args.query.as_deref() {
        Some("-") | None => read_query().await?,
        Some(text) => text.to_owned(),
    };
    let limits = Limits { memory_bytes: args.memory, spill_bytes: None, time: None, threads: threads_for(args.memory) };
    let mut statement = Statement::prepare(&text, limits, Access::User).await?;
    if !statement.streams().is_empty() {
        let time = |moment: Moment| from_unix_ms(moment.unix_ms());
        let source = Source {
            client: endpoints.connect().await?,
            reader: "braid-sql",
            since: args.since.map(time),
            until: args.until.map(time),
            keeps_non_json: args.keep_non_json,
            spool_bytes_max: u64::MAX,
        };
        let reports = load(&mut statement, &source).await?;
        warn(&reports, format);
        if args.strict && reports.iter().any(|report| !report.warnings.is_empty()) {
            return Err(Failure::failed("--strict: the warnings above are errors"));
        }
    } else if args.since.or(args.until).is_some() {
        return Err(Failure::usage("--since and --until select records of streams, and the query reads none"));
    }
    destination.write(statement, format).await
}

async fn read_query() -> Result<String, Failure> {
    /// Above the limit of a query, also in UTF-16, so that the parser can refuse a long one with its length.
    const INPUT_BYTES_MAX: u64 = 1 << 20;
    if io::stdin().is_terminal() {
        return Err(Failure::usage("give a query, as an argument or on standard input"));
    }
    // The runtime would wait for one of its own threads at Ctrl-C.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut bytes);
        sender.send(read.and_then(|_| String::from_utf8(text::normalize(&bytes)?).map_err(io::Error::other)))
    });
    receiver.await.expect("the thread sends").map_err(|error| Failure::usage(format!("can't read the query: {error}")))
}

async fn load(statement: &mut Statement, source: &Source) -> Result<Vec<Report>, Error> {
    let progress = Arc::new(Progress::default());
    let mut loading = pin!(statement.load(source, &progress));
    let bar = output::steps(0).with_message("records").with_finish(indicatif::ProgressFinish::AndClear);
    loop {
        if let Ok(loaded) = tokio::time::timeout(PROGRESS_INTERVAL, &mut loading).await {
            return loaded;
        }
        bar.set_length(progress.total());
        bar.set_position(progress.read());
    }
}

fn warn(reports: &[Report], format: Format) {
    for (stream, warning) in reports.iter().flat_map(|report| report.warnings.iter().map(|one| (&report.stream, one))) {
        match (format, &warning.example) {
            (Format::Json, _) => eprintln!("{}", terminal::json(&json!({ "stream": stream, "warning": warning }))),
            (Format::Table, None) => output::print_stderr(&format!("warning: {}", warning.message)),
            (Format::Table, Some(number)) => output::print_stderr(&format!(
                "warning: {}\n  to see one: braid get {stream} -n 1 --from {number}",
                warning.message
            )),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Cluster(error) if error.reason() == Some(Reason::StreamNotFound) => Failure::from(error)
                .hint("No file has that name either. `braid stream list` shows the streams there are."),
            Error::Cluster(error) => error.into(),
            Error::Query(_) | Error::TooManyColumns => Failure::usage(error.to_string()),
            Error::Duckdb(DuckdbError::Memory(_)) => Failure::failed(error.to_string()).hint("Raise it with --memory."),
            Error::Duckdb(DuckdbError::Output(_)) => {
                Failure::failed(error.to_string()).hint("Use --format csv or --out.")
            }
            _ => Failure::new(Exit::Failed, error.to_string()),
        }
    }
}
