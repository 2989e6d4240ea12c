//! The settings that all nodes of `braid dev` share: its own defaults, then `BRAID_*` variables, then its flags.
//!
//! Invariant: a variable is applied, refused or named in a warning. The applied ones are written to the nodes' files, so a node that is
//! started by hand has the same settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use braid_node::config::{find, setting_of_variable};

use crate::exit::Failure;
use crate::output::print_stderr;

#[derive(clap::Args)]
pub struct SettingArgs {
    /// The address on which the nodes accept clients, such as 0.0.0.0 for containers. Whoever reaches it can use all streams
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    listen: IpAddr,

    /// The host name by which Braid's own clients reach the nodes [default: --listen, or loopback]
    #[arg(long, value_name = "HOST", requires = "listen", value_parser = parse_host)]
    advertise: Option<String>,

    /// Whether shards' rates are enforced, as in production: on or off [default: on]
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    throttle: Option<String>,

    /// What the nodes write to their logs [default: info; with --throwaway, error]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
}

fn parse_host(text: &str) -> Result<String, String> {
    if text.contains(':') && !text.ends_with(']') {
        return Err("give a host without a port; an IPv6 address needs brackets".into());
    }
    Ok(text.to_owned())
}

const DEFAULTS: &[(&str, &str)] =
    &[("memory_bytes", "1GiB"), ("preallocate", "off"), ("kinesis_describe_wait_ms", "2000"), ("log_level", "info")];

/// The beginnings of the names of the settings that no variable may change, each with what to do instead.
const REFUSED: &[(&[&str], &str)] = &[
    (&["data_dir"], "use --data-dir"),
    (
        &["client_", "peer_listen", "peer_advertise", "kinesis_listen", "metrics_listen", "insecure"],
        "use --port, --listen and --advertise",
    ),
    (&["object_store"], "use the --object-store flags"),
    (&["node_id", "zone", "new_zone", "cluster"], "`braid node` runs a node of your own cluster"),
    (
        &["tls_", "peer_tls_", "load_balancer_names", "credentials", "kinesis_credentials", "oidc_"],
        "`braid cluster init` sets up a cluster with certificates and keys",
    ),
];

/// The address for clients.
#[derive(Clone)]
pub struct Listen {
    ip: IpAddr,
    advertised_host: Option<String>,
}

impl Listen {
    pub fn socket(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.ip, port)
    }

    /// Where a client on this machine connects.
    pub fn local(&self, port: u16) -> String {
        let ip = if self.ip.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.ip };
        SocketAddr::new(ip, port).to_string()
    }

    /// Where Braid's clients are told to connect.
    pub fn advertised(&self, port: u16) -> String {
        self.advertised_host.as_ref().map_or_else(|| self.local(port), |host| format!("{host}:{port}"))
    }

    /// The lines of a node's file.
    pub fn toml(&self, port: u16) -> String {
        let mut lines = line("client_listen", &self.socket(port).to_string());
        if !self.ip.is_loopback() {
            lines += &line("insecure", "on");
        }
        lines
    }

    pub fn warn_if_open(&self) {
        if !self.ip.is_loopback() {
            print_stderr(&format!("Warning: whoever reaches {} can read, write and delete all streams.", self.ip));
        }
    }
}

#[derive(Clone)]
pub struct Settings {
    pub listen: Listen,
    values: BTreeMap<&'static str, String>,
}

impl Settings {
    /// `defaults` override the general ones.
    pub fn new(
        args: &SettingArgs,
        defaults: &[(&'static str, &str)],
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Settings, Failure> {
        let mut values = BTreeMap::new();
        for (name, text) in DEFAULTS.iter().chain(defaults) {
            values.insert(*name, text.to_string());
        }
        for (variable, text) in variables.into_iter().filter(|(_, text)| !text.is_empty()) {
            if let Some(name) = accepted_setting(&variable)? {
                values.insert(name, text);
            }
        }
        for (name, flag) in [("throttle", &args.throttle), ("log_level", &args.log_level)] {
            if let Some(text) = flag {
                values.insert(name, text.clone());
            }
        }
        Ok(Settings { listen: Listen { ip: args.listen, advertised_host: args.advertise.clone() }, values })
    }

    /// The lines of a node's file, without those of `listen`.
    pub fn toml(&self) -> String {
        self.values.iter().map(|(name, text)| line(name, text)).collect()
    }
}

/// The setting that the variable changes, if it is meant for a node.
fn accepted_setting(variable: &str) -> Result<Option<&'static str>, Failure> {
    if variable == "BRAID_CONFIG" {
        print_stderr("Warning: BRAID_CONFIG is for `braid node`, so it has no effect.");
    }
    let Some(name) = setting_of_variable(variable) else { return Ok(None) };
    let Some(setting) = find(&name) else {
        print_stderr(&format!("Warning: {variable} is not a setting of a node, so it has no effect."));
        return Ok(None);
    };
    match REFUSED.iter().find(|(beginnings, _)| beginnings.iter().any(|beginning| name.starts_with(beginning))) {
        Some((_, instead)) => {
            Err(Failure::usage(format!("`braid dev` can't apply {variable}")).hint(format!("Unset it; {instead}.")))
        }
        None => Ok(Some(setting.name)),
    }
}

/// A JSON string is a TOML string too.
pub fn line(name: &str, text: &str) -> String {
    format!("{name} = {}\n", serde_json::json!(text))
}

#[cfg(test)]
impl SettingArgs {
    pub fn parse(flags: &[&str]) -> SettingArgs {
        use clap::{Args, FromArgMatches};
        let command = SettingArgs::augment_args(clap::Command::new("dev").no_binary_name(true));
        SettingArgs::from_arg_matches(&command.get_matches_from(flags)).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(flags: &[&str], variables: &[(&str, &str)]) -> Result<Settings, Failure> {
        let variables = variables.iter().map(|(name, text)| (name.to_string(), text.to_string()));
        Settings::new(&SettingArgs::parse(flags), &[], variables)
    }

    #[test]
    fn variables_override_the_defaults_and_flags_override_them() {
        let variables = [
            ("BRAID_PREALLOCATE", "on"),
            ("BRAID_THROTTLE", "on"),
            ("BRAID_MEMORY_BYTES", ""),
            ("BRAID_ENDPOINT", "elsewhere:1"),
        ];
        let toml = settings(&["--throttle", "off"], &variables).unwrap().toml();
        for expected in [r#"preallocate = "on""#, r#"throttle = "off""#, r#"memory_bytes = "1GiB""#] {
            assert!(toml.lines().any(|line| line == expected), "{toml}");
        }
        assert!(!toml.contains("elsewhere"));
    }

    #[test]
    fn a_variable_for_a_file_or_an_address_is_refused_by_name() {
        let is_place = |placeholder: &str| ["FILE", "DIR", "IP:PORT", "HOST:PORT", "NODES"].contains(&placeholder);
        for setting in braid_node::config::SETTINGS.iter().filter(|setting| is_place(setting.placeholder())) {
            let variable = format!("BRAID_{}", setting.name.to_uppercase());
            let refusal = settings(&[], &[(&variable, "x")]).err().expect(setting.name).to_string();
            assert!(refusal.contains(&variable), "{refusal}");
        }
    }
}
