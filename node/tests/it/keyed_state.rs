//! Consumer groups, tables and the device store outgrow one Raft group, and their clients don't notice.

use std::sync::atomic::Ordering::Relaxed;

use braid_client::{Client, GroupId, HomeUsage, Position, Reason};
use braid_proto::v1;
use braid_stream::Level;
use braid_stream::device_store::TABLE as STORE;
use futures_util::{FutureExt, StreamExt, stream};
use serde_json::{Value, json};

use crate::lease_tables::{call, restart, succeed};
use crate::leases::{create, join, next, put};
use crate::support::{TestCluster, calls, eventually};

async fn create_table(cluster: &TestCluster, name: &str) {
    let table = json!({
        "TableName": name,
        "KeySchema": [{ "AttributeName": "p", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "p", "AttributeType": "S" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    succeed(cluster, "CreateTable", &table).await;
}

async fn counts(admin: &Client, count: fn(HomeUsage) -> u64) -> Vec<u64> {
    admin.keyed_state().await.unwrap().iter().map(|home| count(home.usage.unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_outgrows_the_budgets_of_one_group_and_is_listed_in_order() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.balance_every_ms = 3_600_000).await;
    let ((admin, _), node) = (create(&cluster, 1).await, calls::client(&cluster, 0).await);
    let names = Vec::from_iter((0..1_050).map(|nth| format!("app-{nth:04}")));
    let visit = async |name: &String| {
        let (stream_name, group_name, member) = ("s".into(), name.clone(), "m".into());
        let beat = v1::ConsumerGroupHeartbeatRequest {
            stream_name,
            group_name,
            member,
            session_ms: 5_000,
            leaves: true,
            ..Default::default()
        };
        node.clone().consumer_group_heartbeat(beat).await.unwrap();
    };
    stream::iter(&names).for_each_concurrent(16, visit).await;
    stream::iter(&names[..550]).for_each_concurrent(16, |name| create_table(&cluster, name)).await;
    assert_eq!(
        Vec::from_iter(admin.consumer_groups("s", None).await.unwrap().into_iter().map(|group| group.name)),
        names
    );
    let mut request = json!({});
    for expected in names[..550].chunks(100) {
        let page = succeed(&cluster, "ListTables", &request).await;
        assert_eq!(
            (&page["TableNames"], page["LastEvaluatedTableName"].is_null()),
            (&json!(expected), expected.len() < 100)
        );
        request["ExclusiveStartTableName"] = page["LastEvaluatedTableName"].clone();
    }
    admin.move_keyed_state(GroupId(3), GroupId(1), 100).await.unwrap();
    for (to, reason) in [(1, Reason::LimitExceeded), (2, Reason::InvalidArgument), (9, Reason::GroupNotFound)] {
        assert_eq!(admin.move_keyed_state(GroupId(2), GroupId(to), 100).await.unwrap_err().reason(), Some(reason));
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_keeps_its_lease_and_a_transaction_brings_its_tables_together() {
    let mut cluster = TestCluster::start().await;
    let (admin, stream) = create(&cluster, 1).await;
    let (last, mut leases) = (put(&stream, 1, 1).await, join(&stream, "a").await);
    let lease = next(&mut leases).await;
    for (from, to) in [(1, 2), (2, 3), (3, 1)] {
        lease.commit(Some(last), false, from.to_string().into()).await.unwrap();
        assert_eq!(admin.move_keyed_state(GroupId(from), GroupId(to), 100).await.unwrap(), 4_096);
    }
    assert!(lease.lost().now_or_never().is_none());
    let mut newer = join(&stream, "a").await;
    let inherited = next(&mut newer).await;
    assert_eq!((inherited.position(), inherited.metadata()), (Position::AfterSequence(last), "3".into()));

    for table in ["one", "two"] {
        create_table(&cluster, table).await;
    }
    admin.move_keyed_state(GroupId(1), GroupId(2), 50).await.unwrap();
    let transaction = |tables: &[&str]| {
        let puts = tables.iter().map(|table| json!({ "Put": { "TableName": table, "Item": { "p": { "S": "k" } } } }));
        json!({ "TransactItems": Value::from_iter(puts) })
    };
    assert!(
        call(&cluster, "TransactWriteItems", &transaction(&["one", "two", "typo"]))
            .await
            .1
            .contains("ResourceNotFound")
    );
    assert_eq!(counts(&admin, |usage| usage.tables).await, [1, 1]);
    succeed(&cluster, "TransactWriteItems", &transaction(&["one", "two"])).await;
    assert_eq!(counts(&admin, |usage| usage.tables).await, [2, 0]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_begins_with_level_11_and_outlives_its_first_segments_and_the_index() {
    let mut cluster =
        TestCluster::start_nodes(1, |config| (config.level, config.trim_every_ms) = (Level::EXTENTS, 200)).await;
    let put = |name: &str, attribute: &str, value: Value| json!({ "TableName": STORE, "Item": { "p": { "S": "hub" }, "n": { "S": name }, attribute: value } });
    let old = put("old", "d", json!({ "S": "written once" }));
    assert!(call(&cluster, "PutItem", &old).await.1.contains("needs feature level 11"));
    cluster.configs[0].level = Level::NEWEST;
    restart(&mut cluster).await;
    calls::client(&cluster, 0).await.upgrade_cluster(v1::UpgradeClusterRequest { finalize: true }).await.unwrap();

    succeed(&cluster, "PutItem", &old).await;
    let group = cluster.node(0).groups().get(GroupId(1)).unwrap();
    let written = *group.replica().applied().borrow();
    succeed(
        &cluster,
        "PutItem",
        &put("expired", "x", json!({ "N": (braid_env::time::wall_ms() / 1_000 - 7_200).to_string() })),
    )
    .await;
    for version in 10..40 {
        succeed(&cluster, "PutItem", &put("busy", "d", json!({ "S": version.to_string().repeat(50_000) }))).await;
    }
    eventually("the first write is purged", || group.replica().log().purged().filter(|last| last.index >= written))
        .await;
    eventually("an item expires", || group.state(|state| (state.device_store().usage().entries == 2).then_some(())))
        .await;
    drop(group);
    cluster.stop(0).await;
    // RocksDB may still write a file while it closes.
    eventually("the index is deleted", || std::fs::remove_dir_all(cluster.data_dir(0).join("index")).ok()).await;
    cluster.restart(0).await;
    cluster.ready().await;
    let busy = put("busy", "d", json!({ "S": "39".repeat(50_000) }));
    assert!(
        succeed(&cluster, "Scan", &json!({ "TableName": STORE })).await["Items"] == json!([busy["Item"], old["Item"]])
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_takes_no_rows_by_put_or_migration_but_lets_them_be_deleted() {
    let mut cluster = TestCluster::start_nodes(1, |_| ()).await;
    let (admin, _) = create(&cluster, 1).await;
    let key = json!({ "p": { "S": "hub" }, "n": { "S": "a" } });
    let put = json!({ "TableName": STORE, "Item": key });
    succeed(&cluster, "PutItem", &put).await;
    cluster.configs[0].disk_reserve_bytes = 1 << 60;
    restart(&mut cluster).await;
    eventually("a full disk", || cluster.node(0).groups().disk_full().load(Relaxed).then_some(())).await;
    assert!(call(&cluster, "PutItem", &put).await.1.contains("disk"));
    let refused = admin.move_keyed_state(GroupId(1), GroupId(2), 100).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::DiskFull));
    succeed(&cluster, "DeleteItem", &json!({ "TableName": STORE, "Key": key })).await;
    admin.move_keyed_state(GroupId(1), GroupId(2), 100).await.unwrap();
    cluster.stop_all().await;
}
