//! A second account: its own users, its quota and its shares. python/tests/tenants fills every share, and assumes roles.

use braid_proto::v1;
use braid_proto::v1::change_access_request::{Change, DeleteKey, PutUser};
use serde_json::json;
use tonic::Code;

use super::{HOME, OWNER, Secured, statement, with};
use crate::support::calls::create_uncompressed;
use crate::support::sentinel::{create, put, until};

const TENANT: &str = "111122223333";
const EVENTS: &str = "111122223333.us-east-1/events";

/// Returns the key of the tenant's administrator.
async fn tenant(node: &Secured) -> String {
    node.user(TENANT, "admin", &[statement("Allow", json!(["*", "braid:ManageAccess"]), "*")]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_manages_its_own_users_and_no_others() {
    let mut node = Secured::start().await;
    let admin = tenant(&node).await;
    let broad = node.user(TENANT, "broad", &[statement("Allow", "*", "*")]).await;
    let foreign = node.user(HOME, "ann", &[]).await;
    let change = |key: &str, change| {
        let mut client = node.grpc(key);
        async move {
            client
                .change_access(v1::ChangeAccessRequest { change: Some(change) })
                .await
                .err()
                .map(|status| status.code())
        }
    };
    let put_user =
        |account: &str| Change::PutUser(PutUser { account: account.into(), name: "new".into(), policy: None });
    assert_eq!(change(&admin, put_user("")).await, None);
    assert_eq!(change(&admin, put_user(HOME)).await, Some(Code::PermissionDenied));
    assert_eq!(change(&broad, put_user("")).await, Some(Code::PermissionDenied), "no wildcard allows it");
    let id = foreign.split_once(':').unwrap().0.into();
    assert_eq!(change(&admin, Change::DeleteKey(DeleteKey { id })).await, Some(Code::NotFound));

    let seen = node.grpc(&admin).describe_access(v1::DescribeAccessRequest::default()).await.unwrap().into_inner();
    assert_eq!(Vec::from_iter(seen.users.iter().map(|user| user.name.as_str())), ["admin", "broad", "new"]);
    assert!(seen.unscoped_users.iter().all(|user| user.account == TENANT));
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_account_is_refused_until_an_operator_raises_its_quota() {
    let mut node = Secured::start().await;
    let admin = tenant(&node).await;
    create_uncompressed(&mut node.grpc(&admin), EVENTS, 1).await;
    create(&mut node.grpc(OWNER), "own", 1).await;
    let limit = |bytes| v1::UpdateAccountRequest {
        account: TENANT.into(),
        stored_bytes_max: Some(bytes),
        ..Default::default()
    };
    node.grpc(OWNER).update_account(limit(1_000)).await.unwrap();
    node.grpc(&admin).put_record(put(EVENTS, "k", &"d".repeat(2_000))).await.unwrap();

    let refused =
        until("a refusal", || async { node.grpc(&admin).put_record(put(EVENTS, "k", "d")).await.err() }).await;
    assert!(refused.message().contains("has reached its quota of 1000B stored"), "{refused:?}");
    node.grpc(OWNER).put_record(put("own", "k", "d")).await.unwrap();
    let own = v1::UpdateAccountRequest { measure_storage: true, ..Default::default() };
    let seen = node.grpc(&admin).update_account(own).await.unwrap().into_inner();
    assert!(
        seen.account == TENANT && seen.stored_bytes > Some(2_000) && seen.stored_bytes_max == Some(1_000),
        "{seen:?}"
    );

    assert_eq!(node.grpc(&admin).update_account(limit(0)).await.unwrap_err().code(), Code::PermissionDenied);
    node.grpc(OWNER).update_account(limit(1 << 30)).await.unwrap();
    node.grpc(&admin).put_record(put(EVENTS, "k", "d")).await.unwrap();
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_that_holds_its_share_of_subscriptions_leaves_the_rest() {
    let mut node = Secured::start_with(|config| config.max_subscriptions = 4).await;
    let admin = tenant(&node).await;
    create(&mut node.grpc(&admin), EVENTS, 1).await;
    create(&mut node.grpc(OWNER), "own", 1).await;
    let subscribe = |key: &str, stream: &str| {
        let mut client = node.grpc(key);
        let request = v1::SubscribeToShardRequest {
            stream_name: stream.into(),
            shard_id: super::SHARD.into(),
            starting_position: Some(v1::StartingPosition {
                r#type: v1::ShardIteratorType::Latest.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        async move { client.subscribe_to_shard(request).await.map(|events| (client, events)) }
    };
    let held = [subscribe(&admin, EVENTS).await.unwrap(), subscribe(&admin, EVENTS).await.unwrap()];
    let refused = subscribe(&admin, EVENTS).await.err().expect("a refusal");
    assert!(refused.message().contains("has 2 subscriptions, and its share is 2"), "{refused:?}");
    let other = subscribe(OWNER, "own").await.unwrap();
    drop(held);
    until("room again", || async { subscribe(&admin, EVENTS).await.ok() }).await;
    drop(other);
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_on_partition_keys_holds_for_every_way_to_write() {
    let mut node = Secured::start().await;
    create(&mut node.grpc(OWNER), "s", 1).await;
    let own_key = json!({ "StringEqualsIfExists": { "braid:PartitionKey": "${braid:Subject}" } });
    let ann = node.user(HOME, "ann", &[with(statement("Allow", "kinesis:*", "*"), "Condition", own_key)]).await;
    let record = |key, data| json!({ "PartitionKey": key, "Data": data });
    let put_all = |records| json!({ "StreamName": "s", "Records": records });
    node.aws(&ann, "PutRecords", put_all(json!([record("ann", "AA==")]))).await.unwrap();
    node.refuses(&ann, "PutRecords", put_all(json!([record("ann", "AA=="), record("bob", "AA==")])), "AccessDenied")
        .await;
    node.refuses(&ann, "PutRecords", put_all(json!([record("ann", "84mawgAA")])), "aggregated").await;
    node.refuses(&ann, "PutRecord", with(record("bob", "AA=="), "StreamName", "s"), "AccessDenied").await;

    let mut client = node.grpc(&ann);
    client.put_record(put("s", "ann", "d")).await.unwrap();
    let denied = Some(Code::PermissionDenied);
    assert_eq!(client.put_record(put("s", "bob", "d")).await.err().map(|status| status.code()), denied);
    let open = v1::OpenProducerRequest { stream_name: "s".into(), producer: "backend".into() };
    assert_eq!(client.open_producer(open).await.err().map(|status| status.code()), denied);
    for (key, expected) in [(b"ann", None), (b"bob", denied)] {
        let records = [&[0, 0, 3, 0, 0, 0, 0, 0][..], key].concat().into();
        let slices = vec![v1::Slice { shard_index: 0, records, plain_bytes: 0 }];
        let append = v1::AppendSlicesRequest { stream_name: "s".into(), slices, ..Default::default() };
        assert_eq!(client.append_slices(append).await.err().map(|status| status.code()), expected);
    }
    node.cluster.stop_all().await;
}
