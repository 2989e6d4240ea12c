//! What a delivery does to its rows before it writes them: jq, a function, and the query for partition values.

mod function;
pub mod jq;
pub mod split;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use braid_pipeline::{Delivery, Destination, Format};
use bytes::Bytes;
use serde_json::value::RawValue;

use crate::batch::{Rejection, Row, RowId};
use crate::context::Context;
use crate::stall::Stall;
use function::FunctionTransform;
use jq::Jq;

/// Firehose's name for a failure of any of these steps.
const STEP: &str = "processing-failed";

#[derive(Default)]
pub struct Transforms {
    jq: Option<Jq>,
    function: Option<FunctionTransform>,
    partition_query: Option<Jq>,
    /// The most that one step may make of one batch.
    output_bytes_max: u64,
}

#[derive(Default)]
pub struct Transformed {
    pub rows: Vec<Row>,
    pub rejected: Vec<Rejection>,
    pub filtered: u64,
    /// What the current step may still add to `rows`.
    room: u64,
}

impl Transforms {
    pub fn open(context: &Context, spec: &Delivery) -> Result<Transforms, Stall> {
        let config = &context.worker.config;
        let jq =
            |program: &str, raw_strings| (!program.is_empty()).then(|| Jq::new(program, raw_strings, config.cores()));
        let writes_text = matches!(&spec.destination, Some(Destination::Files(files)) if matches!(files.format(), Format::Raw | Format::Lines));
        Ok(Transforms {
            jq: jq(&spec.jq, writes_text),
            function: spec
                .transform
                .as_ref()
                .map(|transform| FunctionTransform::open(context, transform))
                .transpose()?,
            partition_query: jq(&spec.partition_query, false),
            output_bytes_max: config.memory_bytes / 2,
        })
    }

    pub async fn check(&self) -> Result<(), Stall> {
        for jq in self.jq.iter().chain(&self.partition_query) {
            jq.run(&[], |_, _| {}).await?;
        }
        match &self.function {
            Some(function) => function.check().await,
            None => Ok(()),
        }
    }

    pub async fn apply(&self, rows: Vec<Row>) -> Result<Transformed, Stall> {
        let mut result = Transformed { rows, ..Transformed::default() };
        if let Some(jq) = &self.jq {
            let rows = result.next_step(self.output_bytes_max);
            jq.run(&rows, |row, outputs| match outputs {
                Ok(outputs) => result.keep_outputs(row, outputs),
                Err(message) => result.rejected.push(row.reject(STEP, "Jq.Failed", message)),
            })
            .await?;
        }
        if let Some(function) = &self.function {
            function.apply(&result.next_step(self.output_bytes_max), &mut result).await?;
        }
        if let Some(query) = &self.partition_query {
            let rows = result.next_step(self.output_bytes_max);
            query
                .run(&rows, |row, outputs| match outputs.and_then(|outputs| with_query_values(row, &outputs)) {
                    Ok(row) => result.keep(row),
                    Err(message) => {
                        result.rejected.push(row.reject(STEP, "DynamicPartitioning.MetadataExtractionFailed", message));
                    }
                })
                .await?;
        }
        Ok(result)
    }
}

impl Transformed {
    fn next_step(&mut self, room: u64) -> Vec<Row> {
        self.room = room;
        std::mem::take(&mut self.rows)
    }

    fn keep(&mut self, row: Row) {
        let values: usize = row.partition_values.iter().map(|(key, value)| key.len() + value.len()).sum();
        if self.take_room(&row, size_of::<Row>() + row.data.len() + values) {
            self.rows.push(row);
        }
    }

    fn keep_outputs(&mut self, row: &Row, outputs: Vec<Bytes>) {
        if let Some(index) = row.id.output.filter(|index| !outputs.is_empty() && outputs.len() <= *index as usize) {
            let message = format!("output {index} of this record had failed, and the jq program no longer makes it");
            return self.rejected.push(row.reject(STEP, "Jq.MissingOutput", message));
        }
        if !self.take_room(row, outputs.iter().map(|data| size_of::<Row>() + data.len()).sum()) {
            return;
        }
        let (before, several) = (self.rows.len(), outputs.len() > 1);
        // A replayed row may stand for one output alone: the others were delivered.
        for (data, index) in
            outputs.into_iter().zip(0..).filter(|(_, index)| row.id.output.is_none_or(|only| only == *index))
        {
            let id = RowId { output: row.id.output.or(several.then_some(index)), ..row.id };
            self.rows.push(Row { id, data, ..row.clone() });
        }
        self.filtered += u64::from(self.rows.len() == before);
    }

    /// Rejects the row if its result does not fit, because a worker that runs out of memory stops every resource.
    fn take_room(&mut self, row: &Row, bytes: usize) -> bool {
        let Some(room) = self.room.checked_sub(bytes as u64) else {
            let message =
                "the transformed batch exceeds half of the worker's memory: lower the batch size, then replay";
            let row = Row { data: Bytes::new(), partition_values: Vec::new(), ..row.clone() };
            self.rejected.push(row.reject(STEP, "OutputTooLarge", message));
            return false;
        };
        self.room = room;
        true
    }
}

fn with_query_values(row: &Row, outputs: &[Bytes]) -> Result<Row, String> {
    let [output] = outputs else { return Err(format!("the partition query has {} outputs, not one", outputs.len())) };
    let values = serde_json::from_slice(output).map_err(|_| "the partition query must return an object")?;
    let mut row = row.clone();
    row.partition_values.extend(partition_values("partitionKeyFromQuery", values));
    Ok(row)
}

/// Takes strings, numbers and booleans. The sink rejects a row that lacks a value which its prefix needs.
fn partition_values(namespace: &str, values: BTreeMap<String, &RawValue>) -> Vec<(String, String)> {
    let text = |json: &str| match json.as_bytes()[0] {
        b'"' => serde_json::from_str(json).ok(),
        b'n' | b'[' | b'{' => None,
        _ => Some(json.to_owned()),
    };
    values.into_iter().filter_map(|(key, value)| Some((format!("{namespace}:{key}"), text(value.get())?))).collect()
}
