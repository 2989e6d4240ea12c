//! Changes of a stream's number of shards. The complete plan is made when the change is requested. The catalog keeps
//! the remaining steps until the last one is committed.
//!
//! ```text
//!  request ─▶ plan ─▶ the steps that can run at once ─▶ each committed ─▶ the next steps ─▶ … ─▶ ACTIVE
//! ```
//!
//! Invariant: while a stream is scaled, it is UPDATING and some of its steps are in progress as a change (`change.rs`).
//! So the catalog's leader only has to carry out that change, and no other change can come between.
//!
//! Not here: the choice of steps (`scale.rs`). Deleting the stream cancels the remaining steps.

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::change::Change;
use super::stream::{Stream, StreamMode, StreamStatus};
use super::{Catalog, CatalogReply, ReshardError, ShardCountError, StreamError};
use crate::autoscale::Bounds;
use crate::catalog_command::{Reshape, SetAutoscale, SetShardCount};
use crate::hash::HashRange;
use crate::ids::StreamId;
use crate::limits::{
    SHARD_COUNT_CALLS, SHARD_COUNT_CALLS_MS, SHARDS_ON_DEMAND, SHARDS_ON_DEMAND_MAX, SHARDS_PER_STREAM_MAX,
    STEPS_AT_ONCE, TIME_MS_MAX,
};
use crate::scale::{self, Step};

/// The remaining steps of a scaling.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scaling {
    /// The target number of open shards.
    pub target: u32,
    /// Number of steps in the plan, including those already done.
    pub planned: u32,
    /// Steps that have not begun, in the plan's order.
    waiting: Vec<Step>,
}

impl Scaling {
    pub(super) fn of(target: u32, steps: Vec<Step>) -> Scaling {
        Scaling { target, planned: steps.len() as u32, waiting: steps }
    }
}

/// The progress of a scaling.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The target number of open shards.
    pub target: u32,
    /// Number of splits and merges in the plan.
    pub planned: usize,
    /// Number of those that are not committed yet.
    pub left: usize,
}

impl Catalog {
    /// The progress of a stream's scaling. `None` if it is not being scaled.
    pub fn scaling(&self, stream: StreamId) -> Option<Progress> {
        let scaling = self.changes.scalings.get(&stream)?;
        let under_way = match self.change(stream) {
            Some(Change::Reshard(steps)) => steps.len(),
            _ => 0,
        };
        let left = scaling.waiting.len() + under_way;
        Some(Progress { target: scaling.target, planned: scaling.planned as usize, left })
    }

    /// All streams that scale by load, with their bounds.
    pub fn autoscaled(&self) -> impl Iterator<Item = (StreamId, Bounds)> {
        self.streams.by_id.keys().filter_map(|id| Some((*id, self.autoscale(*id)?)))
    }

    /// The bounds within which a stream scales by load. `None` if it does not. A stream in on-demand mode always does:
    /// within the bounds that were set for it, or else within the mode's own. These are derived from the mode, so there
    /// is no second copy that could disagree with it.
    pub fn autoscale(&self, stream: StreamId) -> Option<Bounds> {
        let stream = self.streams.by_id.get(&stream)?;
        match stream.mode {
            _ if self.mirrors.is_mirror(stream.id) => None,
            StreamMode::OnDemand => Some(self.on_demand_bounds(stream, self.warm_shards(stream.id))),
            StreamMode::Provisioned => self.changes.autoscale.get(&stream.id).copied(),
        }
    }

    /// Warm throughput raises the lower bound to `warm_shards`, but never above an upper bound that the owner has set.
    /// The mode's own upper bound leaves room for twice the warm throughput.
    pub(super) fn on_demand_bounds(&self, stream: &Stream, warm_shards: u32) -> Bounds {
        let Bounds { min, max } = self.changes.autoscale.get(&stream.id).copied().unwrap_or_else(|| {
            let wanted = u32::try_from(open(stream).len()).unwrap_or(u32::MAX).max(2 * warm_shards);
            Bounds { min: SHARDS_ON_DEMAND, max: wanted.clamp(SHARDS_ON_DEMAND_MAX, SHARDS_PER_STREAM_MAX) }
        });
        Bounds { min: min.max(warm_shards.min(max)), max }
    }

    pub(super) fn set_autoscale(&mut self, command: &SetAutoscale) -> Result<CatalogReply, StreamError> {
        let SetAutoscale { stream: id, bounds } = *command;
        let stream = self.stream_mut(id)?;
        if stream.status == StreamStatus::Deleting {
            return Err(StreamError::Status { stream: id, status: stream.status });
        }
        match bounds {
            Some(bounds) => {
                bounds.check().map_err(ShardCountError::Bounds)?;
                self.changes.autoscale.insert(id, bounds);
            }
            None => drop(self.changes.autoscale.remove(&id)),
        }
        Ok(CatalogReply::AutoscaleSet { stream: id })
    }

    pub(super) fn set_shard_count(&mut self, command: &SetShardCount) -> Result<CatalogReply, StreamError> {
        let id = command.stream;
        self.check_not_mirror(id)?;
        let now_ms = self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX));
        let stream = self.stream_mut(id)?;
        if stream.status != StreamStatus::Active {
            return Err(StreamError::Status { stream: id, status: stream.status });
        }
        let steps = plan(stream, command)?;
        let (name, more) = (stream.name.clone(), command.shards.saturating_sub(open(stream).len() as u32));
        self.check_more_shards(&name, more)?;
        let calls = match command.counted {
            true => Some(self.one_more_call(id, now_ms)?),
            false => None,
        };
        let done = steps.is_empty();
        if !done {
            let scaling = self.begin_ready(id, Scaling::of(command.shards, steps), now_ms)?;
            self.changes.scalings.insert(id, scaling);
        }
        // From here on the command cannot be refused.
        if let Some(calls) = calls {
            self.changes.shard_count_calls.insert(id, calls);
        }
        self.head.last_time_ms = now_ms;
        Ok(match done {
            true => CatalogReply::StreamActive { stream: id },
            false => CatalogReply::StreamUpdating { stream: id },
        })
    }

    /// The last day's calls, including this one, if another call is allowed.
    fn one_more_call(&self, id: StreamId, now_ms: u64) -> Result<Vec<u64>, ShardCountError> {
        let known = self.changes.shard_count_calls.get(&id).into_iter().flatten().copied();
        let mut calls: Vec<u64> = known.filter(|at_ms| now_ms - at_ms < SHARD_COUNT_CALLS_MS).collect();
        if let Some(oldest) = calls.first().filter(|_| calls.len() >= SHARD_COUNT_CALLS) {
            return Err(ShardCountError::Calls { retry_after_ms: oldest + SHARD_COUNT_CALLS_MS - now_ms });
        }
        calls.push(now_ms);
        Ok(calls)
    }

    /// Begins the next steps, if any, after the last step in progress was committed.
    pub(super) fn scale_on(&mut self, id: StreamId, at_ms: u64) {
        let Some(scaling) = self.changes.scalings.remove(&id) else { return };
        // The plan made sure that there is an index for every child. If no creation second is left (in the year 4147),
        // the scaling ends here and the stream is ACTIVE.
        if !scaling.waiting.is_empty()
            && !planted(Bug::ScalePlanDropped)
            && let Ok(scaling) = self.begin_ready(id, scaling, at_ms)
        {
            self.changes.scalings.insert(id, scaling);
        }
    }

    /// Begins the steps that can run now. Returns the scaling with the steps that remain.
    pub(super) fn begin_ready(
        &mut self,
        id: StreamId,
        mut scaling: Scaling,
        at_ms: u64,
    ) -> Result<Scaling, StreamError> {
        let stream = self.stream_mut(id)?;
        let ready = scale::ready(&open(stream), &scaling.waiting, STEPS_AT_ONCE);
        assert!(!ready.is_empty(), "the first step of a plan can always be carried out");
        let shapes: Vec<Reshape> = ready.iter().map(|&nth| shape(stream, &scaling.waiting[nth])).collect();
        self.begin(id, &shapes, at_ms)?;
        let mut nth = 0..;
        scaling.waiting.retain(|_| nth.next().is_some_and(|nth| ready.binary_search(&nth).is_err()));
        Ok(scaling)
    }
}

/// The planned steps, after checking that there are enough shard indexes for them.
fn plan(stream: &Stream, command: &SetShardCount) -> Result<Vec<Step>, StreamError> {
    let open = open(stream);
    let (now, shards) = (open.len() as u32, command.shards);
    let steps = scale::plan_with(command.shares, &open, shards).map_err(ShardCountError::Plan)?;
    if command.within_factor && (shards > now.saturating_mul(2) || shards < now.div_ceil(2)) {
        return Err(ShardCountError::Factor { open: now, shards }.into());
    }
    let children: usize = steps.iter().map(|step| step.makes().count()).sum();
    match u32::try_from(children).ok().and_then(|children| stream.next_shard.checked_add(children)) {
        Some(_) => Ok(steps),
        None => Err(ReshardError::Exhausted { stream: stream.id }.into()),
    }
}

fn open(stream: &Stream) -> Vec<HashRange> {
    stream.shards.values().filter(|shard| shard.is_open()).map(|shard| shard.range).collect()
}

/// Converts a step from hash ranges to shard indexes.
fn shape(stream: &Stream, step: &Step) -> Reshape {
    let index = |range: HashRange| {
        let found = stream.shards.iter().find(|(_, shard)| shard.is_open() && shard.range == range);
        *found.expect("a step that is ready is of open shards").0
    };
    match *step {
        Step::Split { range, at } => Reshape::Split { shard: index(range), at },
        Step::Merge { lower, upper } => Reshape::Merge { shard: index(lower), adjacent: index(upper) },
    }
}
