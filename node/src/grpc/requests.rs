//! What each gRPC request says about itself: its intent, for authorization, and its fields for the audit log.
//!
//! Invariant: a call whose message is not listed here does not compile. A field reaches the audit log only if it is named
//! here, so a new field, which may hold a secret or a record, stays out.

use braid_proto::v1;
use braid_stream::mirror::calls::{self, Request, SwitchCall};
use prost::Name;
use serde_json::{Value, json};

use super::attributes::{from_change, namespace};
use super::streams::{from_tags, new_stream, stream_change, stream_name};
use crate::access::Operation;
use crate::audit::Parameters;
use crate::call::{Error, Reader};
use crate::service::{Intent, PartitionKeys, Service, Target};
use crate::wire::slices::from_slices;

/// A call's message.
pub trait ApiRequest: Name {
    /// Fails as the call would if the message is malformed.
    fn intent(&self, service: &Service) -> Result<Intent, Error>;

    fn parameters(&self) -> Parameters;

    /// The operation to authorize and audit instead of the call's own, if that depends on the message.
    fn specific_operation(&self) -> Option<&'static Operation> {
        None
    }

    /// The partition keys of a put. `None` also for one with a producer's name, which could lock out another producer.
    fn partition_keys(&self) -> Option<PartitionKeys> {
        None
    }

    fn operation() -> &'static Operation {
        Operation::grpc(Self::NAME.trim_end_matches("Request")).expect("a test finds a call without a row")
    }
}

/// These fields of a message.
macro_rules! fields {
    ($message:expr; $($field:ident)*) => {
        Parameters::new()$(.with(stringify!($field), &$message.$field))*
    };
}

/// Messages that do what their name says to the stream `stream_name`, each with its other audited fields.
macro_rules! on_a_stream {
    ($($message:ident($($field:ident)*))*) => {
        $(impl ApiRequest for v1::$message {
            fn intent(&self, _: &Service) -> Result<Intent, Error> {
                Ok(Intent::On(Target::Stream(stream_name(&self.stream_name)?)))
            }

            fn parameters(&self) -> Parameters {
                fields!(self; stream_name $($field)*)
            }
        })*
    };
}

/// Messages that do what their name says to the cluster, each with its audited fields.
macro_rules! on_the_cluster {
    ($($message:ident($($field:ident)*))*) => {
        $(impl ApiRequest for v1::$message {
            fn intent(&self, _: &Service) -> Result<Intent, Error> {
                Ok(Intent::On(Target::Cluster))
            }

            fn parameters(&self) -> Parameters {
                fields!(self; $($field)*)
            }
        })*
    };
}

/// Messages that write to the stream `stream_name`, each with the way to its partition keys.
macro_rules! puts {
    ($($message:ident: $keys:expr;)*) => {
        $(impl ApiRequest for v1::$message {
            fn intent(&self, _: &Service) -> Result<Intent, Error> {
                Ok(Intent::On(Target::Stream(stream_name(&self.stream_name)?)))
            }

            fn parameters(&self) -> Parameters {
                fields!(self; stream_name)
            }

            fn partition_keys(&self) -> Option<PartitionKeys> {
                $keys(self)
            }
        })*
    };
}

puts! {
    AppendSlicesRequest: keys_of_slices;
    PutRecordRequest: key_of_record;
    PutRecordsRequest: keys_of_records;
}

fn keys_of_slices(put: &v1::AppendSlicesRequest) -> Option<PartitionKeys> {
    if put.producer.is_some() {
        return None;
    }
    let slices = from_slices(put.slices.clone()).ok()?;
    let records = Vec::from_iter(slices.iter().flat_map(|slice| slice.records.records()));
    PartitionKeys::of(records.iter().map(|record| (record.partition_key.as_str(), &record.data)))
}

fn key_of_record(put: &v1::PutRecordRequest) -> Option<PartitionKeys> {
    PartitionKeys::of([(&put.partition_key, &put.data)])
}

fn keys_of_records(put: &v1::PutRecordsRequest) -> Option<PartitionKeys> {
    if put.producer.is_some() {
        return None;
    }
    PartitionKeys::of(put.records.iter().map(|record| (&record.partition_key, &record.data)))
}

on_a_stream! {
    CommitLeaseRequest(group_name member shard_id)
    ConsumerGroupHeartbeatRequest(group_name member)
    DeleteStreamRequest()
    DescribeAttributesRequest()
    DescribeConsumerGroupsRequest(group_name)
    DescribeShardContentsRequest()
    DescribeShardLoadsRequest()
    DescribeStreamRequest()
    DescribeStreamStorageRequest()
    FetchRecordsRequest(shard_id reader)
    GetShardIteratorRequest(shard_id)
    ListShardsRequest()
    MergeShardsRequest(shard_to_merge adjacent_shard_to_merge)
    OpenProducerRequest(producer)
    ReadMirrorRequest()
    SetDeletionProtectionRequest(enabled)
    SplitShardRequest(shard_to_split new_starting_hash_key)
    UpdateShardCountRequest(target_shard_count)
    WatchShardsRequest()
    WriteMirrorRequest()
}

on_the_cluster! {
    AcceptLossRequest(group stream_id first_object last_object withdraw)
    AcceptTimeRequest(node_id)
    ClusterStatusRequest()
    DebugNodeRequest()
    ConfigureBalancerRequest(automatic maintenance_ms)
    ConfigureTieringRequest(disabled)
    DescribeBalancerRequest(rebalance)
    DescribeKeyedStateRequest()
    DescribeNodeKeysRequest()
    DescribeStorageRequest()
    DrainNodeRequest(node_id cancel dry_run)
    JoinClusterRequest(zone host new_zone)
    ListObjectsRequest(group after)
    MoveKeyedStateRequest(from_group to_group percent)
    MoveShardsRequest(stream_name shard_ids to_group)
    NodeStatusRequest()
    PlanReplacementRequest(from_node to_node)
    ReadCatalogRequest()
    ReadLogRequest(group from_index to_index)
    ReadObjectRequest(group object from_byte)
    RebalanceRequest(cancel dry_run)
    RecordBackupRequest(cluster_id age_ms)
    RemoveNodeRequest(node_id)
    ReplaceNodeRequest(from_node to_node force)
    ReplicateRequest(dry_run)
    SafeToStopRequest(node_ids zone)
    StopNodeRequest(node_id)
    StoreResourceStateRequest(kind name)
    TransferLeaderRequest(group to_node)
    UpgradeClusterRequest(finalize)
    VerifyReplicasRequest(group from_index to_index)
    WorkerHeartbeatRequest(worker)
}

impl ApiRequest for v1::CreateStreamRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        new_stream(self.clone()).map(Intent::CreateStream)
    }

    fn parameters(&self) -> Parameters {
        fields!(self; stream_name shard_count)
            .with("retentionMs", given(self.retention_ms))
            .with("localRetentionMs", self.local_retention_ms)
            .with("mode", (self.mode != 0).then(|| self.mode().as_str_name()))
            .with("limits", self.limits.map(limits))
            .with("tags", from_tags(self.tags.clone()))
    }
}

impl ApiRequest for v1::UpdateStreamRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::UpdateStream(stream_name(&self.stream_name)?, stream_change(self)?))
    }

    fn parameters(&self) -> Parameters {
        fields!(self; stream_name)
            .with("retentionMs", given(self.retention_ms))
            .with("localRetentionMs", self.local_retention_ms)
            .with("limits", self.changed_limits.or(self.limits).map(limits))
            .with("resetsOtherLimits", (self.limits.is_some() && self.changed_limits.is_none()).then_some(true))
            .with("autoscale", self.autoscale.map(|bounds| fields!(bounds; min_shards max_shards)))
    }
}

impl ApiRequest for v1::ChangeAttributesRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::ChangeAttribute(stream_name(&self.stream_name)?, from_change(self.clone())?))
    }

    fn parameters(&self) -> Parameters {
        use v1::change_attributes_request::Change;
        let named = |change: &str| fields!(self; stream_name consumer_name).with("change", change);
        match &self.change {
            None => named(""),
            Some(Change::Tags(tags)) => {
                named("Tags").with("tags", from_tags(tags.set.clone())).with("remove", &tags.remove)
            }
            Some(Change::Policy(v1::PolicyChange { policy: None })) => named("DeletePolicy"),
            Some(Change::Policy(change)) => named("PutPolicy").with("policy", &change.policy),
            Some(Change::Encryption(v1::EncryptionChange { key: None })) => named("StopEncryption"),
            Some(Change::Encryption(change)) => named("StartEncryption").with("keyId", &change.key),
            Some(Change::ShardMetrics(change)) => named("ShardMetrics")
                .with("enable", change.enable().map(|metric| metric.as_str_name()).collect::<Value>())
                .with("disable", change.disable().map(|metric| metric.as_str_name()).collect::<Value>()),
            Some(Change::Mode(mode)) => {
                named("Mode").with("mode", v1::StreamMode::try_from(*mode).unwrap_or_default().as_str_name())
            }
            Some(Change::WarmMibps(mibps)) => named("WarmThroughput").with("warmThroughputMiBps", mibps),
            Some(Change::Register(new)) => {
                named("RegisterConsumer").with("consumerName", &new.name).with("tags", from_tags(new.tags.clone()))
            }
            Some(Change::Deregister(name)) => named("DeregisterConsumer").with("consumerName", name),
            Some(Change::OnlyProducer(change)) => named("OnlyProducer").with("producer", &change.producer),
            Some(Change::Compression(is_on)) => named("Compression").with("enabled", is_on),
            Some(Change::EvenDistribution(is_even)) => named("EvenDistribution").with("enabled", is_even),
        }
    }
}

impl ApiRequest for v1::ListStreamsRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::ListStreams(self.namespace.clone()))
    }

    fn parameters(&self) -> Parameters {
        fields!(self; namespace)
    }
}

impl ApiRequest for v1::GetRecordsRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::OnIterator(self.shard_iterator.clone()))
    }

    fn parameters(&self) -> Parameters {
        fields!(self; reader)
    }
}

impl ApiRequest for v1::SubscribeToShardRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::Subscribe(stream_name(&self.stream_name)?, Reader::subscriber(&self.consumer, &self.reader)))
    }

    fn parameters(&self) -> Parameters {
        fields!(self; stream_name shard_id consumer)
    }
}

impl ApiRequest for v1::ChangeConsumerGroupRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::On(Target::Stream(stream_name(&self.stream_name)?)))
    }

    fn parameters(&self) -> Parameters {
        let position = self.reset_to.as_ref().map(|to| {
            fields!(to; sequence_number)
                .with("type", to.r#type().as_str_name())
                .with("timestampMs", given(to.timestamp_ms))
        });
        fields!(self; stream_name group_name delete force).with("resetTo", position)
    }
}

impl ApiRequest for v1::SwitchMirrorRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::On(Target::Stream(stream_name(&self.stream_name)?)))
    }

    fn parameters(&self) -> Parameters {
        let named = |change: &str| fields!(self; stream_name).with("change", change);
        match calls::decode::<Request<SwitchCall>>(&self.body).map(|request| request.call) {
            Ok(SwitchCall::Fence { .. }) => named("Fence"),
            Ok(SwitchCall::Promote { is_forced, .. }) => named("Promote").with("forced", is_forced),
            Err(_) => named(""),
        }
    }
}

impl ApiRequest for v1::UpdateAccountRequest {
    fn intent(&self, service: &Service) -> Result<Intent, Error> {
        let only_reads = self.quota.is_none() && self.stored_bytes_max.is_none();
        match self.committed {
            Some(_) => namespace(service, self).map(Intent::Commit),
            None if only_reads && self.namespace.is_empty() => Ok(Intent::DescribeAccount(self.account.clone())),
            None => Ok(Intent::On(Target::Cluster)),
        }
    }

    fn parameters(&self) -> Parameters {
        let quota = self.quota.map(|quota| json!({ "streams": quota.streams, "shards": quota.shards }));
        fields!(self; namespace account region committed stored_bytes_max).with("quota", quota)
    }
}

impl ApiRequest for v1::DescribeAccessRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::Access(String::new()))
    }

    fn parameters(&self) -> Parameters {
        Parameters::new()
    }
}

impl ApiRequest for v1::ExplainAccessRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::Access(self.account.clone()))
    }

    fn parameters(&self) -> Parameters {
        fields!(self; user action stream_name)
    }
}

impl ApiRequest for v1::ChangeAccessRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        use v1::change_access_request::Change;
        Ok(Intent::Access(match &self.change {
            Some(Change::PutUser(user)) => user.account.clone(),
            Some(Change::DeleteUser(user)) => user.account.clone(),
            Some(Change::CreateKey(key)) => key.account.clone(),
            Some(Change::PutRole(role)) => role.account.clone(),
            Some(Change::DeleteRole(role)) => role.account.clone(),
            // The service checks whose key it is.
            Some(Change::DeleteKey(_)) | None => String::new(),
        }))
    }

    fn parameters(&self) -> Parameters {
        use v1::change_access_request::Change;
        let named = |change: &str| Parameters::new().with("change", change);
        let on_user = |change, account, user| named(change).with("account", account).with("userName", user);
        match &self.change {
            None => Parameters::new(),
            Some(Change::PutUser(user)) => on_user("PutUser", &user.account, &user.name).with("policy", &user.policy),
            Some(Change::DeleteUser(user)) => on_user("DeleteUser", &user.account, &user.name),
            Some(Change::CreateKey(key)) => {
                on_user("CreateKey", &key.account, &key.user).with("validMs", given(key.valid_ms))
            }
            Some(Change::PutRole(role)) => fields!(role; account issuer audience records_per_s bytes_per_s)
                .with("change", "PutRole")
                .with("roleName", &role.name)
                .with("policy", &role.policy),
            Some(Change::DeleteRole(role)) => {
                named("DeleteRole").with("account", &role.account).with("roleName", &role.name)
            }
            // Somebody may have pasted the whole ID:SECRET.
            Some(Change::DeleteKey(key)) => named("DeleteKey").with("accessKeyId", key.id.split(':').next()),
        }
    }
}

/// What the audit log keeps of a response with a new access key.
pub fn created_key(response: &v1::ChangeAccessResponse) -> Parameters {
    Parameters::new().with("accessKeyId", &response.key_id)
}

/// For fields in which 0 means "not given".
fn given(number: u64) -> Option<u64> {
    (number > 0).then_some(number)
}

fn limits(limits: v1::StreamLimits) -> Parameters {
    Parameters::new()
        .with("writeBytesPerS", given(limits.write_bytes_per_s))
        .with("writeRecordsPerS", given(limits.write_records_per_s))
        .with("readBytesPerS", given(limits.read_bytes_per_s))
        .with("readCallsPerS", given(limits.read_calls_per_s))
        .with("maxRecordBytes", given(limits.max_record_bytes))
}
