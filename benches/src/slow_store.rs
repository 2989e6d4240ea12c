//! As much of S3 as tiered storage needs to upload, behind a proxy that makes each connection distant and narrow.
//!
//! It keeps the objects in files, checks no signature, and lists nothing.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header, request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::{JoinSet, spawn_blocking};

use crate::proxy::{Link, Proxy, Throttle, sleep_until};

const ROUND_TRIP: Duration = Duration::from_millis(50);
const CONNECTION_BYTES_PER_S: f64 = 10e6;

const EMPTY_LISTING: &[u8] = b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";

pub struct SlowStore {
    proxy: Proxy,
    /// The server, which ends with this set.
    _task: JoinSet<()>,
    dir: tempfile::TempDir,
}

impl SlowStore {
    pub async fn start() -> SlowStore {
        let dir = tempfile::tempdir().expect("a directory for the objects");
        std::fs::write(dir.path().join("key"), "BENCH:BENCH-SECRET").expect("a key file");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let mut task = JoinSet::new();
        task.spawn(serve(listener, dir.path().to_owned()));
        SlowStore { proxy: Proxy::start(&address, |_| SlowLink::default()), _task: task, dir }
    }

    /// The lines for a node's configuration.
    pub fn settings(&self) -> String {
        let address = &self.proxy.address;
        let key_file = self.dir.path().join("key");
        format!(
            "object_store = 's3://bench'\nobject_store_endpoint = 'http://{address}'\nobject_store_key_file = {key_file:?}"
        )
    }
}

#[derive(Default)]
struct SlowLink(Throttle);

impl Link for SlowLink {
    fn admit(&mut self, bytes: usize) -> Duration {
        sleep_until(self.0.reserve(Instant::now(), bytes, CONNECTION_BYTES_PER_S));
        ROUND_TRIP / 2
    }
}

async fn serve(listener: TcpListener, dir: PathBuf) {
    let mut connections = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        socket.set_nodelay(true).expect("a TCP connection");
        let dir = dir.clone();
        let service = service_fn(move |request| handle(dir.clone(), request));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

async fn handle(dir: PathBuf, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let Ok(body) = body.collect().await else { return Ok(empty(StatusCode::BAD_REQUEST)) };
    let response = spawn_blocking(move || respond(&dir, &head, &body.to_bytes())).await;
    Ok(match response.expect("the handler does not panic") {
        Ok(response) => response,
        Err(error) if error.kind() == io::ErrorKind::NotFound => empty(StatusCode::NOT_FOUND),
        Err(_) => empty(StatusCode::INTERNAL_SERVER_ERROR),
    })
}

fn respond(dir: &Path, head: &request::Parts, body: &[u8]) -> io::Result<Response<Full<Bytes>>> {
    let path = dir.join(head.uri.path().replace('/', "_"));
    match head.method {
        Method::GET if head.uri.query().is_some() => Ok(Response::new(EMPTY_LISTING.into())),
        Method::GET => get(&path, head),
        Method::PUT => {
            // A concurrent GET must not see half of it.
            let file = tempfile::NamedTempFile::new_in(dir)?;
            file.as_file().write_all_at(body, 0)?;
            file.persist(path)?;
            Ok(empty(StatusCode::OK))
        }
        Method::DELETE => std::fs::remove_file(path).map(|()| empty(StatusCode::NO_CONTENT)),
        _ => Ok(empty(StatusCode::NOT_IMPLEMENTED)),
    }
}

/// Nodes always ask for a range.
fn get(path: &Path, head: &request::Parts) -> io::Result<Response<Full<Bytes>>> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let Some((first, last)) = requested_range(head) else { return Ok(empty(StatusCode::NOT_IMPLEMENTED)) };
    let end = size.min(last + 1);
    if first >= end {
        return Ok(empty(StatusCode::RANGE_NOT_SATISFIABLE));
    }
    let mut bytes = vec![0; (end - first) as usize];
    file.read_exact_at(&mut bytes, first)?;
    let response = with_status(StatusCode::PARTIAL_CONTENT)
        .header(header::CONTENT_RANGE, format!("bytes {first}-{}/{size}", end - 1));
    Ok(response.body(bytes.into()).expect("valid headers"))
}

fn requested_range(head: &request::Parts) -> Option<(u64, u64)> {
    let (first, last) = head.headers.get(header::RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

fn empty(status: StatusCode) -> Response<Full<Bytes>> {
    with_status(status).body(Full::default()).expect("valid headers")
}

/// The client requires an ETag.
fn with_status(status: StatusCode) -> http::response::Builder {
    Response::builder().status(status).header(header::ETAG, "\"0\"")
}
