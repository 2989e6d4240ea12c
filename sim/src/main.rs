//! `cargo sim`: runs whole clusters in one thread. Replays a seed, explores new ones, shrinks failures, and proves with
//! planted bugs that the checkers work. See docs/internals/simulator.md.

// The command line measures real time. Simulated code never sees this program.
#![allow(clippy::disallowed_methods)]

mod command;
mod interpose;

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use braid_sim::plan::Profile;
use braid_sim::run::Options;

/// A run makes millions of small, short-lived allocations. In an optimized build, jemalloc saves 3–14 % of its CPU time
/// (`--profile reference`, seeds 1–5).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Every run has its own thread. With one arena for each core instead of several, a run reuses the memory of the
/// previous run and asks the system for less.
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8] = b"percpu_arena:percpu\0";

/// Braid's deterministic simulator: one number determines a whole run.
#[derive(Parser)]
#[command(name = "cargo sim", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: RunArgs,
}

/// Replay one seed, or explore many.
#[derive(Args, Clone)]
struct RunArgs {
    /// The seed to replay.
    #[arg(long)]
    seed: Option<u64>,
    /// Explore new seeds for N minutes.
    #[arg(long, conflicts_with = "seed")]
    minutes: Option<f64>,
    /// Explore N seeds.
    #[arg(long, conflicts_with_all = ["seed", "minutes"])]
    seeds: Option<u64>,
    /// The first seed to explore: a number or any text, such as a commit's hash.
    #[arg(long, default_value = "1")]
    from: String,
    /// Number of runs at the same time.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    jobs: usize,
    /// With `--seed`: print everything that happens, at this log level (debug, info).
    #[arg(long, num_args = 0..=1, default_missing_value = "debug")]
    trace: Option<tracing::Level>,
    /// What to leave out, by its name in the plan: f3 (a fault), t0 (a trigger), c2 (a client).
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    #[command(flatten)]
    subject: Subject,
}

/// What a seed runs.
#[derive(Args, Clone)]
struct Subject {
    /// Plant a bug. `cargo sim mutants --list` lists them.
    #[arg(long)]
    bug: Option<String>,
    /// What to run: mixed, small, swarm, reference, idle, elastic, keyed, tiered, deliveries, mirrors, or one kind of fault to run alone.
    #[arg(long, default_value_t = Profile::Mixed)]
    profile: Profile,
    /// Run the corpus's plan for this bug, which is planted only with `--bug`.
    #[arg(long, conflicts_with = "profile")]
    scenario: Option<String>,
}

impl Subject {
    fn options(&self) -> Result<Options, String> {
        let scenario = self.scenario.as_deref().map(command::corpus::named).transpose()?;
        Ok(Options { bug: self.bug.clone(), profile: self.profile, scenario, ..Options::default() })
    }
}

/// Which planted bugs to hunt, and how.
#[derive(Args)]
struct MutantsArgs {
    /// Only list the bugs.
    #[arg(long)]
    list: bool,
    /// Plant only these bugs.
    #[arg(long, value_delimiter = ',')]
    bug: Vec<String>,
    /// Core-minutes to spend on each bug that the corpus does not find.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// What to run: mixed, small, swarm, or the name of one kind of fault to run alone.
    #[arg(long, default_value_t)]
    profile: Profile,
    /// The first seed [default: another one for each bug].
    #[arg(long)]
    from: Option<u64>,
    /// Hunt on until a plan exposes the bug with many seeds, and store that plan in the corpus.
    #[arg(long)]
    store: bool,
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    jobs: usize,
}

#[derive(Subcommand)]
enum Command {
    /// Plant each bug in turn, and print which checker catches it and how soon.
    Mutants(MutantsArgs),
    /// Leave out faults and clients for as long as the run still fails in the same way.
    Shrink {
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        subject: Subject,
    },
    /// Run every scenario of the corpus, and fail if one no longer finds its planted bug.
    Corpus {
        /// Run only a quarter of them, which this number or text chooses.
        #[arg(long, value_name = "SEED")]
        quarter: Option<String>,
        #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
        jobs: usize,
    },
    /// Run seeds twice, in two processes with different surroundings, and compare the runs.
    Determinism {
        #[arg(long, default_value_t = 20)]
        seeds: u64,
        #[arg(long, default_value = "1")]
        from: String,
        /// What to run [default: small and swarm in turn].
        #[arg(long)]
        profile: Option<Profile>,
    },
    /// Run seeds with a planted bug, and fail if no checker finds it.
    Canary,
    /// Simulate seven days of one stream whose retention changes: which records can be read, and how much the disks
    /// hold.
    Week {
        /// Keep all but the last hour in an object store that has faults every six hours.
        #[arg(long)]
        tiered: bool,
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Grow a cluster of nodes with a fixed budget, and measure its throughput and its idle traffic.
    Scale {
        /// The clusters' sizes. The first is the baseline.
        #[arg(long, value_delimiter = ',', default_value = "3,12,48", value_parser = clap::value_parser!(u64).range(3..=250))]
        nodes: Vec<u64>,
        /// Idle shards for the second measurement of traffic.
        #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
        shards: u32,
    },
    /// Print each seed's fingerprint; for `determinism`.
    #[command(hide = true)]
    Fingerprints {
        #[arg(long)]
        seeds: u64,
        #[arg(long)]
        from: u64,
        #[arg(long)]
        profile: Option<Profile>,
    },
}

/// Keeps freed memory. Runs read and drop whole segments all the time; the system would take back and clear the memory
/// of each one.
fn keep_memory() {
    // SAFETY: mallopt may be called at any time. It takes two numbers.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 30);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 1 << 30);
    }
}

fn main() -> ExitCode {
    keep_memory();
    match run(Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all was well.
fn run(cli: Cli) -> Result<bool, String> {
    Ok(match cli.command {
        None => command::run::run(cli.run)?,
        Some(Command::Mutants(MutantsArgs { list: true, .. })) => command::mutants::list(),
        Some(Command::Mutants(args)) => command::mutants::run(&args)?,
        Some(Command::Shrink { seed, subject }) => command::shrink::run(Options { seed, ..subject.options()? }),
        Some(Command::Corpus { quarter, jobs }) => {
            command::corpus::run(quarter.as_deref().map(command::run::number), jobs)?
        }
        Some(Command::Determinism { seeds, from, profile }) => {
            command::determinism::run(command::run::number(&from), seeds, profile)
        }
        Some(Command::Week { seed, tiered }) => command::week::run(seed, tiered),
        Some(Command::Scale { nodes, shards }) => command::scale::run(&nodes, shards)?,
        Some(Command::Canary) => command::mutants::canary()?,
        Some(Command::Fingerprints { seeds, from, profile }) => command::determinism::print(from, seeds, profile),
    })
}
