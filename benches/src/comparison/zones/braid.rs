//! Three Braid nodes that advertise the addresses of their proxies.

use std::path::{Path, PathBuf};

use braid_client::{Client, ConsumerOptions, Position, Producer, ProducerOptions};
use braid_jepsen::cluster::{Cluster, NODES};

use super::network::{Network, Port, Zone};
use super::{Deployment, Width};
use crate::comparison::braid::{Braid, SHARDS, unthrottled};
use crate::comparison::retry::retry;

const NARROW_SHARDS: u32 = 4;

/// As [`Cluster::configure`] names them.
const ZONE_NAMES: [&str; NODES] = ["a", "b", "c"];

pub struct ZonedBraid {
    braid: Braid,
    network: Network,
    /// For each zone, the proxy of its node's client port.
    endpoints: Vec<String>,
    data_dirs: Vec<PathBuf>,
}

impl ZonedBraid {
    pub async fn start(program: &Path, settings: &str) -> ZonedBraid {
        let dir = tempfile::tempdir().expect("a directory for the nodes");
        let data_dirs = Vec::from_iter((1..=NODES).map(|id| dir.path().join(format!("node-{id}"))));
        let mut cluster = Cluster::configure(program, &unthrottled(settings), dir, data_dirs.clone());
        let mut network = Network::default();
        let mut endpoints = Vec::new();
        for zone in 0..NODES {
            let peer = &cluster.peers()[zone];
            advertise(&cluster, "peer", peer, &network.add_proxy(zone, Port::Peers, peer));
            let client = &cluster.endpoints()[zone];
            let proxy = network.add_proxy(zone, Port::Clients, client);
            advertise(&cluster, "client", client, &proxy);
            endpoints.push(proxy);
        }
        cluster.start_all().await;
        let client = cluster.client().await;
        let braid = Braid { cluster, client, tls: None }.with_leaders_spread().await;
        ZonedBraid { braid, network, endpoints, data_dirs }
    }

    /// For each zone, its node's client port without a proxy.
    pub fn direct_endpoints(&self) -> Vec<String> {
        self.braid.cluster.endpoints()
    }

    /// A new client that is given the node of its zone, and learns of the others.
    async fn client_in(&self, zone: Zone) -> Client {
        self.network.move_clients_to(zone);
        let mut options = self.braid.client.options().clone();
        options.zone = Some(ZONE_NAMES[zone].to_owned());
        Client::connect(vec![self.endpoints[zone].clone()], options).await.expect("a client")
    }
}

/// Replaces an address in every node's list of members.
fn advertise(cluster: &Cluster, key: &str, address: &str, proxy: &str) {
    for node in 0..NODES {
        let listed = format!("\n{key} = {address:?}");
        let config = std::fs::read_to_string(cluster.config(node)).expect("a configuration");
        assert!(config.contains(&listed), "the configuration lists {address}");
        let config = config.replace(&listed, &format!("\n{key} = {proxy:?}"));
        std::fs::write(cluster.config(node), config).expect("a configuration");
    }
}

impl Deployment for ZonedBraid {
    type Publisher = Producer;

    fn network(&self) -> &Network {
        &self.network
    }

    async fn create(&self, stream: &str, width: Width) -> Zone {
        let shards = match width {
            Width::Narrow => NARROW_SHARDS,
            Width::Wide => SHARDS,
        };
        self.braid.create(stream, shards).await;
        let client = &self.braid.client;
        let group = client.list_shards(stream).await.expect("a list")[0].group;
        let find_leader = || async {
            let groups = client.cluster_status().await.map_err(|error| error.to_string())?.groups;
            let leader = groups.iter().find(|status| status.id == group).and_then(|status| status.leader);
            leader.ok_or_else(|| "there is none".to_owned())
        };
        retry("find the leader", find_leader).await.0 as Zone - 1
    }

    async fn publisher(&self, stream: &str, _: Width, zone: Zone) -> Producer {
        self.client_in(zone).await.producer(stream, ProducerOptions::default()).await.expect("a producer")
    }

    async fn read(&self, stream: &str, records: usize, zone: Zone) {
        let options = ConsumerOptions::default().start(Position::TrimHorizon).until_tip(true);
        let mut consumer = self.client_in(zone).await.consumer(stream, options).await.expect("a consumer");
        let mut read = 0;
        while let Some(batch) = consumer.next().await {
            read += batch.expect("a cluster at rest").records.len();
        }
        assert_eq!(read, records);
    }

    fn data_dirs(&self) -> Vec<PathBuf> {
        self.data_dirs.clone()
    }
}
