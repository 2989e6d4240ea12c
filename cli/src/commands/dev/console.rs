//! The web console of a development cluster. It runs inside `braid dev`.

use std::net::{Ipv4Addr, SocketAddr};

use braid_console::{Console, StartError};

use super::layout::Layout;
use crate::commands::console::options;
use crate::exit::Failure;

#[derive(clap::Args)]
pub struct ConsoleArgs {
    /// The web console's port [default: --port plus 9, or a free one if that is taken]
    #[arg(long, value_name = "PORT")]
    console_port: Option<u16>,

    /// Serve no web console
    #[arg(long, conflicts_with = "console_port")]
    no_console: bool,
}

/// Opens the console's port. `None` if no console is to run.
pub async fn prepare(args: &ConsoleArgs, layout: &Layout) -> Result<Option<Console>, Failure> {
    if args.no_console {
        return Ok(None);
    }
    let flags =
        if layout.has_default_ports() { Vec::new() } else { vec!["--endpoint".into(), layout.endpoints().join(",")] };
    let bind_to =
        |port| Console::bind(options(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), layout.endpoints(), flags.clone()));
    let console = match bind_to(args.console_port.unwrap_or(layout.console_port())).await {
        // Nothing stores this port, so the cluster needn't fail for it.
        Err(StartError::Listen(..)) if args.console_port.is_none() => bind_to(0).await,
        console => console,
    };
    Ok(Some(console?))
}
