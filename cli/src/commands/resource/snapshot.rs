//! Warns of a delivery that begins after a source's snapshot. A database copy notices that by itself, but upserts can't.

use braid_client::Client;
use braid_env::time::{unix_ms, wall_ms};
use braid_pipeline::{Delivery, Source, Spec};

use crate::output::{Format, print_warning};

/// Says nothing if the caller may not see the sources.
pub async fn warn_if_missed(client: &Client, spec: &Delivery, start_ms: u64, format: Format) {
    if spec.upsert.is_none() {
        return;
    }
    let Ok(stream) = client.stream(&spec.stream).describe().await else { return };
    let oldest_ms = start_ms.max(wall_ms().saturating_sub(stream.retention.as_millis() as u64));
    for source in client.resources(Source::KIND).list().await.unwrap_or_default() {
        let takes_snapshots = Source::from_bytes(&source.spec).is_ok_and(|source| !source.no_snapshot);
        if source.source == spec.stream && takes_snapshots && unix_ms(source.created) < oldest_ms {
            let name = &source.name;
            let message = format!(
                "the first snapshot of source {name} has expired, or is before this position. \
                 To get the rows that have not changed since: braid source resolve {name} --reload"
            );
            print_warning(&message, format);
        }
    }
}
