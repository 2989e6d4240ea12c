//! Channels to other nodes, for calls of the API.
//!
//! Invariant: there is at most one channel per node and lane. If calls on it go unanswered for a while, it is dropped.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_proto::v1::braid_client::BraidClient;
use braid_stream::ids::NodeId;
use braid_transport::{Channel, ConnectError, never_sent};
use tonic::{Code, Response, Status};

use super::{CallError, MESSAGE_BYTES_MAX};
use crate::call::{Error, Reason};
use crate::peer::{Dialer, Lane};
use crate::wire::error::from_status;

/// How long calls on a channel may go unanswered before the channel is dropped. A connection can be dead without either
/// end knowing (a lost NAT entry, a peer without power). TCP would keep trying for many minutes.
const SILENCE: Duration = Duration::from_secs(1);

/// Where a channel leads.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub node: NodeId,
    /// Where it takes forwarded calls.
    pub address: String,
    /// Forwarded records spread over as many connections as log entries do.
    pub lane: Lane,
}

/// Which of the other nodes' ports the channels lead to.
#[derive(Clone, Copy)]
pub enum Port {
    Peer,
    /// For [legacy nodes](super::legacy).
    Client,
}

/// See the module's documentation.
pub struct Channels {
    known: Mutex<BTreeMap<Place, Known>>,
    dialer: Dialer,
    port: Port,
}

struct Known {
    channel: Channel,
    /// When the first unanswered call since the last answer began; `None` if there is none.
    silent_since: Option<Instant>,
}

impl Channels {
    /// Starts without any channel.
    pub fn new(dialer: Dialer, port: Port) -> Channels {
        Channels { known: Mutex::default(), dialer, port }
    }

    /// Calls the node at `place`. A caller that drops this future early, at a deadline, gives up the call.
    pub async fn call<R, Made>(
        &self,
        place: &Place,
        make: impl FnOnce(BraidClient<Channel>) -> Made,
    ) -> Result<R, CallError>
    where
        Made: Future<Output = Result<Response<R>, Status>>,
    {
        let channel = self.channel(place).await.map_err(|_| CallError::NotSent)?;
        let client = BraidClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let mut under_way = UnderWay { channels: self, place, since: Instant::now(), answered: false };
        let answer = make(client).await;
        under_way.answered = true;
        drop(under_way);
        answer.map(Response::into_inner).map_err(|status| {
            if never_sent(&status) {
                self.forget(place);
                return CallError::NotSent;
            }
            match from_status(&status) {
                Some(error) => CallError::Refused(error),
                // gRPC itself responds so to a call that it has no handler for.
                None if status.code() == Code::Unimplemented => {
                    let why = format!("node {} runs a release that does not serve this call", place.node);
                    CallError::Refused(Error::new(Reason::Unsupported, why))
                }
                None => CallError::Lost(lost(&status)),
            }
        })
    }

    async fn channel(&self, place: &Place) -> Result<Channel, ConnectError> {
        if let Some(known) = self.lock().get(place) {
            return Ok(known.channel.clone());
        }
        // Two callers may dial at once. The later channel stays; the other one ends with its call.
        let channel = match self.port {
            Port::Peer => self.dialer.dial(&place.address, Some(place.node)).await?,
            Port::Client => self.dialer.dial_client_port(&place.address).await?,
        };
        self.lock().insert(place.clone(), Known { channel: channel.clone(), silent_since: None });
        Ok(channel)
    }

    /// Drops the channel to a node, so that the next call dials again. Calls in progress keep it.
    fn forget(&self, place: &Place) {
        self.lock().remove(place);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Place, Known>> {
        self.known.lock().expect("no panic while locked")
    }
}

/// A call that has no answer yet.
struct UnderWay<'a> {
    channels: &'a Channels,
    place: &'a Place,
    since: Instant,
    answered: bool,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        let mut known = self.channels.lock();
        let Some(entry) = known.get_mut(self.place) else { return };
        if self.answered {
            entry.silent_since = None;
        } else if !planted(Bug::SilentPeerKept) && entry.silent_since.get_or_insert(self.since).elapsed() >= SILENCE {
            reachable!(Mark::SilentChannelDropped);
            known.remove(self.place);
        }
    }
}

/// No node answered: the connection broke, or a proxy in between answered.
pub fn lost(status: &Status) -> Error {
    Error::lost(format!("the leader's node did not answer: {}: {}", status.code(), status.message()))
}
