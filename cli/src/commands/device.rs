//! `braid device`: finds the program `braid-device`, and becomes it.

use std::path::PathBuf;
use std::process::Command;

use super::worker::{become_program, find_program};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::Format;

/// On a device: send its telemetry, offer its services to tunnels, and run its jobs
///
/// It only connects outward, to a gateway, and offers only what its configuration names (docs/use/remote-devices.md).
/// A device needs just the program braid-device, which takes the same flags.
///
/// Examples:
///   braid device --config device.toml
///   read-sensor | braid device --config device.toml --publish farm/pump/temp
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Only check the configuration
    #[arg(long, group = "instead")]
    check: bool,
    /// Hand each line of standard input to the running program, as a message to TOPIC; without TOPIC, each line is a request
    #[arg(long, value_name = "TOPIC", group = "instead")]
    publish: Option<Option<String>>,
    /// Print the state of the running program's telemetry, as JSON
    #[arg(long, group = "instead")]
    status: bool,
}

pub fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let mut command = Command::new(find_program("device", "ingest/remote")?);
    command.arg("--config").arg(args.config);
    command.args(args.publish.map(|topic| topic.map_or("--publish".into(), |topic| format!("--publish={topic}"))));
    command.args(args.status.then_some("--status"));
    become_program(command, args.check, endpoints, format)
}
