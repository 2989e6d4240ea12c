//! Input that is no valid request at all: garbage on every port, messages of the wrong type, frames and
//! handshakes of another cluster or another node. The cases are in tables. After each table, the
//! cluster has lost nothing and still serves requests. Invalid requests are in `bad_input.rs`.

use crate::support::frames::{exchange, frame};
use crate::support::sentinel::{Sentinel, channel, client, detail};
use crate::support::{BOUND, TestCluster};
use braid_log::{Entry, EntryKind, LogId, LogIndex, Term};
use braid_proto::peer::peer_client::PeerClient;
use braid_proto::peer::{
    AgeRequest, FoundRequest, HelloRequest, JoinRequest, Kind, NodeIdentity, PeerFrame, ProcessAge, Setting,
    SnapshotChunk,
};
use braid_proto::v1;
use braid_proto::v1::{ErrorReason, Outcome};
use braid_stream::command::{GroupCommand, Trim};
use braid_transport::Channel;
use bytes::Bytes;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

async fn cluster() -> (TestCluster, Sentinel) {
    let cluster = TestCluster::start_with(|config| {
        config.throttle = false;
        config.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    let sentinel = Sentinel::start(&cluster).await;
    (cluster, sentinel)
}

// ---------------------------------------------------------------- garbage

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// An empty SETTINGS frame.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// Bytes that are the same in every run, and fit no protocol.
fn noise(bytes: u32) -> Vec<u8> {
    (0..bytes).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect()
}

pub fn garbage() -> Vec<(&'static str, Vec<u8>)> {
    let joined = |parts: &[&[u8]]| parts.concat();
    // Announces a header block of one megabyte that never comes.
    let headers = [0x10, 0, 0, 1, 4, 0, 0, 0, 1];
    vec![
        ("nothing", vec![]),
        ("noise", noise(4096)),
        ("a megabyte of noise", noise(1 << 20)),
        ("a megabyte of zeros", vec![0; 1 << 20]),
        ("an http/1.1 request", b"GET / HTTP/1.1\r\nhost: braid\r\n\r\n".to_vec()),
        ("an endless http/1.1 header", joined(&[b"GET / HTTP/1.1\r\nx: ", &vec![b'x'; 1 << 20]])),
        ("a tls hello", joined(&[&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3], &noise(508)])),
        ("half an http/2 preface", PREFACE[..12].to_vec()),
        ("a preface, then noise", joined(&[PREFACE, &noise(4096)])),
        ("a preface, then zeros", joined(&[PREFACE, &vec![0; 1 << 20]])),
        (
            "settings, then a frame that is too large",
            joined(&[PREFACE, SETTINGS, &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]]),
        ),
        ("settings, then headers that end early", joined(&[PREFACE, SETTINGS, &headers, &noise(100)])),
    ]
}

/// Sends the bytes and nothing more. Fails if the node does not end the connection.
async fn throw(address: &str, bytes: &[u8]) -> Result<(), String> {
    throw_at(braid_env::net::connect(address).await.map_err(|e| e.to_string())?, bytes).await
}

pub async fn throw_at(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> Result<(), String> {
    let thrown = async {
        // The node may close the connection before it has read everything: that is fine.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    };
    braid_env::time::timeout(BOUND, thrown).await.map_err(|_| format!("still open after {BOUND:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_on_every_port() {
    let (mut cluster, mut sentinel) = cluster().await;
    let node = cluster.node(0);
    let ports = [
        ("client", node.client_address()),
        ("peer", node.peer_address()),
        ("metrics", node.metrics_address().unwrap()),
    ];
    let mut wrong = Vec::new();
    for (port, address) in ports {
        for (name, bytes) in garbage() {
            if let Err(why) = throw(&address.to_string(), &bytes).await {
                wrong.push(format!("{name} on the {port} port: {why}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    sentinel.check(&cluster, "garbage").await;

    // Many connections that send the beginning of a request, and stay open.
    let mut open = Vec::new();
    for (port, address) in ports {
        // Only a few on the metrics port: it serves 16 connections at once, and the test reads its page below.
        for nth in 0..if port == "metrics" { 8 } else { 200 } {
            let mut stream = braid_env::net::connect(&address.to_string()).await.unwrap();
            let _ = stream.write_all(&PREFACE[..nth % 12]).await;
            open.push(stream);
        }
    }
    sentinel.check(&cluster, "half-open connections").await;
    let page = metrics_page(&ports[2].1.to_string()).await;
    assert!(page.starts_with("HTTP/1.1 200 OK\r\n"), "{page}");
    drop(open);
    cluster.stop_all().await;
}

pub async fn metrics_page(address: &str) -> String {
    let mut stream = braid_env::net::connect(address).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut page = String::new();
    braid_env::time::timeout(BOUND, stream.read_to_string(&mut page)).await.expect("a page in time").unwrap();
    page
}

// ---------------------------------------------------------------- messages of the wrong type

/// Calls `path` with a message of the wrong type.
async fn mistyped<M>(channel: Channel, path: &'static str, message: M) -> Status
where
    M: Message + Default + Send + Sync + 'static,
{
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.unwrap();
    let codec = ProstCodec::<M, v1::PutRecordResponse>::default();
    let call = grpc.unary(Request::new(message), PathAndQuery::from_static(path), codec);
    braid_env::time::timeout(BOUND, call).await.expect("an answer in time").map(drop).unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_are_not_what_the_call_takes() {
    let (mut cluster, mut sentinel) = cluster().await;
    let at_client = channel(&cluster.configs[0].client_advertise);
    // Field 1 of every request below is text. Here it is not valid UTF-8.
    let not_text = FoundRequest { cluster_id: Bytes::from_static(&[0xff; 16]), members: vec![] };
    let text = v1::DescribeStreamRequest { stream_name: "sentinel".into() };
    // Field 2 is a number in the expected message, and bytes in this one.
    let not_number = v1::PutRecordRequest { data: Bytes::from_static(b"x"), ..v1::PutRecordRequest::default() };
    let unread = (Code::InvalidArgument, ErrorReason::InvalidArgument);
    let rows = [
        (
            "a name that is not utf-8",
            mistyped(at_client.clone(), "/braid.v1.Braid/DescribeStream", not_text.clone()).await,
            unread,
            "UTF-8",
        ),
        (
            "a put that is not utf-8",
            mistyped(at_client.clone(), "/braid.v1.Braid/PutRecord", not_text).await,
            unread,
            "UTF-8",
        ),
        (
            "bytes for a number",
            mistyped(at_client.clone(), "/braid.v1.Braid/GetRecords", not_number).await,
            unread,
            "wire type",
        ),
        (
            "a call that does not exist",
            mistyped(at_client.clone(), "/braid.v1.Braid/NoSuchCall", text.clone()).await,
            (Code::Unimplemented, ErrorReason::Unsupported),
            "no such call",
        ),
    ];
    let mut wrong = Vec::new();
    for (name, status, expected, word) in rows {
        let detail = detail(&status).unwrap_or_default();
        let found = (status.code(), detail.reason());
        let says = status.message().contains(word);
        if found != expected || !says || detail.outcome() != Outcome::Refused || detail.retryable {
            wrong.push(format!("{name}: {status:?} with {detail:?}"));
        }
    }
    // The client port serves no peers.
    let foreign = mistyped(at_client, "/braid.peer.v1.Peer/Hello", HelloRequest::default()).await;
    if foreign.code() != Code::Unimplemented {
        wrong.push(format!("{foreign:?}"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    sentinel.check(&cluster, "messages of the wrong shape").await;
    cluster.stop_all().await;
}

// ---------------------------------------------------------------- peers

fn peer(cluster: &TestCluster, node: usize) -> PeerClient<Channel> {
    PeerClient::new(channel(&cluster.configs[node].peer_advertise)).max_encoding_message_size(128 << 20)
}

async fn identity(cluster: &TestCluster, node: usize) -> NodeIdentity {
    let from = NodeIdentity { node: 99, ..NodeIdentity::default() };
    let request = HelloRequest { from: Some(from), ..HelloRequest::default() };
    peer(cluster, node).hello(request).await.unwrap().into_inner().me.unwrap()
}

/// Name, frame, words of the refusal.
type FrameRow = (&'static str, PeerFrame, &'static [&'static str]);

fn frame_rows(from: &NodeIdentity, to: &NodeIdentity) -> Vec<FrameRow> {
    let good = frame(from, to, Kind::MayLead);
    let of = |kind: Kind, body: &'static [u8]| PeerFrame {
        kind: kind as i32,
        group: 1,
        body: Bytes::from_static(body),
        ..good.clone()
    };
    let noise: &'static [u8] = &[0xff; 64];
    let torn: &'static [u8] = &[1, 0xff, 0xff, 0xff];
    // A valid head (term 0 of node 0, no previous entry, nothing committed), then an invalid entry.
    let entry = PeerFrame { entries: vec![Bytes::from_static(noise)], ..of(Kind::Append, &[1, 0, 0, 0, 0, 0]) };
    let mut rows: Vec<FrameRow> = vec![
        (
            "another cluster",
            PeerFrame { cluster_id: Bytes::from_static(&[9; 16]), ..good.clone() },
            &["another cluster"],
        ),
        ("no cluster", PeerFrame { cluster_id: Bytes::new(), ..good.clone() }, &["another cluster"]),
        ("a long cluster id", PeerFrame { cluster_id: vec![9; 1 << 20].into(), ..good.clone() }, &["another cluster"]),
        ("an unknown sender", PeerFrame { from_node: 99, ..good.clone() }, &["node 99", "not registered"]),
        ("a sender's second life", PeerFrame { from_incarnation: 1, ..good.clone() }, &["never reused"]),
        ("another receiver", PeerFrame { to_node: 2, ..good.clone() }, &["for node 2", "this is node 1"]),
        ("the receiver's first life", PeerFrame { to_incarnation: 1, ..good.clone() }, &["for node 1 incarnation"]),
        ("no group", PeerFrame { group: 4_000_000_000, ..of(Kind::Vote, noise) }, &["group 4000000000 has no replica"]),
        ("no kind", of(Kind::Unspecified, noise), &["not a request"]),
        ("an unknown kind", PeerFrame { kind: 77, ..of(Kind::Vote, noise) }, &["not a request"]),
        ("a reply nobody waits for", of(Kind::Reply, noise), &["KIND_REPLY", "not a request"]),
        ("append: empty", of(Kind::Append, b""), &["no bytes"]),
        ("append: noise", of(Kind::Append, noise), &["version 255"]),
        ("append: torn", of(Kind::Append, torn), &["malformed"]),
        ("append: an entry that is none", entry, &["malformed"]),
        ("vote: noise", of(Kind::Vote, noise), &["version 255"]),
        ("vote: torn", of(Kind::Vote, torn), &["malformed"]),
        ("pre-vote: noise", of(Kind::PreVote, noise), &["version 255"]),
        ("transfer: noise", of(Kind::TransferLeader, noise), &["version 255"]),
        ("proposal: noise", of(Kind::Propose, noise), &[]),
        ("entries: noise", of(Kind::Entries, noise), &["version 255"]),
        ("entries: torn", of(Kind::Entries, torn), &["malformed"]),
        ("age: noise", of(Kind::Age, noise), &["decode"]),
    ];
    rows.extend(numbers_and_sizes(&good));
    rows
}

/// Frames that are well-formed, and would do lasting harm: a replica that has stored the last term can never take part
/// in an election again.
fn numbers_and_sizes(good: &PeerFrame) -> Vec<FrameRow> {
    let of = |kind: Kind, parts: &[&[u8]]| PeerFrame { kind: kind as i32, body: parts.concat().into(), ..good.clone() };
    // The last number, and 2^40, as postcard encodes them; a body begins with its version.
    let (last, far) = ([0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1], [0x80, 0x80, 0x80, 0x80, 0x80, 0x20]);
    let entry = |index: u64, kind: EntryKind| {
        let id = LogId { term: Term(0), index: LogIndex(index) };
        Entry::encode_wire(&[Entry::new(id, kind, Bytes::from_static(b"no membership"))])
    };
    let append = |entries| PeerFrame { entries, ..of(Kind::Append, &[&[1, 0, 2, 1, 0, 0]]) };
    let trim = GroupCommand::Trim(Trim { at_ms: 0, through: None, shards: Vec::new() }).encode();
    let processes = vec![ProcessAge { process: 1, age: 1 }; 1_000];
    vec![
        ("vote: the last term", of(Kind::Vote, &[&[1], &last, &[2, 0, 0, 0]]), &["term 18446744073709551615"]),
        ("vote: a term far ahead", of(Kind::Vote, &[&[1], &far, &[2, 0, 0, 0]]), &["term 1099511627776"]),
        ("vote: a last entry without a next one", of(Kind::Vote, &[&[1, 1, 2, 0, 1, 1], &last, &[0]]), &["entry"]),
        ("vote: a megabyte", of(Kind::Vote, &[&[1], &[0; 1 << 20]]), &["1048577 bytes"]),
        ("pre-vote: the last term", of(Kind::PreVote, &[&[1], &last, &[2, 0, 0, 0]]), &["term 18446744073709551615"]),
        ("append: the last term", of(Kind::Append, &[&[1], &last, &[2, 1, 0, 0]]), &["term 18446744073709551615"]),
        ("append: a term far ahead", of(Kind::Append, &[&[1], &far, &[2, 1, 0, 0]]), &["term 1099511627776"]),
        ("append: a gap", append(vec![entry(5, EntryKind::Blank)]), &["entry 0-5", "follow"]),
        ("append: no membership", append(vec![entry(0, EntryKind::Membership)]), &["membership"]),
        (
            "transfer: the last term",
            of(Kind::TransferLeader, &[&[1], &last, &[2, 1, 1, 0]]),
            &["term 1844674407370955"],
        ),
        ("proposal: a trim", of(Kind::Propose, &[&trim]), &["no such command"]),
        ("age: a thousand processes", of(Kind::Age, &[&AgeRequest { processes }.encode_to_vec()]), &["bytes"]),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_that_are_none() {
    let (mut cluster, mut sentinel) = cluster().await;
    let (to, from) = (identity(&cluster, 0).await, identity(&cluster, 1).await);
    let mut wrong = Vec::new();
    for (name, frame, says) in frame_rows(&from, &to) {
        let Some(answer) = exchange(peer(&cluster, 0), frame).await else {
            wrong.push(format!("{name}: the stream was ended"));
            continue;
        };
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        if answer.kind() != Kind::Error || answer.request_id != 7 || !says.iter().all(|word| text.contains(word)) {
            wrong.push(format!("{name}: answered {} {text:?}", answer.kind().as_str_name()));
        }
        if text.len() > 1_000 {
            wrong.push(format!("{name}: an answer of {} bytes echoes what was sent", text.len()));
        }
    }
    // Larger than a message between nodes may be: refused because of its length, and the stream ends.
    let large = PeerFrame { body: vec![0; (64 << 20) + 1].into(), ..PeerFrame::default() };
    if let Some(answer) = exchange(peer(&cluster, 0), large).await {
        wrong.push(format!("a frame over the limit: answered {answer:?}"));
    }
    // Two bytes each on the wire, and sixteen times as much in memory.
    let many = PeerFrame { entries: vec![Bytes::new(); 200_000], ..PeerFrame::default() };
    if let Some(answer) = exchange(peer(&cluster, 0), many).await {
        wrong.push(format!("a frame with too many entries: answered {answer:?}"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    sentinel.check(&cluster, "peer frames").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshakes_that_do_not_fit() {
    let (mut cluster, mut sentinel) = cluster().await;
    let me = identity(&cluster, 0).await;
    let leader = crate::support::eventually("a catalog leader", || {
        (0..3).find(|i| cluster.node(*i).groups().catalog().is_some_and(|c| c.is_leader()))
    })
    .await;
    let joining = |change: fn(&mut NodeIdentity)| {
        let mut from = NodeIdentity {
            node: 9,
            incarnation: 99,
            zone: "zone-a".into(),
            peer_address: "127.0.0.1:1".into(),
            client_address: "127.0.0.1:2".into(),
            cluster_id: Bytes::new(),
            feature_level: braid_stream::Level::NEWEST.0,
            process: 0,
        };
        change(&mut from);
        JoinRequest { from: Some(from) }
    };
    let found = |cluster_id: &'static [u8], members: Vec<NodeIdentity>| FoundRequest {
        cluster_id: Bytes::from_static(cluster_id),
        members,
    };
    let mut stranger = me.clone();
    stranger.incarnation += 1;
    let chunk = |cluster_id: &Bytes| SnapshotChunk {
        group: 1,
        from_node: me.node,
        from_incarnation: me.incarnation,
        cluster_id: cluster_id.clone(),
        to_node: me.node,
        to_incarnation: me.incarnation,
        meta: Bytes::from_static(&[0xff; 64]),
        last: true,
        ..SnapshotChunk::default()
    };
    let (mut first, mut catalog) = (peer(&cluster, 0), peer(&cluster, leader));
    let (precondition, argument) = (Code::FailedPrecondition, Code::InvalidArgument);
    type Outcome = (&'static str, Result<(), Status>, Code, &'static [&'static str]);
    let snapshot = |chunk: SnapshotChunk| Request::new(tokio_stream::iter([chunk]));
    let last_term = Bytes::from_static(&[1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 2, 1, 1, 1]);
    let long = vec![Setting { name: "x".repeat(2 << 20), value: String::new() }];
    let rows: Vec<Outcome> = vec![
        ("hello: nobody", first.hello(HelloRequest::default()).await.map(drop), argument, &["from", "missing"]),
        (
            "found: another cluster",
            first.found(found(&[9; 16], vec![me.clone()])).await.map(drop),
            precondition,
            &["this node belongs to cluster", "09090909"],
        ),
        (
            "found: a short id",
            first.found(found(&[9; 3], vec![me.clone()])).await.map(drop),
            argument,
            &["3 bytes", "16"],
        ),
        (
            "found: without me",
            first.found(found(&[9; 16], vec![])).await.map(drop),
            precondition,
            &["not among the initial members"],
        ),
        (
            "found: my second life",
            first.found(found(&[9; 16], vec![stranger])).await.map(drop),
            precondition,
            &["not among the initial members"],
        ),
        ("join: nobody", catalog.join(JoinRequest { from: None }).await.map(drop), argument, &["from", "missing"]),
        (
            "join: a used id",
            catalog.join(joining(|it| it.node = 2)).await.map(drop),
            precondition,
            &["node 2 was used before", "new id"],
        ),
        (
            "join: a node of another cluster",
            catalog.join(joining(|it| it.cluster_id = Bytes::from_static(&[9; 16]))).await.map(drop),
            precondition,
            &["belongs to cluster 09090909"],
        ),
        (
            "join: id 0",
            catalog.join(joining(|it| it.node = 0)).await.map(drop),
            argument,
            &["node id 0", "1 or greater"],
        ),
        (
            "join: no incarnation",
            catalog.join(joining(|it| it.incarnation = 0)).await.map(drop),
            argument,
            &["incarnation 0", "1 or greater"],
        ),
        ("join: no zone", catalog.join(joining(|it| it.zone.clear())).await.map(drop), argument, &["zone", "1 to 64"]),
        (
            "join: no address",
            catalog.join(joining(|it| it.peer_address.clear())).await.map(drop),
            precondition,
            &["address", "host:port"],
        ),
        (
            "snapshot: another cluster",
            first.install_snapshot(snapshot(chunk(&Bytes::from_static(&[9; 16])))).await.map(drop),
            precondition,
            &["another cluster"],
        ),
        (
            "snapshot: noise",
            first.install_snapshot(snapshot(chunk(&me.cluster_id))).await.map(drop),
            argument,
            &["version 255"],
        ),
        (
            "snapshot: the last term",
            first
                .install_snapshot(snapshot(SnapshotChunk { meta: last_term, ..chunk(&me.cluster_id) }))
                .await
                .map(drop),
            argument,
            &["term 18446744073709551615"],
        ),
        (
            "hello: two megabytes",
            first.hello(HelloRequest { from: Some(me.clone()), settings: long }).await.map(drop),
            argument,
            &["1048576 bytes"],
        ),
    ];
    let mut wrong = Vec::new();
    for (name, answer, code, says) in rows {
        match answer {
            Ok(()) => wrong.push(format!("{name}: was accepted")),
            Err(it) if it.code() == code && says.iter().all(|word| it.message().contains(word)) => {}
            Err(it) => wrong.push(format!("{name}: {:?} {:?}, not {code:?} with {says:?}", it.code(), it.message())),
        }
    }
    let status = client(&cluster, leader).cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner();
    if status.nodes.len() != 3 {
        wrong.push(format!("a node was registered: {:?}", status.nodes));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    sentinel.check(&cluster, "handshakes").await;
    cluster.stop_all().await;
}
