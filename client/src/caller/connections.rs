//! Connections to nodes: one HTTP/2 connection per node and purpose, opened on first use.
//!
//! Owns the map from address to channel. It retries nothing and interprets no errors.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_proto::v1::braid_client::BraidClient;
use braid_stream::ids::Zone;
use braid_transport::{Channel, ChannelOptions, ClientTls, InvalidAddress, host_of};
use http::HeaderValue;

use crate::access_key::AccessKey;

/// Answers hold up to 10 MiB of data, plus keys, sequence numbers and framing of up to 10,000 records.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// Bytes that a node may send ahead on one stream: a subscription's 2 MiB/s times a round trip of some 100 ms, rounded
/// up. This also limits what a slow consumer leaves unread per shard.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Bytes that a node may send ahead on one connection: enough for 64 streams with unread data before they stall the
/// others.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// Subscriptions have their own connections. Records that a slow consumer leaves unread fill the connection's window,
/// and acknowledgements must not wait behind them.
#[derive(Copy, Clone, Ord, PartialOrd, Eq, PartialEq)]
pub(crate) enum Purpose {
    Calls,
    Subscriptions,
    Watches,
}

pub(super) struct Connections {
    connect_timeout: Duration,
    tls: Option<ClientTls>,
    /// The header that proves who calls.
    authorization: Option<HeaderValue>,
    /// The header that names the client's zone.
    zone: Option<HeaderValue>,
    channels: Mutex<BTreeMap<(Purpose, String), Channel>>,
}

impl Connections {
    /// `tls`: the trusted CA, if the nodes use TLS.
    pub(super) fn new(
        connect_timeout: Duration,
        tls: Option<ClientTls>,
        key: Option<&AccessKey>,
        zone: Option<&Zone>,
    ) -> Connections {
        let authorization = key.map(AccessKey::header);
        let zone = zone.map(|zone| HeaderValue::from_str(zone.as_str()).expect("a zone's name is printable ASCII"));
        Connections { connect_timeout, tls, authorization, zone, channels: Mutex::new(BTreeMap::new()) }
    }

    /// A client for the node at `address` (`host:port`). Cheap: the first request opens the connection, and requests
    /// reopen it after it broke.
    pub(super) fn to(&self, address: &str, purpose: Purpose) -> Result<BraidClient<Channel>, InvalidAddress> {
        let key = (purpose, address.to_owned());
        if let Some(channel) = self.lock().get(&key) {
            return Ok(client(channel.clone()));
        }
        let channel = self.channel(address)?;
        self.lock().insert(key, channel.clone());
        Ok(client(channel))
    }

    /// A connection that is not shared.
    pub(super) fn channel(&self, address: &str) -> Result<Channel, InvalidAddress> {
        let options = ChannelOptions {
            connect_timeout: self.connect_timeout,
            stream_window: STREAM_WINDOW_BYTES,
            connection_window: CONNECTION_WINDOW_BYTES,
        };
        let channel = Channel::lazy(address, options, self.tls.clone())?.with_zone(self.zone.clone());
        // A node may name another one's address, to which the key would travel in clear text.
        let safe = self.tls.is_some() || is_local(address);
        Ok(channel.with_authorization(self.authorization.clone().filter(|_| safe)))
    }

    /// Makes the next request to `address` open a new connection. The old one may lead nowhere (a black hole looks like
    /// silence). Requests in progress on the old connection continue.
    pub(super) fn forget(&self, address: &str, purpose: Purpose) {
        self.lock().remove(&(purpose, address.to_owned()));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Purpose, String), Channel>> {
        self.channels.lock().expect("no panic while locked")
    }
}

/// Whether `address` (`host:port`) is on this machine.
pub(super) fn is_local(address: &str) -> bool {
    let host = host_of(address);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn client(channel: Channel) -> BraidClient<Channel> {
    BraidClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}
