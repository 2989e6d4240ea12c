//! Streams to peers: sends requests and matches the replies by id.
//!
//! A node has one stream to a peer for each *lane*, each on its own connection. The *bulk* lanes carry entries; the
//! *control* lane carries heartbeats and votes. So a heartbeat never waits behind megabytes of records.
//!
//! Invariant: requests leave in the order of [`Links::send`]. Each request is answered, or fails when its stream
//! breaks. Nothing is sent again: the caller (openraft) has to find out whether a broken stream's requests took effect.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use braid_env::{task, time};
use braid_log::Entry;
use braid_probe::{Bug, Limit, Mark, limit, planted, reachable};
use braid_proto::codec::Counted;
use braid_proto::peer::{Kind, PeerFrame};
use braid_stream::ids::NodeId;
use braid_transport::{Body, Channel};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use http::header::{CONTENT_TYPE, TE};
use http::{Request, Version};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::Codec;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Status, Streaming};
use tower::{Service, ServiceExt};

use super::dial::Dialer;
use super::directory::Directory;
use super::frame::{RequestFrame, encode};

/// Waiting requests that are encoded into one buffer.
const TOGETHER_MAX: usize = 16;

/// The peer may hold 128 MiB of unanswered requests for each lane.
const BULK_LANES_MAX: usize = 16;

/// Requests that may wait for one stream; openraft's own pipelining stays far below this.
const QUEUE: usize = 256;

/// How long to wait after a failed connection. So a dead peer costs one connection attempt per interval, not one per
/// heartbeat of every group.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A stream with an unanswered request is half open if nothing arrived on it for this long.
const SILENCE: Duration = Duration::from_secs(3);

/// The largest message between nodes: the entries of one AppendEntries, with room for one entry of the largest size.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The stream to a peer that carries a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// The entries of some Raft groups: see [`Lane::for_entries`].
    Bulk(u32),
    /// Heartbeats, votes, leadership transfers.
    Control,
    /// Probes of the link.
    Probe,
    /// Reads of sealed extents, and migrations of keyed state. Their large messages must delay neither entries nor heartbeats.
    Reads,
}

impl Lane {
    /// The lane of this Raft group's entries.
    pub fn for_entries(group: u32) -> Lane {
        Lane::Bulk(group % limit(Limit::BulkLanes, bulk_lanes(task::worker_threads())) as u32)
    }
}

/// One task encrypts all bytes of a connection, and clouds limit the rate of each. So a larger machine has more. The number is a power
/// of two: the groups that a node leads tend to be three apart, and then fall on different lanes.
fn bulk_lanes(worker_threads: usize) -> usize {
    1 << (worker_threads / 2).clamp(1, BULK_LANES_MAX).ilog2()
}

/// Why a request to a peer has no answer.
#[derive(Clone, Debug)]
pub enum LinkError {
    /// The request was not sent.
    Unreachable(String),
    /// The connection for this request could not be opened.
    NotConnected(String),
    /// The request may have been sent; the stream broke before the answer.
    Broken(String),
    /// The peer refused the request and did nothing.
    Refused(String),
    /// No answer in time; the request may still take effect.
    Timeout,
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkError::Unreachable(why) | LinkError::NotConnected(why) => write!(f, "peer unreachable: {why}"),
            LinkError::Broken(why) => write!(f, "stream to peer broke: {why}"),
            LinkError::Refused(why) => write!(f, "peer refused: {why}"),
            LinkError::Timeout => write!(f, "no answer from peer in time"),
        }
    }
}

impl std::error::Error for LinkError {}

/// An ordered map: when a stream breaks, the waiting callers get their errors in a fixed order.
type Replies = Arc<Mutex<BTreeMap<u64, oneshot::Sender<Result<Bytes, LinkError>>>>>;

type SilentSince = Arc<Mutex<Option<time::Instant>>>;

#[derive(Clone)]
struct Stream {
    out: mpsc::Sender<RequestFrame>,
    replies: Replies,
    /// When the peer's silence began; `None` if no request is unanswered.
    silent_since: SilentSince,
    /// Ends the stream.
    kill: Arc<Notify>,
}

enum State {
    /// No stream, and no new attempt before `until`.
    Down {
        until: Option<time::Instant>,
        why: String,
    },
    Up(Stream),
}

/// One lane to one peer; shared with the task that runs its stream.
type LaneState = Arc<Mutex<State>>;

/// All streams that this node has opened to other nodes.
pub struct Links {
    directory: Directory,
    next_request: AtomicU64,
    lanes: Mutex<BTreeMap<(NodeId, Lane), LaneState>>,
}

/// A pending answer. Dropping it forgets the request.
pub struct PendingReply {
    rx: oneshot::Receiver<Result<Bytes, LinkError>>,
    request_id: u64,
    stream: Stream,
}

impl PendingReply {
    /// Waits at most `deadline` for the answer.
    pub async fn within(self, deadline: Duration) -> Result<Bytes, LinkError> {
        time::timeout(deadline, self).await.unwrap_or(Err(LinkError::Timeout))
    }
}

impl Drop for PendingReply {
    /// If a caller gives up a request and the peer has answered nothing for three seconds, the stream ends: the peer
    /// may have disappeared without closing the connection. The check is here because callers set their own deadlines.
    fn drop(&mut self) {
        let given_up = self.stream.replies.lock().expect("no panic while locked").remove(&self.request_id).is_some();
        let silent_since = *self.stream.silent_since.lock().expect("no panic while locked");
        let silent = silent_since.is_some_and(|since| since.elapsed() > SILENCE);
        if given_up && silent && !planted(Bug::SilentStreamKept) {
            reachable!(Mark::SilentStreamEnded);
            self.stream.kill.notify_one();
        }
    }
}

impl Future for PendingReply {
    type Output = Result<Bytes, LinkError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.rx).poll(cx).map(|r| r.unwrap_or_else(|_| Err(LinkError::Broken("stream closed".into()))))
    }
}

impl Drop for Links {
    /// Ends every stream; unanswered requests fail.
    fn drop(&mut self) {
        for lane in self.lanes.lock().expect("no panic while locked").values() {
            if let State::Up(stream) = &*lane.lock().expect("no panic while locked") {
                stream.kill.notify_one();
            }
        }
    }
}

impl Links {
    /// Opens no stream before the first request.
    pub fn new(directory: Directory) -> Arc<Links> {
        Arc::new(Links { directory, next_request: AtomicU64::new(1), lanes: Mutex::default() })
    }

    /// The known nodes, and this node's identity.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Sends a request and waits at most `deadline` for its answer.
    pub async fn call(
        &self,
        to: NodeId,
        lane: Lane,
        group: u32,
        kind: Kind,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, LinkError> {
        let start = time::Instant::now();
        let sent = time::timeout(deadline, self.send(to, lane, group, kind, body, Vec::new()));
        let pending = sent.await.unwrap_or(Err(LinkError::Timeout))?;
        pending.within(deadline.saturating_sub(start.elapsed())).await
    }

    /// Queues a request on the stream; the answer comes through the returned future. Waits only while the stream's
    /// queue is full.
    pub async fn send(
        &self,
        to: NodeId,
        lane: Lane,
        group: u32,
        kind: Kind,
        body: Bytes,
        entries: Vec<Entry>,
    ) -> Result<PendingReply, LinkError> {
        let peer =
            self.directory.get(to).ok_or_else(|| LinkError::Unreachable(format!("node {to} is not registered")))?;
        let stream = self.stream(to, lane, &peer.peer_address)?;
        let me = self.directory.me();
        let request_id = self.next_request.fetch_add(1, Ordering::Relaxed);
        let frame = PeerFrame {
            request_id,
            group,
            from_node: me.node.0,
            from_incarnation: me.incarnation,
            cluster_id: Bytes::copy_from_slice(&me.cluster),
            to_node: to.0,
            to_incarnation: peer.incarnation,
            kind: kind as i32,
            body,
            ..PeerFrame::default()
        };
        let request = RequestFrame::new(frame, entries).map_err(LinkError::Unreachable)?;
        let (tx, rx) = oneshot::channel();
        stream.replies.lock().expect("no panic while locked").insert(request_id, tx);
        stream.silent_since.lock().expect("no panic while locked").get_or_insert_with(time::Instant::now);
        let out = stream.out.clone();
        let pending = PendingReply { rx, request_id, stream };
        match out.send(request).await {
            Ok(()) => Ok(pending),
            Err(_) => Err(LinkError::Unreachable("stream closed".into())),
        }
    }

    fn stream(&self, to: NodeId, lane: Lane, address: &str) -> Result<Stream, LinkError> {
        let state = {
            let mut lanes = self.lanes.lock().expect("no panic while locked");
            lanes
                .entry((to, lane))
                .or_insert_with(|| Arc::new(Mutex::new(State::Down { until: None, why: String::new() })))
                .clone()
        };
        let mut s = state.lock().expect("no panic while locked");
        match &*s {
            State::Up(stream) if !stream.out.is_closed() => {
                return Ok(stream.clone());
            }
            State::Down { until: Some(until), why } if time::Instant::now() < *until => {
                return Err(LinkError::Unreachable(why.clone()));
            }
            _ => {}
        }
        let (out, rx) = mpsc::channel(QUEUE);
        let stream = Stream {
            out,
            replies: Replies::default(),
            silent_since: SilentSince::default(),
            kill: Arc::new(Notify::new()),
        };
        *s = State::Up(stream.clone());
        drop(s);
        task::spawn(run_stream(
            (self.directory.dialer().clone(), to, lane, address.to_string()),
            rx,
            stream.replies.clone(),
            stream.silent_since.clone(),
            stream.kill.clone(),
            state,
        ));
        Ok(stream)
    }
}

/// Runs one stream from its connection to its end, then fails all unanswered requests.
async fn run_stream(
    to: (Dialer, NodeId, Lane, String),
    rx: mpsc::Receiver<RequestFrame>,
    replies: Replies,
    silent_since: SilentSince,
    kill: Arc<Notify>,
    state: Arc<Mutex<State>>,
) {
    let (node, is_up) = (to.1, AtomicBool::new(false));
    let pump = open_and_pump(to, rx, &replies, &silent_since, &is_up);
    let silent = kill.notified();
    let (pump, silent) = (std::pin::pin!(pump), std::pin::pin!(silent));
    let (why, connected) = match select(pump, silent).await {
        Either::Left((Ok(()), _)) => ("closed by the peer".to_string(), true),
        Either::Left((Err(Ended { why, connected }), _)) => (why, connected),
        Either::Right(_) => (format!("nothing heard for {} ms", SILENCE.as_millis()), true),
    };
    if is_up.load(Ordering::Relaxed) {
        tracing::warn!("the connection to node {node} has ended: {why}");
    }
    *state.lock().expect("no panic while locked") =
        State::Down { until: Some(time::Instant::now() + RETRY_AFTER), why: why.clone() };
    let unanswered = std::mem::take(&mut *replies.lock().expect("no panic while locked"));
    for (_, tx) in unanswered {
        let why = why.clone();
        let _ = tx.send(Err(if connected { LinkError::Broken(why) } else { LinkError::NotConnected(why) }));
    }
}

/// Why a stream ended, and whether it was ever connected: only then may a request have been sent.
struct Ended {
    why: String,
    connected: bool,
}

impl From<Status> for Ended {
    fn from(status: Status) -> Ended {
        Ended { why: status.message().to_string(), connected: true }
    }
}

async fn open_and_pump(
    (dialer, node, lane, address): (Dialer, NodeId, Lane, String),
    rx: mpsc::Receiver<RequestFrame>,
    replies: &Replies,
    silent_since: &Mutex<Option<time::Instant>>,
    is_up: &AtomicBool,
) -> Result<(), Ended> {
    let channel =
        dialer.dial(&address, Some(node)).await.map_err(|e| Ended { why: e.to_string(), connected: false })?;
    let channel = channel.ready_oneshot().await.map_err(|error| Ended { why: error.to_string(), connected: false })?;
    let mut answers = connect(channel, rx).await?;
    // One line in the log is enough for all lanes.
    if lane == Lane::Control {
        tracing::info!("connected to node {node} at {address}");
        is_up.store(true, Ordering::Relaxed);
    }
    while let Some(frame) = answers.next().await {
        let frame = frame?;
        let (waiting, others) = {
            let mut replies = replies.lock().expect("no panic while locked");
            (replies.remove(&frame.request_id), !replies.is_empty())
        };
        *silent_since.lock().expect("no panic while locked") = others.then(time::Instant::now);
        // The caller's deadline has passed, and nobody waits for this answer.
        let Some(tx) = waiting else { continue };
        let _ = tx.send(match frame.kind() {
            Kind::Reply => Ok(frame.body),
            Kind::Error => Err(LinkError::Refused(String::from_utf8_lossy(&frame.body).into_owned())),
            kind => Err(LinkError::Refused(format!("answered with {}", kind.as_str_name()))),
        });
    }
    Ok(())
}

/// The call `Peer.Connect`. tonic's client can't send messages that are encoded already.
async fn connect(mut channel: Channel, requests: mpsc::Receiver<RequestFrame>) -> Result<Streaming<PeerFrame>, Status> {
    let pieces =
        ReceiverStream::new(requests).ready_chunks(TOGETHER_MAX).flat_map(|ready| stream::iter(encode(&ready)));
    let body = Body::new(StreamBody::new(pieces.map(|piece| Ok::<_, Status>(Frame::data(piece)))));
    let request = Request::post("/braid.peer.v1.Peer/Connect").version(Version::HTTP_2);
    let request = request.header(TE, "trailers").header(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    let response = channel.call(request.body(body).expect("constant headers are valid"));
    let (head, body) = response.await.map_err(Status::from_error)?.into_parts();
    if let Some(refusal) = Status::from_header_map(&head.headers) {
        return Err(refusal);
    }
    let decoder = Counted::<PeerFrame, PeerFrame>::default().decoder();
    Ok(Streaming::new_response(decoder, body, head.status, None, Some(MESSAGE_BYTES_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_lanes_follow_the_worker_threads() {
        assert_eq!([1, 3, 4, 7, 8, 24, 32, 192].map(bulk_lanes), [1, 1, 2, 2, 4, 8, 16, 16]);
    }
}
