//! Runs one version of a source that reads Kinesis: the elected worker appends its records to a stream, each once.
//!
//! ```text
//!  ListShards ─▶ a shard whose parents are finished ─▶ shard.rs: GetRecords ─▶ position.rs: numbers ─▶ its producer
//! ```
//! Invariant: a child begins only when its parents are finished, so each key keeps its order. The stored positions may lag behind
//! the stream; the producers' numbers make up for that, for as long as the cluster remembers them.

mod api;
mod position;
mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_client::ShardLease;
use braid_env::time::{unix_ms, wall_ms};
use braid_mirror::MemoryShare;
use braid_pipeline::{KINESIS_GAP, KinesisProgress, KinesisStream, Message, Progress, Source};
use braid_stream::limits::PRODUCER_MS;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::election::{Candidate, End, Job};
use super::pipeline::decode;
use crate::stall::Stall;
use api::{Api, Shard};
use position::Horizon;

/// A rerun reads this much again. Each store is a change of the catalog.
const STORE_EVERY: Duration = Duration::from_secs(5);
const STORE_IDLE_EVERY_MS: u64 = 30_000;

/// The shards are also listed whenever one is finished.
const LIST_EVERY: Duration = Duration::from_secs(5);

struct KinesisSource<'a> {
    candidate: &'a Candidate,
    spec: Source,
    api: Api,
}

/// From the stored positions to the first failure.
struct Session<'a> {
    source: &'a KinesisSource<'a>,
    resumed_s: u64,
    /// Of the stream that it writes.
    record_bytes_max: u64,
    memory: MemoryShare,
    progress: Mutex<KinesisProgress>,
    /// The version of the shared state, and what was last stored. Shards that begin together share one store.
    stored: tokio::sync::Mutex<(u64, KinesisProgress)>,
}

pub(super) async fn run(candidate: Candidate) {
    let Some(source) = candidate.qualify(|| KinesisSource::open(&candidate)).await else { return };
    candidate.health.checked(Ok(()));
    candidate.run(&source).await;
}

impl<'a> KinesisSource<'a> {
    async fn open(candidate: &'a Candidate) -> Result<KinesisSource<'a>, Stall> {
        let spec: Source = decode(&candidate.resource.spec)?;
        let api = Api::new(&candidate.context, KinesisStream::parse(&spec.url)?)?;
        let created_s = api.summary().await?.stream_creation_timestamp;
        let own = candidate.client.stream(&spec.stream).describe().await?;
        let is_namesake = own.name.rsplit('/').next() == Some(api.stream_name());
        if is_namesake && unix_ms(own.created) == (created_s * 1e3).round() as u64 {
            return Err(Stall("it is a loop: the endpoint shows the stream that this source writes".into()));
        }
        Ok(KinesisSource { candidate, spec, api })
    }
}

impl Job for KinesisSource<'_> {
    async fn lead(
        &self,
        _lease: &ShardLease,
        _checkpoint: Progress,
        end: End<'_>,
        succeeded: impl FnMut() + Send,
    ) -> Result<(), Stall> {
        let session = Session::open(self).await?;
        let result = tokio::select! {
            failed = session.copy_shards() => failed,
            failed = session.store_regularly(succeeded) => failed,
            () = end => Ok(()),
        };
        // One shard's failure must not make the others read the same records again for ever.
        if session.has_advanced().await {
            let _ = session.store().await; // or the next run reads some more again
        }
        result
    }
}

impl<'a> Session<'a> {
    async fn open(source: &'a KinesisSource<'a>) -> Result<Session<'a>, Stall> {
        let candidate = source.candidate;
        let (version, state) = candidate.context.state.load().await?;
        let stored =
            KinesisProgress::decode(state).map_err(|error| Stall::caused_by("the stored positions", &error))?;
        let mut progress = stored.clone();
        let summary = source.api.summary().await?;
        let created_s = summary.stream_creation_timestamp as u64;
        let resumed_s = wall_ms() / 1_000;
        position::note_retention(&mut progress, summary.retention_s(), resumed_s);
        let own = candidate.client.stream(&source.spec.stream).describe().await?;

        let accepted_version = source.spec.resolutions.unwrap_or_default().accept_loss_version;
        let is_resolved = accepted_version > progress.resolved_version;
        if is_resolved {
            progress.resolved_version = accepted_version;
            position::accept_loss(&mut progress, resumed_s);
        }
        if progress.stored_ms > 0 && !is_resolved {
            let remembered_ms = PRODUCER_MS.max(own.retention.as_millis() as u64);
            let retained_ms = wall_ms().saturating_sub(progress.expired_s * 1_000);
            check_continuity(&progress, created_s, remembered_ms.min(retained_ms), candidate)?;
        }
        if progress.created_s != created_s {
            progress.shards.clear();
            progress.created_s = created_s;
        }
        let stored = tokio::sync::Mutex::new((version, stored));
        let memory = candidate.context.worker.transfers.share();
        let record_bytes_max = own.limits.record_bytes_max;
        let session = Session { source, resumed_s, record_bytes_max, memory, progress: Mutex::new(progress), stored };
        session.store().await?;
        Ok(session)
    }

    fn progress(&self) -> MutexGuard<'_, KinesisProgress> {
        self.progress.lock().expect("no panic while locked")
    }

    fn horizon(&self) -> Horizon {
        Horizon::new(&self.progress(), wall_ms() / 1_000)
    }

    async fn copy_shards(&self) -> Result<(), Stall> {
        let mut copies = FuturesUnordered::new();
        let mut started = BTreeSet::new();
        let finished = Notify::new();
        let (sender, mut ready) = tokio::sync::mpsc::channel(1);
        let list = async {
            loop {
                let _ = sender.send(self.ready_shards().await?).await; // the receiver outlives this
                let _ = timeout(LIST_EVERY, finished.notified()).await;
            }
        };
        let mut list = std::pin::pin!(list);
        loop {
            tokio::select! {
                failed = &mut list => return failed,
                Some(copied) = copies.next() => {
                    Result::<(), Stall>::map(copied, |()| finished.notify_one())?;
                }
                Some(shards) = ready.recv() => {
                    for (id, shard) in shards.into_iter().filter(|(id, _)| started.insert(*id)) {
                        copies.push(async move { shard::copy(self, id, &shard).await });
                    }
                }
            }
        }
    }

    /// The unfinished shards whose parents are finished. Forgets the positions in shards that Kinesis no longer lists.
    async fn ready_shards(&self) -> Result<BTreeMap<u64, Shard>, Stall> {
        let api = &self.source.api;
        let shards = api.shards().await?;
        let summary = api.summary().await?;
        let mut listed = BTreeMap::new();
        for shard in shards {
            listed.insert(shard_number(&shard.shard_id)?, shard);
        }

        let mut progress = self.progress();
        position::note_retention(&mut progress, summary.retention_s(), wall_ms() / 1_000);
        let accepted_s = progress.accepted_s;
        check_continuity(&progress, summary.stream_creation_timestamp as u64, u64::MAX, self.source.candidate)?;
        let mut unlisted = progress.shards.iter().filter(|(id, _)| !listed.contains_key(id));
        if let Some((id, _)) = unlisted.find(|(_, position)| !position.is_finished && position.complete_s > accepted_s)
        {
            let hint = accept_loss_hint(self.source.candidate);
            return Err(Stall(format!(
                "{KINESIS_GAP} Kinesis no longer lists shardId-{id:012}, which was not copied to its end. {hint}"
            )));
        }
        progress.shards.retain(|id, _| listed.contains_key(id));
        let is_finished = |id: &u64| progress.shards.get(id).is_some_and(|position| position.is_finished);
        let unfinished: BTreeSet<String> =
            listed.iter().filter(|(id, _)| !is_finished(id)).map(|(_, shard)| shard.shard_id.clone()).collect();
        listed.retain(|_, shard| {
            let mut parents = shard.parent_shard_id.iter().chain(&shard.adjacent_parent_shard_id);
            unfinished.contains(&shard.shard_id) && !parents.any(|parent| unfinished.contains(parent))
        });
        Ok(listed)
    }

    async fn store_regularly(&self, mut succeeded: impl FnMut()) -> Result<(), Stall> {
        loop {
            sleep(STORE_EVERY).await;
            let is_due = self.progress().stored_ms + STORE_IDLE_EVERY_MS < wall_ms();
            if is_due || self.has_advanced().await {
                self.store().await?;
            }
            succeeded();
        }
    }

    async fn has_advanced(&self) -> bool {
        let stored = self.stored.lock().await;
        let finished = |progress: &KinesisProgress| progress.shards.values().filter(|shard| shard.is_finished).count();
        let progress = self.progress();
        progress.records != stored.1.records || finished(&progress) != finished(&stored.1)
    }

    /// Returns once the current positions are stored.
    async fn store(&self) -> Result<(), Stall> {
        let mut stored = self.stored.lock().await;
        let progress = {
            let mut progress = self.progress();
            if *progress == stored.1 && progress.stored_ms + STORE_IDLE_EVERY_MS >= wall_ms() {
                return Ok(());
            }
            progress.stored_ms = wall_ms();
            progress.clone()
        };
        if !self.source.candidate.context.state.store(stored.0, progress.encode_to_vec().into()).await? {
            return Err(Stall("another worker has stored the positions meanwhile".into()));
        }
        *stored = (stored.0 + 1, progress);
        Ok(())
    }
}

/// Fails if the positions belong to a former stream of this name, or were stored more than `valid_ms` ago.
fn check_continuity(
    progress: &KinesisProgress,
    created_s: u64,
    valid_ms: u64,
    candidate: &Candidate,
) -> Result<(), Stall> {
    let hint = accept_loss_hint(candidate);
    if progress.created_s != created_s {
        return Err(Stall(format!("{KINESIS_GAP} the Kinesis stream was deleted and created again. {hint}")));
    }
    let paused_ms = wall_ms().saturating_sub(progress.stored_ms);
    if paused_ms > valid_ms {
        return Err(Stall(format!(
            "{KINESIS_GAP} the source has not run for {} hours. Kinesis may have removed records, and those of its last seconds may be \
             stored twice. {hint}",
            paused_ms / 3_600_000
        )));
    }
    Ok(())
}

fn accept_loss_hint(candidate: &Candidate) -> String {
    format!("To continue: `braid source resolve {} --accept-loss`", candidate.resource.name)
}

fn shard_number(id: &str) -> Result<u64, Stall> {
    let number = id.strip_prefix("shardId-").and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| Stall("Kinesis has listed a shard whose id is not shardId-NUMBER".into()))
}
