//! `braid storage`: tiered storage, and its lost objects.

mod bucket;
mod lost;
mod purge;

pub use bucket::ObjectStoreArgs;
pub use lost::{check_bucket, lost_json};

use braid_admin::json::StreamStorage;
use braid_admin::text::counted;
use braid_client::{Client, StorageStatus};
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_result, print_table, print_warning, table};
use crate::units::size::bytes_text;
use crate::units::time::age_text;

/// Repair tiered storage, turn it off, and remove a former cluster's objects
#[derive(clap::Subcommand)]
pub enum Command {
    Repair(Box<lost::Repair>),
    AcceptLoss(lost::AcceptLoss),
    /// Stop moving records to the object store
    ///
    /// Nothing readable is deleted. New records stay on the nodes' disks for their whole retention.
    /// The nodes need the object store until its last object has expired; run this again to see
    /// how many are left.
    Off,
    /// Move records to the object store again, after `braid storage off`
    On,
    Purge(Box<purge::Args>),
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Repair(args) => lost::repair(*args, endpoints, format).await,
        Command::AcceptLoss(args) => lost::accept(args, endpoints, format).await,
        Command::Off => switch(&endpoints.connect().await?, false, format).await,
        Command::On => switch(&endpoints.connect().await?, true, format).await,
        Command::Purge(args) => purge::run(*args, format).await,
    }
}

async fn switch(client: &Client, is_enabled: bool, format: Format) -> Result<(), Failure> {
    client.set_tiering(is_enabled).await?;
    let status = client.storage().await?;
    let objects: u64 = status.streams.iter().map(|stream| stream.objects).sum();
    let result = json!({ "tiered": status.is_tiered, "disabled": !is_enabled, "objects": objects });
    Ok(print_result(format, &summary(&status, !is_enabled), result)?)
}

fn summary(status: &StorageStatus, is_disabled: bool) -> String {
    match (status.is_tiered, is_disabled) {
        (true, false) => "Tiered storage is on.".into(),
        (false, false) => "Tiered storage is off. It starts when all nodes share an object_store.".into(),
        (false, true) => {
            "Tiered storage is turned off, and no object is left. The nodes no longer need object_store.".into()
        }
        (true, true) => {
            let objects = counted(status.streams.iter().map(|stream| stream.objects).sum(), "object");
            let bytes = bytes_text(status.streams.iter().map(|stream| stream.tiered_bytes).sum());
            format!(
                "Tiered storage is turned off. Keep object_store until the last object has expired: {objects} left.\n\
                 As they expire, new records take their place on the disks: about {bytes} in each zone."
            )
        }
    }
}

pub async fn status(client: &Client, format: Format) -> Result<(), Failure> {
    let status = client.storage().await?;
    let nodes = status.node_errors.iter().map(|(node, error)| format!("node {node}: {error}"));
    let groups = status.group_errors.iter().map(|(group, error)| format!("Raft group {group}: {error}"));
    let silent = status.silent_groups.iter().map(|group| format!("Raft group {group} has no leader that responds"));
    let errors = Vec::from_iter(nodes.chain(groups).chain(silent));
    if format == Format::Json {
        let streams = Vec::from_iter(status.streams.iter().map(StreamStorage::from));
        return Ok(print_json(
            &json!({ "tiered": status.is_tiered, "disabled": status.is_disabled, "streams": streams, "errors": errors }),
        )?);
    }
    let mut rows = table(&["stream", "local", "tiered", "compressed", "objects", "upload lag"]);
    for stream in &status.streams {
        let [local, tiered, stored] = [stream.local_bytes, stream.tiered_bytes, stream.stored_bytes].map(bytes_text);
        rows.add_row([
            stream.stream.clone(),
            local,
            tiered,
            stored,
            stream.objects.to_string(),
            age_text(stream.upload_lag),
        ]);
    }
    print_table(&rows)?;
    if !status.is_tiered || status.is_disabled {
        note(format, &summary(&status, status.is_disabled));
    }
    errors.iter().for_each(|error| print_warning(error, format));
    Ok(())
}
