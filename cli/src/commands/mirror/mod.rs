//! `braid mirror`: the flags that make a mirror's spec, and the verbs that it shares with other resources.

mod fence;
mod promote;
mod status;

use braid_admin::options::Reset;
use braid_admin::resources::State;
use braid_client::NewResource;
use braid_env::time::wall_ms;
use braid_pipeline::{Message, Mirror, Spec};
use braid_stream::StreamName;
use braid_stream::catalog::ResourceKey;

use super::resource::edit::{self, Settings};
use super::resource::remote::RemoteFlags;
use super::resource::{self, Admin, Change, Verb, secrets};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::watch::Watch;
use crate::output::{Format, note};

/// Keep exact, read-only copies of another cluster's streams, and switch to them
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a mirror at the second site, and say whether a worker runs it
    ///
    /// The copies have the same shards and sequence numbers. Schemas, producers' numbers and consumers' positions follow.
    ///
    /// Examples:
    ///   braid mirror create dr --from https://site-a:7070 --stream orders \
    ///     --remote-ca site-a.pem --remote-key-file site-a.key
    ///   braid mirror create dr --from 10.1.0.1,10.1.0.2 --stream 'shop-*'
    #[command(verbatim_doc_comment)]
    #[command(mut_arg("from", |from| from.required(true)), mut_arg("stream", |stream| stream.required(true)))]
    #[command(mut_arg("remove_stream", |flag| flag.hide(true)), mut_arg("remove_kcl", |flag| flag.hide(true)))]
    Create {
        #[command(flatten)]
        change: Change,
        /// Put this before the name of each copy. The copies keep it after a promotion, also on the way back
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Change the given settings of a mirror
    Update(edit::Update<Flags>),
    /// List them, with their state and lag
    List,
    /// Show its state, its lag and its streams
    #[command(visible_alias = "describe")]
    Status {
        /// Its name
        name: String,
        #[command(flatten)]
        watch: Watch,
    },
    Promote(promote::Args),
    Fence(fence::Args),
    /// Continue after records that the source no longer has
    ///
    /// This accepts the loss of any record that has arrived so far, in all of the mirror's streams, also in those that are
    /// added later. The status shows only one gap, and the mirror does not report the others.
    ///
    /// Offsets have no gaps, so each shard that lacks records gives up its earlier ones here.
    Resolve {
        #[command(flatten)]
        change: Change,
        /// Accept every gap among the records that have arrived so far
        #[arg(long, required = true)]
        accept_gap: bool,
    },
    /// Stop copying, and wait until the worker has stopped
    Pause(Change),
    /// Continue where it was paused
    Resume(Change),
    /// Delete it. Its streams stay, and stay read-only unless they were promoted
    Delete {
        /// Its name
        name: String,
        /// Don't ask
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(clap::Args)]
pub struct Flags {
    /// The source's nodes, separated by commas: HOST, HOST:PORT or `https://HOST:PORT`. The worker connects to these alone
    #[arg(long, value_name = "ENDPOINTS")]
    from: Option<String>,
    /// Add a stream, or all that match a pattern such as 'shop-*', except resources' own error streams; repeat it for several
    #[arg(long, value_name = "STREAM")]
    stream: Vec<String>,
    /// Stop copying a stream or a pattern. The copies stay
    #[arg(long, value_name = "STREAM")]
    remove_stream: Vec<String>,
    /// Copy the checkpoints of a KCL application, too. With several streams, say which one it reads
    #[arg(long, value_name = "APPLICATION[=STREAM]")]
    kcl: Vec<String>,
    /// Stop copying an application's checkpoints
    #[arg(long, value_name = "APPLICATION")]
    remove_kcl: Vec<String>,
    #[command(flatten)]
    remote: RemoteFlags,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let shared = |verb| resource::run(Mirror::KIND, verb, endpoints, format);
    let admin = || Admin::connect(Mirror::KIND, endpoints, format);
    match command {
        Command::Create { change, prefix, flags } => {
            let name = StreamName::parse(&change.name).map_err(|error| Failure::usage(format!("NAME: {error}")))?;
            let lease_stream = ResourceKey::new(Mirror::KIND, name).own_source().to_string();
            let mut spec = Mirror { lease_stream, prefix: prefix.unwrap_or_default(), ..Mirror::default() };
            let secrets = edit::edit(&mut spec, &*flags, &[])?;
            let admin = admin().await?;
            let created = admin.resources.create(&change.name, NewResource::new(spec.encode_to_vec()).secrets(secrets));
            admin.conclude(created.await?, "Created", change.no_wait).await
        }
        Command::Update(update) => edit::update(update, endpoints, format).await,
        Command::List => status::list(&admin().await?).await,
        Command::Status { name, watch } => {
            let admin = admin().await?;
            watch.run(format, || status::show(&admin, &name, watch)).await
        }
        Command::Promote(args) => promote::run(&admin().await?, args).await,
        Command::Fence(args) => fence::run(&endpoints.connect().await?, args, format).await,
        Command::Resolve { change, accept_gap: _ } => accept_gap(&admin().await?, &change).await,
        Command::Pause(change) => shared(Verb::Pause(change)).await,
        Command::Resume(change) => shared(Verb::Resume(change)).await,
        Command::Delete { name, yes } => {
            shared(Verb::Delete { name, yes, keep_slot: false }).await?;
            note(
                format,
                "Its streams stay. To let one that is read-only take writes: braid mirror promote --force --stream S",
            );
            Ok(())
        }
    }
}

async fn accept_gap(admin: &Admin, Change { name, no_wait }: &Change) -> Result<(), Failure> {
    let resource = admin.fetch(name).await?;
    let state = State::new(&resource);
    if !state.reason().is_some_and(|reason| reason.contains("--accept-gap")) {
        return Err(Failure::new(Exit::Refused, format!("mirror {name} does not wait for --accept-gap ({state})")));
    }
    let spec = Mirror::from_bytes(&resource.spec).map_err(braid_admin::Error::from)?;
    let spec = Mirror { accepted_gaps_ms: wall_ms(), ..spec };
    admin.conclude(admin.replace(&resource, &spec, Default::default()).await?, "Resolved", *no_wait).await
}

impl Settings for Flags {
    type Spec = Mirror;

    const RESETS: &'static [(&'static str, Reset<Mirror>)] = &[
        ("remote-key", |_| true),
        ("remote-ca", |spec| {
            spec.source.get_or_insert_default().ca.clear();
            true
        }),
    ];
    const FLAGS: &'static [(&'static str, &'static str)] =
        &[("endpoints", "from"), ("streams", "stream"), ("ca", "remote-ca"), ("kcl_applications", "kcl")];

    fn apply(&self, spec: &mut Mirror) -> Result<(), Failure> {
        let source = spec.source.get_or_insert_default();
        if let Some(endpoints) = &self.from {
            source.set_endpoints(endpoints);
        }
        self.remote.apply(Some(source))?;
        let changes_streams = !self.stream.is_empty() || !self.remove_stream.is_empty();
        if changes_streams && spec.promotion.is_some() {
            return Err(Failure::usage("the mirror is promoted, and copies no other streams: create another one"));
        }
        for stream in &self.remove_stream {
            let index = spec.streams.iter().position(|known| known == stream);
            spec.streams.remove(index.ok_or_else(|| Failure::usage(format!("--remove-stream: it has no {stream}")))?);
        }
        for stream in &self.stream {
            spec.streams.extend((!spec.streams.contains(stream)).then(|| stream.clone()));
        }
        for application in &self.remove_kcl {
            let removed = spec.kcl_applications.remove(application);
            removed.ok_or_else(|| Failure::usage(format!("--remove-kcl: it has no {application}")))?;
        }
        for entry in &self.kcl {
            let (application, stream) = match (entry.split_once('='), &spec.streams[..]) {
                (Some(pair), _) => pair,
                (None, [only]) if !spec.has_pattern() => (entry.as_str(), only.as_str()),
                (None, _) => return Err(Failure::usage(format!("--kcl: say which stream it reads: {entry}=STREAM"))),
            };
            spec.kcl_applications.insert(application.to_owned(), stream.to_owned());
        }
        Ok(())
    }

    fn secrets(&self) -> Vec<secrets::Source<'_>> {
        vec![self.remote.key.source()]
    }
}

/// With the exit code of the call that has failed, if one has.
pub fn failure(error: braid_mirror::MirrorError) -> Failure {
    match error {
        braid_mirror::MirrorError::Call { error, .. } => error.into(),
        error => Failure::failed(error.to_string()),
    }
}
