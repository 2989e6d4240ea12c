//! Posts notifications to a URL. Errors show neither its path nor a response's body, because both can hold a secret.

use std::time::Duration;

use braid_pipeline::secret;
use http::header::CONTENT_TYPE;
use tokio::net::TcpStream;
use url::Url;

use crate::context::Context;
use crate::egress::CONNECT_TIMEOUT;
use crate::sinks::signing::Signer;
use crate::stall::Stall;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Endpoint {
    client: reqwest::Client,
    url: Url,
    /// Its host and port.
    address: String,
    token: Option<String>,
    signer: Option<Signer>,
}

impl Endpoint {
    pub fn new(context: &Context, url: &str, is_signed: bool) -> Result<Endpoint, Stall> {
        let url = context.worker.egress.allow(url)?;
        let address =
            format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
        let token = context.secrets.get(secret::TOKEN).cloned();
        let signer = Signer::new(context, is_signed)?;
        Ok(Endpoint { client: context.worker.egress.http.clone(), url, address, token, signer })
    }

    /// Only connects, because any request could wake somebody.
    pub async fn check(&self) -> Result<(), Stall> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&self.address)).await;
        connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map(drop).map_err(|error| self.unreachable(&error))
    }

    pub async fn post(&self, id: Option<&str>, is_json: bool, body: String) -> Result<(), Stall> {
        let content_type = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
        let mut request =
            self.client.post(self.url.clone()).timeout(RESPONSE_TIMEOUT).header(CONTENT_TYPE, content_type);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        request = match (id, &self.signer) {
            (Some(id), Some(signer)) => request.headers(signer.headers(id, body.as_bytes())),
            (Some(id), None) => request.header("webhook-id", id),
            (None, _) => request,
        };
        let status = request.body(body).send().await.map_err(|error| self.unreachable(&error.without_url()))?.status();
        let advice = match status.as_u16() {
            200..=299 => return Ok(()),
            300..=399 => ": redirects are not followed, so give the final URL",
            400 | 415 | 422 => ": check what it expects, and --template",
            401 | 403 => ": check the alert's token or signing secret",
            404 | 405 => ": check the URL of --to",
            _ => "",
        };
        Err(Stall(format!("{} responded with {status}{advice}", self.address)))
    }

    fn unreachable(&self, error: &dyn std::error::Error) -> Stall {
        Stall::caused_by(format!("can't reach {}", self.address), error)
    }
}
