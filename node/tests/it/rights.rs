//! The gRPC API asks for access keys, and heeds their policies.

use std::time::Instant;

use braid_proto::v1;
use braid_proto::v1::{ErrorReason, ShardIteratorType as Kind};
use tonic::{Code, Status};

use super::support::sentinel::{Client, client_as, create, detail, iterator, put, until};
use super::support::{BOUND, TestCluster};

const KEYS: &str = r#"
[[key]]
id = "AKIDOWNER"
secret = "owner"
account = "000000000000"
user = "owner"

[[key]]
id = "AKIDREADER"
secret = "reader"
account = "000000000000"
user = "reader"
policy = [{ effect = "Allow", action = ["kinesis:Get*"], resource = ["*:stream/open"] }]

[[key]]
id = "AKIDOPERATOR"
secret = "operator"
account = "000000000000"
user = "operator"
policy = [{ effect = "Allow", action = ["braid:*Status", "braid:SafeToStop"], resource = ["*"] }]

[[key]]
id = "AKIDOUTSIDE"
secret = "outside"
account = "000000000000"
user = "outside"
policy = [
  { effect = "Allow", action = ["*"], resource = ["*"], from = ["10.9.0.0/16"] },
  { effect = "Allow", action = ["braid:ClusterStatus"], resource = ["*"], from = ["::1", "127.0.0.0/8"] },
]

[[key]]
id = "AKIDSTRANGER"
secret = "stranger"
account = "000000000009"
user = "stranger"
"#;

const SHARD: &str = "shardId-000000000000";

/// What a caller may do.
type Row = (&'static str, Option<&'static str>, [Result<(), Code>; 6]);

async fn of<T>(call: impl Future<Output = Result<T, Status>>) -> Result<(), Code> {
    let Err(status) = call.await else { return Ok(()) };
    let reason = detail(&status).map(|it| it.reason());
    let fits = match status.code() {
        Code::Unauthenticated => reason == Some(ErrorReason::Unauthenticated),
        Code::PermissionDenied => reason == Some(ErrorReason::PermissionDenied),
        _ => true,
    };
    assert!(fits, "{status:?}");
    Err(status.code())
}

async fn get(mut client: Client, iterator: String) -> Result<(), Code> {
    of(client.get_records(v1::GetRecordsRequest { shard_iterator: iterator, ..Default::default() })).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_may_do_what_its_policy_says() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    std::fs::write(&path, KEYS).unwrap();
    let mut cluster = TestCluster::start_with(|config| {
        (config.credentials, config.throttle) = (Some(path.clone()), false);
    })
    .await;
    let mut owner = client_as(&cluster, 0, Some("AKIDOWNER:owner"));
    for stream in ["open", "secret"] {
        create(&mut owner, stream, 1).await;
        owner.put_record(put(stream, "k", "x")).await.unwrap();
    }
    let mut iterator_of = async |stream: &str| {
        let asked = owner.get_shard_iterator(iterator(stream, SHARD, Kind::TrimHorizon, "")).await;
        asked.unwrap().into_inner().shard_iterator
    };
    let (open, secret) = (iterator_of("open").await, iterator_of("secret").await);

    const IN: Result<(), Code> = Ok(());
    const NO: Result<(), Code> = Err(Code::PermissionDenied);
    const WHO: Result<(), Code> = Err(Code::Unauthenticated);
    // Read "open", read "secret", put to "open", list all streams, see the cluster, drain a node.
    let rows: [Row; 8] = [
        ("nobody", None, [WHO; 6]),
        ("a wrong secret", Some("AKIDOWNER:reader"), [WHO; 6]),
        ("an unknown key", Some("AKIDNOBODY:owner"), [WHO; 6]),
        // Draining node 9 fails because there is none.
        ("the owner", Some("AKIDOWNER:owner"), [IN, IN, IN, IN, IN, Err(Code::NotFound)]),
        ("a reader", Some("AKIDREADER:reader"), [IN, NO, NO, NO, NO, NO]),
        ("an operator", Some("AKIDOPERATOR:operator"), [NO, NO, NO, NO, IN, NO]),
        ("an operator in another network", Some("AKIDOUTSIDE:outside"), [NO, NO, NO, NO, IN, NO]),
        // It lists only its own streams.
        ("another account", Some("AKIDSTRANGER:stranger"), [NO, NO, NO, IN, NO, NO]),
    ];
    for (name, key, expected) in rows {
        // Through each node: calls that are forwarded were checked before.
        for node in 0..3 {
            let client = || client_as(&cluster, node, key);
            let found = [
                get(client(), open.clone()).await,
                get(client(), secret.clone()).await,
                of(client().put_record(put("open", "k", "x"))).await,
                of(client().list_streams(v1::ListStreamsRequest::default())).await,
                of(client().cluster_status(v1::ClusterStatusRequest {})).await,
                of(client().drain_node(v1::DrainNodeRequest { node_id: 9, ..Default::default() })).await,
            ];
            assert_eq!(found, expected, "{name}, at node {}", node + 1);
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_guesses_a_secret_soon_has_to_wait() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    std::fs::write(&path, KEYS).unwrap();
    let mut cluster = TestCluster::start_nodes(1, |config| config.credentials = Some(path.clone())).await;
    let status = async |key| of(client_as(&cluster, 0, Some(key)).cluster_status(v1::ClusterStatusRequest {})).await;
    let start = Instant::now();
    let (mut wrong, mut waits) = (0, 0);
    while waits < 20 {
        match status("AKIDOWNER:guessed").await {
            Err(Code::Unauthenticated) => wrong += 1,
            Err(Code::ResourceExhausted) => waits += 1,
            other => panic!("{other:?}"),
        }
        assert!(start.elapsed() < BOUND, "{wrong} guesses, and no wait");
    }
    assert_eq!(status("AKIDOPERATOR:operator").await, Ok(()), "other keys are not concerned");
    until("the owner to get in again", || async { status("AKIDOWNER:owner").await.ok() }).await;
    cluster.stop_all().await;
}
