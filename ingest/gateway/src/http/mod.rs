//! The HTTP ports: AWS's `iot-data`, `iot-jobs-data` and `iot` APIs, the funnel, and the way to MQTT over WebSocket.

mod download;
mod iot;
mod iot_data;
mod jobs_data;
mod retained;
mod signature;
mod websocket;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_devices::rule::PAYLOAD_BYTES_MAX;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::info;

use crate::funnel;
use crate::gateway::Gateway;
use crate::mqtt::wire::Transport;
use crate::principal::{Credential, Principal};
use crate::quota::Quota;
use crate::refusal::Refusal;

const HEAD_BYTES_MAX: usize = 32 << 10;
/// Of a connection without an upgrade. hyper has no timeout for a client that reads no responses.
const LIFETIME: Duration = Duration::from_secs(120);

type Response = hyper::Response<String>;

struct HttpError {
    status: u16,
    message: String,
    /// AWS's name for it, unless that follows from the status.
    kind: Option<&'static str>,
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> HttpError {
        if refusal.http_status() >= 500 {
            info!("an HTTP request failed: {refusal}");
        }
        HttpError::new(refusal.http_status(), refusal.for_client())
    }
}

impl HttpError {
    fn new(status: u16, message: impl Into<String>) -> HttpError {
        HttpError { status, message: message.into(), kind: None }
    }

    fn named(self, kind: &'static str) -> HttpError {
        HttpError { kind: Some(kind), ..self }
    }

    fn into_response(self) -> Response {
        let kind = match self.status {
            401 => "UnauthorizedException",
            403 => "ForbiddenException",
            404 => "ResourceNotFoundException",
            409 => "ConflictException",
            413 => "RequestEntityTooLargeException",
            429 => "ThrottlingException",
            500 => "InternalFailureException",
            503 => "ServiceUnavailableException",
            _ => "InvalidRequestException",
        };
        let mut response = respond(self.status, &json!({ "message": self.message }));
        response.headers_mut().insert("x-amzn-errortype", self.kind.unwrap_or(kind).parse().expect("letters"));
        response
    }
}

fn invalid(message: impl Into<String>) -> HttpError {
    HttpError::new(400, message)
}

fn query<T: DeserializeOwned>(head: &Parts) -> Result<T, HttpError> {
    serde_urlencoded::from_str(head.uri.query().unwrap_or_default())
        .map_err(|error| invalid(format!("the query: {error}")))
}

fn respond(status: u16, body: &Value) -> Response {
    let response = hyper::Response::builder().status(status).header("content-type", "application/json");
    response.body(body.to_string()).expect("a valid status")
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

struct HttpConnection {
    gateway: Arc<Gateway>,
    /// `None`: each request must be signed.
    credential: Option<Credential>,
    address: IpAddr,
    quota: tokio::sync::Mutex<Quota>,
    /// Of downloads.
    frames_sent: tokio::sync::watch::Sender<u64>,
    upgrade: Mutex<Option<(OnUpgrade, Option<Credential>)>>,
}

pub async fn serve(
    gateway: Arc<Gateway>,
    socket: impl Transport + 'static,
    credential: Option<Credential>,
    address: IpAddr,
) {
    let packet_timeout = gateway.config.packet_timeout();
    let connection = Arc::new(HttpConnection {
        gateway,
        credential,
        address,
        quota: Quota::new().into(),
        frames_sent: Default::default(),
        upgrade: Mutex::default(),
    });
    let service = service_fn(|request| {
        let connection = connection.clone();
        async move { Ok::<_, Infallible>(connection.route(request).await) }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(packet_timeout).max_buf_size(HEAD_BYTES_MAX);
    let mut served = Box::pin(server.serve_connection(TokioIo::new(socket), service).with_upgrades());
    let lifetime = async {
        if timeout(LIFETIME, &mut served).await.is_err() {
            served.as_mut().graceful_shutdown();
            // A download may take as long as it keeps moving.
            while timeout(LIFETIME, &mut served).await.is_err() && *connection.frames_sent.borrow() > 0 {}
        }
    };
    tokio::select! {
        () = lifetime => {}
        () = connection.download_stalled() => {}
    }
    drop(served);
    let upgrade = connection.upgrade.lock().unwrap().take();
    if let Some((upgrade, credential)) = upgrade {
        websocket::serve(connection.gateway.clone(), upgrade, credential, address).await;
    }
}

impl HttpConnection {
    async fn handle(&self, request: Request<Incoming>) -> Result<Response, HttpError> {
        let (mut head, body) = request.into_parts();
        let body = self.read(body).await?;
        let (config, is_mqtt) = (&self.gateway.config, head.uri.path() == "/mqtt");
        let (credential, manages_registry) = match &self.credential {
            Some(anonymous @ Credential::Anonymous { .. }) => {
                self.refuse_web_pages(&head)?;
                (anonymous.clone(), config.http_manages_registry)
            }
            Some(device) => (device.clone(), false),
            // Its CONNECT must have a password.
            None if is_mqtt && head.headers.contains_key("upgrade") && signature::is_missing(&head) => {
                return self.upgrade(&mut head, None);
            }
            None => signature::verify(&config.access_keys, &head, &body)?,
        };
        if is_mqtt {
            return self.upgrade(&mut head, Some(credential));
        }
        let principal = Principal::new(credential, self.address, None);
        principal.authenticate(self.gateway.table()).await?;
        principal.thing().inspect(|thing| self.gateway.last_seen.note(thing));
        let response = self.call(&principal, manages_registry, &head, body).await?;
        assert!(principal.was_checked.load(Relaxed), "{} was served without a row in `access`", head.uri.path());
        Ok(response)
    }

    async fn call(
        &self,
        caller: &Principal,
        manages_registry: bool,
        head: &Parts,
        body: Bytes,
    ) -> Result<Response, HttpError> {
        if head.method == Method::POST && head.uri.path() == "/" {
            funnel::submit(&self.gateway, caller, "http", &body).await?;
            return Ok(hyper::Response::builder().status(StatusCode::NO_CONTENT).body(String::new()).expect("valid"));
        }
        let Some((operation, name)) = iot::find(head) else {
            return iot_data::call(&self.gateway, caller, head, body).await;
        };
        caller.authorize_registry(manages_registry)?;
        operation.call(&self.gateway, caller, name, head, &body).await
    }

    fn upgrade(&self, head: &mut Parts, credential: Option<Credential>) -> Result<Response, HttpError> {
        let response = websocket::accept(head)?;
        *self.upgrade.lock().unwrap() = head.extensions.remove::<OnUpgrade>().map(|upgrade| (upgrade, credential));
        Ok(response)
    }

    async fn read(&self, body: Incoming) -> Result<Bytes, HttpError> {
        let config = &self.gateway.config;
        let too_large = || HttpError::new(413, format!("a body has at most {PAYLOAD_BYTES_MAX} bytes"));
        if body.size_hint().lower() > PAYLOAD_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let mut quota = self.quota.lock().await;
        quota.wait().await;
        let body = match timeout(config.packet_timeout(), Limited::new(body, PAYLOAD_BYTES_MAX).collect()).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) if error.is::<http_body_util::LengthLimitError>() => return Err(too_large()),
            _ => return Err(HttpError::new(408, "the body did not arrive whole")),
        };
        quota.charge(config, body.len());
        Ok(body)
    }

    /// A page in somebody's browser can reach a port that strangers can't, also under a name of its own (DNS rebinding).
    fn refuse_web_pages(&self, head: &Parts) -> Result<(), HttpError> {
        let authority = header(head, "host").and_then(|host| host.parse::<Authority>().ok());
        let is_known = |host: &str| {
            host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || self.gateway.config.hosts.iter().any(|known| known.eq_ignore_ascii_case(host))
        };
        if authority.as_ref().is_some_and(|authority| !is_known(authority.host())) {
            return Err(HttpError::new(403, "the Host header must be an address, or one of the gateway's `hosts`"));
        }
        // Libraries send the server's own address as the origin of a WebSocket.
        let origin = header(head, "origin").map(|origin| origin.split_once("://").map_or(origin, |(_, rest)| rest));
        if origin.is_some() && origin != header(head, "host") {
            return Err(HttpError::new(403, "web pages may not use a port without authentication"));
        }
        Ok(())
    }
}
