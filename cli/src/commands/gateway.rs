//! `braid gateway`: finds the program `braid-gateway`, and becomes it.

use std::path::PathBuf;
use std::process::Command;

use super::worker::{become_program, find_program};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::Format;

/// Let MQTT devices publish to the cluster's streams
///
/// A gateway keeps nothing durable. Start any number: a device may connect to any of them. It opens its ports when the
/// cluster has its first thing or rule (docs/use/devices.md). `braid dev` runs one for you.
///
/// Examples:
///   braid gateway --config gateway.toml --check
///   braid gateway --config gateway.toml --endpoint node-1:7070,node-2:7070
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The configuration file [default: MQTT on 127.0.0.1:8883]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Only check the configuration
    #[arg(long)]
    check: bool,
}

pub fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let mut command = Command::new(program()?);
    if let Some(file) = &args.config {
        command.arg("--config").arg(file);
    }
    become_program(command, args.check, endpoints, format)
}

pub fn program() -> Result<PathBuf, Failure> {
    find_program("gateway", "ingest/gateway")
}
