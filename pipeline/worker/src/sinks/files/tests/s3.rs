//! The commit protocol on SeaweedFS, and what a delivery says when S3 refuses it.

use std::sync::LazyLock;

use braid_pipeline::secret::{S3_ACCESS_KEY_ID, S3_SECRET_ACCESS_KEY};
use futures_util::TryStreamExt;
use http::Response;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path as Key;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt};

use super::commit::Inspect;
use super::*;
use crate::config;
use crate::sinks::conformance::{self, Fixture};
use crate::sinks::test_servers::{Endpoint, Link, Server};

static SERVER: LazyLock<Server> = LazyLock::new(|| Server::start(&["seaweedfs"]));

/// One test's folder in the server's bucket.
struct Folder {
    name: &'static str,
    context: Context,
    spec: Files,
    link: Link,
    reader: AmazonS3,
}

#[derive(Debug)]
struct Connector(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

impl Folder {
    async fn new(name: &'static str, prefix: &str) -> Folder {
        let (link, context) = (Link::to(SERVER.port).await, with_key("braid", "secret"));
        let spec = Files { prefix: Some(prefix.into()), ..spec(&format!("s3://lake/{name}/"), link.port) };
        let reader = AmazonS3Builder::new()
            .with_endpoint(format!("http://127.0.0.1:{}", SERVER.port))
            .with_bucket_name("lake")
            .with_access_key_id("braid")
            .with_secret_access_key("secret")
            .with_http_connector(Connector(context.worker.egress.http.clone()));
        Folder { name, context, spec, link, reader: reader.build().unwrap() }
    }

    async fn keys(&self, containing: &str) -> Vec<Key> {
        let objects: Vec<_> = self.reader.list(Some(&self.name.into())).try_collect().await.unwrap();
        objects.into_iter().map(|object| object.location).filter(|key| key.as_ref().contains(containing)).collect()
    }
}

impl Fixture for Folder {
    fn sink(&self) -> Arc<dyn Sink> {
        open(&self.context, &self.spec, "data").unwrap()
    }

    async fn ids(&self) -> Vec<u64> {
        let mut lines = Vec::new();
        for key in self.keys(".jsonl").await {
            lines.extend(self.reader.get(&key).await.unwrap().bytes().await.unwrap());
        }
        ids(&lines)
    }

    async fn set_reachable(&mut self, reachable: bool) {
        self.link.set_up(reachable);
    }
}

impl Inspect for Folder {
    async fn staged(&self) -> usize {
        self.keys("/_braid/").await.len()
    }

    async fn remove_published(&self) {
        for key in self.keys(".jsonl").await {
            self.reader.delete(&key).await.unwrap();
        }
    }
}

fn spec(url: &str, port: u16) -> Files {
    Files { url: url.into(), endpoint: format!("http://127.0.0.1:{port}"), ..Files::default() }
}

fn with_key(id: &str, secret: &str) -> Context {
    let secrets = [(S3_ACCESS_KEY_ID.into(), id.into()), (S3_SECRET_ACCESS_KEY.into(), secret.into())].into();
    Context { secrets, ..testing::context(testing::config()) }
}

/// Opens a sink on a worker that has this entry for the spec's endpoint.
fn open_with_entry(spec: &Files, entry: config::Bucket) -> Result<Arc<dyn Sink>, Stall> {
    let entry = config::Bucket { endpoint: Some(spec.endpoint.clone()), ..entry };
    let worker = testing::context(Config { buckets: [("*".into(), entry)].into(), ..testing::config() }).worker;
    open(&Context { worker, ..with_key("braid", "secret") }, spec, "data")
}

/// One test, because the server takes 15 s to accept writes, and nextest would start one for each test.
#[tokio::test]
async fn seaweedfs_conforms() {
    let mut folder = Folder::new("conformance", "!{timestamp:yyyy/MM}/").await;
    conformance::run(&mut folder).await;
    assert_eq!(folder.staged().await, 0);
    commit::run(&Folder::new("many", commit::PREFIX).await).await;
    a_broken_connection_loses_nothing().await;
    a_refusal_stalls_with_its_cause().await;
    a_key_file_can_be_corrected_while_running().await;
}

async fn a_broken_connection_loses_nothing() {
    let folder = Folder::new("broken link", commit::PREFIX).await;
    let Transaction { receipt, publish } = stage(&*folder.sink(), 0..1, 1).await;
    folder.link.set_up(false);
    assert_stalls(publish.await, "can't move files in s3://lake at http://127.0.0.1:");
    assert_stalls(recover(&*folder.sink(), 0..1, 2, &receipt).await, "can't list");
    folder.link.set_up(true);
    assert_eq!(recover(&*folder.sink(), 0..1, 3, &receipt).await, Ok(Recovered::Published));
    assert_eq!(folder.ids().await, [0]);
    assert_eq!(folder.keys("broken link/part=1%2Fü%200/lake-1-").await.len(), 1);
}

async fn a_refusal_stalls_with_its_cause() {
    for (id, secret, cause) in [
        ("nobody", "secret", "does not know the access key"),
        ("braid", "mistyped", "the secret key is wrong"),
        ("reader", "secret", "permission denied"),
    ] {
        let sink = open(&with_key(id, secret), &spec("s3://lake/refused", SERVER.port), "data").unwrap();
        assert_stalls(sink.check().await, cause);
        assert_stalls(sink.prepare(&numbered(0..1, 1)).await, cause);
    }
    let sink = open(&with_key("braid", "secret"), &spec("s3://absent", SERVER.port), "data").unwrap();
    assert_stalls(sink.check().await, "the bucket does not exist");
    assert_stalls(open(&with_key("a\nb", "secret"), &spec("s3://lake", SERVER.port), "data"), "printable");
}

async fn a_key_file_can_be_corrected_while_running() {
    let (folder, home) = (Folder::new("operator", "").await, tempfile::tempdir().unwrap());
    let (endpoint, file) = (Some(folder.spec.endpoint.clone()), home.path().join("key"));
    let bucket = config::Bucket { endpoint, key_file: Some(file.clone()), ..Default::default() };
    let context = testing::context(Config { buckets: [("lake".into(), bucket)].into(), ..Config::default() });
    let sink = open(&context, &Files { endpoint: String::new(), ..folder.spec.clone() }, "data").unwrap();
    assert_stalls(sink.check().await, "the key file");
    fs::write(&file, "secret").unwrap();
    assert_stalls(sink.check().await, "must hold ID:SECRET");
    fs::write(&file, "\u{feff}braid:secret\r\n").unwrap();
    deliver(&*sink, &numbered(0..2, 1)).await;
    assert_eq!(folder.ids().await, [0, 1]);
}

#[tokio::test]
async fn a_put_has_a_checksum_unless_the_operator_turns_it_off() {
    /// `printf abc | openssl sha256 -binary | base64`
    const CHECKSUM: &str = "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
    let server = Endpoint::start(|_| Response::builder().header("etag", "1").body(String::new()).ok()).await;
    let spec = Files { format: braid_pipeline::Format::Raw.into(), ..spec("s3://lake", server.port) };
    for (checksums, expected) in [(None, Some(CHECKSUM)), (Some(false), None)] {
        let sink = open_with_entry(&spec, config::Bucket { checksums, ..Default::default() }).unwrap();
        sink.prepare(&testing::batch(0, ["abc"])).await.unwrap();
        let put = server.requests().pop().unwrap();
        assert_eq!(put.headers().get("x-amz-checksum-sha256").map(|value| value.to_str().unwrap()), expected);
    }
}

#[tokio::test]
async fn puts_and_copies_name_the_operators_kms_key() {
    let copied = "<CopyObjectResult></CopyObjectResult>";
    let server = Endpoint::start(move |_| Response::builder().header("etag", "1").body(copied.into()).ok()).await;
    let spec = spec("s3://lake", server.port);
    let sink = open_with_entry(&spec, config::Bucket { kms_key_id: Some("alias/lake".into()), ..Default::default() });
    deliver(&*sink.unwrap(), &numbered(0..1, 1)).await;
    let requests = server.requests();
    assert_eq!(Vec::from_iter(requests.iter().map(|request| request.method().as_str())), ["PUT", "PUT", "DELETE"]);
    for put in &requests[..2] {
        assert_eq!(put.headers()["x-amz-server-side-encryption"], "aws:kms");
        assert_eq!(put.headers()["x-amz-server-side-encryption-aws-kms-key-id"], "alias/lake");
    }
}

#[tokio::test]
async fn virtual_hosting_needs_a_host_name() {
    let entry = config::Bucket { virtual_hosted: true, ..Default::default() };
    assert_stalls(open_with_entry(&spec("s3://lake", 1), entry), "virtual_hosted needs an endpoint with a host name");
}

#[tokio::test]
async fn an_endpoint_may_have_a_path() {
    let server = Endpoint::start(|_| Response::builder().header("etag", "1").body(String::new()).ok()).await;
    let mut spec = spec("s3://lake/a%20b", server.port);
    spec.endpoint += "/storage/s3";
    stage(&*open(&with_key("braid", "secret"), &spec, "data").unwrap(), 0..1, 1).await;
    assert!(server.requests()[0].uri().path().starts_with("/storage/s3/lake/a%20b/_braid/s3-"));
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let redirect = Response::builder().status(307).header("location", "/other").body(String::new()).unwrap();
    let server = Endpoint::start(move |_| Some(redirect.clone())).await;
    let sink = open(&with_key("braid", "secret"), &spec("s3://lake", server.port), "data").unwrap();
    assert_stalls(sink.prepare(&numbered(0..1, 1)).await, "307");
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn a_copy_that_fails_inside_a_200_keeps_its_source() {
    for body in ["<Error><Code>InternalError</Code></Error>", "<Error><Code>ServiceUnavailable</Code></Error>", " "] {
        let response = Response::builder().header("etag", "1").body(body.to_owned()).unwrap();
        let server = Endpoint::start(move |_| Some(response.clone())).await;
        let sink = open(&with_key("braid", "secret"), &spec("s3://lake", server.port), "data").unwrap();
        assert_stalls(stage(&*sink, 0..1, 1).await.publish.await, "can't move");
        assert!(server.requests().iter().all(|request| request.method() != "DELETE"));
    }
}
