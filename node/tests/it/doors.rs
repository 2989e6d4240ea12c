//! What must not get in through the client port: web pages through a visitor's browser, and keys that ask for more than
//! they may.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_node::config::NodeConfig;
use braid_proto::v1;
use braid_stream::ids::{Offset, ShardId, StreamId};
use braid_stream::iterator::{IteratorToken, Position};
use braid_stream::name::StreamName;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Code, Request};

use crate::support::sentinel::{Client, client, client_at, create, until};
use crate::support::signed::{self, Key, SIGNED};
use crate::support::{BOUND, TestCluster, eventually};

// ---------------------------------------------------------------- web pages

const EVIL: &str = "http://evil.example";
const DELETE: &str = "/braid.v1.Braid/DeleteStream";

type Header<'a> = (&'a str, &'a str);

/// Sends a request to the client port as browsers do, over HTTP/1.1. Returns the whole answer, in lower case.
async fn browse(cluster: &TestCluster, line: &str, headers: &[Header<'_>], body: &[u8]) -> String {
    browse_at(&cluster.configs[0].client_advertise, line, headers, body).await
}

pub async fn browse_at(address: &str, line: &str, headers: &[Header<'_>], body: &[u8]) -> String {
    let mut head = format!("{line} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    if !headers.iter().any(|(name, _)| *name == "host") {
        head += &format!("host: {address}\r\n");
    }
    for (name, value) in headers {
        head += &format!("{name}: {value}\r\n");
    }
    let asked = async {
        let mut stream = braid_env::net::connect(address).await.unwrap();
        stream.write_all(&[format!("{head}\r\n").as_bytes(), body].concat()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        String::from_utf8_lossy(&answer).to_lowercase()
    };
    braid_env::time::timeout(BOUND, asked).await.expect("an answer in time")
}

/// A call that deletes the stream, as gRPC frames it.
fn deletion(stream: &str) -> Vec<u8> {
    let message = v1::DeleteStreamRequest { stream_name: stream.into() }.encode_to_vec();
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat()
}

async fn is_active(client: &mut Client, stream: &str) -> bool {
    let request = v1::DescribeStreamRequest { stream_name: stream.into() };
    let described = client.describe_stream(request).await;
    described.is_ok_and(|it| it.into_inner().stream.is_some_and(|it| it.status() == v1::StreamStatus::Active))
}

const LIST: &[Header<'static>] = &[
    ("content-type", "application/x-amz-json-1.1"),
    ("x-amz-target", "Kinesis_20131202.ListStreams"),
    ("x-amz-date", "20300101T000000Z"),
    (
        "authorization",
        "AWS4-HMAC-SHA256 Credential=a/20300101/us-east-1/kinesis/aws4_request, SignedHeaders=host, Signature=00",
    ),
];

/// Any web page could delete streams: every preflight was answered with `*`, and gRPC was served over HTTP/1.1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_web_page_gets_nothing() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let mut client = client(&cluster, 0);
    create(&mut client, "kept", 1).await;
    let grpc = ("content-type", "application/grpc");
    let from_page = [("origin", EVIL)];
    // The page's own name leads to this node (DNS rebinding), so its browser takes the node for the page's server.
    let rebound = [("host", "evil.example:7070"), ("origin", "http://evil.example:7070")];
    let preflight = [
        ("origin", EVIL),
        ("access-control-request-method", "POST"),
        ("access-control-request-headers", "content-type,x-amz-target"),
    ];
    let with = |more: &[Header<'static>], headers: &[Header<'static>]| [more, headers].concat();
    let (list, delete) = (b"{}".to_vec(), deletion("kept"));
    let rows = [
        ("a preflight", "OPTIONS /".to_string(), preflight.to_vec(), Vec::new()),
        ("a preflight for gRPC", format!("OPTIONS {DELETE}"), preflight.to_vec(), Vec::new()),
        ("a Kinesis call", "POST /".into(), with(LIST, &from_page), list.clone()),
        ("a rebound Kinesis call", "POST /".into(), with(LIST, &rebound), list),
        ("gRPC", format!("POST {DELETE}"), with(&[grpc], &from_page), delete.clone()),
        ("rebound gRPC", format!("POST {DELETE}"), with(&[grpc], &rebound), delete.clone()),
        ("gRPC from an old browser", format!("POST {DELETE}"), vec![grpc], delete),
    ];
    let mut wrong = Vec::new();
    for (name, line, headers, body) in rows {
        let answer = browse(&cluster, &line, &headers, &body).await;
        let refused = answer.starts_with("http/1.1 403") || answer.starts_with("http/1.1 505");
        if !refused || answer.contains("access-control-") {
            wrong.push(format!("{name}: {answer}"));
        }
    }
    // Browsers speak HTTP/2 with nodes that have TLS.
    let mut request = Request::new(v1::DeleteStreamRequest { stream_name: "kept".into() });
    request.metadata_mut().insert("origin", EVIL.parse().unwrap());
    match client.delete_stream(request).await {
        Err(status) if status.code() == Code::PermissionDenied => {}
        other => wrong.push(format!("gRPC over HTTP/2: {other:?}")),
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(is_active(&mut client, "kept").await);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_that_the_settings_name_may_call_kinesis_and_nothing_else() {
    const APP: &str = "https://app.example";
    let mut cluster =
        TestCluster::start_nodes(1, |config| config.kinesis_allowed_origins = vec!["https://a".into(), APP.into()])
            .await;
    create(&mut client(&cluster, 0), "kept", 1).await;
    let preflight =
        [("origin", APP), ("access-control-request-method", "POST"), ("access-control-request-headers", "x")];
    let answer = browse(&cluster, "OPTIONS /", &preflight, b"").await;
    for expected in
        ["200 ok", "allow-origin: https://app.example", "allow-headers: x", "allow-methods: post", "vary: origin"]
    {
        assert!(answer.contains(expected), "{expected}: {answer}");
    }
    let answer = browse(&cluster, "POST /", &[LIST, &[("origin", APP)]].concat(), b"{}").await;
    assert!(answer.contains("200 ok") && answer.contains("\"kept\""), "{answer}");
    assert!(answer.contains("allow-origin: https://app.example"), "{answer}");
    let answer = browse(&cluster, "POST /", &[LIST, &[("origin", "https://app.example.evil")]].concat(), b"{}").await;
    assert!(answer.contains("403 forbidden") && answer.contains("kinesis_allowed_origins"), "{answer}");
    let grpc = [("content-type", "application/grpc"), ("origin", APP)];
    browse(&cluster, &format!("POST {DELETE}"), &grpc, &deletion("kept")).await;
    assert!(is_active(&mut client(&cluster, 0), "kept").await);
    cluster.stop_all().await;
}

// ---------------------------------------------------------------- ports

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kinesis_api_can_have_a_port_of_its_own() {
    let any = "127.0.0.1:0".parse().unwrap();
    let mut cluster = TestCluster::start_nodes(1, |config| config.kinesis_listen = Some(any)).await;
    create(&mut client(&cluster, 0), "kept", 1).await;
    let address = cluster.node(0).kinesis_address().to_string();
    let answer = browse_at(&address, "POST /", LIST, b"{}").await;
    assert!(answer.contains("200 ok") && answer.contains("\"kept\""), "{answer}");
    let answer = browse(&cluster, "POST /", LIST, b"{}").await;
    assert!(answer.contains("404 not found") && answer.contains("kinesis_listen"), "{answer}");
    let refused = client_at(&address, None).list_streams(v1::ListStreamsRequest::default()).await.unwrap_err();
    assert!(refused.code() == Code::Unimplemented && refused.message().contains("client_listen"), "{refused:?}");
    cluster.stop_all().await;
}

// ---------------------------------------------------------------- keys

const OWNER: Key = ("AKIDOWNER", "owner");
const BOUND_USER: Key = ("AKIDBOUND", "bound");
const READER: Key = ("AKIDREADER", "reader");

/// The second key may do everything, but not read from the streams `secret1`, `secret2` …; the third may only read from the
/// stream `open`.
pub const CREDENTIALS: &str = r#"
[[key]]
id = "AKIDOWNER"
secret = "owner"
account = "000000000000"
user = "owner"

[[key]]
id = "AKIDBOUND"
secret = "bound"
account = "000000000000"
user = "bound"
policy = [
  { effect = "Allow", action = ["kinesis:*"], resource = ["*"] },
  { effect = "Deny", action = ["kinesis:Get*", "kinesis:SubscribeToShard"], resource = ["*:stream/secret?"] },
  { effect = "Deny", action = ["kinesis:DescribeStreamConsumer"], resource = ["*/consumer/hidden:*"] },
]

[[key]]
id = "AKIDREADER"
secret = "reader"
account = "000000000000"
user = "reader"
policy = [{ effect = "Allow", action = ["kinesis:Get*"], resource = ["*:stream/open"] }]
"#;

async fn with_keys(nodes: usize) -> (TestCluster, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    std::fs::write(&path, CREDENTIALS).unwrap();
    let cluster = TestCluster::start_nodes(nodes, |config| config.credentials = Some(path.clone())).await;
    (cluster, dir)
}

/// Calls `operation` at node `node`.
async fn call(cluster: &TestCluster, node: usize, key: Key, operation: &str, body: &str) -> (u16, String) {
    signed::ask(cluster.node(node), signed::request(key, operation, body, SIGNED)).await
}

fn is_denied((status, body): &(u16, String)) -> bool {
    *status == 400 && body.contains("AccessDeniedException")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signature_holds_for_one_operation() {
    let (mut cluster, _dir) = with_keys(1).await;
    create(&mut client(&cluster, 0), "kept", 1).await;
    let body = r#"{"StreamName":"kept"}"#;
    // Somebody has seen a call whose signature does not cover its operation, and sends it as another one.
    let reused = signed::request(OWNER, "DeleteStream", body, &["host", "x-amz-date"]);
    let (status, answer) = signed::ask(cluster.node(0), reused).await;
    assert!(
        status == 400 && answer.contains("InvalidSignatureException") && answer.contains("x-amz-target"),
        "{answer}"
    );
    assert!(is_active(&mut client(&cluster, 0), "kept").await);
    let (status, answer) = call(&cluster, 0, OWNER, "DescribeStreamSummary", body).await;
    assert_eq!(status, 200, "{answer}");
    cluster.stop_all().await;
}

/// Bodies of strangers once filled the memory for requests, up to 15 MiB each.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_body_of_a_stranger_is_not_held() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    std::fs::write(&path, CREDENTIALS).unwrap();
    let small =
        |config: &mut NodeConfig| (config.credentials, config.max_request_bytes) = (Some(path.clone()), 64 << 10);
    let mut cluster = TestCluster::start_nodes(1, small).await;
    for target in ["Kinesis_20131202.PutRecords", "DynamoDB_20120810.PutItem"] {
        let others = LIST.iter().filter(|(name, _)| *name != "x-amz-target");
        let headers: Vec<_> = others.copied().chain([("x-amz-target", target)]).collect();
        let answer = browse(&cluster, "POST /", &headers, &vec![b'{'; 1 << 20]).await;
        assert!(answer.contains("unrecognizedclientexception"), "{target}: {answer}");
    }
    let (status, answer) = call(&cluster, 0, OWNER, "ListStreams", &format!("{{{}}}", " ".repeat(1 << 20))).await;
    assert!(status == 503 && answer.contains("max_request_bytes"), "there is no room for it: {answer}");
    cluster.stop_all().await;
}

/// Only the consumer's ARN was compared with policies, so a denied stream could be read through its consumers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_is_no_way_around_a_denied_stream() {
    let (mut cluster, _dir) = with_keys(1).await;
    create(&mut client(&cluster, 0), "secret1", 1).await;
    let stream = "arn:aws:kinesis:us-east-1:000000000000:stream/secret1";
    let ask = async |key, operation, body: String| call(&cluster, 0, key, operation, &body).await;
    let named = |name: &str| format!(r#"{{"StreamARN":"{stream}","ConsumerName":"{name}"}}"#);
    let mut arns = Vec::new();
    for name in ["known", "hidden"] {
        let (status, answer) = ask(OWNER, "RegisterStreamConsumer", named(name)).await;
        assert_eq!(status, 200, "{answer}");
        let arn = answer.split('"').find(|it| it.contains("/consumer/")).unwrap().to_string();
        let is_active = || async {
            let (_, answer) = ask(OWNER, "DescribeStreamConsumer", named(name)).await;
            answer.contains("ACTIVE").then_some(())
        };
        until("the consumer to be active", is_active).await;
        arns.push(arn);
    }
    let subscribe = format!(
        r#"{{"ConsumerARN":"{}","ShardId":"shardId-000000000000","StartingPosition":{{"Type":"LATEST"}}}}"#,
        arns[0]
    );
    let denied = ask(BOUND_USER, "SubscribeToShard", subscribe.clone()).await;
    assert!(is_denied(&denied), "{denied:?}");
    assert_eq!(ask(OWNER, "SubscribeToShard", subscribe).await.0, 200);
    // A consumer that is named together with its stream is the same consumer.
    for body in [named("hidden"), format!(r#"{{"ConsumerARN":"{}"}}"#, arns[1])] {
        let denied = ask(BOUND_USER, "DescribeStreamConsumer", body).await;
        assert!(is_denied(&denied), "{denied:?}");
    }
    assert_eq!(ask(BOUND_USER, "DescribeStreamConsumer", named("known")).await.0, 200);
    cluster.stop_all().await;
}

/// An iterator of the only shard of this stream, as the Kinesis API gives it out.
fn iterator(cluster: &TestCluster, stream: StreamId) -> String {
    let shard = ShardId { stream, index: 0 };
    let issued_ms = braid_env::time::wall_ms();
    let token = IteratorToken { shard, position: Position::Offset(Offset(0)), issued_ms };
    let catalog = cluster.node(0).groups().catalog().unwrap();
    let key = catalog.state(|c| c.cluster().unwrap().token_key.clone());
    let mut bytes = [&[0, 0, 0, 0, 0, 0, 0, 1], token.encode(&key.0).as_bytes()].concat();
    bytes.resize(152, 0);
    STANDARD.encode(bytes)
}

/// A reader tried another node, which had just started. It was told that its iterator was invalid, and gave up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_in_no_cluster_yet_calls_no_iterator_invalid() {
    let (mut cluster, _dir) = with_keys(1).await;
    create(&mut client(&cluster, 0), "open", 1).await;
    let catalog = cluster.node(0).groups().catalog().unwrap();
    let stream = catalog.state(|c| c.stream(&StreamName::parse("open").unwrap()).unwrap().id);
    let body = format!(r#"{{"ShardIterator":"{}"}}"#, iterator(&cluster, stream));
    drop(catalog);
    cluster.stop_all().await;
    cluster.add_node(2, "zone-b").await;
    let (status, answer) = call(&cluster, 1, OWNER, "GetRecords", &body).await;
    assert!(status >= 500, "clients don't try {status} again: {answer}");
    cluster.stop_all().await;
}

/// A node that did not know an iterator's stream yet waited for it, and then served the call without asking whether the
/// caller may read from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_a_node_does_not_know_yet_is_not_open_to_everybody() {
    let (mut cluster, _dir) = with_keys(3).await;
    let leads = |node: usize| cluster.node(node).groups().catalog().is_some_and(|it| it.is_leader());
    let leader = eventually("a catalog leader", || (0..3).find(|node| leads(*node))).await;
    let follower = (leader + 1) % 3;
    let mut answers = Vec::new();
    for nth in 0..10 {
        let before = format!("before{nth}");
        create(&mut client(&cluster, leader), &before, 1).await;
        let catalog = cluster.node(leader).groups().catalog().unwrap();
        let StreamId(last) = catalog.state(|c| c.stream(&StreamName::parse(&before).unwrap()).unwrap().id);
        let body = format!(r#"{{"ShardIterator":"{}"}}"#, iterator(&cluster, StreamId(last + 1)));
        let reading = call(&cluster, follower, READER, "GetRecords", &body);
        let creating = async { create(&mut client(&cluster, leader), &format!("secret{nth}"), 1).await };
        let (answer, ()) = tokio::join!(reading, creating);
        // Otherwise the stream came too late for the call.
        if is_denied(&answer) {
            return cluster.stop_all().await;
        }
        answers.push(answer);
    }
    panic!("never refused: {answers:?}");
}
