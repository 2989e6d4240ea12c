//! Runs several of the client's fake nodes as real gRPC servers, which a test can stop, restart and cut off.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll};

pub use braid_client::testing::model::Fault;
use braid_client::testing::model::{FakeShard, Shared, State};
use braid_client::testing::node::FakeNode;
use braid_client::{PutRecord, ShardId};
use futures_util::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::server::Connected;

pub const STREAM: &str = "orders";

pub struct Cluster {
    pub shared: Arc<Shared>,
    /// Each node's server, while it runs.
    servers: Vec<Option<JoinHandle<()>>>,
}

impl Cluster {
    /// Starts `nodes` nodes, and a stream of `shards` shards in `groups` groups. The nodes lead the groups in turn.
    pub async fn start(nodes: usize, shards: u32, groups: u32) -> Cluster {
        let mut listeners = Vec::new();
        for _ in 0..nodes {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
        let mut state = State { subscribes: true, grants_leases: true, page: 100, ..State::new(addresses, groups) };
        state.create(STREAM, shards).unwrap();
        let shared = Shared::new(state);
        let servers = (0..).zip(listeners).map(|(node, listener)| Some(serve(&shared, node, listener))).collect();
        Cluster { shared, servers }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.shared.state().addresses.clone()
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state()
    }

    pub fn shards(&self) -> Vec<FakeShard> {
        self.state().streams[STREAM].clone()
    }

    /// Waits until `wanted` is true, for at most a minute.
    pub async fn until(&self, what: &str, wanted: impl Fn(&State) -> bool) {
        let mut version = self.shared.version.subscribe();
        let waiting = async {
            while !wanted(&self.state()) {
                version.changed().await.unwrap();
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), waiting)
            .await
            .unwrap_or_else(|_| panic!("never happened: {what}"));
    }

    /// All records by partition key, in the order of shards and offsets.
    pub fn by_key(&self) -> BTreeMap<String, Vec<String>> {
        let mut by_key: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for shard in self.shards() {
            for stored in shard.records {
                let data = String::from_utf8(stored.record.data().to_vec()).unwrap();
                by_key.entry(stored.record.partition_key().to_owned()).or_default().push(data);
            }
        }
        by_key
    }

    /// Stops the node like a dead process: its connections break, and it refuses new ones.
    pub async fn stop(&mut self, node: usize) {
        let server = self.servers[node].take().expect("it runs");
        server.abort();
        let _ = server.await;
        self.shared.break_connections(node);
    }

    pub async fn restart(&mut self, node: usize) {
        let listener = TcpListener::bind(&self.addresses()[node]).await.unwrap();
        self.servers[node] = Some(serve(&self.shared, node, listener));
    }

    /// Splits the shard at `index` in the middle.
    pub fn split(&self, index: usize) {
        self.state().split(STREAM, &ShardId(index as u32).to_string(), None).unwrap();
        self.shared.changed();
    }

    /// Appends a record without a client.
    pub fn append(&self, key: &str, data: &str) {
        self.state().push(STREAM, PutRecord::new(key, data.to_owned())).unwrap();
        self.shared.changed();
    }
}

fn serve(shared: &Arc<Shared>, node: usize, listener: TcpListener) -> JoinHandle<()> {
    let kill = shared.breaks[node].clone();
    let incoming =
        TcpListenerStream::new(listener).map(move |tcp| tcp.map(|tcp| Breakable::new(tcp, kill.subscribe())));
    let service = FakeNode::server(Arc::clone(shared), node);
    tokio::spawn(async move {
        // There is only one service, so it needs no router.
        let server = tonic::transport::Server::builder();
        let _ = server.serve_with_incoming(service, incoming).await;
    })
}

/// A connection that breaks on demand.
struct Breakable {
    tcp: TcpStream,
    broken: bool,
    told: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Breakable {
    fn new(tcp: TcpStream, mut kill: watch::Receiver<u64>) -> Breakable {
        kill.mark_unchanged();
        let told = Box::pin(async move {
            let _ = kill.changed().await;
        });
        Breakable { tcp, broken: false, told }
    }
}

impl Connected for Breakable {
    type ConnectInfo = ();
    fn connect_info(&self) {}
}

impl AsyncRead for Breakable {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        if self.broken || self.told.as_mut().poll(cx).is_ready() {
            self.broken = true;
            return Poll::Ready(Err(std::io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

impl AsyncWrite for Breakable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        if self.broken {
            return Poll::Ready(Err(std::io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.tcp).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
