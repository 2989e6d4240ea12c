//! `braid thing read|write|execute|observe`, and the credentials of LwM2M devices.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use braid_devices::credentials::CredentialChange;
use braid_devices::lwm2m::content::{self, Path, Type};
use braid_devices::lwm2m::credential::{Credential, PskCipher, parse_psk};
use braid_devices::lwm2m::{Device, Operation, Outcome, Reply, Request};
use braid_devices::registry::{Registry, Thing, ThingChange};
use braid_devices::{new_uuid, now_s};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::{Value, json};

use super::identity::parse_file;
use crate::exit::{Exit, Failure};
use crate::output::terminal::escaped;
use crate::output::{Format, print_result};
use crate::units::time::parse_duration;

/// All of a device's requests are in one item.
const VALUE_BYTES_MAX: usize = 1_024;
const QUEUE_EXPIRY_S: u64 = 7 * 86_400;
const POLL: Duration = Duration::from_millis(100);

#[derive(clap::Subcommand)]
pub enum Command {
    /// Read an object, an instance or a resource of an LwM2M device
    Read(TypedTarget),
    /// Write a resource of an LwM2M device
    Write {
        #[command(flatten)]
        target: TypedTarget,
        /// The value; in base64 for the type opaque
        #[arg(allow_hyphen_values = true, value_parser = parse_value)]
        value: String,
    },
    /// Execute a resource of an LwM2M device, at most once
    Execute {
        #[command(flatten)]
        target: Target,
        /// Its arguments, such as 0='on'
        #[arg(value_parser = parse_value)]
        arguments: Option<String>,
    },
    /// Have an LwM2M device report a path's values to rules from now on
    Observe {
        #[command(flatten)]
        target: TypedTarget,
        /// The shortest time between two reports
        #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
        min_period: Option<u64>,
        /// The longest time between two reports
        #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
        max_period: Option<u64>,
        /// End the observation
        #[arg(long, conflicts_with_all = ["min_period", "max_period", "value_type", "wait", "queue"])]
        cancel: bool,
    },
}

#[derive(clap::Args)]
pub struct Target {
    /// The thing's name
    name: String,
    /// Such as /3/0/9
    #[arg(value_parser = str::parse::<Path>)]
    path: Path,
    /// How long to wait for the device
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_seconds)]
    wait: u64,
    /// Don't wait: keep the request for 7 days, and publish the response
    #[arg(long, conflicts_with = "wait")]
    queue: bool,
}

#[derive(clap::Args)]
pub struct TypedTarget {
    #[command(flatten)]
    target: Target,
    /// The value's type, for a resource that Braid doesn't know
    #[arg(long = "type", value_name = "TYPE", value_parser = types())]
    value_type: Option<Type>,
}

fn types() -> impl TypedValueParser<Value = Type> {
    let names = PossibleValuesParser::new(["string", "integer", "unsigned", "float", "boolean", "opaque"]);
    names.try_map(|name| serde_json::from_value::<Type>(name.into()))
}

fn parse_value(text: &str) -> Result<String, String> {
    if text.len() > VALUE_BYTES_MAX { Err(format!("the limit is {VALUE_BYTES_MAX} bytes")) } else { Ok(text.into()) }
}

fn parse_seconds(text: &str) -> Result<u64, String> {
    let whole = Some(parse_duration(text)?).filter(|span| span.subsec_nanos() == 0 && span.as_secs() <= QUEUE_EXPIRY_S);
    whole.map(|span| span.as_secs()).ok_or_else(|| "expected whole seconds, at most 7d".into())
}

pub async fn run(command: Command, registry: &Registry, format: Format) -> Result<(), Failure> {
    let (TypedTarget { target: Target { name, path, wait, queue }, value_type }, operation) = match command {
        Command::Read(target) => (target, Operation::Read),
        Command::Write { target, value } => {
            content::encode(&value, &target.target.path, target.value_type).map_err(Failure::usage)?;
            (target, Operation::Write { value })
        }
        // On another path, the same CoAP request would create or write an instance.
        Command::Execute { target, .. } if target.path.0.len() != 3 => {
            return Err(Failure::usage(format!("{} is not a resource, such as /3/0/4", target.path)));
        }
        Command::Execute { target, arguments } => {
            (TypedTarget { target, value_type: None }, Operation::Execute { arguments: arguments.unwrap_or_default() })
        }
        Command::Observe { target, cancel: true, .. } => return cancel(registry, target.target, format).await,
        Command::Observe { min_period: Some(min), max_period: Some(max), .. } if min > max => {
            return Err(Failure::usage("--min-period is longer than --max-period"));
        }
        Command::Observe { target, min_period, max_period, .. } => {
            let periods = [("pmin", min_period), ("pmax", max_period)].into_iter();
            let attributes = periods.filter_map(|(key, seconds)| Some(format!("{key}={}", seconds?))).collect();
            (target, Operation::Observe { attributes })
        }
    };
    // It expires by itself if this command is killed.
    let expires_s = now_s() + if queue { QUEUE_EXPIRY_S } else { wait + 2 };
    let request = Request { id: new_uuid(), path, operation, value_type, expires_s, is_queued: queue, is_sent: false };
    registry.submit_lwm2m_request(&name, &request).await?;
    let Request { id, path, operation, .. } = request;
    if queue {
        let text = format!("Queued the request {id}. Its response goes to $braid/lwm2m/{name}/response.");
        return Ok(print_result(format, &text, json!({ "thing": name, "path": path, "request_id": id }))?);
    }
    let values = match await_outcome(registry, &name, &id, Duration::from_secs(wait)).await? {
        Outcome::Done(values) => values,
        Outcome::NotFound => return Err(Failure::new(Exit::NotFound, format!("{name} has no {path}"))),
        Outcome::Failed(why) => return Err(Failure::new(Exit::Refused, why)),
        Outcome::Unknown => {
            return Err(Failure::new(Exit::Unknown, format!("{name} has not responded, but may have the request")));
        }
    };
    let show = |value: &Value| escaped(&value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let mut rows = Vec::from_iter(&values);
    rows.sort_by_key(|(path, _)| path.parse::<Path>());
    let text = match (operation, values.get(&path.to_string())) {
        (Operation::Read, Some(value)) => show(value),
        (Operation::Read, None) => {
            Vec::from_iter(rows.iter().map(|(path, value)| format!("{path:<15} {}", show(value)))).join("\n")
        }
        (Operation::Write { .. }, _) => format!("Wrote {path} of {name}."),
        (Operation::Execute { .. }, _) => format!("Executed {path} of {name}."),
        (Operation::Observe { .. }, _) => format!("Observing {path}. Its values go to $braid/lwm2m/{name}/values."),
    };
    Ok(print_result(format, &text, json!({ "thing": name, "path": path, "values": values }))?)
}

/// Withdraws the request if the time runs out.
async fn await_outcome(registry: &Registry, name: &str, id: &str, wait: Duration) -> Result<Outcome, Failure> {
    let started = Instant::now();
    loop {
        tokio::time::sleep(POLL).await;
        let is_late = started.elapsed() >= wait;
        if is_late
            && registry
                .change_lwm2m_device(name, |device| device.remove_request(id))
                .await?
                .is_some_and(|request| !request.is_sent)
        {
            let failure =
                Failure::new(Exit::Unreachable, format!("{name} is asleep, busy or unreachable; nothing was done"));
            return Err(failure.hint("With --queue, the request waits for it."));
        }
        match registry.table.get::<Reply>(&format!("{name}/{id}")).await? {
            Some(reply) => return Ok(reply.document.outcome),
            None if is_late => return Ok(Outcome::Unknown),
            None => {}
        }
    }
}

/// The gateway tells the device at its next notification.
async fn cancel(registry: &Registry, Target { name, path, .. }: Target, format: Format) -> Result<(), Failure> {
    registry.require::<Thing>(&name).await?;
    let remove = |device: &mut Device| {
        let observes =
            |request: &mut Request| request.path == path && matches!(request.operation, Operation::Observe { .. });
        let queued = device.requests.extract_if(.., observes).count();
        (device.observations.remove(&path).is_some() || queued > 0).then_some(())
    };
    let removed = registry.change_lwm2m_device(&name, remove).await?;
    removed.ok_or_else(|| Failure::new(Exit::NotFound, format!("{path} of {name} is not observed")))?;
    let json = json!({ "thing": name, "path": path, "canceled": true });
    Ok(print_result(format, &format!("No longer observing {path} of {name}."), json)?)
}

#[derive(clap::Args)]
#[group(id = "lwm2m", multiple = false)]
pub struct CredentialArgs {
    /// For LwM2M: the pre-shared key, in hexadecimal; - is standard input
    #[arg(long, value_name = "FILE")]
    psk_file: Option<PathBuf>,
    /// For LwM2M without DTLS: admit anybody who gives the thing's name
    #[arg(long)]
    plain_lwm2m: bool,
}

impl CredentialArgs {
    pub fn is_given(&self) -> bool {
        self.psk_file.is_some() || self.plain_lwm2m
    }

    pub async fn change(&self, registry: &Registry, name: &str) -> Result<Option<CredentialChange>, Failure> {
        if !self.is_given() {
            return Ok(None);
        } else if self.psk_file == Some("-".into()) && std::io::stdin().is_terminal() {
            return Err(Failure::usage("the terminal would show the key: use a pipe or a file"));
        }
        let psk = self.psk_file.as_ref().map(|file| parse_file(file, parse_psk)).transpose()?;
        let authority = registry.prepare().await?;
        registry.require_lwm2m_layout().await?;
        Ok(Some(CredentialChange::SetLwm2m(match psk {
            Some(psk) => PskCipher::new(&authority)?.encrypt(name, &psk),
            None => Credential::plain(),
        })))
    }

    pub async fn create(
        &self,
        registry: &Registry,
        names: &[String],
        mut change: ThingChange,
        format: Format,
    ) -> Result<(), Failure> {
        let [name] = names else { return Err(Failure::usage("--psk-file and --plain-lwm2m are for one thing")) };
        change.credentials.extend(self.change(registry, name).await?);
        registry.create_thing(name, &change).await?;
        let (role, port) =
            if self.plain_lwm2m { ("endpoint name", "plain_lwm2m_listen") } else { ("PSK identity", "lwm2m_listen") };
        let text = format!("Created {name}. It registers at a gateway's {port}, with the {role} {name}.");
        Ok(print_result(format, &text, json!({ "things": [{ "name": name }] }))?)
    }
}

/// A line and a document for `describe`, if the thing may use LwM2M.
pub async fn describe(registry: &Registry, name: &str, thing: &Thing) -> Result<Option<(String, Value)>, Failure> {
    let Some(credential) = thing.lwm2m_credential() else { return Ok(None) };
    let security = if credential == Credential::plain() { "plain" } else { "psk" };
    let device = registry.lwm2m_device(name).await?;
    let registration = device.registered();
    let (ended, observed): (Vec<Path>, Vec<Path>) =
        device.observations.keys().cloned().partition(|path| device.observations[path].is_ended);
    let waiting = device.requests.iter().filter(|request| request.expires_s > now_s()).count();
    let list = |paths: &[Path]| String::from_iter(paths.iter().map(|path| format!(" {path}")));
    let state = registration.map_or("not registered".into(), |registration| {
        format!(
            "registered{} with{}",
            if registration.queue_mode { " in queue mode" } else { "" },
            list(&registration.objects)
        )
    });
    let registration = registration
        .map(|found| json!({ "version": found.version, "queue_mode": found.queue_mode, "objects": found.objects }));
    let json = json!({ "security": security, "registration": registration, "observed": observed, "ended": ended, "waiting_requests": waiting });
    let ended = if ended.is_empty() { String::new() } else { format!("; the device has ended{}", list(&ended)) };
    let observed = if observed.is_empty() { " nothing".into() } else { list(&observed) };
    Ok(Some((format!("{security}; {state}; observing{observed}{ended}; waiting requests: {waiting}"), json)))
}
