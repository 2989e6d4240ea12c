//! Invokes a function or a webhook with Lambda's Kinesis event: at least once, and in order for each partition key.
//!
//! `prepare` filters a batch, splits it into lanes by partition key, and runs the lanes concurrently. If a handler
//! keeps failing, it returns a [`Stall`], so that the runner reports the error and frees the batch. Each lane remembers
//! its progress, and the next `prepare` continues there.

mod event;
mod handler;
mod lane;
mod response;
mod shards;
#[cfg(test)]
mod tests;
mod webhook;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::Trigger;
use braid_pipeline::pattern::Pattern;
use futures_util::future::join_all;
use tokio::time::Instant;

use self::event::Encoder;
use self::handler::Handler;
use self::lane::{Lane, Policy, Retry};
use self::response::Outcome;
use self::shards::Shards;
use super::{Prepared, Sink, trace};
use crate::batch::{Batch, Row};
use crate::context::{Context, Worker};
use crate::stall::Stall;

/// How long a lane may fail without progress before the runner takes over the back-off.
const STALL_AFTER: Duration = Duration::from_secs(1);
/// Filtering this much is too quick to be worth a wait behind other resources' jobs.
const INLINE_FILTER_BYTES_MAX: usize = 256 * 1024;

struct TriggerSink {
    worker: Arc<Worker>,
    spec: Trigger,
    filters: Arc<[Pattern]>,
    encoder: Encoder,
    handler: Box<dyn Handler>,
    shards: Shards,
}

/// The spec must be complete.
pub fn open(context: &Context, spec: &Trigger) -> Result<Arc<dyn Sink>, Stall> {
    Ok(Arc::new(TriggerSink::new(context, spec, handler::open(context, spec)?)?))
}

#[async_trait]
impl Sink for TriggerSink {
    async fn check(&self) -> Result<(), Stall> {
        self.handler.check().await
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let passed = self.filter(&batch.rows).await;
        let filtered = (batch.rows.len() - passed.len()) as u64;
        let mut lanes = self.shards.resume(batch).await;
        let mut rows = vec![Vec::new(); lanes.len()];
        for row in passed {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&row.partition_key);
            rows[hash as usize % lanes.len()].push(row);
        }
        let policy = Policy::new(&self.spec, batch.id.replay);
        // One lane's stall must not cancel the others: that would kill their handlers.
        let results = join_all(lanes.iter_mut().zip(&rows).map(|(lane, rows)| self.run(lane, rows, &policy))).await;
        results.into_iter().collect::<Result<(), Stall>>()?;
        let mut rejected: Vec<_> = lanes.iter().zip(&rows).flat_map(|(lane, rows)| lane.rejections(rows)).collect();
        rejected.sort_by_key(|rejection| lane::position(&rejection.row));
        Ok(Prepared { rejected, filtered, transaction: None })
    }
}

impl TriggerSink {
    fn new(context: &Context, spec: &Trigger, handler: Box<dyn Handler>) -> Result<TriggerSink, Stall> {
        Ok(TriggerSink {
            worker: context.worker.clone(),
            spec: spec.clone(),
            filters: spec.filters.iter().map(|filter| Pattern::parse(filter)).collect::<Result<_, _>>()?,
            encoder: Encoder::new(context, spec.deaggregate),
            handler,
            shards: Shards::new(spec.parallelism() as usize),
        })
    }

    async fn filter<'a>(&self, rows: &'a [Row]) -> Vec<&'a Row> {
        if self.filters.is_empty() {
            return rows.iter().collect();
        }
        let filters = self.filters.clone();
        let passes = move |row: &Row| Pattern::any_matches(&filters, &row.partition_key, &row.data);
        if rows.iter().map(|row| row.data.len()).sum::<usize>() <= INLINE_FILTER_BYTES_MAX {
            return rows.iter().filter(|row| passes(row)).collect();
        }
        let owned = rows.to_vec();
        let verdicts: Vec<bool> = self.worker.compute(move || owned.iter().map(passes).collect()).await;
        rows.iter().zip(verdicts).filter_map(|(row, passed)| passed.then_some(row)).collect()
    }

    /// Invokes the handler until each of the lane's rows is handled or rejected.
    async fn run(&self, lane: &mut Lane, rows: &[&Row], policy: &Policy) -> Result<(), Stall> {
        let mut progressed = Instant::now();
        loop {
            let candidates = lane.next_rows(rows, policy, braid_env::time::wall_ms());
            let Some(first) = candidates.first() else { return Ok(()) };
            let Some((event, sent)) = self.encoder.encode(candidates) else {
                lane.reject_too_large(first);
                continue;
            };
            let outcome = match self.handler.invoke(event, trace::headers(sent.iter().copied())).await? {
                Ok(_) if self.spec.ignore_item_failures => Outcome::Success,
                Ok(response) => Outcome::from_response(&response, sent),
                Err(error) => Outcome::Failure(error),
            };
            let retry = lane.record(sent, outcome, policy);
            if lane.is_settled(first) {
                progressed = Instant::now();
            }
            match retry {
                Some(retry) if progressed.elapsed() + retry.delay > STALL_AFTER => return Err(self.stall(&retry)),
                Some(retry) => tokio::time::sleep(retry.delay).await,
                None => {}
            }
        }
    }

    fn stall(&self, retry: &Retry) -> Stall {
        let number = retry.sequence_number;
        let shard = braid_stream::ShardId::name_of(number.shard_index);
        let unlimited = self.spec.retries.is_none() && self.spec.max_age_ms.is_none();
        let advice = if unlimited { ", and the trigger has no retry or age limit" } else { "" };
        Stall(format!("{} fails on {shard} from record {number}{advice}: {}", self.handler, retry.error))
    }
}
