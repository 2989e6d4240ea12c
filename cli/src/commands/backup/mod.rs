//! `braid backup` and `braid restore`.
//!
//! `braid_backup` does the work. This file has the arguments, and says what to do next.

mod location;
mod revived;
mod scratch;
mod stream;

pub use location::{Location, UploadArgs, shell_word};

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_backup::{
    Backup, BackupError, LostObject, Store, choose_backup, create, names_a_backup, replay_tables, restore, verify,
};
use braid_client::Client;
use braid_node::ClusterKeys;
use braid_stream::catalog::{Catalog, MissingClusterKey};
use braid_stream::ids::ClusterId;
use braid_stream::tables::Tables;
use serde_json::json;

use self::revived::Revived;
use super::node::Settings;
use super::storage::lost_json;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line, print_table, print_warning, progress, table, waiting};
use crate::units::size::bytes_text;
use crate::units::time::{duration_text, utc};

/// Copy all streams to a directory or to S3, and check such copies
///
/// `braid restore` makes a new cluster from them.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Copy all streams of the cluster to a directory or to S3
    ///
    /// Writers and readers go on. Everything that was acknowledged before is copied: records, shards,
    /// settings, tags, policies and consumers. A second backup to the same directory only copies what
    /// is new. The directory is created if there is none; a bucket must exist.
    ///
    /// Examples:
    ///   braid backup create /mnt/backups/braid
    ///   braid backup create /mnt/backups/braid --keep 7
    ///   braid backup create s3://backups --s3-endpoint "$URL" --s3-key-file s3.key
    #[command(verbatim_doc_comment)]
    Create {
        #[command(flatten)]
        location: Location,
        /// Then delete all but the newest N backups
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        keep: Option<u64>,
        #[command(flatten)]
        upload: UploadArgs,
    },
    /// List the backups in a directory or in S3
    List {
        #[command(flatten)]
        location: Location,
    },
    /// Read a whole backup and check it, without a cluster
    ///
    /// Example:
    ///   braid backup verify /mnt/backups/braid
    #[command(verbatim_doc_comment)]
    Verify {
        #[command(flatten)]
        location: Location,
        /// The backup's name [default: the newest one]
        name: Option<String>,
    },
    RestoreStream(stream::Args),
}

/// Make a new cluster from a backup: run this for each of its nodes, then start them
///
/// The new cluster may have other nodes than the old one, and more or fewer. Each needs its
/// configuration file, and can read the backup's files. Records keep their sequence numbers, so
/// consumers go on where they were; new records go to new shards. This needs no running node, and
/// writes only to data_dir and, for tiered records, to object_store. Run it as the user that runs the
/// node, with the same version on all nodes.
///
/// Examples:
///   braid restore /mnt/backups --config node-1.toml
///   braid restore /mnt/backups --config node-2.toml --backup NAME --cluster ID
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Restore {
    #[command(flatten)]
    location: Location,

    /// The backup's name [default: the newest one; with --cluster, that of the first node]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,

    /// The new cluster's id, as printed for its first node. It fits only that node's backup. Without it, a new cluster begins
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    cluster: Option<ClusterId>,

    /// Restore although the old cluster's cluster_key is lost. Its encrypted streams can't be read, and its access keys and devices' CA don't work
    #[arg(long)]
    allow_missing_cluster_key: bool,

    /// The node's configuration file (TOML)
    #[arg(long, value_name = "PATH", env = "BRAID_CONFIG")]
    config: Option<PathBuf>,

    #[command(flatten)]
    settings: Settings,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Create { location, keep, upload } => {
            let store = location.open_for_upload(&upload)?;
            let client = endpoints.connect().await?;
            let bar = progress(None);
            let keep = keep.map(|keep| usize::try_from(keep).unwrap_or(usize::MAX));
            let began = Instant::now();
            let created = create(&client, store, keep, |nth, all, bytes| {
                bar.set_message(format!("group {nth} of {all}"));
                bar.set_position(bytes);
            });
            let created = created.await?;
            bar.finish_and_clear();
            let is_good = created.lost.iter().all(|lost| lost.is_accepted);
            let is_recorded = is_good && record(&client, &created.backup, began, format).await;
            let (name, all, copied) = (created.backup.name(), created.backup.bytes(), created.copied_bytes);
            match format {
                Format::Json => print_json(
                    &json!({ "backup": name, "bytes": all, "copied_bytes": copied, "recorded": is_recorded, "lost": lost_json(&created.lost) }),
                )?,
                Format::Table => {
                    print_line(&format!("{name}: {}, of which {} were new", bytes_text(all), bytes_text(copied)))?;
                }
            }
            fail_if_records_are_lost(&name, &created.lost)
        }
        Command::RestoreStream(args) => stream::run(args, endpoints, format).await,
        Command::List { location } => list(&location.open()?, format).await,
        Command::Verify { location, name } => {
            let store = location.open()?;
            let backup = store.open(name.as_deref()).await?;
            let it = waiting("reading the backup".into(), verify(&store, &backup)).await?;
            let (name, bytes) = (backup.name(), it.bytes);
            let (streams, shards, records) = (it.streams, it.shards.len(), it.records());
            let erased: Vec<&str> = it.erased.iter().map(|stream| stream.as_str()).collect();
            for stream in &erased {
                let advice = "unless they expired while the backup ran, see docs/operate/verify.md";
                print_warning(&format!("stream {stream} lacks some records: {advice}"), format);
            }
            let lost: Vec<&str> = it.lost.iter().map(|stream| stream.as_str()).collect();
            for stream in &lost {
                print_warning(
                    &format!("stream {stream} lacks the records of objects that the cluster had lost"),
                    format,
                );
            }
            let verdict = if erased.is_empty() && lost.is_empty() { "is whole" } else { "lacks records" };
            match format {
                Format::Json => print_json(&json!({
                    "backup": name, "streams": streams, "shards": shards, "records": records, "bytes": bytes,
                    "erased_streams": erased, "streams_with_lost_objects": lost,
                }))?,
                Format::Table => print_line(&format!(
                    "{name} {verdict}: {streams} streams, {shards} shards, {records} records, {}",
                    bytes_text(bytes)
                ))?,
            }
            Ok(())
        }
    }
}

/// Tells the cluster of a good backup, and returns whether that worked. The backup is good either way.
async fn record(client: &Client, backup: &Backup, began: Instant, format: Format) -> bool {
    let recorded = client.record_backup(&backup.cluster, began.elapsed()).await;
    if let Err(error) = &recorded {
        print_warning(&format!("the backup is complete, but the cluster could not record its time: {error}"), format);
    }
    recorded.is_ok()
}

/// The backup is usable, but a job that makes backups must not look healthy until somebody has decided about the loss.
fn fail_if_records_are_lost(backup: &str, lost: &[LostObject]) -> Result<(), Failure> {
    let mut open = lost.iter().filter(|lost| !lost.is_accepted);
    let Some(first) = open.next() else { return Ok(()) };
    let others = match open.count() {
        0 => String::new(),
        count => format!(", and so are {count} more"),
    };
    let why =
        format!("backup {backup} was made, but lacks records of stream {}: {}{others}", first.stream, first.error);
    Err(Failure::failed(why).hint("Run `braid storage repair` with an older backup, or `braid storage accept-loss`."))
}

async fn list(store: &Store, format: Format) -> Result<(), Failure> {
    let mut rows = table(&["backup", "taken at", "size", "cluster"]);
    for name in store.names().await? {
        let it: Backup = store.open(Some(&name)).await?;
        match format {
            Format::Json => print_json(&json!({
                "backup": name, "taken_at": utc(it.taken_ms), "bytes": it.bytes(), "cluster": it.cluster,
            }))?,
            Format::Table => {
                rows.add_row(vec![name, utc(it.taken_ms), bytes_text(it.bytes()), it.cluster]);
            }
        }
    }
    if format == Format::Table {
        print_table(&rows)?;
    }
    Ok(())
}

pub async fn run_restore(args: Restore, format: Format) -> Result<(), Failure> {
    let config = args.settings.load(args.config.as_deref()).await?;
    let store = args.location.open()?;
    let backup = choose_backup(&store, args.backup.as_deref(), args.cluster).await?;
    let (node, others) = (config.node_id, config.cluster.len() - 1);
    let catalog = store.catalog(&backup).await?;
    let cluster_keys = open_cluster_keys(config.cluster_key.as_deref()).await?;
    let tables = waiting("reading the lease tables".into(), replay_tables(&store, &backup)).await?;
    let missing = missing_cluster_key(&backup, &catalog, &tables, cluster_keys);
    if !missing.is_empty() && !args.allow_missing_cluster_key {
        return Err(wrong_cluster_key(config.cluster_key.as_deref(), &missing));
    }
    let paused: Vec<String> = catalog.resources().keys().map(ToString::to_string).collect();
    let revived = Revived::find(&store, &backup, &catalog, &tables).await?;
    warn_of_lost_objects(&backup, format);
    let has_fewer_copies = config.replicas() == 1 && catalog.is_replicated();
    let restored = restore(config, &store, &backup, args.cluster);
    let restored = waiting("restoring the node".into(), restored).await?;
    let (cluster, groups, longer) = (restored.cluster, restored.groups, Duration::from_millis(restored.longer_ms));
    if args.backup.is_none() && args.cluster.is_some_and(|cluster| !names_a_backup(cluster)) {
        let name = backup.name();
        print_warning(&format!("this id names no backup: make sure that all nodes are restored from {name}"), format);
    }
    if format == Format::Json {
        return Ok(print_json(&json!({
            "node": node.0, "cluster": cluster.to_string(), "backup": backup.name(), "groups": groups,
            "retention_extended_hours": longer.as_secs() / 3_600,
            "access_keys": revived.access_keys_json(), "things": revived.things_json(),
            "rights": revived.rights_json(),
            "paused_resources": paused,
            "missing_cluster_key": (!missing.is_empty()).then(|| missing.to_string()),
        }))?);
    }
    print_line(&format!("node {node} is restored from {}, with {groups} groups", backup.name()))?;
    print_line("The restored shards are closed. New records go to new shards with the same hash ranges.")?;
    if has_fewer_copies {
        print_line("[[cluster]] has fewer than three nodes, so the new cluster keeps one copy of each record.")?;
    }
    if !longer.is_zero() {
        let longer = duration_text(longer);
        print_line(&format!(
            "The backup is old: every stream keeps its records {longer} longer, or they would expire at once."
        ))?;
    }
    if !missing.is_empty() {
        print_line(&format!("Without the old cluster's key, this node can't use {missing}."))?;
    }
    if !paused.is_empty() {
        print_line(&format!("Paused until you resume them: {}.", paused.join(", ")))?;
    }
    revived.print()?;
    print_line(&format!(
        "The new cluster can't add to the backups in {}: give `braid backup create` a new location, also in cron jobs.",
        store.root().display()
    ))?;
    if args.cluster.is_none() && others > 0 {
        print_line(&format!(
            "Restore the other nodes under the same id, then start them all:\n  \
             braid restore {} --backup {} --cluster {cluster} --config …",
            args.location.arguments(),
            backup.name()
        ))?;
    }
    Ok(())
}

async fn open_cluster_keys(file: Option<&Path>) -> Result<Option<ClusterKeys>, Failure> {
    let Some(file) = file else { return Ok(None) };
    ClusterKeys::open(file).await.map(Some).map_err(|error| Failure::usage(error.to_string()))
}

fn missing_cluster_key(
    backup: &Backup,
    catalog: &Catalog,
    tables: &Tables,
    cluster_keys: Option<ClusterKeys>,
) -> MissingClusterKey {
    let has = |name| cluster_keys.as_ref().is_some_and(|keys| keys.has(name));
    let device_authorities = tables.missing_cluster_key(has);
    MissingClusterKey { device_authorities, ..catalog.missing_cluster_key(has, backup.taken_ms) }
}

fn wrong_cluster_key(path: Option<&Path>, missing: &MissingClusterKey) -> Failure {
    let cause =
        path.map_or("cluster_key is not set".into(), |path| format!("cluster_key {} does not have it", path.display()));
    Failure::new(Exit::Refused, format!("the backup needs the old cluster's key for {missing}, and {cause}")).hint(
        "Nothing was changed. Give every new node the old cluster's cluster.key.\n\
         If that is lost, --allow-missing-cluster-key restores everything else.",
    )
}

pub fn cluster_id(text: &str) -> Result<ClusterId, String> {
    let id = (text.len() == 32).then(|| u128::from_str_radix(text, 16).ok()).flatten();
    id.map(|id| ClusterId(id.to_be_bytes())).ok_or_else(|| "a cluster's id has 32 hexadecimal digits".into())
}

fn warn_of_lost_objects(backup: &Backup, format: Format) {
    if backup.groups.iter().any(|copy| !copy.lost.is_empty()) {
        print_warning(
            "this backup lacks objects that its cluster had lost: `braid backup verify` names their streams",
            format,
        );
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        match error {
            BackupError::Call(error) => error.into(),
            BackupError::Refused(_) | BackupError::Diverged { .. } | BackupError::Restore(_) => {
                Failure::new(Exit::Refused, error.to_string())
            }
            BackupError::Io { .. } | BackupError::Damaged { .. } => Failure::failed(error.to_string()),
        }
    }
}
