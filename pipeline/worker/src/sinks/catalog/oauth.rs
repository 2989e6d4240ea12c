//! Gets and renews a catalog's bearer token with OAuth's client credentials (RFC 6749, section 4.4).
//!
//! The credentials go only to the URL in the spec, never to one that a server names.

use std::time::Duration;

use braid_pipeline::{Iceberg, secret};
use braid_runner::context::Secrets;
use braid_runner::sinks::requests::excerpt;
use http::header::CONTENT_TYPE;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::{Url, form_urlencoded};

use super::exchange;
use crate::egress::Egress;
use crate::stall::Stall;

const SCOPE_DEFAULT: &str = "catalog";
/// Also for a token that does not say when it expires.
const LIFETIME_S_MAX: u64 = 86_400;

pub struct OAuth {
    http: reqwest::Client,
    url: Url,
    /// The body of a request for a token.
    form: String,
    /// Locked during a request, so that all shards wait for one token.
    token: Mutex<Option<Token>>,
}

struct Token {
    value: String,
    renew_at: Instant,
}

impl OAuth {
    /// `None` if the delivery has no client credentials. `catalog` is the catalog's URL, without a final slash.
    pub fn new(egress: &Egress, spec: &Iceberg, catalog: &str, secrets: &Secrets) -> Result<Option<OAuth>, Stall> {
        let (id, secret) = match (secrets.get(secret::OAUTH_CLIENT_ID), secrets.get(secret::OAUTH_CLIENT_SECRET)) {
            (Some(id), Some(secret)) => (id, secret),
            (None, None) if spec.oauth_url.is_empty() && spec.oauth_scope.is_empty() => return Ok(None),
            _ => return Err(Stall("OAuth needs a client's id and secret: give --oauth-file or --oauth-env".into())),
        };
        let url = if spec.oauth_url.is_empty() { format!("{catalog}/v1/oauth/tokens") } else { spec.oauth_url.clone() };
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("client_id", id)
            .append_pair("client_secret", secret)
            .append_pair("scope", if spec.oauth_scope.is_empty() { SCOPE_DEFAULT } else { &spec.oauth_scope })
            .finish();
        Ok(Some(OAuth { http: egress.http.clone(), url: egress.allow(&url)?, form, token: Mutex::default() }))
    }

    /// A token that is not about to expire. It is a new one if the catalog has `refused` the current one.
    pub async fn token(&self, refused: Option<&str>) -> Result<String, Stall> {
        let mut current = self.token.lock().await;
        let is_usable = |token: &&Token| Instant::now() < token.renew_at && Some(token.value.as_str()) != refused;
        if let Some(token) = current.as_ref().filter(is_usable) {
            return Ok(token.value.clone());
        }
        Ok(current.insert(self.request().await?).value.clone())
    }

    async fn request(&self) -> Result<Token, Stall> {
        let server = format!("the OAuth server at {}{}", self.url.origin().ascii_serialization(), self.url.path());
        let sent = Instant::now();
        let request = self.http.post(self.url.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let (status, json) = exchange(request.body(self.form.clone()), &server).await?;
        let Some(value) = json["access_token"].as_str().filter(|_| status.is_success()) else {
            // Only the error's code: its description may quote the request.
            let code = excerpt(json["error"].as_str().unwrap_or("no token"));
            return Err(Stall(format!("{server} responded with {status}: {code}")));
        };
        let lifetime = Duration::from_secs(json["expires_in"].as_u64().unwrap_or(u64::MAX).min(LIFETIME_S_MAX));
        Ok(Token { value: value.to_owned(), renew_at: sent + lifetime * 3 / 4 })
    }
}
