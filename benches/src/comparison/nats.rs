//! Three NATS servers with JetStream on loopback, and streams with three replicas in files.

use std::path::Path;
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
    contexts: Vec<Context>,
    _dir: tempfile::TempDir,
}

impl Nats {
    /// `sync_interval`: JetStream's setting. By default it is "2m": an acknowledgement waits for no fsync.
    pub async fn start(program: &Path, sync_interval: &str) -> Nats {
        let dir = tempfile::tempdir().expect("a directory for the servers");
        let addresses = || -> Vec<_> { (0..NODES).map(|_| reserve_address().expect("a free port")).collect() };
        let (clients, peers) = (addresses(), addresses());
        let routes: Vec<String> = peers.iter().map(|peer| format!("nats://{peer}")).collect();
        let start = |nth: usize| {
            let (store, config) = (dir.path().join(nth.to_string()), dir.path().join(format!("{nth}.conf")));
            let text = format!(
                "server_name: n{nth}\nlisten: {:?}\njetstream {{ store_dir: {store:?}, sync_interval: {sync_interval:?} }}\n\
                 cluster {{ name: bench, listen: {:?}, routes: {routes:?} }}\n",
                clients[nth], peers[nth]
            );
            std::fs::write(&config, text).expect("a configuration");
            Command::new(program).arg("--config").arg(config).stderr(Stdio::null()).spawn().expect("nats-server runs")
        };
        let mut nats = Nats { servers: (0..NODES).map(start).collect(), contexts: Vec::new(), _dir: dir };
        for address in &clients {
            let client = retry("connect", || ConnectOptions::new().connect(address)).await;
            let builder = ContextBuilder::new().max_ack_inflight(UNACKNOWLEDGED_MAX).timeout(Duration::from_secs(10));
            nats.contexts.push(builder.build(client));
        }
        nats
    }
}

impl System for Nats {
    type Publisher = NatsPublisher;

    async fn publisher(&self, name: &str) -> NatsPublisher {
        let mut streams = Vec::new();
        for nth in 0..STREAMS {
            let name = format!("{name}-{nth}");
            let config = stream::Config { name: name.clone(), num_replicas: NODES, ..Default::default() };
            let created = retry("create a stream", || self.contexts[0].create_stream(config.clone())).await;
            // Like Braid's producer, this one talks to the leader.
            let leader = created.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.as_deref());
            let leader: usize = leader.and_then(|name| name.strip_prefix('n')?.parse().ok()).expect("a leader");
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

pub struct NatsPublisher(Vec<(jetstream::Context, Subject)>);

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
