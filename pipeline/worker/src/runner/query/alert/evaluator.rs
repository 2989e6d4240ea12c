//! Turns a stream's records into an alert's transitions: through a query's state and engine, and then the tracker.
//!
//! Invariant: the tracker's clock follows the frontier up to which all shards are read, and no other clock. So a worker that
//! is behind finds the same transitions as one that is not.

use braid_client::StreamDescription;
use braid_env::time::{unix_ms, wall_ms};
use braid_pipeline::alert::{Cause, KEYS_MAX, Latest, Moment, Transition};
use braid_pipeline::{Alert, Query, QueryProgress};
use braid_schema::Schema;
use serde_json::Value;
use tokio::task::block_in_place;

use super::condition::{self, Row};
use super::tracker::{Absence, Observation, Rule, Tracker};
use crate::config::QueryLimits;
use crate::runner::query::engine::Engine;
use crate::runner::query::record::{Input, Refusal};
use crate::runner::query::state::{Closing, State};
use crate::runner::query::windows::Table;
use crate::stall::Stall;

pub struct Evaluator<'a> {
    spec: &'a Alert,
    engine: Engine,
    pub state: State,
    pub tracker: Tracker,
    /// It gets all records from this time on. About an earlier time, it can't say that none has come.
    complete_since_ms: i64,
    /// What [`Evaluator::take`] has made, and the tracker has yet to get. Those that wait for the watermark need no
    /// checkpoint: a successor reads their records again, and writes every transition after the tracker's clock.
    observations: Vec<Observation>,
    frontier_ms: u64,
}

/// An evaluator that lacks only the keys' latest transitions.
pub struct Setup<'a> {
    spec: &'a Alert,
    engine: Engine,
    state: State,
    absence: Option<Absence>,
    complete_since_ms: i64,
}

impl<'a> Setup<'a> {
    /// `query` is the alert's, with the time from which it is read. Of `stored`, only the version and the warnings count.
    pub async fn new(
        spec: &'a Alert,
        query: &Query,
        limits: &QueryLimits,
        inferred: &[Schema],
        stored: &QueryProgress,
        version: u64,
    ) -> Result<Setup<'a>, Stall> {
        let mut engine = Engine::start(query, limits).await.map_err(condition::without_position)?;
        let blank = QueryProgress { version: stored.version, warnings: stored.warnings.clone(), ..Default::default() };
        let mut columns = engine.all_columns(inferred)?;
        let paths = Vec::from_iter(spec.by.iter().map(|field| Vec::from_iter(field.split('.').map(str::to_owned))));
        columns.identifiers = paths.iter().filter(|path| !spec.computes_with(&path[0])).cloned().collect();
        if stored.version != version {
            for path in &paths {
                columns.forget_stale_key(path);
            }
        }
        if condition::reads_no_field(spec) {
            // `take` replaces each record's data with JSON, whatever format the stream declares.
            columns.decoder = None;
        }
        let state = State::new(query, version, columns, &blank);
        let mut absence = spec.silent_ms.map(|ms| Absence { after_ms: ms as i64, holds: true, value: Value::Null });
        if let Some(window) = &query.window
            && let Some(result) = engine.evaluate(&state.columns, &Table::default()).await?.pop()
        {
            let row = Row::parse(&result.row)?;
            absence = row.holds()?.map(|holds| Absence { after_ms: window.hop_ms() as i64, holds, value: row.value() });
        }
        Ok(Setup { spec, engine, state, absence, complete_since_ms: query.start_ms() as i64 })
    }

    /// The stream has lost the records from before its retention. It had none before its creation, which is no reason to fire.
    pub fn within(mut self, stream: &StreamDescription) -> Setup<'a> {
        let kept_since_ms = wall_ms().saturating_sub(stream.retention.as_millis() as u64);
        self.complete_since_ms = self.complete_since_ms.max(kept_since_ms as i64);
        if self.absence.as_ref().is_some_and(|absence| absence.holds) {
            self.complete_since_ms = self.complete_since_ms.max(unix_ms(stream.created) as i64);
        }
        self
    }

    /// All transitions up to `clock_ms` are written, or are not wanted.
    pub fn finish(self, name: &str, uid: &str, clock_ms: i64, latest: &Latest) -> Evaluator<'a> {
        let Setup { spec, engine, state, absence, complete_since_ms } = self;
        let rule = Rule {
            name: name.to_owned(),
            uid: uid.to_owned(),
            for_ms: spec.for_ms as i64,
            resolve_after_ms: spec.resolve_after_ms as i64,
            absence,
            forget_ms: spec.forget_ms.map(|ms| ms as i64),
            keys_max: KEYS_MAX,
        };
        let tracker = Tracker::new(rule, clock_ms, latest.by_key.values());
        // These keys are known without a record. They are absent unless one comes.
        let known = latest.firing().map(Transition::key_text).chain(spec.by.is_empty().then(|| "{}".to_owned()));
        let time_ms = match spec.window_ms.map(|size_ms| (size_ms, spec.hop_ms.unwrap_or(size_ms))) {
            // The end of the last window that is not whole.
            Some((size_ms, hop_ms)) => ((complete_since_ms as u64).next_multiple_of(hop_ms) + size_ms - hop_ms) as i64,
            None => complete_since_ms - 1,
        };
        let moment = Moment { time_ms, cause: Cause::Timer };
        let observations = known.map(|key| Observation { key, moment, holds: None, value: Value::Null }).collect();
        Evaluator { spec, engine, state, tracker, complete_since_ms, observations, frontier_ms: 0 }
    }
}

impl Evaluator<'_> {
    /// Takes records that continue each shard, and the time before which all have arrived. Returns those that fail.
    pub async fn take(&mut self, mut inputs: Vec<Input>, frontier_ms: u64) -> Result<Vec<(Input, Refusal)>, Stall> {
        self.frontier_ms = self.frontier_ms.max(frontier_ms);
        if condition::reads_no_field(self.spec) {
            // So a record of any format is a sign of life.
            inputs.iter_mut().for_each(|input| input.data = "{}".into());
        }
        let step = block_in_place(|| self.state.step(inputs, Closing::Frontier(frontier_ms), 0));
        for table in step.tables {
            let is_partial = table.window_ms.as_ref().is_some_and(|window| window.start < self.complete_since_ms);
            let results =
                self.engine.evaluate(&self.state.columns, &table).await.map_err(condition::without_position)?;
            let window_end = table.window_ms.map(|window| Moment { time_ms: window.end, cause: Cause::Window });
            let rows = results.iter().map(|result| result.row.as_str());
            block_in_place(|| self.observe(rows, window_end, is_partial))?;
        }
        Ok(step.failures)
    }

    /// The transitions that have become due since the last call.
    pub fn transitions(&mut self) -> Vec<Transition> {
        let watermark_ms = match self.spec.window_ms {
            Some(_) => self.state.checkpoint().closed_ms.unwrap_or(0),
            None => self.frontier_ms as i64 - self.spec.late_ms() as i64,
        };
        // Another shard may still commit an earlier record of the same key, which the tracker would then ignore.
        let must_wait = |moment: Moment| matches!(moment.cause, Cause::Record { .. }) && moment.time_ms > watermark_ms;
        block_in_place(|| {
            let mut due =
                Vec::from_iter(self.observations.extract_if(.., |observation| !must_wait(observation.moment)));
            due.sort_by_key(|observation| observation.moment);
            self.tracker.step(due, watermark_ms)
        })
    }

    /// The number of observations that wait for the watermark.
    pub fn waiting(&self) -> usize {
        self.observations.len()
    }

    /// A partial window has no outcome. It only makes its keys known.
    fn observe<'r>(
        &mut self,
        rows: impl Iterator<Item = &'r str>,
        window_end: Option<Moment>,
        is_partial: bool,
    ) -> Result<(), Stall> {
        let mut previous = None;
        for json in rows {
            let row = Row::parse(json)?;
            if !row.is_empty {
                let moment = window_end.map_or_else(|| row.moment(previous), Ok)?;
                previous = Some(moment);
                let Some(mut observation) = row.observation(self.spec, moment)? else { continue };
                if is_partial {
                    observation.holds = None;
                }
                self.observations.push(observation);
            }
        }
        Ok(())
    }
}
