//! A flow's metrics, and the port that serves them to Prometheus.

use std::net::SocketAddr;

use braid_program::process::serve_metrics;
use metrics::{Counter, Gauge};

use crate::Error;
use crate::config::Destination;

#[derive(Clone)]
pub struct Metrics {
    pub stored_records: Counter,
    pub stored_bytes: Counter,
    pub cut_records: Counter,
    pub unconverted_records: Counter,
    pub lost_bytes: Counter,
    pub gaps: Counter,
    pub open_gaps: Gauge,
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
            gaps: counter("braid_agent_gaps_total", "Files whose end the agent can't prove to have read."),
            open_gaps: gauge("braid_agent_open_gaps", "Gaps that no operator has acknowledged."),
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
    let address = serve_metrics(address, &[]).await.map_err(failed)?;
    tracing::info!("serving metrics for Prometheus at http://{address}/metrics");
    Ok(())
}
