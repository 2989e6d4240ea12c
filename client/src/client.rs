//! The application's handle: a client of one cluster, and how to connect it.
//!
//! The calls for streams, shards and the cluster are in `admin`, and `stream` has a handle for one stream. The producer
//! and the consumer have their own modules. `caller` makes the calls.

use std::env;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use braid_env::text;
use braid_transport::{Channel, ClientTls};

use crate::access_key::AccessKey;
use crate::admin::workers::AssignmentCache;
use crate::caller::{Caller, ClientOptions};
use crate::error::{Error, ErrorKind};

/// The nodes of `braid dev`.
const LOCAL: &str = "127.0.0.1:4570,127.0.0.1:4571,127.0.0.1:4572";

/// A client of one cluster. Cheap to clone; clones share connections and what they learn about leaders.
///
/// ```no_run
/// use std::time::Duration;
/// use braid_client::{Client, ProducerOptions, PutRecord};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::builder()
///     .endpoints("node-1:7070,node-2:7070,node-3:7070")
///     .call_timeout(Duration::from_secs(10))
///     .connect()
///     .await?;
/// let producer = client.stream("events").producer(ProducerOptions::default()).await?;
/// let ack = producer.put(PutRecord::new("user-7", "hello")).await?;
/// println!("{} of {}", ack.sequence_number, ack.shard);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(crate) caller: Caller,
    pub(crate) assignments: AssignmentCache,
}

impl Client {
    /// Starts to configure a client. Without endpoints, it connects to the nodes of `braid dev`.
    pub fn builder() -> ClientBuilder {
        ClientBuilder { endpoints: split(LOCAL), options: ClientOptions::default() }
    }

    /// Connects to the cluster that the environment names, with the variables of the `braid` command: `BRAID_ENDPOINT`
    /// has the endpoints, separated by commas, `BRAID_CA` the path of a PEM file with the trusted CA, and `BRAID_KEY` the
    /// access key, `ID:SECRET`. Without that, `BRAID_KEY_FILE` names a file with the key. `BRAID_CLIENT_ZONE` has the client's zone.
    /// Without `BRAID_ENDPOINT`, connects to the nodes of `braid dev`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Same as [`ClientBuilder::connect`], and `InvalidArgument` if a file can't be used.
    pub async fn from_env() -> Result<Client, Error> {
        Client::builder().env().await?.connect().await
    }

    /// Creates a client and connects to one of the nodes at `endpoints`. Each endpoint is `host:port`, or
    /// `https://host:port` if the nodes use TLS. The client learns the other nodes' addresses later.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// `InvalidArgument`: no endpoint was given, one is malformed, only some use TLS, no CA is configured, or an option
    /// is out of bounds. `Unreachable`: nobody accepts connections at any endpoint; this fails at once. Otherwise no
    /// node answered within `call_timeout`.
    pub async fn connect(endpoints: Vec<String>, options: ClientOptions) -> Result<Client, Error> {
        let caller = Caller::new(&endpoints, options)?;
        // A node that gives a reason has answered.
        let silent = |e: Error| if e.reason().is_none() { e.context("no endpoint answered") } else { e };
        caller.bounded().reach().await.map_err(silent)?;
        Ok(Client { caller, assignments: AssignmentCache::default() })
    }

    /// A client for an operation of several calls, which share one `call_timeout`.
    pub(crate) fn bounded(&self) -> Client {
        Client { caller: self.caller.bounded(), assignments: self.assignments.clone() }
    }

    /// The client's settings.
    pub fn options(&self) -> &ClientOptions {
        self.caller.options()
    }

    /// The addresses (`host:port`) that it was given or has learned. Those in [its zone](ClientBuilder::zone) come first.
    pub fn addresses(&self) -> Vec<String> {
        self.caller.nodes().addresses_by_distance()
    }

    /// Opens a separate connection to the node at `address` (`host:port`), for tools that use `braid.proto` directly.
    /// It retries nothing.
    ///
    /// # Errors
    /// The address is malformed.
    pub fn channel(&self, address: &str) -> Result<Channel, Error> {
        self.caller.channel(address)
    }
}

/// How to connect a [`Client`].
#[derive(Clone, Debug)]
#[must_use = "call `connect`"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    options: ClientOptions,
}

impl ClientBuilder {
    /// Sets the addresses of one or more nodes, separated by commas: `host:port`, or `https://host:port` for nodes with
    /// TLS. Name several, so that one may be down: any node serves any request.
    pub fn endpoints(mut self, endpoints: &str) -> ClientBuilder {
        self.endpoints = split(endpoints);
        self
    }

    /// Sets [`ClientOptions::tls`].
    pub fn tls(mut self, tls: ClientTls) -> ClientBuilder {
        self.options.tls = Some(tls);
        self
    }

    /// Sets [`ClientOptions::key`].
    pub fn key(mut self, key: AccessKey) -> ClientBuilder {
        self.options.key = Some(key);
        self
    }

    /// Sets [`ClientOptions::zone`].
    pub fn zone(mut self, zone: &str) -> ClientBuilder {
        self.options.zone = Some(zone.to_owned());
        self
    }

    /// Sets [`ClientOptions::endpoints_only`].
    pub fn endpoints_only(mut self, is_on: bool) -> ClientBuilder {
        self.options.endpoints_only = is_on;
        self
    }

    /// Sets [`ClientOptions::connect_timeout`].
    pub fn connect_timeout(mut self, limit: Duration) -> ClientBuilder {
        self.options.connect_timeout = limit;
        self
    }

    /// Sets [`ClientOptions::request_timeout`].
    pub fn request_timeout(mut self, limit: Duration) -> ClientBuilder {
        self.options.request_timeout = limit;
        self
    }

    /// Sets [`ClientOptions::call_timeout`].
    pub fn call_timeout(mut self, limit: Duration) -> ClientBuilder {
        self.options.call_timeout = limit;
        self
    }

    /// Takes endpoints, CA, key and zone from the environment, as [`Client::from_env`] does. Variables that are not set change
    /// nothing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// `InvalidArgument`: a file can't be used, or the key is malformed.
    pub async fn env(mut self) -> Result<ClientBuilder, Error> {
        if let Ok(endpoints) = env::var("BRAID_ENDPOINT") {
            self = self.endpoints(&endpoints);
        }
        if let Some(zone) = env::var("BRAID_CLIENT_ZONE").ok().filter(|zone| !zone.is_empty()) {
            self = self.zone(&zone);
        }
        if let Some(path) = env::var_os("BRAID_CA") {
            let unusable = |why: &dyn fmt::Display| {
                Error::new(ErrorKind::InvalidArgument, format!("BRAID_CA: {}: {why}", path.display()))
            };
            let pem = text::read_bytes(Path::new(&path)).await.map_err(|e| unusable(&e))?;
            self = self.tls(ClientTls::new(&pem).map_err(|e| unusable(&e))?);
        }
        if let Ok(key) = env::var("BRAID_KEY") {
            self = self.key(key.parse::<AccessKey>().map_err(|e| e.context("BRAID_KEY"))?);
        } else if let Some(path) = env::var_os("BRAID_KEY_FILE").filter(|path| !path.is_empty()) {
            let text = text::read(&path).await.map_err(|e| Error::new(ErrorKind::InvalidArgument, e.to_string()));
            let key = text.and_then(|text| text.parse::<AccessKey>());
            self = self.key(key.map_err(|e| e.context(format_args!("BRAID_KEY_FILE: {}", path.display())))?);
        }
        Ok(self)
    }

    /// Connects to one of the endpoints. The client learns the other nodes' addresses later.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Same as [`Client::connect`].
    pub async fn connect(self) -> Result<Client, Error> {
        Client::connect(self.endpoints, self.options).await
    }
}

fn split(endpoints: &str) -> Vec<String> {
    endpoints.split(',').map(|endpoint| endpoint.trim().to_owned()).collect()
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("options", self.options()).finish_non_exhaustive()
    }
}
