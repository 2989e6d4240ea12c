//! What a delivery does to its rows before it writes them: the schema, jq, a function, and the query for partition values.

mod function;
pub mod jq;
mod table_filter;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::{Delivery, Destination, Format};
use braid_runner::transforms::{Transform, TransformOutput, decode, fanout};
use braid_schema::Decoder;
use bytes::Bytes;
use serde_json::value::RawValue;

use crate::batch::{Rejection, Row, RowId};
use crate::context::{Context, Worker};
use crate::stall::Stall;
use fanout::{Alignment, Ambiguous, Digest, Fanout, Selected};
use function::FunctionTransform;
use jq::{Jq, Outputs};
use table_filter::TableFilter;

/// Firehose's name for a failure of any of these steps.
const STEP: &str = "processing-failed";
const AMBIGUOUS: &str = "jq made several outputs of this record, and the replay can't tell which of them were not \
    delivered. Make the program repair only the failed ones. If that does not help, check that it makes as many as \
    before, in the same order, and replay with --by-position";

pub struct Transforms {
    table_filter: Option<TableFilter>,
    decoder: Option<(Arc<Decoder>, Arc<Worker>)>,
    jq: Option<Jq>,
    jq_digest: Digest,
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
            decoder: decode::decoder(spec)?.map(|decoder| (decoder.into(), context.worker.clone())),
            table_filter: TableFilter::new(context, spec),
            jq: jq(&spec.jq, writes_text),
            jq_digest: fanout::digest(spec.jq.as_bytes()),
            function: spec
                .transform
                .as_ref()
                .map(|transform| FunctionTransform::open(context, transform, spec))
                .transpose()?,
            partition_query: jq(&spec.partition_query, false),
            output_bytes_max: config.memory_bytes / 2,
        })
    }

    pub async fn check(&self) -> Result<(), Stall> {
        self.table_filter.as_ref().map_or(Ok(()), TableFilter::check)?;
        for jq in self.jq.iter().chain(&self.partition_query) {
            jq.run::<Row>(&[], |row| (&row.data, row.metadata.view()), |_, _| {}).await?;
        }
        match &self.function {
            Some(function) => function.check().await,
            None => Ok(()),
        }
    }

    pub async fn apply(&self, rows: Vec<Row>) -> Result<Transformed, Stall> {
        let mut result = Transformed { rows, ..Transformed::default() };
        if let Some(filter) = &self.table_filter {
            result = filter.apply(result).await?;
        }
        if let Some((decoder, worker)) = &self.decoder {
            let (rows, decoder) = (result.next_step(self.output_bytes_max), decoder.clone());
            result = worker.compute(move || result.keep_decoded(&decoder, rows)).await;
        }
        if self.jq.is_some() || result.rows.iter().any(|row| row.origin.is_some()) {
            let rows = result.next_step(self.output_bytes_max);
            let records: Vec<&[Row]> = rows.chunk_by(are_siblings).collect();
            let mut take = |rows: &&[Row], outputs| result.keep_outputs(rows, self.jq_digest, outputs);
            match &self.jq {
                Some(jq) => jq.run(&records, |rows| (&rows[0].data, rows[0].metadata.view()), take).await?,
                // The program was removed after some of its outputs had failed.
                None => records.iter().for_each(|rows| take(rows, Ok(vec![rows[0].data.clone()]))),
            }
        }
        if let Some(function) = &self.function {
            function.apply(&result.next_step(self.output_bytes_max), &mut result).await?;
        }
        if let Some(query) = &self.partition_query {
            let rows = result.next_step(self.output_bytes_max);
            let keep = |row: &Row, outputs| result.keep_partitioned(row, outputs);
            query.run(&rows, |row| (&row.data, row.metadata.view()), keep).await?;
        }
        Ok(result)
    }
}

#[async_trait]
impl Transform for Transforms {
    async fn check(&self) -> Result<(), Stall> {
        Transforms::check(self).await
    }

    async fn apply(&self, rows: Vec<Row>) -> Result<TransformOutput, Stall> {
        let Transformed { rows, rejected, filtered, .. } = Transforms::apply(self, rows).await?;
        Ok(TransformOutput { rows, rejected, filtered })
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

    fn keep_decoded(mut self, decoder: &Decoder, rows: Vec<Row>) -> Transformed {
        for row in rows {
            match decode::part(decoder, &row.data) {
                Ok(Some(data)) => self.keep(Row { data, ..row }),
                Ok(None) => self.filtered += 1,
                Err(reason) => self.rejected.push(row.reject(STEP, "Schema.Mismatch", reason)),
            }
        }
        self
    }

    fn keep_partitioned(&mut self, row: &Row, outputs: Outputs) {
        match outputs.and_then(|outputs| with_query_values(row, &outputs)) {
            Ok(row) => self.keep(row),
            Err(cause) => self.rejected.push(row.reject(STEP, "DynamicPartitioning.MetadataExtractionFailed", cause)),
        }
    }

    /// `rows` is a whole record, or the failed outputs of one.
    fn keep_outputs(&mut self, rows: &[Row], program: Digest, outputs: Outputs) {
        match (outputs, &rows[0].origin) {
            (Err(message), _) => self.rejected.extend(rows.iter().map(|row| row.reject(STEP, "Jq.Failed", &message))),
            (Ok(outputs), Some(origin)) => {
                let alignment = Alignment::new(&origin.fanout, Fanout::new(program, &outputs));
                rows.iter().for_each(|row| self.keep_replacements(row, &alignment, &outputs));
            }
            (Ok(outputs), None) => self.keep_selected(&rows[0], &outputs, fanout::select_all(program, &outputs)),
        }
    }

    fn keep_replacements(&mut self, row: &Row, alignment: &Alignment, outputs: &[Bytes]) {
        let (origin, index) = row.origin.as_ref().zip(row.id.output).expect("the row stands for one output");
        match alignment.replacements(origin, index) {
            Ok(selected) => self.keep_selected(row, outputs, selected),
            Err(Ambiguous) => self.rejected.push(row.reject(STEP, "Jq.MissingOutput", AMBIGUOUS)),
        }
    }

    fn keep_selected(&mut self, row: &Row, outputs: &[Bytes], selected: Vec<Selected>) {
        let bytes = selected.iter().map(|output| size_of::<Row>() + outputs[output.position as usize].len());
        if !self.take_room(row, bytes.sum()) {
            return;
        }
        self.filtered += u64::from(selected.is_empty());
        for Selected { position, identity } in selected {
            let (output, origin) = identity.unzip();
            let (id, data) = (RowId { output, ..row.id }, outputs[position as usize].clone());
            self.rows.push(Row { id, origin, data, ..row.clone() });
        }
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

/// Whether both are failed outputs of the same run of jq, so that one more run serves both.
fn are_siblings(a: &Row, b: &Row) -> bool {
    let same_fanout = a.origin.as_ref().zip(b.origin.as_ref()).is_some_and(|(a, b)| a.fanout == b.fanout);
    same_fanout && a.id.record() == b.id.record()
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
