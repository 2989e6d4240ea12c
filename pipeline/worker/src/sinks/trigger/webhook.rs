//! Posts events to a URL. Errors show neither its path nor a response's body, because both can hold a secret.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::limits::PAYLOAD_BYTES_MAX;
use braid_pipeline::secret;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::{BodyExt, Full};
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use url::Url;

use super::handler::Handler;
use crate::context::Context;
use crate::egress::{self, CONNECT_TIMEOUT};
use crate::functions::HandlerError;
use crate::sinks::signing::Signer;
use crate::stall::Stall;

pub struct Webhook {
    client: reqwest::Client,
    url: Url,
    headers: HeaderMap,
    timeout: Duration,
    signer: Option<Signer>,
    /// Of the trigger.
    uid: String,
}

impl Webhook {
    pub fn new(context: &Context, url: &str, timeout: Duration, is_signed: bool) -> Result<Webhook, Stall> {
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        if let Some(token) = context.secrets.get(secret::TOKEN) {
            let mut value = HeaderValue::try_from(format!("Bearer {token}"))
                .map_err(|_| Stall("the webhook's token has a control character".into()))?;
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }
        let egress = &context.worker.egress;
        Ok(Webhook {
            client: egress.http.clone(),
            url: egress.allow(url)?,
            headers,
            timeout,
            signer: Signer::new(context, is_signed)?,
            uid: context.uid.clone(),
        })
    }

    /// An event with the same records has the same id, in every attempt and on every worker.
    fn signature(&self, event: &[u8]) -> HeaderMap {
        let Some(signer) = &self.signer else { return HeaderMap::new() };
        let hash = Sha256::new_with_prefix(&self.uid).chain_update(event).finalize();
        signer.headers(&format!("msg_{}", HEXLOWER.encode(&hash[..16])), event)
    }

    fn address(&self) -> String {
        format!("{}:{}", self.url.host_str().unwrap_or_default(), self.url.port_or_known_default().unwrap_or_default())
    }

    fn unreachable(&self, error: &dyn std::error::Error) -> Stall {
        Stall::caused_by(format!("can't reach {self}"), error)
    }

    /// A status that says nothing about the records is a stall.
    fn failure(&self, status: StatusCode) -> Result<HandlerError, Stall> {
        let advice = match status.as_u16() {
            300..=399 => ": redirects are not followed, so give the final URL",
            401 | 403 if self.signer.is_some() => ": check the trigger's signing secret and token, and the clocks",
            401 | 403 => ": check the trigger's token",
            404 | 405 => ": check the trigger's URL",
            429 | 502..=504 => "",
            code => return Ok(HandlerError::new(&format!("Http.{code}"), &format!("the response was {status}"))),
        };
        Err(Stall(format!("{self} responded with {status}{advice}")))
    }
}

#[async_trait]
impl Handler for Webhook {
    /// Only connects, because any request could have an effect.
    async fn check(&self) -> Result<(), Stall> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(self.address())).await;
        connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map(drop).map_err(|error| self.unreachable(&error))
    }

    async fn invoke(&self, event: Bytes, trace: HeaderMap) -> Result<Result<Bytes, HandlerError>, Stall> {
        let request = self.client.post(self.url.clone()).timeout(self.timeout).headers(self.signature(&event));
        let request = request.headers(trace).headers(self.headers.clone()).header(CONTENT_LENGTH, event.len());
        // A timeout is the handler's fault only if the client got as far as sending the event.
        let sent = Arc::new(AtomicBool::new(false));
        let sending = sent.clone();
        let body = Full::new(event).map_frame(move |frame| {
            sending.store(true, Ordering::Relaxed);
            frame
        });
        let response = match request.body(reqwest::Body::wrap(body)).send().await {
            Ok(response) if !response.status().is_success() => return self.failure(response.status()).map(Err),
            Ok(response) => egress::read_body(response, PAYLOAD_BYTES_MAX as usize).await,
            Err(error) => Err(error.without_url()),
        };
        match response {
            Ok(body) => Ok(body.map(Bytes::from).ok_or_else(HandlerError::response_too_large)),
            Err(error) if error.is_timeout() && sent.load(Ordering::Relaxed) => {
                Ok(Err(HandlerError::timed_out(self.timeout)))
            }
            Err(error) => Err(self.unreachable(&error)),
        }
    }
}

impl fmt::Display for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the webhook at {}", self.address())
    }
}
