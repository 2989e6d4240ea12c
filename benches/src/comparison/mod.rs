//! Compares this checkout with a release and with NATS JetStream, in turns within one run, beside the floors of the disk and of bare servers.
//!
//! Invariant: every system gets a new cluster of three servers in each round, and the same load generator.
//! `benches/compare` builds and installs the programs.

pub mod bare;
mod braid;
mod disk;
mod load;
mod machine;
mod nats;
mod reads;
mod results;
mod retry;
mod secured;
pub mod side_by_side;
mod single_calls;
mod stress;
mod writes;
mod zones;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use braid_jepsen::cluster::NODES;

use self::bare::Bare;
use self::braid::{Braid, SHARDS, unthrottled};
use self::machine::CpuTime;
use self::nats::{Nats, STREAMS};
use self::results::{Column, Results};
use self::writes::System;
use self::zones::Boto3;

#[derive(clap::Args)]
pub struct Args {
    /// A braid program to compare with; its directory's name heads its column
    #[arg(long, value_name = "PROGRAM")]
    release: Option<PathBuf>,
    /// The nats-server program to compare with, 2.10 or newer
    #[arg(long, value_name = "PROGRAM")]
    nats: Option<PathBuf>,
    /// A Python that has boto3, for the parts zones and zone-bytes
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    python: PathBuf,
    /// Rounds for each system, 1 to 100; failover and overload run only in the first
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds of each measurement, 1 to 60
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Measure only these [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// A line for the configuration of this checkout's nodes, such as 'batch_delay_ms = 10'; not with the part overload
    #[arg(long, value_name = "LINE")]
    setting: Vec<String>,
    /// Leave out the bare servers and the disk alone
    #[arg(long)]
    no_floors: bool,
    /// Where to write comparison.json, comparison.md and, with the part rates, latency.svg
    #[arg(long, value_name = "DIRECTORY", default_value = "target/comparison")]
    out: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// The CPU time of nodes without load
    Idle,
    /// One put after the other
    Lone,
    /// Latency at fixed rates from 1,000 to 120,000 records/s
    Rates,
    /// Full speed with records of 1 KiB and of 100 bytes, and the disk alone
    Batched,
    /// Full speed with one outcome for many records of 100 bytes
    WholeBatches,
    /// Batches and single calls with TLS, access keys and signatures
    Secured,
    /// One record per call, by the Kinesis API and by gRPC
    SingleCalls,
    /// From put to subscriber
    Subscriber,
    /// Reading a backlog during writes
    CatchUp,
    /// GetRecords by the Kinesis API
    Polling,
    /// 10,000 shards against ten
    Shards,
    /// From a leader's kill to the next acknowledgement
    Failover,
    /// Twice the load that the cluster can take
    Overload,
    /// JSON logs across zones: zone-bytes, and the speed over distant or narrow links
    Zones,
    /// Bytes between zones and on disk, per byte of JSON logs
    ZoneBytes,
}

/// What one round measures.
struct Plan {
    /// Empty: all.
    parts: Vec<Part>,
    is_first: bool,
    duration: Duration,
    boto3: Boto3,
}

impl Plan {
    fn has(&self, part: Part) -> bool {
        let is_slow = matches!(part, Part::Failover | Part::Overload);
        let is_implied = part == Part::ZoneBytes && self.parts.contains(&Part::Zones);
        let is_chosen = self.parts.is_empty() || self.parts.contains(&part) || is_implied;
        is_chosen && (self.is_first || !is_slow)
    }

    /// Whether a part needs servers without proxies.
    fn needs_loopback(&self) -> bool {
        self.parts != [Part::ZoneBytes]
    }
}

enum Contender<'a> {
    Braid { program: &'a Path, settings: String },
    Nats { program: &'a Path, sync_interval: &'static str },
    Bare,
    Disk,
}

pub async fn run(program: &Path, args: &Args) -> Result<(), Box<dyn Error>> {
    let boto3 = Boto3 { python: args.python.clone() };
    let duration = Duration::from_secs(args.seconds);
    let mut plan = Plan { parts: args.parts.clone(), is_first: true, duration, boto3 };
    if !args.setting.is_empty() && plan.has(Part::Overload) {
        return Err("--setting does not reach the cluster of the part overload: name the others with --parts".into());
    }
    let mut results = Results::default();
    results.setup.insert("machine".into(), machine::describe()?);
    results.setup.insert("rounds".into(), format!("{} of {} s per measurement", args.rounds, args.seconds));
    if plan.has(Part::ZoneBytes) {
        results.setup.insert("boto3".into(), plan.boto3.version()?);
    }
    let contenders = contenders(program, args, &plan);
    for (name, contender) in &contenders {
        results.setup.insert(name.clone(), contender.describe()?);
    }
    std::fs::create_dir_all(&args.out).map_err(|error| format!("{}: {error}", args.out.display()))?;
    let before = CpuTime::now()?;
    for round in 1..=args.rounds {
        for (name, contender) in &contenders {
            eprintln!("round {round}: {name}");
            // What the last contender left in the page cache must not be written in this one's time.
            rustix::fs::sync();
            contender.measure(&plan, &mut results.column(name)).await;
        }
        plan.is_first = false;
    }
    let stolen = CpuTime::now()?.stolen_since(&before);
    results.setup.insert("steal time".into(), format!("the hypervisor took {:.0} % of the CPU time", 100.0 * stolen));
    let setup: String = results.setup.iter().map(|(name, text)| format!("- {name}: {text}\n")).collect();
    let report = format!("{setup}\n{}\n", results.table());
    print!("{report}");
    std::fs::write(args.out.join("comparison.md"), report)?;
    std::fs::write(args.out.join("comparison.json"), serde_json::to_string_pretty(&results)?)?;
    let chart = if results.draw(&args.out.join("latency.svg"))? { ", and latency.svg" } else { "" };
    eprintln!("Wrote comparison.md and comparison.json{chart} to {}", args.out.display());
    Ok(())
}

fn contenders<'a>(program: &'a Path, args: &'a Args, plan: &Plan) -> Vec<(String, Contender<'a>)> {
    let mut all = vec![("Braid".to_owned(), Contender::Braid { program, settings: args.setting.join("\n") })];
    if let Some(program) = &args.release {
        let name = program.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy().into_owned();
        all.push((name, Contender::Braid { program, settings: String::new() }));
    }
    if let Some(program) = &args.nats
        && [Part::Lone, Part::Rates, Part::Batched, Part::ZoneBytes].into_iter().any(|part| plan.has(part))
    {
        all.push(("NATS, no fsync".into(), Contender::Nats { program, sync_interval: "2m" }));
        all.push(("NATS, fsync always".into(), Contender::Nats { program, sync_interval: "always" }));
    }
    if !args.no_floors
        && [Part::Lone, Part::Rates, Part::Batched, Part::WholeBatches, Part::SingleCalls, Part::CatchUp]
            .into_iter()
            .any(|part| plan.has(part))
    {
        all.push(("bare servers".into(), Contender::Bare));
    }
    if !args.no_floors && plan.has(Part::Batched) {
        all.push(("disk alone".into(), Contender::Disk));
    }
    all
}

impl Contender<'_> {
    /// Its version and settings. Fails if its program would not serve.
    fn describe(&self) -> Result<String, Box<dyn Error>> {
        Ok(match self {
            Contender::Braid { program, settings } => {
                let version = version(program)?;
                Braid::check(program, settings)?;
                format!("{version}; {SHARDS} shards; {}", unthrottled(settings)).trim().replace('\n', "; ")
            }
            Contender::Nats { program, sync_interval } => {
                let version = version(program)?;
                if !nats::can_sync_always(&version) {
                    return Err(
                        format!("{} is not nats-server 2.10 or newer, but {version:?}", program.display()).into()
                    );
                }
                format!("{version}; {STREAMS} file streams with 3 replicas; sync_interval = {sync_interval}")
            }
            Contender::Bare => "three processes that only pass bytes on, and acknowledge after two fdatasyncs".into(),
            Contender::Disk => "direct writes with fdatasync; one copy of a lone put, three of batched records".into(),
        })
    }

    async fn measure(&self, plan: &Plan, column: &mut Column<'_>) {
        match self {
            Contender::Braid { program, settings } => {
                if plan.needs_loopback() {
                    measure_braid(Braid::start(program, settings).await, plan, column).await;
                }
                if plan.has(Part::ZoneBytes) {
                    zones::measure_braid(program, settings, plan, column).await;
                }
                if plan.has(Part::Secured) {
                    let braid = secured::start(program, settings).await;
                    writes::batched(&braid, "batched, 1 KiB, TLS", writes::RECORD_BYTES, plan.duration, column).await;
                    single_calls::measure(&braid, plan.duration, column).await;
                }
                if plan.has(Part::Overload) {
                    stress::overload(program, column).await;
                }
            }
            Contender::Nats { program, sync_interval } => {
                if plan.needs_loopback() {
                    measure_nats(Nats::start(program, sync_interval).await, plan, column).await;
                }
                if plan.has(Part::ZoneBytes) {
                    zones::measure_nats(program, sync_interval, plan, column).await;
                }
            }
            Contender::Bare => {
                let bare = Bare::start().await;
                writes::measure(&bare, plan, column).await;
                if plan.has(Part::WholeBatches) {
                    writes::whole_batches(&bare, plan.duration, column).await;
                }
                if plan.has(Part::SingleCalls) {
                    single_calls::measure_bare(&bare, plan.duration, column).await;
                }
                if plan.has(Part::CatchUp) {
                    reads::catch_up_bare(&bare, plan.duration, column).await;
                }
            }
            Contender::Disk => disk::measure(plan.duration, column).await,
        }
    }
}

async fn measure_braid(mut braid: Braid, plan: &Plan, column: &mut Column<'_>) {
    if plan.has(Part::Idle) {
        let before = braid.cpu();
        tokio::time::sleep(plan.duration).await;
        let share = (braid.cpu() - before).as_secs_f64() / plan.duration.as_secs_f64() / NODES as f64;
        column.add("idle: % of a core per node", 100.0 * share);
    }
    writes::measure(&braid, plan, column).await;
    if plan.has(Part::Zones) {
        zones::on_loopback(&braid, plan.duration, column).await;
    }
    if plan.has(Part::WholeBatches) {
        writes::whole_batches(&braid, plan.duration, column).await;
    }
    if plan.has(Part::SingleCalls) {
        single_calls::measure(&braid, plan.duration, column).await;
    }
    if plan.has(Part::Subscriber) {
        reads::subscriber(&braid, plan.duration, column).await;
    }
    if plan.has(Part::CatchUp) {
        reads::catch_up(&braid, plan.duration, column).await;
    }
    if plan.has(Part::Polling) {
        reads::polling(&braid, plan.duration, column).await;
    }
    if plan.has(Part::Shards) {
        stress::shards(&braid, plan.duration, column).await;
    }
    if plan.has(Part::Failover) {
        stress::failover(&mut braid, column).await;
    }
}

async fn measure_nats(nats: Nats, plan: &Plan, column: &mut Column<'_>) {
    writes::measure(&nats, plan, column).await;
    if plan.has(Part::Zones) {
        zones::on_loopback(&nats, plan.duration, column).await;
    }
}

fn version(program: &Path) -> Result<String, Box<dyn Error>> {
    let output = Command::new(program).arg("--version").output();
    let output = output.map_err(|error| format!("{} does not run: {error}", program.display()))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
