//! `braid thing`: the registry of devices. `certificates` writes their files, and `policy` has their rights.

mod ca;
mod certificates;
mod identity;
mod import;
mod lwm2m;
mod policy;
mod status;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use braid_devices::credentials::CredentialChange;
use braid_devices::registry::{Registry, RegistryError, Thing, ThingChange, Watch};
use braid_devices::shadow::Shadow;
use braid_devices::table::{Listing, Stored, TableError};
use clap::Subcommand;
use serde_json::json;

use self::identity::{CertificateArgs, Identity, read_password};
use self::status::CredentialStatus;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::confirm::confirm;
use crate::output::terminal::escaped;
use crate::output::{Format, print_json, print_line, print_result, print_table, print_warning, table};
use crate::units::time::{duration_text, parse_duration, utc};

/// Register devices, and give them certificates
#[derive(Subcommand)]
pub enum Command {
    /// Register devices, and write their certificates and keys
    ///
    /// By default a device may use the topics that have its name as their second level, and its own shadow.
    ///
    /// Examples:
    ///   braid thing create pump-1 --attribute site=north --silent-after 10m
    ///   braid thing create dashboard --policy all-topics
    ///   braid thing create sensor-{1..500} --dir fleet
    ///   braid thing create plugs --password-file plugs.txt --policy all-topics
    #[command(verbatim_doc_comment)]
    #[command(mut_group("lwm2m", |group| group.conflicts_with_all(["identity", "password_file", "dir"])))]
    Create {
        /// The things' names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Where to write NAME.pem, NAME.key and devices-ca.pem
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        certificate: CertificateArgs,
        /// Log in with the password in this file, not with a certificate; - is standard input
        #[arg(long, value_name = "FILE", conflicts_with = "identity")]
        password_file: Option<PathBuf>,
        #[command(flatten)]
        lwm2m: lwm2m::CredentialArgs,
    },
    /// Register a thing for each row of a CSV file
    ///
    /// The columns are name; policy and silent_after; and password, psk, csr or certificate, without which a thing gets a new key.
    /// Other columns are attributes. You can run it again: things that exist keep their credentials.
    Import(import::Args),
    /// List the things
    List,
    /// Show a thing, with its shadow
    Describe {
        /// The thing's name
        name: String,
    },
    /// Change a thing's attributes, policy, watch or password; its connections follow
    Update {
        /// The thing's name
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Drop its policy, which leaves it its own topics
        #[arg(long, conflicts_with = "policy")]
        own_topics: bool,
        /// Send no event when it is silent
        #[arg(long, conflicts_with = "silent_after")]
        no_silence_event: bool,
        /// Set the password in this file; - is standard input
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        #[command(flatten)]
        lwm2m: lwm2m::CredentialArgs,
    },
    /// Disconnect a thing, and refuse its credentials from now on
    Revoke {
        /// The thing's name
        name: String,
        /// Only the certificate with this id, which `describe` shows
        #[arg(long, value_name = "ID")]
        certificate_id: Option<String>,
        /// Only its password
        #[arg(long, conflicts_with = "certificate_id")]
        only_password: bool,
    },
    /// Give a thing a new certificate, which revokes the old one
    Certify {
        /// The thing's name
        name: String,
        /// Where to write NAME.pem, NAME.key and devices-ca.pem
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        #[command(flatten)]
        certificate: CertificateArgs,
        /// Keep the old certificate valid, until you revoke it
        #[arg(long)]
        keep_old: bool,
    },
    /// Revoke a thing, and delete it with its shadows, sessions and retained messages
    Delete {
        /// The thing's name
        name: String,
        /// Don't ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Encrypt the stored key of the devices' CA with the cluster's newest key
    ///
    /// Devices and gateways notice nothing. A new CA is encrypted from the start, if the nodes have a cluster key.
    EncryptCa,
    /// Move the devices of an upgraded cluster to the partitioned store
    ///
    /// It enables QoS 2, shared subscriptions, sessions of seven days, and fleets beyond 32 MiB. The gateways disconnect their
    /// devices until it is done. Gateways of the release 0c94f23 can't run afterwards. If it is interrupted, run it again.
    Migrate {
        /// Don't ask
        #[arg(long, short)]
        yes: bool,
    },
    #[command(flatten)]
    Lwm2m(lwm2m::Command),
    #[command(subcommand)]
    Ca(ca::Command),
    #[command(subcommand)]
    Policy(policy::Command),
}

#[derive(clap::Args, Clone)]
pub struct Settings {
    /// An attribute; repeat it for several. An empty value removes it
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_attribute)]
    attribute: Vec<(String, String)>,
    /// An IoT policy's name, or all-topics, in place of its own topics
    #[arg(long, value_name = "NAME")]
    policy: Option<String>,
    /// Send an event when it has published nothing for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_silence)]
    silent_after: Option<u64>,
}

fn parse_attribute(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    pair.map(|(key, value)| (key.into(), value.into())).ok_or_else(|| "expected KEY=VALUE".into())
}

fn parse_silence(text: &str) -> Result<u64, String> {
    let whole = Some(parse_duration(text)?).filter(|span| span.as_secs() > 0 && span.subsec_nanos() == 0);
    whole.map(|span| span.as_secs()).ok_or_else(|| "expected whole seconds, at least 1s".into())
}

impl From<Settings> for ThingChange {
    fn from(Settings { attribute, policy, silent_after }: Settings) -> ThingChange {
        let (policy, silent_after_s) = (policy.map(Some), silent_after.map(Some));
        ThingChange { attributes: attribute, policy, silent_after_s, ..ThingChange::default() }
    }
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    if let Command::Import(args) = command {
        return import::run(args, endpoints, format).await;
    }
    let registry = open_registry(endpoints).await?;
    match command {
        Command::Import(_) => unreachable!("it may run without a cluster"),
        Command::Lwm2m(command) => lwm2m::run(command, &registry, format).await,
        Command::Create { names, settings, lwm2m, .. } if lwm2m.is_given() => {
            lwm2m.create(&registry, &names, settings.into(), format).await
        }
        Command::Create { names, dir, settings, certificate, password_file, .. } => {
            let identity = match password_file {
                Some(file) => Identity::Password(read_password(&file)?),
                None => certificate.read()?,
            };
            certificates::create(&registry, &names, &dir, &identity, &settings.into(), format).await
        }
        Command::Certify { name, dir, certificate, keep_old } => {
            certificates::certify(&registry, &name, &dir, &certificate.read()?, keep_old, format).await
        }
        Command::Ca(command) => ca::run(command, &registry, format).await,
        Command::EncryptCa => certificates::encrypt_ca(&registry, format).await,
        Command::Migrate { yes } => migrate(&registry, yes, format).await,
        Command::List => list(&registry, format).await,
        Command::Describe { name } => describe(&registry, &name, format).await,
        Command::Update { name, settings, own_topics, no_silence_event, password_file, lwm2m } => {
            let mut change = ThingChange::from(settings);
            change.policy = change.policy.or(own_topics.then_some(None));
            change.silent_after_s = change.silent_after_s.or(no_silence_event.then_some(None));
            if let Some(file) = password_file {
                change.credentials.push(certificates::set_password(read_password(&file)?).await?);
            }
            change.credentials.extend(lwm2m.change(&registry, &name).await?);
            registry.update_thing(&name, &change).await?;
            describe(&registry, &name, format).await
        }
        Command::Revoke { name, certificate_id: None, only_password: false } => {
            let revocation = ThingChange { credentials: vec![CredentialChange::Revoke], ..ThingChange::default() };
            registry.update_thing(&name, &revocation).await?;
            Ok(match format {
                Format::Json => print_json(&json!({ "thing": name, "revoked": true })),
                Format::Table => {
                    print_line(&format!("Revoked {name}. For a new certificate: braid thing certify {name} --dir DIR"))
                }
            }?)
        }
        Command::Revoke { name, certificate_id, .. } => revoke_one(&registry, &name, certificate_id, format).await,
        Command::Delete { name, yes } => {
            registry.require::<Thing>(&name).await?;
            if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
                confirm(&format!("Delete {name} with its shadows? Its certificate will never work again.")).await?;
            }
            registry.delete_thing(&name).await?;
            print_deleted("thing", &name, format)
        }
        Command::Policy(command) => policy::run(command, &registry, format).await,
    }
}

async fn migrate(registry: &Registry, yes: bool, format: Format) -> Result<(), Failure> {
    if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
        confirm("Disconnect all devices while their state moves? This can't be undone.").await?;
    }
    let moved = registry.migrate().await?;
    Ok(match format {
        Format::Json => print_json(&json!({ "migrated": true, "items_moved": moved })),
        Format::Table => print_line(&format!("The devices are in the partitioned store. Items moved: {moved}.")),
    }?)
}

/// Without a certificate's id, it revokes the password.
async fn revoke_one(registry: &Registry, name: &str, id: Option<String>, format: Format) -> Result<(), Failure> {
    let thing = registry.get::<Thing>(name).await?.document;
    let (what, has_it) = match &id {
        Some(id) => (format!("certificate {id}"), thing.certificates().contains(&id.as_str())),
        None => ("password".into(), thing.password().is_some()),
    };
    // Also if it is gone: an earlier run may have stopped before it told the gateways.
    let credentials = vec![id.map_or(CredentialChange::RemovePassword, CredentialChange::RemoveCertificate)];
    registry.update_thing(name, &ThingChange { credentials, ..ThingChange::default() }).await?;
    if !has_it {
        return Err(Failure::new(Exit::NotFound, format!("{name} has no {what}")));
    }
    Ok(print_result(format, &format!("Revoked the {what} of {name}."), json!({ "thing": name, "revoked": true }))?)
}

pub async fn open_registry(endpoints: &Endpoints) -> Result<Registry, Failure> {
    Ok(Registry::new(endpoints.connect().await?)?)
}

pub fn print_deleted(kind: &str, name: &str, format: Format) -> Result<(), Failure> {
    Ok(match format {
        Format::Json => print_json(&json!({ kind: name, "deleted": true })),
        Format::Table => print_line(&format!("Deleted the {kind} {name}.")),
    }?)
}

/// Its state, when it was last seen, its rights and its attributes.
fn cells(thing: &Thing, status: &CredentialStatus) -> [String; 4] {
    [
        status.state.into(),
        thing.seen_s.map_or("never".into(), |seen_s| utc(seen_s * 1000)),
        status.rights_text(thing),
        Vec::from_iter(thing.attributes.iter().map(|(key, value)| escaped(&format!("{key}={value}")))).join(" "),
    ]
}

async fn list(registry: &Registry, format: Format) -> Result<(), Failure> {
    let Listing { readable: things, unreadable } = registry.list_each::<Thing>().await?;
    unreadable.iter().for_each(|thing| print_warning(&thing.to_string(), format));
    let certificates = registry.certificates_of(things.iter().map(|thing| &thing.document)).await?;
    let status = |thing: &Thing| CredentialStatus::new(thing, &certificates);
    if format == Format::Json {
        let to_json = |thing: &Stored<Thing>| status(&thing.document).added_to(thing.document.to_json(&thing.name));
        let things = Vec::from_iter(things.iter().map(to_json));
        return Ok(print_json(&json!({ "things": things }))?);
    }
    let mut rows = table(&["thing", "state", "last seen", "policy", "attributes"]);
    for Stored { name, document: thing, .. } in things {
        rows.add_row([name].into_iter().chain(cells(&thing, &status(&thing))));
    }
    Ok(print_table(&rows)?)
}

async fn describe(registry: &Registry, name: &str, format: Format) -> Result<(), Failure> {
    let thing = registry.get::<Thing>(name).await?.document;
    let silent_after_s = registry.table.get::<Watch>(name).await?.map(|watch| watch.document.silent_after_s);
    let shadow = registry.shadow(name).await?.as_ref().map(Shadow::with_delta);
    let (lwm2m_line, lwm2m_json) = lwm2m::describe(registry, name, &thing).await?.unzip();
    let status = CredentialStatus::new(&thing, &registry.certificates_of([&thing].into_iter()).await?);
    if format == Format::Json {
        let mut json = status.added_to(thing.to_json(name));
        json["silent_after_ms"] = json!(silent_after_s.map(|seconds| seconds.saturating_mul(1000)));
        json["shadow"] = json!(shadow);
        json["lwm2m"] = json!(lwm2m_json);
        return Ok(print_json(&json)?);
    }
    let [state, seen, policy, attributes] = cells(&thing, &status);
    let lines = [
        ("Thing", Some(format!("{name} ({state})"))),
        ("Certificate", thing.certificates().pop().map(|id| status.certificate_text(id))),
        ("Also valid", thing.certificates().into_iter().nth_back(1).map(|id| status.certificate_text(id))),
        ("Password", thing.password().map(|_| "set".into())),
        ("LwM2M", lwm2m_line),
        ("Created", Some(utc(thing.created_s * 1000))),
        ("Last seen", Some(seen)),
        ("Silent after", silent_after_s.map(|seconds| duration_text(Duration::from_secs(seconds)))),
        ("Policy", Some(policy)),
        ("Attributes", Some(attributes).filter(|text| !text.is_empty())),
        ("Shadow", shadow.map(|shadow| format!("{} (version {})", shadow["state"], shadow["version"]))),
    ];
    let mut lines = lines.into_iter().filter_map(|(label, value)| Some(format!("{label:<14}{}", value?)));
    Ok(lines.try_for_each(|line| print_line(&line))?)
}

impl From<TableError> for Failure {
    fn from(error: TableError) -> Failure {
        match error {
            TableError::NoTable => Failure::new(Exit::NotFound, error.to_string()),
            TableError::Conflict | TableError::Refused(_) | TableError::Denied(_) => {
                Failure::new(Exit::Refused, error.to_string())
            }
            TableError::Unavailable(_) => {
                Failure::new(Exit::Unknown, error.to_string()).hint("Look before you try again.")
            }
        }
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Failure {
        let message = error.to_string();
        match error {
            RegistryError::Invalid(_) => Failure::usage(message),
            RegistryError::NotFound(kind, _) => {
                let command = match kind {
                    "policy" => "thing policy",
                    "CA" => "thing ca",
                    kind => kind,
                };
                Failure::new(Exit::NotFound, message).hint(format!("`braid {command} list` shows those that exist."))
            }
            RegistryError::Refused(_) => Failure::new(Exit::Refused, message),
            RegistryError::Certificate(_) => Failure::failed(message),
            RegistryError::Table(error) => error.into(),
            RegistryError::Cluster(error) => error.into(),
        }
    }
}
