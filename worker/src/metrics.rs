//! Serves the worker's metrics to Prometheus.

use std::net::SocketAddr;
use std::time::Duration;

use http::{Request, Response, StatusCode, header};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::stall::Stall;

const CONNECTIONS_MAX: usize = 16;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn serve(address: SocketAddr) -> Result<(), Stall> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| Stall::caused_by(format!("metrics_listen {address}"), &error))?;
    let recorder = PrometheusBuilder::new().install_recorder().expect("the only recorder");
    let service = service_fn(move |request: Request<_>| {
        let response = Response::builder().header(header::CONTENT_TYPE, "text/plain; version=0.0.4");
        std::future::ready(if request.uri().path() == "/metrics" {
            response.body(recorder.render())
        } else {
            response.status(StatusCode::NOT_FOUND).body("see /metrics\n".to_owned())
        })
    });
    tokio::spawn(async move {
        let mut scrapes = JoinSet::new();
        loop {
            if scrapes.len() == CONNECTIONS_MAX {
                scrapes.join_next().await;
            }
            let Ok((socket, _)) = listener.accept().await else {
                sleep(Duration::from_secs(1)).await; // out of file descriptors
                continue;
            };
            let scrape =
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service.clone());
            scrapes.spawn(timeout(SCRAPE_TIMEOUT, scrape));
        }
    });
    Ok(())
}
