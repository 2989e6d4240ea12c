//! The server's side of DTLS 1.2 with pre-shared keys, without I/O. `dimpl` speaks the protocol (ADR 39).
//!
//! This file adds what a server of many devices needs: a bound on the handshakes of addresses that may be forged, and a
//! key that is looked up between two datagrams. For both, it reads a few fields of unencrypted handshake messages.

use std::cell::Cell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use braid_devices::lwm2m::content::big_endian;
use dimpl::crypto::Dtls12CipherSuite;
use dimpl::{Config, Dtls, Error, Output, PskResolver, SecurityError};
use tracing::info;

use super::DATAGRAM_BYTES_MAX;

/// Addresses that have not returned their cookie yet. A flood displaces the older half, and no established session.
const UNVERIFIED_MAX: usize = 8_192;
/// From the first ClientHello. A round trip over NB-IoT can take ten seconds.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough that only the timeout ends a handshake.
const FLIGHT_RETRIES: usize = 16;

/// Between two lines about refused hellos, whose addresses may be forged.
const LOG_PAUSE: Duration = Duration::from_secs(1);
const LACKS_SUITE: &str = "it lacks DTLS 1.2 with TLS_PSK_WITH_AES_128_CCM_8";

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const SERVER_HELLO: u8 = 2;
const CLIENT_KEY_EXCHANGE: u8 = 16;
const RECORD_HEADER_BYTES: usize = 13;
const MESSAGE_HEADER_BYTES: usize = 12;

/// Tells a repeated ClientHello from a device that has restarted.
pub type ClientRandom = [u8; 32];

pub fn client_random(datagram: &[u8]) -> Option<ClientRandom> {
    message(datagram, CLIENT_HELLO)?.get(2..)?.first_chunk().copied()
}

/// The PSK identity in a ClientKeyExchange.
pub fn identity(datagram: &[u8]) -> Option<&[u8]> {
    message(datagram, CLIENT_KEY_EXCHANGE)?.get(2..)
}

/// The body of the datagram's first message, if that is of this kind, unencrypted and not a fragment.
fn message(datagram: &[u8], kind: u8) -> Option<&[u8]> {
    let (header, rest) = first_fragment(datagram, kind)?;
    let (length, fragment_length) = (&header[1..4], &header[9..]);
    rest.get(..big_endian(length) as usize).filter(|_| length == fragment_length)
}

/// The header of the datagram's first message and all that follows it, if an unencrypted message of this kind begins there.
fn first_fragment(datagram: &[u8], kind: u8) -> Option<(&[u8; MESSAGE_HEADER_BYTES], &[u8])> {
    let (record, rest) = datagram.split_first_chunk::<RECORD_HEADER_BYTES>()?;
    let (header, rest) = rest.split_first_chunk::<MESSAGE_HEADER_BYTES>()?;
    let (epoch, offset) = (&record[3..5], &header[6..9]);
    (record[0] == HANDSHAKE && epoch == [0; 2] && header[0] == kind && offset == [0; 3]).then_some((header, rest))
}

/// The handshakes of one port, until their cookies return.
pub struct Listener {
    config: Arc<Config>,
    newer: HashMap<(SocketAddr, ClientRandom), Session>,
    older: HashMap<(SocketAddr, ClientRandom), Session>,
    next_log: Option<Instant>,
}

pub enum Greeting {
    /// No longer than the ClientHello.
    Reply(Vec<u8>),
    /// The client receives at its address. Send it these datagrams.
    Verified(Session, Vec<Vec<u8>>),
}

impl Listener {
    pub fn new() -> Result<Listener, Error> {
        let config = Config::builder().with_psk_server(None, Arc::new(OfferedKey)).require_client_certificate(false);
        // With another suite, a ClientKeyExchange has more than the identity.
        let config = config.dtls12_cipher_suites(&[Dtls12CipherSuite::PSK_AES128_CCM_8]);
        let config = config.handshake_timeout(HANDSHAKE_TIMEOUT).flight_retries(FLIGHT_RETRIES).build()?;
        Ok(Listener { config: Arc::new(config), newer: HashMap::new(), older: HashMap::new(), next_log: None })
    }

    /// `None` if the datagram is no ClientHello, or gets no reply.
    pub fn greet(&mut self, address: SocketAddr, datagram: &[u8], now: Instant) -> Option<Greeting> {
        let (header, _) = first_fragment(datagram, CLIENT_HELLO)?;
        self.answer(address, datagram, header[4..6] == [0; 2], now).unwrap_or_else(|why| {
            if self.next_log.is_none_or(|next_log| next_log <= now) {
                self.next_log = Some(now + LOG_PAUSE);
                info!("{address} is refused: {why}");
            }
            // A fatal `handshake_failure`, with the version and the sequence number of the hello's record.
            Some(Greeting::Reply([&[ALERT], &datagram[1..11], &[0, 2, 2, 40]].concat()))
        })
    }

    /// The error says why the client is refused.
    fn answer(
        &mut self,
        address: SocketAddr,
        hello: &[u8],
        is_first: bool,
        now: Instant,
    ) -> Result<Option<Greeting>, String> {
        let id = (address, client_random(hello).ok_or("its ClientHello is fragmented or cut off")?);
        let known = self.newer.remove(&id).or_else(|| self.older.remove(&id));
        if known.is_none() && !is_first {
            return Err("its cookie has expired".into());
        }
        let is_new = known.is_none();
        let mut session = known.unwrap_or_else(|| Session::new(self.config.clone(), now));
        // No timer runs for an unverified address. What has become due is sent only in reply to a repeated hello.
        let datagrams = session.receive(hello, now).map_err(|error| explain(&error))?.datagrams;
        match datagrams.first() {
            Some(first) if message(first, SERVER_HELLO).is_some() => {
                return Ok(Some(Greeting::Verified(session, datagrams)));
            }
            // `dimpl` drops a hello in which it knows no cipher suite.
            None if is_new => return Err(format!("{LACKS_SUITE}, or its ClientHello is malformed")),
            _ => self.remember(id, session),
        }
        Ok(datagrams.into_iter().next().filter(|reply| reply.len() <= hello.len()).map(Greeting::Reply))
    }

    fn remember(&mut self, id: (SocketAddr, ClientRandom), session: Session) {
        if self.newer.len() == UNVERIFIED_MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(id, session);
    }
}

fn explain(error: &Error) -> String {
    match error {
        Error::SecurityError(SecurityError::ExtendedMasterSecretNotNegotiated) => {
            "its DTLS lacks the extended master secret (RFC 7627)".into()
        }
        Error::SecurityError(SecurityError::NoMutuallyAcceptableCipherSuite) => LACKS_SUITE.into(),
        _ => error.to_string(),
    }
}

#[derive(Clone)]
pub struct Psk {
    pub identity: Vec<u8>,
    pub key: Vec<u8>,
}

thread_local! {
    /// The key of the session that is handling a datagram on this thread.
    static OFFERED: Cell<Option<Psk>> = const { Cell::new(None) };
}

/// `dimpl` asks for keys synchronously, through its configuration. All sessions share that, because building one runs
/// the self-tests of the cryptography.
struct OfferedKey;

impl PskResolver for OfferedKey {
    fn resolve(&self, identity: &[u8]) -> Option<Vec<u8>> {
        OFFERED.take().filter(|psk| psk.identity == identity).map(|psk| psk.key)
    }
}

pub struct Session {
    dtls: Box<Dtls>,
    /// The only key with which the handshake can finish. Without one, it fails as with a wrong key.
    pub psk: Option<Psk>,
    /// When to call [`Session::tick`], during the handshake.
    pub deadline: Instant,
    is_established: bool,
    /// The client has sent data, so it has our last flight.
    is_confirmed: bool,
}

#[derive(Default)]
pub struct Events {
    pub datagrams: Vec<Vec<u8>>,
    pub data: Vec<Vec<u8>>,
    pub is_closed: bool,
}

impl Session {
    fn new(config: Arc<Config>, now: Instant) -> Session {
        let dtls = Box::new(Dtls::new_12_psk(config, now));
        Session { dtls, psk: None, deadline: now, is_established: false, is_confirmed: false }
    }

    /// Whether the client has shown that it has the key.
    pub fn is_established(&self) -> bool {
        self.is_established
    }

    /// An error ends the session.
    pub fn receive(&mut self, datagram: &[u8], now: Instant) -> Result<Events, Error> {
        // Anybody can forge an unencrypted record, and none has a meaning now.
        if self.is_confirmed && datagram.get(3..5) == Some(&[0, 0]) {
            return Ok(Events::default());
        }
        let repeated = self.tick(now)?.datagrams;
        let events = self.handle(datagram)?;
        Ok(if events.datagrams.is_empty() { Events { datagrams: repeated, ..events } } else { events })
    }

    pub fn tick(&mut self, now: Instant) -> Result<Events, Error> {
        self.dtls.handle_timeout(now)?;
        Ok(self.drain())
    }

    pub fn encrypt(&mut self, data: &[u8]) -> Option<Vec<u8>> {
        self.is_established.then(|| self.dtls.send_application_data(data).ok())??;
        self.drain().datagrams.pop()
    }

    pub fn close(&mut self) -> Option<Vec<u8>> {
        self.dtls.close().ok()?;
        self.drain().datagrams.pop()
    }

    fn handle(&mut self, datagram: &[u8]) -> Result<Events, Error> {
        OFFERED.set(self.psk.clone());
        let handled = self.dtls.handle_packet(datagram);
        OFFERED.set(None);
        handled.map(|()| self.drain())
    }

    fn drain(&mut self) -> Events {
        let (mut events, mut buffer) = (Events::default(), vec![0; DATAGRAM_BYTES_MAX]);
        loop {
            match self.dtls.poll_output(&mut buffer) {
                Output::Packet(datagram) => events.datagrams.push(datagram.to_vec()),
                Output::ApplicationData(data) => {
                    self.is_confirmed = true;
                    events.data.push(data.to_vec());
                }
                Output::Connected => (self.is_established, self.psk) = (true, None),
                Output::CloseNotify => events.is_closed = true,
                Output::BufferTooSmall { needed } => buffer.resize(needed, 0),
                Output::Timeout(deadline) => {
                    self.deadline = deadline;
                    return events;
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
