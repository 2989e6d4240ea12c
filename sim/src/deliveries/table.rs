//! A model of a database, and its sink. As in PostgreSQL, a transaction rolls back when its worker dies, and a later attempt at
//! a shard terminates an earlier one.
//!
//! It skips no row that it already has, so it hides none of the runner's mistakes. It never loses a committed row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use braid_env::bucket::sim::Faults;
use braid_env::{random, time};
use braid_pipeline::Loaded;
use braid_runner::batch::{Attempt, Batch, BatchId};
use braid_runner::sinks::{Claim, Continuation, Prepared, Recovered, Sink, Transaction};
use braid_runner::stall::Stall;
use futures_util::FutureExt;

use super::transform::{Stamp, outputs};
use super::workers::Machine;
use super::{locked, strikes};

/// Its name in [`Storage::set_down`](super::storage::Storage::set_down).
const LOCATION: &str = "data-0";

#[derive(Default)]
pub(super) struct Table(Mutex<State>);

#[derive(Default)]
struct State {
    /// In the order of their commits.
    rows: Vec<Stamp>,
    /// By shard: the last offset of the last committed batch.
    positions: BTreeMap<String, u64>,
    /// By shard: the open transaction's attempt and number.
    locks: BTreeMap<String, (Attempt, u64)>,
    committed: BTreeSet<u64>,
    transactions: u64,
    faults: Faults,
}

#[derive(Clone)]
pub(super) struct TableSink(pub Arc<Machine>);

/// Rolls back when it is dropped.
struct OpenTransaction {
    sink: TableSink,
    shard: String,
    number: u64,
}

impl Table {
    /// A `delayed` call takes effect at once here, and its response is lost.
    pub fn set_faults(&self, faults: Faults) {
        locked(&self.0).faults = faults;
    }

    pub fn rows(&self) -> Vec<Stamp> {
        locked(&self.0).rows.clone()
    }

    pub fn positions(&self) -> BTreeMap<String, u64> {
        locked(&self.0).positions.clone()
    }
}

#[async_trait]
impl Sink for TableSink {
    async fn check(&self) -> Result<(), Stall> {
        self.call(|_| Ok(())).await
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let open = self.begin(batch.id, batch.attempt).await?;
        let mut prepared = Prepared::default();
        let mut rows = Vec::new();
        for row in &batch.rows {
            match serde_json::from_slice::<Stamp>(&row.data) {
                Ok(stamp) if outputs(&self.0.site.plan, stamp.id) == 0 => prepared.filtered += 1,
                Ok(stamp) => rows.push(stamp),
                Err(error) => prepared.rejected.push(row.reject("postgres-failed", "Model.Malformed", error)),
            }
        }
        let receipt = open.number.to_be_bytes().to_vec();
        prepared.transaction =
            Some(Transaction { receipt, publish: open.commit(rows, batch.id.last.offset.0).boxed() });
        Ok(prepared)
    }

    async fn prepare_after(&self, batch: &Batch, _: Option<Claim>) -> Result<Continuation, Stall> {
        let loaded = Loaded { last_offset: batch.id.last.offset.0, ..Loaded::default() };
        Ok(Continuation::Prepared(self.prepare(batch).await?, Some(loaded)))
    }

    async fn recover(&self, batch: BatchId, attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        let _open = self.begin(batch, attempt).await?;
        let number = receipt.map(|receipt| u64::from_be_bytes(receipt.try_into().expect("this sink has made it")));
        let is_committed =
            self.call(|state| Ok(number.is_some_and(|number| state.committed.contains(&number)))).await?;
        Ok(if is_committed { Recovered::Published } else { Recovered::Lost })
    }
}

impl TableSink {
    async fn begin(&self, batch: BatchId, attempt: Attempt) -> Result<OpenTransaction, Stall> {
        let lock = |state: &mut State| {
            if state.locks.get(&batch.shard()).is_some_and(|(holder, _)| *holder > attempt) {
                return Err(Stall("a later attempt has locked the shard".into()));
            }
            state.transactions += 1;
            state.locks.insert(batch.shard(), (attempt, state.transactions));
            Ok(OpenTransaction { sink: self.clone(), shard: batch.shard(), number: state.transactions })
        };
        self.call(lock).await
    }

    async fn call<T>(&self, serve: impl FnOnce(&mut State) -> Result<T, Stall>) -> Result<T, Stall> {
        let site = &self.0.site;
        let faults = locked(&site.table.0).faults;
        let travel = || time::sleep(Duration::from_micros(random::below(faults.latency_ms_max * 500 + 100)));
        self.0.step();
        travel().await;
        if strikes(faults.refused) || site.storage.is_down(LOCATION) {
            return Err(Stall("the database refuses connections".into()));
        }
        let result = serve(&mut locked(&site.table.0));
        travel().await;
        if strikes(faults.delayed) { Err(Stall("the connection to the database was lost".into())) } else { result }
    }
}

impl OpenTransaction {
    async fn commit(self, rows: Vec<Stamp>, last_offset: u64) -> Result<(), Stall> {
        let commit = |state: &mut State| {
            if !self.holds_lock(state) {
                return Err(Stall("a later attempt has terminated the transaction".into()));
            }
            state.rows.extend(rows);
            state.positions.insert(self.shard.clone(), last_offset);
            state.committed.insert(self.number);
            Ok(())
        };
        self.sink.call(commit).await
    }

    fn holds_lock(&self, state: &State) -> bool {
        state.locks.get(&self.shard).is_some_and(|(_, number)| *number == self.number)
    }
}

impl Drop for OpenTransaction {
    fn drop(&mut self) {
        let mut state = locked(&self.sink.0.site.table.0);
        if self.holds_lock(&state) {
            state.locks.remove(&self.shard);
        }
    }
}
