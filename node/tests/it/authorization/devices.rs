//! The table of devices, through raw calls: who may store a rule, and who gets the CA's key.

use braid_stream::Level;

use super::*;

const TABLE: &str = "braid-devices";
const KEY: &str = "-----BEGIN PRIVATE KEY-----\nhush\n-----END PRIVATE KEY-----\n";

fn key(kind: &str, name: &str) -> Value {
    json!({ "k": { "S": kind }, "n": { "S": name } })
}

/// Every call that can store a document.
fn writes(key: &Value, document: &str) -> Vec<(&'static str, Value)> {
    let value = json!({ "S": document });
    let item = with(key.clone(), "d", value.clone());
    let put = json!({ "TableName": TABLE, "Item": item });
    let update = json!({
        "TableName": TABLE, "Key": key, "UpdateExpression": "SET #d = :d",
        "ExpressionAttributeNames": { "#d": "d" }, "ExpressionAttributeValues": { ":d": value },
    });
    let legacy =
        json!({ "TableName": TABLE, "Key": key, "AttributeUpdates": { "d": { "Action": "PUT", "Value": value } } });
    let arn = format!("arn:aws:dynamodb:us-east-1:{HOME}:table/{TABLE}");
    let token = format!("{:x}", braid_env::random::u64());
    let once = json!({ "TransactItems": [{ "Put": put }], "ClientRequestToken": token });
    vec![
        ("dynamodb:PutItem", with(put.clone(), "TableName", arn)),
        ("dynamodb:UpdateItem", update.clone()),
        ("dynamodb:UpdateItem", legacy),
        ("dynamodb:BatchWriteItem", json!({ "RequestItems": { TABLE: [{ "PutRequest": { "Item": item } }] } })),
        ("dynamodb:TransactWriteItems", json!({ "TransactItems": [{ "Update": update }] })),
        ("dynamodb:TransactWriteItems", once.clone()),
        ("dynamodb:TransactWriteItems", once),
    ]
}

impl Secured {
    async fn create_devices(&self, table: &str) {
        let definition = json!({
            "TableName": table,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }, { "AttributeName": "n", "KeyType": "RANGE" }],
            "AttributeDefinitions": (["k", "n"].map(|name| json!({ "AttributeName": name, "AttributeType": "S" }))),
        });
        self.aws(OWNER, "dynamodb:CreateTable", definition).await.unwrap();
    }

    async fn item(&self, caller: &str, table: &str, key: &Value) -> Value {
        self.aws(caller, "dynamodb:GetItem", json!({ "TableName": table, "Key": key })).await.unwrap()["Item"].take()
    }

    async fn ca_key(&self, caller: &str, table: &str) -> String {
        let item = self.item(caller, table, &key("authority", "devices")).await;
        let document: Value = serde_json::from_str(item["d"]["S"].as_str().unwrap()).unwrap();
        document["key"].as_str().unwrap().into()
    }

    async fn put_ca(&self, table: &str, stored: &str) -> Result<Value, String> {
        let document = json!({ "S": json!({ "certificate": "c", "key": stored }).to_string() });
        let put = json!({ "TableName": table, "Item": with(key("authority", "devices"), "d", document) });
        self.aws(OWNER, "dynamodb:PutItem", put).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_is_stored_only_if_its_author_may_write_where_it_does() {
    let mut node = Secured::start().await;
    node.create_devices(TABLE).await;
    let rights = [statement("Allow", "dynamodb:*", "*"), statement("Allow", "kinesis:PutRecords", "*:stream/ann*")];
    let (ann, item) = (node.user(HOME, "ann", &rights).await, key("rule", "r"));
    let to = |stream: &str| json!({ "stream": { "stream": stream, "key": "k" } });
    let rule =
        |action: Value, error: Value| json!({ "sql": "s", "actions": [to("ann"), action], "error_action": error });
    for (document, why) in [
        (
            rule(to("bob"), Value::Null),
            "kinesis:PutRecords on resource: arn:aws:kinesis:us-east-1:000000000000:stream/bob",
        ),
        (rule(to("ann"), to("bob")), "stream/bob"),
        (rule(json!({ "delivery": { "delivery": "ann", "stream": "bob" } }), Value::Null), "stream/bob"),
        (rule(to("111122223333.us-east-1/ann"), Value::Null), "111122223333:stream/ann"),
        (json!(["s", [{ "stream": ["bob", "k"] }], null]), "stream/bob"),
        (rule(json!({ "newer": { "stream": "bob" } }), Value::Null), "can't tell where the rule writes"),
    ] {
        for (operation, input) in writes(&item, &document.to_string()) {
            node.refuses(&ann, operation, input, why).await;
        }
    }
    assert_eq!(node.item(&ann, TABLE, &item).await, Value::Null);

    let allowed = rule(json!({ "republish": { "topic": "t" } }), to("ann-errors")).to_string();
    for (operation, input) in writes(&item, &allowed) {
        node.aws(&ann, operation, input).await.unwrap();
        assert_eq!(node.item(&ann, TABLE, &item).await["a"]["S"], format!("arn:aws:iam::{HOME}:user/ann"));
    }
    let update = |expression: &str| {
        let values = json!({ ":x": { "S": rule(to("bob"), Value::Null).to_string() } });
        json!({ "TableName": TABLE, "Key": item, "UpdateExpression": expression, "ExpressionAttributeValues": values })
    };
    node.aws(&ann, "dynamodb:UpdateItem", update("SET spare = :x")).await.unwrap();
    node.refuses(&ann, "dynamodb:UpdateItem", update("SET d = if_not_exists(spare, :x)"), "one string").await;
    node.refuses(&ann, "dynamodb:UpdateItem", update("SET a = :x"), "author").await;
    for (operation, input) in writes(&key("shadow", "r"), &rule(to("bob"), Value::Null).to_string()) {
        node.aws(&ann, operation, input).await.unwrap();
    }
    node.aws(&ann, "dynamodb:DeleteItem", json!({ "TableName": TABLE, "Key": item })).await.unwrap();
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_writer_of_the_table_gets_the_cas_key() {
    const CLUSTER_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
    /// `KEY` as level 8 stores it with that cluster key.
    const GOLDEN: &str = "braid-encrypted:1:5cb83a91:AAAAAAAAAAAAAAAA6qG9ChYRU81m4uPMfmOoT2N1Z0j\
        gn8ImIVpmczegCvqH5d+3P0xgQVHd728FsasINR3s4HlzSK8fiHrFXtDTnNyRLvuxRB/Q4fI0";

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, CLUSTER_KEY).unwrap();
    let mut node = Secured::start_with(|config| {
        (config.level, config.cluster_key) = (Level::FENCING, Some(file.path().into()));
    })
    .await;
    node.create_devices(TABLE).await;
    let reads = ["dynamodb:*GetItem", "dynamodb:Query", "dynamodb:Scan"];
    let viewer = node.user(HOME, "viewer", &[statement("Allow", reads, "*")]).await;
    node.put_ca(TABLE, KEY).await.unwrap();
    assert_eq!(node.ca_key(&viewer, TABLE).await, KEY, "an older node could not decrypt it");

    node.cluster.stop(0).await;
    node.cluster.configs[0].level = Level::NEWEST;
    node.cluster.restart(0).await;
    node.cluster.ready().await;
    node.grpc(OWNER).upgrade_cluster(v1::UpgradeClusterRequest { finalize: true }).await.unwrap();
    assert_eq!(node.ca_key(OWNER, TABLE).await, KEY);
    let ca = json!({ "certificate": "c", "key": KEY }).to_string();
    let scan = json!({ "TableName": TABLE });
    for (operation, input) in writes(&key("authority", "devices"), &ca) {
        node.aws(OWNER, operation, input).await.unwrap();
        assert!(!node.aws(OWNER, "dynamodb:Scan", scan.clone()).await.unwrap().to_string().contains("hush"));
        assert_eq!(node.ca_key(OWNER, TABLE).await, KEY);
    }
    let stored = until("the viewer's key counts", || async {
        node.aws(&viewer, "dynamodb:Scan", scan.clone()).await.ok()?;
        Some(node.ca_key(&viewer, TABLE).await)
    });
    assert_eq!(stored.await, GOLDEN);

    let elsewhere = format!("arn:aws:dynamodb:eu-west-1:{HOME}:table/{TABLE}");
    node.create_devices(&elsewhere).await;
    node.put_ca(&elsewhere, GOLDEN).await.unwrap();
    assert_eq!(node.ca_key(OWNER, &elsewhere).await, GOLDEN, "a writer of another table can't have it decrypted");
    assert!(node.put_ca(&elsewhere, "braid-encrypted:1:00000000:").await.unwrap_err().contains("this node lacks"));
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_takes_the_rights_of_the_devices_table_and_keeps_accounts_apart() {
    let mut node = Secured::start().await;
    let (store, key) = (braid_stream::device_store::TABLE, json!({ "p": { "S": "hub" }, "n": { "S": "a" } }));
    let (all, devices) = (statement("Allow", "dynamodb:*", "*"), "*:table/braid-devices");
    let gateway = node.user(HOME, "gateway", &[statement("Allow", "dynamodb:*", devices)]).await;
    let kcl = node.user(HOME, "kcl", &[all.clone(), statement("Deny", "dynamodb:*", devices)]).await;
    let stranger = node.user("111122223333", "stranger", &[all]).await;
    let (put, scan) = (json!({ "TableName": store, "Item": key }), json!({ "TableName": store }));
    for (operation, input) in [
        ("dynamodb:TransactWriteItems", json!({ "TransactItems": [{ "Put": put }] })),
        ("dynamodb:BatchGetItem", json!({ "RequestItems": { store: { "Keys": [key] } } })),
        ("dynamodb:PutItem", put),
        ("dynamodb:Scan", scan.clone()),
    ] {
        node.aws(&gateway, operation, input.clone()).await.unwrap();
        node.refuses(&kcl, operation, input, "AccessDenied").await;
    }
    assert_eq!(node.item(&gateway, store, &key).await, key);
    assert_eq!(node.item(&stranger, store, &key).await, Value::Null);
    assert_eq!(node.aws(&stranger, "dynamodb:Scan", scan).await.unwrap()["Count"], 0);
    node.cluster.stop_all().await;
}
