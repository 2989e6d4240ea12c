//! Keeps other sites out of the console, although they run in the same browser.
//!
//! | attack | defence |
//! |---|---|
//! | DNS rebinding: a hostile name resolves to the console | `Host` must be an IP address, `localhost` or a configured name |
//! | request forgery, also from another port of this host | `Origin` and `Sec-Fetch-Site` must be the console's own |
//! | clickjacking, script injection | the content security policy |
//!
//! The cookie's `SameSite` is not enough: ports of one host are the same site, and an open cluster needs no cookie.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::error::{ApiError, Cause};

/// With trusted types and no policy that makes them, the browser refuses every assignment of markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const RESPONSE_HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// RFC 1035.
const HOST_BYTES_MAX: usize = 253;

pub struct Guard {
    hosts: Vec<String>,
    has_tls: bool,
}

pub async fn protect(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let mut response = match guard.check(&request) {
        Ok(()) => next.run(request).await,
        Err(reason) => ApiError::new(Cause::Denied, reason).into_response(),
    };
    let headers = response.headers_mut();
    for (name, value) in RESPONSE_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

impl Guard {
    /// The error is the first malformed name.
    pub fn new(hosts: Vec<String>, has_tls: bool) -> Result<Guard, String> {
        let is_name = |host: &str| {
            (1..=HOST_BYTES_MAX).contains(&host.len())
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        };
        match hosts.iter().find(|host| !is_name(host)) {
            Some(malformed) => Err(malformed.clone()),
            None => Ok(Guard { hosts, has_tls }),
        }
    }

    fn check(&self, request: &Request) -> Result<(), &'static str> {
        let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let host = header("host").filter(|host| self.serves(host));
        let host = host.ok_or("the console does not serve this host name: start it with --host NAME")?;
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        // Other sites may link to the pages, which hold no data.
        if is_read && !request.uri().path().starts_with("/api") {
            return Ok(());
        }
        let is_own_origin = header("origin").map_or(is_read, |origin| self.is_origin_of(origin, host));
        let is_own_site = matches!(header("sec-fetch-site"), None | Some("same-origin" | "none"));
        if is_own_origin && is_own_site { Ok(()) } else { Err("only the console's own pages may call its API") }
    }

    /// Any port will do: a tunnel or a container may map it.
    fn serves(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else { return false };
        let name = authority.host();
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.hosts.iter().map(String::as_str).chain(["localhost"]).any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Behind a proxy that ends TLS, the origin has `https` although this port does not.
    fn is_origin_of(&self, origin: &str, host: &str) -> bool {
        origin.split_once("://").is_some_and(|(scheme, authority)| {
            authority.eq_ignore_ascii_case(host) && (scheme == "https" || scheme == "http" && !self.has_tls)
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn admits(has_tls: bool, line: &str, headers: &[(&str, &str)]) -> bool {
        let (method, path) = line.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let guard = Guard::new(vec!["console.example".into()], has_tls).unwrap();
        guard.check(&request.body(Body::empty()).unwrap()).is_ok()
    }

    #[test]
    fn only_addresses_and_configured_names_are_served() {
        for host in ["127.0.0.1:7080", "[::1]:7080", "10.0.0.7", "localhost:9", "Console.Example:443"] {
            assert!(admits(false, "GET /", &[("host", host)]), "{host}");
        }
        for host in ["", "other.example:7080", "localhost.other.example", "127.0.0.1.other.example", "a b"] {
            assert!(!admits(false, "GET /", &[("host", host)]), "{host}");
        }
        assert!(!admits(false, "GET /", &[]));
    }

    #[test]
    fn a_change_needs_the_consoles_own_origin() {
        let host = ("host", "localhost:7080");
        let post = |has_tls, origin| admits(has_tls, "POST /api/stream/delete", &[host, ("origin", origin)]);
        assert!(post(false, "http://localhost:7080") && post(false, "https://localhost:7080"));
        assert!(post(true, "https://localhost:7080") && !post(true, "http://localhost:7080"));
        for origin in ["null", "", "http://localhost:7081", "http://localhost", "http://localhost:7080.other.example"] {
            assert!(!post(false, origin), "{origin}");
        }
        assert!(!admits(false, "POST /api/stream/delete", &[host]));
    }

    #[test]
    fn other_sites_may_link_to_pages_but_not_read_the_api() {
        for site in ["cross-site", "same-site"] {
            let headers = [("host", "localhost"), ("sec-fetch-site", site)];
            assert!(admits(false, "GET /streams", &headers));
            assert!(!admits(false, "GET /api/streams", &headers));
        }
        assert!(admits(false, "GET /api/streams", &[("host", "localhost"), ("sec-fetch-site", "same-origin")]));
    }

    #[test]
    fn a_configured_host_is_a_bare_name() {
        for host in ["https://console.example", "console.example:443", "*", ""] {
            assert_eq!(Guard::new(vec![host.into()], false).err().as_deref(), Some(host));
        }
    }
}
