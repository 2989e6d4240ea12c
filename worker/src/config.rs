//! A worker's configuration file. The operator decides here what resources may run and reach.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use braid_stream::limits::MIB;
use serde::Deserialize;

/// Below this, the program itself and one large record would not fit.
const MEMORY_BYTES_MIN: u64 = 128 * MIB;

/// Relative paths begin at the file's directory.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub memory_bytes: u64,
    /// Where to serve `/metrics`.
    pub metrics_listen: Option<SocketAddr>,
    /// Deliveries may write to these and below them.
    pub directories: Vec<PathBuf>,
    /// Resources may connect to these: a name, `*.domain`, an address or a network, each with an optional `:PORT`.
    pub hosts: Vec<String>,
    /// CAs of destinations, trusted beside the system's.
    pub ca_file: Option<PathBuf>,
    /// By bucket name; `*` is for all others.
    pub buckets: BTreeMap<String, Bucket>,
    pub functions: BTreeMap<String, Function>,
}

/// Defaults for deliveries that name a bucket without an endpoint, as all of the Firehose API's do. The endpoint needs
/// no entry in `hosts`. The credentials are used for this endpoint only.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bucket {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Holds `ID:SECRET`.
    pub key_file: Option<PathBuf>,
    /// Without a key, use the credentials of the worker's environment.
    pub ambient_credentials: bool,
}

/// A program that speaks the Lambda Runtime API.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Function {
    pub command: Vec<String>,
    pub directory: PathBuf,
    pub environment: BTreeMap<String, String>,
    /// The most processes.
    pub concurrency: Option<NonZeroUsize>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            memory_bytes: 512 * MIB,
            metrics_listen: None,
            directories: Vec::new(),
            hosts: Vec::new(),
            ca_file: None,
            buckets: BTreeMap::new(),
            functions: BTreeMap::new(),
        }
    }
}

impl Config {
    pub fn read(file: &Path) -> Result<Config, String> {
        let read = || {
            let text = braid_env::text::read_blocking(file).map_err(|error| error.to_string())?;
            let file = std::path::absolute(file).map_err(|error| error.to_string())?;
            Config::parse(&text, file.parent().unwrap_or(&file))
        };
        read().map_err(|error| format!("{}: {error}", file.display()))
    }

    fn parse(text: &str, base: &Path) -> Result<Config, String> {
        // The library's own text quotes the line, which may hold a function's secret.
        let mut config: Config = toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start)];
            format!("line {}: {}", before.split(|byte| *byte == b'\n').count(), error.message())
        })?;
        if config.memory_bytes < MEMORY_BYTES_MIN {
            return Err(format!("memory_bytes must be at least {MEMORY_BYTES_MIN}, not {}", config.memory_bytes));
        }
        if let Some((name, _)) = config.functions.iter().find(|(_, function)| function.command.is_empty()) {
            return Err(format!("functions.{name} has no command"));
        }
        let keys = config.buckets.values_mut().flat_map(|bucket| &mut bucket.key_file);
        let functions = config.functions.values_mut().map(|function| &mut function.directory);
        for path in config.directories.iter_mut().chain(&mut config.ca_file).chain(keys).chain(functions) {
            *path = base.join(&path);
        }
        Ok(config)
    }

    /// How many jobs compute at once. Each needs memory, so a large machine with a small setting uses fewer cores.
    pub fn cores(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        cores.min((self.memory_bytes / MEMORY_BYTES_MIN) as usize)
    }
}
