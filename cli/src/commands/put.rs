//! `braid put`: puts records from an argument, from lines, or from a file cut into pieces.
//!
//! `input` turns the input into records. `sender` counts and reports their outcomes.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_client::{Client, HashKey, Import, Metadata, PutRecord, Reason, SequenceNumber};
use braid_schema::Declaration;
use braid_stream::limits::{PUT_RECORDS_MAX, RECORD_BYTES_CEILING};
use bytes::Bytes;
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::input::{self, HeaderCheck, Item, Keys, Notation, Sink, TextOptions};
use crate::interrupt::{self, unless_interrupted};
use crate::output::{Format, note, print_json, print_line, progress};
use crate::records::sender::{DELIVERY_MIN, Guarantee, RecordSender, Tally, watch_throttling};
use crate::units::size::{bytes_text, parse_bytes};
use crate::units::time::Moment;

/// An import that ends in an outage does not wait longer for the cluster's id.
const CLUSTER_ID_TIMEOUT: Duration = Duration::from_secs(2);

/// Put records into a stream
///
/// One record from the command line, one per line, CSV row or JSON element of standard input or of a file, or a whole file
/// cut into pieces with --chunk-bytes, which `braid get --file NAME` puts together again.
///
/// Prints how many records were acked (on disk in two zones), refused (certainly not stored) and
/// unknown (maybe stored). Exit code: 0 if all were acked, 4 if any was refused, 5 if any is unknown.
///
/// Examples:
///   braid put clicks 'hello' --key me
///   braid put clicks 'hello' --header source=web --producer-time now
///   tail -f app.log | braid put logs
///   braid put readings --file readings.ndjson --key-field device.id
///   braid put orders --file orders.ndjson --key-field customer --producer import-1
///   braid put orders --file orders.csv --format csv --key-field customer
///   braid put orders --file today.ndjson --producer erp --input-number 20260131
///   braid put backups --file photo.raw --chunk-bytes 256KiB --retry-unknown
///   braid put ledger 'paid' --key alice --after 49673041950253…
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The stream
    stream: String,

    /// One record's data; without it, and without --file, records are the lines of standard input
    #[arg(conflicts_with = "file")]
    data: Option<String>,

    /// Records are this file's lines, or its pieces with --chunk-bytes
    #[arg(long, short, value_name = "PATH")]
    file: Option<PathBuf>,

    /// Cut --file into pieces of this size (any bytes), spread over all shards
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, requires = "file")]
    chunk_bytes: Option<u64>,

    /// The partition key of every record (with --chunk-bytes: the name the file is stored under)
    /// [default: a random key per record; with --chunk-bytes: the file's name]
    #[arg(long, short, conflicts_with = "key_field")]
    key: Option<String>,

    /// The partition key is this JSON field or CSV column, such as device or device.id
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["data", "chunk_bytes"])]
    key_field: Option<String>,

    /// Choose the shard by this hash key (0 to 2^128 - 1) in place of the partition key
    #[arg(long, value_name = "NUMBER", conflicts_with = "chunk_bytes")]
    explicit_hash_key: Option<String>,

    /// A header of every record; repeat it for several. Needs feature level 21
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,

    /// The producer's time of every record, such as 2026-01-31T12:00:00Z or now. Needs feature level 21
    #[arg(long, value_name = "TIME", value_parser = Moment::parse_stored)]
    producer_time: Option<Moment>,

    /// Put all records together or none, and only if this is the sequence number of their shard's last record (or the
    /// shard's starting number): at most 500, of one shard
    #[arg(long, value_name = "NUMBER", requires = "key", conflicts_with_all = ["chunk_bytes", "retry_unknown", "producer"])]
    after: Option<String>,

    #[command(flatten)]
    guarantee: Guarantee,

    /// With --producer: which of its inputs this is, such as 20260131. A higher number starts a new input, the same number
    /// continues it, and a lower one is refused [default: 0]
    #[arg(long, value_name = "NUMBER", requires = "producer", conflicts_with_all = ["retry_unknown", "after"])]
    input_number: Option<u64>,

    #[command(flatten)]
    text: TextOptions,

    #[command(flatten)]
    notation: Notation,
}

/// A single record waits for none before it. So it is tried only for as long as the user's patience lasts, and at least
/// this long.
const ALONE_MIN: Duration = Duration::from_secs(1);

const UNVERIFIED: &str = "warning: the earlier run stored no checksum of its input (an older version, or a feature level \
    below 7). The unverified records were skipped by their line numbers alone.";

const OTHER_INPUT: &str = "Nothing was put. To continue, give the earlier input with the same options; it may have grown.\n\
    For new input, give a higher --input-number (today's date, such as 20260131) or another --producer name.\n\
    A file whose last line may be unfinished needs --growing in every run.";

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let template = Template::from_args(&args)?;
    // Open the input first: a missing file should be reported at once.
    if args.guarantee.producer.is_some() && args.data.is_some() {
        return Err(Failure::usage("--producer is for lines and files: it continues them after a crash"));
    }
    let (reader, bytes) = open_input(&args, format)?;
    let client = unless_interrupted(endpoints.connect()).await?;
    if args.data.is_none() && args.file.is_none() && io::stdin().is_terminal() {
        eprintln!("Type records, one a line; end with Ctrl-D.");
    }
    if args.text.is_csv()
        && let Ok(Some(stored)) = client.schemas().get(&args.stream).await
        && Declaration::parse(&stored.body).is_ok_and(|declared| declared.format != braid_schema::Format::Json)
    {
        return Err(Failure::usage(format!(
            "--format csv puts JSON, and the schema of {} has another format",
            args.stream
        ))
        .hint("To put the lines as they are: --format lines"));
    }
    template.check_supported(&client, &args.stream).await?;
    if let Some(after) = &args.after {
        return append(&client, &args.stream, reader, &template, after, format).await;
    }
    let bar = progress(bytes);
    let _throttling = watch_throttling(&client, &args.stream, &bar);
    let single = args.data.is_some();
    let within = if single { ALONE_MIN } else { DELIVERY_MIN };
    let sender = RecordSender::open(&client, &args.stream, &args.guarantee, within, bar);
    let mut sender = unless_interrupted(sender).await?;

    let mut import = sender.import(args.input_number.unwrap_or(0))?;
    let cluster = if import.is_some() { cluster_id(&client, &args.stream).await } else { None };

    let headers = HeaderCheck::new(&client, &args.stream);
    let started = Instant::now();
    let (stopped, interrupted) = tokio::select! {
        result = put_all(reader, &template, &headers, &mut sender, import.as_mut()) => (result.err(), false),
        () = interrupt::interrupted() => (Some(interrupt::failure("interrupted: what follows was not put")), true),
    };
    let mut tally = sender.finish(interrupted).await?;
    if let Some(import) = import.filter(|import| !import.is_resuming()) {
        (tally.stored_before, tally.unverified) = (Some(import.skipped()), import.unverified());
    }
    if tally.unverified > 0 {
        note(format, UNVERIFIED);
    }
    show(&tally, started.elapsed(), single, format)?;
    if let Some(cluster) = cluster {
        check_not_restored(&client, &args.stream, &cluster).await?;
    }
    match (tally.verdict(), stopped) {
        (Ok(()), Some(failure)) => Err(failure),
        (Err(refused), Some(failure)) if interrupted => Err(failure.and(&refused)),
        (Err(refused), Some(failure)) => Err(refused.and(&failure)),
        (verdict, None) => verdict,
    }
}

/// What all records of the command have in common.
struct Template {
    hash: Option<HashKey>,
    metadata: Metadata,
}

impl Template {
    fn from_args(args: &Args) -> Result<Template, Failure> {
        let hash = args.explicit_hash_key.as_deref().map(HashKey::parse).transpose();
        let hash = hash.map_err(|e| Failure::usage(format!("--explicit-hash-key: {e}")))?;
        let mut metadata = Metadata::builder();
        for (name, value) in &args.headers {
            metadata = metadata.header(name, value);
        }
        if let Some(time) = args.producer_time {
            metadata = metadata.producer_time_ms(time.unix_ms());
        }
        Ok(Template { hash, metadata: metadata.build().map_err(|e| Failure::usage(e.to_string()))? })
    }

    /// Fails once, before the producer would refuse each record of the input.
    async fn check_supported(&self, client: &Client, stream: &str) -> Result<(), Failure> {
        if self.metadata.is_empty() {
            return Ok(());
        }
        if unless_interrupted(async { Ok(client.describe_stream(stream).await?) }).await?.takes_metadata {
            return Ok(());
        }
        Err(Failure::new(Exit::Refused, "--header and --producer-time need feature level 21")
            .hint("Nothing was put. Upgrade all nodes, and run `braid cluster upgrade --finalize`."))
    }

    fn record(&self, key: String, data: Bytes) -> PutRecord {
        PutRecord::new(key, data).explicit_hash_key(self.hash).with_metadata(self.metadata.clone())
    }
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("a header is NAME=VALUE, such as source=web".into()),
    }
}

/// `None` if the node does not tell it, or not at once.
async fn cluster_id(client: &Client, stream: &str) -> Option<String> {
    tokio::time::timeout(CLUSTER_ID_TIMEOUT, client.cluster_id(stream)).await.ok()?.ok()?
}

/// An import that has outlasted a restore has a hole, which the next run takes for stored.
async fn check_not_restored(client: &Client, stream: &str, cluster: &str) -> Result<(), Failure> {
    match cluster_id(client, stream).await {
        Some(now) if now != cluster => Err(Failure::failed(format!(
            "cluster {now} replaced cluster {cluster} during this run: a restore loses the records that were put after its backup"
        ))
        .hint("Another run with this --producer may skip them. Put them under another name.")),
        _ => Ok(()),
    }
}

/// Hands over the input's records; with an import, only those that the stream lacks.
async fn put_all(
    reader: Reader,
    template: &Template,
    headers: &HeaderCheck<'_>,
    sender: &mut RecordSender,
    mut import: Option<&mut Import>,
) -> Result<(), Failure> {
    let mut items = input::spawn(reader);
    // The labels of the records that the import holds back.
    let mut labels = Vec::new();
    while let Some(item) = items.recv().await {
        let item = item?;
        headers.check(&item).await?;
        let Item { position, label, key, data } = item;
        let record = template.record(key, data);
        let Some(import) = &mut import else {
            sender.put_record(label, record).await?;
            continue;
        };
        let skipped = import.skipped();
        let released = import.push(position, record).map_err(|error| match error.reason() {
            Some(Reason::NumberPassed) => Failure::from(error).hint(OTHER_INPUT),
            _ => Failure::new(Exit::Refused, format!("{label}: refused: {error}"))
                .hint("Nothing from there on was put. Correct it, and run the same command again."),
        })?;
        labels.extend((import.skipped() == skipped).then_some(label));
        for (label, record) in labels.drain(..released.len()).zip(released) {
            sender.put_record(label, record).await?;
        }
    }
    import.map_or(Ok(()), |import| import.finish()).map_err(|error| Failure::from(error).hint(OTHER_INPUT))
}

/// Puts all records together, right after the record with this number.
async fn append(
    client: &Client,
    stream: &str,
    reader: Reader,
    template: &Template,
    after: &str,
    format: Format,
) -> Result<(), Failure> {
    let after = SequenceNumber::parse(after).map_err(|e| Failure::usage(format!("--after: {e}")))?;
    let (mut items, mut records, mut bytes) = (input::spawn(reader), Vec::new(), 0);
    while let Some(item) = unless_interrupted(async { Ok(items.recv().await) }).await? {
        let Item { key, data, .. } = item?;
        bytes += data.len() as u64;
        if bytes > RECORD_BYTES_CEILING {
            return Err(Failure::usage(format!(
                "--after: no stream takes over {} together",
                bytes_text(RECORD_BYTES_CEILING)
            )));
        }
        records.push(template.record(key, data));
        if records.len() > PUT_RECORDS_MAX {
            return Err(Failure::usage(format!("--after: at most {PUT_RECORDS_MAX} records can be put together")));
        }
    }
    if records.is_empty() {
        return Err(Failure::usage("--after: there are no records"));
    }
    let acks = tokio::select! {
        acks = client.append(stream, records, Some(after)) => acks?,
        () = interrupt::interrupted() => return Err(interrupt::failure("interrupted: the records may have been put")),
    };
    let last = acks.last().expect("each record has one");
    let (shard, number) = (last.shard.to_string(), last.sequence_number.to_string());
    match format {
        Format::Table => print_line(&format!("{shard}  {number}"))?,
        Format::Json => print_json(&json!({ "shard": shard, "sequence_number": number }))?,
    }
    Ok(())
}

fn show(tally: &Tally, took: Duration, single: bool, format: Format) -> io::Result<()> {
    match (&tally.last, format) {
        (Some((shard, number)), Format::Table) if single => print_line(&format!("{shard}  {number}")),
        (last, Format::Json) => {
            let mut result = tally.to_json(took);
            // Where the record is, if there is only one.
            if let Some((shard, number)) = last.filter(|_| single) {
                (result["shard"], result["sequence_number"]) = (json!(shard.to_string()), json!(number.to_string()));
            }
            print_json(&result)
        }
        (_, Format::Table) => print_line(&tally.to_line(took)),
    }
}

/// Reads the input, once the cluster is ready for it.
type Reader = Box<dyn FnOnce(Sink<'_, Item>) -> Result<(), Failure> + Send>;

/// Opens the input. Also returns its size, if that is known.
fn open_input(args: &Args, format: Format) -> Result<(Reader, Option<u64>), Failure> {
    let options = args.text.clone().with_notation(args.notation.clone());
    options.check()?;
    let keys = match (&args.key, &args.key_field) {
        (Some(key), _) => Keys::Fixed(key.clone()),
        (None, Some(field)) => Keys::Field(field.clone()),
        (None, None) if args.guarantee.producer.is_some() => Keys::Position,
        (None, None) => Keys::Random,
    };
    if let Some(data) = &args.data {
        let key = keys.key(1, data.as_bytes()).map_err(Failure::usage)?;
        let item = Item { position: 1, label: "the record".into(), key, data: data.clone().into() };
        return Ok((Box::new(|sink| sink(item)), Some(data.len() as u64)));
    }
    let (source, bytes) = args.file.as_deref().map_or_else(|| Ok((Box::new(io::stdin()) as _, None)), open_file)?;
    let source = BufReader::with_capacity(1 << 16, source);
    let path = args.file.clone().unwrap_or_default();
    if let Some(piece_bytes) = args.chunk_bytes {
        let total = bytes.ok_or_else(|| Failure::usage("--chunk-bytes needs a regular file: each key has its size"))?;
        if piece_bytes == 0 {
            return Err(Failure::usage("--chunk-bytes must be at least 1"));
        }
        let name = args.key.clone().unwrap_or_else(|| path.file_name().unwrap_or_default().to_string_lossy().into());
        return Ok((Box::new(move |sink| input::chunks(source, &name, total, piece_bytes, sink)), bytes));
    }
    if let Some(advice) = args.text.advice(&path.extension().unwrap_or_default().to_string_lossy(), &keys) {
        note(format, advice);
    }
    let reader: Reader = Box::new(move |sink| {
        options.read(source, &keys, sink)?.notes.iter().for_each(|text| note(format, text));
        Ok(())
    });
    Ok((reader, bytes))
}

fn open_file(path: &Path) -> Result<(Box<dyn Read + Send>, Option<u64>), Failure> {
    let failed = |e: io::Error| Failure::failed(format!("can't read {}: {e}", path.display()));
    let file = File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if metadata.is_dir() {
        return Err(Failure::usage(format!("{} is a directory", path.display())));
    }
    Ok((Box::new(file), metadata.is_file().then_some(metadata.len())))
}
