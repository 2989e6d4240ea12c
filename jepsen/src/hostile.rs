//! Clients that want to use up a node: its connections, its calls and its memory.
//!
//! Each does one thing again and again. No answer is checked: a node that closes the connection or refuses the call does
//! what it should.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use braid_env::random;
use braid_proto::v1;
use futures_util::stream;
use http::uri::PathAndQuery;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// Calls without a message on each connection.
const HOLLOW_CALLS: usize = 1_000;

/// Bytes of a JSON body that means nothing.
const BODY_BYTES: usize = 16 << 20;

/// How long a hostile client keeps what it has taken.
const KEEP: Duration = Duration::from_secs(60);

/// What a hostile client does.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Connects and says nothing.
    Silent,
    /// Connects and sends random bytes.
    Noise,
    /// Begins a request whose body comes a byte per second.
    Trickle,
    /// Sends a JSON body of 16 MiB that means nothing.
    Zeros,
    /// Opens 1,000 gRPC calls on one connection, and never sends a message.
    Hollow,
    /// Subscribes to a shard, and reads nothing.
    Deaf,
}

impl Kind {
    const ALL: [Kind; 6] = [Kind::Silent, Kind::Noise, Kind::Trickle, Kind::Zeros, Kind::Hollow, Kind::Deaf];

    /// What it is, for people.
    pub fn about(self) -> &'static str {
        match self {
            Kind::Silent => "connections that say nothing",
            Kind::Noise => "connections that send random bytes",
            Kind::Trickle => "requests whose body never ends",
            Kind::Zeros => "JSON bodies of 16 MiB that mean nothing",
            Kind::Hollow => "gRPC calls without a message",
            Kind::Deaf => "subscriptions that nobody reads",
        }
    }

    /// How many clients of this kind each address has at the same time.
    fn clients(self) -> usize {
        match self {
            Kind::Silent => 200,
            Kind::Trickle => 50,
            Kind::Deaf => 20,
            Kind::Zeros | Kind::Hollow => 2,
            Kind::Noise => 1,
        }
    }

    /// Whether it goes to the port for other nodes, too.
    fn meets_peers(self) -> bool {
        matches!(self, Kind::Silent | Kind::Noise)
    }
}

/// Starts all kinds. They read from `stream`, and end with `tasks`. Returns how often each kind was at work.
pub fn start(tasks: &mut JoinSet<()>, clients: &[String], peers: &[String], stream: &'static str) -> Counts {
    let mut counts = Vec::new();
    for kind in Kind::ALL {
        let count = Arc::new(AtomicU64::new(0));
        let peers = if kind.meets_peers() { peers } else { &[] };
        for address in clients.iter().chain(peers) {
            for _ in 0..kind.clients() {
                tasks.spawn(again(kind, address.clone(), stream, count.clone()));
            }
        }
        counts.push((kind, count));
    }
    Counts(counts)
}

/// How often each kind was at work.
pub struct Counts(Vec<(Kind, Arc<AtomicU64>)>);

impl Counts {
    /// The numbers until now.
    pub fn now(&self) -> Vec<(Kind, u64)> {
        self.0.iter().map(|(kind, count)| (*kind, count.load(Ordering::Relaxed))).collect()
    }
}

async fn again(kind: Kind, address: String, stream: &'static str, count: Arc<AtomicU64>) {
    loop {
        let worked = match kind {
            Kind::Silent => listen_only(&address, b"").await,
            Kind::Noise => {
                let mut noise = vec![0; 64 << 10];
                random::fill(&mut noise);
                listen_only(&address, &noise).await
            }
            Kind::Trickle => trickle(&address).await,
            Kind::Zeros => send_zeros(&address).await,
            Kind::Hollow => open_hollow_calls(&address).await,
            Kind::Deaf => subscribe_deaf(&address, stream).await,
        };
        count.fetch_add(worked.unwrap_or_default(), Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Connects, sends `first`, and waits until the node closes the connection.
async fn listen_only(address: &str, first: &[u8]) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address).await?;
    // The node may close the connection before it has read everything.
    let _ = stream.write_all(first).await;
    let _ = tokio::time::timeout(KEEP, stream.read_to_end(&mut Vec::new())).await;
    Ok(1)
}

fn head(body_bytes: usize) -> String {
    format!(
        "POST / HTTP/1.1\r\nhost: x\r\ncontent-type: application/x-amz-json-1.1\r\n\
         x-amz-target: Kinesis_20131202.PutRecords\r\ncontent-length: {body_bytes}\r\n\r\n"
    )
}

async fn trickle(address: &str) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(head(BODY_BYTES).as_bytes()).await?;
    for _ in 0..KEEP.as_secs() {
        if stream.write_all(b" ").await.is_err() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(1)
}

async fn send_zeros(address: &str) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address).await?;
    // Built at once: a slow loop would hold up the well-behaved writers, which share this runtime.
    let body = [&b"{\"a\":[0"[..], &b",0".repeat(BODY_BYTES / 2 - 4), b"]}"].concat();
    stream.write_all(head(body.len()).as_bytes()).await?;
    let _ = stream.write_all(&body).await;
    let mut answer = [0; 1_024];
    let _ = tokio::time::timeout(KEEP, stream.read(&mut answer)).await;
    Ok(1)
}

async fn connect(address: &str) -> io::Result<Grpc<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
    Ok(Grpc::new(endpoint.connect().await.map_err(io::Error::other)?))
}

async fn open_hollow_calls(address: &str) -> io::Result<u64> {
    let node = connect(address).await?;
    let mut calls = JoinSet::new();
    for _ in 0..HOLLOW_CALLS {
        let mut node = node.clone();
        calls.spawn(async move {
            node.ready().await.ok()?;
            let nothing = stream::pending::<v1::PutRecordsRequest>();
            let path = PathAndQuery::from_static("/braid.v1.Braid/PutRecords");
            let codec = ProstCodec::<_, v1::PutRecordsResponse>::default();
            node.client_streaming(Request::new(nothing), path, codec).await.ok()
        });
    }
    let _ = tokio::time::timeout(KEEP, async { while calls.join_next().await.is_some() {} }).await;
    Ok(HOLLOW_CALLS as u64)
}

async fn subscribe_deaf(address: &str, stream: &str) -> io::Result<u64> {
    let mut node = connect(address).await?;
    node.ready().await.map_err(io::Error::other)?;
    let start = v1::StartingPosition { r#type: v1::ShardIteratorType::TrimHorizon as i32, ..Default::default() };
    let request = v1::SubscribeToShardRequest {
        stream_name: stream.into(),
        shard_id: "shardId-000000000000".into(),
        starting_position: Some(start),
        ..Default::default()
    };
    let path = PathAndQuery::from_static("/braid.v1.Braid/SubscribeToShard");
    let codec = ProstCodec::<_, v1::SubscribeToShardEvent>::default();
    let unread = node.server_streaming(Request::new(request), path, codec).await.map_err(io::Error::other)?;
    tokio::time::sleep(KEEP).await;
    drop(unread);
    Ok(1)
}
