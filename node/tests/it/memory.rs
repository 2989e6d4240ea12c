//! Clients can't make a node hold more than its limits, and can't take the room of operators and other nodes.

use braid_node::config::NodeConfig;
use braid_proto::v1::{self, ErrorReason, Outcome, ShardIteratorType as Kind};
use braid_stream::ids::{GroupId, ShardId};
use braid_stream::name::PartitionKey;
use braid_stream::record::Record;
use braid_transport::Channel;
use http::uri::PathAndQuery;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::support::TestCluster;
use crate::support::calls::{Client, detail, get, iterator, put};
use crate::support::sentinel::{channel, client, create, until};

const STREAM: &str = "s";
const ANSWER_BYTES: u64 = 4 << 20;
const REQUEST_BYTES: u64 = 1 << 20;
const RECORD_BYTES: u64 = 256 << 10;

fn small(config: &mut NodeConfig) {
    (config.max_answer_bytes, config.max_request_bytes) = (ANSWER_BYTES, REQUEST_BYTES);
    (config.throttle, config.request_deadline_ms) = (false, 60_000);
    config.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
}

pub async fn metrics_page(cluster: &TestCluster, node: usize) -> String {
    let mut stream = TcpStream::connect(cluster.node(node).metrics_address().unwrap()).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).await.unwrap();
    page
}

/// What a part of the node's memory holds, as the metrics say.
async fn held(cluster: &TestCluster, node: usize, part: &str) -> u64 {
    let page = metrics_page(cluster, node).await;
    let series = format!("braid_memory_held_bytes{{node=\"{}\",part=\"{part}\"}} ", node + 1);
    page.lines().find_map(|line| line.strip_prefix(&series)).expect(&series).parse().unwrap()
}

/// An answer that has begun, and its connection.
type Unread = (Grpc<Channel>, Response<Streaming<v1::GetRecordsResponse>>);

/// Asks for records over a connection of its own, and never reads the answer.
async fn read_nothing(cluster: &TestCluster, iterator: &str) -> Result<Unread, Status> {
    let mut greedy = Grpc::new(channel(&cluster.configs[0].client_advertise));
    greedy.ready().await.unwrap();
    let request = v1::GetRecordsRequest { shard_iterator: iterator.into(), max_bytes: 10 << 20, ..Default::default() };
    let path = PathAndQuery::from_static("/braid.v1.Braid/GetRecords");
    // One message is a stream, too, and its reader decides when it arrives.
    let answer = greedy.server_streaming(Request::new(request), path, tonic_prost::ProstCodec::default()).await?;
    Ok((greedy, answer))
}

fn is_overloaded(status: &Status) -> bool {
    let detail = detail(status);
    assert_eq!((detail.reason(), detail.outcome()), (ErrorReason::Overloaded, Outcome::Refused), "{status:?}");
    status.code() == Code::ResourceExhausted && detail.retryable && detail.retry_after_ms > 0
}

async fn describe(client: &Client) -> Result<(), Status> {
    let request = v1::DescribeStreamRequest { stream_name: STREAM.into() };
    client.clone().describe_stream(request).await.map(drop)
}

/// Makes node 0 hold as many bytes of requests as it may: a request whose last byte never comes.
async fn fill_requests(cluster: &TestCluster) -> TcpStream {
    let mut stream = TcpStream::connect(&cluster.configs[0].client_advertise).await.unwrap();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: x\r\ncontent-type: application/x-amz-json-1.1\r\n\
         x-amz-target: Kinesis_20131202.PutRecords\r\nx-amz-date: 20260101T000000Z\r\nauthorization: AWS4-HMAC-SHA256 \
         Credential=a/20260101/us-east-1/kinesis/aws4_request, SignedHeaders=host, Signature=00\r\ncontent-length: {}\r\n\r\n",
        REQUEST_BYTES + 1
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b' '; REQUEST_BYTES as usize]).await.unwrap();
    stream
}

/// Appends a record to a group that node 1 leads. Without node 2, that needs node 0.
async fn append_with_node_0(cluster: &TestCluster) {
    until("an append", || async {
        let groups = cluster.node(1).groups();
        let group = (1..=3).filter_map(|id| groups.get(GroupId(id))).find(|group| group.is_leader())?;
        let shard: ShardId = group.state(|it| it.shards().next().expect("a shard in each group").id);
        let partition_key = PartitionKey::parse("k").unwrap();
        group.append(vec![(shard, Record::new(partition_key, "x").into())]).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_never_read_are_refused_and_operators_and_nodes_are_served() {
    let mut cluster = TestCluster::start_with(small).await;
    let mut honest = client(&cluster, 0);
    create(&mut honest, STREAM, 6).await;
    let data = ".".repeat(RECORD_BYTES as usize);
    for _ in 0..2 * ANSWER_BYTES / RECORD_BYTES {
        until("an acknowledgement", || {
            let (mut client, data) = (honest.clone(), data.as_str());
            async move { client.put_record(put(STREAM, "key", data)).await.ok() }
        })
        .await;
    }
    let written = honest.put_record(put(STREAM, "key", "last")).await.unwrap().into_inner();
    let from = iterator(&mut honest, STREAM, &written.shard_id, Kind::TrimHorizon, "", 0).await;

    // Each answer takes what is left, until no record fits any more.
    let mut unread = Vec::new();
    let refused = loop {
        match read_nothing(&cluster, &from).await {
            Ok(answer) => unread.push(answer),
            Err(status) => break status,
        }
    };
    assert!(is_overloaded(&refused) && !unread.is_empty(), "{refused:?} after {} answers", unread.len());
    let bytes = held(&cluster, 0, "answers").await;
    assert!((ANSWER_BYTES - 2 * RECORD_BYTES..=ANSWER_BYTES).contains(&bytes), "{bytes} of {ANSWER_BYTES} bytes");
    assert!(is_overloaded(&get(&mut honest, &from, 1).await.unwrap_err()));

    let unfinished = fill_requests(&cluster).await;
    until("the request to arrive", || async { (held(&cluster, 0, "requests").await == REQUEST_BYTES).then_some(()) })
        .await;
    assert!(is_overloaded(&describe(&honest).await.unwrap_err()));

    // Operators and other nodes have their own room.
    let status = honest.cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.nodes.len(), 3);
    honest.node_status(v1::NodeStatusRequest {}).await.unwrap();
    cluster.stop(2).await;
    append_with_node_0(&cluster).await;

    drop((unread, unfinished));
    until("the memory to be free again", || async {
        let left = held(&cluster, 0, "answers").await + held(&cluster, 0, "requests").await;
        (left == 0).then_some(())
    })
    .await;
    describe(&honest).await.unwrap();
    cluster.stop_all().await;
}
