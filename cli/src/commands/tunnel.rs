//! `braid tunnel`: the operator's end of a tunnel. Gateways enforce its terms; this end renews its lease.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::authority::Authority;
use braid_devices::registry::{GatewayReport, LEASE, Registry, RegistryError, Thing};
use braid_devices::table::TableError;
use braid_devices::tunnel::{self, LEASE_S, LIFETIME_MAX_S, Tunnel};
use braid_devices::{new_uuid, now_s};
use braid_remote::dial::{Address, Dialer, Stream};
use braid_remote::relay;
use braid_remote::wire::{self, HELLO_TIMEOUT, Hello, Open, Reply};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep};

use super::thing::open_registry;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::interrupt::{stopped, unless_interrupted};
use crate::output::terminal::escaped;
use crate::output::{Format, note, print_json, print_result, print_table, print_warning, table};
use crate::units::time::{parse_duration, utc};

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// More than a device takes, so that the user sees its refusal.
const CONNECTIONS_MAX: usize = 64;

/// Reach a service on a device that accepts no connections
#[derive(clap::Subcommand)]
pub enum Command {
    Open(OpenArgs),
    /// List the open tunnels
    List,
    /// End a tunnel and its connections
    Close {
        /// The tunnel's id, from `braid tunnel list`
        id: String,
    },
}

/// Forward a local port to a service that `braid device` offers
///
/// It runs until Ctrl-C, or until the tunnel expires (docs/use/remote-devices.md).
///
/// Examples:
///   braid tunnel open cam --service ssh --listen 127.0.0.1:2222
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct OpenArgs {
    /// The thing's name
    thing: String,
    /// The service's name in the device's configuration
    #[arg(long, value_name = "NAME", value_parser = |name: &str| wire::check_service(name).map(|()| name.to_owned()))]
    service: String,
    /// The local address; port 0 takes a free one
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// How long the tunnel lasts, at most 12h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_lifetime)]
    expires: u64,
    /// The MQTT port of a gateway or load balancer [default: any gateway's]
    #[arg(long, value_name = "HOST:PORT")]
    gateway: Option<Address>,
    /// The CA of the gateways' tls_certificate [default: the devices' CA]
    #[arg(long, value_name = "FILE")]
    gateway_ca: Option<PathBuf>,
}

fn parse_lifetime(text: &str) -> Result<u64, String> {
    let whole = Some(parse_duration(text)?).filter(|span| span.subsec_nanos() == 0).map(|span| span.as_secs());
    whole
        .filter(|seconds| (1..=LIFETIME_MAX_S).contains(seconds))
        .ok_or("expected whole seconds, from 1s to 12h".into())
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let registry = unless_interrupted(open_registry(endpoints)).await?;
    match command {
        Command::Open(args) => open(&registry, args, format).await,
        Command::List => list(&registry, format).await,
        Command::Close { id } => {
            registry.require::<Tunnel>(&id).await?;
            registry.close_tunnel(&id).await?;
            sleep(LEASE).await; // for the gateways to notice
            Ok(print_result(format, &format!("Closed the tunnel {id}."), json!({ "tunnel": id, "closed": true }))?)
        }
    }
}

fn to_json(id: &str, tunnel: &Tunnel) -> Value {
    json!({ "tunnel": id, "thing": tunnel.thing, "service": tunnel.service, "expires_ms": tunnel.ends_s * 1000 })
}

async fn list(registry: &Registry, format: Format) -> Result<(), Failure> {
    let open = registry.list::<Tunnel>().await?.into_iter().filter(|stored| stored.document.is_current());
    if format == Format::Json {
        let tunnels = Vec::from_iter(open.map(|stored| to_json(&stored.name, &stored.document)));
        return Ok(print_json(&json!({ "tunnels": tunnels }))?);
    }
    let mut rows = table(&["ID", "THING", "SERVICE", "EXPIRES"]);
    for stored in open {
        let Tunnel { thing, service, ends_s, .. } = stored.document;
        rows.add_row([stored.name, thing, service, utc(ends_s * 1000)]);
    }
    Ok(print_table(&rows)?)
}

async fn open(registry: &Registry, args: OpenArgs, format: Format) -> Result<(), Failure> {
    let listener = TcpListener::bind(args.listen).await;
    let listener = listener.map_err(|error| Failure::failed(format!("can't listen on {}: {error}", args.listen)))?;
    let local = listener.local_addr()?;
    if !local.ip().is_loopback() {
        print_warning(&format!("anybody who reaches {local} can use the tunnel"), format);
    }
    let connector = Arc::new(unless_interrupted(Connector::new(registry, &args)).await?);
    let id = tunnel::id(&connector.secret);
    let thing = unless_interrupted(async { Ok(registry.get::<Thing>(&args.thing).await?.document) }).await?;
    let tunnel = Tunnel {
        thing: args.thing,
        thing_id: Some(thing.id()),
        service: args.service,
        ends_s: now_s() + args.expires,
        renewed_s: now_s(),
    };
    let serve = async {
        connector.connect(true).await?;
        let (mut opened, Tunnel { thing, service, ends_s, .. }) = (to_json(&id, &tunnel), &tunnel);
        opened["listen"] = json!(local);
        let line = format!("{local} leads to {service} on {thing} until {}. Stop: Ctrl-C", utc(ends_s * 1000));
        print_result(format, &line, opened)?;
        tokio::select! {
            failed = accept(listener, connector.clone(), format) => return failed,
            () = sleep(Duration::from_secs(ends_s.saturating_sub(now_s()))) => note(format, "The tunnel has expired."),
        }
        Ok(())
    };
    let hold = async {
        registry.open_tunnel(&id, &tunnel).await?;
        tokio::select! {
            served = serve => served,
            error = renew(registry, &id) => Err(error.into()),
        }
    };
    let result = tokio::select! {
        () = stopped() => Ok(()),
        held = hold => held,
    };
    let closed = unless_interrupted(async { Ok(registry.close_tunnel(&id).await?) }).await;
    result.and(closed)
}

async fn renew(registry: &Registry, id: &str) -> RegistryError {
    let mut renewed = Instant::now();
    loop {
        sleep(RENEW_EVERY).await;
        match registry.renew_tunnel(id).await {
            Ok(()) => renewed = Instant::now(),
            Err(RegistryError::Table(TableError::Unavailable(_))) if renewed.elapsed().as_secs() < LEASE_S => {}
            Err(error) => return error,
        }
    }
}

async fn accept(listener: TcpListener, connector: Arc<Connector>, format: Format) -> Result<(), Failure> {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = permits.clone().acquire_owned().await;
        let ((local, peer), connector) = (listener.accept().await?, connector.clone());
        tokio::spawn(async move {
            if let Err(failure) = connector.forward(local).await {
                print_warning(&format!("the connection from {peer}: {failure}"), format);
            }
            drop(permit);
        });
    }
}

struct Connector {
    registry: Registry,
    dialer: Dialer,
    gateway: Option<Address>,
    secret: String,
    /// A device has one idle line at a time. On a slow link, a burst of connections would time out at the gateway.
    turn: Mutex<()>,
}

impl Connector {
    async fn new(registry: &Registry, args: &OpenArgs) -> Result<Connector, Failure> {
        let ca = match &args.gateway_ca {
            Some(file) => braid_env::text::read_blocking(file)
                .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?,
            // Unlike a `get`, this leaves the CA's key encrypted.
            None => registry.list::<Authority>().await?.pop().ok_or(TableError::NoTable)?.document.certificate,
        };
        let (dialer, gateway) = (Dialer::new(&ca, None).map_err(Failure::usage)?, args.gateway.clone());
        Ok(Connector { registry: registry.clone(), dialer, gateway, secret: new_uuid(), turn: Mutex::default() })
    }

    async fn forward(&self, local: TcpStream) -> Result<(), Failure> {
        // The client reports a broken connection itself, and many clients end theirs with a reset.
        let _ = relay::local(local, self.connect(false).await?).await;
        Ok(())
    }

    async fn connect(&self, is_probe: bool) -> Result<Stream, Failure> {
        let _turn = self.turn.lock().await;
        let hello = Hello::Open(Open { secret: self.secret.clone(), is_probe, is_forwarded: false });
        let mut failure = Failure::new(Exit::Unreachable, "no gateway is running");
        for gateway in self.gateways().await? {
            let request = async {
                let mut stream = self.dialer.connect(&gateway).await?;
                std::io::Result::Ok((wire::request(&mut stream, &hello, HELLO_TIMEOUT).await?, stream))
            };
            failure = match request.await {
                Ok((Reply::Ok, stream)) => return Ok(stream),
                Ok((Reply::Refused(why), _)) => return Err(Failure::new(Exit::Refused, escaped(&why))),
                Ok((Reply::Unavailable(why), _)) => return Err(Failure::new(Exit::Unreachable, escaped(&why))),
                Err(error) => Failure::new(Exit::Unreachable, format!("the gateway {gateway}: {error}"))
                    .hint("See --gateway and --gateway-ca. A gateway of an older release serves no tunnels."),
            };
        }
        Err(failure)
    }

    async fn gateways(&self) -> Result<Vec<Address>, TableError> {
        if let Some(gateway) = &self.gateway {
            return Ok(vec![gateway.clone()]);
        }
        let reports = self.registry.list::<GatewayReport>().await?.into_iter().map(|stored| stored.document);
        Ok(reports.filter_map(|report| format!("{}:{}", report.host, report.mqtt_port).parse().ok()).collect())
    }
}
