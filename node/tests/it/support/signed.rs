//! Kinesis requests with a signature (SigV4), as SDKs send them, for keys of a credentials file.

use braid_node::Node;
use http_body_util::{BodyExt, Full};
use sha2::{Digest, Sha256};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use hmac::{Hmac, KeyInit, Mac};

/// The headers that every SDK signs.
pub const SIGNED: &[&str] = &["host", "x-amz-date", "x-amz-target"];

/// An access key: its id and its secret.
pub type Key = (&'static str, &'static str);

/// A call of `operation` with a JSON body. Its signature covers the headers `signed`, which are in order.
pub fn request((id, secret): (&str, &str), operation: &str, body: &str, signed: &[&str]) -> Request<Body> {
    let now = i64::try_from(braid_env::time::wall_ms()).unwrap();
    let date = chrono::DateTime::from_timestamp_millis(now).unwrap().format("%Y%m%dT%H%M%SZ").to_string();
    let (service, target, version) = match operation.strip_prefix("dynamodb:") {
        Some(operation) => ("dynamodb", format!("DynamoDB_20120810.{operation}"), "1.0"),
        None => ("kinesis", format!("Kinesis_20131202.{operation}"), "1.1"),
    };
    let headers = [("host", "127.0.0.1"), ("x-amz-date", &date), ("x-amz-target", &target)];
    let canonical: String = headers
        .iter()
        .filter(|(name, _)| signed.contains(name))
        .map(|(name, value)| format!("{name}:{value}\n"))
        .collect();
    let names = signed.join(";");
    let canonical = format!("POST\n/\n\n{canonical}\n{names}\n{}", hex(&Sha256::digest(body)));
    let scope = format!("{}/us-east-1/{service}/aws4_request", &date[..8]);
    let to_sign = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", hex(&Sha256::digest(canonical)));
    let key = scope.split('/').fold(format!("AWS4{secret}").into_bytes(), |key, part| mac(&key, part));
    let value = hex(&mac(&key, &to_sign));
    let authorization = format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={value}");
    let mut request =
        Request::builder().method("POST").uri("/").header("content-type", format!("application/x-amz-json-{version}"));
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request.header("authorization", authorization).body(Body::new(Full::from(body.to_string()))).unwrap()
}

/// Has a node answer the call. Returns the status and, unless the call was accepted, the body.
pub async fn ask(node: &Node, request: Request<Body>) -> (u16, String) {
    let answer: Response<Body> = node.kinesis().answer(request).await;
    let status = answer.status().as_u16();
    match answer.headers().get("content-type").is_some_and(|it| it == "application/vnd.amazon.eventstream") {
        true => (status, "a stream of events".into()),
        false => (status, String::from_utf8(answer.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()),
    }
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    Hmac::<Sha256>::new_from_slice(key).unwrap().chain_update(text).finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
