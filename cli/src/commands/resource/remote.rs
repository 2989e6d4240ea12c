//! The flags with which a resource reaches another cluster, or Kinesis.

use std::path::PathBuf;

use braid_client::{AccessKey, Client, ClientTls};
use braid_pipeline::{RemoteCluster, secret};

use super::secrets::Source;
use crate::exit::Failure;

// A doc comment would replace the command's help.
#[derive(clap::Args)]
pub struct RemoteKey {
    /// A file with the other site's access key, ID:SECRET
    #[arg(long, value_name = "FILE", conflicts_with = "remote_key_env")]
    remote_key_file: Option<PathBuf>,
    /// The environment variable with that key
    #[arg(long, value_name = "VARIABLE")]
    remote_key_env: Option<String>,
}

// The same holds here.
#[derive(clap::Args)]
pub struct RemoteFlags {
    #[command(flatten)]
    pub key: RemoteKey,
    /// The certificate of the other cluster's CA [default: the workers' ca_file]
    #[arg(long, value_name = "FILE")]
    remote_ca: Option<PathBuf>,
}

impl RemoteKey {
    pub fn source(&self) -> Source<'_> {
        Source { stem: "remote-key", file: &self.remote_key_file, variable: &self.remote_key_env }
    }
}

impl RemoteFlags {
    /// `cluster` is `None` if the resource reaches none.
    pub fn apply(&self, cluster: Option<&mut RemoteCluster>) -> Result<(), Failure> {
        let Some(file) = &self.remote_ca else { return Ok(()) };
        let cluster =
            cluster.ok_or_else(|| Failure::usage("--remote-ca applies only to braid+https:// destinations"))?;
        let unusable =
            |error: &dyn std::fmt::Display| Failure::usage(format!("--remote-ca {}: {error}", file.display()));
        cluster.ca = braid_env::text::read_blocking(file).map_err(|error| unusable(&error))?;
        ClientTls::new(cluster.ca.as_bytes()).map(drop).map_err(|error| unusable(&error))
    }

    /// Connects this program, and not a worker, to the other cluster.
    pub async fn connect(&self, endpoints: &str) -> Result<Client, Failure> {
        let mut cluster = RemoteCluster::default();
        cluster.set_endpoints(endpoints);
        self.apply(Some(&mut cluster))?;
        let mut builder = Client::builder().endpoints(&cluster.endpoints.join(",")).endpoints_only(true);
        if let Ok(tls) = ClientTls::new(cluster.ca.as_bytes()) {
            builder = builder.tls(tls);
        }
        let names = [secret::REMOTE_ACCESS_KEY_ID, secret::REMOTE_SECRET_ACCESS_KEY];
        let secrets = self.key.source().read(&names)?;
        if let [Some(id), Some(secret)] = names.map(|name| secrets.get(name)) {
            builder = builder.key(AccessKey::new(id, secret)?);
        }
        builder.connect().await.map_err(|error| Failure::from(error).prefixed("--from: "))
    }
}
