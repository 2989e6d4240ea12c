//! Measures a gateway on a cluster of its own. This file sets that up, and measures what the registry costs the streams.
//! `rate` measures messages, and `bus` sessions and several gateways. `run` builds and starts it.

// It runs real programs.
#![allow(clippy::disallowed_methods)]

mod bus;
mod jobs;
mod mqtt;
mod rate;

use std::error::Error;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_client::{Client, ProducerOptions, PutRecord, StreamSettings};
use braid_devices::authority::{Authority, Credentials, fingerprint};
use braid_devices::credentials;
use braid_devices::policy::ALL_TOPICS;
use braid_devices::registry::{Registry, Thing};
use braid_devices::rule::{RuleSpec, Target};
use braid_devices::shadow::{Operation, Request};
use braid_devices::table::Write;
use braid_jepsen::cluster::{Cluster, NODES, command, reserve_address};
use clap::{Parser, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::mqtt::{Device, Session};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const AT_ONCE: usize = 64;
const THINGS_PER_BATCH: usize = 20_000;
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Parser)]
struct Arguments {
    /// The directory with braid and braid-gateway
    programs: PathBuf,
    /// How many things to register, each with a shadow
    #[arg(long, default_value_t = 1_000_000)]
    things: usize,
    /// How many of them connect, for the gateway's memory and for resuming
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// How many of them publish
    #[arg(long, default_value_t = 1_000)]
    publishers: usize,
    /// Each publisher's messages in flight; one run for each
    #[arg(long, value_delimiter = ',', default_value = "1,20")]
    windows: Vec<u64>,
    /// The length of each run
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// How often the gateway and mosquitto take turns
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// What to measure
    #[arg(long, value_delimiter = ',', default_value = "puts,rate,sessions")]
    parts: Vec<Part>,
    /// Measure only a job for all the things; its target is for --things 100000
    #[arg(long)]
    jobs: bool,
}

#[derive(Copy, Clone, PartialEq, ValueEnum)]
enum Part {
    /// What the registry costs a put
    Puts,
    /// Messages per second, beside mosquitto
    Rate,
    /// Connecting, resuming, and the bus of four gateways
    Sessions,
}

struct Fleet {
    authority: Authority,
    /// Those that have a key. They may use all topics.
    things: Vec<(String, Credentials)>,
}

struct Broker {
    address: String,
    metrics_address: String,
    process: Child,
}

/// A cluster with registered things, and its gateway.
struct Site {
    cluster: Cluster,
    client: Client,
    fleet: Fleet,
    gateway: Broker,
    home: TempDir,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if arguments.things < arguments.connections.max(arguments.publishers) + bus::SENDERS {
        return Err(format!("--things must exceed --connections and --publishers by {}", bus::SENDERS).into());
    }
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    if arguments.jobs {
        return jobs::measure(&arguments).await;
    }
    let site = Site::start(&arguments, arguments.things).await?;
    if arguments.parts.contains(&Part::Puts) {
        compare_puts(&Site::start(&arguments, 1).await?.client, &site.client, &arguments).await?;
    }
    println!("{} things with shadows: the nodes have had {:?} MiB", arguments.things, nodes_mib(&site.cluster)?);
    if arguments.parts.contains(&Part::Rate) {
        rate::compare(&site, &arguments).await?;
    }
    let Site { cluster, fleet, gateway, home, .. } = site;
    drop(gateway);
    if arguments.parts.contains(&Part::Sessions) {
        let gateway = start_gateway(&arguments.programs, &cluster, home.path()).await?;
        bus::resume(&gateway, &fleet, arguments.connections).await?;
        let mut gateways = vec![gateway];
        while gateways.len() < 4 {
            gateways.push(start_gateway(&arguments.programs, &cluster, home.path()).await?);
        }
        bus::spread(&gateways, &fleet, arguments.publishers).await?;
    }
    println!("in the whole run, the nodes have had {:?} MiB", nodes_mib(&cluster)?);
    Ok(())
}

fn nodes_mib(cluster: &Cluster) -> Result<Vec<u64>> {
    (0..NODES).map(|node| peak_mib(cluster.process(node))).collect()
}

fn peak_mib(process: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    Ok(status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).ok_or("no VmHWM")?.parse::<u64>()? >> 10)
}

impl Site {
    async fn start(arguments: &Arguments, things: usize) -> Result<Site> {
        let cluster = Cluster::start(&arguments.programs.join("braid"), r#"throttle = "off""#).await;
        let (client, home) = (cluster.client().await, tempfile::tempdir()?);
        for stream in ["probes", "farm"] {
            client.create_and_wait_active(stream, 4, StreamSettings::default()).await?;
        }
        let fleet = register(&client, things, arguments.connections.max(arguments.publishers) + bus::SENDERS).await?;
        let gateway = start_gateway(&arguments.programs, &cluster, home.path()).await?;
        Ok(Site { cluster, client, fleet, gateway, home })
    }
}

/// Puts one record at a time, to the two clusters by turns, because a disk's latency drifts.
async fn compare_puts(bare: &Client, full: &Client, arguments: &Arguments) -> Result<()> {
    let options = || ProducerOptions::default().linger(Duration::ZERO);
    let producers = [bare.producer("probes", options()).await?, full.producer("probes", options()).await?];
    let (mut times, deadline) = ([Vec::new(), Vec::new()], Instant::now() + 2 * Duration::from_secs(arguments.seconds));
    while times[0].is_empty() || Instant::now() < deadline {
        for (producer, times) in producers.iter().zip(&mut times) {
            let started = Instant::now();
            producer.put(PutRecord::new(times.len().to_string(), "probe")).await?;
            times.push(started.elapsed());
        }
    }
    times.iter_mut().for_each(|times| times.sort());
    for percent in [50, 99] {
        let [bare, full] = times.each_ref().map(|times| times[times.len() * percent / 100]);
        let ratio = full.div_duration_f64(bare);
        println!("put, p{percent}: {bare:.2?} with one thing, {full:.2?} with {}: {ratio:.2} times", arguments.things);
    }
    Ok(())
}

async fn register(client: &Client, count: usize, with_keys: usize) -> Result<Fleet> {
    let registry = &Registry::new(client.clone())?;
    let (authority, started) = (registry.prepare().await?, Instant::now());
    let mut things = Vec::new();
    for first in (0..count).step_by(THINGS_PER_BATCH) {
        let mut writes = Vec::new();
        for number in first..count.min(first + THINGS_PER_BATCH) {
            let name = format!("sensor-{number:06}");
            let credentials = (number < with_keys).then(|| authority.certify_thing(&name)).transpose()?;
            let id =
                credentials.as_ref().map_or_else(|| fingerprint(name.as_bytes()), |files| files.fingerprint.clone());
            let issued = credentials::Credentials::Active(vec![credentials::Credential::Issued(id)]);
            let update = Request::new(&name, None, Operation::Update)?;
            let state = format!(
                r#"{{"state":{{"desired":{{"on":true}},"reported":{{"on":false,"firmware":"1.4.2","hours":{number}}}}}}}"#
            );
            let shadow =
                update.apply(None, state.as_bytes(), braid_devices::now_s()).0.ok_or("the shadow is refused")?;
            let thing = Thing { credentials: issued, policy: Some(ALL_TOPICS.into()), ..Thing::default() };
            writes.extend([Write::put(&name, &thing), Write::put(&update.key(), &shadow)]);
            things.extend(credentials.map(|credentials| (name, credentials)));
        }
        registry.table.write_many(writes).await?;
    }
    println!("{count} things registered in {:.1?}", started.elapsed());
    let sql = "SELECT *, topic(2) AS id FROM 'farm/+/temp' WHERE temp > 30".into();
    let actions = vec![Target::Stream { stream: "farm".into(), key: "${topic()}".into() }];
    registry.put_rule("hot", &RuleSpec { sql, actions, error_action: None }, false).await?;
    Ok(Fleet { authority, things })
}

async fn start_gateway(programs: &Path, cluster: &Cluster, home: &Path) -> Result<Broker> {
    let (address, metrics_address, config) = (reserve_address()?, reserve_address()?, home.join("gateway.toml"));
    fs::write(
        &config,
        format!(
            "mqtt_listen = {address:?}\nmetrics_listen = {metrics_address:?}\npublishes_per_s = 1000000\nbytes_per_s = 1000000000"
        ),
    )?;
    let mut gateway = Command::from(command(programs.join("braid-gateway")));
    gateway.arg("--config").arg(config).env("BRAID_ENDPOINT", cluster.endpoints().join(",")).env("RUST_LOG", "warn");
    Ok(Broker { metrics_address, ..Broker::start(&mut gateway, address).await? })
}

impl Broker {
    async fn start(command: &mut Command, address: String) -> Result<Broker> {
        let (mut process, started) = (command.kill_on_drop(true).spawn()?, Instant::now());
        while TcpStream::connect(&address).await.is_err() {
            if process.try_wait()?.is_some() || started.elapsed() > START_TIMEOUT {
                return Err(format!("{:?} does not listen", command.as_std().get_program()).into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(Broker { address, metrics_address: String::new(), process })
    }

    fn id(&self) -> u32 {
        self.process.id().expect("it runs")
    }
}

async fn connect(broker: &Broker, fleet: &Fleet, range: Range<usize>, session: Session) -> Result<Vec<Device>> {
    let ca = &fleet.authority.certificate;
    let devices = fleet.things[range]
        .iter()
        .map(|(name, credentials)| Device::connect(&broker.address, ca, name, credentials, session));
    Ok(stream::iter(devices).buffer_unordered(AT_ONCE).try_collect().await?)
}
