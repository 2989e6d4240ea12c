//! `create` and `update`: applies flags to a spec, checks it here so that errors name flags, and stores it.

use braid_admin::options::{self, Reset};
use braid_client::{Client, NewResource, Resource, ResourceUpdate, Secrets};
use braid_pipeline::{Kind, Spec};
use clap::builder::PossibleValuesParser;

use super::secrets::{self, Source};
use super::{Admin, Change, report, too_new, uses};
use crate::commands::get::Start;
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note};
use crate::units::tag::parse_tag;

/// The flags that both `create` and `update` of one kind take.
pub trait Settings {
    type Spec: Spec + Clone + PartialEq + 'static;

    /// The values of `--unset`.
    const RESETS: &'static [(&'static str, Reset<Self::Spec>)];
    /// The fields of the spec whose flags have other names.
    const FLAGS: &'static [(&'static str, &'static str)];

    /// Changes only what was given.
    fn apply(&self, spec: &mut Self::Spec) -> Result<(), Failure>;

    fn secrets(&self) -> Vec<Source<'_>>;

    /// Adds what the spec takes from the cluster.
    async fn resolve(&self, _spec: &mut Self::Spec, _client: &Client, _is_new: bool) -> Result<(), Failure> {
        Ok(())
    }

    /// The last step before the spec is stored: for checks that need another program.
    async fn prepare(_spec: &mut Self::Spec, _client: &Client, _format: Format) -> Result<(), Failure> {
        Ok(())
    }

    /// Adds what an update from `old` entails. `version` is the old one's.
    fn complete_update(_spec: &mut Self::Spec, _old: &Self::Spec, _version: u64) {}

    /// Says what a new resource misses because it begins at `start_ms`.
    async fn warn_of_start(_spec: &Self::Spec, _start_ms: u64, _client: &Client, _format: Format) {}

    fn unset_parser() -> PossibleValuesParser {
        PossibleValuesParser::new(Self::RESETS.iter().map(|(flag, _)| flag))
    }
}

#[derive(clap::Args)]
pub struct Creation {
    #[command(flatten)]
    pub(super) change: Change,
    /// The stream to read
    #[arg(long)]
    pub stream: String,
    /// Create it paused
    #[arg(long)]
    paused: bool,
    /// A tag; repeat it for several
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
}

#[derive(clap::Args)]
pub struct Update<S: Settings + clap::Args> {
    #[command(flatten)]
    pub(super) change: Change,
    /// Reset these settings to their defaults, before the other flags apply
    #[arg(long, value_name = "FLAG", value_delimiter = ',', value_parser = S::unset_parser())]
    pub(super) unset: Vec<String>,
    #[command(flatten)]
    pub settings: Box<S>,
}

impl Creation {
    pub(super) fn resource(&self, spec: &impl Spec, secrets: Secrets) -> NewResource {
        NewResource::new(spec.encode_to_vec())
            .secrets(secrets)
            .tags(self.tags.iter().cloned().collect())
            .paused(self.paused)
            .refuse_harm(true)
    }
}

pub async fn create<S: Settings>(
    creation: Creation,
    mut spec: S::Spec,
    settings: &S,
    endpoints: &Endpoints,
    format: Format,
) -> Result<(), Failure> {
    let secrets = edit(&mut spec, settings, &[])?;
    let admin = Admin::connect(S::Spec::KIND, endpoints, format).await?;
    settings.resolve(&mut spec, &admin.client, true).await?;
    // It may create a stream, which a name that is taken would leave behind.
    if admin.resources.describe(&creation.change.name).await.is_err() {
        S::prepare(&mut spec, &admin.client, format).await?;
    }
    let created = admin.resources.create(&creation.change.name, creation.resource(&spec, secrets)).await?;
    if let Some(uses) = uses(&created).filter(|_| Kind::named(S::Spec::KIND).is_some_and(Kind::reads_stream)) {
        let earlier = if uses.start_ms > 0 { "; earlier records are skipped" } else { "" };
        let start = report::start_text(uses.start_ms);
        S::warn_of_start(&spec, uses.start_ms, &admin.client, format).await;
        note(format, &format!("It reads stream {} from {start}{earlier} (--from).", created.source));
    }
    admin.conclude(created, "Created", creation.change.no_wait).await
}

pub async fn update<S: Settings + clap::Args>(
    Update { change: Change { name, no_wait }, unset, settings }: Update<S>,
    endpoints: &Endpoints,
    format: Format,
) -> Result<(), Failure> {
    let admin = Admin::connect(S::Spec::KIND, endpoints, format).await?;
    let resource = admin.fetch(&name).await?;
    let old = S::Spec::from_bytes(&resource.spec).map_err(too_new)?;
    let mut spec = old.clone();
    let secrets = edit(&mut spec, &*settings, &unset)?;
    settings.resolve(&mut spec, &admin.client, false).await?;
    S::complete_update(&mut spec, &old, resource.version);
    // Any update makes the caller the owner, which may end a denial.
    if spec == old && secrets.is_empty() && resource.denied.is_none() {
        return admin.conclude(resource, "Nothing to change in", no_wait).await;
    }
    S::prepare(&mut spec, &admin.client, format).await?;
    admin.conclude(admin.replace(&resource, &spec, secrets).await?, "Updated", no_wait).await
}

impl Admin {
    pub async fn replace(&self, old: &Resource, spec: &impl Spec, secrets: Secrets) -> Result<Resource, Failure> {
        let update = ResourceUpdate::new(old.version, spec.encode_to_vec()).secrets(secrets).refuse_harm(true);
        Ok(self.resources.update(&old.name, update).await?)
    }
}

/// Applies `--unset` and then the other flags. Returns the secrets that change.
pub fn edit<S: Settings>(spec: &mut S::Spec, settings: &S, unset: &[String]) -> Result<Secrets, Failure> {
    options::unset(spec, S::RESETS, unset)?;
    settings.apply(spec)?;
    let uses = options::check(spec, S::FLAGS)?;
    let removed = unset.iter().flat_map(|flag| secrets::names(flag));
    let mut changed = Secrets::from_iter(removed.map(|name| (name.to_string(), String::new())));
    for source in settings.secrets() {
        changed.extend(source.read(&uses.secrets)?);
    }
    Ok(changed)
}

/// Gives a PostgreSQL URL without a user the one that `psql` would take.
pub fn with_default_user(url: &str) -> String {
    match (url.split_once("://"), std::env::var("PGUSER").or_else(|_| std::env::var("USER"))) {
        (Some((scheme @ ("postgres" | "postgresql"), rest)), Ok(user)) if !rest.contains('@') => {
            format!("{scheme}://{user}@{rest}")
        }
        _ => url.to_owned(),
    }
}

/// A spec's `start_ms` for `--from`.
pub fn start_ms(from: Start) -> Result<Option<u64>, Failure> {
    match from {
        Start::TrimHorizon => Ok(Some(0)),
        Start::Latest => Ok(None),
        Start::Time(time) => Ok(Some(time.unix_ms())),
        Start::Sequence(_) => Err(Failure::usage("--from: give trim-horizon, latest or a time, not a sequence number")),
    }
}
