//! `braid dev`: three real nodes in three zones on this machine.
//!
//! Each node is its own process, so that you can kill one as a machine failure would. The nodes end
//! with this process, however it ends: they watch their standard input, which this process holds open.
//!
//! Invariant: no node is restarted automatically. When a node dies, `braid dev` says so and prints the
//! command that starts it again; otherwise `kill -9` would teach nobody anything.

mod console;
mod gateway;
mod layout;
mod member;
mod service;
mod settings;
mod throwaway;
mod worker;

pub use throwaway::remove_directory;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, Instant};

use braid_admin::cluster::ClusterView;
use braid_client::{Client, ClientOptions, NodeId};
use braid_node::config::NodeConfig;

use super::node::stop_asked;
use super::storage::ObjectStoreArgs;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line, print_stderr};
use crate::units::time::parse_duration;
use console::ConsoleArgs;
use gateway::GatewayArgs;
use layout::{DEFAULT_PORT, Layout, NODES};
use member::Member;
use service::Service;
use settings::{SettingArgs, Settings};
use worker::WorkerArgs;

/// Run a whole cluster on this machine: three nodes in three zones
///
/// Data, configuration and logs of node N are in DATA_DIR/node-N, node-N.toml and node-N.log; they
/// are kept, so the next `braid dev` goes on where this one stopped. Ctrl-C stops all three.
///
/// A worker runs deliveries, triggers and queries. It may reach loopback and write below the working directory.
/// A gateway serves devices.
///
/// Ports, with --port 4570: clients 4570-4572, devices 4575-4577, the web console 4579, nodes among themselves 4580-4582,
/// metrics 4590-4592.
///
/// BRAID_* variables change the nodes' settings, except for their files, addresses and keys.
///
/// Examples:
///   braid dev
///   braid dev --data-dir /tmp/braid --port 5570
///   BRAID_RETENTION_CEILING_HOURS=720 braid dev
///   braid dev --throwaway -o json
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The directory for data, configuration and logs
    #[arg(long, value_name = "DIR", default_value = "./braid-data")]
    data_dir: PathBuf,

    /// The first node's client port; the other ports follow from it [default: 4570; with --throwaway, a free one]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
    port: Option<u16>,

    /// For tests: run one node without gateway and console, and delete its data when it stops
    #[arg(long, conflicts_with_all = ["data_dir", "gateway_config", "console_port"])]
    #[arg(conflicts_with = "ObjectStoreArgs")]
    throwaway: bool,

    /// Stop when standard input ends, so that nothing outlives the process that started this one
    #[arg(long)]
    exit_with_stdin: bool,

    /// Give up if the cluster isn't ready after this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "60s")]
    ready_within: Duration,

    #[command(flatten)]
    settings: SettingArgs,

    #[command(flatten)]
    object_store: ObjectStoreArgs,

    #[command(flatten)]
    worker: WorkerArgs,

    #[command(flatten)]
    gateway: GatewayArgs,

    #[command(flatten)]
    console: ConsoleArgs,
}

/// Interval between readiness checks: too short for a person to notice.
const READY_POLL: Duration = Duration::from_millis(100);

pub async fn run(args: Args, given: &Endpoints, format: Format) -> Result<(), Failure> {
    if args.throwaway {
        return throwaway::run(args, given, format).await;
    }
    let settings = Settings::new(&args.settings, &[], variables())?;
    let mut layout = Layout::new(&args.data_dir, args.port.unwrap_or(DEFAULT_PORT), settings)?;
    layout.check_free()?;
    layout.set_object_store(args.object_store.config()?).await?;
    check_config(&layout.toml(1))?;
    let worker = worker::prepare(&args.worker, &layout.dir, &layout.endpoints())?;
    let has_worker = worker.is_some();
    let mut services = Vec::from_iter(worker.into_iter().chain(gateway::prepare(&args.gateway, &layout)?));
    let console = console::prepare(&args.console, &layout).await?;
    layout.write()?;
    layout.settings.listen.warn_if_open();
    warn_of_other_endpoint(given, &layout.endpoints());
    let mut interrupted = pin!(stop_asked(args.exit_with_stdin)?);
    let mut members = Vec::new();
    for node in 1..=NODES {
        members.push(Member::start(&layout, node).await?);
    }
    let started = Instant::now();
    eprintln!("Starting three nodes in {} …", layout.dir.display());
    let up = tokio::select! {
        up = until_ready(&layout, &mut members, args.ready_within) => up,
        _ = &mut interrupted => Err(Failure::failed("interrupted before the cluster was ready")),
    };
    if let Err(failure) = up {
        stop(members, services).await;
        return Err(failure);
    }
    services.iter_mut().for_each(Service::start);
    let console_url = console.map(|console| {
        let url = console.url();
        tokio::spawn(console.serve());
        url
    });
    if format == Format::Json {
        print_ready_json(&layout.endpoints(), &layout.dir)?;
    } else {
        welcome(&layout, &members, &mut services, has_worker, console_url.as_deref(), started.elapsed());
    }

    let outcome = tokio::select! {
        failure = watch(&layout, &mut members, &mut services) => Err(failure),
        _ = interrupted => Ok(()),
    };
    let interrupted_again = stop_asked(false)?;
    eprintln!("\nStopping …");
    tokio::select! {
        () = stop(members, services) => eprintln!("Stopped. Data is kept in {}.", layout.dir.display()),
        _ = interrupted_again => eprintln!("Not waiting for the nodes to stop; what was acknowledged is on disk."),
    }
    outcome
}

/// A `BRAID_ENDPOINT` that is left in a shell would send the user's experiments to another cluster.
fn warn_of_other_endpoint(given: &Endpoints, own: &[String]) {
    let is_own = |address: &str| {
        let address = address.trim_start_matches("http://").trim_end_matches('/');
        own.contains(&address.replace("localhost", "127.0.0.1"))
    };
    if let Some(other) = given.given.iter().find(|address| !address.is_empty() && !is_own(address)) {
        print_stderr(&format!(
            "Note: --endpoint or BRAID_ENDPOINT names {other}, but this cluster is at {}. --port chooses its port.",
            own[0]
        ));
    }
}

/// The environment. `std::env::vars` would panic at a variable that is not UTF-8.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, text)| Some((name.into_string().ok()?, text.to_string_lossy().into_owned())))
}

/// Parses a node's file as the node will.
fn check_config(toml: &str) -> Result<NodeConfig, Failure> {
    NodeConfig::from_sources(Some((Path::new("made by `braid dev`"), toml)), [], [])
        .map_err(|error| Failure::usage(error.to_string()).hint("Check the flags, and the BRAID_* variables."))
}

fn print_ready_json(endpoints: &[String], dir: &Path) -> Result<(), Failure> {
    let kinesis_endpoint = format!("http://{}", endpoints[0]);
    let data_dir = dir.to_string_lossy();
    Ok(print_json(
        &serde_json::json!({ "endpoints": endpoints, "kinesis_endpoint": kinesis_endpoint, "data_dir": data_dir }),
    )?)
}

/// Waits until every node is ready and every group has a leader.
async fn until_ready(layout: &Layout, members: &mut [Member], within: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + within;
    let mut seen = "no node answers".to_string();
    loop {
        for member in members.iter_mut() {
            if let Some(how) = member.ended() {
                return Err(Failure::failed(format!("node {} ended before it was ready ({how})", member.node)).hint(
                    format!("{}:\n{}", layout.log(member.node).display(), last_lines(&layout.log(member.node))),
                ));
            }
        }
        match readiness(layout).await {
            Ok(()) => return Ok(()),
            Err(why) => seen = if why.is_empty() { seen } else { why },
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(Exit::Unreachable, format!("not ready within {} s: {seen}", within.as_secs()))
                .hint(format!("The nodes' logs are in {}/node-*.log", layout.dir.display())));
        }
        tokio::time::sleep(READY_POLL).await;
    }
}

/// `Err` says what is still missing.
async fn readiness(layout: &Layout) -> Result<(), String> {
    let mut options = ClientOptions::default();
    options.call_timeout = Duration::from_millis(500);
    options.request_timeout = Duration::from_secs(2);
    let client = Client::connect(layout.endpoints(), options).await.map_err(|_| String::new())?;
    let view = ClusterView::fetch(&client).await.map_err(|e| e.to_string())?;
    for node in 1..=NODES {
        if !view.nodes.get(&NodeId(node)).is_some_and(|own| own.ready) {
            return Err(format!("node {node} is not ready"));
        }
    }
    let leaderless = view.cluster.groups.iter().find(|group| group.leader.is_none());
    match leaderless {
        Some(group) => Err(format!("group {} has no leader", group.id)),
        None if view.cluster.groups.is_empty() => Err("no group is known yet".to_string()),
        None => Ok(()),
    }
}

/// The cluster runs on if nobody reads this, as after `braid dev | head -1`.
fn tell(line: &str) {
    let _ = print_line(line);
}

fn welcome(
    layout: &Layout,
    members: &[Member],
    services: &mut [Service],
    has_worker: bool,
    console_url: Option<&str>,
    took: Duration,
) {
    tell(&format!(
        "Braid is ready ({:.1} s): three nodes, three zones. Every acknowledged record is on two disks.\n",
        took.as_secs_f64()
    ));
    for member in members {
        let node = member.node;
        tell(&format!(
            "  node {node}  zone {}  clients {}  metrics http://{}/metrics  pid {}",
            layout.zone(node),
            layout.client(node),
            layout.metrics(node),
            member.pid
        ));
    }
    services.iter_mut().for_each(Service::announce);
    if let Some(url) = console_url {
        tell(&format!("\nIn a browser:\n\n  {url}"));
    }
    // The user may have started this as target/release/braid. Then the examples must say so too.
    let braid = std::env::args().next().unwrap_or_else(|| "braid".into());
    tell("\nIn another terminal:\n");
    if !layout.has_default_ports() {
        tell(&format!("  export BRAID_ENDPOINT={}", layout.endpoints().join(",")));
    }
    tell(&format!("  {braid} stream create clicks --shards 4"));
    tell(&format!("  {braid} put clicks 'hello' --key me"));
    tell(&format!("  {braid} tail clicks --from trim-horizon"));
    if has_worker && let Ok(here) = std::env::current_dir() {
        tell(&format!(
            "  {braid} delivery create lake --stream clicks --format lines --to \"file://{}\"",
            here.join("lake").display()
        ));
    }
    tell(&format!("  {braid} cluster status"));
    tell("\nOr with any Kinesis client, such as the AWS CLI (any key will do):\n");
    tell("  export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=us-east-1");
    tell(&format!("  aws kinesis list-streams --endpoint-url http://{}", layout.client(1)));
    tell(&format!("\nTo see what a lost machine does:  kill -9 {}", members[0].pid));
    tell(&format!("Data and logs: {}   Stop: Ctrl-C", layout.dir.display()));
}

/// Reports each node that dies, and returns when none is left.
async fn watch(layout: &Layout, members: &mut [Member], services: &mut [Service]) -> Failure {
    loop {
        tokio::time::sleep(READY_POLL).await;
        for member in members.iter_mut() {
            let Some(how) = member.ended() else { continue };
            let node = member.node;
            eprintln!("\n*** NODE {node} (zone {}, pid {}) DIED: {how} ***", layout.zone(node), member.pid);
            eprintln!("    its log: {}", layout.log(node).display());
            eprintln!("    start it again: {}", layout.command(node));
        }
        services.iter_mut().for_each(Service::keep_running);
        let left = members.iter().filter(|member| member.runs()).count();
        if left == 0 {
            return Failure::failed("all three nodes have died")
                .hint("What was acknowledged is on disk: `braid dev` starts them again.");
        }
    }
}

/// Stops worker and gateway, then all nodes at once. Each hands its leaderships to a node that is still up.
async fn stop(members: Vec<Member>, services: Vec<Service>) {
    let has_quorum = members.iter().filter(|member| member.runs()).count() > members.len() / 2;
    futures_util::future::join_all(services.into_iter().map(|service| service.stop(has_quorum))).await;
    futures_util::future::join_all(members.into_iter().map(Member::stop)).await;
}

/// The last lines of a node's log, for an error message.
fn last_lines(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(6)..].join("\n")
}
