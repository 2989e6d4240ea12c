//! `resolve`: stores an operator's decision about what a delivery waits for, and says which decisions there are.
//!
//! A decision names the version of the delivery at which it was made, so it never applies to a later incident.

use braid_client::ResourceUpdate;
use braid_pipeline::{Blocker, Delivery, Message, Spec};

use super::state::State;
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

/// What an operator can do about a blocker: each a sentence that ends with a colon, and its command.
pub fn remedies(blocker: Blocker, name: &str) -> Vec<(&'static str, String)> {
    let remedies: &[_] = match blocker {
        Blocker::LostRows => &[("Restore a later state of the database, or go on without these rows:", "accept-loss")],
        Blocker::LostPositions => &[
            ("Restore braid_positions from the table's backup. Or, if the table has none of these rows:", "reload"),
            ("To load none of them again:", "accept-loss"),
        ],
        Blocker::FormerDestination => &[(
            "Repair the former destination. Or send the batch to the new one, although the former may hold some of its records:",
            "abandon-batch",
        )],
        _ => &[],
    };
    remedies.iter().map(|(say, flag)| (*say, format!("braid delivery resolve {name} --{flag}"))).collect()
}
