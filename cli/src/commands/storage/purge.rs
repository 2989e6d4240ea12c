//! `braid storage purge`.

use braid_admin::text::counted;
use braid_node::tier::ObjectError;
use braid_node::tier::purge::{Activity, purge, watch};
use braid_stream::ClusterId;
use serde_json::json;

use super::bucket::BucketArgs;
use crate::commands::backup::cluster_id;
use crate::exit::{Exit, Failure};
use crate::output::confirm::confirm_loss;
use crate::output::{Format, note, print_result, progress};
use crate::units::time::duration_text;

/// Delete all objects of a former cluster from the object store, for good
///
/// Use it after a restore or a drill, or once `braid storage off` has finished. It needs no node.
/// It first watches the object store for a minute, and refuses if that cluster runs. It can't tell
/// a stopped cluster from a former one.
///
/// Example:
///   braid storage purge 0194f2c1a7b35e0d8c6f41b29d7e3a50 --config node.toml
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The former cluster's id: the name of its folder in the object store
    #[arg(value_parser = cluster_id)]
    cluster: ClusterId,
    /// Go on although the cluster has left no claim, so that it may be running: it was below feature level 17, or never started
    #[arg(long)]
    without_claim: bool,
    /// Don't ask
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    bucket: BucketArgs,
}

pub async fn run(Args { cluster, without_claim, yes, bucket }: Args, format: Format) -> Result<(), Failure> {
    let failed = |error: ObjectError| Failure::failed(error.to_string());
    let refused = |why: String| Failure::new(Exit::Refused, why);
    let store = bucket.open().await?;
    if !store.has_marker(cluster).await.map_err(failed)? {
        return Err(refused(format!("the object store lacks {cluster}/marker, so it has no objects of that cluster")));
    }
    confirm_loss(yes, &format!("Delete all objects of cluster {cluster}? They are the only copy of its old records."))
        .await?;
    let announce = |time| note(format, &format!("Making sure for {} that it does not run.", duration_text(time)));
    match watch(&store, cluster, announce).await.map_err(failed)? {
        Activity::Running => return Err(refused(format!("cluster {cluster} is running, and uses these objects"))),
        Activity::Unknown if !without_claim => {
            let why = format!("cluster {cluster} has left no claim, so it may be running");
            return Err(refused(why).hint("If you are sure that it is gone, add --without-claim."));
        }
        Activity::Unknown | Activity::Silent => {}
    }
    let bar = progress(None);
    let deleted =
        purge(&store, cluster, |count| bar.set_message(format!("deleted {}", counted(count, "object")))).await;
    bar.finish_and_clear();
    let deleted = deleted.map_err(|error| failed(error).hint("Run it again to delete the rest."))?;
    let result = json!({ "cluster": cluster.to_string(), "deleted": deleted });
    Ok(print_result(format, &format!("deleted {} of cluster {cluster}", counted(deleted, "object")), result)?)
}
