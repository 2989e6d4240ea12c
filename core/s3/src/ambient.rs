//! Credentials from the environment: its variables, or the role of a web identity, a container or an EC2 instance.
//!
//! Invariant: a container's role is never passed over for the instance's, which usually has other rights.

use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use braid_env::text;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, CredentialProvider, RetryConfig};
use reqwest::header::{AUTHORIZATION, HeaderValue};

use crate::credentials::{check_id, unavailable};
use crate::transport::Transport;
use crate::{Limits, explain, is_word};

/// The library's provider, which caches and renews a role's key. Its errors must not pass for the bucket's.
#[derive(Debug)]
pub(crate) struct Ambient(AwsCredentialProvider);

impl Ambient {
    /// Takes only the credentials from the environment, which could also name another endpoint.
    pub(crate) fn new(region: &str, transport: &Transport) -> Result<Ambient, String> {
        let retry = RetryConfig { max_retries: Limits::default().retries, ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env().with_bucket_name("unused").with_region(region).with_retry(retry);
        let client = choose_source(builder, transport.clone())?.build();
        let client = client.map_err(|error| format!("can't use ambient credentials: {error}"))?;
        Ok(Ambient(client.credentials().clone()))
    }
}

#[async_trait]
impl CredentialProvider for Ambient {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failed = |error| unavailable(format!("can't get ambient credentials: {}", explain(error)));
        let credential = self.0.get_credential().await.map_err(failed)?;
        check_id(&credential.key_id).map_err(unavailable)?;
        // The library panics if the token is not valid in a header.
        if credential.token.as_deref().is_some_and(|token| !token.is_empty() && !is_word(token)) {
            return Err(unavailable("the session token must be printable ASCII without spaces".into()));
        }
        Ok(credential)
    }
}

/// Adds the variables of AWS's SDKs that the library does not know.
fn choose_source(builder: AmazonS3Builder, transport: Transport) -> Result<AmazonS3Builder, String> {
    use AmazonS3ConfigKey as Key;
    let has = |key: Key| builder.get_config_value(&key).is_some();
    let has_key = has(Key::AccessKeyId) || has(Key::SecretAccessKey);
    let has_web_identity = has(Key::WebIdentityTokenFile) && has(Key::RoleArn);
    if has_key || has_web_identity || has(Key::ContainerCredentialsRelativeUri) {
        return Ok(builder.with_http_connector(transport));
    }
    if has(Key::ContainerCredentialsFullUri) {
        // The library asks this endpoint only if it has a token file, and panics if that file ends with a newline.
        let builder = builder.with_config(Key::ContainerAuthorizationTokenFile, "/dev/null");
        return Ok(builder.with_http_connector(ContainerEndpoint(transport)));
    }
    if variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(
            "the environment has no credentials, and AWS_EC2_METADATA_DISABLED rules out the instance's role".into()
        );
    }
    let builder = builder.with_http_connector(transport);
    Ok(match variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        Some(endpoint) => builder.with_metadata_endpoint(endpoint.trim_end_matches('/')),
        None => builder,
    })
}

/// Puts the container's current token into each request for its role.
#[derive(Clone, Debug)]
struct ContainerEndpoint(Transport);

impl HttpConnector for ContainerEndpoint {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for ContainerEndpoint {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let token = container_token().await;
        match token.map_err(|why| HttpError::new(HttpErrorKind::Unknown, io::Error::other(why)))? {
            Some(token) => request.headers_mut().insert(AUTHORIZATION, token),
            None => request.headers_mut().remove(AUTHORIZATION),
        };
        self.0.call(request).await
    }
}

async fn container_token() -> Result<Option<HeaderValue>, String> {
    let token = match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(file) => {
            Some(text::read(Path::new(&file)).await.map_err(|error| format!("the token file {file}: {error}"))?)
        }
        None => variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
    };
    let header = token.map(|token| HeaderValue::from_str(token.trim())).transpose();
    header.map_err(|_| "the container's token must be one line of printable characters".into())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
