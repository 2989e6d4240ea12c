//! `braid tail`: prints records as they arrive, from all shards of a stream, until interrupted.

use std::io::{self, Write};

use braid_client::{Client, ConsumerOptions, Event, GroupOptions, ShardId, ShardRecords};
use braid_env::time::unix_ms;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::get::{self, Start};
use crate::interrupt;
use crate::moment::Moment;
use crate::output::{Format, note};
use crate::shown::Shown;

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
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with = "from")]
    since: Option<Moment>,

    /// Stop at records that arrived at this time or this long ago
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    until: Option<Moment>,

    /// Read as a member of this consumer group: members share the shards, and the group continues where it was. A new
    /// group begins at --from or --since
    #[arg(long, value_name = "NAME", conflicts_with_all = ["until", "shard"])]
    group: Option<String>,

    /// With --group: the name of this member. A member that is stopped and started again under its name within 15 seconds
    /// keeps its shards. Without a name, the others get them at once
    #[arg(long, value_name = "NAME", requires = "group")]
    member: Option<String>,

    /// Only this shard, by id or number
    #[arg(long)]
    shard: Option<String>,

    /// Only records with this partition key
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
    while left > 0 {
        let Some(event) = consumer.next_event().await else {
            note(format, &format!("Every shard of {} is closed and read to its end.", args.stream));
            return Ok(());
        };
        let batch = match event? {
            Event::Records(batch) => batch,
            Event::Interrupted(why) => {
                note(format, &format!("braid: {why}"));
                continue;
            }
            _ => continue,
        };
        if wanted.is_none_or(|wanted| wanted == batch.shard) {
            left -= print(&batch, &args, left, format)?;
        }
    }
    Ok(())
}

/// Reads as a member of a consumer group. At the end, others continue at once, unless the member has a name.
async fn share(client: &Client, group: &str, args: &Args, format: Format) -> Result<(), Failure> {
    let start = match (args.since, args.from) {
        (Some(since), _) => since.position(),
        (None, Start::Sequence(_)) => return Err(Failure::usage("a group begins at latest, trim-horizon or --since")),
        (None, start) => start.in_shard(NO_SHARD),
    };
    let mut options = GroupOptions::default().start(start);
    if let Some(name) = &args.member {
        options = options.member(name);
    }
    let stream = client.stream(&args.stream);
    let joined = async { Ok(stream.group(group, options).await?) };
    let mut member = interrupt::unless_interrupted(joined).await?;
    let interrupted = interrupt::stopped();
    tokio::pin!(interrupted);
    let mut left = args.limit.unwrap_or(u64::MAX);
    let ended = loop {
        if left == 0 {
            break Ok(());
        }
        let batch = tokio::select! {
            batch = member.next() => batch?,
            () = &mut interrupted => break Err(interrupt::failure("interrupted")),
        };
        left -= print(&batch, args, left, format)?;
        member.done();
    };
    match args.member {
        Some(_) => member.stop().await,
        None => member.leave().await,
    }
    ended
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

/// Prints up to `most` of the records; returns how many it printed.
fn print(batch: &ShardRecords, args: &Args, most: u64, format: Format) -> Result<u64, Failure> {
    if batch.missed > 0 {
        let lost = format!("{}: {} records were removed by retention before they were read", batch.shard, batch.missed);
        note(format, &lost);
    }
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut printed = 0;
    for record in &batch.records {
        if args.key.as_ref().is_some_and(|key| *key != record.partition_key) {
            continue;
        }
        if printed == most {
            break;
        }
        printed += 1;
        if args.lines {
            out.write_all(&crate::terminal::data(&record.data))?;
            out.write_all(b"\n")?;
            continue;
        }
        let shown = Shown {
            shard: batch.shard,
            number: record.sequence_number,
            arrival_ms: unix_ms(record.arrival),
            key: &record.partition_key,
            data: &record.data,
        };
        match format {
            Format::Json => writeln!(out, "{}", shown.json())?,
            Format::Table => writeln!(out, "{}", shown.line(args.numbers))?,
        }
    }
    out.flush()?;
    Ok(printed)
}
