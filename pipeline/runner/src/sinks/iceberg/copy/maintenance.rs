//! The periodic work on all tables of a copy, one at a time.
//!
//! One worker maintains the tables. The others only refresh what they report about them.

use std::collections::BTreeMap;

use async_trait::async_trait;
use braid_env::time::sleep;
use braid_pipeline::TableName;

use super::table::CopiedTable;
use super::{IcebergCopy, naming};
use crate::runner::health::Part;
use crate::runner::{Companion, Runner};
use crate::sinks::iceberg::maintenance::{Maintenance, is_maintainer, pause};
use crate::stall::Stall;

#[async_trait]
impl Companion for IcebergCopy {
    async fn run(&self, runner: &Runner) {
        let mut maintenances = BTreeMap::new();
        loop {
            match self.visit_all(&mut maintenances).await {
                Ok(()) => runner.health.clear(Part::Maintenance),
                Err(stall) => runner.health.stall(Part::Maintenance, &stall),
            }
            sleep(pause(self.gathering.interval_ms)).await;
        }
    }
}

impl IcebergCopy {
    /// Goes on after a table's error, and returns the first.
    async fn visit_all(&self, maintenances: &mut BTreeMap<TableName, Maintenance>) -> Result<(), Stall> {
        self.discover().await?;
        let maintains = is_maintainer(&self.receipts.leases.read().await?);
        if !maintains {
            maintenances.clear();
        }
        let mut result = Ok(());
        for (name, table) in self.known_tables() {
            let maintenance =
                maintains.then(|| maintenances.entry(name.clone()).or_insert_with(|| table.sink.maintenance()));
            result = result.and(visit(&table, maintenance).await.map_err(|stall| naming(&name, stall)));
        }
        result
    }
}

async fn visit(table: &CopiedTable, maintenance: Option<&mut Maintenance>) -> Result<(), Stall> {
    let is_settled = table.progress().is_some_and(|progress| progress.reason().is_none());
    if is_settled && maintenance.is_none() {
        return Ok(());
    }
    match (table.load().await?, maintenance) {
        (Some(loaded), Some(maintenance)) => maintenance.maintain(&loaded).await,
        _ => Ok(()),
    }
}
