//! The network between the nodes: namespaces for root, loopback proxies for other users.
//!
//! Rules apply only between nodes. Clients still reach a node that is cut off, which is what exposes stale reads.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use braid_stream::NodeId;

use super::namespaces::Namespaces;
use super::proxies::Proxies;
use crate::harness::history::Effect;

/// A place for one node.
pub struct Host {
    pub client: SocketAddr,
    /// The address that other nodes connect to.
    pub peer: SocketAddr,
    pub peer_listen: SocketAddr,
    /// The command that runs a program on this host; empty on loopback.
    pub launcher: Vec<String>,
    /// On loopback, the address from which the node must connect, so that a proxy can tell it from the others.
    pub source: Option<Ipv4Addr>,
}

/// Drops packets in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    pub from: NodeId,
    pub to: NodeId,
    pub packets: Packets,
}

/// The packets that a rule drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packets {
    All,
    LongerThan { bytes: u32 },
    Random { percent: u32 },
}

pub struct Network {
    /// One for each initial member, then a spare one.
    hosts: Vec<Host>,
    links: Links,
}

enum Links {
    Namespaces(Namespaces),
    Proxies(Proxies),
}

impl Network {
    pub(super) async fn create(nodes: usize, rootless: bool) -> Result<Network> {
        if rootless {
            let (proxies, hosts) = Proxies::start(nodes + 1).await?;
            Ok(Network { hosts, links: Links::Proxies(proxies) })
        } else {
            let (namespaces, hosts) = Namespaces::create(nodes + 1).await?;
            Ok(Network { hosts, links: Links::Namespaces(namespaces) })
        }
    }

    pub fn host(&self, id: NodeId) -> &Host {
        &self.hosts[id.0 as usize - 1]
    }

    /// Applies `rules` until `hold` is ready.
    pub async fn drop_packets(&self, rules: &[Rule], hold: impl Future<Output = ()>) -> Result<Effect> {
        match &self.links {
            Links::Namespaces(namespaces) => namespaces.drop_packets(rules, hold).await,
            Links::Proxies(proxies) => proxies.block(rules, hold).await,
        }
    }

    /// Delays a node's traffic in both directions by `delay` ± `jitter`, until `hold` is ready.
    pub async fn delay(
        &self,
        node: NodeId,
        (delay, jitter): (Duration, Duration),
        scratch: &Path,
        hold: impl Future<Output = ()>,
    ) -> Result<Effect> {
        match &self.links {
            Links::Namespaces(namespaces) => namespaces.delay(node, (delay, jitter), scratch, hold).await,
            Links::Proxies(proxies) => Ok(proxies.delay(node, (delay, jitter), hold).await),
        }
    }

    pub(super) async fn remove(&self) -> Result<()> {
        match &self.links {
            Links::Namespaces(namespaces) => namespaces.remove().await,
            Links::Proxies(_) => Ok(()),
        }
    }
}
