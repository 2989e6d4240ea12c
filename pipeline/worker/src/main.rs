//! `braid worker`: runs a cluster's resources. It keeps no state, so any number may run, and any may die.
//!
//! ```text
//! supervisor ─▶ runner, one for each resource ─▶ shard: read, cut a batch ─▶ commit: transforms ─▶ sinks
//! ```
//! Start with `runner/commit/`, which has the exactly-once protocol.

// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]
// The worker never runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod batch;
mod config;
mod context;
mod egress;
mod functions;
mod runner;
mod sinks;
mod stall;
mod supervisor;
#[cfg(test)]
mod testing;
mod transforms;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

use braid_stream::name::MemberName;
use braid_transport::serve_metrics;
use clap::{Parser, Subcommand};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

use crate::config::ConfigSource;
use crate::context::Worker;
use crate::stall::Stall;
use crate::supervisor::Supervisor;
use crate::transforms::jq;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Freed batches count against `memory_bytes` until jemalloc reuses or returns them: so few arenas, and a short delay.
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 47] = b"narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:0\0";

/// Runs deliveries, triggers and queries. BRAID_ENDPOINT, BRAID_CA and BRAID_KEY or BRAID_KEY_FILE name the cluster
#[derive(Parser)]
#[command(version = braid_version::text())]
struct Arguments {
    #[command(flatten)]
    source: ConfigSource,

    /// Only check the configuration
    #[arg(long)]
    check: bool,

    /// A name that no other worker has [default: the host's name and a random suffix]
    #[arg(long, value_parser = |name: &str| MemberName::parse(name).map_err(|_| "1 to 128 of [a-zA-Z0-9_.-]"))]
    name: Option<MemberName>,

    /// Stop when standard input is closed
    #[arg(long)]
    exit_with_stdin: bool,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Compile the jq program on standard input
    CheckJq,
    /// Check the SQL of the query whose encoded spec is on standard input
    #[command(hide = true)]
    CheckQuery,
    #[command(hide = true)]
    PreviewQuery,
    #[command(hide = true)]
    RunJq {
        #[arg(long)]
        library: PathBuf,
        #[arg(long)]
        raw_strings: bool,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.command {
        Some(Command::CheckJq) => match jq::check() {
            Err(error @ jq::StartError::Program(_)) => Err(io::Error::other(error)),
            Err(error) => {
                // Not 2, which tells `braid` that the program is wrong. The workers may have what this machine lacks.
                eprintln!("{error}");
                return ExitCode::FAILURE;
            }
            Ok(()) => Ok(()),
        },
        Some(Command::CheckQuery) => runner::query::check().map_err(io::Error::other),
        Some(Command::PreviewQuery) => runner::query::preview().map_err(io::Error::other),
        Some(Command::RunJq { library, raw_strings }) => jq::child::serve(&library, raw_strings),
        None => run(arguments).map_err(io::Error::other),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{}", stall::printable(&error.to_string()));
    ExitCode::from(2)
}

#[tokio::main]
async fn run(arguments: Arguments) -> Result<(), Stall> {
    let worker = Worker::new(arguments.source.load()?)?;
    if arguments.check {
        worker.config.check_files()?;
        println!("the configuration is valid");
        return Ok(());
    }
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn,braid_worker=info".into());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false).log_internal_errors(false);
    log.with_writer(io::stderr).with_ansi(io::stderr().is_terminal()).init();
    if let Some(address) = worker.config.metrics_listen {
        let recorder = PrometheusBuilder::new().install_recorder().expect("the only recorder");
        let served = serve_metrics(address, move || recorder.render()).await;
        served.map_err(|error| Stall::caused_by(format!("metrics_listen {address}"), &error))?;
    }
    let name = arguments.name.map_or_else(default_name, |name| name.to_string());
    let mut supervisor = Supervisor::new(name, arguments.source, worker);
    let result = tokio::select! {
        biased;
        () = termination(arguments.exit_with_stdin) => Ok(()),
        Err(error) = supervisor.run() => Err(error),
    };
    supervisor.stop().await;
    result
}

fn default_name() -> String {
    let mut host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_else(|_| "worker".to_owned());
    host.retain(|character| character.is_ascii_alphanumeric() || "-.".contains(character));
    format!("{host}-{:08x}", braid_env::random::below(1 << 32))
}

async fn termination(with_stdin: bool) {
    let (closed, stdin_closed) = oneshot::channel();
    if with_stdin {
        std::thread::spawn(move || closed.send(io::copy(&mut io::stdin(), &mut io::sink())));
    }
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
        _ = stdin_closed, if with_stdin => {}
    }
}
