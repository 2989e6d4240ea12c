//! Has a worker drop a source's replication slot: only workers have the password.

use std::time::Instant;

use braid_admin::resources::{Positions, State};
use braid_client::ResourceUpdate;
use braid_pipeline::{Message, Source, Spec};

use super::{Admin, POLL, too_new};
use crate::exit::{Exit, Failure};

impl Admin {
    pub(super) async fn drop_slot(&self, name: &str) -> Result<(), Failure> {
        let mut resource = self.fetch(name).await?;
        let spec = Source { drop_slot: true, ..Source::from_bytes(&resource.spec).map_err(too_new)? };
        self.resources.update(name, ResourceUpdate::new(resource.version, spec.encode_to_vec())).await?;
        if resource.paused {
            self.resources.resume(name).await?;
        }
        let start = Instant::now();
        loop {
            let Positions { source, members, .. } = Positions::in_source(&self.client, &resource).await?;
            // A worker stores a checkpoint before it creates anything in the database.
            if source.map_or(members.is_empty(), |progress| progress.is_slot_dropped) {
                return Ok(());
            }
            if start.elapsed() >= self.timeout() {
                let message = format!(
                    "source {name} has stopped for good, but its slot is not dropped yet ({})",
                    State::new(&resource)
                );
                return Err(Failure::new(Exit::Unknown, message)
                    .hint("Repeat the command. If the database is gone, add --keep-slot."));
            }
            tokio::time::sleep(POLL).await;
            resource = self.fetch(name).await?;
        }
    }
}

/// For a user who keeps the slot.
pub fn instructions(uid: &str) -> String {
    let slot = Source::slot_name(uid);
    format!(
        "the database keeps WAL until you run: SELECT pg_drop_replication_slot('{slot}'); DROP PUBLICATION IF EXISTS {slot}"
    )
}
