//! The subcommands with which `braid query create` and `update` try a query on their own machine.

use std::io::{self, Read};

use braid_pipeline::schema::Schema;
use braid_pipeline::{Query, Spec};
use serde::Deserialize;

use super::engine::Engine;
use super::record;
use crate::config::QueryLimits;
use crate::stall::Stall;

#[derive(Deserialize)]
struct Sample {
    /// An encoded [`Query`].
    spec: Vec<u8>,
    records: Vec<String>,
}

/// `braid-worker check-query`: checks the spec on standard input, and prints the fields that its SQL reads.
#[tokio::main(flavor = "current_thread")]
pub async fn check() -> Result<(), Stall> {
    let mut spec = Vec::new();
    io::stdin().read_to_end(&mut spec).map_err(|error| Stall::caused_by("can't read the spec", &error))?;
    let engine = Engine::start(&Query::from_bytes(&spec)?, &QueryLimits::default()).await?;
    let columns = engine.columns(Schema::default())?;
    let fields = columns.definitions().into_iter().map(|(name, _)| name);
    println!("{}", Vec::from_iter(fields.chain(columns.reads_all().then(|| "*".to_owned()))).join(", "));
    Ok(())
}

/// `braid-worker preview-query`: prints the warnings for the [`Sample`] on standard input, one on each line.
#[tokio::main(flavor = "current_thread")]
pub async fn preview() -> Result<(), Stall> {
    let Sample { spec, records } = serde_json::from_reader(io::stdin().lock())
        .map_err(|error| Stall::caused_by("can't read the sample", &error))?;
    let engine = Engine::start(&Query::from_bytes(&spec)?, &QueryLimits::default()).await?;
    let mut columns = engine.columns(Schema::default())?;
    for object in records.iter().filter_map(|text| record::parse(text.as_bytes()).ok()) {
        // A misfit is no warning: the error stream will have it.
        let _ = columns.fields(object);
    }
    columns.warnings().iter().for_each(|warning| println!("{warning}"));
    Ok(())
}
