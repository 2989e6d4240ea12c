//! Serves the metrics page over HTTP: `GET /metrics`.
//!
//! Invariant: slow scrapers and scrapers that open many connections use a limited number of tasks for a limited time.
//!
//! A web page whose name leads to 127.0.0.1 could read the metrics through a visitor's browser. So requests from this
//! machine must be for a name that no such page can have.
//!
//! Deliberately absent: TLS, compression, and any other page. Anybody else who reaches the port reads the metrics.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use braid_env::{net, task, time};
use bytes::Bytes;
use http::header::HOST;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;

use crate::host_of;

/// Simultaneous connections. One or two scrapers are usual.
const CONNECTIONS: usize = 16;
/// Time limit for a whole scrape, enough for a page of several megabytes over a slow network.
const CONNECTION_TIME: Duration = Duration::from_secs(30);
/// Time between two upkeeps. At 50,000 requests/s, histograms then use a few megabytes at most.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);
/// Pause after a failed accept, which usually means that there are no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Text format 0.0.4, which every Prometheus version reads.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A program's metrics.
pub trait MetricsPage: Send + Sync {
    /// In Prometheus' text format.
    fn render(&self) -> String;

    /// Called every few seconds, so that histograms stay small while nobody scrapes.
    fn upkeep(&self);
}

/// A running server. Dropping it stops it.
pub struct MetricsServer {
    address: SocketAddr,
    task: Option<task::JoinHandle<()>>,
}

impl MetricsServer {
    /// Listens on `address` and serves `metrics`. `names`: this machine's host names.
    pub async fn start(
        address: SocketAddr,
        metrics: Arc<dyn MetricsPage>,
        names: Vec<String>,
    ) -> io::Result<MetricsServer> {
        let listener = net::listen(address).await?;
        let address = listener.local_addr()?;
        Ok(MetricsServer { address, task: Some(task::spawn(run(listener, metrics, names.into()))) })
    }

    /// The address on which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets it run until the process ends. Returns its address.
    pub fn detach(mut self) -> SocketAddr {
        self.task = None;
        self.address
    }
}

impl Drop for MetricsServer {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

async fn run(listener: net::Listener, metrics: Arc<dyn MetricsPage>, names: Arc<[String]>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        metrics.upkeep();
        let accepted = async {
            let permit = permits.clone().acquire_owned().await.expect("never closed");
            (permit, listener.accept().await)
        };
        match time::timeout(UPKEEP_EVERY, accepted).await {
            Err(_) => {}
            Ok((_, Err(_))) => time::sleep(ACCEPT_PAUSE).await,
            Ok((permit, Ok((stream, from)))) => {
                let (metrics, names) = (metrics.clone(), names.clone());
                let is_local = from.ip().to_canonical().is_loopback();
                task::spawn(async move {
                    let _permit = permit;
                    let answer = service_fn(move |request| {
                        let allowed = !is_local || is_for_this_machine(&request, &names);
                        let page = if allowed { page(&request, &*metrics) } else { wrong_name() };
                        async move { Ok::<_, Infallible>(page) }
                    });
                    let connection =
                        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
                    // If the scraper disconnects, there is nothing to do.
                    let _ = time::timeout(CONNECTION_TIME, connection).await;
                });
            }
        }
    }
}

/// Whether the request is for an address, a name without a dot, `….localhost` or one of `names`. No web page has such a name.
fn is_for_this_machine(request: &Request<Incoming>, names: &[String]) -> bool {
    let host = request.headers().get(HOST).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = host_of(host).to_lowercase();
    host.parse::<IpAddr>().is_ok()
        || !host.contains('.')
        || host.ends_with(".localhost")
        || names.iter().any(|name| name.eq_ignore_ascii_case(&host))
}

fn wrong_name() -> Response<Full<Bytes>> {
    answer(
        StatusCode::FORBIDDEN,
        "on this machine, ask for localhost, an address, or one of the program's names (docs/reference/security.md)\n"
            .into(),
    )
}

fn page(request: &Request<Incoming>, metrics: &dyn MetricsPage) -> Response<Full<Bytes>> {
    let (status, body) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => (StatusCode::OK, metrics.render()),
        (_, "/metrics") => (StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are answered here\n".into()),
        _ => (StatusCode::NOT_FOUND, "there is only /metrics\n".into()),
    };
    answer(status, body)
}

fn answer(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    Response::builder()
        .status(status)
        .header(http::header::CONTENT_TYPE, CONTENT_TYPE)
        .body(Full::new(Bytes::from(body)))
        .expect("a constant header is valid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    struct Constant;

    impl MetricsPage for Constant {
        fn render(&self) -> String {
            "records_total 7\n".into()
        }

        fn upkeep(&self) {}
    }

    async fn ask(address: SocketAddr, request: &str) -> String {
        let mut stream = net::connect(&address.to_string()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn the_page_is_served_and_nothing_else() {
        let server =
            MetricsServer::start("127.0.0.1:0".parse().unwrap(), Arc::new(Constant), Vec::new()).await.unwrap();
        let page = ask(server.address(), "GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        assert!(page.starts_with("HTTP/1.1 200 OK\r\n"), "{page}");
        assert!(page.contains("content-type: text/plain; version=0.0.4"), "{page}");
        assert!(page.ends_with("\r\n\r\nrecords_total 7\n"), "{page}");
        let head = ask(server.address(), "HEAD /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.ends_with("\r\n\r\n"), "{head}");
        let other = ask(server.address(), "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        assert!(other.starts_with("HTTP/1.1 404"), "{other}");
        let other = ask(server.address(), "POST /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        assert!(other.starts_with("HTTP/1.1 405"), "{other}");
    }

    /// A web page whose name leads to 127.0.0.1 could read the names of all streams through a visitor's browser.
    #[tokio::test]
    async fn on_loopback_only_names_of_this_machine_are_answered() {
        let names = vec!["node-1.example.org".to_string()];
        let server = MetricsServer::start("127.0.0.1:0".parse().unwrap(), Arc::new(Constant), names).await.unwrap();
        for (host, status) in [
            ("evil.example:7072", 403),
            ("localhost.evil.example", 403),
            ("127.0.0.1:7072", 200),
            ("[::1]:7072", 200),
            ("localhost:7072", 200),
            ("LOCALHOST", 200),
            ("braid.localhost:7072", 200),
            ("node-1:7072", 200),
            ("node-1.example.org:7072", 200),
        ] {
            let page = ask(server.address(), &format!("GET /metrics HTTP/1.1\r\nhost: {host}\r\n\r\n")).await;
            assert!(page.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {page}");
        }
    }
}
