//! `braid worker`: runs a cluster's resources. It keeps no state, so any number may run, and any may die.
//!
//! `braid-runner` has the supervisor, the exactly-once protocol, and the sinks for files and Iceberg. This crate adds what
//! needs a socket, a file or a child process: the other sinks, the transforms, queries and sources.

// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]
// Only `braid-runner` runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod change;
mod config;
mod context;
mod egress;
mod functions;
mod peers;
mod remote;
mod runner;
mod service;
mod sinks;
#[cfg(test)]
mod testing;
mod transforms;
mod trial;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use braid_program::process;
use braid_runner::{batch, stall};
use braid_stream::name::MemberName;
use clap::{Parser, Subcommand};

use crate::config::ConfigSource;
use crate::context::Worker;
use crate::service::Service;
use crate::stall::Stall;
use crate::transforms::jq;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Freed batches count against `memory_bytes` until jemalloc reuses or returns them: so few arenas, and a short delay.
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 47] = b"narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:0\0";

/// Runs deliveries, triggers, queries and sources. BRAID_ENDPOINT, BRAID_CA and BRAID_KEY or BRAID_KEY_FILE name the cluster, and
/// BRAID_CLIENT_ZONE the zone from whose nodes to read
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
    #[command(flatten)]
    Trial(trial::Command),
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
        Some(Command::Trial(command)) => trial::run(command).map_err(io::Error::other),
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
    process::start_logging("warn,braid_worker=info,braid_runner=info");
    if let Some(address) = worker.config.metrics_listen {
        let served = process::serve_metrics(address, &[]).await;
        served.map_err(|error| Stall::caused_by(format!("metrics_listen {address}"), &error))?;
    }
    let name = arguments.name.map_or_else(default_name, |name| name.to_string());
    let mut service = Service::new(name, arguments.source, worker);
    let result = tokio::select! {
        biased;
        () = process::termination(arguments.exit_with_stdin) => Ok(()),
        Err(error) = service.run() => Err(error),
    };
    service.stop().await;
    result
}

fn default_name() -> String {
    let mut host = process::host_name().unwrap_or_else(|| "worker".to_owned());
    host.retain(|character| character.is_ascii_alphanumeric() || "-.".contains(character));
    format!("{host}-{:08x}", braid_env::random::below(1 << 32))
}
