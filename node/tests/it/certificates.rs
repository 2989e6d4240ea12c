//! Certificates between nodes: who is let in, who is not, and how they are renewed while clients write.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use braid_env::time::{sleep, timeout};
use braid_node::Node;
use braid_node::authority::{Authority, Certified, NodeName};
use braid_node::config::{NodeConfig, PeerTlsFiles};
use braid_proto::peer::peer_client::PeerClient;
use braid_proto::peer::{HelloRequest, JoinRequest, Kind, NodeIdentity};
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use braid_proto::v1::{ErrorReason, ShardIteratorType};
use braid_transport::{Channel, ChannelOptions, ClientTls, NodeTls};

use super::support::calls::{Client, client, detail, put, settle};
use super::support::frames::{exchange, frame};
use super::support::{BOUND, TestCluster, eventually};

const OPTIONS: ChannelOptions =
    ChannelOptions { connect_timeout: Duration::from_secs(10), stream_window: 1 << 20, connection_window: 1 << 20 };

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// A CA with its certificate.
struct Ca {
    cluster: String,
    authority: Authority,
    pem: String,
    key: String,
}

impl Ca {
    fn of(cluster: &str) -> Ca {
        let (authority, made) = Authority::create(cluster).unwrap();
        Ca { cluster: cluster.into(), authority, pem: made.certificate, key: made.key }
    }

    fn certify(&self, node: u64, zone: &str, valid: Duration) -> Certified {
        let name = NodeName { cluster: self.cluster.clone(), zone: zone.into(), node };
        self.authority.certify(&name, "127.0.0.1", valid).unwrap()
    }

    /// What `node` needs to call others that trust this CA.
    fn node(&self, node: u64, zone: &str) -> NodeTls {
        let Certified { certificate, key } = self.certify(node, zone, YEAR);
        NodeTls::new(certificate.as_bytes(), key.as_bytes(), self.pem.as_bytes()).unwrap()
    }

    /// Writes the node's files, or new ones over the old.
    fn write(&self, dir: &Path, config: &NodeConfig) -> PeerTlsFiles {
        self.write_valid(dir, config, YEAR)
    }

    fn write_valid(&self, dir: &Path, config: &NodeConfig, valid: Duration) -> PeerTlsFiles {
        let Certified { certificate, key } = self.certify(config.node_id.0, config.zone.as_str(), valid);
        let file = |name: &str| dir.join(format!("{}.{name}", config.node_id));
        let files = PeerTlsFiles { certificate: file("pem"), key: file("key"), ca: file("ca") };
        std::fs::write(&files.key, key).unwrap();
        std::fs::write(&files.certificate, certificate).unwrap();
        if !files.ca.exists() {
            std::fs::write(&files.ca, &self.pem).unwrap();
        }
        files
    }
}

/// A cluster in which each node has a certificate of `ca`.
async fn cluster(ca: &Ca, dir: &Path) -> TestCluster {
    let secured = |config: &mut NodeConfig| {
        config.throttle = false;
        config.peer_tls = Some(ca.write(dir, config));
    };
    TestCluster::start_with(secured).await
}

/// Greets the node at a peer port. The error says why that failed.
async fn greet(address: &str, tls: Option<ClientTls>) -> Result<NodeIdentity, String> {
    let channel = Channel::connect(address, OPTIONS, tls).await.map_err(|e| e.to_string())?;
    let request =
        HelloRequest { from: Some(NodeIdentity { node: 99, ..NodeIdentity::default() }), settings: Vec::new() };
    // hyper 1.12 could lose a request together with its connection, and this test once waited for an hour.
    let reply = timeout(BOUND, PeerClient::new(channel).hello(request)).await.expect("an answer, or an error");
    Ok(reply.map_err(|e| e.to_string())?.into_inner().me.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_is_for_nodes_of_this_cluster() {
    let (ca, dir) = (Ca::of("ours"), tempfile::tempdir().unwrap());
    let mut cluster = cluster(&ca, dir.path()).await;
    let address = cluster.configs[0].peer_advertise.clone();
    // Through each node: two of three calls are forwarded.
    for node in 0..3 {
        let mut client = client(&cluster, node).await;
        let name = format!("s{node}");
        let request = v1::CreateStreamRequest { stream_name: name.clone(), shard_count: 3, ..Default::default() };
        client.create_stream(request).await.unwrap();
        settle(&mut client, &name).await;
        for key in ["a", "b", "c", "d", "e"] {
            client.put_record(put(&name, key, "x")).await.unwrap();
        }
    }

    let theirs = Ca::of("ours");
    // The right CA, for a node of a cluster with another name.
    let renamed = Ca {
        cluster: "theirs".into(),
        authority: Authority::open(&ca.pem, &ca.key).unwrap(),
        pem: ca.pem.clone(),
        key: String::new(),
    };
    let strangers: [(&str, Option<ClientTls>, &str); 4] = [
        ("no certificate", None, ""),
        ("a CA of its own", Some(theirs.node(2, "zone-b").client(None)), "certificate"),
        ("another cluster", Some(renamed.node(2, "zone-b").client(None)), "another cluster"),
        ("it wanted node 2", Some(ca.node(3, "zone-c").client(Some(2))), "answers there, not node 2"),
    ];
    for (name, tls, word) in strangers {
        let refused = greet(&address, tls.clone()).await.expect_err(name);
        assert!(refused.contains(word), "{name}: {refused}");
        // The same port takes forwarded calls.
        let forwarded = async {
            let channel = Channel::connect(&address, OPTIONS, tls).await.map_err(drop)?;
            BraidClient::new(channel).node_status(v1::NodeStatusRequest {}).await.map_err(drop)
        };
        assert!(forwarded.await.is_err(), "{name}");
    }
    cluster.stop_all().await;
}

/// Somebody has stolen the certificate of node 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_not_speak_for_another() {
    let (ca, dir) = (Ca::of("ours"), tempfile::tempdir().unwrap());
    let mut cluster = cluster(&ca, dir.path()).await;
    let address = |node: usize| cluster.configs[node].peer_advertise.clone();
    let zone = cluster.configs[2].zone.as_str().to_string();
    let tls = || Some(ca.node(3, &zone).client(None));
    let (to, second) = (greet(&address(0), tls()).await.unwrap(), greet(&address(1), tls()).await.unwrap());
    let channel = Channel::connect(&address(0), OPTIONS, tls()).await.unwrap();

    let said = refused_frame(&channel, &second, &to, Kind::MayLead).await;
    assert!(said.contains("message of node 2 with the certificate of"), "{said}");

    let new = NodeIdentity { node: 9, incarnation: 9, zone: zone.clone(), ..second };
    let refused = PeerClient::new(channel).join(JoinRequest { from: Some(new) }).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");

    // And a node does not start with another one's certificate.
    let wrong = NodeConfig {
        peer_tls: cluster.configs[1].peer_tls.clone(),
        data_dir: dir.path().join("wrong"),
        peer_listen: "127.0.0.1:0".parse().unwrap(),
        client_listen: "127.0.0.1:0".parse().unwrap(),
        ..cluster.configs[2].clone()
    };
    let refused = Node::start(wrong).await.err().expect("it is not node 2").to_string();
    assert!(refused.contains("/node/2") && refused.contains("this is node 3"), "{refused}");
    cluster.stop_all().await;
}

/// Sends an empty message for group 1. Returns why it is refused.
async fn refused_frame(channel: &Channel, from: &NodeIdentity, to: &NodeIdentity, kind: Kind) -> String {
    let answer = exchange(PeerClient::new(channel.clone()), frame(from, to, kind)).await.expect("an answer");
    assert_eq!(answer.kind(), Kind::Error);
    String::from_utf8_lossy(&answer.body).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_and_their_ca_are_renewed_while_clients_write_and_read() {
    let (old, new, dir) = (Ca::of("ours"), Ca::of("ours"), tempfile::tempdir().unwrap());
    let mut cluster = cluster(&old, dir.path()).await;
    let mut writer = client(&cluster, 0).await;
    let request = v1::CreateStreamRequest { stream_name: "s".into(), shard_count: 6, ..Default::default() };
    writer.create_stream(request).await.unwrap();
    settle(&mut writer, "s").await;
    let stop = Arc::new(AtomicBool::new(false));
    let (acked, read) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (stopped, counted) = (stop.clone(), acked.clone());
    let writes = tokio::spawn(async move {
        let mut failed = Vec::new();
        while !stopped.load(Ordering::Relaxed) {
            match writer.put_record(put("s", &format!("key {}", counted.load(Ordering::Relaxed)), "x")).await {
                Ok(_) => drop(counted.fetch_add(1, Ordering::Relaxed)),
                Err(status) => failed.push(status.to_string()),
            }
            sleep(Duration::from_millis(2)).await;
        }
        failed
    });
    // Other nodes lead most of the shards, so the events come through connections between nodes.
    let mut readers = Vec::new();
    for shard in 0..6 {
        readers.push(tokio::spawn(follow(client(&cluster, 0).await, shard, read.clone())));
    }

    // Both CAs are trusted; then each node shows a certificate of the new one; then only that is trusted.
    let addresses: Vec<String> = cluster.configs.iter().map(|it| it.peer_advertise.clone()).collect();
    let trust = |pem: &str| {
        for config in &cluster.configs {
            std::fs::write(&config.peer_tls.as_ref().unwrap().ca, pem).unwrap();
        }
    };
    let both = format!("{}{}", old.pem, new.pem);
    let with = |ca: &Ca, trusted: &str| {
        let Certified { certificate, key } = ca.certify(1, "zone-a", YEAR);
        NodeTls::new(certificate.as_bytes(), key.as_bytes(), trusted.as_bytes()).unwrap().client(None)
    };
    trust(&both);
    until("the new CA is trusted", &addresses, &with(&new, &both), true).await;
    for config in &cluster.configs {
        new.write(dir.path(), config);
    }
    until("certificates of the new CA are shown", &addresses, &with(&new, &new.pem), true).await;
    trust(&new.pem);
    until("the old CA is not trusted any more", &addresses, &with(&old, &both), false).await;
    let (written, start) = (acked.load(Ordering::Relaxed), Instant::now());
    while read.load(Ordering::Relaxed) < written {
        assert!(start.elapsed() < BOUND, "{} records of {written} were read", read.load(Ordering::Relaxed));
        sleep(Duration::from_millis(10)).await;
    }
    for reader in readers {
        assert!(!reader.is_finished(), "a subscription has ended: {:?}", reader.await);
        reader.abort();
    }
    // Its connections are all new ones.
    cluster.stop(2).await;
    cluster.restart(2).await;
    cluster.ready().await;

    eventually("enough writes", || (acked.load(Ordering::Relaxed) > 100).then_some(())).await;
    stop.store(true, Ordering::Relaxed);
    let (failed, acked) = (writes.await.unwrap(), acked.load(Ordering::Relaxed));
    assert!(acked > 100 && failed.is_empty(), "{acked} acknowledged, {} failed: {:?}", failed.len(), failed.first());
    cluster.stop_all().await;
}

/// Counts the records of a shard, from the first one on. Subscribes again only after an election, which a busy machine can
/// cause.
async fn follow(mut client: Client, shard: u32, read: Arc<AtomicUsize>) -> Result<(), tonic::Status> {
    let mut last = String::new();
    loop {
        match follow_from(&mut client, shard, &mut last, &read).await {
            Err(status) if [ErrorReason::NotLeader, ErrorReason::NoLeader].contains(&detail(&status).reason()) => {}
            ended => return ended,
        }
    }
}

async fn follow_from(
    client: &mut Client,
    shard: u32,
    last: &mut String,
    read: &AtomicUsize,
) -> Result<(), tonic::Status> {
    let from = if last.is_empty() { ShardIteratorType::TrimHorizon } else { ShardIteratorType::AfterSequenceNumber };
    let start = v1::StartingPosition { r#type: from as i32, sequence_number: last.clone(), ..Default::default() };
    let request = v1::SubscribeToShardRequest {
        stream_name: "s".into(),
        shard_id: format!("shardId-{shard:012}"),
        starting_position: Some(start),
        ..Default::default()
    };
    let mut events = client.subscribe_to_shard(request).await?.into_inner();
    while let Some(event) = events.message().await? {
        read.fetch_add(event.records.len(), Ordering::Relaxed);
        *last = event.continuation_sequence_number;
    }
    Ok(())
}

/// Nobody has renewed the files for a year. Then the CA is replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_the_key_of_their_ca_certify_themselves() {
    let (old, new, dir) = (Ca::of("ours"), Ca::of("ours"), tempfile::tempdir().unwrap());
    let key = dir.path().join("ca.key");
    std::fs::write(&key, &old.key).unwrap();
    let secured = |config: &mut NodeConfig| {
        config.peer_tls = Some(old.write_valid(dir.path(), config, Duration::ZERO));
        config.peer_tls_ca_key = Some(key.clone());
    };
    let mut cluster = TestCluster::start_with(secured).await;
    let addresses: Vec<String> = cluster.configs.iter().map(|it| it.peer_advertise.clone()).collect();
    let both = format!("{}{}", old.pem, new.pem);
    for config in &cluster.configs {
        std::fs::write(&config.peer_tls.as_ref().unwrap().ca, &both).unwrap();
    }
    let caller = |ca: &Ca, trusted: &str| {
        let Certified { certificate, key } = ca.certify(1, "zone-a", YEAR);
        NodeTls::new(certificate.as_bytes(), key.as_bytes(), trusted.as_bytes()).unwrap().client(None)
    };
    until("the new CA is trusted", &addresses, &caller(&new, &both), true).await;
    std::fs::write(&key, &new.key).unwrap();
    until("certificates of the new CA are shown", &addresses, &caller(&new, &new.pem), true).await;
    cluster.stop(2).await;
    cluster.restart(2).await;
    cluster.ready().await;
    cluster.stop_all().await;
}

/// Waits until all nodes let a caller with `tls` in, or none does.
async fn until(what: &str, addresses: &[String], tls: &ClientTls, let_in: bool) {
    let start = Instant::now();
    for address in addresses {
        while greet(address, Some(tls.clone())).await.is_ok() != let_in {
            assert!(start.elapsed() < BOUND, "{what}: not at {address}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// A disk was stolen, with the certificate of its node. The node was replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_a_replaced_node_opens_nothing() {
    let (ca, dir) = (Ca::of("ours"), tempfile::tempdir().unwrap());
    let mut cluster = cluster(&ca, dir.path()).await;
    let lost = cluster.configs[2].clone();
    cluster.add_node_with(4, lost.zone.as_str(), |config| config.peer_tls = Some(ca.write(dir.path(), config))).await;
    cluster.ready().await;
    let stolen = ca.node(3, lost.zone.as_str());
    let tls = || Some(stolen.client(None));
    let itself = greet(&lost.peer_advertise, tls()).await.unwrap();
    cluster.stop(2).await;
    let ask = async || {
        let channel = Channel::connect(&cluster.configs[0].peer_advertise, OPTIONS, tls()).await.unwrap();
        BraidClient::new(channel).node_status(v1::NodeStatusRequest {}).await
    };
    ask().await.expect("it belongs to the cluster");
    let replace = || v1::ReplaceNodeRequest { from_node: 3, to_node: 4, force: true };
    let start = Instant::now();
    // One of its groups may still be electing a leader.
    while let Err(refused) = client(&cluster, 0).await.replace_node(replace()).await {
        assert!(start.elapsed() < BOUND, "{refused:?}");
        sleep(Duration::from_millis(50)).await;
    }
    let refused = ask().await.unwrap_err();
    // A replaced node that is still running passes this error on to its clients, so it must be retryable.
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused:?}");
    assert!(refused.message().contains("node 3 was replaced"), "{refused:?}");
    // It could once delete records.
    let first = &cluster.configs[0].peer_advertise;
    let (to, channel) = (greet(first, tls()).await.unwrap(), Channel::connect(first, OPTIONS, tls()).await.unwrap());
    let said = refused_frame(&channel, &itself, &to, Kind::Propose).await;
    assert!(said.contains("node 3"), "{said}");
    cluster.stop_all().await;
}
