//! Converts JSON records to Parquet, under one schema that all workers of a delivery share.
//!
//! A record is parsed once, straight into columns. Only when one has an unknown field is its batch read again, to infer
//! the new columns. They are stored before a file uses them, so two files never disagree about an inferred type.
//!
//! Each JSON document of a record is a row. If one doesn't fit, the whole record fails, so its replay repeats no row.

mod column;
pub mod dialect;
pub mod file;
pub mod infer;
pub mod rules;
mod shred;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use braid_pipeline::{Compression, Files};
use braid_schema::Schema;
use tokio::sync::OnceCell;

use self::file::Outcome;
use self::rules::Rules;
use super::layout::Partition;
use super::{Encoded, Record};
use crate::context::Context;
use crate::stall::Stall;

/// Each lost compare-and-set means that another worker has added columns, which soon ends.
const STORE_ATTEMPTS_MAX: usize = 20;

pub struct Table {
    context: Context,
    given: Schema,
    rules: Arc<Rules>,
    compression: Compression,
    /// Empty at first. It may lack columns that other workers have added.
    known: Mutex<Arc<Schema>>,
    /// Shards meet a new field at about the same time. One infers its type while the others wait.
    inferring: tokio::sync::Mutex<()>,
}

/// One attempt at one batch.
pub struct Conversion<'a> {
    table: &'a Table,
    partitions: &'a [Partition],
    inferred: OnceCell<Plan>,
}

#[derive(Clone)]
pub struct Plan {
    pub schema: Arc<Schema>,
    /// The rows that inference has rejected, by their index in the batch.
    pub rejected: Arc<BTreeMap<usize, String>>,
}

impl Table {
    pub fn new(context: &Context, spec: &Files, omitted_keys: &[String]) -> Result<Table, Stall> {
        let given = parse(&spec.schema)?;
        Ok(Table {
            context: context.clone(),
            rules: Arc::new(Rules::new(spec, &given, omitted_keys)),
            given,
            compression: compression(spec),
            known: Mutex::default(),
            inferring: tokio::sync::Mutex::default(),
        })
    }

    pub fn conversion<'a>(&'a self, partitions: &'a [Partition]) -> Conversion<'a> {
        Conversion { table: self, partitions, inferred: OnceCell::new() }
    }

    fn known(&self) -> Arc<Schema> {
        self.known.lock().unwrap().clone()
    }

    /// Adds the columns that these rows need to the stored schema.
    async fn evolve(&self, partitions: &[Partition]) -> Result<Plan, Stall> {
        for _ in 0..STORE_ATTEMPTS_MAX {
            let (version, stored) = self.context.state.load().await?;
            let stored = parse(&String::from_utf8_lossy(&stored))?;
            let (given, base, rules) = (self.given.clone(), stored.clone(), self.rules.clone());
            let groups: Vec<_> = partitions.iter().map(|partition| partition.records.clone()).collect();
            let infer = move || {
                let mut records: Vec<&Record> = groups.iter().flat_map(|records| records.iter()).collect();
                records.sort_by_key(|(index, _)| *index);
                infer::extend(braid_schema::freeze::overlay(given, base), &rules, &records, &Schema::check)
            };
            let plan = self.context.worker.compute(infer).await;
            if *plan.schema == stored || self.context.state.store(version, plan.schema.to_string().into()).await? {
                *self.known.lock().unwrap() = plan.schema.clone();
                return Ok(plan);
            }
        }
        Err(Stall("can't store the Parquet schema: other workers keep changing it".into()))
    }
}

impl Conversion<'_> {
    pub async fn encode(&self, records: Arc<[Record]>) -> Result<Encoded, Stall> {
        let table = self.table;
        let mut may_reuse = true;
        while !self.inferred.initialized() {
            let schema = table.known();
            if schema.fields.iter().any(|field| table.rules.writes(field)) {
                let plan = Plan { schema: schema.clone(), rejected: Arc::default() };
                if let Outcome::Encoded(encoded) = self.write(plan, records.clone()).await? {
                    return Ok(encoded);
                }
            }
            let _turn = table.inferring.lock().await;
            // If another shard has changed the schema meanwhile, it has probably added the same fields.
            if !std::mem::take(&mut may_reuse) || table.known() == schema {
                self.inferred.get_or_try_init(|| table.evolve(self.partitions)).await?;
            }
        }
        match self.write(self.inferred.get().expect("the loop has ended").clone(), records).await? {
            Outcome::Encoded(encoded) => Ok(encoded),
            Outcome::UnknownField => unreachable!("inference adds a row's fields or rejects the row"),
        }
    }

    async fn write(&self, plan: Plan, records: Arc<[Record]>) -> Result<Outcome, Stall> {
        let (rules, compression) = (self.table.rules.clone(), self.table.compression);
        let write = move || file::write(file::root(&plan.schema, &rules)?, &plan, &rules, &records, compression);
        let outcome = self.table.context.worker.compute(write).await;
        outcome.map_err(|error| Stall::caused_by("can't encode a Parquet file", &error))
    }
}

pub fn compression(spec: &Files) -> Compression {
    if spec.compression.is_some() { spec.compression() } else { Compression::Snappy }
}

pub fn parse(text: &str) -> Result<Schema, Stall> {
    Schema::parse_optional(text).map_err(|reason| Stall(format!("schema: {reason}")))
}
