//! `braid` against a node with TLS on its client port, with a CA that the test creates.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use braid_env::net;
use braid_jepsen::cluster::command;
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

/// Writes ca.pem, node.pem and node.key to `dir`.
fn certify(dir: &Path) {
    let (ca_key, mut ca) = (KeyPair::generate().unwrap(), CertificateParams::default());
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(dir.join("ca.pem"), ca.self_signed(&ca_key).unwrap().pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_string()]).unwrap();
    let certificate = params.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
    std::fs::write(dir.join("node.pem"), certificate.pem()).unwrap();
    std::fs::write(dir.join("node.key"), key.serialize_pem()).unwrap();
}

async fn start(dir: &Path) -> (Node, String) {
    let listen = || net::listen("127.0.0.1:0".parse().unwrap());
    let listeners = Listeners { peer: listen().await.unwrap(), client: listen().await.unwrap() };
    let (peer, client) = (listeners.peer.local_addr().unwrap(), listeners.client.local_addr().unwrap());
    let cluster = format!("id=1,zone=a,peer={peer},client={client}");
    let path = |name: &str| dir.join(name).display().to_string();
    let config = NodeConfig::of(&[
        ("node_id", &1),
        ("zone", &"a"),
        ("data_dir", &path("data")),
        ("cluster", &cluster),
        ("peer_listen", &peer),
        ("client_listen", &client),
        ("data_groups", &1),
        ("memory_bytes", &"1GiB"),
        ("index", &"memory"),
        ("tls_certificate", &path("node.pem")),
        ("tls_key", &path("node.key")),
    ]);
    let node = Node::start_on(config.unwrap(), listeners).await.unwrap();
    node.ready(Duration::from_secs(60)).await.unwrap();
    (node, client.to_string())
}

async fn braid(endpoint: String, ca: Option<&Path>, args: &[&str]) -> Output {
    let mut command = command(env!("CARGO_BIN_EXE_braid"));
    command.args(["--endpoint", &endpoint, "--patience", "5s"]).args(args);
    if let Some(ca) = ca {
        command.env("BRAID_CA", ca);
    }
    tokio::task::spawn_blocking(move || command.output().expect("braid runs")).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_go_over_tls_to_a_node_that_the_ca_vouches_for() {
    let (ours, theirs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    certify(ours.path());
    certify(theirs.path());
    let (node, address) = start(ours.path()).await;
    let (secure, ca) = (format!("https://{address}"), ours.path().join("ca.pem"));
    for args in [&["stream", "create", "s", "--shards", "1"][..], &["put", "s", "hello", "--key", "me"]] {
        let output = braid(secure.clone(), Some(&ca), args).await;
        assert_eq!(output.status.code(), Some(0), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let output = braid(secure.clone(), Some(&ca), &["get", "s"]).await;
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(out.contains("hello"), "{out} {err}");

    let other_ca = theirs.path().join("ca.pem");
    let mixed = format!("{secure},{address}");
    for (endpoint, ca, code, word) in [
        (secure.clone(), None, 2, "--ca FILE"),
        (secure.clone(), Some(other_ca.as_path()), 6, "invalid peer certificate"),
        (secure.clone(), Some(other_ca.as_path()), 6, "BRAID_CA must name that cluster's ca.pem"),
        (secure.clone(), Some(Path::new("/nowhere.pem")), 2, "/nowhere.pem"),
        (secure, Some(ours.path().join("node.key").as_path()), 2, "no certificate"),
        (mixed, Some(ca.as_path()), 2, "https://, or none"),
        (address, Some(ca.as_path()), 6, ""),
    ] {
        let output = braid(endpoint.clone(), ca, &["stream", "list"]).await;
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{endpoint} {ca:?}: {said}");
        assert!(said.contains(word), "{endpoint} {ca:?} should mention {word:?}: {said}");
    }
    node.shutdown().await;
}
