//! Connects to another Braid cluster, as a mirror's source or as a delivery's destination.
//!
//! Invariant: the client reaches only the spec's endpoints, and the operator allows each of them. Otherwise the other cluster could
//! name any address as a leader's.

use braid_client::{AccessKey, Client, ClientOptions, ClientTls, PutRecord};
use braid_pipeline::{RemoteCluster, secret};
use tokio::sync::OnceCell;

use crate::context::Context;
use crate::egress::CONNECT_TIMEOUT;
use crate::stall::Stall;

/// A cluster that may be unreachable for now.
pub struct Remote {
    endpoints: Vec<String>,
    options: ClientOptions,
    client: OnceCell<Client>,
}

impl Remote {
    /// Does no network I/O.
    pub fn new(context: &Context, cluster: &RemoteCluster) -> Result<Remote, Stall> {
        let egress = &context.worker.egress;
        for endpoint in &cluster.endpoints {
            egress.allow(endpoint)?;
        }
        let mut options = ClientOptions::default();
        options.connect_timeout = CONNECT_TIMEOUT;
        options.endpoints_only = true;
        options.key = access_key(context).map(|(id, secret)| AccessKey::new(id, secret)).transpose()?;
        if cluster.uses_tls() {
            let pem = if cluster.ca.is_empty() { egress.ca_pem.as_ref() } else { Some(&cluster.ca) };
            let pem =
                pem.ok_or_else(|| Stall("the other cluster's CA is not known: give it with --remote-ca".into()))?;
            let tls = ClientTls::new(pem.as_bytes());
            options.tls = Some(tls.map_err(|error| Stall::caused_by("the other cluster's CA", &error))?);
        }
        Ok(Remote { endpoints: cluster.endpoints.clone(), options, client: OnceCell::new() })
    }

    pub async fn client(&self) -> Result<&Client, Stall> {
        let connected = self.client.get_or_try_init(|| Client::connect(self.endpoints.clone(), self.options.clone()));
        connected.await.map_err(|error| Stall::caused_by("the other cluster", &error))
    }
}

/// The id and the secret.
pub fn access_key(context: &Context) -> Option<(&str, &str)> {
    let secret = |name| context.secrets.get(name).map(String::as_str);
    secret(secret::REMOTE_ACCESS_KEY_ID).zip(secret(secret::REMOTE_SECRET_ACCESS_KEY))
}

/// What counts towards a stream's limits.
pub fn record_size(record: &PutRecord) -> u64 {
    (record.partition_key().len() + record.data().len() + record.metadata().as_bytes().len()) as u64
}
