//! The agent: tails files into streams, and stores each line exactly once (docs/use/agent.md, ADR 25).
//!
//! ```text
//!  pattern ─▶ tracker ─▶ tail ─▶ split ─▶ assembler ─▶ batch ─▶ journal ─▶ sender ─▶ stream
//!  └──────────────── reader: one thread per flow ─────────────────────┘   one task per flow
//! ```
//! Invariant: a batch is on the local disk, with its records' numbers and the file positions after it, before any of it is sent.
//! So a restart repeats the same records under the same numbers, and the cluster drops those that it has.

// The agent never runs in the simulator: it may use clocks, files and threads directly.
#![allow(clippy::disallowed_methods)]

mod assembler;
mod batch;
mod config;
mod container;
mod content;
mod convert;
mod csv_header;
mod csv_layout;
mod extension;
mod gaps;
mod java_regex;
mod journal;
mod metrics;
mod naming;
mod origin;
mod pattern;
mod reader;
mod restores;
mod run;
mod sender;
mod split;
mod status;
mod tail;
mod tracker;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use braid_client::ClientOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub use config::Config;
use config::{Delivery, Destination};
use journal::Store;
use metrics::Metrics;
use reader::Reader;
pub use restores::Clusters;
use sender::Sender;
pub use status::{FileStatus, Verdict, acknowledge, status};

/// Why the agent can't start or go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration or the checkpoint needs an operator: a restart does not help.
    #[error("{0}")]
    Invalid(String),
    #[error("another agent is running with the checkpoint {0:?}: stop it, or set another checkpointFile")]
    Locked(PathBuf),
    #[error("{0}: {1}")]
    Io(String, io::Error),
}

impl Error {
    fn at(path: &Path) -> impl Fn(io::Error) -> Error {
        move |error| Error::Io(path.display().to_string(), error)
    }
}

/// How to reach the cluster.
#[derive(Clone, Debug)]
pub struct Connection {
    /// For streams.
    pub kinesis: Vec<String>,
    /// For delivery streams.
    pub firehose: Vec<String>,
    pub options: ClientOptions,
}

/// Runs all flows until `stop` resolves. It then sends what it has read, for up to `shutdownTimeoutMillis`.
///
/// An unreachable cluster, a missing stream and an unreadable file are no errors: the agent logs them and retries.
pub async fn run(config: Config, connection: Connection, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let store = Store::lock(&config.checkpoint)?;
    let (journals, mut retired) = store.journals(&config.flows)?;
    retired.iter_mut().try_for_each(|(journal, recovered)| journal.release_held(recovered))?;
    if let Some(address) = config.metrics_listen {
        metrics::serve(address).await?;
    }
    raise_open_files_limit();

    let stopping = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for (flow, (journal, recovered)) in config.flows.into_iter().zip(journals) {
        let metrics = Metrics::new(&flow.pattern.text, &flow.destination);
        flow.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let (batches, inbox) = mpsc::channel(1);
        let sender = Sender::new(&connection, journal.clone(), flow.delivery.clone(), metrics.clone());
        let watching = sender.watcher().run(connection.clone(), flow.destination.clone());
        let newest = recovered.newest.map(|header| (header, recovered.written_ns));
        let reader = Reader::new(flow, store.path(), journal, newest, metrics);
        let stopping = Arc::clone(&stopping);
        tasks.spawn(async move {
            tokio::select! {
                () = sender.run(recovered.pending, inbox) => {}
                never = watching => match never {},
            }
        });
        tasks.spawn_blocking(move || reader.run(&batches, &stopping));
    }
    for (journal, recovered) in retired {
        // The flow has left the configuration, but what it has read is still to be stored.
        let Some(newest) = recovered.newest.filter(|_| !recovered.pending.is_empty()) else { continue };
        let sender =
            Sender::new(&connection, journal, Delivery::default(), Metrics::new(&newest.pattern, &newest.destination));
        tasks.spawn(sender.run(recovered.pending, mpsc::channel(1).1));
    }

    let mut panic = None;
    tokio::select! {
        () = stop => {}
        error = first_panic(&mut tasks) => panic = error,
    }
    stopping.store(true, Ordering::Relaxed);
    if panic.is_none() {
        match tokio::time::timeout(config.shutdown_timeout, first_panic(&mut tasks)).await {
            Ok(error) => panic = error,
            Err(_) => tracing::warn!("stopping with unsent records: the next start sends them"),
        }
    }
    // A reader may still be writing, so the lock has to last until the process ends.
    std::mem::forget(store);
    panic.map_or(Ok(()), |error| Err(Error::Io("a flow has failed".into(), error.into())))
}

/// `None`: all tasks have ended without one.
async fn first_panic(tasks: &mut JoinSet<()>) -> Option<tokio::task::JoinError> {
    loop {
        if let Err(error) = tasks.join_next().await? {
            return Some(error);
        }
    }
}

/// Every tailed file stays open, and the usual soft limit is 1,024.
fn raise_open_files_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!("can't raise the limit on open files: {error}");
    }
}

impl Connection {
    fn endpoints(&self, destination: &Destination) -> Vec<String> {
        match destination {
            Destination::Stream(_) => self.kinesis.clone(),
            Destination::DeliveryStream(_) => self.firehose.clone(),
        }
    }
}
