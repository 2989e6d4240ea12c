//! `resolve`: stores an operator's decision about what a delivery or a source waits for.
//!
//! A decision names the version of the resource at which it was made, so it never applies to a later incident.

use braid_admin::resources::failures::{self, Entry};
use braid_admin::resources::{Positions, State};
use braid_admin::text::counted;
use braid_client::{Resource, ResourceUpdate};
use braid_pipeline::{Blocker, Delivery, KINESIS_GAP, Message, Source, SourceState, Spec, TableName};

use super::{Admin, Change, too_new};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::terminal::escaped;
use crate::output::{Format, note};

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("decision").args(["accept_loss", "reload", "abandon_batch"]).required(true))]
pub struct Args {
    #[command(flatten)]
    change: Change,
    /// Go on without the rows that PostgreSQL has lost and that can't be loaded again, or else without the failed records
    #[arg(long)]
    accept_loss: bool,
    /// Load everything again that PostgreSQL has no position for; rows that the table still has are doubled
    #[arg(long)]
    reload: bool,
    /// Write the pending batches to the new destination; the former one may hold some of their records too
    #[arg(long)]
    abandon_batch: bool,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("decision").args(["accept_loss", "reload"]).required(true))]
pub struct SourceArgs {
    #[command(flatten)]
    change: Change,
    /// Send a truncation and a new snapshot of each table; until it ends, a database copy keeps its rows, and upserts are incomplete
    #[arg(long)]
    reload: bool,
    /// Reload only this table; repeat it for several
    #[arg(long, value_name = "SCHEMA.TABLE", conflicts_with = "accept_loss", value_parser = parse_name)]
    table: Vec<TableName>,
    /// Go on without the changes that were lost, and the values that were left out
    #[arg(long)]
    accept_loss: bool,
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let (admin, Change { name, no_wait }) = (Admin::connect(Delivery::KIND, endpoints, format).await?, args.change);
    let resource = admin.fetch(&name).await?;
    let mut spec = Delivery::from_bytes(&resource.spec).map_err(too_new)?;
    let resolutions = spec.resolutions.get_or_insert_default();
    let (flag, version, blockers) = if args.accept_loss {
        ("accept-loss", &mut resolutions.accept_loss_version, &[Blocker::LostRows, Blocker::LostPositions][..])
    } else if args.reload {
        ("reload", &mut resolutions.reload_version, &[Blocker::LostPositions][..])
    } else {
        ("abandon-batch", &mut resolutions.abandon_batch_version, &[Blocker::FormerDestination][..])
    };
    *version = resource.version;
    let state = State::new(&resource);
    let Some(reason) = state.reason().filter(|_| state.blocker().is_some_and(|blocker| blockers.contains(&blocker)))
    else {
        if args.accept_loss
            && let Some(updated) = admin.accept_failures(&resource).await?
        {
            return admin.conclude(updated, "Resolved", no_wait).await;
        }
        let message = format!("delivery {name} does not wait for --{flag} ({state})");
        return Err(Failure::new(Exit::Refused, message).hint(format!("See: braid delivery describe {name}")));
    };
    let updated = admin.resources.update(&name, ResourceUpdate::new(resource.version, spec.encode_to_vec())).await?;
    note(format, &format!("--{flag} applies to this: {}", escaped(reason)));
    if args.abandon_batch {
        note(format, "The former destination may hold some of these records too, and staged files under _braid/.");
    }
    admin.conclude(updated, "Resolved", no_wait).await
}

/// A reload needs no incident: it also follows DDL that has changed rows.
pub async fn run_for_source(args: SourceArgs, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let (admin, Change { name, no_wait }) = (Admin::connect(Source::KIND, endpoints, format).await?, args.change);
    let resource = admin.fetch(&name).await?;
    let (mut spec, state) = (Source::from_bytes(&resource.spec).map_err(too_new)?, State::new(&resource));
    let progress = Positions::in_source(&admin.client, &resource).await.unwrap_or_default().source.unwrap_or_default();
    let has_gap = spec.reads_kinesis() && state.reason().is_some_and(|reason| reason.starts_with(KINESIS_GAP));
    if spec.reads_kinesis() && args.reload {
        return Err(Failure::usage("--reload applies only to a source that reads PostgreSQL"));
    } else if !args.table.is_empty() {
        request_tables(&mut spec, &resource, &args.table)?;
    } else if args.reload {
        request_reload(&mut spec, resource.version);
    } else if has_gap || state.blocker() == Some(Blocker::LostChanges) || progress.unresolved_failures() > 0 {
        spec.resolutions.get_or_insert_default().accept_loss_version = resource.version;
    } else {
        return Err(Failure::new(Exit::Refused, format!("source {name} does not wait for --accept-loss ({state})")));
    }
    let updated = admin.resources.update(&name, ResourceUpdate::new(resource.version, spec.encode_to_vec())).await?;
    admin.conclude(updated, "Resolved", no_wait).await
}

/// `version` is the source's current one.
pub fn request_reload(spec: &mut Source, version: u64) {
    spec.resolutions.get_or_insert_default().reload_version = version;
    spec.reloaded_tables.clear();
}

fn request_tables(spec: &mut Source, resource: &Resource, tables: &[TableName]) -> Result<(), Failure> {
    let selection = spec.selection();
    let matched = SourceState::decode(&resource.state).unwrap_or_default().definitions;
    for table in tables {
        // The state has no definitions if they don't fit.
        let is_matched = matched.contains_key(&table.to_string()) || (matched.is_empty() && selection.has(table));
        if !is_matched && !selection.names().any(|name| name == *table) {
            return Err(Failure::usage(format!("--table: the source does not read {table}")));
        }
        spec.reloaded_tables.insert(table.to_string(), resource.version);
    }
    Ok(())
}

fn parse_name(text: &str) -> Result<TableName, String> {
    TableName::parse(text).map_err(|error| error.message)
}

impl Admin {
    /// `None` if no failure of the delivery waits for a decision.
    async fn accept_failures(&self, resource: &Resource) -> Result<Option<Resource>, Failure> {
        let mut spec = Delivery::from_bytes(&resource.spec).map_err(too_new)?;
        let accept = |entry: Entry| {
            spec.accepted_failures_ms = spec.accepted_failures_ms.max(entry.arrival_ms);
            Ok(())
        };
        let count = failures::visit_unaccepted::<Failure>(&self.client, resource, None, accept).await?;
        if count == 0 {
            return Ok(None);
        }
        let update = ResourceUpdate::new(resource.version, spec.encode_to_vec());
        let updated = self.resources.update(&resource.name, update).await?;
        let records = counted(count, "failed record");
        note(
            self.format,
            &format!("--accept-loss applies to {records}. A replay can still send what has not expired."),
        );
        Ok(Some(updated))
    }
}
