//! A fake cluster for the tests of applications. Needs the feature `testing`.
//!
//! One node in this process, at a free port of the loopback interface, that keeps streams in memory. The application
//! and this client run unchanged against it, over a real connection.
//!
//! ```
//! use braid_client::testing::FakeCluster;
//! use braid_client::{ProducerOptions, PutRecord, StreamSettings};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = FakeCluster::start().await;
//! let events = cluster.client().await.stream("events");
//! events.create(2, StreamSettings::default()).await?;
//! let producer = events.producer(ProducerOptions::default()).await?;
//! producer.put(PutRecord::new("user-7", "hello")).await?;
//! assert_eq!(cluster.records("events"), [PutRecord::new("user-7", "hello")]);
//! # Ok(()) }
//! ```
//!
//! What it does not do: limits, retention, scaling, settings, push (consumers poll), TLS, and calls for nodes. It refuses
//! these calls as `Unsupported`, and ignores the settings of a new stream. Nothing is stored on disk, nothing is
//! replicated, and streams change their status at once. For all of that, test against `braid dev`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use braid_env::time::wall_ms;
use braid_env::{net, task};
use braid_proto::v1::braid_server::{Braid, BraidServer};
use braid_proto::v1::{self, ErrorDetail, ErrorReason as Reason};
use braid_stream::producer::Digest;
use braid_stream::{HashKey, HashRange, Offset, SequenceNumber, limits};
use braid_transport::{ServeOptions, serve};
use futures_util::stream;
use prost::{Message, Name};
use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status};

use crate::admin::shards::ShardId;
use crate::client::Client;
use crate::producer::PutRecord;

/// The only group, and the id of its only node.
const GROUP: u32 = 1;
const NODE: u64 = 1;

/// A running fake cluster. Dropping it stops it: clients can't reach it any more.
pub struct FakeCluster {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    _stop: oneshot::Sender<()>,
}

#[derive(Default)]
struct State {
    streams: BTreeMap<String, Vec<Shard>>,
    throttled: bool,
    /// How many of the next PutRecords calls get no answer.
    lost_answers: usize,
}

struct Shard {
    keys: HashRange,
    parents: Vec<u32>,
    created_s: u64,
    closed_s: Option<u64>,
    records: Vec<Stored>,
}

struct Stored {
    record: PutRecord,
    arrival_ms: u64,
    /// The producer and the number that it gave to the record.
    numbered: Option<(String, u64)>,
    bookmark: bytes::Bytes,
}

impl FakeCluster {
    /// Starts a cluster without streams.
    ///
    /// Cancel-safe.
    ///
    /// # Panics
    /// No port is free.
    pub async fn start() -> FakeCluster {
        let listener = net::listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let state = Arc::<Mutex<State>>::default();
        let service = BraidServer::new(Node { address, state: state.clone() }).max_decoding_message_size(16 << 20);
        let options = ServeOptions {
            stream_window: 1 << 20,
            connection_window: 16 << 20,
            streams_per_connection: None,
            keepalive: None,
            http1: false,
        };
        let (stop, stopped) = oneshot::channel::<()>();
        drop(task::spawn(async move {
            let stopped = async { drop(stopped.await) };
            serve(listener, options, None, service, stopped).await.expect("a listener serves until it is stopped");
        }));
        FakeCluster { address, state, _stop: stop }
    }

    /// Its endpoint, `host:port`: for [`ClientBuilder::endpoints`](crate::ClientBuilder::endpoints) or `BRAID_ENDPOINT`.
    pub fn endpoint(&self) -> String {
        self.address.to_string()
    }

    /// A new client of the cluster, with default options.
    ///
    /// Cancel-safe.
    pub async fn client(&self) -> Client {
        Client::builder().endpoints(&self.endpoint()).connect().await.expect("the cluster runs")
    }

    /// The records of a stream, in order of shards and offsets. Empty if there is no such stream.
    pub fn records(&self, stream: &str) -> Vec<PutRecord> {
        let state = locked(&self.state);
        let shards = state.streams.get(stream).into_iter().flatten();
        shards.flat_map(|shard| &shard.records).map(|stored| stored.record.clone()).collect()
    }

    /// Refuses all records as `Throttled`, or accepts them again. A producer tries again until its delivery timeout.
    pub fn throttle(&self, throttled: bool) {
        locked(&self.state).throttled = throttled;
    }

    /// Stores the next records that arrive together, but loses the answer: for their producer, the outcome is unknown.
    pub fn lose_next_answer(&self) {
        locked(&self.state).lost_answers += 1;
    }
}

fn locked(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no panic while locked")
}

impl Shard {
    fn new(keys: HashRange, parents: Vec<u32>) -> Shard {
        Shard { keys, parents, created_s: wall_ms() / 1_000, closed_s: None, records: Vec::new() }
    }

    fn number(&self, index: u32, offset: usize) -> SequenceNumber {
        let arrival_s = self.records[offset].arrival_ms / 1_000;
        SequenceNumber { created_s: self.created_s, shard_index: index, offset: Offset(offset as u64), arrival_s }
    }

    fn record(&self, index: u32, offset: usize) -> v1::Record {
        let Stored { record, arrival_ms, .. } = &self.records[offset];
        v1::Record {
            sequence_number: self.number(index, offset).to_string(),
            approximate_arrival_timestamp_ms: *arrival_ms,
            data: record.data().clone(),
            partition_key: record.partition_key().to_owned(),
        }
    }

    fn to_wire(&self, index: u32, leader: &SocketAddr) -> v1::Shard {
        let name = |parent: Option<&u32>| parent.map_or_else(String::new, |index| ShardId(*index).to_string());
        let ending = self.closed_s.map(|at| SequenceNumber::ending(self.created_s, index, at).to_string());
        v1::Shard {
            shard_id: ShardId(index).to_string(),
            hash_key_range: Some(to_wire(&self.keys)),
            sequence_number_range: Some(v1::SequenceNumberRange {
                starting_sequence_number: SequenceNumber::beginning(self.created_s, index).to_string(),
                ending_sequence_number: ending.unwrap_or_default(),
            }),
            parent_shard_id: name(self.parents.first()),
            adjacent_parent_shard_id: name(self.parents.get(1)),
            group: GROUP,
            leader_node: NODE,
            leader_address: leader.to_string(),
        }
    }
}

impl State {
    fn stream(&mut self, name: &str) -> Result<&mut Vec<Shard>, Status> {
        let missing = || refuse(Reason::StreamNotFound, &format!("there is no stream {name:?}"));
        self.streams.get_mut(name).ok_or_else(missing)
    }

    fn shard(&mut self, stream: &str, shard: &str) -> Result<(u32, &mut Shard), Status> {
        let missing = || refuse(Reason::ShardNotFound, &format!("the stream {stream:?} has no shard {shard:?}"));
        let index = ShardId::parse(shard).map_err(|_| missing())?.0;
        Ok((index, self.stream(stream)?.get_mut(index as usize).ok_or_else(missing)?))
    }

    /// A new run of a producer. The fake does not lock out the earlier ones.
    fn open_producer(&mut self, request: &v1::OpenProducerRequest) -> Result<v1::OpenProducerResponse, Status> {
        let shards = self.stream(&request.stream_name)?;
        let number = |keys: &HashRange, stored: &Stored| {
            let (producer, number) = stored.numbered.as_ref()?;
            (*producer == request.producer && keys.contains(stored.record.hash())).then_some(*number)
        };
        let newest = shards.iter().filter(|shard| shard.closed_s.is_none()).filter_map(|open| {
            let records = shards.iter().flat_map(|shard| &shard.records);
            let number = records.filter_map(|stored| number(&open.keys, stored)).max()?;
            Some(v1::StoredNumber { hash_key_range: Some(to_wire(&open.keys)), number })
        });
        let receipts = shards.iter().filter_map(|shard| {
            let (last, number) =
                shard.records.iter().rev().find_map(|last| Some((last, number(&shard.keys, last)?)))?;
            let mut digest = Digest::default();
            digest.add(last.record.partition_key().as_bytes(), last.record.hash(), last.record.data());
            Some(v1::ProducerReceipt {
                first_number: number,
                last_number: number,
                hash_key_range: Some(to_wire(&shard.keys)),
                digest: digest.value(),
                bookmark: last.bookmark.clone(),
            })
        });
        let (stored, receipts) = (newest.collect(), receipts.collect());
        Ok(v1::OpenProducerResponse { epoch: wall_ms(), stored, receipts, keeps_bookmarks: true })
    }

    fn append(&mut self, request: v1::PutRecordsRequest) -> Result<v1::PutRecordsResponse, Status> {
        let (throttled, shards) = (self.throttled, self.stream(&request.stream_name)?);
        let mut results = Vec::new();
        for entry in request.records {
            let explicit = match entry.explicit_hash_key.as_str() {
                "" => None,
                key => Some(HashKey::parse(key).map_err(|e| refuse(Reason::InvalidArgument, &e.to_string()))?),
            };
            let record = PutRecord::new(entry.partition_key, entry.data).explicit_hash_key(explicit);
            let open = |shard: &Shard| shard.closed_s.is_none() && shard.keys.contains(record.hash());
            let index = shards.iter().position(open).expect("open shards cover all hash keys");
            let shard_id = ShardId(index as u32).to_string();
            let expected =
                || v1::ExpectedShard { shard_index: index as u32, hash_key_range: Some(to_wire(&shards[index].keys)) };
            let is_listed = request.only_shards.is_empty() || request.only_shards.contains(&expected());
            let unlisted = (!is_listed).then_some((Reason::WrongRange, "the shard is not in only_shards"));
            if let Some((reason, why)) =
                unlisted.or(throttled.then_some((Reason::Throttled, "the fake cluster throttles")))
            {
                results.push(v1::PutRecordsResultEntry {
                    shard_id,
                    outcome: v1::Outcome::Refused.into(),
                    error_code: reason.into(),
                    error_message: why.to_owned(),
                    ..Default::default()
                });
                continue;
            }
            let numbered = request.producer.as_ref().map(|run| (run.name.clone(), entry.number));
            let find =
                |shard: &Shard| shard.records.iter().position(|it| numbered.is_some() && it.numbered == numbered);
            let earlier = shards.iter().enumerate().find_map(|(index, shard)| Some((index, find(shard)?)));
            let (index, offset) = earlier.unwrap_or_else(|| {
                shards[index].records.push(Stored {
                    record,
                    arrival_ms: wall_ms(),
                    numbered,
                    bookmark: entry.bookmark,
                });
                (index, shards[index].records.len() - 1)
            });
            results.push(v1::PutRecordsResultEntry {
                sequence_number: shards[index].number(index as u32, offset).to_string(),
                shard_id: ShardId(index as u32).to_string(),
                outcome: v1::Outcome::Appended.into(),
                repeated: earlier.is_some(),
                ..Default::default()
            });
        }
        Ok(v1::PutRecordsResponse { records: results, failed_record_count: 0 })
    }
}

fn to_wire(keys: &HashRange) -> v1::HashKeyRange {
    v1::HashKeyRange { starting_hash_key: keys.start().to_string(), ending_hash_key: keys.end().to_string() }
}

fn refuse(reason: Reason, message: &str) -> Status {
    let detail = ErrorDetail { reason: reason.into(), outcome: v1::Outcome::Refused.into(), ..Default::default() };
    let envelope = braid_proto::google_rpc::Status {
        code: Code::FailedPrecondition as i32,
        message: message.to_owned(),
        details: vec![prost_types::Any { type_url: ErrorDetail::type_url(), value: detail.encode_to_vec() }],
    };
    Status::with_details(Code::FailedPrecondition, message, envelope.encode_to_vec().into())
}

struct Node {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

type Answer<R> = Result<Response<R>, Status>;

/// Calls that the fake refuses. Written as `async_trait` would write them, because it does not look into macros.
macro_rules! absent {
    ($($call:ident $request:ident $response:ident;)+) => {
        $(fn $call<'a, 'b>(
            &'a self,
            _: Request<v1::$request>,
        ) -> Pin<Box<dyn Future<Output = Answer<v1::$response>> + Send + 'b>>
        where
            'a: 'b,
            Self: 'b,
        {
            let why = concat!("the fake cluster has no call ", stringify!($call));
            Box::pin(async move { Err(refuse(Reason::Unsupported, why)) })
        })+
    };
}

#[tonic::async_trait]
impl Braid for Node {
    type SubscribeToShardStream = stream::Empty<Result<v1::SubscribeToShardEvent, Status>>;
    type WatchShardsStream = tonic::codegen::BoxStream<v1::WatchShardsEvent>;

    async fn watch_shards(
        &self,
        _: Request<v1::WatchShardsRequest>,
    ) -> Result<Response<Self::WatchShardsStream>, Status> {
        Err(refuse(Reason::Unsupported, "the fake cluster has no call watch_shards"))
    }

    async fn node_status(&self, _: Request<v1::NodeStatusRequest>) -> Answer<v1::NodeStatusResponse> {
        let client_address = self.address.to_string();
        Ok(Response::new(v1::NodeStatusResponse { node_id: NODE, ready: true, client_address, ..Default::default() }))
    }

    async fn create_stream(&self, request: Request<v1::CreateStreamRequest>) -> Answer<v1::CreateStreamResponse> {
        let request = request.into_inner();
        let mut state = locked(&self.state);
        if state.streams.contains_key(&request.stream_name) {
            return Err(refuse(Reason::StreamExists, &format!("there is a stream {:?} already", request.stream_name)));
        }
        if !(1..=limits::SHARDS_PER_STREAM_MAX).contains(&request.shard_count) {
            return Err(refuse(Reason::InvalidArgument, "a stream has 1 to 10,000 shards"));
        }
        let ranges = HashRange::split_even(request.shard_count).into_iter();
        state.streams.insert(request.stream_name, ranges.map(|keys| Shard::new(keys, Vec::new())).collect());
        Ok(Response::new(v1::CreateStreamResponse {}))
    }

    async fn delete_stream(&self, request: Request<v1::DeleteStreamRequest>) -> Answer<v1::DeleteStreamResponse> {
        let mut state = locked(&self.state);
        state.stream(&request.get_ref().stream_name)?;
        state.streams.remove(&request.get_ref().stream_name);
        Ok(Response::new(v1::DeleteStreamResponse {}))
    }

    async fn describe_stream(&self, request: Request<v1::DescribeStreamRequest>) -> Answer<v1::DescribeStreamResponse> {
        let name = request.into_inner().stream_name;
        let stream = describe(&name, locked(&self.state).stream(&name)?);
        Ok(Response::new(v1::DescribeStreamResponse { stream: Some(stream) }))
    }

    async fn list_streams(&self, _: Request<v1::ListStreamsRequest>) -> Answer<v1::ListStreamsResponse> {
        let streams = locked(&self.state).streams.iter().map(|(name, shards)| describe(name, shards)).collect();
        Ok(Response::new(v1::ListStreamsResponse { streams, ..Default::default() }))
    }

    async fn list_shards(&self, request: Request<v1::ListShardsRequest>) -> Answer<v1::ListShardsResponse> {
        let mut state = locked(&self.state);
        let shards = (0..).zip(state.stream(&request.get_ref().stream_name)?);
        let shards = shards.map(|(index, shard)| shard.to_wire(index, &self.address)).collect();
        Ok(Response::new(v1::ListShardsResponse { shards, ..Default::default() }))
    }

    async fn split_shard(&self, request: Request<v1::SplitShardRequest>) -> Answer<v1::SplitShardResponse> {
        let request = request.into_inner();
        let mut state = locked(&self.state);
        let (index, parent) = state.shard(&request.stream_name, &request.shard_to_split)?;
        let at = match request.new_starting_hash_key.as_str() {
            "" => parent.keys.middle(),
            key => HashKey::parse(key).map_err(|e| refuse(Reason::InvalidArgument, &e.to_string()))?,
        };
        if parent.closed_s.is_some() || at <= parent.keys.start() || at > parent.keys.end() {
            return Err(refuse(
                Reason::InvalidArgument,
                "the shard is closed, or the hash key is not inside its range",
            ));
        }
        parent.closed_s = Some(wall_ms() / 1_000);
        let halves = [(parent.keys.start(), HashKey(at.0 - 1)), (at, parent.keys.end())];
        let children = halves.map(|(from, to)| Shard::new(HashRange::new(from, to).expect("in order"), vec![index]));
        state.stream(&request.stream_name)?.extend(children);
        Ok(Response::new(v1::SplitShardResponse {}))
    }

    async fn put_records(&self, request: Request<v1::PutRecordsRequest>) -> Answer<v1::PutRecordsResponse> {
        let mut state = locked(&self.state);
        let answer = state.append(request.into_inner())?;
        if state.lost_answers > 0 {
            state.lost_answers -= 1;
            return Err(Status::unavailable("the fake cluster loses this answer"));
        }
        Ok(Response::new(answer))
    }

    async fn open_producer(&self, request: Request<v1::OpenProducerRequest>) -> Answer<v1::OpenProducerResponse> {
        locked(&self.state).open_producer(request.get_ref()).map(Response::new)
    }

    async fn get_shard_iterator(
        &self,
        request: Request<v1::GetShardIteratorRequest>,
    ) -> Answer<v1::GetShardIteratorResponse> {
        use v1::ShardIteratorType as Type;
        let request = request.into_inner();
        let mut state = locked(&self.state);
        let (index, shard) = state.shard(&request.stream_name, &request.shard_id)?;
        let after = |number: &str| {
            let number = SequenceNumber::parse(number).map_err(|e| refuse(Reason::InvalidArgument, &e.to_string()))?;
            Ok::<_, Status>(number.offset.0 as usize)
        };
        let next = match request.shard_iterator_type() {
            Type::Latest => shard.records.len(),
            Type::AtSequenceNumber => after(&request.starting_sequence_number)?,
            Type::AfterSequenceNumber => after(&request.starting_sequence_number)? + 1,
            Type::AtTimestamp => shard.records.partition_point(|stored| stored.arrival_ms < request.timestamp_ms),
            Type::TrimHorizon | Type::Unspecified => 0,
        };
        let last = next.min(shard.records.len()).checked_sub(1);
        Ok(Response::new(v1::GetShardIteratorResponse {
            shard_iterator: format!("{next}@{index}@{}", request.stream_name),
            continuation_sequence_number: last.map_or_else(String::new, |last| shard.number(index, last).to_string()),
        }))
    }

    async fn get_records(&self, request: Request<v1::GetRecordsRequest>) -> Answer<v1::GetRecordsResponse> {
        let request = request.into_inner();
        let invalid = || refuse(Reason::IteratorInvalid, "the fake cluster did not make this iterator");
        let (from, index, stream) = read_iterator(&request.shard_iterator).ok_or_else(invalid)?;
        let mut state = locked(&self.state);
        let children = children_of(state.stream(stream)?, index);
        let (_, shard) = state.shard(stream, &ShardId(index).to_string())?;
        let limit = if request.limit == 0 { limits::GET_RECORDS_MAX } else { request.limit as usize };
        let records = (from..shard.records.len()).take(limit).map(|offset| shard.record(index, offset));
        let records: Vec<v1::Record> = records.collect();
        let next = from + records.len();
        let left = shard.records.len().saturating_sub(next);
        let ended = shard.closed_s.is_some() && left == 0;
        Ok(Response::new(v1::GetRecordsResponse {
            records,
            next_shard_iterator: if ended { String::new() } else { format!("{next}@{index}@{stream}") },
            // At least 1 while records are left: 0 means the tip.
            millis_behind_latest: left as u64,
            child_shards: if ended { children } else { Vec::new() },
        }))
    }

    async fn subscribe_to_shard(
        &self,
        _: Request<v1::SubscribeToShardRequest>,
    ) -> Answer<Self::SubscribeToShardStream> {
        Err(refuse(Reason::Unsupported, "the fake cluster pushes no records"))
    }

    absent! {
        update_stream UpdateStreamRequest UpdateStreamResponse;
        update_shard_count UpdateShardCountRequest UpdateShardCountResponse;
        describe_shard_loads DescribeShardLoadsRequest DescribeShardLoadsResponse;
        describe_shard_contents DescribeShardContentsRequest DescribeShardContentsResponse;
        merge_shards MergeShardsRequest MergeShardsResponse;
        put_record PutRecordRequest PutRecordResponse;
        append_slices AppendSlicesRequest AppendSlicesResponse;
        change_access ChangeAccessRequest ChangeAccessResponse;
        describe_access DescribeAccessRequest DescribeAccessResponse;
        explain_access ExplainAccessRequest ExplainAccessResponse;
        change_attributes ChangeAttributesRequest ChangeAttributesResponse;
        consumer_group_heartbeat ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
        commit_lease CommitLeaseRequest CommitLeaseResponse;
        fetch_records FetchRecordsRequest FetchRecordsResponse;
        describe_consumer_groups DescribeConsumerGroupsRequest DescribeConsumerGroupsResponse;
        change_consumer_group ChangeConsumerGroupRequest ChangeConsumerGroupResponse;
        describe_attributes DescribeAttributesRequest DescribeAttributesResponse;
        update_account UpdateAccountRequest UpdateAccountResponse;
        cluster_status ClusterStatusRequest ClusterStatusResponse;
        replace_node ReplaceNodeRequest ReplaceNodeResponse;
        plan_replacement PlanReplacementRequest PlanReplacementResponse;
        drain_node DrainNodeRequest DrainNodeResponse;
        remove_node RemoveNodeRequest RemoveNodeResponse;
        rebalance RebalanceRequest RebalanceResponse;
        describe_balancer DescribeBalancerRequest DescribeBalancerResponse;
        configure_balancer ConfigureBalancerRequest ConfigureBalancerResponse;
        move_shards MoveShardsRequest MoveShardsResponse;
        describe_keyed_state DescribeKeyedStateRequest DescribeKeyedStateResponse;
        move_keyed_state MoveKeyedStateRequest MoveKeyedStateResponse;
        safe_to_stop SafeToStopRequest SafeToStopResponse;
        stop_node StopNodeRequest StopNodeResponse;
        accept_time AcceptTimeRequest AcceptTimeResponse;
        debug_node DebugNodeRequest DebugNodeResponse;
        upgrade_cluster UpgradeClusterRequest UpgradeClusterResponse;
        join_cluster JoinClusterRequest JoinClusterResponse;
        transfer_leader TransferLeaderRequest TransferLeaderResponse;
        read_catalog ReadCatalogRequest ReadCatalogResponse;
        read_log ReadLogRequest ReadLogResponse;
        read_object ReadObjectRequest ReadObjectResponse;
        list_objects ListObjectsRequest ListObjectsResponse;
        verify_replicas VerifyReplicasRequest VerifyReplicasResponse;
        describe_storage DescribeStorageRequest DescribeStorageResponse;
        describe_stream_storage DescribeStreamStorageRequest DescribeStreamStorageResponse;
        create_resource CreateResourceRequest CreateResourceResponse;
        update_resource UpdateResourceRequest UpdateResourceResponse;
        describe_resource DescribeResourceRequest DescribeResourceResponse;
        list_resources ListResourcesRequest ListResourcesResponse;
        pause_resource PauseResourceRequest PauseResourceResponse;
        resume_resource ResumeResourceRequest ResumeResourceResponse;
        delete_resource DeleteResourceRequest DeleteResourceResponse;
        change_resource_tags ChangeResourceTagsRequest ChangeResourceTagsResponse;
        change_document ChangeDocumentRequest ChangeDocumentResponse;
        get_document GetDocumentRequest GetDocumentResponse;
        list_documents ListDocumentsRequest ListDocumentsResponse;
        store_resource_state StoreResourceStateRequest StoreResourceStateResponse;
        worker_heartbeat WorkerHeartbeatRequest WorkerHeartbeatResponse;
    }
}

/// Offset, shard and stream of an iterator: `17@0@events`.
fn read_iterator(text: &str) -> Option<(usize, u32, &str)> {
    let mut parts = text.splitn(3, '@');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?))
}

fn children_of(shards: &[Shard], parent: u32) -> Vec<v1::ChildShard> {
    let children = (0..).zip(shards).filter(|(_, shard)| shard.parents.contains(&parent));
    let child = |(index, shard): (u32, &Shard)| v1::ChildShard {
        shard_id: ShardId(index).to_string(),
        parent_shards: shard.parents.iter().map(|parent| ShardId(*parent).to_string()).collect(),
        hash_key_range: None,
    };
    children.map(child).collect()
}

fn describe(name: &str, shards: &[Shard]) -> v1::StreamDescription {
    v1::StreamDescription {
        stream_name: name.to_owned(),
        status: v1::StreamStatus::Active.into(),
        created_ms: shards[0].created_s * 1_000,
        retention_ms: limits::RETENTION_MS_DEFAULT,
        open_shard_count: shards.iter().filter(|shard| shard.closed_s.is_none()).count() as u32,
        shard_count: shards.len() as u32,
        max_record_bytes: limits::RECORD_BYTES_MAX as u32,
        limits: Some(v1::StreamLimits {
            write_bytes_per_s: limits::WRITE_BYTES_PER_S,
            write_records_per_s: limits::WRITE_RECORDS_PER_S,
            read_bytes_per_s: limits::READ_BYTES_PER_S,
            read_calls_per_s: limits::READ_CALLS_PER_S,
            max_record_bytes: limits::RECORD_BYTES_MAX,
        }),
        ..Default::default()
    }
}
