//! A TCP proxy on loopback in front of each node's peer port, for runs without root.
//!
//! A blocked direction holds its bytes back and keeps the connection open, as a partition does. A proxy sees no
//! packets, so it can't lose some of them, and the kernel still acknowledges what it holds back.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use braid_stream::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::network::{Host, Packets, Rule};
use crate::cluster::reserve_address;
use crate::harness::history::Effect;

pub(super) struct Proxies {
    shared: Arc<Shared>,
    /// The listeners, which end with this set.
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    faults: watch::Sender<Faults>,
    /// Reads that the current fault has held back or delayed.
    affected: AtomicU64,
}

#[derive(Default)]
struct Faults {
    blocked: Vec<(NodeId, NodeId)>,
    /// A node, and the range of its delay.
    slow: Option<(NodeId, Duration, Duration)>,
}

impl Proxies {
    pub(super) async fn start(count: usize) -> Result<(Proxies, Vec<Host>)> {
        let shared = Arc::<Shared>::default();
        let (mut tasks, mut hosts) = (JoinSet::new(), Vec::new());
        for id in (1..=count as u64).map(NodeId) {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let (client, peer_listen) = (reserve_address()?.parse()?, reserve_address()?.parse()?);
            let peer = listener.local_addr()?;
            hosts.push(Host {
                client,
                peer,
                peer_listen,
                launcher: Vec::new(),
                source: Some(Ipv4Addr::new(127, 0, 1, id.0 as u8)),
            });
            tasks.spawn(shared.clone().serve(listener, id, peer_listen));
        }
        Ok((Proxies { shared, _tasks: tasks }, hosts))
    }

    pub(super) async fn block(&self, rules: &[Rule], hold: impl Future<Output = ()>) -> Result<Effect> {
        ensure!(rules.iter().all(|rule| rule.packets == Packets::All), "a proxy can't drop single packets");
        let blocked = rules.iter().map(|rule| (rule.from, rule.to)).collect();
        Ok(self.inject(Faults { blocked, slow: None }, "transfers held back", hold).await)
    }

    pub(super) async fn delay(
        &self,
        node: NodeId,
        (delay, jitter): (Duration, Duration),
        hold: impl Future<Output = ()>,
    ) -> Effect {
        let slow = Some((node, delay - jitter, delay + jitter));
        self.inject(Faults { blocked: Vec::new(), slow }, "transfers delayed", hold).await
    }

    async fn inject(&self, faults: Faults, unit: &str, hold: impl Future<Output = ()>) -> Effect {
        self.shared.affected.store(0, Ordering::Relaxed);
        self.shared.faults.send_replace(faults);
        hold.await;
        self.shared.faults.send_replace(Faults::default());
        Effect { count: self.shared.affected.load(Ordering::Relaxed), unit: unit.into() }
    }
}

impl Shared {
    async fn serve(self: Arc<Self>, listener: TcpListener, to: NodeId, target: SocketAddr) {
        let mut connections = JoinSet::new();
        while let Ok((inbound, _)) = listener.accept().await {
            connections.spawn(self.clone().connect(inbound, to, target));
            while connections.try_join_next().is_some() {}
        }
    }

    async fn connect(self: Arc<Self>, inbound: TcpStream, to: NodeId, target: SocketAddr) -> io::Result<()> {
        let IpAddr::V4(source) = inbound.peer_addr()?.ip() else { unreachable!("the listener has an IPv4 address") };
        let from = NodeId(source.octets()[3].into());
        let outbound = TcpStream::connect(target).await?;
        inbound.set_nodelay(true)?;
        outbound.set_nodelay(true)?;
        let ((requests, to_caller), (responses, to_target)) = (inbound.into_split(), outbound.into_split());
        tokio::try_join!(self.forward(requests, to_target, from, to), self.forward(responses, to_caller, to, from))?;
        Ok(())
    }

    async fn forward(
        &self,
        mut input: OwnedReadHalf,
        mut output: OwnedWriteHalf,
        from: NodeId,
        to: NodeId,
    ) -> io::Result<()> {
        let (queue, mut queued) = mpsc::channel(256);
        let receive = async move {
            let mut buffer = vec![0; 64 << 10];
            while let length @ 1.. = input.read(&mut buffer).await? {
                let _ = queue.send((Instant::now(), buffer[..length].to_vec())).await;
            }
            io::Result::Ok(())
        };
        let send = async {
            let mut faults = self.faults.subscribe();
            while let Some((received, bytes)) = queued.recv().await {
                let blocked = |faults: &Faults| faults.blocked.contains(&(from, to));
                let slow = faults.borrow().slow.filter(|(node, ..)| [from, to].contains(node));
                self.affected.fetch_add(u64::from(slow.is_some() || blocked(&faults.borrow())), Ordering::Relaxed);
                if let Some((_, shortest, longest)) = slow {
                    let spread = braid_env::random::below((longest - shortest).as_millis() as u64 + 1);
                    tokio::time::sleep_until(received + shortest + Duration::from_millis(spread)).await;
                }
                faults.wait_for(|faults| !blocked(faults)).await.map_err(io::Error::other)?;
                output.write_all(&bytes).await?;
            }
            output.shutdown().await
        };
        tokio::try_join!(receive, send).map(|_| ())
    }
}
