//! Benchmarks of three real nodes. docs/reference/performance.md has their results.

// This program runs outside the nodes, on the machine's own clock and files.
#![allow(clippy::disallowed_methods)]

mod agent;
mod apis;
mod comparison;
mod consumer_groups;
mod device_store;
mod json_logs;
mod kinesis;
mod proxy;
mod shards;
mod slow_store;
mod tiered;

use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use comfy_table::{Table, presets};

/// As in `braid`. The load generator shares the nodes' cores, so its allocator counts too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Starts three nodes on this machine, and measures them
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// The program that runs the nodes, or its directory [default: the braid next to this program]
    #[arg(long, global = true)]
    braid: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Compare with a release and with NATS JetStream: throughput, latency, CPU time, failover, overload
    Compare(comparison::Args),
    /// Compare the nodes' CPU time of several builds, which run at the same time
    SideBySide(comparison::side_by_side::Args),
    /// One of the bare servers that `compare` starts
    #[command(hide = true)]
    BareServer(comparison::bare::server::Args),
    /// Compare `braid agent` with `braid put --file`: lines per second, CPU time and memory
    Agent(agent::Args),
    /// Compare PutRecords by gRPC and by the Kinesis API, in JSON and in CBOR
    #[command(alias = "faces")]
    Apis {
        /// Rounds for each API
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Seconds that each round counts
        #[arg(long, default_value_t = 8)]
        seconds: u64,
    },
    /// Measure consumer groups with very many shards and members: until all have their share, and the cost of heartbeats
    #[command(alias = "groups")]
    ConsumerGroups {
        /// Number of shards
        #[arg(long, default_value_t = 10_000)]
        shards: u32,
        /// Number of consumer groups
        #[arg(long, default_value_t = 3)]
        groups: usize,
        /// Members of each consumer group
        #[arg(long, default_value_t = 100)]
        members: usize,
    },
    /// Measure the device store: memory and checkpoints as it grows, and waits while it migrates
    DeviceStore {
        /// Number of items
        #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..=20_000_000))]
        items: u32,
    },
    /// Compare tiered storage with local disks; it needs ten times --megabytes of space
    Tiered {
        /// JSON logs in each round
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(100..=100_000))]
        megabytes: u32,
        /// Measure only the uploads to a slow object store
        #[arg(long)]
        slow_store_only: bool,
    },
    /// Compare a stream of very many shards with a stream of ten
    #[command(alias = "many")]
    Shards {
        /// Number of shards
        #[arg(long, default_value_t = 10_000)]
        shards: u32,
        /// Rounds of writes to each stream
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        /// Seconds that each round counts
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    let sibling = || std::env::current_exe().ok().map(|path| path.with_file_name("braid"));
    let given = cli.braid.map(|path| if path.is_dir() { path.join("braid") } else { path });
    let binary = given.or_else(sibling).unwrap_or_default();
    if !binary.is_file() && !matches!(cli.command, Command::BareServer(_)) {
        eprintln!(
            "error: there is no program {}: cargo build --release --bin braid, or --braid PATH",
            binary.display()
        );
        return ExitCode::FAILURE;
    }
    match cli.command {
        Command::Compare(args) => return report(comparison::run(&binary, &args).await),
        Command::SideBySide(args) => return report(comparison::side_by_side::run(&binary, &args).await),
        Command::BareServer(args) => return report(comparison::bare::server::run(args).await),
        Command::Agent(args) => {
            if !agent::run(&binary, &args).await {
                return ExitCode::FAILURE;
            }
        }
        Command::Apis { rounds, seconds } => {
            apis::print(&apis::run(&binary, rounds, Duration::from_secs(seconds)).await)
        }
        Command::ConsumerGroups { shards, groups, members } => {
            let plan = consumer_groups::Plan { shards, groups, members };
            consumer_groups::print(&consumer_groups::run(&binary, plan).await);
        }
        Command::Tiered { megabytes, slow_store_only } => {
            tiered::run(&binary, megabytes as usize * 1_000_000, slow_store_only).await;
        }
        Command::DeviceStore { items } => device_store::run(&binary, items as usize).await,
        Command::Shards { shards, rounds, seconds } => {
            let report = shards::run(&binary, shards, rounds, Duration::from_secs(seconds)).await;
            if !shards::print(shards, &report) {
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn report<T>(result: Result<T, impl Display>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(header);
    table
}
