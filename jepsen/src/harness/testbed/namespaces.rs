//! A network namespace for each node, joined by a bridge. nftables drops packets; `wirefilter` delays them.
//!
//! Invariant: this runs only inside the [sandbox](super::sandbox), so it can't touch the machine's own network.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use braid_stream::NodeId;
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::process::{Child, Command};

use super::network::{Host, Packets, Rule};
use super::{execute, retry, sandbox};
use crate::harness::history::Effect;

pub(super) struct Namespaces {
    hosts: u64,
}

/// An address in the range that RFC 2544 reserves for tests.
fn address(host: NodeId) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, host.0 as u8)
}

fn launcher(host: NodeId) -> [String; 2] {
    // Not `ip netns exec`: it copies the mount namespace, and the copy would keep other nodes' disks mounted.
    ["nsenter".into(), format!("--net=/run/netns/host{host}")]
}

/// Runs `ip` once for each line.
async fn ip(lines: &str) -> Result<()> {
    for line in lines.lines() {
        execute(Command::new("ip").args(line.split_whitespace()))
            .await
            .with_context(|| format!("ip {}", line.trim()))?;
    }
    Ok(())
}

async fn nft(host: NodeId, script: &str) -> Result<String> {
    let [nsenter, namespace] = launcher(host);
    execute(Command::new(nsenter).args([&namespace, "nft", "--json", script])).await
}

impl Namespaces {
    pub(super) async fn create(count: usize) -> Result<(Namespaces, Vec<Host>)> {
        ensure!(sandbox::is_inside(), "network namespaces are made only inside the sandbox");
        ip("link add switch type bridge
            address add 198.18.0.254/24 dev switch
            link set switch up")
        .await?;
        let mut hosts = Vec::new();
        for host in (1..=count as u64).map(NodeId) {
            let address = address(host);
            ip(&format!(
                "netns add host{host}
                 link add port{host} type veth peer name eth0 netns host{host}
                 link set port{host} master switch up
                 -n host{host} address add {address}/24 dev eth0
                 -n host{host} link set eth0 up
                 -n host{host} link set lo up"
            ))
            .await?;
            let (client, peer) = (SocketAddr::from((address, 7070)), SocketAddr::from((address, 7071)));
            hosts.push(Host { client, peer, peer_listen: peer, launcher: launcher(host).into(), source: None });
        }
        Ok((Namespaces { hosts: count as u64 }, hosts))
    }

    pub(super) async fn drop_packets(&self, rules: &[Rule], hold: impl Future<Output = ()>) -> Result<Effect> {
        // The receiver drops them. At the sender, the kernel would report each drop to TCP.
        let receivers: BTreeSet<NodeId> = rules.iter().map(|rule| rule.to).collect();
        try_join_all(receivers.iter().map(async |&host| nft(host, &script(host, rules)).await)).await?;
        hold.await;
        let counters = try_join_all(receivers.iter().map(async |&host| {
            let listing: Value = serde_json::from_str(&nft(host, "list counter inet fault dropped").await?)?;
            nft(host, "delete table inet fault").await?;
            listing["nftables"][1]["counter"]["packets"].as_u64().context("nft listed no counter")
        }));
        Ok(Effect { count: counters.await?.iter().sum(), unit: "packets dropped".into() })
    }

    /// Moves the host behind a delay line in user space, because not every kernel has netem:
    ///
    /// ```text
    /// host ─ port ─ detour ─ near ─ vde_switch ─ wirefilter ─ far ─ switch
    /// ```
    pub(super) async fn delay(
        &self,
        host: NodeId,
        (delay, jitter): (Duration, Duration),
        scratch: &Path,
        hold: impl Future<Output = ()>,
    ) -> Result<Effect> {
        ip("link add detour type bridge
            link set detour up
            tuntap add near mode tap
            tuntap add far mode tap
            link set near master detour up
            link set far master switch up")
        .await?;
        let sockets = tempfile::tempdir_in(scratch)?;
        let mut hub = spawn(Command::new("vde_switch").args(["--hub", "--tap", "near", "--sock"]).arg(sockets.path()))?;
        retry("vde_switch", || async { Ok(sockets.path().join("ctl").metadata()?) }).await?;
        let plugs = format!("{}:tap://far", sockets.path().display());
        let delay = format!("{}+{}", delay.as_millis(), jitter.as_millis());
        let mut filter = spawn(Command::new("wirefilter").args(["-v", &plugs, "-d", &delay]))?;
        retry("wirefilter", || async {
            ensure!(link("far").await?["operstate"] == "UP", "it has not opened its tap device");
            Ok(())
        })
        .await?;
        ip(&format!("link set port{host} master detour")).await?;
        hold.await;
        let count = link("far").await?["stats64"]["rx"]["packets"].as_u64().context("ip listed no counter")?;
        ip(&format!("link set far nomaster\nlink set port{host} master switch")).await?;
        filter.kill().await?;
        hub.kill().await?;
        ip("link delete far\nlink delete near\nlink delete detour").await?;
        Ok(Effect { count, unit: "packets delayed".into() })
    }

    pub(super) async fn remove(&self) -> Result<()> {
        for host in 1..=self.hosts {
            ip(&format!("link delete port{host}\nnetns delete host{host}")).await?;
        }
        ip("link delete switch").await
    }
}

/// The nftables commands for the rules whose packets `host` receives.
fn script(host: NodeId, rules: &[Rule]) -> String {
    let mut script = "add table inet fault; add counter inet fault dropped; \
                      add chain inet fault input { type filter hook input priority 0; }"
        .to_owned();
    for rule in rules.iter().filter(|rule| rule.to == host) {
        let condition = match rule.packets {
            Packets::All => String::new(),
            Packets::LongerThan { bytes } => format!("meta length > {bytes}"),
            Packets::Random { percent } => format!("numgen random mod 100 < {percent}"),
        };
        let from = address(rule.from);
        write!(script, "; add rule inet fault input ip saddr {from} {condition} counter name dropped drop")
            .expect("a string grows");
    }
    script
}

async fn link(name: &str) -> Result<Value> {
    let listing = execute(Command::new("ip").args(["-json", "-stats", "link", "show", name])).await?;
    Ok(serde_json::from_str::<Value>(&listing)?[0].take())
}

/// Both VDE programs end when their input does, so it stays open.
fn spawn(command: &mut Command) -> Result<Child> {
    let program = command.as_std().get_program().to_owned();
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    command.spawn().with_context(|| format!("can't run {}", program.display()))
}
