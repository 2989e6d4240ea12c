//! A fake cluster for the tests of applications. Needs the feature `testing`.
//!
//! One node in this process, at a free port of the loopback interface, that keeps streams in memory. The application
//! and this client run unchanged against it, over a real connection.
//!
//! ```
//! use braid_client::testing::FakeCluster;
//! use braid_client::{ProducerOptions, PutRecord, StreamSettings};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = FakeCluster::start().await;
//! let events = cluster.client().await.stream("events");
//! events.create(2, StreamSettings::default()).await?;
//! let producer = events.producer(ProducerOptions::default()).await?;
//! producer.put(PutRecord::new("user-7", "hello")).await?;
//! assert_eq!(cluster.records("events"), [PutRecord::new("user-7", "hello")]);
//! # Ok(()) }
//! ```
//!
//! What it does not do: limits, retention, scaling, settings, push (consumers poll), TLS, and calls for nodes. It refuses
//! these calls as `Unsupported`, and ignores the settings of a new stream. Nothing is stored on disk, nothing is
//! replicated, and streams change their status at once. For all of that, test against `braid dev`.

// The client's own tests build larger clusters from these, and inject faults. They are not part of the API.
#[doc(hidden)]
pub mod group;
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod node;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use braid_env::{net, task};
use braid_transport::{ServeOptions, serve};
use tokio::sync::oneshot;

use self::model::{Fault, Shared, State};
use self::node::FakeNode;
use crate::client::Client;
use crate::producer::PutRecord;

/// A running fake cluster. Dropping it stops it: clients can't reach it any more.
pub struct FakeCluster {
    address: SocketAddr,
    shared: Arc<Shared>,
    _stop: oneshot::Sender<()>,
}

impl FakeCluster {
    /// Starts a cluster without streams.
    ///
    /// Cancel-safe.
    ///
    /// # Panics
    /// No port is free.
    pub async fn start() -> FakeCluster {
        let listener = net::listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let shared = Shared::new(State::new(vec![address.to_string()], 1));
        let service = FakeNode::server(shared.clone(), 0);
        let options = ServeOptions {
            stream_window: 1 << 20,
            connection_window: 16 << 20,
            streams_per_connection: None,
            keepalive: None,
            http1: false,
        };
        let (stop, stopped) = oneshot::channel::<()>();
        drop(task::spawn(async move {
            let stopped = async { drop(stopped.await) };
            serve(listener, options, None, service, stopped).await.expect("a listener serves until it is stopped");
        }));
        FakeCluster { address, shared, _stop: stop }
    }

    /// Its endpoint, `host:port`: for [`ClientBuilder::endpoints`](crate::ClientBuilder::endpoints) or `BRAID_ENDPOINT`.
    pub fn endpoint(&self) -> String {
        self.address.to_string()
    }

    /// A new client of the cluster, with default options.
    ///
    /// Cancel-safe.
    pub async fn client(&self) -> Client {
        Client::builder().endpoints(&self.endpoint()).connect().await.expect("the cluster runs")
    }

    /// The records of a stream, in order of shards and offsets. Empty if there is no such stream.
    pub fn records(&self, stream: &str) -> Vec<PutRecord> {
        let state = self.shared.state();
        let shards = state.streams.get(stream).into_iter().flatten();
        shards.flat_map(|shard| &shard.records).map(|stored| stored.record.clone()).collect()
    }

    /// Refuses all records as `Throttled`, or accepts them again. A producer tries again until its delivery timeout.
    pub fn throttle(&self, throttled: bool) {
        self.shared.state().throttled = throttled;
    }

    /// Stores the next records that arrive together, but loses the answer: for their producer, the outcome is unknown.
    pub fn lose_next_answer(&self) {
        self.shared.state().faults.push_back(Fault::LoseAnswer);
    }
}
