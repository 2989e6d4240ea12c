//! The gateway's rate of durable messages, by turns with mosquitto's rate in memory.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use braid_devices::authority::Authority;
use braid_jepsen::cluster::{NODES, cpu_time, reserve_address};
use futures_util::future::try_join_all;
use tokio::process::Command;

use crate::mqtt::{Device, Session};
use crate::{Arguments, Broker, Result, Site, bus, connect};

/// The CPU times are per message.
struct Run {
    messages: u64,
    per_s: f64,
    broker: Duration,
    nodes: Duration,
    devices: Duration,
}

pub async fn compare(site: &Site, arguments: &Arguments) -> Result<()> {
    let (mosquitto, mut promised) = (start_mosquitto(&site.fleet.authority, site.home.path()).await?, 0);
    for &window in &arguments.windows {
        let mut ratios = Vec::new();
        for _ in 0..arguments.rounds {
            let theirs = publish(site, &mosquitto, arguments, window).await?;
            let ours = publish(site, &site.gateway, arguments, window).await?;
            for (name, Run { per_s, broker, nodes, devices, .. }) in [("mosquitto", &theirs), ("gateway", &ours)] {
                println!(
                    "{name}: {per_s:.0} messages/s; CPU time for each: broker {broker:.1?}, nodes {nodes:.1?}, devices {devices:.1?}"
                );
            }
            ratios.push(100.0 * ours.per_s / theirs.per_s);
            promised += ours.messages;
            bus::wait_until_disconnected(&site.gateway).await?;
        }
        ratios.sort_by(f64::total_cmp);
        let (publishers, median) = (arguments.publishers, ratios[ratios.len() / 2]);
        println!("{publishers} publishers, {window} in flight: {median:.0} % of mosquitto, the median of {ratios:.0?}");
    }
    let stored: u64 = site.client.stream_contents("farm", None).await?.shards.iter().map(|shard| shard.records).sum();
    if stored < promised {
        return Err(format!("{promised} messages were acknowledged, and the stream has {stored}").into());
    }
    Ok(())
}

async fn publish(site: &Site, broker: &Broker, arguments: &Arguments, window: u64) -> Result<Run> {
    let devices = connect(broker, &site.fleet, 0..arguments.publishers, Session::Clean).await?;
    let cpu = || {
        let nodes = (0..NODES).map(|node| site.cluster.cpu(node)).sum::<Duration>();
        [cpu_time(broker.id()), nodes, cpu_time(std::process::id())]
    };
    let (started, before) = (Instant::now(), cpu());
    let deadline = started + Duration::from_secs(arguments.seconds);
    let publish = |device: Device| {
        let topics =
            std::iter::repeat(format!("farm/{}/temp", device.name)).take_while(move |_| Instant::now() < deadline);
        tokio::spawn(device.publish(window, topics))
    };
    let counts = try_join_all(devices.into_iter().map(publish)).await?;
    let (messages, after) = (counts.into_iter().sum::<std::io::Result<u64>>()?, cpu());
    let [broker, nodes, devices] = [0, 1, 2].map(|index| (after[index] - before[index]) / messages as u32);
    Ok(Run { messages, per_s: messages as f64 / started.elapsed().as_secs_f64(), broker, nodes, devices })
}

/// With the same certificates, and without persistence.
async fn start_mosquitto(authority: &Authority, home: &Path) -> Result<Broker> {
    let (address, own) = (reserve_address()?, authority.certify_gateway(vec!["localhost".into()])?);
    let (host, port) = address.rsplit_once(':').expect("a port");
    // `user root` keeps it from becoming a user who can't read these files. It has no effect for others.
    let config = format!(
        "user root\nlog_type error\nset_tcp_nodelay true\nlistener {port} {host}\ncafile ca.pem\ncertfile own.pem\n\
         keyfile own.key\nrequire_certificate true\nuse_identity_as_username true\n"
    );
    let files =
        [("ca.pem", &authority.certificate), ("own.pem", &own.certificate), ("own.key", &own.key), ("m.conf", &config)];
    files.iter().try_for_each(|(name, text)| fs::write(home.join(name), text))?;
    Broker::start(Command::new("mosquitto").args(["-c", "m.conf"]).current_dir(home).stderr(Stdio::null()), address)
        .await
}
