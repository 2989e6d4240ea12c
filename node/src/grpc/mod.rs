//! The gRPC API: message → domain type, a function of `service/`, domain type → message.
//!
//! ```text
//!  edge (who calls, a permit, a deadline, metrics) ─▶ Api ─▶ service/access ─▶ the function ─▶ audit log
//! ```
//! Invariant: the functions here only convert. Everything else is in `service/`, so that both APIs behave the same.
//! Only `wire/error.rs` turns an error into a status.
//!
//! Deliberately absent: TLS. It is one layer below, in `braid_transport`.

mod access;
mod attributes;
mod balancer;
mod cluster;
mod documents;
mod edge;
mod groups;
mod gzip;
mod identity;
mod keyed;
mod mirrors;
mod records;
mod requests;
mod resources;
mod storage;
mod streams;
mod verify;

use braid_env::time::Instant;
use braid_proto::v1;
use braid_proto::v1::braid_server::Braid;
use braid_stream::ids::NodeId;
use braid_transport::{OtherEnd, ZONE_HEADER, ZONE_NODES_HEADER};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::access::Principal;
use crate::audit::{Event, Parameters};
use crate::call::{Call, Error, Origin};
use crate::memory::Unread;
use crate::service::{AuthorizationError, Service};
use crate::wire::FORWARDED;
use crate::wire::error::{to_detail, to_status};
use crate::wire::zone::find_omission;

use edge::Deadline;
pub use edge::EdgeLayer;
pub(crate) use edge::OURS;
pub use identity::Callers;
pub use records::Told;
use requests::ApiRequest;

/// The API of one node. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    service: Service,
    /// Who calls: it depends on the port.
    origin: Origin,
}

impl Api {
    /// The API for clients.
    pub fn for_clients(service: Service) -> Api {
        Api { service, origin: Origin::Client }
    }

    /// The API for calls that other nodes forward.
    pub fn for_peers(service: Service) -> Api {
        Api { service, origin: Origin::Peer }
    }

    /// Serves a request with `function`. `audited` chooses the response's fields for the audit log.
    async fn serve<'a, M, R, Served>(
        &'a self,
        request: Request<M>,
        function: impl FnOnce(&'a Service, Call, M) -> Served,
        audited: Option<fn(&R) -> Parameters>,
    ) -> Result<Response<R>, Status>
    where
        M: ApiRequest,
        Served: Future<Output = Result<R, Error>>,
    {
        let deadline = request.extensions().get::<Deadline>().map(|it| it.0);
        let mut call = Call {
            principal: request.extensions().get::<Principal>().expect("the edge has identified the caller").clone(),
            origin: self.origin,
            deadline: deadline.unwrap_or_else(|| Instant::now() + self.service.cluster.deadline()),
            unread: request.extensions().get::<Unread>().cloned().unwrap_or_default(),
        };
        if request.metadata().contains_key(FORWARDED) && self.service.accepts_legacy_forward(&call.principal) {
            call.origin = Origin::Peer;
        }
        if self.origin == Origin::Peer
            && let Some(omission) = find_omission(request.metadata())
        {
            call.origin = Origin::OtherZone(omission);
        }
        if let Some(name) = request.extensions().get::<OtherEnd>().and_then(OtherEnd::node) {
            self.service.cluster.refuse_departed(NodeId(name.node)).map_err(to_status)?;
        }
        let client_zone = request.metadata().get(ZONE_HEADER).cloned();
        let (service, message) = (&self.service, request.into_inner());
        let operation = message.specific_operation().unwrap_or_else(M::operation);
        let verdict = match call.principal.is_user().then(|| message.intent(service)) {
            None => Ok(()),
            Some(Ok(intent)) => {
                let keys = if call.principal.has_key_conditions() { message.partition_keys() } else { None };
                Box::pin(service.access.authorize(&call, operation, intent.with_keys(keys))).await
            }
            Some(Err(malformed)) => Err(malformed.into()),
        };
        let is_denied = matches!(verdict, Err(AuthorizationError::Denied { is_probe: false, .. }));
        let event = service
            .audit
            .audits(&call, operation, is_denied)
            .then(|| Event::new(&call.principal, operation, message.parameters()));
        let served = match verdict {
            Ok(()) => function(service, call, message).await,
            Err(error) => Err(error.into()),
        };
        if let Some(event) = event {
            service.audit.note_event(match &served {
                Ok(response) => Event { response: audited.map(|choose| choose(response)).unwrap_or_default(), ..event },
                Err(error) => event.failed(to_detail(error).reason().as_str_name(), &error.message),
            });
        }
        let mut response = Response::new(served.map_err(to_status)?);
        if let Some(zone) = client_zone {
            self.describe_zone(zone.to_str().unwrap_or_default(), response.metadata_mut());
        }
        Ok(response)
    }

    /// Tells a client that has named its zone where it can read. It needs no permission for that, as for the leaders' addresses.
    fn describe_zone(&self, client_zone: &str, metadata: &mut MetadataMap) {
        let cluster = &self.service.cluster;
        let values =
            [(ZONE_HEADER, cluster.zone.to_string()), (ZONE_NODES_HEADER, cluster.addresses_in(client_zone).join(","))];
        for (key, value) in values {
            if let Ok(value) = value.parse() {
                metadata.insert(key, value);
            }
        }
    }
}

/// Each call, and the function that serves it.
macro_rules! calls {
    ($($name:ident($request:ident) -> $response:ty = $function:path $(, $audited:path)?;)*) => {
        #[tonic::async_trait]
        impl Braid for Api {
            type SubscribeToShardStream = Told;
            type WatchShardsStream = records::WatchEvents;

            $(async fn $name(&self, request: Request<v1::$request>) -> Result<Response<$response>, Status> {
                let audited = None $(.or(Some($audited as fn(&$response) -> Parameters)))?;
                self.serve(request, |service, call, message| async move { $function(service, &call, message).await }, audited).await
            })*
        }
    };
}

calls! {
    create_stream(CreateStreamRequest) -> v1::CreateStreamResponse = streams::create;
    delete_stream(DeleteStreamRequest) -> v1::DeleteStreamResponse = streams::delete;
    set_deletion_protection(SetDeletionProtectionRequest) -> v1::SetDeletionProtectionResponse = streams::protect;
    update_stream(UpdateStreamRequest) -> v1::UpdateStreamResponse = streams::update;
    describe_stream(DescribeStreamRequest) -> v1::DescribeStreamResponse = streams::describe;
    list_streams(ListStreamsRequest) -> v1::ListStreamsResponse = streams::list;
    list_shards(ListShardsRequest) -> v1::ListShardsResponse = streams::list_shards;
    split_shard(SplitShardRequest) -> v1::SplitShardResponse = streams::split;
    merge_shards(MergeShardsRequest) -> v1::MergeShardsResponse = streams::merge;
    update_shard_count(UpdateShardCountRequest) -> v1::UpdateShardCountResponse = streams::scale;
    describe_shard_loads(DescribeShardLoadsRequest) -> v1::DescribeShardLoadsResponse = streams::loads;
    describe_shard_contents(DescribeShardContentsRequest) -> v1::DescribeShardContentsResponse = streams::contents;
    put_record(PutRecordRequest) -> v1::PutRecordResponse = records::put_one;
    put_records(PutRecordsRequest) -> v1::PutRecordsResponse = records::put;
    append_slices(AppendSlicesRequest) -> v1::AppendSlicesResponse = records::append_slices;
    open_producer(OpenProducerRequest) -> v1::OpenProducerResponse = records::open_producer;
    get_shard_iterator(GetShardIteratorRequest) -> v1::GetShardIteratorResponse = records::iterator;
    get_records(GetRecordsRequest) -> v1::GetRecordsResponse = records::get;
    subscribe_to_shard(SubscribeToShardRequest) -> Told = records::subscribe;
    fetch_records(FetchRecordsRequest) -> v1::FetchRecordsResponse = records::fetch;
    watch_shards(WatchShardsRequest) -> records::WatchEvents = records::watch;
    commit_lease(CommitLeaseRequest) -> v1::CommitLeaseResponse = groups::commit;
    consumer_group_heartbeat(ConsumerGroupHeartbeatRequest) -> v1::ConsumerGroupHeartbeatResponse = groups::heartbeat;
    describe_consumer_groups(DescribeConsumerGroupsRequest) -> v1::DescribeConsumerGroupsResponse = groups::describe;
    change_consumer_group(ChangeConsumerGroupRequest) -> v1::ChangeConsumerGroupResponse = groups::change;
    change_attributes(ChangeAttributesRequest) -> v1::ChangeAttributesResponse = attributes::change;
    describe_attributes(DescribeAttributesRequest) -> v1::DescribeAttributesResponse = attributes::describe;
    update_account(UpdateAccountRequest) -> v1::UpdateAccountResponse = attributes::account;
    change_access(ChangeAccessRequest) -> v1::ChangeAccessResponse = access::change, requests::created_key;
    describe_access(DescribeAccessRequest) -> v1::DescribeAccessResponse = access::describe;
    explain_access(ExplainAccessRequest) -> v1::ExplainAccessResponse = access::explain;
    cluster_status(ClusterStatusRequest) -> v1::ClusterStatusResponse = cluster::status;
    node_status(NodeStatusRequest) -> v1::NodeStatusResponse = cluster::node_status;
    replace_node(ReplaceNodeRequest) -> v1::ReplaceNodeResponse = cluster::replace;
    plan_replacement(PlanReplacementRequest) -> v1::PlanReplacementResponse = cluster::plan_replacement;
    drain_node(DrainNodeRequest) -> v1::DrainNodeResponse = cluster::drain;
    remove_node(RemoveNodeRequest) -> v1::RemoveNodeResponse = cluster::remove;
    describe_balancer(DescribeBalancerRequest) -> v1::DescribeBalancerResponse = balancer::describe;
    configure_balancer(ConfigureBalancerRequest) -> v1::ConfigureBalancerResponse = balancer::configure;
    move_shards(MoveShardsRequest) -> v1::MoveShardsResponse = balancer::move_shards;
    describe_keyed_state(DescribeKeyedStateRequest) -> v1::DescribeKeyedStateResponse = keyed::describe;
    move_keyed_state(MoveKeyedStateRequest) -> v1::MoveKeyedStateResponse = keyed::migrate;
    rebalance(RebalanceRequest) -> v1::RebalanceResponse = cluster::rebalance;
    replicate(ReplicateRequest) -> v1::ReplicateResponse = cluster::replicate;
    describe_node_keys(DescribeNodeKeysRequest) -> v1::DescribeNodeKeysResponse = cluster::describe_keys;
    safe_to_stop(SafeToStopRequest) -> v1::SafeToStopResponse = cluster::safe_to_stop;
    stop_node(StopNodeRequest) -> v1::StopNodeResponse = cluster::stop;
    accept_time(AcceptTimeRequest) -> v1::AcceptTimeResponse = cluster::accept_time;
    debug_node(DebugNodeRequest) -> v1::DebugNodeResponse = cluster::debug;
    upgrade_cluster(UpgradeClusterRequest) -> v1::UpgradeClusterResponse = cluster::upgrade;
    join_cluster(JoinClusterRequest) -> v1::JoinClusterResponse = cluster::join;
    transfer_leader(TransferLeaderRequest) -> v1::TransferLeaderResponse = cluster::transfer_leader;
    read_mirror(ReadMirrorRequest) -> v1::MirrorResponse = mirrors::read;
    write_mirror(WriteMirrorRequest) -> v1::MirrorResponse = mirrors::write;
    switch_mirror(SwitchMirrorRequest) -> v1::MirrorResponse = mirrors::switch;
    read_catalog(ReadCatalogRequest) -> v1::ReadCatalogResponse = cluster::read_catalog;
    read_log(ReadLogRequest) -> v1::ReadLogResponse = cluster::read_log;
    record_backup(RecordBackupRequest) -> v1::RecordBackupResponse = cluster::record_backup;
    read_object(ReadObjectRequest) -> v1::ReadObjectResponse = storage::read_object;
    list_objects(ListObjectsRequest) -> v1::ListObjectsResponse = storage::list_objects;
    accept_loss(AcceptLossRequest) -> v1::AcceptLossResponse = storage::accept_loss;
    configure_tiering(ConfigureTieringRequest) -> v1::ConfigureTieringResponse = storage::configure_tiering;
    verify_replicas(VerifyReplicasRequest) -> v1::VerifyReplicasResponse = verify::verify_replicas;
    describe_storage(DescribeStorageRequest) -> v1::DescribeStorageResponse = storage::describe;
    describe_stream_storage(DescribeStreamStorageRequest) -> v1::DescribeStreamStorageResponse = storage::describe_stream;
    create_resource(CreateResourceRequest) -> v1::CreateResourceResponse = resources::create, resources::created;
    update_resource(UpdateResourceRequest) -> v1::UpdateResourceResponse = resources::update, resources::updated;
    describe_resource(DescribeResourceRequest) -> v1::DescribeResourceResponse = resources::describe;
    list_resources(ListResourcesRequest) -> v1::ListResourcesResponse = resources::list;
    pause_resource(PauseResourceRequest) -> v1::PauseResourceResponse = resources::pause;
    resume_resource(ResumeResourceRequest) -> v1::ResumeResourceResponse = resources::resume;
    delete_resource(DeleteResourceRequest) -> v1::DeleteResourceResponse = resources::delete;
    change_resource_tags(ChangeResourceTagsRequest) -> v1::ChangeResourceTagsResponse = resources::tag;
    store_resource_state(StoreResourceStateRequest) -> v1::StoreResourceStateResponse = resources::store_state;
    worker_heartbeat(WorkerHeartbeatRequest) -> v1::WorkerHeartbeatResponse = resources::heartbeat;
    change_document(ChangeDocumentRequest) -> v1::ChangeDocumentResponse = documents::change;
    get_document(GetDocumentRequest) -> v1::GetDocumentResponse = documents::get;
    list_documents(ListDocumentsRequest) -> v1::ListDocumentsResponse = documents::list;
}
