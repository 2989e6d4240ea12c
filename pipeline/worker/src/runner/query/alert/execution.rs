//! Runs an alert under its lease, one step after the other.
//!
//! A checkpoint has a time up to which all transitions are written. A successor loads each key's latest transition, and reads
//! the source again from [some time](braid_pipeline::Alert::reach_ms) before that.
//!
//! Invariant: each transition is in the output stream once. A failure may be in the error stream twice.

use std::sync::Mutex;
use std::time::Duration;

use braid_client::ShardLease;
use braid_env::time::unix_ms;
use braid_pipeline::alert::Latest;
use braid_pipeline::limits::QUERY_SHARDS_MAX;
use braid_pipeline::{AlertProgress, Counts, Progress, Query, QueryProgress};
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::changelog::Changelog;
use super::evaluator::{Evaluator, Setup};
use super::{AlertRunner, condition};
use crate::context::WindowMemory;
use crate::runner::election::{Candidate, End};
use crate::runner::query::leases;
use crate::runner::query::output::failure_record;
use crate::runner::query::record::Input;
use crate::runner::query::shared::Shared;
use crate::runner::query::source::{Source, too_many_shards};
use crate::stall::Stall;

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// While only its clock moves.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// A key's entries in the tracker, and its transition in the changelog, with the allocator's share.
const KEY_BYTES: u64 = 400;
const FIRING_KEY_BYTES: u64 = 900;
/// An observation with a short key and value, also with the allocator's share.
const OBSERVATION_BYTES: u64 = 200;
const INCOMPLETE: &str =
    "retention has removed the list of firing keys: some may fire again, and some may never resolve";

pub struct Execution<'a> {
    runner: &'a AlertRunner,
    lease: &'a ShardLease,
    stored: &'a watch::Sender<QueryProgress>,
    stored_at: Instant,
    /// The checkpoint from which it has resumed. Its records are counted, and their failures are reported.
    resumed: QueryProgress,
    resumed_clock_ms: i64,
    counts: Counts,
    transitions: u64,
    progress: AlertProgress,
    evaluator: Evaluator<'a>,
    source: Source<'a>,
    changelog: Changelog<'a>,
    shared: Shared,
    memory: WindowMemory<'a>,
}

impl<'a> Execution<'a> {
    pub async fn resume(
        runner: &'a AlertRunner,
        lease: &'a ShardLease,
        stored: &'a watch::Sender<QueryProgress>,
        mut progress: AlertProgress,
        latest: &'a Mutex<Latest>,
    ) -> Result<Execution<'a>, Stall> {
        let AlertRunner { candidate: Candidate { client, context, resource, .. }, spec } = runner;
        let resumed = stored.borrow().clone();
        let clock_ms = resumed.closed_ms.unwrap_or(unix_ms(resource.created) as i64 - 1);
        progress.reread_ms = progress.reread_ms.min((clock_ms as u64).saturating_sub(spec.reach_ms()));
        let query = Query { start_ms: Some(progress.reread_ms.max(spec.start_ms())), ..condition::query(spec) };
        let shared = Shared::load(context.state.clone()).await?;
        let limits = &context.worker.config.queries;
        let setup = Setup::new(spec, &query, limits, &shared.schemas, &resumed, context.version).await?;
        let setup = setup.within(&client.stream(&resource.source).describe().await?);
        let changelog = Changelog::open(client, resource, &spec.output_stream, latest).await?;
        let evaluator = setup.finish(&resource.name, &resource.uid, clock_ms, &changelog.latest());
        Ok(Execution {
            runner,
            lease,
            stored,
            stored_at: Instant::now(),
            counts: resumed.counts.unwrap_or_default(),
            transitions: resumed.results,
            resumed,
            resumed_clock_ms: clock_ms,
            progress,
            evaluator,
            source: Source::single(client, &resource.source, &resource.consumer_group, &query).await?,
            changelog,
            shared,
            memory: context.worker.window_memory(),
        })
    }

    /// Ends between two steps, once `end` is ready.
    pub async fn run(&mut self, mut end: End<'_>, mut succeeded: impl FnMut()) -> Result<(), Stall> {
        loop {
            let cut = tokio::select! {
                biased;
                () = &mut end => return self.store(true).await.map(drop),
                cut = self.source.next_cut(&mut self.evaluator.state) => cut?,
            };
            self.step(cut).boxed().await?;
            let is_idle = self.totals() == (self.stored.borrow().counts, self.stored.borrow().results);
            let is_first = self.stored.borrow().closed_ms.is_none();
            let interval = if is_idle { IDLE_CHECKPOINT_INTERVAL } else { CHECKPOINT_INTERVAL };
            if (is_first || self.stored_at.elapsed() >= interval) && self.store(false).await? {
                succeeded();
            }
        }
    }

    fn totals(&self) -> (Option<Counts>, u64) {
        (Some(self.counts), self.transitions)
    }

    async fn step(&mut self, (inputs, frontier_ms): (Vec<Input>, u64)) -> Result<(), Stall> {
        let (old, new): (Vec<_>, Vec<_>) = inputs.into_iter().partition(|input| self.is_counted(input));
        if !old.is_empty() {
            self.evaluator.take(old, 0).await?;
        }
        self.count_skipped(&new);
        let before = self.evaluator.state.checkpoint().counts.unwrap_or_default();
        let failures = self.evaluator.take(new, frontier_ms).await?;
        self.counts = self.counts + (self.evaluator.state.checkpoint().counts.unwrap_or_default() - before);
        let transitions = self.evaluator.transitions();
        self.transitions += transitions.len() as u64;
        self.changelog.append(transitions).await?;

        let errors = &self.changelog.errors;
        let uid = &self.runner.candidate.resource.uid;
        let now_ms = self.source.now_ms();
        let records = failures.into_iter().map(|(input, refusal)| failure_record(uid, now_ms, input, refusal));
        errors.send(records.map(|failure| errors.error_record(&failure)).collect()).await?;
        let key_bytes = self.evaluator.tracker.keys() as u64 * KEY_BYTES + self.progress.firing * FIRING_KEY_BYTES;
        let waiting_bytes = self.evaluator.waiting() as u64 * OBSERVATION_BYTES;
        self.memory.resize(self.evaluator.state.window_bytes() + key_bytes + waiting_bytes)
    }

    /// Whether the record came before the alert, or before its checkpoint.
    fn is_counted(&self, input: &Input) -> bool {
        let shard = input.number.shard_index;
        input.arrival_ms < unix_ms(self.runner.candidate.resource.created)
            || self.resumed.finished.contains(&shard)
            || self.resumed_offset(shard) >= Some(input.number.offset.0)
    }

    fn resumed_offset(&self, index: u32) -> Option<u64> {
        Some(self.resumed.shards.iter().find(|shard| shard.index == index)?.read?.offset)
    }

    /// Counts the records that have expired between the checkpoint and the first that is read of a shard.
    fn count_skipped(&mut self, new: &[Input]) {
        for shard in new.chunk_by(|one, next| one.number.shard_index == next.number.shard_index) {
            let first = &shard[0];
            let index = first.number.shard_index;
            if let (None, Some(offset)) = (self.evaluator.state.last_read(index), self.resumed_offset(index)) {
                self.counts.expired += (first.number.offset.0 - offset - 1).saturating_sub(first.lost_before);
            }
        }
    }

    /// Returns false if it has not got as far as the last checkpoint, and so stores none.
    async fn store(&mut self, is_last: bool) -> Result<bool, Stall> {
        let Candidate { resource, .. } = &self.runner.candidate;
        let mut checkpoint = self.evaluator.state.checkpoint();
        if checkpoint.frontier_ms <= self.resumed.frontier_ms.max(unix_ms(resource.created)) {
            return Ok(false);
        }
        let state = &self.evaluator.state;
        let is_quiet = |index: u32| state.last_read(index).is_none() && !state.is_finished(index);
        checkpoint.shards.extend(self.resumed.shards.iter().filter(|shard| is_quiet(shard.index)));
        if checkpoint.shards.len() > QUERY_SHARDS_MAX {
            return Err(too_many_shards(checkpoint.shards.len(), QUERY_SHARDS_MAX));
        }
        let clock_ms = self.evaluator.tracker.clock_ms();
        // What older records have made due is written only once the clock has moved.
        if clock_ms > self.resumed_clock_ms {
            self.progress.reread_ms = (clock_ms as u64).saturating_sub(self.runner.spec.reach_ms());
        }
        checkpoint.closed_ms = Some(clock_ms);
        checkpoint.watermark_ms = Some(clock_ms);
        (checkpoint.counts, checkpoint.results) = self.totals();
        if self.changelog.is_incomplete && !checkpoint.warnings.iter().any(|warning| warning == INCOMPLETE) {
            checkpoint.warnings.insert(0, INCOMPLETE.to_owned());
        }
        self.progress.keys = self.evaluator.tracker.keys() as u64;
        self.progress.untracked += std::mem::take(&mut self.evaluator.tracker.untracked);
        self.changelog.conclude(&mut self.progress, clock_ms, self.source.now_ms(), is_last).await?;
        self.shared.store(self.evaluator.state.columns.schemas(), false).await?;
        let progress = Progress { query: Some(checkpoint), alert: Some(self.progress), ..Progress::default() };
        leases::store(&self.runner.candidate, self.lease, self.stored, progress).await?;
        self.stored_at = Instant::now();
        Ok(true)
    }
}
