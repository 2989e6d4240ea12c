//! For random policies, the gRPC API, the Kinesis API and `explain` give the same verdict on every operation that both APIs have.

use std::collections::BTreeSet;

use braid_proto::v1::change_attributes_request::Change as Attribute;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tonic::Code;

use super::*;
use crate::support::sentinel::{create, iterator, put};

const SEEDS: std::ops::Range<u64> = 0..60;
const ABROAD: &str = "111122223333";
const HOUR_MS: u64 = 3_600_000;

/// None of these changes anything that a policy below depends on, so they can run in any order.
const OPERATIONS: &[&str] = &[
    "AddTagsToStream",
    "CreateStream",
    "DecreaseStreamRetentionPeriod",
    "DeleteResourcePolicy",
    "DeleteStream",
    "DeregisterStreamConsumer",
    "DescribeStream",
    "DisableEnhancedMonitoring",
    "EnableEnhancedMonitoring",
    "GetRecords",
    "GetShardIterator",
    "IncreaseStreamRetentionPeriod",
    "ListShards",
    "ListStreams",
    "MergeShards",
    "PutRecord",
    "PutRecords",
    "PutResourcePolicy",
    "RegisterStreamConsumer",
    "RemoveTagsFromStream",
    "SplitShard",
    "StartStreamEncryption",
    "StopStreamEncryption",
    "SubscribeToShard",
    "TagResource",
    "UntagResource",
    "UpdateMaxRecordSize",
    "UpdateShardCount",
    "UpdateStreamMode",
    "UpdateStreamRecordDistributionStrategy",
    "UpdateStreamWarmThroughput",
];

fn random_statement(rng: &mut ChaCha8Rng, resources: &[&str]) -> Value {
    let patterns = [
        "*",
        "kinesis:*",
        "kinesis:*Stream*",
        "kinesis:Put*",
        "kinesis:Get*",
        "braid:*",
        "braid:UpdateStream",
        "braid:ChangeAttributes",
    ];
    let mut actions: Vec<String> = OPERATIONS.sample(rng, 8).map(|name| format!("kinesis:{name}")).collect();
    actions.push(patterns.choose(rng).unwrap().to_string());
    let conditions = [
        json!({ "StringEquals": { "aws:ResourceTag/team": "web" } }),
        json!({ "StringNotEquals": { "aws:ResourceTag/team": "web" } }),
        json!({ "StringLikeIfExists": { "aws:ResourceTag/team": "data*" } }),
        json!({ "Bool": { "aws:SecureTransport": rng.random_bool(0.5) } }),
    ];
    let mut either = |usual, rare| if rng.random_bool(0.75) { usual } else { rare };
    let (effect, action, resource) =
        (either("Allow", "Deny"), either("Action", "NotAction"), either("Resource", "NotResource"));
    let statement = json!({ "Effect": effect, action: actions, resource: resources.choose(rng) });
    if rng.random_bool(0.3) { with(statement, "Condition", conditions.choose(rng).cloned()) } else { statement }
}

/// What the calls name: the stream `ann-s`, and its consumer `app`.
struct Fixture {
    node: Secured,
    consumer_arn: String,
    grpc_iterator: String,
    aws_iterator: Value,
}

/// One request, in three forms. The gRPC call has been made.
struct Forms {
    is_denied_by_grpc: bool,
    aws_input: Value,
    explained: String,
}

impl Fixture {
    async fn call(&self, mut grpc: Client, account: &str, operation: &str) -> Forms {
        macro_rules! call {
            ($method:ident $message:ident { $($field:ident: $value:expr),* }) => {{
                let mut message = v1::$message { $($field: $value.into(),)* ..Default::default() };
                message.stream_name.push_str("ann-s");
                grpc.$method(message).await.map(drop)
            }};
        }
        macro_rules! change {
            ($consumer:expr, $change:expr) => {
                call!(change_attributes ChangeAttributesRequest { consumer_name: $consumer, change: $change })
            };
        }
        let on = |input| with(input, "StreamARN", arn("ann-s"));
        let tag = || {
            Attribute::Tags(v1::TagsChange {
                set: vec![v1::Tag { key: "k".into(), value: "v".into() }],
                remove: vec![],
            })
        };
        let untag = || Attribute::Tags(v1::TagsChange { set: vec![], remove: vec!["k".into()] });
        let encrypt = |key: Option<&str>| Attribute::Encryption(v1::EncryptionChange { key: key.map(Into::into) });
        let metrics = |enable, disable| Attribute::ShardMetrics(v1::ShardMetricsChange { enable, disable });
        let (kms, all) =
            (on(json!({ "EncryptionType": "KMS", "KeyId": "k" })), on(json!({ "ShardLevelMetrics": ["ALL"] })));
        let (record, consumer) = (json!({ "PartitionKey": "k", "Data": "" }), &self.consumer_arn);
        let explained = match operation {
            "CreateStream" if account != HOME => format!("{account}.us-east-1/ann-s"),
            "DeleteStream" => "ann-gone".into(),
            "DeleteResourcePolicy" | "DeregisterStreamConsumer" => "ann-s/consumer/gone".into(),
            "SubscribeToShard" | "TagResource" | "UntagResource" => "ann-s/consumer/app".into(),
            "ListStreams" => String::new(),
            _ => "ann-s".into(),
        };
        let stream_name = explained.clone();
        let (result, aws_input) = match operation {
            "AddTagsToStream" => (change!("", tag()), on(json!({ "Tags": { "k": "v" } }))),
            "RemoveTagsFromStream" => (change!("", untag()), on(json!({ "TagKeys": ["k"] }))),
            "TagResource" => (change!("app", tag()), json!({ "ResourceARN": consumer, "Tags": { "k": "v" } })),
            "UntagResource" => (change!("app", untag()), json!({ "ResourceARN": consumer, "TagKeys": ["k"] })),
            "CreateStream" => (
                grpc.create_stream(v1::CreateStreamRequest { stream_name, shard_count: 1, ..Default::default() })
                    .await
                    .map(drop),
                json!({ "StreamName": "ann-s", "ShardCount": 1 }),
            ),
            "DeleteStream" => (
                grpc.delete_stream(v1::DeleteStreamRequest { stream_name }).await.map(drop),
                json!({ "StreamARN": arn("ann-gone") }),
            ),
            "DecreaseStreamRetentionPeriod" => (
                call!(update_stream UpdateStreamRequest { retention_ms: 1_u64 }),
                on(json!({ "RetentionPeriodHours": 24 })),
            ),
            "IncreaseStreamRetentionPeriod" => (
                call!(update_stream UpdateStreamRequest { retention_ms: 48 * HOUR_MS }),
                on(json!({ "RetentionPeriodHours": 48 })),
            ),
            "UpdateMaxRecordSize" => {
                let limits = v1::StreamLimits { max_record_bytes: 2 << 20, ..Default::default() };
                (call!(update_stream UpdateStreamRequest { limits: limits }), on(json!({ "MaxRecordSizeInKiB": 1024 })))
            }
            "PutResourcePolicy" => (
                change!("", Attribute::Policy(v1::PolicyChange { policy: Some("malformed".into()) })),
                json!({ "ResourceARN": arn("ann-s"), "Policy": "malformed" }),
            ),
            "DeleteResourcePolicy" => (
                change!("gone", Attribute::Policy(v1::PolicyChange { policy: None })),
                json!({ "ResourceARN": arn("ann-s/consumer/gone:1") }),
            ),
            "RegisterStreamConsumer" => (
                change!("", Attribute::Register(v1::RegisterConsumer { name: "app".into(), tags: vec![] })),
                on(json!({ "ConsumerName": "app" })),
            ),
            "DeregisterStreamConsumer" => {
                (change!("", Attribute::Deregister("gone".into())), on(json!({ "ConsumerName": "gone" })))
            }
            "DescribeStream" => (call!(describe_stream DescribeStreamRequest {}), on(json!({}))),
            "EnableEnhancedMonitoring" => (change!("", metrics(vec![1], vec![])), all),
            "DisableEnhancedMonitoring" => (change!("", metrics(vec![], vec![1])), all),
            "GetRecords" => {
                let message =
                    v1::GetRecordsRequest { shard_iterator: self.grpc_iterator.clone(), ..Default::default() };
                (grpc.get_records(message).await.map(drop), self.aws_iterator.clone())
            }
            "GetShardIterator" => (
                call!(get_shard_iterator GetShardIteratorRequest {}),
                on(json!({ "ShardId": SHARD, "ShardIteratorType": "LATEST" })),
            ),
            "SubscribeToShard" => (
                call!(subscribe_to_shard SubscribeToShardRequest { consumer: "app" }),
                json!({ "ConsumerARN": consumer, "ShardId": SHARD, "StartingPosition": { "Type": "LATEST" } }),
            ),
            "ListShards" => (call!(list_shards ListShardsRequest {}), on(json!({}))),
            "ListStreams" => (grpc.list_streams(v1::ListStreamsRequest::default()).await.map(drop), json!({})),
            "MergeShards" => (
                call!(merge_shards MergeShardsRequest {}),
                on(json!({ "ShardToMerge": SHARD, "AdjacentShardToMerge": SHARD })),
            ),
            "SplitShard" => (
                call!(split_shard SplitShardRequest {}),
                on(json!({ "ShardToSplit": SHARD, "NewStartingHashKey": "0" })),
            ),
            "UpdateShardCount" => (
                call!(update_shard_count UpdateShardCountRequest {}),
                on(json!({ "TargetShardCount": 9, "ScalingType": "UNIFORM_SCALING" })),
            ),
            "PutRecord" => (grpc.put_record(put("ann-s", "k", "x")).await.map(drop), on(record)),
            "PutRecords" => (call!(put_records PutRecordsRequest {}), on(json!({ "Records": [record] }))),
            "StartStreamEncryption" => (change!("", encrypt(Some("k"))), kms),
            "StopStreamEncryption" => (change!("", encrypt(None)), kms),
            "UpdateStreamMode" => (
                change!("", Attribute::Mode(v1::StreamMode::Provisioned.into())),
                on(json!({ "StreamModeDetails": { "StreamMode": "PROVISIONED" } })),
            ),
            "UpdateStreamRecordDistributionStrategy" => (
                change!("", Attribute::EvenDistribution(false)),
                on(json!({ "RecordDistributionStrategy": "USER_PARTITION_KEY" })),
            ),
            "UpdateStreamWarmThroughput" => {
                (change!("", Attribute::WarmMibps(1)), on(json!({ "WarmThroughputMiBps": 1 })))
            }
            other => panic!("{other} has no request"),
        };
        Forms {
            is_denied_by_grpc: result.is_err_and(|status| status.code() == Code::PermissionDenied),
            aws_input,
            explained,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_apis_and_explain_agree() {
    let node = Secured::start().await;
    let mut owner = node.grpc(OWNER);
    create(&mut owner, "ann-s", 1).await;
    node.aws(OWNER, "AddTagsToStream", json!({ "StreamName": "ann-s", "Tags": { "team": "web" } })).await.unwrap();
    let users = [(HOME, node.user(HOME, "ann", &[]).await), (ABROAD, node.user(ABROAD, "ann", &[]).await)];
    let begun = owner.get_shard_iterator(iterator("ann-s", SHARD, v1::ShardIteratorType::Latest, "")).await;
    let mut fixture = Fixture {
        consumer_arn: node.consumer("ann-s", "app").await,
        grpc_iterator: begun.unwrap().into_inner().shard_iterator,
        aws_iterator: node.iterator("ann-s").await,
        node,
    };
    let mut seen = BTreeSet::new();
    for seed in SEEDS {
        let (rng, node) = (&mut ChaCha8Rng::seed_from_u64(seed), &fixture.node);
        let (account, key) = &users[usize::from(rng.random_bool(0.25))];
        let resources =
            ["*", "*:stream/*", "*:stream/ann-s", "*/${aws:username}-*", "*/consumer/*", "*:cluster", "*:stream/other"];
        let own: Vec<Value> = (0..rng.random_range(1..5)).map(|_| random_statement(rng, &resources)).collect();
        node.set_user(account, "ann", &own).await.unwrap();
        for resource in [arn("ann-s"), fixture.consumer_arn.clone()] {
            let principals = ["*".into(), account.to_string(), format!("arn:aws:iam::{account}:user/ann")];
            let theirs = (0..rng.random_range(0..3)).map(|_| {
                with(random_statement(rng, &["*", &resource]), "Principal", json!({ "AWS": principals.choose(rng) }))
            });
            node.put_policy(&resource, &theirs.collect::<Vec<_>>()).await;
        }
        let (grpc, mut operations) = (node.grpc(key), OPERATIONS.to_vec());
        operations.shuffle(rng);
        for operation in operations {
            let forms = fixture.call(grpc.clone(), account, operation).await;
            let aws = node.aws(key, operation, forms.aws_input).await;
            let question = v1::ExplainAccessRequest {
                account: account.to_string(),
                user: "ann".into(),
                action: format!("kinesis:{operation}"),
                stream_name: forms.explained,
                source_address: String::new(),
            };
            let explained = owner.explain_access(question).await.unwrap().into_inner();
            let denials = [forms.is_denied_by_grpc, aws.as_ref().is_err_and(|body| body.contains("AccessDenied"))];
            assert_eq!(denials, [!explained.allowed; 2], "seed {seed}, {operation}: {explained:?}, {aws:?}");
            seen.insert((operation, explained.allowed));
        }
    }
    assert_eq!(seen.len(), 2 * OPERATIONS.len(), "each operation is both allowed and denied: {seen:?}");
    fixture.node.cluster.stop_all().await;
}
