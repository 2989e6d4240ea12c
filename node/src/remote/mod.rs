//! Calls to other nodes: the functions of `service/` that only a group's leader can serve.
//!
//! Invariant: a forwarded call goes to the peer port, where a node knows that it must not forward it again; it carries the
//! time that is left. The result is an answer, a refusal that a node gave, or *unknown*. `legacy.rs` has the one exception
//! to the port.

mod channels;
mod coalesce;
mod legacy;
mod legacy_catalog;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::{LogIndex, Term};
use braid_probe::{Bug, planted};
use braid_proto::peer::Kind;
use braid_proto::v1::{self, braid_client::BraidClient};
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::command::{GroupCommand, OpenProducer};
use braid_stream::extent::ExtentCommand;
use braid_stream::ids::{GroupId, NodeId, ShardId, StreamId};
use braid_stream::iterator::IteratorKind;
use braid_stream::name::{ConsumerName, StreamName};
use braid_stream::producer::pieces::{ExportProducers, ProducerPiece};
use braid_stream::producer::{ProducerRefused, Progress};
use braid_stream::record::Record;
use braid_transport::Channel;
use futures_util::{FutureExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::call::{
    BalancerView, Begun, CoordinatorCall, CoordinatorReply, Delivered, Error, Events, ExtentCall, ExtentReply, Fetch,
    Fetched, GroupCall, GroupReply, LogCopy, LogRequest, NodeReport, Omission, Omitted, Poll, PutOptions, Read,
    ReaderPlace, Reason, ShardLoads, SlotCall, SlotReply, StreamContents, Subscribe, TableCall, TableReply, Tips,
    Verdict, Watch,
};
use crate::peer::{Dialer, Lane, LinkError, Links, TooLong, UNKNOWN_FRAME, check_body};
use crate::read::StoredRecords;
use crate::replication::CatalogHandle;
use crate::replication::compare::Comparison;
use crate::routing::Router;
use crate::wire::{FORWARDED, compressed, contents, copies, error, fetch, records, report, zone};
use channels::{Channels, Place, Port, lost};
use coalesce::Coalescer;
use legacy::LegacyNodes;

/// The largest message: 10 MiB of records, plus overhead.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// A method of the gRPC client, for [`Remote::call`].
macro_rules! rpc {
    ($method:ident) => {
        |mut client, request| async move { client.$method(request).await }
    };
}
use rpc;

/// Why a call to another node has no result.
#[derive(Clone, Debug)]
pub enum CallError {
    /// The node could not be reached: nothing was sent.
    NotSent,
    /// The node answered with this error.
    Refused(Error),
    /// No node answered, or the answer can't be read: the work may have been done.
    Lost(Error),
    /// The node fell silent, and another one leads the group by now: the work may have been done.
    Silent(NodeId),
}

impl From<Error> for CallError {
    /// For an answer that can't be read.
    fn from(error: Error) -> CallError {
        CallError::Lost(error)
    }
}

impl From<LinkError> for CallError {
    fn from(error: LinkError) -> CallError {
        match error {
            // A peer that does not listen, or is too old to know the request, has done nothing.
            LinkError::Unreachable(_) | LinkError::NotConnected(_) | LinkError::Refused(_) => CallError::NotSent,
            LinkError::Broken(_) | LinkError::Timeout => CallError::Lost(Error::lost(error)),
        }
    }
}

/// All other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Nodes(Arc<Connections>);

struct Connections {
    peer_ports: Channels,
    client_ports: Channels,
    legacy: LegacyNodes,
    coalescer: Coalescer,
}

/// One other node.
#[derive(Clone)]
pub struct Remote {
    connections: Arc<Connections>,
    place: Place,
    compresses_puts: bool,
    omission: Option<Omission>,
}

impl Nodes {
    /// Connects to no node yet.
    pub fn new(dialer: Dialer, router: Router) -> Nodes {
        Nodes(Arc::new(Connections {
            legacy: LegacyNodes::new(router, dialer.name().is_some()),
            peer_ports: Channels::new(dialer.clone(), Port::Peer),
            client_ports: Channels::new(dialer, Port::Client),
            coalescer: Coalescer::default(),
        }))
    }

    /// The node `node`, which serves other nodes at `address`.
    pub fn at(&self, node: NodeId, address: impl Into<String>) -> Remote {
        let place = Place { node, address: address.into(), lane: Lane::for_entries(GroupId::CATALOG.0) };
        Remote { connections: self.0.clone(), place, compresses_puts: false, omission: None }
    }

    /// Whether some of them may be legacy nodes.
    pub fn may_be_legacy(&self) -> bool {
        self.0.legacy.may_exist()
    }
}

impl Remote {
    /// Whether puts and their responses travel compressed, where that pays. Only for compressed streams: every node of their
    /// cluster knows zstd, and their lengths are no secret.
    pub fn compressing_puts(self, compresses_puts: bool) -> Remote {
        Remote { compresses_puts, ..self }
    }

    /// The same node, over the connection for this group's records.
    pub fn for_group(mut self, group: GroupId) -> Remote {
        self.place.lane = Lane::for_entries(group.0);
        self
    }

    /// The same node, which is asked to omit the records from its responses to reads.
    pub fn omitting(&self, omission: Option<Omission>) -> Remote {
        Remote { omission, ..self.clone() }
    }

    /// The call to forward, with the time that is left until `deadline`.
    fn request<T>(&self, message: T, deadline: Option<Instant>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(deadline) = deadline {
            request.set_timeout(deadline - Instant::now());
        }
        if let Some(omission) = self.omission {
            zone::add_omission(request.metadata_mut(), omission);
        }
        request
    }

    /// Sends `message` to the node's peer port, or to its client port if it is a legacy node.
    async fn call<M: Clone, R, Made>(
        &self,
        message: M,
        deadline: Option<Instant>,
        make: impl Fn(BraidClient<Channel>, Request<M>) -> Made,
    ) -> Result<R, CallError>
    where
        Made: Future<Output = Result<Response<R>, Status>>,
    {
        let Connections { peer_ports, client_ports, legacy, .. } = &*self.connections;
        let node = self.place.node;
        if !legacy.may_exist() {
            return peer_ports.call(&self.place, |client| make(client, self.request(message, deadline))).await;
        }
        if !legacy.contains(node) {
            match peer_ports.call(&self.place, |client| make(client, self.request(message.clone(), deadline))).await {
                Err(CallError::Refused(error)) if error.reason == Reason::Unsupported => legacy.insert(node),
                result => return result,
            }
        }
        let client_port =
            Place { node, address: legacy.address(node).ok_or(CallError::NotSent)?, lane: self.place.lane };
        let mut marked = self.request(message, deadline);
        marked.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        match client_ports.call(&client_port, |client| make(client, marked)).await {
            // The node has been upgraded meanwhile and requires an access key there. The caller's retry goes to the peer port.
            Err(CallError::Refused(error)) if error.reason == Reason::Unauthenticated => {
                legacy.remove(node);
                Err(CallError::NotSent)
            }
            result => result,
        }
    }

    /// Appends records that belong to these shards; `nth`: their indexes in the call, for its `options`. Returns one
    /// verdict per record, in order.
    pub async fn put(
        &self,
        stream: &StreamName,
        records: &[(ShardId, &Record)],
        nth: &[usize],
        options: &PutOptions,
        deadline: Instant,
    ) -> Result<Vec<Verdict>, CallError> {
        let mut message = records::to_put(stream, records, nth, options);
        if self.compresses_puts {
            compressed::compress_put(&mut message);
        }
        let results = compressed::decompress_results(self.call(message, Some(deadline), rpc!(put_records)).await?)?;
        if results.len() != records.len() {
            let why = format!("the leader's node answered {} results for {} records", results.len(), records.len());
            return Err(CallError::Lost(Error::lost(why)));
        }
        let judged = records.iter().zip(results);
        Ok(judged.map(|((shard, _), result)| records::from_verdict(*shard, result)).collect())
    }

    /// Creates an iterator for a shard.
    pub async fn iterator(
        &self,
        stream: &StreamName,
        shard: ShardId,
        kind: IteratorKind,
        deadline: Instant,
    ) -> Result<Begun, CallError> {
        let start = records::to_start(kind);
        let message = v1::GetShardIteratorRequest {
            stream_name: stream.as_str().to_string(),
            shard_id: shard.name(),
            shard_iterator_type: start.r#type,
            starting_sequence_number: start.sequence_number,
            timestamp_ms: start.timestamp_ms,
        };
        let begun = self.call(message, Some(deadline), rpc!(get_shard_iterator)).await?;
        Ok(records::from_begun(begun)?)
    }

    /// Reads at most `limit` records at an iterator. `reader`: the name that the reader gives itself.
    pub async fn records(&self, poll: Poll<'_>, deadline: Instant) -> Result<Read, CallError> {
        let message = v1::GetRecordsRequest {
            shard_iterator: poll.iterator.to_string(),
            limit: u32::try_from(poll.records_max).unwrap_or(u32::MAX),
            reader: poll.reader.to_string(),
            max_bytes: poll.bytes_max,
        };
        Ok(records::from_read(self.call(message, Some(deadline), rpc!(get_records)).await?)?)
    }

    /// Subscribes to a shard's records. There is no deadline: a subscription ends by itself.
    pub async fn subscribe(&self, it: &Subscribe, shard: ShardId) -> Result<Events, CallError> {
        let message = v1::SubscribeToShardRequest {
            stream_name: it.stream.as_str().to_string(),
            shard_id: shard.name(),
            starting_position: Some(records::to_start(it.from)),
            consumer: it.consumer.clone(),
            reader: it.reader.clone(),
            accept_encoded: true,
            accept_metadata: true,
            accept_compressed: true,
        };
        let events = self.call(message, None, rpc!(subscribe_to_shard)).await?;
        Ok(Box::pin(events.map(|event| match event {
            Ok(event) => records::from_event(event),
            Err(status) => Err(error::from_status(&status).unwrap_or_else(|| lost(&status))),
        })))
    }

    /// Reads a shard's records, up to a number of bytes.
    pub async fn fetch(&self, request: &Fetch, deadline: Instant) -> Result<Fetched, CallError> {
        Ok(fetch::from_fetched(self.call(fetch::to_fetch(request), Some(deadline), rpc!(fetch_records)).await?)?)
    }

    /// Watches shards. There is no deadline: a watch ends by itself.
    pub async fn watch(&self, watch: &Watch) -> Result<Tips, CallError> {
        let events = self.call(fetch::to_watch(watch), None, rpc!(watch_shards)).await?;
        Ok(Box::pin(events.map(|event| match event {
            Ok(event) => fetch::from_tips(event),
            Err(status) => Err(error::from_status(&status).unwrap_or_else(|| lost(&status))),
        })))
    }

    /// The load of the shards that the node leads, or of one of them.
    pub async fn shard_loads(
        &self,
        stream: &StreamName,
        only: Option<ShardId>,
        most: usize,
        deadline: Instant,
    ) -> Result<ShardLoads, CallError> {
        let message = v1::DescribeShardLoadsRequest {
            stream_name: stream.as_str().to_string(),
            shard_id: only.map(|shard| shard.name()).unwrap_or_default(),
            max_results: u32::try_from(most).unwrap_or(u32::MAX),
        };
        let loads = self.call(message, Some(deadline), rpc!(describe_shard_loads)).await?;
        Ok(report::from_loads(loads))
    }

    /// What the shards hold that the node leads, or one of them.
    pub async fn contents(
        &self,
        stream: &StreamName,
        only: Option<u32>,
        deadline: Instant,
    ) -> Result<StreamContents, CallError> {
        let message = v1::DescribeShardContentsRequest {
            stream_name: stream.as_str().to_string(),
            shard_id: only.map(ShardId::name_of).unwrap_or_default(),
        };
        let contents = self.call(message, Some(deadline), rpc!(describe_shard_contents)).await?;
        Ok(contents::from_contents(contents))
    }

    /// The node's report about itself.
    pub async fn report(&self, within: Duration) -> Result<NodeReport, CallError> {
        let (message, deadline) = (v1::NodeStatusRequest {}, Instant::now() + within);
        self.call(message, Some(deadline), rpc!(node_status)).await.map(report::from_node)
    }

    /// A part of a group's log.
    pub async fn read_log(
        &self,
        group: GroupId,
        request: &LogRequest,
        deadline: Instant,
    ) -> Result<LogCopy, CallError> {
        let &LogRequest { ref range, with_state, with_objects } = request;
        let (from_index, to_index) = (range.start.0, range.end.0);
        let message = v1::ReadLogRequest { group: group.0, from_index, to_index, with_state, with_objects };
        Ok(copies::from_log(self.call(message, Some(deadline), rpc!(read_log)).await?)?)
    }

    /// Asks the node to hand a group's leadership to another replica. Returns the new leader and the term.
    pub async fn transfer_leader(
        &self,
        group: GroupId,
        to: NodeId,
        deadline: Instant,
    ) -> Result<(NodeId, Term), CallError> {
        let message = v1::TransferLeaderRequest { group: group.0, to_node: to.0 };
        let moved = self.call(message, Some(deadline), rpc!(transfer_leader)).await?;
        Ok((NodeId(moved.leader_node), Term(moved.term)))
    }
}

/// Sends a command to the node that leads the catalog. Returns the log index up to which that node has then applied the
/// catalog.
///
/// This does not use the client API: it sends the catalog command that a client's call has already become.
pub async fn change_catalog(
    catalog: &CatalogHandle,
    leader: &Remote,
    command: &CatalogCommand,
    deadline: Instant,
) -> Result<LogIndex, CallError> {
    let asked = catalog.ask(leader.place.node, Kind::CatalogChange, command.encode(), deadline - Instant::now()).await;
    if matches!(&asked, Err(LinkError::Refused(why)) if why == UNKNOWN_FRAME) {
        // Boxed, so that this rare path adds nothing to the size and type depth of every caller's future.
        return legacy_catalog::change(catalog, leader, command, deadline).boxed().await;
    }
    match asked.map_err(CallError::from) {
        Ok(body) => error::from_change(&body).map_err(CallError::Refused),
        Err(CallError::Lost(_)) if planted(Bug::LostChangeMade) => Ok(LogIndex(0)),
        Err(error) => Err(error),
    }
}

/// Begins a new run of a producer in a group that another node leads. Returns how far its records are stored there.
pub async fn open_producer(
    catalog: &CatalogHandle,
    (leader, group): (NodeId, GroupId),
    command: OpenProducer,
    deadline: Instant,
) -> Result<Result<Vec<Progress>, ProducerRefused>, CallError> {
    let command = GroupCommand::OpenProducer(command).encode();
    let body = catalog.ask_of(group, leader, Kind::Propose, command, deadline - Instant::now()).await?;
    braid_stream::producer::decode_opened(&body).map_err(|e| CallError::Lost(Error::lost(e)))
}

/// Reads a piece of a stream's producers in a group that another node leads.
pub async fn export_producers(
    catalog: &CatalogHandle,
    (leader, group): (NodeId, GroupId),
    command: ExportProducers,
    deadline: Instant,
) -> Result<ProducerPiece, CallError> {
    let command = GroupCommand::Extents(ExtentCommand::ExportProducers(command)).encode();
    let body = catalog.ask_of(group, leader, Kind::Propose, command, deadline - Instant::now()).await?;
    postcard::from_bytes(&body).map_err(|e| CallError::Lost(Error::lost(e)))
}

/// Asks the node that leads the tables' home.
pub async fn ask_tables(
    catalog: &CatalogHandle,
    leader: (NodeId, GroupId),
    asked: &TableCall,
    deadline: Instant,
) -> Result<TableReply, CallError> {
    ask_leader(catalog, leader, Kind::Tables, asked, deadline).await
}

/// Asks the node that leads a consumer group's home.
pub async fn ask_groups(
    catalog: &CatalogHandle,
    leader: (NodeId, GroupId),
    asked: &(StreamId, Option<ConsumerName>, &GroupCall),
    deadline: Instant,
) -> Result<GroupReply, CallError> {
    ask_leader(catalog, leader, Kind::ConsumerGroups, asked, deadline).await
}

/// Asks the resources' coordinator.
pub async fn ask_coordinator(
    catalog: &CatalogHandle,
    leader: (NodeId, GroupId),
    request: &CoordinatorCall,
    deadline: Instant,
) -> Result<CoordinatorReply, CallError> {
    ask_leader(catalog, leader, Kind::Resources, request, deadline).await
}

/// Asks the catalog's leader what the balancer plans.
pub async fn ask_balancer(
    catalog: &CatalogHandle,
    leader: NodeId,
    rebalance: bool,
    deadline: Instant,
) -> Result<BalancerView, CallError> {
    ask_leader(catalog, (leader, GroupId::CATALOG), Kind::Balancer, &rebalance, deadline).await
}

/// Asks a group's leader about shards that move.
pub async fn ask_extents(
    catalog: &CatalogHandle,
    leader: NodeId,
    group: GroupId,
    request: &ExtentCall,
    deadline: Instant,
) -> Result<ExtentReply, CallError> {
    let lane =
        if matches!(request, ExtentCall::Former(_) | ExtentCall::Horizons(_)) { Lane::Reads } else { Lane::Control };
    ask_repeatable(catalog, (leader, group), (lane, Kind::Extents), request, deadline).await
}

/// Checks whether [`ask_extents`] can send a request of this length.
pub fn check_extents_size(bytes: usize) -> Result<(), TooLong> {
    check_body(Kind::Extents, bytes)
}

/// Asks any replica for the records that its leader has omitted.
pub async fn ask_omitted(
    catalog: &CatalogHandle,
    replica: NodeId,
    omitted: &Omitted,
    deadline: Instant,
) -> Result<StoredRecords, Error> {
    let body = zone::to_omitted(Some(*omitted));
    let asked =
        catalog.links().call(replica, Lane::Reads, omitted.group.0, Kind::Omitted, body, deadline - Instant::now());
    zone::from_reply(error::from_tables(&asked.await.map_err(Error::lost)?)?)
}

/// The other side of [`ask_omitted`]: decodes the request, and encodes the records that `read` finds.
pub async fn serve_omitted<Found>(request: &[u8], read: impl FnOnce(Omitted) -> Found) -> Result<bytes::Bytes, Error>
where
    Found: Future<Output = Result<StoredRecords, Error>>,
{
    let omitted = zone::from_omitted(request)?.ok_or_else(|| Error::invalid("omitted", "is missing"))?;
    read(omitted).await.map(zone::to_reply)
}

/// Tells a group's leader how far a subscription with omitted records has got.
pub async fn report_delivered(
    catalog: &CatalogHandle,
    leader: (NodeId, GroupId),
    delivered: Delivered,
    deadline: Instant,
) -> Result<(), CallError> {
    ask_repeatable(catalog, leader, (Lane::Control, Kind::Delivered), &delivered, deadline).await
}

/// Asks a node for the object store's marker, or why it can't read it.
pub async fn ask_marker(
    catalog: &CatalogHandle,
    node: NodeId,
    deadline: Instant,
) -> Result<Result<Vec<u8>, String>, CallError> {
    ask_repeatable(catalog, (node, GroupId::CATALOG), (Lane::Reads, Kind::Marker), &(), deadline).await
}

/// Asks a group's leader for a step of comparing its replicas.
pub async fn ask_comparison(
    catalog: &CatalogHandle,
    leader: NodeId,
    group: GroupId,
    entries: Option<Range<u64>>,
    deadline: Instant,
) -> Result<Comparison, CallError> {
    let body = postcard::to_vec(&entries).expect("a call can be encoded").into();
    match catalog.links().call(leader, Lane::Reads, group.0, Kind::Verify, body, deadline - Instant::now()).await {
        Ok(reply) => decode_reply(&reply),
        Err(LinkError::Refused(why)) if why == UNKNOWN_FRAME => {
            let why =
                format!("node {leader} leads Raft group {group}, and its version can't compare replicas: upgrade it");
            Err(CallError::Refused(Error::new(Reason::NotPossible, why)))
        }
        Err(_) => Err(CallError::Silent(leader)),
    }
}

/// Asks a group's leader about its slots.
pub async fn ask_slots(
    catalog: &CatalogHandle,
    leader: NodeId,
    group: GroupId,
    request: &SlotCall,
    deadline: Instant,
) -> Result<SlotReply, CallError> {
    ask_repeatable(catalog, (leader, group), (Lane::Reads, Kind::Slots), request, deadline).await
}

async fn ask_repeatable<R: DeserializeOwned>(
    catalog: &CatalogHandle,
    (leader, group): (NodeId, GroupId),
    (lane, kind): (Lane, Kind),
    request: &impl Serialize,
    deadline: Instant,
) -> Result<R, CallError> {
    let body = encode_request(group, kind, request)?.into();
    match catalog.links().call(leader, lane, group.0, kind, body, deadline - Instant::now()).await {
        Ok(reply) => decode_reply(&reply),
        // The request may be repeated, so the next leader gets it.
        Err(_) => Err(CallError::Silent(leader)),
    }
}

/// Makes a call whose request and reply travel as postcard.
async fn ask_leader<R: DeserializeOwned>(
    catalog: &CatalogHandle,
    (leader, group): (NodeId, GroupId),
    kind: Kind,
    request: &impl Serialize,
    deadline: Instant,
) -> Result<R, CallError> {
    let body = encode_request(group, kind, request)?;
    decode_reply(&catalog.ask_of(group, leader, kind, body.into(), deadline - Instant::now()).await?)
}

/// Refuses a request that is too long. Every node would refuse it, so the caller must not look for another leader.
fn encode_request(group: GroupId, kind: Kind, request: &impl Serialize) -> Result<Vec<u8>, CallError> {
    let body = postcard::to_vec(request).expect("a call can be encoded");
    if let Err(too_long) = check_body(kind, body.len()) {
        let why = format!("the request to Raft group {group} is too long: {too_long}");
        return Err(CallError::Refused(Error::new(Reason::LimitExceeded, why)));
    }
    Ok(body)
}

fn decode_reply<R: DeserializeOwned>(reply: &[u8]) -> Result<R, CallError> {
    let answer = error::from_tables(reply).map_err(CallError::Refused)?;
    postcard::from_bytes(&answer).map_err(|e| CallError::Lost(Error::lost(e)))
}

/// Tells a replica of `group` where the group's readers are. If it does not hear that, it hears the next time.
pub async fn tell_readers(links: &Links, node: NodeId, group: GroupId, places: &[ReaderPlace]) {
    for places in places.chunks(PLACES_MAX) {
        let body = contents::to_places(places);
        let told = links.call(node, Lane::Control, group.0, Kind::Readers, body, READERS_HEARD).await;
        if let Err(why) = told {
            return tracing::debug!("node {node} has not heard where readers are: {why}");
        }
    }
}

/// Readers in a message to another replica: less than a megabyte.
pub const PLACES_MAX: usize = 5_000;

/// How long a replica may take to note where readers are.
const READERS_HEARD: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use braid_stream::ids::Offset;
    use braid_stream::limits::READER_CHARS_MAX;

    use super::*;
    use crate::call::{Reader, ReaderAt, ReaderPlace};

    #[test]
    fn as_many_places_as_are_sent_at_once_are_heard() {
        let shard = ShardId { stream: StreamId(u32::MAX), index: u32::MAX };
        let reader = Reader::Client("r".repeat(READER_CHARS_MAX));
        let at = ReaderAt::Next(Offset(u64::MAX));
        let place = ReaderPlace { shard, reader, at, is_group: true, silent: Duration::from_secs(1 << 20) };
        let body = contents::to_places(&vec![place; PLACES_MAX]);
        assert!(body.len() > 512 << 10, "{}", body.len());
        assert_eq!(check_body(Kind::Readers, body.len()), Ok(()));
    }

    #[test]
    fn a_request_that_is_too_long_is_not_blamed_on_the_leader() {
        let Err(CallError::Refused(error)) = encode_request(GroupId(1), Kind::Extents, &"x".repeat(34 << 20)) else {
            panic!("the request was not refused");
        };
        assert_eq!(error.reason, Reason::LimitExceeded);
        assert!(error.message.contains("is too long"), "{}", error.message);
    }
}
