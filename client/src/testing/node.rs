//! One node of a fake cluster: the service `braid.v1.Braid` over the [shared state](super::model).

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use braid_proto::v1::braid_server::{Braid, BraidServer};
use braid_proto::v1::{self, ErrorReason as Reason};
use braid_stream::limits;
use futures_util::stream;
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::model::{FakeShard, Fault, Shared, detail, node_id, optional_hash_key, refuse, status, to_record};

/// A real node refuses a PutRecords call with more.
const PUT_RECORDS_MAX: usize = 500;

/// What GetRecords returns without `max_bytes`.
const GET_BYTES_DEFAULT: u64 = 2_560 << 10;

pub struct FakeNode {
    shared: Arc<Shared>,
    /// The index of its address.
    node: usize,
}

struct Subscription {
    node: FakeNode,
    request: v1::SubscribeToShardRequest,
    version: watch::Receiver<u64>,
    next_offset: usize,
    events_with_records: usize,
    is_at_tip: bool,
    has_ended: bool,
}

impl FakeNode {
    pub fn server(shared: Arc<Shared>, node: usize) -> BraidServer<FakeNode> {
        BraidServer::new(FakeNode { shared, node }).max_decoding_message_size(16 << 20)
    }

    /// Counts a PutRecords call, and lists its shards as busy until the gate is open.
    async fn pass_gate(&self, request: &v1::PutRecordsRequest) -> Result<(), Status> {
        let mut shards = Vec::new();
        {
            let mut state = self.shared.state();
            state.put_calls.push(request.records.len());
            for entry in &request.records {
                shards.push(state.open_shard(&request.stream_name, to_record(entry)?.hash())?.id());
            }
            shards.dedup();
            state.busy.extend(shards.clone());
        }
        self.shared.changed();
        let _ = self.shared.gate.subscribe().wait_for(|is_open| *is_open).await;
        self.shared.state().busy.retain(|shard| !shards.contains(shard));
        Ok(())
    }

    fn append(&self, request: &v1::PutRecordsRequest, throttled_key: Option<&str>) -> Answer<v1::PutRecordsResponse> {
        let response = self.shared.state().append(self.node, request, throttled_key);
        self.shared.changed();
        response.map(Response::new)
    }

    async fn hang_if_silent(&self) {
        let is_silent = self.shared.state().silent;
        if is_silent {
            pending().await
        }
    }
}

impl Subscription {
    async fn next_event(mut self) -> Option<(Result<v1::SubscribeToShardEvent, Status>, Subscription)> {
        if self.has_ended || (self.is_at_tip && self.version.changed().await.is_err()) {
            return None;
        }
        let event = self.read();
        self.has_ended = event.as_ref().map_or(true, |event| event.end_of_shard);
        Some((event, self))
    }

    fn read(&mut self) -> Result<v1::SubscribeToShardEvent, Status> {
        let state = self.node.shared.state();
        let v1::SubscribeToShardRequest { stream_name, shard_id, .. } = &self.request;
        let (event, next) = state.read(self.node.node, stream_name, shard_id, self.next_offset, usize::MAX)?;
        if state.subscription_events.is_some_and(|most| self.events_with_records >= most) {
            return Err(Status::unavailable("the fake cluster breaks this subscription"));
        }
        self.next_offset = next;
        self.events_with_records += usize::from(!event.records.is_empty());
        self.is_at_tip = event.millis_behind_latest == 0;
        Ok(event)
    }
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
impl Braid for FakeNode {
    type SubscribeToShardStream = BoxStream<v1::SubscribeToShardEvent>;
    type WatchShardsStream = BoxStream<v1::WatchShardsEvent>;

    async fn watch_shards(&self, _: Request<v1::WatchShardsRequest>) -> Answer<Self::WatchShardsStream> {
        Err(refuse(Reason::Unsupported, "the fake cluster has no call watch_shards"))
    }

    async fn node_status(&self, _: Request<v1::NodeStatusRequest>) -> Answer<v1::NodeStatusResponse> {
        if let Some(reason) = self.shared.state().status_refusals.pop_front() {
            return Err(refuse(reason, "the fake cluster keeps its status to itself"));
        }
        let client_address = self.shared.state().addresses[self.node].clone();
        let node_id = node_id(self.node);
        Ok(Response::new(v1::NodeStatusResponse { node_id, ready: true, client_address, ..Default::default() }))
    }

    async fn create_stream(&self, request: Request<v1::CreateStreamRequest>) -> Answer<v1::CreateStreamResponse> {
        let request = request.into_inner();
        self.shared.state().create(&request.stream_name, request.shard_count)?;
        let hangs = std::mem::take(&mut self.shared.state().hang_create);
        if hangs { pending().await } else { Ok(Response::new(v1::CreateStreamResponse {})) }
    }

    async fn delete_stream(&self, request: Request<v1::DeleteStreamRequest>) -> Answer<v1::DeleteStreamResponse> {
        let mut state = self.shared.state();
        state.stream(&request.get_ref().stream_name)?;
        state.streams.remove(&request.get_ref().stream_name);
        Ok(Response::new(v1::DeleteStreamResponse {}))
    }

    async fn describe_stream(&self, request: Request<v1::DescribeStreamRequest>) -> Answer<v1::DescribeStreamResponse> {
        self.hang_if_silent().await;
        let name = request.into_inner().stream_name;
        let stream = describe(&name, self.shared.state().stream(&name)?);
        Ok(Response::new(v1::DescribeStreamResponse { stream: Some(stream), cluster_id: String::new() }))
    }

    async fn list_streams(&self, _: Request<v1::ListStreamsRequest>) -> Answer<v1::ListStreamsResponse> {
        let streams = self.shared.state().streams.iter().map(|(name, shards)| describe(name, shards)).collect();
        Ok(Response::new(v1::ListStreamsResponse { streams, ..Default::default() }))
    }

    async fn list_shards(&self, request: Request<v1::ListShardsRequest>) -> Answer<v1::ListShardsResponse> {
        self.hang_if_silent().await;
        let mut state = self.shared.state();
        let known = state.listed.pop_front().unwrap_or(usize::MAX);
        let shards = state.stream(&request.get_ref().stream_name)?.iter().take(known);
        let shards = shards.map(|shard| state.describe_shard(shard)).collect();
        Ok(Response::new(v1::ListShardsResponse { shards, ..Default::default() }))
    }

    async fn split_shard(&self, request: Request<v1::SplitShardRequest>) -> Answer<v1::SplitShardResponse> {
        let request = request.into_inner();
        let at = optional_hash_key(&request.new_starting_hash_key)?;
        self.shared.state().split(&request.stream_name, &request.shard_to_split, at)?;
        self.shared.changed();
        Ok(Response::new(v1::SplitShardResponse {}))
    }

    async fn put_records(&self, request: Request<v1::PutRecordsRequest>) -> Answer<v1::PutRecordsResponse> {
        let request = request.into_inner();
        self.pass_gate(&request).await?;
        let fault = self.shared.state().faults.pop_front();
        let malformed_key = self.shared.state().malformed_key.clone();
        let is_malformed = request.records.iter().any(|entry| Some(&entry.partition_key) == malformed_key.as_ref());
        if is_malformed || request.records.len() > PUT_RECORDS_MAX {
            return Err(refuse(Reason::InvalidArgument, "the call has a malformed record, or too many records"));
        }
        match fault {
            None => self.append(&request, None),
            Some(Fault::RefuseAll(code, reason)) => Err(status(code, "refused", detail(reason))),
            Some(Fault::RefuseEach(reason, retryable)) => {
                let outcome = v1::Outcome::Refused.into();
                let result =
                    v1::PutRecordsResultEntry { outcome, error_code: reason.into(), retryable, ..Default::default() };
                let records = vec![result; request.records.len()];
                Ok(Response::new(v1::PutRecordsResponse {
                    failed_record_count: records.len() as u32,
                    records,
                    compressed: None,
                }))
            }
            Some(Fault::Throttle(key)) => self.append(&request, Some(&key)),
            Some(Fault::LoseAnswer) => {
                self.append(&request, None)?;
                Err(Status::unavailable("the fake cluster loses this answer"))
            }
            Some(Fault::DropAfterCommit) => {
                self.append(&request, None)?;
                self.shared.break_connections(self.node);
                pending().await
            }
            Some(Fault::DropBeforeCommit) => {
                self.shared.break_connections(self.node);
                pending().await
            }
            Some(Fault::HangAfterCommit) => {
                self.append(&request, None)?;
                pending().await
            }
        }
    }

    async fn open_producer(&self, request: Request<v1::OpenProducerRequest>) -> Answer<v1::OpenProducerResponse> {
        self.shared.state().open_producer(request.get_ref()).map(Response::new)
    }

    async fn get_shard_iterator(
        &self,
        request: Request<v1::GetShardIteratorRequest>,
    ) -> Answer<v1::GetShardIteratorResponse> {
        let request = request.into_inner();
        let state = self.shared.state();
        let shard = state.led_shard(self.node, &request.stream_name, &request.shard_id)?;
        let next = shard.offset(&v1::StartingPosition {
            r#type: request.shard_iterator_type,
            sequence_number: request.starting_sequence_number,
            timestamp_ms: request.timestamp_ms,
        })?;
        Ok(Response::new(v1::GetShardIteratorResponse {
            shard_iterator: format!("{next}@{}@{}", request.shard_id, request.stream_name),
            continuation_sequence_number: shard.continuation(next),
        }))
    }

    async fn get_records(&self, request: Request<v1::GetRecordsRequest>) -> Answer<v1::GetRecordsResponse> {
        let request = request.into_inner();
        let mut state = self.shared.state();
        state.get_calls += 1;
        self.shared.changed();
        if state.expire_iterators > 0 {
            state.expire_iterators -= 1;
            return Err(refuse(Reason::IteratorExpired, "the iterator has expired"));
        }
        let invalid = || refuse(Reason::IteratorInvalid, "the fake cluster did not make this iterator");
        let (from, shard, stream) = read_iterator(&request.shard_iterator).ok_or_else(invalid)?;
        let limit = if request.limit == 0 { limits::GET_RECORDS_MAX } else { request.limit as usize };
        let bytes_max = if request.max_bytes == 0 { GET_BYTES_DEFAULT } else { request.max_bytes };
        let limit = limit.min(state.led_shard(self.node, stream, shard)?.fitting(from, bytes_max));
        let (read, next) = state.read(self.node, stream, shard, from, limit)?;
        Ok(Response::new(v1::GetRecordsResponse {
            records: read.records,
            gap: None,
            missed: read.missed,
            omitted: Default::default(),
            next_shard_iterator: if read.end_of_shard { String::new() } else { format!("{next}@{shard}@{stream}") },
            millis_behind_latest: read.millis_behind_latest,
            child_shards: read.child_shards,
        }))
    }

    async fn fetch_records(&self, request: Request<v1::FetchRecordsRequest>) -> Answer<v1::FetchRecordsResponse> {
        let request = request.into_inner();
        let state = self.shared.state();
        let shard = state.led_shard(self.node, &request.stream_name, &request.shard_id)?;
        let from = shard.offset(&request.starting_position.unwrap_or_default())?;
        let limit = if request.max_bytes == 0 { 0 } else { shard.fitting(from, request.max_bytes) };
        let (event, next) = state.read(self.node, &request.stream_name, &request.shard_id, from, limit)?;
        let has_more = next < shard.records.len();
        Ok(Response::new(v1::FetchRecordsResponse { event: Some(event), has_more, ..Default::default() }))
    }

    async fn subscribe_to_shard(
        &self,
        request: Request<v1::SubscribeToShardRequest>,
    ) -> Answer<Self::SubscribeToShardStream> {
        let request = request.into_inner();
        let mut state = self.shared.state();
        if !state.subscribes {
            return Err(refuse(Reason::Unsupported, "the fake cluster pushes no records"));
        }
        let shard = state.led_shard(self.node, &request.stream_name, &request.shard_id)?;
        let next_offset = shard.offset(&request.starting_position.clone().unwrap_or_default())?;
        state.subscribers.push(request.consumer.clone());
        self.shared.changed();
        let subscription = Subscription {
            node: FakeNode { shared: self.shared.clone(), node: self.node },
            request,
            version: self.shared.version.subscribe(),
            next_offset,
            events_with_records: 0,
            is_at_tip: false,
            has_ended: false,
        };
        Ok(Response::new(Box::pin(stream::unfold(subscription, Subscription::next_event))))
    }

    async fn consumer_group_heartbeat(
        &self,
        request: Request<v1::ConsumerGroupHeartbeatRequest>,
    ) -> Answer<v1::ConsumerGroupHeartbeatResponse> {
        let is_frozen = self.shared.state().frozen == Some(self.node);
        if is_frozen {
            self.shared.state().frozen_heartbeats += 1;
            self.shared.changed();
            return pending().await;
        }
        let mut state = self.shared.state();
        if !state.grants_leases {
            return Err(refuse(Reason::Unsupported, "the fake cluster has no call consumer_group_heartbeat"));
        }
        state.heartbeats += 1;
        self.shared.changed();
        if state.revoked {
            return Err(refuse(Reason::PermissionDenied, "the key was revoked"));
        }
        let shard = state.stream(&request.get_ref().stream_name)?[0].clone();
        Ok(Response::new(state.group.heartbeat(request.get_ref(), &shard)))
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
        commit_lease CommitLeaseRequest CommitLeaseResponse;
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
        replicate ReplicateRequest ReplicateResponse;
        describe_node_keys DescribeNodeKeysRequest DescribeNodeKeysResponse;
        describe_balancer DescribeBalancerRequest DescribeBalancerResponse;
        configure_balancer ConfigureBalancerRequest ConfigureBalancerResponse;
        move_shards MoveShardsRequest MoveShardsResponse;
        describe_keyed_state DescribeKeyedStateRequest DescribeKeyedStateResponse;
        read_mirror ReadMirrorRequest MirrorResponse;
        write_mirror WriteMirrorRequest MirrorResponse;
        switch_mirror SwitchMirrorRequest MirrorResponse;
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
        record_backup RecordBackupRequest RecordBackupResponse;
        set_deletion_protection SetDeletionProtectionRequest SetDeletionProtectionResponse;
        read_object ReadObjectRequest ReadObjectResponse;
        list_objects ListObjectsRequest ListObjectsResponse;
        accept_loss AcceptLossRequest AcceptLossResponse;
        configure_tiering ConfigureTieringRequest ConfigureTieringResponse;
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

/// Returns the offset, the shard and the stream of an iterator such as `17@shardId-000000000000@events`.
fn read_iterator(text: &str) -> Option<(usize, &str, &str)> {
    let mut parts = text.splitn(3, '@');
    Some((parts.next()?.parse().ok()?, parts.next()?, parts.next()?))
}

fn describe(name: &str, shards: &[FakeShard]) -> v1::StreamDescription {
    v1::StreamDescription {
        stream_name: name.to_owned(),
        status: v1::StreamStatus::Active.into(),
        created_ms: shards.first().map_or(0, |shard| shard.created_s * 1_000),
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
