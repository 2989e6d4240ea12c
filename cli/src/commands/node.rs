//! `braid node`: runs one node in the foreground.
//!
//! Owns the process around a node: its log, its signals, its exit. `braid_node::config` owns the
//! meaning of settings. This file only passes their text on, so that a mistake gets the same message
//! whether it was made in the file, in the environment or in a flag.

use std::future::{Future, ready};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use braid_node::config::{NodeConfig, SETTINGS, Setting, memory_summary};
use braid_node::{GaveUp, Node, StartError};
use clap::{Arg, ArgMatches};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use super::members;
use super::preflight;
use crate::exit::{Exit, Failure};
use crate::output::Format;

/// Run one node; or list, drain and remove nodes
///
/// Settings come from the file, then BRAID_* environment variables, then flags; later ones win.
/// docs/reference/configuration.md explains them all. SIGTERM or Ctrl-C stops it gracefully: leaderships are
/// handed over, requests under way finish, logs are flushed. A second one stops it at once.
/// `braid node stop` does the same from another machine.
///
/// Examples:
///   braid node --config /etc/braid/node.toml
///   BRAID_LOG_LEVEL=debug braid node --config node-1.toml
#[derive(clap::Args)]
#[command(verbatim_doc_comment, args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    pub command: Option<members::Command>,

    /// The configuration file (TOML)
    #[arg(long, value_name = "PATH", env = "BRAID_CONFIG")]
    config: Option<PathBuf>,

    /// Check the configuration, its certificates and keys, the data directory, the ports and this machine's limits; start nothing
    #[arg(long)]
    check: bool,

    /// With --check: also ask the initial members whether this node may take part, compare the clocks, and read the object store
    #[arg(long, requires = "check")]
    online: bool,

    /// Stop when standard input ends, so that the node never outlives the process that started it
    #[arg(long, hide = true)]
    while_stdin_open: bool,

    #[command(flatten)]
    settings: Settings,
}

/// The settings given as flags: their names and texts, passed on unchanged.
#[derive(Default)]
pub struct Settings(Vec<(&'static str, String)>);

impl Settings {
    /// The node's configuration, from this file, the environment and these flags.
    pub async fn load(self, file: Option<&Path>) -> Result<NodeConfig, Failure> {
        let loaded = NodeConfig::load(file, std::env::vars(), self.0).await;
        loaded
            .map_err(|e| Failure::usage(e.to_string()).hint("docs/reference/configuration.md explains every setting."))
    }
}

impl clap::Args for Settings {
    fn augment_args(command: clap::Command) -> clap::Command {
        let flag = |setting: &Setting| {
            let help = format!("{} {}", setting.about, setting.default);
            Arg::new(setting.name)
                .long(setting.flag())
                .value_name(setting.placeholder())
                .long_help(format!("{help}\nAllowed: {}", setting.allowed()))
                .help(help)
        };
        command.next_help_heading("Settings").args(SETTINGS.iter().map(flag))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Settings::augment_args(command)
    }
}

impl clap::FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Settings, clap::Error> {
        let given = |setting: &Setting| Some((setting.name, matches.get_one::<String>(setting.name)?.clone()));
        Ok(Settings(SETTINGS.iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Settings::from_arg_matches(matches)?;
        Ok(())
    }
}

/// A stop takes at most this long. Then the process ends anyway, and its log says so. The limit is
/// above the sum of the node's own limits (for moving leaderships, and for requests in progress).
const STOP_MAX: Duration = Duration::from_secs(30);

/// Interval between log messages of a node that is not ready yet.
const NOT_READY_TOLD: Duration = Duration::from_secs(30);

pub async fn run(args: Args, format: Format) -> Result<(), Failure> {
    let config = args.settings.load(args.config.as_deref()).await?;
    if args.check {
        return preflight::check(&config, args.online, format).await;
    }
    let (found, _) = preflight::machine(&config).await;
    found.refuse()?;
    start_logging(&config);
    found.log();
    // Do this before anything that could need stopping: a signal in the first milliseconds counts too.
    let mut stop = pin!(stop_asked(args.while_stdin_open)?);
    let (id, zone) = (config.node_id, config.zone.as_str().to_string());
    tracing::info!(node = %id, %zone, version = env!("CARGO_PKG_VERSION"), "starting");
    tracing::info!("memory for requests, answers and logs: {}", memory_summary(&config));
    config.open_ports().iter().for_each(|it| tracing::warn!("{it}"));
    let node = Node::start(config).await.map_err(|e| match e {
        StartError::Identity(_) => Failure::new(Exit::Unfit, e.to_string()),
        _ => Failure::failed(e.to_string()),
    })?;
    tracing::info!(clients = %node.client_address(), peers = %node.peer_address(), "listening");

    let why = tokio::select! {
        why = &mut stop => why,
        () = node.told_to_stop() => {
            tracing::info!("stopping: an operator asked for it, with `braid node stop`; handing over leaderships");
            // That command returns before the process ends. The SIGTERM of a `systemctl restart` after it must only wait.
            return end(node, stop).await;
        }
        gave_up = serve(&node) => {
            tracing::error!("stopping: {}", gave_up.why);
            let _ = end(node, ready(())).await;
            let exit = if gave_up.restart_helps { Exit::Restart } else { Exit::Unfit };
            return Err(Failure::new(exit, gave_up.why));
        }
    };
    tracing::info!("stopping: {why}; handing over leaderships");
    end(node, ready(())).await
}

/// Logs to stderr.
pub fn start_logging(config: &NodeConfig) {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(&config.log_level))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
        .init();
}

/// Stops the node; at once if another signal follows `first_signal`, or if it takes too long.
async fn end(node: Node, first_signal: impl Future) -> Result<(), Failure> {
    let again = async {
        first_signal.await;
        let second_signal = stop_asked(false)?;
        Ok::<_, Failure>(second_signal.await)
    };
    tokio::select! {
        () = node.shutdown() => {
            tracing::info!("stopped");
            Ok(())
        }
        why = again => Err(Failure::failed(format!("stopped at once: {} again", why?))),
        () = tokio::time::sleep(STOP_MAX) => {
            Err(Failure::failed(format!("not stopped within {} s; ended anyway", STOP_MAX.as_secs())))
        }
    }
}

/// Logs when the node is ready. Returns only if the node has failed, with the reason.
async fn serve(node: &Node) -> GaveUp {
    let mut failed = pin!(node.failed());
    loop {
        tokio::select! {
            why = &mut failed => return why,
            ready = node.ready(NOT_READY_TOLD) => match ready {
                Ok(()) => break,
                Err(why) => tracing::warn!("{why}: are the other nodes of the cluster up?"),
            },
        }
    }
    tracing::info!("ready");
    failed.await
}

/// Resolves, with the reason, when this process should stop.
pub fn stop_asked(at_end_of_stdin: bool) -> Result<impl Future<Output = &'static str>, Failure> {
    let cant = |e: std::io::Error| Failure::failed(format!("can't watch for signals: {e}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(cant)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cant)?;
    let (closed, stdin_closed) = tokio::sync::oneshot::channel();
    if at_end_of_stdin {
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            let _ = closed.send(());
        });
    } else {
        std::mem::forget(closed); // `stdin_closed` never resolves
    }
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
            _ = stdin_closed => "who started it is gone or wants it to stop",
        }
    })
}
