//! Three zones with one server each. Proxies count, delay and throttle the bytes that cross a zone's border.
//!
//! Servers advertise the same addresses to all clients, so a proxy can't tell a client's zone. Instead, all clients are in one
//! zone at a time.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use braid_jepsen::cluster::NODES;

use crate::proxy::{Direction, Link, Proxy, Throttle, sleep_until};

const PINGS: usize = 51;

/// The index of a zone, and of its server.
pub type Zone = usize;

#[derive(Default)]
pub struct Network {
    state: Arc<Mutex<State>>,
    proxies: Vec<Proxy>,
}

#[derive(Default)]
struct State {
    client_zone: Zone,
    round_trip: Duration,
    bytes_per_s: Option<f64>,
    /// By the server's zone, and by direction.
    throttles: [[Throttle; 2]; NODES],
    crossed_bytes: u64,
}

/// Who connects to a port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Peers,
    Clients,
}

impl Network {
    /// Puts a proxy in front of a port of the server in `zone`. Returns the proxy's address.
    pub fn add_proxy(&mut self, zone: Zone, port: Port, server: &str) -> String {
        let state = self.state.clone();
        let proxy = Proxy::start(server, move |direction| Border { state: state.clone(), zone, port, direction });
        let address = proxy.address.clone();
        self.proxies.push(proxy);
        address
    }

    /// Also moves the clients that are connected already.
    pub fn move_clients_to(&self, zone: Zone) {
        lock(&self.state).client_zone = zone;
    }

    /// `bytes_per_s` limits each direction of all connections to one server together.
    pub fn set_links(&self, round_trip: Duration, bytes_per_s: Option<f64>) {
        let mut state = lock(&self.state);
        state.round_trip = round_trip;
        state.bytes_per_s = bytes_per_s;
    }

    /// The median round trip of a byte through such a proxy. Its threads wake a little late, so this exceeds what was set.
    pub fn measure_round_trip(&self) -> io::Result<Duration> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let state = self.state.clone();
        let border = move |direction| Border { state: state.clone(), zone: 0, port: Port::Peers, direction };
        let proxy = Proxy::start(&listener.local_addr()?.to_string(), border);
        let client = TcpStream::connect(&proxy.address)?;
        let (server, _) = listener.accept()?;
        let mut round_trips = Vec::new();
        for _ in 0..PINGS {
            let began = Instant::now();
            for (mut from, mut to) in [(&client, &server), (&server, &client)] {
                from.write_all(&[1])?;
                to.read_exact(&mut [0])?;
            }
            round_trips.push(began.elapsed());
        }
        round_trips.sort_unstable();
        Ok(round_trips[PINGS / 2])
    }

    /// TCP's payload between zones so far, in both directions.
    pub fn crossed_bytes(&self) -> u64 {
        lock(&self.state).crossed_bytes
    }
}

struct Border {
    state: Arc<Mutex<State>>,
    zone: Zone,
    port: Port,
    direction: Direction,
}

impl Link for Border {
    fn admit(&mut self, bytes: usize) -> Duration {
        let mut state = lock(&self.state);
        if self.port == Port::Clients && state.client_zone == self.zone {
            return Duration::ZERO;
        }
        state.crossed_bytes += bytes as u64;
        let delay = state.round_trip / 2;
        if let Some(bytes_per_s) = state.bytes_per_s {
            let sent = state.throttles[self.zone][self.direction as usize].reserve(Instant::now(), bytes, bytes_per_s);
            drop(state);
            sleep_until(sent);
        }
        delay
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no panic while locked")
}

#[cfg(test)]
mod tests {
    use braid_jepsen::cluster::BOUND;

    use super::*;

    /// The counted bytes of a request of five bytes and a response of two, with the server in zone 1.
    fn count(port: Port, client_zone: Zone) -> u64 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut network = Network::default();
        let address = network.add_proxy(1, port, &listener.local_addr().unwrap().to_string());
        network.move_clients_to(client_zone);
        network.set_links(Duration::from_millis(2), Some(1e6));
        let mut client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(BOUND)).unwrap();
        client.write_all(b"hello").unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.set_read_timeout(Some(BOUND)).unwrap();
        server.read_exact(&mut [0; 5]).unwrap();
        server.write_all(b"ok").unwrap();
        drop(server);
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        assert_eq!(response, "ok");
        network.crossed_bytes()
    }

    #[test]
    fn both_directions_count_unless_the_client_is_in_the_servers_zone() {
        assert_eq!(count(Port::Peers, 1), 7);
        assert_eq!(count(Port::Clients, 0), 7);
        assert_eq!(count(Port::Clients, 1), 0);
    }
}
