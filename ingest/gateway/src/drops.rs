//! Counts each message that a gateway drops, by its reason.

use std::convert::Infallible;
use std::time::Duration;

use tokio::net::UdpSocket;

/// For a burst of some thousand datagrams. Linux grants at most `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
const SOCKET_POLL: Duration = Duration::from_secs(2);

#[derive(Copy, Clone, PartialEq, Debug)]
pub enum Dropped {
    /// The subscriber may not receive it, or the LwM2M device may not send it.
    Denied,
    /// It is larger than the subscriber takes, or than an LwM2M datagram may be.
    TooLarge,
    Expired,
    /// No member of its shared subscription is left.
    NoMember,
    /// A resumed session is owed more retained messages than the limit.
    RetainedQuota,
    QueueFull,
    SocketFull,
    /// It comes from an address without an LwM2M session.
    NoSession,
    Malformed,
    /// It notifies of an observation that nobody wants any more.
    Unobserved,
    /// The cluster has refused an LwM2M message that its device does not send again.
    NotStored,
}

impl Dropped {
    pub fn count(self) {
        self.add(1);
    }

    pub fn add(self, count: u64) {
        let reason = match self {
            Dropped::Denied => "denied",
            Dropped::TooLarge => "too_large",
            Dropped::Expired => "expired",
            Dropped::NoMember => "no_member",
            Dropped::RetainedQuota => "retained_quota",
            Dropped::QueueFull => "queue_full",
            Dropped::SocketFull => "socket_full",
            Dropped::NoSession => "no_session",
            Dropped::Malformed => "malformed",
            Dropped::Unobserved => "unobserved",
            Dropped::NotStored => "not_stored",
        };
        metrics::counter!("braid_gateway_dropped_total", "reason" => reason).increment(count);
    }
}

/// Enlarges the socket's buffer. The future counts what Linux drops all the same; elsewhere it does nothing.
pub fn watch_socket(socket: &UdpSocket) -> impl Future<Output = Infallible> + use<> {
    let _ = socket2::SockRef::from(socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES);
    let inode = rustix::fs::fstat(socket).map(|stat| stat.st_ino.to_string()).unwrap_or_default();
    let table =
        if socket.local_addr().is_ok_and(|address| address.is_ipv6()) { "/proc/net/udp6" } else { "/proc/net/udp" };
    async move {
        let mut counted = 0;
        loop {
            let total = std::fs::read_to_string(table).ok().and_then(|text| kernel_drops(&text, &inode));
            let total = total.unwrap_or(counted);
            Dropped::SocketFull.add(total.saturating_sub(counted));
            counted = total;
            tokio::time::sleep(SOCKET_POLL).await;
        }
    }
}

/// A socket's row has its inode in the tenth column, and its drops in the last.
fn kernel_drops(table: &str, inode: &str) -> Option<u64> {
    let row = table.lines().find(|row| row.split_whitespace().nth(9) == Some(inode))?;
    row.split_whitespace().last()?.parse().ok()
}
