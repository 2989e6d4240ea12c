//! The subcommands with which `braid` and the console try a spec. They reach no destination, and only `test-alert` reads from the cluster.

use std::io::{self, Read};

use braid_client::{Client, Metadata};
use braid_pipeline::trial::{Outcome, SHOWN_MAX, Trial};
use braid_pipeline::{Delivery, Spec, metadata};
use braid_runner::transforms::{decode, split};
use bytes::Bytes;
use serde_json::json;

use crate::runner::query::{alert, check};
use crate::stall::Stall;
use crate::transforms::jq::Jq;

#[derive(clap::Subcommand)]
pub enum Command {
    /// For the `braid` of release 0c94f23
    #[command(hide = true)]
    CheckQuery,
    #[command(hide = true)]
    ListTables,
    #[command(hide = true)]
    TryQuery,
    #[command(hide = true)]
    TryDelivery,
    #[command(hide = true)]
    TryAlert,
    #[command(hide = true)]
    TestAlert {
        #[arg(long)]
        alert: String,
        #[arg(long)]
        until_ms: Option<u64>,
    },
}

#[tokio::main(worker_threads = 1)]
pub async fn run(command: Command) -> Result<(), Stall> {
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input).map_err(|error| Stall::caused_by("can't read the spec", &error))?;
    let trial = || serde_json::from_slice(&input).map_err(|error| Stall::caused_by("can't read the trial", &error));
    match command {
        Command::CheckQuery => println!("{}", check::fields(&input).await?),
        Command::ListTables => println!("{}", json!(check::tables(trial()?).await?)),
        Command::TryQuery => println!("{}", json!(check::run(trial()?).await?)),
        Command::TryDelivery => println!("{}", json!(delivery(trial()?).await?)),
        Command::TryAlert => println!("{}", json!(alert::trial::check(trial()?).await?)),
        Command::TestAlert { alert: name, until_ms } => {
            alert::trial::test(&Client::from_env().await?, &name, &input, until_ms).await?;
        }
    }
    Ok(())
}

type Row = (Bytes, Metadata);

/// The steps up to jq.
async fn delivery(trial: Trial) -> Result<Outcome, Stall> {
    let (spec, mut outcome, mut rows) = (Delivery::from_bytes(&trial.spec)?, Outcome::default(), Vec::<Row>::new());
    let (decoder, splitter) = (decode::decoder(&spec)?, split::Splitter::new(&spec)?);
    for sample in trial.samples.into_iter().flatten() {
        let (record, metadata) = (Bytes::from(sample.data), metadata::from_json(&sample.metadata).unwrap_or_default());
        for part in splitter.as_ref().map_or_else(|| vec![record.clone()], |splitter| splitter.parts(&record)) {
            match decoder.as_ref().map_or(Ok(Some(part.clone())), |decoder| decode::part(decoder, &part)) {
                Ok(row) => rows.extend(row.map(|data| (data, metadata.clone()))),
                Err(reason) => outcome.failures.push(reason),
            }
        }
    }
    if !spec.jq.is_empty() {
        let inputs = std::mem::take(&mut rows);
        let take = |(_, metadata): &Row, outputs: Result<Vec<Bytes>, String>| match outputs {
            Ok(outputs) => {
                rows.extend(outputs.into_iter().take(SHOWN_MAX - rows.len()).map(|data| (data, metadata.clone())));
            }
            Err(reason) => outcome.failures.push(reason),
        };
        Jq::new(&spec.jq, false, 1).run(&inputs, |(data, metadata)| (data, metadata.view()), take).await?;
    }
    outcome.warnings.extend(spec.transform.map(|_| "the preview does not run the delivery's function".to_owned()));
    if !spec.partition_query.is_empty() {
        outcome.warnings.push("the preview does not run the partition query".to_owned());
    }
    outcome.rows = rows.iter().take(SHOWN_MAX).map(|(data, _)| String::from_utf8_lossy(data).into()).collect();
    outcome.failures.truncate(SHOWN_MAX);
    Ok(outcome)
}
