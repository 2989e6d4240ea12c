//! One HTTP/1.1 connection to a node's Kinesis API, for bodies that are encoded already.

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

pub const JSON: &str = "application/x-amz-json-1.1";
pub const CBOR: &str = "application/x-amz-cbor-1.1";

/// Accepted by a node whose `credentials` are "any", the default.
const SIGNED: &str = "AWS4-HMAC-SHA256 Credential=AKID/20260101/us-east-1/kinesis/aws4_request, SignedHeaders=host, \
                      Signature=00";

pub struct Connection {
    address: String,
    requests: SendRequest<Full<Bytes>>,
}

impl Connection {
    pub async fn open(address: &str) -> Connection {
        let stream = TcpStream::connect(address).await.expect("a node at rest takes connections");
        stream.set_nodelay(true).expect("a TCP connection");
        let (requests, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
        tokio::spawn(connection);
        Connection { address: address.to_owned(), requests }
    }

    /// Returns the response's body. `target`: such as `Kinesis_20131202.PutRecord`. Panics if the call fails.
    pub async fn call(&mut self, target: &'static str, content_type: &'static str, body: Bytes) -> Bytes {
        let request = Request::post("/")
            .header("host", &self.address)
            .header("content-type", content_type)
            .header("x-amz-target", target)
            .header("x-amz-date", "20260101T000000Z")
            .header("authorization", SIGNED)
            .body(Full::new(body))
            .expect("good headers");
        self.requests.ready().await.expect("the connection is kept");
        let (head, body) = self.requests.send_request(request).await.expect("a node at rest answers").into_parts();
        let body = body.collect().await.expect("a whole response").to_bytes();
        assert!(head.status.is_success(), "{}: {}", head.status, String::from_utf8_lossy(&body));
        body
    }
}
