//! A flow's metrics, and the port that serves them to Prometheus.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use http::{Request, Response, StatusCode, header::CONTENT_TYPE};
use hyper_util::rt::TokioIo;
use metrics::{Counter, Gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::net::TcpListener;

use crate::Error;
use crate::config::Destination;

/// Scrapes are served one at a time, so a stalled one must end soon.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Metrics {
    pub stored_records: Counter,
    pub stored_bytes: Counter,
    pub cut_records: Counter,
    pub unconverted_records: Counter,
    pub lost_bytes: Counter,
    pub errors: Counter,
    pub files: Gauge,
    pub unreadable_files: Gauge,
    pub unread_bytes: Gauge,
    pub pending_records: Gauge,
}

impl Metrics {
    pub fn new(pattern: &str, destination: &Destination) -> Metrics {
        let labels = [("pattern", pattern.to_owned()), ("destination", destination.to_string())];
        let counter = |name: &'static str, help: &'static str| {
            metrics::describe_counter!(name, help);
            metrics::counter!(name, &labels)
        };
        let gauge = |name: &'static str, help: &'static str| {
            metrics::describe_gauge!(name, help);
            metrics::gauge!(name, &labels)
        };
        Metrics {
            stored_records: counter("braid_agent_stored_records_total", "Records that the cluster has acknowledged."),
            stored_bytes: counter("braid_agent_stored_bytes_total", "Data of acknowledged records."),
            cut_records: counter("braid_agent_cut_records_total", "Records that were too long."),
            unconverted_records: counter("braid_agent_unconverted_records_total", "Records that failed a conversion."),
            lost_bytes: counter(
                "braid_agent_lost_bytes_total",
                "Bytes seen in a file, and gone before they were read.",
            ),
            errors: counter("braid_agent_errors_total", "Failed attempts to send, or to write the checkpoint."),
            files: gauge("braid_agent_files", "Open files."),
            unreadable_files: gauge("braid_agent_unreadable_files", "Files and directories that can't be read."),
            unread_bytes: gauge("braid_agent_unread_bytes", "Bytes in the files that are not read yet."),
            pending_records: gauge("braid_agent_pending_records", "Records in the checkpoint, not yet acknowledged."),
        }
    }
}

pub async fn serve(address: SocketAddr) -> Result<(), Error> {
    let failed = |error| Error::Io(format!("can't serve metrics at {address} (metrics.listen)"), error);
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let recorder = PrometheusBuilder::new().install_recorder().map_err(|error| failed(std::io::Error::other(error)))?;
    tracing::info!("serving metrics for Prometheus at http://{address}/metrics");
    tokio::spawn(async move {
        let service = hyper::service::service_fn(|request| std::future::ready(respond(&request, &recorder)));
        let mut http = hyper::server::conn::http1::Builder::new();
        http.keep_alive(false);
        loop {
            match listener.accept().await {
                Ok((socket, _)) => {
                    let scrape = http.serve_connection(TokioIo::new(socket), &service);
                    let _ = tokio::time::timeout(SCRAPE_TIMEOUT, scrape).await; // the scraper reports its own failures
                }
                Err(_) => tokio::time::sleep(SCRAPE_TIMEOUT).await,
            }
        }
    });
    Ok(())
}

fn respond<B>(request: &Request<B>, recorder: &PrometheusHandle) -> Result<Response<String>, Infallible> {
    let (status, body) = match request.uri().path() {
        "/metrics" => (StatusCode::OK, recorder.render()),
        _ => (StatusCode::NOT_FOUND, "see /metrics\n".into()),
    };
    Ok(Response::builder().status(status).header(CONTENT_TYPE, "text/plain; version=0.0.4").body(body).expect("valid"))
}
