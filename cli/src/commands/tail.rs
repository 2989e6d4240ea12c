//! `braid tail`: prints records as they arrive, from all shards of a stream, until interrupted.

mod pipe;

use std::io::{self, Write};
use std::pin::pin;
use std::time::Duration;

use braid_client::{Client, ConsumerOptions, Event, GroupConsumer, GroupOptions, Record, ShardId, ShardRecords};
use braid_env::time::unix_ms;

use super::get::{self, Start};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt;
use crate::output::record::Shown;
use crate::output::{Format, note, print_warning};
use crate::units::time::Moment;
use pipe::Pipe;

/// Follow a stream: print records as they arrive
///
/// Records of one partition key come in the order they were put; between keys there is no order.
/// Survives nodes that stop and leaders that move. Ends with Ctrl-C, or after --limit records.
/// With --until it ends there, and shows shard after shard, as `braid get` does.
///
/// Examples:
///   braid tail clicks
///   braid tail clicks --since 5m
///   braid tail clicks --since 2h --until 1h
///   braid tail clicks --from trim-horizon -o json | jq .data
///   braid tail clicks --from SEQUENCE_NUMBER
///   braid tail clicks --group billing
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The stream
    stream: String,

    /// Begin here: latest (what arrives from now on), trim-horizon (the oldest record kept), a time, or a
    /// sequence number; then the other shards begin at the moment its record arrived
    #[arg(long, value_name = "POSITION", value_parser = Start::parse, default_value = "latest")]
    from: Start,

    /// Start with records that arrived at this time or this long ago: 2026-01-31T12:00:00Z, 5m
    #[arg(long, value_name = "TIME", value_parser = Moment::parse_start, conflicts_with = "from")]
    since: Option<Moment>,

    /// Stop at records that arrived at this time or this long ago
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    until: Option<Moment>,

    /// Read as a member of this consumer group: members share the shards, and continue at its committed positions. A
    /// new consumer group begins at --from or --since. Only printed records are committed
    #[arg(long, value_name = "NAME", conflicts_with_all = ["until", "shard"])]
    group: Option<String>,

    /// With --group: the name of this member. A member that is stopped and started again under its name within 15 seconds
    /// keeps its shards. Without a name, the others get them at once. A running member of this name exits with an error
    #[arg(long, value_name = "NAME", requires = "group")]
    member: Option<String>,

    /// Only this shard, by id or number
    #[arg(long)]
    shard: Option<String>,

    /// Only records with this partition key. Not with --group
    #[arg(long, short)]
    key: Option<String>,

    /// Stop after N records
    #[arg(long, short = 'n', value_name = "COUNT")]
    limit: Option<u64>,

    /// Print only the records' data, one record per line
    #[arg(long)]
    lines: bool,

    /// Show sequence numbers in full (JSON always does)
    #[arg(long)]
    numbers: bool,
}

/// Stands for every shard without a start position of its own.
const NO_SHARD: ShardId = ShardId(u32::MAX);

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    if let Some(until) = args.until {
        if until > Moment::now() {
            return Err(Failure::usage(format!("--until {until} is in the future: tail stops only at a past time")));
        }
        if args.since.is_none() && matches!(args.from, Start::Latest) {
            return Err(Failure::usage("--until is in the past: say where to begin with --since or --from"));
        }
        return get::run(args.ended(), endpoints, format).await;
    }
    if args.group.is_some() && args.key.is_some() {
        return Err(Failure::usage(
            "--key can't be used with --group: the consumer group would skip the records of all other keys",
        )
        .hint("Leave out --group to follow one key, or filter the output of -o json."));
    }
    let client = interrupt::unless_interrupted(endpoints.connect()).await?;
    if let Some(group) = &args.group {
        return share(&client, group, &args, format).await;
    }
    let wanted = match &args.shard {
        Some(shard) => Some(get::find_shard(&client, &args.stream, shard).await?.id),
        None => None,
    };
    let mut options = ConsumerOptions::default().retry_forever();
    options.name = String::new(); // a look into the stream: nobody waits for its reader to come back
    match (args.since, args.from) {
        (Some(since), _) => options.start = since.position(),
        (None, Start::Sequence(number)) => {
            options.start = args.from.in_shard(NO_SHARD);
            for shard in client.list_shards(&args.stream).await? {
                if shard.id.0 == number.shard_index {
                    options.positions.insert(shard.id, args.from.in_shard(shard.id));
                }
            }
            if options.positions.is_empty() {
                let message = format!("stream {} has no shard {}", args.stream, number.shard_index);
                return Err(Failure::new(Exit::NotFound, message).hint("Is the number from another stream?"));
            }
        }
        (None, start) => options.start = start.in_shard(NO_SHARD),
    }
    let mut consumer = client.consumer(&args.stream, options).await?;

    let mut left = args.limit.unwrap_or(u64::MAX);
    let pipe = Pipe::stdout(args.limit.is_some())?;
    while left > 0 {
        let event = tokio::select! {
            event = consumer.next_event() => event,
            error = pipe.closed() => return Err(error.into()),
        };
        let Some(event) = event else {
            note(format, &format!("Every shard of {} is closed and read to its end.", args.stream));
            return Ok(());
        };
        let Some(batch) = records_or_report(event?, format) else { continue };
        if wanted.is_none_or(|wanted| wanted == batch.shard) {
            note_missed(&batch, format);
            left -= print(batch.shard, &batch.records, &args, left, format)?;
        }
    }
    Ok(())
}

/// Reads as a member of a consumer group. At the end, others continue at once, unless the member has a name.
async fn share(client: &Client, group: &str, args: &Args, format: Format) -> Result<(), Failure> {
    let start = match (args.since, args.from) {
        (Some(since), _) => since.position(),
        (None, Start::Sequence(_)) => {
            return Err(Failure::usage("a consumer group begins at latest, trim-horizon or --since"));
        }
        (None, start) => start.in_shard(NO_SHARD),
    };
    let mut options = GroupOptions::default().start(start);
    if let Some(name) = &args.member {
        options = options.member(name);
    }
    let stream = client.stream(&args.stream);
    let joined = async { Ok(stream.group(group, options).await?) };
    let mut member = interrupt::unless_interrupted(joined).await?;
    let ended = consume(&mut member, args, format).await;
    match args.member {
        Some(_) => member.stop().await,
        None => member.leave().await,
    }
    ended
}

/// How long the reader of a pipe has to finish its batch after Ctrl-C or SIGTERM.
const FINISH_BATCH: Duration = Duration::from_secs(1);

/// Prints the member's records, and commits exactly those that were delivered.
async fn consume(member: &mut GroupConsumer, args: &Args, format: Format) -> Result<(), Failure> {
    let mut pipe = Pipe::stdout(args.limit.is_some())?;
    let mut interrupted = pin!(interrupt::stopped());
    let mut left = args.limit.unwrap_or(u64::MAX);
    while left > 0 {
        let event = tokio::select! {
            biased;
            () = &mut interrupted => return Err(interrupt::failure("interrupted")),
            error = pipe.closed() => return Err(error.into()),
            event = member.next_event() => event?,
        };
        let Some(batch) = records_or_report(event, format) else { continue };
        note_missed(&batch, format);
        let count = left.min(batch.records.len() as u64) as usize;
        let mut delivery = pin!(deliver(&mut pipe, batch.shard, &batch.records[..count], args, format));
        tokio::select! {
            delivered = &mut delivery => delivered?,
            () = &mut interrupted => {
                if let Ok(Ok(())) = tokio::time::timeout(FINISH_BATCH, delivery).await {
                    member.done_up_to(&batch, count)?;
                }
                return Err(interrupt::failure("interrupted"));
            }
        }
        member.done_up_to(&batch, count)?;
        left -= count as u64;
    }
    Ok(())
}

/// Prints records, and waits until the reader of a pipe has them.
///
/// An empty pipe proves little: `head -3` reads a hundred lines at once, and drops 97. So the last record is written on its own.
/// A reader that comes back for it has used up the others.
async fn deliver(
    pipe: &mut Pipe,
    shard: ShardId,
    records: &[Record],
    args: &Args,
    format: Format,
) -> Result<(), Failure> {
    let (first, last) = records.split_at(records.len().saturating_sub(1));
    for part in [first, last].into_iter().filter(|part| !part.is_empty()) {
        print(shard, part, args, u64::MAX, format)?;
        pipe.drained().await?;
    }
    Ok(())
}

impl Args {
    /// Whether the command has to leave a group when it is interrupted.
    pub fn is_member(&self) -> bool {
        self.group.is_some()
    }

    /// The arguments of `braid get` for the same records, for use with --until.
    fn ended(self) -> get::Args {
        let Args { stream, from, since, until, group: _, member: _, shard, key, limit, lines, numbers } = self;
        get::Args { stream, shard, from, since, until, key, limit, raw: false, lines, numbers, file: None, out: None }
    }
}

/// Returns an event's records, and reports an interruption.
fn records_or_report(event: Event, format: Format) -> Option<ShardRecords> {
    match (event, format) {
        (Event::Records(batch), _) => return Some(batch),
        (Event::Interrupted(why), Format::Table) => note(format, &format!("braid: {why}")),
        (Event::Interrupted(why), Format::Json) => print_warning(&why.to_string(), format),
        _ => {}
    }
    None
}

fn note_missed(batch: &ShardRecords, format: Format) {
    if batch.missed > 0 {
        let lost = format!("{}: {} records expired or were lost before they were read", batch.shard, batch.missed);
        note(format, &lost);
    }
    if batch.diverged > 0 {
        note(format, &format!("{}: it lacks {} records that were read", batch.shard, batch.diverged));
    }
}

/// Prints up to `most` of the records; returns how many it printed.
fn print(shard: ShardId, records: &[Record], args: &Args, most: u64, format: Format) -> Result<u64, Failure> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut printed = 0;
    for record in records {
        if args.key.as_ref().is_some_and(|key| *key != record.partition_key) {
            continue;
        }
        if printed == most {
            break;
        }
        printed += 1;
        if args.lines {
            out.write_all(&crate::output::terminal::data(&record.data))?;
            out.write_all(b"\n")?;
            continue;
        }
        let shown = Shown {
            shard,
            number: record.sequence_number,
            arrival_ms: unix_ms(record.arrival),
            key: &record.partition_key,
            data: &record.data,
            headers: record.metadata.headers().collect(),
            producer_time_ms: record.metadata.producer_time_ms(),
        };
        match format {
            Format::Json => writeln!(out, "{}", shown.json())?,
            Format::Table => writeln!(out, "{}", shown.line(args.numbers))?,
        }
    }
    out.flush()?;
    Ok(printed)
}
