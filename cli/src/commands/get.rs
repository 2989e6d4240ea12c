//! `braid get`: prints the records that a stream has now, then ends.
//!
//! Invariant: it prints one shard after the other, in order of their ids, and each shard's records in
//! their order. So the same stream gives the same output.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use braid_admin::scan::{Page, Scan};
use braid_client::{Client, Position, Reason, SequenceNumber, Shard, ShardId};
use braid_env::time::from_unix_ms;
use braid_proto::v1;
use futures_util::StreamExt;
use futures_util::stream;
use indicatif::ProgressBar;
use tokio::sync::mpsc;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::record::Shown;
use crate::output::terminal;
use crate::output::{Format, print_warning, progress};
use crate::records::chunks::{Assembly, AssemblyError, PieceKey};
use crate::units::size::bytes_text;
use crate::units::time::Moment;

/// Read a stream's records, from a position to the current end
///
/// Prints one shard after the other, each in order. For records as they arrive, use `braid tail`.
/// A time without a zone is UTC.
///
/// Examples:
///   braid get clicks
///   braid get clicks --shard shardId-000000000001 --since 10m -o json
///   braid get clicks --since 2h --until 1h
///   braid get clicks --since 2026-01-31T12:00:00Z --until '2026-01-31 14:30+01'
///   braid get logs --lines > logs.txt
///   braid get backups --file photo.raw --out photo.raw
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The stream
    pub stream: String,

    /// Only this shard, by id or number
    #[arg(long)]
    pub shard: Option<String>,

    /// Start at trim-horizon (the oldest record), at a time or at a sequence number
    #[arg(long, value_name = "POSITION", value_parser = Start::parse, default_value = "trim-horizon")]
    pub from: Start,

    /// Start with records that arrived at this time or this long ago: 2026-01-31T12:00:00Z, 5m
    #[arg(long, value_name = "TIME", value_parser = Moment::parse_start, conflicts_with = "from")]
    pub since: Option<Moment>,

    /// Stop at records that arrived at this time or this long ago
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with = "file")]
    pub until: Option<Moment>,

    /// Only records with this partition key
    #[arg(long, short)]
    pub key: Option<String>,

    /// Stop after N records
    #[arg(long, short = 'n', value_name = "COUNT")]
    pub limit: Option<u64>,

    /// Print only the records' data, without separators
    #[arg(long, conflicts_with_all = ["lines", "file"])]
    pub raw: bool,

    /// Print only the records' data, one record per line
    #[arg(long, conflicts_with = "file")]
    pub lines: bool,

    /// Show sequence numbers in full (JSON always does)
    #[arg(long)]
    pub numbers: bool,

    /// Reassemble the file of this name that was put with `put --file … --chunk-bytes …`, and
    /// check that no byte is missing
    #[arg(long, value_name = "NAME", requires = "out", conflicts_with_all = ["key", "limit"])]
    pub file: Option<String>,

    /// Where --file is written
    #[arg(long, value_name = "PATH", requires = "file")]
    pub out: Option<PathBuf>,
}

/// Where to start reading.
#[derive(Copy, Clone, Debug)]
pub enum Start {
    TrimHorizon,
    Latest,
    Sequence(SequenceNumber),
    Time(Moment),
}

impl Start {
    pub fn parse(text: &str) -> Result<Start, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "trim-horizon" | "trim_horizon" | "earliest" => Ok(Start::TrimHorizon),
            "latest" => Ok(Start::Latest),
            other => SequenceNumber::parse(other)
                .map(Start::Sequence)
                .or_else(|_| Moment::parse_start(text).map(Start::Time))
                .map_err(|why| format!("neither trim-horizon, latest nor a sequence number of 56 digits, and {why}")),
        }
    }

    pub fn position(self) -> Position {
        match self {
            Start::TrimHorizon => Position::TrimHorizon,
            Start::Latest => Position::Latest,
            Start::Time(time) => time.position(),
            Start::Sequence(number) => Position::AtSequence(number),
        }
    }

    /// The start position in one shard. A sequence number belongs to a single shard; the other shards
    /// start at the time when that record arrived.
    pub fn in_shard(self, shard: ShardId) -> Position {
        match self {
            Start::Sequence(number) if ShardId(number.shard_index) != shard => {
                Position::AtTimestamp(from_unix_ms(number.arrival_s * 1_000))
            }
            start => start.position(),
        }
    }
}

/// A shard's full id: `shardId-000000000012`, also from `12`.
pub fn shard_id(text: &str) -> String {
    match text.parse::<u32>() {
        Ok(index) => format!("shardId-{index:012}"),
        Err(_) => text.to_string(),
    }
}

/// Like [`shard_id`], for calls that need a valid id: anything else is a usage error.
pub fn parse_shard(text: &str) -> Result<ShardId, Failure> {
    ShardId::parse(&shard_id(text)).map_err(|e| Failure::usage(e.to_string()))
}

/// The arrival time at which reading stops, in milliseconds since the Unix epoch (exclusive).
fn end(since: Option<Moment>, until: Option<Moment>) -> Result<u64, Failure> {
    match (since, until) {
        (Some(since), Some(until)) if until <= since => {
            Err(Failure::usage(format!("--until {until} is not after the start, {since}")))
        }
        _ => Ok(until.map_or(u64::MAX, Moment::unix_ms)),
    }
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let from = if let Start::Time(time) = args.from { Some(time) } else { None };
    let end_ms = end(args.since.or(from), args.until)?;
    let client = endpoints.connect().await?;
    let shards = positions(&client, &args).await?;
    let addresses = any_node(&client).await;
    let scan = Scan { client, endpoints: addresses, patience: endpoints.patience, stream: args.stream.clone() };
    match (&args.file, &args.out) {
        (Some(name), Some(out)) => assemble(&scan, shards, name, out, format).await,
        _ => print(&scan, shards, &args, end_ms, format).await,
    }
}

/// The shards to read, with the start position in each.
async fn positions(client: &Client, args: &Args) -> Result<Vec<(ShardId, Position)>, Failure> {
    let shards = match &args.shard {
        Some(shard) => vec![find_shard(client, &args.stream, shard).await?],
        None => client.list_shards(&args.stream).await?,
    };
    let start = |shard: Shard| match args.since {
        Some(since) => (shard.id, since.position()),
        None => (shard.id, args.from.in_shard(shard.id)),
    };
    Ok(shards.into_iter().map(start).collect())
}

/// The shard that the user means with an id or a number.
pub async fn find_shard(client: &Client, stream: &str, shard: &str) -> Result<Shard, Failure> {
    let wanted = shard_id(shard);
    let found = client.list_shards(stream).await?.into_iter().find(|shard| shard.id.to_string() == wanted);
    found.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("stream {stream} has no shard {wanted}"))
            .hint(format!("`braid shard list {stream}` shows the shards there are."))
    })
}

/// The addresses of all nodes: the endpoints given, and those that the cluster's status adds.
async fn any_node(client: &Client) -> Vec<String> {
    let mut addresses = client.addresses();
    // A reader need not be an operator. A denied NodeStatus stays out of the audit log; a denied ClusterStatus would not.
    let probe = tokio::time::timeout(std::time::Duration::from_secs(1), client.node_status(&addresses[0])).await;
    if matches!(probe, Ok(Err(error)) if error.reason() == Some(Reason::PermissionDenied)) {
        return addresses;
    }
    if let Ok(status) = client.cluster_status().await {
        for node in status.nodes {
            if !node.client_address.is_empty() && !addresses.contains(&node.client_address) {
                addresses.push(node.client_address);
            }
        }
    }
    addresses
}

fn read_shards(scan: &Scan, shards: Vec<(ShardId, Position)>, format: Format) -> Vec<(ShardId, mpsc::Receiver<Page>)> {
    scan.shards_with_gaps(shards, move |shard, count| {
        print_warning(&format!("{shard}: {count} records are lost, and are skipped"), format);
    })
}

async fn print(
    scan: &Scan,
    shards: Vec<(ShardId, Position)>,
    args: &Args,
    end_ms: u64,
    format: Format,
) -> Result<(), Failure> {
    let mut out = io::BufWriter::with_capacity(1 << 16, io::stdout().lock());
    let mut left = args.limit.unwrap_or(u64::MAX);
    // Records on a terminal are their own progress.
    let bar = if io::stdout().is_terminal() { ProgressBar::hidden() } else { progress(None) };
    for (shard, mut pages) in read_shards(scan, shards, format) {
        'shard: while left > 0
            && let Some(page) = pages.recv().await
        {
            for record in page? {
                // Arrival times never decrease within a shard.
                if record.approximate_arrival_timestamp_ms >= end_ms {
                    break 'shard;
                }
                if left == 0 || args.key.as_ref().is_some_and(|key| *key != record.partition_key) {
                    continue;
                }
                left -= 1;
                write(&mut out, shard, &record, args, format)?;
                bar.inc(record.data.len() as u64);
            }
        }
    }
    bar.finish_and_clear();
    Ok(out.flush()?)
}

fn write(
    out: &mut impl Write,
    shard: ShardId,
    record: &v1::Record,
    args: &Args,
    format: Format,
) -> Result<(), Failure> {
    if args.raw || args.lines {
        out.write_all(&terminal::data(&record.data))?;
        if args.lines {
            out.write_all(b"\n")?;
        }
        return Ok(());
    }
    let metadata = record.metadata.as_deref();
    let headers = metadata.iter().flat_map(|metadata| &metadata.headers);
    let shown = Shown {
        shard,
        number: SequenceNumber::parse(&record.sequence_number).map_err(|e| Failure::failed(e.to_string()))?,
        arrival_ms: record.approximate_arrival_timestamp_ms,
        key: &record.partition_key,
        data: &record.data,
        headers: headers.map(|header| (header.name.as_str(), &header.value[..])).collect(),
        producer_time_ms: metadata.and_then(|metadata| metadata.producer_time_ms),
    };
    match format {
        Format::Json => writeln!(out, "{}", shown.json())?,
        Format::Table => writeln!(out, "{}", shown.line(args.numbers))?,
    }
    Ok(())
}

/// Writes each piece of a file at its offset, in whatever order the pieces come.
async fn assemble(
    scan: &Scan,
    shards: Vec<(ShardId, Position)>,
    name: &str,
    out: &PathBuf,
    format: Format,
) -> Result<(), Failure> {
    let cant_write = |e: io::Error| Failure::failed(format!("can't write {}: {e}", out.display()));
    // Write next to the target, and rename at the end: the final name never shows half a file.
    let unfinished = out.with_extension("braid-partial");
    let file = File::create(&unfinished).map_err(cant_write)?;
    let mut assembly = Assembly::default();
    let bar = progress(None);
    let pages = read_shards(scan, shards, format).into_iter().map(|(_, pages)| {
        Box::pin(stream::unfold(pages, |mut pages| async move { pages.recv().await.map(|page| (page, pages)) }))
    });
    let mut pages = stream::select_all(pages);
    let refused = |e: AssemblyError| {
        let exit = if e == AssemblyError::Nothing { Exit::NotFound } else { Exit::Failed };
        Failure::new(exit, format!("{name} in stream {}: {e}", scan.stream))
    };
    let mut take = |page: Page| -> Result<(), Failure> {
        for record in page? {
            let Some(key) = PieceKey::parse(&record.partition_key).filter(|key| key.file == name) else { continue };
            if assembly.accept(&key, &record.data).map_err(refused)? {
                file.write_all_at(&record.data, key.offset).map_err(cant_write)?;
                bar.inc(record.data.len() as u64);
            }
        }
        Ok(())
    };
    let mut read = Ok(());
    while read.is_ok()
        && let Some(page) = pages.next().await
    {
        read = take(page);
    }
    bar.finish_and_clear();
    let bytes = match read.and_then(|()| assembly.check().map_err(refused)) {
        Ok(bytes) => bytes,
        Err(failure) => {
            let _ = std::fs::remove_file(&unfinished);
            return Err(failure);
        }
    };
    file.sync_all().map_err(cant_write)?;
    std::fs::rename(&unfinished, out).map_err(cant_write)?;
    let (pieces, duplicates) = (assembly.pieces(), assembly.duplicates);
    match format {
        Format::Json => crate::output::print_json(&serde_json::json!({
            "file": name, "bytes": bytes, "pieces": pieces, "duplicates": duplicates
        }))?,
        Format::Table => crate::output::print_line(&format!(
            "{name}: {bytes} bytes ({}) in {pieces} pieces, none missing, {duplicates} stored twice; written to {}",
            bytes_text(bytes),
            out.display()
        ))?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_after_the_beginning() {
        let hours = |n: u64| Moment::parse(&format!("{n}h")).ok();
        assert_eq!(end(hours(2), None).unwrap(), u64::MAX);
        assert_eq!(end(hours(2), hours(1)).unwrap(), Moment::now().unix_ms() - 3_600_000);
        assert_eq!(end(hours(1), hours(2)).unwrap_err().exit, Exit::Usage);
        assert_eq!(end(hours(1), hours(1)).unwrap_err().exit, Exit::Usage);
        assert!(end(None, hours(1)).is_ok());
    }
}
