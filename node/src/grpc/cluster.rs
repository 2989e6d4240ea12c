//! Calls for operating the cluster.

use braid_log::LogIndex;
use braid_proto::v1;
use braid_stream::ids::{GroupId, NodeId, Zone};
use braid_stream::moves::Move;

use crate::call::{Call, Error, LogRequest};
use crate::service::{Moving, NodeStanding, NodeSummary, Service};
use crate::wire::copies::{to_backup_status, to_catalog, to_log};
use crate::wire::report::{to_group, to_node};

pub async fn node_status(
    service: &Service,
    _: &Call,
    _: v1::NodeStatusRequest,
) -> Result<v1::NodeStatusResponse, Error> {
    service.status.node_status().map(to_node)
}

pub async fn status(
    service: &Service,
    _: &Call,
    _: v1::ClusterStatusRequest,
) -> Result<v1::ClusterStatusResponse, Error> {
    let it = service.admin.cluster_status().await?;
    Ok(v1::ClusterStatusResponse {
        cluster_id: it.answered_by.cluster,
        version: it.answered_by.version,
        nodes: it.nodes.into_iter().map(to_summary).collect(),
        groups: it.groups.into_iter().map(to_group).collect(),
        stream_count: it.streams,
        open_shard_count: it.open_shards,
        shard_count: it.shards,
        answered_by: it.answered_by.node.0,
        moving: it.plan.moving.first().copied().map(to_move),
        moves_in_progress: to_moves(it.plan.moving),
        copies_in_progress: to_moves(it.plan.copying),
        planned_moves: to_moves(it.plan.planned),
        rebalancing: it.plan.rebalancing,
        stuck_reason: it.plan.stuck.unwrap_or_default(),
        feature_level: it.level.0,
        backup: it.backup.map(to_backup_status),
    })
}

pub async fn replace(
    service: &Service,
    call: &Call,
    message: v1::ReplaceNodeRequest,
) -> Result<v1::ReplaceNodeResponse, Error> {
    service.admin.replace_node(call, NodeId(message.from_node), NodeId(message.to_node), message.force).await?;
    Ok(v1::ReplaceNodeResponse {})
}

pub async fn plan_replacement(
    service: &Service,
    call: &Call,
    message: v1::PlanReplacementRequest,
) -> Result<v1::PlanReplacementResponse, Error> {
    let (from, to) = (NodeId(message.from_node), NodeId(message.to_node));
    let (moves, from_answers) = service.admin.plan_replacement(call, from, to).await?;
    Ok(v1::PlanReplacementResponse { moves: to_moves(moves), from_answers })
}

pub async fn drain(
    service: &Service,
    call: &Call,
    message: v1::DrainNodeRequest,
) -> Result<v1::DrainNodeResponse, Error> {
    let moving = moving(message.dry_run, message.cancel);
    let planned = service.admin.drain_node(call, NodeId(message.node_id), moving).await?;
    Ok(v1::DrainNodeResponse { planned_moves: to_moves(planned) })
}

pub async fn remove(
    service: &Service,
    call: &Call,
    message: v1::RemoveNodeRequest,
) -> Result<v1::RemoveNodeResponse, Error> {
    service.admin.remove_node(call, NodeId(message.node_id)).await?;
    Ok(v1::RemoveNodeResponse {})
}

pub async fn rebalance(
    service: &Service,
    call: &Call,
    message: v1::RebalanceRequest,
) -> Result<v1::RebalanceResponse, Error> {
    let planned = service.admin.rebalance(call, moving(message.dry_run, message.cancel)).await?;
    Ok(v1::RebalanceResponse { planned_moves: to_moves(planned) })
}

pub async fn replicate(
    service: &Service,
    call: &Call,
    message: v1::ReplicateRequest,
) -> Result<v1::ReplicateResponse, Error> {
    Ok(v1::ReplicateResponse { copies: to_moves(service.admin.replicate(call, message.dry_run).await?) })
}

pub async fn describe_keys(
    service: &Service,
    call: &Call,
    _: v1::DescribeNodeKeysRequest,
) -> Result<v1::DescribeNodeKeysResponse, Error> {
    let cluster_keys = service.key_rotation.describe(call).await?.into_iter().map(|key| v1::ClusterKeyUse {
        name: key.name.to_string(),
        active: key.is_active,
        needed_by: (!key.needed_by.is_empty()).then(|| key.needed_by.to_string()),
    });
    let certificates = service.certificates.get();
    Ok(v1::DescribeNodeKeysResponse {
        node_id: service.cluster.router.me()?.0,
        cluster_keys: cluster_keys.collect(),
        peer_certificate: certificates.peer,
        client_certificate: certificates.client,
        authorities: certificates.authorities,
        has_ca_key: certificates.has_ca_key,
    })
}

pub async fn safe_to_stop(
    service: &Service,
    call: &Call,
    message: v1::SafeToStopRequest,
) -> Result<v1::SafeToStopResponse, Error> {
    let nodes: Vec<NodeId> = message.node_ids.into_iter().map(NodeId).collect();
    let zone = match message.zone.as_str() {
        "" => None,
        text => Some(Zone::parse(text).map_err(|e| Error::invalid("zone", e))?),
    };
    let (reasons, asked) = service.admin.reasons_not_to_stop(call, &nodes, zone.as_ref()).await?;
    Ok(v1::SafeToStopResponse {
        safe: reasons.is_empty(),
        reasons,
        node_ids: asked.into_iter().map(|node| node.0).collect(),
    })
}

pub async fn stop(service: &Service, call: &Call, message: v1::StopNodeRequest) -> Result<v1::StopNodeResponse, Error> {
    service.admin.stop_node(call, NodeId(message.node_id)).await?;
    Ok(v1::StopNodeResponse {})
}

pub async fn accept_time(
    service: &Service,
    _: &Call,
    message: v1::AcceptTimeRequest,
) -> Result<v1::AcceptTimeResponse, Error> {
    service.admin.accept_time(NodeId(message.node_id))?;
    Ok(v1::AcceptTimeResponse {})
}

pub async fn debug(service: &Service, _: &Call, _: v1::DebugNodeRequest) -> Result<v1::DebugNodeResponse, Error> {
    let setting = |(name, value): (&String, &String)| v1::NodeSetting { name: name.clone(), value: value.clone() };
    let settings = service.status.settings().iter().map(setting).collect();
    Ok(v1::DebugNodeResponse { settings, metrics: service.cluster.metrics.clone().render() })
}

pub async fn upgrade(
    service: &Service,
    call: &Call,
    message: v1::UpgradeClusterRequest,
) -> Result<v1::UpgradeClusterResponse, Error> {
    let it = service.admin.upgrade(call, message.finalize).await?;
    let nodes = it.nodes.into_iter().map(|it| {
        let (version, level) = it.says.map_or((String::new(), 0), |(version, level)| (version, level.0));
        v1::NodeLevel { node_id: it.node.0, version, feature_level: level }
    });
    Ok(v1::UpgradeClusterResponse {
        feature_level: it.in_force.0,
        known_level: it.known.map_or(0, |level| level.0),
        nodes: nodes.collect(),
    })
}

pub async fn join(
    service: &Service,
    call: &Call,
    message: v1::JoinClusterRequest,
) -> Result<v1::JoinClusterResponse, Error> {
    let zone = Zone::parse(&message.zone).map_err(|e| Error::invalid("zone", e))?;
    let it = service.admin.take_in(call, &zone, &message.host, message.new_zone).await?;
    let founders = it.founders.into_iter().map(|it| v1::FoundingNode {
        node_id: it.id.0,
        zone: it.zone.as_str().to_string(),
        client_address: it.client_address,
        peer_address: it.peer_address,
    });
    Ok(v1::JoinClusterResponse {
        node_id: it.node.0,
        cluster_name: it.cluster,
        files: it.files.into_iter().map(|(name, text)| v1::NodeFile { name: name.into(), text }).collect(),
        founders: founders.collect(),
        settings: it.settings.into_iter().map(|(name, value)| v1::NodeSetting { name: name.into(), value }).collect(),
    })
}

pub async fn transfer_leader(
    service: &Service,
    call: &Call,
    message: v1::TransferLeaderRequest,
) -> Result<v1::TransferLeaderResponse, Error> {
    let (leader, term) = service.admin.transfer_leader(call, GroupId(message.group), NodeId(message.to_node)).await?;
    Ok(v1::TransferLeaderResponse { leader_node: leader.0, term: term.0 })
}

pub async fn read_catalog(
    service: &Service,
    call: &Call,
    _: v1::ReadCatalogRequest,
) -> Result<v1::ReadCatalogResponse, Error> {
    service.admin.read_catalog(call).await.map(to_catalog)
}

pub async fn read_log(
    service: &Service,
    call: &Call,
    message: v1::ReadLogRequest,
) -> Result<v1::ReadLogResponse, Error> {
    let v1::ReadLogRequest { group, from_index, to_index, with_state, with_objects } = message;
    let request = LogRequest { range: LogIndex(from_index)..LogIndex(to_index), with_state, with_objects };
    service.admin.read_log(call, GroupId(group), &request).await.map(to_log)
}

pub async fn record_backup(
    service: &Service,
    call: &Call,
    message: v1::RecordBackupRequest,
) -> Result<v1::RecordBackupResponse, Error> {
    service.admin.record_backup(call, &message.cluster_id, message.age_ms).await?;
    Ok(v1::RecordBackupResponse {})
}

fn moving(dry_run: bool, cancel: bool) -> Moving {
    match (dry_run, cancel) {
        (true, _) => Moving::Look,
        (false, true) => Moving::Cancel,
        (false, false) => Moving::Begin,
    }
}

fn to_move(it: Move) -> v1::ReplicaMove {
    v1::ReplicaMove { group: it.group.0, from_node: it.from.0, to_node: it.to.0 }
}

fn to_moves(moves: Vec<Move>) -> Vec<v1::ReplicaMove> {
    moves.into_iter().map(to_move).collect()
}

fn to_summary(it: NodeSummary) -> v1::ClusterNode {
    v1::ClusterNode {
        node_id: it.id.0,
        zone: it.node.zone.as_str().to_string(),
        client_address: it.node.addresses.client,
        peer_address: it.node.addresses.peer,
        live: it.version.is_some(),
        silent_since_ms: 0,
        groups_led: it.leads.into_iter().map(|group| group.0).collect(),
        incarnation: it.node.incarnation.0,
        version: it.version.unwrap_or_default(),
        standing: match it.standing {
            NodeStanding::Member => v1::NodeStanding::Member,
            NodeStanding::Draining => v1::NodeStanding::Draining,
            NodeStanding::Removed => v1::NodeStanding::Removed,
            NodeStanding::Replaced => v1::NodeStanding::Replaced,
        } as i32,
        groups: it.groups.into_iter().map(|group| group.0).collect(),
    }
}
