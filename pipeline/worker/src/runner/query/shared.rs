//! What a query keeps in its resource's shared state: the inferred schema, and a fence against workers of 0c94f23.
//!
//! Those workers can't continue from every checkpoint, and would not notice. But they wait if they can't parse the schema.
//!
//! Invariant: the schema and the fence are stored before any checkpoint that needs them.

use std::sync::Arc;

use braid_pipeline::schema::FENCE;
use braid_schema::Schema;

use crate::context::SharedState;
use crate::stall::Stall;

pub struct Shared {
    state: Arc<dyn SharedState>,
    version: u64,
    /// The source's, and in a second line the joined stream's.
    pub schemas: Vec<Schema>,
    pub is_fenced: bool,
}

impl Shared {
    pub async fn load(state: Arc<dyn SharedState>) -> Result<Shared, Stall> {
        let (version, bytes) = state.load().await?;
        let whole = String::from_utf8_lossy(&bytes);
        let text = whole.strip_prefix(FENCE).unwrap_or(&whole);
        let schemas = text.split('\n').map(Schema::parse_optional).collect::<Result<_, _>>().map_err(Stall)?;
        Ok(Shared { state, version, schemas, is_fenced: whole.starts_with(FENCE) })
    }

    /// Writes only if something has changed.
    pub async fn store(&mut self, schemas: Vec<Schema>, is_fenced: bool) -> Result<(), Stall> {
        if (&schemas, is_fenced) != (&self.schemas, self.is_fenced) {
            let lines = Vec::from_iter(schemas.iter().map(Schema::to_string)).join("\n");
            let text = format!("{}{lines}", if is_fenced { FENCE } else { "" });
            if !self.state.store(self.version, text.into()).await? {
                return Err(Stall("another worker has changed the stored schema".to_owned()));
            }
            (self.version, self.schemas, self.is_fenced) = (self.version + 1, schemas, is_fenced);
        }
        Ok(())
    }
}
