//! Carries the library's requests, each with a timeout for the whole exchange. The library's own client follows redirects.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_env::{text, time};
use bytes::Bytes;
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use reqwest::StatusCode;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::Limits;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest upload that does not time out.
const UPLOAD_BYTES_PER_S: usize = 256 << 10;

/// The HTTP client for a bucket.
pub enum Http {
    /// A new client, which trusts the system's CAs and those in this PEM file.
    Own { ca_file: Option<PathBuf> },
    /// The program's client, which must follow no redirect and use no proxy.
    Shared(reqwest::Client),
}

#[derive(Clone, Debug)]
pub(crate) struct Transport {
    client: reqwest::Client,
    limits: Limits,
}

impl Transport {
    pub(crate) fn new(http: Http, limits: Limits) -> Result<Transport, String> {
        let client = match http {
            Http::Own { ca_file } => new_client(ca_file.as_deref())?,
            Http::Shared(client) => client,
        };
        Ok(Transport { client, limits })
    }

    async fn read(&self, mut body: HttpResponseBody) -> Result<Bytes, HttpError> {
        let bytes_max = self.limits.response_bytes_max;
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame?.into_data() else { continue };
            if bytes.len() + data.len() > bytes_max {
                let error = io::Error::other(format!("the response has more than {bytes_max} bytes"));
                return Err(HttpError::new(HttpErrorKind::Decode, error));
            }
            bytes.extend_from_slice(&data);
        }
        // A cache may keep these bytes, and counts only their length.
        bytes.shrink_to_fit();
        Ok(bytes.into())
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_copy = request.headers().contains_key("x-amz-copy-source");
        let timeout = if is_copy {
            // The request is empty, but the server copies a whole object.
            4 * self.limits.timeout
        } else {
            self.limits.timeout + Duration::from_secs((request.body().content_length() / UPLOAD_BYTES_PER_S) as u64)
        };
        let exchange = async {
            let (mut head, body) = self.client.call(request).await?.into_parts();
            let body = self.read(body).await?;
            // A copy can fail after its 200. The library notices only two error codes, and we would delete the source.
            if is_copy && head.status.is_success() && !String::from_utf8_lossy(&body).contains("CopyObjectResult") {
                head.status = StatusCode::INTERNAL_SERVER_ERROR;
            }
            Ok(HttpResponse::from_parts(head, body.into()))
        };
        let late = |_| HttpError::new(HttpErrorKind::Timeout, io::Error::other(format!("no response in {timeout:?}")));
        time::timeout(timeout, exchange).await.map_err(late)?
    }
}

fn new_client(ca_file: Option<&Path>) -> Result<reqwest::Client, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if let Some(file) = ca_file {
        add_certificates(&mut roots, file).map_err(|error| format!("the CA file {}: {error}", file.display()))?;
    }
    #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
    let tls = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .connect_timeout(CONNECT_TIMEOUT)
        .build()
        .map_err(|error| format!("can't make an HTTP client: {error}"))
}

fn add_certificates(roots: &mut RootCertStore, file: &Path) -> Result<(), Box<dyn Error>> {
    let pem = text::read_blocking(file)?;
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    if certificates.is_empty() {
        return Err("it has no certificate in PEM format".into());
    }
    Ok(certificates.into_iter().try_for_each(|certificate| roots.add(certificate))?)
}
