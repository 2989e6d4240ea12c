//! Sends the requests of an Iceberg delivery to its REST catalog.

use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::secret;
use braid_runner::context::Secrets;
use braid_runner::sinks::CatalogServer;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use serde_json::Value;

use crate::egress::{Egress, read_body};
use crate::stall::Stall;

const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub struct HttpCatalog {
    http: reqwest::Client,
    /// Without a final slash.
    url: String,
    token: Option<String>,
}

impl HttpCatalog {
    pub fn new(egress: &Egress, url: &str, secrets: &Secrets) -> Result<HttpCatalog, Stall> {
        let url = egress.allow(url)?.as_str().trim_end_matches('/').trim_end_matches("/v1").to_owned();
        Ok(HttpCatalog { http: egress.http.clone(), url, token: secrets.get(secret::TOKEN).cloned() })
    }
}

#[async_trait]
impl CatalogServer for HttpCatalog {
    fn description(&self) -> String {
        format!("the catalog at {}", self.url)
    }

    async fn call(&self, path: &str, body: Option<Value>) -> Result<(StatusCode, Value), Stall> {
        let (url, catalog) = (format!("{}/v1/{path}", self.url), self.description());
        let mut request = match body {
            Some(body) => self.http.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string()),
            None => self.http.get(url),
        };
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        let failed =
            |error: reqwest::Error| Stall::caused_by(format!("no response from {catalog}"), &error.without_url());
        let response = request.timeout(TIMEOUT).send().await.map_err(failed)?;
        let status = response.status();
        let body = read_body(response, RESPONSE_BYTES_MAX).await.map_err(failed)?;
        let body = body.ok_or_else(|| Stall(format!("{catalog} responded with over {RESPONSE_BYTES_MAX} bytes")))?;
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }
}
