//! `braid dev --throwaway`: one node for a test suite, on a free port and in a temporary directory.
//!
//! The node runs in this process. So it gets ports that are already bound, and no other test can take them in between.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use braid_env::net;
use braid_node::config::NodeConfig;
use braid_node::{ClusterKeys, Listeners, Node};

use super::service::Service;
use super::settings::{Settings, line};
use super::{Args, READY_POLL, check_config, print_ready_json, warn_of_other_endpoint, worker};
use crate::commands::node::{start_logging, stop_asked};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_line};

/// One Raft group starts soonest. A temporary directory may be smaller than the usual reserve.
const DEFAULTS: &[(&str, &str)] = &[("data_groups", "1"), ("disk_reserve_bytes", "0"), ("log_level", "error")];

const REMOVED_WITHIN: Duration = Duration::from_secs(10);

pub async fn run(args: Args, given: &Endpoints, format: Format) -> Result<(), Failure> {
    let settings = Settings::new(&args.settings, DEFAULTS, super::variables())?;
    let interrupted = stop_asked(args.exit_with_stdin)?;
    let directory = tempfile::Builder::new().prefix("braid-").tempdir();
    let directory =
        directory.map_err(|error| Failure::failed(format!("can't create a temporary directory: {error}")))?;
    let listeners = Listeners {
        client: listen(settings.listen.socket(args.port.unwrap_or(0))).await?,
        peer: listen((Ipv4Addr::LOCALHOST, 0).into()).await?,
    };
    let endpoints = [settings.listen.local(listeners.client.local_addr()?.port())];
    let config = configure(&settings, directory.path(), &listeners)?;
    let mut worker = worker::prepare(&args.worker, directory.path(), &endpoints)?;
    start_logging(&config);
    settings.listen.warn_if_open();
    warn_of_other_endpoint(given, &endpoints);

    let node = Node::start_on(config, listeners).await.map_err(|error| Failure::failed(error.to_string()))?;
    let serve = async {
        node.ready(args.ready_within).await.map_err(|why| Failure::new(Exit::Unreachable, why.to_string()))?;
        if format == Format::Json {
            print_ready_json(&endpoints, directory.path())?;
        } else {
            welcome(&endpoints[0])?;
        }
        keep_running(worker.as_mut()).await
    };
    let outcome = tokio::select! {
        failure = serve => failure,
        gave_up = node.failed() => Err(Failure::failed(gave_up.why)),
        _ = interrupted => Ok(()),
    };
    if let Some(worker) = worker {
        worker.stop(false).await;
    }
    node.shutdown().await;
    outcome.and(remove_directory(directory.path()).await)
}

/// The record index may still write files while the node's last tasks end.
pub async fn remove_directory(directory: &Path) -> Result<(), Failure> {
    let deadline = Instant::now() + REMOVED_WITHIN;
    while let Err(error) = std::fs::remove_dir_all(directory)
        && directory.exists()
    {
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!("can't delete {}: {error}", directory.display())));
        }
        tokio::time::sleep(READY_POLL).await;
    }
    Ok(())
}

async fn listen(address: SocketAddr) -> Result<net::Listener, Failure> {
    net::listen(address).await.map_err(|error| Failure::failed(format!("{address} can't be listened on: {error}")))
}

fn configure(settings: &Settings, directory: &Path, listeners: &Listeners) -> Result<NodeConfig, Failure> {
    let port = listeners.client.local_addr()?.port();
    let peer = listeners.peer.local_addr()?;
    let cluster_key = directory.join("cluster.key");
    std::fs::write(&cluster_key, ClusterKeys::create())?;
    let lines = [
        line("node_id", "1"),
        line("zone", "a"),
        line("data_dir", &directory.join("node").to_string_lossy()),
        line("peer_listen", &peer.to_string()),
        line("cluster_key", &cluster_key.to_string_lossy()),
        line("cluster", &format!("id=1,zone=a,peer={peer},client={}", settings.listen.advertised(port))),
        settings.listen.toml(port),
        settings.toml(),
    ];
    check_config(&lines.concat())
}

fn welcome(endpoint: &str) -> Result<(), Failure> {
    Ok(print_line(&format!(
        "Braid is ready: one node, whose data is deleted when it stops.\n\n  \
         export BRAID_ENDPOINT={endpoint}\n  \
         export AWS_ENDPOINT_URL_KINESIS=http://{endpoint} AWS_ENDPOINT_URL_FIREHOSE=http://{endpoint}\n  \
         export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=us-east-1"
    ))?)
}

/// Never returns.
async fn keep_running(worker: Option<&mut Service>) -> Result<(), Failure> {
    let Some(worker) = worker else { return std::future::pending().await };
    worker.start();
    loop {
        tokio::time::sleep(READY_POLL).await;
        worker.keep_running();
    }
}
