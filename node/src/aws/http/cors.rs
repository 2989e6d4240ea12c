//! Requests that web pages send through a visitor's browser.
//!
//! Invariant: a page reaches the Kinesis API only if the settings name its origin, and never the gRPC API.
//!
//! Browsers add `Origin` to every POST: the name under which they loaded the page. So a page can't call a node even if its
//! name leads to the node's address (DNS rebinding). That is why nothing here looks at `Host`: a node can't know the names
//! of the load balancers in front of it.

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue, ORIGIN, VARY};
use http::{HeaderMap, Request, Response, StatusCode, Version};
use http_body_util::Full;
use tonic::Status;
use tonic::body::Body;

/// The headers that a page may read, besides those that every page may.
const EXPOSED: &str = "x-amzn-RequestId,x-amzn-ErrorType,x-amz-request-id,x-amz-id-2,x-amzn-ErrorMessage,Date";

/// A web page, and what its browser asks before it sends the page's call (CORS).
pub struct Page {
    origin: HeaderValue,
    headers: Option<HeaderValue>,
    method: Option<HeaderValue>,
}

impl Page {
    /// The page that has sent a request; `None` if it was a program.
    pub fn of(headers: &HeaderMap) -> Option<Page> {
        Some(Page {
            origin: headers.get(ORIGIN)?.clone(),
            headers: headers.get("access-control-request-headers").cloned(),
            method: headers.get("access-control-request-method").cloned(),
        })
    }

    /// Whether it belongs to one of these origins.
    pub fn is_of(&self, origins: &[String]) -> bool {
        origins.iter().any(|it| it.as_bytes() == self.origin.as_bytes())
    }

    /// Adds the headers with which the browser lets the page read the answer or, after a preflight, send its call.
    pub fn admit(self, preflight: bool, answer: &mut HeaderMap) {
        answer.insert("access-control-allow-origin", self.origin);
        answer.insert(VARY, HeaderValue::from_static("origin"));
        if !preflight {
            answer.insert("access-control-expose-headers", HeaderValue::from_static(EXPOSED));
            return;
        }
        answer.remove("x-amz-id-2");
        answer.insert("access-control-max-age", HeaderValue::from_static("172800"));
        if let Some(headers) = self.headers {
            answer.insert("access-control-allow-headers", headers);
        }
        if let Some(method) = self.method {
            answer.insert("access-control-allow-methods", method);
        }
    }
}

/// The refusal of a gRPC request that a web page may have sent. gRPC needs HTTP/2, and no gRPC client sends an `Origin`.
/// Very old browsers omit it for some requests, but they only speak HTTP/1.1 without TLS.
pub fn refuse_grpc(request: &Request<Body>) -> Option<Response<Body>> {
    if request.version() < Version::HTTP_2 {
        let mut refusal = Response::new(Body::new(Full::new(Bytes::from_static(b"gRPC needs HTTP/2\n"))));
        *refusal.status_mut() = StatusCode::HTTP_VERSION_NOT_SUPPORTED;
        // The request's body was not read.
        refusal.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        return Some(refusal);
    }
    let from_page = request.headers().contains_key(ORIGIN);
    from_page.then(|| Status::permission_denied("web pages can't call this API").into_http())
}
