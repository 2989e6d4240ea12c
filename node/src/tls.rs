//! Certificates: read from files, and read again when they change.
//!
//! ```text
//!  certificate, key ─────────────────▶ shown
//!  the CA's key ──▶ half of its time is over? ─▶ a new one, in memory only, is shown instead
//! ```
//! Invariant: if the files can't be used, the last good ones stay in use, and the log says so once.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::wall_ms;
use braid_env::{text, time};
use braid_stream::ids::{NodeId, Zone};
use braid_transport::{ClientTls, NodeTls, ServerTls, TlsError, host_of};
use bytes::Bytes;

use crate::authority::{AuthorityError, Shown, have_same_issuer, only_certificates};
use crate::config::{NodeConfig, PeerTlsFiles, TlsFiles};

/// How often the files are read. That is often enough: a certificate is renewed days before the old one expires.
const LOOK: Duration = Duration::from_secs(2);

const CLIENT_PORT: &str = "client port";

/// Why one of the files can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {}: {}", self.setting, self.path.display(), self.why)]
pub struct TlsFileError {
    /// The setting that names the file.
    pub setting: &'static str,
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub why: String,
}

/// The certificates that a node presents and trusts, as PEM. A text is empty if the node has none.
#[derive(Clone, Default)]
pub struct Certificates {
    pub peer: String,
    pub client: String,
    pub authorities: String,
    /// Whether the node makes its own certificates.
    pub has_ca_key: bool,
}

/// The certificates that the ports use now. They differ from the files if those are unusable, or were renewed. Clones share them.
#[derive(Clone, Default)]
pub struct CertificatesInUse(Arc<Mutex<Certificates>>);

impl CertificatesInUse {
    pub fn get(&self) -> Certificates {
        self.0.lock().expect("no panic while locked").clone()
    }
}

/// Files that belong together, as they were when last used.
pub struct Followed {
    port: &'static str,
    /// The certificate and its key; then, if there are any, the CAs' certificates and the key of one of them. With that key,
    /// the client port also follows the peer port's certificate.
    files: Vec<(&'static str, PathBuf)>,
    used: Vec<Bytes>,
    /// The same, with the renewed certificate and key if there are any.
    shown: Vec<Bytes>,
    /// When another certificate has to be shown, although the files are the same: a time of [`wall_ms`].
    until_ms: u64,
    hosts: Hosts,
    #[allow(clippy::type_complexity, reason = "a name would not say more")]
    replace: Box<dyn Fn(&[Bytes]) -> Result<(), TlsError> + Send>,
}

/// Where clients reach the node.
struct Hosts {
    own: String,
    load_balancers: Vec<String>,
}

impl Hosts {
    fn new(config: &NodeConfig) -> Hosts {
        Hosts { own: host_of(&config.client_advertise).into(), load_balancers: config.load_balancer_names.clone() }
    }
}

/// Opens the client port's certificate.
pub async fn open_clients(config: &NodeConfig, files: &TlsFiles) -> Result<(ServerTls, Followed), TlsFileError> {
    let mut files = vec![("tls_certificate", files.certificate.clone()), ("tls_key", files.key.clone())];
    if let (Some(peers), Some(key)) = (&config.peer_tls, &config.peer_tls_ca_key) {
        files.extend([("peer_tls_ca", peers.ca.clone()), ("peer_tls_ca_key", key.clone())]);
        files.push(("peer_tls_certificate", peers.certificate.clone()));
    }
    let (used, hosts) = (read(&files).await?, Hosts::new(config));
    let (shown, until_ms) = shown(&used, &hosts).map_err(|e| unusable(&files, &e))?;
    let tls = ServerTls::new(&shown[0], &shown[1]).map_err(|e| unusable(&files, &e))?;
    let replaced = tls.clone();
    let replace = Box::new(move |new: &[Bytes]| replaced.replace(&new[0], &new[1]));
    Ok((tls, Followed { port: CLIENT_PORT, files, used, shown, until_ms, hosts, replace }))
}

/// How to verify other nodes' client ports. A node with TLS but without `tls_ca` trusts none: it never falls back to clear text.
pub async fn open_client_ca(config: &NodeConfig) -> Result<Option<ClientTls>, TlsFileError> {
    let Some(path) = &config.tls_ca else { return Ok(config.tls.as_ref().map(|_| ClientTls::pinned(Vec::new()))) };
    let tls = ClientTls::new(&read_one("tls_ca", path).await?);
    tls.map(Some).map_err(|error| unusable(&[("tls_ca", path.clone())], &error))
}

/// Opens the certificate that this node shows to other nodes. It must name the configured node.
pub async fn open_peers(config: &NodeConfig, files: &PeerTlsFiles) -> Result<(NodeTls, Followed), TlsFileError> {
    let mut files = vec![
        ("peer_tls_certificate", files.certificate.clone()),
        ("peer_tls_key", files.key.clone()),
        ("peer_tls_ca", files.ca.clone()),
    ];
    files.extend(config.peer_tls_ca_key.iter().map(|key| ("peer_tls_ca_key", key.clone())));
    let (used, hosts) = (read(&files).await?, Hosts::new(config));
    let (shown, until_ms) = shown(&used, &hosts).map_err(|e| unusable(&files, &e))?;
    let tls = NodeTls::new(&shown[0], &shown[1], &shown[2]).map_err(|e| unusable(&files, &e))?;
    let name = tls.certificate().name;
    if (NodeId(name.node), name.zone.as_str()) != (config.node_id, Zone::as_str(&config.zone)) {
        let (node, zone) = (config.node_id, config.zone.as_str());
        return Err(unusable(&files, &format!("it is for {name}, and this is node {node} in zone {zone}")));
    }
    let replaced = tls.clone();
    let replace = Box::new(move |new: &[Bytes]| replaced.replace(&new[0], &new[1], &new[2]));
    Ok((tls, Followed { port: "peer port", files, used, shown, until_ms, hosts, replace }))
}

/// The files with the certificate and key to show now, and until when.
fn shown(files: &[Bytes], hosts: &Hosts) -> Result<(Vec<Bytes>, u64), AuthorityError> {
    let mut files = files.to_vec();
    let [certificate, key, authorities, ca_key, rest @ ..] = &mut files[..] else { return Ok((files, u64::MAX)) };
    // PEM is ASCII. What is not does not decode.
    let text = |file: &Bytes| String::from_utf8_lossy(file).into_owned();
    let peer_certificate = text(rest.first().unwrap_or(&*certificate));
    let Shown { renewed, until_ms } = Shown::decide_for_node(
        &text(certificate),
        Some(&peer_certificate),
        &text(authorities),
        &text(ca_key),
        &hosts.own,
        &hosts.load_balancers,
    )?;
    if let Some(renewed) = renewed {
        (*certificate, *key) = (renewed.certificate.into(), renewed.key.into());
    }
    Ok((files, until_ms))
}

impl Followed {
    /// Reads the files regularly and uses new ones, and renews the certificate in time, until dropped.
    pub fn follow(self, in_use: CertificatesInUse) -> impl Future<Output = ()> {
        self.publish(&in_use);
        self.follow_changes(in_use)
    }

    fn publish(&self, in_use: &CertificatesInUse) {
        let mut certificates = in_use.0.lock().expect("no panic while locked");
        if self.port == CLIENT_PORT {
            // A renewal outlasts its CA's removal only if the same CA has signed the file for the peer port.
            let lasts = self.used.get(4).is_none_or(|peer| have_same_issuer(&self.used[0], peer));
            certificates.client = only_certificates(if lasts { &self.shown[0] } else { &self.used[0] });
        } else {
            certificates.peer = only_certificates(&self.shown[0]);
            certificates.authorities = only_certificates(&self.shown[2]);
            certificates.has_ca_key = self.shown.len() > 3;
        }
    }

    async fn follow_changes(mut self, in_use: CertificatesInUse) {
        let mut last = None;
        loop {
            time::sleep(LOOK).await;
            let Some(replaced) = self.look().await else { continue };
            let port = self.port;
            match replaced {
                Ok(whose) => {
                    tracing::info!("the {port} uses {whose}");
                    self.publish(&in_use);
                    last = None;
                }
                // Log each error only once, however long it lasts. It may be temporary: perhaps only one of the files has
                // been written so far.
                Err(error) if last.as_ref() != Some(&error) => {
                    tracing::warn!("the {port} goes on with the last good certificate: {error}");
                    last = Some(error);
                }
                Err(_) => {}
            }
        }
    }

    /// Uses other files or another certificate if it is time. Returns where it comes from; `None` if all stays as it is.
    async fn look(&mut self) -> Option<Result<String, TlsFileError>> {
        match read(&self.files).await {
            Ok(found) if found == self.used && wall_ms() < self.until_ms => None,
            Ok(found) => Some(self.take(found)),
            Err(error) => Some(Err(error)),
        }
    }

    /// Uses these files. Returns where the certificate comes from.
    fn take(&mut self, files: Vec<Bytes>) -> Result<String, TlsFileError> {
        let (shown, until_ms) = shown(&files, &self.hosts).map_err(|e| unusable(&self.files, &e))?;
        (self.replace)(&shown).map_err(|e| unusable(&self.files, &e))?;
        let renewed = shown[0] != files[0];
        (self.used, self.until_ms) = (files, until_ms);
        self.shown = shown;
        let file = self.files[0].1.display();
        Ok(if renewed { "a new certificate of its own".into() } else { format!("the certificate that {file} has now") })
    }
}

/// The certificate's file stands for all of them.
fn unusable(files: &[(&'static str, PathBuf)], why: &dyn fmt::Display) -> TlsFileError {
    let (setting, path) = &files[0];
    TlsFileError { setting, path: path.clone(), why: why.to_string() }
}

async fn read(files: &[(&'static str, PathBuf)]) -> Result<Vec<Bytes>, TlsFileError> {
    let mut found = Vec::new();
    for (setting, path) in files {
        found.push(read_one(setting, path).await?);
    }
    Ok(found)
}

async fn read_one(setting: &'static str, path: &Path) -> Result<Bytes, TlsFileError> {
    let unusable = |why: String| TlsFileError { setting, path: path.to_path_buf(), why };
    let pem = text::read_bytes(path).await.map_err(|e| unusable(e.to_string()))?;
    // Later errors concern the files together, and can't say which of them is empty or of the wrong kind.
    let label = if setting.ends_with("_key") { "PRIVATE KEY" } else { "CERTIFICATE" };
    if !String::from_utf8_lossy(&pem).contains(label) {
        return Err(unusable(format!("there is no {} in it, as PEM", label.to_lowercase())));
    }
    Ok(pem.into())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // it writes the files that an operator writes
mod tests {
    use std::collections::BTreeSet;

    use braid_env::seam::Seams;
    use braid_env::time::{WallClock, unix_ms};
    use braid_transport::NodeName;

    use super::*;
    use crate::authority::{Authority, Certified, leads_to};

    const HOUR_MS: u64 = 3_600_000;

    fn config_in(dir: &Path) -> NodeConfig {
        let config = NodeConfig::of(&[
            ("node_id", &7),
            ("zone", &"a"),
            ("data_dir", &dir.display()),
            ("cluster", &"id=7,zone=a,peer=127.0.0.1:7071,client=127.0.0.1:7070"),
            ("insecure", &"on"),
        ]);
        config.unwrap()
    }

    #[tokio::test]
    async fn a_separate_certificate_of_the_old_ca_is_reported_as_long_as_it_is_in_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        };
        let (old, old_ca) = Authority::create("old").unwrap();
        let (new, new_ca) = Authority::create("new").unwrap();
        let name = NodeName { cluster: "c".into(), zone: "a".into(), node: 7 };
        let certify = |authority: &Authority| authority.certify(&name, "::1", Duration::from_secs(7_200)).unwrap();
        let client = certify(&old);
        let files =
            TlsFiles { certificate: file("client.pem", &client.certificate), key: file("client.key", &client.key) };
        let mut config = config_in(dir.path());
        config.peer_tls_ca_key = Some(file("ca.key", &new_ca.key));

        // Without the old CA, a node recognizes its certificates only by the issuer of the peer port's.
        for (peer_signer, reported_ca) in [(&old, &new_ca), (&new, &old_ca)] {
            let peer = certify(peer_signer);
            config.peer_tls = Some(PeerTlsFiles {
                certificate: file("node.pem", &peer.certificate),
                key: file("node.key", &peer.key),
                ca: file("ca.pem", &format!("{}{}", old_ca.certificate, new_ca.certificate)),
            });
            let (_, followed) = open_clients(&config, &files).await.unwrap();
            let in_use = CertificatesInUse::default();
            followed.publish(&in_use);
            assert!(leads_to(&in_use.get().client, &reported_ca.certificate));
        }
    }

    #[tokio::test]
    async fn a_node_with_the_key_of_its_ca_never_shows_an_expired_certificate() {
        let wall = WallClock::starting_at(1_800_000_000_000);
        let _here = Seams::real().with_wall_clock(&wall).enter();
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        };
        let (authority, ca) = Authority::create("c").unwrap();
        let name = NodeName { cluster: "c".into(), zone: "a".into(), node: 7 };
        let certify = || authority.certify(&name, "::1", Duration::from_secs(2 * 3_600)).unwrap();
        let Certified { certificate, key } = certify();
        let files = PeerTlsFiles {
            certificate: file("node.pem", &certificate),
            key: file("node.key", &key),
            ca: file("ca.pem", &ca.certificate),
        };
        let mut config = config_in(dir.path());
        let mut shown = BTreeSet::new();

        // For a day, somebody writes certificates that are valid for two hours, in each hour a new one.
        let (tls, mut followed) = open_peers(&config, &files).await.unwrap();
        let mut check = |wall: &WallClock, tls: &NodeTls| {
            let expires = unix_ms(tls.certificate().expires);
            assert!(expires > wall.now_ms(), "it expired {} ms ago", wall.now_ms() - expires);
            shown.insert(expires);
        };
        for _ in 0..24 {
            wall.jump(HOUR_MS.cast_signed());
            let Certified { certificate, key } = certify();
            file("node.pem", &certificate);
            file("node.key", &key);
            followed.look().await.expect("the files have changed").unwrap();
            check(&wall, &tls);
        }
        // For a year, nobody does: the node has the CA's key.
        config.peer_tls_ca_key = Some(file("ca.key", &ca.key));
        let (tls, mut followed) = open_peers(&config, &files).await.unwrap();
        for _ in 0..365 {
            wall.jump(24 * HOUR_MS.cast_signed());
            if let Some(replaced) = followed.look().await {
                replaced.unwrap();
            }
            check(&wall, &tls);
        }
        assert!(shown.len() > 24 + 365 / 90, "{} certificates", shown.len());
    }
}
