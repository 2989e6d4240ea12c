//! `braid backup restore-stream`: one stream of a backup becomes a new stream of a running cluster.
//!
//! ```text
//!  backup ─▶ a temporary cluster in this process ─▶ mirror ─▶ planned promotion ─▶ the stream takes writes
//! ```
//! So the stream gets what a whole restore gives it: the same sequence numbers, new shards for new records, and its producers' numbers
//! and consumers' positions.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use braid_admin::text::counted;
use braid_backup::{Backup, Store, verify};
use braid_client::{Client, ErrorKind, Reason, StreamSettings};
use braid_env::time::wall_ms;
use braid_mirror::{MirrorError, Options, Site, StreamCopy, TransferMemory, promote_by_force};
use braid_stream::catalog::{Catalog, StorageChange};
use braid_stream::catalog_command::{AttributeChange, ChangeAttributes};
use braid_stream::limits::RETENTION_MS_CEILING;
use braid_stream::{CatalogCommand, StreamId, StreamName};
use serde_json::json;

use super::scratch::{FormerSettings, Scratch};
use super::{Location, open_cluster_keys};
use crate::commands::mirror::failure;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt::unless_interrupted;
use crate::output::{Format, print_result, print_warning, waiting};
use crate::units::time::{duration_text, parse_duration, utc};

const MEMORY_BYTES: u64 = 128 << 20;
const POLL: Duration = Duration::from_millis(100);

/// Restore one stream of a backup into the running cluster
///
/// Its records keep their sequence numbers, and new ones go to new shards. Its schema, producers' numbers and consumer groups
/// come along. Deletion protection, autoscaling, local retention, AUTO distribution, registered consumers, tags and policies don't.
/// The backup is unpacked on this machine first, which takes as much disk as it has.
///
/// Examples:
///   braid backup restore-stream /mnt/backups orders
///   braid backup restore-stream /mnt/backups orders --as monday --backup NAME
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    #[command(flatten)]
    location: Location,
    /// The stream's name in the backup
    stream: String,
    /// Its new name. No stream of that name may exist [default: the same]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// The backup's name [default: the newest one]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Its retention. Older records expire at once [default: the old one, extended by the backup's age, up to the ceiling]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    retention: Option<Duration>,
    /// The old cluster's cluster_key, if the stream is encrypted
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
    /// Where to unpack the backup [default: the system's temporary directory]
    #[arg(long, value_name = "DIRECTORY")]
    scratch: Option<PathBuf>,
}

/// What the backup's catalog says about the copy.
#[derive(Copy, Clone)]
struct Plan {
    /// The retention in case the cluster refuses the extended one.
    fallback_retention: Option<Duration>,
    /// Whether its encryption was turned off. A mirror would store the encrypted records in plain text.
    was_encrypted: bool,
}

struct Copied {
    records: u64,
    /// Set if the stream got less than the extended retention: `--retention`, or the plan's fallback.
    short_retention: Option<Duration>,
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let name = StreamName::parse(&args.stream).map_err(|error| Failure::usage(format!("STREAM: {error}")))?;
    let new_name = args.new_name.as_ref().unwrap_or(&args.stream);
    let client = endpoints.connect().await?;
    if Site::new(&client, new_name).find().await.map_err(failure)?.is_some() {
        let exists = Failure::new(Exit::Refused, format!("stream {new_name} exists"));
        return Err(exists.hint("Delete it, or give the restored one another name with --as."));
    }
    let store = args.location.open()?;
    let backup = store.open(args.backup.as_deref()).await?;
    let mut catalog = store.catalog(&backup).await?;
    let Some(id) = catalog.stream(&name).map(|stream| stream.id) else {
        return Err(Failure::new(Exit::NotFound, format!("backup {} has no stream {name}", backup.name())));
    };
    check_cluster_key(&catalog, &name, backup.taken_ms, args.cluster_key.as_deref()).await?;
    check_losses(&store, &backup, &name).await?;
    remove_policy(&mut catalog, id)?;
    let plan = Plan {
        fallback_retention: fallback_retention(&args, &catalog, backup.taken_ms),
        was_encrypted: catalog
            .missing_cluster_key(|_| false, backup.taken_ms)
            .formerly_encrypted
            .contains(&name.to_string()),
    };
    // After the plan, which reads the backup's ceiling.
    raise_retention_ceiling(&mut catalog)?;

    let former = FormerSettings {
        cluster_key: args.cluster_key.as_deref(),
        owner: name.namespace().and_then(|namespace| namespace.split_once('.')),
    };
    let parent = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let started = unless_interrupted(Box::pin(Scratch::start(&store, &backup, catalog, &parent, former)));
    let scratch = waiting("unpacking the backup".into(), started).await?;
    let copied = unless_interrupted(Box::pin(copy(&scratch, &args, plan, &client, new_name)));
    let copied = waiting("copying the stream".into(), copied).await;
    let removed = scratch.remove().await;
    let left = |failure: Failure| {
        failure.hint(format!("If a part of stream {new_name} was left, delete it before you try again."))
    };
    let Copied { records, short_retention } = copied.map_err(left)?;
    if let Some(retention) = short_retention {
        warn_of_short_retention(&args, retention, format);
    }
    if plan.was_encrypted {
        let undo = format!("braid stream update {new_name} --encrypt off");
        print_warning(
            &format!("the stream was once encrypted, so it is now. To store new records in plain text: {undo}"),
            format,
        );
    }
    let line = format!("Restored stream {new_name} from {}: {} copied.", backup.name(), counted(records, "record"));
    print_result(format, &line, json!({ "stream": new_name, "backup": backup.name(), "records": records }))?;
    removed
}

/// Refuses before the backup is unpacked, if the stream's records could not be decrypted.
async fn check_cluster_key(
    catalog: &Catalog,
    name: &StreamName,
    taken_ms: u64,
    file: Option<&Path>,
) -> Result<(), Failure> {
    let keys = open_cluster_keys(file).await?;
    let missing = catalog.missing_cluster_key(|key| keys.as_ref().is_some_and(|keys| keys.has(key)), taken_ms);
    if ![missing.streams, missing.formerly_encrypted].concat().contains(&name.to_string()) {
        return Ok(());
    }
    Err(Failure::usage(match file {
        Some(file) => format!("--cluster-key {} is not the key that stream {name} was encrypted with", file.display()),
        None => format!("stream {name} is or was encrypted: give the old cluster's key with --cluster-key"),
    }))
}

/// A mirror's shard has no holes: it gets past lost records only by giving up all earlier ones.
async fn check_losses(store: &Store, backup: &Backup, name: &StreamName) -> Result<(), Failure> {
    if backup.groups.iter().all(|group| group.lost.is_empty()) {
        return Ok(());
    }
    let contents = waiting("reading the backup".into(), verify(store, backup)).await?;
    if !contents.lost.contains(name) {
        return Ok(());
    }
    let why = format!("stream {name} lacks the records of lost objects, so it can't be restored by itself");
    let advice =
        "Nothing was changed. Choose a backup from before the loss, or make a new cluster with `braid restore`.";
    Err(Failure::new(Exit::Refused, why).hint(advice))
}

/// The stream's policy could deny the temporary node's user, for example because that has no TLS. No policy is copied.
fn remove_policy(catalog: &mut Catalog, stream: StreamId) -> Result<(), Failure> {
    if catalog.policy(stream).is_none() {
        return Ok(());
    }
    let change = AttributeChange::Policy { consumer: None, policy: None };
    let command = CatalogCommand::ChangeAttributes(ChangeAttributes { at_ms: 0, stream, change });
    catalog.apply(&command).map(drop).map_err(|error| Failure::failed(error.to_string()))
}

/// `--retention` is first set on the temporary node, but only the running cluster's ceiling may refuse it.
fn raise_retention_ceiling(catalog: &mut Catalog) -> Result<(), Failure> {
    let change = StorageChange::RaiseRetentionCeiling { retention_ms: RETENTION_MS_CEILING };
    catalog.apply(&CatalogCommand::ChangeStorage(change)).map(drop).map_err(|error| Failure::failed(error.to_string()))
}

/// The ceiling of the backup's cluster: only operators may ask the running one for its own. `None` if no record would be left.
fn fallback_retention(args: &Args, catalog: &Catalog, taken_ms: u64) -> Option<Duration> {
    let ceiling_ms = catalog.cluster()?.settings.retention_ms_max;
    let keeps_records = wall_ms() < taken_ms + ceiling_ms;
    (args.retention.is_none() && keeps_records).then_some(Duration::from_millis(ceiling_ms))
}

fn warn_of_short_retention(args: &Args, retention: Duration, format: Format) {
    let since = utc(wall_ms().saturating_sub(retention.as_millis() as u64));
    let retention = duration_text(retention);
    let warning = if args.retention.is_some() {
        format!(
            "with --retention {retention}, any copied records from before {since} have expired. To get them, restore the \
             stream again with a longer retention"
        )
    } else {
        format!(
            "the cluster allows no retention that keeps all of the backup's records, so the stream has {retention}: records from \
             before {since} have expired. To get them, raise retention_ceiling_hours and restore the stream again"
        )
    };
    print_warning(&warning, format);
}

async fn copy(scratch: &Scratch, args: &Args, plan: Plan, client: &Client, new_name: &str) -> Result<Copied, Failure> {
    scratch.operator.finalize_upgrade().await?;
    let source = Site::new(&scratch.owner, &args.stream);
    // The backup may be one of a second site.
    let promoted = promote_by_force(&source).await.map_err(failure)?;
    let extended_retention = Duration::from_millis(promoted.settings.retention_ms);
    if plan.was_encrypted {
        scratch.owner.encrypt_stream(&args.stream, true).await?;
    }
    if let Some(retention) = args.retention {
        set_retention(scratch, &args.stream, retention).await?;
    }

    let target = Site::new(client, new_name);
    let options = Options {
        kcl_applications: Vec::new(),
        accepted_gaps_ms: 0,
        promoted_term: None,
        fence_until_ms: u64::MAX,
        own_cluster: None,
        memory: Arc::new(TransferMemory::new(MEMORY_BYTES).share()),
    };
    let creation = StreamCopy::new(source.clone(), target.clone(), options.clone());
    let mut created = creation.create().await;
    let is_invalid =
        matches!(&created, Err(MirrorError::Call { error, .. }) if error.kind() == ErrorKind::InvalidArgument);
    let shorter_retention = plan.fallback_retention.filter(|fallback| *fallback < extended_retention);
    let capped_retention = if is_invalid { shorter_retention } else { None };
    if let Some(retention) = capped_retention {
        set_retention(scratch, &args.stream, retention).await?;
        created = creation.create().await;
    }
    let mirror = created.map_err(failure)?;

    let copy = StreamCopy::new(source, target.clone(), Options { promoted_term: Some(mirror.term), ..options });
    if let Err(problem) = run_until_promoted(&copy).await {
        // A read-only part would only keep the name taken. If this fails too, the caller's hint says what to do.
        let is_unfinished = target.active().await.is_ok_and(|stream| stream.mirror == Some(mirror));
        if is_unfinished && client.delete_stream(new_name).await.is_ok() {
            let _ = client.wait_deleted(new_name).await;
        }
        return Err(explain(problem));
    }
    let short_retention = args.retention.filter(|retention| *retention < extended_retention).or(capped_retention);
    Ok(Copied { records: copy.status().records, short_retention })
}

async fn set_retention(scratch: &Scratch, stream: &str, retention: Duration) -> Result<(), Failure> {
    scratch.owner.stream(stream).update(StreamSettings::default().retention(retention)).await?;
    Site::new(&scratch.owner, stream).active().await.map(drop).map_err(failure)
}

/// Fails at the first problem that the copy reports.
async fn run_until_promoted(copy: &StreamCopy) -> Result<(), MirrorError> {
    let problem = async {
        loop {
            match copy.status().problem {
                Some(problem) => return problem,
                None => tokio::time::sleep(POLL).await,
            }
        }
    };
    tokio::select! {
        () = copy.run() => Ok(()),
        problem = problem => Err(problem),
    }
}

fn explain(problem: MirrorError) -> Failure {
    let is_limit = matches!(&problem, MirrorError::Call { error, .. } if error.reason() == Some(Reason::LimitExceeded));
    if !is_limit {
        return failure(problem);
    }
    let advice = "While it is restored, a stream needs one more shard than it ever had: see `braid access quota`.";
    failure(problem).and(&Failure::failed(advice))
}
