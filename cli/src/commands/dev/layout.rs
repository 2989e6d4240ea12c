//! The files, ports and zones of a development cluster's nodes.
//!
//! Invariant: the layout depends only on the data directory and the first port, so a later `braid dev`
//! finds the same cluster again. The nodes store each other's ports, so a directory can only be used
//! with the port that it was created with.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use braid_node::ClusterKeys;
use braid_node::config::ObjectStoreConfig;
use braid_node::tier::ObjectStore;

use super::settings::Settings;
use crate::exit::{Exit, Failure};

pub const NODES: u64 = 3;

pub const DEFAULT_PORT: u16 = 4570;

/// The other ports lie above the first one.
const FIRST_PORT_MAX: u16 = 65_000;

/// Peer ports are this far above client ports, metrics ports twice as far.
const STEP: u16 = 10;

/// The console's port is the last one between the client ports and the peer ports.
const CONSOLE_OFFSET: u16 = STEP - 1;

/// The gateway has three ports from here on: MQTT, HTTPS and HTTP.
const GATEWAY_OFFSET: u16 = 5;

pub struct Layout {
    /// An absolute path.
    pub dir: PathBuf,
    port: u16,
    pub settings: Settings,
    /// Lines of settings.
    object_store: String,
}

impl Layout {
    pub fn new(dir: &Path, port: u16, settings: Settings) -> Result<Layout, Failure> {
        if port > FIRST_PORT_MAX {
            return Err(Failure::usage(format!(
                "--port {port} is too high: three nodes need one up to {FIRST_PORT_MAX}"
            )));
        }
        let failed = |e: std::io::Error| Failure::failed(format!("can't use {}: {e}", dir.display()));
        fs::create_dir_all(dir).map_err(failed)?;
        let dir = fs::canonicalize(dir).map_err(failed)?;
        Ok(Layout { dir, port, settings, object_store: String::new() })
    }

    /// Without one, the nodes keep that of their last start: it may have the only copy of records.
    pub async fn set_object_store(&mut self, config: Option<ObjectStoreConfig>) -> Result<(), Failure> {
        let before = braid_env::text::read_blocking(self.config(1)).unwrap_or_default();
        self.object_store = before.split_inclusive('\n').filter(|line| line.starts_with("object_store")).collect();
        let Some(config) = config else { return Ok(()) };
        if let Some(other) =
            self.object_store.lines().next().filter(|line| !line.ends_with(&serde_json::json!(config.url).to_string()))
        {
            let hint = format!("If its objects have moved, change that line in {}.", self.config(1).display());
            return Err(Failure::usage(format!("the cluster in {} has {other}", self.dir.display())).hint(hint));
        }
        ObjectStore::open(&config).await.map_err(Failure::usage)?;
        if let Some(dir) = config.directory() {
            fs::create_dir_all(&dir)
                .map_err(|error| Failure::failed(format!("can't use {}: {error}", dir.display())))?;
        }
        let settings = [("object_store", config.url.clone())].into_iter().chain(config.s3_settings());
        self.object_store = settings.map(|(name, value)| format!("{name} = {}\n", serde_json::json!(value))).collect();
        Ok(())
    }

    fn address(&self, node: u64, step: u16) -> String {
        format!("127.0.0.1:{}", self.port + step * STEP + (node as u16 - 1))
    }

    pub fn client(&self, node: u64) -> String {
        self.settings.listen.local(self.client_port(node))
    }

    fn client_port(&self, node: u64) -> u16 {
        self.port + (node as u16 - 1)
    }

    pub fn peer(&self, node: u64) -> String {
        self.address(node, 1)
    }

    pub fn metrics(&self, node: u64) -> String {
        self.address(node, 2)
    }

    pub fn gateway_port(&self) -> u16 {
        self.port + GATEWAY_OFFSET
    }

    pub fn console_port(&self) -> u16 {
        self.port + CONSOLE_OFFSET
    }

    /// Whether commands find this cluster without `--endpoint`.
    pub fn has_default_ports(&self) -> bool {
        self.client(1) == "127.0.0.1:4570"
    }

    pub fn zone(&self, node: u64) -> &'static str {
        ["a", "b", "c"][node as usize - 1]
    }

    fn data_dir(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    pub fn config(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}.toml"))
    }

    pub fn log(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}.log"))
    }

    /// The file with the key that encrypts streams.
    fn cluster_key(&self) -> PathBuf {
        self.dir.join("cluster.key")
    }

    pub fn endpoints(&self) -> Vec<String> {
        (1..=NODES).map(|node| self.client(node)).collect()
    }

    /// The command that starts a node by hand.
    pub fn command(&self, node: u64) -> String {
        let braid = std::env::args().next().unwrap_or_else(|| "braid".into());
        format!("{braid} node --config {}", self.config(node).display())
    }

    /// Writes the nodes' configuration files.
    pub fn write(&self) -> Result<(), Failure> {
        self.check_port()?;
        self.check_plain_names()?;
        let (path, key) = (self.cluster_key(), format!("{}\n", ClusterKeys::create()));
        let failed = |e: std::io::Error| Failure::failed(format!("can't write {}: {e}", path.display()));
        // Kept for ever: without it, encrypted streams can't be read again.
        match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
            Ok(mut file) => file.write_all(key.as_bytes()).map_err(failed)?,
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
            Err(e) => return Err(failed(e)),
        }
        for node in 1..=NODES {
            let path = self.config(node);
            let failed = |e: std::io::Error| Failure::failed(format!("can't write {}: {e}", path.display()));
            fs::write(&path, self.toml(node)).map_err(failed)?;
            fs::create_dir_all(self.data_dir(node)).map_err(failed)?;
        }
        Ok(())
    }

    /// Checks that every port is free. Otherwise a second cluster would talk to the first.
    pub fn check_free(&self) -> Result<(), Failure> {
        for node in 1..=NODES {
            let client = self.settings.listen.socket(self.client_port(node)).to_string();
            for address in [client, self.peer(node), self.metrics(node)] {
                if let Err(e) = TcpListener::bind(&address) {
                    return Err(Failure::failed(format!("{address} can't be listened on: {e}"))
                        .hint("Is another `braid dev` running? Stop it, or use another --port and --data-dir."));
                }
            }
        }
        Ok(())
    }

    fn check_port(&self) -> Result<(), Failure> {
        let Ok(before) = braid_env::text::read_blocking(self.config(1)) else { return Ok(()) };
        let address = before.lines().find(|line| line.starts_with("client_listen"));
        match address.and_then(|line| line.trim_end_matches('"').rsplit(':').next()) {
            Some(port) if port != self.port.to_string() => Err(Failure::new(
                Exit::Usage,
                format!("the cluster in {} was made with --port {port}, not {}", self.dir.display(), self.port),
            )
            .hint(format!("Use --port {port}, or another --data-dir."))),
            _ => Ok(()),
        }
    }

    /// With another account or region, the same names would mean other streams.
    fn check_plain_names(&self) -> Result<(), Failure> {
        let Ok(before) = braid_env::text::read_blocking(self.config(1)) else { return Ok(()) };
        let now = self.settings.toml();
        for name in ["kinesis_account", "kinesis_region"] {
            let [before, now] = [&before, &now].map(|toml| toml.lines().find(|line| line.starts_with(name)));
            if before != now {
                let made_with = before.map_or_else(|| format!("the default {name}"), str::to_owned);
                let hint = format!("Set BRAID_{} as it was then, or use another --data-dir.", name.to_uppercase());
                let why = format!("the cluster in {} was made with {made_with}", self.dir.display());
                return Err(Failure::usage(why).hint(hint));
            }
        }
        Ok(())
    }

    pub fn toml(&self, node: u64) -> String {
        let mut text = format!(
            "# Written by `braid dev` at every start; changes are lost.\n\
             node_id = {node}\n\
             zone = {:?}\n\
             data_dir = {:?}\n\
             peer_listen = {:?}\n\
             metrics_listen = {:?}\n\
             backup_max_age_hours = 0\n\
             cluster_key = {:?}\n",
            self.zone(node),
            self.data_dir(node),
            self.peer(node),
            self.metrics(node),
            self.cluster_key(),
        );
        text.push_str(&self.settings.listen.toml(self.client_port(node)));
        text.push_str(&self.settings.toml());
        text.push_str(&self.object_store);
        for seed in 1..=NODES {
            text.push_str(&format!(
                "\n[[cluster]]\nid = {seed}\nzone = {:?}\npeer = {:?}\nclient = {:?}\n",
                self.zone(seed),
                self.peer(seed),
                self.settings.listen.advertised(self.client_port(seed))
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::dev::settings::SettingArgs;
    use braid_node::config::NodeConfig;

    fn layout(dir: &Path, port: u16, flags: &[&str]) -> Layout {
        Layout::new(dir, port, Settings::new(&SettingArgs::parse(flags), &[], []).unwrap()).unwrap()
    }

    #[tokio::test]
    async fn the_object_store_is_remembered_and_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let store = |name| ObjectStoreConfig {
            url: format!("file://{}/{name}", dir.path().display()),
            ..ObjectStoreConfig::default()
        };
        for name in [Some("a"), None, Some("a"), Some("b")] {
            let mut layout = layout(dir.path(), 4570, &[]);
            assert_eq!(layout.set_object_store(name.map(store)).await.is_ok(), name != Some("b"));
            layout.write().unwrap();
            assert!(layout.toml(3).contains(&store("a").url));
        }
    }

    #[tokio::test]
    async fn the_nodes_get_the_options_of_a_bucket() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("s3.key"), "id:secret").unwrap();
        let store = ObjectStoreConfig {
            url: "s3://lake".into(),
            endpoint: Some("http://localhost:1".into()),
            key_file: Some(dir.path().join("s3.key")),
            virtual_hosted: true,
            checksums: true,
            kms_key_id: Some("alias/braid".into()),
            ..ObjectStoreConfig::default()
        };
        let mut layout = layout(&dir.path().join("cluster"), 4570, &[]);
        assert!(layout.set_object_store(Some(store.clone())).await.is_ok());
        let config = braid_node::config::NodeConfig::from_sources(Some((&layout.config(1), &layout.toml(1))), [], []);
        assert_eq!(config.unwrap().object_store_config(), Some(store));
    }

    #[test]
    fn every_node_gets_a_valid_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let layout = layout(dir.path(), 4570, &["--throttle", "off"]);
        for node in 1..=NODES {
            let path = layout.config(node);
            let config = NodeConfig::from_sources(Some((&path, &layout.toml(node))), [], []).unwrap();
            assert_eq!((config.node_id.0, config.cluster.len()), (node, 3));
            assert_eq!(config.client_advertise, layout.client(node));
        }
    }

    #[test]
    fn only_the_client_port_is_opened_to_containers() {
        let dir = tempfile::tempdir().unwrap();
        let layout = layout(dir.path(), 4570, &["--listen", "0.0.0.0", "--advertise", "host.docker.internal"]);
        let config = NodeConfig::from_sources(Some((&layout.config(2), &layout.toml(2))), [], []).unwrap();
        assert_eq!(Vec::from_iter(config.open_ports().iter().map(|open| open.address.to_string())), ["0.0.0.0:4571"]);
        assert_eq!(config.client_advertise, "host.docker.internal:4571");
        assert_eq!(layout.client(2), "127.0.0.1:4571");
    }

    #[test]
    fn a_directory_is_bound_to_its_region() {
        let dir = tempfile::tempdir().unwrap();
        let variables = [("BRAID_KINESIS_REGION".to_owned(), "eu-west-1".to_owned())];
        let settings = Settings::new(&SettingArgs::parse(&[]), &[], variables).unwrap();
        for _ in 0..2 {
            Layout::new(dir.path(), 4570, settings.clone()).unwrap().write().unwrap();
        }
        assert!(layout(dir.path(), 4570, &[]).write().unwrap_err().to_string().contains("eu-west-1"));
    }

    #[test]
    fn a_directory_is_bound_to_its_port() {
        let dir = tempfile::tempdir().unwrap();
        layout(dir.path(), 4570, &[]).write().unwrap();
        layout(dir.path(), 4570, &["--listen", "::"]).write().unwrap();
        let other = layout(dir.path(), 5570, &[]).write();
        assert!(other.unwrap_err().to_string().contains("--port 4570"));
    }
}
