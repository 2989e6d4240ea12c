//! Keeps the change events of one table, so that the deletes and truncations of another never reach its copy.
//!
//! Invariant: it neither filters nor changes its table on a guess. The delivery waits for `--source-table` instead. An inferred
//! table is not stored, so a restart infers it again.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use braid_pipeline::change::ANNOUNCEMENT;
use braid_pipeline::{Delivery, Destination, Selection, TableName};

use super::{STEP, Transformed};
use crate::change::{Envelope, Origin};
use crate::context::{Context, Worker};
use crate::stall::Stall;

const ADVICE: &str = "update the delivery with --source-table";

pub struct TableFilter {
    worker: Arc<Worker>,
    stream_arn: String,
    /// From the spec.
    chosen: Option<TableName>,
    /// Without a chosen one: the destination's namesake or the only table, once a source has had one.
    inferred: OnceLock<TableName>,
    /// The destination's table or index.
    target: String,
    is_upsert: bool,
    /// A program may choose the table, or merge several.
    has_program: bool,
}

enum Choice {
    Only(TableName),
    All,
    /// The sources' only table, which is not the destination's namesake. Another one in the stream may be meant instead.
    Sole(TableName),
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
            chosen,
            inferred: OnceLock::new(),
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
        if let Some(name) = &self.chosen {
            return Ok(Choice::Only(name.clone()));
        }
        let sources = Vec::from_iter(self.worker.peers.sources(&self.stream_arn).into_iter().map(|(_, tables)| tables));
        let inferred = self.inferred.get().or_else(|| self.infer(&sources));
        match inferred {
            Some(name) if !sources.is_empty() && !sources.iter().any(|source| source.has(name)) => {
                Err(Stall(format!("no source reads {name} any more: {ADVICE}")))
            }
            Some(name) if name.table == self.target => Ok(Choice::Only(name.clone())),
            Some(name) => Ok(Choice::Sole(name.clone())),
            None if self.has_program => Ok(Choice::All),
            None if sources.is_empty() => Ok(Choice::Unknown(self.target.clone())),
            None => Err(Stall(format!("the stream has the changes of several tables: {ADVICE}"))),
        }
    }

    /// Remembers the table that it finds.
    fn infer(&self, sources: &[Selection]) -> Option<&TableName> {
        let mut candidates: BTreeSet<TableName> = BTreeSet::new();
        for source in sources {
            let matched = source.patterns().iter().filter_map(|pattern| pattern.qualify(&self.target));
            candidates.extend(matched.filter(|name| source.has(name)));
        }
        if candidates.is_empty() && !self.has_program && !sources.iter().any(Selection::has_wildcard) {
            candidates.extend(sources.iter().flat_map(Selection::names));
        }
        let name = candidates.pop_first()?;
        if candidates.is_empty() { Some(self.inferred.get_or_init(|| name)) } else { None }
    }
}

impl Choice {
    /// Whether only the user can say if the delivery takes this event's table.
    fn is_unsure_of(&self, source: &Origin<'_>) -> bool {
        match self {
            Choice::Only(_) | Choice::All => false,
            Choice::Sole(name) => !source.is_of(name),
            Choice::Unknown(target) => source.table.0 != **target,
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
            _ if source.number.is_some() && choice.is_unsure_of(&source) => {
                let table: &str = &source.table.0;
                return Err(Stall(format!("the changes of {table} may not be meant for this delivery: {ADVICE}")));
            }
            _ if op == "t" && choice.is_unsure_of(&source) => {
                let message =
                    "the truncation may be of another table: update the delivery with --source-table, and replay";
                transformed.rejected.push(row.reject(STEP, "Upsert.UnknownTable", message));
            }
            _ => transformed.rows.push(row),
        }
    }
    Ok(transformed)
}
