//! `resolve`: stores an operator's decision about what a delivery or a source waits for.
//!
//! A decision names the version of the resource at which it was made, so it never applies to a later incident.

use braid_admin::resources::State;
use braid_client::ResourceUpdate;
use braid_pipeline::{Blocker, Delivery, Message, Source, Spec};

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
    /// Go on without the rows that PostgreSQL has lost and that can't be loaded again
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
    /// Send a truncation and a new snapshot of each table; copies are incomplete until it ends
    #[arg(long)]
    reload: bool,
    /// Go on without the changes that were lost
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
    let resolutions = spec.resolutions.get_or_insert_default();
    if args.reload {
        resolutions.reload_version = resource.version;
    } else if state.blocker() == Some(Blocker::LostChanges) {
        resolutions.accept_loss_version = resource.version;
    } else {
        return Err(Failure::new(Exit::Refused, format!("source {name} does not wait for --accept-loss ({state})")));
    }
    let updated = admin.resources.update(&name, ResourceUpdate::new(resource.version, spec.encode_to_vec())).await?;
    admin.conclude(updated, "Resolved", no_wait).await
}
