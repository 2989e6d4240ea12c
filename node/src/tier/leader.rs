//! What a node's tiering jobs share, and what a group's leader remembers within its term.
//!
//! Invariant: none of it is needed for safety. The next leader continues from the group's state alone.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::Term;
use braid_stream::tier::manifest::Manifest;
use braid_stream::tier::{Object, ObjectId, Tier, TierChanged, TierCommand};
use braid_stream::{Applied, Catalog, GroupCommand, GroupId, StreamId};
use tokio::sync::Semaphore;

use super::backlog::Backlog;
use super::claim::{Probation, awaits_first_claim, cluster_id};
use super::digest::Digest;
use super::lookup::Hints;
use super::sweep::SweepSchedule;
use super::{Cache, Folder, ObjectError, ObjectStore};
use crate::config::NodeConfig;
use crate::replication::{CatalogHandle, GroupHandle};

/// The pause between two rounds of each job.
pub const ROUND: Duration = Duration::from_secs(1);

/// The least of [`Tiering::objects_per_round`].
const OBJECTS_PER_ROUND_MIN: usize = 16;

/// Enough for the indexes of one search, and for a block with the largest slice.
const PROBE_CACHE_BYTES: u64 = 32 << 20;

pub type Failure = Box<dyn Error + Send + Sync>;

/// Tiered storage on one node.
pub struct Tiering {
    pub store: ObjectStore,
    pub cache: Arc<Cache>,
    pub default_local_retention_ms: u64,
    pub(super) hints: Hints,
    /// The size of the records in a full object.
    pub(super) object_bytes: u64,
    /// The pause between two trims. Other times are multiples of it, so that tests can shorten them all.
    pub(super) interval: Duration,
    /// A task holds one permit for each whole object that it has in memory.
    pub(super) transfers: Arc<Semaphore>,
    /// The number of those permits.
    pub(super) transfers_max: usize,
    pub(super) probation: Probation,
    progress: Mutex<BTreeMap<GroupId, (Term, Progress)>>,
}

#[derive(Default)]
pub(super) struct Progress {
    pub backlogs: BTreeMap<StreamId, Backlog>,
    /// Since when a stream has had records that should be uploaded.
    pub due_since: BTreeMap<StreamId, Instant>,
    /// When these objects were read back, and what they held.
    pub verified: BTreeMap<ObjectId, (Instant, Digest)>,
    /// When this leader first saw each object as garbage.
    pub garbage_since: BTreeMap<ObjectId, Instant>,
    pub sweep: SweepSchedule,
    /// When a replica last said that its disk runs short.
    short_of_space: Option<Instant>,
    /// By job: why its last round failed.
    errors: BTreeMap<&'static str, String>,
}

impl Tiering {
    pub fn new(store: ObjectStore, config: &NodeConfig) -> Arc<Tiering> {
        Arc::new(Tiering {
            store,
            cache: Cache::new(config.object_cache_bytes),
            default_local_retention_ms: config.default_local_retention_hours * 3_600_000,
            hints: Hints::default(),
            object_bytes: config.segment_bytes,
            interval: Duration::from_millis(config.trim_every_ms),
            transfers: Arc::new(Semaphore::new(config.max_object_uploads)),
            transfers_max: config.max_object_uploads,
            probation: Probation::begin(),
            progress: Mutex::default(),
        })
    }

    /// The same object store for a reader that must not be served from this node's cache.
    pub fn with_empty_cache(&self) -> Arc<Tiering> {
        Arc::new(Tiering {
            store: self.store.clone(),
            cache: Cache::new(PROBE_CACHE_BYTES),
            hints: Hints::default(),
            transfers: self.transfers.clone(),
            probation: Probation::begin(),
            progress: Mutex::default(),
            ..*self
        })
    }

    pub fn folder(&self, catalog: &CatalogHandle, group: GroupId) -> Folder {
        self.store.folder(cluster_id(catalog), group)
    }

    /// Objects of one stream that a round uploads or evicts. Then the other streams get their turn. A round ends with its last
    /// upload, while the other permits are idle, so it uses each of them several times.
    pub(super) fn objects_per_round(&self) -> u64 {
        OBJECTS_PER_ROUND_MIN.max(4 * self.transfers_max) as u64
    }

    /// The timeline's precision. An evicted record outlives a local one by at most this.
    pub(super) fn step_ms(&self) -> u64 {
        self.interval.as_millis() as u64 / 4
    }
}

/// A data group's leader during one round of a job.
pub struct TierLeader {
    pub tiering: Arc<Tiering>,
    pub folder: Folder,
    pub group: GroupHandle,
    pub catalog: CatalogHandle,
    pub term: Term,
    /// The time by which records are deleted.
    pub now_ms: u64,
}

/// How long a stream keeps its records.
#[derive(Copy, Clone)]
pub(super) struct Retention {
    pub local_ms: u64,
    pub total_ms: u64,
}

impl TierLeader {
    /// Runs a job's round. After a failure, it keeps the cause for operators, and pauses.
    pub async fn run(&self, job: &'static str, round: impl Future<Output = Result<(), Failure>>) {
        if !self.tiering.has_passed_probation(&self.catalog).await || awaits_first_claim(&self.catalog) {
            return;
        }
        let error = match round.await {
            Err(error) if self.is_leading() => error,
            // A round that the end of the term has interrupted is no fault.
            _ => {
                self.progress(|progress| progress.errors.remove(job));
                return;
            }
        };
        tracing::warn!(group = self.group.id().0, "{job} failed: {error}");
        self.progress(|progress| progress.errors.insert(job, error.to_string()));
        time::sleep(self.tiering.interval / 12).await;
    }

    /// Why this group's jobs fail now.
    pub fn job_errors(&self) -> Vec<String> {
        self.progress(|progress| progress.errors.iter().map(|(job, error)| format!("{job} failed: {error}")).collect())
    }

    /// The same, and a recent read's lost object. The gravest error comes last.
    pub fn errors(&self) -> Vec<String> {
        let mut errors = self.job_errors();
        if let Some(error @ ObjectError::Lost { object, .. }) = &self.folder.recent_loss()
            && self.group.state(|state| may_need(state.tier(), object))
        {
            errors.push(format!("a recent read failed: {error}"));
        }
        errors
    }

    /// The size of the group's objects with records.
    pub fn stored_bytes(&self) -> u64 {
        self.group.state(|state| {
            let tier = state.tier();
            tier.streams.keys().map(|stream| tier.rows(*stream).totals().stored_bytes).sum()
        })
    }

    /// For how long each stream's uploads have been behind.
    pub fn lags(&self) -> BTreeMap<StreamId, Duration> {
        self.progress(|progress| progress.due_since.iter().map(|(stream, since)| (*stream, since.elapsed())).collect())
    }

    /// Ignores local retentions for the next rounds.
    pub fn note_short_of_space(&self) {
        self.progress(|progress| progress.short_of_space = Some(Instant::now()));
    }

    pub fn is_short_of_space(&self) -> bool {
        self.progress(|progress| progress.short_of_space.is_some_and(|at| at.elapsed() < 3 * ROUND))
    }

    /// `None` if the stream is deleted, or newer than this node's catalog.
    pub(super) fn retention(&self, stream: StreamId) -> Option<Retention> {
        self.catalog.state(|catalog| {
            let local_ms = catalog.local_retention_ms(stream).unwrap_or(self.tiering.default_local_retention_ms);
            Some(Retention { local_ms, total_ms: catalog.stream_by_id(stream)?.retention_ms })
        })
    }

    /// Fails unless the cluster may change its objects now.
    pub(super) async fn check_claim(&self) -> Result<(), ObjectError> {
        self.tiering.check_claim(&self.catalog).await.map(drop)
    }

    /// Whether `error` would hit every stream. Otherwise a job goes on with the next one.
    pub(super) async fn is_outage(&self, error: &Failure) -> bool {
        matches!(error.downcast_ref(), Some(ObjectError::Unavailable(_))) && self.check_claim().await.is_err()
    }

    /// The folder for reading this stream's evicted objects.
    pub(super) fn stream_folder(&self, stream: StreamId) -> Folder {
        self.folder.accepting(self.group.state(|state| state.tier().losses(stream)))
    }

    /// The streams that have objects in this group.
    pub(super) fn tiered_streams(&self) -> Vec<StreamId> {
        self.group.state(|state| state.tier().streams.keys().copied().collect())
    }

    /// Proposes only within the round's term. As a follower in between, this replica may have installed a snapshot and cleared its index.
    pub(super) async fn propose(&self, command: TierCommand) -> Result<TierChanged, Failure> {
        if !self.is_leading() {
            return Err("the term is over".into());
        }
        let adds_dependence = matches!(command, TierCommand::Prepare | TierCommand::Evict { .. });
        if adds_dependence && self.is_disabled() {
            return Err("tiering was turned off".into());
        }
        match self.group.propose(GroupCommand::Tier(command)).await? {
            Applied::Tier(changed) => Ok(changed?),
            other => panic!("a command for objects was answered with {other:?}"),
        }
    }

    pub(super) fn progress<T>(&self, change: impl FnOnce(&mut Progress) -> T) -> T {
        let mut all = self.tiering.progress.lock().expect("no panic while locked");
        let (term, progress) = all.entry(self.group.id()).or_insert_with(|| (self.term, Progress::default()));
        if *term < self.term {
            *term = self.term;
            *progress = Progress::default();
        }
        change(progress)
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.catalog.state(Catalog::is_tiering_disabled)
    }

    fn is_leading(&self) -> bool {
        self.group.is_leader() && self.group.term() == self.term
    }
}

/// Whether readers may depend on this object.
fn may_need(tier: &Tier, object: &Object) -> bool {
    let may_list_it = |manifest: &Manifest| {
        let times = manifest.file.first_ms..=manifest.file.last_ms;
        manifest.ids().contains(&object.id) && times.contains(&object.first_ms) && times.contains(&object.last_ms)
    };
    let needs_it = |stream: &StreamId| {
        let rows = tier.evicted_rows(*stream);
        let losses = tier.losses(*stream);
        let is_accepted = if object.is_manifest() {
            // The row of a nested manifest is not at hand. A read that still needs it reports it again.
            !losses.as_slice().is_empty() && rows.manifests.iter().all(|row| row.file != *object || losses.covers(row))
        } else {
            losses.kind_of(object.id).is_some()
        };
        !is_accepted && (rows.objects.contains(object) || rows.manifests.iter().any(may_list_it))
    };
    tier.streams.keys().any(needs_it)
}
