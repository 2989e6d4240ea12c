//! Runs a query under its lease, one step after the other.
//!
//! ```text
//! 1 cut       take records from the shards; close windows     in memory
//! 2 evaluate  run the SQL; store new columns                  an error here leaves nothing to repeat
//! 3 begin     store the step's bounds beside the checkpoint   proves that this worker's producers are the newest
//! 4 append    results and failures, numbered by the step      a successor repeats 1, 2 and 4 within the bounds
//! 5 advance   store the new checkpoint
//! ```
//! A step without output skips 3 to 5. If the worker dies, its successor cuts those records in its own way.
//!
//! Invariant: each window's results are in the output stream once. Each record is in all its windows, or in the error stream
//! once.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use braid_client::{Position, PutRecord, SequenceNumber, ShardLease};
use braid_pipeline::limits::{JOIN_SHARDS_MAX, QUERY_SHARDS_MAX, RESULT_ROWS_MAX};
use braid_pipeline::{Progress, QueryProgress, QueryShard};
use braid_stream::limits::{MIB, PARTITION_KEY_CHARS_MAX};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::engine::Engine;
use super::output::{Output, failure_record};
use super::record::{Input, LATE, Refusal, in_stream, is_second};
use super::references::Reference;
use super::shared::Shared;
use super::source::{Source, too_many_shards};
use super::state::{self, Closing, State, Step};
use super::windows::Table;
use super::{QueryRunner, leases};
use crate::context::WindowMemory;
use crate::runner::election::Candidate;
use crate::runner::error_stream::{Start, scan};
use crate::stall::Stall;

/// How often a query without output stores its checkpoint: while it reads records, and while only its watermark moves.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// The fence outlasts its last use by this much, so that it does not cost every step two writes.
const FENCE_LINGER: Duration = Duration::from_secs(60);
/// The key in a failure that names the joined stream, if the record is from there.
const STREAM_KEY: &str = "stream";
const RESULT_BYTES_MAX: usize = 64 * MIB as usize;

pub struct Execution<'a> {
    runner: &'a QueryRunner,
    lease: &'a ShardLease,
    /// The last checkpoint that was stored.
    stored: &'a watch::Sender<QueryProgress>,
    stored_at: Instant,
    state: State,
    memory: WindowMemory<'a>,
    source: Source<'a>,
    engine: Engine,
    results: Output,
    errors: Output,
    shared: Shared,
    /// The fence stays until then, even if no checkpoint needs it.
    fenced_until: Instant,
}

impl<'a> Execution<'a> {
    /// Restores the open windows, and completes the pending step.
    pub async fn recover(
        runner: &'a QueryRunner,
        lease: &'a ShardLease,
        stored: &'a watch::Sender<QueryProgress>,
    ) -> Result<Execution<'a>, Stall> {
        if state::has_older_step(&stored.borrow()) {
            // Its windows lack records that a successor would restore, so they serve for this step only.
            Execution::resume(runner, lease, stored).boxed().await?;
        }
        Execution::resume(runner, lease, stored).boxed().await
    }

    async fn resume(
        runner: &'a QueryRunner,
        lease: &'a ShardLease,
        stored: &'a watch::Sender<QueryProgress>,
    ) -> Result<Execution<'a>, Stall> {
        let QueryRunner { candidate: Candidate { client, context, resource, .. }, spec } = runner;
        let checkpoint = stored.borrow().clone();
        let references = Reference::fetch_all(
            client,
            &spec.references,
            &checkpoint.references,
            checkpoint.version != context.version,
        )
        .await?;
        let engine = Engine::with_references(spec, &context.worker.config.queries, references).await?;
        let shared = Shared::load(context.state.clone()).await?;
        let state = State::new(spec, context.version, engine.all_columns(&shared.schemas)?, &stored.borrow());
        let mut execution = Execution {
            runner,
            lease,
            stored,
            stored_at: Instant::now(),
            state,
            memory: context.worker.window_memory(),
            source: Source::open(client, resource, spec).await?,
            engine,
            results: Output::open(client, "output", &spec.output_stream, &resource.uid).await?,
            errors: Output::open(client, "error", &resource.error_stream, &resource.uid).await?,
            shared,
            fenced_until: Instant::now(),
        };
        execution.restore(&checkpoint).await?;
        let inputs = execution.pending_inputs(&checkpoint).await?;
        // The first step reports what an update has made a misfit, so it must begin at the checkpoint of the old version.
        let closing = checkpoint.pending.map_or(Closing::Frontier(0), Closing::Repeat);
        let now_ms = execution.source.ask_time().await?;
        execution.write(checkpoint, inputs, closing, now_ms).await?;
        execution.advance().await?;
        Ok(execution)
    }

    /// Waits for records, or for the next poll. Cancelling it loses nothing that is stored.
    pub async fn read(&mut self) -> Result<(), Stall> {
        if !self.state.has_due_windows() {
            self.source.follow(&mut self.state).await?;
            self.source.read().await?;
        }
        Ok(())
    }

    /// Returns whether it has stored a checkpoint, which shows that an earlier failure is over.
    pub async fn step(&mut self) -> Result<bool, Stall> {
        let stored_at = self.stored_at;
        if (self.source.has_records() || self.state.window_bytes() > 0) && !self.refresh_references().await? {
            // Other columns may change what the SQL reads of the records.
            self.advance().await?;
            self.memory.resize(0)?;
            *self = Execution::resume(self.runner, self.lease, self.stored).boxed().await?;
            return Ok(true);
        }
        let in_step = self.runner.spec.window.is_some();
        let (inputs, frontier_ms) =
            if self.state.has_due_windows() { (Vec::new(), 0) } else { self.source.cut(in_step) };
        let before = self.state.checkpoint();
        if self.state.is_end(frontier_ms) {
            self.state.count_lost(self.source.lost_at_ends());
        }
        self.write(before, inputs, Closing::Frontier(frontier_ms), self.source.now_ms()).await?;
        Ok(self.stored_at != stored_at)
    }

    /// It follows the read, so a record sees the tables that were stored before it. False if one has other columns now.
    async fn refresh_references(&mut self) -> Result<bool, Stall> {
        let mut has_changed = false;
        for known in &mut self.engine.references {
            match Reference::fetch_unless(&self.runner.candidate.client, &known.mark.name, known.mark.revision).await? {
                Some(newest) if newest.table.schema != known.table.schema => return Ok(false),
                Some(newest) => (*known, has_changed) = (newest, true),
                None => {}
            }
        }
        if has_changed {
            self.engine.load_references().await?;
        }
        Ok(true)
    }

    /// Stores a last checkpoint, and leaves the fence only if that needs it.
    pub async fn hand_over(&mut self) -> Result<(), Stall> {
        self.fenced_until = Instant::now();
        self.advance().await
    }

    /// Stores what steps without output have read.
    async fn advance(&mut self) -> Result<(), Stall> {
        self.store(self.state.checkpoint()).await
    }

    async fn restore(&mut self, checkpoint: &QueryProgress) -> Result<(), Stall> {
        let late = &self.late_records(checkpoint).await?;
        let (source, shared) = (&self.source, &Mutex::new((&mut self.state, &mut self.memory)));
        let rereads = state::open_ranges(checkpoint).map(|range| async move {
            let (first, last) = range.into_inner();
            let mut missing = last.offset.0 + 1 - first.offset.0;
            let visit = |inputs: Vec<Input>| {
                let (state, memory) = &mut *shared.lock().expect("no panic while locked");
                missing -= inputs.iter().filter(|input| input.sub_sequence == 0).count() as u64;
                let parts = block_in_place(|| Vec::from_iter(inputs.into_iter().flat_map(|input| state.parts(input))));
                let timely = parts.into_iter().filter(|input| !late.contains(&(input.number, input.sub_sequence)));
                block_in_place(|| timely.for_each(|input| state.restore(input)));
                memory.resize(state.window_bytes())
            };
            source.reread(Position::AtSequence(in_stream(first)), last, visit).await?;
            Ok::<_, Stall>(missing)
        });
        let missing = try_join_all(Vec::from_iter(rereads)).await?;
        self.state.count_expired(missing.into_iter().sum());
        self.source.finish_again(&mut self.state);
        Ok(())
    }

    /// A history has rows from before the watermark, so only the error stream knows which of their neighbours were late.
    async fn late_records(&self, checkpoint: &QueryProgress) -> Result<BTreeSet<(SequenceNumber, u32)>, Stall> {
        let (QueryRunner { candidate, spec, .. }, mut late) = (self.runner, BTreeSet::new());
        let (client, resource) = (&candidate.client, &candidate.resource);
        let oldest = state::open_ranges(checkpoint).map(|range| *range.start()).min_by_key(|first| first.arrival_s);
        if let Some(oldest) = oldest.filter(|_| spec.window.as_ref().is_some_and(|window| window.keeps_history())) {
            let stream = client.stream(&resource.error_stream);
            let scanned = scan(&stream, &resource.uid, Start::Record(oldest), |mut id, failure| {
                if failure.details.contains_key(STREAM_KEY) {
                    id.sequence_number.shard_index += QueryShard::SECOND_STREAM;
                }
                late.extend((failure.error_code == LATE).then_some((id.sequence_number, id.sub_sequence)));
            });
            scanned.await?;
        }
        Ok(late)
    }

    async fn pending_inputs(&self, checkpoint: &QueryProgress) -> Result<Vec<Input>, Stall> {
        let mut all = Vec::new();
        for last in Vec::from_iter(state::pending_ends(checkpoint)) {
            let from = self.source.position(&self.state, last.shard_index);
            let visit = |inputs| {
                Vec::extend(&mut all, inputs);
                Ok(())
            };
            self.source.reread(from, last, visit).await?;
        }
        Ok(all)
    }

    async fn write(
        &mut self,
        before: QueryProgress,
        inputs: Vec<Input>,
        closing: Closing,
        now_ms: u64,
    ) -> Result<(), Stall> {
        let Step { id, tables, failures } = block_in_place(|| self.state.step(inputs, closing, now_ms));
        self.memory.resize(self.state.window_bytes())?;
        let results = self.evaluate(tables).await?;
        let failures = Vec::from_iter(failures.into_iter().map(|(input, refusal)| self.failure(id, input, refusal)));
        if results.is_empty() && failures.is_empty() {
            let summary = |checkpoint: &QueryProgress| (checkpoint.counts, checkpoint.replayed, checkpoint.is_complete);
            let is_idle = summary(&self.stored.borrow()) == summary(&self.state.checkpoint());
            let interval = if is_idle { IDLE_CHECKPOINT_INTERVAL } else { CHECKPOINT_INTERVAL };
            return if self.stored_at.elapsed() >= interval { self.advance().await } else { Ok(()) };
        }
        self.results.check(&results)?;
        self.errors.check(&failures)?;
        let references = self.engine.references.iter().map(|reference| reference.mark.clone()).collect();
        self.store(QueryProgress { references, ..self.state.pending(before) }).await?;
        self.state.count_results(results.len() as u64);
        tokio::try_join!(self.results.append(id, results), self.errors.append(id, failures))?;
        self.advance().await
    }

    async fn evaluate(&mut self, tables: Vec<Table>) -> Result<Vec<PutRecord>, Stall> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        for table in tables {
            for result in self.engine.evaluate(&self.state.columns, &table).await? {
                bytes += result.row.len();
                let key =
                    result.key.as_deref().filter(|key| !key.is_empty()).unwrap_or(&self.runner.candidate.context.name);
                records.push(PutRecord::new(String::from_iter(key.chars().take(PARTITION_KEY_CHARS_MAX)), result.row));
            }
            if records.len() > RESULT_ROWS_MAX || bytes > RESULT_BYTES_MAX {
                let limit = format!("{RESULT_ROWS_MAX} rows or {} MiB", RESULT_BYTES_MAX >> 20);
                return Err(Stall(format!("the SQL makes more than {limit} of results in one step")));
            }
        }
        Ok(records)
    }

    fn failure(&self, step: u64, input: Input, refusal: Refusal) -> PutRecord {
        let is_joined = is_second(input.number.shard_index);
        let mut failure = failure_record(&self.runner.candidate.resource.uid, step, input, refusal);
        if is_joined && let Some(joined) = &self.runner.spec.joined {
            failure.details.insert(STREAM_KEY.into(), joined.stream.clone().into());
        }
        self.errors.error_record(&failure)
    }

    async fn store(&mut self, checkpoint: QueryProgress) -> Result<(), Stall> {
        let joins = self.runner.spec.joined.is_some() || !self.runner.spec.references.is_empty();
        let limit = if joins { JOIN_SHARDS_MAX } else { QUERY_SHARDS_MAX };
        if checkpoint.shards.len() > limit {
            return Err(too_many_shards(checkpoint.shards.len(), limit));
        }
        let needs_fence = self.state.needs_fence(&checkpoint);
        if needs_fence {
            self.fenced_until = Instant::now() + FENCE_LINGER;
        }
        // First, because a successor must judge the checkpoint's records by the same types and rules.
        self.shared.store(self.state.columns.schemas(), needs_fence || self.shared.is_fenced).await?;
        let progress = Progress { query: Some(checkpoint), ..Progress::default() };
        leases::store(&self.runner.candidate, self.lease, self.stored, progress).await?;
        self.stored_at = Instant::now();
        // Only after a commit, which shows that no successor relies on the fence.
        if !needs_fence && self.stored_at >= self.fenced_until {
            self.shared.store(self.state.columns.schemas(), false).await?;
        }
        Ok(())
    }
}
