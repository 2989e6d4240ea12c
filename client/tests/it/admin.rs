//! Admin calls: endpoints that fail, and creations with an unknown outcome.

use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use braid_client::{
    Client, ClientOptions, ConsumerOptions, ErrorKind, ProducerOptions, PutRecord, Reason, StreamSettings,
};
use braid_proto::v1::ErrorReason;
use tokio::net::TcpListener;

use crate::fake::{Cluster, Fault, STREAM};
use crate::{client, soon};

#[tokio::test]
async fn bad_endpoints_are_told_apart() {
    for bad in [&[][..], &["nowhere"], &[":7000"], &["host:port"], &["https://a:1"], &["https://a:1", "b:1"]] {
        let endpoints = bad.iter().copied().map(str::to_owned).collect();
        let error = Client::connect(endpoints, ClientOptions::default()).await.unwrap_err();
        assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::InvalidArgument, false), "{bad:?}");
    }
}

#[tokio::test]
async fn any_living_endpoint_will_do() {
    let mut cluster = Cluster::start(3, 2, 1).await;
    cluster.stop(0).await;
    cluster.stop(2).await;
    let client = soon(client(&cluster)).await;
    for _ in 0..3 {
        soon(client.describe_stream(STREAM)).await.unwrap();
    }
    cluster.stop(1).await;
    cluster.restart(0).await;
    soon(client.describe_stream(STREAM)).await.unwrap();
}

#[tokio::test]
async fn a_creation_in_doubt_is_looked_into_not_repeated_blindly() {
    let cluster = Cluster::start(1, 2, 1).await;
    {
        let mut state = cluster.state();
        state.streams.clear();
        state.hang_create = true;
    }
    let client = client(&cluster).await;
    let lost = soon(client.create_stream(STREAM, 2, StreamSettings::default())).await;
    assert!(!lost.unwrap_err().certainly_not_done());

    client.delete_stream(STREAM).await.unwrap();
    cluster.state().hang_create = true;
    let made = soon(client.create_and_wait_active(STREAM, 2, StreamSettings::default())).await;
    assert_eq!(made.unwrap().name, STREAM);
    let taken = client.create_and_wait_active(STREAM, 2, StreamSettings::default());
    let taken = soon(taken).await.unwrap_err();
    assert_eq!(taken.reason(), Some(Reason::StreamExists));
}

#[tokio::test]
async fn an_unknown_stream_is_refused_at_once() {
    let cluster = Cluster::start(1, 2, 1).await;
    cluster.state().streams.clear();
    let client = client(&cluster).await;
    let refused = soon(client.describe_stream(STREAM)).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::StreamNotFound));
}

/// Nodes like stopped processes: the system accepts connections for them, and nobody answers.
async fn stopped_nodes(count: usize) -> (Vec<TcpListener>, Vec<String>) {
    let mut listeners = Vec::new();
    for _ in 0..count {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses = listeners.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
    (listeners, addresses)
}

fn patient_for(call_timeout: Duration) -> ClientOptions {
    let mut options = ClientOptions::default();
    options.call_timeout = call_timeout;
    options
}

#[tokio::test]
async fn call_timeout_bounds_everything_while_nodes_are_silent() {
    let (_stopped, addresses) = stopped_nodes(3).await;
    let second = Duration::from_secs(1);
    let begun = Instant::now();
    let silent = Client::connect(addresses, patient_for(second)).await.unwrap_err();
    assert_eq!(silent.kind(), ErrorKind::TimedOut, "{silent:?}");
    assert!(begun.elapsed() < 3 * second, "connecting took {:?}", begun.elapsed());

    // These take several calls each.
    let cluster = Cluster::start(2, 2, 1).await;
    let client = Client::connect(cluster.addresses(), patient_for(second)).await.unwrap();
    cluster.state().silent = true;
    let begun = Instant::now();
    let (producer, consumer, created) = tokio::join!(
        client.producer(STREAM, ProducerOptions::default()),
        client.consumer(STREAM, ConsumerOptions::default()),
        client.wait_active(STREAM),
    );
    assert!(producer.is_err() && consumer.is_err() && created.is_err());
    assert!(begun.elapsed() < 3 * second, "the calls took {:?}", begun.elapsed());
}

#[tokio::test]
async fn a_silent_node_leaves_time_to_ask_another_one() {
    let cluster = Cluster::start(1, 1, 1).await;
    let (_stopped, mut addresses) = stopped_nodes(2).await;
    addresses.extend(cluster.addresses());
    // Each client begins with any of the three.
    let clients = (0..8).map(|_| Client::connect(addresses.clone(), patient_for(Duration::from_secs(4))));
    for client in futures_util::future::join_all(clients).await {
        client.unwrap();
    }
}

/// A writer of log lines.
struct Lines(mpsc::Sender<String>);

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.send(String::from_utf8_lossy(bytes).into_owned()); // the test may have ended
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn each_call_has_a_span_that_names_it() {
    let (lines, seen) = mpsc::channel();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing_subscriber::filter::LevelFilter::DEBUG)
        .with_span_events(tracing_subscriber::fmt::format::FmtSpan::NEW)
        .with_ansi(false)
        .with_writer(move || Lines(lines.clone()));
    let cluster = Cluster::start(1, 1, 1).await;
    let client = client(&cluster).await;
    {
        let _here = tracing_subscriber::util::SubscriberInitExt::set_default(subscriber.finish());
        client.describe_stream(STREAM).await.unwrap();
        let producer = client.stream(STREAM).producer(ProducerOptions::default()).await.unwrap();
        producer.put(PutRecord::new("k", "x")).await.unwrap();
    }
    let seen: String = seen.try_iter().collect();
    for call in ["DescribeStream", "ListShards", "PutRecords"] {
        assert!(seen.contains(&format!("braid call{{method=\"{call}\"")), "{call}: {seen}");
    }
}

/// An application must be able to tell these apart without reading messages.
#[tokio::test]
async fn throttled_unreachable_and_too_slow_are_told_apart() {
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap(); // dropped at once
    let unreachable = Client::connect(vec![nobody.to_string()], patient_for(Duration::from_millis(300))).await;
    let unreachable = unreachable.unwrap_err();
    assert_eq!(unreachable.kind(), ErrorKind::Unreachable, "{unreachable:?}");
    assert!(unreachable.is_retryable() && unreachable.certainly_not_done());
    assert!(std::error::Error::source(&unreachable).is_some(), "{unreachable:?}");

    let cluster = Cluster::start(1, 1, 1).await;
    let mut options = ProducerOptions::default();
    options.delivery_timeout = Duration::from_millis(300);
    let producer = client(&cluster).await.producer(STREAM, options).await.unwrap();
    cluster.state().rate = Some((braid_env::time::Instant::now(), 0.0));
    let (first, second) = (producer.put(PutRecord::new("k", "x")), producer.put(PutRecord::new("k", "y")));
    let (first, second) = soon(async { tokio::join!(first, second) }).await;
    for outcome in [first, second] {
        let error = outcome.unwrap_err().error().clone();
        assert_eq!((error.kind(), error.reason()), (ErrorKind::Throttled, Some(Reason::Throttled)), "{error:?}");
        assert!(error.is_retryable() && error.certainly_not_done());
        assert_eq!(error.retry_after(), Duration::from_millis(5));
    }

    cluster.state().rate = None;
    cluster.state().faults.push_back(Fault::HangAfterCommit);
    let error = soon(producer.put(PutRecord::new("k", "z"))).await.unwrap_err().error().clone();
    assert_eq!((error.kind(), error.certainly_not_done()), (ErrorKind::TimedOut, false), "{error:?}");
}

/// The client's patience is for nodes that are busy or restarting, not for a wrong address.
#[tokio::test]
async fn connecting_fails_at_once_where_nobody_listens() {
    let mut nobody = Vec::new();
    for _ in 0..3 {
        nobody.push(TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string()); // dropped at once
    }
    let begun = Instant::now();
    let error = Client::builder().endpoints(&nobody.join(",")).connect().await.unwrap_err();
    assert!(begun.elapsed() < Duration::from_secs(5), "it took {:?}", begun.elapsed());
    assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::Unreachable, true));
    let message = error.to_string();
    assert!(nobody.iter().all(|address| message.contains(address)), "{message}");

    let cluster = Cluster::start(1, 1, 1).await;
    nobody.extend(cluster.addresses());
    soon(Client::builder().endpoints(&nobody.join(", ")).connect()).await.unwrap();
}

#[tokio::test]
async fn connecting_needs_no_right_also_if_the_first_node_is_busy() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.state().status_refusals.extend([ErrorReason::Overloaded, ErrorReason::PermissionDenied]);
    soon(Client::builder().endpoints(&cluster.addresses()[0]).connect()).await.unwrap();
    assert!(cluster.state().status_refusals.is_empty());
}

#[tokio::test]
async fn a_client_option_out_of_bounds_is_named() {
    let error = Client::builder().call_timeout(Duration::ZERO).connect().await.unwrap_err();
    assert_eq!(error.to_string(), "call_timeout: 0ns is not allowed: more than zero");
}

#[tokio::test]
async fn a_handle_creates_describes_and_deletes_its_stream() {
    let cluster = Cluster::start(1, 2, 1).await;
    let stream = client(&cluster).await.stream(STREAM);
    let deleted = tokio::spawn({
        let stream = stream.clone();
        async move { stream.wait_deleted().await }
    });
    assert_eq!(stream.describe().await.unwrap().name, stream.name());
    stream.delete().await.unwrap();
    soon(deleted).await.unwrap().unwrap();
    assert_eq!(stream.describe().await.unwrap_err().kind(), ErrorKind::NotFound);
    stream.create(2, StreamSettings::default()).await.unwrap();
    assert_eq!(stream.shards().await.unwrap().len(), 2);
}
