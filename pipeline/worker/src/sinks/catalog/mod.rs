//! Sends the requests of an Iceberg delivery to its REST catalog.

mod oauth;

use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::{Iceberg, secret};
use braid_runner::context::Secrets;
use braid_runner::sinks::CatalogServer;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use reqwest::RequestBuilder;
use serde_json::Value;

use self::oauth::OAuth;
use crate::egress::{Egress, read_body};
use crate::stall::Stall;

const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub struct HttpCatalog {
    http: reqwest::Client,
    /// Without a final slash.
    url: String,
    credentials: Credentials,
}

enum Credentials {
    Fixed(Option<String>),
    OAuth(Box<OAuth>),
}

impl HttpCatalog {
    pub fn new(egress: &Egress, spec: &Iceberg, secrets: &Secrets) -> Result<HttpCatalog, Stall> {
        let url = egress.allow(&spec.catalog)?.as_str().trim_end_matches('/').trim_end_matches("/v1").to_owned();
        let credentials = match (OAuth::new(egress, spec, &url, secrets)?, secrets.get(secret::TOKEN)) {
            (Some(_), Some(_)) => {
                return Err(Stall("the delivery has both a token and OAuth's client credentials: unset one".into()));
            }
            (Some(oauth), None) => Credentials::OAuth(Box::new(oauth)),
            (None, token) => Credentials::Fixed(token.cloned()),
        };
        Ok(HttpCatalog { http: egress.http.clone(), url, credentials })
    }

    async fn send(&self, path: &str, body: Option<&Value>, token: Option<&str>) -> Result<(StatusCode, Value), Stall> {
        let url = format!("{}/v1/{path}", self.url);
        let mut request = match body {
            Some(body) => self.http.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string()),
            None => self.http.get(url),
        };
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        exchange(request, &self.description()).await
    }
}

#[async_trait]
impl CatalogServer for HttpCatalog {
    fn description(&self) -> String {
        format!("the catalog at {}", self.url)
    }

    async fn call(&self, path: &str, body: Option<Value>) -> Result<(StatusCode, Value), Stall> {
        let oauth = match &self.credentials {
            Credentials::Fixed(token) => return self.send(path, body.as_ref(), token.as_deref()).await,
            Credentials::OAuth(oauth) => oauth,
        };
        let token = oauth.token(None).await?;
        let (status, json) = self.send(path, body.as_ref(), Some(&token)).await?;
        // The REST specification also has 419 for an expired token.
        if !matches!(status.as_u16(), 401 | 419) {
            return Ok((status, json));
        }
        let renewed = oauth.token(Some(&token)).await?;
        self.send(path, body.as_ref(), Some(&renewed)).await
    }
}

/// A response that is not JSON counts as `null`. `server` is how messages name it.
async fn exchange(request: RequestBuilder, server: &str) -> Result<(StatusCode, Value), Stall> {
    let failed = |error: reqwest::Error| Stall::caused_by(format!("no response from {server}"), &error.without_url());
    let response = request.timeout(TIMEOUT).send().await.map_err(failed)?;
    let status = response.status();
    let body = read_body(response, RESPONSE_BYTES_MAX).await.map_err(failed)?;
    let body = body.ok_or_else(|| Stall(format!("{server} responded with over {RESPONSE_BYTES_MAX} bytes")))?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}
