//! Keeps the change events of one table, so that the deletes and truncations of another never reach its copy.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use braid_pipeline::change::ANNOUNCEMENT;
use braid_pipeline::{Delivery, Destination, Selection, TableName};

use super::{STEP, Transformed};
use crate::change::Envelope;
use crate::context::{Context, Worker};
use crate::stall::Stall;

pub struct TableFilter {
    worker: Arc<Worker>,
    stream_arn: String,
    /// From the spec. Or else the destination's namesake, once a source has had one.
    chosen: OnceLock<TableName>,
    /// The destination's table or index.
    target: String,
    is_upsert: bool,
    /// A program may choose the table, or merge several.
    has_program: bool,
}

enum Choice {
    Only(TableName),
    All,
    /// No source writes the stream, so nothing says which tables it has. This is the destination's name.
    Unknown(String),
}

impl TableFilter {
    /// `None` if the delivery takes all records.
    pub fn new(context: &Context, spec: &Delivery) -> Option<TableFilter> {
        let chosen = spec.chosen_table();
        let target = match &spec.destination {
            _ if spec.upsert.is_none() && chosen.is_none() => return None,
            Some(Destination::Postgres(table)) => table.table.clone(),
            Some(Destination::OpenSearch(search)) => search.index.clone(),
            _ => String::new(),
        };
        Some(TableFilter {
            worker: context.worker.clone(),
            stream_arn: context.source_arn.clone(),
            chosen: chosen.map_or_else(OnceLock::new, OnceLock::from),
            target,
            is_upsert: spec.upsert.is_some(),
            has_program: !spec.jq.is_empty() || spec.transform.is_some(),
        })
    }

    pub fn check(&self) -> Result<(), Stall> {
        self.choose().map(drop)
    }

    pub async fn apply(&self, transformed: Transformed) -> Result<Transformed, Stall> {
        let choice = self.choose()?;
        let is_upsert = self.is_upsert;
        self.worker.compute(move || filter(transformed, &choice, is_upsert)).await
    }

    fn choose(&self) -> Result<Choice, Stall> {
        if let Some(name) = self.chosen.get() {
            return Ok(Choice::Only(name.clone()));
        }
        let sources = Vec::from_iter(self.worker.peers.sources(&self.stream_arn).into_iter().map(|(_, tables)| tables));
        let names = BTreeSet::from_iter(sources.iter().flat_map(Selection::names));
        let mut namesakes = BTreeSet::new();
        for source in &sources {
            let matched = source.patterns().iter().filter_map(|pattern| pattern.qualify(&self.target));
            namesakes.extend(matched.filter(|name| source.has(name)));
        }
        if sources.is_empty() {
            Ok(if self.has_program { Choice::All } else { Choice::Unknown(self.target.clone()) })
        } else if let [namesake] = Vec::from_iter(&namesakes)[..] {
            Ok(Choice::Only(self.chosen.get_or_init(|| namesake.clone()).clone()))
        } else if self.has_program {
            Ok(Choice::All)
        } else if let [name] = Vec::from_iter(&names)[..]
            && !sources.iter().any(Selection::has_wildcard)
        {
            // The stream may still have the events of tables that the source has read before.
            Ok(Choice::Only(name.clone()))
        } else {
            Err(Stall("the stream has the changes of several tables: update the delivery with --source-table".into()))
        }
    }
}

fn filter(mut transformed: Transformed, choice: &Choice, is_upsert: bool) -> Result<Transformed, Stall> {
    for row in std::mem::take(&mut transformed.rows) {
        let Ok(Envelope { op, source }) = serde_json::from_slice(&row.data) else {
            transformed.rows.push(row);
            continue;
        };
        match choice {
            _ if is_upsert && op == ANNOUNCEMENT && source.number.is_some() => transformed.filtered += 1,
            Choice::Only(name) if !source.is_of(name) => transformed.filtered += 1,
            // The delivery waits and rejects nothing, because a new source's events can arrive before the heartbeat that names it.
            Choice::Unknown(target) if source.number.is_some() && source.table.0 != **target => {
                let advice = "the stream has no source that names its tables: update the delivery with --source-table";
                return Err(Stall(advice.into()));
            }
            Choice::Unknown(target) if op == "t" && source.table.0 != **target => {
                let message =
                    "the truncation may be of another table: update the delivery with --source-table, and replay";
                transformed.rejected.push(row.reject(STEP, "Upsert.UnknownTable", message));
            }
            _ => transformed.rows.push(row),
        }
    }
    Ok(transformed)
}
