//! How a request reaches an Iceberg REST catalog. The Iceberg sink has the protocol, and the worker has the HTTP client.

use async_trait::async_trait;
use http::StatusCode;
use serde_json::Value;

use crate::stall::Stall;

#[async_trait]
pub trait CatalogServer: Send + Sync {
    /// How messages name it.
    fn description(&self) -> String;

    /// A POST if there is a body, or else a GET. `path` follows `/v1/`. A response that is not JSON counts as `null`.
    async fn call(&self, path: &str, body: Option<Value>) -> Result<(StatusCode, Value), Stall>;
}
