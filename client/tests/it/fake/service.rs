//! The answers of a fake node: the service `braid.v1.Braid`, based on the cluster's shared state.

use std::pin::Pin;
use std::sync::Arc;

use braid_proto::v1;
use braid_proto::v1::braid_server::Braid;
use braid_proto::v1::{ErrorReason as Reason, Outcome as WireOutcome};
use braid_stream::HashKey;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::{Fault, STREAM, Shared, refuse};

pub struct Node {
    pub shared: Arc<Shared>,
    pub node: usize,
}

impl Node {
    /// Appends each record for which the model allows it.
    fn append(&self, request: v1::PutRecordsRequest, throttled: Option<&str>) -> v1::PutRecordsResponse {
        let mut state = self.shared.state();
        let mut refused_in: Vec<usize> = Vec::new();
        let mut results = Vec::new();
        for record in request.records {
            let hash = match record.explicit_hash_key.as_str() {
                "" => HashKey::of_partition_key(&record.partition_key),
                explicit => HashKey::parse(explicit).unwrap(),
            };
            let at = state.shard_of(hash);
            let group = state.shards[at].group;
            let reason = match state.leaders.get(&group) {
                None => Some(Reason::NoLeader),
                Some(leader) if *leader != self.node => Some(Reason::NotLeader),
                _ if request.keep_order && refused_in.contains(&at) => Some(Reason::PredecessorRefused),
                _ if state.is_throttled(at) => Some(Reason::Throttled),
                _ if throttled == Some(record.partition_key.as_str()) => Some(Reason::Throttled),
                _ => None,
            };
            let shard_id = state.shards[at].id.clone();
            results.push(match reason {
                Some(reason) => {
                    refused_in.push(at);
                    v1::PutRecordsResultEntry {
                        shard_id,
                        outcome: WireOutcome::Refused.into(),
                        error_code: reason.into(),
                        leader_address: state.leader_address(group),
                        retry_after_ms: 5,
                        ..Default::default()
                    }
                }
                None => {
                    let shard = &mut state.shards[at];
                    shard.log.push((record.partition_key, record.data));
                    v1::PutRecordsResultEntry {
                        sequence_number: shard.number(shard.log.len() - 1),
                        shard_id,
                        outcome: WireOutcome::Appended.into(),
                        ..Default::default()
                    }
                }
            });
        }
        drop(state);
        self.shared.changed();
        v1::PutRecordsResponse { records: results, failed_record_count: 0 }
    }

    /// Never returns while the cluster is silent.
    async fn answers(&self) {
        let silent = self.shared.state().silent;
        if silent {
            self.silence().await
        }
    }

    async fn silence<T>(&self) -> T {
        std::future::pending().await
    }
}

/// Calls that the fake refuses. Written as `async_trait` would write them, because it does not look into macros.
macro_rules! absent {
    ($($call:ident $request:ident $response:ident;)+) => {
        $(fn $call<'a, 'b>(&'a self, _: Request<v1::$request>) -> Answer<'b, v1::$response>
        where
            'a: 'b,
            Self: 'b,
        {
            Box::pin(async { Err(Status::unimplemented("not in the fake")) })
        })+
    };
}

type Answer<'a, R> = Pin<Box<dyn Future<Output = Result<Response<R>, Status>> + Send + 'a>>;

#[tonic::async_trait]
impl Braid for Node {
    type SubscribeToShardStream = ReceiverStream<Result<v1::SubscribeToShardEvent, Status>>;
    type WatchShardsStream = tonic::codegen::BoxStream<v1::WatchShardsEvent>;

    async fn watch_shards(
        &self,
        _: Request<v1::WatchShardsRequest>,
    ) -> Result<Response<Self::WatchShardsStream>, Status> {
        Err(Status::unimplemented("the fake cluster has no watch_shards"))
    }

    async fn put_records(
        &self,
        request: Request<v1::PutRecordsRequest>,
    ) -> Result<Response<v1::PutRecordsResponse>, Status> {
        let request = request.into_inner();
        assert!(request.records.len() <= 500);
        // The client may have only one batch in flight per shard, so the shards of this call must not be busy.
        let shards: Vec<String> = {
            let mut state = self.shared.state();
            state.put_calls.push(request.records.len());
            let mut shards: Vec<String> = request
                .records
                .iter()
                .map(|r| HashKey::of_partition_key(&r.partition_key))
                .map(|hash| state.shards[state.shard_of(hash)].id.clone())
                .collect();
            shards.dedup();
            state.busy.extend(shards.clone());
            shards
        };
        self.shared.changed();
        let mut gate = self.shared.gate.subscribe();
        let _ = gate.wait_for(|open| *open).await;
        self.shared.state().busy.retain(|s| !shards.contains(s));

        let fault = self.shared.state().faults.pop_front();
        let bad = request.records.iter().any(|r| r.partition_key == "malformed");
        match fault {
            _ if bad => Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, "malformed")),
            None => Ok(Response::new(self.append(request, None))),
            Some(Fault::RefuseAll(code, reason)) => Err(refuse(code, reason, "refused")),
            Some(Fault::Throttle(key)) => Ok(Response::new(self.append(request, Some(&key)))),
            Some(Fault::DropAfterCommit) => {
                self.append(request, None);
                self.shared.break_connections(self.node);
                self.silence().await
            }
            Some(Fault::DropBeforeCommit) => {
                self.shared.break_connections(self.node);
                self.silence().await
            }
            Some(Fault::HangAfterCommit) => {
                self.append(request, None);
                self.silence().await
            }
        }
    }

    async fn list_shards(&self, _: Request<v1::ListShardsRequest>) -> Result<Response<v1::ListShardsResponse>, Status> {
        self.answers().await;
        let mut state = self.shared.state();
        if !state.exists {
            return Err(refuse(Code::NotFound, Reason::StreamNotFound, STREAM));
        }
        let known = state.listed.pop_front().unwrap_or(usize::MAX);
        let shards = state.shards.iter().take(known).map(|shard| v1::Shard {
            shard_id: shard.id.clone(),
            hash_key_range: Some(v1::HashKeyRange {
                starting_hash_key: shard.range.start().to_string(),
                ending_hash_key: shard.range.end().to_string(),
            }),
            sequence_number_range: Some(v1::SequenceNumberRange {
                starting_sequence_number: shard.number(0),
                ending_sequence_number: match shard.open {
                    true => String::new(),
                    false => shard.number(shard.log.len()),
                },
            }),
            parent_shard_id: shard.parents.first().cloned().unwrap_or_default(),
            adjacent_parent_shard_id: shard.parents.get(1).cloned().unwrap_or_default(),
            group: shard.group,
            leader_node: 0,
            leader_address: state.leader_address(shard.group),
        });
        Ok(Response::new(v1::ListShardsResponse { shards: shards.collect(), next_token: String::new() }))
    }

    async fn get_shard_iterator(
        &self,
        request: Request<v1::GetShardIteratorRequest>,
    ) -> Result<Response<v1::GetShardIteratorResponse>, Status> {
        let request = request.into_inner();
        let state = self.shared.state();
        let shard = state.shard(&request.shard_id)?;
        state.lead_check(self.node, shard.group)?;
        let place = shard.place(request.shard_iterator_type, &request.starting_sequence_number);
        Ok(Response::new(v1::GetShardIteratorResponse {
            shard_iterator: format!("{}@{place}", shard.id),
            continuation_sequence_number: place.checked_sub(1).map_or_else(String::new, |last| shard.number(last)),
        }))
    }

    async fn get_records(
        &self,
        request: Request<v1::GetRecordsRequest>,
    ) -> Result<Response<v1::GetRecordsResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.shared.state();
        state.get_calls += 1;
        self.shared.changed();
        if let Some((code, reason)) = state.locked_out {
            return Err(refuse(code, reason, "locked out"));
        }
        if state.expire_iterators > 0 {
            state.expire_iterators -= 1;
            return Err(refuse(Code::FailedPrecondition, Reason::IteratorExpired, "old"));
        }
        let (id, place) = request.shard_iterator.split_once('@').unwrap();
        let from: usize = place.parse().unwrap();
        let shard = state.shard(id)?;
        state.lead_check(self.node, shard.group)?;
        let records = shard.records(from, state.page);
        let next = from + records.len();
        let ended = !shard.open && next >= shard.log.len();
        Ok(Response::new(v1::GetRecordsResponse {
            records,
            next_shard_iterator: match ended {
                true => String::new(),
                false => format!("{id}@{next}"),
            },
            millis_behind_latest: (shard.log.len() - next) as u64,
            child_shards: match ended {
                true => state.children_of(shard),
                false => Vec::new(),
            },
        }))
    }

    async fn subscribe_to_shard(
        &self,
        request: Request<v1::SubscribeToShardRequest>,
    ) -> Result<Response<Self::SubscribeToShardStream>, Status> {
        let request = request.into_inner();
        let start = request.starting_position.unwrap();
        let (mut next, node) = {
            let mut state = self.shared.state();
            if !state.subscribes {
                return Err(refuse(Code::Unimplemented, Reason::Unsupported, "no push"));
            }
            let shard = state.shard(&request.shard_id)?;
            state.lead_check(self.node, shard.group)?;
            let next = shard.place(start.r#type, &start.sequence_number);
            state.subscribers.push(request.consumer.clone());
            (next, self.node)
        };
        self.shared.changed();
        let (events, receiver) = mpsc::channel(1);
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            let mut version = shared.version.subscribe();
            let mut sent = 0;
            loop {
                let event = {
                    let state = shared.state();
                    let shard = state.shard(&request.shard_id).unwrap().clone();
                    if let Err(moved) = state.lead_check(node, shard.group) {
                        Err(moved)
                    } else if let Some((code, reason)) = state.locked_out {
                        Err(refuse(code, reason, "locked out"))
                    } else if state.subscription_events.is_some_and(|max| sent >= max) {
                        Err(Status::unavailable("broken"))
                    } else {
                        let records = shard.records(next, state.page);
                        next += records.len();
                        sent += usize::from(!records.is_empty());
                        let ended = !shard.open && next >= shard.log.len();
                        Ok(v1::SubscribeToShardEvent {
                            records,
                            encoded: None,
                            continuation_sequence_number: match next {
                                0 => String::new(),
                                next => shard.number(next - 1),
                            },
                            millis_behind_latest: (shard.log.len() - next) as u64,
                            child_shards: match ended {
                                true => state.children_of(&shard),
                                false => Vec::new(),
                            },
                            end_of_shard: ended,
                        })
                    }
                };
                let over = event.as_ref().map_or(true, |e| e.end_of_shard);
                let more = event.as_ref().is_ok_and(|e| e.millis_behind_latest > 0);
                if events.send(event).await.is_err() || over {
                    return;
                }
                if !more && version.changed().await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn create_stream(
        &self,
        request: Request<v1::CreateStreamRequest>,
    ) -> Result<Response<v1::CreateStreamResponse>, Status> {
        assert_eq!(request.get_ref().stream_name, STREAM);
        let hang = {
            let mut state = self.shared.state();
            if state.exists {
                return Err(refuse(Code::AlreadyExists, Reason::StreamExists, STREAM));
            }
            state.exists = true;
            std::mem::take(&mut state.hang_create)
        };
        match hang {
            true => self.silence().await,
            false => Ok(Response::new(v1::CreateStreamResponse {})),
        }
    }

    async fn delete_stream(
        &self,
        _: Request<v1::DeleteStreamRequest>,
    ) -> Result<Response<v1::DeleteStreamResponse>, Status> {
        self.shared.state().exists = false;
        Ok(Response::new(v1::DeleteStreamResponse {}))
    }

    async fn describe_stream(
        &self,
        _: Request<v1::DescribeStreamRequest>,
    ) -> Result<Response<v1::DescribeStreamResponse>, Status> {
        self.answers().await;
        let state = self.shared.state();
        if !state.exists {
            return Err(refuse(Code::NotFound, Reason::StreamNotFound, STREAM));
        }
        Ok(Response::new(v1::DescribeStreamResponse {
            stream: Some(v1::StreamDescription {
                stream_name: STREAM.to_owned(),
                status: v1::StreamStatus::Active.into(),
                shard_count: state.shards.len() as u32,
                max_record_bytes: 1 << 20,
                limits: Some(v1::StreamLimits {
                    write_bytes_per_s: 1 << 20,
                    write_records_per_s: 1_000,
                    max_record_bytes: 1 << 20,
                    ..Default::default()
                }),
                ..Default::default()
            }),
        }))
    }

    /// The group's only member has the first shard.
    async fn consumer_group_heartbeat(
        &self,
        _: Request<v1::ConsumerGroupHeartbeatRequest>,
    ) -> Result<Response<v1::ConsumerGroupHeartbeatResponse>, Status> {
        if self.shared.state().frozen == Some(self.node) {
            std::future::pending::<()>().await;
        }
        let mut state = self.shared.state();
        state.heartbeats += 1;
        self.shared.changed();
        if state.revoked {
            return Err(refuse(Code::PermissionDenied, Reason::PermissionDenied, "the key was revoked"));
        }
        let (epoch, kind) = match state.processed_by_others {
            None => (1, v1::ShardIteratorType::TrimHorizon),
            Some(_) => (2, v1::ShardIteratorType::AfterSequenceNumber),
        };
        let sequence_number = state.processed_by_others.map_or_else(String::new, |last| state.shards[0].number(last));
        let start = v1::StartingPosition { r#type: kind.into(), sequence_number, ..Default::default() };
        let lease = v1::ShardLease {
            shard_id: state.shards[0].id.clone(),
            epoch,
            starting_position: Some(start),
            ..Default::default()
        };
        Ok(Response::new(v1::ConsumerGroupHeartbeatResponse {
            home_group: Default::default(),
            leases: vec![lease],
            next_ms: 10,
            incarnation: None,
        }))
    }

    async fn node_status(&self, _: Request<v1::NodeStatusRequest>) -> Result<Response<v1::NodeStatusResponse>, Status> {
        Ok(Response::new(v1::NodeStatusResponse { node_id: self.node as u64, ..Default::default() }))
    }

    absent! {
        update_stream UpdateStreamRequest UpdateStreamResponse;
        split_shard SplitShardRequest SplitShardResponse;
        update_shard_count UpdateShardCountRequest UpdateShardCountResponse;
        describe_shard_loads DescribeShardLoadsRequest DescribeShardLoadsResponse;
        describe_shard_contents DescribeShardContentsRequest DescribeShardContentsResponse;
        merge_shards MergeShardsRequest MergeShardsResponse;
        list_streams ListStreamsRequest ListStreamsResponse;
        put_record PutRecordRequest PutRecordResponse;
        open_producer OpenProducerRequest OpenProducerResponse;
        change_access ChangeAccessRequest ChangeAccessResponse;
        describe_access DescribeAccessRequest DescribeAccessResponse;
        explain_access ExplainAccessRequest ExplainAccessResponse;
        change_attributes ChangeAttributesRequest ChangeAttributesResponse;
        commit_lease CommitLeaseRequest CommitLeaseResponse;
        append_slices AppendSlicesRequest AppendSlicesResponse;
        fetch_records FetchRecordsRequest FetchRecordsResponse;
        describe_consumer_groups DescribeConsumerGroupsRequest DescribeConsumerGroupsResponse;
        change_consumer_group ChangeConsumerGroupRequest ChangeConsumerGroupResponse;
        describe_attributes DescribeAttributesRequest DescribeAttributesResponse;
        update_account UpdateAccountRequest UpdateAccountResponse;
        cluster_status ClusterStatusRequest ClusterStatusResponse;
        replace_node ReplaceNodeRequest ReplaceNodeResponse;
        plan_replacement PlanReplacementRequest PlanReplacementResponse;
        stop_node StopNodeRequest StopNodeResponse;
        accept_time AcceptTimeRequest AcceptTimeResponse;
        debug_node DebugNodeRequest DebugNodeResponse;
        drain_node DrainNodeRequest DrainNodeResponse;
        remove_node RemoveNodeRequest RemoveNodeResponse;
        rebalance RebalanceRequest RebalanceResponse;
        describe_balancer DescribeBalancerRequest DescribeBalancerResponse;
        configure_balancer ConfigureBalancerRequest ConfigureBalancerResponse;
        move_shards MoveShardsRequest MoveShardsResponse;
        describe_keyed_state DescribeKeyedStateRequest DescribeKeyedStateResponse;
        move_keyed_state MoveKeyedStateRequest MoveKeyedStateResponse;
        safe_to_stop SafeToStopRequest SafeToStopResponse;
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
