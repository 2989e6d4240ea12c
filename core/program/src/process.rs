//! What a process sets up once: its log, its metrics port, and the signal to stop.

// None of this runs in the simulator.
#![allow(clippy::disallowed_methods)]

use std::io::{self, IsTerminal};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use braid_transport::{MetricsPage, MetricsServer};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

/// Logs to standard error. `RUST_LOG` replaces `default_filter`.
pub fn start_logging(default_filter: &str) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| default_filter.into());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false).log_internal_errors(false);
    log.with_writer(io::stderr).with_ansi(io::stderr().is_terminal()).init();
}

/// Completes on SIGTERM or Ctrl-C; `with_stdin`: also when standard input is closed.
pub async fn termination(with_stdin: bool) {
    let (closed, stdin_closed) = oneshot::channel();
    if with_stdin {
        std::thread::spawn(move || closed.send(io::copy(&mut io::stdin(), &mut io::sink())));
    }
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
        _ = stdin_closed, if with_stdin => {}
    }
}

pub fn host_name() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/hostname").ok().map(|name| name.trim().to_owned())
}

/// Records what the `metrics` macros report from now on, and serves it until the process ends. Returns the address on
/// which it listens.
///
/// On loopback, it answers to `names`, to the host's name, and to the names that /etc/hosts gives to loopback.
pub async fn serve_metrics(address: SocketAddr, names: &[String]) -> io::Result<SocketAddr> {
    let recorder = PrometheusBuilder::new().install_recorder().map_err(io::Error::other)?;
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let names = loopback_names(&hosts).chain(host_name()).chain(names.to_vec()).collect();
    Ok(MetricsServer::start(address, Arc::new(Recorder(recorder)), names).await?.detach())
}

fn loopback_names(hosts: &str) -> impl Iterator<Item = String> {
    hosts.lines().flat_map(|line| {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let is_loopback = words.next().and_then(|word| word.parse().ok()).is_some_and(|ip: IpAddr| ip.is_loopback());
        words.filter(move |_| is_loopback).map(String::from)
    })
}

struct Recorder(PrometheusHandle);

impl MetricsPage for Recorder {
    fn render(&self) -> String {
        self.0.render()
    }

    fn upkeep(&self) {
        self.0.run_upkeep();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_loopback_are_found() {
        let hosts = "127.0.1.1\tw1.example.org w1 # not.this\n10.0.0.2 other.example.org\n# 127.0.0.1 old\n\n::1 ip6\n";
        assert_eq!(Vec::from_iter(loopback_names(hosts)), ["w1.example.org", "w1", "ip6"]);
    }
}
