//! What a node's certificate says: which node of which cluster it is for.
//!
//! The name is a URI among the certificate's alternative names, in the form of a SPIFFE id
//! (<https://spiffe.io/docs/latest/spiffe-about/spiffe-concepts/>), so that any CA that issues those can be used.
//!
//! Not here: whether the certificate is valid, which TLS checks; and whether the cluster still has that node.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::tls::TlsError;

const SCHEME: &str = "spiffe://";

/// A node of a cluster, as certificates name it: `spiffe://CLUSTER/zone/ZONE/node/ID`.
///
/// ```
/// use braid_transport::NodeName;
///
/// let name: NodeName = "spiffe://orders/zone/eu-1a/node/7".parse().unwrap();
/// assert_eq!((name.cluster.as_str(), name.zone.as_str(), name.node), ("orders", "eu-1a", 7));
/// assert_eq!(name.to_string(), "spiffe://orders/zone/eu-1a/node/7");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName {
    /// The cluster's name. Only nodes of the same cluster talk to each other.
    pub cluster: String,
    /// The node's availability zone.
    pub zone: String,
    /// The node's id.
    pub node: u64,
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/zone/{}/node/{}", self.cluster, self.zone, self.node)
    }
}

/// A text that names no node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not like {SCHEME}CLUSTER/zone/ZONE/node/ID")]
pub struct NoNodeName;

impl FromStr for NodeName {
    type Err = NoNodeName;

    fn from_str(text: &str) -> Result<NodeName, NoNodeName> {
        let parts: Vec<&str> = text.strip_prefix(SCHEME).ok_or(NoNodeName)?.split('/').collect();
        match parts[..] {
            [cluster, "zone", zone, "node", node] if !cluster.is_empty() && !zone.is_empty() => {
                let id: u64 = node.parse().map_err(|_| NoNodeName)?;
                // One node has one name: not also "+7" or "07".
                let name = NodeName { cluster: cluster.into(), zone: zone.into(), node: id };
                if id > 0 && id.to_string() == node { Ok(name) } else { Err(NoNodeName) }
            }
            _ => Err(NoNodeName),
        }
    }
}

/// A node's certificate, without its keys and signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCertificate {
    /// The node that it is for.
    pub name: NodeName,
    /// When it stops being valid.
    pub expires: SystemTime,
}

impl NodeCertificate {
    /// Reads a certificate that TLS has verified, or that is this node's own.
    pub(crate) fn read(der: &CertificateDer<'_>) -> Result<NodeCertificate, TlsError> {
        let malformed = |why: &dyn fmt::Display| TlsError::new(format!("a certificate can't be read: {why}"));
        let (_, certificate) = X509Certificate::from_der(der).map_err(|e| malformed(&e))?;
        let names = certificate.subject_alternative_name().map_err(|e| malformed(&e))?;
        let names = names.iter().flat_map(|it| &it.value.general_names);
        let uris = names.filter_map(|name| if let GeneralName::URI(uri) = name { Some(*uri) } else { None });
        // A certificate with two names could be shown for either.
        let found: Vec<NodeName> = uris.filter_map(|uri| uri.parse().ok()).collect();
        let [name] = &found[..] else {
            let count = found.len();
            return Err(TlsError::new(format!(
                "a node's certificate has exactly one URI like {SCHEME}CLUSTER/zone/ZONE/node/ID among its alternative \
                 names; this one has {count}"
            )));
        };
        let expires_s = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or_default();
        Ok(NodeCertificate { name: name.clone(), expires: SystemTime::UNIX_EPOCH + Duration::from_secs(expires_s) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_has_one_name() {
        for text in [
            "spiffe://c/zone/a/node/0",
            "spiffe://c/zone/a/node/07",
            "spiffe://c/zone/a/node/+7",
            "spiffe://c/zone/a/node/7/",
            "spiffe://c/zone//node/7",
            "spiffe:///zone/a/node/7",
            "spiffe://c/zone/a/b/node/7",
            "https://c/zone/a/node/7",
            "",
        ] {
            assert_eq!(text.parse::<NodeName>(), Err(NoNodeName), "{text}");
        }
    }
}
