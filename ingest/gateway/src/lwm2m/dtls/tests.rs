//! The client here is `dimpl`'s own. The scenarios in `cli/tests/it/devices/` use OpenSSL and GnuTLS.

use rand::{RngExt, SeedableRng};

use super::*;

fn psk(identity: &str, key: &str) -> Psk {
    Psk { identity: identity.into(), key: key.into() }
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

struct FixedKey(Vec<u8>);

impl PskResolver for FixedKey {
    fn resolve(&self, _: &[u8]) -> Option<Vec<u8>> {
        Some(self.0.clone())
    }
}

/// A client, and its first ClientHello.
fn client(psk: Psk, now: Instant) -> (Session, Vec<u8>) {
    let config = Config::builder().with_psk_client(psk.identity, Arc::new(FixedKey(psk.key)));
    let mut client = Session::new(Arc::new(config.build().unwrap()), now);
    client.dtls.set_active(true);
    let hello = client.tick(now).unwrap().datagrams.remove(0);
    (client, hello)
}

fn exchange(receiver: &mut Session, datagrams: &[Vec<u8>], now: Instant) -> Vec<Vec<u8>> {
    let events = datagrams.iter().filter_map(|datagram| receiver.receive(datagram, now).ok());
    events.flat_map(|events| events.datagrams).collect()
}

/// The ClientHello with the cookie.
fn second_hello(listener: &mut Listener, client: &mut Session, hello: &[u8], now: Instant) -> Vec<u8> {
    let Some(Greeting::Reply(request)) = listener.greet(address(1), hello, now) else { panic!("no cookie") };
    exchange(client, &[request], now).remove(0)
}

/// Returns the server's session and the client's.
fn handshake(stored: Option<Psk>, claimed: Psk, now: Instant) -> (Session, Session) {
    let (mut listener, (mut client, hello)) = (Listener::new().unwrap(), client(claimed.clone(), now));
    let hello = second_hello(&mut listener, &mut client, &hello, now);
    let Some(Greeting::Verified(mut server, flight)) = listener.greet(address(1), &hello, now) else { panic!() };
    let flight = exchange(&mut client, &flight, now);
    assert_eq!(identity(&flight[0]), Some(&claimed.identity[..]));
    server.psk = stored;
    exchange(&mut client, &exchange(&mut server, &flight, now), now);
    (server, client)
}

#[test]
fn only_the_stored_identity_with_its_key_gets_in() {
    for (stored, is_established) in [
        (Some(psk("meter", "0123456789abcdef")), true),
        (Some(psk("meter", "another 16 bytes")), false),
        (Some(psk("other", "0123456789abcdef")), false),
        (None, false),
    ] {
        let (mut server, client) = handshake(stored, psk("meter", "0123456789abcdef"), Instant::now());
        assert_eq!((server.is_established(), client.is_established()), (is_established, is_established));
        assert_eq!(server.encrypt(b"secret").is_some(), is_established);
    }
}

#[test]
fn a_cookie_is_for_one_address_and_expires() {
    let now = Instant::now();
    let passes = |(port, later_s)| {
        let (mut listener, (mut client, hello)) = (Listener::new().unwrap(), client(psk("meter", "key"), now));
        let hello = second_hello(&mut listener, &mut client, &hello, now);
        let greeting = listener.greet(address(port), &hello, now + Duration::from_secs(later_s));
        matches!(greeting, Some(Greeting::Verified(..)))
    };
    assert_eq!([(1, 59), (1, 61), (2, 0)].map(passes), [true, false, false]);
}

#[test]
fn a_lost_cookie_is_sent_again() {
    let now = Instant::now();
    let (mut listener, (mut client, hello)) = (Listener::new().unwrap(), client(psk("meter", "key"), now));
    for later_s in [0, 1, 3, 7] {
        let greeting = listener.greet(address(1), &hello, now + Duration::from_secs(2 * later_s));
        assert!(matches!(greeting, Some(Greeting::Reply(reply)) if reply[0] == HANDSHAKE), "{later_s}");
    }
    let later = now + Duration::from_secs(50);
    let Some(Greeting::Reply(request)) = listener.greet(address(1), &hello, later) else { panic!() };
    let hello = exchange(&mut client, &[request], now).remove(0);
    assert!(matches!(listener.greet(address(1), &hello, later), Some(Greeting::Verified(..))));
}

#[test]
fn a_flood_of_hellos_takes_bounded_memory() {
    let now = Instant::now();
    let (mut listener, (_, hello)) = (Listener::new().unwrap(), client(psk("meter", "key"), now));
    for port in 0..UNVERIFIED_MAX as u16 + 100 {
        assert!(listener.greet(address(port), &hello, now).is_some());
    }
    assert_eq!((listener.older.len(), listener.newer.len()), (UNVERIFIED_MAX / 2, 100));
}

#[test]
fn forged_and_replayed_records_neither_pass_nor_end_a_session() {
    let (now, mut rng) = (Instant::now(), rand_chacha::ChaCha8Rng::seed_from_u64(64));
    let (mut server, mut client) = handshake(Some(psk("meter", "key")), psk("meter", "key"), now);
    for round in 0..200 {
        let genuine = client.encrypt(&[round]).unwrap();
        for kind in 20..28 {
            // After the version: `dimpl` takes a record that is labelled 1.0 for the genuine one, and passes it once.
            let (mut changed, index) = (genuine.clone(), rng.random_range(3..genuine.len()));
            changed[index] ^= 1 << rng.random_range(0..8);
            let unencrypted = [kind, 0xfe, 0xfd, 0, 0, 0, 0, 0, 0, 1, round, 0, 2, 2, 40];
            for forged in [&changed[..], &unencrypted] {
                let events = server.receive(forged, now).unwrap();
                assert!(events.data.is_empty() && !events.is_closed, "{forged:?}");
            }
        }
        assert_eq!(server.receive(&genuine, now).unwrap().data, [[round]]);
        assert!(server.receive(&genuine, now).unwrap().data.is_empty());
    }
    assert!(server.receive(&client.close().unwrap(), now).unwrap().is_closed);
}

#[test]
fn fuzzed_hellos_get_short_replies() {
    let (now, mut rng) = (Instant::now(), rand_chacha::ChaCha8Rng::seed_from_u64(64));
    let (mut listener, (_, hello)) = (Listener::new().unwrap(), client(psk("meter", "key"), now));
    let mut replies = 0;
    for port in 0..10_000 {
        let mut datagram = hello[..rng.random_range(1..hello.len() * 3).min(hello.len())].to_vec();
        let index = rng.random_range(0..datagram.len());
        datagram[index] = rng.random();
        match listener.greet(address(port), &datagram, now) {
            Some(Greeting::Reply(reply)) => {
                assert!(reply.len() <= datagram.len() && client_random(&reply).is_none());
                replies += 1;
            }
            Some(Greeting::Verified(..)) => panic!("verified without a cookie: {datagram:?}"),
            None => {}
        }
    }
    assert!((1_000..10_000).contains(&replies), "{replies}");
}
