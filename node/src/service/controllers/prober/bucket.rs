//! Checks that this node reaches the cluster's object store, and decides whether it should lead without it.
//!
//! Invariant: an outage that all nodes share moves no leadership, although they notice its start and its end at different times.
//!
//! ```text
//!  probes      ok ── failed ── failed ── failed ── ok ── ok ── ok ── ok
//!  refuses           ├──────────────────────────────────────────────┤     from the first failure, until well after the last
//!  gives way                             ├─────────┤                      only when the others must have noticed too
//! ```

use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::{Catalog, Level, StreamId};

use super::Prober;
use crate::call::Check;
use crate::replication::{CatalogHandle, Groups};
use crate::service::checks::{Source, Symptom};

/// The pause between two probes.
const PAUSE: Duration = Duration::from_secs(5);

/// Within this time, every node has had the result of a new probe: a pause, and the probe's timeout.
const ALL_HAVE_NOTICED: Duration = Duration::from_secs(10);

/// What the last probes have found.
#[derive(Default)]
pub(super) struct History {
    has_succeeded: bool,
    failing_since: Option<Instant>,
    recovered_at: Option<Instant>,
    must_give_way: bool,
}

impl History {
    fn note(&mut self, is_reachable: bool) {
        if is_reachable {
            self.has_succeeded = true;
            if self.failing_since.take().is_some() {
                self.recovered_at = Some(Instant::now());
            }
        } else {
            self.failing_since.get_or_insert_with(Instant::now);
        }
    }

    fn has_failed_lately(&self) -> bool {
        self.failing_since.is_some() || self.recovered_at.is_some_and(|at| at.elapsed() < ALL_HAVE_NOTICED)
    }

    fn has_failed_for_long(&self) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= ALL_HAVE_NOTICED)
    }
}

impl Prober {
    /// Probes at once, and then for ever.
    pub async fn watch_bucket(&self, catalog: &CatalogHandle, groups: &Groups) {
        loop {
            let symptom = self.probe_bucket(catalog, groups).await;
            self.checks.observe(Source::Bucket, Vec::from_iter(symptom));
            time::sleep(PAUSE).await;
        }
    }

    /// Whether this node should offer its leaderships to nodes that can use the object store.
    pub fn has_lost_bucket(&self) -> bool {
        self.bucket_history().must_give_way
    }

    async fn probe_bucket(&self, catalog: &CatalogHandle, groups: &Groups) -> Option<Symptom> {
        let is_configured = self.tiering.configured().is_ok();
        if !is_configured && !catalog.state(Catalog::is_tiered) {
            return None;
        }
        let has_ended = catalog.state(Catalog::has_tiering_ended);
        let error = if has_ended { None } else { self.tiering.probe(catalog).await.err() };
        let is_tiered = catalog.state(Catalog::is_tiered);
        self.cluster.metrics.register_tier().is_up.set(u8::from(has_ended || is_tiered && error.is_none()));

        let mut history = self.bucket_history();
        history.note(error.is_none());
        history.must_give_way = is_tiered && (!is_configured || history.has_failed_for_long());
        groups.lacks_bucket().store(is_tiered && history.has_failed_lately(), Ordering::Relaxed);
        // One failed request is no outage, unless it is the first.
        let grace = if history.has_succeeded { PAUSE } else { Duration::ZERO };
        drop(history);

        // Below that level, the cluster does not use the object store.
        if catalog.state(Catalog::level) < Level::TIERS {
            return None;
        }
        let cause = error?;
        Some(Symptom { grace, streams: evicted_streams(groups), ..Symptom::new(Check::ObjectStore, cause) })
    }

    fn bucket_history(&self) -> MutexGuard<'_, History> {
        self.bucket.lock().expect("no panic while locked")
    }
}

/// The streams of which this node would have to serve records from the object store.
fn evicted_streams(groups: &Groups) -> BTreeSet<StreamId> {
    let mut streams = BTreeSet::new();
    for group in groups.leaderships().into_iter().filter_map(|(id, _)| groups.get(id)) {
        group.state(|state| {
            let evicted = state.stored_shards().filter(|shard| state.first_local(shard) > shard.trimmed);
            streams.extend(evicted.map(|shard| shard.id.stream));
        });
    }
    streams
}
