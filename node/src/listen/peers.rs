//! The server side of the streams between nodes: passes each frame to the part of the node that handles it.
//!
//! The port also takes calls of the API that other nodes forward.
//!
//! Invariant: each frame's identity and size are checked before its body is read, and a stream has a limit on what is
//! unanswered. If nodes have certificates, a sender is the node that its certificate names.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use braid_env::{net, task, watch};
use braid_probe::{Mark, reachable};
use braid_proto::peer::peer_server::{Peer, PeerServer};
use braid_proto::peer::{
    FoundReply, FoundRequest, HelloReply, HelloRequest, JoinReply, JoinRequest, Kind, PeerFrame, SnapshotChunk,
    SnapshotReply,
};
use braid_stream::ids::{GroupId, NodeId};
use braid_transport::{OtherEnd, ServeError, ServeOptions, ServerTls};
use bytes::Bytes;
use futures_util::future::select;
use futures_util::{Stream, StreamExt};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tower::{BoxError, Layer, ServiceExt};

use super::routes::ApiFirst;
use crate::call::Error;
use crate::clock::{self, NodeClock};
use crate::control::{Membership, Past, on_propose};
use crate::grpc::{Api, EdgeLayer};
use crate::peer::{
    Directory, MESSAGE_BYTES_MAX, NotHeard, Refusal, Room, answer_probe, check_size, decompress_entries, error, reply,
};
use crate::replication::{GroupReplica, Groups, receive, suspect_leader};
use crate::service::Service;
use crate::tier::vouch;
use crate::wire::contents::from_places;
use crate::wire::error::{to_change, to_tables};

/// Replies that may wait for a slow peer. When the queue is full, the node stops reading the stream.
const REPLIES: usize = 256;

/// Other nodes' entries travel in large messages. The lanes take a stream each; all others are forwarded calls.
const OPTIONS: ServeOptions = ServeOptions {
    stream_window: 8 << 20,
    connection_window: 32 << 20,
    streams_per_connection: Some(1_024),
    keepalive: None,
    http1: false,
};

/// The longest handshake: a thousand nodes.
const HANDSHAKE_BYTES_MAX: usize = 1 << 20;

const HANDSHAKES: [&str; 3] = ["/braid.peer.v1.Peer/Hello", "/braid.peer.v1.Peer/Found", "/braid.peer.v1.Peer/Join"];

/// Serves other nodes on `listener` until `stop`.
pub async fn serve_peers(
    peers: PeerService,
    edge: EdgeLayer,
    tls: Option<ServerTls>,
    listener: net::Listener,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let forwarded = Api::for_peers(peers.service.clone());
    let peers = PeerServer::new(peers)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let routes = ApiFirst::new(forwarded, Routes::new(peers));
    let bounded = ServiceExt::<http::Request<Body>>::map_request(edge.layer(routes), limit_handshake);
    braid_transport::serve(listener, OPTIONS, tls, bounded, stop).await
}

/// Limits a request's body if it is a handshake. Anybody may send one, and the limit of the service is that of log entries.
fn limit_handshake(request: http::Request<Body>) -> http::Request<Body> {
    if !HANDSHAKES.contains(&request.uri().path()) {
        return request;
    }
    let failed = |error: BoxError| match error.is::<LengthLimitError>() {
        true => Status::invalid_argument(format!("a handshake has at most {HANDSHAKE_BYTES_MAX} bytes")),
        false => Status::from_error(error),
    };
    request.map(|body| Body::new(Limited::new(body, HANDSHAKE_BYTES_MAX).map_err(failed)))
}

/// The peer service of one node.
#[derive(Clone)]
pub struct PeerService {
    membership: Arc<Membership>,
    past: Arc<Past>,
    clock: NodeClock,
    service: Service,
    stopping: watch::Receiver<bool>,
}

impl PeerService {
    /// A service for `membership`'s node; it ends its streams once `stopping` is true.
    pub fn new(
        membership: Arc<Membership>,
        past: Arc<Past>,
        clock: NodeClock,
        service: Service,
        stopping: watch::Receiver<bool>,
    ) -> PeerService {
        PeerService { membership, past, clock, service, stopping }
    }

    /// The groups and the directory, once this node belongs to a cluster.
    fn member(&self) -> Result<(Directory, Arc<Groups>), Status> {
        self.membership.joined().ok_or_else(|| Status::unavailable("this node does not belong to a cluster yet"))
    }
}

type FrameStream = Pin<Box<dyn Stream<Item = Result<PeerFrame, Status>> + Send>>;

#[tonic::async_trait]
impl Peer for PeerService {
    type ConnectStream = FrameStream;

    async fn connect(&self, request: Request<Streaming<PeerFrame>>) -> Result<Response<FrameStream>, Status> {
        let (directory, groups) = self.member()?;
        let (tx, rx) = mpsc::channel(REPLIES);
        let other_end = other_end(&request);
        let (service, mut stopping) = (self.clone(), self.stopping.clone());
        task::spawn(async move {
            let serve = std::pin::pin!(service.serve_stream(request.into_inner(), other_end, tx, directory, groups));
            let stopped = std::pin::pin!(stopping.wait_for(|stop| *stop));
            // A peer never closes its stream, so this node has to end it when it stops.
            select(serve, stopped).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(rx).map(Ok))))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotReply>, Status> {
        let (directory, groups) = self.member()?;
        let memory = &self.service.memory.snapshots;
        let other_end = other_end(&request);
        let body = receive::receive_snapshot(request.into_inner(), &other_end, &directory, &groups, memory).await?;
        Ok(Response::new(SnapshotReply { body }))
    }

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        self.membership.on_hello(request.into_inner()).await.map(Response::new)
    }

    async fn found(&self, request: Request<FoundRequest>) -> Result<Response<FoundReply>, Status> {
        let other_end = other_end(&request);
        let request = request.into_inner();
        let founders: Vec<u64> = request.members.iter().map(|it| it.node).collect();
        match other_end.node().filter(|name| !founders.contains(&name.node)) {
            Some(name) => {
                Err(Status::permission_denied(format!("{name} is not among the initial members that it names")))
            }
            None => self.membership.on_found(request).await.map(Response::new),
        }
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let other_end = other_end(&request);
        let request = request.into_inner();
        let (node, zone) = request.from.as_ref().map(|it| (it.node, it.zone.as_str())).unwrap_or_default();
        match other_end.node().filter(|name| (name.node, name.zone.as_str()) != (node, zone)) {
            Some(name) => {
                let why = format!("node {node} in zone {zone:?} asks to join with the certificate of {name}");
                Err(Status::permission_denied(why))
            }
            None => self.membership.on_join(request).await.map(Response::new),
        }
    }
}

/// Whose certificate the request's connection has.
fn other_end<T>(request: &Request<T>) -> OtherEnd {
    request.extensions().get().cloned().unwrap_or_default()
}

impl PeerService {
    /// The answer to a request that concerns no group, or that is too long. Every node answers, even before it opens its
    /// replicas.
    fn answer_at_once(&self, frame: &PeerFrame, directory: &Directory) -> Option<PeerFrame> {
        if let Err(why) = check_size(frame) {
            return Some(error(frame, &why));
        }
        match frame.kind() {
            Kind::Clock => Some(reply(frame, clock::answer(&self.clock))),
            Kind::Probe => Some(reply(frame, answer_probe(directory.health(), self.membership.groups().leaderships()))),
            Kind::Age => Some(match self.past.on_age(NodeId(frame.from_node), &frame.body) {
                Ok(body) => reply(frame, body),
                Err(why) => error(frame, &why),
            }),
            _ => None,
        }
    }

    /// Reads one stream until it ends.
    async fn serve_stream(
        &self,
        mut frames: Streaming<PeerFrame>,
        other_end: OtherEnd,
        replies: mpsc::Sender<PeerFrame>,
        directory: Directory,
        groups: Arc<Groups>,
    ) {
        // An ordered map: when the stream ends, the pipelines are closed in a fixed order.
        let mut pipelines: BTreeMap<u32, receive::Pipeline> = BTreeMap::new();
        let room = Room::default();
        let mut sender = None;
        while let Some(Ok(mut frame)) = frames.next().await {
            let from = (NodeId(frame.from_node), frame.from_incarnation);
            let to = (NodeId(frame.to_node), frame.to_incarnation);
            if let Err(why) = directory.check(&other_end, &frame.cluster_id, from, to) {
                reachable!(Mark::PeerRefused);
                tracing::warn!("peer frame refused: {why}");
                if let NotHeard::Stranger(node) = why {
                    self.membership.inquire(node);
                }
                if replies.send(error(&frame, &why)).await.is_err() {
                    break;
                }
                continue;
            }
            sender = Some(from.0);
            let immediate = match decompress_entries(&mut frame) {
                Ok(()) => self.answer_at_once(&frame, &directory),
                Err(why) => Some(error(&frame, &why)),
            };
            if let Some(answer) = immediate {
                if replies.send(answer).await.is_err() {
                    break;
                }
                continue;
            }
            let Some(replica) = groups.replica(GroupId(frame.group)) else {
                let why = format!("Raft group {} has no replica on this node", frame.group);
                if replies.send(error(&frame, &why)).await.is_err() {
                    break;
                }
                continue;
            };
            let unanswered = room.hold(&frame).await;
            if frame.kind() == Kind::Append {
                let known = pipelines.remove(&frame.group).filter(|it| it.is_of(&replica));
                let pipeline = known.unwrap_or_else(|| receive::Pipeline::start(&replica, &replies));
                let group = frame.group;
                if !pipeline.send(frame, unanswered).await {
                    break;
                }
                pipelines.insert(group, pipeline);
            } else {
                let (replies, groups, service) = (replies.clone(), groups.clone(), self.service.clone());
                task::spawn(async move {
                    let _unanswered = unanswered;
                    let answer = match answer(&replica, &groups, &service, &frame).await {
                        Ok(body) => reply(&frame, body),
                        Err(why) => error(&frame, &why),
                    };
                    let _ = replies.send(answer).await;
                });
            }
        }
        if let Some(node) = sender {
            suspect_leader(&groups, node);
        }
    }
}

/// Serves a call, unless its sender has left the cluster.
async fn for_member(
    service: &Service,
    frame: &PeerFrame,
    serve: impl Future<Output = Result<Bytes, Error>>,
) -> Result<Bytes, Refusal> {
    Ok(to_tables(match service.cluster.refuse_departed(NodeId(frame.from_node)) {
        Ok(()) => serve.await,
        Err(refused) => Err(refused),
    }))
}

async fn answer(
    replica: &GroupReplica,
    groups: &Groups,
    service: &Service,
    frame: &PeerFrame,
) -> Result<Bytes, Refusal> {
    // Versions before feature level 11 name no group for keyed state.
    let home = GroupId(frame.group).max(GroupId::PLACES);
    match frame.kind() {
        Kind::Propose => {
            service.cluster.refuse_departed(NodeId(frame.from_node)).map_err(|refused| refused.message)?;
            on_propose(groups, frame.group, frame.body.clone(), service.cluster.now_ms()).await
        }
        Kind::MayLead if groups.disk_stalled_for().is_some() => Err("its disk has stalled".into()),
        Kind::CatalogIndex => {
            Ok(groups.catalog().ok_or("the catalog is not open here")?.index_told(&frame.body).await?)
        }
        Kind::Readers => {
            service.stats.learn_readers(GroupId(frame.group), from_places(&frame.body)?);
            Ok(Bytes::new())
        }
        Kind::CatalogChange => Ok(to_change(match service.cluster.refuse_departed(NodeId(frame.from_node)) {
            Ok(()) => service.cluster.on_change(&frame.body).await,
            Err(refused) => Err(refused),
        })),
        Kind::Tables => for_member(service, frame, service.tables.on_tables(home, &frame.body)).await,
        Kind::ConsumerGroups => for_member(service, frame, service.consumer_groups.on_groups(home, &frame.body)).await,
        Kind::Resources => for_member(service, frame, service.resources.on_resources(home, &frame.body)).await,
        Kind::Slots => for_member(service, frame, service.on_slots(home, &frame.body)).await,
        Kind::Extents => for_member(service, frame, service.on_extents(GroupId(frame.group), &frame.body)).await,
        Kind::Vouch => vouch::answer(&groups.get(replica.id()).ok_or("the replica is closed")?, &frame.body).await,
        Kind::Verify => for_member(service, frame, service.admin.on_verify(replica.id(), &frame.body)).await,
        Kind::Omitted => for_member(service, frame, service.reads.zone.on_omitted(&frame.body)).await,
        Kind::Delivered => for_member(service, frame, service.reads.zone.on_delivered(&frame.body)).await,
        Kind::Marker => for_member(service, frame, service.tiering.on_marker(&frame.body)).await,
        Kind::Balancer => for_member(service, frame, service.balancer.on_balancer(&frame.body)).await,
        _ => receive::answer(replica, frame).await,
    }
}
