//! One bare server. It stores a call's body as it is, and responds with an empty gRPC message.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;

use super::batcher::Batcher;
use super::replica::{self, Replica};

#[derive(clap::Args)]
pub struct Args {
    /// Its index among the peers
    nth: usize,
    directory: PathBuf,
    /// The address for single calls
    endpoint: String,
    /// The addresses of all servers' logs, the leader's first
    #[arg(required = true)]
    peers: Vec<String>,
}

pub async fn run(Args { nth, directory, endpoint, peers }: Args) -> io::Result<Infallible> {
    // The benchmark holds the other end, so no server outlives it.
    std::thread::spawn(|| {
        _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(0)
    });
    let log = TcpListener::bind(&peers[nth]).await?;
    let mut replicas = vec![Replica::local(directory.join(nth.to_string()))];
    for (position, address) in peers.iter().enumerate().skip(1).filter(|_| nth == 0) {
        let follower = Replica::remote(address).await;
        replicas.push(if position > peers.len() / 2 { follower.spare() } else { follower });
    }
    let batcher = Batcher::new(Replica::remote(&peers[0]).await);
    let calls = TcpListener::bind(endpoint).await?;
    loop {
        tokio::select! {
            peer = log.accept() => tokio::spawn(replica::serve(peer?.0, replicas.clone())),
            caller = calls.accept() => tokio::spawn(serve_calls(caller?.0, batcher.clone())),
        };
    }
}

async fn serve_calls(stream: TcpStream, batcher: Batcher) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let service = service_fn(move |request| put(request, batcher.clone()));
    let server = auto::Builder::new(TokioExecutor::new());
    server.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

async fn put(request: Request<Incoming>, batcher: Batcher) -> io::Result<Response<Body>> {
    let is_grpc = request.version() == Version::HTTP_2;
    let record = request.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
    if batcher.append([record]).await.is_err() {
        return Err(io::Error::other("the leader has failed"));
    }
    let message = Full::new(Bytes::from_static(&[0; 5]));
    Ok(Response::new(if is_grpc {
        let status = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
        Body::new(message.with_trailers(ready(Some(Ok(status)))))
    } else {
        Body::new(message)
    }))
}
