//! `braid alert`: creates and changes alerts, shows what fires, and tries one on stored records.

mod flags;
mod list;
mod trial;

use braid_pipeline::{Alert, Spec};

use super::get::Start;
use super::resource::edit::{self, Creation};
use super::resource::{self, Verb};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::Format;
use flags::Flags;

/// Be told when a value is out of bounds, or a device is silent
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create an alert, and say whether a worker runs it
    ///
    /// Each key fires once when its condition holds, and resolves once when it no longer does. These transitions
    /// become records of a stream, and go to a webhook, to Alertmanager or by mail (docs/use/alerts.md).
    ///
    /// Examples:
    ///   braid alert create hot --stream sensors --by device \
    ///     --when 'temp > 30' --for 1m --to http://pager:8080/hook
    ///   braid alert create dead --stream sensors --by device \
    ///     --silent 15m --to mailto:ops@example.com
    ///   braid alert create slow --stream orders --window 5m --when 'count(*) < 10'
    #[command(verbatim_doc_comment)]
    Create {
        #[command(flatten)]
        creation: Creation,
        /// The fields of a key; dots select nested fields, and _key is the partition key [default: one key for all]
        #[arg(long, value_name = "FIELD", value_delimiter = ',')]
        by: Vec<String>,
        /// The stream for the transitions; it is created if it does not exist [default: STREAM.alerts]
        #[arg(long, value_name = "STREAM")]
        into: Option<String>,
        /// Learn the keys from the records since trim-horizon or a time, such as 2h; only what holds now is reported
        /// [default: as long ago as the condition needs]
        #[arg(long, alias = "since", value_name = "POSITION", value_parser = Start::parse)]
        from: Option<Start>,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Change an alert's condition, times or destination; its keys keep their states
    ///
    /// Example:
    ///   braid alert update hot --when 'temp > 35' --resolve-after 5m
    #[command(verbatim_doc_comment)]
    Update(edit::Update<Flags>),
    Test(Box<trial::Args>),
    #[command(flatten)]
    Shared(Verb),
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Create { creation, by, into, from, flags } => {
            let start_ms = match from {
                Some(Start::Latest) => Some(braid_env::time::wall_ms()),
                Some(from) => edit::start_ms(from)?,
                None => None,
            };
            let spec = Alert {
                stream: creation.stream.clone(),
                output_stream: into.unwrap_or_else(|| default_output(&creation.stream)),
                start_ms,
                by,
                ..Default::default()
            };
            edit::create(creation, spec, &*flags, endpoints, format).await
        }
        Command::Update(update) => edit::update(update, endpoints, format).await,
        Command::Test(args) => trial::run(*args, endpoints, format).await,
        Command::Shared(Verb::List { stream }) => list::run(stream.as_deref(), endpoints, format).await,
        Command::Shared(verb) => resource::run(Alert::KIND, verb, endpoints, format).await,
    }
}

fn default_output(stream: &str) -> String {
    format!("{stream}.alerts")
}
