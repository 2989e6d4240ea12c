//! Takes new machines into the cluster: gives each an id, a certificate, and the secrets that all nodes share.
//!
//! Invariant: nothing is stored here. The new node registers when it starts, as every node does. If two machines get the
//! same id before either has started, only the first to start can join.

use std::path::PathBuf;

use braid_env::text;
use braid_stream::catalog::{Catalog, Node};
use braid_stream::ids::{NodeId, Zone};
use braid_transport::NodeName;

use super::Admin;
use crate::authority::{Authority, RENEWED_VALID};
use crate::call::{Call, Error, Reason};
use crate::config::{Founder, NodeConfig};

/// What a new node needs.
pub struct Admission {
    /// Its id.
    pub node: NodeId,
    /// The cluster's name, as certificates have it.
    pub cluster: String,
    /// Names and contents of files.
    pub files: Vec<(&'static str, String)>,
    /// The founding nodes, which every node's configuration lists.
    pub founders: Vec<Founder>,
    /// Names and values of settings that all nodes need alike.
    pub settings: Vec<(&'static str, String)>,
}

/// What this node can give to new ones.
pub(super) struct JoinSecrets {
    /// Files that are the same on every node, by the name that they get.
    files: Vec<(&'static str, PathBuf)>,
    oidc_issuer: Option<String>,
    founders: Vec<Founder>,
    settings: Vec<(&'static str, String)>,
    load_balancers: Vec<String>,
}

impl JoinSecrets {
    /// `None`: this node can't certify others.
    pub fn new(config: &NodeConfig) -> Option<JoinSecrets> {
        let peers = config.peer_tls.as_ref()?;
        let key = config.peer_tls_ca_key.clone()?;
        let mut files = vec![("ca.pem", peers.ca.clone()), ("ca.key", key)];
        files.extend(config.credentials.iter().map(|path| ("keys.toml", path.clone())));
        files.extend(config.cluster_key.iter().map(|path| ("cluster.key", path.clone())));
        files.extend(config.oidc_keys.iter().map(|path| ("oidc-keys.json", path.clone())));
        let mut settings = config.to_share();
        if let Some(mut store) = config.object_store_config().filter(|store| store.directory().is_none()) {
            // The new node's configuration names its own copies. An older `braid node join` skips them, and its node then
            // refuses to start, which is better than a node without the bucket.
            files.extend(store.key_file.take().map(|path| ("object-store.key", path)));
            files.extend(store.ca_file.take().map(|path| ("object-store-ca.pem", path)));
            settings.push(("object_store", store.url.clone()));
            settings.extend(store.s3_settings());
        }
        Some(JoinSecrets {
            files,
            oidc_issuer: config.oidc_issuer.clone(),
            founders: config.cluster.clone(),
            settings,
            load_balancers: config.load_balancer_names.clone(),
        })
    }
}

impl Admin {
    /// Takes in a machine that others will reach at `host`. `new_zone`: whether it may be the first one of its zone.
    pub async fn take_in(&self, call: &Call, zone: &Zone, host: &str, new_zone: bool) -> Result<Admission, Error> {
        let (Some(secrets), Some(name)) = (&self.join_secrets, self.dialer.name()) else {
            let why = "this node has no peer_tls_ca_key, so it can't certify others: add the node with `braid cluster \
                       certify --add` where the CA's key is";
            return Err(Error::new(Reason::NotPossible, why));
        };
        let catalog = self.cluster.current_catalog(call).await?;
        let (last, mut zones) = catalog.state(|c| {
            let known = c.nodes().keys().next_back().copied();
            (known, c.nodes().values().map(|node| node.zone.as_str().to_owned()).collect::<Vec<_>>())
        });
        zones.sort();
        zones.dedup();
        if !new_zone && !zones.iter().any(|known| known == zone.as_str()) {
            let zone = zone.as_str();
            let known = zones.join(", ");
            let why =
                format!("no node is in zone {zone:?} yet, only in {known}; if it is not misspelt, say that it is new");
            return Err(Error::invalid("zone", why));
        }
        let founders = catalog.state(|c| contacts(c, &secrets.founders));
        let listed = secrets.founders.iter().map(|founder| founder.id).max();
        let node = NodeId(last.max(listed).map_or(0, |highest| highest.0) + 1);
        let mut files = Vec::new();
        for (name, path) in &secrets.files {
            let unreadable = |why: String| Error::new(Reason::NotPossible, format!("{}: {why}", path.display()));
            files.push((*name, text::read(path).await.map_err(|e| unreadable(e.to_string()))?));
        }
        let failed = |e: crate::authority::AuthorityError| Error::invalid("host", e);
        let authority = Authority::open(&files[0].1, &files[1].1).map_err(failed)?;
        let authority = authority.with_shared_names(&secrets.load_balancers).map_err(failed)?;
        let name = NodeName { zone: zone.as_str().into(), node: node.0, ..name };
        let certified = authority.certify(&name, host, RENEWED_VALID).map_err(failed)?;
        files.extend([("node.pem", certified.certificate), ("node.key", certified.key)]);
        // Not among the settings: an older `braid node join` writes all of those but skips unknown files, and a node with an
        // issuer and no keys does not start.
        files.extend(secrets.oidc_issuer.clone().map(|issuer| ("oidc-issuer", issuer)));
        let mut settings = secrets.settings.clone();
        if !secrets.load_balancers.is_empty() {
            settings.push(("load_balancer_names", secrets.load_balancers.join(",")));
        }
        if !founders.iter().any(|founder| founder.zone == *zone) {
            settings.push(("new_zone", "on".into()));
        }
        Ok(Admission { node, cluster: name.cluster, files, founders, settings })
    }
}

/// The nodes that a new one asks first: the founders, or those that vote in the catalog now if a founder has left or the
/// cluster has grown from one node.
fn contacts(catalog: &Catalog, founders: &[Founder]) -> Vec<Founder> {
    let voter = |id: &NodeId| {
        let Node { zone, addresses, .. } = catalog.nodes().get(id)?.clone();
        Some(Founder { id: *id, zone, peer_address: addresses.peer, client_address: addresses.client })
    };
    let voters: Vec<Founder> = catalog.voters().iter().filter_map(voter).collect();
    // A configuration names one node, or three and more.
    let is_list = voters.len() == 1 || voters.len() >= 3;
    let has_lost_founder = founders.iter().any(|founder| catalog.departure(founder.id).is_some());
    if is_list && (has_lost_founder || voters.len() > founders.len()) { voters } else { founders.to_vec() }
}
