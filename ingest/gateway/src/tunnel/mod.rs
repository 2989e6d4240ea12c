//! Joins an operator's connection to a device's line, here or at another gateway (ADR 38).
//!
//! Invariant: bytes flow only while the tunnel is current and the device's certificate is valid. They pass only through memory.

mod lines;
mod peer;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::registry::GatewayReport;
use braid_devices::table::{Document, Stored};
use braid_devices::tunnel::{self, LineLocation, Tunnel};
use braid_remote::dial::keep_alive;
use braid_remote::relay::{self, Tls};
use braid_remote::wire::{self, Call, Hello, MARK, Open, Reply};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::server::TlsStream;
use tracing::info;

pub use self::lines::Lines;
use crate::access::Way;
use crate::gateway::Gateway;
use crate::principal::{Credential, Principal};
use crate::refusal::{Refusal, shortened};

type Stream = Box<TlsStream<TcpStream>>;

/// How long a connection waits for the device's next line.
const LINE_TIMEOUT: Duration = Duration::from_secs(10);
const LINE_POLL: Duration = Duration::from_millis(50);
/// Longer than a device tries to reach its service.
const CALL_TIMEOUT: Duration = Duration::from_secs(18);
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The connection toward the device.
struct Leg {
    stream: Box<Tls>,
    /// `None`: another gateway holds the line, and checks the device.
    device: Option<Principal>,
    /// Dropping it frees the line's slot.
    _slot: Option<tokio::sync::oneshot::Sender<()>>,
}

/// Whether a client of the MQTT port speaks the protocol of tunnels. `None`: it has sent nothing.
pub async fn is_next(gateway: &Gateway, stream: &mut Stream) -> Option<bool> {
    Some(*timeout(gateway.config.packet_timeout(), stream.fill_buf()).await.ok()?.ok()?.first()? == MARK)
}

pub async fn serve(gateway: Arc<Gateway>, mut stream: Stream, credential: Option<Credential>, address: IpAddr) {
    let served = async {
        keep_alive(stream.get_ref().0)?;
        match (wire::receive(&mut stream, gateway.config.packet_timeout()).await?, credential) {
            (Hello::Open(open), _) => Box::pin(connect(&gateway, stream, &open, address)).await,
            (Hello::Offer { thing: Some(thing) }, Some(device)) if device.thing() != Some(&thing) => {
                let (owner, thing) = (device.thing().unwrap_or_default(), shortened(&thing));
                refuse(stream, Refusal::Denied(format!("the certificate belongs to {owner}, not to {thing:?}"))).await
            }
            (Hello::Offer { .. }, Some(device)) => {
                lines::hold(&gateway, stream, Principal::for_thing(device, address)).await
            }
            (Hello::Offer { .. }, None) => refuse(stream, Refusal::Denied("a device needs a certificate".into())).await,
        }
    };
    if let Err(error) = served.await {
        info!("no tunnel with {address}: {:?}", error.to_string());
    }
}

async fn refuse(mut stream: Stream, refusal: Refusal) -> io::Result<()> {
    wire::send(&mut stream, &to_reply(&refusal)).await?;
    Err(io::Error::other(refusal))
}

fn to_reply(refusal: &Refusal) -> Reply {
    match refusal {
        Refusal::Denied(why) => Reply::Refused(why.clone()),
        _ => Reply::Unavailable("the gateway can't use the cluster; its log says why".into()),
    }
}

/// Whether the device may be reached. The topic is the one on which AWS offers it a tunnel.
async fn authorize(gateway: &Gateway, device: &Principal) -> Result<(), Refusal> {
    let rights = gateway.rights().await?;
    lines::authorize(gateway, &rights, device).await?;
    device.authorize(&rights, Way::Tunnel, &format!("$aws/things/{}/tunnels/notify", device.name())).map(drop)
}

async fn connect(gateway: &Gateway, mut operator: Stream, open: &Open, address: IpAddr) -> io::Result<()> {
    let id = tunnel::id(&open.secret);
    let tunnel = match admit(gateway, &id).await {
        Ok(tunnel) => tunnel,
        Err(refusal) => return refuse(operator, refusal).await,
    };
    let deadline = Instant::now() + LINE_TIMEOUT;
    let mut leg = loop {
        match reach(gateway, &id, &tunnel, open).await {
            Ok(leg) => break leg,
            Err(Reply::Unavailable(_)) if !open.is_forwarded && Instant::now() < deadline => sleep(LINE_POLL).await,
            Err(reply) => return wire::send(&mut operator, &reply).await,
        }
    };
    wire::send(&mut operator, &Reply::Ok).await?;
    if open.is_probe {
        return Ok(());
    }
    info!("tunnel {id}: {address} connects to {:?} of {:?}", tunnel.service, tunnel.thing);
    let mut operator = Tls::from(*operator);
    let end = tokio::select! {
        relayed = relay::between(&mut operator, &mut leg.stream) => match relayed {
            Ok((to, from)) => format!("{to} bytes to the device, {from} from it"),
            Err(error) => error.to_string(),
        },
        refusal = revoked(gateway, &id, tunnel, leg.device.as_ref()) => refusal.to_string(),
    };
    info!("tunnel {id}: a connection of {address} ends: {end}");
    Ok(())
}

fn closed() -> Refusal {
    Refusal::Denied("the tunnel is closed or has expired, or its opener's clock is wrong".into())
}

async fn find(gateway: &Gateway, id: &str) -> Result<Stored<Tunnel>, Refusal> {
    gateway.table().get::<Tunnel>(id).await?.filter(|stored| stored.document.is_current()).ok_or_else(closed)
}

async fn admit(gateway: &Gateway, id: &str) -> Result<Tunnel, Refusal> {
    let tunnel = find(gateway, id).await?;
    if gateway.registry.is_audited(&tunnel).await? { Ok(tunnel.document) } else { Err(closed()) }
}

/// One attempt. The location comes first even if a line is here: the device may have moved on without closing that one.
async fn reach(gateway: &Gateway, id: &str, tunnel: &Tunnel, open: &Open) -> Result<Leg, Reply> {
    let thing = &tunnel.thing;
    let offline = || Reply::Unavailable(format!("{thing} is offline, or runs no `braid device` with services"));
    let location = gateway.table().get::<LineLocation>(thing).await;
    let location = location.map_err(|error| Reply::Unavailable(error.to_string()))?.ok_or_else(offline)?.document;
    let (reply, leg) = if location.gateway == gateway.name {
        let mut leg = gateway.lines.take(thing).await.ok_or_else(offline)?;
        if tunnel.thing_id.is_some() && tunnel.thing_id != leg.device.as_ref().and_then(Principal::thing_id) {
            return Err(Reply::Refused(format!("the tunnel was opened to an earlier thing with the name {thing}")));
        }
        if let Some(device) = &leg.device {
            authorize(gateway, device).await.map_err(|refusal| to_reply(&refusal))?;
        }
        let call = Call::Connect { tunnel: id.into(), service: tunnel.service.clone(), is_probe: open.is_probe };
        (wire::request(&mut leg.stream, &call, CALL_TIMEOUT).await, leg)
    } else if open.is_forwarded {
        return Err(offline());
    } else {
        let mut stream = match peer::connect(&location).await {
            Ok(stream) => Box::new(Tls::from(stream)),
            Err(_) if has_ended(gateway, &location).await => return Err(offline()),
            Err(error) => {
                let (from, to) = (&gateway.name, &location.address);
                let why = format!("{thing} was last at the gateway {to}, which {from} can't reach: {error}");
                return Err(Reply::Unavailable(why));
            }
        };
        let hello = Hello::Open(Open { is_forwarded: true, ..open.clone() });
        (wire::request(&mut stream, &hello, CALL_TIMEOUT).await, Leg { stream, device: None, _slot: None })
    };
    match reply.map_err(|_| offline())? {
        Reply::Ok => Ok(leg),
        Reply::Refused(why) => Err(Reply::Refused(shortened(&why))),
        Reply::Unavailable(why) => Err(Reply::Unavailable(shortened(&why))),
    }
}

/// Whether the gateway that held the line no longer runs.
async fn has_ended(gateway: &Gateway, location: &LineLocation) -> bool {
    gateway.table().exists(GatewayReport::KIND, &location.gateway).await.is_ok_and(|exists| !exists)
}

/// Returns when the connection must end. While the cluster is unavailable, the last lease holds.
async fn revoked(gateway: &Gateway, id: &str, mut tunnel: Tunnel, device: Option<&Principal>) -> Refusal {
    while tunnel.is_current() {
        sleep(CHECK_EVERY).await;
        let check = async {
            if let Some(device) = device {
                authorize(gateway, device).await?;
            }
            find(gateway, id).await
        };
        match timeout(4 * CHECK_EVERY, check).await {
            Ok(Ok(renewed)) => tunnel.renewed_s = renewed.document.renewed_s,
            Ok(Err(refusal @ Refusal::Denied(_))) => return refusal,
            _ => {}
        }
    }
    closed()
}
