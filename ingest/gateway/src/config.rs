//! The gateway's configuration file (docs/reference/gateway.md).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_client::AccessKey;
use braid_devices::retained::Quota;
use braid_devices::topic::check_name;
use braid_env::text;
use braid_program::settings;
use braid_remote::dial::Address;
use serde::Deserialize;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::Fatal;
use crate::jobs::files::Files;
use crate::tls::Identity;

/// The list of a thing's items is one item itself, of at most 64 KiB.
const STORED_ITEMS_MAX: u32 = 100;
const STORED_ITEMS_DEFAULT: u32 = 32;
/// Half of a partition of the device store, where all of them may lie.
const RETAINED_BYTES_DEFAULT: u32 = 32 << 20;
/// In the lease table: room for 32 of the largest retained messages, with their properties.
const SINGLE_RETAINED_BYTES_DEFAULT: u32 = 1_280 << 10;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub mqtt_listen: SocketAddr,
    pub plain_mqtt_listen: Option<SocketAddr>,
    /// Whether `anonymous_policy` applies there too.
    pub plain_mqtt_anonymous: bool,
    pub https_listen: Option<SocketAddr>,
    pub http_listen: Option<SocketAddr>,
    /// Whether anybody may call AWS's `iot` API there.
    pub http_manages_registry: bool,
    pub tcp_listen: Option<SocketAddr>,
    pub udp_listen: Option<SocketAddr>,
    pub lwm2m_listen: Option<SocketAddr>,
    pub plain_lwm2m_listen: Option<SocketAddr>,
    pub metrics_listen: Option<SocketAddr>,
    /// The names and addresses under which devices reach it.
    pub hosts: Vec<String>,
    /// Where other gateways reach `mqtt_listen`, for tunnels.
    pub peer_address: Option<Address>,
    tls_certificate: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    pub anonymous_policy: Option<String>,
    keys: Vec<KeyEntry>,
    pub connections: u32,
    pub connections_per_thing: u32,
    /// The same for a thing that logs in with a password, which many devices may share.
    pub connections_per_password: u32,
    pub publishes_per_s: u32,
    #[serde(deserialize_with = "settings::size")]
    pub bytes_per_s: u32,
    stored_items_per_thing: Option<u32>,
    #[serde(deserialize_with = "settings::some_size")]
    retained_bytes_per_thing: Option<u32>,
    packet_timeout_s: u32,
    pub files: Option<Files>,
    /// From `tls_certificate` and `tls_key`.
    #[serde(skip)]
    pub identity: Option<Identity>,
    /// From `keys`.
    #[serde(skip)]
    pub access_keys: Vec<(AccessKey, KeyEntry)>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyEntry {
    key_file: PathBuf,
    pub policy: String,
    /// Whether it may call AWS's `iot` API.
    #[serde(default)]
    pub manages_registry: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            mqtt_listen: ([127, 0, 0, 1], 8883).into(),
            plain_mqtt_listen: None,
            plain_mqtt_anonymous: false,
            https_listen: None,
            http_listen: None,
            http_manages_registry: false,
            tcp_listen: None,
            udp_listen: None,
            lwm2m_listen: None,
            plain_lwm2m_listen: None,
            metrics_listen: None,
            hosts: vec!["localhost".into(), "127.0.0.1".into()],
            peer_address: None,
            tls_certificate: None,
            tls_key: None,
            anonymous_policy: None,
            keys: Vec::new(),
            connections: 20_000,
            connections_per_thing: 16,
            connections_per_password: 1_000,
            // AWS's quotas.
            publishes_per_s: 100,
            bytes_per_s: 512 << 10,
            stored_items_per_thing: None,
            retained_bytes_per_thing: None,
            packet_timeout_s: 10,
            files: None,
            identity: None,
            access_keys: Vec::new(),
        }
    }
}

impl Config {
    pub fn load(file: Option<&Path>) -> Result<Config, Fatal> {
        let Some(file) = file else { return Ok(Config::default()) };
        let parse = |text: &str, directory: &Path| -> Result<Config, Fatal> {
            let mut config: Config = settings::from_toml(text)?;
            config.check()?;
            config.read_files(directory)?;
            Ok(config)
        };
        Ok(settings::load(file, parse)?)
    }

    /// For a TLS handshake, for the rest of a packet or request, and for a peer that doesn't read.
    pub fn packet_timeout(&self) -> Duration {
        Duration::from_secs(self.packet_timeout_s.into())
    }

    /// A thing's shadows and sessions.
    pub fn stored_items_per_thing(&self) -> u32 {
        self.stored_items_per_thing.unwrap_or(STORED_ITEMS_DEFAULT)
    }

    /// `stored_items_per_thing` is the older setting. If only that is given, it limits retained messages by their number.
    pub fn retained_quota(&self, is_partitioned: bool) -> Quota {
        let default = if is_partitioned { RETAINED_BYTES_DEFAULT } else { SINGLE_RETAINED_BYTES_DEFAULT };
        match (self.retained_bytes_per_thing, self.stored_items_per_thing) {
            (None, Some(items)) => Quota { bytes: u64::MAX, messages: items as usize },
            (bytes, _) => Quota { bytes: bytes.unwrap_or(default).into(), messages: usize::MAX },
        }
    }

    fn check(&self) -> Result<(), Fatal> {
        for (name, value, max) in [
            ("connections", self.connections, 1_000_000),
            ("connections_per_thing", self.connections_per_thing, 1_000_000),
            ("connections_per_password", self.connections_per_password, 1_000_000),
            ("publishes_per_s", self.publishes_per_s, u32::MAX),
            ("bytes_per_s", self.bytes_per_s, u32::MAX),
            ("stored_items_per_thing", self.stored_items_per_thing(), STORED_ITEMS_MAX),
            ("retained_bytes_per_thing", self.retained_bytes_per_thing.unwrap_or(RETAINED_BYTES_DEFAULT), u32::MAX),
            ("packet_timeout_s", self.packet_timeout_s, 3_600),
        ] {
            if !(1..=max).contains(&value) {
                return Err(format!("{name} must be 1 to {max}").into());
            }
        }
        self.check_ports()?;
        if self.hosts.is_empty() || self.hosts.iter().any(|host| ServerName::try_from(host.as_str()).is_err()) {
            return Err("hosts must list names or addresses, without ports".into());
        }
        if self.anonymous_policy.is_some() && self.http_listen.is_none() && !self.plain_mqtt_anonymous {
            return Err("anonymous_policy needs http_listen or plain_mqtt_anonymous".into());
        }
        if self.plain_mqtt_anonymous && (self.plain_mqtt_listen.is_none() || self.anonymous_policy.is_none()) {
            return Err("plain_mqtt_anonymous needs plain_mqtt_listen and anonymous_policy".into());
        }
        if self.http_manages_registry && self.http_listen.is_none() {
            return Err("http_manages_registry needs http_listen".into());
        }
        if !self.keys.is_empty() && self.https_listen.is_none() {
            return Err("keys need https_listen".into());
        }
        let mut policies = self.anonymous_policy.iter().chain(self.keys.iter().map(|key| &key.policy));
        Ok(policies.try_for_each(|policy| check_name(policy))?)
    }

    fn check_ports(&self) -> Result<(), Fatal> {
        let tcp = [
            ("mqtt_listen", Some(self.mqtt_listen)),
            ("plain_mqtt_listen", self.plain_mqtt_listen),
            ("https_listen", self.https_listen),
            ("http_listen", self.http_listen),
            ("tcp_listen", self.tcp_listen),
            ("metrics_listen", self.metrics_listen),
        ];
        let fixed = tcp.into_iter().filter_map(|(name, address)| Some((name, address.filter(|at| at.port() > 0)?)));
        let fixed = Vec::from_iter(fixed);
        for (index, (name, address)) in fixed.iter().enumerate() {
            let overlaps = |other: &SocketAddr| {
                let is_wildcard = other.ip().is_unspecified() || address.ip().is_unspecified();
                other == address
                    || other.port() == address.port() && other.is_ipv4() == address.is_ipv4() && is_wildcard
            };
            if let Some((other, _)) = fixed[..index].iter().find(|(_, other)| overlaps(other)) {
                return Err(format!("{other} and {name} both use port {}", address.port()).into());
            }
        }
        Ok(())
    }

    fn read_files(&mut self, directory: &Path) -> Result<(), Fatal> {
        let read = |file: &Path| {
            text::read_blocking(directory.join(file)).map_err(|error| format!("{}: {error}", file.display()))
        };
        self.identity = match (&self.tls_certificate, &self.tls_key) {
            (Some(certificate), Some(key)) => Some(Identity::parse(&read(certificate)?, &read(key)?)?),
            (None, None) => None,
            _ => return Err("set both tls_certificate and tls_key, or neither".into()),
        };
        if let Some(files) = &mut self.files {
            files.open(directory, &self.hosts[0], self.https_listen.map(|address| address.port()))?;
        }
        for entry @ KeyEntry { key_file, .. } in &self.keys {
            let key = read(key_file)?.parse().map_err(|error| format!("{}: {error}", key_file.display()))?;
            self.access_keys.push((key, entry.clone()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_may_have_units() {
        let config: Config = settings::from_toml("bytes_per_s = '64KiB'\nretained_bytes_per_thing = 300").unwrap();
        assert_eq!((config.bytes_per_s, config.retained_quota(true).bytes), (64 << 10, 300));
    }
}
