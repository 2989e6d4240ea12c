//! `braid gateway`: connects devices to a cluster. It keeps nothing durable, so any number may run, and any may die.
//!
//! ```text
//! mqtt/, http/, funnel ─▶ router ─▶ rules ─▶ streams, or set_aside
//!                            ├────▶ retained; stored: shadows
//!                            └────▶ bus/ ─▶ hub/ of each subscriber's gateway ─▶ session/, mqtt/ ─▶ subscribers
//! ```
//! Start with `router.rs`, which decides when a message is acknowledged, and `access.rs`, which decides who may do what.
//! ADR 24 and ADR 36 have the design.

// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]
// The gateway never runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod access;
mod bus;
mod checks;
mod config;
mod drops;
mod first_call;
mod funnel;
mod gateway;
mod headers;
mod http;
mod hub;
mod jobs;
mod listen;
mod login;
mod lwm2m;
mod message;
mod mqtt;
mod presence;
mod principal;
mod producers;
mod qos2;
mod quota;
mod refusal;
mod retained;
mod router;
mod session;
mod set_aside;
mod snapshot;
mod stored;
mod tls;
mod trie;
mod tunnel;

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use braid_program::process;
use clap::Parser;

use crate::config::Config;
use crate::gateway::Gateway;
use crate::hub::follow::{Role, follow};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// An error that ends the process.
type Fatal = Box<dyn Error + Send + Sync>;

/// Connects MQTT devices to a cluster. BRAID_ENDPOINT, BRAID_CA and BRAID_KEY or BRAID_KEY_FILE name the cluster
#[derive(Parser)]
#[command(version = braid_version::text())]
struct Arguments {
    /// The configuration file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Only check the configuration
    #[arg(long)]
    check: bool,

    /// Stop when standard input is closed
    #[arg(long)]
    exit_with_stdin: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (error, code) = match Config::load(arguments.config.as_deref()) {
        Ok(_) if arguments.check => {
            println!("the configuration is valid");
            return ExitCode::SUCCESS;
        }
        Ok(config) => match run(config, arguments.exit_with_stdin) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => (error, 1),
        },
        Err(error) => (error, 2),
    };
    eprintln!("{}", error.to_string().replace(char::is_control, " "));
    ExitCode::from(code)
}

#[tokio::main]
async fn run(config: Config, exit_with_stdin: bool) -> Result<(), Fatal> {
    process::start_logging("warn,braid_gateway=info");
    if let Some(address) = config.metrics_listen {
        listen::metrics(address, &config.hosts).await?;
    }
    // Before an upgrade replaces the file.
    let program = std::env::current_exe()?;
    let mut stop = std::pin::pin!(process::termination(exit_with_stdin));
    let early = first_call::open(&config);
    let (gateway, authority) = tokio::select! {
        started = Gateway::start(config) => started?,
        never = first_call::create_registry(early.as_ref()) => match never {},
        () = &mut stop => return Ok(()),
    };
    let [control, lane] = [Role::Control, Role::Lane].map(|role| tokio::spawn(follow(gateway.clone(), role)));
    tokio::spawn(session::reaper::run(gateway.clone()));
    tokio::spawn(jobs::scheduler::run(gateway.clone()));
    tokio::spawn(snapshot::refresh_forever(gateway.clone()));
    tokio::spawn(checks::check_forever(gateway.clone()));
    tokio::spawn(checks::drain_backlog_forever(gateway.clone()));
    tokio::spawn(set_aside::write_tallies_forever(gateway.clone()));
    tokio::spawn(presence::record_last_seen(gateway.clone()));
    tokio::spawn(presence::report_silence(gateway.clone()));
    let result = tokio::select! {
        Err(error) = listen::serve(&gateway, &authority, early) => Err(error),
        error = control => Err(error?),
        error = lane => Err(error?),
        () = gateway.layout_changed.notified() => {
            tracing::info!("restarting: the devices are being migrated");
            gateway.stop().await;
            return Err(Command::new(program).args(std::env::args_os().skip(1)).exec().into());
        }
        () = stop => Ok(()),
    };
    gateway.stop().await;
    result
}
