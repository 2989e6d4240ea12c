//! LwM2M over CoAP (ADR 39). This file owns the UDP ports, and starts a task for each address that may be a device.
//!
//! ```text
//! datagram ─▶ peer: who is it? ─▶ coap ─▶ uplink: registrations and values ─▶ router
//!                   dtls           ▲───── downlink: queued requests; firmware: jobs
//! ```
//! Invariant: until an address has shown that it receives, it gets no more bytes than it has sent.

mod coap;
mod downlink;
mod dtls;
mod firmware;
mod inbox;
mod peer;
mod uplink;

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use braid_devices::authority::Authority;
use braid_devices::lwm2m::Wakeup;
use braid_devices::lwm2m::credential::PskCipher;
use braid_devices::table::{Document, TableError, Write};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tracing::{debug, info};

use self::coap::Link;
use self::dtls::{ClientRandom, Greeting, Listener};
use self::inbox::Budget;
use self::peer::Peer;
use crate::Fatal;
use crate::drops::{self, Dropped};
use crate::gateway::Gateway;

/// More than an Ethernet frame. Larger payloads come in blocks.
const DATAGRAM_BYTES_MAX: usize = 2_048;
/// For a peer that has not authenticated. Afterwards its task takes them at once, and `inbox` has the limits.
const STRANGER_DATAGRAMS_MAX: usize = 16;
/// Peers that have not authenticated yet, on each port.
const STRANGERS_MAX: usize = 1_024;
const STRANGERS_PER_ADDRESS_MAX: usize = 64;
const WAKEUP_POLL: Duration = Duration::from_millis(200);

struct Server {
    gateway: Arc<Gateway>,
    cipher: PskCipher,
    /// The newest session of each thing.
    peers: Mutex<HashMap<String, Arc<Peer>>>,
    inbox_budget: Budget,
}

/// Returns the loops to run: none, unless a port is configured.
pub async fn open(gateway: &Arc<Gateway>, authority: &Authority) -> Result<Vec<BoxFuture<'static, Infallible>>, Fatal> {
    let (secure, plain) = (gateway.config.lwm2m_listen, gateway.config.plain_lwm2m_listen);
    if secure.or(plain).is_none() {
        return Ok(Vec::new());
    }
    gateway.registry.require_lwm2m_layout().await?;
    let server = Arc::new(Server {
        gateway: gateway.clone(),
        cipher: PskCipher::new(authority)?,
        peers: Mutex::default(),
        inbox_budget: Budget::default(),
    });
    let mut loops = vec![poll_wakeups(server.clone()).boxed()];
    for (setting, address, has_dtls) in [("lwm2m_listen", secure, true), ("plain_lwm2m_listen", plain, false)] {
        let Some(address) = address else { continue };
        let socket = UdpSocket::bind(address).await.map_err(|error| format!("{setting} {address}: {error}"))?;
        info!("{setting}: {}", socket.local_addr()?);
        loops.push(drops::watch_socket(&socket).boxed());
        loops.push(serve(server.clone(), Arc::new(socket), has_dtls.then(Listener::new).transpose()?).boxed());
    }
    Ok(loops)
}

/// Where an address's datagrams go. Dropping it ends the task.
struct Route {
    datagrams: mpsc::Sender<Vec<u8>>,
    client_random: Option<ClientRandom>,
    /// It lasts until the peer has authenticated.
    stranger: Weak<Stranger>,
}

impl Route {
    fn forward(&self, datagram: &[u8]) {
        let queued = self.datagrams.max_capacity() - self.datagrams.capacity();
        let has_room = queued < STRANGER_DATAGRAMS_MAX || self.stranger.strong_count() == 0;
        if !has_room || self.datagrams.try_send(datagram.to_vec()).is_err() {
            Dropped::QueueFull.count();
        }
    }
}

/// `dtls` is `None` on the unencrypted port.
async fn serve(server: Arc<Server>, socket: Arc<UdpSocket>, mut dtls: Option<Listener>) -> Infallible {
    let (mut routes, mut sweep_at) = (HashMap::<SocketAddr, Route>::new(), STRANGERS_MAX);
    let (strangers, mut buffer) = (Arc::default(), [0; DATAGRAM_BYTES_MAX + 1]);
    loop {
        let Ok((bytes, address)) = socket.recv_from(&mut buffer).await else { continue };
        if bytes > DATAGRAM_BYTES_MAX {
            Dropped::TooLarge.count();
            continue;
        }
        let datagram = &buffer[..bytes];
        let client_random = dtls.as_ref().and_then(|_| dtls::client_random(datagram));
        let route = routes.get(&address).filter(|route| !route.datagrams.is_closed());
        if let Some(route) = route.filter(|route| client_random.is_none() || client_random == route.client_random) {
            route.forward(datagram);
            continue;
        }
        let (session, flight) = match dtls.as_mut().map(|dtls| dtls.greet(address, datagram, Instant::now())) {
            Some(Some(Greeting::Reply(reply))) => {
                let _ = socket.send_to(&reply, address).await;
                continue;
            }
            Some(Some(Greeting::Verified(session, flight))) => (Some(session), flight),
            None if uplink::claim(datagram).is_some() => (None, Vec::new()),
            _ => {
                Dropped::NoSession.count();
                continue;
            }
        };
        let Some(stranger) = Stranger::admit(&strangers, address.ip()).map(Arc::new) else {
            Dropped::NoSession.count();
            continue;
        };
        if routes.len() >= sweep_at {
            routes.retain(|_, route| !route.datagrams.is_closed());
            sweep_at = routes.len() + STRANGERS_MAX;
        }
        let (datagrams, received) = mpsc::channel(inbox::MESSAGES_MAX);
        if session.is_none() {
            let _ = datagrams.try_send(datagram.to_vec());
        }
        routes.insert(address, Route { datagrams, client_random, stranger: Arc::downgrade(&stranger) });
        let link = Link::new(socket.clone(), address, session);
        link.send_datagrams(flight).await;
        tokio::spawn(peer::run(server.clone(), link, received, stranger));
    }
}

/// A permit for one peer that has not authenticated.
struct Stranger {
    network: IpAddr,
    all: Arc<Mutex<Vec<IpAddr>>>,
}

impl Stranger {
    fn admit(all: &Arc<Mutex<Vec<IpAddr>>>, address: IpAddr) -> Option<Stranger> {
        let network = match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
            address => address,
        };
        let mut networks = all.lock().unwrap();
        let neighbors = networks.iter().filter(|other| **other == network).count();
        (networks.len() < STRANGERS_MAX && neighbors < STRANGERS_PER_ADDRESS_MAX).then(|| {
            networks.push(network);
            Stranger { network, all: all.clone() }
        })
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        let mut networks = self.all.lock().unwrap();
        let index = networks.iter().position(|other| *other == self.network).expect("it was admitted");
        networks.swap_remove(index);
    }
}

async fn poll_wakeups(server: Arc<Server>) -> Infallible {
    loop {
        tokio::time::sleep(WAKEUP_POLL).await;
        if let Err(error) = wake_peers(&server).await {
            debug!("can't look for LwM2M requests: {error}");
        }
    }
}

/// Deletes before it wakes. Otherwise it could delete the wakeup of a request that the peer has not seen.
async fn wake_peers(server: &Server) -> Result<(), TableError> {
    let (table, prefix) = (server.gateway.table(), format!("{}/", server.gateway.name));
    let wakeups = table.list_each::<Wakeup>(&prefix).await?.readable;
    let deletes = Vec::from_iter(wakeups.iter().map(|wakeup| Write::delete(Wakeup::KIND, &wakeup.name)));
    let deleted = table.write_many(deletes).await;
    let peers = server.peers.lock().unwrap();
    wakeups.iter().filter_map(|wakeup| peers.get(&wakeup.name[prefix.len()..])).for_each(|peer| peer.work.notify_one());
    deleted
}
