//! `braid stream`: create, list, describe, update, tag and delete streams.

use std::io::{self, IsTerminal};
use std::time::Duration;

use braid_client::{
    AutoscaleBounds, Client, LimitSettings, StreamDescription, StreamMode, StreamSettings, StreamStatus,
};
use braid_stream::autoscale::Bounds;
use serde_json::json;

use super::describe::{self, Details};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::confirm::confirm;
use crate::output::{Format, note, print_json, print_line, waiting};
use crate::units::size::parse_bytes;
use crate::units::tag::parse_tag;
use crate::units::time::{duration_text, parse_duration};

/// Create, list, describe, update, tag or delete streams
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a stream, and wait until it takes records
    ///
    /// Each shard takes 1 MiB/s and 1,000 records/s, and gives 2 MiB/s to all who poll it.
    ///
    /// Examples:
    ///   braid stream create clicks --shards 4
    ///   braid stream create audit --retention 7d --tag team=security
    ///   braid stream create busy --shards 8 --autoscale 4..16
    ///   braid stream create sensors --on-demand
    #[command(verbatim_doc_comment)]
    Create(Box<CreateArgs>),
    /// List the streams
    ///
    /// Examples:
    ///   braid stream list --prefix sensors-
    ///   braid stream list --tag team=web --status updating
    #[command(verbatim_doc_comment)]
    List {
        /// Only streams whose name begins like this
        #[arg(long)]
        prefix: Option<String>,
        /// Only streams with this tag, or with any value of it; repeat it for several
        #[arg(long = "tag", value_name = "KEY[=VALUE]")]
        tags: Vec<String>,
        /// Only streams with this status
        #[arg(long, value_enum)]
        status: Option<Status>,
    },
    /// Show streams: settings, tags, what they hold, who reads them
    ///
    /// Examples:
    ///   braid stream describe clicks
    ///   braid stream describe clicks audit -o json
    #[command(verbatim_doc_comment)]
    Describe {
        /// The streams
        #[arg(value_name = "STREAM", required = true)]
        names: Vec<String>,
    },
    /// Change a stream's retention or limits while it is used
    ///
    /// Waits until the stream's shards know them. A longer retention keeps the records that are
    /// still there. After a shorter one, older records are gone within a minute or so, and their
    /// disk space is freed.
    ///
    /// Examples:
    ///   braid stream update clicks --retention 7d
    ///   braid stream update clicks --write-rate 4MiB --write-records 4000
    ///   braid stream update clicks --default-limits
    ///   braid stream update clicks --autoscale 2..16
    ///   braid stream update clicks --encrypt on
    ///   braid stream update ledger --only-producer billing
    #[command(verbatim_doc_comment)]
    Update(UpdateArgs),
    /// Set and remove a stream's tags
    ///
    /// Examples:
    ///   braid stream tag clicks team=web env=production
    ///   braid stream tag clicks --remove env
    #[command(verbatim_doc_comment)]
    Tag {
        /// The stream
        #[arg(value_name = "STREAM")]
        name: String,
        /// Tags to set
        #[arg(value_name = "KEY=VALUE", value_parser = parse_tag, required_unless_present = "remove")]
        tags: Vec<(String, String)>,
        /// Remove the tag with this key; repeat it for several
        #[arg(long, value_name = "KEY")]
        remove: Vec<String>,
    },
    /// Delete a stream and all its records
    ///
    /// On a terminal, it shows what the stream holds and asks first.
    Delete {
        /// The stream
        #[arg(value_name = "STREAM")]
        name: String,
        /// Don't ask
        #[arg(long, short)]
        yes: bool,
        /// Return immediately, without waiting until the name is free
        #[arg(long)]
        no_wait: bool,
    },
}

#[derive(clap::Args)]
pub struct CreateArgs {
    /// 1 to 128 characters of a-z A-Z 0-9 _ . -
    name: String,
    /// Number of shards; each gets an equal share of the keys [default: 1, or 4 with --on-demand]
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..))]
    shards: Option<u32>,
    /// Let the cluster set the number of shards by load, 4 to 200 or within --autoscale
    #[arg(long)]
    on_demand: bool,
    /// Let the cluster scale it by load within these numbers of shards, such as 4..16
    #[arg(long, value_name = "MIN..MAX", value_parser = parse_autoscale)]
    autoscale: Option<Autoscale>,
    /// How long records are kept, such as 24h or 7d [default: the cluster's, 24h]
    #[arg(long, value_parser = parse_duration)]
    retention: Option<Duration>,
    /// With an object store: how long records also stay on the nodes' disks [default: the cluster's, 4h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    local_retention: Option<Duration>,
    /// Refuse to delete the stream: on or off [default: off]
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    deletion_protection: Option<String>,
    /// Compress records with zstd: on or off [default: on]
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    compression: Option<String>,
    /// A tag; repeat it for several
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    #[command(flatten)]
    limits: NewLimitArgs,
    /// Return immediately, without waiting until the stream takes records
    #[arg(long)]
    no_wait: bool,
    /// Succeed if the stream already exists with this number of open shards
    #[arg(long)]
    if_missing: bool,
}

#[derive(clap::Args)]
pub struct UpdateArgs {
    /// The stream
    #[arg(value_name = "STREAM")]
    name: String,
    /// How long records are kept, such as 24h or 7d
    #[arg(long, value_parser = parse_duration)]
    retention: Option<Duration>,
    /// With an object store: how long records also stay on the nodes' disks
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    local_retention: Option<Duration>,
    #[command(flatten)]
    limits: LimitArgs,
    /// Scale by load within these numbers of shards, such as 2..16; off: never
    #[arg(long, value_name = "MIN..MAX", value_parser = parse_autoscale)]
    autoscale: Option<Autoscale>,
    /// Encrypt new records on disk, with a new key each time: on or off
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    encrypt: Option<String>,
    /// Compress new records with zstd: on or off. Encrypted streams are never compressed
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    compression: Option<String>,
    /// Take records of this producer only (`--producer` of `braid put`), and refuse everybody else's
    #[arg(long, value_name = "NAME", conflicts_with = "any_producer")]
    only_producer: Option<String>,
    /// Take everybody's records again
    #[arg(long)]
    any_producer: bool,
    /// Refuse to delete the stream: on or off
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    deletion_protection: Option<String>,
    /// Return immediately, without waiting until the change is in force
    #[arg(long)]
    no_wait: bool,
}

/// The limits of each shard of a new stream; those that are not named have their defaults.
#[derive(clap::Args)]
pub struct NewLimitArgs {
    /// Bytes per second that each shard accepts, such as 2MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    write_rate: Option<u64>,
    /// Records per second that each shard accepts
    #[arg(long, value_name = "RECORDS")]
    write_records: Option<u64>,
    /// Bytes per second that each shard gives to all pollers together, such as 4MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    read_rate: Option<u64>,
    /// GetRecords calls per second that each shard answers
    #[arg(long, value_name = "CALLS")]
    read_calls: Option<u64>,
    /// The largest record (data and key), such as 2MiB; 4KiB to 10MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    max_record_bytes: Option<u64>,
}

/// The limits of each shard; those that are not named stay as they are.
#[derive(clap::Args)]
pub struct LimitArgs {
    #[command(flatten)]
    named: NewLimitArgs,
    /// Back to the defaults: 1 MiB/s and 1,000 records/s in, 2 MiB/s and 5 calls/s out, records of 1 MiB
    #[arg(long, conflicts_with_all = ["write_rate", "write_records", "read_rate", "read_calls", "max_record_bytes"])]
    default_limits: bool,
}

/// The value of --autoscale; `None` if the stream does not scale by load.
#[derive(Copy, Clone)]
pub struct Autoscale(Option<AutoscaleBounds>);

/// The value of --status.
#[derive(Copy, Clone, PartialEq, Eq, clap::ValueEnum)]
pub enum Status {
    Creating,
    Active,
    Updating,
    Deleting,
}

impl Status {
    fn is(self, status: StreamStatus) -> bool {
        matches!(
            (self, status),
            (Status::Creating, StreamStatus::Creating)
                | (Status::Active, StreamStatus::Active)
                | (Status::Updating, StreamStatus::Updating)
                | (Status::Deleting, StreamStatus::Deleting)
        )
    }
}

impl NewLimitArgs {
    /// The limits that were given, and the others from `now`.
    fn over(&self, now: LimitSettings) -> LimitSettings {
        let mut limits = now;
        limits.write_bytes_per_s = self.write_rate.or(now.write_bytes_per_s);
        limits.write_records_per_s = self.write_records.or(now.write_records_per_s);
        limits.read_bytes_per_s = self.read_rate.or(now.read_bytes_per_s);
        limits.read_calls_per_s = self.read_calls.or(now.read_calls_per_s);
        limits.record_bytes_max = self.max_record_bytes.or(now.record_bytes_max);
        limits
    }
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::Create(args) => create(&client, *args, format).await,
        Command::List { prefix, tags, status } => {
            let mut streams = client.list_streams().await?;
            let all = streams.len();
            streams.retain(|it| {
                prefix.as_ref().is_none_or(|prefix| it.name.starts_with(prefix.as_str()))
                    && status.is_none_or(|status| status.is(it.status))
                    && tags.iter().all(|tag| has_tag(it, tag))
            });
            if all == 0 {
                note(format, "No streams yet. Create one: braid stream create NAME --shards 4");
            } else if streams.is_empty() {
                note(format, "No stream matches.");
            }
            describe::list(&streams, format)
        }
        Command::Describe { names } => {
            for (nth, name) in names.iter().enumerate() {
                let details = Details::of(&client, name).await?;
                if nth > 0 && format == Format::Table {
                    print_line("")?;
                }
                details.print(format)?;
            }
            Ok(())
        }
        Command::Update(args) => update(&client, args, format).await,
        Command::Tag { name, tags, remove } => {
            client.tag_stream(&name, tags.into_iter().collect(), remove).await?;
            Details::of(&client, &name).await?.print(format)
        }
        Command::Delete { name, yes, no_wait } => {
            super::rule::warn_of_writers(&client, &name, format).await;
            if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
                let holds = Details::of(&client, &name).await?.holds();
                confirm(&format!("{holds}\nDelete it with all its records?")).await?;
            }
            delete(&client, &name, !no_wait, endpoints.patience, format).await
        }
    }
}

async fn create(client: &Client, args: CreateArgs, format: Format) -> Result<(), Failure> {
    let name = &args.name;
    let shards = args.shards.unwrap_or(if args.on_demand { SHARDS_ON_DEMAND } else { 1 });
    let mut settings = StreamSettings::of_limits(args.limits.over(LimitSettings::default()));
    settings.retention = args.retention;
    settings.local_retention = args.local_retention;
    settings.mode = args.on_demand.then_some(StreamMode::OnDemand);
    settings.tags = args.tags.into_iter().collect();
    let exists = args.if_missing && exists_with(client, name, shards).await?;
    if args.no_wait && !exists {
        client.create_stream(name, shards, settings).await?;
    } else if !args.no_wait {
        let what = format!("waiting until {name} takes records");
        match exists {
            true => waiting(what, client.wait_active(name)).await?,
            false => waiting(what, client.create_and_wait_active(name, shards, settings)).await?,
        };
    }
    if args.deletion_protection.as_deref() == Some("on") {
        let unprotected = |error| {
            Failure::from(error).and(&Failure::failed(format!("Stream {name} exists, but may not be protected.")))
        };
        client.set_deletion_protection(name, true).await.map_err(unprotected)?;
    }
    if let Some(switch) = args.compression {
        let unchanged = |failure: Failure| failure.and(&Failure::failed(format!("Stream {name} exists.")));
        set_compression(client, name, &switch).await.map_err(unchanged)?;
    }
    if let Some(Autoscale(bounds @ Some(_))) = args.autoscale {
        client.set_autoscale(name, bounds).await?;
    }
    describe::show(&client.describe_stream(name).await?, format)
}

/// Below feature level 21 nothing is compressed, and the cluster would refuse even "off".
async fn set_compression(client: &Client, name: &str, switch: &str) -> Result<(), Failure> {
    let is_on = switch == "on";
    if client.describe_stream(name).await?.takes_metadata {
        client.set_compression(name, is_on).await?;
    } else if is_on {
        return Err(Failure::new(Exit::Refused, "compression needs feature level 21")
            .hint("Upgrade all nodes, and run `braid cluster upgrade --finalize`."));
    }
    Ok(())
}

/// A stream in on-demand mode has at least this number of shards.
const SHARDS_ON_DEMAND: u32 = braid_stream::limits::SHARDS_ON_DEMAND;

async fn update(client: &Client, args: UpdateArgs, format: Format) -> Result<(), Failure> {
    let UpdateArgs {
        name,
        retention,
        local_retention,
        limits,
        autoscale,
        encrypt,
        compression,
        only_producer,
        any_producer,
        deletion_protection,
        no_wait,
    } = args;
    if encrypt.as_deref() == Some("on") && compression.as_deref() == Some("on") {
        return Err(Failure::usage("an encrypted stream can't be compressed"));
    }
    let now = client.describe_stream(&name).await?;
    let mut settings = StreamSettings::default();
    let changes_limits = limits.default_limits || limits.named.over(now.limits.into()) != now.limits.into();
    settings.limits = changes_limits.then(|| limits.named.over(LimitSettings::default()));
    settings.retention = retention.filter(|retention| !retention.is_zero());
    settings.local_retention = local_retention;
    if limits.default_limits {
        client.update_stream(&name, settings).await?;
    } else if changes_limits
        || local_retention.is_some()
        || settings.retention.is_some_and(|retention| retention != now.retention)
    {
        client.patch_stream(&name, settings).await?;
    } else if autoscale.is_none()
        && encrypt.is_none()
        && compression.is_none()
        && only_producer.is_none()
        && !any_producer
        && deletion_protection.is_none()
    {
        note(format, &format!("Nothing to change: stream {name} has these settings."));
    }
    // After the settings: if the cluster refuses them, nothing has changed.
    if let Some(Autoscale(bounds)) = autoscale {
        client.set_autoscale(&name, bounds).await?;
    }
    if let Some(switch) = deletion_protection {
        client.set_deletion_protection(&name, switch == "on").await?;
    }
    if let Some(switch) = encrypt {
        client.encrypt_stream(&name, switch == "on").await?;
    }
    if let Some(switch) = compression {
        set_compression(client, &name, &switch).await?;
    }
    if only_producer.is_some() || any_producer {
        client.set_only_producer(&name, only_producer.as_deref()).await?;
    }
    let now = match no_wait {
        true => client.describe_stream(&name).await?,
        false => waiting(format!("waiting for the shards of {name}"), client.wait_active(&name)).await?,
    };
    describe::show(&now, format)
}

async fn delete(client: &Client, name: &str, wait: bool, patience: Duration, format: Format) -> Result<(), Failure> {
    client.delete_stream(name).await?;
    if wait {
        waiting(format!("waiting until {name} is gone"), wait_gone(client, name, patience)).await?;
    }
    match format {
        Format::Json => print_json(&json!({ "stream": name, "deleted": wait }))?,
        Format::Table if wait => print_line(&format!("stream {name} and its records are gone"))?,
        Format::Table => print_line(&format!("stream {name} is being deleted"))?,
    }
    Ok(())
}

/// Parses `2..16`, or `off`.
fn parse_autoscale(text: &str) -> Result<Autoscale, String> {
    if text == "off" {
        return Ok(Autoscale(None));
    }
    let bounds = text.split_once("..").and_then(|(min, max)| Some((min.parse().ok()?, max.parse().ok()?)));
    let (min, max) = bounds.ok_or("neither numbers of shards such as 2..16, nor off")?;
    // The cluster checks this, too, but only after it has created the stream.
    Bounds { min, max }.check().map_err(|e| e.to_string())?;
    Ok(Autoscale(Some(AutoscaleBounds { min, max })))
}

/// Whether a stream has a tag, given as `KEY` or `KEY=VALUE`.
fn has_tag(stream: &StreamDescription, tag: &str) -> bool {
    match tag.split_once('=') {
        Some((key, value)) => stream.tags.get(key).is_some_and(|it| it == value),
        None => stream.tags.contains_key(tag),
    }
}

async fn exists_with(client: &Client, name: &str, shards: u32) -> Result<bool, Failure> {
    match client.describe_stream(name).await.map_err(Failure::from) {
        Ok(found) if found.open_shards == shards || found.status == StreamStatus::Creating => Ok(true),
        Ok(found) => Err(Failure::new(
            Exit::Refused,
            format!("stream {name} is there with {} open shards, not {shards}", found.open_shards),
        )),
        Err(e) if e.exit == Exit::NotFound => Ok(false),
        Err(e) => Err(e),
    }
}

/// Waits until the stream that is being deleted no longer exists.
pub async fn wait_gone(client: &Client, name: &str, within: Duration) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + within;
    loop {
        match client.describe_stream(name).await.map_err(Failure::from) {
            Err(e) if e.exit == Exit::NotFound => return Ok(()),
            Err(e) => return Err(e),
            // This is a new stream of that name. A mirror creates one at once.
            Ok(found) if found.status != StreamStatus::Deleting => return Ok(()),
            Ok(_) if tokio::time::Instant::now() >= deadline => {
                return Err(Failure::failed(format!(
                    "stream {name} is still DELETING after {}",
                    duration_text(within)
                ))
                .hint("It goes on being deleted; `braid stream list` shows when it is gone."));
            }
            Ok(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}
