//! `braid worker`: finds the program `braid-worker`, and becomes it.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use braid_admin::programs;

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line};

/// Run the cluster's deliveries, triggers and queries
///
/// A worker keeps no state. Start any number: they share the shards. Its configuration says which directories, hosts
/// and functions it may use (docs/operate/worker.md). `braid dev` runs one for you.
///
/// Examples:
///   braid worker --config worker.toml --check
///   braid worker --config worker.toml --endpoint node-1:7070,node-2:7070
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The configuration file; it is reloaded when it changes
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Only check the configuration
    #[arg(long)]
    check: bool,
    /// The name that `describe` shows
    #[arg(long)]
    name: Option<String>,
    /// Also let deliveries write below this directory; repeat it for several
    #[arg(long, value_name = "DIR")]
    allow_directory: Vec<PathBuf>,
    /// Also allow loopback and the working directory, as `braid dev` does
    #[arg(long)]
    dev: bool,
    /// Stop when standard input ends
    #[arg(long)]
    exit_with_stdin: bool,
}

/// Returns only after `--check`, or if the program can't be started.
pub fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let mut command = Command::new(program()?);
    if let Some(file) = &args.config {
        command.arg("--config").arg(file);
    }
    for directory in &args.allow_directory {
        command.arg("--allow-directory").arg(directory);
    }
    command.args(args.name.map(|name| format!("--name={name}")));
    let switches = [("--dev", args.dev), ("--exit-with-stdin", args.exit_with_stdin)];
    command.args(switches.into_iter().filter_map(|(flag, given)| given.then_some(flag)));
    become_program(command, args.check, endpoints, format)
}

/// Hands it the cluster's endpoints. With `check`, it only checks its configuration.
pub fn become_program(mut command: Command, check: bool, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let program = PathBuf::from(command.get_program());
    name_cluster(&mut command, endpoints);
    let unstarted = |error: std::io::Error| Failure::failed(format!("can't run {}: {error}", program.display()));
    if !check {
        return Err(unstarted(command.exec()));
    }
    let output = command.arg("--check").output().map_err(unstarted)?;
    if !output.status.success() {
        return Err(Failure::usage(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    match format {
        Format::Json => Ok(print_json(&serde_json::json!({ "valid": true }))?),
        Format::Table => Ok(print_line(String::from_utf8_lossy(&output.stdout).trim())?),
    }
}

/// Passes on what the flags say about the cluster. The program inherits the environment.
pub fn name_cluster(command: &mut Command, endpoints: &Endpoints) {
    if !endpoints.given.is_empty() {
        command.env("BRAID_ENDPOINT", endpoints.given.join(","));
    }
    if let Some(file) = &endpoints.ca {
        command.env("BRAID_CA", file);
    }
    if let Some(zone) = &endpoints.client_zone {
        command.env("BRAID_CLIENT_ZONE", zone);
    }
    if let Some(file) = &endpoints.key_file {
        command.env("BRAID_KEY_FILE", file).env_remove("BRAID_KEY");
    }
}

pub fn program() -> Result<PathBuf, Failure> {
    find_program("worker", "pipeline/worker")
}

/// Finds `braid-NAME`. `source` is its crate's directory in the repository.
pub fn find_program(name: &str, source: &str) -> Result<PathBuf, Failure> {
    programs::find(name).map_err(|error| {
        Failure::failed(error.to_string()).hint(format!(
            "The package and the tarball have it. From a checkout: ./scripts/build, or cargo install --locked --path {source}"
        ))
    })
}

/// Why a jq program doesn't compile. If this machine can't tell, the worker that runs it will.
pub async fn jq_error(jq: &str) -> Option<String> {
    let output = programs::ask_worker("check-jq", jq.as_bytes()).await.ok()?;
    let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    (output.status.code() == Some(Exit::Usage as i32)).then_some(reason)
}
