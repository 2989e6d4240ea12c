//! Runs on real processes. docs/internals/testing.md and docs/reference/performance.md have their results.

// This program runs outside the nodes, on the machine's own clock and files.
#![allow(clippy::disallowed_methods)]

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use braid_jepsen::harness::nemesis::Fault;
use braid_jepsen::harness::plan::Options;
use braid_jepsen::limits::Measured;
use braid_jepsen::{elastic, harness, limits, once, overload, soak};
use clap::{Parser, ValueEnum};
use comfy_table::{Table, presets};

/// Runs real nodes for a while, and reports what happened; fails if anything is wrong
///
///   cargo build --release --bin braid
///   cargo run --release -p braid-jepsen -- run partitions
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// The program that runs the nodes [default: the braid next to this program]
    #[arg(long, global = true)]
    braid: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Run workloads under faults, check their history, and write a report
    Run(Box<Options>),
    /// List the faults of `run`
    Faults,
    /// Check the history of a failed run again
    Check {
        /// The run's directory, or its history.json.zst
        history: PathBuf,
    },
    /// Serves a node's drive for `run`
    #[command(hide = true)]
    Drive { image: PathBuf, device: PathBuf },
    /// Run steady writers and a reader, with a split or merge every few seconds, and kill -9
    Soak {
        /// Length of the run
        #[arg(long, default_value_t = 30.0)]
        minutes: f64,
        /// Seconds between two kill -9
        #[arg(long, default_value_t = 60.0)]
        kill_every: f64,
    },
    /// Kill exactly-once producers, members of a consumer group and nodes, with a split or merge every few seconds
    Once {
        /// Length of the run
        #[arg(long, default_value_t = 30.0)]
        minutes: f64,
        /// Seconds between two kill -9 of a node
        #[arg(long, default_value_t = 30.0)]
        kill_every: f64,
        /// Records per second
        #[arg(long, default_value_t = 8_000)]
        rate: u64,
    },
    /// Grow a cluster of three nodes under load, move shards, and shrink it again
    Elastic {
        /// The cluster's largest size
        #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(4..=24))]
        nodes: u32,
        /// Moves of single shards, whose pauses are measured
        #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=240))]
        moves: u32,
        /// Single puts per second. More than the machine can take would measure its queues
        #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(100..=20_000))]
        rate: u32,
    },
    /// Send twice as many records as the nodes can take, with hostile clients beside
    Overload {
        /// Length of the overload
        #[arg(long, default_value_t = 60.0)]
        minutes: f64,
    },
    /// Fill up, slow down and break the nodes' disks, and stop their processes: the preset `disks` of `run` (as root)
    Disks {
        /// Only the faults whose name contains this text
        #[arg(long, default_value = "")]
        only: String,
    },
    /// Exceed each limit of a shard, first without kills, then with every leader killed once
    Limits {
        /// Seconds that each run counts
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Runs the benchmark of this name in braid-benches
    #[command(hide = true, aliases = ["groups", "many"], disable_help_flag = true)]
    Faces {
        #[arg(allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let passed = match cli.command {
        Command::Faces { .. } => return exec_benches(),
        Command::Faults => {
            list_faults();
            Ok(true)
        }
        Command::Check { history } => harness::run::check(&history),
        Command::Drive { image, device } => harness::testbed::drive::serve(&image, &device).map(|()| true),
        command => run(command, cli.braid),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn list_faults() {
    let mut faults = table(&["fault", "layer", "also", "what happens"]);
    for fault in Fault::value_variants() {
        let help = fault.to_possible_value().and_then(|value| value.get_help().cloned()).unwrap_or_default();
        faults.add_row([
            fault.to_string(),
            fault.layer().to_string(),
            if fault.has_extent() { ":2 :all" } else { "" }.into(),
            help.to_string(),
        ]);
    }
    println!("{faults}");
}

/// Runs a command that needs nodes. Returns whether it passed.
#[tokio::main]
async fn run(command: Command, braid: Option<PathBuf>) -> anyhow::Result<bool> {
    let binary = braid.unwrap_or(std::env::current_exe()?.with_file_name("braid"));
    anyhow::ensure!(
        binary.is_file(),
        "there is no program {}: cargo build --release --bin braid, or --braid PATH",
        binary.display()
    );
    Ok(match command {
        Command::Run(options) => harness::run::run(&options, &binary).await?,
        Command::Soak { minutes, kill_every } => {
            let duration = Duration::from_secs_f64(minutes * 60.0);
            told_soak(
                &soak::run(&binary, soak::Plan { duration, kill_every: Duration::from_secs_f64(kill_every) }).await,
            )
        }
        Command::Once { minutes, kill_every, rate } => {
            let (duration, kill_every) = (Duration::from_secs_f64(minutes * 60.0), Duration::from_secs_f64(kill_every));
            told_once(&once::run(&binary, once::Plan { duration, kill_every, rate }).await)
        }
        Command::Elastic { nodes, moves, rate } => {
            told_elastic(&elastic::run(&binary, nodes as usize, moves as usize, rate).await?)
        }
        Command::Overload { minutes } => {
            told_overload(&overload::run(&binary, Duration::from_secs_f64(minutes * 60.0)).await)
        }
        Command::Disks { only } => harness::run::run(&Options::disks(&only)?, &binary).await?,
        Command::Limits { seconds } => {
            let duration = Duration::from_secs(seconds);
            let calm = limits::run(&binary, duration, false).await;
            told_limits(&calm, &limits::run(&binary, duration, true).await)
        }
        Command::Faces { .. } | Command::Faults | Command::Check { .. } | Command::Drive { .. } => {
            unreachable!("it needs no nodes")
        }
    })
}

/// Passes the command line on to `braid-benches`. Returns only if that fails.
fn exec_benches() -> ExitCode {
    let program = std::env::current_exe().unwrap_or_default().with_file_name("braid-benches");
    let mut command = std::process::Command::new(&program);
    // `cargo run -p braid-jepsen` has not built it.
    if let Some(cargo) = std::env::var_os("CARGO").filter(|_| !program.is_file()) {
        command = std::process::Command::new(cargo);
        command.args(["run", "--release", "-p", "braid-benches", "--"]);
    }
    let error = command.args(std::env::args_os().skip(1)).exec();
    eprintln!("{}: {error}. Build it: cargo build --release --workspace", program.display());
    ExitCode::FAILURE
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(header);
    table
}

fn ms(time: Duration) -> String {
    format!("{:.0}", time.as_secs_f64() * 1_000.0)
}

fn told_soak(report: &soak::Report) -> bool {
    let changes = &report.changes;
    println!(
        "{} splits, {} merges, {} of unknown outcome, {} in vain; {} times kill -9",
        changes.splits.len(),
        changes.merges.len(),
        changes.unknown,
        changes.in_vain,
        report.kills.len()
    );
    println!("{} records put, {} acknowledged", report.writes.len(), report.acked());
    println!("{} read beside the writers, {} afterwards", report.read.0, report.read.1);
    told_waits(&report.waits(), &report.violations)
}

fn told_elastic(report: &elastic::Report) -> bool {
    println!("every node led shards {:.1?} after the rebalance; the drains took {:.1?}", report.spread, report.drained);
    println!("{} records put, {} acknowledged", report.put, report.acknowledged);
    told_waits(&report.waits, &report.violations)
}

/// Returns whether there are no violations.
fn told_waits(rows: &[soak::Waits], violations: &[String]) -> bool {
    let mut waits = table(&["a writer's longest wait, ms", "events", "median", "p90", "p99", "longest"]);
    for it in rows {
        let [median, p90, p99, longest] = [0.5, 0.9, 0.99, 1.0].map(|q| ms(it.quantile(q)));
        waits.add_row([it.at.to_string(), it.events().to_string(), median, p90, p99, longest]);
    }
    println!("{waits}");
    told_violations(violations)
}

fn told_violations(violations: &[String]) -> bool {
    for wrong in violations.iter().take(20) {
        println!("WRONG: {wrong}");
    }
    println!("{} violations", violations.len());
    violations.is_empty()
}

fn told_once(report: &once::Report) -> bool {
    let (nodes, writers) = report.kills;
    let changes = &report.changes;
    println!("{} splits, {} merges", changes.splits.len(), changes.merges.len());
    println!("{nodes} times kill -9 of a node; {writers} times a producer was stopped and opened again");
    println!("{} numbered records stored; the group processed {} again", report.stored, report.again);
    let mut waits = table(&["a record's longest wait for a member, ms", "events", "median", "p90", "longest"]);
    for it in &report.waits {
        let [median, p90, longest] = [0.5, 0.9, 1.0].map(|q| ms(it.quantile(q)));
        waits.add_row([it.at.to_string(), it.events().to_string(), median, p90, longest]);
    }
    println!("{waits}");
    told_violations(&report.violations)
}

fn told_overload(report: &overload::Report) -> bool {
    println!(
        "records/s: {:.0} if clients wait for answers; then {:.0} sent and {:.0} acknowledged",
        report.capacity, report.sent, report.taken
    );
    let mut waits = table(&["well-behaved writers, ms", "records", "acknowledged", "median", "p99", "longest"]);
    for part in &report.parts {
        let [median, p99, longest] = [0.5, 0.99, 1.0].map(|q| ms(part.waits.quantile(q)));
        let (put, acked) = (part.put.to_string(), part.waits.events().to_string());
        waits.add_row([part.waits.at.to_string(), put, acked, median, p99, longest]);
    }
    println!("{waits}");
    let mut uses = table(&["until, s", "most resident memory of a node, MiB", "most bytes on its disk, MiB"]);
    for it in report.greatest(12) {
        uses.add_row([it.at.as_secs(), it.resident >> 20, it.disk >> 20].map(|it| it.to_string()));
    }
    println!("{uses}");
    for (kind, times) in &report.hostility {
        println!("{times} {}", kind.about());
    }
    told_violations(&report.violations)
}

/// How far a shard's rate may be from its limit while it has a leader. Counting whole responses costs a few percent.
const LIMIT_TOLERANCE: f64 = 0.1;

fn told_limits(calm: &[Measured], killed: &[Measured]) -> bool {
    let mut accurate = true;
    let mut rows = table(&[
        "limit",
        "a second",
        "leaders killed",
        "given",
        "of it",
        "silent ms",
        "of it while served",
        "burst, s",
    ]);
    for (measured, kills) in calm.iter().zip(killed).flat_map(|(calm, killed)| [(calm, "none"), (killed, "each once")])
    {
        let limit = measured.limit.per_second() as f64;
        let share = measured.per_second / limit;
        let served = measured.over.as_secs_f64() / (measured.over - measured.silent).as_secs_f64();
        accurate &= (share * served - 1.0).abs() <= LIMIT_TOLERANCE;
        rows.add_row([
            measured.limit.name().to_string(),
            format!("{limit:.0}"),
            kills.to_string(),
            format!("{:.1}", measured.per_second),
            format!("{:.2} %", 100.0 * share),
            ms(measured.silent),
            format!("{:.2} %", 100.0 * share * served),
            format!("{:.2}", measured.burst_s),
        ]);
    }
    println!("{rows}");
    if !accurate {
        println!("WRONG: a rate is more than {:.0} % off its limit", 100.0 * LIMIT_TOLERANCE);
    }
    accurate
}
