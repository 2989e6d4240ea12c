//! A worker's configuration file. The operator decides here what resources may run and reach.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_program::settings;
use braid_s3::{Address, Credentials, Options, S3};
use braid_stream::limits::MIB;
use serde::Deserialize;

use crate::sinks::notifications::Smtp;
use crate::stall::Stall;

/// Below this, the program itself and one large record would not fit.
const MEMORY_BYTES_MIN: u64 = 128 * MIB;
/// DuckDB reads JSON through buffers of 32 MiB.
const SQL_BYTES_MIN: u64 = 64 * MIB;
/// The region of a bucket for which neither the delivery nor the operator names one.
pub const DEFAULT_REGION: &str = "us-east-1";

// The flags that make a configuration. A doc comment would replace the program's help.
#[derive(clap::Args)]
pub struct ConfigSource {
    /// The functions that resources may run, and the directories and hosts that they may reach; reloaded when it changes
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Also allow loopback and the working directory; the configuration file may be missing
    #[arg(long)]
    dev: bool,

    /// Also allow this directory
    #[arg(long, value_name = "DIR")]
    allow_directory: Vec<PathBuf>,
}

/// Relative paths begin at the file's directory.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(deserialize_with = "settings::size")]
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
    pub queries: QueryLimits,
    /// The server for alerts' mail.
    pub smtp: Option<Smtp>,
}

/// What continuous queries may use, beside `memory_bytes`.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QueryLimits {
    /// The records in the open windows of all queries.
    #[serde(deserialize_with = "settings::size")]
    pub window_bytes: u64,
    /// DuckDB's memory, for each query.
    #[serde(deserialize_with = "settings::size")]
    pub sql_bytes: u64,
    /// For one window or batch.
    #[serde(deserialize_with = "settings::timeout")]
    pub sql_timeout: Duration,
}

/// Defaults for deliveries that name a bucket without an endpoint, as all of the Firehose API's do. The endpoint needs
/// no entry in `hosts`. The credentials are used for this endpoint only.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bucket {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Holds `ID:SECRET`.
    pub key_file: Option<PathBuf>,
    /// Without a key, use the credentials of the worker's environment.
    pub ambient_credentials: bool,
    /// Whether a put carries `x-amz-checksum-sha256`, as Object Lock requires. Default: true.
    pub checksums: Option<bool>,
    /// Whether requests go to `BUCKET.HOST` instead of `HOST/BUCKET`.
    pub virtual_hosted: bool,
    /// The KMS key with which the server encrypts new files.
    pub kms_key_id: Option<String>,
}

/// A program that speaks the Lambda Runtime API.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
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
            queries: QueryLimits::default(),
            smtp: None,
        }
    }
}

impl Default for QueryLimits {
    fn default() -> QueryLimits {
        QueryLimits { window_bytes: 256 * MIB, sql_bytes: 256 * MIB, sql_timeout: Duration::from_secs(30) }
    }
}

impl Bucket {
    /// Returns the configured endpoint, or else Amazon's in `region`.
    pub fn endpoint_in(&self, region: &str) -> String {
        self.endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"))
    }

    /// Returns the operator's credentials. Without them, each delivery must bring its own key.
    pub fn credentials(&self) -> Option<Credentials> {
        let key_file = self.key_file.clone().map(Credentials::KeyFile);
        key_file.or(self.ambient_credentials.then_some(Credentials::Ambient))
    }

    pub fn options(&self, credentials: Credentials) -> Options {
        Options {
            has_checksums: self.checksums.unwrap_or(true),
            is_virtual_hosted: self.virtual_hosted,
            kms_key_id: self.kms_key_id.clone(),
            ..Options::new(credentials)
        }
    }

    /// Makes the client that a delivery to the bucket `name` would make. It sends no request.
    fn check(&self, name: &str) -> Result<(), String> {
        if let Some(file) = &self.key_file {
            Credentials::checked_key_file(file.clone()).map_err(|error| format!("key_file: {error}"))?;
        }
        let deliverys_key = Credentials::Key { id: "unused".into(), secret: "unused".into() };
        let region = self.region.as_deref().unwrap_or(DEFAULT_REGION);
        let address = Address {
            bucket_and_path: if name == "*" { "any" } else { name },
            endpoint: &self.endpoint_in(region),
            allows_endpoint_path: true,
            region,
            setting_prefix: "",
        };
        S3::new(&address, self.options(self.credentials().unwrap_or(deliverys_key))).map(drop)
    }
}

impl ConfigSource {
    pub fn load(&self) -> Result<Config, Stall> {
        let file = self.config.as_deref().filter(|file| !self.dev || file.exists());
        let mut config =
            file.map(|file| settings::load(file, Config::parse)).transpose().map_err(Stall)?.unwrap_or_default();
        for directory in self.allow_directory.iter().map(PathBuf::as_path).chain(self.dev.then_some(Path::new("."))) {
            let absolute = std::path::absolute(directory);
            config.directories.push(absolute.map_err(|error| Stall::caused_by(format!("{directory:?}"), &error))?);
        }
        if self.dev {
            config.hosts.extend(["127.0.0.0/8", "::1", "localhost"].map(String::from));
        }
        Ok(config)
    }
}

impl Config {
    fn parse(text: &str, base: &Path) -> Result<Config, String> {
        let mut config: Config = settings::from_toml(text)?;
        if config.memory_bytes < MEMORY_BYTES_MIN {
            return Err(format!("memory_bytes must be at least {MEMORY_BYTES_MIN}, not {}", config.memory_bytes));
        }
        if config.queries.sql_bytes < SQL_BYTES_MIN {
            return Err(format!(
                "queries.sql_bytes must be at least {SQL_BYTES_MIN}, not {}",
                config.queries.sql_bytes
            ));
        }
        if let Some((name, _)) = config.functions.iter().find(|(_, function)| function.command.is_empty()) {
            return Err(format!("functions.{name} has no command"));
        }
        let is_url = |text: &String| url::Url::parse(text).is_ok_and(|url| ["https", "http"].contains(&url.scheme()));
        if let Some((name, _)) = config.buckets.iter().find(|(_, bucket)| !bucket.endpoint.as_ref().is_none_or(is_url))
        {
            return Err(format!("buckets.{name}: the endpoint must begin with https:// or http://"));
        }
        if let Some(smtp) = &mut config.smtp {
            smtp.check().map_err(|reason| format!("smtp: {reason}"))?;
            smtp.password_file = smtp.password_file.take().map(|file| base.join(file));
        }
        let keys = config.buckets.values_mut().flat_map(|bucket| &mut bucket.key_file);
        let functions = config.functions.values_mut().map(|function| &mut function.directory);
        for path in config.directories.iter_mut().chain(&mut config.ca_file).chain(keys).chain(functions) {
            *path = base.join(&path);
        }
        Ok(config)
    }

    /// For `--check`. A running worker lets only the resources wait that need a missing file.
    pub fn check_files(&self) -> Result<(), Stall> {
        self.smtp.as_ref().map(Smtp::password).transpose()?;
        for (name, bucket) in &self.buckets {
            bucket.check(name).map_err(|error| Stall(format!("buckets.{name}: {error}")))?;
        }
        for (name, Function { command, directory, environment, .. }) in &self.functions {
            if !directory.is_dir() {
                return Err(Stall(format!("functions.{name}: there is no directory {directory:?}")));
            }
            let program = &command[0];
            let path = environment.get("PATH").map(Into::into).or_else(|| std::env::var_os("PATH"));
            let searched = path.filter(|_| !program.contains('/')).unwrap_or_default();
            if !std::env::split_paths(&searched).any(|entry| directory.join(entry).join(program).is_file()) {
                return Err(Stall(format!("functions.{name}: there is no program {program:?}")));
            }
        }
        Ok(())
    }

    /// How many jobs compute at once. Each needs memory, so a large machine with a small setting uses fewer cores.
    pub fn cores(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        cores.min((self.memory_bytes / MEMORY_BYTES_MIN) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_begin_at_the_files_directory() {
        let text = "directories = ['lake', '/srv']\n[functions.notify]\ncommand = ['run']";
        let config = Config::parse(text, Path::new("/etc/braid")).unwrap();
        assert_eq!(config.directories, ["/etc/braid/lake", "/srv"].map(PathBuf::from));
        assert_eq!(config.functions["notify"].directory, Path::new("/etc/braid"));
    }

    #[test]
    fn the_check_finds_missing_files() {
        let check = |text| Config::parse(text, Path::new("/")).unwrap().check_files().map_err(|stall| stall.0);
        assert_eq!(check("functions.a.command = ['sh']\nfunctions.b.command = ['bin/sh']"), Ok(()));
        assert_eq!(check("functions.a.command = ['sh -e']").unwrap_err(), "functions.a: there is no program \"sh -e\"");
        assert!(check("functions.a = { command = ['sh'], directory = 'absent' }").unwrap_err().contains("/absent"));
        assert!(check("buckets.lake.key_file = 'absent'").unwrap_err().starts_with("buckets.lake: key_file"));
        assert!(check("buckets.lake.key_file = 'dev/null'").unwrap_err().contains("must hold ID:SECRET"));
        assert!(check("buckets.lake.kms_key_id = 'a b'").unwrap_err().starts_with("buckets.lake: kms_key_id must"));
        let by_address = "buckets.'*' = { endpoint = 'http://127.0.0.1:1', virtual_hosted = true }";
        assert!(check(by_address).unwrap_err().contains("virtual_hosted needs an endpoint with a host name"));
    }

    #[test]
    fn an_error_names_its_cause_and_quotes_no_secret() {
        for (text, cause) in [
            ("\nhost = []", "line 2: unknown field `host`"),
            ("memory_bytes = 512", "memory_bytes must be at least"),
            ("memory_bytes = '1MiB'", "memory_bytes must be at least 134217728, not 1048576"),
            ("buckets.lake.endpoint = 'localhost:8333'", "buckets.lake: the endpoint must begin"),
            ("queries.sql_bytes = '1MiB'", "queries.sql_bytes must be at least"),
            ("queries.sql_timeout = 30", "line 1: expected \"1s\" to"),
            ("smtp = { host = 'mail', from = 'Braid <a@b>' }", "smtp: from: \"Braid <a@b>\" is not a plain address"),
            ("smtp = { host = 'mail', from = 'a@b', user = 'a' }", "smtp: user and password_file need each other"),
            ("[functions.notify]", "functions.notify has no command"),
            ("[functions.notify.environment]\nTOKEN = 'sesame", "line 2: "),
        ] {
            let error = Config::parse(text, Path::new("/")).unwrap_err();
            assert!(error.starts_with(cause) && !error.contains("sesame"), "{error}");
        }
    }
}
