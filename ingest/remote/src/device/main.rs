//! `braid device`: sends a device's telemetry, offers its services to tunnels, and runs its job handlers.
//!
//! Invariant: it listens on no network port. A gateway picks a service or a handler by its name, and only the configuration says
//! which address or command that is.

// It never runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod backoff;
mod config;
mod download;
mod files;
mod handler;
mod jobs;
mod journal;
mod mqtt;
mod output;
mod services;
mod telemetry;
#[cfg(test)]
mod wire_tests;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use braid_program::process;
use braid_remote::dial::Dialer;
use clap::Parser;

use crate::config::Config;

const FAILED: u8 = 1;
const USAGE: u8 = 2;

/// Sends this device's telemetry, offers its services to tunnels, and runs its jobs
#[derive(Parser)]
#[command(name = "braid-device", version = braid_version::text())]
struct Arguments {
    /// The configuration file
    #[arg(long, value_name = "FILE", required_unless_present = "copy_output")]
    config: Option<PathBuf>,

    /// Only check the configuration
    #[arg(long, group = "instead")]
    check: bool,

    /// Hand each line of standard input to the running program, as a message to TOPIC; without TOPIC, each line is a request
    #[arg(long, value_name = "TOPIC", group = "instead")]
    publish: Option<Option<String>>,

    /// Print the state of the running program's telemetry, as JSON
    #[arg(long, group = "instead")]
    status: bool,

    /// See `output.rs`.
    #[arg(long, hide = true, exclusive = true)]
    copy_output: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(tail) = &arguments.copy_output {
        output::copy(tail);
        return ExitCode::SUCCESS;
    }
    let file = arguments.config.as_deref().expect("it is required");
    let Err((code, error)) = dispatch(&arguments, file) else { return ExitCode::SUCCESS };
    eprintln!("{}", error.replace(char::is_control, " "));
    ExitCode::from(code)
}

/// An error has its exit code.
fn dispatch(arguments: &Arguments, file: &Path) -> Result<(), (u8, String)> {
    let usage = |error| (USAGE, error);
    let config = Config::load(file).map_err(usage)?;
    // A local program needs no key.
    let dialer = || config.dialer().map_err(|error| usage(format!("{}: {error}", file.display())));
    let socket = || config.socket().ok_or_else(|| usage(format!("{} has no [telemetry]", file.display())));
    let result = if let Some(topic) = &arguments.publish {
        telemetry::client::publish(&socket()?, topic.clone())
    } else if arguments.status {
        telemetry::client::print_status(&socket()?)
    } else if arguments.check {
        dialer()?;
        println!("the configuration is valid");
        Ok(())
    } else {
        run(&config, &dialer()?)
    };
    result.map_err(|error| (FAILED, error))
}

/// Jobs run on the main thread, tunnels on the worker, and the telemetry's disk on others. So a slow disk holds up no shell.
#[tokio::main(worker_threads = 1)]
async fn run(config: &Config, dialer: &Dialer) -> Result<(), String> {
    process::start_logging("info");
    let has_state = !config.handlers.is_empty() || config.telemetry.is_some();
    let _lock = has_state.then(|| files::lock(&config.state_dir)).transpose()?;
    if !config.services.is_empty() {
        let (gateway, thing) = (config.gateway.clone(), config.thing.clone());
        tokio::spawn(services::offer_forever(dialer.clone(), gateway, thing, config.services.clone()));
    }
    if let Some(settings) = &config.telemetry {
        telemetry::start(config, settings, dialer)?;
    }
    tokio::select! {
        biased;
        () = process::termination(false) => Ok(()),
        never = jobs::run_forever(config, dialer), if !config.handlers.is_empty() => match never {},
    }
}
