use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_pipeline::{Http, secret};
use bytes::Bytes;
use http::{Request, Response};
use serde_json::{Value, json};

use super::config::Config;
use super::open;
use super::protocol::request_id;
use super::sink::HttpSink;
use crate::context::Context;
use crate::sinks::Sink;
use crate::sinks::conformance::{self, Fixture, batch, deliver, expect_stall};
use crate::sinks::test_servers::{Endpoint, Link, json_response};
use crate::testing;

fn context(token: &str) -> Context {
    Context { secrets: [(secret::TOKEN.into(), token.into())].into(), ..testing::context(testing::config()) }
}

fn spec(port: u16) -> Http {
    Http { url: format!("http://127.0.0.1:{port}/in?key=hunter1"), ..Http::default() }
}

fn sink(port: u16) -> Arc<dyn Sink> {
    open(&context("hunter2"), &spec(port)).unwrap()
}

fn id(request: &Request<Bytes>) -> &str {
    request.headers()["x-amz-firehose-request-id"].to_str().unwrap()
}

fn records(request: &Request<Bytes>) -> Vec<Vec<u8>> {
    let body: Value = serde_json::from_slice(request.body()).unwrap();
    let decode = |record: &Value| BASE64_STANDARD.decode(record["data"].as_str().unwrap()).unwrap();
    body["records"].as_array().unwrap().iter().map(decode).collect()
}

fn accept(request: &Request<Bytes>) -> Option<Response<String>> {
    Some(json_response(200, json!({ "requestId": id(request), "timestamp": 1 })))
}

/// Responds with 413 to a request that has a record of more than 10 bytes.
struct Receiver {
    endpoint: Endpoint,
    link: Link,
}

impl Receiver {
    async fn start() -> Receiver {
        let respond =
            |request: &_| if Receiver::fits(request) { accept(request) } else { Some(json_response(413, "")) };
        let endpoint = Endpoint::start(respond).await;
        Receiver { link: Link::to(endpoint.port).await, endpoint }
    }

    fn fits(request: &Request<Bytes>) -> bool {
        records(request).iter().all(|record| record.len() <= 10)
    }
}

impl Fixture for Receiver {
    const REJECTED: &'static str = "more than ten bytes";

    fn sink(&self) -> Arc<dyn Sink> {
        sink(self.link.port)
    }

    async fn ids(&self) -> Vec<u64> {
        let (requests, mut seen) = (self.endpoint.requests(), BTreeSet::new());
        let accepted = requests.iter().filter(|request| Receiver::fits(request) && seen.insert(id(request)));
        let id = |record: Vec<u8>| serde_json::from_slice::<Value>(&record).unwrap()["id"].as_u64().unwrap();
        accepted.flat_map(records).map(id).collect()
    }

    async fn set_reachable(&mut self, reachable: bool) {
        self.link.set_up(reachable);
    }
}

#[tokio::test]
async fn conforms() {
    conformance::run(&mut Receiver::start().await).await;
}

#[tokio::test]
async fn a_request_follows_the_contract_and_its_headers_stay_text() {
    let endpoint = Endpoint::start(accept).await;
    let attributes = BTreeMap::from([("a\r\nx-extra: 1".to_owned(), "\"é😀\u{7f}".to_owned())]);
    let spec = Http { gzip: true, attributes: attributes.clone().into_iter().collect(), ..spec(endpoint.port) };
    let context = context("hunter2");
    deliver(&*open(&context, &spec).unwrap(), &testing::batch(0, [&b"\xff\0"[..], b""])).await;

    let [request] = &endpoint.requests()[..] else { panic!("not one request") };
    let header = |name: &str| request.headers()[name].to_str().unwrap();
    assert_eq!(format!("{} {}", request.method(), request.uri()), "POST /in?key=hunter1");
    assert_eq!((header("content-type"), header("content-encoding")), ("application/json", "gzip"));
    assert_eq!(header("x-amz-firehose-protocol-version"), "1.0");
    assert_eq!(header("x-amz-firehose-source-arn"), context.arn);
    assert_eq!(header("x-amz-firehose-access-key"), "hunter2");
    let sent: Value = header("x-amz-firehose-common-attributes").parse().unwrap();
    assert_eq!(sent, json!({ "commonAttributes": attributes }));
    let body: Value = serde_json::from_reader(flate2::read::GzDecoder::new(&request.body()[..])).unwrap();
    assert_eq!(body["requestId"], id(request));
    assert!(body["timestamp"].is_u64());
    assert_eq!(body["records"], json!([{ "data": "/wA=" }, { "data": "" }]));
}

#[test]
fn an_unlisted_host_and_a_key_with_a_line_break_are_refused() {
    assert!(open(&testing::context(Default::default()), &spec(1)).is_err_and(|stall| stall.0.contains("`hosts`")));
    assert!(open(&context("a\nb"), &spec(1)).is_err_and(|stall| stall.0.contains("control character")));
}

#[tokio::test]
async fn the_check_finds_an_endpoint_without_tls() {
    let endpoint = Endpoint::start(accept).await;
    let spec = Http { url: format!("https://127.0.0.1:{}", endpoint.port), ..Http::default() };
    assert!(open(&context("key"), &spec).unwrap().check().await.unwrap_err().0.starts_with("can't connect"));
}

#[test]
fn a_request_id_depends_on_the_delivery_and_on_every_row() {
    let mut rows = batch(0..3, 1).rows;
    let golden = "0b30d40d-ced2-053e-827c-daeb3eafc2ea";
    assert_eq!(request_id("a", &rows), golden);
    assert_ne!(request_id("b", &rows), golden);
    rows[1].data = "transformed differently".into();
    assert_eq!(request_id("a", &rows), golden);
    rows.remove(1);
    assert_ne!(request_id("a", &rows), golden);
}

#[tokio::test]
async fn requests_are_bounded_and_in_order() {
    let endpoint = Endpoint::start(accept).await;
    let data: Vec<_> = (0..10_001).map(|n| n.to_string().into_bytes()).chain([vec![0; 4 << 20], vec![1]]).collect();
    deliver(&*sink(endpoint.port), &testing::batch(0, data.clone())).await;
    let received: Vec<_> = endpoint.requests().iter().map(records).collect();
    assert_eq!(received.iter().map(Vec::len).collect::<Vec<_>>(), [10_000, 1, 1, 1]);
    assert!(received.concat() == data);
}

#[tokio::test]
async fn status_413_drops_nothing_and_keeps_the_order() {
    let receiver = Receiver::start().await;
    let mut batch = batch(0..7, 1);
    batch.rows[2].data = Receiver::REJECTED.into();
    let [rejection] = &deliver(&*receiver.sink(), &batch).await[..] else { panic!("not one rejection") };
    assert_eq!(rejection.step, "http-endpoint-failed");
    assert_eq!(rejection.details["dataId"], format!("{}.0", testing::sequence_number(2)));
    assert_eq!(receiver.ids().await, [0, 1, 3, 4, 5, 6]);
}

#[tokio::test]
async fn a_replay_separates_good_records_from_one_that_is_refused() {
    let is_good = |request: &Request<Bytes>| !records(request).contains(&b"bad".to_vec());
    for status in [400, 422, 500, 401, 503] {
        let refusal = json_response(status, json!({ "errorMessage": "not that" }));
        let endpoint =
            Endpoint::start(move |request| if is_good(request) { accept(request) } else { Some(refusal.clone()) })
                .await;
        let mut batch = testing::batch(0, ["1", "2", "bad", "4"]);
        batch.id.replay = true;
        let result = sink(endpoint.port).prepare(&batch).await;
        if [401, 503].contains(&status) {
            assert!(result.is_err() && endpoint.requests().len() == 1, "no record causes {status}");
            continue;
        }
        let [rejection] = &result.unwrap().rejected[..] else { panic!("not one rejection") };
        assert!(rejection.row.offset == 2 && rejection.message.ends_with("not that"), "{rejection:?}");
        let accepted: Vec<_> =
            endpoint.requests().iter().filter(|request| is_good(request)).flat_map(records).collect();
        assert_eq!(accepted, [b"1", b"2", b"4"]);
    }
}

#[tokio::test]
async fn a_retry_after_a_timeout_has_the_same_request_id() {
    let (silent, healthy) = (Endpoint::start(|_| None).await, Endpoint::start(accept).await);
    let context = context("key");
    let mut timeout = Duration::from_millis(50);
    while silent.requests().is_empty() {
        timeout *= 2;
        let config = Config { timeout, ..Config::new(&context, &spec(silent.port)).unwrap() };
        expect_stall(&HttpSink::new(&context, config), "timed out").await;
    }
    deliver(&*sink(healthy.port), &batch(0..3, 2)).await;
    assert_eq!(id(&silent.requests()[0]), id(&healthy.requests()[0]));
}

#[tokio::test]
async fn a_broken_connection_loses_nothing() {
    let endpoint = Endpoint::start(|_| None).await;
    let link = Link::to(endpoint.port).await;
    let sink = sink(link.port);
    let (message, ()) = tokio::join!(expect_stall(&*sink, "no response"), async {
        endpoint.wait_for_requests(1).await;
        link.set_up(false);
    });
    assert!(!message.contains("hunter"), "{message}");
}

#[tokio::test]
async fn failures_inside_a_200_are_seen() {
    for (response, reason) in [
        (Response::new(r#"{"requestId":"ID","timestamp":1}"#.into()), "Content-Type"),
        (json_response(200, "OK"), "not JSON"),
        (json_response(200, r#"{"requestId":"other","timestamp":1}"#), "requestId"),
        (json_response(200, r#"{"requestId":"ID","errorMessage":"disk full"}"#), "timestamp: disk full"),
        (json_response(200, " ".repeat(2 << 20)), "more than"),
        (json_response(202, r#"{"requestId":"ID","timestamp":1}"#), "only 200"),
    ] {
        let respond = move |request: &_| Some(response.clone().map(|body| body.replace("ID", id(request))));
        expect_stall(&*sink(Endpoint::start(respond).await.port), reason).await;
    }
}

#[tokio::test]
async fn bad_credentials_and_a_missing_permission_lose_nothing_and_show_no_secret() {
    for status in [400, 401, 403, 429, 500] {
        let respond = move |_: &_| Some(json_response(status, json!({ "errorMessage": "not\u{1b}for hunter2" })));
        let message = expect_stall(&*sink(Endpoint::start(respond).await.port), "not for [access key]").await;
        assert!(message.contains(&format!("with {status}")) && !message.contains("hunter"), "{message}");
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let redirect = |_: &_| Response::builder().status(307).header("location", "/other").body(String::new()).ok();
    let endpoint = Endpoint::start(redirect).await;
    expect_stall(&*sink(endpoint.port), "redirects are not followed").await;
    assert_eq!(endpoint.requests().len(), 1);
}
