//! `braid bench`: measures write throughput, and how long records take to be acknowledged.
//!
//! Invariant: a record's latency starts when the record *should* have been put. With
//! `--records-per-second` (an open loop) that is its time in the schedule, so a stall counts for
//! every record that was due during it. At full speed it is when the producer took the record.
//!
//! Deliberately absent: starting a cluster, and judging the numbers.

mod verify;
mod whole;

use std::time::Duration;

use braid_client::{
    Ack, Client, Error, ErrorKind, Producer, ProducerOptions, PutFailed, PutFuture, PutRecord, StreamSettings,
};
use braid_stream::limits::RECORD_BYTES_CEILING;
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::verify::{Acked, Checked, verify};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt::unless_interrupted;
use crate::output::{Format, note, print_json, print_line, print_table, progress, table};
use crate::units::size::{bytes_text, parse_bytes};
use crate::units::time::{duration_text, parse_duration};

/// Measure writes: acknowledged records per second and their latency
///
/// Then reads back what it wrote, and checks that every acknowledged record is there.
/// Creates a stream for itself and deletes it afterwards, unless --stream names one. A shard takes
/// 1,000 records/s: use as many shards as the rate needs, or a cluster with `throttle = "off"`.
///
/// Examples:
///   braid bench                                      (as fast as it goes, 10 s)
///   braid bench --records-per-second 20000 --duration 30s
///   braid bench --shards 64 --batch 500 --record-bytes 1024 -o json
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Put N records per second, evenly [default: as fast as they are acknowledged]
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    records_per_second: Option<u64>,

    /// Measure for this long
    #[arg(long, value_parser = parse_duration, default_value = "10s")]
    duration: Duration,

    /// Warm up for this long first, without measuring
    #[arg(long, value_parser = parse_duration, default_value = "2s")]
    warm_up: Duration,

    /// Records per request, at most
    #[arg(long, value_name = "RECORDS", default_value_t = 2_000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch: u16,

    /// Put --batch records with one call and one outcome, which costs the client less CPU time
    #[arg(long)]
    whole_batches: bool,

    /// Bytes of data in each record; with its key, they must fit the stream's limit, 1 MiB by default
    #[arg(long, value_name = "SIZE", value_parser = parse_record_bytes, default_value = "1024")]
    record_bytes: u64,

    /// Shards of the stream that it creates without --stream
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    shards: u32,

    /// How long a record waits for others that share its request
    #[arg(long, value_parser = parse_duration, default_value = "0ms")]
    linger: Duration,

    /// Number of producers, each with its own connections and batches
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    producers: u16,

    /// Concurrent requests per producer and Raft group; 0 follows the distance, from 8 to 13
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1_024))]
    in_flight: u16,

    /// Unacknowledged records of all producers together, at full speed
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    outstanding: u32,

    /// Number the records, so that each is stored once even if its answer is lost
    #[arg(long)]
    exactly_once: bool,

    /// Encrypt the records on disk
    #[arg(long, conflicts_with = "stream")]
    encrypt: bool,

    /// Use this existing stream, and keep it afterwards
    #[arg(long)]
    stream: Option<String>,

    /// Don't read back what was written
    #[arg(long)]
    no_verify: bool,
}

fn parse_record_bytes(text: &str) -> Result<u64, String> {
    match parse_bytes(text)? {
        bytes @ ..=RECORD_BYTES_CEILING => Ok(bytes),
        _ => Err(format!("no stream takes records of more than {}", bytes_text(RECORD_BYTES_CEILING))),
    }
}

/// Latencies in µs, with three significant digits, up to ten minutes.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 600_000_000, 3).expect("constant bounds")
}

pub async fn run(mut args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    if args.whole_batches {
        whole::check_rate(&args)?;
    }
    let client = unless_interrupted(endpoints.connect()).await?;
    if let Some(stream) = &args.stream {
        let shards = unless_interrupted(async { Ok(client.list_shards(stream).await?) }).await?;
        args.shards = shards.iter().filter(|shard| shard.is_open()).count() as u32;
    }
    let own = format!("bench-{:08x}", braid_env::random::below(1 << 32));
    let stream = args.stream.as_ref().unwrap_or(&own);
    let work = async {
        if args.stream.is_none() {
            client.create_and_wait_active(stream, args.shards, StreamSettings::default()).await?;
            if args.encrypt {
                client.encrypt_stream(stream, true).await?;
            }
        }
        avoid_compression(&client, stream, args.stream.is_none(), format).await?;
        let since = std::time::SystemTime::now();
        let mut found = measure(&args, endpoints, stream).await?;
        if !args.no_verify {
            let (acked, data) = (std::mem::take(&mut found.acked_records), std::mem::take(&mut found.data));
            found.checked = Some(if args.whole_batches {
                whole::verify(&client, stream, (found.run, since), std::mem::take(&mut found.unread), &data).await?
            } else {
                verify(&client, stream, found.run, acked, &data).await?
            });
        }
        Ok(found)
    };
    let found = unless_interrupted(work).await;
    if args.stream.is_none() {
        let deleted = unless_interrupted(async { Ok(client.delete_stream(stream).await?) }).await;
        if let Err(e) = deleted.or_else(|e| if e.exit == Exit::NotFound { Ok(()) } else { Err(e) }) {
            note(
                format,
                &format!("Stream {stream} could not be deleted: {e}. Delete it: braid stream delete {stream}"),
            );
        }
    }
    let found = found?;
    match format {
        Format::Json => print_json(&found.json(&args))?,
        Format::Table => found.print(&args)?,
    }
    found.verdict()
}

/// A producer's records all have the same data, so compression would shrink them to almost nothing.
async fn avoid_compression(client: &Client, stream: &str, is_own: bool, format: Format) -> Result<(), Failure> {
    if !client.describe_stream(stream).await?.compressed {
        return Ok(());
    }
    if is_own {
        client.set_compression(stream, false).await?;
    } else {
        note(format, &format!("Stream {stream} is compressed, and these records shrink far more than real ones."));
    }
    Ok(())
}

/// What was measured between the end of the warm-up and the end of the run.
struct Found {
    latencies_us: Histogram<u64>,
    /// Records acknowledged in the measured time.
    acked: u64,
    refused: u64,
    unknown: u64,
    /// The error of the first record that was not acknowledged.
    problem: Option<Error>,
    measured: Duration,
    /// Tells this run's records from others.
    run: u32,
    /// Every acknowledged record, also those of the warm-up.
    acked_records: Vec<Acked>,
    /// The same with whole batches.
    unread: whole::Unread,
    /// The data of each producer's records.
    data: Vec<Bytes>,
    checked: Option<Checked>,
}

async fn measure(args: &Args, endpoints: &Endpoints, stream: &str) -> Result<Found, Failure> {
    let from = Instant::now() + args.warm_up;
    let until = from + args.duration;
    let run = braid_env::random::below(1 << 32) as u32;
    let bar = progress(None);
    bar.set_message(format!("of {}", duration_text(args.warm_up + args.duration)));
    let mut running = JoinSet::new(); // stops the producers if it is dropped
    let mut all = Found::new(args.duration, run);
    for index in 0..args.producers {
        let client = endpoints.connect().await?; // each producer has its own connections
        let mut options = ProducerOptions::default();
        options.linger = args.linger;
        options.max_batch_records = args.batch.into();
        options.max_in_flight_per_group = args.in_flight.into();
        options.max_buffered_bytes = u32::MAX as usize; // `outstanding` is the limit instead
        if args.exactly_once {
            options = options.exactly_once(format!("bench-{run:08x}-{index}"));
        }
        let data = Bytes::from(random_bytes(args.record_bytes));
        all.data.push(data.clone());
        let load = Load {
            producer: client.producer(stream, options).await?,
            run,
            keep: !args.no_verify,
            bar: bar.clone(),
            index: index.into(),
            producers: args.producers.into(),
            rate: args.records_per_second,
            outstanding: (args.outstanding as usize / usize::from(args.producers)).max(1),
            data,
            from,
            until,
        };
        if args.whole_batches {
            running.spawn(load.run_whole(args.batch.into()).map(Ok));
        } else {
            running.spawn(load.run());
        }
    }
    while let Some(one) = running.join_next().await {
        let one = one.map_err(|e| Failure::failed(format!("a producer died: {e}")))??;
        all.latencies_us.add(&one.latencies_us).expect("same bounds");
        all.acked += one.acked;
        all.refused += one.refused;
        all.unknown += one.unknown;
        all.acked_records.extend(one.acked_records);
        all.unread.extend(one.unread);
        all.problem = all.problem.or(one.problem);
    }
    bar.finish_and_clear();
    Ok(all)
}

fn random_bytes(len: u64) -> Vec<u8> {
    let mut data = vec![0; len as usize];
    braid_env::random::fill(&mut data);
    data
}

/// One producer's share of the load.
struct Load {
    producer: Producer,
    run: u32,
    /// Whether to remember the records, to read them back.
    keep: bool,
    bar: ProgressBar,
    index: u32,
    producers: u64,
    /// Records per second, of all producers together.
    rate: Option<u64>,
    outstanding: usize,
    data: Bytes,
    from: Instant,
    until: Instant,
}

impl Load {
    async fn run(self) -> Result<Found, Error> {
        // Limits the records in flight: `count` takes one out for each outcome.
        let (under_way, outcomes) = mpsc::channel(self.outstanding);
        let counter = Counter {
            found: Found::new(self.until - self.from, self.run),
            from: self.from,
            until: self.until,
            producer: self.index,
            keep: self.keep,
            bar: (!self.bar.is_hidden()).then(|| (self.bar.clone(), self.data.len() as u64)),
        };
        let counting = tokio::spawn(counter.run(outcomes, self.outstanding));
        let (started, mut stopped) = (Instant::now(), None);
        for number in 0u64.. {
            let begun = self.wait_until_due(started, number).await;
            if begun >= self.until {
                break;
            }
            // A new key for each record spreads the load evenly over all shards.
            let record = PutRecord::new(verify::key(self.run, self.index, number), self.data.clone());
            let room = match self.producer.reserve(&record).await {
                Ok(room) => room,
                Err(error) if error.kind() == ErrorKind::InvalidArgument => return Err(error),
                Err(error) => {
                    stopped = Some(error);
                    break;
                }
            };
            if under_way.send((begun, number, room.put(record))).await.is_err() {
                break;
            }
        }
        drop(under_way);
        self.producer.close().await;
        let found = counting.await.expect("counting does not panic");
        // A record's outcome says best why the producer has stopped.
        stopped.filter(|_| found.problem.is_none()).map_or(Ok(found), Err)
    }

    /// Returns when this producer's record `number` was due.
    async fn wait_until_due(&self, started: Instant, number: u64) -> Instant {
        let Some(rate) = self.rate else { return Instant::now() };
        let place = number * self.producers + u64::from(self.index);
        let due = started + Duration::from_secs_f64(place as f64 / rate as f64);
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        due
    }
}

/// Counts the outcomes of one producer's records.
struct Counter {
    found: Found,
    from: Instant,
    until: Instant,
    producer: u32,
    keep: bool,
    /// On a terminal: the progress, and the bytes of a record.
    bar: Option<(ProgressBar, u64)>,
}

impl Counter {
    async fn run(mut self, mut incoming: mpsc::Receiver<(Instant, u64, PutFuture)>, outstanding: usize) -> Found {
        let mut waiting = FuturesUnordered::new();
        let mut more = true;
        while more || !waiting.is_empty() {
            tokio::select! {
                biased;
                Some((begun, nth, outcome)) = waiting.next() => self.count(begun, nth, outcome),
                next = incoming.recv(), if more && waiting.len() < outstanding => match next {
                    Some((begun, nth, outcome)) => waiting.push(async move { (begun, nth, outcome.await) }),
                    None => more = false,
                },
            }
        }
        self.found
    }

    fn count(&mut self, begun: Instant, nth: u64, outcome: Result<Ack, PutFailed>) {
        let now = Instant::now();
        let found = &mut self.found;
        match outcome {
            Ok(Ack { sequence_number: number, .. }) => {
                found.acked += u64::from(now >= self.from && now < self.until);
                if begun >= self.from {
                    found.latencies_us.saturating_record((now - begun).as_micros() as u64);
                }
                if self.keep {
                    found.acked_records.push(Acked { number, producer: self.producer, nth });
                }
                if let Some((bar, bytes)) = &self.bar {
                    bar.inc(*bytes);
                }
            }
            Err(failed) => found.count_failure(&failed),
        }
    }
}

impl Found {
    fn new(measured: Duration, run: u32) -> Found {
        Found {
            latencies_us: histogram(),
            acked: 0,
            refused: 0,
            unknown: 0,
            problem: None,
            measured,
            run,
            acked_records: Vec::new(),
            unread: whole::Unread::new(),
            data: Vec::new(),
            checked: None,
        }
    }

    /// `Ok` if every record was acknowledged, and is in the stream.
    fn verdict(&self) -> Result<(), Failure> {
        if let Some(why) = self.checked.and_then(Checked::problem) {
            return Err(Failure::failed(why));
        }
        let Some(problem) = &self.problem else { return Ok(()) };
        if self.unknown > 0 {
            return Err(Failure::new(
                Exit::Unknown,
                format!("{} records have an unknown outcome: {problem}", self.unknown),
            ));
        }
        let refused = Failure::new(Exit::Refused, format!("{} records were refused: {problem}", self.refused));
        Err(match problem.kind() {
            ErrorKind::Throttled => refused.hint("More shards, a lower rate, or nodes with throttle = \"off\"."),
            _ => refused,
        })
    }

    fn count_failure(&mut self, failed: &PutFailed) {
        *if failed.certainly_not_done() { &mut self.refused } else { &mut self.unknown } += 1;
        self.problem.get_or_insert_with(|| failed.error().clone());
    }

    fn records_per_second(&self) -> f64 {
        self.acked as f64 / self.measured.as_secs_f64().max(0.001)
    }

    fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latencies_us.value_at_quantile(quantile) as f64 / 1_000.0
    }

    fn json(&self, args: &Args) -> Value {
        json!({
            "records_per_second": self.records_per_second(),
            "bytes_per_second": self.records_per_second() * args.record_bytes as f64,
            "acked": self.acked,
            "refused": self.refused,
            "unknown": self.unknown,
            "latency_ms": {
                "p50": self.quantile_ms(0.5), "p99": self.quantile_ms(0.99), "p99_9": self.quantile_ms(0.999),
                "max": self.latencies_us.max() as f64 / 1_000.0,
            },
            "measured_ms": self.measured.as_millis() as u64,
            "asked_records_per_second": args.records_per_second,
            "batch": args.batch, "record_bytes": args.record_bytes, "shards": args.shards,
            "producers": args.producers, "linger_ms": args.linger.as_millis() as u64,
            "verified": self.checked.map(Checked::to_json),
        })
    }

    fn print(&self, args: &Args) -> Result<(), Failure> {
        let rate = self.records_per_second();
        print_line(&format!(
            "{} at {}, records of {}, batches of up to {}, {} producers",
            duration_text(self.measured),
            args.records_per_second.map_or("full speed".to_string(), |rate| format!("{rate} records/s asked")),
            bytes_text(args.record_bytes),
            args.batch,
            args.producers,
        ))?;
        let mut table =
            table(&["acked/s", "MB/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "acked", "refused", "unknown"]);
        table.add_row([
            format!("{rate:.0}"),
            format!("{:.1}", rate * args.record_bytes as f64 / 1e6),
            format!("{:.2}", self.quantile_ms(0.5)),
            format!("{:.2}", self.quantile_ms(0.99)),
            format!("{:.2}", self.quantile_ms(0.999)),
            format!("{:.2}", self.latencies_us.max() as f64 / 1_000.0),
            self.acked.to_string(),
            self.refused.to_string(),
            self.unknown.to_string(),
        ]);
        print_table(&table)?;
        if let Some(Checked { good, missing, wrong, took, .. }) = self.checked {
            let took = duration_text(took);
            print_line(&format!("read back in {took}: {good} records as written, {missing} missing, {wrong} wrong"))?;
        }
        Ok(())
    }
}
