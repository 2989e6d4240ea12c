//! Three NATS servers with JetStream on loopback, and streams with three replicas in files.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use async_nats::jetstream::{self, Context, ContextBuilder, stream};
use async_nats::{ConnectOptions, Subject};
use braid_jepsen::cluster::{NODES, cpu_time, reserve_address};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::load::Publisher;
use super::retry::retry;
use super::writes::System;

/// A stream is one Raft group, so this is about as many as a Braid cluster has.
pub const STREAMS: usize = 8;

/// Large enough that the load generator alone decides how much is unacknowledged.
const UNACKNOWLEDGED_MAX: usize = 1 << 20;

pub struct Nats {
    servers: Vec<Child>,
    /// One for each server.
    pub contexts: Vec<Context>,
    dir: tempfile::TempDir,
}

impl Nats {
    /// `sync_interval`: JetStream's setting. By default it is "2m": an acknowledgement waits for no fsync.
    pub async fn start(program: &Path, sync_interval: &str) -> Nats {
        Nats::start_with(program, sync_interval, "", |_, address| address.to_owned()).await
    }

    /// `route_settings` go into the block `cluster`. `advertise` gets a server's index and the address that it listens on for
    /// routes, and returns the address for the other servers.
    pub async fn start_with(
        program: &Path,
        sync_interval: &str,
        route_settings: &str,
        mut advertise: impl FnMut(usize, &str) -> String,
    ) -> Nats {
        let dir = tempfile::tempdir().expect("a directory for the servers");
        let mut nats = Nats { servers: Vec::new(), contexts: Vec::new(), dir };
        let addresses = || -> Vec<_> { (0..NODES).map(|_| reserve_address().expect("a free port")).collect() };
        let clients = addresses();
        let peers = addresses();
        let advertised = Vec::from_iter(peers.iter().enumerate().map(|(nth, peer)| advertise(nth, peer)));
        for nth in 0..NODES {
            let others = advertised.iter().filter(|peer| **peer != advertised[nth]);
            let routes = Vec::from_iter(others.map(|peer| format!("nats://{peer}")));
            let store = nats.store_dir(nth);
            let text = format!(
                "server_name: n{nth}\nlisten: {:?}\njetstream {{ store_dir: {store:?}, sync_interval: {sync_interval:?} }}\n\
                 cluster {{ name: bench, listen: {:?}, advertise: {:?}, routes: {routes:?}\n{route_settings}\n}}\n",
                clients[nth], peers[nth], advertised[nth]
            );
            let config = store.with_extension("conf");
            std::fs::write(&config, text).expect("a configuration");
            let server = Command::new(program).arg("--config").arg(config).stderr(Stdio::null()).spawn();
            nats.servers.push(server.expect("nats-server runs"));
        }
        for address in &clients {
            let client = retry("connect", || ConnectOptions::new().connect(address)).await;
            let builder = ContextBuilder::new().max_ack_inflight(UNACKNOWLEDGED_MAX).timeout(Duration::from_secs(10));
            nats.contexts.push(builder.build(client));
        }
        nats
    }

    pub fn store_dir(&self, server: usize) -> PathBuf {
        self.dir.path().join(server.to_string())
    }

    /// Creates a stream. Returns the index of the server that leads it.
    pub async fn create(&self, name: &str, compression: Option<stream::Compression>) -> usize {
        let config = stream::Config { name: name.to_owned(), num_replicas: NODES, compression, ..Default::default() };
        let created = retry("create a stream", || self.contexts[0].create_stream(config.clone())).await;
        let leader = created.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.as_deref());
        leader.and_then(|name| name.strip_prefix('n')?.parse().ok()).expect("a leader")
    }
}

impl System for Nats {
    type Publisher = NatsPublisher;

    async fn publisher(&self, name: &str) -> NatsPublisher {
        let mut streams = Vec::new();
        for nth in 0..STREAMS {
            let name = format!("{name}-{nth}");
            // Like Braid's producer, this one talks to the leader.
            let leader = self.create(&name, None).await;
            streams.push((self.contexts[leader].clone(), Subject::from(name)));
        }
        NatsPublisher(streams)
    }

    fn cpu(&self) -> Duration {
        self.servers.iter().map(|server| cpu_time(server.id())).sum()
    }
}

impl Drop for Nats {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

pub struct NatsPublisher(pub Vec<(jetstream::Context, Subject)>);

impl Publisher for NatsPublisher {
    async fn publish(&self, nth: u64, data: Bytes) -> BoxFuture<'static, bool> {
        let (context, subject) = &self.0[nth as usize % self.0.len()];
        match context.publish(subject.clone(), data).await {
            Ok(acknowledgement) => acknowledgement.into_future().map(|outcome| outcome.is_ok()).boxed(),
            Err(_) => std::future::ready(false).boxed(),
        }
    }
}

/// Whether the output of `--version` is that of a nats-server with `sync_interval`.
pub fn can_sync_always(version: &str) -> bool {
    let numbers = version.strip_prefix("nats-server: v").unwrap_or_default().split('.');
    numbers.map_while(|number| number.parse::<u32>().ok()).ge([2, 10])
}

#[cfg(test)]
mod tests {
    #[test]
    fn older_servers_and_other_programs_are_told_by_their_version() {
        let versions = ["nats-server: v2.10.27", "nats-server: v3.0.0-beta", "nats-server: v2.9.10", "braid 3.0.0"];
        assert_eq!(versions.map(super::can_sync_always), [true, true, false, false]);
    }
}
