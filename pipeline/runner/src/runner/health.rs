//! Why a resource waits on this worker, for `describe`, the log and the metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use braid_client::{ShardId, WorkerReport};
use braid_env::time::{from_unix_ms, wall_ms};
use braid_env::watch;
use braid_pipeline::Counts;
use metrics::{Counter, Gauge, counter, gauge};
use tracing::{info, warn};

use crate::stall::{Stall, printable};

const COMMIT_STALL: Duration = Duration::from_secs(5);

/// What can stall. A report gives the reason of the first, which is the most general.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Destination,
    /// The search for rows that a database has lost, and their reload.
    Reload,
    /// The periodic work on an Iceberg table, on a source's tables, or on a mirror's streams.
    Maintenance,
    /// The end of a reload in a database copy.
    Barrier,
    ConsumerGroup {
        replay: bool,
    },
    Shard {
        replay: bool,
        shard: ShardId,
    },
    /// The stopped tables of a database copy in Iceberg. The others go on, unless another part stalls.
    Tables,
    /// The search for a mirror's streams.
    Streams,
    /// The source's tables that a database copy lacks.
    MissingTables,
    /// An alert's notifications. It goes on evaluating.
    Notifications,
    /// The reminders without which Alertmanager takes a key for resolved.
    Reminders,
    /// A failed commit ends its lease and its shard's task, so this one expires by itself.
    Commit,
}

pub struct Health {
    stalls: Mutex<BTreeMap<Part, (String, SystemTime)>>,
    check_passed: watch::Sender<bool>,
    shards: AtomicU32,
    shards_gauge: Gauge,
    waiting_gauge: Gauge,
    records: [Counter; 4],
}

/// Counts a shard as held, and forgets its stall when it is given back.
pub struct HeldShard<'a>(&'a Health, Part);

impl Health {
    pub fn new(kind: &str, name: &str) -> Health {
        let labels = [("kind", kind.to_owned()), ("name", name.to_owned())];
        let records = ["delivered", "failed", "filtered", "expired"].map(|outcome| {
            counter!("braid_worker_records_total", &[&labels[..], &[("outcome", outcome.to_owned())]].concat())
        });
        Health {
            stalls: Mutex::default(),
            check_passed: watch::channel(false).0,
            shards: AtomicU32::new(0),
            shards_gauge: gauge!("braid_worker_shards", &labels),
            waiting_gauge: gauge!("braid_worker_waiting", &labels),
            records,
        }
    }

    pub fn stall(&self, part: Part, stall: &Stall) {
        let (reason, mut stalls) = (printable(&stall.0), self.stalls());
        if stalls.values().all(|(known, _)| *known != reason) {
            warn!("waiting: {reason}");
        }
        stalls.entry(part).or_insert_with(|| (String::new(), from_unix_ms(wall_ms()))).0 = reason;
    }

    pub fn clear(&self, part: Part) {
        let mut stalls = self.stalls();
        if stalls.remove(&part).is_some() && stalls.is_empty() {
            info!("no longer waiting");
        }
    }

    pub fn is_stalled(&self) -> bool {
        !self.stalls().is_empty()
    }

    pub fn commits_fail(&self) -> bool {
        self.stalls().contains_key(&Part::Commit)
    }

    pub fn checked(&self, result: Result<(), Stall>) {
        match &result {
            Ok(()) => self.clear(Part::Destination),
            Err(stall) => self.stall(Part::Destination, stall),
        }
        self.check_passed.send_replace(result.is_ok());
    }

    pub async fn check_passed(&self) {
        self.check_passed.subscribe().wait_for(|passed| *passed).await.expect("self has the sender");
    }

    pub fn hold(&self, shard: Part) -> HeldShard<'_> {
        self.shards.fetch_add(shard.source_shards(), Ordering::Relaxed);
        HeldShard(self, shard)
    }

    pub fn count(&self, Counts { delivered, failed, filtered, expired }: Counts) {
        if expired > 0 {
            warn!("{expired} records expired or were lost before they were delivered");
        }
        for (counter, records) in self.records.iter().zip([delivered, failed, filtered, expired]) {
            counter.increment(records);
        }
    }

    /// Also refreshes the gauges.
    pub fn report(&self) -> WorkerReport {
        let mut report = WorkerReport::default();
        report.shards = self.shards.load(Ordering::Relaxed);
        report.ready = *self.check_passed.borrow();
        let mut stalls = self.stalls();
        let is_recent = |since| from_unix_ms(wall_ms()).duration_since(since).is_ok_and(|age| age < COMMIT_STALL);
        stalls.retain(|part, (_, since)| *part != Part::Commit || is_recent(*since));
        report.waiting = stalls.values().next().map(|(reason, _)| reason.clone());
        report.waiting_since = stalls.values().map(|(_, since)| *since).min();
        self.shards_gauge.set(report.shards);
        self.waiting_gauge.set(u32::from(report.waiting.is_some()));
        report
    }

    fn stalls(&self) -> MutexGuard<'_, BTreeMap<Part, (String, SystemTime)>> {
        self.stalls.lock().expect("no panic while locked")
    }
}

impl Part {
    fn source_shards(self) -> u32 {
        matches!(self, Part::Shard { replay: false, .. }).into()
    }
}

impl Drop for Health {
    fn drop(&mut self) {
        self.shards_gauge.set(0);
        self.waiting_gauge.set(0);
    }
}

impl Drop for HeldShard<'_> {
    fn drop(&mut self) {
        self.0.shards.fetch_sub(self.1.source_shards(), Ordering::Relaxed);
        self.0.stalls().remove(&self.1);
    }
}
