//! A restriction holds or is refused, and a least-privilege policy is enough.

use braid_proto::v1::change_access_request::DeleteUser;
use braid_proto::v1::change_attributes_request::Change as Attribute;
use tonic::Code;

use super::*;
use crate::support::sentinel::{create, put};

const DENIED: &str = "AccessDeniedException";

fn everything() -> Value {
    statement("Allow", "*", "*")
}

fn change(stream: &str, change: Attribute) -> v1::ChangeAttributesRequest {
    v1::ChangeAttributesRequest { stream_name: stream.into(), change: Some(change), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_of_the_credentials_file_is_neither_changed_nor_deleted() {
    let mut node = Secured::start().await;
    let changed = node.set_user(HOME, "reader", &[everything()]).await.unwrap_err();
    let delete = DeleteUser { account: HOME.into(), name: "reader".into() };
    let deleted = node.change_access(Change::DeleteUser(delete)).await.unwrap_err();
    for refused in [changed, deleted] {
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
        assert!(refused.message().contains("credentials file"), "{refused:?}");
    }
    node.set_user("111122223333", "reader", &[everything()]).await.expect("another account's user");
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restrictions_hold_and_least_privilege_works() {
    let mut node = Secured::start().await;
    for stream in ["clicks", "ann-x"] {
        create(&mut node.grpc(OWNER), stream, 2).await;
    }
    node.aws(OWNER, "AddTagsToStream", json!({ "StreamName": "clicks", "Tags": { "team": "web" } })).await.unwrap();
    Box::pin(iterators_and_tokens_stand_for_their_stream(&node)).await;
    Box::pin(kcl_needs_only_its_consumers_and_indexes(&node)).await;
    Box::pin(a_deny_holds_wherever_its_effect_can_be_had(&node)).await;
    Box::pin(a_tables_tags_count(&node)).await;
    Box::pin(a_dry_run_fails_as_the_call_would(&node)).await;
    Box::pin(resource_policies_are_applied_or_refused(&node)).await;
    Box::pin(a_tenant_stays_within_its_account_and_quota(&node)).await;
    Box::pin(changes_of_different_limits_both_hold(&node)).await;
    Box::pin(the_right_to_delete_does_not_end_a_protection(&node)).await;
    Box::pin(the_rights_for_a_backup_are_enough_to_record_it(&node)).await;
    node.cluster.stop_all().await;
}

async fn iterators_and_tokens_stand_for_their_stream(node: &Secured) {
    let by_tag = with(everything(), "Condition", json!({ "StringEquals": { "aws:ResourceTag/team": "web" } }));
    let all_but = json!({ "Effect": "Deny", "Action": "*", "NotResource": arn("clicks") });
    let (id, secret) = OWNER.split_once(':').unwrap();
    let limits = braid_client::KeyLimits::new().stream("clicks");
    let limited = braid_client::AccessKey::new(id, secret).unwrap().limited(&limits).unwrap();
    let keys = [
        format!("{}:{}", limited.id(), limited.secret()),
        node.user(HOME, "by-name", &[statement("Allow", "*", "*:stream/clicks")]).await,
        node.user(HOME, "by-tag", &[by_tag]).await,
        node.user(HOME, "all-but", &[everything(), all_but]).await,
    ];
    for key in &keys {
        node.aws(key, "GetRecords", node.iterator("clicks").await).await.unwrap();
        let page = node.aws(key, "ListShards", json!({ "StreamName": "clicks", "MaxResults": 1 })).await.unwrap();
        node.aws(key, "ListShards", json!({ "NextToken": page["NextToken"] })).await.unwrap();
        node.refuses(key, "GetRecords", with(node.iterator("ann-x").await, "StreamARN", arn("clicks")), DENIED).await;
        node.refuses(key, "ListStreams", json!({}), DENIED).await;
        let commitment = json!({ "MinimumThroughputBillingCommitment": { "Status": "ENABLED" } });
        node.refuses(key, "UpdateAccountSettings", commitment, DENIED).await;
    }
}

async fn kcl_needs_only_its_consumers_and_indexes(node: &Secured) {
    let statements = [
        statement("Allow", "kinesis:DescribeStreamConsumer", arn("clicks/consumer/*")),
        statement("Allow", "dynamodb:Query", "*:table/app/index/*"),
        statement("Allow", "cloudwatch:PutMetricData", "*"),
    ];
    let key = node.user(HOME, "kcl", &statements).await;
    let named = json!({ "StreamARN": arn("clicks"), "ConsumerName": "app" });
    node.refuses(&key, "DescribeStreamConsumer", named.clone(), "ResourceNotFound").await;
    node.consumer("clicks", "app").await;
    node.aws(&key, "DescribeStreamConsumer", named).await.unwrap();
    let query = json!({ "TableName": "app", "KeyConditionExpression": "k = :k", "ExpressionAttributeValues": { ":k": { "S": "a" } } });
    node.refuses(&key, "dynamodb:Query", with(query.clone(), "IndexName", "owners"), "ResourceNotFound").await;
    node.refuses(&key, "dynamodb:Query", query, DENIED).await;
}

async fn a_deny_holds_wherever_its_effect_can_be_had(node: &Secured) {
    let actions = [
        "StopStreamEncryption",
        "DecreaseStreamRetentionPeriod",
        "AddTagsToStream",
        "ListTagsForStream",
        "UpdateShardCount",
    ];
    let statements = [
        everything(),
        statement("Deny", actions.map(|name| format!("kinesis:{name}")), "*"),
        statement("Deny", "kinesis:PutRecord", arn("${aws:username}-*")),
    ];
    let key = node.user(HOME, "ann", &statements).await;
    let mut ann = node.grpc(&key);
    let update = v1::UpdateStreamRequest { stream_name: "clicks".into(), ..Default::default() };
    let (retention_ms, autoscale) = (3_600_000, Some(v1::Autoscale { min_shards: 4, max_shards: 8 }));
    let new = v1::CreateStreamRequest { stream_name: "new".into(), shard_count: 1, retention_ms, ..Default::default() };
    let refusals = [
        ann.change_attributes(change("clicks", Attribute::Encryption(Default::default()))).await.err(),
        ann.update_stream(v1::UpdateStreamRequest { retention_ms, ..update.clone() }).await.err(),
        ann.update_stream(v1::UpdateStreamRequest { autoscale, ..update }).await.err(),
        ann.create_stream(new).await.err(),
        ann.put_record(put("ann-x", "k", "x")).await.err(),
    ];
    assert_eq!(refusals.map(|status| status.map(|status| status.code())), [Some(Code::PermissionDenied); 5]);
    ann.put_record(put("clicks", "k", "x")).await.unwrap();
    node.refuses(&key, "CreateStream", json!({ "StreamName": "new", "ShardCount": 1, "Tags": { "a": "b" } }), DENIED)
        .await;
    for (mut client, tags) in [(ann, 0), (node.grpc(OWNER), 1)] {
        let described = client.describe_stream(v1::DescribeStreamRequest { stream_name: "clicks".into() }).await;
        assert_eq!(described.unwrap().into_inner().stream.unwrap().tags.len(), tags);
        let described =
            client.describe_attributes(v1::DescribeAttributesRequest { stream_name: "clicks".into() }).await;
        assert_eq!(described.unwrap().into_inner().attributes.unwrap().tags.len(), tags);
    }
    let unknown = node.set_user(HOME, "ann", &[statement("Deny", "*", arn("${aws:userid}"))]).await.unwrap_err();
    assert!(unknown.message().contains("unknown policy variable"), "{unknown}");
}

async fn a_tables_tags_count(node: &Secured) {
    let is_live = json!({ "StringEquals": { "aws:ResourceTag/stage": "live" } });
    let key = node.user(HOME, "tester", &[everything(), with(statement("Deny", "*", "*"), "Condition", is_live)]).await;
    for stage in ["live", "test"] {
        let table = json!({
            "TableName": stage,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{ "AttributeName": "k", "AttributeType": "S" }],
            "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }],
            "Tags": [{ "Key": "stage", "Value": stage }],
        });
        node.aws(&key, "dynamodb:CreateTable", table).await.unwrap();
    }
    node.refuses(&key, "dynamodb:DeleteTable", json!({ "TableName": "live" }), DENIED).await;
    node.aws(&key, "dynamodb:DeleteTable", json!({ "TableName": "test" })).await.unwrap();
}

async fn a_dry_run_fails_as_the_call_would(node: &Secured) {
    let key = node.user(HOME, "dry", &[everything(), statement("Deny", "*", arn("ann-x"))]).await;
    let record = |stream| json!({ "StreamName": stream, "PartitionKey": "k", "Data": "" });
    let begin = |shard| json!({ "StreamName": "clicks", "ShardId": shard, "ShardIteratorType": "LATEST" });
    let consumer = node.consumer("clicks", "dry").await;
    let subscribe =
        |shard| json!({ "ConsumerARN": consumer, "ShardId": shard, "StartingPosition": { "Type": "LATEST" } });
    for (operation, input, why) in [
        ("PutRecord", record("clicks"), "DryRunOperation"),
        ("PutRecord", record("missing"), "ResourceNotFound"),
        ("PutRecords", json!({ "StreamName": "clicks", "Records": [record("")] }), "DryRunOperation"),
        ("GetShardIterator", begin(SHARD), "DryRunOperation"),
        ("GetShardIterator", begin("9"), "ResourceNotFound"),
        ("GetRecords", node.iterator("clicks").await, "DryRunOperation"),
        ("GetRecords", json!({ "ShardIterator": "junk" }), "InvalidArgument"),
        ("GetRecords", node.iterator("ann-x").await, DENIED),
        ("SubscribeToShard", subscribe(SHARD), "DryRunOperation"),
        ("SubscribeToShard", subscribe("9"), "ResourceNotFound"),
    ] {
        node.refuses(&key, operation, with(input, "DryRun", true), why).await;
    }
}

async fn resource_policies_are_applied_or_refused(node: &Secured) {
    let deny = |who: &str, resource: &str| with(statement("Deny", "*", resource), "Principal", json!({ "AWS": who }));
    for (text, why) in [
        ("{".into(), "EOF"),
        (policy(&[deny("*", "ann-x")]), "is not an ARN"),
        (policy(&[deny("*", &arn("clicks"))]), "would deny nothing"),
    ] {
        node.refuses(OWNER, "PutResourcePolicy", json!({ "ResourceARN": arn("ann-x"), "Policy": text }), why).await;
        let request = change("ann-x", Attribute::Policy(v1::PolicyChange { policy: Some(text) }));
        let refused = node.grpc(OWNER).change_attributes(request).await.unwrap_err();
        assert!(refused.code() == Code::InvalidArgument && refused.message().contains(why), "{refused}");
    }
    let (key, stream) = (node.user(HOME, "oidc=ann", &[everything()]).await, json!({ "StreamName": "ann-x" }));
    node.put_policy(&arn("ann-x"), &[deny(&format!("arn:aws:iam::{HOME}:role/oidc=ann"), "*")]).await;
    node.refuses(&key, "DescribeStream", stream.clone(), DENIED).await;
    node.put_policy(&arn("ann-x"), &[deny("*", "*")]).await;
    node.refuses(OWNER, "DeleteStream", stream.clone(), DENIED).await;
    node.refuses(&key, "DeleteResourcePolicy", json!({ "ResourceARN": arn("ann-x") }), DENIED).await;
    node.aws(OWNER, "DeleteResourcePolicy", json!({ "ResourceARN": arn("ann-x") })).await.unwrap();
    node.aws(OWNER, "DeleteStream", stream).await.unwrap();
}

async fn the_right_to_delete_does_not_end_a_protection(node: &Secured) {
    let protect = |enabled| v1::SetDeletionProtectionRequest { stream_name: "kept".into(), enabled };
    let stream = json!({ "StreamName": "kept" });
    create(&mut node.grpc(OWNER), "kept", 1).await;
    node.grpc(OWNER).set_deletion_protection(protect(true)).await.unwrap();
    let key = node.user(HOME, "deleter", &[statement("Allow", "kinesis:*", "*")]).await;
    node.refuses(&key, "DeleteStream", stream.clone(), "ResourceInUseException").await;
    node.refuses(OWNER, "DeleteStream", stream.clone(), "--deletion-protection off").await;
    let refused = node.grpc(&key).set_deletion_protection(protect(false)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    node.grpc(OWNER).set_deletion_protection(protect(false)).await.unwrap();
    node.aws(&key, "DeleteStream", stream).await.unwrap();
}

async fn the_rights_for_a_backup_are_enough_to_record_it(node: &Secured) {
    let key =
        node.user(HOME, "backup", &[statement("Allow", json!(["braid:ReadLog", "braid:ReadCatalog"]), "*")]).await;
    let cluster_id = node.grpc(&key).read_catalog(v1::ReadCatalogRequest {}).await.unwrap().into_inner().cluster_id;
    let request = v1::RecordBackupRequest { cluster_id, age_ms: 0 };
    node.grpc(&key).record_backup(request.clone()).await.unwrap();
    let other = node.user(HOME, "no-backup", &[statement("Allow", "kinesis:*", "*")]).await;
    assert_eq!(node.grpc(&other).record_backup(request).await.unwrap_err().code(), Code::PermissionDenied);
}

async fn a_tenant_stays_within_its_account_and_quota(node: &Secured) {
    const TENANT: &str = "111122223333";
    let set_quota = async |account: &str, shards| {
        let quota = Some(v1::Quota { streams: None, shards });
        let request = v1::UpdateAccountRequest { account: account.into(), quota, ..Default::default() };
        node.grpc(OWNER).update_account(request).await.unwrap().into_inner()
    };
    let mut tenant = node.grpc(&node.user(TENANT, "root", &[everything()]).await);
    for (account, mut client) in [(TENANT, tenant.clone()), (HOME, node.grpc(OWNER))] {
        set_quota(account, Some(2)).await;
        let stream_name = format!("{account}.eu-west-1/large");
        let refused =
            client.create_stream(v1::CreateStreamRequest { stream_name, shard_count: 10, ..Default::default() }).await;
        assert!(refused.unwrap_err().message().contains("quota"));
    }
    set_quota(HOME, None).await;
    let stream_name = format!("{TENANT}.us-east-1/small");
    create(&mut tenant, &stream_name, 1).await;
    create(&mut tenant, &format!("{TENANT}.eu-west-1/small"), 1).await;
    assert_eq!(set_quota(TENANT, Some(2)).await.open_shards, 2);
    let listed = tenant.list_streams(v1::ListStreamsRequest::default()).await.unwrap().into_inner().streams;
    assert_eq!(listed.iter().map(|stream| &stream.stream_name).collect::<Vec<_>>(), [&stream_name]);
    let others = v1::ListStreamsRequest { namespace: Some(String::new()), ..Default::default() };
    assert_eq!(tenant.list_streams(others).await.unwrap_err().code(), Code::PermissionDenied);
    let limits = Some(v1::StreamLimits { write_bytes_per_s: 256 << 20, ..Default::default() });
    let raised = tenant.update_stream(v1::UpdateStreamRequest { stream_name, limits, ..Default::default() }).await;
    assert!(raised.unwrap_err().message().contains("quota"));
}

async fn changes_of_different_limits_both_hold(node: &Secured) {
    use braid_client::{LimitSettings, StreamSettings};
    let address = &node.cluster.configs[0].client_advertise;
    let client =
        braid_client::Client::builder().endpoints(address).key(OWNER.parse().unwrap()).connect().await.unwrap();
    let patch = |limits| client.patch_stream("clicks", StreamSettings::of_limits(limits));
    for round in 1..=5 {
        let results = tokio::join!(
            patch(LimitSettings::default().write_records_per_s(Some(round))),
            patch(LimitSettings::default().read_calls_per_s(Some(round))),
            node.aws(
                OWNER,
                "UpdateMaxRecordSize",
                json!({ "StreamARN": arn("clicks"), "MaxRecordSizeInKiB": round << 10 })
            ),
        );
        assert!(matches!(results, (Ok(()), Ok(()), Ok(_))), "{results:?}");
        let limits = client.describe_stream("clicks").await.unwrap().limits;
        assert_eq!([limits.write_records_per_s, limits.read_calls_per_s, limits.record_bytes_max >> 20], [round; 3]);
    }
}
