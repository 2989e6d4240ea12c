//! `braid delivery`: its own verbs. `braid_admin::options` turns its flags into a spec.

mod flags;

use braid_pipeline::{DatabaseCopy, Delivery, Spec};

use super::get::Start;
use super::resource::edit::{self, Creation};
use super::resource::{self, Verb, reset, resolve};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::Format;
pub use flags::Flags;

/// Copy a stream to files, S3, Iceberg, PostgreSQL, OpenSearch or HTTP
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a delivery, and say whether a worker runs it
    ///
    /// Each record arrives exactly once; over HTTP, at least once. While the destination is unavailable, records wait
    /// in the stream.
    ///
    /// Examples:
    ///   braid delivery create local --stream clicks --to "file://$PWD/lake"
    ///   braid delivery create lake --stream clicks --to s3://bucket/clicks/ \
    ///     --format parquet --every 10s
    ///   braid delivery create table --stream clicks --to s3://bucket/table \
    ///     --format iceberg --partition-by 'day(ts)'
    ///   braid delivery create warehouse --stream clicks --table clicks \
    ///     --to postgres://braid@db.example/shop --password-env PGPASSWORD
    #[command(verbatim_doc_comment, group = clap::ArgGroup::new("target").arg("to").required(true))]
    Create {
        #[command(flatten)]
        creation: Creation,
        #[command(flatten)]
        source: SourceFlags,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Change the given settings of a delivery
    ///
    /// Example:
    ///   braid delivery update lake --every 1m --unset jq
    #[command(verbatim_doc_comment)]
    Update(edit::Update<Flags>),
    /// Decide how a delivery goes on that can't do so by itself
    ///
    /// `describe` says when this is needed. The decision covers only what the delivery waits for now, or the records that
    /// have failed so far.
    #[command(override_usage = "braid delivery resolve <--accept-loss|--reload|--abandon-batch> <NAME>")]
    Resolve(resolve::Args),
    /// Move a delivery to another time in its stream
    ///
    /// It shows what that repeats and skips, and asks first. The totals start again from zero.
    ///
    /// Example:
    ///   braid delivery reset lake --to 2h --dry-run
    #[command(verbatim_doc_comment)]
    Reset(reset::Args),
    #[command(flatten)]
    Shared(Verb),
}

// What can't be changed after creation.
#[derive(clap::Args)]
pub struct SourceFlags {
    /// Begin here: trim-horizon (the oldest record), latest (now) or a time, such as 2026-01-31 or 2h
    #[arg(long, alias = "since", value_name = "POSITION", value_parser = Start::parse, default_value = "trim-horizon")]
    from: Start,
    /// Create the stream too, and delete it with the delivery, as Firehose's DirectPut does
    #[arg(long)]
    direct_put: bool,
    /// Don't unpack the KPL's aggregates
    #[arg(long)]
    keep_aggregates: bool,
    /// Split each record at this text, which may have JSON's escapes, such as \n
    #[arg(long, value_name = "DELIMITER", value_parser = parse_delimiter, conflicts_with = "split_json")]
    split: Option<String>,
    /// Split each record into the JSON values that it holds
    #[arg(long)]
    split_json: bool,
    /// Copy all tables of this source to PostgreSQL or Iceberg, as `braid source create --copy-to` does
    #[arg(long, value_name = "SOURCE")]
    copy_of: Option<String>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Create { creation, source, mut flags } => {
            flags.complete().await?;
            let spec = Delivery {
                stream: creation.stream.clone(),
                start_ms: edit::start_ms(source.from)?,
                direct_put: source.direct_put,
                keep_aggregates: source.keep_aggregates,
                split: source.split.map(String::into_bytes).or(source.split_json.then(Vec::new)),
                copy: source.copy_of.map(|source| DatabaseCopy { source, ..DatabaseCopy::default() }),
                ..Default::default()
            };
            edit::create(creation, spec, &*flags, endpoints, format).await
        }
        Command::Update(mut update) => {
            update.settings.complete().await?;
            edit::update(update, endpoints, format).await
        }
        Command::Resolve(args) => resolve::run(args, endpoints, format).await,
        Command::Reset(args) => reset::run(args, endpoints, format).await,
        Command::Shared(verb) => resource::run(Delivery::KIND, verb, endpoints, format).await,
    }
}

fn parse_delimiter(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("it is empty"),
        _ if text.contains('\\') => serde_json::from_str(&format!("\"{text}\""))
            .map_err(|_| r#"the escapes are those of JSON: \n, \r, \t, \\, \" and \u001e"#),
        _ => Ok(text.to_owned()),
    }
}
