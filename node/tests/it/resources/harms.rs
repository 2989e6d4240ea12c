//! Changes that harm stored state, through the raw API: a node refuses them on request, and otherwise reports them.

use braid_pipeline::{Postgres, Query, Source, Window};
use braid_proto::v1;
use braid_schema::{ReferenceTable, Schema};

use super::*;
use crate::authorization::{HOME, OWNER, Secured, statement};
use crate::support::calls;

/// The raw client calls another node than the one that prepares the state.
async fn start() -> (TestCluster, Client, calls::Client) {
    let cluster = TestCluster::start().await;
    let client = connect(&cluster, 0, None).await;
    create_streams(&client, &["in", "out"]).await;
    let raw = calls::client(&cluster, 1).await;
    (cluster, client, raw)
}

fn query(sql: &str, references: &[&str]) -> Query {
    Query {
        stream: "in".into(),
        output_stream: "out".into(),
        start_ms: Some(0),
        sql: sql.into(),
        window: Some(Window { size_ms: 300_000, lookback: true, ..Default::default() }),
        references: references.iter().map(|name| name.to_string()).collect(),
        ..Default::default()
    }
}

fn table(columns: &str) -> Option<Vec<u8>> {
    Some(ReferenceTable::new(Schema::parse(columns).unwrap(), std::iter::empty()).unwrap().encode())
}

fn schema(columns: &str) -> Option<Vec<u8>> {
    Some(format!(r#"{{"columns":"{columns}"}}"#).into())
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, tonic::Status>, says: &str) {
    let status = result.unwrap_err();
    assert!(status.code() == tonic::Code::FailedPrecondition && status.message().contains(says), "{status:?}");
}

#[track_caller]
fn assert_reported(harms: &[String], says: &str) {
    assert!(matches!(harms, [harm] if harm.contains(says)), "{harms:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn harmful_changes_of_documents_are_refused_or_reported() {
    let (_cluster, client, mut raw) = start().await;
    client.references().put("sites", 0, table("id int, site string, spare int").unwrap().into()).await.unwrap();
    let reader = query("SELECT site FROM \"in\" JOIN sites USING (id)", &["sites"]);
    client.resources("query").create("placed", new(reader)).await.unwrap();
    for (kind, name, body, harm) in [
        ("schema", "in", schema("id int, phone string"), None),
        ("schema", "in", schema("id bigint, phone string, note string"), None),
        ("schema", "in", schema("id bigint, phone bigint, note string"), Some("phone changes from string to bigint")),
        ("schema", "in", None, None),
        ("reference", "sites", table("id int, site string"), None),
        ("reference", "sites", table("id int"), Some("no column \"site\", which query placed names")),
        ("reference", "sites", None, Some("query placed reads sites")),
        ("reference", "out", table("id int"), Some("out means the stream")),
        ("reference", "out", None, None),
    ] {
        let documents = if kind == "schema" { client.schemas() } else { client.references() };
        let before = documents.get(name).await.unwrap();
        let mut request = v1::ChangeDocumentRequest {
            kind: kind.into(),
            name: name.into(),
            if_revision: before.as_ref().map_or(0, |before| before.revision),
            body: body.map(Into::into),
            refuse_harm: true,
        };
        let strict = raw.change_document(request.clone()).await;
        if let Some(harm) = harm {
            assert_refused(strict, harm);
            assert_eq!(documents.get(name).await.unwrap(), before);
            // This is the request of a released client, also with `--force`.
            request.refuse_harm = false;
            assert_reported(&raw.change_document(request.clone()).await.unwrap().get_ref().harms, harm);
        } else {
            assert!(strict.unwrap().get_ref().harms.is_empty());
        }
        assert_eq!(documents.get(name).await.unwrap().map(|stored| stored.body), request.body);
    }

    let schemas = client.schemas().refuse_harm(true);
    schemas.put("in", 0, schema("id int").unwrap().into()).await.unwrap();
    let revision = schemas.get("in").await.unwrap().unwrap().revision;
    let incompatible = || schema("id string").unwrap().into();
    refused(schemas.put("in", revision, incompatible()).await, Reason::HarmfulChange, "not compatible with version 1");
    refused(schemas.put("in", revision - 1, incompatible()).await, Reason::VersionConflict, "read it again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn harmful_specs_are_refused_or_reported() {
    let (_cluster, client, mut raw) = start().await;
    let silent = |column, minutes| {
        query(&format!("SELECT {column}, _time + INTERVAL {minutes} MINUTES AS _emit_at FROM \"in\""), &[])
    };
    let queries = client.resources("query");
    queries.create("silent", new(silent("a", 5))).await.unwrap();
    queries.update("silent", update(1, silent("b", 5)).refuse_harm(true)).await.unwrap();
    let strict = update(2, silent("b", 1)).refuse_harm(true);
    refused(queries.update("silent", strict).await, Reason::HarmfulChange, "lose or repeat rows");
    let namesake = queries.create("silent", new(silent("b", 1)).refuse_harm(true)).await;
    assert_eq!(namesake.unwrap_err().reason(), Some(Reason::ResourceExists));
    let request = |spec: Query| v1::UpdateResourceRequest {
        kind: "query".into(),
        name: "silent".into(),
        if_version: 2,
        spec: spec.encode_to_vec().into(),
        ..Default::default()
    };
    let without_window = raw.update_resource(request(Query { window: None, ..silent("b", 5) })).await;
    assert!(without_window.unwrap_err().message().contains("window: can't be changed"));
    let updated = raw.update_resource(request(silent("b", 1))).await.unwrap().into_inner();
    assert_reported(&updated.harms, "lose or repeat rows");
    assert_eq!(updated.resource.unwrap().version, 3);

    let url = "postgres://braid@127.0.0.1:1/shop";
    let source = Source { stream: "in".into(), url: url.into(), tables: vec!["public.t".into()], ..Default::default() };
    client.resources("source").create("shop", new(source.clone())).await.unwrap();
    let copy = |table: &str, refuse_harm| {
        let target = Postgres { url: url.into(), table: table.into(), ..Default::default() };
        let spec = Delivery { destination: Some(Destination::Postgres(target)), ..delivery("in", URL) };
        v1::CreateResourceRequest {
            kind: "delivery".into(),
            name: format!("copy-{table}"),
            spec: spec.encode_to_vec().into(),
            refuse_harm,
            ..Default::default()
        }
    };
    assert!(raw.create_resource(copy("other", true)).await.unwrap().get_ref().harms.is_empty());
    assert_refused(raw.create_resource(copy("t", true)).await, "source shop reads this table");
    assert_reported(&raw.create_resource(copy("t", false)).await.unwrap().get_ref().harms, "loop forever");
    let reads_the_copy = v1::CreateResourceRequest {
        kind: "source".into(),
        name: "back".into(),
        spec: Source { tables: vec!["public.other".into()], ..source }.encode_to_vec().into(),
        refuse_harm: true,
        ..Default::default()
    };
    assert_refused(raw.create_resource(reads_the_copy).await, "delivery copy-other writes this stream");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_harm_names_nothing_that_the_callers_policy_hides() {
    let node = Secured::start().await;
    let admin = connect(&node.cluster, 0, Some(OWNER.parse().unwrap())).await;
    create_streams(&admin, &["in", "out"]).await;
    admin.references().put("sites", 0, table("id int, site string").unwrap().into()).await.unwrap();
    admin.schemas().put("in", 0, schema("salary int").unwrap().into()).await.unwrap();
    let reader = query("SELECT site FROM \"in\" JOIN sites USING (id)", &["sites"]);
    admin.resources("query").create("placed", new(reader)).await.unwrap();
    let table_revision = admin.references().get("sites").await.unwrap().unwrap().revision;
    let schema_revision = admin.schemas().get("in").await.unwrap().unwrap().revision;

    let key = node.user(HOME, "ann", &[statement("Allow", "braid:Put*", "*")]).await;
    let ann = connect(&node.cluster, 0, Some(key.parse().unwrap())).await;
    for (documents, name, revision, body, says) in [
        (ann.references(), "sites", table_revision, table("id int"), "a query that you may not describe"),
        (ann.schemas(), "in", schema_revision, schema("id int"), "not compatible with the stored schema"),
    ] {
        let documents = documents.refuse_harm(true);
        refused(documents.put(name, revision, body.unwrap().into()).await, Reason::HarmfulChange, says);
    }
}
