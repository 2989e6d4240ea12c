//! The gateway of a development cluster.

use std::path::PathBuf;

use tokio::process::Command;

use super::layout::Layout;
use super::service::Service;
use crate::commands::gateway::program;
use crate::exit::Failure;
use crate::output::print_stderr;

#[derive(clap::Args)]
pub struct GatewayArgs {
    /// The gateway's ports and quotas [default: on loopback, --port plus 5 to 7]
    #[arg(long, value_name = "FILE")]
    gateway_config: Option<PathBuf>,

    /// Run no gateway for devices
    #[arg(long, conflicts_with = "gateway_config")]
    no_gateway: bool,
}

/// Starts nothing yet. `None` if no gateway is to run.
pub fn prepare(args: &GatewayArgs, layout: &Layout) -> Result<Option<Service>, Failure> {
    let program = match program() {
        _ if args.no_gateway => return Ok(None),
        Err(missing) if args.gateway_config.is_none() => {
            print_stderr(&format!("Devices can't connect: {missing}"));
            return Ok(None);
        }
        program => program?,
    };
    let config = match &args.gateway_config {
        Some(file) if file.exists() => std::path::absolute(file)?,
        Some(file) => return Err(Failure::usage(format!("--gateway-config: there is no file {}", file.display()))),
        None => write_config(layout)?,
    };
    Service::new("gateway", Command::new(program), config, &layout.dir, &layout.endpoints()).map(Some)
}

fn write_config(layout: &Layout) -> Result<PathBuf, Failure> {
    let (file, port) = (layout.dir.join("gateway.toml"), layout.gateway_port());
    let files = std::path::absolute(layout.dir.join("files"))?;
    std::fs::create_dir_all(&files)
        .map_err(|error| Failure::failed(format!("can't create {}: {error}", files.display())))?;
    let text = format!(
        "# `braid dev` writes this at each start. To change it, pass a copy as --gateway-config.\n\
         mqtt_listen = \"127.0.0.1:{port}\"\n\
         https_listen = \"127.0.0.1:{}\"\n\
         http_listen = \"127.0.0.1:{}\"\n\
         http_manages_registry = true\n\
         anonymous_policy = \"all-topics\"\n\
         files.location = {}\n",
        port + 1,
        port + 2,
        serde_json::json!(files.to_string_lossy())
    );
    std::fs::write(&file, text).map_err(|error| Failure::failed(format!("can't write {}: {error}", file.display())))?;
    Ok(file)
}
