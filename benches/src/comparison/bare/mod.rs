//! The floor of replicated writes: three processes that only move bytes, with Braid's runtime, HTTP server and disk writes.
//!
//! Invariant: a record is acknowledged once two of the three have fdatasync'ed it.
//!
//! They have no Raft, shards, keys, checksums, index or limits, and they parse no request. The first one leads.

pub(super) mod backlog;
mod batcher;
mod replica;
pub mod server;

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use braid_jepsen::cluster::{NODES, cpu_time, reserve_address};
use tokio::process::{Child, Command};

use self::batcher::Batcher;
use self::replica::{Replica, connect};
use super::disk::Segments;
use super::writes::System;

pub struct Bare {
    servers: Vec<Child>,
    leader: String,
    /// Where they take single calls, by HTTP/1.1 and HTTP/2.
    pub endpoints: Vec<String>,
    dir: tempfile::TempDir,
}

impl Bare {
    pub async fn start() -> Bare {
        let dir = tempfile::tempdir().expect("a directory for the servers");
        let addresses = || -> Vec<_> { (0..NODES).map(|_| reserve_address().expect("a free port")).collect() };
        let (endpoints, peers) = (addresses(), addresses());
        let start = |nth: usize| {
            let mut command = Command::new(std::env::current_exe().expect("this program's path"));
            // Each has less than a core's work, and further threads would only wake each other.
            command.env("TOKIO_WORKER_THREADS", "1");
            command.arg("bare-server").arg(nth.to_string()).arg(dir.path()).arg(&endpoints[nth]).args(&peers);
            command.stdin(Stdio::piped()).kill_on_drop(true).spawn().expect("this program runs")
        };
        let servers = (0..NODES).map(start).collect();
        for endpoint in &endpoints {
            connect(endpoint).await;
        }
        Bare { servers, leader: peers[0].clone(), endpoints, dir }
    }

    /// The leader's files, oldest first.
    pub fn files(&self) -> Vec<PathBuf> {
        Segments::files(&self.dir.path().join("0"))
    }
}

impl System for Bare {
    type Publisher = Batcher;

    async fn publisher(&self, _: &str) -> Batcher {
        Batcher::new(Replica::remote(&self.leader).await)
    }

    fn cpu(&self) -> Duration {
        self.servers.iter().filter_map(Child::id).map(cpu_time).sum()
    }
}
