//! Notices that a database has gone back to an earlier state, and loads the lost rows again.
//!
//! Every worker compares the progress of all shards with the database's positions, also of shards that are idle,
//! finished or held by others. A reload holds no lease and changes no progress, so it writes no backup and counts
//! nothing twice. It leaves out the rows that are in the error stream: replays deliver those.
//!
//! Invariant: a gap is closed only by loading its rows, or by an operator who has accepted their loss.

mod failed;
mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{Fetched, Position, Record, SequenceNumber};
use braid_pipeline::{Blocker, Counts, Resolutions};
use braid_stream::Offset;
use braid_stream::limits::MIB;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::commit::{Cut, transform};
use super::error_stream::ErrorStream;
use super::health::Part;
use super::{RETRY_INTERVAL, Runner, rows};
use crate::batch::{BatchId, RowId};
use crate::sinks::postgres::{Gap, GapTransaction, PostgresSink};
use crate::stall::Stall;
use failed::Failed;
pub use shards::Shards;
use shards::Source;

const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// Each shard that waits asks for a survey whenever it tries again.
const SURVEY_INTERVAL_MIN: Duration = Duration::from_millis(200);
const BATCH_BYTES_MAX: u64 = 4 * MIB;
/// A reason to wait has 1,000 bytes. The log names all gaps.
const GAPS_NAMED_MAX: usize = 3;

struct Reloader<'a> {
    runner: &'a Runner,
    database: &'a PostgresSink,
    shards: Shards,
    failed: Failed,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Step {
    Progressed,
    /// Another worker has the lock, or was faster.
    Busy,
    Blocked(Blocker),
}

/// Never returns.
pub(super) async fn run(runner: &Runner, database: &PostgresSink) {
    let mut reloader = Reloader { runner, database, shards: Shards::default(), failed: Failed::default() };
    loop {
        let pause = match reloader.round().await {
            Ok(true) => continue,
            Ok(false) => {
                runner.health.clear(Part::Reload);
                SURVEY_INTERVAL
            }
            Err(stall) => {
                runner.health.stall(Part::Reload, &stall);
                RETRY_INTERVAL
            }
        };
        sleep(SURVEY_INTERVAL_MIN).await;
        let _ = timeout(pause, runner.reload_wanted.notified()).await;
    }
}

impl Reloader<'_> {
    /// Loads one batch of each gap whose turn it is. Returns whether anything has changed.
    async fn round(&mut self) -> Result<bool, Stall> {
        let claims = self.shards.refresh(self.runner).await?;
        let survey = self.database.survey(&claims).await?;
        if survey.has_unrecorded {
            // After an update, the claims may be about a destination that this runner does not know.
            let Runner { client, resource, .. } = self.runner;
            if client.resources(&resource.kind).describe(&resource.name).await?.version != resource.version {
                return Ok(false);
            }
            let recorded = self.database.record_gaps(&claims).await?;
            recorded
                .iter()
                .for_each(|gap| warn!("the database has lost its position before {}", self.shards.name(gap)));
            return if recorded.is_empty() { Err(reloading()) } else { Ok(true) };
        }
        self.failed.retain(&survey.gaps);
        self.load_gaps(survey.gaps).await
    }

    async fn load_gaps(&mut self, mut gaps: Vec<Gap>) -> Result<bool, Stall> {
        // A key's rows stay in order: a gap waits for those of its shard and of its shard's ancestors.
        gaps.sort_by_key(|gap| (self.shards.get(gap).map(|source| source.shard.id), gap.first));
        let (mut loading, mut blocked) = (BTreeSet::new(), Vec::new());
        for gap in &gaps {
            if self.shards.waits_for(gap, &loading) {
                continue;
            }
            match self.step(gap).await? {
                Step::Progressed => _ = loading.insert(gap.shard.clone()),
                Step::Busy => return Err(reloading()),
                Step::Blocked(blocker) => blocked.push((blocker, gap)),
            }
        }
        if !loading.is_empty() {
            self.runner.health.stall(Part::Reload, &reloading());
            return Ok(true);
        }
        // Accepting the loss settles both kinds, so the one that has another remedy comes first.
        blocked.sort_by_key(|(blocker, _)| *blocker != Blocker::LostPositions);
        let Some(&(blocker, _)) = blocked.first() else { return Ok(false) };
        let names = Vec::from_iter(blocked.iter().take(GAPS_NAMED_MAX).map(|(_, gap)| self.shards.name(gap)));
        let more = if blocked.len() > names.len() { format!("; {} gaps in all", blocked.len()) } else { String::new() };
        let records: u64 = blocked.iter().map(|(_, gap)| gap.last + 1 - gap.first).sum();
        Err(Stall(format!("{blocker}: {}{more} (records: {records})", names.join("; "))))
    }

    async fn step(&mut self, gap: &Gap) -> Result<Step, Stall> {
        let Runner { pipeline, memory, .. } = self.runner;
        if gap.unsure && pipeline.resolutions.reload_version < gap.version {
            return self.give_up(gap, Blocker::LostPositions).await;
        }
        let Some(source) = self.shards.get(gap).cloned() else { return self.give_up(gap, Blocker::LostRows).await };
        let bytes = pipeline.input.batch_bytes.min(BATCH_BYTES_MAX);
        let _room = memory.reserve(2 * bytes).await;
        let records = self.read(&source, gap, bytes).await?;
        let (Some(first), Some(last)) = (records.first(), records.last()) else {
            return self.give_up(gap, Blocker::LostRows).await;
        };
        let id = BatchId {
            replay: source.replay,
            pass: pipeline.input.pass,
            first: first.sequence_number,
            last: last.sequence_number,
        };
        let mut cut = Cut::new(id, bytes);
        if source.replay {
            rows::from_failures(self.runner, records, &mut cut).await?;
        } else {
            rows::from_source(pipeline, records, &mut cut);
            cut.rows.retain(|row| row.arrival_ms >= pipeline.input.start_ms);
        }
        // A failure may lack its data, which retention has since removed from the source.
        if cut.expired > 0 && !is_accepted(gap, &pipeline.resolutions) {
            return Ok(Step::Blocked(Blocker::LostRows));
        }
        let Some(transaction) = self.database.begin_gap(gap).await? else { return Ok(Step::Busy) };
        if id.first.offset.0 > gap.first {
            // The rest is loaded now, because it would expire too while an operator decides about the beginning.
            transaction.split(id.first.offset.0).await?;
            transaction.commit().await?;
        } else {
            self.load(gap, transaction, cut).await?;
        }
        Ok(Step::Progressed)
    }

    /// The gap's first records that the stream still has.
    async fn read(&self, source: &Source, gap: &Gap, bytes: u64) -> Result<Vec<Record>, Stall> {
        let Runner { client, resource, pipeline, .. } = self.runner;
        let from = Position::AtSequence(SequenceNumber { offset: Offset(gap.first), ..source.shard.starting_number });
        let fetch = client.fetch(&source.stream, &source.shard, from, bytes, &resource.consumer_group);
        let Fetched { mut records, has_more, .. } = fetch.await?;
        if records.is_empty() && has_more {
            return Err(Stall(format!("{} of {} returned no record in time", source.shard.id, source.stream)));
        }
        records.retain(|record| record.sequence_number.offset.0 <= gap.last);
        if source.replay {
            records.truncate(one_replay(&resource.uid, &records));
        } else if pipeline.input.deaggregate {
            records = records.into_iter().flat_map(Record::unpack).collect();
        }
        Ok(records)
    }

    /// A row that was delivered once may fail now. The lock and the order of these steps make it fail only once:
    /// 1. Opening the writer fences that of a frozen worker, so the failures that are read next are complete.
    /// 2. A worker that opens its writer late has lost its transaction, so it fails before it appends.
    async fn load(&mut self, gap: &Gap, transaction: GapTransaction<'_>, cut: Cut) -> Result<(), Stall> {
        let (Runner { pipeline, health, .. }, error_stream) = (self.runner, ErrorStream::new(self.runner));
        let writer = error_stream.open("reload").await?;
        let failed = self.failed.read(&error_stream, gap, &cut).await?;
        let mut transformed = transform(pipeline, cut.rows, &failed).await?;
        let mut rejected = transaction.load(&transformed.rows, cut.id.last.offset.0).await?;
        let loaded = transformed.rows.len() - rejected.len();
        rejected.append(&mut transformed.rejected);
        let failures = rows::to_failures(&pipeline.uid, cut.id, rejected);
        if !failures.is_empty() {
            error_stream.append(writer, &failures).await?;
        }
        transaction.commit().await?;
        health.count(Counts { failed: failures.len() as u64, expired: cut.expired, ..Counts::default() });
        info!("loaded batch {} again: {loaded} rows, {} new failures", cut.id, failures.len());
        Ok(())
    }

    /// Closes the gap without its rows, if an operator has accepted that.
    async fn give_up(&self, gap: &Gap, blocker: Blocker) -> Result<Step, Stall> {
        if !is_accepted(gap, &self.runner.pipeline.resolutions) {
            return Ok(Step::Blocked(blocker));
        }
        let Some(transaction) = self.database.begin_gap(gap).await? else { return Ok(Step::Busy) };
        transaction.load(&[], gap.last).await?;
        transaction.commit().await?;
        warn!("as an operator has decided, these are not loaded again: {}", self.shards.name(gap));
        if blocker == Blocker::LostRows {
            self.runner.health.count(Counts { expired: gap.last + 1 - gap.first, ..Counts::default() });
        }
        Ok(Step::Progressed)
    }
}

fn is_accepted(gap: &Gap, resolutions: &Resolutions) -> bool {
    resolutions.accept_loss_version >= gap.version
}

fn reloading() -> Stall {
    Stall("the database has gone back to an earlier state: the rows that it lacks are being loaded again".into())
}

/// The number of failures up to the first that is a later failure of an earlier one's record. A batch's rows need
/// distinct ids.
fn one_replay(uid: &str, records: &[Record]) -> usize {
    let mut batches = BTreeMap::new();
    let is_repeated = |record: &Record| {
        rows::parse_failure(uid, &record.data).is_some_and(|(id, failure)| {
            *batches.entry(RowId { output: None, ..id }).or_insert_with(|| failure.batch.clone()) != failure.batch
        })
    };
    records.iter().position(is_repeated).unwrap_or(records.len())
}
