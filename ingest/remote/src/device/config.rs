//! The device's configuration file (docs/reference/remote-devices.md).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_program::settings;
use braid_remote::dial::{Address, Dialer};
use braid_remote::wire::check_service;
use serde::Deserialize;

/// The least holds some of the largest messages. The most keeps the list of segments small.
const BUFFER_BYTES: RangeInclusive<u64> = 1 << 20..=64 << 30;
const TIME_FIELD_BYTES_MAX: usize = 64;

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
    pub telemetry: Option<Telemetry>,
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
    /// How long a rerun waits for a gateway, before it starts without one.
    #[serde(default = "default_rerun_wait", deserialize_with = "settings::timeout")]
    pub rerun_wait: Duration,
    /// Whether the end of its output goes to the job when it fails.
    #[serde(default = "default_report_output")]
    pub report_output: bool,
}

#[derive(Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Telemetry {
    socket: Option<PathBuf>,
    /// In octal.
    socket_mode: String,
    #[serde(deserialize_with = "settings::size")]
    pub buffer_bytes: u64,
    /// Empty: JSON objects get no field with their time.
    pub time_field: String,
}

impl Default for Telemetry {
    fn default() -> Telemetry {
        Telemetry { socket: None, socket_mode: "600".into(), buffer_bytes: 256 << 20, time_field: "taken_ms".into() }
    }
}

impl Telemetry {
    pub fn socket_mode(&self) -> Result<u32, String> {
        let mode = u32::from_str_radix(&self.socket_mode, 8).ok().filter(|mode| *mode <= 0o777);
        mode.ok_or_else(|| r#"telemetry.socket_mode must be octal, such as "660""#.into())
    }

    fn check(&self) -> Result<(), String> {
        if !BUFFER_BYTES.contains(&self.buffer_bytes) {
            return Err("telemetry.buffer_bytes must be 1MiB to 64GiB".into());
        }
        if self.time_field.len() > TIME_FIELD_BYTES_MAX {
            return Err(format!("telemetry.time_field has at most {TIME_FIELD_BYTES_MAX} bytes"));
        }
        self.socket_mode().map(drop)
    }
}

fn default_rerun_wait() -> Duration {
    Duration::from_secs(20)
}

fn default_report_output() -> bool {
    true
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
    pub fn load(file: &Path) -> Result<Config, String> {
        settings::load(file, |text, directory| {
            let config: Config = settings::from_toml(text)?;
            config.check()?;
            let state_dir = directory.join(&config.state_dir);
            Ok::<_, String>(Config { state_dir, directory: directory.into(), ..config })
        })
    }

    /// Reads the certificates and the key.
    pub fn dialer(&self) -> Result<Dialer, String> {
        let read = |given: &Option<PathBuf>, default: &str| {
            let file = self.directory.join(given.as_deref().unwrap_or(default.as_ref()));
            braid_env::text::read_blocking(&file).map_err(|error| format!("{}: {error}", file.display()))
        };
        let certificate = read(&self.certificate, &format!("{}.pem", self.thing))?;
        let key = read(&self.key, &format!("{}.key", self.thing))?;
        Dialer::new(&read(&self.ca, "devices-ca.pem")?, Some((&certificate, &key)))
    }

    /// Where local programs hand over their telemetry.
    pub fn socket(&self) -> Option<PathBuf> {
        let given = self.telemetry.as_ref()?.socket.as_ref();
        Some(given.map_or_else(|| self.state_dir.join("telemetry.sock"), |path| self.directory.join(path)))
    }

    fn check(&self) -> Result<(), String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":_-".contains(c);
        if !(1..=128).contains(&self.thing.len()) || !self.thing.chars().all(is_allowed) {
            return Err("thing must have 1 to 128 of a-z, A-Z, 0-9, `:`, `_` and `-`".into());
        }
        if self.services.is_empty() && self.handlers.is_empty() && self.telemetry.is_none() {
            return Err("nothing to do: add [telemetry], [services] or [handlers.OPERATION]".into());
        }
        self.telemetry.iter().try_for_each(Telemetry::check)?;
        if let Some((name, _)) = self.handlers.iter().find(|(_, handler)| handler.command.is_empty()) {
            return Err(format!("the command of the handler {name:?} is empty"));
        }
        self.services.keys().try_for_each(|name| check_service(name))
    }
}
