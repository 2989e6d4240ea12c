//! The files of a new node: its configuration, and how files with secrets are written.
//!
//! Invariant: a file is written as a whole or not at all, and only its owner can read a secret.

use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use braid_stream::ids::Zone;

use crate::exit::Failure;

/// The port for clients; the next one is for other nodes.
const PORT: u16 = 7070;

/// A new node: its zone, and where others reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub zone: String,
    pub host: String,
    pub port: u16,
}

/// Parses `ZONE=HOST` or `ZONE=HOST:PORT`.
pub fn parse_place(text: &str) -> Result<Place, String> {
    let malformed = || format!("{text:?} is not ZONE=HOST or ZONE=HOST:PORT, such as eu-1a=10.0.0.1");
    let (zone, address) = text.split_once('=').ok_or_else(malformed)?;
    let zone = Zone::parse(zone).map_err(|e| e.to_string())?.as_str().to_string();
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().map_err(|_| malformed())?),
        None => (address, PORT),
    };
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_host || port == u16::MAX {
        return Err(malformed());
    }
    Ok(Place { zone, host: host.into(), port })
}

impl Place {
    /// Where it serves clients.
    pub fn client(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Whether it is on this machine.
    pub fn is_local(&self) -> bool {
        ["localhost", "127.0.0.1"].contains(&self.host.as_str())
    }

    pub fn shares_machine_with(&self, other: &Place) -> bool {
        self.host == other.host || self.is_local() && other.is_local()
    }

    /// Where it serves other nodes.
    pub fn peer(&self) -> String {
        format!("{}:{}", self.host, self.port + 1)
    }
}

/// The value of `--metrics`: the address on which a new node serves metrics, if any.
#[derive(Clone, Copy)]
pub struct MetricsIp(pub Option<IpAddr>);

/// Parses an IP address, or `off`.
pub fn parse_metrics(text: &str) -> Result<MetricsIp, String> {
    if text == "off" {
        return Ok(MetricsIp(None));
    }
    let ip = text.parse().map_err(|_| "expected an IP address without a port, such as 0.0.0.0, or off")?;
    Ok(MetricsIp(Some(ip)))
}

impl MetricsIp {
    /// The address for the node at `place`: with the first port after its own two that is not `taken`.
    pub fn address(self, place: &Place, taken: &[u16]) -> Option<SocketAddr> {
        let mut ports = (place.port..=u16::MAX).skip(2).chain((1..place.port).rev());
        Some(SocketAddr::new(self.0?, ports.find(|port| !taken.contains(port))?))
    }
}

/// A founding node, as every node's configuration lists it.
pub struct Founder {
    pub id: u64,
    pub zone: String,
    pub peer: String,
    pub client: String,
}

/// What `node.toml` says.
pub struct NodeFile<'a> {
    pub id: u64,
    pub cluster: &'a str,
    pub place: &'a Place,
    pub metrics: Option<SocketAddr>,
    /// Where its files will be.
    pub installed_in: &'a Path,
    pub data_dir: &'a Path,
    pub founders: &'a [Founder],
    /// The names of its other files.
    pub files: &'a [&'a str],
    /// Names and values of further settings.
    pub settings: &'a [(String, String)],
}

impl NodeFile<'_> {
    pub fn text(&self) -> String {
        let NodeFile { id, cluster, place, .. } = self;
        let installed = |name: &str| self.installed_in.join(name).display().to_string();
        let has = |name: &str| self.files.contains(&name);
        let listen = if place.is_local() { "127.0.0.1" } else { "0.0.0.0" };
        let mut text = format!(
            "# Node {id} of the cluster {cluster}. For all settings, see docs/reference/configuration.md or `braid node --help`.\n\n\
             node_id = {id}\nzone = {zone:?}\ndata_dir = {data:?}\n\
             client_listen = \"{listen}:{client}\"\npeer_listen = \"{listen}:{peer}\"\n\n\
             # For Prometheus. This port has no TLS and asks for no key.\nmetrics_listen = \"{metrics}\"\n\n\
             # Clients see this certificate, and need ca.pem to trust it.\n\
             tls_certificate = {certificate:?}\ntls_key = {key:?}\n\n\
             # With it, the nodes prove to each other who they are.\n\
             peer_tls_certificate = {certificate:?}\npeer_tls_key = {key:?}\npeer_tls_ca = {ca:?}\n",
            zone = place.zone,
            metrics = self.metrics.map_or("off".into(), |address| address.to_string()),
            data = self.data_dir.display().to_string(),
            client = place.port,
            peer = place.port + 1,
            certificate = installed("node.pem"),
            key = installed("node.key"),
            ca = installed("ca.pem"),
        );
        for (file, setting, why) in [
            (
                "ca.key",
                "peer_tls_ca_key",
                "The node renews its certificate by itself with this key, and can take new nodes in.",
            ),
            ("keys.toml", "credentials", "Clients need one of these access keys. Have the same file on every node."),
            (
                "cluster.key",
                "cluster_key",
                "The nodes make the access keys of `braid access` from it. Have the same file on every node.",
            ),
            ("oidc-keys.json", "oidc_keys", "A copy of the OpenID provider's keys. Update it when they are rotated."),
            (
                "object-store.key",
                "object_store_key_file",
                "A copy of the bucket's key. Update it when that is rotated.",
            ),
            ("object-store-ca.pem", "object_store_ca_file", "The CA of the bucket's server."),
        ] {
            if has(file) {
                text += &format!("\n# {why}\n{setting} = {:?}\n", installed(file));
            }
        }
        if !self.settings.is_empty() {
            text += "\n# As on the other nodes.\n";
        }
        for (name, value) in self.settings {
            text += &format!("{name} = {value:?}\n");
        }
        if !self.founders.iter().any(|it| it.id == *id) {
            text += &format!(
                "\n# This node joins a cluster that exists, and says itself where it is.\n\
                 client_advertise = {:?}\npeer_advertise = {:?}\n",
                place.client(),
                place.peer()
            );
        }
        text += "\n# The initial members: the same on every node.\n";
        for Founder { id, zone, peer, client } in self.founders {
            text += &member_table(*id, zone, peer, client);
        }
        text
    }
}

/// One entry of a configuration's `[[cluster]]` list.
pub fn member_table(id: u64, zone: &str, peer: &str, client: &str) -> String {
    format!("[[cluster]]\nid = {id}\nzone = {zone:?}\npeer = {peer:?}\nclient = {client:?}\n")
}

pub fn at(path: &Path, why: &dyn Display) -> Failure {
    Failure::failed(format!("{}: {why}", path.display()))
}

pub fn read(path: &Path) -> Result<String, Failure> {
    braid_env::text::read_blocking(path).map_err(|e| at(path, &e))
}

pub fn write(path: &Path, text: &str) -> Result<(), Failure> {
    replace(path, text, 0o644)
}

pub fn write_secret(path: &Path, text: &str) -> Result<(), Failure> {
    replace(path, text, 0o600)
}

/// Writes the whole file or none of it: a running node may read it at any time.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let new = path.with_extension("new");
    let _ = fs::remove_file(&new); // of an interrupted run
    let written = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    });
    written.map_err(|e| at(path, &e))
}
