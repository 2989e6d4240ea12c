//! `braid console`: serves the web console for a cluster. The crate `braid-console` has the server and the pages.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_client::{Client, ClientOptions, ErrorKind};
use braid_console::{Console, Options, StartError, Tls};
use braid_env::text;
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::interrupt::stopped;
use crate::output::{Format, note, print_json, print_line};

/// Serve the web console: nodes, shards, records, consumers and pipelines
///
/// The console has no rights of its own. On a secured cluster, each user signs in with an access key.
///
/// Beyond loopback it needs a certificate, and a cluster that asks for keys. It runs until Ctrl-C.
///
/// Examples:
///   braid console
///   braid console --endpoint https://node-1:7070 --ca ca.pem
///   braid console --listen 0.0.0.0:7080 --host console.example.com \
///     --tls-cert console.pem --tls-key console.key
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The IP address (or localhost) and port to serve on; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7080", value_parser = listen_address)]
    listen: SocketAddr,

    /// A DNS name by which browsers reach the console, besides localhost; repeat it for several
    #[arg(long = "host", value_name = "NAME")]
    hosts: Vec<String>,

    /// A PEM file with the console's certificate, followed by its chain
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,

    /// A PEM file with the certificate's private key
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,

    /// Serve other machines without TLS, or for a cluster that asks for no keys
    #[arg(long)]
    insecure: bool,
}

/// A page should say soon that the cluster does not respond. It asks again by itself.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The console must start while the cluster is down, so it waits only briefly for a first response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    refuse_key(endpoints, format)?;
    let mut options = options(args.listen, endpoints.addresses(), command_flags(endpoints));
    options.client.tls = endpoints.believed().await?;
    options.client.zone = endpoints.zone();
    options.client.call_timeout = endpoints.patience.min(CALL_TIMEOUT_MAX);
    (options.hosts, options.insecure) = (args.hosts, args.insecure);
    if let (Some(certificate), Some(key)) = (&args.tls_cert, &args.tls_key) {
        let (certificate, key) = (read("--tls-cert", certificate).await?, read("--tls-key", key).await?);
        options.tls = Some(Tls::new(certificate.as_bytes(), key.as_bytes())?);
    }
    probe(&options, format).await?;
    let console = Console::bind(options).await?;
    match format {
        Format::Json => print_json(&json!({ "url": console.url() }))?,
        Format::Table => print_line(&format!("The console is at {}   Stop: Ctrl-C", console.url()))?,
    }
    tokio::select! {
        never = console.serve() => match never {},
        () = stopped() => Ok(()),
    }
}

fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let numeric = text.strip_prefix("localhost:").map_or_else(|| text.to_owned(), |port| format!("127.0.0.1:{port}"));
    numeric.parse().map_err(|_| "give an IP address and a port, such as 127.0.0.1:7080; a DNS name belongs in --host")
}

/// The options of a console without TLS.
pub fn options(listen: SocketAddr, endpoints: Vec<String>, command_flags: Vec<String>) -> Options {
    let mut client = ClientOptions::default();
    client.call_timeout = CALL_TIMEOUT_MAX;
    Options { listen, tls: None, hosts: Vec::new(), insecure: false, endpoints, client, command_flags }
}

/// A shell that is set up for the cluster has a key in its environment. That is no mistake, but the flag is.
fn refuse_key(endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let variable = std::env::var_os("BRAID_KEY_FILE").map(PathBuf::from);
    if endpoints.key_file.is_some() && endpoints.key_file != variable {
        return Err(Failure::usage("--key-file: the console has no key of its own; users sign in with theirs"));
    }
    if variable.is_some() || std::env::var_os("BRAID_KEY").is_some() {
        note(format, "The console does not use the access key in your environment: sign in with it.");
    }
    Ok(())
}

/// Fails on malformed endpoints, and warns of a cluster that does not respond.
async fn probe(options: &Options, format: Format) -> Result<(), Failure> {
    let mut client = options.client.clone();
    client.call_timeout = client.call_timeout.min(PROBE_TIMEOUT);
    match Client::connect(options.endpoints.clone(), client).await {
        Err(error) if error.kind() == ErrorKind::InvalidArgument => return Err(error.into()),
        Err(error) if error.reason().is_none() => note(format, &format!("warning: {error}")),
        _ => {}
    }
    Ok(())
}

/// Also the flags that came from the environment: a command that is copied from a page runs in another shell, and must not
/// change another cluster.
fn command_flags(endpoints: &Endpoints) -> Vec<String> {
    let endpoint = (!endpoints.given.is_empty()).then(|| ["--endpoint".to_owned(), endpoints.given.join(",")]);
    endpoint.into_iter().flatten().collect()
}

async fn read(flag: &str, path: &Path) -> Result<String, Failure> {
    text::read(path).await.map_err(|error| Failure::usage(format!("{flag} {}: {error}", path.display())))
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Failure {
        match error {
            StartError::TlsRequired(_) => Failure::usage(error.to_string())
                .hint("Give --tls-cert and --tls-key. Inside a container or a private network, --insecure skips TLS."),
            StartError::Listen(..) => Failure::failed(error.to_string()),
            StartError::Certificate(_) | StartError::Host(_) => Failure::usage(error.to_string()),
        }
    }
}
