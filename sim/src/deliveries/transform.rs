//! A stand-in for jq and functions. It is as unreliable as they may be: each attempt rejects other rows, and partitions them anew.
//!
//! It stamps each row with what a checker needs to know about it. A record's id decides whether it is filtered or has two outputs.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_env::{random, time};
use braid_runner::batch::{Row, RowId};
use braid_runner::stall::Stall;
use braid_runner::transforms::{Transform, TransformOutput, fanout};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::workers::Machine;
use super::{DeliveryPlan, Target, locked, strikes};

/// A row at the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Of the record.
    pub id: u64,
    pub output: u32,
    pub pass: u32,
    /// 0 for a row from the source. In a replay, one more than the failure's offset.
    pub replay: u64,
}

pub(super) struct Stamper {
    pub machine: Arc<Machine>,
    pub pass: u32,
}

/// The number of rows that a record becomes. Where records expire, all have one, so that the checker can tell which have.
pub fn outputs(plan: &DeliveryPlan, id: u64) -> u32 {
    match id % 8 {
        _ if plan.retention_ms.is_some() => 1,
        0 => 0,
        1 => 2,
        _ => 1,
    }
}

/// The id in a source record's JSON.
pub(super) fn record_id(data: &[u8]) -> u64 {
    let record: serde_json::Value = serde_json::from_slice(data).expect("the producer writes JSON");
    record["id"].as_u64().expect("every record has an id")
}

#[async_trait]
impl Transform for Stamper {
    async fn check(&self) -> Result<(), Stall> {
        Ok(())
    }

    async fn apply(&self, rows: Vec<Row>) -> Result<TransformOutput, Stall> {
        self.machine.step();
        locked(&self.machine.site.transformed).extend(rows.iter().map(|row| record_id(&row.source)));
        time::sleep(Duration::from_micros(random::below(10_000))).await;
        if !self.machine.site.is_calm() && strikes(20) {
            return Err(Stall("the function has crashed".into()));
        }
        let mut result = TransformOutput::default();
        rows.into_iter().for_each(|row| self.transform(row, &mut result));
        Ok(result)
    }
}

impl Stamper {
    fn transform(&self, row: Row, result: &mut TransformOutput) {
        let plan = &self.machine.site.plan;
        // A destination that the delivery gives up would fail the rows that it should filter.
        let may_filter_later = plan.target == Target::Table && plan.retry_ms.is_none();
        match outputs(plan, record_id(&row.source)) {
            0 if may_filter_later && strikes(500) => result.rows.push(Row { data: self.stamp(&row), ..row }),
            0 => result.filtered += 1,
            _ if self.rejects() => result.rejected.push(row.reject("processing-failed", "Model.Failed", "bad luck")),
            count if count == 1 || row.origin.is_some() => self.keep(row, result),
            count => {
                let outputs = Vec::from_iter((0..count).map(|index| Bytes::from(index.to_string())));
                for selected in fanout::select_all(fanout::digest(b"model"), &outputs) {
                    let (output, origin) = selected.identity.unzip();
                    self.keep(Row { id: RowId { output, ..row.id }, origin, ..row.clone() }, result);
                }
            }
        }
    }

    /// The sink rejects some of these rows.
    fn keep(&self, row: Row, result: &mut TransformOutput) {
        let data = if self.rejects() { Bytes::from("not JSON") } else { self.stamp(&row) };
        result.rows.push(Row { data, ..row });
    }

    fn rejects(&self) -> bool {
        let site = &self.machine.site;
        !site.is_calm() && strikes(site.plan.rejected_per_mille / 2)
    }

    fn stamp(&self, row: &Row) -> Bytes {
        let id = record_id(&row.source);
        let replay = if row.replayed { row.offset + 1 } else { 0 };
        let mut json = serde_json::json!(Stamp { id, output: row.id.output.unwrap_or(0), pass: self.pass, replay });
        json["part"] = random::below(self.machine.site.plan.partitions).into();
        // Tables get new columns while the faults strike.
        json[format!("column{}", id / 64)] = 1.into();
        json.to_string().into()
    }
}
