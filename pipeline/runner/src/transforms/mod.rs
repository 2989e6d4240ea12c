//! What the runner knows of a delivery's transforms, and the pure parts of them that it needs to cut and replay rows.

pub mod decode;
pub mod fanout;
pub mod split;

use async_trait::async_trait;

use crate::batch::{Rejection, Row};
use crate::stall::Stall;

/// All that a delivery does to its rows before it writes them. It need not be deterministic.
#[async_trait]
pub trait Transform: Send + Sync {
    /// Finds a program or a function that can't run, before the first record.
    async fn check(&self) -> Result<(), Stall>;

    async fn apply(&self, rows: Vec<Row>) -> Result<TransformOutput, Stall>;
}

#[derive(Default)]
pub struct TransformOutput {
    pub rows: Vec<Row>,
    pub rejected: Vec<Rejection>,
    pub filtered: u64,
}
