//! Where the S3 client sends a request, and what it makes of the response. The tests of `braid backup` cover CAs and roles.

use std::net::SocketAddr;
use std::time::Duration;

use braid_env::bucket::{Bucket, WHOLE};
use braid_s3::{Credentials, Http, Limits, Options, S3};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::{address, options};

/// Responds to one request without a body. The task returns the request's head.
async fn respond_once(status: u16, body: &'static str) -> (SocketAddr, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async move {
        let mut socket = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(socket.read_line(&mut head).await.unwrap() > 0);
        }
        let response = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        socket.write_all(response.as_bytes()).await.unwrap();
        head
    };
    (address, tokio::spawn(serve))
}

async fn error_of_get(server: SocketAddr, limits: Limits) -> String {
    let s3 = S3::new(&address("lake", &format!("http://{server}")), Options { limits, ..options() }).unwrap();
    s3.get("key", WHOLE).await.unwrap_err().to_string()
}

#[tokio::test]
async fn the_bucket_is_in_the_path_or_in_the_host() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
    let provider = tokio_rustls::rustls::crypto::ring::default_provider();
    provider.install_default().unwrap();
    for (is_virtual_hosted, host, path) in [(false, "s3.test", "/lake/a/key"), (true, "lake.s3.test", "/a/key")] {
        let (server, head) = respond_once(200, "text").await;
        let client = reqwest::Client::builder().no_proxy().resolve("s3.test", server).resolve("lake.s3.test", server);
        let options = Options { is_virtual_hosted, http: Http::Shared(client.build().unwrap()), ..options() };
        let s3 = S3::new(&address("lake/a", &format!("http://s3.test:{}", server.port())), options).unwrap();
        assert_eq!(s3.get("key", WHOLE).await.unwrap(), "text");
        let head = head.await.unwrap();
        assert!(head.starts_with(&format!("GET {path} ")) && head.contains(&format!("host: {host}:")), "{head}");
    }
}

#[tokio::test]
async fn an_error_is_explained_and_repeats_nothing_of_the_request() {
    for (body, expected) in [
        (
            "<Error><Code>ExpiredToken</Code><Message>sesame</Message></Error>",
            "the credentials have expired (ExpiredToken)",
        ),
        (
            "<Error><Code>KMS.DisabledException</Code></Error>",
            "the server can't use the KMS key (KMS.DisabledException)",
        ),
        ("<html>sesame</html>", "Server returned non-2xx status code: 400 Bad Request"),
    ] {
        assert_eq!(error_of_get(respond_once(400, body).await.0, Limits::default()).await, expected);
    }
}

#[tokio::test]
async fn a_response_is_limited_in_size_and_time() {
    let limits = Limits { response_bytes_max: 3, ..Limits::default() };
    assert_eq!(error_of_get(respond_once(200, "text").await.0, limits).await, "the response has more than 3 bytes");
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let limits = Limits { retries: 0, timeout: Duration::from_millis(50), ..Limits::default() };
    assert_eq!(error_of_get(silent.local_addr().unwrap(), limits).await, "no response in 50ms");
}

#[test]
fn unusable_options_are_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let virtual_hosted = || Options { is_virtual_hosted: true, ..options() };
    let with_ca = || Options { http: Http::Own { ca_file: Some(file.path().into()) }, ..options() };
    let with_kms_key = Options { kms_key_id: Some("a\nb".into()), ..options() };
    for (bucket, endpoint, given, cause) in [
        ("lake", "http://127.0.0.1:1", virtual_hosted(), "--s3-virtual-hosted needs an endpoint with a host name"),
        ("a.b", "http://localhost:1", virtual_hosted(), "--s3-virtual-hosted needs a bucket whose name"),
        ("Lake", "http://localhost:1", virtual_hosted(), "--s3-virtual-hosted needs a bucket whose name"),
        ("lake", "http://localhost:1", with_ca(), "--s3-ca-file applies only to an https:// endpoint"),
        ("lake", "https://localhost:1", with_ca(), "it has no certificate"),
        ("lake", "https://localhost:1", with_kms_key, "--s3-kms-key-id must be"),
        ("lake", "https://user:sesame@localhost:1", options(), "--s3-endpoint must be"),
    ] {
        let error = S3::new(&address(bucket, endpoint), given).err().expect(cause);
        assert!(error.contains(cause) && !error.contains("sesame"), "{error}");
    }
    for text in ["sesame", "id:", "id:sesame\nid:sesame", "an id:sesame"] {
        std::fs::write(&file, text).unwrap();
        let error = Credentials::checked_key_file(file.path().into()).err().expect(text);
        assert!(error.contains(" must ") && !error.contains("sesame"), "{error}");
    }
}
