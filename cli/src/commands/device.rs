//! `braid device`: finds the program `braid-device`, and becomes it.

use std::path::PathBuf;
use std::process::Command;

use super::worker::{become_program, find_program};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::Format;

/// On a device: offer its services to tunnels, and run its jobs
///
/// It only connects outward, to a gateway, and offers only what its configuration names (docs/use/remote-devices.md).
/// A device needs just the program braid-device, which takes the same two flags.
///
/// Examples:
///   braid device --config device.toml
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Only check the configuration
    #[arg(long)]
    check: bool,
}

pub fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let mut command = Command::new(find_program("device", "ingest/remote")?);
    command.arg("--config").arg(args.config);
    become_program(command, args.check, endpoints, format)
}
