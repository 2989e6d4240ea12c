//! `braid device`: offers a device's services to tunnels, and runs its job handlers.
//!
//! Invariant: it listens on no port. A gateway picks a service or a handler by its name, and only the configuration says which
//! address or command that is.

// It never runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod backoff;
mod config;
mod download;
mod handler;
mod jobs;
mod journal;
mod mqtt;
mod services;
#[cfg(test)]
mod wire_tests;

use std::path::PathBuf;
use std::process::ExitCode;

use braid_program::process;
use braid_remote::dial::Dialer;
use clap::Parser;

use crate::config::Config;

/// Offers this device's services to tunnels, and runs its jobs
#[derive(Parser)]
#[command(name = "braid-device", version = braid_version::text())]
struct Arguments {
    /// The configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,

    /// Only check the configuration
    #[arg(long)]
    check: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (error, code) = match Config::load(&arguments.config) {
        Ok(_) if arguments.check => {
            println!("the configuration is valid");
            return ExitCode::SUCCESS;
        }
        Ok((config, dialer)) => match run(&config, &dialer) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => (error, 1),
        },
        Err(error) => (error, 2),
    };
    eprintln!("{}", error.replace(char::is_control, " "));
    ExitCode::from(code)
}

/// Jobs run on the main thread and tunnels on the worker, so a slow disk holds up no shell.
#[tokio::main(worker_threads = 1)]
async fn run(config: &Config, dialer: &Dialer) -> Result<(), String> {
    process::start_logging("info");
    let _lock = (!config.handlers.is_empty()).then(|| journal::lock(&config.state_dir)).transpose()?;
    if !config.services.is_empty() {
        let (gateway, thing) = (config.gateway.clone(), config.thing.clone());
        tokio::spawn(services::offer_forever(dialer.clone(), gateway, thing, config.services.clone()));
    }
    tokio::select! {
        biased;
        () = process::termination(false) => Ok(()),
        never = jobs::run_forever(config, dialer), if !config.handlers.is_empty() => match never {},
    }
}
