//! The reports that the console shares with the `braid` command.

use async_trait::async_trait;
use braid_client::{Client, RegisteredConsumer, Resource, StreamContents};
use serde_json::Value;

use crate::error::ApiError;

/// What the `braid` command knows how to report, in the JSON of its `-o json`.
///
/// The command implements this, so a page and a terminal never disagree. It is a trait because the doctor reads the node's
/// table of settings, and the console must not depend on the node.
#[async_trait]
pub trait Reports: Send + Sync {
    /// `braid cluster status`, and the state of the links between nodes.
    async fn cluster(&self, client: &Client) -> Result<Value, ApiError>;

    /// `braid doctor`.
    async fn doctor(&self, client: &Client) -> Result<Value, ApiError>;

    /// `braid consumer list`.
    fn consumers(&self, contents: &StreamContents, registered: &[RegisteredConsumer]) -> Vec<Value>;

    /// `braid KIND list`, for all kinds, with each one's lag and totals. It names the kinds that the user may not list.
    async fn pipelines(&self, client: &Client) -> Result<Value, ApiError>;

    /// `braid KIND describe`.
    async fn pipeline(&self, client: &Client, resource: Resource) -> Value;

    /// `braid KIND errors --limit`.
    async fn failures(&self, client: &Client, resource: &Resource, limit: u64) -> Result<Vec<Value>, ApiError>;

    /// `braid KIND replay --no-wait`. Returns the number of failures that the workers will replay.
    async fn replay(&self, client: &Client, resource: &Resource) -> Result<u64, ApiError>;
}
