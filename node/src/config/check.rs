//! Validates settings: first each one alone, then all together.
//!
//! Invariant: a mistake does not stop the validation, unless later checks would only report the same mistake in other
//! words.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use braid_stream::Level;
use braid_stream::ids::{NodeId, Zone};
use braid_stream::limits::RETENTION_MS_MIN;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::error::{ConfigError, ConfigErrors, Source};
use super::machine::Machine;
use super::memory::{SHARES, default_founding_groups, default_memory, default_object_uploads, divide};
use super::settings::{DefaultValue, SETTINGS, in_units};
use super::sources::Texts;
use super::{Founder, NodeConfig, OpenPort};

/// Replicas of a group, each in a different zone.
const ZONES: usize = 3;

/// Builds the configuration of a node on `machine` from `texts`, or returns everything that is wrong with them.
pub fn check(mut texts: Texts, machine: &Machine) -> Result<NodeConfig, ConfigErrors> {
    let errors = std::mem::take(&mut texts.errors);
    // The file's settings are unknown, so none of them can be called missing.
    if errors.iter().any(|error| matches!(error, ConfigError::NotToml { .. })) {
        return Err(ConfigErrors(errors));
    }
    let mut check = Check { texts, values: Map::new(), errors };
    match check.config(machine) {
        Some(config) if check.errors.is_empty() => Ok(config),
        _ => Err(ConfigErrors(check.errors)),
    }
}

struct Check {
    texts: Texts,
    /// Parsed values by setting name, in the form that [`NodeConfig`] deserializes.
    values: Map<String, Value>,
    errors: Vec<ConfigError>,
}

impl Check {
    /// `None` if something is wrong; then `errors` says what.
    fn config(&mut self, machine: &Machine) -> Option<NodeConfig> {
        self.parse();
        self.join_files("tls", &["tls_certificate", "tls_key"]);
        self.join_files("peer_tls", &["peer_tls_certificate", "peer_tls_key", "peer_tls_ca"]);
        let me = self.check_cluster();
        if !self.errors.is_empty() {
            return None;
        }
        self.advertise("client_advertise", "client_listen", me.as_ref().map(|me| &me.client_address));
        self.advertise("peer_advertise", "peer_listen", me.as_ref().map(|me| &me.peer_address));
        self.divide_memory(machine);
        if !self.errors.is_empty() {
            return None;
        }
        let asks_for_keys = self.values.get("credentials").is_some_and(|path| !path.is_null());
        self.values.entry("audit").or_insert(asks_for_keys.into());
        self.values.extend(not_settings());
        let values = Value::Object(std::mem::take(&mut self.values));
        let mut config =
            NodeConfig::deserialize(values).expect("a field for each setting, and a setting for each field");
        config.cluster.sort_by_key(|founder| founder.id);
        self.check_times(&config);
        self.check_ports(&config);
        if let Err(why) = config.check_object_store() {
            self.conflict("object_store", why);
        }
        if !config.load_balancer_names.is_empty() && config.peer_tls_ca_key.is_none() {
            self.conflict("load_balancer_names", "without peer_tls_ca_key, the node signs no certificates".into());
        }
        if config.peer_tls_ca_key.is_some() && config.peer_tls.is_none() {
            self.conflict("peer_tls_ca_key", "there is no peer_tls_ca with its certificate".into());
        }
        if config.oidc_issuer.is_some() != config.oidc_keys.is_some() {
            self.conflict("oidc_issuer", "oidc_issuer and oidc_keys need each other".into());
        } else if config.oidc_issuer.is_some() && config.credentials.is_none() {
            self.conflict("oidc_issuer", "without `credentials`, nobody needs an access key".into());
        }
        if config.tls_ca.is_some() && config.tls.is_none() {
            self.conflict("tls_ca", "there is no tls_certificate, so the client port has no TLS".into());
        }
        if config.kinesis_credentials.is_some() && config.credentials.is_some() {
            self.conflict("kinesis_credentials", "credentials covers both APIs; remove kinesis_credentials".into());
        }
        self.check_strangers(&config);
        Some(config)
    }

    /// Parses each setting alone.
    fn parse(&mut self) {
        for setting in SETTINGS {
            let name = setting.name;
            let Some((text, source)) = self.texts.get(name) else {
                if matches!(setting.default, DefaultValue::Required) {
                    self.errors.push(ConfigError::Missing { name });
                }
                continue;
            };
            match setting.parse(text.trim()) {
                Ok(value) => {
                    self.values.insert(name.to_string(), value);
                }
                Err(mistake) => {
                    let (value, source) = (text.clone(), source.clone());
                    self.errors.push(ConfigError::NotAllowed { name, value, source, mistake });
                }
            }
        }
    }

    /// A setting's value; `None` if it was not given or is wrong.
    fn value<'a, T: Deserialize<'a>>(&'a self, name: &str) -> Option<T> {
        self.values.get(name).map(|value| T::deserialize(value).expect("a parser makes what the setting's field takes"))
    }

    /// Reports that `name`, which was parsed successfully, conflicts with another setting.
    fn conflict(&mut self, name: &'static str, why: String) {
        let (value, source) = self.texts.get(name).cloned().unwrap_or((String::new(), Source::Default));
        self.errors.push(ConfigError::Conflict { name, value, source, why });
    }

    /// Sizes the parts of the node's memory that are not set.
    fn divide_memory(&mut self, machine: &Machine) {
        let memory = self.value("memory_bytes").unwrap_or_else(|| default_memory(machine));
        let segment_bytes = self.value("segment_bytes").expect("it has a default");
        let uploads = default_object_uploads(machine, memory, segment_bytes);
        self.values.entry("max_object_uploads").or_insert(uploads.into());
        let data_groups = self.value("data_groups").expect("it has a default");
        let is_default = self.texts.get("data_groups").is_none_or(|(_, source)| *source == Source::Default);
        let founders = self.value("cluster").map_or(0, |founders: Vec<Founder>| founders.len());
        let by_size = if is_default { default_founding_groups(machine, memory, founders) } else { 0 };
        self.values.insert("founding_groups".into(), by_size.into());
        let given = SHARES.iter().filter_map(|part| Some((part.field, self.value(part.field)?)));
        match divide(memory, data_groups, &given.collect::<BTreeMap<_, _>>()) {
            Ok(sizes) => {
                let sizes = sizes.into_iter().chain([("memory_bytes", memory)]);
                self.values.extend(sizes.map(|(field, size)| (field.to_string(), size.into())));
            }
            Err(why) => {
                let (name, given) = ("memory_bytes", self.texts.get("memory_bytes").cloned());
                let (value, source) = given.unwrap_or_else(|| (in_units(memory), Source::Default));
                self.errors.push(ConfigError::Conflict { name, value, source, why });
            }
        }
    }

    /// Joins the settings `files` into one field. Either all of them are given, or none.
    fn join_files(&mut self, field: &str, files: &[&'static str]) {
        let missing: Vec<_> = files.iter().filter(|name| self.texts.get(name).is_none()).collect();
        if missing.len() == files.len() {
            return;
        }
        self.errors.extend(missing.into_iter().map(|name| ConfigError::Missing { name }));
        let files: Map<_, _> = files.iter().filter_map(|name| self.values.remove_entry(*name)).collect();
        self.values.insert(field.to_string(), files.into());
    }

    /// Checks the list of founding nodes. Returns this node's entry, if it has one.
    fn check_cluster(&mut self) -> Option<Founder> {
        let founders: Vec<Founder> = self.value("cluster")?;
        let ids: BTreeSet<_> = founders.iter().map(|founder| founder.id).collect();
        let zones: BTreeSet<_> = founders.iter().map(|founder| &founder.zone).collect();
        let addresses: BTreeSet<_> =
            founders.iter().flat_map(|founder| [&founder.peer_address, &founder.client_address]).collect();
        if ids.len() < founders.len() {
            self.conflict("cluster", "two initial members have the same id".into());
        }
        if addresses.len() < 2 * founders.len() {
            self.conflict("cluster", "an address is used twice".into());
        }
        match founders.len() {
            1 => {}
            0 | 2 => self.conflict(
                "cluster",
                format!("{} initial members; have {ZONES} or more, or 1 to try things out", founders.len()),
            ),
            _ if zones.len() < ZONES => self.conflict(
                "cluster",
                format!("its nodes are in {} zones; a Raft group's {ZONES} replicas need one zone each", zones.len()),
            ),
            _ => {}
        }
        let (node, zone): (NodeId, Zone) = (self.value("node_id")?, self.value("zone")?);
        let me = founders.into_iter().find(|founder| founder.id == node)?;
        if me.zone != zone {
            self.conflict("zone", format!("cluster says that node {node} is in zone {:?}", me.zone.as_str()));
        }
        Some(me)
    }

    /// The address that others dial: the setting if given, otherwise the cluster list's entry, otherwise the address on
    /// which this node listens.
    fn advertise(&mut self, name: &'static str, listen: &str, listed: Option<&String>) {
        let listen: SocketAddr = self.value(listen).expect("it has a default");
        let address = match (self.value::<String>(name), listed) {
            (Some(set), Some(listed)) if set != *listed => {
                return self.conflict(name, format!("cluster says {listed:?} of this node"));
            }
            (Some(set), _) => set,
            (None, Some(listed)) => listed.clone(),
            (None, None) if listen.ip().is_unspecified() || listen.port() == 0 => {
                return self.errors.push(ConfigError::Missing { name });
            }
            (None, None) => listen.to_string(),
        };
        self.values.insert(name.to_string(), address.into());
    }

    fn check_times(&mut self, config: &NodeConfig) {
        let (min, max) = (config.election_timeout_min_ms, config.election_timeout_max_ms);
        if min < 3 * config.heartbeat_ms {
            let why = format!(
                "one lost heartbeat must not cause an election; have at least 3 × heartbeat_ms = {}",
                3 * config.heartbeat_ms
            );
            self.conflict("election_timeout_min_ms", why);
        }
        if 2 * max < 3 * min {
            let why = format!(
                "replicas must not stand all at once; have at least 1.5 × election_timeout_min_ms = {}",
                (3 * min).div_ceil(2)
            );
            self.conflict("election_timeout_max_ms", why);
        }
        if config.default_retention_hours > config.retention_ceiling_hours {
            let why = format!("retention_ceiling_hours is {}", config.retention_ceiling_hours);
            self.conflict("default_retention_hours", why);
        }
    }

    /// A port that believes everybody must not be reachable from other machines by mistake.
    fn check_strangers(&mut self, config: &NodeConfig) {
        if config.insecure {
            return;
        }
        for OpenPort { name, address, missing } in config.open_ports() {
            let who = match name {
                "peer_listen" => "can pose as a node",
                _ => "can use the streams, or read what others send",
            };
            let why = format!(
                "other machines can reach it, and whoever does {who}. Set {missing}; `braid cluster init` makes the files. \
                 To try things out on this machine only, set {name} to 127.0.0.1:{}. On a network that nobody else can \
                 reach, or to upgrade a cluster that ran without them, add this line at the top of the file: insecure = \"on\"",
                address.port()
            );
            self.conflict(name, why);
        }
    }

    fn check_ports(&mut self, config: &NodeConfig) {
        let clash = |a: SocketAddr, b: SocketAddr| {
            a.port() != 0
                && a.port() == b.port()
                && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
        };
        let ports = config.ports();
        for (nth, &(name, address)) in ports.iter().enumerate() {
            if let Some((other, at)) = ports[..nth].iter().find(|(_, at)| clash(address, *at)) {
                self.conflict(name, format!("{other} is {at}"));
            }
        }
    }
}

/// Fields of [`NodeConfig`] that are not settings: only tests change them.
fn not_settings() -> [(String, Value); 5] {
    [
        ("retention_floor_ms", json!(RETENTION_MS_MIN)),
        ("balance_every_ms", json!(10_000)),
        ("trim_every_ms", json!(60_000)),
        // Far more than an iterator's five minutes plus any clock error.
        ("forget_grace_ms", json!(3_600_000)),
        ("level", json!(Level::NEWEST)),
    ]
    .map(|(name, value)| (name.to_string(), value))
}
