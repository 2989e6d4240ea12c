//! Requests and responses, against a scripted endpoint.

mod server;

use std::sync::Arc;

use braid_pipeline::{OpenSearch, Rotation, secret};
use bytes::Bytes;
use http::{Request, Response};
use serde_json::{Value, json};

use super::config::Config;
use super::open;
use crate::sinks::Sink;
use crate::sinks::conformance::{batch, deliver, expect_stall};
use crate::sinks::test_servers::{Endpoint, Link, json_response};
use crate::testing;

fn spec(port: u16, index: &str) -> OpenSearch {
    OpenSearch { url: format!("http://127.0.0.1:{port}"), index: index.into(), ..OpenSearch::default() }
}

fn sink(port: u16, index: &str) -> Arc<dyn Sink> {
    open(&testing::context(testing::config()), &spec(port, index), &[]).unwrap()
}

fn documents(request: &Request<Bytes>) -> Vec<&str> {
    str::from_utf8(request.body()).unwrap().lines().skip(1).step_by(2).collect()
}

/// Each item is a status and an error's type.
fn items(items: &[(u16, &str)]) -> Response<String> {
    let item = |(status, kind): &(u16, &str)| match status {
        201 => json!({ "create": { "status": status } }),
        _ => json!({ "create": { "status": status, "error": { "type": kind, "reason": null } } }),
    };
    json_response(200, json!({ "items": items.iter().map(item).collect::<Value>() }))
}

fn accept(request: &Request<Bytes>) -> Option<Response<String>> {
    Some(items(&vec![(201, ""); documents(request).len()]))
}

async fn always(response: Response<String>) -> Arc<dyn Sink> {
    sink(Endpoint::start(move |_| Some(response.clone())).await.port, "logs")
}

#[test]
fn an_index_rotates_by_arrival() {
    const DAY_MS: u64 = 86_400_000;
    let (context, mut row) = (testing::context(testing::config()), batch(0..1, 1).rows.remove(0));
    for (rotation, days_after_wednesday, index) in [
        (Rotation::None, 0, "logs"),
        (Rotation::Hour, 0, "logs-2026-02-25-13"),
        (Rotation::Day, 0, "logs-2026-02-25"),
        (Rotation::Week, 3, "logs-2026-w08"),
        (Rotation::Week, 4, "logs-2026-w09"),
        (Rotation::Month, 4, "logs-2026-03"),
    ] {
        row.arrival_ms = testing::ARRIVAL_MS + days_after_wednesday * DAY_MS;
        let spec = OpenSearch { rotation: rotation.into(), ..spec(1, "logs") };
        assert_eq!(Config::new(&context, &spec, &[]).unwrap().index(&row), index);
    }
}

#[test]
fn an_unlisted_host_is_refused() {
    assert!(
        open(&testing::context(Default::default()), &spec(1, "a"), &[]).is_err_and(|stall| stall.0.contains("`hosts`"))
    );
}

#[tokio::test]
async fn a_record_is_one_line_of_an_authenticated_request() {
    let endpoint = Endpoint::start(accept).await;
    let mut context = testing::context(testing::config());
    context.secrets.insert(secret::PASSWORD.into(), "secret".into());
    let url = format!("http://127.0.0.1:{}/search/", endpoint.port);
    let sink = open(&context, &OpenSearch { url, user: "user".into(), ..spec(1, "logs") }, &[]).unwrap();
    let records = [&b"{\r\n\"a\": 1.10\n}\n"[..], b"{}\n{\"delete\":{}}", b"[1]", b"", b"{\"a\":\"\xff\"}"];
    assert_eq!(deliver(&*sink, &testing::batch(0, records)).await.len(), 4);
    let request = &endpoint.requests()[0];
    assert_eq!(request.uri().path(), "/search/_bulk");
    assert_eq!(request.headers()["authorization"], "Basic dXNlcjpzZWNyZXQ=");
    assert_eq!(documents(request), [r#"{"a": 1.10}"#]);
}

#[tokio::test]
async fn failures_inside_a_200_are_seen() {
    let first = [(201, ""), (201, ""), (400, "mapper_parsing_exception"), (429, "rejected")];
    let mut responses = [items(&first), items(&[(503, "unavailable")]), items(&[(201, "")])].into_iter();
    let endpoint = Endpoint::start(move |_| responses.next()).await;
    let rejected = deliver(&*sink(endpoint.port, "logs"), &batch(0..4, 1)).await;
    let [rejection] = &rejected[..] else { panic!("{rejected:?}") };
    assert_eq!((rejection.step, &*rejection.code), ("AmazonOpenSearchService-failed", "mapper_parsing_exception"));
    let id = "0123456789abcdef-0-1772000000-2-0-0";
    assert_eq!(json!(rejection.details), json!({ "esDocumentId": id, "esIndexName": "logs", "esTypeName": "" }));
    assert_eq!(documents(&endpoint.requests()[2]), [r#"{"id":3}"#]);
}

#[tokio::test]
async fn an_unavailable_shard_is_reported_after_the_first_wait() {
    let endpoint = Endpoint::start(|_| Some(items(&[(503, "unavailable_shards_exception")]))).await;
    let stall = sink(endpoint.port, "logs").prepare(&batch(0..1, 1)).await.err().expect("a stall");
    assert!(stall.0.contains("unavailable_shards_exception"), "{}", stall.0);
    assert_eq!(endpoint.requests().len(), 1);
}

#[tokio::test]
async fn only_a_stored_document_counts_as_delivered() {
    let own_id = |offset: u64| format!("0123456789abcdef-0-1772000000-{offset}-0-0");
    let failed = |id: String, status: u16, kind: &str, reason: &str| json!({ "create": { "_id": id, "status": status, "error": { "type": kind, "reason": reason } } });
    let conflict = |id, reason| failed(id, 409, "version_conflict_engine_exception", reason);
    let items = [
        conflict(own_id(0), "version conflict, document already exists"),
        conflict("from-a-pipeline".into(), "version conflict, document already exists"),
        conflict(own_id(2), "version conflict, required seqNo [1], but no document was found"),
        json!({ "create": { "_id": own_id(3), "status": 200, "result": "noop" } }),
        failed(own_id(4), 500, "fail_processor_exception", "no"),
        failed(own_id(5), 400, "parse_exception", "Failed to parse content to map"),
    ];
    let prepared = always(json_response(200, json!({ "items": items }))).await.prepare(&batch(0..6, 1)).await.unwrap();
    let rejected: Vec<_> = prepared.rejected.iter().map(|rejection| rejection.row.offset).collect();
    assert_eq!((rejected, prepared.filtered), (vec![1, 2, 4, 5], 1));
}

#[tokio::test]
async fn an_error_that_all_documents_share_fails_only_the_one_that_caused_it() {
    let respond = |request: &_| match documents(request) {
        sent if sent.contains(&r#"{"id":2}"#) => Some(items(&vec![(400, "parse_exception"); sent.len()])),
        _ => accept(request),
    };
    let rejected = deliver(&*sink(Endpoint::start(respond).await.port, "logs"), &batch(0..7, 1)).await;
    assert_eq!(rejected.iter().map(|rejection| rejection.row.offset).collect::<Vec<_>>(), [2]);
}

#[tokio::test]
async fn items_are_matched_by_their_ids() {
    let id = |offset: u64| format!("0123456789abcdef-0-1772000000-{offset}-0-0");
    let failed = json!({ "create": { "_id": id(1), "status": 500, "error": { "type": "fail_processor_exception" } } });
    let dropped = json!({ "create": { "_id": id(0), "status": 200, "result": "noop" } });
    let rejected =
        deliver(&*always(json_response(200, json!({ "items": [failed, dropped] }))).await, &batch(0..2, 1)).await;
    assert_eq!(rejected.iter().map(|rejection| rejection.row.offset).collect::<Vec<_>>(), [1]);
}

#[tokio::test]
async fn a_stall_does_not_quote_a_document() {
    let item = json!({ "create": { "status": 400, "error": { "type": "unknown_exception", "reason": "hunter2" } } });
    let sink = always(json_response(200, json!({ "items": [item, item, item] }))).await;
    assert!(!expect_stall(&*sink, "unknown_exception").await.contains("hunter2"));
}

#[tokio::test]
async fn an_error_that_no_document_caused_is_a_stall() {
    for (response, reason) in [
        (items(&[(429, "cluster_block_exception"); 3]), "cluster_block_exception"),
        (items(&[(400, "index_closed_exception"); 3]), "index_closed_exception"),
        (items(&[(201, ""); 2]), "one item for each"),
        (json_response(200, "<html>"), "one item for each"),
        (json_response(400, r#"{"error":{"type":"illegal_argument_exception","reason":"why"}}"#), "why"),
    ] {
        expect_stall(&*always(response).await, reason).await;
    }
}

#[tokio::test]
async fn a_missing_permission_loses_nothing() {
    expect_stall(&*always(items(&[(403, "security_exception"); 3])).await, "security_exception").await;
}

#[tokio::test]
async fn bad_credentials_lose_nothing() {
    let sink = always(json_response(401, "Unauthorized")).await;
    assert_eq!(sink.check().await.unwrap_err().0, expect_stall(&*sink, "check the user and the password").await);
}

#[tokio::test]
async fn a_retry_after_a_broken_connection_has_the_same_ids() {
    let (silent, healthy) = (Endpoint::start(|_| None).await, Endpoint::start(accept).await);
    let link = Link::to(silent.port).await;
    let first = sink(link.port, "logs");
    tokio::join!(expect_stall(&*first, "no response"), async {
        silent.wait_for_requests(1).await;
        link.set_up(false);
    });
    deliver(&*sink(healthy.port, "logs"), &batch(0..3, 2)).await;
    assert_eq!(silent.requests()[0].body(), healthy.requests()[0].body());
}

#[tokio::test]
async fn a_truncation_may_take_an_hour() {
    let respond = |request: &Request<Bytes>| {
        if request.uri().path().ends_with("/_update_by_query") { None } else { Some(items(&[(201, "")])) }
    };
    let endpoint = Endpoint::start(respond).await;
    let sink = open(&testing::context(testing::config()), &spec(endpoint.port, "logs"), &["id".to_owned()]).unwrap();
    let truncation = testing::batch(0, [r#"{"op":"t","source":{"schema":"public","table":"logs"}}"#]);
    let started = tokio::time::Instant::now();
    let (prepared, ()) = tokio::join!(sink.prepare(&truncation), async {
        // The tombstone, the refresh and the scan.
        endpoint.wait_for_requests(3).await;
        tokio::time::pause();
    });
    assert!(prepared.is_err_and(|stall| stall.0.contains("no response")));
    assert!(started.elapsed().as_secs() >= 60 * 60);
}

#[tokio::test]
async fn requests_are_bounded_and_halved_after_413() {
    let fits = |request: &Request<Bytes>| !documents(request).contains(&r#"{"id":5001}"#);
    let respond = move |request: &_| if fits(request) { accept(request) } else { Some(json_response(413, "")) };
    let endpoint = Endpoint::start(respond).await;
    let rejected = deliver(&*sink(endpoint.port, "logs"), &batch(0..5_004, 1)).await;
    assert_eq!(rejected.iter().map(|rejection| rejection.row.offset).collect::<Vec<_>>(), [5_001]);
    let sizes: Vec<_> = endpoint.requests().iter().map(|request| documents(request).len()).collect();
    assert_eq!(sizes, [5_000, 4, 2, 1, 1, 2]);
}
