//! `reset`: shows what moving a delivery to another time repeats and skips, and then moves it.

use std::io::{self, IsTerminal};

use braid_admin::resources::Reset;
use braid_admin::text::counted;
use braid_env::time::wall_ms;
use braid_pipeline::{Delivery, Spec};
use serde_json::json;

use super::edit::start_ms;
use super::report::start_text;
use super::{Admin, Change, snapshot, too_new};
use crate::commands::get::Start;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::confirm::confirm;
use crate::output::{Format, note, print_result};
use crate::units::time::duration_text;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    change: Change,
    /// Continue here: trim-horizon (the oldest record), latest (now) or a time, such as 2026-01-31 or 2h
    #[arg(long, value_name = "POSITION", value_parser = Start::parse)]
    to: Start,
    /// Only show what it would repeat and skip
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Don't ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let to_ms = start_ms(args.to).ok().map(|ms| ms.unwrap_or_else(wall_ms)).filter(|ms| *ms <= wall_ms());
    let to_ms = to_ms.ok_or_else(|| Failure::usage("--to: give trim-horizon, latest or a time in the past"))?;
    let (admin, Change { name, no_wait }) = (Admin::connect(Delivery::KIND, endpoints, format).await?, args.change);
    let resource = admin.fetch(&name).await?;
    let reset = Reset::preview(&admin.client, &resource, to_ms).await?;
    let retention = admin.client.stream(&resource.source).describe().await?.retention;
    let is_beyond_retention = to_ms > 0 && to_ms + (retention.as_millis() as u64) < wall_ms();

    let (repeated, skipped) = (counted(reset.repeated, "record"), reset.skipped);
    let mut sentences =
        vec![format!("A reset of {name} to {} repeats {repeated} and skips {skipped}.", start_text(to_ms))];
    sentences.extend((reset.repeated > 0).then(|| reset.effect().to_owned()));
    sentences
        .extend(is_beyond_retention.then(|| format!("The stream keeps only the last {}.", duration_text(retention))));
    let preview = sentences.join(" ");
    let spec = Delivery::from_bytes(&resource.spec).map_err(too_new)?;
    snapshot::warn_if_missed(&admin.client, &spec, to_ms, format).await;
    if args.dry_run {
        let counts = json!({ "name": name, "to_ms": to_ms, "repeated": reset.repeated, "skipped": skipped, "beyond_retention": is_beyond_retention });
        return Ok(print_result(format, &preview, counts)?);
    } else if args.yes {
        note(format, &preview);
    } else if io::stdin().is_terminal() && io::stderr().is_terminal() {
        confirm(&format!("{preview} Reset it?"))
            .await
            .map_err(|_| Failure::new(Exit::Refused, "nothing was changed"))?;
    } else {
        return Err(Failure::usage("nothing was changed").hint(format!("{preview} To do so, add --yes.")));
    }
    admin.conclude(reset.store(&admin.client, &resource).await?, "Reset", no_wait).await
}
