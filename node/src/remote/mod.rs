//! Calls to other nodes: the functions of `service/` that only a group's leader can serve.
//!
//! Invariant: a forwarded call goes to the peer port, where a node knows that it must not forward it again; it carries the
//! time that is left. The result is an answer, a refusal that a node gave, or *unknown*.

mod channels;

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
use braid_stream::ids::{GroupId, NodeId, ShardId, StreamId};
use braid_stream::iterator::IteratorKind;
use braid_stream::name::{ConsumerName, StreamName};
use braid_stream::producer::{ProducerRefused, Progress};
use braid_stream::record::Record;
use braid_transport::Channel;
use futures_util::StreamExt;
use tonic::{Request, Response, Status};

use crate::call::{
    Begun, Error, Events, GroupCall, GroupReply, LogCopy, NodeReport, PutOptions, Read, ReaderPlace, ShardLoads,
    StreamContents, Subscribe, TableCall, TableReply, Verdict,
};
use crate::peer::{Dialer, Lane, LinkError, Links};
use crate::replication::CatalogHandle;
use crate::wire::{contents, copies, error, records, report};
use channels::{Channels, Place, lost};

/// The largest message: 10 MiB of records, plus overhead.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Why a call to another node has no result.
#[derive(Debug)]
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
pub struct Nodes(Arc<Channels>);

/// One other node.
pub struct Remote {
    channels: Arc<Channels>,
    place: Place,
}

impl Nodes {
    /// Connects to no node yet.
    pub fn new(dialer: Dialer) -> Nodes {
        Nodes(Arc::new(Channels::new(dialer)))
    }

    /// The node `node`, which serves other nodes at `address`.
    pub fn at(&self, node: NodeId, address: impl Into<String>) -> Remote {
        Remote { channels: self.0.clone(), place: (node, address.into()) }
    }
}

impl Remote {
    async fn call<R, Made>(&self, make: impl FnOnce(BraidClient<Channel>) -> Made) -> Result<R, CallError>
    where
        Made: Future<Output = Result<Response<R>, Status>>,
    {
        self.channels.call(&self.place, make).await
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
        let message = records::to_put(stream, records, nth, options);
        let request = request(message, Some(deadline));
        let results = self.call(|mut client| async move { client.put_records(request).await }).await?.records;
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
        let request = request(message, Some(deadline));
        let begun = self.call(|mut client| async move { client.get_shard_iterator(request).await }).await?;
        Ok(records::from_begun(begun)?)
    }

    /// Reads at most `limit` records at an iterator. `reader`: the name that the reader gives itself.
    pub async fn records(
        &self,
        iterator: &str,
        limit: usize,
        reader: &str,
        deadline: Instant,
    ) -> Result<Read, CallError> {
        let message = v1::GetRecordsRequest {
            shard_iterator: iterator.to_string(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            reader: reader.to_string(),
        };
        let request = request(message, Some(deadline));
        Ok(records::from_read(self.call(|mut client| async move { client.get_records(request).await }).await?)?)
    }

    /// Subscribes to a shard's records. There is no deadline: a subscription ends by itself.
    pub async fn subscribe(&self, it: &Subscribe, shard: ShardId) -> Result<Events, CallError> {
        let message = v1::SubscribeToShardRequest {
            stream_name: it.stream.as_str().to_string(),
            shard_id: shard.name(),
            starting_position: Some(records::to_start(it.from)),
            consumer: it.consumer.clone(),
            reader: it.reader.clone(),
        };
        let request = request(message, None);
        let events = self.call(|mut client| async move { client.subscribe_to_shard(request).await }).await?;
        Ok(Box::pin(events.map(|event| match event {
            Ok(event) => records::from_event(event),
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
        let request = request(message, Some(deadline));
        let loads = self.call(|mut client| async move { client.describe_shard_loads(request).await }).await?;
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
        let request = request(message, Some(deadline));
        let contents = self.call(|mut client| async move { client.describe_shard_contents(request).await }).await?;
        Ok(contents::from_contents(contents))
    }

    /// The node's report about itself.
    pub async fn report(&self, within: Duration) -> Result<NodeReport, CallError> {
        let request = request(v1::NodeStatusRequest {}, Some(Instant::now() + within));
        self.call(|mut client| async move { client.node_status(request).await }).await.map(report::from_node)
    }

    /// A part of a group's log.
    pub async fn read_log(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        with_state: bool,
        deadline: Instant,
    ) -> Result<LogCopy, CallError> {
        let (from_index, to_index) = (range.start.0, range.end.0);
        let message = v1::ReadLogRequest { group: group.0, from_index, to_index, with_state };
        let request = request(message, Some(deadline));
        Ok(copies::from_log(self.call(|mut client| async move { client.read_log(request).await }).await?)?)
    }

    /// Asks the node to hand a group's leadership to another replica. Returns the new leader and the term.
    pub async fn transfer_leader(
        &self,
        group: GroupId,
        to: NodeId,
        deadline: Instant,
    ) -> Result<(NodeId, Term), CallError> {
        let request = request(v1::TransferLeaderRequest { group: group.0, to_node: to.0 }, Some(deadline));
        let moved = self.call(|mut client| async move { client.transfer_leader(request).await }).await?;
        Ok((NodeId(moved.leader_node), Term(moved.term)))
    }
}

/// Sends a command to the node that leads the catalog. Returns the log index up to which that node has then applied the
/// catalog.
///
/// This does not use the client API: it sends the catalog command that a client's call has already become.
pub async fn change_catalog(
    catalog: &CatalogHandle,
    leader: NodeId,
    command: &CatalogCommand,
    deadline: Instant,
) -> Result<LogIndex, CallError> {
    let asked = catalog.ask(leader, Kind::CatalogChange, command.encode(), deadline - Instant::now()).await;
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

/// Asks the node that leads the tables' group.
pub async fn ask_tables(
    catalog: &CatalogHandle,
    leader: NodeId,
    asked: &TableCall,
    deadline: Instant,
) -> Result<TableReply, CallError> {
    let body = postcard::to_stdvec(asked).expect("a call can be encoded");
    let reply = catalog.ask(leader, Kind::Tables, body.into(), deadline - Instant::now()).await?;
    let answer = error::from_tables(&reply).map_err(CallError::Refused)?;
    postcard::from_bytes(&answer).map_err(|e| CallError::Lost(Error::lost(e)))
}

/// Asks the node that leads the consumer groups' group.
pub async fn ask_groups(
    catalog: &CatalogHandle,
    leader: NodeId,
    asked: &(StreamId, Option<ConsumerName>, &GroupCall),
    deadline: Instant,
) -> Result<GroupReply, CallError> {
    let body = postcard::to_stdvec(asked).expect("a call can be encoded");
    let reply = catalog.ask(leader, Kind::ConsumerGroups, body.into(), deadline - Instant::now()).await?;
    let answer = error::from_tables(&reply).map_err(CallError::Refused)?;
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

/// The call to forward, with the time that is left until `deadline`.
fn request<T>(message: T, deadline: Option<Instant>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(deadline) = deadline {
        request.set_timeout(deadline - Instant::now());
    }
    request
}
