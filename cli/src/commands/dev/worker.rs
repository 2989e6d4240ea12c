//! The worker of a development cluster.

use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::service::Service;
use crate::commands::worker::program;
use crate::exit::Failure;
use crate::output::print_stderr;

#[derive(clap::Args)]
pub struct WorkerArgs {
    /// The worker's functions, hosts and directories [default: ./worker.toml, whenever it exists]
    #[arg(long, value_name = "FILE")]
    worker_config: Option<PathBuf>,

    /// Let deliveries write below this directory, besides the working directory; repeat it for several
    #[arg(long, value_name = "DIR")]
    allow_directory: Vec<PathBuf>,

    /// Run no worker for deliveries, triggers and queries
    #[arg(long, conflicts_with_all = ["worker_config", "allow_directory"])]
    no_worker: bool,
}

/// Starts nothing yet. `None` if no worker is to run.
pub fn prepare(args: &WorkerArgs, dir: &Path, endpoints: &[String]) -> Result<Option<Service>, Failure> {
    let program = match program() {
        _ if args.no_worker => return Ok(None),
        Err(missing) if args.worker_config.is_none() && args.allow_directory.is_empty() => {
            print_stderr(&format!("Deliveries, triggers and queries won't run: {missing}"));
            return Ok(None);
        }
        program => program?,
    };
    if let Some(file) = args.worker_config.as_ref().filter(|file| !file.exists()) {
        return Err(Failure::usage(format!("--worker-config: there is no file {}", file.display())));
    }
    let config = std::path::absolute(args.worker_config.as_deref().unwrap_or("worker.toml".as_ref()))?;
    let mut command = Command::new(program);
    command.arg("--dev");
    for directory in &args.allow_directory {
        command.arg("--allow-directory").arg(directory);
    }
    Service::new("worker", command, config, dir, endpoints).map(Some)
}
