//! Carries gRPC calls between processes: a channel on the client side, a server on the other.
//!
//! ```text
//!   generated client ─▶ Channel ─┬─ HTTP/2 over env's sockets ──────────▶ serve ─▶ generated server
//!                                └─ packets of a simulated host's network ▶   │
//! ```
//!
//! Invariant: both variants use only `env`'s sockets, tasks and timers; and a call counts as "not sent"
//! ([`never_sent`]) only if no byte of its body left this process.
//!
//! Deliberately absent: retries, any knowledge of the services, and cryptography on a simulated host's network. Both variants
//! encode and frame messages as gRPC specifies. The simulated one only omits HTTP/2's own framing and flow control,
//! which are not part of Braid.

mod accepted;
mod any_host;
mod channel;
mod fingerprint;
mod meter;
mod metrics;
mod node_name;
mod node_tls;
mod prefix;
mod serve;
mod simulated;
mod tls;

pub use channel::{Channel, ChannelOptions, ConnectError, InvalidAddress, ZONE_HEADER, ZONE_NODES_HEADER, never_sent};
pub use fingerprint::Fingerprint;
pub use meter::Meter;
pub use metrics::{MetricsPage, MetricsServer};
pub use node_name::{NoNodeName, NodeCertificate, NodeName};
pub use node_tls::{NodeTls, OtherEnd};
pub use prefix::{PREFIX_BYTES, PrefixFirst};
pub use serve::{ServeError, ServeOptions, serve};
pub use tls::{ClientTls, ServerTls, TlsError};

/// The body of requests and responses, on both sides.
pub use tonic::body::Body;

/// The host in `host:port`, `[::1]:port` or `host`.
pub fn host_of(address: &str) -> &str {
    match address.strip_prefix('[').and_then(|it| it.split_once(']')) {
        Some((host, _)) => host,
        None => address.split(':').next().unwrap_or_default(),
    }
}
