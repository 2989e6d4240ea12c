//! After the faults: the workers must catch up, replay all failures, clean up, and withstand what happens to an idle destination.
//!
//! The checker judges the whole outcome again after each of these steps.

mod files;
mod iceberg;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_client::StreamSettings;
use braid_env::time::{self, Instant};
use braid_pipeline::{Counts, Delivery};

use super::lake::{Fallible, Lake};
use super::operator::{self, Operator, folder, movable_files, reasons_to_wait};
use super::outcome::{Ledger, Published};
use super::producer::Records;
use super::storage::STAGING;
use super::{NAME, Site, Target};
use crate::checkers::Violation;
use crate::checkers::deliveries::{self, violation};

/// A replica may take 40 s to serve again, a lease 10 s to expire, and a shard 10 s to retry.
const BOUND: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_secs(1);

type Checked<T = ()> = Result<T, Vec<Violation>>;

struct Trials<'a> {
    site: &'a Site,
    operator: Operator,
    records: Records,
    /// By id: whether the foreign writer's append was acknowledged.
    foreign_rows: BTreeMap<u64, bool>,
}

pub(super) async fn run(
    site: &Arc<Site>,
    operator: Operator,
    records: Records,
    foreign_rows: BTreeMap<u64, bool>,
) -> Checked {
    let mut trials = Trials { site, operator, records, foreign_rows };
    trials.end_faults().await?;
    trials.deliver_more().await?;
    if site.plan.retry_ms.is_some() {
        trials.outlast_retries().await?;
    }
    trials.operator.update("delivery replayed", operator::replay).await;
    let spec = trials.catch_up().await?.spec;
    trials.await_cleanup().await?;
    trials.compare_metrics().await?;
    trials.spoil_destination(spec).await
}

impl Trials<'_> {
    async fn end_faults(&self) -> Checked {
        self.operator.limit_failures(None).await;
        if self.site.plan.retention_ms.is_some() {
            let stream = self.operator.client.stream(NAME);
            while stream.update(StreamSettings::of_retention(Duration::from_secs(3_600))).await.is_err() {
                time::sleep(POLL).await;
            }
        }
        let attempt = || async {
            self.operator.unblock().await?;
            let resource = self.operator.describe().await?.0;
            let reasons = Vec::from_iter(reasons_to_wait(&resource));
            let all_run = resource.workers.iter().filter(|report| report.ready).count() == self.site.plan.workers;
            if all_run && reasons.is_empty() { Ok(()) } else { Err(format!("{:?}", resource.workers).into()) }
        };
        eventually("the workers still wait after the faults", attempt).await?;
        self.operator.update("delivery updated", |_| {}).await;
        Ok(())
    }

    async fn spoil_destination(&mut self, mut spec: Delivery) -> Checked {
        let mut rng = self.site.rng("trials");
        if self.site.plan.target == Target::Iceberg {
            if rng.chance(500) {
                self.lose_orphans(if rng.chance(700) { ".parquet" } else { ".avro" }).await?;
            }
            // A reset repairs the table only if the stream still has the records.
            return if self.site.plan.retention_ms.is_some() {
                Ok(())
            } else {
                self.lose_commits(rng.chance(500)).await
            };
        }
        let output = *rng.pick(&["data", "data", "backup"]).expect("not empty");
        let Some(files) = movable_files(&mut spec, output) else { return Ok(()) };
        self.unmount(folder(files)).await?;
        self.lose_staged_files(folder(files), if rng.chance(500) { 1 } else { usize::MAX }).await
    }

    async fn deliver_more(&mut self) -> Checked<Ledger> {
        self.records.put_to_all_keys().await;
        self.catch_up().await
    }

    async fn await_no_backlog(&self) -> Checked<Ledger> {
        let attempt = || async {
            self.operator.unblock().await?;
            let ledger = Ledger::fetch(self.site, &self.operator).await?;
            let Some(backlog) = ledger.backlog() else { return Ok(ledger) };
            let reasons = Vec::from_iter(reasons_to_wait(&ledger.resource));
            Err(format!("{backlog}; the workers wait for {reasons:?}").into())
        };
        eventually("the workers don't catch up", attempt).await
    }

    /// Waits until the workers have nothing left to do, and then checks the outcome.
    async fn catch_up(&self) -> Checked<Ledger> {
        let ledger = self.await_no_backlog().await?;
        let published = Published::read(self.site).and_then(|published| {
            Lake::load(self.site)?.map(|lake| lake.needed_keys()).transpose()?;
            Ok(published)
        });
        let published =
            published.map_err(|error| vec![violation(format!("the destination is unreadable: {error}"))])?;
        let mut wrong = deliveries::check(&self.site.plan, &ledger, &published);
        wrong.extend(deliveries::check_foreign_rows(&self.foreign_rows, &published));
        if wrong.is_empty() { Ok(ledger) } else { Err(wrong) }
    }

    /// While the destination is down, the workers must fail its records and go on.
    async fn outlast_retries(&mut self) -> Checked {
        let mut spec = self.catch_up().await?.spec;
        let location = movable_files(&mut spec, "data").map_or("data-0", |files| folder(files));
        self.site.note("destination down beyond the retry time");
        self.site.storage.set_down(location, true);
        self.deliver_more().await?;
        self.site.storage.set_down(location, false);
        // A replay ends at the time of its request, which must be after the last failure by every clock.
        time::sleep(POLL).await;
        Ok(())
    }

    /// The metrics miss a commit whose response is lost. Without faults, they must grow as the stored totals do.
    async fn compare_metrics(&mut self) -> Checked {
        time::sleep(POLL).await;
        let before = self.await_no_backlog().await?;
        let metered_before = self.site.meters.counts();
        let after = self.deliver_more().await?;
        time::sleep(POLL).await;
        let metered = self.site.meters.counts();
        // Retention may have removed a closed shard in between, with its totals.
        let total = |ledger: &Ledger| {
            let counts = after.leases.keys().filter_map(|shard| ledger.leases.get(shard)?.progress.counts);
            counts.fold(Counts::default(), |sum, counts| sum + counts)
        };
        let (stored_before, stored) = (total(&before), total(&after));
        if metered + stored_before == stored + metered_before {
            return Ok(());
        }
        Err(vec![violation(format!(
            "the totals go from {stored_before:?} to {stored:?}, and the metrics from {metered_before:?} to {metered:?}"
        ))])
    }

    async fn await_cleanup(&self) -> Checked {
        let attempt = || async {
            let mut spec = self.operator.describe().await?.1;
            let mut garbage = self.unneeded_table_files()?;
            for output in ["data", "backup", "errors"] {
                let Some(files) = movable_files(&mut spec, output) else { continue };
                let staging = format!("{}{STAGING}", folder(files));
                let keys = self.site.storage.files().into_iter().map(|(key, _)| key);
                // The two files of the destination's check have fixed names.
                garbage.extend(keys.filter(|key| key.starts_with(&staging) && !key.contains("-check_")));
            }
            if garbage.is_empty() { Ok(()) } else { Err(format!("{garbage:?}").into()) }
        };
        eventually("files that nothing needs are never deleted", attempt).await
    }
}

/// Repeats `attempt` until it succeeds. After [`BOUND`], its last error is a violation.
async fn eventually<T, F: Future<Output = Fallible<T>>>(problem: &str, attempt: impl Fn() -> F) -> Checked<T> {
    let deadline = Instant::now() + BOUND;
    loop {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(error) if Instant::now() >= deadline => return Err(vec![violation(problem).because(error)]),
            Err(_) => {}
        }
        time::sleep(POLL).await;
    }
}
