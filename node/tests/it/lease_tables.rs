//! Lease tables before and after the upgrade that gives them settings.

use braid_proto::v1;
use braid_stream::Level;
use braid_stream::ids::GroupId;
use serde_json::{Value, json};

use crate::support::signed::{self, SIGNED};
use crate::support::{TestCluster, calls, eventually};

pub async fn call(cluster: &TestCluster, operation: &str, input: &Value) -> (u16, String) {
    let mut request = signed::request(("test", "test"), operation, &input.to_string(), SIGNED);
    request.headers_mut().insert("x-amz-target", format!("DynamoDB_20120810.{operation}").parse().unwrap());
    signed::ask(cluster.node(0), request).await
}

pub async fn succeed(cluster: &TestCluster, operation: &str, input: &Value) -> Value {
    let (status, body) = call(cluster, operation, input).await;
    assert_eq!(status, 200, "{operation}: {body}");
    serde_json::from_str(&body).unwrap()
}

pub async fn restart(cluster: &mut TestCluster) {
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libraries_work_before_the_upgrade_and_settings_last_after_it() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.level = Level::ONLY_PRODUCERS).await;
    let level = || Some(cluster.node(0).groups().get(GroupId::PLACES)?.state(|group| group.level()));
    eventually("the group knows its level", || level().filter(|level| *level == Level::ONLY_PRODUCERS)).await;
    let table = json!({
        "TableName": "app",
        "KeySchema": [{ "AttributeName": "key", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "key", "AttributeType": "S" }],
        "ProvisionedThroughput": { "ReadCapacityUnits": 10, "WriteCapacityUnits": 10 },
    });
    let transaction = json!({ "ClientRequestToken": "t", "TransactItems": [{ "Update": {
        "TableName": "app", "Key": { "key": { "S": "k" } },
        "UpdateExpression": "ADD n :one", "ExpressionAttributeValues": { ":one": { "N": "1" } },
    }}]});
    let arn = succeed(&cluster, "CreateTable", &table).await["TableDescription"]["TableArn"].take();
    succeed(&cluster, "TransactWriteItems", &transaction).await;
    let tags = json!({ "ResourceArn": arn, "Tags": [{ "Key": "a", "Value": "b" }] });
    let (status, refusal) = call(&cluster, "TagResource", &tags).await;
    assert!(status == 400 && refusal.contains("upgrade --finalize"), "{refusal}");

    cluster.configs[0].level = Level::NEWEST;
    restart(&mut cluster).await;
    calls::client(&cluster, 0).await.upgrade_cluster(v1::UpgradeClusterRequest { finalize: true }).await.unwrap();
    succeed(&cluster, "TagResource", &tags).await;
    succeed(&cluster, "TransactWriteItems", &transaction).await;
    restart(&mut cluster).await;
    succeed(&cluster, "TransactWriteItems", &transaction).await;
    assert_eq!(succeed(&cluster, "ListTagsOfResource", &json!({ "ResourceArn": arn })).await["Tags"], tags["Tags"]);
    assert_eq!(succeed(&cluster, "Scan", &json!({ "TableName": "app" })).await["Items"][0]["n"]["N"], "2");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_leave_leases_their_room_once_the_upgrade_is_finalized() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.level = Level::FENCING).await;
    let put = |table: &str, name: usize, bytes: usize| json!({ "TableName": table, "Item": { "k": { "S": name.to_string() }, "d": { "S": "x".repeat(bytes) } } });
    for table in ["braid-devices", "app"] {
        let table = json!({
            "TableName": table,
            "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "k", "AttributeType": "S" }],
            "BillingMode": "PAY_PER_REQUEST",
        });
        succeed(&cluster, "CreateTable", &table).await;
    }
    // Copies within the node fill the table without sending 32 MiB.
    let copies = Vec::from_iter((0..15).map(|copy| format!("d{copy} = d"))).join(", ");
    let refusal = async |cluster: &TestCluster, name: usize| {
        let (_, refusal) = call(cluster, "PutItem", &put("braid-devices", name, 4_000)).await;
        let key = json!({ "k": { "S": name.to_string() } });
        let grow = json!({ "TableName": "braid-devices", "Key": key, "UpdateExpression": format!("SET {copies}") });
        [refusal, call(cluster, "UpdateItem", &grow).await.1].into_iter().find(|body| body.contains("LimitExceeded"))
    };
    let mut name = 0;
    while refusal(&cluster, name).await.is_none() {
        name += 1;
        assert!(name < 600, "the table does not fill up");
    }
    let lease = put("app", 0, 64_000);
    assert!(call(&cluster, "PutItem", &lease).await.1.contains(r#"budget \"shared\" of account 000000000000"#));

    cluster.configs[0].level = Level::NEWEST;
    restart(&mut cluster).await;
    let mut client = calls::client(&cluster, 0).await;
    client.upgrade_cluster(v1::UpgradeClusterRequest { finalize: true }).await.unwrap();
    let level = || Some(cluster.node(0).groups().get(GroupId::PLACES)?.state(|group| group.level()));
    eventually("the group knows its level", || level().filter(|level| *level == Level::NEWEST)).await;
    succeed(&cluster, "PutItem", &lease).await;
    assert!(refusal(&cluster, name + 1).await.unwrap().contains(r#"budget \"devices\""#));
    let budgets = client.node_status(v1::NodeStatusRequest::default()).await.unwrap().into_inner().table_budgets;
    let own = budgets.iter().find(|budget| budget.account.is_some()).unwrap();
    assert_eq!((own.name.as_str(), own.bytes >> 20, own.bytes_max >> 20, own.tables), ("devices", 31, 32, 1));
    cluster.stop_all().await;
}
