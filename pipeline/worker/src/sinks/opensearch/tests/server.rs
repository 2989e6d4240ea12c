//! Against a real server, which these tests share.

use std::sync::{Arc, LazyLock};

use http::Method;
use serde_json::{Value, json};

use super::sink;
use crate::egress::Egress;
use crate::sinks::Sink;
use crate::sinks::conformance::{self, Fixture, batch, deliver, expect_stall};
use crate::sinks::test_servers::{Link, Server};
use crate::testing;

static SERVER: LazyLock<Server> = LazyLock::new(|| Server::start(&["opensearch"]));

struct Index {
    name: &'static str,
    link: Link,
}

impl Index {
    async fn create(name: &'static str, definition: Value) -> Index {
        let index = Index { name, link: Link::to(SERVER.port).await };
        index.call(Method::PUT, "", Some(definition)).await;
        index
    }

    async fn call(&self, method: Method, path: &str, body: Option<Value>) -> Value {
        call(method, &format!("{}{path}", self.name), body).await
    }

    async fn with_pipeline(name: &'static str, processors: Value) -> Index {
        call(Method::PUT, &format!("_ingest/pipeline/{name}"), Some(json!({ "processors": processors }))).await;
        Index::create(name, json!({ "settings": { "index.default_pipeline": name } })).await
    }
}

async fn call(method: Method, path: &str, body: Option<Value>) -> Value {
    let url = format!("http://127.0.0.1:{}/{path}", SERVER.port);
    let request = Egress::new(&testing::config()).unwrap().http.request(method, url);
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let response = request.header("content-type", "application/json").body(body).send().await.unwrap();
    let (status, text) = (response.status(), response.text().await.unwrap());
    assert!(status.is_success(), "{text}");
    text.parse().unwrap()
}

impl Fixture for Index {
    const REJECTED: &'static str = r#"{"id":"seven"}"#;

    fn sink(&self) -> Arc<dyn Sink> {
        sink(self.link.port, self.name)
    }

    async fn ids(&self) -> Vec<u64> {
        self.call(Method::POST, "/_refresh", None).await;
        let found = self.call(Method::GET, "/_search?size=1000&sort=id", None).await;
        found["hits"]["hits"].as_array().unwrap().iter().map(|hit| hit["_source"]["id"].as_u64().unwrap()).collect()
    }

    async fn set_reachable(&mut self, reachable: bool) {
        self.link.set_up(reachable);
    }
}

#[tokio::test]
#[ignore = "scripts/test-extended pipeline"]
async fn opensearch_conforms() {
    conformance::run(&mut Index { name: "conforms", link: Link::to(SERVER.port).await }).await;
}

#[tokio::test]
#[ignore = "scripts/test-extended pipeline"]
async fn opensearch_rejects_only_the_bad_documents_also_in_a_retry() {
    let properties = json!({ "id": { "type": "long" }, "tag": { "type": "keyword" }, "free": { "dynamic": true, "type": "object" } });
    let index = Index::create("strict", json!({ "mappings": { "dynamic": "strict", "properties": properties } })).await;
    let many_fields: Value = (0..1_100).map(|field| (format!("f{field}"), 1)).collect();
    let records = [
        "{\r\n  \"id\": 1\r\n}\r\n".into(),
        r#"{"id":1e99}"#.into(),
        r#"{"unknown":1}"#.into(),
        r#"{"_id":"mine"}"#.into(),
        r#"{"id":1,"id":2}"#.into(),
        r#"{"free":{"":1}}"#.into(),
        r#"{"free":{".":1}}"#.into(),
        r#"{"free":{"mixed":[1,{"a":1}]}}"#.into(),
        format!(r#"{{"free":{}1{}}}"#, r#"{"a":"#.repeat(2_000), "}".repeat(2_000)),
        json!({ "free": many_fields }).to_string(),
        json!({ "tag": "x".repeat(40_000) }).to_string(),
        r#"{"id":2}"#.into(),
    ];
    for _attempt in 0..2 {
        let rejected = deliver(&*index.sink(), &testing::batch(0, records.clone())).await;
        assert!(rejected.iter().map(|rejection| rejection.row.offset).eq(1..11));
        assert_eq!(index.ids().await, [1, 2]);
    }
}

#[tokio::test]
#[ignore = "scripts/test-extended pipeline"]
async fn opensearch_stalls_while_an_index_takes_no_writes() {
    let index = Index::create("blocked", json!({ "aliases": { "readers": { "is_write_index": false } } })).await;
    expect_stall(&*sink(SERVER.port, "readers"), "no write index").await;
    for (setting, value, reason) in [
        ("index.blocks.write", "true", "cluster_block_exception"),
        ("index.default_pipeline", "absent", "pipeline with id [absent]"),
    ] {
        index.call(Method::PUT, "/_settings", Some(json!({ setting: value }))).await;
        expect_stall(&*index.sink(), reason).await;
        index.call(Method::PUT, "/_settings", Some(json!({ setting: null }))).await;
    }
    index.call(Method::POST, "/_close", None).await;
    expect_stall(&*index.sink(), "index_closed_exception").await;
    index.call(Method::POST, "/_open", None).await;
    deliver(&*index.sink(), &batch(0..3, 2)).await;
    assert_eq!(index.ids().await, [0, 1, 2]);
}

#[tokio::test]
#[ignore = "scripts/test-extended pipeline"]
async fn opensearch_fails_alone_what_an_ingest_pipeline_refuses() {
    let processors = json!([
        { "drop": { "if": "ctx.drop != null" } },
        { "fail": { "if": "ctx.fail != null", "message": "refused" } },
        { "dissect": { "field": "pair", "pattern": "%{a} %{b}", "ignore_missing": true } },
        { "sort": { "if": "ctx.list != null", "field": "list" } },
        { "set": { "if": "ctx.index != null", "field": "_index", "value": "{{index}}" } },
    ]);
    let index = Index::with_pipeline("refuses", processors).await;
    let records = [
        r#"{"id":1}"#,
        r#"{"id":7,"id":8}"#,
        r#"{"fail":1}"#,
        r#"{"pair":"single"}"#,
        r#"{"list":[1,"a"]}"#,
        r#"{"list":[null,1]}"#,
        r#"{"index":"UPPER"}"#,
        r#"{"id":9,"_if_seq_no":1}"#,
        r#"{"id":9,"_routing":{}}"#,
        r#"{"id":9,"drop":1}"#,
        r#"{"id":2}"#,
    ];
    for _attempt in 0..2 {
        let prepared = index.sink().prepare(&testing::batch(0, records)).await.unwrap();
        assert!(prepared.rejected.iter().map(|rejection| rejection.row.offset).eq(1..9), "{:?}", prepared.rejected);
        assert_eq!((index.ids().await, prepared.filtered), (vec![1, 2], 1));
    }
}

#[tokio::test]
#[ignore = "scripts/test-extended pipeline"]
async fn opensearch_fails_a_document_whose_id_from_a_pipeline_is_taken_or_invalid() {
    let index = Index::with_pipeline("keyed", json!([{ "set": { "field": "_id", "value": "{{key}}" } }])).await;
    let keys = ["a", "a", "", "b"];
    let records = keys.iter().zip(0..).map(|(key, id)| json!({ "id": id, "key": key }).to_string());
    let rejected = deliver(&*index.sink(), &testing::batch(0, records)).await;
    assert!(rejected.iter().map(|rejection| rejection.row.offset).eq(1..3), "{rejected:?}");
    assert_eq!(index.ids().await, [0, 3]);
}
