//! A cluster as production runs it: its client port speaks TLS, and it checks access keys and signatures.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use braid_client::{Client, ClientTls};
use braid_jepsen::cluster::{BOUND, Cluster, KEY, NODES};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use super::braid::{Braid, LOOK_AGAIN, unthrottled};

pub async fn start(program: &Path, settings: &str) -> Braid {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let file = |name: &str, text: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("a file for the nodes");
        path
    };
    let (ca_key, key) = (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = ca.self_signed(&ca_key).expect("a CA");
    let host = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
    let certificate = host.signed_by(&key, &Issuer::new(ca, ca_key)).expect("a certificate");
    let (id, secret) = KEY.split_once(':').expect("ID:SECRET");
    let settings = format!(
        "tls_certificate = {:?}\ntls_key = {:?}\ncredentials = {:?}\n{}",
        file("node.pem", certificate.pem()),
        file("node.key", key.serialize_pem()),
        file(
            "keys.toml",
            format!("[[key]]\nid = '{id}'\nsecret = '{secret}'\naccount = '000000000000'\nuser = 'admin'\n")
        ),
        unthrottled(settings),
    );
    let data_dirs = (1..=NODES).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::configure(program, &settings, dir, data_dirs);
    (0..NODES).for_each(|node| cluster.start_node(node));

    let endpoints: Vec<String> = cluster.endpoints().iter().map(|address| format!("https://{address}")).collect();
    let builder = || Client::builder().endpoints(&endpoints.join(",")).key(KEY.parse().expect("a key"));
    let began = Instant::now();
    let client = loop {
        match builder().tls(ClientTls::new(root.pem().as_bytes()).expect("a CA")).connect().await {
            Ok(client) => break client,
            Err(error) => assert!(began.elapsed() < BOUND, "{error}\n{}", cluster.last_words(0)),
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    };
    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone()).expect("a CA");
    #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
    let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("the provider has them");
    let tls = TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));
    Braid { cluster, client, tls: Some(tls) }.with_leaders_spread().await
}
