//! Gets the spec of a delivery, a query or an alert ready to be stored: finds its tables and schemas, and tries it on stored records.
//!
//! Invariant: only [`create_output`] changes the cluster.

use std::time::Duration;

use braid_client::{Client, Reason, Record, StreamSettings};
use braid_env::time::{unix_ms, wall_ms};
use braid_pipeline::trial::{Outcome, Sample, Trial};
use braid_pipeline::{Alert, DeclaredSchema, Delivery, Destination, Format, JoinedStream, Message, Query, Spec};
use braid_schema::Declaration;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::schemas::{self, Version};
use crate::{Error, programs};

/// For a check, which can do without records.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Without a `version`, a stored delivery keeps its own. A new one takes the newest, unless it copies bytes to files.
pub async fn type_delivery(
    client: &Client,
    spec: &mut Delivery,
    version: Option<Version>,
    is_new: bool,
) -> Result<(), Error> {
    let copies_bytes = matches!(&spec.destination, Some(Destination::Files(files)) if matches!(files.format(), Format::Raw | Format::Lines));
    let version = version.or((is_new && !copies_bytes && !spec.direct_put).then_some(Version::Any));
    choose(client, &spec.stream, &mut spec.declared, version).await
}

pub async fn try_delivery(client: &Client, spec: &Delivery) -> Result<Outcome, Error> {
    spec.clone().complete(wall_ms()).map_err(invalid)?;
    ask(
        "try-delivery",
        &Trial { spec: spec.encode_to_vec(), samples: vec![samples(client, &spec.stream).await?], ..Trial::default() },
    )
    .await
}

/// Finds what the tables of its SQL are, and takes the streams' schemas. A number for `version` is the source's.
pub async fn resolve_query(
    client: &Client,
    spec: &mut Query,
    version: Option<Version>,
    is_new: bool,
) -> Result<(), Error> {
    let tables: Vec<String> = ask("list-tables", &Trial { spec: spec.encode_to_vec(), ..Trial::default() }).await?;
    let namespace = spec.stream.rfind('/').map_or("", |end| &spec.stream[..=end]);
    let known = std::mem::take(&mut spec.references);
    for table in tables {
        let name = if table.contains('/') { table } else { format!("{namespace}{table}") };
        if spec
            .inputs()
            .iter()
            .map(|input| &input.stream)
            .chain(&spec.references)
            .any(|other| other.eq_ignore_ascii_case(&name))
        {
            continue;
        }
        match client.list_shards(&name).await {
            _ if known.contains(&name) => spec.references.push(name),
            Err(_) if client.references().exists(&name).await.unwrap_or(false) => spec.references.push(name),
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
                return Err(error.into());
            }
            Ok(_) if spec.joined.as_ref().is_none_or(|joined| joined.stream.is_empty()) => {
                spec.joined.get_or_insert_default().stream = name;
            }
            // The trial refuses any other table.
            _ => {}
        }
    }
    let version = version.or(is_new.then_some(Version::Any));
    let Some(JoinedStream { stream, declared, .. }) = &mut spec.joined else {
        return choose(client, &spec.stream, &mut spec.declared, version).await;
    };
    if stream.is_empty() {
        return Err(invalid("the query has settings for a joined stream, but its SQL reads no second stream"));
    }
    if spec.window.as_ref().is_none_or(|window| window.session.is_some()) {
        return Err(invalid(format!("a join with stream {stream} needs --lookback, --tumble or --window")));
    }
    let version = version.map(|version| if version == Version::Latest { Version::Any } else { version });
    let for_joined =
        version.filter(|version| !matches!(version, Version::Number(_))).or(is_new.then_some(Version::Any));
    choose(client, stream, declared, for_joined).await?;
    choose(client, &spec.stream, &mut spec.declared, version).await
}

/// Checks the SQL with this machine's DuckDB, and gives the type timestamp to the fields that need it.
pub async fn try_query(client: &Client, spec: &mut Query, wants_rows: bool) -> Result<Outcome, Error> {
    let mut trial = Trial { spec: spec.encode_to_vec(), wants_rows, ..Trial::default() };
    for JoinedStream { stream, .. } in spec.inputs() {
        trial.samples.push(if wants_rows {
            samples(client, &stream).await?
        } else {
            samples_if_any(client, &stream).await
        });
    }
    for name in &spec.references {
        let found = client.references().get(name).await?;
        trial
            .references
            .push(found.ok_or_else(|| Error::NotFound(format!("there is no reference table {name}")))?.body.into());
    }
    let outcome: Outcome = ask("try-query", &trial).await?;
    *spec = Query::from_bytes(&outcome.spec)?;
    Ok(outcome)
}

/// Without a `version`, a stored alert keeps its own, and a new one takes the newest.
pub async fn type_alert(
    client: &Client,
    spec: &mut Alert,
    version: Option<Version>,
    is_new: bool,
) -> Result<(), Error> {
    choose(client, &spec.stream, &mut spec.declared, version.or(is_new.then_some(Version::Any))).await
}

/// Like [`try_query`].
pub async fn try_alert(client: &Client, spec: &mut Alert) -> Result<Outcome, Error> {
    let samples = vec![samples_if_any(client, &spec.stream).await];
    let outcome: Outcome = ask("try-alert", &Trial { spec: spec.encode_to_vec(), samples, ..Trial::default() }).await?;
    *spec = Alert::from_bytes(&outcome.spec)?;
    Ok(outcome)
}

/// Creates the output stream if it is missing, with the result's columns as its schema. Returns what the user should know.
pub async fn create_output(client: &Client, spec: &Query, outcome: &Outcome) -> Result<Vec<String>, Error> {
    // Any other problem with the streams is the cluster's to report, when it gets the spec.
    if let Some(error) = missing(client, &spec.stream).await {
        return Err(error.into());
    }
    let (stream, mut notes) = (&spec.output_stream, Vec::new());
    if missing(client, stream).await.is_none() {
        let declared =
            schemas::fetch(client, stream, Version::Any).await.ok().flatten().and_then(|found| found.parse().ok());
        let differing =
            outcome.columns.as_ref().filter(|columns| declared.is_some_and(|declared| declared.columns != **columns));
        return Ok(Vec::from_iter(
            differing
                .map(|columns| format!("warning: the schema of {stream} differs from the result's columns; give these to `braid schema set`: {columns}")),
        ));
    }
    client.stream(stream).create(1, StreamSettings::default()).await?;
    notes.push(format!("Created stream {stream} with 1 shard."));
    if let Some(columns) = &outcome.columns {
        let declaration = Declaration { columns: columns.clone(), ..Declaration::default() };
        notes.push(match client.schemas().put(stream, 0, declaration.to_json().into()).await {
            Ok(()) => format!("Its schema: {columns}"),
            Err(error) => format!("warning: it has no schema: {error}"),
        });
    }
    Ok(notes)
}

async fn missing(client: &Client, stream: &str) -> Option<braid_client::Error> {
    client.stream(stream).describe().await.err().filter(|error| error.reason() == Some(Reason::StreamNotFound))
}

async fn choose(
    client: &Client,
    stream: &str,
    declared: &mut Option<DeclaredSchema>,
    version: Option<Version>,
) -> Result<(), Error> {
    let Some(version) = version else { return Ok(()) };
    *declared = match schemas::fetch(client, stream, version).await {
        // The rights that were enough before there were schemas still are.
        Err(Error::Cluster(error))
            if version == Version::Any && declared.is_none() && error.reason() == Some(Reason::PermissionDenied) =>
        {
            None
        }
        fetched => fetched?,
    };
    Ok(())
}

/// The caller need not be allowed to fetch, and `describe` has the warnings too.
async fn samples_if_any(client: &Client, stream: &str) -> Vec<Sample> {
    timeout(SAMPLE_TIMEOUT, samples(client, stream)).await.ok().and_then(Result::ok).unwrap_or_default()
}

async fn samples(client: &Client, stream: &str) -> Result<Vec<Sample>, Error> {
    let to_sample = |record: Record| Sample {
        sequence_number: record.sequence_number.to_string(),
        arrival_ms: unix_ms(record.arrival),
        metadata: braid_pipeline::metadata::to_json(&record.metadata),
        key: record.partition_key,
        data: record.data.into(),
    };
    Ok(schemas::sample(client, stream).await?.into_iter().map(to_sample).collect())
}

async fn ask<T: DeserializeOwned>(subcommand: &str, trial: &Trial) -> Result<T, Error> {
    let output = programs::ask_worker(subcommand, &serde_json::to_vec(trial).expect("all keys are strings")).await?;
    if !output.status.success() {
        return Err(invalid(String::from_utf8_lossy(&output.stderr).trim()));
    }
    serde_json::from_slice(&output.stdout).map_err(|error| Error::Failed(format!("braid-worker {subcommand}: {error}")))
}

fn invalid(reason: impl ToString) -> Error {
    Error::Invalid(reason.to_string())
}
