//! The verbs that deliveries, triggers, queries, channels and sources share. Each kind adds only the flags that make its spec.

pub mod copy;
pub mod edit;
mod failures;
mod lifecycle;
pub mod remote;
pub mod replay;
pub mod report;
pub mod reset;
pub mod resolve;
pub mod secrets;
mod slot;
pub mod snapshot;
pub mod verify;

use std::time::Duration;

use braid_client::{Client, Resource, Resources};
use braid_pipeline::{Kind, SpecError, Uses};

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::Format;
use crate::output::watch::Watch;
use crate::units::tag::parse_tag;

/// Workers report twice a second.
const POLL: Duration = Duration::from_millis(200);

#[derive(clap::Subcommand)]
pub enum Verb {
    /// List them, with their state
    List {
        /// Only those that read this stream
        #[arg(long)]
        stream: Option<String>,
    },
    /// Show its state, lag, totals, settings and workers
    Describe {
        /// Its name
        name: String,
        #[command(flatten)]
        watch: Watch,
    },
    /// Stop reading, and wait until the workers have stopped
    ///
    /// Its position is kept. Records wait in the stream until retention removes them.
    Pause(Change),
    /// Continue where it was paused
    Resume(Change),
    /// Show the failed records that were not replayed yet, with the reasons
    Errors {
        /// Its name
        name: String,
        /// Stop after N failures
        #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
    },
    /// Send the failed records again, with the current settings
    ///
    /// Waits, and says how many were delivered. Exit code 1 if some failed again: the next replay sends only those.
    /// Sources, alerts, and queries with windows have no replay.
    Replay(replay::Args),
    /// Set and remove its tags
    Tag {
        /// Its name
        name: String,
        /// Tags to set
        #[arg(value_name = "KEY=VALUE", value_parser = parse_tag, required_unless_present = "remove")]
        tags: Vec<(String, String)>,
        /// Remove the tag with this key; repeat it for several
        #[arg(long, value_name = "KEY")]
        remove: Vec<String>,
    },
    /// Delete it, with its position and its error stream
    ///
    /// On a terminal, it shows what would be lost and asks first. Elsewhere, it needs --yes if records would be
    /// lost. Delivered records stay at the destination. A source's stream stays, and a worker drops its replication slot.
    Delete {
        /// Its name
        name: String,
        /// Don't ask
        #[arg(long, short)]
        yes: bool,
        /// For a source whose database is gone: don't wait until its replication slot is dropped
        #[arg(long)]
        keep_slot: bool,
    },
}

#[derive(clap::Args)]
pub struct Change {
    /// Its name
    pub name: String,
    /// Return immediately, without waiting for the workers
    #[arg(long)]
    pub no_wait: bool,
}

/// A connection for commands on one kind of resource.
pub struct Admin {
    kind: &'static str,
    pub client: Client,
    pub resources: Resources,
    pub format: Format,
}

impl Admin {
    pub async fn connect(kind: &'static str, endpoints: &Endpoints, format: Format) -> Result<Admin, Failure> {
        let client = endpoints.connect().await?;
        Ok(Admin { kind, resources: client.resources(kind), client, format })
    }

    fn for_kind(&self, kind: &'static str) -> Admin {
        Admin { kind, resources: self.client.resources(kind), client: self.client.clone(), format: self.format }
    }

    pub async fn fetch(&self, name: &str) -> Result<Resource, Failure> {
        self.resources.describe(name).await.map_err(|error| self.with_list_hint(error.into()))
    }

    fn with_list_hint(&self, failure: Failure) -> Failure {
        if failure.exit != Exit::NotFound {
            return failure;
        }
        failure.hint(format!("`braid {} list` shows those that exist.", self.kind))
    }

    fn timeout(&self) -> Duration {
        self.client.options().call_timeout
    }
}

pub async fn run(kind: &'static str, verb: Verb, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let admin = Admin::connect(kind, endpoints, format).await?;
    match verb {
        Verb::List { stream } => admin.list(stream.as_deref()).await,
        Verb::Describe { name, watch } => watch.run(format, || admin.describe(&name, Some(watch))).await,
        Verb::Pause(change) => admin.pause(&change).await,
        Verb::Resume(change) => {
            let resumed = admin.resources.resume(&change.name).await?;
            admin.conclude(resumed, "Resumed", change.no_wait).await
        }
        Verb::Errors { name, limit } => admin.errors(&name, limit).await,
        Verb::Replay(args) => admin.replay(&args).await,
        Verb::Tag { name, tags, remove } => {
            admin.resources.tag(&name, tags.into_iter().collect(), remove).await?;
            admin.describe(&name, None).await
        }
        Verb::Delete { name, yes, keep_slot } => admin.delete(&name, yes, keep_slot).await,
    }
}

/// What a resource reads and writes. `None` if its spec is newer than this program.
fn uses(resource: &Resource) -> Option<Uses> {
    Some((Kind::named(&resource.kind)?.check)(&resource.spec, None, 0).ok()?.uses)
}

fn too_new(error: SpecError) -> Failure {
    braid_admin::Error::from(error).into()
}
