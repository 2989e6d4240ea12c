//! How a call is made: at which node, with which timeout, and whether it is retried.
//!
//! Owns the retry rule of all calls except puts and reads. A request that was not carried out is retried, at other
//! nodes and after a wait, until the call's time is up. A request that may have been carried out is retried only if it
//! is idempotent. Its invariant: one deadline bounds a call with everything that belongs to it: connecting, attempts,
//! waits, and the further calls of the same operation.
//!
//! `failure` says what a failed call means, `nodes` and `connections` which node to ask, and `backoff` when.
//! Deliberately not here: the calls themselves (`admin`, `producer`, `consumer`).

pub(crate) mod backoff;
mod connections;
mod endpoints;
mod failure;
mod nodes;
mod reason;

use std::fmt::Write;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{random, time};
use braid_probe::{Mark, reachable};
use braid_proto::v1::NodeStatusRequest;
use braid_proto::v1::braid_client::BraidClient;
use braid_stream::GroupId;
use braid_stream::ids::Zone;
use braid_transport::{Channel, ClientTls, ZONE_NODES_HEADER};
use prost::Name;
use tonic::{Response, Status};
use tracing::{Instrument, debug, debug_span};

pub(crate) use connections::Purpose;
pub(crate) use failure::{Contact, Effect, Failure};
pub(crate) use nodes::Nodes;
pub use reason::Reason;

use crate::access_key::AccessKey;
use crate::error::{Error, ErrorKind};
use crate::options::some_time;
use connections::{Connections, is_local};

/// Settings of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientOptions {
    /// Timeout for opening one connection.
    pub connect_timeout: Duration,
    /// Timeout for one attempt of a call; after it, the outcome is unknown. Make it longer than an election (some
    /// seconds): otherwise every leader change leaves unknown outcomes.
    pub request_timeout: Duration,
    /// The most time that a call takes, with connecting, retries and waits, even if it needs several requests. Puts
    /// have their own limit, [`ProducerOptions::delivery_timeout`](crate::ProducerOptions).
    pub call_timeout: Duration,
    /// The trusted CA, for endpoints that begin with `https://`.
    pub tls: Option<ClientTls>,
    /// The access key, if the nodes ask for one. It is only sent over TLS, or within this machine.
    pub key: Option<AccessKey>,
    /// The zone that this client runs in, as the nodes' setting `zone` names it. The client then reads from that zone's nodes while
    /// they can serve, so that records don't cross zones. Without it, or if no node is in that zone, it reads from the leaders.
    pub zone: Option<String>,
    /// Connect to the given endpoints alone, which forward each call, and never to an address that a node names. For a cluster
    /// behind NAT or a load balancer. Off by default.
    pub endpoints_only: bool,
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(10),
            call_timeout: Duration::from_secs(30),
            tls: None,
            key: None,
            zone: None,
            endpoints_only: false,
        }
    }
}

/// Whether a call may be repeated while its outcome is unknown.
#[derive(Copy, Clone, Eq, PartialEq)]
pub(crate) enum Repeat {
    /// Yes: it changes nothing.
    Read,
    /// Yes: a second execution has no effect.
    Idempotent,
    /// No: a second execution would change something.
    Harmful,
}

/// Makes calls to one cluster. Cheap to clone; clones share connections and what they learn about leaders.
#[derive(Clone)]
pub(crate) struct Caller {
    shared: Arc<Shared>,
    /// The common deadline of the calls of one operation. `None`: each call has its own.
    deadline: Option<Instant>,
    /// The Raft group whose leader is tried first.
    group: GroupId,
    /// Whether the calls return records, so that a node in the client's zone comes before the leader.
    reads_records: bool,
}

struct Shared {
    options: ClientOptions,
    nodes: Nodes,
    connections: Connections,
}

impl Caller {
    /// Starts with the nodes at `endpoints`. Sends nothing yet.
    pub(crate) fn new(endpoints: &[String], options: ClientOptions) -> Result<Caller, Error> {
        some_time("connect_timeout", options.connect_timeout)?;
        some_time("request_timeout", options.request_timeout)?;
        some_time("call_timeout", options.call_timeout)?;
        let (addresses, tls) = endpoints::read(endpoints, options.tls.as_ref())?;
        if options.key.is_some() && tls.is_none() && !addresses.iter().all(|address| is_local(address)) {
            let message = "an access key is not sent in clear text: use endpoints that begin with https://";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        let zone = options.zone.as_deref().map(Zone::parse).transpose();
        let zone = zone.map_err(|error| Error::new(ErrorKind::InvalidArgument, error.to_string()))?;
        let connections = Connections::new(options.connect_timeout, tls, options.key.as_ref(), zone.as_ref());
        for address in &addresses {
            connections.to(address, Purpose::Calls).map_err(|_| endpoints::malformed(address))?;
        }
        let start = random::below(addresses.len() as u64) as usize;
        let mut nodes = Nodes::new(addresses, start);
        nodes.is_closed = options.endpoints_only;
        let shared = Shared { nodes, connections, options };
        Ok(Caller { shared: Arc::new(shared), deadline: None, group: GroupId::CATALOG, reads_records: false })
    }

    /// A caller for an operation of several calls: all of them together have `call_timeout` from now. If this caller
    /// already belongs to an operation, that one's deadline stays.
    pub(crate) fn bounded(&self) -> Caller {
        Caller { deadline: Some(self.deadline()), ..self.clone() }
    }

    /// Like `bounded`, with at most `limit` for the whole operation. If there are several nodes, the first gets half of it.
    pub(crate) fn within(&self, limit: Duration) -> Caller {
        Caller { deadline: Some(self.deadline().min(Instant::now() + limit)), ..self.clone() }
    }

    /// A caller for calls that the leader of `group` serves.
    pub(crate) fn routed_to(self, group: GroupId) -> Caller {
        Caller { group, ..self }
    }

    /// A caller for calls that return records.
    pub(crate) fn for_records(&self) -> Caller {
        Caller { reads_records: true, ..self.clone() }
    }

    /// The node to ask for a call that the group's leader serves.
    pub(crate) fn address_for(&self, group: Option<GroupId>) -> String {
        let now = Instant::now();
        if self.reads_records
            && let Some(address) = self.nodes().address_in_zone(group, now)
        {
            reachable!(Mark::ClientReadsInZone);
            return address;
        }
        self.nodes().address_for(group, now)
    }

    /// When a call that begins now has to end.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline.unwrap_or_else(|| Instant::now() + self.options().call_timeout)
    }

    pub(crate) fn options(&self) -> &ClientOptions {
        &self.shared.options
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.shared.nodes
    }

    /// A connection to `address` that is not shared.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, Error> {
        self.shared.connections.channel(address).map_err(|_| endpoints::malformed(address))
    }

    /// Waits until a node answers. Fails at once if nobody accepts connections at any address.
    pub(crate) async fn reach(&self) -> Result<(), Error> {
        let ask = |mut node: BraidClient<Channel>, request| async move { node.node_status(request).await };
        let addresses = self.nodes().addresses().len();
        let (mut refused, mut last) = (String::new(), None);
        for _ in 0..addresses {
            let address = self.nodes().address_for(None, Instant::now());
            let limit = self.attempt_limit(Repeat::Read, self.deadline());
            match self.ask_for(limit, &address, Purpose::Calls, |node| ask(node, NodeStatusRequest {})).await {
                Ok(_) => return Ok(()),
                Err(failure) if failure.effect == Effect::NotDone && failure.kind == ErrorKind::Unreachable => {
                    let separator = if refused.is_empty() { "" } else { "; " };
                    write!(refused, "{separator}{address}: {failure}").expect("a string grows");
                    last = Some(failure);
                }
                // The key's user may do other things.
                Err(failure) if failure.reason == Reason::PermissionDenied => return Ok(()),
                // Somebody is there. It may answer later.
                Err(_) => {
                    return match self.call(Repeat::Read, NodeStatusRequest {}, ask).await {
                        Err(error) if error.reason() != Some(Reason::PermissionDenied) => Err(error),
                        _ => Ok(()),
                    };
                }
            }
        }
        let last = last.expect("a client has an address");
        Err(Error::from(Failure { message: refused, ..last }))
    }

    /// Tries one node after another until a call succeeds, a failure is final, or time is up. Any node serves these
    /// calls. If one cannot, it names the catalog's leader.
    pub(crate) async fn call<R, T, F, Fut>(&self, repeat: Repeat, request: R, send: F) -> Result<T, Error>
    where
        R: Clone + Name,
        F: Fn(BraidClient<Channel>, R) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let span = debug_span!("braid call", method = R::NAME.trim_end_matches("Request"));
        self.attempts(repeat, request, send).instrument(span).await
    }

    async fn attempts<R, T, F, Fut>(&self, repeat: Repeat, request: R, send: F) -> Result<T, Error>
    where
        R: Clone,
        F: Fn(BraidClient<Channel>, R) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = self.deadline();
        if Instant::now() >= deadline {
            let message = format!("the earlier steps took {} ms", self.options().call_timeout.as_millis());
            return Err(Error::new(ErrorKind::TimedOut, message));
        }
        let mut attempt = 0;
        let mut not_done = true;
        loop {
            let address = self.address_for(Some(self.group));
            let limit = self.attempt_limit(repeat, deadline);
            let failure = match self.ask_for(limit, &address, Purpose::Calls, |n| send(n, request.clone())).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            debug!(%address, %failure, "an attempt failed");
            not_done &= failure.effect == Effect::NotDone || repeat == Repeat::Read;
            let safe = not_done || repeat != Repeat::Harmful;
            attempt += 1;
            let wait = backoff::wait(attempt, failure.retry_after, &mut random::below);
            if !safe || !failure.retryable || Instant::now() + wait >= deadline {
                let answered = failure.is_answer();
                let error = Error::from(failure).not_done(not_done);
                return Err(if answered { error } else { error.context(address) });
            }
            reachable!(Mark::CallRetried);
            self.learn_from(self.group, &address, &failure);
            if failure.leader.is_none() {
                // This node cannot serve the call now. Another one may, and asking it costs nothing.
                self.nodes().pass_over(&address);
            }
            time::sleep(wait).await;
        }
    }

    /// How long one attempt of a call may take. If the node is silent and another one may be asked instead, half of the
    /// time must be left for that.
    fn attempt_limit(&self, repeat: Repeat, deadline: Instant) -> Duration {
        let left = deadline - Instant::now();
        let others = repeat != Repeat::Harmful && self.nodes().addresses().len() > 1;
        let most = if others { left / 2 } else { left };
        most.min(self.options().request_timeout)
    }

    /// Makes one attempt at the group's leader as far as known, or at any node if there is no group. Learns from a
    /// failure who leads.
    pub(crate) async fn ask_group<T, F, Fut>(
        &self,
        group: Option<GroupId>,
        purpose: Purpose,
        send: F,
    ) -> Result<T, Failure>
    where
        F: FnOnce(BraidClient<Channel>) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let address = self.address_for(group);
        self.ask(&address, purpose, send).await.map_err(|mut failure| {
            if let Some(group) = group {
                self.learn_from(group, &address, &failure);
            }
            if !failure.is_answer() && !failure.message.contains(&*address) {
                failure.message = format!("{address}: {}", failure.message);
            }
            failure
        })
    }

    /// Makes one attempt at the node at `address`, within `request_timeout`.
    pub(crate) async fn ask<T, F, Fut>(&self, address: &str, purpose: Purpose, send: F) -> Result<T, Failure>
    where
        F: FnOnce(BraidClient<Channel>) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.ask_for(self.options().request_timeout, address, purpose, send).await
    }

    /// Makes one attempt at the node at `address`, within `limit`, and remembers whether the node is reachable. `send`
    /// receives a client of the node; its first request opens the connection.
    async fn ask_for<T, F, Fut>(&self, limit: Duration, address: &str, purpose: Purpose, send: F) -> Result<T, Failure>
    where
        F: FnOnce(BraidClient<Channel>) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let shared = &self.shared;
        let node = shared.connections.to(address, purpose).map_err(|bad| {
            // Only a node can have sent us such an address. Nothing was sent to it.
            Failure::not_sent(format!("{:?} is not host:port", bad.0))
        });
        let result = match node {
            Ok(node) => match time::timeout(limit, send(node)).await {
                Ok(Ok(response)) => {
                    if let Some(addresses) = response.metadata().get(ZONE_NODES_HEADER) {
                        shared.nodes.learn_zone(addresses.to_str().unwrap_or_default());
                    }
                    Ok(response.into_inner())
                }
                Ok(Err(status)) => Err(Failure::of(&status)),
                Err(_) => Err(Failure::timed_out(limit)),
            },
            Err(failure) => Err(failure),
        };
        if result.as_ref().is_err_and(is_not_there) {
            shared.nodes.read_elsewhere(address, Instant::now());
        }
        match result.as_ref().err().map(|failure| failure.contact) {
            None | Some(Contact::Answered) => shared.nodes.trust(address),
            // The channel reconnects by itself. If it cannot, the next request fails as unreachable.
            Some(Contact::Broken) => {}
            Some(Contact::Unreachable) => self.lost_touch(address, purpose),
        }
        result
    }

    /// Learns from a failure at `address` who leads `group`.
    pub(crate) fn learn_from(&self, group: GroupId, address: &str, failure: &Failure) {
        match &failure.leader {
            Some(leader) => self.nodes().learn_leader(group, leader),
            None if is_not_there(failure) => self.nodes().forget_leader(group, address),
            None => {}
        }
    }

    /// The node at `address` did not answer: avoid it for a while, and open a new connection next time.
    pub(crate) fn lost_touch(&self, address: &str, purpose: Purpose) {
        self.shared.nodes.avoid(address, Instant::now());
        self.shared.connections.forget(address, purpose);
    }
}

/// Whether the node is silent, is stopping, or neither leads nor reaches the leader.
fn is_not_there(failure: &Failure) -> bool {
    !failure.is_answer() || matches!(failure.reason, Reason::NotLeader | Reason::NoLeader | Reason::NodeStopping)
}
