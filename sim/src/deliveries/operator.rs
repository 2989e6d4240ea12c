//! Creates the stream and its delivery, and changes both while the faults strike.
//!
//! A chore may fail, or take effect late. So the checker goes by the spec that the cluster has in the end.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{
    Client, Error, LimitSettings, NewResource, Reason, Resource, ResourceUpdate, Resources, StreamSettings,
};
use braid_env::time::{self, Instant, wall_ms};
use braid_pipeline::{Blocker, Delivery, Destination, Files, Message, Reset, Spec, limits};

use super::plan::backup_prefix;
use super::{NAME, Site, sleep_within};
use crate::rng::Rng;

const RETRY: Duration = Duration::from_millis(200);
const SHARDS_MAX: usize = 3;
/// Each pass delivers the stream again, which makes a run longer.
const RESETS_MAX: u32 = 2;

pub(super) struct Operator {
    site: Arc<Site>,
    pub client: Client,
    deliveries: Resources,
    rng: Rng,
    relocations: u32,
}

impl Operator {
    pub fn new(site: &Arc<Site>, client: Client) -> Operator {
        let deliveries = client.resources(Delivery::KIND);
        Operator { site: site.clone(), client, deliveries, rng: site.rng("operator"), relocations: 0 }
    }

    pub async fn create(&self) {
        let plan = &self.site.plan;
        let retention = Duration::from_millis(plan.retention_ms.unwrap_or(3_600_000));
        let stream = self.client.stream(NAME);
        while stream.wait_active().await.is_err() {
            let _ = stream.create(plan.shards, StreamSettings::of_retention(retention)).await; // the next round shows
            time::sleep(RETRY).await;
        }
        while self.deliveries.describe(NAME).await.is_err() {
            let created = self.deliveries.create(NAME, NewResource::new(plan.spec().encode_to_vec())).await;
            let refusal = created.err().filter(|error| error.reason() == Some(Reason::InvalidArgument));
            assert!(refusal.is_none(), "the spec is refused: {refusal:?}");
            time::sleep(RETRY).await;
        }
    }

    /// Sets the error stream's write limit. `None` is the default.
    pub async fn limit_failures(&self, records_per_s: Option<u64>) {
        let mut limits = LimitSettings::default();
        limits.write_records_per_s = records_per_s;
        let attempt = || async {
            let error_stream = self.client.stream(&self.describe().await?.0.error_stream);
            error_stream.update(StreamSettings::of_limits(limits)).await
        };
        while attempt().await.is_err() {
            time::sleep(RETRY).await;
        }
    }

    pub async fn work(&mut self, until: Instant) {
        while sleep_within(self.rng.within(1_000..=5_000), until).await {
            // Faults make chores fail.
            let _ = match self.rng.below(10) {
                0 => self.pause().await,
                1 | 2 => self.reshard().await,
                3 | 4 => self.try_update("delivery replayed", replay).await,
                5 | 6 if self.site.plan.resets => self.reset().await,
                7 | 8 => self.relocate().await,
                _ => self.change_batches().await,
            };
            let _ = self.unblock().await;
        }
    }

    pub async fn describe(&self) -> Result<(Resource, Delivery), Error> {
        let resource = self.deliveries.describe(NAME).await?;
        let spec = Delivery::from_bytes(&resource.spec).expect("the cluster has checked it");
        Ok((resource, spec))
    }

    /// Repeats the update until it is acknowledged. After that, no earlier one can take effect.
    pub async fn update(&self, what: &str, change: impl Fn(&mut Delivery)) {
        while self.try_update(what, &change).await.is_err() {
            time::sleep(RETRY).await;
        }
    }

    /// Resumes the delivery, and abandons the batches at a location that will not come back.
    pub async fn unblock(&self) -> Result<(), Error> {
        let (resource, spec) = self.describe().await?;
        if resource.paused {
            self.deliveries.resume(NAME).await?;
        }
        if self.site.plan.abandons && is_blocked_by(&resource, Blocker::FormerDestination) {
            let mut resolutions = spec.resolutions.unwrap_or_default();
            resolutions.abandon_batch_version = resource.version;
            self.try_update("batch abandoned", |spec| spec.resolutions = Some(resolutions)).await?;
        }
        Ok(())
    }

    /// Returns once no worker runs the delivery.
    pub async fn stop(&self) {
        while !self.deliveries.pause(NAME).await.is_ok_and(|resource| resource.workers.is_empty()) {
            time::sleep(RETRY).await;
        }
    }

    async fn try_update(&self, what: &str, change: impl Fn(&mut Delivery)) -> Result<(), Error> {
        let (resource, mut spec) = self.describe().await?;
        change(&mut spec);
        self.deliveries.update(NAME, ResourceUpdate::new(resource.version, spec.encode_to_vec())).await?;
        self.site.note(what);
        Ok(())
    }

    async fn pause(&mut self) -> Result<(), Error> {
        self.deliveries.pause(NAME).await?;
        self.site.note("delivery paused");
        time::sleep(Duration::from_millis(self.rng.within(100..=3_000))).await;
        Ok(())
    }

    async fn reshard(&mut self) -> Result<(), Error> {
        let stream = self.client.stream(NAME);
        let mut open = stream.shards().await?;
        open.retain(|shard| shard.is_open());
        open.sort_by_key(|shard| shard.keys.start());
        let index = self.rng.below(open.len() as u64) as usize;
        match open[index..] {
            [ref first, ref second, ..] if self.rng.chance(600) => stream.merge(first.id, second.id).await?,
            [ref shard, ..] if open.len() <= SHARDS_MAX => stream.split(shard.id, None).await?,
            _ => return Ok(()),
        }
        self.site.note("delivered stream resharded");
        Ok(())
    }

    async fn reset(&mut self) -> Result<(), Error> {
        let to_ms = if self.rng.chance(500) { 0 } else { wall_ms() - self.rng.within(0..=8_000) };
        if self.describe().await?.1.pass() >= RESETS_MAX {
            return Ok(());
        }
        self.try_update("delivery reset", |spec| reset(spec, to_ms)).await
    }

    async fn change_batches(&mut self) -> Result<(), Error> {
        let batch_bytes = self.rng.skewed(limits::BATCH_BYTES_MIN..=8 << 10);
        self.try_update("delivery updated", |spec| spec.batch_bytes = Some(batch_bytes)).await
    }

    /// An output's location fails with a batch half published, and the operator moves that output to another one.
    async fn relocate(&mut self) -> Result<(), Error> {
        let output = *self.rng.pick(&["data", "data", "backup", "errors"]).expect("not empty");
        let mut spec = self.describe().await?.1;
        let Some(former) = movable_files(&mut spec, output).map(|files| folder(files).to_owned()) else {
            return Ok(());
        };
        let storage = &self.site.storage;
        storage.fail_at_next_publish(&former);
        time::sleep(Duration::from_millis(self.rng.within(500..=2_000))).await;
        self.relocations += 1;
        let url = self.site.plan.url(&format!("{output}-{}", self.relocations));
        self.update("output relocated", |spec| movable_files(spec, output).expect("as before").url.clone_from(&url))
            .await;
        if !self.site.plan.abandons {
            time::sleep(Duration::from_millis(self.rng.within(500..=3_000))).await;
            storage.set_down(&former, false);
        }
        Ok(())
    }
}

pub(super) fn replay(spec: &mut Delivery) {
    spec.replay_until_ms = wall_ms();
}

pub(super) fn reset(spec: &mut Delivery, to_ms: u64) {
    let pass = spec.pass() + 1;
    spec.reset = Some(Reset { pass, to_ms });
    if let Some(backup) = &mut spec.backup {
        backup.prefix = Some(backup_prefix(pass));
    }
}

/// Why the workers that run the current version wait.
pub(super) fn reasons_to_wait(resource: &Resource) -> impl Iterator<Item = &str> {
    let reports = resource.workers.iter().filter(|report| report.version == resource.version);
    reports.filter_map(|report| report.waiting.as_deref())
}

pub(super) fn is_blocked_by(resource: &Resource, blocker: Blocker) -> bool {
    reasons_to_wait(resource).any(|reason| Blocker::find(reason) == Some(blocker))
}

/// The output's files, unless they are an Iceberg table.
pub(super) fn movable_files<'a>(spec: &'a mut Delivery, output: &str) -> Option<&'a mut Files> {
    match (output, &mut spec.destination) {
        ("backup", _) => spec.backup.as_mut(),
        ("errors", _) => spec.error_files.as_mut(),
        (_, Some(Destination::Files(files))) if files.iceberg.is_none() => Some(files),
        _ => None,
    }
}

pub(super) fn folder(files: &Files) -> &str {
    files.url.rsplit('/').next().unwrap_or_default()
}
