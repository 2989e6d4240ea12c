//! Serves `GET /metrics` to Prometheus, for the programs that run beside the nodes.
//!
//! Invariant: slow scrapers hold a limited number of connections for a limited time.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use braid_env::{net, task, time};
use http::{Request, Response, StatusCode, header::CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;

const CONNECTIONS_MAX: usize = 16;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed accept, which usually means that there are no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Serves the page that `render` makes, until the process ends. Returns the address on which it listens.
pub async fn serve_metrics(
    address: SocketAddr,
    render: impl Fn() -> String + Clone + Send + 'static,
) -> io::Result<SocketAddr> {
    let listener = net::listen(address).await?;
    let address = listener.local_addr()?;
    let service = service_fn(move |request: Request<_>| {
        let (status, text) = match request.uri().path() {
            "/metrics" => (StatusCode::OK, render()),
            _ => (StatusCode::NOT_FOUND, "see /metrics\n".to_owned()),
        };
        ready(Response::builder().status(status).header(CONTENT_TYPE, "text/plain; version=0.0.4").body(text))
    });
    task::spawn(async move {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = permits.clone().acquire_owned().await.expect("never closed");
            let Ok((socket, _)) = listener.accept().await else {
                time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let scrape =
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service.clone());
            task::spawn(async move {
                let _ = time::timeout(SCRAPE_TIMEOUT, scrape).await; // the scraper reports its own failures
                drop(permit);
            });
        }
    });
    Ok(address)
}
