//! The device's configuration file (docs/reference/remote-devices.md).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_program::settings;
use braid_remote::dial::{Address, Dialer};
use braid_remote::wire::check_service;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub thing: String,
    pub gateway: Address,
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    #[serde(default = "default_state_dir")]
    pub state_dir: PathBuf,
    #[serde(default = "default_file_bytes_max", deserialize_with = "settings::size")]
    pub file_bytes_max: u64,
    #[serde(default)]
    pub services: BTreeMap<String, Address>,
    /// By operation.
    #[serde(default)]
    pub handlers: BTreeMap<String, Handler>,
    /// The file's directory, where handlers run.
    #[serde(skip)]
    pub directory: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Handler {
    pub command: Vec<String>,
    #[serde(default = "default_timeout", deserialize_with = "settings::timeout")]
    pub timeout: Duration,
    /// Whether it runs again after a restart has interrupted it.
    #[serde(default)]
    pub rerun: bool,
}

fn default_state_dir() -> PathBuf {
    "/var/lib/braid-device".into()
}

fn default_file_bytes_max() -> u64 {
    4 << 30
}

fn default_timeout() -> Duration {
    Duration::from_secs(3_600)
}

impl Config {
    pub fn load(file: &Path) -> Result<(Config, Dialer), String> {
        settings::load(file, |text, directory| {
            let config: Config = settings::from_toml(text)?;
            config.check()?;
            let read = |given: &Option<PathBuf>, default: &str| {
                let file = directory.join(given.as_deref().unwrap_or(default.as_ref()));
                braid_env::text::read_blocking(&file).map_err(|error| format!("{}: {error}", file.display()))
            };
            let certificate = read(&config.certificate, &format!("{}.pem", config.thing))?;
            let key = read(&config.key, &format!("{}.key", config.thing))?;
            let dialer = Dialer::new(&read(&config.ca, "devices-ca.pem")?, Some((&certificate, &key)))?;
            let state_dir = directory.join(&config.state_dir);
            Ok::<_, String>((Config { state_dir, directory: directory.into(), ..config }, dialer))
        })
    }

    fn check(&self) -> Result<(), String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":_-".contains(c);
        if !(1..=128).contains(&self.thing.len()) || !self.thing.chars().all(is_allowed) {
            return Err("thing must have 1 to 128 of a-z, A-Z, 0-9, `:`, `_` and `-`".into());
        }
        if self.services.is_empty() && self.handlers.is_empty() {
            return Err("nothing to do: add [services] or [handlers.OPERATION]".into());
        }
        if let Some((name, _)) = self.handlers.iter().find(|(_, handler)| handler.command.is_empty()) {
            return Err(format!("the command of the handler {name:?} is empty"));
        }
        self.services.keys().try_for_each(|name| check_service(name))
    }
}
