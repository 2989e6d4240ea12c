//! Lost objects: finding them, putting them back, and accepting their loss.

use braid_admin::text::counted;
use braid_backup::{Damage, LostObject};
use braid_client::Client;
use serde_json::{Value, json};

use super::bucket::BucketArgs;
use crate::commands::backup::Location;
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::confirm::confirm_loss;
use crate::output::{Format, print_result, waiting};
use crate::units::size::bytes_text;

/// A question lists no more objects than this.
const LISTED_MAX: usize = 10;

/// Put lost, corrupt or archived objects back from backups
///
/// It looks in all backups at that location, and uploads only bytes with the object's checksum.
/// Readers get the records again, also if their loss was accepted.
///
/// Example:
///   braid storage repair /mnt/backups/braid --config /etc/braid/node.toml
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Repair {
    #[command(flatten)]
    backups: Location,
    /// Repair only this stream
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// Download and verify all bytes, not only each object's index
    #[arg(long)]
    deep: bool,
    #[command(flatten)]
    bucket: BucketArgs,
}

/// Give up a stream's unreadable objects, so that its readers go on after them
///
/// Readers skip those records, and Braid's clients report how many they have missed. Nothing is
/// deleted: once the objects are back, `braid storage repair` or --undo ends the skipping.
///
/// Example:
///   braid storage accept-loss orders
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct AcceptLoss {
    /// The stream's name, as `braid cluster check-bucket` prints it
    stream: String,
    /// Download and verify all bytes. Without it, an object with an intact index counts as intact
    #[arg(long)]
    deep: bool,
    /// Make readers try all of the stream's objects again
    #[arg(long, conflicts_with = "deep")]
    undo: bool,
    /// Don't ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn check_bucket(client: &Client, is_deep: bool, format: Format) -> Result<(), Failure> {
    let status = client.storage().await?;
    if let Some((node, error)) = status.node_errors.first_key_value() {
        return Err(Failure::failed(format!("node {node}: {error}")));
    }
    if !status.is_tiered {
        return Err(Failure::failed("tiered storage is off: there is no bucket to check"));
    }
    let check = waiting("reading the objects".to_owned(), braid_backup::check_bucket(client, is_deep)).await?;
    let objects = counted(check.objects, "object");
    let bytes = bytes_text(check.bytes);
    let mut lines = vec![format!(
        "{objects} ({bytes}) with {}",
        if is_deep { "all checksums intact" } else { "an intact index; --deep reads all bytes" }
    )];
    lines.extend(check.orphans.iter().map(|key| format!("{key} belongs to no stream")));
    lines.extend(check.lost.iter().map(lost_text));
    let result = json!({ "objects": check.objects, "bytes": check.bytes, "lost": lost_json(&check.lost), "orphans": check.orphans });
    print_result(format, &lines.join("\n"), result)?;
    let hint =
        "`braid storage repair` puts objects back from a backup. `braid storage accept-loss` gives their records up.";
    fail_unless_accepted(&check.lost, "the bucket has lost", hint)
}

pub async fn repair(args: Repair, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let backups = args.backups.open()?;
    let bucket = args.bucket.open().await?;
    let client = endpoints.connect().await?;
    let repair = braid_backup::repair(&client, &backups, &bucket, args.stream.as_deref(), args.deep);
    let repaired = waiting("reading the objects".to_owned(), repair).await?;
    let mut lines = vec![format!("put back {}", counted(repaired.keys.len() as u64, "object"))];
    if repaired.keys.is_empty() && repaired.lost.is_empty() && !args.deep {
        lines.push("All indexes are intact. If readers still fail, add --deep.".into());
    }
    lines.extend(repaired.lost.iter().map(lost_text));
    print_result(format, &lines.join("\n"), json!({ "repaired": repaired.keys, "lost": lost_json(&repaired.lost) }))?;
    let hint =
        "Try other backups, or the bucket's old versions. `braid storage accept-loss STREAM` gives the records up.";
    fail_unless_accepted(&repaired.lost, "these backups lack", hint)
}

pub async fn accept(args: AcceptLoss, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    if args.undo {
        let runs = braid_backup::withdraw_losses(&client, &args.stream).await?;
        let text = format!("Readers of {} skip no object. Withdrew {}.", args.stream, counted(runs, "gap"));
        return Ok(print_result(format, &text, json!({ "stream": args.stream, "withdrawn": runs }))?);
    }
    let damage = waiting("reading the objects".to_owned(), Damage::find(&client, &args.stream, args.deep)).await?;
    let result = json!({ "stream": args.stream, "accepted": lost_json(&damage.lost) });
    if damage.lost.is_empty() {
        let advice = if args.deep { "" } else { " If readers still fail, add --deep." };
        return Ok(print_result(format, &format!("No further object of {} is lost.{advice}", args.stream), result)?);
    }
    let objects = counted(damage.lost.len() as u64, "object");
    let listed = Vec::from_iter(damage.lost.iter().take(LISTED_MAX).map(lost_text)).join("\n");
    confirm_loss(args.yes, &format!("{listed}\nMake all readers skip the records of {objects}?")).await?;
    waiting("accepting the loss".to_owned(), damage.accept()).await?;
    Ok(print_result(format, &format!("Readers of {} now skip the lost records of {objects}.", args.stream), result)?)
}

pub fn lost_json(lost: &[LostObject]) -> Value {
    Value::from_iter(lost.iter().map(|lost| {
        json!({
            "stream": lost.stream.as_str(), "key": lost.key, "error": lost.error.to_string(), "local": lost.is_local,
            "accepted": lost.is_accepted,
        })
    }))
}

fn lost_text(lost: &LostObject) -> String {
    let remark = if lost.is_local {
        "; the nodes will upload its records again"
    } else if lost.is_accepted {
        "; its loss is accepted"
    } else {
        ""
    };
    format!("stream {}: {}{remark}", lost.stream, lost.error)
}

fn fail_unless_accepted(lost: &[LostObject], complaint: &str, hint: &str) -> Result<(), Failure> {
    match lost.iter().filter(|lost| !lost.is_accepted).count() {
        0 => Ok(()),
        count => Err(Failure::failed(format!("{complaint} {}", counted(count as u64, "object"))).hint(hint)),
    }
}
