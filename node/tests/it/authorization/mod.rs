//! Authorization, through both APIs of a node that asks for access keys.

mod devices;
mod parity;
mod restrictions;
mod revocation;
mod tenants;

use braid_node::config::NodeConfig;
use braid_proto::v1;
use braid_proto::v1::change_access_request::{Change, CreateKey, PutUser};
use serde_json::{Value, json};
use tonic::Status;

use crate::support::TestCluster;
use crate::support::sentinel::{Client, client_as, until};
use crate::support::signed::{SIGNED, ask, request};

pub const OWNER: &str = "AKIDOWNER:owner";
pub const HOME: &str = "000000000000";
const SHARD: &str = "shardId-000000000000";

fn arn(stream: &str) -> String {
    format!("arn:aws:kinesis:us-east-1:{HOME}:stream/{stream}")
}

pub fn statement(effect: &str, action: impl Into<Value>, resource: impl Into<Value>) -> Value {
    json!({ "Effect": effect, "Action": action.into(), "Resource": resource.into() })
}

/// `object` with one more member.
pub fn with(mut object: Value, name: &str, value: impl Into<Value>) -> Value {
    object[name] = value.into();
    object
}

pub fn policy(statements: &[Value]) -> String {
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string()
}

pub struct Secured {
    pub cluster: TestCluster,
    _keys: tempfile::NamedTempFile,
}

impl Secured {
    pub async fn start() -> Secured {
        Secured::start_with(|_| {}).await
    }

    pub async fn start_with(change: impl Fn(&mut NodeConfig)) -> Secured {
        let keys = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&keys, crate::doors::CREDENTIALS).unwrap();
        let cluster = TestCluster::start_nodes(1, |config| {
            (config.credentials, config.throttle) = (Some(keys.path().into()), false);
            change(config);
        });
        Secured { cluster: cluster.await, _keys: keys }
    }

    fn grpc(&self, key: &str) -> Client {
        client_as(&self.cluster, 0, Some(key))
    }

    /// A call of an AWS API: its output, or its error's body.
    async fn aws(&self, key: &str, operation: &str, input: Value) -> Result<Value, String> {
        let signed = request(key.split_once(':').unwrap(), operation, &input.to_string(), SIGNED);
        match ask(self.cluster.node(0), signed).await {
            (200, body) => Ok(serde_json::from_str(&body).unwrap_or_default()),
            (_, body) => Err(body),
        }
    }

    async fn refuses(&self, key: &str, operation: &str, input: Value, why: &str) {
        let found = self.aws(key, operation, input.clone()).await;
        assert!(found.as_ref().is_err_and(|body| body.contains(why)), "{operation} {input}: {found:?}");
    }

    async fn change_access(&self, change: Change) -> Result<v1::ChangeAccessResponse, Status> {
        Ok(self.grpc(OWNER).change_access(v1::ChangeAccessRequest { change: Some(change) }).await?.into_inner())
    }

    pub async fn set_user(&self, account: &str, name: &str, statements: &[Value]) -> Result<(), Status> {
        let user = PutUser { account: account.into(), name: name.into(), policy: Some(policy(statements)) };
        self.change_access(Change::PutUser(user)).await.map(drop)
    }

    /// Creates a user, and returns a key as `ID:SECRET`.
    pub async fn user(&self, account: &str, name: &str, statements: &[Value]) -> String {
        self.set_user(account, name, statements).await.unwrap();
        let key = CreateKey { account: account.into(), user: name.into(), valid_ms: 0 };
        let made = self.change_access(Change::CreateKey(key)).await.unwrap();
        format!("{}:{}", made.key_id, made.secret)
    }

    async fn put_policy(&self, arn: &str, statements: &[Value]) {
        self.aws(OWNER, "PutResourcePolicy", json!({ "ResourceARN": arn, "Policy": policy(statements) }))
            .await
            .unwrap();
    }

    /// Registers a consumer, and returns its ARN once it is active.
    async fn consumer(&self, stream: &str, name: &str) -> String {
        let named = json!({ "StreamARN": arn(stream), "ConsumerName": name });
        self.aws(OWNER, "RegisterStreamConsumer", named.clone()).await.unwrap();
        until("an active consumer", || async {
            let found = &self.aws(OWNER, "DescribeStreamConsumer", named.clone()).await.unwrap()["ConsumerDescription"];
            (found["ConsumerStatus"] == "ACTIVE").then(|| found["ConsumerARN"].as_str().unwrap().to_string())
        })
        .await
    }

    /// The input of a GetRecords that does not name its stream.
    async fn iterator(&self, stream: &str) -> Value {
        let input = json!({ "StreamName": stream, "ShardId": SHARD, "ShardIteratorType": "TRIM_HORIZON" });
        self.aws(OWNER, "GetShardIterator", input).await.unwrap()
    }
}
