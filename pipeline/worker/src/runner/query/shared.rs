//! What a query keeps in its resource's shared state: the inferred schema, and a fence against workers of 0c94f23.
//!
//! Those workers can't continue from every checkpoint, and would not notice. But they wait if they can't parse the schema.
//!
//! Invariant: the schema and the fence are stored before any checkpoint that needs them.

use std::sync::Arc;

use braid_pipeline::schema::{FENCE, Schema};

use crate::context::SharedState;
use crate::stall::Stall;

pub struct Shared {
    state: Arc<dyn SharedState>,
    version: u64,
    pub schema: Schema,
    pub is_fenced: bool,
}

impl Shared {
    pub async fn load(state: Arc<dyn SharedState>) -> Result<Shared, Stall> {
        let (version, bytes) = state.load().await?;
        let whole = String::from_utf8_lossy(&bytes);
        let text = whole.strip_prefix(FENCE).unwrap_or(&whole);
        let schema = if text.is_empty() { Schema::default() } else { Schema::parse(text)? };
        Ok(Shared { state, version, schema, is_fenced: whole.starts_with(FENCE) })
    }

    /// Writes only if something has changed.
    pub async fn store(&mut self, schema: &Schema, is_fenced: bool) -> Result<(), Stall> {
        if (schema, is_fenced) != (&self.schema, self.is_fenced) {
            let text = format!("{}{schema}", if is_fenced { FENCE } else { "" });
            if !self.state.store(self.version, text.into()).await? {
                return Err(Stall("another worker has changed the stored schema".to_owned()));
            }
            (self.version, self.schema, self.is_fenced) = (self.version + 1, schema.clone(), is_fenced);
        }
        Ok(())
    }
}
