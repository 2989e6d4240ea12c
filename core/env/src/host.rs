//! The interface that a simulator implements to replace tokio and the operating system's network.
//!
//! Invariant: while a host is in place, `env` uses nothing from the outside world. Tasks, timers and connections are
//! the host's, so the simulator controls every order and every delay.
//!
//! Implemented in `sim/`; production never creates a host.

use std::any::Any;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A future without a result, in the form that a host runs.
pub type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// One simulated host: a process's tasks, its monotonic clock and its network interface.
pub trait Host: Send + Sync {
    /// Starts a task and returns its id. The task is polled in the caller's seams.
    fn spawn(&self, seams: crate::seam::Seams, job: Job) -> u64;

    /// Drops a task: at once, or when its current poll returns.
    fn abort(&self, task: u64);

    /// Reports that a task panicked; `why` is the panic's message. The process continues, as with tokio.
    fn panicked(&self, why: &str);

    /// The host's monotonic clock.
    fn now(&self) -> Duration;

    /// Wakes `waker` once [`Host::now`] is at least `at`. Returns the timer's id.
    fn set_timer(&self, at: Duration, waker: Waker) -> u64;

    /// Cancels a timer. Does nothing if it has fired.
    fn cancel_timer(&self, timer: u64);

    /// Listens on `address`.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Acceptor>>;

    /// Connects to `host:port`. An error means that no connection was made.
    fn connect(&self, address: &str) -> Connecting;
}

/// A connection being made.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Connection>>> + Send>>;

/// A host's listening socket. It stops listening when dropped.
pub trait Acceptor: Send + Sync {
    /// The next connection.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Connection>>>;
}

/// One end of a connection, which carries any number of bidirectional streams of packets. All packets of one direction
/// arrive in the order in which they were sent, across all streams. Dropping an end closes the connection gracefully.
pub trait Connection: Send + Sync {
    /// Opens a new stream. An error means that the connection is gone and nothing was sent.
    fn open(&self) -> io::Result<Pipe>;

    /// The next stream that the other end opened; `None` if the connection has ended.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<Option<Pipe>>;
}

/// One stream of a connection, seen from one end.
pub struct Pipe {
    /// Sends packets to the other end.
    pub tx: Box<dyn Sender>,
    /// Receives packets from the other end.
    pub rx: Box<dyn Receiver>,
}

/// A packet. The simulator sees its size and its digest, the receiver its content.
pub struct Packet {
    /// Size on the wire in bytes.
    pub bytes: usize,
    /// Digest of the content, for the trace.
    pub digest: u64,
    /// For the receiver.
    pub content: Box<dyn Any + Send>,
}

/// The sending half of a stream. Dropping it ends the stream in this direction, gracefully.
pub trait Sender: Send + Sync {
    /// Ready when the flow-control window has space; an error if the stream or its connection is gone.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Sends a packet. If the connection loses it later, the sender gets no error.
    fn send(&mut self, packet: Packet);

    /// Resets the stream in both directions; the other end is notified.
    fn reset(&mut self);
}

/// The receiving half of a stream. Dropping it before the stream has ended resets the stream.
pub trait Receiver: Send + Sync {
    /// The next packet; `None` at the end; an error if the other end reset the stream or the connection broke.
    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Packet>>>;

    /// Ready once the other end has reset the stream or the connection has broken.
    fn poll_broken(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}
