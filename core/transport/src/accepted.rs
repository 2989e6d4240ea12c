//! Accepted connections, in the form that hyper serves.
//!
//! Invariant: a listener has at most `CONNECTIONS_MAX` open connections, and at most half of them from one address. If all
//! places are taken, a new connection gets that of the one that has been silent for the longest time. One that
//! says nothing at first is closed soon. Sockets come from `env`; hyper opens none.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{net, time};
use futures_util::task::AtomicWaker;
use futures_util::{Stream, stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::node_tls::OtherEnd;
use crate::tls::{ServerTls, Wire};

/// Open connections per listener. Each uses some tens of KiB, so this many use far less than the node's memory.
const CONNECTIONS_MAX: usize = 4096;

/// From one address. Half of them, because a load balancer may be all that a node sees of its clients.
const OF_ONE_ADDRESS_MAX: usize = CONNECTIONS_MAX / 2;

/// A connection that has said nothing yet counts as silent for this long: those that say nothing push out each other first, and no
/// HTTP/2 connection, which is pinged every 20 s.
const NEWCOMER_MS: u64 = 30_000;

/// Every client begins to speak as soon as it is connected. A TLS handshake, which comes first, takes two round trips.
const FIRST_WORD: Duration = Duration::from_secs(10);

/// A connection is closed if the other end has sent nothing for this long: twice the maximum length of a subscription,
/// which is the longest call. HTTP/2 has its own, far shorter keepalives; HTTP/1.1 has none.
const IDLE: Duration = Duration::from_secs(600);

/// One accepted connection.
pub(crate) struct Connection {
    stream: Wire,
    other_end: OtherEnd,
    /// When the other end last sent something.
    heard: Instant,
    /// Whether it ever has.
    spoke: bool,
    /// When to check for that again. The timer is reset when it fires, not with every byte.
    look: time::Sleep,
    place: Place,
    _caller: Caller,
}

/// The places of a listener's connections.
#[derive(Clone)]
struct Places {
    begun: Instant,
    taken: Arc<Mutex<BTreeMap<u64, Arc<Taken>>>>,
    most: usize,
}

/// A connection's place.
struct Taken {
    /// When something was last sent or received, in milliseconds since the listener began.
    active: AtomicU64,
    /// Somebody else needs the place.
    over: AtomicBool,
    reader: AtomicWaker,
}

/// Holds a place for as long as it exists, unless it is taken away.
struct Place {
    places: Places,
    number: u64,
    taken: Arc<Taken>,
}

impl Places {
    fn new(most: usize) -> Places {
        Places { begun: Instant::now(), taken: Arc::default(), most }
    }

    fn now(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// Takes a place, from another connection if there is no free one.
    fn take(&self) -> Place {
        let mut all = self.taken.lock().expect("no panic while locked");
        if all.len() >= self.most {
            let silent = all.iter().min_by_key(|(_, it)| it.active.load(Relaxed)).map(|(number, _)| *number);
            let gone = silent.and_then(|number| all.remove(&number)).expect("there are many");
            gone.over.store(true, Relaxed);
            gone.reader.wake();
        }
        let number = all.last_key_value().map_or(0, |(number, _)| number + 1);
        let active = self.now().saturating_sub(NEWCOMER_MS).into();
        let taken = Taken { active, over: AtomicBool::new(false), reader: AtomicWaker::new() };
        let taken = Arc::new(taken);
        all.insert(number, taken.clone());
        Place { places: self.clone(), number, taken }
    }
}

impl Place {
    fn note_activity(&self) {
        self.taken.active.store(self.places.now(), Relaxed);
    }

    /// Fails if the place was taken away. Otherwise wakes the task when it is.
    fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        self.taken.reader.register(cx.waker());
        if self.taken.over.load(Relaxed) {
            let why = "it was silent for longer than all others, and its slot was needed";
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        }
        Ok(())
    }

    /// Writes count as activity: a subscriber only listens.
    fn keep(&self, cx: &Context<'_>) -> io::Result<()> {
        self.check(cx)?;
        self.note_activity();
        Ok(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut all = self.places.taken.lock().expect("no panic while locked");
        // The number may be another connection's by now.
        if all.get(&self.number).is_some_and(|it| Arc::ptr_eq(it, &self.taken)) {
            all.remove(&self.number);
        }
    }
}

/// How many connections each address has.
#[derive(Clone, Default)]
struct Callers(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// Counts one connection for as long as it exists.
struct Caller {
    callers: Callers,
    address: IpAddr,
}

impl Callers {
    /// `None` if the address has as many as it may.
    fn count(&self, address: IpAddr) -> Option<Caller> {
        let mut counts = self.0.lock().expect("no panic while locked");
        let count = counts.entry(address).or_default();
        if *count >= OF_ONE_ADDRESS_MAX {
            return None;
        }
        *count += 1;
        Some(Caller { callers: self.clone(), address })
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        let mut counts = self.callers.0.lock().expect("no panic while locked");
        if let Entry::Occupied(mut count) = counts.entry(self.address) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl Connection {
    pub fn other_end(&self) -> OtherEnd {
        self.other_end.clone()
    }

    /// Whoever waits for the handshake looks at the time, too: an HTTP/2 server first writes, and reads only afterwards.
    fn poll_shaken(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(shaken) = self.stream.poll_shaken(cx, &self.other_end) {
            return Poll::Ready(shaken);
        }
        self.place.check(cx)?;
        self.poll_silence(cx).map(Err)
    }

    /// Ready, with the reason, when the other end has been silent for too long.
    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        while Pin::new(&mut self.look).poll(cx).is_ready() {
            let most = if self.spoke { IDLE } else { FIRST_WORD };
            let until = self.heard + most;
            if Instant::now() >= until {
                let what = if self.stream.is_shaking() { "no TLS handshake" } else { "nothing was heard" };
                return Poll::Ready(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("{what} for {} s", most.as_secs()),
                ));
            }
            self.look = time::sleep_until(until);
        }
        Poll::Pending
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let it = &mut *self;
        ready!(it.poll_shaken(cx))?;
        it.place.check(cx)?;
        if let Poll::Ready(read) = Pin::new(&mut it.stream).poll_read(cx, buf) {
            (it.heard, it.spoke) = (Instant::now(), true);
            it.place.note_activity();
            return Poll::Ready(read);
        }
        it.poll_silence(cx).map(Err)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_shaken(cx))?;
        self.place.keep(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_shaken(cx))?;
        self.place.keep(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_shaken(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A listener's connections, in the order in which they are accepted. If `accept` fails (for example, because of too
/// many open files), this logs the error and continues after a pause; the service does not stop.
pub(crate) fn accepted(listener: net::Listener, tls: Option<ServerTls>) -> impl Stream<Item = Connection> + Send {
    let (places, callers) = (Places::new(CONNECTIONS_MAX), Callers::default());
    stream::unfold((listener, places, callers, tls), |(listener, places, callers, tls)| async move {
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    let Some(caller) = callers.count(address.ip()) else {
                        tracing::debug!("{address} has {OF_ONE_ADDRESS_MAX} connections already");
                        continue;
                    };
                    let stream = Wire::accept(stream, tls.as_ref());
                    let connection = Connection {
                        stream,
                        other_end: OtherEnd::at(address.ip()),
                        heard: Instant::now(),
                        spoke: false,
                        look: time::sleep(FIRST_WORD),
                        place: places.take(),
                        _caller: caller,
                    };
                    return Some((connection, (listener, places, callers, tls)));
                }
                Err(e) => {
                    tracing::warn!("accept failed: {e}");
                    time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The paused clock advances whenever nothing else can happen.
    #[tokio::test(start_paused = true)]
    async fn who_says_nothing_is_cut_off_soon_and_who_spoke_late() {
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = Box::pin(accepted(listener, None));
        for (says, least) in [(&b""[..], FIRST_WORD), (b"x", IDLE)] {
            let mut client = net::connect(&address.to_string()).await.unwrap();
            let mut connection = connections.next().await.unwrap();
            client.write_all(says).await.unwrap();
            let mut heard = vec![0; says.len()];
            connection.read_exact(&mut heard).await.unwrap();
            let start = Instant::now();
            let ended = connection.read_u8().await.unwrap_err();
            assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
            assert!((least..least * 2).contains(&start.elapsed()), "{:?}", start.elapsed());
        }
    }

    /// The server of the peer port writes before it reads. It once waited for ever for a handshake that did not come.
    #[tokio::test(start_paused = true)]
    async fn who_never_begins_the_handshake_is_cut_off_from_a_server_that_writes_first() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let tls = ServerTls::new(made.cert.pem().as_bytes(), made.signing_key.serialize_pem().as_bytes()).unwrap();
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut connections = Box::pin(accepted(listener, Some(tls)));
        let _silent = net::connect(&address).await.unwrap();
        let mut connection = connections.next().await.unwrap();
        let ended = connection.write_all(b"x").await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
    }

    /// Two machines could once take all places of a port, for ten minutes with each byte.
    #[tokio::test(start_paused = true)]
    async fn the_most_silent_connection_makes_room() {
        let (places, second) = (Places::new(3), || time::sleep(Duration::from_secs(1)));
        let mut open = Vec::new();
        for _ in 0..3 {
            open.push(places.take());
            second().await;
        }
        open[0].note_activity();
        second().await;
        open.push(places.take());
        let over = |open: &[Place]| open.iter().map(|it| it.taken.over.load(Relaxed)).collect::<Vec<_>>();
        assert_eq!(over(&open), [false, true, false, false]);
        open.remove(1);
        assert_eq!(places.taken.lock().unwrap().len(), 3, "it had no place any more");
        open.pop();
        open.push(places.take());
        assert_eq!(over(&open), [false; 3], "there was a free one");
    }

    #[test]
    fn one_address_cannot_take_all_places() {
        let callers = Callers::default();
        let (one, other) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        let mut open: Vec<_> = (0..OF_ONE_ADDRESS_MAX).map(|_| callers.count(one).unwrap()).collect();
        assert!(callers.count(one).is_none() && callers.count(other).is_some());
        open.pop();
        assert!(callers.count(one).is_some());
        drop(open);
        assert!(callers.0.lock().unwrap().is_empty());
    }
}
