//! Lease tables before and after the upgrade that gives them settings.

use braid_proto::v1;
use braid_stream::Level;
use braid_stream::ids::GroupId;
use serde_json::{Value, json};

use crate::support::signed::{self, SIGNED};
use crate::support::{TestCluster, calls, eventually};

async fn call(cluster: &TestCluster, operation: &str, input: &Value) -> (u16, String) {
    let mut request = signed::request(("test", "test"), operation, &input.to_string(), SIGNED);
    request.headers_mut().insert("x-amz-target", format!("DynamoDB_20120810.{operation}").parse().unwrap());
    signed::ask(cluster.node(0), request).await
}

async fn succeed(cluster: &TestCluster, operation: &str, input: &Value) -> Value {
    let (status, body) = call(cluster, operation, input).await;
    assert_eq!(status, 200, "{operation}: {body}");
    serde_json::from_str(&body).unwrap()
}

async fn restart(cluster: &mut TestCluster) {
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
