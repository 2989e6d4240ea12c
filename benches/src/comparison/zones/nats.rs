//! Three NATS servers behind proxies, with S2 compression on their routes and in their files.
//!
//! Clients use the server of their zone, because only the routes are compressed.

use std::path::{Path, PathBuf};

use async_nats::Subject;
use async_nats::jetstream::consumer::pull::OrderedConfig;
use async_nats::jetstream::stream::Compression;
use braid_jepsen::cluster::{BOUND, NODES};
use futures_util::StreamExt;

use super::network::{Network, Port, Zone};
use super::{Deployment, Width};
use crate::comparison::nats::{Nats, NatsPublisher, STREAMS};

pub struct ZonedNats {
    nats: Nats,
    network: Network,
}

impl ZonedNats {
    pub async fn start(program: &Path, sync_interval: &str) -> ZonedNats {
        let mut network = Network::default();
        let route = |zone, address: &str| network.add_proxy(zone, Port::Peers, address);
        let nats = Nats::start_with(program, sync_interval, "compression: s2_fast", route).await;
        // JetStream is ready once it can create a stream.
        nats.create("ready", None).await;
        ZonedNats { nats, network }
    }
}

fn names(stream: &str, width: Width) -> Vec<String> {
    let streams = match width {
        Width::Narrow => 1,
        Width::Wide => STREAMS,
    };
    (0..streams).map(|nth| format!("{stream}-{nth}")).collect()
}

impl Deployment for ZonedNats {
    type Publisher = NatsPublisher;

    fn network(&self) -> &Network {
        &self.network
    }

    async fn create(&self, stream: &str, width: Width) -> Zone {
        let mut leaders = Vec::new();
        for name in names(stream, width) {
            leaders.push(self.nats.create(&name, Some(Compression::S2)).await);
        }
        leaders[0]
    }

    async fn publisher(&self, stream: &str, width: Width, zone: Zone) -> NatsPublisher {
        let subjects = names(stream, width).into_iter().map(Subject::from);
        NatsPublisher(subjects.map(|subject| (self.nats.contexts[zone].clone(), subject)).collect())
    }

    async fn read(&self, stream: &str, records: usize, zone: Zone) {
        let stream = self.nats.contexts[zone].get_stream(&names(stream, Width::Narrow)[0]).await.expect("the stream");
        let consumer = stream.create_consumer(OrderedConfig::default()).await.expect("a consumer");
        let mut messages = consumer.messages().await.expect("a subscription");
        for _ in 0..records {
            let next = tokio::time::timeout(BOUND, messages.next()).await.expect("a message in time");
            next.expect("an open subscription").expect("servers at rest");
        }
    }

    /// Without the Raft logs, which NATS truncates soon.
    fn data_dirs(&self) -> Vec<PathBuf> {
        (0..NODES).map(|server| self.nats.store_dir(server).join("jetstream/$G/streams")).collect()
    }
}
