//! One HTTP/1.1 connection to a node's Kinesis API, for bodies that are encoded already.

use braid_aws::sigv4;
use braid_jepsen::cluster::KEY;
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub const JSON: &str = "application/x-amz-json-1.1";
pub const CBOR: &str = "application/x-amz-cbor-1.1";

/// A request that is signed once, and can be sent for some minutes.
#[derive(Clone)]
pub struct Signed(Request<Full<Bytes>>);

pub struct Connection {
    address: String,
    requests: SendRequest<Full<Bytes>>,
}

impl Connection {
    pub async fn open(address: &str, tls: Option<&TlsConnector>) -> Connection {
        let stream = TcpStream::connect(address).await.expect("a node at rest takes connections");
        stream.set_nodelay(true).expect("a TCP connection");
        let Some(tls) = tls else { return Connection::over(address, stream).await };
        let host = stream.peer_addr().expect("a TCP connection").ip().into();
        Connection::over(address, tls.connect(host, stream).await.expect("the node's certificate is valid")).await
    }

    async fn over(address: &str, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Connection {
        let (requests, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
        tokio::spawn(connection);
        Connection { address: address.to_owned(), requests }
    }

    /// `target`: such as `Kinesis_20131202.PutRecord`.
    pub fn sign(&self, target: &str, content_type: &str, body: Bytes) -> Signed {
        let time = sigv4::format_time(braid_env::time::wall_ms());
        let scope = format!("{}/us-east-1/kinesis/aws4_request", &time[..8]);
        let headers =
            [("content-type", content_type), ("host", &self.address), ("x-amz-date", &time), ("x-amz-target", target)];
        let signed = sigv4::Request {
            method: "POST",
            path: "/",
            query: "",
            headers: &headers,
            body: &body,
            time: &time,
            scope: &scope,
        };
        let (id, secret) = KEY.split_once(':').expect("ID:SECRET");
        let request = Request::post("/").header("authorization", signed.authorization(id, secret));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        Signed(request.body(Full::new(body)).expect("good headers"))
    }

    /// Returns the response's body. Panics if the call fails.
    pub async fn call(&mut self, Signed(request): Signed) -> Bytes {
        self.requests.ready().await.expect("the connection is kept");
        let (head, body) = self.requests.send_request(request).await.expect("a node at rest answers").into_parts();
        let body = body.collect().await.expect("a whole response").to_bytes();
        assert!(head.status.is_success(), "{}: {}", head.status, String::from_utf8_lossy(&body));
        body
    }
}
