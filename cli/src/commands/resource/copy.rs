//! `--copy-to`: gives a source the delivery `NAME-copy`, which copies all its tables.
//!
//! Both specs are checked before either is stored.

use std::path::PathBuf;

use braid_admin::json::Pipeline;
use braid_admin::options;
use braid_client::{Client, NewResource, Reason, Resource, Secrets};
use braid_pipeline::{DatabaseCopy, Delivery, Destination, Message, Source, Spec, harm, secret};
use serde_json::json;

use super::edit::{Creation, Settings, Update, edit};
use super::resolve::request_reload;
use super::{Admin, too_new};
use crate::commands::{delivery, source};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json};

#[derive(clap::Args)]
#[command(next_help_heading = "A copy of the database")]
pub struct CopyFlags {
    /// Also copy all tables to postgres://USER@HOST/DATABASE, or as Iceberg tables to file:///DIR or s3://BUCKET/PATH
    #[arg(long, value_name = "URL", conflicts_with = "no_snapshot")]
    pub copy_to: Option<String>,
    /// Drop a column or a table of the copy when the source does [default: keep it]
    #[arg(long, requires = "copy_to")]
    copy_drops: bool,
    /// A file with the copy's password [default: the source's, if both have the same user and host]
    #[arg(long, value_name = "FILE", requires = "copy_to", conflicts_with = "copy_password_env")]
    copy_password_file: Option<PathBuf>,
    /// The environment variable with that password
    #[arg(long, value_name = "VARIABLE", requires = "copy_to")]
    copy_password_env: Option<String>,
    /// Another flag of `braid delivery create`, such as every=5s or s3-key-env=KEY; repeat it for several
    #[arg(long, value_name = "FLAG=VALUE", requires = "copy_to")]
    copy_option: Vec<String>,
}

/// The delivery, before it is stored.
struct Draft {
    name: String,
    spec: Delivery,
    secrets: Secrets,
    /// It has outlived a source of the same name, or the command is repeated.
    existing: Option<Resource>,
}

pub async fn create(
    creation: Creation,
    mut spec: Source,
    flags: &source::Flags,
    endpoints: &Endpoints,
    format: Format,
) -> Result<(), Failure> {
    let name = &creation.change.name;
    let secrets = edit(&mut spec, flags, &[])?;
    let admin = Admin::connect(Source::KIND, endpoints, format).await?;
    let mut draft = Draft::new(&admin, name, &mut spec, &secrets, &flags.copy).await?;
    draft.spec.start_ms.get_or_insert(0);
    if admin.resources.describe(name).await.is_err() {
        source::Flags::prepare(&mut spec, &admin.client, format).await?;
    }
    let source = admin.resources.create(name, creation.resource(&spec, secrets)).await?;
    let new = creation.resource(&draft.spec, draft.secrets.clone());
    let copy = draft.store(&admin, new).await.map_err(|failure| {
        failure.hint(format!("Source {name} is created. Add its copy: braid source update {name} --copy-to URL"))
    })?;
    conclude(&admin, (source, "Created"), copy, creation.change.no_wait).await
}

/// A new copy begins now, and then gets a snapshot of its own: the stream's may have expired.
pub async fn update(update: Update<source::Flags>, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let name = &update.change.name;
    let admin = Admin::connect(Source::KIND, endpoints, format).await?;
    let resource = admin.fetch(name).await?;
    let old = Source::from_bytes(&resource.spec).map_err(too_new)?;
    let mut spec = old.clone();
    let secrets = edit(&mut spec, &*update.settings, &update.unset)?;
    let draft = Draft::new(&admin, name, &mut spec, &secrets, &update.settings.copy).await?;
    source::Flags::complete_update(&mut spec, &old, resource.version);
    let is_new = draft.existing.is_none();
    if is_new {
        request_reload(&mut spec, resource.version);
    }
    let new = NewResource::new(draft.spec.encode_to_vec()).secrets(draft.secrets.clone()).refuse_harm(true);
    let copy = draft.store(&admin, new).await?;
    let source = admin.replace(&resource, &spec, secrets).await.map_err(|failure| {
        failure.hint(format!(
            "Delivery {name}-copy is stored. Repeat the command, then: braid source resolve {name} --reload"
        ))
    })?;
    if is_new {
        note(format, "The source sends a truncation and a new snapshot of each table, to all readers of its stream.");
    }
    conclude(&admin, (source, "Updated"), copy, update.change.no_wait).await
}

/// Refuses `delivery create --copy-of` if the source's records could never make a copy.
pub async fn check_source(spec: &Delivery, client: &Client) -> Result<(), Failure> {
    let Some(name) = spec.copied_source() else { return Ok(()) };
    let source = match client.resources(Source::KIND).describe(name).await {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => return Ok(()),
        found => Source::from_bytes(&found?.spec).map_err(too_new)?,
    };
    let refuse = |reason: String| Failure::usage(format!("--copy-of: source {name} {reason}"));
    if source.stream != spec.stream {
        return Err(refuse(format!("writes stream {}, not {}", source.stream, spec.stream)));
    }
    let mut needed = source.clone();
    track_for(&mut needed, spec);
    if needed != source {
        let flag = if spec.iceberg().is_some() { "--whole-rows" } else { "--track" };
        let hint = format!("First: braid source update {name} {flag}");
        return Err(refuse(format!("does not run with {flag}")).hint(hint));
    }
    Ok(())
}

impl Draft {
    /// Also turns on what the copy needs in `source`.
    async fn new(
        admin: &Admin,
        source_name: &str,
        source: &mut Source,
        source_secrets: &Secrets,
        flags: &CopyFlags,
    ) -> Result<Draft, Failure> {
        if source.no_snapshot {
            return Err(Failure::usage("--copy-to needs snapshots: add --unset no-snapshot"));
        }
        let name = format!("{source_name}-copy");
        let existing = match admin.for_kind(Delivery::KIND).fetch(&name).await {
            Err(failure) if failure.exit == Exit::NotFound => None,
            found => Some(found?),
        };
        let copy = DatabaseCopy { source: source_name.into(), ..DatabaseCopy::default() };
        let mut spec = Delivery { stream: source.stream.clone(), copy: Some(copy), ..Delivery::default() };
        let settings = flags.delivery_flags().await.map_err(of_the_copy)?;
        let mut secrets = edit(&mut spec, &settings, &[]).map_err(of_the_copy)?;
        if let Some(resource) = &existing {
            let mut old = Delivery::from_bytes(&resource.spec).map_err(too_new)?;
            if (old.copied_source(), &old.stream, url(&old)) != (spec.copied_source(), &spec.stream, url(&spec)) {
                let message = format!("--copy-to: delivery {name} exists, with another source, stream or destination");
                let hint = format!(
                    "For a second copy: braid delivery create NAME --copy-of {source_name} --stream S --to URL"
                );
                return Err(Failure::new(Exit::Refused, message).hint(hint));
            }
            edit(&mut old, &settings, &[]).map_err(of_the_copy)?;
            spec = old;
        } else if let Some(password) = source_secrets.get(secret::PASSWORD)
            && login(&source.url).is_some_and(|own| login(url(&spec)) == Some(own))
        {
            secrets.entry(secret::PASSWORD.into()).or_insert_with(|| password.clone());
        }
        settings.resolve(&mut spec, &admin.client, false).await.map_err(of_the_copy)?;
        if let Some(harm) = harm::of_delivery(&spec, source_name, source) {
            return Err(Failure::usage(format!("--copy-to: {harm}")));
        }
        track_for(source, &spec);
        Ok(Draft { name, spec, secrets, existing })
    }

    /// `new` is for a delivery that doesn't exist. Also returns what was done.
    async fn store(self, admin: &Admin, new: NewResource) -> Result<(Resource, &'static str), Failure> {
        let deliveries = admin.for_kind(Delivery::KIND);
        Ok(match &self.existing {
            Some(old) => (deliveries.replace(old, &self.spec, self.secrets).await?, "Updated"),
            None => (deliveries.resources.create(&self.name, new).await?, "Created"),
        })
    }
}

impl CopyFlags {
    async fn delivery_flags(&self) -> Result<delivery::Flags, Failure> {
        let given = [
            self.copy_to.as_ref().map(|url| format!("to={url}")),
            self.copy_drops.then(|| "drops".into()),
            self.copy_password_file.as_ref().map(|file| format!("password-file={}", file.display())),
            self.copy_password_env.as_ref().map(|variable| format!("password-env={variable}")),
        ];
        let all = Vec::from_iter(given.into_iter().flatten().chain(self.copy_option.iter().cloned()));
        let mut flags: delivery::Flags = options::parse(&all)?;
        flags.complete().await?;
        Ok(flags)
    }
}

/// Its message names a flag of `delivery create`.
fn of_the_copy(failure: Failure) -> Failure {
    failure.prefixed("for the copy, ")
}

fn track_for(source: &mut Source, copy: &Delivery) {
    source.tracking.get_or_insert_default().whole_rows |= copy.iceberg().is_some();
}

fn url(spec: &Delivery) -> &str {
    match &spec.destination {
        Some(Destination::Postgres(database)) => &database.url,
        Some(Destination::Files(files)) => &files.url,
        _ => "",
    }
}

/// The `USER@HOST` of a PostgreSQL URL that has passed its checks.
fn login(url: &str) -> Option<&str> {
    let authority = url.strip_prefix("postgres")?.split('/').nth(2)?;
    let with_port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    Some(with_port.map_or(authority, |(login, _)| login))
}

/// Each resource comes with what was done to it. In JSON, the delivery is the source's member `copy`.
async fn conclude(
    sources: &Admin,
    (mut source, source_done): (Resource, &str),
    (mut copy, copy_done): (Resource, &str),
    no_wait: bool,
) -> Result<(), Failure> {
    let deliveries = sources.for_kind(Delivery::KIND);
    let source_state = sources.settle(&mut source, no_wait).await;
    let copy_state = deliveries.settle(&mut copy, no_wait).await;
    if sources.format == Format::Json {
        let mut both = json!(Pipeline::new(&source, &source_state));
        both["copy"] = json!(Pipeline::new(&copy, &copy_state));
        return Ok(print_json(&both)?);
    }
    sources.print_outcome(&source, &source_state, source_done)?;
    deliveries.print_outcome(&copy, &copy_state, copy_done)
}
