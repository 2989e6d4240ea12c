//! The server's side of DTLS 1.2 (RFC 6347) with `TLS_PSK_WITH_AES_128_CCM_8`, without I/O. ADR 39 says why it is here.
//!
//! ```text
//! ClientHello                                   ─▶ ◀─ HelloVerifyRequest            no state, and fewer bytes
//! ClientHello with the cookie                   ─▶ ◀─ ServerHello, ServerHelloDone
//! ClientKeyExchange, ChangeCipherSpec, Finished ─▶ ◀─ ChangeCipherSpec, Finished
//! ```
//! It has no timers: it repeats a flight when the client does. It has no renegotiation, resumption or fragments. An invalid
//! record is dropped without an alert.

use std::net::SocketAddr;

use braid_devices::lwm2m::content::big_endian;
use braid_env::random;
use ccm::aead::{AeadInOut, KeyInit};
use ccm::consts::{U8, U12};
use ring::digest::{Context, SHA256};
use ring::hmac::{self, HMAC_SHA256};

const VERSION: [u8; 2] = [0xfe, 0xfd];
/// A HelloVerifyRequest has it in every version.
const VERSION_1_0: [u8; 2] = [0xfe, 0xff];
const SUITE: [u8; 2] = [0xc0, 0xa8];
const RENEGOTIATION_SCSV: [u8; 2] = [0, 0xff];
const RENEGOTIATION_INFO: [u8; 5] = [0xff, 1, 0, 1, 0];
const EXTENDED_MASTER_SECRET: [u8; 4] = [0, 23, 0, 0];

const CHANGE_CIPHER_SPEC: u8 = 20;
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;

const CLIENT_HELLO: u8 = 1;
const SERVER_HELLO: u8 = 2;
const HELLO_VERIFY_REQUEST: u8 = 3;
const SERVER_HELLO_DONE: u8 = 14;
const CLIENT_KEY_EXCHANGE: u8 = 16;
const FINISHED: u8 = 20;

const CLOSE_NOTIFY: [u8; 2] = [1, 0];
const HANDSHAKE_FAILURE: [u8; 2] = [2, 40];
/// The number of the first encrypted record.
const EPOCH_1: u64 = 1 << 48;
/// A cookie is valid in its period and the next.
const COOKIE_PERIOD_S: u64 = 60;

pub struct Record<'a> {
    kind: u8,
    version: [u8; 2],
    /// The epoch and the sequence number.
    number: u64,
    body: &'a [u8],
}

pub fn records(mut datagram: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let (head, body) = (datagram.split_off(..11)?, vector(&mut datagram, 2)?);
        Some(Record { kind: head[0], version: [head[1], head[2]], number: big_endian(&head[3..]), body })
    })
}

impl Record<'_> {
    fn encode(&self) -> Vec<u8> {
        [&[self.kind][..], &self.version, &self.number.to_be_bytes(), &length(self.body), self.body].concat()
    }

    fn additional_data(&self, plaintext: &[u8]) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &[self.kind], &self.version, &length(plaintext)].concat()
    }

    /// The sequence number and the body, if the record is one whole, unencrypted handshake message of this kind.
    fn message(&self, kind: u8) -> Option<(u16, &[u8])> {
        let (head, body) =
            self.body.split_at_checked(12).filter(|_| self.kind == HANDSHAKE && self.number < EPOCH_1)?;
        let sequence = big_endian(&head[4..6]) as u16;
        (message(kind, sequence, body) == self.body).then_some((sequence, body))
    }
}

fn vector<'a>(rest: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = big_endian(rest.split_off(..length_bytes)?);
    rest.split_off(..length as usize)
}

fn length(bytes: &[u8]) -> [u8; 2] {
    (bytes.len() as u16).to_be_bytes()
}

fn message(kind: u8, sequence: u16, body: &[u8]) -> Vec<u8> {
    [&[kind, 0][..], &length(body), &sequence.to_be_bytes(), &[0; 4], &length(body), body].concat()
}

pub fn random_bytes() -> [u8; 32] {
    let mut bytes = [0; 32];
    random::fill(&mut bytes);
    bytes
}

/// In constant time.
fn is_equal(left: &[u8], right: &[u8]) -> bool {
    let key = hmac::Key::new(HMAC_SHA256, b"");
    hmac::verify(&key, left, hmac::sign(&key, right).as_ref()).is_ok()
}

/// RFC 5246, section 5.
fn prf(secret: &[u8], label: &str, seed: &[u8], bytes: usize) -> Vec<u8> {
    let (key, seed) = (hmac::Key::new(HMAC_SHA256, secret), [label.as_bytes(), seed].concat());
    let chain = std::iter::successors(Some(hmac::sign(&key, &seed)), |link| Some(hmac::sign(&key, link.as_ref())));
    chain.flat_map(|link| hmac::sign(&key, &[link.as_ref(), &seed].concat()).as_ref().to_vec()).take(bytes).collect()
}

pub enum Greeting {
    /// Shorter than any ClientHello.
    Reply(Vec<u8>),
    /// The client receives at its address. Pass the datagram to this session.
    Verified(Box<Session>),
}

/// `None` unless the datagram begins with a ClientHello.
pub fn greet(cookie_secret: &[u8], address: SocketAddr, now_s: u64, datagram: &[u8]) -> Option<Greeting> {
    let record = records(datagram).next()?;
    let (sequence, mut rest) = record.message(CLIENT_HELLO)?;
    let (version, client_random, _session_id) = (rest.split_off(..2)?, rest.split_off(..32)?, vector(&mut rest, 1)?);
    let (cookie, suites, compressions) = (vector(&mut rest, 1)?, vector(&mut rest, 2)?, vector(&mut rest, 1)?);
    let reply = |kind, version, body: &[u8]| Some(Greeting::Reply(Record { kind, version, body, ..record }.encode()));
    let cookie_at = |time_s| prf(cookie_secret, &format!("{address} {}", time_s / COOKIE_PERIOD_S), client_random, 16);
    if ![now_s, now_s.saturating_sub(COOKIE_PERIOD_S)].into_iter().any(|time_s| is_equal(cookie, &cookie_at(time_s))) {
        let body = [&VERSION_1_0[..], &[16], &cookie_at(now_s)].concat();
        return reply(HANDSHAKE, VERSION_1_0, &message(HELLO_VERIFY_REQUEST, sequence, &body));
    }
    let offers = |suite: [u8; 2]| suites.chunks(2).any(|offered| offered == suite);
    // Later versions have lower numbers.
    if version > &VERSION[..] || !offers(SUITE) || !compressions.contains(&0) {
        return reply(ALERT, record.version, &HANDSHAKE_FAILURE);
    }
    let mut offered = if rest.is_empty() { rest } else { vector(&mut rest, 2)? };
    let (mut is_extended, mut wants_info) = (false, offers(RENEGOTIATION_SCSV));
    while !offered.is_empty() {
        let (kind, body) = (offered.split_off(..2)?, vector(&mut offered, 2)?);
        if RENEGOTIATION_INFO.starts_with(kind) && body != [0] {
            return reply(ALERT, record.version, &HANDSHAKE_FAILURE);
        }
        is_extended |= EXTENDED_MASTER_SECRET.starts_with(kind);
        wants_info |= RENEGOTIATION_INFO.starts_with(kind);
    }
    let mut extensions = if is_extended { EXTENDED_MASTER_SECRET.to_vec() } else { Vec::new() };
    extensions.extend(RENEGOTIATION_INFO.iter().filter(|_| wants_info));
    let server_random = random_bytes();
    let mut hello = [&VERSION[..], &server_random, &[0], &SUITE, &[0]].concat();
    if !extensions.is_empty() {
        hello.extend(length(&extensions).into_iter().chain(extensions));
    }
    let flight = [message(SERVER_HELLO, sequence, &hello), message(SERVER_HELLO_DONE, sequence.wrapping_add(1), &[])];
    let mut transcript = Context::new(&SHA256);
    transcript.update(&[record.body, &flight[0], &flight[1]].concat());
    Some(Greeting::Verified(Box::new(Session {
        client_random: client_random.try_into().ok()?,
        server_random,
        is_extended,
        sequence,
        transcript,
        next_plain: record.number,
        state: State::AwaitsIdentity { flight },
    })))
}

pub struct Session {
    pub client_random: [u8; 32],
    server_random: [u8; 32],
    /// RFC 7627.
    is_extended: bool,
    /// Of both hellos.
    sequence: u16,
    transcript: Context,
    next_plain: u64,
    state: State,
}

enum State {
    AwaitsIdentity { flight: [Vec<u8>; 2] },
    AwaitsKey,
    Keyed(Box<Keys>),
}

struct Keys {
    client: Direction,
    server: Direction,
    /// The client's Finished has arrived. No application data passes before.
    is_established: bool,
    /// Never repeats: it is the nonce.
    next_number: u64,
    highest_received: u64,
    /// Bit `n` is the record `highest_received - n`.
    received: u64,
}

struct Direction {
    cipher: ccm::Ccm<aes::Aes128, U8, U12>,
    salt: Vec<u8>,
    finished: Vec<u8>,
}

pub enum Event {
    Send(Vec<u8>),
    /// Call [`Session::set_key`] next.
    Identity(Vec<u8>),
    /// The client has the key. Send this flight.
    Finished(Vec<u8>),
    Data(Vec<u8>),
    Closed,
}

impl Session {
    pub fn receive(&mut self, record: &Record) -> Option<Event> {
        let mut plain = |kind, body: &[u8]| {
            self.next_plain += 1;
            Record { kind, version: VERSION, number: (self.next_plain - 1) % EPOCH_1, body }.encode()
        };
        match &mut self.state {
            State::AwaitsIdentity { flight } if record.message(CLIENT_HELLO).is_some() => {
                Some(Event::Send(flight.iter().flat_map(|message| plain(HANDSHAKE, message)).collect()))
            }
            State::AwaitsIdentity { .. } => {
                let (sequence, mut rest) = record.message(CLIENT_KEY_EXCHANGE)?;
                let identity =
                    vector(&mut rest, 2).filter(|_| rest.is_empty() && sequence == self.sequence.wrapping_add(1))?;
                self.transcript.update(record.body);
                self.state = State::AwaitsKey;
                Some(Event::Identity(identity.to_vec()))
            }
            State::AwaitsKey => None,
            State::Keyed(keys) => match (record.kind, keys.decrypt(record)?) {
                (HANDSHAKE, body) if is_equal(&body, &keys.client.finished) => {
                    keys.is_established = true;
                    let finished = keys.encrypt(HANDSHAKE, keys.server.finished.clone())?;
                    Some(Event::Finished([plain(CHANGE_CIPHER_SPEC, &[1]), finished].concat()))
                }
                (APPLICATION_DATA, body) if keys.is_established => Some(Event::Data(body)),
                (ALERT, body) if matches!(body[..], [2, _] | [_, 0]) => Some(Event::Closed),
                _ => None,
            },
        }
    }

    pub fn set_key(&mut self, psk: &[u8]) {
        assert!(matches!(self.state, State::AwaitsKey));
        // RFC 4279, section 2.
        let premaster = [&length(psk)[..], &vec![0; psk.len()], &length(psk), psk].concat();
        let master = if self.is_extended {
            prf(&premaster, "extended master secret", self.transcript.clone().finish().as_ref(), 48)
        } else {
            prf(&premaster, "master secret", &[self.client_random, self.server_random].concat(), 48)
        };
        let block = prf(&master, "key expansion", &[self.server_random, self.client_random].concat(), 40);
        let mut direction = |label, key: &[u8], salt: &[u8]| {
            let verify_data = prf(&master, label, self.transcript.clone().finish().as_ref(), 12);
            let finished = message(FINISHED, self.sequence.wrapping_add(2), &verify_data);
            self.transcript.update(&finished);
            Direction { cipher: KeyInit::new_from_slice(key).expect("it has 16 bytes"), salt: salt.to_vec(), finished }
        };
        self.state = State::Keyed(Box::new(Keys {
            client: direction("client finished", &block[..16], &block[32..36]),
            server: direction("server finished", &block[16..32], &block[36..]),
            is_established: false,
            next_number: EPOCH_1,
            highest_received: EPOCH_1,
            received: 0,
        }));
    }

    pub fn encrypt(&mut self, data: Vec<u8>) -> Option<Vec<u8>> {
        if let State::Keyed(keys) = &mut self.state { keys.encrypt(APPLICATION_DATA, data) } else { None }
    }

    pub fn close(&mut self) -> Option<Vec<u8>> {
        if let State::Keyed(keys) = &mut self.state { keys.encrypt(ALERT, CLOSE_NOTIFY.into()) } else { None }
    }
}

impl Keys {
    fn encrypt(&mut self, kind: u8, mut text: Vec<u8>) -> Option<Vec<u8>> {
        let number = Some(self.next_number).filter(|number| self.is_established && number / EPOCH_1 == 1)?;
        self.next_number += 1;
        let (record, explicit) = (Record { kind, version: VERSION, number, body: &[] }, number.to_be_bytes());
        let (nonce, additional) = (self.server.nonce(&explicit), record.additional_data(&text));
        let tag = self.server.cipher.encrypt_inout_detached(&nonce, &additional, text.as_mut_slice().into()).ok()?;
        Some(Record { body: &[&explicit[..], &text, &tag].concat(), ..record }.encode())
    }

    /// Accepts each record once. Only an authentic one moves the window.
    fn decrypt(&mut self, record: &Record) -> Option<Vec<u8>> {
        let age = self.highest_received.checked_sub(record.number);
        if record.number / EPOCH_1 != 1 || age.is_some_and(|age| age >= 64 || self.received >> age & 1 == 1) {
            return None;
        }
        let (explicit, rest) = record.body.split_first_chunk()?;
        let (text, tag) = rest.split_last_chunk::<8>()?;
        let (nonce, additional, mut text) = (self.client.nonce(explicit), record.additional_data(text), text.to_vec());
        self.client.cipher.decrypt_inout_detached(&nonce, &additional, text.as_mut_slice().into(), tag.into()).ok()?;
        let advance = record.number.saturating_sub(self.highest_received);
        self.received = self.received.unbounded_shl(advance.min(64) as u32) | 1 << age.unwrap_or(0);
        self.highest_received += advance;
        Some(text)
    }
}

impl Direction {
    fn nonce(&self, explicit: &[u8; 8]) -> ccm::Nonce<U12> {
        self.salt.iter().chain(explicit).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};

    use super::*;

    fn plain(kind: u8, sequence: u16, body: &[u8]) -> Vec<u8> {
        Record { kind: HANDSHAKE, version: VERSION, number: 1, body: &message(kind, sequence, body) }.encode()
    }

    fn greet_from(port: u16, now_s: u64, datagram: &[u8]) -> Option<Greeting> {
        greet(b"secret", ([127, 0, 0, 1], port).into(), now_s, datagram)
    }

    fn verified_hello() -> Vec<u8> {
        let tail = [&[0, 2][..], &SUITE, &[1, 0, 0, 4], &EXTENDED_MASTER_SECRET].concat();
        let hello = |cookie: &[u8]| plain(CLIENT_HELLO, 1, &[&VERSION[..], &[0; 33], cookie, &tail].concat());
        let Some(Greeting::Reply(reply)) = greet_from(1, 0, &hello(&[0])) else { panic!() };
        hello(&reply[27..])
    }

    fn keyed(psk: &[u8]) -> Box<Session> {
        let Some(Greeting::Verified(mut session)) = greet_from(1, 0, &verified_hello()) else { panic!() };
        (session.server_random, session.transcript) = ([0; 32], Context::new(&SHA256));
        assert!(accepts(&mut session, &plain(CLIENT_KEY_EXCHANGE, 2, b"\0\x01a")));
        session.set_key(psk);
        session
    }

    fn client(psk: &[u8]) -> Keys {
        let State::Keyed(keys) = keyed(psk).state else { panic!() };
        Keys { client: keys.server, server: keys.client, is_established: true, ..*keys }
    }

    fn accepts(session: &mut Session, datagram: &[u8]) -> bool {
        records(datagram).any(|record| session.receive(&record).is_some())
    }

    #[test]
    fn a_cookie_is_for_one_address_and_expires() {
        let passes = |(port, now_s)| matches!(greet_from(port, now_s, &verified_hello()), Some(Greeting::Verified(_)));
        assert_eq!([(1, 119), (1, 120), (2, 0)].map(passes), [true, false, false]);
    }

    #[test]
    fn data_passes_only_after_the_right_finished_and_only_once() {
        let (mut server, mut right, mut wrong) = (keyed(b"key"), client(b"key"), client(b"other"));
        let finished = right.server.finished.clone();
        assert!(!accepts(&mut server, &plain(FINISHED, 3, &finished[12..])));
        assert!(!accepts(&mut server, &wrong.encrypt(HANDSHAKE, finished.clone()).unwrap()));
        assert!(!accepts(&mut server, &right.encrypt(HANDSHAKE, wrong.server.finished).unwrap()));
        assert!(!accepts(&mut server, &right.encrypt(APPLICATION_DATA, vec![1]).unwrap()));
        assert!(server.encrypt(vec![1]).is_none());
        assert!(accepts(&mut server, &right.encrypt(HANDSHAKE, finished).unwrap()));
        let data = Vec::from_iter((0..100).map(|_| right.encrypt(APPLICATION_DATA, vec![1]).unwrap()));
        for bit in 0..data[0].len() * 8 {
            let mut changed = data[0].clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!accepts(&mut server, &changed));
        }
        let accepted = [1, 0, 1, 0, 99, 35, 36, 36].map(|index| accepts(&mut server, &data[index]));
        assert_eq!(accepted, [true, true, false, false, true, false, true, false]);
    }

    #[test]
    fn fuzzed_handshakes_get_short_replies() {
        let (mut rng, hello) = (rand_chacha::ChaCha8Rng::seed_from_u64(64), verified_hello());
        let mut mutate = |kind, sequence, body: &[u8]| {
            let mut datagram = plain(kind, sequence, &body[..rng.random_range(0..body.len() * 3).min(body.len())]);
            let index = rng.random_range(0..datagram.len());
            datagram[index] = rng.random();
            datagram
        };
        for _ in 0..10_000 {
            let datagram = mutate(CLIENT_HELLO, 1, &hello[25..]);
            match greet_from(1, 0, &datagram) {
                Some(Greeting::Reply(reply)) => {
                    assert!(reply.len() < datagram.len() && greet_from(1, 0, &reply).is_none())
                }
                Some(Greeting::Verified(mut session)) => {
                    _ = accepts(&mut session, &mutate(CLIENT_KEY_EXCHANGE, 2, b"\0\x01a"))
                }
                None => {}
            }
        }
    }
}
