//! The endpoints given on the command line, and a client that connects to them.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use braid_client::{AccessKey, Client, ClientOptions, ClientTls, Error, ErrorKind, Reason};
use braid_env::text;
use clap::Args;
use tokio::net::TcpStream;

use crate::exit::{Exit, Failure};
use crate::output::{print_stderr, waiting};

/// The nodes of `braid dev`.
const DEV: [&str; 3] = ["127.0.0.1:4570", "127.0.0.1:4571", "127.0.0.1:4572"];

/// The node that the package installs (packaging/node.toml). It is asked only by name: somebody who believes that `braid dev` runs
/// must not change another cluster.
const PACKAGED: &str = "127.0.0.1:7070";

#[derive(Args, Clone, Debug)]
pub struct Endpoints {
    /// A node's client address, HOST:PORT or https://HOST:PORT; give several (repeated or separated by commas) so that
    /// one may be down
    #[arg(
        long = "endpoint",
        value_name = "HOST:PORT",
        env = "BRAID_ENDPOINT",
        value_delimiter = ',',
        value_parser = |address: &str| Ok::<_, Infallible>(address.trim().to_owned()),
        help_heading = "Everywhere",
        global = true,
        long_help = "A node's client address, HOST:PORT. Repeat it, or separate several by commas, so that one \
                     node may be down: any node serves any request. [default: the nodes of `braid dev`, \
                     127.0.0.1:4570 to 127.0.0.1:4572]"
    )]
    pub given: Vec<String>,

    /// A PEM file with the CA that signed the nodes' certificates, for endpoints that begin with https://
    #[arg(long, value_name = "FILE", env = "BRAID_CA", help_heading = "Everywhere", global = true)]
    pub ca: Option<PathBuf>,

    /// A file with your access key, ID:SECRET, if the nodes ask for one; BRAID_KEY may hold the key itself
    #[arg(long, value_name = "FILE", env = "BRAID_KEY_FILE", help_heading = "Everywhere", global = true)]
    pub key_file: Option<PathBuf>,

    /// Read records from the nodes in this zone
    #[arg(long, value_name = "ZONE", env = "BRAID_CLIENT_ZONE", help_heading = "Everywhere", global = true)]
    pub client_zone: Option<String>,

    /// How long to retry while no node can serve a request
    #[arg(
        long = "timeout",
        alias = "patience",
        value_name = "DURATION",
        value_parser = crate::units::time::parse_limit,
        default_value = "30s",
        help_heading = "Everywhere",
        global = true
    )]
    pub patience: Duration,
}

impl Endpoints {
    /// Connects, and waits for up to `--timeout` for a cluster that is starting.
    pub async fn connect(&self) -> Result<Client, Failure> {
        let started = Instant::now();
        let attempts = async {
            loop {
                match self.connect_now().await {
                    Err(failure) if failure.reason == Some(Reason::NoLeader) && started.elapsed() < self.patience => {
                        tokio::time::sleep(PAUSE).await;
                    }
                    connected => return connected,
                }
            }
        };
        waiting("waiting for the cluster".into(), attempts).await
    }

    /// Connects within a few seconds or fails, for commands that report the cluster's present state.
    pub async fn connect_now(&self) -> Result<Client, Failure> {
        // The first client gives up soon if no node answers. The second has the user's patience.
        let mut options = ClientOptions::default();
        options.tls = self.believed().await?;
        options.key = self.key()?;
        options.zone = self.zone();
        options.call_timeout = self.patience.min(CONNECT_PATIENCE_MAX);
        let (started, mut was_there) = (Instant::now(), false);
        let addresses = self.addresses();
        while let Err(error) = Client::connect(addresses.clone(), options.clone()).await {
            // A node that was started a moment ago refuses connections. What accepts them twice without an answer is no node.
            let is_there = listening(&addresses).await.is_some();
            let has_answered = error.kind() == ErrorKind::InvalidArgument || error.reason().is_some();
            if has_answered || is_there && was_there || started.elapsed() >= options.call_timeout {
                return Err(self.unconnected(&addresses, options, error).await);
            }
            was_there = is_there;
            tokio::time::sleep(PAUSE).await;
        }
        options.call_timeout = self.patience;
        match Client::connect(addresses.clone(), options.clone()).await {
            Ok(client) => Ok(client),
            Err(error) => Err(self.unconnected(&addresses, options, error).await),
        }
    }

    /// The endpoints that the user has given, or the nodes of `braid dev`.
    pub fn addresses(&self) -> Vec<String> {
        if self.given.is_empty() { DEV.map(String::from).into() } else { self.given.clone() }
    }

    async fn unconnected(&self, addresses: &[String], mut options: ClientOptions, error: Error) -> Failure {
        if error.kind() == ErrorKind::InvalidArgument {
            return Failure::usage(error.to_string());
        }
        if error.reason().is_some() {
            return refused(error);
        }
        if let Some(address) = listening(addresses).await {
            // The error may be that of another node, which was asked last.
            options.call_timeout = PROBE;
            if let Err(own) = Client::connect(vec![address.to_string()], options).await {
                if own.reason().is_some() {
                    return refused(own);
                }
                // rustls' words: the client's error keeps only the text of its cause.
                if own.to_string().contains("invalid peer certificate") {
                    return Failure::new(Exit::Unreachable, own.to_string()).hint(format!(
                        "The certificate of {address} is not trusted. --ca or BRAID_CA must name that cluster's ca.pem,\n\
                         and the certificate must be valid now and for this host name."
                    ));
                }
            }
            let other_scheme = match address.strip_prefix("https://") {
                Some(plain) => format!("If the port has no TLS: --endpoint {plain}"),
                None => format!("If the port has TLS: --endpoint https://{} --ca FILE", host_and_port(address)),
            };
            return Failure::new(Exit::Unreachable, error.to_string()).hint(format!(
                "A process listens at {address}, and does not answer as a node does.\n\
                 {other_scheme}\n\
                 If it is a node, its log says why: journalctl -u braid -n 100"
            ));
        }
        let failure = Failure::new(Exit::Unreachable, error.to_string());
        if self.given.is_empty() && listening(&[PACKAGED.to_string()]).await.is_some() {
            return failure.hint(format!(
                "`braid dev` does not run here. For the node that runs as a service: export BRAID_ENDPOINT={PACKAGED}"
            ));
        }
        failure.hint(
            "Is a cluster running? Start one on this machine with `braid dev`,\n\
             or say where yours is: --endpoint HOST:PORT or BRAID_ENDPOINT.",
        )
    }

    /// The flags that another `braid` command needs to reach the same cluster. Those that are in the environment, or that
    /// are the defaults, needn't be repeated.
    pub fn flags(&self) -> String {
        let mut flags = String::new();
        if !self.given.is_empty() && std::env::var_os("BRAID_ENDPOINT").is_none() {
            flags += &format!("--endpoint {} ", self.given.join(","));
        }
        if let Some(file) = self.key_file.as_ref().filter(|_| std::env::var_os("BRAID_KEY_FILE").is_none()) {
            flags += &format!("--key-file {} ", file.display());
        }
        if let Some(ca) = self.ca.as_ref().filter(|_| std::env::var_os("BRAID_CA").is_none()) {
            flags += &format!("--ca {} ", ca.display());
        }
        flags
    }

    /// The user's zone. An empty variable names none.
    pub fn zone(&self) -> Option<String> {
        self.client_zone.clone().filter(|zone| !zone.is_empty())
    }

    /// The user's access key.
    pub fn key(&self) -> Result<Option<AccessKey>, Failure> {
        let (name, text) = match (&self.key_file, std::env::var("BRAID_KEY")) {
            (Some(path), variable) => {
                if variable.is_ok_and(|key| !key.is_empty())
                    && std::env::var_os("BRAID_KEY_FILE").is_some_and(|file| file == *path)
                {
                    print_stderr("warning: BRAID_KEY is not used, because BRAID_KEY_FILE is set");
                }
                let read = text::read_blocking(path);
                (path.display().to_string(), read.map_err(|e| Failure::usage(format!("{}: {e}", path.display())))?)
            }
            (None, Ok(text)) => ("BRAID_KEY".to_string(), text),
            (None, Err(_)) => return Ok(None),
        };
        text.parse().map(Some).map_err(|e: Error| Failure::usage(format!("{name}: {e}")))
    }

    /// The trusted CA.
    pub async fn believed(&self) -> Result<Option<ClientTls>, Failure> {
        let Some(path) = &self.ca else {
            let secure = !self.given.is_empty() && self.given.iter().all(|address| address.starts_with("https://"));
            return match secure {
                true => Err(Failure::usage("the endpoints begin with https://, but no CA certificate is configured")
                    .hint("Name its PEM file: --ca FILE or BRAID_CA.")),
                false => Ok(None),
            };
        };
        let wrong = |why: String| Failure::usage(format!("--ca {}: {why}", path.display()));
        let pem = text::read_bytes(path).await.map_err(|e| wrong(e.to_string()))?;
        ClientTls::new(&pem).map(Some).map_err(|e| wrong(e.to_string()))
    }
}

/// A node has answered, and does not serve this program.
fn refused(error: Error) -> Failure {
    // The node has just started, and has not found the others yet; or it has lost them.
    let is_alone = error.reason() == Some(Reason::NoLeader);
    let failure = Failure::from(error);
    if !is_alone {
        return failure;
    }
    failure.hint(
        "A node answers, but it waits for the other nodes of its cluster.\n\
         Start the initial members. On each machine: systemctl start braid",
    )
}

/// One of the addresses where something accepts connections.
async fn listening(addresses: &[String]) -> Option<&str> {
    for address in addresses {
        let connected = TcpStream::connect(host_and_port(address));
        if tokio::time::timeout(PROBE, connected).await.is_ok_and(|it| it.is_ok()) {
            return Some(address);
        }
    }
    None
}

fn host_and_port(endpoint: &str) -> &str {
    endpoint.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/')
}

/// How long one address may take to accept a connection, or to say why it refuses to serve.
const PROBE: Duration = Duration::from_millis(300);

/// Users who forgot to start a cluster should not wait half a minute for the error.
const CONNECT_PATIENCE_MAX: Duration = Duration::from_secs(3);

/// Between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_node_is_where_the_hint_says() {
        let configuration = include_str!("../../packaging/node.toml");
        assert!(configuration.contains(&format!("client_listen = {:?}", PACKAGED)), "{configuration}");
    }
}
