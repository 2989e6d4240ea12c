//! Administrative calls to a node: the request of each, and what the history keeps of its answer.

use braid_proto::v1::{self, braid_client::BraidClient, change_attributes_request::Change};
use braid_stream::{HashKey, HashRange, SequenceNumber};
use braid_transport::Channel;
use futures_util::future::BoxFuture;
use tonic::{Request, Response, Status as GrpcStatus};

use super::NodeClient;
use crate::history::{
    Admin, AdminDone, Call, Failed, Listing, OpId, OpenAt, Recorder, Returned, ShardFacts, Status, StreamFacts,
};

/// Pages per listing. No workload has enough shards or streams to reach this.
const PAGES_MAX: usize = 100;

type Node = BraidClient<Channel>;
type Done = Result<AdminDone, Failed>;

impl NodeClient {
    pub async fn admin(&self, node: usize, call: Admin) -> Done {
        let op = self.invoke(node, Call::Admin(call.clone()));
        let result = self.administer_boxed(node, op, call).await;
        self.recorder.returned(
            op,
            match &result {
                Ok(done) => Returned::Admin(done.clone()),
                Err(failed) => Returned::Failed(failed.clone()),
            },
        );
        result
    }

    /// Boxed, so that the workloads share one copy of its code (ADR 3).
    #[inline(never)]
    fn administer_boxed(&self, node: usize, op: OpId, call: Admin) -> BoxFuture<'_, Done> {
        Box::pin(self.administer(node, op, call))
    }

    async fn administer(&self, node: usize, op: OpId, call: Admin) -> Done {
        match call {
            Admin::Create { stream, shards, retention_ms } => self.create(node, &stream, shards, retention_ms).await,
            Admin::Update { stream, retention_ms } => self.update_retention(node, &stream, retention_ms).await,
            Admin::OnlyProducer { stream, producer } => self.only_producer(node, &stream, producer.as_deref()).await,
            Admin::Encrypt { stream, on } => self.encrypt(node, &stream, on).await,
            Admin::Delete { stream } => self.delete(node, &stream).await,
            Admin::Describe { stream } => self.describe(node, op, &stream).await,
            Admin::ListStreams => self.list_streams(node, op).await,
            Admin::ListShards { stream } => self.list_shards(node, op, &stream, None).await,
            Admin::ListOpen { stream, at } => self.list_shards(node, op, &stream, Some(open_at(at))).await,
            Admin::Split { stream, shard, at } => self.split(node, &stream, &shard, at).await,
            Admin::Merge { stream, shard, adjacent } => self.merge(node, &stream, &shard, &adjacent).await,
            Admin::Scale { stream, shards, halves } => self.scale(node, &stream, shards, halves).await,
            Admin::Autoscale { stream, bounds } => self.autoscale(node, &stream, bounds).await,
            Admin::TransferLeader { group, to } => self.transfer_leader(node, group, to).await,
            Admin::Drain { node: drained, cancel } => self.drain(node, drained, cancel).await,
            Admin::Rebalance => self.rebalance(node).await,
            Admin::MoveShards { stream, shards, to } => {
                let shard_ids = shards.iter().map(ToString::to_string).collect();
                let request = v1::MoveShardsRequest { stream_name: stream.to_string(), shard_ids, to_group: to };
                self.accept(node, request, |mut node, request| async move { node.move_shards(request).await }).await
            }
            Admin::SafeToStop { nodes } => self.safe_to_stop(node, op, nodes).await,
            Admin::SetQuota { namespace, shards } => self.set_quota(node, &namespace, shards).await,
            Admin::Upgrade { finalize } => self.upgrade(node, finalize).await,
            Admin::ClusterStatus => self.groups_of(node).await.map(|_| AdminDone::Status),
        }
    }

    /// A call whose answer only says that the node accepted it.
    async fn accept<M, T, Fut>(&self, node: usize, request: M, send: impl FnOnce(Node, Request<M>) -> Fut) -> Done
    where
        Fut: Future<Output = Result<Response<T>, GrpcStatus>>,
    {
        self.ask(node, request, send).await.map(|_| AdminDone::Accepted)
    }

    async fn create(&self, node: usize, stream: &str, shards: u32, retention_ms: u64) -> Done {
        let request = v1::CreateStreamRequest {
            stream_name: stream.to_owned(),
            shard_count: shards,
            retention_ms,
            tags: vec![v1::Tag { key: "made-by".into(), value: "the simulator".into() }],
            ..v1::CreateStreamRequest::default()
        };
        self.accept(node, request, |mut node, request| async move { node.create_stream(request).await }).await
    }

    async fn update_retention(&self, node: usize, stream: &str, retention_ms: u64) -> Done {
        let request = v1::UpdateStreamRequest { stream_name: stream.to_owned(), retention_ms, ..Default::default() };
        self.update_stream(node, request).await
    }

    async fn encrypt(&self, node: usize, stream: &str, on: bool) -> Done {
        let key = on.then(|| "alias/aws/kinesis".to_owned());
        self.change(node, stream, Change::Encryption(v1::EncryptionChange { key })).await
    }

    async fn only_producer(&self, node: usize, stream: &str, producer: Option<&str>) -> Done {
        let producer = producer.map(str::to_owned);
        self.change(node, stream, Change::OnlyProducer(v1::OnlyProducerChange { producer })).await
    }

    async fn change(&self, node: usize, stream: &str, change: Change) -> Done {
        let request =
            v1::ChangeAttributesRequest { stream_name: stream.to_owned(), change: Some(change), ..Default::default() };
        self.accept(node, request, |mut node, request| async move { node.change_attributes(request).await }).await
    }

    async fn autoscale(&self, node: usize, stream: &str, bounds: Option<(u32, u32)>) -> Done {
        let (min_shards, max_shards) = bounds.unwrap_or((0, 0));
        let autoscale = Some(v1::Autoscale { min_shards, max_shards });
        let request = v1::UpdateStreamRequest { stream_name: stream.to_owned(), autoscale, ..Default::default() };
        self.update_stream(node, request).await
    }

    async fn update_stream(&self, node: usize, request: v1::UpdateStreamRequest) -> Done {
        self.accept(node, request, |mut node, request| async move { node.update_stream(request).await }).await
    }

    async fn delete(&self, node: usize, stream: &str) -> Done {
        let request = v1::DeleteStreamRequest { stream_name: stream.to_owned() };
        self.accept(node, request, |mut node, request| async move { node.delete_stream(request).await }).await
    }

    async fn describe(&self, node: usize, op: OpId, stream: &str) -> Done {
        let request = v1::DescribeStreamRequest { stream_name: stream.to_owned() };
        let describe = |mut node: Node, request| async move { node.describe_stream(request).await };
        match self.ask(node, request, describe).await?.stream {
            Some(stream) => Ok(AdminDone::Stream(self.stream_facts(&stream))),
            None => Err(self.nonsense(op, "no stream in the answer".to_owned())),
        }
    }

    async fn split(&self, node: usize, stream: &str, shard: &str, at: Option<HashKey>) -> Done {
        let request = v1::SplitShardRequest {
            stream_name: stream.to_owned(),
            shard_to_split: shard.to_owned(),
            new_starting_hash_key: at.map_or_else(String::new, |at| at.to_string()),
        };
        self.accept(node, request, |mut node, request| async move { node.split_shard(request).await }).await
    }

    async fn merge(&self, node: usize, stream: &str, shard: &str, adjacent: &str) -> Done {
        let request = v1::MergeShardsRequest {
            stream_name: stream.to_owned(),
            shard_to_merge: shard.to_owned(),
            adjacent_shard_to_merge: adjacent.to_owned(),
        };
        self.accept(node, request, |mut node, request| async move { node.merge_shards(request).await }).await
    }

    async fn scale(&self, node: usize, stream: &str, shards: u32, halves: bool) -> Done {
        let scaling = if halves { v1::ScalingType::Halves } else { v1::ScalingType::EqualShares };
        let request = v1::UpdateShardCountRequest {
            stream_name: stream.to_owned(),
            target_shard_count: shards,
            scaling_type: scaling.into(),
            unbounded: true,
        };
        self.accept(node, request, |mut node, request| async move { node.update_shard_count(request).await }).await
    }

    async fn transfer_leader(&self, node: usize, group: u32, to: u64) -> Done {
        let request = v1::TransferLeaderRequest { group, to_node: to };
        let transfer = |mut node: Node, request| async move { node.transfer_leader(request).await };
        let answer = self.ask(node, request, transfer).await?;
        Ok(AdminDone::Transferred { leader: answer.leader_node, term: answer.term })
    }

    async fn drain(&self, node: usize, drained: u64, cancel: bool) -> Done {
        let request = v1::DrainNodeRequest { node_id: drained, cancel, dry_run: false };
        self.accept(node, request, |mut node, request| async move { node.drain_node(request).await }).await
    }

    async fn rebalance(&self, node: usize) -> Done {
        let request = v1::RebalanceRequest::default();
        self.accept(node, request, |mut node, request| async move { node.rebalance(request).await }).await
    }

    async fn safe_to_stop(&self, node: usize, op: OpId, stopped: Vec<u64>) -> Done {
        let request = v1::SafeToStopRequest { node_ids: stopped, ..Default::default() };
        let may = |mut node: Node, request| async move { node.safe_to_stop(request).await };
        let answer = self.ask(node, request, may).await?;
        if answer.safe != answer.reasons.is_empty() {
            return Err(self.nonsense(op, format!("safe: {}, because {:?}", answer.safe, answer.reasons)));
        }
        Ok(AdminDone::StopAnswered { reasons: answer.reasons })
    }

    async fn set_quota(&self, node: usize, namespace: &str, shards: u32) -> Done {
        let quota = Some(v1::Quota { streams: None, shards: Some(shards) });
        // Half of the quotas limit bytes too, and the others remove that limit.
        let stored_bytes_max = Some(u64::from(shards % 2) << 20);
        let request =
            v1::UpdateAccountRequest { namespace: namespace.into(), quota, stored_bytes_max, ..Default::default() };
        self.accept(node, request, |mut node, request| async move { node.update_account(request).await }).await
    }

    async fn upgrade(&self, node: usize, finalize: bool) -> Done {
        let upgrade = |mut node: Node, request| async move { node.upgrade_cluster(request).await };
        let answer = self.ask(node, v1::UpgradeClusterRequest { finalize }, upgrade).await?;
        Ok(AdminDone::Levels { in_force: answer.feature_level, known: answer.known_level })
    }

    /// The data groups and their nodes, according to this node.
    pub async fn groups_of(&self, node: usize) -> Result<Vec<(u32, Vec<u64>)>, Failed> {
        let status = |mut node: Node, request| async move { node.cluster_status(request).await };
        let answer = self.ask(node, v1::ClusterStatusRequest {}, status).await?;
        let nodes = |it: &v1::GroupStatus| it.replicas.iter().map(|replica| replica.node_id).collect();
        Ok(answer.groups.iter().map(|it| (it.group, nodes(it))).collect())
    }

    async fn list_streams(&self, node: usize, op: OpId) -> Done {
        let (mut streams, mut next_token) = (Vec::new(), String::new());
        for _ in 0..PAGES_MAX {
            let request = v1::ListStreamsRequest { next_token, ..v1::ListStreamsRequest::default() };
            let list = |mut node: Node, request| async move { node.list_streams(request).await };
            let page = self.ask(node, request, list).await?;
            streams.extend(page.streams.iter().map(|it| self.stream_facts(it)));
            next_token = page.next_token;
            if next_token.is_empty() {
                return Ok(AdminDone::Streams(streams));
            }
        }
        Err(self.nonsense(op, format!("no last page after {PAGES_MAX}")))
    }

    async fn list_shards(&self, node: usize, op: OpId, stream: &str, filter: Option<v1::ShardFilter>) -> Done {
        let (mut shards, mut next_token) = (Vec::new(), String::new());
        for nth in 0..PAGES_MAX {
            let request = v1::ListShardsRequest {
                stream_name: stream.to_owned(),
                max_results: 0,
                next_token,
                // Only in the first request: the token contains it.
                shard_filter: filter.clone().filter(|_| nth == 0),
            };
            let list = |mut node: Node, request| async move { node.list_shards(request).await };
            let page = self.ask(node, request, list).await?;
            for shard in &page.shards {
                match shard_facts(&self.recorder, shard) {
                    Ok(facts) => shards.push(facts),
                    Err(why) => return Err(self.nonsense(op, why)),
                }
            }
            next_token = page.next_token;
            if next_token.is_empty() {
                return Ok(AdminDone::Shards(Listing { shards, at_once: nth == 0 }));
            }
        }
        Err(self.nonsense(op, format!("no last page after {PAGES_MAX}")))
    }

    fn stream_facts(&self, it: &v1::StreamDescription) -> StreamFacts {
        StreamFacts {
            name: self.recorder.intern(&it.stream_name),
            status: match it.status() {
                v1::StreamStatus::Creating => Status::Creating,
                v1::StreamStatus::Active => Status::Active,
                v1::StreamStatus::Updating => Status::Updating,
                v1::StreamStatus::Deleting => Status::Deleting,
                v1::StreamStatus::Unspecified => Status::Odd,
            },
            created_ms: it.created_ms,
            retention_ms: it.retention_ms,
            open_shards: it.open_shard_count,
            encrypted: it.encrypted,
            only_producer: self.recorder.intern(&it.only_producer),
        }
    }
}

fn open_at(at: OpenAt) -> v1::ShardFilter {
    use v1::shard_filter::Type;
    let (kind, timestamp_ms) = match at {
        OpenAt::Latest => (Type::AtLatest, 0),
        OpenAt::TrimHorizon => (Type::AtTrimHorizon, 0),
        OpenAt::Time(ms) => (Type::AtTimestamp, ms),
    };
    v1::ShardFilter { r#type: kind.into(), timestamp_ms, ..Default::default() }
}

fn shard_facts(recorder: &Recorder, it: &v1::Shard) -> Result<ShardFacts, String> {
    let range = it.hash_key_range.as_ref().ok_or("a shard without a range")?;
    let key = |text: &str| HashKey::parse(text).map_err(|error| error.to_string());
    let range = HashRange::new(key(&range.starting_hash_key)?, key(&range.ending_hash_key)?);
    let numbers = it.sequence_number_range.as_ref().ok_or("a shard without sequence numbers")?;
    let number = |text: &str| SequenceNumber::parse(text).map_err(|error| error.to_string());
    let parents = [&it.parent_shard_id, &it.adjacent_parent_shard_id];
    Ok(ShardFacts {
        name: recorder.intern(&it.shard_id),
        range: range.map_err(|error| error.to_string())?,
        parents: parents.into_iter().filter(|name| !name.is_empty()).map(|name| recorder.intern(name)).collect(),
        starting: number(&numbers.starting_sequence_number)?,
        ending: match numbers.ending_sequence_number.as_str() {
            "" => None,
            text => Some(number(text)?),
        },
        group: it.group,
    })
}
