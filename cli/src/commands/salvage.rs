//! `braid node salvage`: its arguments and its report. `braid_backup` does the work.

use std::path::PathBuf;

use braid_backup::{Prefer, Reach, Salvaged, SalvagedShard, salvage};
use braid_node::tier::ObjectStore;
use braid_stream::{GroupId, Shard, StreamName};
use serde_json::{Value, json};

use super::backup::{Location, UploadArgs};
use super::storage::ObjectStoreArgs;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_line, print_table, steps, table};
use crate::units::size::bytes_text;
use crate::units::time::utc;

#[derive(clap::Args)]
#[command(mut_arg("location", |location| location.long("to").display_order(0)))]
pub struct Salvage {
    /// A stopped node's data directory; repeat it for each one that survives
    #[arg(long, value_name = "DIR", required = true)]
    data_dir: Vec<PathBuf>,
    #[command(flatten)]
    location: Location,
    /// Where records in the middle of a shard are lost, keep those before the gap, not those after it
    #[arg(long)]
    before_gaps: bool,
    #[command(flatten)]
    upload: UploadArgs,
    #[command(flatten)]
    object_store: ObjectStoreArgs,
}

pub async fn run(args: Salvage, format: Format) -> Result<(), Failure> {
    let store = args.location.open_for_upload(&args.upload)?;
    if let Some(dir) = args.data_dir.iter().find(|dir| args.location.is_inside(dir)) {
        return Err(Failure::usage(format!("--to is inside the data directory {}", dir.display())));
    }
    let prefer = if args.before_gaps { Prefer::Oldest } else { Prefer::Newest };
    let bucket = match args.object_store.config()? {
        Some(config) if config.checksums || config.kms_key_id.is_some() => {
            let flags = "--object-store-checksums and --object-store-kms-key-id";
            return Err(Failure::usage(format!("a salvage only reads the object store, so {flags} don't apply")));
        }
        Some(config) => Some(ObjectStore::open(&config).await.map_err(Failure::usage)?),
        None => None,
    };
    let bar = steps(0);
    let salvaged = salvage(&args.data_dir, bucket, store, prefer, |nth, all| {
        bar.set_length(all as u64);
        bar.set_position(nth as u64 - 1);
    });
    let salvaged = salvaged.await;
    bar.finish_and_clear();
    let salvaged = salvaged?;
    match format {
        Format::Json => print_json(&to_json(&salvaged))?,
        Format::Table => print_report(&salvaged, &args)?,
    }
    if salvaged.left_out.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = salvaged.left_out.iter().map(StreamName::as_str).collect();
    Err(Failure::failed(format!("the backup was written without these streams: {}", names.join(", ")))
        .hint("Add the directory of a node with a newer catalog."))
}

fn to_json(salvaged: &Salvaged) -> Value {
    let groups = salvaged
        .groups
        .iter()
        .map(|(id, group)| json!({ "group": id.0, "nodes": group.nodes, "reach": describe(group.reach).0 }));
    let shards = salvaged.shards.iter().map(|report| {
        let (shard, has_last) = (&report.shard, records(&report.shard) > 0);
        json!({
            "stream": report.stream.as_str(), "shard": shard.id.name(), "group": report.group.0, "records": records(shard),
            "last_sequence_number": has_last.then(|| shard.last_number().to_string()),
            "last_arrival": has_last.then(|| utc(shard.last_time_ms)), "unconfirmed": report.unconfirmed,
            "lost_before": report.lost_before, "lost_after": report.lost_after, "may_lack_later": report.may_lack_later,
            "lost": report.is_lost,
        })
    });
    json!({
        "backup": salvaged.backup.name(), "bytes": salvaged.backup.bytes(), "complete": is_complete(salvaged),
        "groups": Value::from_iter(groups), "shards": Value::from_iter(shards), "notes": salvaged.notes,
    })
}

fn print_report(salvaged: &Salvaged, args: &Salvage) -> Result<(), Failure> {
    let mut rows = table(&["group", "from nodes", "reach"]);
    for (&id, group) in &salvaged.groups {
        let name = if id == GroupId::CATALOG { "catalog".into() } else { id.to_string() };
        let (reach, meaning) = describe(group.reach);
        let nodes: Vec<String> = group.nodes.iter().map(ToString::to_string).collect();
        rows.add_row([name, nodes.join(", "), format!("{reach}: {meaning}")]);
    }
    print_table(&rows)?;
    print_line("")?;
    let mut rows = table(&["stream", "shard", "group", "records", "unconfirmed", "last arrival", "missing"]);
    for report @ SalvagedShard { stream, group, shard, unconfirmed, .. } in &salvaged.shards {
        rows.add_row([
            stream.to_string(),
            shard.id.name(),
            group.to_string(),
            records(shard).to_string(),
            unconfirmed.to_string(),
            if records(shard) > 0 { utc(shard.last_time_ms) } else { "-".into() },
            missing(report).unwrap_or("nothing".into()),
        ]);
    }
    print_table(&rows)?;
    print_line("")?;
    salvaged.notes.iter().try_for_each(|note| print_line(note))?;
    if !args.before_gaps && salvaged.shards.iter().any(|shard| shard.lost_before > 0) {
        print_line(
            "Some shards begin after a gap. --before-gaps salvages what survives before it, into another backup.",
        )?;
    }
    let verdict = if is_complete(salvaged) { "has all" } else { "may lack some" };
    Ok(print_line(&format!(
        "The backup {} ({}) {verdict} acknowledged records. Keep the directories until you have restored it:\n  \
         braid restore {} --config …",
        salvaged.backup.name(),
        bytes_text(salvaged.backup.bytes()),
        args.location.arguments()
    ))?)
}

fn describe(reach: Reach) -> (&'static str, &'static str) {
    match reach {
        Reach::Complete => ("complete", "a majority of its replicas is intact"),
        Reach::Unknown => ("unknown", "other replicas may have had later entries"),
        Reach::Cut => ("cut", "later entries are lost"),
        Reach::Lost => ("lost", "no directory has a usable replica"),
    }
}

fn missing(shard: &SalvagedShard) -> Option<String> {
    let lost =
        [(shard.lost_before, "earlier"), (shard.lost_after, "later")].into_iter().filter(|(count, _)| *count > 0);
    let mut parts: Vec<String> = lost.map(|(count, side)| format!("{count} {side}")).collect();
    if shard.is_lost {
        // A known count is of the same records.
        let known = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
        return Some(format!("all: its Raft group is lost{known}"));
    }
    parts.extend(shard.may_lack_later.then(|| "possibly the newest".into()));
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn is_complete(salvaged: &Salvaged) -> bool {
    salvaged.left_out.is_empty()
        && !salvaged.lacks_keyed_state
        && salvaged.groups.values().all(|group| group.reach == Reach::Complete)
        && salvaged.shards.iter().all(|shard| missing(shard).is_none())
}

fn records(shard: &Shard) -> u64 {
    shard.next.0 - shard.trimmed.0
}
