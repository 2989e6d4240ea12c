//! A TCP proxy on loopback that delays bytes and limits their rate.
//!
//! It runs on threads, because Tokio's timers round up to a whole millisecond. It sees no packets, so TCP's own windows and
//! losses play no part.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 128 << 10;

/// Chunks under way in one direction of a connection. At a delay of 10 ms, this allows 400,000 a second.
const CHUNKS_MAX: usize = 4_096;

/// A throttle makes up for this much idle time, so that a thread that wakes late does not lower the rate.
const CATCH_UP: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
pub enum Direction {
    ToServer,
    ToClient,
}

/// One direction of one connection.
pub trait Link: Send + 'static {
    /// Blocks while the link's rate has no room for `bytes`. Returns how long they then take to arrive.
    fn admit(&mut self, bytes: usize) -> Duration;
}

/// Accepts connections until it is dropped. Each connection ends with its client or its server.
pub struct Proxy {
    pub address: String,
    is_stopped: Arc<AtomicBool>,
}

impl Proxy {
    pub fn start<L: Link>(server: &str, new_link: impl Fn(Direction) -> L + Send + 'static) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let proxy = Proxy { address, is_stopped: Arc::default() };
        let is_stopped = proxy.is_stopped.clone();
        let server = server.to_owned();
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_stopped.load(Ordering::Relaxed)).flatten() {
                // A server that is still starting refuses. The client then sees its connection closed.
                let _ = connect(client, &server, &new_link);
            }
        });
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // This wakes the listener's thread.
        let _ = TcpStream::connect(&self.address);
    }
}

fn connect<L: Link>(client: TcpStream, server: &str, new_link: impl Fn(Direction) -> L) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    forward(client.try_clone()?, server.try_clone()?, new_link(Direction::ToServer));
    forward(server, client, new_link(Direction::ToClient));
    Ok(())
}

/// One thread reads while the other waits, so the delay does not limit the rate.
fn forward(mut source: TcpStream, mut target: TcpStream, mut link: impl Link) {
    let (queue, queued) = mpsc::sync_channel(CHUNKS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = source.read(&mut buffer) {
            let delay = link.admit(length);
            if queue.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in queued {
            sleep_until(due);
            if target.write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = target.shutdown(Shutdown::Write);
    });
}

pub fn sleep_until(due: Instant) {
    thread::sleep(due.saturating_duration_since(Instant::now()));
}

/// Spaces transfers out to a rate.
#[derive(Default)]
pub struct Throttle {
    busy_until: Option<Instant>,
}

impl Throttle {
    /// When a transfer of `bytes` that is ready `now` will be over.
    pub fn reserve(&mut self, now: Instant, bytes: usize, bytes_per_s: f64) -> Instant {
        let start = self.busy_until.map_or(now, |busy_until| busy_until.max(now - CATCH_UP));
        *self.busy_until.insert(start + Duration::from_secs_f64(bytes as f64 / bytes_per_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_queue_up_and_idle_time_is_hardly_saved() {
        let second = Duration::from_secs(1);
        let now = Instant::now();
        let mut throttle = Throttle::default();
        assert_eq!(throttle.reserve(now, 100, 100.0), now + second);
        assert_eq!(throttle.reserve(now, 200, 100.0), now + 3 * second);
        assert_eq!(throttle.reserve(now + 60 * second, 100, 100.0), now + 61 * second - CATCH_UP);
    }
}
